//! Opens a data directory and builds the live state from it, at every start of a node.
//!
//! ```text
//! LOCK  MANIFEST  checkpoints/0000.ckpt …  checkpoints/0000.ID.keys …  journal/00000001.seg …
//! ```
//!
//! 1. Lock the directory and read the manifest, or create it in a new directory.
//! 2. Load each partition from its checkpoint. Without one, it starts empty. The keys of large key files stay cold.
//! 3. Replay the journal from where the earliest checkpoint began. `journal/src/recover.rs` finds the end of the
//!    journal and cuts off a torn record; `replayer.rs` applies each record.
//! 4. Check that the journal position of every value is in an existing segment.
//! 5. Remove blob files that no blob refers to. A member of a cluster asks the leader about them later.
//!
//! So the cost depends on the size of the roots and the length of that part of the journal. A clean stop writes a
//! checkpoint, so little remains to replay; after a crash the same steps replay more. A single node then
//! raises its versions (`unclean_stop.rs`).
//!
//! Invariants: nothing is served before its checksum is verified. Damage is reported with its file and offset, and the
//! directory is left unchanged. The exception are a member's damaged batches and images, which it repairs while it runs.

use crate::directory::manifest::{Features, MANIFEST_PATH, Manifest, Refusal};
use crate::directory::replayer::{LiveState, Replayer};
use crate::directory::salvaged::{SALVAGED_PATH, has_discarded_keys, has_discarded_records};
use crate::memory::limit::MemoryLimit;
use base::{PartitionId, TimeMs, Version};
use blobs::{Changes, Store};
use env::{Clock, DirLock, Disk, Entropy, LockError, ReadMode};
use journal::{Journal, Offline, Position, Replay, SegmentId};
use keyspace::checkpoint::{self, Header, Loaded};
use keyspace::database::PieceLimits;
use keyspace::key_file::{self, Cause, FileError, HeldFile, KeyStore, OnDamage, partition_of as partition_of_key_file};
use keyspace::record::names::BlobFileChanges;
use keyspace::replay::finish_restart;
use keyspace::shard::share::Selection;
use keyspace::{Keyspace, PHYSICAL_DB_COUNT, Partition};
use replication::{Damaged, Entries, InconsistentLog, MEMBERS_PATH, Members, Role, VOTE_PATH, Vote, decode_features};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use values::headroom::Formats;

pub use crate::directory::replayer::Progress;

/// The directory of the checkpoints.
pub const CHECKPOINT_DIR: &str = key_file::DIR;
/// The file that is locked while the directory is in use.
pub const LOCK_PATH: &str = "LOCK";

/// The root of a partition's checkpoint.
pub fn checkpoint_path(id: PartitionId) -> String {
    format!("{CHECKPOINT_DIR}/{:04}.ckpt", id.0)
}

/// The file that a partition's root is written to before it is complete.
pub(crate) fn draft_path(id: PartitionId) -> String {
    format!("{}.tmp", checkpoint_path(id))
}

