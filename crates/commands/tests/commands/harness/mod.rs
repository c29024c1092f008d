//! A node without sockets, threads or a real disk: what the tests of this crate run commands on.
//!
//! Deliberately not the real node: nothing is synced, merged or checkpointed, nothing expires by itself, and the
//! [`Host`] answers with as little as its contract allows. Time stands still unless a test moves it.

pub mod allocated;
mod host;
pub mod render;

pub use host::{Log, TestHost};

use base::{DbId, Version};
use commands::groups::table;
use engine::acl::Users;
use engine::run::{Engine, Moment, Ran, Resolved, Retry, Scratch, resolve, run};
use engine::slices::{Begun, Slice};
use engine::waiting;
use engine::{Flow, Host, Session};
use env::{Clock, Disk};
use journal::{Journal, Options, Position, ReadMode, Record, RecordHead, SEGMENT_BYTES_MIN, SyncMode};
use keyspace::database::PieceLimits;
use keyspace::eviction::Eviction;
use keyspace::index::access::AccessClock;
use keyspace::key_file::{self, KeyStore};
use keyspace::record::fetch;
use keyspace::replay::{Order, finish_restart, replay_record};
use keyspace::shard::events::Interests;
use keyspace::{Begin, Keyspace, Partition, Tx};
use sim::{Fault, SimClock, SimDisk};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use values::databases::annotations_db;
use values::error::ReadError;
use values::headroom::Formats;
use values::pages::PageWriter;
use wire::args::{Args, Ranges};
use wire::request::{Limits, Login, Parsed, RequestParser};

/// Where the wall clock of a test starts.
pub const START_MS: u64 = 1_700_000_000_000;
/// Partitions: several, so that commands of many keys cross them.
const PARTITION_COUNT: u16 = 8;
/// How often a command may ask for spilled values: each time it names what it misses, so few rounds suffice.
const FETCH_ROUNDS_MAX: usize = 1_000;
/// Keys removed at once.
const ENDED_KEYS_MAX: usize = 100;

/// A single-threaded node on a simulated disk and clock, on which tests run commands.
pub struct Node {
    pub keyspace: Keyspace,
    pub journal: Arc<Journal>,
    disk: SimDisk,
    pub clock: Arc<SimClock>,
    pub host: TestHost,
    /// What was told, once somebody wants to hear of it.
    pub told: Arc<Log>,
    /// What becomes of values that a command asks for.
    pub fetching: Fetching,
    /// What happens before each slice of a reply.
    pub between_slices: Option<Meanwhile>,
    /// How replies went that were written in slices.
    pub sliced: Sliced,
    /// Whether all keys leave memory before each command.
    pub evicts_keys: bool,
    /// The replies so far, once somebody wants them.
    pub replies: Option<Vec<Vec<u8>>>,
    scratch: Scratch,
    /// Large arguments are lent to the keys they are put at, and large strings kept apart from replies.
    shares: bool,
}

/// What becomes of values that a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetching {
    /// They are fetched.
    Every,
    /// There is memory for one: the first is fetched, and takes the place of whatever was in memory.
    One,
    /// The command is given up with an empty reply, as when the client goes.
    Never,
}

/// What others do.
pub type Meanwhile = Box<dyn FnMut(&mut Node)>;

/// How replies went that were written in slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sliced {
    /// All their slices.
    pub slices: usize,
    /// Those that were whole with their last slice.
    pub finished: usize,
    /// Those that were taken back.
    pub changed: usize,
}

/// What a command came to.
pub struct Answer {
    /// The bytes of the reply; none when it waits.
    pub reply: Vec<u8>,
    /// What the connection does next.
    pub flow: Flow,
}

impl Node {
    /// An empty node at [`START_MS`].
    pub fn new() -> Node {
        Node::with_partitions(PARTITION_COUNT)
    }

