//! Raises the versions of a data directory that has lost writes, so that no version and no job ID is used twice.
//!
//! Clients may still hold versions from after the backup, as ETags, job IDs and S3 sequencers. Nothing records how far those
//! went, so the clock stands in for that: a restore starts at a version that follows from the current time. Thus it also
//! starts above the previous restore, whichever backup that used.
//!
//! The raise is a record with an empty batch for each partition, as after an election. Keys and jobs do not change.
//!
//! Invariant: versions have 48 bits, and Lua prints 14 digits. So the raises use them up little faster than that clock,
//! however often a database is restored.

use super::appender::Appender;
use super::error::{At, Error};
use super::{read_manifest, write_atomically};
use crate::data_dir;
use base::{PartitionId, TimeMs, Version};
use env::{Clock, Disk, RealClock};
use journal::{HEADER_BYTES, Offline, Position, RecordHead, RecordKind};
use keyspace::record::batch::{self, Batch};
use keyspace::{Share, checkpoint};
use node::inspect::{self, SALVAGED_PATH};
use node::manifest::{Features, Manifest};
use node::version_clock::{EPOCH_MS, version_at};
use node::{OpenError, blob_files};
use replication::{MEMBERS_PATH, Members, VERSION_GAP};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

/// The least raise, for the elections and splits of the lost history.
const MARGIN: u64 = 32 * VERSION_GAP;
/// The start of 2060. A later time must not use up the versions.
const END_MS: i64 = 2_840_140_800_000;
const MS_PER_DAY: i64 = 86_400_000;
/// The size of a segment that the raise begins. It is small, because the server's setting is not known.
const SEGMENT_BYTES: u32 = 1 << 20;
/// More than the header of a checkpoint has.
const CHECKPOINT_HEAD_BYTES: u64 = 512;

/// The version after which a directory continues, if `highest` is its greatest and was written at `written`.
pub fn raised(highest: Version, written: TimeMs, now: TimeMs) -> Version {
    let written_ms = written.0.clamp(EPOCH_MS, END_MS);
    // Even a clock that is far ahead tells two restores apart.
    let now_ms = if now.0 <= END_MS { now.0 } else { written_ms + now.0 % MS_PER_DAY };
    // Soon after a restore, or with a clock that is behind, the versions are too close to the clock's, or ahead of them. The lead
    // is rounded up, so that neighboring backups have the same one.
    let needed = (i128::from(highest.0 + MARGIN) - version_at(written_ms.min(now_ms))).max(0);
    let step = i128::from(2 * MARGIN);
    let start = version_at(now_ms) + (needed + step - 1) / step * step;
    let limit = highest.0 + Version::MAX.0.saturating_sub(highest.0) / 2;
    Version(u64::try_from(start).map_or(limit, |start| start.min(limit)))
}