/// Why a data directory could not be opened. Nothing was changed.
#[derive(Debug)]
pub enum OpenError {
    /// Another process has locked the directory, or locking failed.
    Lock(LockError),
    /// A file is corrupt.
    Corrupt {
        /// The file, relative to the data directory.
        file: String,
        /// The offset in the file.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// The directory is a backup that does not match its file list.
    DamagedBackup {
        /// The file, and what is wrong with it.
        what: String,
    },
    /// A later release wrote a file in a format that this one does not know.
    Format {
        /// The file.
        file: String,
        /// Its format version.
        format: u32,
    },
    /// The directory uses features that this release does not know.
    Features {
        /// The unknown features.
        features: Features,
    },
    /// The directory has no manifest, journal or checkpoint. Only inspection reports this; opening creates them.
    NoData {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to a member of a cluster with other members, so nothing in it may be discarded.
    HasPeers {
        /// The number of other members.
        count: usize,
    },
    /// The directory belongs to a storage member of a cluster.
    NoKeys,
    /// The journal could not be opened.
    Journal(journal::Error),
    /// A system call failed.
    Io {
        /// The operation.
        op: &'static str,
        /// The file.
        file: String,
        /// Its error.
        source: std::io::Error,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Lock(error) => error.fmt(f),
            OpenError::Corrupt { file, offset, what } => write!(f, "{file} is damaged at byte {offset}: {what}"),
            OpenError::DamagedBackup { what } => write!(f, "the backup is damaged: {what}"),
            OpenError::Format { file, format } => {
                write!(f, "{file} has format {format}, which a later release of Larder wrote")
            }
            OpenError::Features { features } => {
                write!(f, "{MANIFEST_PATH} requires features ({features}) that only a later release of Larder supports")
            }
            OpenError::NoData { dir } => write!(f, "{} holds no data of Larder", dir.display()),
            OpenError::HasPeers { count } => write!(
                f,
                "this is a member of a cluster with {count} others. They rely on everything that it has \
                 stored, so nothing here can be discarded"
            ),
            OpenError::NoKeys => f.write_str(
                "this is a storage member, which has blob files but no keys; use a member that `larder cluster status` \
                 shows as leader or follower",
            ),
            OpenError::Journal(error) => error.fmt(f),
            OpenError::Io { op, file, source } => write!(f, "cannot {op} {file}: {source}"),
        }
    }
}

impl std::error::Error for OpenError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            OpenError::Lock(error) => Some(error),
            OpenError::Journal(error) => Some(error),
            OpenError::Io { source, .. } => Some(source),
            OpenError::Corrupt { .. } | OpenError::NoData { .. } | OpenError::HasPeers { .. } | OpenError::NoKeys => {
                None
            }
            OpenError::DamagedBackup { .. } | OpenError::Format { .. } | OpenError::Features { .. } => None,
        }
    }
}

impl From<journal::Error> for OpenError {
    fn from(error: journal::Error) -> Self {
        OpenError::Journal(error)
    }
}

/// A data directory that was opened.
pub struct Opened {
    /// The lock of the directory. Keep it as long as the directory is in use.
    pub lock: DirLock,
    /// The directory's manifest.
    pub manifest: Manifest,
    /// The blob files.
    pub blobs: Arc<Store>,
    /// The keys and the journal.
    pub data: Data,
}

/// The contents of the checkpoints and the journal.
pub struct Data {
    /// Whether a repair has discarded data, and no complete checkpoint was written since.
    pub is_salvaged: bool,
    /// The live state.
    pub keyspace: Keyspace,
    /// The journal, ready for appending.
    pub journal: Arc<Journal>,
    /// The result of the journal's recovery.
    pub recovered: journal::Recovered,
    /// The checkpoints.
    pub installed: Installed,
    /// The Raft state, if the directory is a member's. The live state then contains only the checkpoints, until the
    /// driver has the committed entries applied.
    pub member: Option<OpenedMember>,
}

/// The checkpoints in a directory.
pub struct Installed {
    /// The header of each partition's checkpoint, if it has one.
    pub headers: Vec<Option<Header>>,
    /// Segments that each one may point into.
    pub pinned: Vec<Vec<u32>>,
    /// The key files of each one.
    pub key_files: Vec<Vec<Arc<HeldFile>>>,
    /// The number of their entries that were loaded.
    pub entry_count: u64,
}

/// The Raft state in a member's directory: its vote, the configuration, and the log's index.
pub struct OpenedMember {
    /// This member's ID, term and vote.
    pub vote: Vote,
    /// The cluster configuration.
    pub members: Members,
    /// The features that the cluster has enabled.
    pub features: Features,
    /// The replicated log in the journal.
    pub entries: Entries,
}

impl OpenedMember {
    /// Whether the configuration lists this member as a storage member.
    pub(crate) fn is_storage(&self) -> bool {
        self.members.role(self.vote.member) == Some(Role::Storage)
    }
}

pub(crate) fn io_error(op: &'static str, file: &str, source: std::io::Error) -> OpenError {
    OpenError::Io { op, file: file.to_owned(), source }
}

