//! The shared log: makes the appends of several journals survive a power loss with one sync (ADR 0057).
//!
//! ```text
//! journal   … records ……………│………………………………│………………│
//!                          ▲ durable    ▲ logged ▲ tail
//!                          └── copied to the shared log, and synced there
//! ```
//! The log is one file, which has a hard link in the directory of each journal. So each journal replays it alone when it is
//! opened, and a directory stays complete when it is moved or copied.
//!
//! | file | contents |
//! |---|---|
//! | `ring` | the blocks of the log, and the reuse of its space |
//! | `replay` | the marker that ties a journal to the log, and recovery |
//!
//! # Invariants
//! - The log never advances `durable`. Records state that frontier, so a torn segment would then look damaged.
//! - Logged bytes are also in the page cache, so only a power loss needs the log.
//! - A half of the log is overwritten only after every journal has synced what it has there.
//! - A journal that cannot use the log at once is left out, and syncs itself. So it delays no other.

mod replay;
mod ring;

pub use replay::{LOG_PATH, MARKER_PATH, discard, is_needed, replay};

use crate::error::Error;
use crate::journal::Journal;
use crate::position::Position;
use crate::segment::JOURNAL_DIR;
use env::{Disk, ReadMode, WriteFault};
use parking_lot::Mutex;
use replay::{Marker, put_part, remove_if_exists};
use ring::Ring;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The size of the log in production.
pub const LOG_BYTES: u32 = 8 << 20;
/// Writing more than this twice would cost more than a sync of its own.
const PART_BYTES_MAX: u32 = 256 << 10;
/// How long a commit waits for another thread that writes to one of its journals.
const LOCK_TIME_MAX: Duration = Duration::from_micros(200);

