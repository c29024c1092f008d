//! Reads the share of a shard from a directory that no server uses.
//!
//! Uncommitted log entries count as well, as they do after a restore or a rescue.

use crate::directory::manifest::{Features, Manifest};
use crate::directory::open::{OpenError, load_checkpoint_into};
use crate::offline::blob_files::{read_log, replay_start};
use base::Reader;
use env::Disk;
use journal::{HEADER_BYTES, Offline, Position, RecordHead, RecordKind, SegmentId};
use keyspace::record::batch;
use keyspace::shard::share::SHARE_ROW;
use keyspace::{CATALOG_PARTITION, Partition, Share};
use std::sync::Arc;
use values::databases::CATALOG_DB;
use values::effect::Effect;

/// Calls `visit` with the name and the value of each row of the catalog that a record sets.
pub fn each_catalog_row(head: &RecordHead, body: &[u8], mut visit: impl FnMut(&[u8], &[u8])) {
    for batch in batch::batches(head, body).iter().flatten().filter(|batch| batch.partition == CATALOG_PARTITION) {
        let mut reader = Reader::new(batch.effects);
        while let Ok((db, effect)) = Effect::decode(&mut reader) {
            if let (CATALOG_DB, Effect::PutString { key, value, .. }) = (db, effect) {
                visit(key, value);
            }
        }
    }
}

/// The share at the end of the log.
///
/// # Cost
/// Reads one checkpoint, and twice the journal after the checkpoints.
///
/// # Errors
/// A file is damaged or cannot be read.
pub fn read(disk: &Arc<dyn Disk>, manifest: &Manifest) -> Result<Share, OpenError> {
    if !manifest.features.has(Features::CLUSTER.with(Features::SHARDS)) {
        return Ok(Share::WHOLE);
    }
    let mut partition = Partition::new(CATALOG_PARTITION);
    partition.loaded_dbs = 1 << CATALOG_DB;
    load_checkpoint_into(disk, &mut partition)?;
    let (offline, start) = (Offline::new(Arc::clone(disk)), replay_start(&**disk, manifest.partition_count)?);
    let (entries, mut share) = (read_log(&offline, start)?, partition.stored_share());
    let first_in = |segment| Position { segment, offset: HEADER_BYTES };
    let mut at = start.unwrap_or(first_in(SegmentId::FIRST));
    offline.records(start, |record| {
        // A former leader may have journaled batches that never took effect.
        if record.head.kind.has_effects() && entries.owns(at, record.head.term) {
            each_catalog_row(&record.head, record.body, |name, value| {
                if name == SHARE_ROW {
                    share = base::number::parse_u64(value).map_or(share, Share::from_bits);
                }
            });
        }
        at.offset += record.stored_bytes;
        if record.head.kind == RecordKind::Seal {
            at = first_in(at.segment.next());
        }
    })?;
    Ok(share)
}
