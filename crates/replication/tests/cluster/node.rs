//! One node: a real journal and keyspace on a simulated disk, and the driver. What a node does around the driver, in the
//! order that the interface asks for, in one thread: what others do beside it happens between two of its steps.

#[path = "node_fork.rs"]
mod fork;

use super::pieces::{Unsettled, Upload};
use super::plant::Plant;
use base::{DbId, PartitionId, Version};
use blobs::Store;
use bytes::Bytes;
use env::{Clock, ReadMode};
use journal::{Journal, Options, Position, Record, RecordHead, RecordKind, Reserve, SyncMode};
use keyspace::checkpoint::{self, BlockWriter, Header};
use keyspace::database::PieceLimits;
use keyspace::index::entry::Stored;
use keyspace::record::batch::{self, Batch};
use keyspace::record::fetch::read;
use keyspace::record::names::BlobFileChanges;
use keyspace::replay::{Order, replay_record};
use keyspace::{
    AccessClock, Begin, CATALOG_PARTITION, Keyspace, PHYSICAL_DB_COUNT, Partition, Share, Spilled, Stop, Tx,
};
use replication::{
    Action, Append, ClusterId, Driver, Entries, Entry, Event, Frame, Lease, MEMBERS_PATH, MemberId, Members, Outcome,
    Refused, Settings, VOTE_PATH, Vote,
};
use sim::{Cut, Loss, SimClock, SimDisk};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use values::error::ReadError;
use values::list::End;

/// Milliseconds of an election timeout.
pub const ELECTION_MS: u64 = 200;
const PARTITIONS: u16 = 4;
const CHECKPOINT_PATH: &str = "CHECKPOINT";

/// A reply at the gate.
struct Held {
    call: usize,
    revealed: Position,
    is_read: bool,
    is_confirmed: bool,
    is_asked: bool,
    /// The entry of a write whose leader stopped before it was committed.
    entry: Option<(u64, u64)>,
}

/// Work for the thread that applies.
enum Job {
    Load { job: u64, entries: Vec<Entry> },
    Apply { job: u64, entries: Vec<Entry> },
}

/// A checkpoint that is being written.
#[derive(Default)]
struct Draft {
    parts: Vec<Vec<u8>>,
    starts: Vec<Position>,
    shown: Option<Position>,
    /// Segments that it points into.
    pinned: BTreeSet<u32>,
}

/// What happened to it, for the run's summary.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub loads: u64,
    pub stops: u64,
    pub checkpoints: u64,
    pub copies: u64,
    pub segments_removed: u64,
    pub leased_reads: u64,
    pub confirmed_reads: u64,
}

pub struct Node {
    pub id: MemberId,
    plant: Plant,
    pub disk: SimDisk,
    clock: Arc<SimClock>,
    pub journal: Arc<Journal>,
    pub keyspace: Arc<Keyspace>,
    /// The database that `push` and `read` use.
    pub db: DbId,
    /// How often it has started or stopped leading.
    pub epoch: Arc<AtomicU64>,
    /// A split reads this segment and the later ones.
    pub split_from: Arc<AtomicU32>,
    /// The files of blobs.
    pub store: Arc<Store>,
    pub uploads: BTreeMap<u64, Upload>,
    pub(super) unsettled: Unsettled,
    pub(super) lacks_blob_files: bool,
    pub driver: Driver,
    lease: Lease,
    /// Whether the lease held when it was last looked at: what one may not rely on.
    lease_seen: bool,
    is_serving: bool,
    /// `None`: nothing passes the gate.
    frontier: Option<Position>,
    jobs: VecDeque<Job>,
    is_loaded: bool,
    /// Where a checkpoint begins unless the node serves.
    applied_end: Position,
    pub checkpoint_start: Position,
    pinned: BTreeSet<u32>,
    draft: Draft,
    /// Complete, and waiting to take effect.
    drafted: Option<Draft>,
    held: Vec<Held>,
    later: VecDeque<Event>,
    /// Entries that start this many bytes before the end are kept for others.
    pub keep_bytes: u32,
    pub outbox: Vec<(MemberId, Bytes)>,
    /// Frames for this member that are not urgent wait in `slow_frames`, so urgent ones overtake them.
    pub slow_member: Option<MemberId>,
    pub slow_frames: VecDeque<(Frame, Bytes)>,
    pub answers: Vec<(usize, bool)>,
    pub needy: Vec<MemberId>,
    pub is_removed: bool,
    /// Why it has retired.
    pub fault: Option<replication::LogFault>,
    /// It has become a storage member of these.
    pub demoted: Option<Members>,
    pub features: u64,
    /// Its device hangs: entries for others cannot be read, and nothing is synced.
    pub hangs: bool,
    /// A command runs that does not end soon.
    pub is_busy: bool,
    pub counts: Counts,
}

