//! The stored state of a replica: the row `replicaof` in the physical database of the catalog.
//!
//! ```text
//! row        configured:bytes [upstream]
//! upstream   host:bytes port:varint flags:u8 [position [stale]]      flags: 1 may replace, 2 incomplete, 4 skipped an index, 8 marks are partial,
//!                                                                    16 copied the indexes of all databases
//! position   id:bytes offset:varint db:u8
//! stale      count:varint [exact_offset:varint]
//! ```
//! With the feature `redis-8`, each stale key has a row of its own. Its name is [`STALE_PREFIX`], `db:u8` and the key. Its value is an
//! offset at which the key was exact, in decimal digits.
//!
//! Invariant: a position is written in the same journal record as the last write that it covers.

use base::codec::{put_bytes, put_varint};
use base::{DB_COUNT, DbId, Reader, Truncated};
use journal::Journal;
use keyspace::{CATALOG_PARTITION, Partition, Tx};
use node::Node;

/// The name of the row. It has no version and is not sent to members with the other rows.
pub const NAME: &[u8] = b"replicaof";
/// The beginning of the rows that mark stale keys. It begins with [`NAME`].
pub const STALE_PREFIX: &[u8] = b"replicaof:stale:";

const MAY_REPLACE: u8 = 1;
const INCOMPLETE: u8 = 2;
const SKIPPED_INDEX: u8 = 4;
const PARTIAL_MARKS: u8 = 8;
const INDEXES_OF_ALL_DBS: u8 = 16;

/// The contents of the row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The value of the setting `replicaof` that took effect last.
    pub configured: String,
    /// `None` unless the data follows a primary.
    pub upstream: Option<Upstream>,
}

/// The primary, and how much of its data is here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The primary's host name or address.
    pub host: String,
    /// The primary's port.
    pub port: u16,
    /// Whether a full sync may discard the present keys.
    pub may_replace: bool,
    /// Only a part of a snapshot has been loaded.
    pub is_incomplete: bool,
    /// Where a partial resync can continue.
    pub position: Option<StreamPosition>,
    /// The primary has defined a search index.
    pub has_skipped_index: bool,
    /// The last full sync has asked the primary for the search indexes of each database.
    pub has_indexes_of_all_dbs: bool,
    /// The keys that may differ from the primary's.
    pub stale: StaleCount,
}

/// A summary of the rows that mark stale keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StaleCount {
    /// Their number.
    pub count: u64,
    /// An offset at which all of them were exact. `None` if they cannot be fetched.
    pub exact_offset: Option<u64>,
    /// Further keys may be stale without a mark, until the next full sync.
    pub is_partial: bool,
}

/// A position in the primary's stream of commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPosition {
    /// The replication ID.
    pub id: String,
    /// Bytes of the stream that have been applied.
    pub offset: u64,
    /// The selected database. The primary does not repeat SELECT after a partial resync.
    pub db: DbId,
}

impl Row {
    /// Reads the row from the partition of the catalog. The error is a sentence for the operator.
    pub fn read(partition: &Partition, journal: &Journal) -> Result<Row, String> {
        match keyspace::tx::catalog::row(partition, journal, NAME) {
            Ok(None) => Ok(Row::default()),
            Ok(Some(bytes)) => Row::decode(&bytes).map_err(|_| "the stored state of REPLICAOF is malformed".to_owned()),
            Err(error) => Err(format!("cannot read the stored state of REPLICAOF: {error}")),
        }
    }

