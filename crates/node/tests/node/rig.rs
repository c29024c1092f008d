//! A node on a simulated disk without threads. A test decides when it does what the threads would do.
//!
//! So a run depends only on its steps, and the trace of the disk can be cut anywhere. Deliberately not here: sockets,
//! and which states are right (`history.rs`).

use crate::host::TestHost;
use commands::groups::table;
use engine::run::{Engine, Ran, Retry, Scratch, resolve, run};
use engine::session::Session;
use env::{Clock, Disk, Entropy};
use journal::{Position, ReadMode, SEGMENT_BYTES_MIN, SyncMode};
use keyspace::database::PieceLimits;
use keyspace::record::fetch;
use keyspace::{Partition, Spilled};
use node::gate::GateError;
use node::{MemoryLimit, MemoryPolicy, Node, OpenError, Options};
use parking_lot::Mutex;
use sim::{SimClock, SimDisk};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use values::error::ReadError;
use wire::args::{Args, Ranges};
use wire::request::{Limits, Login, RequestParser};

/// Where the wall clock of a test starts.
pub const START_MS: u64 = 1_700_000_000_000;
/// Partitions: several, so that commands of many keys cross them.
pub const PARTITION_COUNT: u16 = 4;
/// Checkpoints write larger collections in pieces, and the pieces are small.
const PIECES: PieceLimits = PieceLimits { value_bytes_min: 300, piece_bytes_max: 100, element_count_max: 2 };
/// How often a command may ask for spilled values. Each time it names those that it needs next.
const FETCH_ROUNDS_MAX: usize = 100;

/// A limit of `bytes_max` (0 for none) at which values are spilled.
pub fn spill_at(bytes_max: u64) -> MemoryLimit {
    MemoryLimit { bytes_max, policy: MemoryPolicy::Spill, samples: 3, ..MemoryLimit::NONE }
}

/// As [`spill_at`], with tiny pages.
pub fn tiny_pages_at(bytes_max: u64) -> MemoryLimit {
    MemoryLimit { page_bytes_max: 32, ..spill_at(bytes_max) }
}

/// Random numbers that are the same in each run.
struct Dice(AtomicU64);

impl Entropy for Dice {
    fn fill(&self, bytes: &mut [u8]) -> std::io::Result<()> {
        for byte in bytes {
            let word = self.0.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed).wrapping_mul(0xD134_2543_DE82_EF95);
            *byte = (word >> 56) as u8;
        }
        Ok(())
    }
}

/// A node on a simulated disk, whose background work the test runs by hand.
pub struct Rig {
    pub disk: SimDisk,
    pub clock: Arc<SimClock>,
    pub node: Arc<Node>,
    pub connection: Connection,
    /// The error with which the journal stopped.
    pub fatal: Arc<Mutex<Vec<String>>>,
}

/// A client of a node.
pub struct Connection {
    pub session: Session,
    node: Arc<Node>,
    pub host: TestHost,
    scratch: Scratch,
    runtime: tokio::runtime::Runtime,
}

/// The result of a command.
pub struct Answer {
    pub reply: Vec<u8>,
    /// The position that must be safe before the reply may be sent.
    pub revealed: Position,
}

impl Rig {
    /// A node with a new data directory.
    pub fn new(sync: SyncMode) -> Rig {
        let clock = Arc::new(SimClock::new());
        clock.advance_ms(START_MS);
        Rig::open_at(&SimDisk::new(), sync, clock).expect("an empty disk opens")
    }

    /// A node on the data directory `disk`, with a clock far in the past.
    pub fn open(disk: &SimDisk) -> Result<Rig, OpenError> {
        Rig::open_at(disk, SyncMode::Os, Arc::new(SimClock::new()))
    }

    /// As [`Rig::open`], and as a server starts: after an unclean stop, the node raises its versions.
    pub fn start(disk: &SimDisk) -> Result<Rig, OpenError> {
        Rig::open_with(disk, SyncMode::EverySec, Arc::new(SimClock::new()), spill_at(0), Node::raise_after_unclean_stop)
    }