/// What a push came to on the leader, committed or not.
pub struct Pushed {
    pub lengths: Vec<usize>,
    pub versions: Vec<Version>,
    pub revealed: Position,
}

fn file(disk: &SimDisk, path: &str) -> Option<Vec<u8>> {
    disk.content().remove(path)
}

fn word(bytes: &[u8]) -> usize {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize
}

/// The parts of the checkpoint file, one for each partition.
fn parts(bytes: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut parts) = (bytes, Vec::new());
    while !rest.is_empty() {
        let (part, behind) = rest[4..].split_at(word(rest));
        parts.push(part);
        rest = behind;
    }
    parts
}

fn checkpoint_start(disk: &SimDisk) -> Option<Position> {
    let bytes = file(disk, CHECKPOINT_PATH)?;
    let start = parts(&bytes).into_iter().map(|part| checkpoint::read_header(part).expect("whole").start).min();
    // One that begins before every record: the whole journal is read.
    start.filter(|start| *start != Position::ZERO)
}

fn journal_options(clock: &Arc<SimClock>, seed: u64) -> Options {
    Options {
        segment_bytes: 64 << 10,
        sync: SyncMode::EverySec,
        salt: seed,
        clock: Arc::clone(clock) as Arc<dyn Clock>,
        fatal: Box::new(|error| panic!("journal: {error}")),
    }
}

/// The checkpoint of one partition.
fn encode_part(partition: &Partition, start: Position, journal: &Journal) -> Vec<u8> {
    let (id, start_version, db_map) = (partition.id(), partition.version(), partition.db_map());
    let mut bytes = Vec::new();
    Header { partition: id, start_version, start, db_map }.encode(&mut bytes);
    let mut writer = BlockWriter::new(PieceLimits::STANDARD);
    for db in 0..PHYSICAL_DB_COUNT {
        let mut cursor = 0;
        loop {
            cursor = writer.add_bucket(partition, db, cursor);
            if cursor == 0 {
                break;
            }
        }
    }
    writer.finish(journal.content_end(), &mut bytes);
    bytes
}

fn write_checkpoint(disk: &SimDisk, parts: &[Vec<u8>]) {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    env::write_whole(disk, CHECKPOINT_PATH, &bytes).expect("written");
}

/// Loads the checkpoint, if there is one, into an empty keyspace.
fn load_checkpoint(disk: &SimDisk, keyspace: &Keyspace) {
    for (id, part) in keyspace.ids().zip(parts(&file(disk, CHECKPOINT_PATH).unwrap_or_default())) {
        checkpoint::load(part, &mut keyspace.lock(id)).expect("whole");
    }
    keyspace.restore_share(&keyspace.lock(CATALOG_PARTITION));
}

impl Node {
    /// A member of a new cluster, or one with files of another member.
    pub fn create(vote: Vote, members: &Members, seed: u64, plant: Plant) -> Node {
        let disk = SimDisk::new();
        env::write_whole(&disk, VOTE_PATH, &vote.encode()).expect("written");
        env::write_whole(&disk, MEMBERS_PATH, &members.encode()).expect("written");
        Node::open(disk, Arc::new(SimClock::new()), seed, plant)
    }