/// Limits what is loaded into memory.
#[derive(Clone, Copy)]
pub struct Loading<'s> {
    /// The limit that the replay keeps to.
    pub memory: MemoryLimit,
    /// Which values a key file cannot have.
    pub pieces: PieceLimits,
    /// For a split, the only databases to load.
    pub selection: Option<&'s Selection>,
}

/// Opens the data directory, creating it when it is new.
///
/// `partition_count` is for a new directory. An existing one keeps its own.
///
/// # Durability
/// Everything replayed is durable on return.
///
/// # Errors
/// See [`OpenError`]. Nothing was changed, except files of a directory that was being created.
pub fn open(
    disk: &Arc<dyn Disk>,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
    partition_count: u16,
    journal_options: journal::Options,
    loading: Loading<'_>,
    progress: &dyn Progress,
) -> Result<Opened, OpenError> {
    let lock = disk.lock(LOCK_PATH).map_err(OpenError::Lock)?;
    let manifest = read_or_create_manifest(&**disk, clock, entropy, partition_count)?;
    let mut random = [0; 8];
    entropy.fill(&mut random).map_err(|error| io_error("name", CHECKPOINT_DIR, error))?;
    let store = KeyStore::new(Arc::clone(disk), manifest.partition_count, u64::from_le_bytes(random));
    let data = read_data(disk, &store, &manifest, loading, progress, |start, replay| {
        Journal::open(Arc::clone(disk), journal_options, start, replay)
    })?;
    let blobs = Store::new(Arc::clone(disk));
    let replayed = data.keyspace.take_blob_file_changes();
    let changes = crate::directory::open::replayed(if loading.selection.is_some() { Vec::new() } else { replayed });
    let started = if data.member.is_some() { blobs.resume() } else { blobs.start(&changes, !data.is_salvaged) };
    started.map_err(|error| io_error("clean up", "blobs", error))?;
    Ok(Opened { lock, manifest, blobs, data })
}