    /// As [`Node::new`], with more or fewer partitions.
    pub fn with_partitions(partition_count: u16) -> Node {
        let clock = Arc::new(SimClock::new());
        clock.advance_ms(START_MS);
        let options = Options {
            segment_bytes: SEGMENT_BYTES_MIN,
            sync: SyncMode::Os,
            salt: 7,
            clock: clock.clone(),
            fatal: Box::new(|error| panic!("the simulated disk does not fail here: {error}")),
        };
        let mut nothing = |_: Position, _: &Record<'_>| Ok(());
        let disk = SimDisk::new();
        let (journal, _) =
            Journal::open(Arc::new(disk.clone()), options, None, &mut nothing).expect("an empty disk opens");
        let node = Node::over(Keyspace::new(partition_count), journal, disk, clock);
        node.keyspace.set_listener(node.told.clone());
        node
    }

    fn over(keyspace: Keyspace, journal: Arc<Journal>, disk: SimDisk, clock: Arc<SimClock>) -> Node {
        let host = TestHost::new(clock.clone());
        let told = host.log.clone();
        Node {
            keyspace,
            journal,
            disk,
            clock,
            host,
            told,
            fetching: Fetching::Every,
            between_slices: None,
            sliced: Sliced::default(),
            evicts_keys: false,
            replies: None,
            scratch: Scratch::default(),
            shares: false,
        }
    }

    /// From here on large strings have one location, as with the server's connections.
    pub fn share(&mut self) {
        self.shares = true;
        self.scratch.apart.want(true);
    }

    /// A connection that has just been accepted.
    pub fn connect(id: u64) -> Session {
        let mut session = Session::new(id, &Users::new(table(), b""));
        session.takes_slices = true;
        session
    }

    /// What a command that begins now sees of time and memory.
    pub fn moment(&self) -> Moment {
        let now = self.clock.wall_ms();
        let clock = AccessClock { seconds: now.0 as u64 / 1_000, frequency: None, random: 1 };
        Moment { now, clock, refuse_growth: None, accounts_memory: false }
    }

    /// Runs one command given as arguments.
    pub fn call<A: AsRef<[u8]>>(&mut self, session: &mut Session, args: &[A]) -> Answer {
        let mut request = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args.iter().map(AsRef::as_ref) {
            request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            request.extend_from_slice(arg);
            request.extend_from_slice(b"\r\n");
        }
        self.request(session, &request)
    }

    /// Pages all values, and runs a command for which only `read_count` records can be read. Returns `None` if it fails for that reason,
    /// after checking that it has changed nothing.
    pub fn call_damaged<A: AsRef<[u8]>>(
        &mut self,
        session: &mut Session,
        args: &[A],
        read_count: usize,
    ) -> Option<Answer> {
        self.page_all(usize::MAX);
        self.call_unreadable(session, args, read_count)
    }

    fn call_unreadable<A: AsRef<[u8]>>(
        &mut self,
        session: &mut Session,
        args: &[A],
        read_count: usize,
    ) -> Option<Answer> {
        let before = self.dump();
        if self.keyspace.key_store().is_none() {
            self.page_all(usize::MAX);
        }
        self.journal.write_through(self.journal.tail()).expect("the simulated disk takes it");
        self.disk.fail_reads_after(read_count);
        let words: Vec<_> = args.iter().map(|word| word.as_ref().escape_ascii().to_string()).collect();
        let answer = catch_unwind(AssertUnwindSafe(|| self.call(session, args)));
        let answer = answer.unwrap_or_else(|_| panic!("{words:?} has stopped after {read_count} reads"));
        self.disk.heal(Fault::Read);
        if !String::from_utf8_lossy(&answer.reply).contains("could not be read") {
            return Some(answer);
        }
        assert!(answer.reply.starts_with(b"-") && before == self.dump(), "{words:?} after {read_count} reads");
        None
    }

    /// Runs one command given as `redis-cli` takes it, quotes and all.
    pub fn line(&mut self, session: &mut Session, line: &str) -> Answer {
        self.request(session, format!("{line}\r\n").as_bytes())
    }

    fn request(&mut self, session: &mut Session, request: &[u8]) -> Answer {
        let mut ranges = Ranges::new();
        let limits = Limits::standard(Login::Done);
        let parsed = RequestParser::new().parse(request, &limits, &mut ranges).expect("a test writes whole commands");
        assert_eq!(parsed, Parsed::Command { bytes: request.len() });
        if !self.shares {
            return self.run(session, ranges.args(request));
        }
        let lent = Arc::new(request.to_vec());
        self.scratch.source = Some(Arc::clone(&lent));
        let answer = self.run(session, ranges.args(&lent));
        self.scratch.source = None;
        answer
    }

