//! `larder check` and `larder repair`: inspects a data directory that no server uses, and discards damaged data at the
//! operator's request.
//!
//! `check` reads everything and changes nothing. `repair` discards damaged records of the journal, and checkpoints that
//! the journal can replace. It leaves a file `SALVAGED` that says what was discarded. Because of that file, the next
//! opening accepts gaps in versions. The next complete checkpoint removes it.
//!
//! Deliberately not here: guessing. Damage that cannot be repaired from the remaining files is reported and left as it
//! is.

use crate::directory::manifest::{self, MANIFEST_PATH, Manifest};
use crate::directory::open::{
    LOCK_PATH, OpenError, checkpoint_path, corrupt, holds_records, load_checkpoint_despite, load_checkpoint_into,
    read_file, unreadable,
};
use crate::directory::salvaged::{DISCARDED, DISCARDED_KEYS, has_discarded_records, is_discarded};
use base::PartitionId;
use env::{DirLock, Disk, LockError};
use journal::repair::{self, Discard};
use journal::{Error, Offline, Position, SegmentId};
use keyspace::index::entry::Stored;
use keyspace::key_file::OnDamage;
use keyspace::record::fetch;
use keyspace::{Partition, Spilled};
use replication::{MEMBERS_PATH, Members};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;
use values::effect::Effect;
use values::error::ReadError;

pub use crate::directory::salvaged::SALVAGED_PATH;

/// The result of inspecting a directory.
#[derive(Debug, Default)]
pub struct Report {
    /// What the directory contains, one line per item.
    pub facts: Vec<String>,
    /// What is damaged, one line per problem. The directory cannot be opened while there is any.
    pub problems: Vec<String>,
    /// The parts of the journal that a repair would discard.
    pub losses: Vec<Discard>,
    /// The values and pages whose records an earlier repair has discarded, and that the keys still point to.
    pub discarded_count: usize,
    /// Damaged checkpoints, and missing ones that are needed; and whether the journal can replace them.
    pub checkpoints: Vec<(PartitionId, bool)>,
    /// The partitions that the journal cannot replace, but whose damage is only in blocks of keys. A repair discards these blocks.
    pub salvageable: Vec<PartitionId>,
    /// Where the journal ends, if the checkpoints contain later batches. The journal has lost those batches.
    pub ends_early: Option<Position>,
    /// Whether the shared log is missing or damaged.
    pub has_damaged_shared_log: bool,
    /// Where the journal's torn end begins, if it has one. That is normal after a crash.
    pub torn: Option<Position>,
}

/// What the operator chooses to discard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Salvage {
    /// Damaged records only.
    Records,
    /// The first damaged record and everything after it.
    Tail,
}

/// Reads the manifest, every checkpoint, every record of the journal, and every value that a checkpoint points to.
///
/// # Cost
/// Reads the whole directory. Writes only the lock, and replays a shared log.
///
/// # Errors
/// The directory is in use, cannot be read at all, holds no data, or was written by a later release.
pub fn check(disk: &Arc<dyn Disk>) -> Result<Report, OpenError> {
    check_new(disk, &|_| false)
}

/// As [`check`], but skips the segments for which `is_known` returns true, and the values in them. These segments must
/// be sealed and known to be intact.
///
/// # Cost
/// Reads the checkpoints and the other segments.
///
/// # Errors
/// As [`check`].
pub fn check_new(disk: &Arc<dyn Disk>, is_known: &dyn Fn(SegmentId) -> bool) -> Result<Report, OpenError> {
    let _lock = lock(disk)?;
    check_locked(disk, is_known)
}

/// Whether the directory has any data of a node.
///
/// # Errors
/// The directory cannot be read.
pub fn holds_data(disk: &dyn Disk) -> Result<bool, OpenError> {
    Ok(read_file(disk, MANIFEST_PATH)?.is_some() || holds_records(disk)?)
}

/// The process that has the directory open, if there is one.
pub fn holder(disk: &dyn Disk) -> Option<LockError> {
    let is_there = disk.open(LOCK_PATH).is_ok();
    let refused = is_there.then(|| disk.lock(LOCK_PATH).err())?;
    refused.filter(|error| matches!(error, LockError::Held { .. }))
}

/// Locks the directory. If it has no data, this fails without creating a lock file.
pub(crate) fn lock(disk: &Arc<dyn Disk>) -> Result<DirLock, OpenError> {
    if !holds_data(&**disk)? {
        return Err(OpenError::NoData { dir: disk.root().to_owned() });
    }
    disk.lock(LOCK_PATH).map_err(OpenError::Lock)
}