    /// As [`Rig::open`], with all options.
    pub fn open_at(disk: &SimDisk, sync: SyncMode, clock: Arc<SimClock>) -> Result<Rig, OpenError> {
        Rig::open_limited(disk, sync, clock, spill_at(0))
    }

    /// As [`Rig::open_at`], with a memory limit from the beginning.
    pub fn open_limited(
        disk: &SimDisk,
        sync: SyncMode,
        clock: Arc<SimClock>,
        memory: MemoryLimit,
    ) -> Result<Rig, OpenError> {
        Rig::open_with(disk, sync, clock, memory, |_| Ok(()))
    }

    fn open_with(
        disk: &SimDisk,
        sync: SyncMode,
        clock: Arc<SimClock>,
        memory: MemoryLimit,
        prepare: fn(&mut Node) -> Result<(), OpenError>,
    ) -> Result<Rig, OpenError> {
        let fatal = Arc::new(Mutex::new(Vec::new()));
        let told = Arc::clone(&fatal);
        let options = Options {
            partition_count: PARTITION_COUNT,
            segment_bytes: SEGMENT_BYTES_MIN,
            sync,
            memory,
            checkpoint_bytes: 1 << 20,
            pieces: PIECES,
            fatal: Box::new(move |error| told.lock().push(error.to_string())),
        };
        let world: Arc<dyn Disk> = Arc::new(disk.clone());
        let time: Arc<dyn Clock> = Arc::<SimClock>::clone(&clock);
        let mut node = Node::open(world, time, &Dice(AtomicU64::new(1)), options, &())?;
        prepare(&mut node)?;
        node.merge_dead_bytes_min.store(0, Ordering::Relaxed);
        node.set_filed_bytes_min(1);
        let node = Arc::new(node);
        let connection = Connection::new(&node, &clock);
        Ok(Rig { disk: disk.clone(), clock, node, connection, fatal })
    }

    /// Another client.
    pub fn connect(&self) -> Connection {
        Connection::new(&self.node, &self.clock)
    }

    /// Spills every value that can be spilled.
    pub fn spill(&self) {
        self.node.set_memory_limit(spill_at(1));
        self.node.memory_turn();
        self.node.set_memory_limit(spill_at(0));
    }

    /// As [`Rig::spill`], but all values above a few hundred bytes get tiny pages. Until memory is measured again, commands have no
    /// headroom.
    pub fn page(&self) {
        self.node.upgrade_at_start().expect("the disk takes the manifest");
        self.node.set_memory_limit(tiny_pages_at(1));
        self.node.memory_turn();
        self.node.set_memory_limit(tiny_pages_at(0));
        self.node.keyspace.headroom.renew(0, self.clock.wall_ms());
    }

    /// What the flusher does after some time without appends.
    pub fn idle(&self) {
        self.node.journal.request_sync();
        self.node.journal.flusher_turn().expect("the disk syncs");
        self.clock.advance_ms(journal::MARK_MS);
        self.node.journal.flusher_turn().expect("the disk takes a mark");
    }

    /// Ends the node as SIGTERM does, without a last checkpoint.
    pub fn close(self) -> SimDisk {
        self.node.journal.close().expect("the disk syncs");
        self.disk
    }

    /// As [`Rig::close`], so that [`Rig::start`] finds a clean stop.
    pub fn stop(self) -> SimDisk {
        let node = Arc::clone(&self.node);
        let disk = self.close();
        node.record_clean_stop();
        disk
    }

    /// The content of one partition, as text.
    pub fn dump_partition(&self, partition: &Partition) -> String {
        let mut fetch = |wanted: &Spilled| Ok(fetch::read_or_stop(&self.node.journal, wanted));
        partition.dump(&mut fetch).expect("the journal has it")
    }

    /// The content of all partitions, as text.
    pub fn dump(&self) -> String {
        self.node.keyspace.ids().map(|id| self.dump_partition(&self.node.keyspace.lock(id))).collect()
    }