/// Loads the checkpoints, and replays the journal that `open_journal` opens.
pub(crate) fn read_data(
    disk: &Arc<dyn Disk>,
    store: &Arc<KeyStore>,
    manifest: &Manifest,
    Loading { memory, pieces, selection }: Loading<'_>,
    progress: &dyn Progress,
    open_journal: impl FnOnce(
        Option<Position>,
        &mut dyn Replay,
    ) -> Result<(Arc<Journal>, journal::Recovered), journal::Error>,
) -> Result<Data, OpenError> {
    let keyspace = Keyspace::new(manifest.partition_count);
    keyspace.set_key_store(Arc::clone(store));
    keyspace.set_counts_uses(memory.frequency().is_some());
    if let Some(selection) = selection {
        keyspace.ids().for_each(|id| keyspace.lock(id).loaded_dbs = selection.copied(id));
    }
    // The child of a split does not know here which features its cluster has.
    let has = |feature| manifest.features.has(feature) && selection.is_none();
    let page_bytes_max = has(Features::PAGES).then_some(memory.page_bytes_max);
    // A member's manifest has a feature before its cluster has enabled it.
    let formats = Formats { page_bytes_max, has_large_values: has(Features::LARGE_VALUES) };
    keyspace.headroom.set_formats(if manifest.features.has(Features::CLUSTER) { Formats::default() } else { formats });
    keyspace.headroom.renew(memory.headroom_bytes(0), TimeMs(0));
    let salvaged = read_file(&**disk, SALVAGED_PATH)?;
    let (is_salvaged, salvaged) = (salvaged.is_some(), salvaged.unwrap_or_default());
    let has_discarded = has_discarded_records(&salvaged);
    if has_discarded_keys(&salvaged) {
        *store.on_damage.lock() = OnDamage::Salvage;
    }
    let (loaded, key_files): (Vec<_>, Vec<_>) =
        load_checkpoints(disk, &keyspace, &memory, progress)?.into_iter().unzip();
    if let count @ 1.. = store.counters.discarded.load(std::sync::atomic::Ordering::Relaxed) {
        tracing::warn!(count, "removed the keys in the damaged parts of key files");
    }
    if has(Features::KEY_FILES) && !manifest.features.has(Features::CLUSTER)
        || key_files.iter().any(|files| !files.is_empty())
    {
        store.enable();
    }
    keyspace.restore_share(&keyspace.lock(keyspace::CATALOG_PARTITION));
    let headers: Vec<Option<Header>> = loaded.iter().map(|loaded| Some(loaded.as_ref()?.header)).collect();
    let entry_count = loaded.iter().flatten().map(|loaded| loaded.entry_count).sum();
    verify_checkpoints(&**disk, &headers)?;
    let pinned = keyspace.ids().map(|id| live_segments(&keyspace.lock(id))).collect();
    let start = headers.iter().map(|header| header.map_or(Position::ZERO, |header| header.start)).min();
    let start = start.filter(|start| *start != Position::ZERO);
    let durable_known = loaded.iter().flatten().map(|loaded| loaded.end).max().unwrap_or(Position::ZERO);
    let salvage = || {
        // A repair may have cut the journal, so positions do not tell what is new.
        for (id, db) in
            keyspace.ids().flat_map(|id| (0..PHYSICAL_DB_COUNT).map(move |db| (id, db))).filter(|_| is_salvaged)
        {
            keyspace.lock(id).db_mut(db).forget_changes();
        }
        if has_discarded { crate::directory::salvaged::salvage_values(disk, &keyspace) } else { Ok(()) }
    };
    salvage()?;
    let mut member = manifest.features.has(Features::CLUSTER).then(|| read_member(&**disk)).transpose()?;
    let versions: Vec<_> =
        headers.iter().map(|header| header.map_or(Version(0), |header| header.start_version)).collect();
    let has_replicas = member.as_ref().is_some_and(|member| 1 < member.members.replicas().count());
    let mut replayer = Replayer {
        skipped: (has_replicas && selection.is_none()).then(Vec::new),
        entries: member.as_mut().map(|member| &mut member.entries),
        state: LiveState::new(&keyspace, &versions, is_salvaged, memory, pieces),
        offline: Offline::new(Arc::clone(disk)),
        durable_known: if is_salvaged { Position::ZERO } else { durable_known },
        deferred: None,
        progress,
    };
    let (journal, recovered) = open_journal(start, &mut replayer)?;
    keyspace.ids().for_each(|id| keyspace.lock(id).attach_journal(&journal));
    // A member loads them again when it applies its log.
    if replayer.entries.is_none() && keyspace.is_partial() {
        keyspace.headroom.renew(memory.headroom_bytes(0), recovered.time_last);
        reload_checkpoints(disk, &keyspace, &memory)?;
        salvage()?;
    }
    replayer.skipped.iter().flatten().for_each(|at| journal.add_suspect(*at));
    if has_discarded {
        salvage_pages(&keyspace)?;
    }
    replayer.finish(&journal, recovered.tail)?;
    match &mut member {
        None => finish_restart(&keyspace, recovered.tail, is_salvaged),
        // Every cluster's log begins with entry 1.
        Some(member) if member.entries.end().index == 0 && !member.is_storage() => {
            return Err(corrupt(journal::JOURNAL_DIR, 0, "the log is missing, but the node is a member"));
        }
        Some(member) => member.entries.finish(start).map_err(|disorder| corrupt_log(&disorder))?,
    }
    verify_positions(&keyspace, &journal)?;
    let installed = Installed { headers, pinned, key_files, entry_count };
    Ok(Data { is_salvaged, keyspace, journal, recovered, installed, member })
}

