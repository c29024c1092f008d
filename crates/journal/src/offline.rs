//! Reading records of a journal that is not open: while it is replayed, and for tools that inspect a data directory.
//!
//! It sees only bytes that are in files already, so it may miss the latest records of an open journal.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use env::{Disk, ReadMode};

use crate::beyond::open_or_blank;
use crate::error::Error;
use crate::position::{Position, SegmentId};
use crate::read::{READ_FIRST_BYTES, ReadNow, read_file};
use crate::record::{Record, RecordKind};
use crate::segment::{self, Segment};
use crate::window::Window;

/// Segments kept open between reads.
const SEGMENTS_OPEN_MAX: usize = 64;

/// Reads records directly from the segment files, without opening the journal.
pub struct Offline {
    disk: Arc<dyn Disk>,
    open: std::cell::RefCell<BTreeMap<SegmentId, Segment>>,
}

impl Offline {
    /// Reads from the journal below `disk`.
    pub fn new(disk: Arc<dyn Disk>) -> Offline {
        Offline { disk, open: std::cell::RefCell::default() }
    }

    /// Reads the record at `at` into `buf`; see [`crate::Journal::read`].
    ///
    /// # Errors
    /// As [`crate::Journal::read`].
    pub fn read(&self, at: Position, buf: &mut Vec<u8>) -> Result<ReadNow, Error> {
        let mut open = self.open.borrow_mut();
        if !open.contains_key(&at.segment) {
            if open.len() == SEGMENTS_OPEN_MAX {
                open.pop_first();
            }
            open.insert(at.segment, Segment::open(&*self.disk, at.segment)?);
        }
        let segment = open.get(&at.segment).ok_or(Error::SegmentUnknown { id: at.segment })?;
        read_file(segment, at, READ_FIRST_BYTES, ReadMode::Wait, buf)
    }

    /// Calls `each` with the records from `start` on, or with all, until the journal ends or a record is damaged.
    ///
    /// # Errors
    /// A file cannot be read, or the header of a segment is damaged.
    pub fn records(&self, start: Option<Position>, mut each: impl FnMut(&Record<'_>)) -> Result<(), Error> {
        self.scan(start.unwrap_or(Position::ZERO), &mut |_, record| {
            each(record);
            ControlFlow::Continue(())
        })
    }

    /// As [`Offline::records`], with the position of each record, and only until `each` breaks.
    ///
    /// # Errors
    /// As [`Offline::records`].
    pub fn scan(
        &self,
        start: Position,
        each: &mut dyn FnMut(Position, &Record<'_>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        for id in segment::list(&*self.disk)?.into_iter().filter(|id| start.segment <= *id) {
            let Some(segment) = open_or_blank(&*self.disk, id)? else { return Ok(()) };
            let mut window = Window::new(&segment, u64::MAX)?;
            let mut at = segment.first().max(start);
            let mut is_sealed = false;
            while !is_sealed {
                let Ok(record) = window.record(at.offset)? else { return Ok(()) };
                if each(at, &record).is_break() {
                    return Ok(());
                }
                is_sealed = record.head.kind == RecordKind::Seal;
                at = at.after(record.stored_bytes);
            }
        }
        Ok(())
    }
}
