//! Answers the commands of one run on keys that are not copied, and collects those that have no result yet.
//!
//! Such a command runs on the scratch keyspace instead, where its key is absent. That is a guess, and the run will be discarded. But it
//! shows the commands and the keys that probably follow, so that one fetch serves many of them.
//!
//! Invariant: each run gets further than the last one before its first guess, unless the script depends on more than its
//! [draws](engine::across::Draws).

use super::format::{CommandResult, Fetch, KeyRequest, Rerun};
use super::parts::run_in_parts;
use super::shard::malformed;
use super::versions::{Provisional, uses_version};
use crate::step::Changes;
use base::Reader;
use base::codec::put_bytes;
use engine::across::{KeyUse, Surroundings};
use engine::footprint::keys_of;
use engine::run::Resolved;
use engine::{Call, Error, Flow, Scope};
use keyspace::tx::KeyChanges;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// The longest cycle of commands on one key that is recognized as a loop.
const CYCLE_COMMANDS_MAX: usize = 4;
/// A loop is expected to go on for this many times its length so far.
const LOOP_GROWTH: usize = 3;
/// Once the open commands of a run have this size, it notes only the names of further keys.
const OPEN_BYTES_MAX: usize = 4 << 20;

/// What one run knows of the keys.
pub struct Speculation<'r> {
    copied: BTreeSet<&'r [u8]>,
    /// Whether a key may stay remote.
    is_wide: bool,
    /// Whether a command that reveals the time must wait for a run with a later one.
    is_time_outdated: bool,
    remote: RefCell<BTreeMap<Vec<u8>, RemoteKey<'r>>>,
    /// The keys that must be copied.
    missing: RefCell<BTreeSet<Vec<u8>>>,
    /// The results with effects that the run has used, oldest first.
    writes: RefCell<Vec<Write>>,
    has_guessed: Cell<bool>,
    open_bytes: Cell<usize>,
    /// The version of the keys that the run has changed.
    pub provisional: Provisional,
}

#[derive(Default)]
struct RemoteKey<'r> {
    results: &'r [u8],
    used_bytes: usize,
    /// The commands of the used results, and their effects.
    used: Vec<&'r [u8]>,
    effects: Vec<u8>,
    /// Whether a command has had no result, and the commands since then.
    is_open: bool,
    open: Vec<Vec<u8>>,
}

struct Write {
    key: Vec<u8>,
    /// The size of the key's effects before it.
    base_bytes: usize,
    /// The size of all changes of the run after it.
    changed_bytes: usize,
}

impl<'r> RemoteKey<'r> {
    /// The next result, if it is that of this command.
    fn take_result(&mut self, command: &[u8]) -> Option<CommandResult<'r>> {
        let mut reader = Reader::new(&self.results[self.used_bytes..]);
        let result = CommandResult::read(&mut reader).ok()?;
        if self.is_open || result.command != command || result.base_bytes != self.effects.len() {
            return None;
        }
        self.used_bytes = self.results.len() - reader.rest().len();
        self.used.push(result.command);
        Some(result)
    }

    /// The open commands. If they continue a loop, as when a script pops until a list is empty, further turns of it follow.
    fn commands(&self) -> Vec<u8> {
        let all: Vec<&[u8]> = self.used.iter().copied().chain(self.open.iter().map(Vec::as_slice)).collect();
        let repeated_count =
            |cycle: usize| all.iter().rev().zip(all.iter().rev().skip(cycle)).take_while(|(a, b)| a == b).count();
        let cycles = (self.open.len().max(1)..=CYCLE_COMMANDS_MAX).map(|cycle| (cycle, repeated_count(cycle)));
        let (cycle, count) = cycles.max_by_key(|(_, count)| *count).unwrap_or_default();
        let turn = &all[all.len().saturating_sub(cycle)..];
        let mut out = Vec::new();
        self.open.iter().for_each(|command| put_bytes(&mut out, command));
        for command in turn.iter().cycle().take(LOOP_GROWTH * count) {
            if OPEN_BYTES_MAX < out.len() {
                break;
            }
            put_bytes(&mut out, command);
        }
        out
    }
}

/// Runs a command on the absent key. One that needs its key, as LSET does, probably succeeds on the real one.
fn guess(call: &mut Call<'_>, resolved: &Resolved) -> Result<Flow, Error> {
    let start = call.reply.mark();
    (resolved.spec.handler)(call).or_else(|error| {
        if error.limit().is_some() {
            return Err(error);
        }
        call.reply.rewind(start);
        call.reply.ok();
        Ok(Flow::Done)
    })
}

fn reveals_time(resolved: &Resolved) -> bool {
    matches!(resolved.spec.name, "time" | "ttl" | "pttl" | "httl" | "hpttl")
}

fn encode_command(resolved: &Resolved, call: &mut Call<'_>) -> Vec<u8> {
    let mut command = vec![Surroundings::of(call).byte()];
    crate::call::Call::put_command(&mut command, resolved.row.spec.name, call.args.iter().skip(1));
    command
}

/// The outcome of a command with this encoded reply.
pub(super) fn conclude(call: &mut Call<'_>, reply: &[u8], limit: Option<engine::Limit>) -> Result<Flow, Error> {
    let Some(text) = reply.strip_prefix(b"-") else {
        call.reply.raw(reply);
        return Ok(Flow::Done);
    };
    let text = String::from_utf8_lossy(text).trim_end().to_owned().into();
    Err(match limit {
        Some(limit) => Error::Limit(limit, text),
        None => Error::Reply(text),
    })
}