/// Reads `VOTE`, `MEMBERS` and `FEATURES`. The log's index is empty until the journal is read.
pub(crate) fn read_member(disk: &dyn Disk) -> Result<OpenedMember, OpenError> {
    let read =
        |path| read_file(disk, path)?.ok_or_else(|| corrupt(path, 0, "the file is missing, but the node is a member"));
    let damaged = |path| move |Damaged(what)| corrupt(path, 0, what);
    Ok(OpenedMember {
        vote: Vote::decode(&read(VOTE_PATH)?).map_err(damaged(VOTE_PATH))?,
        members: Members::decode(&read(MEMBERS_PATH)?).map_err(damaged(MEMBERS_PATH))?,
        features: crate::directory::open::read_enabled(disk, replication::FEATURES_PATH)?,
        entries: Entries::new(),
    })
}

/// The hash seed that all members of a cluster share; `None` for a single node.
pub(crate) fn shared_hash_seed(disk: &dyn Disk) -> Option<u64> {
    let bytes = read_file(disk, MEMBERS_PATH).ok()??;
    Members::decode(&bytes).ok().map(|members| members.hash_seed)
}

pub(crate) fn corrupt_log(disorder: &InconsistentLog) -> OpenError {
    corrupt(journal::JOURNAL_DIR, 0, &disorder.to_string())
}

/// Empties every partition and reloads its checkpoint, while the node keeps running.
pub(crate) fn reload_checkpoints(
    disk: &Arc<dyn Disk>,
    keyspace: &Keyspace,
    memory: &MemoryLimit,
) -> Result<(), OpenError> {
    keyspace.ids().for_each(|id| keyspace.lock(id).reset());
    load_checkpoints(disk, keyspace, memory, &()).map(drop)
}

fn read_or_create_manifest(
    disk: &dyn Disk,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
    partition_count: u16,
) -> Result<Manifest, OpenError> {
    match read_file(disk, MANIFEST_PATH)? {
        Some(bytes) => Manifest::decode(&bytes).map_err(|refusal| match refusal {
            Refusal::Format(format) => OpenError::Format { file: MANIFEST_PATH.to_owned(), format },
            Refusal::Features(features) => OpenError::Features { features },
            Refusal::Damaged => corrupt(MANIFEST_PATH, 0, "the manifest is corrupt"),
        }),
        None => create_manifest(disk, clock, entropy, partition_count),
    }
}

fn create_manifest(
    disk: &dyn Disk,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
    partition_count: u16,
) -> Result<Manifest, OpenError> {
    if holds_records(disk)? {
        return Err(corrupt(MANIFEST_PATH, 0, "the manifest is missing, but there is data"));
    }
    disk.create_dir(CHECKPOINT_DIR).map_err(|error| io_error("create", CHECKPOINT_DIR, error))?;
    let mut node_id = [0; 16];
    entropy.fill(&mut node_id).map_err(|error| io_error("name", MANIFEST_PATH, error))?;
    let manifest = Manifest { partition_count, features: Features::NONE, node_id, created: clock.wall_ms() };
    env::write_whole(disk, MANIFEST_PATH, &manifest.encode())
        .map_err(|error| io_error("write", MANIFEST_PATH, error))?;
    Ok(manifest)
}

/// Whether the directory has segments or checkpoints, with or without a manifest.
pub(crate) fn holds_records(disk: &dyn Disk) -> Result<bool, OpenError> {
    for dir in [journal::JOURNAL_DIR, CHECKPOINT_DIR] {
        match disk.list(dir) {
            Ok(names) if names.is_empty() => {}
            Ok(_) => return Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("list", dir, error)),
        }
    }
    Ok(false)
}

/// The content of a file; `None` if it does not exist.
pub(crate) fn read_file(disk: &dyn Disk, path: &str) -> Result<Option<Vec<u8>>, OpenError> {
    let file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", path, error)),
    };
    let size = file.size_bytes().map_err(|error| io_error("measure", path, error))?;
    let mut bytes = vec![0; size as usize];
    let read = file.read_at(0, &mut bytes, ReadMode::Wait).map_err(|error| io_error("read", path, error))?;
    bytes.truncate(read);
    Ok(Some(bytes))
}

pub(crate) fn corrupt(file: &str, offset: u64, what: &str) -> OpenError {
    OpenError::Corrupt { file: file.to_owned(), offset, what: what.to_owned() }
}