    /// The first node of a cluster, in a directory that a node alone has written `elements` to.
    pub fn found(vote: Vote, members: &Members, elements: &[u64]) -> Node {
        let mut node = Node::create(vote, members, 1, Plant::Nothing);
        for element in elements {
            node.push(&[b"list"], *element);
        }
        // Nothing writes any more: the checkpoint begins at the journal's end.
        node.applied_end = node.journal.content_end();
        (node.is_loaded, node.plant) = (true, Plant::EarlyCheckpoint);
        (0..PARTITIONS).for_each(|_| node.checkpoint_some());
        Append::bootstrap().write(&node.journal, node.clock.wall_ms()).expect("appended");
        node.journal.sync().expect("synced");
        Node::open(node.disk.clone(), Arc::clone(&node.clock), 2, Plant::Nothing)
    }

    /// What an operator does to the only node that is left.
    pub fn rescue(&mut self, cluster: ClusterId) {
        let members = Members::decode(&file(&self.disk, MEMBERS_PATH).expect("there")).expect("whole");
        let vote = Vote::decode(&file(&self.disk, VOTE_PATH).expect("there")).expect("whole");
        let members = members.rescue(self.id, cluster).expect("a member");
        let members = members.ignoring_changes_through(self.driver.last().index);
        env::write_whole(&self.disk, MEMBERS_PATH, &members.encode()).expect("written");
        env::write_whole(&self.disk, VOTE_PATH, &vote.rescue(cluster).encode()).expect("written");
        self.restart(5);
    }

    fn open(disk: SimDisk, clock: Arc<SimClock>, seed: u64, plant: Plant) -> Node {
        let start = checkpoint_start(&disk);
        let options = journal_options(&clock, seed);
        let mut entries = Entries::new();
        let mut note = |_: Position, record: &Record<'_>| Ok(entries.add_record(record)?);
        let (journal, recovered) = Journal::open(Arc::new(disk.clone()), options, start, &mut note).expect("opens");
        entries.finish(start).expect("in order");
        let vote = Vote::decode(&file(&disk, VOTE_PATH).expect("there")).expect("whole");
        let members = Members::decode(&file(&disk, MEMBERS_PATH).expect("there")).expect("whole");
        let settings = Settings { election_ns: ELECTION_MS * 1_000_000, seed };
        let mut driver =
            Driver::open(settings, vote, members, entries, recovered.tail, clock.monotonic_ns()).expect("opens");
        if plant == Plant::DeafReads {
            driver.plant_deaf_leader();
        }
        let store = Store::new(Arc::new(disk.clone()));
        store.resume().expect("the disk cleans up");
        // Before the others hear from it.
        let lacks_blob_files = store.wanted_count() != Some(0);
        let told = driver.step(clock.monotonic_ns(), Event::BlobFiles { lacks: lacks_blob_files });
        told.expect("own events are not refused");
        let mut node = Node {
            id: vote.member,
            plant,
            disk,
            clock,
            journal,
            keyspace: Arc::new(Keyspace::new(PARTITIONS)),
            db: DbId(0),
            epoch: Arc::default(),
            split_from: Arc::new(AtomicU32::new(u32::MAX)),
            store,
            uploads: BTreeMap::new(),
            unsettled: Unsettled::new(),
            lacks_blob_files,
            lease: driver.lease(),
            driver,
            lease_seen: false,
            is_serving: false,
            frontier: None,
            jobs: VecDeque::new(),
            is_loaded: false,
            applied_end: Position::ZERO,
            checkpoint_start: Position::ZERO,
            pinned: BTreeSet::new(),
            draft: Draft::default(),
            drafted: None,
            held: Vec::new(),
            later: VecDeque::new(),
            keep_bytes: 0,
            outbox: Vec::new(),
            slow_member: None,
            slow_frames: VecDeque::new(),
            answers: Vec::new(),
            needy: Vec::new(),
            is_removed: false,
            fault: None,
            demoted: None,
            features: 0,
            hangs: false,
            is_busy: false,
            counts: Counts::default(),
        };
        node.set_serving(false);
        node.act();
        node
    }

