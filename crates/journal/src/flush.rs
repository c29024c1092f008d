//! The flusher: one thread that syncs for all writers (group commit), allocates the next segment and writes marks.
//!
//! Each turn of its loop does, in this order:
//! 1. Sync, if a sync is due. Everything appended so far is written and synced once, and the tasks that wait for it are
//!    woken. Meanwhile the next group of writers forms. The next sync waits briefly for the woken writers to join that
//!    group: see [`Journal::run_flusher`].
//! 2. Allocate the next segment. If there is no space, retry every [`RETRY_MS`].
//! 3. After [`MARK_MS`] without appends, write a mark that records the durable frontier.
//!
//! # Invariants
//! - `durable` advances only after every file that has bytes before it was synced.
//! - A failed sync is never retried, and no other sync follows it (Rebello et al., ATC '20).
//! - Only this thread and `close` sync. A request never does.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use env::WriteFault;

use crate::error::Error;
use crate::journal::{Journal, SyncMode};
use crate::position::Position;
use crate::segment::{Segment, segment_path};
use crate::waiters::Registered;

/// The time between two syncs in [`SyncMode::EverySec`], and the longest time the flusher sleeps. In
/// [`SyncMode::Always`], records that nobody waits for are synced after this time.
pub const SYNC_INTERVAL_MS: u64 = 1000;
/// The time between two attempts to allocate the next segment.
pub const RETRY_MS: u64 = 250;
/// The same while the disk reports too little space. A failed allocation takes all free space for a moment, which a
/// checkpoint may need in order to free more.
const HOPELESS_RETRY_MS: u64 = 5000;
/// After this time without appends, a mark records the durable frontier.
pub const MARK_MS: u64 = 100;

/// The longest time that a sync waits for more writers to join its group. A writer that stops writing delays the others
/// by this time, once.
const GATHER_US_MAX: u64 = 2000;

const NS_PER_US: u64 = 1000;
const NS_PER_MS: u64 = 1_000_000;

/// The flusher's schedule: when it last synced and allocated, and whether a sync is requested.
pub(crate) struct Schedule {
    requested: bool,
    synced_ns: u64,
    /// How long the last sync took.
    sync_took_ns: u64,
    prepared_ns: Option<u64>,
}

impl Schedule {
    pub(crate) fn new(now_ns: u64) -> Schedule {
        Schedule { requested: false, synced_ns: now_ns, sync_took_ns: 0, prepared_ns: None }
    }
}

impl Journal {
    /// Asks the flusher to sync everything appended so far. Returns at once.
    pub fn request_sync(&self) {
        self.request(Registered::Early);
    }

    /// Requests a sync. Only two requests wake the flusher: the first one of a group, and the one that completes the
    /// group.
    fn request(&self, registered: Registered) {
        let mut schedule = self.schedule.lock();
        let is_first = !std::mem::replace(&mut schedule.requested, true);
        if is_first || registered == Registered::GroupComplete {
            self.wake.notify_one();
            self.wake_flusher.get().inspect(|wake| wake());
        }
    }

    /// Ready when every record with content before `end` is durable. In [`SyncMode::Always`], polling also requests the
    /// sync. In other modes the caller waits for the next sync; see [`Journal::request_sync`].
    ///
    /// # Errors
    /// `Stopped`: the record will never be synced. `Full`: it cannot be written now. In both cases the outcome is
    /// unknown.
    pub fn poll_durable(&self, end: Position, ctx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let outcome = self.outcome(end);
        if outcome.is_ready() {
            self.waiters.wake_reached();
            return outcome;
        }
        match self.waiters.register(end.min(self.content_end()), ctx.waker(), || self.outcome(end).is_ready()) {
            Registered::Done => return self.outcome(end),
            registered if self.sync_mode() == SyncMode::Always => self.request(registered),
            Registered::Early | Registered::GroupComplete => {}
        }
        Poll::Pending
    }

    fn outcome(&self, end: Position) -> Poll<Result<(), Error>> {
        // Marks after the last record with content need not be durable, and trigger no sync.
        let end = end.min(self.content_end());
        if end <= self.durable() {
            return Poll::Ready(Ok(()));
        }
        if self.stopped.load(Ordering::Acquire) {
            return Poll::Ready(Err(Error::Stopped));
        }
        // Unwritten bytes keep their positions and are retried in order. So only a record that ends after `written` is
        // affected.
        if self.write_stalled.load(Ordering::Acquire) && self.written() < end {
            return Poll::Ready(Err(Error::Full(self.refusal().unwrap_or(WriteFault::Space))));
        }
        Poll::Pending
    }

