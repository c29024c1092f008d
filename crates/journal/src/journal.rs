//! The journal: appending records, and writing them into the page cache.
//!
//! ```text
//! many threads ── append ──► tail buffer ── write_through ──► page cache ── flusher ──► device
//!                    │            │ tail                          │ written        │ durable
//!                    └ checksums, a compare-and-swap for the position, one copy
//! ```
//!
//! # Invariants
//! - `durable <= written <= tail`, and each only grows until the files are replaced (`reopen.rs`).
//! - Records are in the order in which `append` returned their positions, without holes between them.
//! - A record is in the page cache before its reply is sent: callers use `write_through` or `poll_durable`.
//! - Locks are taken in the order `prepare`, `syncing`, `writer`, `tail`. An ordinary batch takes none (`tail_lock.rs`).
//! - No byte is written beyond allocated space.
//!
//! # Limits, and why
//! - On a file system that cannot preallocate (copy-on-write), a write may fail for lack of space. The bytes are then
//!   kept and written later. Callers that wait for them get [`Error::Full`]; the outcome of their records is unknown
//!   until there is space or the process exits.
//!
//! Deliberately not here: allocating segments and switching between them (`rotation.rs`).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use base::Wait;
use env::{Clock, Disk, WriteFault};
use parking_lot::{Condvar, Mutex};

use crate::compression::{Codec, Compression, Compressor};
use crate::error::Error;
use crate::fault::FaultCell;
use crate::flush::Schedule;
use crate::position::{Position, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SegmentId};
use crate::record::{BODY_BYTES_MAX, HEAD_BYTES, PreparedHead, Record, RecordHead, RecordKind, record_bytes};
use crate::recover::{self, NewSegments, Recovered, Replay};
use crate::segment::{Segment, segment_path};
use crate::segment_table::{SegmentInfo, SegmentTable};
use crate::stall::DiskLock;
use crate::sync_times::SyncClock;
use crate::tail::{Place, RECORD_BUFFERED_BYTES_MAX, Reserve, Tail, Writer, internal_head};
use crate::tail_lock::{TailGuard, TailLock};
use crate::waiters::Waiters;

/// When appended bytes are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum SyncMode {
    /// As soon as a task waits for it: an acknowledged write survives a power loss.
    Always = 0,
    /// Once a second: a power loss costs about a second of writes.
    EverySec = 1,
    /// By the operating system's writeback, and also at the end of a segment, at close, and on request.
    Os = 2,
}

impl SyncMode {
    fn from_u8(byte: u8) -> SyncMode {
        match byte {
            0 => SyncMode::Always,
            1 => SyncMode::EverySec,
            _ => SyncMode::Os,
        }
    }
}

/// Options of a journal. There are no defaults.
pub struct Options {
    /// The size to which new segments grow, [`SEGMENT_BYTES_MIN`] to [`SEGMENT_BYTES_MAX`].
    pub segment_bytes: u32,
    /// When appended bytes are synced.
    pub sync: SyncMode,
    /// A random number from [`env::Entropy`], drawn anew each time the journal is opened. It is mixed into the
    /// checksums of new segments, so clients cannot store values that look like records.
    pub salt: u64,
    /// The clock for marks and for the flusher.
    pub clock: Arc<dyn Clock>,
    /// Called once when the journal stops, with the reason: a failed sync or write, or the argument of
    /// [`Journal::stop`]. The production hook exits the process. If a hook returns, the journal stays stopped.
    pub fatal: Box<dyn Fn(&Error) + Send + Sync>,
}

/// The start and the end of an appended record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Its first byte: the position to keep in an index.
    pub start: Position,
    /// The byte after it: the position to wait for.
    pub end: Position,
}

impl Appended {
    /// The bytes that the record takes in the journal.
    pub fn stored_bytes(&self) -> u32 {
        self.end.offset - self.start.offset
    }

    /// The record that was appended with this head and body, to replay it. It states no frontier.
    pub fn record<'b>(&self, head: RecordHead, body: &'b [u8]) -> Record<'b> {
        Record { head, frontier: Position::ZERO, body, stored_bytes: self.stored_bytes() }
    }
}