    /// `None`: the process is killed. A seed: the power goes, and with it some of what was not synced.
    pub fn crash(&mut self, power: Option<u64>) {
        let loss = power.map_or(Loss::Nothing, Loss::Some);
        self.disk = self.disk.crash(Cut { ops: self.disk.trace_count(), bytes: 0 }, loss);
        self.outbox.clear();
        self.held.clear();
        // They remove their files on the disk as it was.
        self.uploads.clear();
        self.set_serving(false);
    }

    fn set_serving(&mut self, is_serving: bool) {
        self.is_serving = is_serving;
        self.keyspace.ids().for_each(|id| self.keyspace.lock(id).is_closed = !is_serving);
    }

    pub fn restart(&mut self, seed: u64) {
        let fresh = Node::open(self.disk.clone(), Arc::clone(&self.clock), seed, self.plant);
        let (keep_bytes, counts) = (self.keep_bytes, self.counts);
        *self = Node { keep_bytes, counts, ..fresh };
    }

    /// The directory as it is right now, for a member that joins or was left behind.
    pub fn give_files(&self) -> BTreeMap<String, Vec<u8>> {
        self.journal.write_through(self.journal.tail()).expect("written");
        let mut files = self.disk.content();
        files.remove(VOTE_PATH);
        files.retain(|path, _| !path.starts_with("blobs/"));
        files
    }

    /// Goes on with another's files and one's own vote.
    pub fn take_files(&mut self, mut files: BTreeMap<String, Vec<u8>>, seed: u64) {
        files.insert(VOTE_PATH.into(), file(&self.disk, VOTE_PATH).expect("there"));
        files.extend(self.disk.content().into_iter().filter(|(path, _)| path.starts_with("blobs/")));
        files.insert(blobs::LACKS_ANY_PATH.into(), Vec::new());
        self.uploads.clear();
        self.disk = SimDisk::holding(files);
        self.restart(seed);
        self.counts.copies += 1;
    }

    /// Goes on with nothing but one's own vote.
    pub fn delete_log(&mut self, members: &Members, seed: u64) {
        let vote = file(&self.disk, VOTE_PATH).expect("there");
        self.disk = SimDisk::holding([(VOTE_PATH.into(), vote), (MEMBERS_PATH.into(), members.encode())].into());
        self.restart(seed);
    }

    pub fn pass_ms(&self, ms: u64) {
        self.clock.advance_ms(ms);
    }

    pub fn tell(&mut self, event: Event) -> Result<(), Refused> {
        let told = self.driver.step(self.clock.monotonic_ns(), event);
        self.act();
        while let Some(event) = self.later.pop_front() {
            self.driver.step(self.clock.monotonic_ns(), event).expect("own events are not refused");
            self.act();
        }
        told
    }

    fn act(&mut self) {
        while let Some(action) = self.driver.next_action() {
            self.perform(action);
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::SaveVote(vote) => env::write_whole(&self.disk, VOTE_PATH, &vote.encode()).expect("written"),
            Action::SaveMembers(members) => {
                env::write_whole(&self.disk, MEMBERS_PATH, &members.encode()).expect("written");
            }
            Action::Append(append) => {
                let is_leader = self.driver.leader() == Some(self.id);
                assert!(is_leader || !self.is_serving, "no command writes while a follower appends");
                let appended = append.write(&self.journal, self.clock.wall_ms()).expect("appended");
                self.driver.appended(appended);
            }
            Action::Sync { end } if self.plant == Plant::UnsyncedAck => self.later.push_back(Event::Synced { end }),
            Action::Sync { .. } | Action::LeaderChanged { .. } => {}
            Action::Send(frame) => {
                let mut bytes = Vec::new();
                if (frame.is_urgent() || !self.hangs) && frame.write(&self.journal, &mut bytes).is_ok() {
                    if !frame.is_urgent() && self.slow_member == Some(frame.to) {
                        self.slow_frames.push_back((frame, bytes.into()));
                    } else {
                        self.outbox.push((frame.to, bytes.into()));
                    }
                }
            }
            Action::StartServing { term, raise } => self.serve(term, raise),
            Action::PauseWrites if self.is_busy => self.driver.pause_failed(),
            Action::PauseWrites => self.close_partitions(),
            Action::StopServing => self.stop(),
            Action::Load { job, entries } => {
                (self.is_loaded, self.draft, self.drafted) = (false, Draft::default(), None);
                self.jobs.push_back(Job::Load { job, entries });
            }
            Action::Apply { job, entries } => self.jobs.push_back(Job::Apply { job, entries }),
            Action::Committed { end } => (self.frontier, self.unsettled.committed) = (Some(end), end),
            Action::ReadConfirmed { read } => {
                let held = self.held.iter_mut().filter(|held| held.call as u64 == read);
                held.for_each(|held| held.is_confirmed = true);
            }
            Action::OfferSnapshot { to } => self.needy.push(to),
            Action::InstallCheckpoint => {
                let draft = self.drafted.take().expect("only what was drafted takes effect");
                self.take_checkpoint(draft);
            }
            Action::LogCompacted { start } => self.remove_segments(start),
            Action::EnableFeatures(features) => self.features |= features,
            Action::Removed => self.is_removed = true,
            Action::Retire(fault) => self.fault = Some(fault),
            Action::DeleteLog(members) => self.demoted = Some(members),
        }
    }

