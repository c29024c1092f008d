//! The scrubber: reads every blob file once in 30 days, so that damage is found while a backup still has the bytes.
//!
//! ```text
//! 30 days = 256 turns, one for each directory:   blobs/00   blobs/01   …   blobs/ff   blobs/00   …
//! ```
//! The current time determines which directory is due, so no state must survive a restart. If the server is down when a
//! directory is due, it reads that directory 30 days later. SCRUB reads all directories at once, at the same rate.
//!
//! A damaged file moves to `blobs/bad`. A member of a cluster fetches it again. On a single node, every read of its blob
//! then fails, and the operator decides what to do with the file.
//!
//! Deliberately not here: the journal (`journal_scrub.rs`), files in quarantine (`scrub_quarantine.rs`), and `larder check`, which reads everything at once.

use crate::node::Node;
use crate::state::scrub::State;
use base::BlobFileId;
use blobs::{BLOCK_BYTES, ReadError};
use env::{Clock, ReadMode};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time for a round over all files. `DIR_MS` is the time for one directory.
const ROUND_TIME: Duration = Duration::from_hours(30 * 24);
pub(crate) const DIR_COUNT: u64 = 256;
const DIR_MS: u64 = ROUND_TIME.as_millis() as u64 / DIR_COUNT;
/// Most bytes read per second. `TURN_BYTES_MAX` is the limit for one call of [`Node::scrub_turn`].
pub(crate) const BYTES_PER_SECOND_MAX: u64 = 20_000_000;
const TURN_TIME: Duration = Duration::from_millis(100);
pub(crate) const TURN_BYTES_MAX: u64 = BYTES_PER_SECOND_MAX * TURN_TIME.as_millis() as u64 / 1_000;

impl Node {
    /// Verifies the blocks that are due, within the rate limit.
    pub fn scrub_turn(&self) {
        let mut state = self.blobs.scrub.state.lock();
        let now_ns = self.clock.monotonic_ns();
        if u128::from(now_ns.saturating_sub(state.turned_ns)) < TURN_TIME.as_nanos() {
            return;
        }
        state.turned_ns = now_ns;
        let mut left = TURN_BYTES_MAX / BLOCK_BYTES as u64;
        while 0 < left && !self.is_stopping() {
            match self.scrub_block(&mut state) {
                Ok(true) => left -= 1,
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot scrub blob files");
                    return;
                }
            }
        }
    }

    /// Reads the next block. Returns false if nothing is due.
    fn scrub_block(&self, state: &mut State) -> io::Result<bool> {
        if state.quarantine.step(&self.blobs.store, state.turned_ns, &mut state.block)? {
            return Ok(true);
        }
        let Some((file, index)) = &mut state.open else { return self.scrub_next(state) };
        let (id, read) = (file.id(), file.read_block(*index, &mut state.block, ReadMode::Wait));
        *index += 1;
        if *index == file.block_count() || read.is_err() {
            state.open = None;
        }
        self.blobs.scrub.read_bytes.fetch_add(state.block.len() as u64, Ordering::Relaxed);
        read.or_else(|error| self.quarantine_if_damaged(id, error)).map(|()| true)
    }

    /// Opens the next file, or lists the next directory.
    fn scrub_next(&self, state: &mut State) -> io::Result<bool> {
        if let Some(id) = state.ids.pop() {
            match self.blobs.store.open_here(id) {
                Ok(file) => state.open = Some((file, 0)).filter(|(file, _)| file.block_count() > 0),
                Err(error) => self.quarantine_if_damaged(id, error)?,
            }
            return Ok(true);
        }
        if self.list_requested(state)? {
            return Ok(true);
        }
        let due = self.due_scrub_turn();
        if state.due_next == 0 {
            state.due_next = due;
        }
        if due < state.due_next {
            return Ok(false);
        }
        state.ids = self.blobs.store.settled_ids((state.due_next % DIR_COUNT) as u8)?;
        state.due_next += 1;
        Ok(true)
    }

    /// Lists the next directory with files for a requested round. Returns false if there is none.
    fn list_requested(&self, state: &mut State) -> io::Result<bool> {
        let rounds = &self.blobs.scrub.rounds;
        if state.round.is_none()
            && let Some(round) = rounds.next()
        {
            state.round = Some((round, 0..=u8::MAX));
            state.quarantine.request();
        }
        let Some((round, dirs)) = &mut state.round else { return Ok(false) };
        for dir in dirs {
            state.ids = self.blobs.store.settled_ids(dir)?;
            if !state.ids.is_empty() {
                return Ok(true);
            }
        }
        rounds.end(*round);
        state.round = None;
        Ok(false)
    }

    /// The turn that is due now, counted from 1970.
    pub(crate) fn due_scrub_turn(&self) -> u64 {
        self.clock.wall_ms().0.max(0) as u64 / DIR_MS
    }

    /// Quarantines a damaged file, unless its blob was deleted meanwhile.
    fn quarantine_if_damaged(&self, id: BlobFileId, error: ReadError) -> io::Result<()> {
        match error {
            ReadError::Absent(_) | ReadError::WouldWait => Ok(()),
            ReadError::Io(error) if !(env::is_unreadable(&error) && self.has_other_members()) => Err(error),
            ReadError::Io(_) | ReadError::Damaged { .. } => {
                let Some(path) = self.blobs.store.quarantine(id)? else { return Ok(()) };
                if self.blobs.store.is_member() {
                    tracing::error!(%error, path, "a blob file is damaged; fetching it from another member");
                } else {
                    tracing::error!(%error, path, "a blob file is damaged and was quarantined in blobs/bad; `larder check` names the blob");
                }
                Ok(())
            }
        }
    }
}