/// Completes the journal of a replica that has crashed, so that its files can be read. Does nothing if the directory is in use.
///
/// # Errors
/// As [`journal::shared::replay`].
pub fn replay_shared_log(disk: &dyn Disk) -> Result<(), OpenError> {
    if matches!(journal::shared::is_needed(disk), Ok(false)) {
        return Ok(());
    }
    match disk.lock(LOCK_PATH) {
        Ok(_lock) => Ok(journal::shared::replay(disk)?),
        Err(LockError::Held { .. }) => Ok(()),
        Err(error) => Err(OpenError::Lock(error)),
    }
}

fn check_locked(disk: &Arc<dyn Disk>, is_known: &dyn Fn(SegmentId) -> bool) -> Result<Report, OpenError> {
    let mut report = Report::default();
    let Some(bytes) = read_file(&**disk, MANIFEST_PATH)? else {
        report.problems.push(format!("{MANIFEST_PATH}: missing, but the directory contains data"));
        return Ok(report);
    };
    let manifest = match Manifest::decode(&bytes) {
        Ok(manifest) => manifest,
        Err(manifest::Refusal::Damaged) => {
            report.problems.push(format!("{MANIFEST_PATH}: damaged"));
            return Ok(report);
        }
        Err(manifest::Refusal::Format(format)) => {
            return Err(OpenError::Format { file: MANIFEST_PATH.to_owned(), format });
        }
        Err(manifest::Refusal::Features(features)) => return Err(OpenError::Features { features }),
    };
    report.facts.push(format!("{MANIFEST_PATH}: {} partitions", manifest.partition_count));
    match journal::shared::replay(&**disk) {
        Err(error @ Error::Corrupt { .. }) => {
            report.problems.push(error.to_string());
            report.has_damaged_shared_log = true;
        }
        replayed => replayed?,
    }
    let salvaged = read_file(&**disk, SALVAGED_PATH)?;
    let awaits_start = salvaged.as_deref().is_some_and(has_discarded_records);
    let seen = check_checkpoints(disk, manifest.partition_count, is_known, awaits_start, &mut report)?;
    let found = repair::report_new(&**disk, seen.start, is_known)?;
    report.facts.extend(found.segments.iter().map(|segment| {
        let end = if segment.sealed { "sealed" } else { "open" };
        format!("{}: {} records, {} bytes, {end}", journal::segment_path(segment.id), segment.records, segment.bytes)
    }));
    if let Some(torn) = found.torn {
        report.torn = Some(torn.at);
        report.facts.push(format!("torn end at {}: {} bytes, cut off when opened", torn.at, torn.bytes));
    }
    for loss in &found.losses {
        let from = loss.discard.from();
        let (file, offset, bytes) = (journal::segment_path(from.segment), from.offset, loss.bytes);
        report.problems.push(format!("{file}: damaged at byte {offset}, {bytes} bytes: {}", loss.damage.describe()));
        report.losses.push(loss.discard);
    }
    // A merge may have removed segments. The existing checkpoints do not need them, but a replay from the beginning
    // does.
    let mut expected = SegmentId::FIRST.0..;
    let is_whole = found.segments.iter().all(|segment| expected.next() == Some(segment.id.0));
    let is_new = found.segments.is_empty() && seen.start.is_none() && report.checkpoints.is_empty();
    let reaches_back = is_whole && (is_new || !found.segments.is_empty());
    report.salvageable.retain(|_| !reaches_back);
    report.checkpoints.retain(|(id, _)| !report.salvageable.contains(id));
    for (_, replaceable) in &mut report.checkpoints {
        *replaceable = reaches_back;
    }
    for id in seen.missing.into_iter().filter(|_| !reaches_back) {
        let path = checkpoint_path(id);
        report.problems.push(format!("{path}: missing, and the journal no longer reaches back to the beginning"));
        report.checkpoints.push((id, false));
    }
    if let Some(end) = found.end.filter(|end| salvaged.is_none() && *end < seen.end) {
        let (file, offset) = (journal::segment_path(end.segment), end.offset);
        report.problems.push(format!("{file}: ends at byte {offset}, but checkpoints refer to later records"));
        report.ends_early = Some(end);
    }
    Ok(report)
}

/// What the readable checkpoints say about the journal.
struct Seen {
    /// Where replay would start.
    start: Option<Position>,
    /// The journal must reach at least this far.
    end: Position,
    /// Partitions without a checkpoint.
    missing: Vec<PartitionId>,
}

