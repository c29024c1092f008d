//! Reads a whole source and passes each item to a visitor: first to verify the source, then to import it.
//!
//! This module changes no data; `load.rs` does.

use super::Target;
use super::commands_file::{CommandsReader, Next};
use super::json_lines::queues::{JsonQueue, QueueItem};
use super::json_lines::{self, JsonKey, Line};
use super::parts::Part;
use super::progress::{Counted, Progress};
use super::slots;
use super::summary::printable;
use super::{Failure, hustdb_export};
use commands::groups::table;
use config::text_file;
use engine::run::resolve;
use rdb::{FileError, FileReader, Item, Key};
use service::executor::migrate::translate::translated;
use std::fs::File;
use std::io::{self, Read, Seek};
use wire::args::Args;

/// Bytes at the start of a file that identify it, and those that an error message shows.
const HEAD_BYTES: u64 = 4096;
const SHOWN_BYTES: usize = 16;

/// Receives the items of a source in order.
pub(super) trait Visitor {
    /// A file begins. Its commands begin in database 0 and outside of MULTI.
    fn file(&mut self) {}
    /// An RDB file of this version begins.
    fn rdb(&mut self, _version: u16) {}
    /// A note in an RDB file.
    fn note(&mut self, _name: &[u8], _text: &[u8]) -> Result<(), Failure> {
        Ok(())
    }
    /// The following keys belong to this database.
    fn database(&mut self, _number: u64) {}
    /// A key, or a part of a large collection.
    fn key(&mut self, key: &Key<'_>) -> Result<(), Failure>;
    /// A key of a JSON export.
    fn json_key(&mut self, key: JsonKey) -> Result<(), Failure>;
    /// A job, a cron job or the settings of a queue, in a JSON export.
    fn json_queue(&mut self, line: JsonQueue) -> Result<(), Failure>;
    /// A library of functions.
    fn library(&mut self, _code: &[u8]) -> Result<(), Failure> {
        Ok(())
    }
    /// Data of a module that does not belong to a key.
    fn module_note(&mut self, _module: &str) {}
    /// An RDB file has ended. `is_summed` says whether it has a checksum.
    fn rdb_end(&mut self, _is_summed: bool) {}
    /// A command.
    fn command(&mut self, args: Args<'_>) -> Result<(), Failure>;
    /// The source ends with an incomplete command or transaction.
    ///
    /// # Errors
    /// A crash cannot explain these bytes.
    fn unfinished(&mut self, _bytes: u64) -> Result<(), String> {
        Ok(())
    }
    /// Whether there was a MULTI without its EXEC yet.
    fn is_in_transaction(&self) -> bool;
}

/// Shows everything to `visitor`.
pub(super) fn walk(parts: &[Part], progress: &Progress, visitor: &mut dyn Visitor) -> Result<(), Failure> {
    parts.iter().try_for_each(|part| file(part, progress, visitor))
}

fn file(part: &Part, progress: &Progress, visitor: &mut dyn Visitor) -> Result<(), Failure> {
    let unreadable = |error: io::Error| failure(part, format!("cannot be read: {error}"));
    let mut file = File::open(&part.path).map_err(unreadable)?;
    let mut head = Vec::new();
    (&mut file).take(HEAD_BYTES).read_to_end(&mut head).map_err(unreadable)?;
    file.rewind().map_err(unreadable)?;
    let (uncounted, file) = (&file, Counted::new(&file, progress));
    visitor.file();
    let mut text_head = Vec::new();
    // The head may end in the middle of a character, or be no text.
    _ = text_file::stream(&head[..]).and_then(|mut text| text.read_to_end(&mut text_head));
    if hustdb_export::is_export(&text_head) {
        return hustdb_export::commands(text_file::stream(file).map_err(unreadable)?)
            .try_for_each(|command| visitor.command(command.map_err(|what| failure(part, what))?.args(b"")));
    }
    if text_head.trim_ascii_start().starts_with(b"{") {
        let visit = |line| match line {
            Line::Key(key) => visitor.json_key(key),
            Line::Queue(line) => visitor.json_queue(line),
        };
        if text_file::is_utf16(&head) {
            let copy =
                utf8_copy(file).map_err(|error| failure(part, format!("cannot be converted to UTF-8: {error}")))?;
            return json_lines::each_line(&copy, &copy, |what| failure(part, what), visit);
        }
        return json_lines::each_line(file, uncounted, |what| failure(part, what), visit);
    }
    if !head.starts_with(b"REDIS") && !head.starts_with(b"VALKEY") {
        if let Some(what) = unknown_format(&head) {
            return Err(failure(part, what));
        }
        return commands(part, CommandsReader::new(Vec::new(), file, 0), visitor);
    }
    let mut reader = FileReader::open(file).map_err(|error| failure(part, error.to_string()))?;
    reader.divide_collections();
    keys(&mut reader, visitor).map_err(|stop| match stop {
        Stop::File(error) => failure(part, error.to_string()),
        Stop::Visitor(failure) => failure,
    })?;
    let offset_bytes = reader.position_bytes();
    let (ahead, rest) = reader.into_rest();
    commands(part, CommandsReader::new(ahead, rest, offset_bytes), visitor)
}

/// Converts text into a temporary file, because long lines of JSON are read again by their offsets.
fn utf8_copy(text: impl Read) -> io::Result<File> {
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut text_file::stream(text)?, &mut copy)?;
    copy.rewind()?;
    Ok(copy)
}

/// The error text for a file that is neither an RDB file nor has commands, judged by its first bytes.
fn unknown_format(head: &[u8]) -> Option<String> {
    let found = match head {
        // A comment may come before the commands. An unused file is empty, and zeros are left by a crash.
        [] | [b'*'] | [b'*', b'0'..=b'9', ..] | [b'#' | 0, ..] => return None,
        [0x1f, 0x8b, ..] => "it was compressed by gzip, decompress it first".to_owned(),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "it was compressed by zstd, decompress it first".to_owned(),
        [b'V', b'C', b'S', ..] => {
            "Valkey compressed the whole file, set its rdbcompression to lzf and save again".to_owned()
        }
        _ => format!("it begins with \"{}\"", head[..head.len().min(SHOWN_BYTES)].escape_ascii()),
    };
    Some(format!(
        "is neither an RDB file (dump.rdb), which begins with REDIS or VALKEY, nor an append-only file, which begins \
         with *: {found}"
    ))
}

fn failure(part: &Part, what: String) -> Failure {
    Failure::Source { path: part.path.clone(), what }
}

enum Stop {
    File(FileError),
    Visitor(Failure),
}

impl From<FileError> for Stop {
    fn from(error: FileError) -> Self {
        Stop::File(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Stop::Visitor(failure)
    }
}

fn keys<R: Read>(reader: &mut FileReader<R>, visitor: &mut dyn Visitor) -> Result<(), Stop> {
    visitor.rdb(reader.version());
    loop {
        match reader.read_next()? {
            Item::Note { name, text } => visitor.note(name, text)?,
            Item::Database(number) => visitor.database(number),
            Item::Key(key) => visitor.key(&key)?,
            Item::Library(code) => visitor.library(code)?,
            Item::ModuleNote(module) => visitor.module_note(&module),
            Item::End { is_summed } => {
                visitor.rdb_end(is_summed);
                return Ok(());
            }
        }
    }
}

/// If a crash cut off the last command or transaction, it is left out, as in Redis.
fn commands<R: Read>(part: &Part, mut reader: CommandsReader<R>, visitor: &mut dyn Visitor) -> Result<(), Failure> {
    let mut transaction_at = None;
    loop {
        match reader.read_next().map_err(|error| failure(part, error.to_string()))? {
            Next::Command(at, args) => {
                visitor.command(args)?;
                transaction_at = visitor.is_in_transaction().then_some(transaction_at.unwrap_or(at));
            }
            Next::End { unfinished_bytes } => {
                let whole_until = transaction_at.unwrap_or(part.bytes - unfinished_bytes.min(part.bytes));
                let left_bytes = part.bytes.saturating_sub(whole_until);
                if left_bytes == 0 {
                    return Ok(());
                }
                if !part.is_last {
                    let what =
                        format!("ends in the middle of a command, after byte {whole_until}, and is not the last");
                    return Err(failure(part, what));
                }
                let damaged = |what| failure(part, format!("is damaged after byte {whole_until}: {what}"));
                return visitor.unfinished(left_bytes).map_err(damaged);
            }
        }
    }
}

/// What the first pass over a source found.
#[derive(Clone, Debug, Default)]
pub(super) struct SourceFacts {
    /// The version of its RDB file, if there is one.
    pub rdb_version: Option<u16>,
    /// Whether the file has a checksum. It was correct.
    pub is_summed: bool,
    /// The program that wrote it, such as `Redis 7.0.15`.
    pub written_by: Option<String>,
    /// Whether it is a JSON export.
    pub is_json: bool,
    /// Keys in its RDB or JSON file.
    pub key_count: u64,
    /// Whether a collection is read in several parts.
    pub has_divided_keys: bool,
    /// Commands in its append-only files.
    pub command_count: u64,
    /// Jobs in JSON Lines.
    pub job_count: u64,
    /// The number of these commands that this release knows.
    pub known_count: u64,
    /// Bytes of an incomplete command or transaction at its end.
    pub unfinished_bytes: u64,
}

impl SourceFacts {
    /// Why the source has nothing to import, and nothing should be changed or removed. The files of an unused server
    /// are empty; they are accepted if they replace nothing.
    pub(super) fn empty_reason(&self, source_bytes: u64, target: Target) -> Option<&'static str> {
        match (self.rdb_version, self.command_count, self.known_count) {
            (Some(_), ..) | (None, 1.., 1..) => None,
            _ if self.is_json => None,
            (None, 1.., 0) => Some("contains no known command, so it is not an append-only file"),
            (None, 0, _) if source_bytes == 0 && target == Target::Empty => None,
            (None, 0, _) => Some("contains no complete command: there is nothing to import"),
        }
    }
}

/// The visitor of the first pass: checks the source and remembers what it is.
#[derive(Default)]
pub(super) struct Check {
    found: SourceFacts,
    is_in_transaction: bool,
    /// The first unknown command of the open transaction. It may have been its EXEC.
    unknown_command: Option<String>,
}

impl Check {
    /// What was found.
    pub(super) fn found(self) -> SourceFacts {
        self.found
    }
}

impl Visitor for Check {
    fn file(&mut self) {
        self.is_in_transaction = false;
    }