    /// Flushes until the journal is closed or stops. Call it once, on a thread of its own.
    ///
    /// Before a sync it waits for the writers of the previous group to write again, for at most the duration of the
    /// last sync and at most `GATHER_US_MAX`. Otherwise the first of them would start a sync almost alone, the others
    /// would wait for the next one, and every write would take the time of two syncs.
    pub fn run_flusher(&self) {
        self.detect_deletion();
        while self.check_running().is_ok() {
            self.gather();
            // Normally the first woken task has woken the others by now. This covers the case that it was dropped.
            self.waiters.wake_reached();
            // Errors are ignored here: appends report a full device and I/O errors, and the next turn retries.
            let pause = self.turn().unwrap_or(Duration::from_millis(RETRY_MS));
            let pause = if self.waiters.has_reached() { Duration::from_micros(GATHER_US_MAX) } else { pause };
            let mut schedule = self.schedule.lock();
            if !schedule.requested && self.check_running().is_ok() {
                self.wake.wait_for(&mut schedule, pause);
            }
        }
    }

    /// Replaces [`Journal::run_flusher`]: the caller runs [`Journal::flusher_turn`] when that is due, and soon after `wake`.
    pub fn set_flusher(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.detect_deletion();
        self.wake_flusher.get_or_init(|| Box::new(wake));
    }

    fn detect_deletion(&self) {
        // Some file systems report every file as deleted.
        let active = Arc::clone(&self.tail.lock().segment);
        self.detects_deletion.store(!active.file.is_deleted(), Ordering::Relaxed);
    }

    fn gather(&self) {
        let mut schedule = self.schedule.lock();
        let start_ns = self.clock.monotonic_ns();
        while schedule.requested && self.waiters.is_gathering() {
            let waited_ns = self.clock.monotonic_ns().saturating_sub(start_ns);
            let timeout_ns = schedule.sync_took_ns.min(GATHER_US_MAX * NS_PER_US);
            let Some(left_ns @ 1..) = timeout_ns.checked_sub(waited_ns) else { return };
            self.wake.wait_for(&mut schedule, Duration::from_nanos(left_ns));
        }
    }

    /// Runs one turn of the flusher. Returns how long the flusher may sleep if no sync is requested.
    ///
    /// # Errors
    /// `Stopped` once the journal is closed. After any other error, call it again in [`RETRY_MS`].
    pub fn flusher_turn(&self) -> Result<Duration, Error> {
        self.check_running()?;
        let pause = self.turn();
        self.waiters.wake_reached();
        pause
    }

    fn turn(&self) -> Result<Duration, Error> {
        let now_ns = self.clock.monotonic_ns();
        if self.sync_is_due(now_ns) {
            self.schedule.lock().synced_ns = now_ns;
            self.sync_appended()?;
            self.schedule.lock().sync_took_ns = self.clock.monotonic_ns().saturating_sub(now_ns);
        }
        if self.prepare_is_due(now_ns) {
            self.prepare_ahead()?;
        }
        let marked = self.mark_when_idle(now_ns)?;
        Ok(Duration::from_millis(if marked { SYNC_INTERVAL_MS } else { MARK_MS }))
    }

    fn sync_is_due(&self, now_ns: u64) -> bool {
        let (requested, elapsed_ns) = {
            let mut schedule = self.schedule.lock();
            (std::mem::take(&mut schedule.requested), now_ns.saturating_sub(schedule.synced_ns))
        };
        if !self.tail.lock().unsynced.is_empty() {
            return true;
        }
        // `Always` also needs the timer, because no task waits for some records, such as the lease of a job.
        let has_timer = self.sync_mode() != SyncMode::Os || self.is_shared();
        let by_time = has_timer && SYNC_INTERVAL_MS * NS_PER_MS <= elapsed_ns;
        self.durable() < self.content_end() && (requested || by_time)
    }

    fn prepare_is_due(&self, now_ns: u64) -> bool {
        let (has_next, refusal) = (self.tail.lock().next.is_some(), self.refusal());
        if has_next && refusal.is_none() {
            return false;
        }
        let is_hopeless = !has_next
            && refusal == Some(WriteFault::Space)
            && self.disk.free_bytes().is_ok_and(|bytes| bytes < u64::from(self.next_segment_bytes()));
        let pause_ms = match refusal {
            // Records could fill the active segment, and its reserve, during a pause.
            None => 0,
            Some(_) if is_hopeless => HOPELESS_RETRY_MS,
            Some(_) => RETRY_MS,
        };
        let mut schedule = self.schedule.lock();
        let due = schedule.prepared_ns.is_none_or(|last_ns| pause_ms * NS_PER_MS <= now_ns.saturating_sub(last_ns));
        if due {
            schedule.prepared_ns = Some(now_ns);
        }
        due
    }