/// With `awaits_start`, the next start removes the values that a repair has discarded.
fn check_checkpoints(
    disk: &Arc<dyn Disk>,
    partition_count: u16,
    is_known: &dyn Fn(SegmentId) -> bool,
    awaits_start: bool,
    report: &mut Report,
) -> Result<Seen, OpenError> {
    let offline = Offline::new(Arc::clone(disk));
    let (mut entries, mut values) = (0, 0);
    let mut seen = Seen { start: None, end: Position::ZERO, missing: Vec::new() };
    for id in (0..partition_count).map(PartitionId) {
        let mut partition = Partition::new(id);
        match load_checkpoint_into(disk, &mut partition)
            .and_then(|loaded| verify_key_files(&partition).map(|()| loaded))
        {
            Ok(None) => seen.missing.push(id),
            Ok(Some(loaded)) => {
                entries += loaded.entry_count
                    + (0..keyspace::PHYSICAL_DB_COUNT)
                        .filter_map(|db| partition.db(db).cold())
                        .map(|cold| cold.key_count)
                        .sum::<u64>();
                seen.start = Some(seen.start.map_or(loaded.header.start, |start| start.min(loaded.header.start)));
                seen.end = seen.end.max(loaded.end);
                values += check_values(&offline, &partition, is_known, awaits_start, report);
            }
            Err(OpenError::Corrupt { file, offset, what }) => {
                report.problems.push(format!("{file}: damaged at byte {offset}: {what}"));
                report.checkpoints.push((id, false));
                if let Ok(Some(loaded)) = load_checkpoint_despite(OnDamage::Skip, disk, &mut Partition::new(id)) {
                    report.salvageable.push(id);
                    seen.start = Some(seen.start.map_or(loaded.header.start, |start| start.min(loaded.header.start)));
                }
            }
            Err(error) => return Err(error),
        }
    }
    report.facts.push(format!("checkpoints: {entries} entries, {values} values in the journal read back"));
    Ok(seen)
}

/// Reads the key files that loading a partition has left on disk.
fn verify_key_files(partition: &Partition) -> Result<(), OpenError> {
    let dbs = (0..keyspace::PHYSICAL_DB_COUNT).filter(|db| partition.db(*db).has_cold_keys());
    let mut files = dbs.filter_map(|db| partition.db(db).key_files()).flat_map(|files| files.iter());
    files.try_for_each(|file| {
        keyspace::key_file::verify(&*file.held).map_err(|cause| unreadable(file.held.failed(cause)))
    })
}

/// Reads every spilled value and page of the partition, except those in known segments. Returns how many were readable.
fn check_values(
    offline: &Offline,
    partition: &Partition,
    is_known: &dyn Fn(SegmentId) -> bool,
    awaits_start: bool,
    report: &mut Report,
) -> u64 {
    let mut count = 0;
    let mut check = |wanted: Spilled| {
        if is_known(wanted.position.segment) {
            return;
        }
        match fetch::read_offline(offline, &wanted) {
            Ok(_) => count += 1,
            Err(error) => {
                let (key, db) = (String::from_utf8_lossy(&wanted.key), wanted.db);
                if awaits_start && is_discarded(&error) {
                    report
                        .facts
                        .push(format!("the next start removes what was discarded of key {key:?} in database {db}"));
                    return;
                }
                report.discarded_count +=
                    usize::from(matches!(error, ReadError::Journal(Error::PositionUnknown { .. })));
                report.problems.push(format!("the value of key {key:?} in database {db} cannot be read: {error}"));
            }
        }
    };
    let listed = (0..keyspace::PHYSICAL_DB_COUNT).try_for_each(|db| {
        partition.db(db).each_entry(|entry| {
            if matches!(entry.stored(), Stored::Spilled) {
                check(partition.wanted(db, &entry));
            }
        })
    });
    partition.each_stored_page(|page, _| check(page));
    report.problems.extend(listed.err().map(|error| error.to_string()));
    count
}