/// The journal of one node.
pub struct Journal {
    pub(crate) tail: TailLock,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
    fatal: Box<dyn Fn(&Error) + Send + Sync>,
    pub(crate) new_segments: NewSegments,
    sync_mode: AtomicU8,
    pub(crate) compressor: Compressor,
    pub(crate) stopped: AtomicBool,
    /// Where reads have failed a checksum.
    pub(crate) suspects: Mutex<BTreeSet<Position>>,
    /// Bytes in flight could not be written for lack of space.
    pub(crate) write_stalled: AtomicBool,
    /// See [`Journal::distrust_allocation`].
    pub(crate) distrusts_allocation: AtomicBool,
    /// Why the last allocation or write was refused. Appends do not retry it; the flusher does.
    pub(crate) refused: FaultCell,
    /// See [`Journal::report_fault`].
    pub(crate) reported: FaultCell,
    /// The room, allocated or free, that the records need which [`Journal::admit`] has declined; 0 if there are none.
    pub(crate) awaited_bytes: AtomicU64,
    /// See [`Journal::needs_full_follower`].
    pub(crate) has_follower_room: AtomicBool,
    /// See [`Journal::promised_bytes`].
    pub(crate) promised_bytes: AtomicU64,
    /// Whether the deletion of a segment in use stops the journal. The flusher thread sets it.
    pub(crate) detects_deletion: AtomicBool,
    pub(crate) durable_at: AtomicU64,
    /// The end of its bytes in the shared log, and the token that names them there; 0 if it is not attached.
    pub(crate) logged_at: AtomicU64,
    pub(crate) shared_token: AtomicU64,
    /// The active segment when [`Journal::restart_growth`] was called.
    pub(crate) grows_after: OnceLock<SegmentId>,
    /// See [`Journal::take_was_read`].
    pub(crate) was_read: AtomicBool,
    /// The term that new batches carry.
    term: AtomicU64,
    pub(crate) prepare: DiskLock<()>,
    pub(crate) syncing: Mutex<()>,
    pub(crate) sync_clock: SyncClock,
    pub(crate) writer: DiskLock<Writer>,
    pub(crate) written_at: AtomicU64,
    pub(crate) segment_table: SegmentTable,
    pub(crate) waiters: Waiters,
    pub(crate) schedule: Mutex<Schedule>,
    pub(crate) wake: Condvar,
    /// Replaces `wake` if the flusher has no thread of its own.
    pub(crate) wake_flusher: OnceLock<Box<dyn Fn() + Send + Sync>>,
    pub(crate) generation: AtomicU64,
}

