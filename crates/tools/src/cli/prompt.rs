//! The interactive prompt. `rustyline` edits the line.
//!
//! Ctrl-C during a command closes the connection, which ends a subscription or a blocked command.
//!
//! Invariants:
//! - A line with a password is not added to the history.
//! - A line that would end the commands of a file also discards the lines that were pasted or typed ahead.

use super::assist::{self, Assistant};
use super::input::split;
use super::session::{Error, Outcome, Session, begins};
use crate::remote::Interrupter;
use commands::groups::table;
use engine::redact::secrets_of;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};
use wire::args::Args;

const HISTORY_FILE: &str = ".larder_history";
const HISTORY_LINES_MAX: usize = 1000;
/// A pause of this length ends a paste, which a terminal may deliver in pieces.
const PASTE_PAUSE: Duration = Duration::from_millis(100);

/// Reads and runs commands until the user leaves.
pub(super) fn run(session: &mut Session<'_>, has_history: bool, out: &mut dyn Write) -> Result<Outcome, Error> {
    let mut editor = new_editor().map_err(io::Error::other)?;
    let history = std::env::home_dir().filter(|_| has_history).map(|home| home.join(HISTORY_FILE));
    // The prompt also works without a history, as with a read-only home directory.
    _ = history.as_ref().map(|path| editor.load_history(path));
    let interrupts = Interrupts::catch()?;
    loop {
        let text = match editor.readline(&session.prompt()) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(Outcome::Done),
            Err(error) => return Err(io::Error::other(error).into()),
        };
        // Pasted text may have several lines.
        let (mut lines, mut is_stopped) = (text.lines(), false);
        while !is_stopped && let Some(line) = lines.next() {
            let Ok(ranges) = split(line.as_bytes()).inspect_err(|invalid| eprintln!("larder: {invalid}")) else {
                is_stopped = true;
                continue;
            };
            let args = ranges.args(b"");
            if args.count() != 0 && !has_secret(&args) {
                _ = editor.add_history_entry(line);
                _ = history.as_ref().map(|path| editor.append_history(path));
            }
            let words: Vec<&[u8]> = args.iter().collect();
            if begins(&words, &["quit"]) || begins(&words, &["exit"]) {
                return Ok(Outcome::Done);
            } else if begins(&words, &["clear"]) {
                editor.clear_screen().map_err(io::Error::other)?;
            } else if begins(&words, &["help"]) {
                out.write_all(assist::help(&words[1..]).as_bytes())?;
            } else if !words.is_empty() {
                is_stopped = !execute(session, &words, &interrupts, out)?;
            }
        }
        if is_stopped {
            // A new editor has none of the input that the old one has read ahead.
            let entries = std::mem::take(editor.history_mut());
            editor = new_editor().map_err(io::Error::other)?;
            *editor.history_mut() = entries;
        }
        if is_stopped && (discard_typed_ahead()? || lines.any(|line| !line.trim().is_empty())) {
            eprintln!("larder: the rest of the input was not run");
        }
    }
}

fn new_editor() -> rustyline::Result<Editor<Assistant, FileHistory>> {
    let config = Config::builder().completion_type(CompletionType::List).max_history_size(HISTORY_LINES_MAX)?.build();
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(Assistant));
    Ok(editor)
}

/// Reads from the terminal until it pauses. Returns whether there was any text.
fn discard_typed_ahead() -> io::Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let terminal = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (mut buffer, mut has_text) = ([0; 4096], false);
    runtime.block_on(async {
        loop {
            // A read may block, so only a new registration tells whether more has arrived.
            let registered = Receiver::from_file_unchecked(terminal.try_clone()?)?;
            if tokio::time::timeout(PASTE_PAUSE, registered.readable()).await.is_err() {
                return Ok(has_text);
            }
            match (&terminal).read(&mut buffer)? {
                0 => return Ok(has_text),
                bytes => has_text |= !buffer[..bytes].trim_ascii().is_empty(),
            }
        }
    })
}

fn has_secret(args: &Args<'_>) -> bool {
    let secrets = secrets_of(table(), args);
    (0..args.count()).any(|index| secrets.contains(index))
}

/// Runs a command. Returns whether later commands may run. If not, the reason has been printed.
fn execute(
    session: &mut Session<'_>,
    words: &[&[u8]],
    interrupts: &Interrupts,
    out: &mut dyn Write,
) -> Result<bool, Error> {
    let outcome = session.connect().map_err(Error::Server).and_then(|()| {
        interrupts.aim_at(session.interrupter());
        session.execute(words, out)
    });
    let was_interrupted = interrupts.have_arrived();
    match outcome {
        Ok(outcome) => return Ok(outcome != Outcome::SetupRefused),
        Err(error @ Error::Terminal(_)) => return Err(error),
        Err(_) if was_interrupted => writeln!(out)?,
        Err(error) => eprintln!("larder: {}", session.describe(&error)),
    }
    Ok(false)
}

/// The thread that receives SIGINT, and closes the current connection.
struct Interrupts {
    target: tokio::sync::watch::Sender<Option<Interrupter>>,
    arrivals: mpsc::Receiver<()>,
}

impl Interrupts {
    fn catch() -> io::Result<Interrupts> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let mut interrupt = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
        let ((target, current), (arrived, arrivals)) = (tokio::sync::watch::channel(None), mpsc::channel());
        std::thread::spawn(move || {
            while runtime.block_on(interrupt.recv()).is_some() && arrived.send(()).is_ok() {
                current.borrow().as_ref().inspect(|interrupter: &&Interrupter| interrupter.interrupt());
            }
        });
        Ok(Interrupts { target, arrivals })
    }

    fn aim_at(&self, interrupter: Option<Interrupter>) {
        self.target.send_replace(interrupter);
    }

    /// Whether there was a signal since the last call.
    fn have_arrived(&self) -> bool {
        0 < self.arrivals.try_iter().count()
    }
}