/// The root of a partition, if it has one, and the key files that it lists.
type Checkpoint = (Option<Loaded>, Vec<Arc<HeldFile>>);

/// Loads all checkpoints, with one thread for each processor.
fn load_checkpoints(
    disk: &Arc<dyn Disk>,
    keyspace: &Keyspace,
    memory: &MemoryLimit,
    progress: &dyn Progress,
) -> Result<Vec<Checkpoint>, OpenError> {
    let room_bytes = Some(memory.spill_bytes()).filter(|bytes| *bytes != 0).unwrap_or(u64::MAX)
        / u64::from(keyspace.partition_count());
    let store = keyspace.key_store().expect("opening a directory sets it");
    let ids: Vec<PartitionId> = keyspace.ids().collect();
    let total = ids.len() as u64;
    let next = std::sync::atomic::AtomicUsize::new(0);
    let loaded = parking_lot::Mutex::new(vec![Checkpoint::default(); ids.len()]);
    let failure = parking_lot::Mutex::new(None);
    let load = || {
        loop {
            let index = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let Some(id) = ids.get(index) else { return };
            let mut partition = keyspace.lock(*id);
            let found = load_checkpoint(&**disk, store, &mut partition, room_bytes);
            keyspace.account_memory(&mut partition);
            match found {
                Ok(found) => loaded.lock()[index] = found,
                Err(error) => {
                    failure.lock().get_or_insert(error);
                    return;
                }
            }
            progress.checkpoints(index as u64 + 1, total);
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get).min(ids.len());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(load);
        }
    });
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(loaded.into_inner()),
    }
}

/// Loads the checkpoint of an empty partition that belongs to no node, if it has one.
pub(crate) fn load_checkpoint_into(
    disk: &Arc<dyn Disk>,
    partition: &mut Partition,
) -> Result<Option<Loaded>, OpenError> {
    let is_repaired = read_file(&**disk, SALVAGED_PATH)?.is_some_and(|text| has_discarded_keys(&text));
    load_checkpoint_despite(if is_repaired { OnDamage::Skip } else { OnDamage::Refuse }, disk, partition)
}

/// As [`load_checkpoint_into`], whatever a repair has allowed.
pub(crate) fn load_checkpoint_despite(
    on_damage: OnDamage,
    disk: &Arc<dyn Disk>,
    partition: &mut Partition,
) -> Result<Option<Loaded>, OpenError> {
    adopt_hash_seed(&**disk);
    let store = KeyStore::new(Arc::clone(disk), 0, 0);
    *store.on_damage.lock() = on_damage;
    Ok(load_checkpoint(&**disk, &store, partition, u64::MAX)?.0)
}

/// Lets the process hash as a directory needs it. The first hash fixes the seed, and the process may open this directory next.
pub(crate) fn adopt_hash_seed(disk: &dyn Disk) {
    if !values::hasher::is_seeded()
        && let Some(seed) = shared_hash_seed(disk).or_else(|| stored_hash_seed(disk))
    {
        values::hasher::seed_once(seed);
    }
}

fn load_checkpoint(
    disk: &dyn Disk,
    store: &Arc<KeyStore>,
    partition: &mut Partition,
    room_bytes: u64,
) -> Result<Checkpoint, OpenError> {
    let path = checkpoint_path(partition.id());
    let file = match disk.open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Checkpoint::default()),
        Err(error) => return Err(io_error("open", &path, error)),
    };
    let read = |offset, out: &mut [u8]| file.read_at(offset, out, ReadMode::Wait).map_err(Cause::Io);
    let mut loaded = checkpoint::load_from(read, partition).map_err(|cause| into_open_error(cause, &path))?;
    let key_files = checkpoint::load_key_files(&mut loaded, store, partition, room_bytes).map_err(unreadable)?;
    Ok((Some(loaded), key_files))
}

/// The error for a root or a key file that was not read.
pub(crate) fn into_open_error(cause: Cause, path: &str) -> OpenError {
    match cause {
        Cause::Io(error) => io_error("read", path, error),
        Cause::Refused(key_file::Refusal::Damaged(damage)) => corrupt(path, damage.offset, damage.what),
        Cause::Refused(key_file::Refusal::Format(format)) => OpenError::Format { file: path.to_owned(), format },
    }
}