    fn rdb(&mut self, version: u16) {
        self.found.rdb_version = Some(version);
    }

    fn note(&mut self, name: &[u8], text: &[u8]) -> Result<(), Failure> {
        let who = match name {
            b"redis-ver" => "Redis",
            b"valkey-ver" => "Valkey",
            _ => return Ok(()),
        };
        self.found.written_by = Some(format!("{who} {}", String::from_utf8_lossy(text)));
        Ok(())
    }

    fn key(&mut self, key: &Key<'_>) -> Result<(), Failure> {
        self.found.has_divided_keys |= !key.part.is_last;
        if key.part.is_first {
            self.found.key_count += 1;
        }
        Ok(())
    }

    fn json_key(&mut self, key: JsonKey) -> Result<(), Failure> {
        self.found.is_json = true;
        self.found.has_divided_keys |= !key.part.is_last;
        if key.part.is_first {
            self.found.key_count += 1;
        }
        Ok(())
    }

    fn json_queue(&mut self, line: JsonQueue) -> Result<(), Failure> {
        self.found.is_json = true;
        self.found.job_count += u64::from(matches!(line.item, QueueItem::Job(_) | QueueItem::RefusedJob(_)));
        Ok(())
    }

    fn rdb_end(&mut self, is_summed: bool) {
        self.found.is_summed = is_summed;
    }

    fn command(&mut self, args: Args<'_>) -> Result<(), Failure> {
        self.found.command_count += 1;
        let is_known = is_known(&args);
        self.found.known_count += u64::from(is_known);
        match args.at(0) {
            name if name.eq_ignore_ascii_case(b"multi") => {
                (self.is_in_transaction, self.unknown_command) = (true, None);
            }
            name if name.eq_ignore_ascii_case(b"exec") => self.is_in_transaction = false,
            name if !is_known && !name.contains(&b'.') && self.is_in_transaction && self.unknown_command.is_none() => {
                self.unknown_command = Some(printable(name));
            }
            _ => {}
        }
        Ok(())
    }

    fn unfinished(&mut self, bytes: u64) -> Result<(), String> {
        self.found.unfinished_bytes = bytes;
        match self.unknown_command.take().filter(|_| self.is_in_transaction) {
            None => Ok(()),
            Some(name) => Err(format!(
                "a transaction begins there without a matching EXEC, and contains the unknown command {name}"
            )),
        }
    }

    fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }
}

/// Whether `args` can run, as they are or translated.
fn is_known(args: &Args<'_>) -> bool {
    resolve(table(), args).is_ok() || translated(args).is_some() || slots::emptied(args).is_some()
}
