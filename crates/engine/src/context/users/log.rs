//! ACL LOG: the latest refusals. Similar ones share an entry.
//!
//! Source: `addACLLogEntry` of Valkey 9.1, for what counts as similar, and how far back it searches.

use std::collections::VecDeque;

/// How many of the newest entries are searched for a similar one.
const ALIKE_COUNT_MAX: usize = 10;
/// Largest age of a similar entry, in milliseconds.
const ALIKE_MS_MAX: i64 = 60_000;

/// Refusals of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The number of refusals.
    pub count: u64,
    /// The reason.
    pub reason: Reason,
    /// Where the command came from: `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The refused command, key, channel or database.
    pub object: Vec<u8>,
    /// The user.
    pub username: Vec<u8>,
    /// The connection's line in CLIENT LIST at the latest refusal.
    pub client_info: Vec<u8>,
    /// The entry's number, never used twice.
    pub id: u64,
    /// The time of the first refusal, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// The time of the latest refusal.
    pub updated_ms: i64,
}

impl Entry {
    fn is_alike(&self, other: &Entry) -> bool {
        self.reason == other.reason
            && self.context == other.context
            && other.updated_ms - self.updated_ms <= ALIKE_MS_MAX
            && self.object == other.object
            && self.username == other.username
    }
}

/// The most recent ACL denials, as ACL LOG reports them.
#[derive(Debug, Default)]
pub struct Log {
    /// Newest first.
    entries: VecDeque<Entry>,
    id_next: u64,
}

impl Log {
    /// Adds a refusal. `entry` has everything except its number and count. If there are more than `count_max` entries,
    /// the oldest are removed.
    pub fn add(&mut self, entry: Entry, count_max: usize) {
        if count_max == 0 {
            return;
        }
        let alike = self.entries.iter().take(ALIKE_COUNT_MAX).position(|other| other.is_alike(&entry));
        let entry = if let Some(known) = alike.and_then(|at| self.entries.remove(at)) {
            let (client_info, updated_ms) = (entry.client_info, entry.updated_ms);
            Entry { count: known.count + 1, client_info, updated_ms, ..known }
        } else {
            self.id_next += 1;
            Entry { count: 1, id: self.id_next - 1, ..entry }
        };
        self.entries.push_front(entry);
        self.entries.truncate(count_max);
    }

    /// The newest entries, newest first.
    pub fn newest(&self, count_max: usize) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter().take(count_max)
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

/// What was refused, in the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A database.
    Database,
    /// The command.
    Command,
    /// A key.
    Key,
    /// A channel.
    Channel,
    /// A login.
    Auth,
}

impl Reason {
    /// Number of reasons.
    pub const COUNT: usize = 5;

    /// Its name in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Database => "database",
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Auth => "auth",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(object: &str, at_ms: i64) -> Entry {
        Entry {
            count: 0,
            reason: Reason::Key,
            context: "toplevel",
            object: object.into(),
            username: "bob".into(),
            client_info: format!("at {at_ms}").into(),
            id: 0,
            created_ms: at_ms,
            updated_ms: at_ms,
        }
    }

    fn shown(log: &Log) -> Vec<(String, u64, u64, i64, i64)> {
        let show =
            |e: &Entry| (String::from_utf8_lossy(&e.object).into_owned(), e.count, e.id, e.created_ms, e.updated_ms);
        log.newest(usize::MAX).map(show).collect()
    }

    #[test]
    fn what_is_alike_is_counted_and_comes_first() {
        let mut log = Log::default();
        for (object, at_ms) in [("a", 0), ("b", 1), ("a", 60_000), ("a", 120_001)] {
            log.add(entry(object, at_ms), 128);
        }
        let expected = [("a", 1, 2, 120_001, 120_001), ("a", 2, 0, 0, 60_000), ("b", 1, 1, 1, 1)];
        assert_eq!(shown(&log), expected.map(|(o, c, id, from, to)| (o.to_owned(), c, id, from, to)));
    }

    #[test]
    fn only_so_many_are_kept() {
        let mut log = Log::default();
        (0..10).for_each(|n| log.add(entry(&n.to_string(), n), 5));
        assert_eq!(log.newest(usize::MAX).len(), 5);
        assert_eq!(shown(&log)[0].0, "9");
        log.add(entry("x", 11), 0);
        assert_eq!(log.newest(2).len(), 2);
        log.clear();
        assert_eq!(log.newest(9).len(), 0);
    }
}