/// The shared log of one process.
pub struct SharedLog {
    /// The directory that contains those of all journals.
    disk: Arc<dyn Disk>,
    log_bytes: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` without members, and after one could not be detached.
    ring: Option<Ring>,
    members: BTreeMap<u64, Member>,
    last_token: u64,
    /// The parts that their journals may not have synced, oldest first: the block, the token, and the end in the journal.
    parts: VecDeque<(u64, u64, Position)>,
}

struct Member {
    journal: Arc<Journal>,
    /// Its link to the log, relative to [`SharedLog::disk`].
    link: String,
}

impl SharedLog {
    /// A log without members. Its file is created for the first one.
    pub fn new(disk: Arc<dyn Disk>, log_bytes: u32) -> SharedLog {
        SharedLog { disk, log_bytes, state: Mutex::default() }
    }

    /// Lets a journal use the log until [`SharedLog::detach`]. Its files must not be replaced meanwhile.
    ///
    /// # Errors
    /// The disk refuses, or has no hard links. The journal then syncs itself, as before.
    pub fn attach(&self, journal: &Arc<Journal>) -> io::Result<()> {
        let marker = self.link(journal)?;
        let disk = &*journal.disk;
        let marked = disk.sync_dir(JOURNAL_DIR).and_then(|()| env::write_whole(disk, MARKER_PATH, &marker.encode()));
        match marked {
            Ok(()) => journal.shared_token.store(marker.token, Ordering::Release),
            Err(_) => self.remove_member(marker.token),
        }
        marked
    }

    fn link(&self, journal: &Arc<Journal>) -> io::Result<Marker> {
        let dir = journal.disk.root().strip_prefix(self.disk.root()).map_err(io::Error::other)?;
        let link = format!("{}/{LOG_PATH}", dir.display());
        if is_needed(&*journal.disk)? {
            return Err(io::Error::other("the marker of an earlier attempt could not be removed"));
        }
        remove_if_exists(&*self.disk, &link)?;
        let state = &mut *self.state.lock();
        let salt = match (state.members.values().next(), &state.ring) {
            (Some(other), Some(ring)) => self.disk.link(&other.link, &link).map(|()| ring.salt)?,
            (Some(_), None) => return Err(io::Error::other("the shared log is no longer written")),
            (None, _) => {
                let created = Ring::create(&*self.disk, &link, self.log_bytes, journal.new_segments.salt);
                state.ring.insert(created.inspect_err(|_| drop(self.disk.remove(&link)))?).salt
            }
        };
        state.last_token += 1;
        state.members.insert(state.last_token, Member { journal: Arc::clone(journal), link });
        Ok(Marker { token: state.last_token, salt, log_bytes: self.log_bytes })
    }

    /// Syncs a journal, and removes the log from its directory. If the sync fails, the log stays.
    pub fn detach(&self, journal: &Journal) {
        let token = journal.shared_token.swap(0, Ordering::AcqRel);
        // A commit in progress may have read the token.
        drop(self.state.lock());
        if journal.durable() < journal.acknowledged() {
            drop(journal.sync());
        }
        self.remove_member(token);
    }

    /// Whether it is no longer written. It is created again once all journals are detached.
    pub fn is_abandoned(&self) -> bool {
        self.state.try_lock().is_some_and(|state| state.ring.is_none() && !state.members.is_empty())
    }

    fn remove_member(&self, token: u64) {
        let mut state = self.state.lock();
        let Some(Member { journal, .. }) = state.members.remove(&token) else { return };
        let disk = &*journal.disk;
        let is_free = journal.acknowledged() == journal.durable() && remove_if_exists(disk, MARKER_PATH).is_ok();
        // A journal with a marker reads the log when it is opened again, so the log must stay as it is.
        if !is_free || state.members.is_empty() {
            state.ring = None;
        }
        drop(state);
        if is_free && disk.sync_dir(JOURNAL_DIR).is_ok() {
            drop(disk.remove(LOG_PATH)); // The next `attach` removes it, too.
        }
    }

    /// Logs what these journals have appended. The caller must sync those whose [`Journal::acknowledged`] is still too early.
    ///
    /// # Cost
    /// One write and one sync. If either fails for good, the journals are stopped.
    pub fn commit<'j>(&self, journals: impl IntoIterator<Item = &'j Journal>) {
        let State { ring: Some(ring), members, parts, .. } = &mut *self.state.lock() else { return };
        let (mut body, mut ends) = (Vec::new(), Vec::new());
        for journal in journals {
            let token = journal.shared_token.load(Ordering::Acquire);
            if let Some((start, bytes)) = members.contains_key(&token).then(|| journal.unlogged()).flatten()
                && body.len() + bytes.len() <= self.log_bytes as usize / 4
            {
                put_part(&mut body, token, start, &bytes);
                ends.push((journal, token, start.after(bytes.len() as u32)));
            }
        }
        if ends.is_empty() {
            return;
        }
        let is_synced = |token, end| members.get(&token).is_none_or(|member| end <= member.journal.durable());
        while parts.pop_front_if(|(_, token, end)| is_synced(*token, *end)).is_some() {}
        let half = ring.half;
        match ring.append(&body, parts.front().map(|(block, ..)| *block)) {
            Ok(Some(block)) => {
                for (journal, token, end) in ends {
                    parts.push_back((block, token, end));
                    journal.logged_at.store(end.to_raw(), Ordering::Release);
                }
            }
            Ok(None) => {}
            Err(Error::WriteFailed { source, .. }) if WriteFault::of(&source).is_some() => {}
            Err(error) => {
                for member in members.values() {
                    let source = io::Error::other(error.to_string());
                    member.journal.stop(Error::SyncFailed { file: member.link.clone(), source });
                }
            }
        }
        if ring.half != half {
            for member in members.values() {
                member.journal.request_sync();
            }
        }
    }
}

impl Journal {
    /// Whether it is attached to a [`SharedLog`].
    pub fn is_shared(&self) -> bool {
        self.shared_token.load(Ordering::Acquire) != 0
    }

    /// Everything before this survives a power loss: it is [durable](Journal::durable), or in the shared log.
    pub fn acknowledged(&self) -> Position {
        self.durable().max(Position::from_raw(self.logged_at.load(Ordering::Acquire)))
    }

    /// Whether it is attached, and its link to the log was deleted.
    pub fn has_lost_shared_log(&self) -> bool {
        self.is_shared() && self.disk.open(LOG_PATH).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Writes the buffer, and returns the bytes after [`Journal::acknowledged`] with their position. `None` if they are not for
    /// the shared log.
    fn unlogged(&self) -> Option<(Position, Vec<u8>)> {
        self.check_running().ok()?;
        let (mut writer, tail) = (self.writer.try_lock_for(LOCK_TIME_MAX)?, self.tail.try_lock_for(LOCK_TIME_MAX)?);
        // A trailing mark is left out, because it triggers no sync that would release its block.
        let (start, end) = (self.acknowledged(), self.content_end());
        let is_short = start < end && start.segment == tail.segment.id && end.offset - start.offset <= PART_BYTES_MAX;
        // On a full disk, the replay might find no room for them.
        if !is_short || self.refusal().is_some() {
            return None;
        }
        let (segment, buffered) = (Arc::clone(&tail.segment), tail.copy(&(start..end)));
        drop(tail);
        self.write_buffered(&mut writer).ok()?;
        drop(writer);
        let bytes = buffered.or_else(|| {
            let mut bytes = vec![0; (end.offset - start.offset) as usize];
            (segment.file.read_at(start.offset.into(), &mut bytes, ReadMode::Wait).ok()? == bytes.len())
                .then_some(bytes)
        })?;
        self.ensure_exists(&segment).ok().map(|()| (start, bytes))
    }
}
