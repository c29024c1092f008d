//! The recent bytes of a feed, and the place of each replica in them.
//!
//! All replicas share the bytes. A writer only appends, and disconnects those that are too far behind.
//!
//! Invariant: it has all bytes from the `next` of each connected replica on.

use super::script::{Script, put_select};
use base::prefetch::prefetch_for_write;
use budget::{Charge, Part};
use clients::feed::Bounds;
use journal::Position;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const BLOCK_BYTES: usize = 64 << 10;
/// The lines after the end that the next small commands will fill.
const PREFETCH_DISTANCES: [usize; 2] = [192, 256];
/// As in Redis. A replica gives up after a minute of silence.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// The process is asked for memory whenever the backlog has grown by so many blocks.
const ROOM_BLOCK_COUNT: usize = 64;

/// The settings that limit a backlog.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// `repl-backlog-size`.
    pub(super) kept_bytes: u64,
    /// `client-output-buffer-limit` for replicas.
    pub(super) bounds: Bounds,
}

/// Why a replica was disconnected, once it was.
pub(super) type Verdict = Arc<watch::Sender<Option<&'static str>>>;

/// A connected replica.
pub(super) struct Replica {
    /// The ID of its connection.
    client: u64,
    /// As INFO shows it.
    pub(super) address: String,
    /// The offset of the next byte that it gets.
    pub(super) next: u64,
    pub(super) acknowledged: Option<u64>,
    /// When it went above the soft limit.
    behind_since_ns: Option<u64>,
    waker: Option<Waker>,
    verdict: Verdict,
}

pub(super) struct Backlog {
    /// All but the last are full.
    blocks: VecDeque<Vec<u8>>,
    begin_offset: u64,
    end_offset: u64,
    /// The end of the latest record in it.
    revealed: Position,
    selected_db: Option<u8>,
    replicas: Vec<Replica>,
    /// The furthest offset from which a replica that has left may continue.
    left_offset: u64,
    appended_at: (u64, Instant),
    has_ended: bool,
    pub(super) limits: Limits,
    memory: Charge,
}

