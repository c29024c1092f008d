//! A node without ports, for `engine`. It does what a connection does between parsing a command and sending the reply.
//!
//! Included: finding the partition, its lock, the transaction, the copy of the value, the record with its checksums,
//! and the gate. Not included: parsing, replies and sockets. Checkpoints and merges do not run, because `pauses`
//! measures them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::DbId;
use engine::run::Moment;
use env::{Disk, RealClock, RealDisk, RealEntropy};
use journal::{Position, SEGMENT_BYTES_DEFAULT, SyncMode};
use keyspace::index::Purpose;
use keyspace::index::hashed::KeyHash;
use keyspace::prefetch::{Depth, LookAhead};
use keyspace::tx::{Expected, LockedPartitions};
use keyspace::{Begin, Garbage, Stop, Tx};
use node::{MemoryLimit, MemoryPolicy, Node, Options, Running};
use tempfile::TempDir;

use super::slow_disk::SlowDisk;
use crate::error::Error;
use crate::setup::Setup;
use crate::workload::KEY_BYTES;

/// As many partitions as a data directory gets by default.
const PARTITION_COUNT: u16 = 64;
const DB: DbId = DbId(0);

/// What a get found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Got {
    Value,
    Absent,
    Spilled,
}

/// Memory that is reused from one command to the next.
#[derive(Default)]
pub struct Hands {
    effects: Vec<u8>,
    garbage: Vec<Garbage>,
    ahead: LookAhead,
}

/// A node with a fresh directory, which is removed with it.
pub struct EngineNode {
    running: Option<Running>,
    node: Arc<Node>,
    _dir: TempDir,
}

impl EngineNode {
    /// Opens and starts a node on the setup's disk, whose syncs take `sync_takes` or longer.
    pub fn start(setup: &Setup, sync: SyncMode, sync_takes: Duration) -> Result<Self, Error> {
        std::fs::create_dir_all(&setup.work_dir).map_err(Error::io("create the work directory"))?;
        let dir = tempfile::tempdir_in(&setup.work_dir).map_err(Error::io("create a data directory"))?;
        let disk = RealDisk::open(dir.path()).map_err(Error::io("open a data directory"))?;
        let disk: Arc<dyn Disk> =
            if sync_takes.is_zero() { Arc::new(disk) } else { Arc::new(SlowDisk { disk, sync_takes }) };
        let opened = Node::open(disk, Arc::new(RealClock::new()), &RealEntropy, options(sync), &());
        let node = Arc::new(opened.map_err(Error::engine("open a node"))?);
        node.merge_dead_bytes_min.store(u64::MAX / 2, Ordering::Relaxed);
        let running = Arc::clone(&node).start();
        Ok(Self { running: Some(running), node, _dir: dir })
    }

    /// The moment that the commands of one read share.
    #[inline]
    pub fn moment(&self) -> Moment {
        self.node.moment()
    }

    fn begin<'a>(&'a self, key: &[u8], moment: &Moment, purpose: Purpose, effects: &'a mut Vec<u8>) -> Tx<'a> {
        let begin = Begin { db: DB, now: moment.now, clock: moment.clock, no_touch: false };
        let keyspace = &self.node.keyspace;
        let locks = LockedPartitions::take(keyspace, &[keyspace.partition_of(key)]);
        Tx::over(locks, keyspace, &self.node.journal, begin, Expected { purpose, ..Expected::default() }, effects)
    }

    /// Copies the value of `key`, which must be in memory, to `out`.
    ///
    /// # Panics
    /// When there is none: the keys of a measurement are all there.
    #[inline]
    pub fn get(&self, key: &[u8], moment: &Moment, hands: &mut Hands, out: &mut Vec<u8>) {
        let Hands { effects, garbage, .. } = hands;
        let mut tx = self.begin(key, moment, Purpose::Read, effects);
        let got = copy_string(&mut tx, key, out);
        tx.commit(garbage);
        assert_eq!(got, Got::Value, "a resident value is measured");
    }