    fn serve(&mut self, term: u64, raise: u64) {
        self.journal.set_term(term);
        // The versions of a shard that is being filled follow those of its parent.
        if 0 < raise && self.keyspace.share() != Share::NONE {
            self.raise_versions(term, raise);
        }
        self.epoch.fetch_or(1, Ordering::Relaxed);
        self.unsettled.reigns = true;
        self.set_serving(true);
    }

    pub fn raise_versions(&self, term: u64, raise: u64) {
        let raise = match self.plant {
            Plant::ReuseVersions => 0,
            Plant::RaiseAlike => 1 << 24,
            _ => raise,
        };
        let raised = |partition| {
            let version = self.keyspace.lock(partition).version();
            Batch { partition, version: Version(version.0 + raise), effects: b"" }
        };
        let batches: Vec<Batch<'_>> = self.keyspace.ids().map(raised).collect();
        let Batch { partition, version, .. } = batches[0];
        let head = RecordHead { kind: RecordKind::MultiBatch, partition, version, time: self.clock.wall_ms(), term };
        let body = batch::encode_several(batches.into_iter());
        let appended = self.journal.append(&head, &body, Reserve::Keep).expect("there is room");
        self.apply_record(appended.start, &appended.record(head, &body));
    }

    fn stop(&mut self) {
        (self.frontier, self.counts.stops) = (None, self.counts.stops + 1);
        let (driver, answers) = (&self.driver, &mut self.answers);
        self.held.retain_mut(|held| {
            if held.entry.is_none() && !held.is_read {
                held.entry = driver.entry_of(held.revealed).map(|entry| (entry.index, entry.term));
                if held.entry.is_none() {
                    answers.push((held.call, false));
                }
            }
            // Reads can be asked anew elsewhere.
            held.entry.is_some()
        });
        let effects_end = self.journal.effects_end();
        self.unsettled.doubt_end = Some(effects_end).filter(|end| self.unsettled.committed < *end);
        self.unsettled.reigns = false;
        self.store.end_era();
        self.close_partitions();
        self.epoch.fetch_add(1, Ordering::Relaxed);
    }

    fn close_partitions(&mut self) {
        self.set_serving(false);
        let end = self.journal.effects_end();
        self.applied_end = self.applied_end.max(end);
        self.driver.stopped(end);
    }

    /// What the thread that applies does in one turn.
    pub fn work(&mut self) {
        let Some(job) = self.jobs.pop_front() else { return };
        let mut certain = Position::from_raw(u64::MAX);
        let done = match job {
            Job::Load { job, entries } => {
                let is_kept = self.plant == Plant::KeepLoose && 1 < job;
                if !is_kept {
                    self.load(&entries);
                }
                self.is_loaded = true;
                job
            }
            Job::Apply { job, entries } => {
                certain = entries.last().map_or(Position::ZERO, |entry| entry.end);
                self.apply_all(&entries);
                job
            }
        };
        self.unsettled.doubt_end = self.unsettled.doubt_end.filter(|end| certain < *end);
        self.tell(Event::Applied { job: done }).expect("own events are not refused");
    }