impl Journal {
    /// Opens the journal below `disk`, or creates it. Passes every record from `start` on to `replay`, in order; `None`
    /// starts at the oldest segment.
    ///
    /// `start` must have been durable when it was stored: take it from [`Journal::durable`], or an earlier position.
    ///
    /// # Durability
    /// Every replayed record is durable on return.
    /// # Errors
    /// `Corrupt` names file and offset. After this error or one of `replay`, nothing was changed.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        start: Option<Position>,
        replay: &mut dyn Replay,
    ) -> Result<(Arc<Journal>, Recovered), Error> {
        assert!(SEGMENT_BYTES_MIN <= options.segment_bytes, "segments have a smallest size");
        assert!(options.segment_bytes <= SEGMENT_BYTES_MAX, "segments have a largest size");
        let new_segments = NewSegments { salt: options.salt, bytes: options.segment_bytes };
        let opened = recover::open(&*disk, new_segments, start, replay)?;
        let at = opened.recovered.tail;
        let capacity = allocated(&opened.active)?;
        let tail = Tail::new(Arc::clone(&opened.active), at, capacity, opened.last_is_mark, options.segment_bytes);
        let content_end = opened.content_end();
        let journal = Journal {
            segment_table: SegmentTable::new(&opened.sealed, &opened.active),
            writer: DiskLock::new(Writer::new(opened.active, at)),
            tail: TailLock::new(tail, content_end),
            disk,
            schedule: Mutex::new(Schedule::new(options.clock.monotonic_ns())),
            clock: options.clock,
            fatal: options.fatal,
            new_segments,
            sync_mode: AtomicU8::new(options.sync as u8),
            compressor: Compressor::default(),
            stopped: AtomicBool::new(false),
            suspects: Mutex::default(),
            write_stalled: AtomicBool::new(false),
            distrusts_allocation: AtomicBool::new(false),
            refused: FaultCell::default(),
            reported: FaultCell::default(),
            awaited_bytes: AtomicU64::new(0),
            has_follower_room: AtomicBool::new(false),
            promised_bytes: AtomicU64::new(0),
            detects_deletion: AtomicBool::new(false),
            written_at: AtomicU64::new(at.to_raw()),
            durable_at: AtomicU64::new(at.to_raw()),
            logged_at: AtomicU64::new(Position::ZERO.to_raw()),
            shared_token: AtomicU64::new(0),
            grows_after: OnceLock::new(),
            was_read: AtomicBool::new(false),
            term: AtomicU64::new(0),
            prepare: DiskLock::new(()),
            syncing: Mutex::new(()),
            sync_clock: SyncClock::default(),
            waiters: Waiters::default(),
            wake: Condvar::new(),
            wake_flusher: OnceLock::new(),
            generation: AtomicU64::new(0),
        };
        Ok((Arc::new(journal), opened.recovered))
    }

    /// Appends one record and returns its position. `head.kind` must be a kind with content.
    ///
    /// # Durability
    /// None yet: the record does not even survive a process crash. Call [`Journal::write_through`] or
    /// [`Journal::poll_durable`].
    /// # Order
    /// Records are in the order of the calls. Callers keep their partition locked during the call.
    /// # Cost
    /// Two checksums and one copy. No system call and no allocation, unless the buffer ([`crate::TAIL_BYTES_MAX`]) or the
    /// segment is full, or the record is large or compressed. A batch that may use the reserve then takes no lock, either.
    /// # Errors
    /// Nothing was appended. `Full` lasts until there is space; records with [`Reserve::Use`] get it only when the
    /// reserve is exhausted. A record with [`Reserve::Applied`] never gets `Full`: it stays in memory, and
    /// [`Journal::write_through`] reports that it is not written. While the command can still be rejected, call
    /// [`Journal::ensure_room`] first.
    pub fn append(&self, head: &RecordHead, body: &[u8], reserve: Reserve) -> Result<Appended, Error> {
        assert!(head.kind.is_content(), "marks and seals are the journal's own");
        if (BODY_BYTES_MAX as usize) < body.len() {
            return Err(Error::RecordTooLarge { body_bytes: body.len() as u64 });
        }
        // The cache line arrives while the checksums are computed.
        self.tail.prefetch();
        match self.compressor.compress(head.kind, [body, &[]]) {
            None => self.append_prepared(PreparedHead::new(head, body, self.durable()), head, body, reserve),
            Some(compressed) => self.append_compressed(head, compressed, body.len(), reserve),
        }
    }

    #[cold]
    fn append_compressed(
        &self,
        head: &RecordHead,
        (codec, stored): (Codec, Vec<u8>),
        expanded_bytes: usize,
        reserve: Reserve,
    ) -> Result<Appended, Error> {
        let prepared = PreparedHead::of_parts(head, [&stored, &[]], codec, self.durable());
        let appended = self.append_prepared(prepared, head, &stored, reserve)?;
        self.compressor.saved_bytes.fetch_add((expanded_bytes - stored.len()) as u64, Ordering::Relaxed);
        Ok(appended)
    }

    #[inline(always)]
    fn append_prepared(
        &self,
        prepared: PreparedHead,
        head: &RecordHead,
        body: &[u8],
        reserve: Reserve,
    ) -> Result<Appended, Error> {
        let bytes = record_bytes(body.len() as u32);
        if RECORD_BUFFERED_BYTES_MAX < bytes {
            return self.append_direct(prepared, head.kind, [body, &[]], reserve);
        }
        self.check_running()?;
        if head.kind.has_effects()
            && reserve != Reserve::Keep
            && let Some(start) = self.tail.insert(&prepared, body)
        {
            return Ok(Appended { start, end: start.after(bytes) });
        }
        self.append_locked(&prepared, head.kind, body, reserve)
    }

    #[inline(never)]
    fn append_locked(
        &self,
        prepared: &PreparedHead,
        kind: RecordKind,
        body: &[u8],
        reserve: Reserve,
    ) -> Result<Appended, Error> {
        let bytes = record_bytes(body.len() as u32);
        let push = |mut tail: TailGuard<'_>| {
            let start = tail.push(*prepared, kind, body);
            tail.publish_record(kind);
            Ok(Appended { start, end: start.after(bytes) })
        };
        loop {
            self.check_running()?;
            let tail = self.tail.lock();
            let place = tail.place(bytes, kind, reserve);
            if place == Place::Here {
                return push(tail);
            }
            drop(tail);
            // Both ways append under the lock under which they find the room. Otherwise other records could take it each time.
            let appended = if place == Place::BufferFull {
                env::waiting(Wait::Disk, || {
                    let tail = self.lock_written_tail(&mut self.writer.lock())?;
                    if tail.place(bytes, kind, reserve) == Place::Here { push(tail).map(Some) } else { Ok(None) }
                })
            } else {
                self.with_room(bytes, kind, reserve, |_, tail| push(tail)).map(Some)
            };
            let appended = match appended {
                Err(Error::Full(fault)) if reserve == Reserve::Applied => {
                    self.append_beyond(*prepared, kind, body, fault)
                }
                appended => appended?,
            };
            if let Some(appended) = appended {
                return Ok(appended);
            }
        }
    }

    /// As [`Journal::append`], for a body of two parts. A large body is written without concatenating them, so a large
    /// value is not copied.
    pub fn append_parts(&self, head: &RecordHead, body: [&[u8]; 2], reserve: Reserve) -> Result<Appended, Error> {
        assert!(head.kind.is_content(), "marks and seals are the journal's own");
        let body_bytes = body[0].len() + body[1].len();
        if (BODY_BYTES_MAX as usize) < body_bytes {
            return Err(Error::RecordTooLarge { body_bytes: body_bytes as u64 });
        }
        if record_bytes(body_bytes as u32) <= RECORD_BUFFERED_BYTES_MAX {
            return self.append(head, &body.concat(), reserve);
        }
        if let Some(compressed) = self.compressor.compress(head.kind, body) {
            return self.append_compressed(head, compressed, body_bytes, reserve);
        }
        let prepared = PreparedHead::of_parts(head, body, Codec::None, self.durable());
        self.append_direct(prepared, head.kind, body, reserve)
    }

    /// Appends a record that the device has no room for. It stays in memory until it can be written. If its offset would
    /// be too large, this waits for a while and returns `None`.
    #[cold]
    fn append_beyond(
        &self,
        prepared: PreparedHead,
        kind: RecordKind,
        body: &[u8],
        fault: WriteFault,
    ) -> Option<Appended> {
        self.refused.set(Some(fault));
        let mut tail = self.tail.lock();
        let Some(start) = tail.push_beyond(prepared, kind, body) else {
            drop(tail);
            self.refused.wait();
            return None;
        };
        tail.publish_record(kind);
        Some(Appended { start, end: tail.at() })
    }

    /// Returns when every byte before `end` is in the page cache, and so survives a process crash.
    ///
    /// # Cost
    /// One atomic load if another thread has written it already. Otherwise one write of everything that is buffered.
    /// # Errors
    /// `Full`, only if a write into allocated space can fail for lack of space. The outcome is then unknown.
    pub fn write_through(&self, end: Position) -> Result<(), Error> {
        if end <= self.written() {
            return Ok(());
        }
        self.check_running()?;
        self.write_through_locked(&mut self.writer.lock(), end)
    }

    /// As [`Journal::write_through`], but returns false instead of waiting for another thread's write.
    pub fn try_write_through(&self, end: Position) -> Result<bool, Error> {
        if end <= self.written() {
            return Ok(true);
        }
        self.check_running()?;
        let Some(mut writer) = self.writer.try_lock() else { return Ok(false) };
        self.write_through_locked(&mut writer, end).map(|()| true)
    }

    fn write_through_locked(&self, writer: &mut Writer, end: Position) -> Result<(), Error> {
        if end <= self.written() {
            return Ok(());
        }
        self.write_buffered(writer)?;
        // Only a position of another generation can be beyond everything appended.
        if end <= self.written() { Ok(()) } else { Err(Error::PositionUnknown { at: end }) }
    }

    /// Where the next record goes.
    pub fn tail(&self) -> Position {
        self.tail.at()
    }

    /// Everything before this is in the page cache.
    pub fn written(&self) -> Position {
        Position::from_raw(self.written_at.load(Ordering::Acquire))
    }

    /// Everything before this is on the device.
    pub fn durable(&self) -> Position {
        Position::from_raw(self.durable_at.load(Ordering::Acquire))
    }

    /// End of the last record with content. A mark may follow it, but a mark triggers no sync.
    pub fn content_end(&self) -> Position {
        self.tail.content_end()
    }

    /// End of the last record with effects; initially, the end of the recovered journal. Replication must reach this
    /// position.
    pub fn effects_end(&self) -> Position {
        self.tail.effects_end()
    }

    /// The Raft term that is written into the heads of this node's new batches; 0 without replication.
    #[inline]
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// Sets the term of batches that begin from now on. The caller must ensure that no batch is in progress.
    pub fn set_term(&self, term: u64) {
        self.term.store(term, Ordering::Relaxed);
    }

    /// When appended bytes are synced.
    pub fn sync_mode(&self) -> SyncMode {
        SyncMode::from_u8(self.sync_mode.load(Ordering::Relaxed))
    }

    /// Changes the sync mode. It takes effect in the flusher's next turn.
    pub fn set_sync_mode(&self, mode: SyncMode) {
        self.sync_mode.store(mode as u8, Ordering::Relaxed);
        self.request_sync();
    }

    /// Sets which records are compressed from now on. Initially, none is. Earlier releases cannot read such records.
    pub fn set_compression(&self, compression: Compression) {
        self.compressor.set(compression);
    }

    /// All segments, ascending. The last one is active.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.segment_table.list(u64::from(self.written().offset), self.compressor.saved_bytes.load(Ordering::Relaxed))
    }

    /// Removes a segment. The caller must ensure that nothing points into it and that every checkpoint starts after it.
    /// Reads in progress still complete.
    ///
    /// # Durability
    /// After a crash, the segment may exist again.
    /// # Errors
    /// `SegmentInUse`, for the active segment and those that are not durable yet.
    pub fn remove_segment(&self, id: SegmentId) -> Result<(), Error> {
        if self.durable().segment <= id && id <= self.tail().segment {
            return Err(Error::SegmentInUse { id });
        }
        // If the file cannot be deleted, the segment stays in the list for another attempt.
        self.segment_table.peek(id)?;
        SegmentTable::delete(&*self.disk, id)?;
        self.segment_table.remove(id)
    }

    /// Limits how many segment files stay open for reading. Initially, that is [`crate::SEGMENTS_OPEN_MAX`].
    pub fn limit_open_segments(&self, count_max: usize) {
        self.segment_table.limit(count_max);
    }

    /// Whether a record of `bytes` that frees space still has room, including the reserve: here, and on a follower that commits need.
    pub fn has_reserve(&self, bytes: u32) -> bool {
        self.has_own_reserve(bytes) && self.follower_room().is_none_or(|room| bytes <= room.free_bytes)
    }

    /// As [`Journal::has_reserve`], whatever room the followers have.
    pub fn has_own_reserve(&self, bytes: u32) -> bool {
        if self.lacks_writable_space() {
            return false;
        }
        let tail = self.tail.lock();
        tail.next.is_some() || tail.place(bytes, RecordKind::Batch, Reserve::Use) != Place::NoRoom
    }

    /// The size of the active segment's reserve.
    pub fn reserve_bytes(&self) -> u32 {
        self.tail.lock().reserve_bytes
    }

    /// Whether records totalling `bytes` can be appended now without waiting for the disk.
    pub fn can_buffer(&self, bytes: u32) -> bool {
        self.tail.lock().place(bytes, RecordKind::Batch, Reserve::Applied) == Place::Here
    }

    /// Writes the bytes in flight and those in the buffer.
    pub(crate) fn write_buffered(&self, writer: &mut Writer) -> Result<(), Error> {
        self.write_in_flight(writer)?;
        writer.take(&mut self.tail.lock());
        self.write_in_flight(writer)
    }

    fn write_in_flight(&self, writer: &mut Writer) -> Result<(), Error> {
        let end = writer.end();
        match writer.write() {
            Ok(()) => {
                self.write_stalled.store(false, Ordering::Release);
                assert!(self.written() <= end, "the written frontier only grows");
                self.written_at.store(end.to_raw(), Ordering::Release);
                Ok(())
            }
            Err(error) => Err(self.on_write_error(writer.at.segment, error)),
        }
    }

    fn on_write_error(&self, id: SegmentId, source: std::io::Error) -> Error {
        if let Some(fault) = WriteFault::of(&source) {
            self.refused.set(Some(fault));
            self.write_stalled.store(true, Ordering::Release);
            self.waiters.wake_all();
            return Error::Full(fault);
        }
        self.stop(Error::WriteFailed { file: segment_path(id), source })
    }

    /// Stops the journal permanently and returns the error that later callers get. Nothing is appended or synced after
    /// that. Also used for errors outside the journal: a failed sync of another file, or damage found in the middle of
    /// a batch.
    pub fn stop(&self, reason: Error) -> Error {
        if !self.stopped.swap(true, Ordering::AcqRel) {
            (self.fatal)(&reason);
        }
        self.waiters.wake_all();
        Error::Stopped
    }

    /// Whether the journal has stopped.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub(crate) fn check_running(&self) -> Result<(), Error> {
        if self.is_stopped() { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Appends a mark, so that recovery knows what was synced. Returns false if the last record is already a mark, if a record is
    /// not durable yet, or if there is no room.
    pub(crate) fn append_mark(&self) -> bool {
        let head = internal_head(RecordKind::Mark, self.clock.wall_ms());
        let mut tail = self.tail.lock();
        // Under the lock, so that the frontier is one of this tail's generation.
        let frontier = self.durable();
        // No mark follows a mark, so each must cover all records before it.
        let is_due = !tail.last_is_mark && self.content_end() <= frontier;
        if !is_due || tail.place(HEAD_BYTES, head.kind, Reserve::Use) != Place::Here {
            return false;
        }
        tail.push(PreparedHead::new(&head, &[], frontier), head.kind, &[]);
        true
    }

    /// Appends a record that is too large for the buffer.
    fn append_direct(
        &self,
        prepared: PreparedHead,
        kind: RecordKind,
        body: [&[u8]; 2],
        reserve: Reserve,
    ) -> Result<Appended, Error> {
        loop {
            match self.try_append_direct(prepared, kind, body, reserve) {
                Err(Error::Full(fault)) if reserve == Reserve::Applied => {
                    if let Some(appended) = self.append_beyond(prepared, kind, &body.concat(), fault) {
                        return Ok(appended);
                    }
                }
                appended => return appended,
            }
        }
    }

    fn try_append_direct(
        &self,
        prepared: PreparedHead,
        kind: RecordKind,
        body: [&[u8]; 2],
        reserve: Reserve,
    ) -> Result<Appended, Error> {
        let bytes = record_bytes((body[0].len() + body[1].len()) as u32);
        let write = |writer: &mut Writer, mut tail: TailGuard<'_>| {
            let start = tail.reserve_place(kind, bytes);
            let end = start.after(bytes);
            let placed = prepared.place(tail.segment.salt, start);
            tail.publish_record(kind);
            drop(tail);
            match writer.write_direct(start, &placed, body) {
                Ok(()) => {
                    self.written_at.store(end.to_raw(), Ordering::Release);
                    Ok(Appended { start, end })
                }
                Err(error) => match self.on_write_error(start.segment, error) {
                    // The record has its position and is in flight. A caller that waits for it learns the outcome.
                    Error::Full(_) => Ok(Appended { start, end }),
                    fatal => Err(fatal),
                },
            }
        };
        self.check_running()?;
        {
            let mut writer = self.writer.lock();
            let tail = self.lock_written_tail(&mut writer)?;
            if matches!(tail.place(bytes, kind, reserve), Place::Here | Place::BufferFull) {
                return write(&mut writer, tail);
            }
        }
        self.with_room(bytes, kind, reserve, write)
    }

    /// Writes all records, and returns the locked tail with an empty buffer.
    pub(crate) fn lock_written_tail(&self, writer: &mut Writer) -> Result<TailGuard<'_>, Error> {
        self.write_buffered(writer)?;
        // Appends are blocked only while the few bytes are written that were appended since.
        let mut tail = self.tail.lock();
        writer.take(&mut tail);
        let end = writer.end();
        if let Err(error) = writer.write() {
            drop(tail);
            return Err(self.on_write_error(writer.at.segment, error));
        }
        self.written_at.store(end.to_raw(), Ordering::Release);
        Ok(tail)
    }
}

pub(crate) fn allocated(segment: &Segment) -> Result<u32, Error> {
    let bytes = segment.file.size_bytes().map_err(|error| Error::io("measure", &segment_path(segment.id), error))?;
    Ok(bytes.min(u64::from(u32::MAX)) as u32)
}