    /// Fetches the memory that `get` will need for these keys, as a connection does for commands that arrived together.
    #[inline]
    pub fn look_ahead<'k>(&self, keys: impl Iterator<Item = &'k [u8; KEY_BYTES]>, hands: &mut Hands) {
        let keyspace = &self.node.keyspace;
        keys.for_each(|key| hands.ahead.note(keyspace, KeyHash::of(key), Depth::Entry));
        hands.ahead.fetch(keyspace, DB);
    }

    /// Copies the value of `key` to `out`. The value must be spilled. As in a connection, a transaction finds it
    /// missing, the value is read from disk and put back into memory, and the transaction runs again.
    ///
    /// # Panics
    /// If the value is in memory already, because something else would be measured.
    pub async fn get_spilled(
        &self,
        key: &[u8],
        moment: &Moment,
        hands: &mut Hands,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let wanted = {
            let mut tx = self.begin(key, moment, Purpose::Read, &mut hands.effects);
            assert_eq!(copy_string(&mut tx, key, out), Got::Spilled, "a spilled value is measured");
            tx.take_spilled()
        };
        self.node.fetch(wanted).await.map_err(Error::engine("fetch a spilled value"))?;
        self.get(key, moment, hands, out);
        self.node.discard(std::mem::take(&mut hands.garbage));
        Ok(())
    }

    /// Sets `key` to `value`. Returns the position for which a reply waits.
    #[inline]
    pub fn put(&self, key: &[u8], value: &[u8], moment: &Moment, hands: &mut Hands) -> Position {
        let Hands { effects, garbage, .. } = hands;
        let mut tx = self.begin(key, moment, Purpose::Change, effects);
        tx.put_string(key, value, None);
        let committed = tx.commit(garbage);
        if !garbage.is_empty() {
            self.node.discard(std::mem::take(garbage));
        }
        committed.revealed
    }

    /// Waits as a reply does without sync: everything before `end` is in the page cache.
    #[inline]
    pub fn write_through(&self, end: Position) -> Result<(), Error> {
        self.node.journal.write_through(end).map_err(Error::engine("write to the journal"))
    }

    /// As [`EngineNode::write_through`], but returns false while another thread writes.
    #[inline]
    pub fn try_write_through(&self, end: Position) -> Result<bool, Error> {
        self.node.journal.try_write_through(end).map_err(Error::engine("write to the journal"))
    }

    /// Waits as a reply does with `always`: everything before `end` is on disk.
    pub async fn durable(&self, end: Position) -> Result<(), Error> {
        self.node.durable(end).await.map_err(Error::engine("sync the journal"))
    }

    /// Finishes all writes, so that the disk has nothing left to do during the next measurement.
    pub fn settle(&self) -> Result<(), Error> {
        self.node.journal.sync().map_err(Error::engine("sync the journal"))
    }

    /// Writes a checkpoint now. Otherwise an idle node would write one while another node is measured.
    pub fn checkpoint(&self) -> Result<(), Error> {
        self.node.checkpoint_now().map_err(Error::engine("write a checkpoint"))
    }

    /// Drops the values of `keys` from memory, as the memory limit would.
    ///
    /// # Panics
    /// When one of them cannot be.
    pub fn spill(&self, keys: &[[u8; KEY_BYTES]]) {
        for key in keys {
            let mut partition = self.node.keyspace.lock(self.node.keyspace.partition_of(key));
            let db = partition.physical(DB);
            let place = partition.find(db, key).expect("the keys of a measurement are all there");
            let won_bytes = partition.spill(db, place);
            assert!(0 < won_bytes, "a value just written can be spilled");
            let garbage = partition.take_garbage();
            drop(partition);
            self.node.discard(garbage);
        }
    }
}

/// Stops the threads before the directory is removed.
impl Drop for EngineNode {
    fn drop(&mut self) {
        let running = self.running.take().expect("a node is stopped once");
        if let Err(error) = running.stop(false) {
            eprintln!("the node under test did not stop cleanly: {error}");
        }
    }
}

#[inline]
fn copy_string(tx: &mut Tx<'_>, key: &[u8], out: &mut Vec<u8>) -> Got {
    match tx.string(key) {
        Ok(Some(string)) => {
            out.clear();
            out.extend_from_slice(&string.bytes());
            Got::Value
        }
        Err(Stop::Spilled) => Got::Spilled,
        Ok(None) | Err(Stop::WrongType | Stop::Unreadable | Stop::NoMemory) => Got::Absent,
    }
}

fn options(sync: SyncMode) -> Options {
    let memory = MemoryLimit { bytes_max: 0, policy: MemoryPolicy::Spill, samples: 5, ..MemoryLimit::NONE };
    Options {
        partition_count: PARTITION_COUNT,
        segment_bytes: SEGMENT_BYTES_DEFAULT,
        sync,
        memory,
        checkpoint_bytes: u64::MAX / 2,
        pieces: keyspace::database::PieceLimits::STANDARD,
        fatal: Box::new(|error| {
            eprintln!("larder-bench: the journal stopped: {error}");
            std::process::exit(1)
        }),
    }
}
