//! Records of hustdb's binlog: which pair or element another server has missed, and since when.
//!
//! ```text
//! field "host letter table key" ─► value "milliseconds-number-version"
//! ```

use super::super::parameters::is_table_name;
use base::TimeMs;
use std::net::SocketAddr;

/// When a record was left, and the version that the value had then.
pub fn read_stamp(stamp: &[u8]) -> Option<(TimeMs, i64)> {
    let mut parts = str::from_utf8(stamp).ok()?.split('-');
    let (left_ms, _, version) = (parts.next()?, parts.next()?, parts.next()?);
    Some((TimeMs(left_ms.parse().ok()?), version.parse().ok().filter(|version| 0 <= *version)?))
}

/// The type of value that a record names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordType {
    Pair = b'P' as isize,
    Hash = b'H' as isize,
    Set = b'S' as isize,
    SortedSet = b'Z' as isize,
}

impl RecordType {
    /// The type for one of hustdb's method numbers. Each type has a number for writes and one for removals.
    pub(super) fn of_method(number: i64) -> Option<RecordType> {
        Some(match number {
            1 | 2 => RecordType::Pair,
            3 | 4 => RecordType::Hash,
            5 | 6 => RecordType::Set,
            7 | 8 => RecordType::SortedSet,
            _ => return None,
        })
    }

    fn read(byte: u8) -> Option<RecordType> {
        let all = [RecordType::Pair, RecordType::Hash, RecordType::Set, RecordType::SortedSet];
        all.into_iter().find(|kind| byte.to_ascii_uppercase() == *kind as u8)
    }
}

/// Names a pair or an element, and the server that has missed its change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'r> {
    pub(super) host: SocketAddr,
    pub(super) kind: RecordType,
    /// Whether the change was a removal.
    pub(super) removed: bool,
    /// Empty for a pair.
    pub(super) table: &'r [u8],
    pub(super) key: &'r [u8],
}

impl<'r> Record<'r> {
    /// A record for the write of a hash's element.
    pub fn of_hash(host: SocketAddr, table: &'r [u8], key: &'r [u8]) -> Record<'r> {
        Record { host, kind: RecordType::Hash, removed: false, table, key }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let letter = char::from(self.kind as u8);
        let letter = if self.removed { letter.to_ascii_lowercase() } else { letter };
        let mut text = format!("{} {letter} ", self.host).into_bytes();
        text.extend_from_slice(self.table);
        text.push(b' ');
        text.extend_from_slice(self.key);
        text
    }

    /// Parses `Record::encode`'s text.
    pub fn read(text: &'r [u8]) -> Option<Record<'r>> {
        let mut parts = text.splitn(4, |byte| *byte == b' ');
        let host = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        let &[byte] = parts.next()? else { return None };
        let (kind, table, key) = (RecordType::read(byte)?, parts.next()?, parts.next()?);
        let is_table = if kind == RecordType::Pair { table.is_empty() } else { is_table_name(table) };
        let removed = byte.is_ascii_lowercase();
        (is_table && !key.is_empty()).then_some(Record { host, kind, removed, table, key })
    }

    /// The text of a record for the write of an item, which is given as in that text.
    pub fn text(host: SocketAddr, item: &[u8]) -> Vec<u8> {
        [host.to_string().as_bytes(), b" ", item].concat()
    }

    /// `P` for a pair, `H`, `S` and `Z` for an element of a table.
    pub fn letter(&self) -> u8 {
        self.kind as u8
    }

    /// The command that reads the current value.
    pub fn read_command(&self) -> Vec<&'r [u8]> {
        match self.kind {
            RecordType::Pair => vec![b"HUSTDB", b"GET", self.key],
            RecordType::Hash => vec![b"HUSTDB", b"HGET", self.table, self.key],
            RecordType::Set => vec![b"HUSTDB", b"SGET", self.table, self.key],
            RecordType::SortedSet => vec![b"HUSTDB", b"ZGET", self.table, self.key],
        }
    }

    /// The key that holds it.
    pub(super) fn storage_key(&self) -> &'r [u8] {
        if self.kind == RecordType::Pair { self.key } else { self.table }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Binlog;
    use super::*;

    fn host() -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 8085))
    }

    #[test]
    fn records_are_text_and_read_back() {
        let record = Record { host: host(), kind: RecordType::Set, removed: true, table: b"t", key: b"a b\n" };
        assert_eq!(record.encode(), b"10.0.0.1:8085 s t a b\n");
        assert_eq!(Record::read(&record.encode()), Some(record));
        let pair = Record { host: host(), kind: RecordType::Pair, removed: false, table: b"", key: b" k" };
        assert_eq!(pair.encode(), b"10.0.0.1:8085 P   k");
        assert_eq!(Record::read(&pair.encode()), Some(pair));
        for text in [
            "",
            "1.0.0.1:85 P  ",
            "1.0.0.1:85 P t k",
            "1.0.0.1:85 H  k",
            "1.0.0.1:85 H a\r b",
            "1.0.0.1:85 Q t k",
            "a P  k",
        ] {
            assert_eq!(Record::read(text.as_bytes()), None, "{text}");
        }
        let binlog = Binlog::default();
        let stamps = [binlog.stamp(TimeMs(5), 7), binlog.stamp(TimeMs(5), 7)];
        assert_ne!(stamps[0], stamps[1]);
        assert_eq!(read_stamp(stamps[1].as_bytes()), Some((TimeMs(5), 7)));
        for text in ["put", "5-0", "5-0-", "5-0--1", "x-0-1"] {
            assert_eq!(read_stamp(text.as_bytes()), None, "{text}");
        }
    }
}