impl Backlog {
    pub(super) fn new(limits: Limits) -> Backlog {
        Backlog {
            blocks: VecDeque::new(),
            begin_offset: 0,
            end_offset: 0,
            revealed: Position::ZERO,
            selected_db: None,
            replicas: Vec::new(),
            left_offset: 0,
            appended_at: (0, Instant::now()),
            has_ended: false,
            limits,
            memory: Charge::new(Part::Backlog, 0),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn end_offset(&self) -> u64 {
        self.end_offset
    }

    pub(super) fn replicas(&self) -> &[Replica] {
        &self.replicas
    }

    /// Disconnects all replicas, and lets none continue.
    pub(super) fn end(&mut self, why: &'static str) {
        self.replicas.drain(..).for_each(|replica| _ = replica.verdict.send_replace(Some(why)));
        (self.has_ended, self.blocks) = (true, VecDeque::new());
        self.memory.set(0);
    }

    /// Connects a replica that has the bytes before `offset`, or else a snapshot of this moment. Returns where it continues.
    pub(super) fn attach(&mut self, client: u64, address: &str, offset: Option<u64>, verdict: &Verdict) -> Option<u64> {
        let next = offset.unwrap_or(self.end_offset);
        if self.has_ended || !(self.begin_offset..=self.end_offset).contains(&next) {
            return None;
        }
        // After a snapshot, a replica has selected no database.
        self.selected_db = self.selected_db.filter(|_| offset.is_some());
        let (address, verdict) = (address.to_owned(), Arc::clone(verdict));
        self.replicas.push(Replica {
            client,
            address,
            next,
            acknowledged: offset,
            behind_since_ns: None,
            waker: None,
            verdict,
        });
        Some(next)
    }

    pub(super) fn detach(&mut self, client: u64) {
        for replica in self.replicas.extract_if(.., |replica| replica.client == client) {
            self.left_offset = self.left_offset.max(replica.next);
        }
        self.trim();
    }

    pub(super) fn acknowledge(&mut self, client: u64, offset: u64) {
        if let Some(replica) = self.replicas.iter_mut().find(|replica| replica.client == client) {
            replica.acknowledged = Some(offset);
        }
    }

    /// Appends the commands of the record that ends at `end`. Several become a transaction.
    pub(super) fn append(&mut self, script: &Script, end: Position) {
        if script.count == 0 || self.has_ended {
            return;
        }
        self.revealed = self.revealed.max(end);
        if let Some(db) = script.first_db.filter(|db| self.selected_db != Some(*db)) {
            let mut select = Vec::new();
            put_select(&mut select, db);
            self.put(&select);
        }
        self.selected_db = script.last_db.or(self.selected_db);
        if script.count == 1 {
            self.put(&script.bytes);
        } else {
            for bytes in [b"*1\r\n$5\r\nMULTI\r\n", &script.bytes[..], b"*1\r\n$4\r\nEXEC\r\n"] {
                self.put(bytes);
            }
        }
    }

    /// Appends a PING if nothing else was appended for a while.
    pub(super) fn keep_alive(&mut self) {
        if self.appended_at.0 != self.end_offset {
            self.appended_at = (self.end_offset, Instant::now());
        } else if PING_INTERVAL <= self.appended_at.1.elapsed() {
            self.put(b"*1\r\n$4\r\nPING\r\n");
        }
    }

    fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && !self.has_ended {
            let Some(block) = self.blocks.back_mut().filter(|block| block.len() < BLOCK_BYTES) else {
                self.add_block();
                continue;
            };
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK_BYTES - block.len()));
            block.extend_from_slice(now);
            // The block has left the cache since its last use, and unlocking the backlog waits for the writes to it.
            for ahead in PREFETCH_DISTANCES {
                prefetch_for_write(block.as_ptr().wrapping_add(block.len() + ahead));
            }
            (self.end_offset, bytes) = (self.end_offset + now.len() as u64, later);
        }
        self.replicas.iter_mut().filter_map(|replica| replica.waker.take()).for_each(Waker::wake);
    }

    fn add_block(&mut self) {
        self.blocks.push_back(Vec::with_capacity(BLOCK_BYTES));
        if self.blocks.len().is_multiple_of(ROOM_BLOCK_COUNT) && !budget::has_room(ROOM_BLOCK_COUNT * BLOCK_BYTES) {
            return self.end("the server lacks the memory for its backlog");
        }
        let (Limits { bounds, kept_bytes }, end_offset, now_ns) = (self.limits, self.end_offset, env::monotonic_ns());
        let is_too_slow = |replica: &mut Replica| {
            // What the backlog keeps in any case costs nothing.
            let bytes = Some(end_offset - replica.next).filter(|bytes| kept_bytes < *bytes).unwrap_or(0) as usize;
            replica.behind_since_ns = replica.behind_since_ns.or(Some(now_ns)).filter(|_| bounds.soft_bytes < bytes);
            bounds.hard_bytes < bytes
                || replica.behind_since_ns.is_some_and(|since_ns| bounds.soft_ns < now_ns - since_ns)
        };
        for replica in self.replicas.extract_if(.., is_too_slow) {
            replica.verdict.send_replace(Some("it is behind by more than `client-output-buffer-limit`"));
        }
        self.trim();
    }

    fn trim(&mut self) {
        let needed = self.replicas.iter().map(|replica| replica.next);
        let needed_offset = needed.fold(self.end_offset.saturating_sub(self.limits.kept_bytes), u64::min);
        while self.begin_offset + BLOCK_BYTES as u64 <= needed_offset && self.blocks.pop_front().is_some() {
            self.begin_offset += BLOCK_BYTES as u64;
        }
        self.memory.set(self.blocks.len() * BLOCK_BYTES);
        if self.replicas.is_empty() && self.left_offset < self.begin_offset {
            self.end("no replica can continue");
        }
    }

    /// Appends the next bytes for a replica to `out`, about `bytes_max` at most. Returns the position for which they must wait.
    /// If there are none, `waker` is woken when there are.
    pub(super) fn read(&mut self, client: u64, out: &mut Vec<u8>, bytes_max: usize, waker: &Waker) -> Option<Position> {
        let replica = self.replicas.iter_mut().find(|replica| replica.client == client)?;
        if replica.next == self.end_offset {
            replica.waker = Some(waker.clone());
            return None;
        }
        while replica.next < self.end_offset && out.len() < bytes_max {
            let at = (replica.next - self.begin_offset) as usize;
            let bytes = &self.blocks[at / BLOCK_BYTES][at % BLOCK_BYTES..];
            out.extend_from_slice(bytes);
            replica.next += bytes.len() as u64;
        }
        self.trim();
        Some(self.revealed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT_BYTES: u64 = 2 * BLOCK_BYTES as u64;

    fn backlog() -> Backlog {
        Backlog::new(Limits { kept_bytes: KEPT_BYTES, bounds: Bounds::of_limit(4 * KEPT_BYTES, 0, 0) })
    }

    fn read_all(backlog: &mut Backlog, client: u64) -> Vec<u8> {
        let mut out = Vec::new();
        backlog.read(client, &mut out, usize::MAX, Waker::noop());
        out
    }

    #[test]
    fn a_slow_replica_is_disconnected_and_a_fast_one_misses_nothing() {
        let (mut backlog, [slow, fast]) = (backlog(), [Verdict::default(), Verdict::default()]);
        backlog.attach(1, "", None, &slow);
        backlog.attach(2, "", None, &fast);
        for round in 0..100 {
            let bytes = vec![round; 10_001];
            backlog.put(&bytes);
            assert_eq!(read_all(&mut backlog, 2), bytes);
        }
        assert!(slow.borrow().is_some() && fast.borrow().is_none());
        assert!(backlog.memory.bytes() <= KEPT_BYTES as usize + 2 * BLOCK_BYTES);
    }

    #[test]
    fn a_replica_continues_only_within_the_backlog_which_then_ends() {
        let (mut backlog, verdict) = (backlog(), Verdict::default());
        backlog.attach(1, "", None, &verdict);
        backlog.put(b"one");
        read_all(&mut backlog, 1);
        backlog.detach(1);
        backlog.put(b"two");
        assert_eq!(backlog.attach(2, "", Some(7), &verdict), None);
        assert_eq!(backlog.attach(2, "", Some(2), &verdict), Some(2));
        assert_eq!(read_all(&mut backlog, 2), b"etwo");
        backlog.detach(2);
        backlog.put(&vec![0; 3 * KEPT_BYTES as usize]);
        assert!(backlog.has_ended() && backlog.attach(3, "", None, &verdict).is_none());
    }
}