impl<'r> Speculation<'r> {
    /// Begins a run with the names of the copied keys.
    pub fn new(copied: BTreeSet<&'r [u8]>, rerun: &Rerun<'r>) -> Speculation<'r> {
        let results = rerun.known.results.iter();
        let remote = results.map(|(key, results)| (key.to_vec(), RemoteKey { results, ..RemoteKey::default() }));
        Speculation {
            copied,
            is_wide: rerun.draws.is_some(),
            is_time_outdated: rerun.is_time_outdated,
            remote: RefCell::new(remote.collect()),
            missing: RefCell::default(),
            writes: RefCell::default(),
            has_guessed: Cell::new(false),
            open_bytes: Cell::new(0),
            provisional: Provisional::default(),
        }
    }

    /// Whether the run has taken a key for absent or read an outdated time, so that it must be repeated.
    pub fn has_guessed(&self) -> bool {
        self.has_guessed.get()
    }

    /// Runs the command in `call.args`, unless it is to run on the scratch keyspace.
    pub fn run(&self, call: &mut Call<'_>, resolved: Resolved) -> Option<Result<Flow, Error>> {
        self.follow_rollback(call.tx.changed_bytes());
        if self.is_time_outdated && reveals_time(&resolved) {
            self.has_guessed.set(true);
        }
        let (args, spec) = (call.args, resolved.spec);
        self.provisional.observe(&call.tx, &resolved, &args);
        let mut keys = keys_of(&resolved, &args);
        keys.retain(|key| spec.scope != Scope::Script && !self.copied.contains(key));
        let key = *keys.first()?;
        // The version of a write that is undone differs from one fetch to the next.
        let is_written = || self.remote.borrow().get(key).is_some_and(|key| !key.effects.is_empty());
        match if self.is_wide { KeyUse::of(&resolved, &args) } else { KeyUse::Combined } {
            KeyUse::One if !(is_written() && uses_version(&resolved, &args)) => Some(self.run_on(key, call, &resolved)),
            KeyUse::Separate => run_in_parts(call, &resolved),
            KeyUse::One | KeyUse::Combined => {
                self.missing.borrow_mut().extend(keys.into_iter().map(<[u8]>::to_vec));
                self.has_guessed.set(true);
                None
            }
        }
    }

    /// Forgets the effects that the run has undone since its last command.
    fn follow_rollback(&self, changed_bytes: usize) {
        let mut writes = self.writes.borrow_mut();
        while let Some(write) = writes.pop_if(|write| changed_bytes < write.changed_bytes) {
            // Open commands are run after the effects that preceded the first of them.
            if let Some(key) = self.remote.borrow_mut().get_mut(&write.key).filter(|key| !key.is_open) {
                key.effects.truncate(write.base_bytes);
            }
        }
    }

    fn run_on(&self, name: &[u8], call: &mut Call<'_>, resolved: &Resolved) -> Result<Flow, Error> {
        let command = encode_command(resolved, call);
        let mut remote = self.remote.borrow_mut();
        let key = remote.entry(name.to_vec()).or_default();
        let Some(result) = key.take_result(&command) else {
            if self.open_bytes.get() < OPEN_BYTES_MAX {
                self.open_bytes.update(|bytes| bytes + command.len());
                key.open.push(command);
            }
            key.is_open = true;
            self.has_guessed.set(true);
            return guess(call, resolved);
        };
        let Changes { effects, notices, .. } = match Changes::decode(result.changes, call.tx.db()) {
            Ok(changes) => changes,
            Err(truncated) => return Err(malformed(truncated)),
        };
        let effects: Vec<u8> = effects.into_iter().flat_map(|(_, effect)| effect).copied().collect();
        key.effects.extend_from_slice(&effects);
        let (taken_count, grown_bytes) = (result.taken_count, result.grown_bytes);
        call.tx.add_remote_changes(KeyChanges { effects, notices, taken_count, grown_bytes });
        if result.base_bytes < key.effects.len() {
            let write =
                Write { key: name.to_vec(), base_bytes: result.base_bytes, changed_bytes: call.tx.changed_bytes() };
            self.writes.borrow_mut().push(write);
        }
        conclude(call, result.reply, result.limit)
    }

    /// Ends a run that has guessed. Returns an encoded [`Fetch`] for what it has lacked, without keys if that is only the time.
    pub fn encode_fetch(&self) -> Vec<u8> {
        let (missing, remote) = (self.missing.borrow(), self.remote.borrow());
        let open = remote.iter().filter(|(name, key)| key.is_open && !missing.contains(*name));
        let open: Vec<_> = open.map(|(name, key)| (name, key, key.commands())).collect();
        let requests = open.iter().map(|(name, key, commands)| KeyRequest {
            key: name,
            kept_bytes: key.used_bytes,
            effects: &key.effects,
            commands,
        });
        let copied = missing.iter().map(Vec::as_slice).collect();
        Fetch { copied, requests: requests.collect(), ..Fetch::default() }.encode(self.is_wide)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::read_strings;

    /// Each letter is a command.
    fn asked(used: &str, open: &str) -> String {
        let open = open.bytes().map(|letter| vec![letter]).collect();
        let key = RemoteKey { used: used.as_bytes().chunks(1).collect(), open, ..RemoteKey::default() };
        String::from_utf8(read_strings(&key.commands()).unwrap().concat()).unwrap()
    }

    #[test]
    fn only_a_loop_that_waits_for_its_replies_is_continued() {
        assert_eq!(asked("", "a"), "a");
        assert_eq!(asked("abc", "d"), "d");
        assert_eq!(asked("xaa", "a"), "a".repeat(7));
        assert_eq!(asked("xaba", "b"), "bababab");
        assert_eq!(asked("", "aaaaaaaa"), "aaaaaaaa");
    }
}