    /// Writes the row in a transaction that has locked the partition of the catalog.
    pub fn write(&self, tx: &mut Tx<'_>) {
        tx.set_catalog_row(NAME, Some(&self.encode()));
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.configured.as_bytes());
        let Some(upstream) = &self.upstream else { return out };
        put_bytes(&mut out, upstream.host.as_bytes());
        put_varint(&mut out, u64::from(upstream.port));
        let flags = [
            (upstream.may_replace, MAY_REPLACE),
            (upstream.is_incomplete, INCOMPLETE),
            (upstream.has_skipped_index, SKIPPED_INDEX),
            (upstream.stale.is_partial, PARTIAL_MARKS),
            (upstream.has_indexes_of_all_dbs, INDEXES_OF_ALL_DBS),
        ];
        out.push(flags.iter().map(|(is_set, flag)| u8::from(*is_set) * flag).sum());
        if let Some(position) = &upstream.position {
            put_bytes(&mut out, position.id.as_bytes());
            put_varint(&mut out, position.offset);
            out.push(position.db.0);
            if 0 < upstream.stale.count {
                put_varint(&mut out, upstream.stale.count);
                upstream.stale.exact_offset.into_iter().for_each(|offset| put_varint(&mut out, offset));
            }
        }
        out
    }

    fn decode(bytes: &[u8]) -> Result<Row, Truncated> {
        let reader = &mut Reader::new(bytes);
        let text = |reader: &mut Reader<'_>| String::from_utf8(reader.bytes()?.to_vec()).map_err(|_| Truncated);
        let configured = text(reader)?;
        if reader.is_empty() {
            return Ok(Row { configured, upstream: None });
        }
        let (host, port, flags) =
            (text(reader)?, u16::try_from(reader.varint()?).map_err(|_| Truncated)?, reader.u8()?);
        let position = if reader.is_empty() {
            None
        } else {
            let (id, offset, db) = (text(reader)?, reader.varint()?, reader.u8()?);
            Some(StreamPosition { id, offset, db: (usize::from(db) < DB_COUNT).then_some(DbId(db)).ok_or(Truncated)? })
        };
        let (may_replace, is_incomplete) = (flags & MAY_REPLACE != 0, flags & INCOMPLETE != 0);
        let mut optional = || (!reader.is_empty()).then(|| reader.varint()).transpose();
        let is_partial = flags & PARTIAL_MARKS != 0;
        let stale = StaleCount { count: optional()?.unwrap_or(0), exact_offset: optional()?, is_partial };
        let has_skipped_index = flags & SKIPPED_INDEX != 0;
        let upstream = Upstream {
            host,
            port,
            may_replace,
            is_incomplete,
            position,
            has_skipped_index,
            has_indexes_of_all_dbs: flags & INDEXES_OF_ALL_DBS != 0,
            stale,
        };
        Ok(Row { configured, upstream: Some(upstream) })
    }
}

/// An empty file that marks a data directory until the first start after point-in-time recovery.
pub const RECOVERED_PATH: &str = "RECOVERED";
/// If this variable is set, the server never connects to a primary. `larder export` sets it to read a copy of the data.
pub const OFFLINE_VARIABLE: &str = "_LARDER_OFFLINE";

/// Whether the data of a single node follows a primary.
pub fn follows_primary(node: &Node) -> bool {
    Row::read(&node.keyspace.lock(CATALOG_PARTITION), &node.journal).is_ok_and(|row| row.upstream.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_fixed() {
        let position = Some(StreamPosition { id: "id".to_owned(), offset: 300, db: DbId(3) });
        let upstream = Upstream {
            host: "h".to_owned(),
            port: 7,
            may_replace: true,
            is_incomplete: false,
            position,
            has_skipped_index: false,
            has_indexes_of_all_dbs: false,
            stale: StaleCount::default(),
        };
        let row = Row { configured: "h 7".to_owned(), upstream: Some(upstream) };
        let bytes = b"\x03h 7\x01h\x07\x01\x02id\xac\x02\x03";
        assert_eq!(row.encode(), bytes);
        assert_eq!(Row::decode(bytes).as_ref(), Ok(&row));
        let stale = StaleCount { count: 2, exact_offset: Some(9), is_partial: true };
        let row = Row { upstream: row.upstream.map(|old| Upstream { has_skipped_index: true, stale, ..old }), ..row };
        assert_eq!(row.encode(), b"\x03h 7\x01h\x07\x0d\x02id\xac\x02\x03\x02\x09");
        assert_eq!(Row::decode(&row.encode()).as_ref(), Ok(&row));
        let row = Row { upstream: row.upstream.map(|old| Upstream { has_indexes_of_all_dbs: true, ..old }), ..row };
        assert_eq!(row.encode(), b"\x03h 7\x01h\x07\x1d\x02id\xac\x02\x03\x02\x09");
        assert_eq!(Row::decode(&row.encode()), Ok(row));
        assert_eq!(Row::decode(b"\0"), Ok(Row::default()));
        assert_eq!(Row::decode(&bytes[..bytes.len() - 1]), Err(Truncated));
    }
}