    fn load(&mut self, entries: &[Entry]) {
        self.counts.loads += 1;
        self.keyspace.ids().for_each(|id| self.keyspace.lock(id).reset());
        self.keyspace.take_blob_file_changes();
        self.unsettled.forget();
        self.checkpoint_start = checkpoint_start(&self.disk).unwrap_or(Position::ZERO);
        load_checkpoint(&self.disk, &self.keyspace);
        self.pinned = self.live_segments();
        self.applied_end = self.checkpoint_start;
        self.apply_all(entries);
    }

    fn apply_all(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.apply(entry);
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let applied = entry.each_record(&self.journal, self.checkpoint_start, &mut |at, record| {
            self.apply_record(at, record);
            Ok(())
        });
        applied.expect("committed entries are readable");
        self.applied_end = self.applied_end.max(entry.end);
    }

    fn apply_record(&self, at: Position, record: &Record<'_>) {
        for Batch { partition, version, effects } in batch::batches(&record.head, record.body).expect("batches") {
            let shown = self.keyspace.lock(partition).version();
            let follows = version <= shown.next() || effects.is_empty() || self.keyspace.share() == Share::NONE;
            assert!(follows, "node {}: {version:?} of {partition:?} follows {shown:?} at {at}", self.id);
        }
        let mut fetch = |wanted: &Spilled| fetch(&self.journal, wanted);
        replay_record(&self.keyspace, at, record, Order::Replicated, &mut fetch, &mut Vec::new()).expect("replays");
    }

    /// What the flusher does in one turn.
    pub fn sync(&mut self) {
        self.journal.sync().expect("synced");
        self.tell(Event::Synced { end: self.journal.durable() }).expect("own events are not refused");
    }

    /// The driver's turn after client threads have journaled something.
    pub fn journaled(&mut self) {
        self.tell(Event::Journaled { end: self.journal.effects_end() }).expect("own events are not refused");
        self.resolve();
    }

    pub fn has_lease(&self) -> bool {
        self.lease.is_valid(self.clock.monotonic_ns())
    }

    pub fn journal_end(&self) -> Position {
        self.journal.tail()
    }

    pub fn serves(&self) -> bool {
        self.is_serving
    }

    pub fn hold_write(&mut self, call: usize, revealed: Position) {
        self.held.push(Held { call, revealed, is_read: false, is_confirmed: true, is_asked: true, entry: None });
    }

    pub fn hold_read(&mut self, call: usize, revealed: Position) {
        let is_confirmed = match self.plant {
            Plant::BlindReads | Plant::DeafReads => true,
            Plant::LeaseBefore => self.lease_seen,
            _ => false,
        };
        self.held.push(Held { call, revealed, is_read: true, is_confirmed, is_asked: false, entry: None });
    }

    /// The gate.
    pub fn resolve(&mut self) {
        let is_leased = self.lease.is_valid(self.clock.monotonic_ns());
        self.lease_seen = is_leased;
        let (driver, answers, frontier, counts) = (&self.driver, &mut self.answers, self.frontier, &mut self.counts);
        let (plant, mut unconfirmed) = (self.plant, Vec::new());
        self.held.retain_mut(|held| {
            let outcome = match held.entry {
                _ if plant == Plant::EarlyAck => Outcome::Committed,
                Some((index, term)) => driver.outcome(index, term),
                None if frontier.is_some_and(|frontier| held.revealed <= frontier) => Outcome::Committed,
                None => Outcome::Pending,
            };
            if outcome == Outcome::Committed && !held.is_confirmed && !is_leased {
                if !held.is_asked {
                    unconfirmed.push(held.call as u64);
                    held.is_asked = true;
                }
                return true;
            }
            match outcome {
                Outcome::Committed => answers.push((held.call, true)),
                Outcome::Superseded => answers.push((held.call, false)),
                Outcome::Unknown => {}
                Outcome::Pending => return true,
            }
            counts.confirmed_reads += u64::from(held.is_read && held.is_confirmed);
            counts.leased_reads += u64::from(held.is_read && !held.is_confirmed);
            false
        });
        for read in unconfirmed {
            // It may have stopped leading meanwhile: then the read is dropped.
            let _ = self.tell(Event::ReadIndex { read });
        }
    }

