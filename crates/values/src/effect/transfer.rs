//! The two effects that give a key the value of another one, without having that value (ADR 0067).
//!
//! ```text
//! TransferOut   name source_db:u8 source             in the source's partition, and the database of transfers
//! TransferIn    key expires partition:varint name    in the target's partition, and in the same record
//! ```
//! They need the feature `large-values`.

use super::{Effect, put_expires, put_head_of, read_expires, read_numbered};
use crate::databases::{LIBRARY_DB, TRANSFERS_DB};
use base::codec::{put_bytes, put_varint};
use base::{PartitionId, Reader, TimeMs, Truncated};

const OUT: u8 = 90;
const IN: u8 = 91;
pub(super) const TAGS: std::ops::RangeInclusive<u8> = OUT..=IN;

/// Identifies a transfer.
#[derive(Clone, Copy, Debug)]
pub struct TransferId<'a> {
    /// The partition of its source.
    pub partition: PartitionId,
    /// Its key in the database of transfers.
    pub name: &'a [u8],
}

pub(super) fn decode<'a>(tag: u8, db: u8, reader: &mut Reader<'a>) -> Result<Effect<'a>, Truncated> {
    let key = reader.bytes()?;
    match tag {
        OUT if db == TRANSFERS_DB => {
            Ok(Effect::TransferOut { key, source_db: read_numbered(reader)?, source: reader.bytes()? })
        }
        IN if db < LIBRARY_DB => {
            let expires = read_expires(reader)?;
            let partition = PartitionId(reader.varint()?.try_into().map_err(|_| Truncated)?);
            Ok(Effect::TransferIn { key, expires, id: TransferId { partition, name: reader.bytes()? } })
        }
        _ => Err(Truncated),
    }
}

/// Appends an [`Effect::TransferOut`].
pub fn put_transfer_out(out: &mut Vec<u8>, name: &[u8], source_db: u8, source: &[u8]) {
    put_head_of(out, OUT, TRANSFERS_DB, name);
    out.push(source_db);
    put_bytes(out, source);
}

/// Appends an [`Effect::TransferIn`].
pub fn put_transfer_in(out: &mut Vec<u8>, db: u8, key: &[u8], expires: Option<TimeMs>, id: TransferId<'_>) {
    put_head_of(out, IN, db, key);
    put_expires(out, expires);
    put_varint(out, id.partition.0.into());
    put_bytes(out, id.name);
}

#[cfg(test)]
pub(super) fn one_of_each() -> Vec<Vec<u8>> {
    let mut all = vec![Vec::new(); 2];
    put_transfer_out(&mut all[0], b"name", 3, b"source");
    put_transfer_in(&mut all[1], 3, b"key", Some(TimeMs(5)), TransferId { partition: PartitionId(300), name: b"name" });
    all
}