/// The version of each partition's checkpoint, and where the replay starts.
pub(super) fn read_checkpoints(dir: &Path, partition_count: u16) -> Result<(Vec<Version>, Option<Position>), Error> {
    let (mut versions, mut starts) = (vec![Version(0); partition_count.into()], Vec::new());
    for id in (0..partition_count).map(PartitionId) {
        let (path, mut bytes) = (dir.join(node::open::checkpoint_path(id)), Vec::new());
        match File::open(&path).and_then(|file| file.take(CHECKPOINT_HEAD_BYTES).read_to_end(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => starts.push(Position::ZERO),
            read => {
                read.at(&path)?;
                let header = checkpoint::read_header(&bytes).map_err(|_| Error::damaged(&path, "invalid header"))?;
                versions[id.index()] = header.start_version;
                starts.push(header.start);
            }
        }
    }
    Ok((versions, starts.into_iter().min().filter(|start| *start != Position::ZERO)))
}

/// The greatest version in the journal from `start` on, and the time of the last batch, or else of the first record. Later
/// records do not count, because a restore writes some with its own time.
fn read_journal(disk: &Arc<dyn Disk>, start: Option<Position>) -> Result<(Version, Option<TimeMs>), Error> {
    let (mut highest, mut written) = (Version(0), None);
    let read = Offline::new(Arc::clone(disk)).records(start, |record| {
        if record.head.kind.has_effects() {
            for batch in batch::batches(&record.head, record.body).iter().flatten() {
                highest = highest.max(batch.version);
            }
        }
        if record.head.kind.has_effects() || written.is_none() {
            written = written.max(Some(record.head.time));
        }
    });
    read.map_err(OpenError::from)?;
    Ok((highest, written))
}

/// Whether the log of a member is its own to extend. With other members it is theirs, too, and the versions of a shard that is
/// being filled follow those of its parent.
fn owns_log(disk: &Arc<dyn Disk>, manifest: &Manifest) -> Result<bool, Error> {
    let path = disk.root().join(MEMBERS_PATH);
    let members = Members::decode(&fs::read(&path).at(&path)?).map_err(|what| Error::damaged(&path, what))?;
    Ok(members.list().len() == 1 && node::stored_share::read(disk, manifest)? != Share::NONE)
}

/// Raises the versions of the intact node or replica in `dir`, durably. No server may use the directory.
pub(super) fn raise(dir: &Path) -> Result<(), Error> {
    let (disk, manifest) = (data_dir::existing(dir)?, read_manifest(dir)?);
    let is_member = manifest.features.has(Features::CLUSTER);
    if is_member && !owns_log(&disk, &manifest)? {
        return Ok(());
    }
    let (checkpointed, start) = read_checkpoints(dir, manifest.partition_count)?;
    let (journaled, mut written) = read_journal(&disk, start)?;
    if journaled == Version(0) {
        // The checkpoints have the last write.
        written = read_journal(&disk, start.map(|start| Position { offset: HEADER_BYTES, ..start }))?.1;
    }
    let (written, now) = (written.unwrap_or(manifest.created), RealClock::new().wall_ms());
    let (version, time) =
        (raised(checkpointed.into_iter().fold(journaled, Version::max), written, now), written.max(now));
    let (kind, body) = match manifest.partition_count {
        1 => (RecordKind::Batch, Vec::new()),
        count => {
            let empty = |id| Batch { partition: PartitionId(id), version, effects: b"" };
            (RecordKind::MultiBatch, batch::encode_several((0..count).map(empty)))
        }
    };
    // A single node accepts a gap in the versions only with this file.
    if !is_member && !dir.join(SALVAGED_PATH).exists() {
        write_atomically(dir, SALVAGED_PATH, b"versions: raised by a restore\n")?;
    }
    let log_end = is_member.then(|| blob_files::log_end(&disk, manifest.partition_count)).transpose()?;
    let mut out = Appender::open_from(dir, log_end, start, SEGMENT_BYTES)?;
    let head = RecordHead { kind, partition: PartitionId(0), version, time, term: 0 };
    out.push(head, &body).and_then(|()| out.close()).map_err(OpenError::from)?;
    Ok(())
}

/// Raises the versions of the node or replica in `dir` after a rescue or a repair. If it is damaged, its repair does that.
///
/// # Errors
/// The directory is in use, or cannot be read or written.
pub fn raise_versions(dir: &Path) -> Result<(), OpenError> {
    if !inspect::check(&data_dir::existing(dir)?)?.problems.is_empty() {
        return Ok(());
    }
    let _lock = data_dir::lock(dir)?;
    raise(dir).map_err(|error| error.into_open_error(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;

    #[test]
    fn each_restore_of_a_backup_starts_above_the_previous_one() {
        for highest in [0, 1 << 30, 1 << 44, 1 << 47].map(Version) {
            for age_ms in [-MS_PER_DAY, 0, 1000, MS_PER_DAY, 3650 * MS_PER_DAY] {
                let [first, second] = [0, 1].map(|later| raised(highest, TimeMs(NOW - age_ms), TimeMs(NOW + later)));
                assert!(highest.0 + MARGIN <= first.0 && first < second, "{highest:?} after {age_ms} ms");
            }
        }
    }

    #[test]
    fn a_restore_starts_above_that_of_another_backup() {
        let restored = raised(Version(0), TimeMs(NOW - MS_PER_DAY), TimeMs(NOW));
        for base in [0, restored.0] {
            let backups = [(base + 1, NOW + 1000), (base + VERSION_GAP, NOW + 13_000)];
            let start = |(highest, written), later| raised(Version(highest), TimeMs(written), TimeMs(NOW + later));
            for [first, second] in [backups, [backups[1], backups[0]]] {
                assert!(start(first, 20_000) < start(second, 20_001), "{first:?}, then {second:?}");
            }
        }
    }

    #[test]
    fn thirty_years_of_daily_restores_stay_within_fourteen_digits() {
        let days = (0..30 * 365).map(|day| NOW + day * MS_PER_DAY);
        let last = days.fold(Version(0), |highest, now| raised(highest, TimeMs(now - MS_PER_DAY), TimeMs(now)));
        assert!(last.0 < 10_u64.pow(14));
    }

    #[test]
    fn a_wrong_clock_stays_within_fourteen_digits() {
        let times = [i64::MIN, 0, NOW, END_MS, 2 * END_MS, i64::MAX].map(TimeMs);
        for highest in [Version(0), raised(Version(0), TimeMs(NOW), TimeMs(NOW))] {
            for (written, now) in times.into_iter().flat_map(|written| times.map(|now| (written, now))) {
                let start = raised(highest, written, now).0;
                assert!((highest.0 + MARGIN..10_u64.pow(14)).contains(&start), "{written:?}, {now:?}");
            }
        }
    }
}