    fn begin(&self) -> Begin {
        let clock = AccessClock { seconds: 0, frequency: None, random: 0 };
        Begin { db: self.db, now: self.clock.wall_ms(), clock, no_touch: true }
    }

    /// A transaction as on a node alone: it knows nothing of entries, terms and followers.
    pub fn push(&mut self, names: &[&[u8]], element: u64) -> Pushed {
        self.push_with(names, element, &BlobFileChanges::default())
    }

    /// As [`Node::push`], and some files gain or lose their name.
    pub fn push_with(&mut self, names: &[&[u8]], element: u64, pieces: &BlobFileChanges) -> Pushed {
        let text = element.to_string();
        let mut ids: Vec<PartitionId> = names.iter().map(|name| self.keyspace.partition_of(name)).collect();
        ids.sort_unstable();
        ids.dedup();
        loop {
            let mut spare = Vec::new();
            let mut tx = Tx::begin(&self.keyspace, &self.journal, &ids, self.begin(), &mut spare);
            let lengths: Result<Vec<usize>, Stop> =
                names.iter().map(|name| tx.list_push(name, End::Back, [text.as_bytes()].into_iter())).collect();
            match lengths {
                Ok(lengths) => {
                    tx.change_blob_files(names[0], &pieces.kept, &pieces.dropped);
                    let revealed = tx.commit(&mut Vec::new()).revealed;
                    let versions = names.iter().map(|name| self.version(name)).collect();
                    return Pushed { lengths, versions, revealed };
                }
                Err(Stop::Spilled) => self.fetch(tx),
                Err(other) => panic!("{other:?}"),
            }
        }
    }

    fn version(&self, name: &[u8]) -> Version {
        let partition = self.keyspace.lock(self.keyspace.partition_of(name));
        partition.find(self.db.0, name).map_or(Version(0), |place| partition.index(self.db.0).entry(place).version())
    }

    fn fetch(&self, mut stopped: Tx<'_>) {
        let wanted = stopped.take_spilled();
        drop(stopped);
        for wanted in wanted {
            let image = fetch(&self.journal, &wanted).expect("readable");
            let mut partition = self.keyspace.lock(wanted.partition);
            partition.promote(wanted.db, &wanted.key, wanted.version, image).expect("an image");
        }
    }

    pub fn read(&self, name: &[u8]) -> (Vec<u64>, Position) {
        let ids = [self.keyspace.partition_of(name)];
        loop {
            let mut spare = Vec::new();
            let mut tx = Tx::begin(&self.keyspace, &self.journal, &ids, self.begin(), &mut spare);
            let mut elements = Vec::new();
            match tx.list(name) {
                Ok(list) => {
                    if let Some(list) = list {
                        list.for_each(|element| elements.push(number(&element.bytes())));
                    }
                    return (elements, tx.commit(&mut Vec::new()).revealed);
                }
                Err(Stop::Spilled) => self.fetch(tx),
                Err(other) => panic!("{other:?}"),
            }
        }
    }

    /// Memory is short: a value leaves it, by a record of this node's own.
    pub fn spill(&self, name: &[u8]) {
        if !self.is_loaded {
            return;
        }
        let mut partition = self.keyspace.lock(self.keyspace.partition_of(name));
        let Some(place) = partition.find(0, name) else { return };
        let entry = partition.index(0).entry(place);
        let (has_location, is_here) = (entry.location().is_known(), !matches!(entry.stored(), Stored::Spilled));
        if !has_location && is_here {
            partition.write_location(0, place, &self.journal, self.clock.wall_ms()).expect("room");
        }
        if is_here {
            partition.spill(0, place);
        }
    }