    fn run(&mut self, session: &mut Session, args: Args<'_>) -> Answer {
        self.keyspace.set_keeps_expired(self.host.setting("import-mode").is_some_and(|mode| mode == "yes"));
        self.keyspace.report_changes(self.host.log.tracking.totals().client_count > 0);
        if self.evicts_keys {
            self.evict_all();
        }
        match resolve(table(), &args) {
            Ok(resolved) => {
                let answer = self.run_resolved(session, resolved, args);
                self.replies.iter_mut().for_each(|replies| replies.push(answer.reply.clone()));
                answer
            }
            Err(error) => {
                session.refused();
                Answer { reply: format!("-{}\r\n", error.reply()).into_bytes(), flow: Flow::Done }
            }
        }
    }

    fn run_resolved(&mut self, session: &mut Session, resolved: Resolved, args: Args<'_>) -> Answer {
        let takes_slices = session.takes_slices;
        for _ in 0..FETCH_ROUNDS_MAX {
            let moment = self.moment();
            let mut reply = Vec::new();
            let engine = Engine {
                table: table(),
                keyspace: &self.keyspace,
                journal: &self.journal,
                host: &self.host,
                observer: &(),
            };
            match run(engine, resolved, session, args, &moment, &mut reply, &mut self.scratch) {
                Ran::Done { flow: Flow::Begun(mut begun), .. } => {
                    session.takes_slices = self.finish_slices(&mut begun, &mut reply);
                    if session.takes_slices {
                        session.forget_caching();
                        return Answer { reply: self.joined(reply), flow: Flow::Done };
                    }
                    assert!(reply.is_empty(), "a reply that is taken back leaves nothing");
                    assert_eq!(self.scratch.apart.bytes(), 0, "a reply that is taken back leaves nothing");
                }
                Ran::Done { flow, .. } => {
                    session.takes_slices = takes_slices;
                    let reply = self.joined(reply);
                    self.serve_waiters(&moment);
                    return Answer { reply, flow };
                }
                Ran::Queued => return Answer { reply, flow: Flow::Done },
                Ran::Retry(Retry::Stage, _) => unreachable!("the node has no files"),
                Ran::Retry(Retry::LockAll | Retry::Yielded, state) => self.scratch.resumed = state,
                Ran::Retry(
                    Retry::NotLeader | Retry::OtherShard | Retry::AwaitLocks(..) | Retry::Strayed | Retry::Repair,
                    _,
                ) => {
                    unreachable!("the node is alone")
                }
                Ran::Retry(Retry::Fetch(missing), state) => {
                    assert!(reply.is_empty(), "a command that is run anew has said nothing");
                    assert_eq!(self.scratch.apart.bytes(), 0, "a command that is run anew has said nothing");
                    let fetched = match self.fetching {
                        Fetching::Every => missing.len(),
                        Fetching::One => {
                            self.spill_all();
                            1
                        }
                        Fetching::Never => return Answer { reply, flow: Flow::Done },
                    };
                    self.scratch.resumed = state;
                    if let Err(error) = missing.iter().take(fetched).try_for_each(|wanted| self.fetch(wanted)) {
                        self.scratch.resumed = None;
                        let reply = format!("-{}\r\n", engine::run::unfetched(session, resolved, &error).reply());
                        return Answer { reply: reply.into_bytes(), flow: Flow::Done };
                    }
                }
            }
        }
        panic!("{args:?} asks for spilled values for ever");
    }

    /// The reply, with what was kept apart in its places.
    fn joined(&mut self, mut reply: Vec<u8>) -> Vec<u8> {
        for (place, bytes) in self.scratch.apart.take().into_iter().rev() {
            reply.splice(place..place, bytes.iter().copied());
        }
        reply
    }