/// Discards what `salvage` specifies, so that the directory can be opened again. Returns what was done, one line per
/// step.
///
/// # Durability
/// All changes are durable on return.
///
/// # Errors
/// The directory is in use or cannot be changed. `Corrupt`: the journal cannot replace a damaged checkpoint.
/// `HasPeers`: other members rely on its log. A directory that a later release wrote is refused. After a refusal,
/// nothing has changed.
pub fn repair(disk: &Arc<dyn Disk>, salvage: Salvage, salt: u64) -> Result<Vec<String>, OpenError> {
    let _lock = lock(disk)?;
    refuse_if_relied_on(&**disk)?;
    let report = check_locked(disk, &|_| false)?;
    if let Some((id, _)) = report.checkpoints.iter().find(|(_, replaceable)| !replaceable) {
        let what = "the journal no longer reaches back to before this checkpoint, so its keys cannot be rebuilt; \
                    restore the directory from a backup";
        return Err(OpenError::Corrupt { file: checkpoint_path(*id), offset: 0, what: what.to_owned() });
    }
    let plan = match (salvage, report.losses.first()) {
        (Salvage::Tail, Some(first)) => vec![Discard::JournalRest { from: first.from() }],
        _ => report.losses.clone(),
    };
    if let (Some(end), true) = (report.ends_early, plan.is_empty()) {
        let what = "the journal ends here, but checkpoints refer to later records; restore the directory from a backup";
        let (file, offset) = (journal::segment_path(end.segment), u64::from(end.offset));
        return Err(OpenError::Corrupt { file, offset, what: what.to_owned() });
    }
    let mut done = Vec::new();
    if report.has_damaged_shared_log {
        done.push(format!("{DISCARDED} the damaged shared log, and the last writes that only it had"));
    }
    let replayed = with_sources_of_transfers(disk, report.checkpoints.iter().map(|(id, _)| *id).collect());
    for id in &replayed {
        done.push(format!("{}: removed; the journal is replayed from its beginning instead", checkpoint_path(*id)));
    }
    let discard_keys = |id: &PartitionId| format!("{DISCARDED_KEYS} the damaged blocks of partition {}", id.0);
    done.extend(report.salvageable.iter().map(discard_keys));
    done.extend(plan.iter().map(|discard| format!("{DISCARDED} {discard}")));
    if plan.is_empty() && 0 < report.discarded_count {
        done.push(format!("{DISCARDED} {} values whose records were discarded earlier", report.discarded_count));
    }
    if done.is_empty() {
        return Ok(done);
    }
    let io = |op, file: &str, source| OpenError::Io { op, file: file.to_owned(), source };
    // The next start must still do what an earlier repair has left to it.
    let mut text = String::from_utf8_lossy(&read_file(&**disk, SALVAGED_PATH)?.unwrap_or_default()).into_owned();
    for line in &done {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{line}");
    }
    env::write_whole(&**disk, SALVAGED_PATH, text.as_bytes()).map_err(|error| io("write", SALVAGED_PATH, error))?;
    if report.has_damaged_shared_log {
        journal::shared::discard(&**disk)?;
    }
    if !plan.is_empty() {
        let start = salvage_start(disk)?;
        repair::salvage(&**disk, start, &plan, salt)?;
    }
    for id in &replayed {
        let path = checkpoint_path(*id);
        disk.remove(&path).map_err(|error| io("remove", &path, error))?;
    }
    disk.sync_dir(crate::directory::open::CHECKPOINT_DIR)
        .map_err(|error| io("sync", crate::directory::open::CHECKPOINT_DIR, error))?;
    Ok(done)
}

/// Adds the partitions with a checkpoint from which these have got a value by a transfer. That can be replayed only together with its
/// source.
fn with_sources_of_transfers(disk: &Arc<dyn Disk>, mut ids: BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
    if ids.is_empty() {
        return ids;
    }
    let mut transfers = BTreeSet::new();
    // The report names the damage that ends this scan early.
    _ = Offline::new(Arc::clone(disk)).records(None, |record| {
        for batch in keyspace::record::batch::batches(&record.head, record.body).unwrap_or_default() {
            let mut reader = base::Reader::new(batch.effects);
            while let Ok((_, effect)) = Effect::decode(&mut reader) {
                if let Effect::TransferIn { id, .. } = effect {
                    transfers.insert((id.partition, batch.partition));
                }
            }
        }
    });
    transfers.retain(|(source, _)| disk.open(&checkpoint_path(*source)).is_ok());
    while let Some((source, _)) =
        transfers.iter().find(|(source, target)| ids.contains(target) && !ids.contains(source))
    {
        ids.insert(*source);
    }
    ids
}

/// Refuses to repair a member that has peers. They may have committed entries on the strength of its acknowledgements,
/// so it must not forget any.
fn refuse_if_relied_on(disk: &dyn Disk) -> Result<(), OpenError> {
    let Some(bytes) = read_file(disk, MEMBERS_PATH)? else { return Ok(()) };
    let members = Members::decode(&bytes).map_err(|damaged| corrupt(MEMBERS_PATH, 0, damaged.0))?;
    match members.list().len() {
        0 | 1 => Ok(()),
        count => Err(OpenError::HasPeers { count: count - 1 }),
    }
}

/// Where replay starts, according to the headers of the readable checkpoints.
fn salvage_start(disk: &Arc<dyn Disk>) -> Result<Option<Position>, OpenError> {
    let mut start = None::<Position>;
    for id in (0..base::ids::PARTITION_COUNT_MAX).map(PartitionId) {
        match load_checkpoint_despite(OnDamage::Skip, disk, &mut Partition::new(id)) {
            Ok(Some(loaded)) => start = Some(start.map_or(loaded.header.start, |start| start.min(loaded.header.start))),
            Err(error @ OpenError::Io { .. }) => return Err(error),
            Ok(None) | Err(_) => {}
        }
    }
    Ok(start)
}