    /// Writes one partition of a checkpoint, while everything goes on.
    pub fn checkpoint_some(&mut self) {
        if !self.is_loaded || self.drafted.is_some() {
            return;
        }
        let partition = self.keyspace.lock(PartitionId(self.draft.parts.len() as u16));
        let start = if self.is_serving { self.journal.content_end() } else { self.applied_end };
        let bytes = encode_part(&partition, start, &self.journal);
        self.draft.shown = self.draft.shown.max(Some(partition.revealed));
        partition.each_live(|segment, _| {
            self.draft.pinned.insert(segment);
        });
        drop(partition);
        self.draft.parts.push(bytes);
        self.draft.starts.push(start);
        if self.draft.parts.len() == usize::from(PARTITIONS) {
            self.finish_draft();
        }
    }

    fn finish_draft(&mut self) {
        let draft = std::mem::take(&mut self.draft);
        let shown = draft.shown.expect("there are partitions");
        if self.plant == Plant::EarlyCheckpoint {
            self.take_checkpoint(draft);
            let event = self.later.pop_front().expect("it took effect");
            self.tell(event).expect("own events are not refused");
            return;
        }
        self.drafted = Some(draft);
        self.tell(Event::CheckpointWritten { shown }).expect("own events are not refused");
    }

    fn take_checkpoint(&mut self, draft: Draft) {
        if self.plant != Plant::BlindCheckpoint {
            self.settle_pieces(draft.shown.expect("there are partitions"));
            self.store.sync_moves().expect("the disk syncs");
        }
        write_checkpoint(&self.disk, &draft.parts);
        self.counts.checkpoints += 1;
        self.pinned = draft.pinned;
        self.checkpoint_start = draft.starts.into_iter().min().expect("there are partitions");
        let end = self.journal.content_end();
        let keep = Position { offset: end.offset.saturating_sub(self.keep_bytes), ..end };
        self.later.push_back(Event::CheckpointInstalled { start: self.checkpoint_start, keep });
    }

    fn live_segments(&self) -> BTreeSet<u32> {
        let mut live = BTreeSet::new();
        self.keyspace.ids().for_each(|id| {
            self.keyspace.lock(id).each_live(|segment, _| {
                live.insert(segment);
            });
        });
        live
    }

    fn remove_segments(&mut self, start: Position) {
        let mut needed = self.live_segments();
        needed.extend(&self.pinned);
        for segment in self.journal.segments() {
            let is_needed = needed.contains(&segment.id.0) || self.split_from.load(Ordering::Relaxed) <= segment.id.0;
            if segment.sealed && segment.id < start.segment && !is_needed {
                self.journal.remove_segment(segment.id).expect("removed");
                self.counts.segments_removed += 1;
            }
        }
    }

    /// Where the journal says that the entries are, in the order of their records.
    pub fn entry_places(&self) -> Vec<(Position, Position)> {
        let mut places = Vec::new();
        let begin = Position { segment: journal::SegmentId::FIRST, offset: journal::HEADER_BYTES };
        let mut visit = |_: Position, record: &Record<'_>| {
            if record.head.kind == RecordKind::Entry {
                let mut reader = base::Reader::new(record.body);
                let mut place = || Position::from_raw(reader.u64().expect("two places begin the body"));
                places.push((place(), place()));
            }
            Ok(())
        };
        self.journal.scan_range(begin..self.journal.tail(), &mut visit).expect("readable");
        places
    }

    pub fn dump(&self) -> String {
        let mut fetch = |wanted: &Spilled| fetch(&self.journal, wanted);
        self.keyspace.ids().map(|id| self.keyspace.lock(id).dump(&mut fetch).expect("readable")).collect()
    }

    /// Whether there is something to load or to apply.
    pub fn has_work(&self) -> bool {
        !self.jobs.is_empty()
    }
}

fn number(text: &[u8]) -> u64 {
    std::str::from_utf8(text).expect("a number").parse().expect("a number")
}

fn fetch(journal: &Journal, wanted: &Spilled) -> Result<base::SharedBytes, ReadError> {
    Ok(read(journal, wanted, ReadMode::Wait)?.expect("a waiting read does not give up"))
}
