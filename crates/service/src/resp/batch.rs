//! Parsing several commands at once, so that the processor can fetch the memory that they will touch in parallel.
//!
//! Deliberately not here: the syntax of requests (`wire::request`).

use super::Connection;
use engine::elements::add_reads;
use engine::run::{self, Resolved};
use engine::table;
use engine::{Flags, Group, Keys};
use keyspace::index::hashed::{HashBuffer, HashedKeys};
use keyspace::prefetch::{Depth, LookAhead};
use keyspace::read_ahead::ReadAhead;
use wire::args::{Args, Ranges};
use wire::request::{Parsed, ProtocolError};

/// Commands parsed at once: enough for their cache misses to overlap, few enough to stay in cache.
const BATCH_COMMANDS_MAX: usize = 16;

/// A batch also ends with this many keys of commands such as MGET, so that their memory stays in the first-level cache.
const BATCH_KEYS_MAX: usize = 32;

/// Commands that were parsed and wait to be run. It is reused, so that its memory is allocated once.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) commands: Vec<Command>,
    pub(super) count: usize,
    /// Where the input behind the parsed commands begins.
    pub(super) end: usize,
    /// Index of the command that has only partly arrived. The parser continues with its arguments.
    pub(super) unfinished: usize,
    pub(super) prefetch: Prefetch,
}

/// For each command of a batch, the index of its first key among the hashed ones.
type FirstKeys = [u16; BATCH_COMMANDS_MAX];

/// The memory that [`Connection::prefetch`] reuses.
#[derive(Default)]
pub(super) struct Prefetch {
    ahead: LookAhead,
    hashes: HashBuffer,
    first_keys: FirstKeys,
}

impl Batch {
    /// The memory of the argument positions of the command that is arriving. Frees those of the commands that have run.
    #[cold]
    pub(super) fn positions_bytes(&mut self, is_arriving: bool) -> usize {
        let mut count = 0;
        for (index, command) in self.commands.iter_mut().enumerate() {
            if is_arriving && index == self.unfinished {
                count = command.ranges.count();
            } else {
                command.ranges.begin_placed();
            }
        }
        count * 2 * size_of::<usize>()
    }

    /// Whether this is only HEALTH, or the AUTH before it. Any node answers these from its own state.
    #[inline]
    pub(super) fn is_diagnosis(&self) -> bool {
        self.count == 1
            && self.commands[0].resolved.as_ref().is_ok_and(|resolved| {
                resolved.spec.flags.has(Flags::NOSCRIPT) && matches!(resolved.row.spec.name, "health" | "auth")
            })
    }
}

/// A command that was parsed.
pub(super) struct Command {
    pub(super) start: usize,
    pub(super) bytes: usize,
    pub(super) ranges: Ranges,
    pub(super) resolved: Result<Resolved, engine::Error>,
}

impl Command {
    /// This command's row, if it is also that of the next one. Most pipelines repeat a command, and this saves the lookup.
    #[inline]
    fn row_for(&self, input: &[u8], next: &Args<'_>) -> Option<&Resolved> {
        let resolved = self.resolved.as_ref().ok()?;
        let args = self.ranges.args(&input[self.start..self.start + self.bytes]);
        (args.at(0) == next.at(0) && resolved.fits(next)).then_some(resolved)
    }
}

impl Default for Command {
    fn default() -> Self {
        let (ranges, resolved) = (Ranges::new(), Err(engine::Error::Syntax));
        Command { start: 0, bytes: 0, ranges, resolved }
    }
}