    /// Writes the slices of a reply. Returns false when it was taken back.
    fn finish_slices(&mut self, begun: &mut Begun, reply: &mut Vec<u8>) -> bool {
        loop {
            if let Some(mut between) = self.between_slices.take() {
                let own = std::mem::take(&mut self.scratch);
                between(self);
                self.scratch = own;
                self.between_slices = Some(between);
            }
            let moment = self.moment();
            let engine = Engine {
                table: table(),
                keyspace: &self.keyspace,
                journal: &self.journal,
                host: &self.host,
                observer: &(),
            };
            let slice = begun.next_slice(engine, &moment, reply, &mut self.scratch);
            self.sliced.slices += 1;
            match slice {
                Slice::More => {}
                Slice::Broken(_) => unreachable!("nothing was sent"),
                Slice::Last { .. } => {
                    self.sliced.finished += 1;
                    return true;
                }
                Slice::Changed | Slice::Unreadable(_) => {
                    self.sliced.changed += 1;
                    return false;
                }
            }
        }
    }

    /// Serves who waits for what a command made ready, as the connection does.
    fn serve_waiters(&mut self, moment: &Moment) {
        loop {
            let engine = Engine {
                table: table(),
                keyspace: &self.keyspace,
                journal: &self.journal,
                host: &self.host,
                observer: &(),
            };
            let Some(missing) = waiting::serve(engine, moment, &mut self.scratch) else { break };
            for wanted in &missing {
                self.fetch(wanted).expect("the journal has it");
            }
        }
    }

    fn fetch(&self, wanted: &keyspace::Spilled) -> Result<(), ReadError> {
        if wanted.is_key() {
            return Ok(self.keyspace.lock(wanted.partition).load_for_retry(wanted.db, &wanted.key, ReadMode::Wait)?);
        }
        let image = fetch::read(&self.journal, wanted, ReadMode::Wait)?.expect("a waiting read does not give up");
        let mut partition = self.keyspace.lock(wanted.partition);
        partition.make_resident(wanted, image)
    }

    /// Wants to hear of the events that `letters` stand for.
    pub fn listen(&self, letters: &str) {
        self.keyspace.set_interests(Interests::of_letters(letters));
    }

    /// Removes what has ended, as the node's timer does, and serves who waits for that.
    pub fn remove_expired(&mut self) {
        if self.keyspace.keeps_expired() {
            return;
        }
        let moment = self.moment();
        let Moment { now, clock, .. } = moment;
        for id in self.keyspace.ids() {
            let begin = Begin { db: DbId(0), now, clock, no_touch: false };
            let mut spare = Vec::new();
            let mut tx = Tx::begin(&self.keyspace, &self.journal, &[id], begin, &mut spare);
            while tx.load_due() {}
            tx.remove_expired(ENDED_KEYS_MAX, 1 << 20);
            self.scratch.ready.extend(tx.commit(&mut self.scratch.garbage).ready);
        }
        self.serve_waiters(&moment);
    }

    /// Drops every value that can be read back.
    pub fn spill_all(&self) {
        for id in self.keyspace.ids() {
            spill_partition(&mut self.keyspace.lock(id));
        }
    }

    /// Moves every key that can leave memory into key files, and does the merges that are due.
    pub fn evict_all(&self) {
        if self.keyspace.key_store().is_none() {
            let store = KeyStore::new(Arc::new(self.disk.clone()), self.keyspace.partition_count(), 1);
            self.disk.create_dir(key_file::DIR).expect("the simulated disk takes it");
            store.enable();
            self.keyspace.set_key_store(store);
            self.keyspace.ids().for_each(|id| self.keyspace.lock(id).attach_journal(&self.journal));
        }
        let Moment { now, clock, .. } = self.moment();
        let eviction = Eviction {
            key_count_min: 0,
            pieces: PieceLimits::STANDARD,
            clock,
            now,
            must_stop: &|| false,
            between_steps: &|| (),
        };
        self.keyspace.evict_all_keys(&eviction).expect("the simulated disk takes it");
        for id in self.keyspace.ids() {
            for db in (0..3).flat_map(|db| [db, annotations_db(db)]) {
                self.keyspace.merge_key_files(id, db, &|| false).expect("the simulated disk takes it");
            }
        }
    }

