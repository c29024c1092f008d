//! Follows the cursor of SCAN, QSCAN or MEMORY LARGEST through the shards of a spread database.
//!
//! The high bits of a cursor are a partition, which has the same slots in every shard. So a cursor stays valid across a split.
//!
//! Deliberately not here: the calls (`several.rs`).

use base::number::parse_u64;
use base::slot::SLOT_COUNT;
use engine::route::Cursor;
use keyspace::Share;
use values::table::CURSOR_BITS;
use wire::args::Args;
use wire::value::Value;

/// The progress of one command with a cursor.
pub struct Scan<'a> {
    rule: Cursor,
    args: Args<'a>,
    partition_count: u16,
    /// Whether the client has given a valid cursor.
    has_cursor: bool,
    /// Whether the command continues to the end of the database.
    is_until_done: bool,
    cursor: u64,
    found: Vec<Value>,
}

impl<'a> Scan<'a> {
    /// Begins at the cursor among the arguments.
    pub fn new(rule: Cursor, args: Args<'a>, partition_count: u16) -> Scan<'a> {
        let given = args.nth(rule.at.into()).and_then(parse_u64);
        let has_keyword = |word: &str| args.iter().skip(1).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        Scan {
            rule,
            args,
            partition_count,
            has_cursor: given.is_some(),
            is_until_done: rule.until_done.is_some_and(has_keyword),
            cursor: given.unwrap_or(0),
            found: Vec::new(),
        }
    }

    fn slots_per_partition(&self) -> u16 {
        SLOT_COUNT / self.partition_count
    }

    /// A slot of the shard that must be asked next.
    pub fn slot(&self) -> u16 {
        let partition = (self.cursor >> CURSOR_BITS).min(u64::from(self.partition_count - 1)) as u16;
        partition * self.slots_per_partition()
    }

    /// Whether a cluster client's command may leave a shard out. An invalid cursor must reach one, for its error.
    pub fn may_skip(&self) -> bool {
        self.rule.is_per_master && self.has_cursor
    }

    /// The arguments for the next shard, without the command's name. An invalid cursor is kept, for its error.
    pub fn next_args(&self) -> Vec<Vec<u8>> {
        let (at, args) = (usize::from(self.rule.at), self.args.iter().map(<[u8]>::to_vec));
        let cursor = (self.has_cursor || self.rule.is_optional).then(|| self.cursor.to_string().into_bytes());
        args.clone().take(at).skip(1).chain(cursor).chain(args.skip(at + usize::from(self.has_cursor))).collect()
    }

    /// Takes the cursor and the elements that the shard with this share has returned. Returns the client's reply, or `None` if
    /// the command continues.
    pub fn advance(&mut self, share: Share, returned: u64, found: Vec<Value>) -> Option<Value> {
        self.found.extend(found);
        let end = u64::from(share.end / self.slots_per_partition());
        self.cursor = match returned {
            next if next != 0 && next >> CURSOR_BITS < end => next,
            _ if share.end == SLOT_COUNT => 0,
            _ => end << CURSOR_BITS,
        };
        // An empty shard costs the client no round trip.
        let was_empty = self.found.is_empty() && self.cursor == end << CURSOR_BITS;
        (self.cursor == 0 || !(self.is_until_done || was_empty)).then(|| {
            let found = std::mem::take(&mut self.found);
            Value::Array(vec![Value::Bulk(self.cursor.to_string().into_bytes()), Value::Array(found)])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Command, bulk, bulks, halves, line_of};
    use engine::route::Dispatch;

    const PARTITION_COUNT: u16 = 64;
    /// The first cursor of the upper half.
    const MIDDLE: u64 = 32 << CURSOR_BITS;

    fn scan_of(command: &Command) -> Scan<'_> {
        let Dispatch::Cursor(rule) = command.resolved().spec.route.dispatch else { panic!("no cursor") };
        Scan::new(rule, command.args(), PARTITION_COUNT)
    }

    fn reply(cursor: u64, found: &[&str]) -> Value {
        Value::Array(vec![bulk(&cursor.to_string()), bulks(found)])
    }

    #[test]
    fn a_cursor_names_the_slots_of_its_partition() {
        for (cursor, slot) in [(0, 0), (MIDDLE - 1, 7936), (MIDDLE, 8192), (MIDDLE + 9, 8192), (u64::MAX, 16128)] {
            assert_eq!(scan_of(&Command::new(&format!("SCAN {cursor}"))).slot(), slot, "{cursor}");
        }
    }

    #[test]
    fn a_cursor_is_kept_within_a_shard_and_moves_to_the_next_at_its_end() {
        let (command, [lower, upper]) = (Command::new("SCAN 0"), halves());
        for (share, returned, next) in [
            (lower, 17, 17),
            (lower, 0, MIDDLE),
            // The lower shard also has partitions for the upper half. They are empty.
            (lower, MIDDLE + (3 << CURSOR_BITS), MIDDLE),
            (upper, MIDDLE + 17, MIDDLE + 17),
            (upper, 0, 0),
        ] {
            assert_eq!(scan_of(&command).advance(share, returned, vec![bulk("k")]), Some(reply(next, &["k"])));
        }
    }

    #[test]
    fn an_empty_shard_is_passed_within_one_command() {
        let (command, [lower, upper]) = (Command::new("SCAN 0 MATCH x*"), halves());
        let mut scan = scan_of(&command);
        assert_eq!(scan.advance(lower, 0, Vec::new()), None);
        assert_eq!((scan.slot(), line_of(scan.next_args())), (8192, format!("{MIDDLE} MATCH x*")));
        assert_eq!(scan.advance(upper, 0, Vec::new()), Some(reply(0, &[])));
        assert_eq!(scan_of(&command).advance(lower, 17, Vec::new()), Some(reply(17, &[])), "COUNT limits the work");
    }

    #[test]
    fn busyloop_collects_from_every_shard() {
        let (command, [lower, upper]) = (Command::new("QSCAN busyloop"), halves());
        let mut scan = scan_of(&command);
        assert_eq!(scan.advance(lower, 0, vec![bulk("b")]), None);
        assert_eq!(line_of(scan.next_args()), format!("{MIDDLE} busyloop"));
        assert_eq!(scan.advance(upper, 0, vec![bulk("a")]), Some(reply(0, &["b", "a"])));
    }

    #[test]
    fn only_an_optional_cursor_is_added_and_only_a_valid_scan_skips_shards() {
        for (line, sent, may_skip) in [
            ("SCAN 7 COUNT 2", "7 COUNT 2", true),
            ("SCAN seven COUNT 2", "seven COUNT 2", false),
            ("QSCAN", "0", false),
            ("QSCAN 7 COUNT 2", "7 COUNT 2", false),
            ("QSCAN COUNT 2", "0 COUNT 2", false),
            ("MEMORY LARGEST 7 COUNT 2", "LARGEST 7 COUNT 2", false),
        ] {
            let command = Command::new(line);
            let scan = scan_of(&command);
            assert_eq!((line_of(scan.next_args()).as_str(), scan.may_skip()), (sent, may_skip), "{line}");
        }
    }
}