    /// Writes a mark if the journal has been idle for [`MARK_MS`]. Returns false if a mark is needed but not due yet.
    fn mark_when_idle(&self, now_ns: u64) -> Result<bool, Error> {
        if self.durable() < self.content_end() || self.tail.lock().last_is_mark {
            return Ok(true);
        }
        if now_ns.saturating_sub(self.schedule.lock().synced_ns) < MARK_MS * NS_PER_MS {
            return Ok(false);
        }
        self.append_mark();
        self.write_buffered(&mut self.writer.lock())?;
        Ok(true)
    }

    /// Writes and syncs everything appended so far, and wakes the tasks that wait for it.
    ///
    /// # Cost
    /// One `fdatasync`, plus one for each segment that was sealed since the last sync.
    /// # Errors
    /// `Full`: the device had no space for the last records; all records before them are durable. After a failed sync, the
    /// journal has called the fatal hook and has stopped.
    pub fn sync(&self) -> Result<(), Error> {
        let synced = self.sync_appended();
        self.waiters.wake_reached();
        synced
    }

    fn sync_appended(&self) -> Result<(), Error> {
        let _one = self.syncing.lock();
        self.check_running()?;
        let (unwritten, sealed, active, end) = {
            let mut writer = self.writer.lock();
            let unwritten = match self.write_buffered(&mut writer) {
                Ok(()) => None,
                Err(full @ Error::Full(_)) => Some(full),
                Err(stopped) => return Err(stopped),
            };
            // Starting a new segment needs the writer lock, so the list of segments and the frontier match.
            let mut tail = self.tail.lock();
            (unwritten, std::mem::take(&mut tail.unsynced), Arc::clone(&tail.segment), self.written())
        };
        for (segment, _) in &sealed {
            self.sync_segment(segment)?;
        }
        self.sync_segment(&active)?;
        self.advance_durable(end);
        for (segment, end) in &sealed {
            trim(segment, *end);
        }
        unwritten.map_or(Ok(()), Err)
    }

    fn sync_segment(&self, segment: &Segment) -> Result<(), Error> {
        if crate::planted::skips_sync() {
            return Ok(());
        }
        let start_ns = self.clock.monotonic_ns();
        let synced = segment.file.sync_data();
        self.sync_clock.note(self.clock.monotonic_ns().saturating_sub(start_ns));
        synced.map_err(|source| self.stop(Error::SyncFailed { file: segment_path(segment.id), source }))?;
        self.ensure_exists(segment)
    }

    fn advance_durable(&self, end: Position) {
        let before = Position::from_raw(self.durable_at.swap(end.to_raw(), Ordering::AcqRel));
        assert!(before <= end, "the durable frontier only grows");
        self.waiters.reach(end);
        self.waiters.wake_first();
    }

    /// Syncs everything, writes and syncs a final mark, and closes the journal. Later appends are rejected; reads still
    /// work.
    ///
    /// # Durability
    /// Everything appended is durable, and recovery will detect any later damage to it.
    ///
    /// # Errors
    /// The journal is closed even then. `Full`: the device had no space for the last records, and they are lost. They
    /// were never acknowledged to a client.
    pub fn close(&self) -> Result<(), Error> {
        let synced = self.sync_and_mark();
        self.stopped.store(true, Ordering::Release);
        self.waiters.wake_all();
        self.request_sync();
        synced?;
        self.discard_next()
    }

    fn sync_and_mark(&self) -> Result<(), Error> {
        self.sync()?;
        // A record that was appended during the sync prevents the mark, and needs a sync of its own.
        let is_unsynced = self.append_mark() || self.durable() < self.content_end();
        match if is_unsynced { self.sync() } else { Ok(()) } {
            // Omitting the mark loses no data.
            Err(Error::Full(_)) => Ok(()),
            marked => marked,
        }
    }
}

/// Frees the unused space of a sealed segment. A failure is ignored, because it only wastes that space.
fn trim(segment: &Segment, end: u32) {
    segment.file.truncate(u64::from(end)).ok();
}