    /// As [`Rig::dump`], with an error if a value cannot be read.
    pub fn try_dump(&self) -> Result<String, ReadError> {
        let mut fetch = |wanted: &Spilled| match fetch::read(&self.node.journal, wanted, ReadMode::Wait) {
            Ok(image) => Ok(image.expect("a waiting read does not give up")),
            Err(error) => Err(error),
        };
        self.node.keyspace.ids().map(|id| self.node.keyspace.lock(id).dump(&mut fetch)).collect()
    }

    /// The version of every partition.
    pub fn versions(&self) -> Vec<u64> {
        self.node.keyspace.ids().map(|id| self.node.keyspace.lock(id).version().0).collect()
    }
}

impl Connection {
    fn new(node: &Arc<Node>, clock: &Arc<SimClock>) -> Connection {
        let host = TestHost::new(Arc::clone(clock));
        let refused = |name: &[u8], error: &engine::Error| panic!("{}: {}", name.escape_ascii(), error.reply());
        // A value that cannot be read is found when the whole state is compared.
        let _ = engine::scripts::libraries::open(&node.keyspace, &node.journal, &host, refused);
        Connection {
            session: Session::new(1, &engine::acl::Users::new(table(), b"")),
            node: Arc::clone(node),
            host,
            scratch: Scratch::default(),
            runtime: tokio::runtime::Builder::new_current_thread().build().expect("a runtime"),
        }
    }

    /// Runs one command. Its reply waits for nothing.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Answer {
        let mut request = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args.iter().map(AsRef::as_ref) {
            request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            request.extend_from_slice(arg);
            request.extend_from_slice(b"\r\n");
        }
        let mut ranges = Ranges::new();
        let parsed = RequestParser::new().parse(&request, &Limits::standard(Login::Done), &mut ranges);
        parsed.expect("a test writes whole commands");
        for _ in 0..FETCH_ROUNDS_MAX {
            match self.run(ranges.args(&request)) {
                Ok(answer) => return answer,
                Err(missing) => {
                    if let Err(error) = self.runtime.block_on(self.node.fetch(missing)) {
                        return self.unfetched(&ranges.args(&request), &error);
                    }
                }
            }
        }
        panic!("{} asks for spilled values for ever", request.escape_ascii());
    }

    /// The server's reply when a spilled value cannot be read.
    fn unfetched(&mut self, args: &Args<'_>, error: &ReadError) -> Answer {
        let resolved = resolve(table(), args).expect("it ran before");
        self.scratch.resumed = None;
        let error = engine::run::unfetched(&mut self.session, resolved, error);
        Answer { reply: format!("-{}\r\n", error.reply()).into_bytes(), revealed: Position::ZERO }
    }

    fn run(&mut self, args: Args<'_>) -> Result<Answer, Vec<Spilled>> {
        let mut reply = Vec::new();
        let engine = Engine {
            table: table(),
            keyspace: &self.node.keyspace,
            journal: &self.node.journal,
            host: &self.host,
            observer: &(),
        };
        let resolved = resolve(table(), &args).unwrap_or_else(|error| panic!("{args:?}: {}", error.reply()));
        let moment = self.node.moment();
        let ran = run(engine, resolved, &mut self.session, args, &moment, &mut reply, &mut self.scratch);
        self.node.note_growth(std::mem::take(&mut self.scratch.grown_bytes));
        match ran {
            Ran::Done { revealed, .. } => Ok(Answer { reply, revealed }),
            Ran::Queued => Ok(Answer { reply, revealed: Position::ZERO }),
            Ran::Retry(retry, state) => {
                self.scratch.resumed = state;
                match retry {
                    Retry::Fetch(missing) => Err(missing),
                    Retry::LockAll => Err(Vec::new()),
                    _ => unreachable!("the node is alone"),
                }
            }
        }
    }

    /// Runs one command given as words, and waits until its reply may be sent.
    pub fn line(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let Answer { reply, revealed } = self.call(&words);
        self.settle(revealed).expect("the disk takes it");
        String::from_utf8(reply).expect("text")
    }

    /// Waits until everything before `revealed` is as safe as the sync mode promises.
    pub fn settle(&self, revealed: Position) -> Result<(), GateError> {
        self.runtime.block_on(self.node.settle(self.node.leader_epoch(), revealed)).map(drop)
    }
}