/// Checks that the journal still has its first segment if a partition has no checkpoint.
fn verify_checkpoints(disk: &dyn Disk, headers: &[Option<Header>]) -> Result<(), OpenError> {
    let Some(missing) = headers.iter().position(Option::is_none) else { return Ok(()) };
    let first = journal::segment_path(SegmentId::FIRST);
    let has_any = disk.list(journal::JOURNAL_DIR).is_ok_and(|names| !names.is_empty());
    match disk.open(&first) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error("open", &first, error)),
        Err(_) if has_any || headers.iter().any(Option::is_some) => {
            let file = checkpoint_path(PartitionId(missing as u16));
            Err(corrupt(&file, 0, "the checkpoint is missing, and the journal no longer reaches back to the beginning"))
        }
        _ => Ok(()),
    }
}

/// The segments that contain the current values of the partition's keys.
pub(crate) fn live_segments(partition: &Partition) -> Vec<u32> {
    let mut segments = Vec::new();
    partition.each_live(|segment, _| segments.push(segment));
    segments.sort_unstable();
    segments.dedup();
    segments
}

fn salvage_pages(keyspace: &Keyspace) -> Result<(), journal::Error> {
    for id in keyspace.ids() {
        let losses = keyspace.lock(id).salvage_pages()?;
        for (db, key, pages) in losses {
            tracing::warn!(key = %key.escape_ascii(), db, pages, "removed the pages that the repair has discarded");
        }
    }
    Ok(())
}

fn verify_positions(keyspace: &Keyspace, journal: &Journal) -> Result<(), OpenError> {
    let present: std::collections::BTreeSet<u32> = journal.segments().iter().map(|segment| segment.id.0).collect();
    for id in keyspace.ids() {
        if let Some(missing) = live_segments(&keyspace.lock(id)).into_iter().find(|id| !present.contains(id)) {
            let file = journal::segment_path(SegmentId(missing));
            return Err(corrupt(&file, 0, "the segment is missing, but keys have their values in it"));
        }
    }
    Ok(())
}

/// The latest time in the journal. If the system clock was set back, the server time starts here.
pub fn time_floor(recovered: &journal::Recovered) -> TimeMs {
    recovered.time_last
}

/// Combines the changes of the batches replayed at startup, which determine the named files.
pub(crate) fn replayed(batches: Vec<(Position, BlobFileChanges)>) -> Changes {
    let mut all = Changes::default();
    for (_, change) in batches {
        all.kept.extend(change.kept);
        all.dropped.extend(change.dropped);
    }
    all
}

/// Reads a member's `FEATURES` file at `path`. If it does not exist, no feature is enabled.
pub fn read_enabled(disk: &dyn Disk, path: &str) -> Result<Features, OpenError> {
    let Some(bytes) = read_file(disk, path)? else { return Ok(Features::NONE) };
    let features = Features::from_bits(decode_features(&bytes).map_err(|damaged| corrupt(path, 0, damaged.0))?);
    match features.without(Features::NEGOTIATED) {
        Features::NONE => Ok(features),
        features => Err(OpenError::Features { features }),
    }
}

/// Whether this is the path of a key file, which never changes.
pub fn is_key_file(path: &str) -> bool {
    partition_of_key_file(path).is_some()
}

pub(crate) fn unreadable(error: FileError) -> OpenError {
    into_open_error(error.cause, &error.path)
}

/// The seed of the hash by which the key files of a directory are sorted, if it has any.
pub(crate) fn stored_hash_seed(disk: &dyn Disk) -> Option<u64> {
    let paths = disk.list(CHECKPOINT_DIR).ok()?.into_iter().map(|name| format!("{CHECKPOINT_DIR}/{name}"));
    paths.filter(|path| is_key_file(path)).find_map(|path| key_file::seed_of(&*disk.open(&path).ok()?))
}
