//! The table of a journal's segments, with a cache of open files.
//!
//! # Invariants
//! - At most [`SEGMENTS_OPEN_MAX`] files are kept open. The least recently used one is closed first. A reader's handle
//!   stays valid even if the segment is removed meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;

use crate::error::Error;
use crate::position::SegmentId;
use crate::segment::{Segment, segment_path};

/// Segment files kept open for reading.
pub const SEGMENTS_OPEN_MAX: usize = 256;

/// One segment, as [`crate::Journal::segments`] lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its number.
    pub id: SegmentId,
    /// Bytes of header and records. For the active segment, only those written so far.
    pub bytes: u64,
    /// How much larger it would be without compression. This is too low for a segment that was active at a restart.
    pub saved_bytes: u64,
    /// Whether it is sealed.
    pub sealed: bool,
}

pub(crate) struct SegmentTable {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// `None` for the active segment, whose length the caller knows.
    listed: BTreeMap<SegmentId, Option<SegmentInfo>>,
    open: BTreeMap<SegmentId, (Arc<Segment>, u64)>,
    open_count_max: usize,
    uses: u64,
    /// The number of calls of [`SegmentTable::replace`].
    generation: u64,
}

impl SegmentTable {
    pub(crate) fn new(sealed: &[SegmentInfo], active: &Arc<Segment>) -> SegmentTable {
        let segment_table =
            SegmentTable { inner: Mutex::new(Inner { open_count_max: SEGMENTS_OPEN_MAX, ..Inner::default() }) };
        segment_table.replace(sealed, active);
        segment_table
    }

    /// Lists only these segments from now on.
    pub(crate) fn replace(&self, sealed: &[SegmentInfo], active: &Arc<Segment>) {
        let listed = sealed.iter().map(|info| (info.id, Some(*info))).chain([(active.id, None)]).collect();
        let mut inner = self.inner.lock();
        *inner = Inner { listed, generation: inner.generation + 1, open: BTreeMap::new(), ..*inner };
        inner.keep(active);
    }

    /// Keeps at most `count_max` files open from now on.
    pub(crate) fn limit(&self, count_max: usize) {
        let mut inner = self.inner.lock();
        inner.open_count_max = count_max.min(SEGMENTS_OPEN_MAX);
        inner.close_idle();
    }

    /// Adds the new active segment.
    pub(crate) fn activate(&self, active: &Arc<Segment>) {
        let mut inner = self.inner.lock();
        inner.listed.insert(active.id, None);
        inner.keep(active);
    }

    /// Notes that the active segment is sealed.
    pub(crate) fn seal(&self, info: SegmentInfo) {
        let replaced = self.inner.lock().listed.insert(info.id, Some(info));
        assert!(replaced == Some(None), "only the active segment is sealed");
    }

    /// Removes `id` from the list. Open handles stay valid.
    pub(crate) fn remove(&self, id: SegmentId) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        inner.listed.remove(&id).ok_or(Error::SegmentUnknown { id })?;
        inner.open.remove(&id);
        Ok(())
    }

    /// All segments, ascending. The sizes are those of the active one.
    pub(crate) fn list(&self, bytes: u64, saved_bytes: u64) -> Vec<SegmentInfo> {
        let active = |id| SegmentInfo { id, bytes, saved_bytes, sealed: false };
        self.inner.lock().listed.iter().map(|(id, sealed)| sealed.unwrap_or(active(*id))).collect()
    }

    /// The segment, if its file is open.
    pub(crate) fn peek(&self, id: SegmentId) -> Result<Option<Arc<Segment>>, Error> {
        let mut inner = self.inner.lock();
        inner.uses += 1;
        let uses = inner.uses;
        if let Some((segment, used)) = inner.open.get_mut(&id) {
            *used = uses;
            return Ok(Some(Arc::clone(segment)));
        }
        if inner.listed.contains_key(&id) { Ok(None) } else { Err(Error::SegmentUnknown { id }) }
    }

    /// The segment, whose file is opened if needed.
    pub(crate) fn open(&self, disk: &dyn Disk, id: SegmentId) -> Result<Arc<Segment>, Error> {
        if let Some(segment) = self.peek(id)? {
            return Ok(segment);
        }
        let generation = self.inner.lock().generation;
        let segment = Arc::new(Segment::open(disk, id)?);
        let mut inner = self.inner.lock();
        // If the segment was removed or replaced meanwhile, the reader may still use it, but it is not cached.
        if inner.generation == generation && inner.listed.contains_key(&id) {
            inner.keep(&segment);
        }
        Ok(segment)
    }

    /// Removes the file of a segment, if it exists.
    pub(crate) fn delete(disk: &dyn Disk, id: SegmentId) -> Result<(), Error> {
        let path = segment_path(id);
        match disk.remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", &path, error)),
            _ => Ok(()),
        }
    }
}

impl Inner {
    fn keep(&mut self, segment: &Arc<Segment>) {
        self.uses += 1;
        self.open.insert(segment.id, (Arc::clone(segment), self.uses));
        self.close_idle();
    }

    fn close_idle(&mut self) {
        while self.open_count_max < self.open.len() {
            let idle = self.open.iter().min_by_key(|(_, (_, used))| *used).map(|(id, _)| *id);
            idle.map(|id| self.open.remove(&id));
        }
    }
}
