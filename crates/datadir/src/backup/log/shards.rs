//! The log archives of the shards other than 0.
//!
//! ```text
//! TARGET/BACKUP/shards/POSITIONS           (shard:varint bytes:varint chunk)*: where each shard ends in this backup
//! TARGET/log/shards/NNNN/STREAM.TIME/      a chain of one shard
//! TARGET/log/shards/NNNN/NEEDS_BACKUP      its leader has no backup to start a chain from
//! ```
//! A shard never writes a backup of its own. The leader of shard 0 writes one of all shards if any needs it.

use super::chunk::{Chunk, Head, Mark};
use super::{Backup, Chain, LOG_DIR};
use crate::backup::error::{At, Error};
use crate::backup::read_manifest;
use crate::backup::storage::Storage;
use crate::data_dir;
use crate::layout::SHARDS_DIR;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use replication::{LogEnd, MEMBERS_PATH, Members};
use sharding::transactions::recorded_shards;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The file in a backup that says where its shards end.
pub const POSITIONS_PATH: &str = "shards/POSITIONS";

/// The directory with the chains of a shard.
pub(super) fn log_dir(shard: u32) -> String {
    if shard == 0 { LOG_DIR.to_owned() } else { format!("{LOG_DIR}/{SHARDS_DIR}/{shard:04}") }
}

/// The file with which a shard asks for a backup.
pub fn request_path(shard: u32) -> String {
    format!("{}/NEEDS_BACKUP", log_dir(shard))
}

/// The shards other than 0 that have chains.
pub(super) fn archived(storage: &Storage) -> Result<Vec<u32>, Error> {
    Ok(storage.list(&format!("{LOG_DIR}/{SHARDS_DIR}"))?.iter().filter_map(|name| name.parse().ok()).collect())
}

/// Appends the position of the replica in `dir`, whose log is committed and was pinned before `copied_ms`. `history` is that of
/// the cluster.
pub fn put_position(out: &mut Vec<u8>, shard: u32, dir: &Path, history: u128, copied_ms: i64) -> Result<(), Error> {
    let path = dir.join(MEMBERS_PATH);
    let members = Members::decode(&std::fs::read(&path).at(&path)?).map_err(|what| Error::damaged(&path, what))?;
    let LogEnd { index, term } =
        node::blob_files::log_end(&data_dir::existing(dir)?, read_manifest(dir)?.partition_count)?;
    let (stream, end) = (u128::from_be_bytes(members.cluster.0) ^ history, Mark { position: index, check: term });
    put_varint(out, shard.into());
    put_bytes(out, &Head { stream, end, until_ms: copied_ms, ..Head::default() }.encode_end());
    Ok(())
}

/// The positions of the shards in the backup `name`. Empty if the file is missing or damaged, which a restore notices.
pub(super) fn read_positions(storage: &Storage, name: &str) -> Result<BTreeMap<u32, Head>, Error> {
    let path = format!("{name}/{POSITIONS_PATH}");
    let bytes = match storage.read(&path) {
        Err(Error::Damaged(_)) => Vec::new(),
        read => read?,
    };
    let read = |reader: &mut Reader<'_>| -> Result<BTreeMap<u32, Head>, Truncated> {
        let mut heads = BTreeMap::new();
        while !reader.is_empty() {
            let shard = reader.varint()? as u32;
            heads.insert(shard, Chunk::decode(reader.bytes()?, Path::new(&path)).map_err(|_| Truncated)?.head);
        }
        Ok(heads)
    };
    Ok(read(&mut Reader::new(&bytes)).unwrap_or_default())
}

impl Backup {
    /// The part of this backup that the chains of one shard continue.
    pub(super) fn of_shard(&self, shard: u32) -> Option<Backup> {
        let head = Some(*self.shards.get(&shard)?);
        Some(Backup {
            name: self.name.clone(),
            taken: self.taken,
            head,
            shards: BTreeMap::new(),
            is_standalone: self.is_standalone,
        })
    }
}

/// The earliest time up to which the newest chains of these shards go, in the history whose shard 0 has `stream`. `None` if one
/// has none.
pub fn reach_ms(storage: &Storage, stream: u128, shards: &[u32]) -> Result<Option<i64>, Error> {
    Ok(tip_times(storage, stream, shards)?.map(|times| times.into_iter().fold(i64::MAX, i64::min)))
}

/// As [`reach_ms`], with the time of each shard. They may include shard 0.
pub fn tip_times(storage: &Storage, stream: u128, shards: &[u32]) -> Result<Option<Vec<i64>>, Error> {
    if shards.is_empty() {
        return Ok(Some(Vec::new()));
    }
    // Only a backup tells which streams the shards of a history have. It is read only if there is a choice.
    let is_shared = Chain::list(storage, 0)?.iter().any(|chain| chain.stream != stream);
    let backups = if is_shared { Backup::all(storage)? } else { Vec::new() };
    let newest = backups.iter().rfind(|backup| backup.head.is_some_and(|head| head.stream == stream));
    let mut times = Vec::new();
    for shard in shards {
        let own =
            if *shard == 0 { Some(stream) } else { newest.and_then(|backup| Some(backup.shards.get(shard)?.stream)) };
        let is_own = |chain: &Chain| !is_shared || own == Some(chain.stream);
        let Some(chain) = Chain::list(storage, *shard)?.into_iter().rfind(is_own) else { return Ok(None) };
        let tip = chain.read_tip(storage)?.map_or_else(|| chain.load(storage).map(|chain| chain.tip), Ok)?;
        times.push(tip.until_ms);
    }
    Ok(Some(times))
}

/// The shards of the transactions with shard 0 that a chain has committed after `time_ms`, or shortly before.
pub(super) fn partners_of_main(storage: &Storage, chain: &Chain, time_ms: i64) -> BTreeSet<u32> {
    let mut partners = BTreeSet::new();
    // The recovery itself reports a damaged chunk.
    let chunks = chain.starts.iter().rev().map_while(|start| chain.chunk(storage, *start).ok());
    for chunk in chunks.take_while(|chunk| time_ms <= chunk.head.until_ms) {
        for batch in chunk.batches() {
            node::stored_share::each_catalog_row(&batch.head, batch.body, |name, value| {
                partners
                    .extend(recorded_shards(name, value).into_iter().filter(|shards| shards.contains(&0)).flatten());
            });
        }
    }
    partners
}