impl Connection {
    /// Parses the next commands. Returns what ended the batch, or `None` if the batch is full.
    pub(super) fn parse_batch(&mut self, input: &[u8], batch: &mut Batch) -> Option<Result<Parsed, ProtocolError>> {
        batch.count = 0;
        if batch.unfinished > 0 {
            batch.commands.swap(0, batch.unfinished);
            batch.unfinished = 0;
        }
        let limits = self.limits();
        // Before AUTH each command may change what the next one may do.
        let count_max = if self.executor.session.is_authenticated { BATCH_COMMANDS_MAX } else { 1 };
        let (mut start, mut key_count) = (self.done, 0);
        while batch.count < count_max && key_count < BATCH_KEYS_MAX {
            if start == input.len() && 0 < batch.count {
                batch.end = start;
                return Some(Ok(Parsed::Incomplete { bytes_missing: 1 }));
            }
            if batch.commands.len() == batch.count {
                batch.commands.push(Command::default());
            }
            let (before, rest) = batch.commands.split_at_mut(batch.count);
            let command = &mut rest[0];
            match self.parser.parse(&input[start..], &limits, &mut command.ranges) {
                Ok(Parsed::Command { bytes }) => {
                    (command.start, command.bytes) = (start, bytes);
                    let args = command.ranges.args(&input[start..start + bytes]);
                    // Each arm writes in place. A common temporary would be read before its stores have finished.
                    match before.last().and_then(|previous| previous.row_for(input, &args)) {
                        Some(resolved) => command.resolved = Ok(*resolved),
                        None => command.resolved = run::resolve(table(), &args),
                    }
                    if 3 < args.count()
                        && let Ok(Keys::Range { last: -1, step, .. }) =
                            command.resolved.as_ref().map(|row| &row.spec.keys)
                    {
                        key_count += args.count() / usize::from(*step);
                    }
                    start += bytes;
                    batch.count += 1;
                }
                Ok(Parsed::Empty { bytes }) => {
                    start += bytes;
                }
                other => {
                    batch.end = start;
                    batch.unfinished = batch.count;
                    return Some(other);
                }
            }
        }
        batch.end = start;
        None
    }

    /// Starts the disk reads for the commands of a batch that have not run yet.
    #[cold]
    pub(super) fn read_ahead(&self, input: &[u8], commands: &[Command]) {
        let node = &self.executor.server.node;
        let mut reads = ReadAhead::new(&node.keyspace);
        for command in commands.iter().filter(|command| self.done <= command.start) {
            if let Ok(resolved) = &command.resolved {
                let args = command.ranges.args(&input[command.start..command.start + command.bytes]);
                add_reads(&mut reads, self.executor.session.db, resolved.spec, &args);
            }
        }
        reads.start(&node.journal);
    }

    /// Hashes the keys of a batch, and prefetches the memory that its commands will touch.
    pub(super) fn prefetch<'k>(
        &self,
        input: &'k [u8],
        commands: &'k [Command],
        Prefetch { ahead, hashes, first_keys }: &'k mut Prefetch,
    ) -> (HashedKeys<'k>, &'k FirstKeys) {
        if !self.executor.session.is_authenticated || self.executor.mode.calls_main() {
            return (HashedKeys::default(), first_keys);
        }
        let keyspace = &self.executor.server.node.keyspace;
        let mut hasher = hashes.begin();
        for (command, first_key) in commands.iter().zip(&mut *first_keys) {
            *first_key = hasher.count() as u16;
            let mut note = |key, depth| {
                if let Some(hash) = hasher.add(key) {
                    ahead.note(keyspace, hash, depth);
                }
            };
            let Ok(Resolved { spec, .. }) = command.resolved else { continue };
            let args = command.ranges.args(&input[command.start..command.start + command.bytes]);
            if let Keys::Range { first: 1, last: 1, .. } = spec.keys {
                let depth = match spec.group {
                    _ if commands.len() < 2 => Depth::Entry,
                    Group::Hash | Group::Set => Depth::Collection(args.nth(2)),
                    // The member follows the score, if there is one.
                    Group::SortedSet => Depth::Collection(args.nth(2.max(args.count() - 1))),
                    _ => Depth::Entry,
                };
                note(args.at(1), depth);
            } else {
                spec.keys.each_name(&args, |key| note(key, Depth::Entry));
            }
        }
        ahead.fetch(keyspace, self.executor.session.db);
        (hasher.finish(), first_keys)
    }
}