    /// Loads all cold keys.
    pub fn load_all(&self) {
        for (id, db) in self.keyspace.ids().flat_map(|id| (0..keyspace::PHYSICAL_DB_COUNT).map(move |db| (id, db))) {
            let mut cursor = 0;
            while let next @ 1.. = self.keyspace.load_keys(id, db, cursor).expect("the files are intact") {
                cursor = next;
            }
            assert!(!self.keyspace.lock(id).db(db).has_cold_keys());
        }
    }

    /// Evicts all keys, and runs a command for which only `read_count` blocks can be read. Returns `None` if it fails for that reason,
    /// after checking that it has changed nothing.
    pub fn call_cold_and_damaged<A: AsRef<[u8]>>(
        &mut self,
        session: &mut Session,
        args: &[A],
        read_count: usize,
    ) -> Option<Answer> {
        self.evict_all();
        self.call_unreadable(session, args, read_count)
    }

    /// Does up to `step_count` steps of converting each collection into tiny pages, and evicts the pages.
    pub fn page_all(&self, step_count: usize) {
        self.page_all_into(48, step_count);
    }

    /// As [`Node::page_all`], for pages of any size.
    pub fn page_all_into(&self, page_bytes_max: u32, step_count: usize) {
        let writer = PageWriter { journal: &self.journal, now: self.clock.wall_ms(), page_bytes_max };
        self.keyspace.headroom.set_formats(Formats { page_bytes_max: Some(page_bytes_max), has_large_values: true });
        for id in self.keyspace.ids() {
            let mut partition = self.keyspace.lock(id);
            partition.attach_journal(&self.journal);
            for db in (0..base::DB_COUNT as u8).flat_map(|db| [db, annotations_db(db)]) {
                let mut keys = Vec::new();
                partition.index(db).each(|entry| keys.push(entry.key().to_vec()));
                for key in keys {
                    let place = partition.find(db, &key).expect("it was just seen");
                    partition.begin_paging(db, place, &writer);
                    (0..step_count).all(|_| partition.continue_paging(db, &writer));
                    partition.evict_pages_of(db, &key, writer.now);
                }
            }
        }
    }

    /// Makes the next commands free memory themselves.
    pub fn use_up_headroom(&self) {
        self.keyspace.headroom.renew(0, self.clock.wall_ms());
    }

    /// The canonical text of everything.
    pub fn dump(&self) -> String {
        let mut fetch = |wanted: &keyspace::Spilled| Ok(fetch::read_or_stop(&self.journal, wanted));
        let mut dump = |id| self.keyspace.lock(id).dump(&mut fetch).expect("the journal has it");
        self.keyspace.ids().map(&mut dump).collect()
    }

    /// Another node with the same journal, its state made from nothing but the records.
    pub fn replayed(&self) -> Node {
        self.replayed_bent(|head| head)
    }

    /// As [`Node::replayed`], with the heads of records changed by `bend`: for negative controls.
    pub fn replayed_bent(&self, bend: impl Fn(RecordHead) -> RecordHead) -> Node {
        self.journal.write_through(self.journal.tail()).expect("the simulated disk takes it");
        let keyspace = Keyspace::new(self.keyspace.partition_count());
        let shown = vec![Version(0); usize::from(self.keyspace.partition_count())];
        let mut fetch = |_: &keyspace::Spilled| unreachable!("a replay from the start has every value in memory");
        for segment in self.journal.segments() {
            let mut replay = |at: Position, record: &Record<'_>| {
                let record = Record { head: bend(record.head), ..*record };
                let order = Order::Complete { checkpointed: &shown };
                Ok(replay_record(&keyspace, at, &record, order, &mut fetch, &mut Vec::new())?)
            };
            self.journal.scan_segment(segment.id, &mut replay).expect("the journal is sound");
        }
        finish_restart(&keyspace, self.journal.tail(), false);
        Node::over(keyspace, self.journal.clone(), self.disk.clone(), self.clock.clone())
    }
}

fn spill_partition(partition: &mut Partition) {
    for db in 0..keyspace::PHYSICAL_DB_COUNT {
        let mut keys = Vec::new();
        partition.index(db).each(|entry| keys.push(entry.key().to_vec()));
        for key in keys {
            let place = partition.find(db, &key).expect("it was just seen");
            partition.spill(db, place);
        }
    }
}
