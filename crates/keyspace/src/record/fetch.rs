//! Reading spilled values: those that are only in the journal.
//!
//! An index entry stores its value's location: the position of the record that holds the value. That record is a batch,
//! with the value inside an effect, or a record of images. Deliberately not here: putting the value back into its entry
//! (`Partition::make_resident`).

use crate::index::entry::Entry;
use crate::record::batch::{self, Image};
use base::{PartitionId, Reader, SharedBytes, Version, Wait};
use env::ReadMode;
use journal::{Journal, Offline, Position, ReadNow, RecordHead, RecordKind};
use values::effect::Effect;
use values::error::{ReadError, stop_unless_read};
use values::pages::{PageId, Reach, read_page};
use values::value::Value;

/// Which value to fetch, and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spilled {
    /// Partition of the key.
    pub partition: PartitionId,
    /// Physical database of the key.
    pub db: u8,
    /// The key.
    pub key: Vec<u8>,
    /// The version of the key that has this value. If the key changed since, the value is no longer needed.
    pub version: Version,
    /// The record that holds it.
    pub position: Position,
    /// About the bytes of that record, if it holds nothing else.
    pub record_bytes: usize,
    /// If only a page of the value is wanted, which one. Its record is then read whole, whatever the version.
    pub page: Option<PageId>,
}

impl Spilled {
    /// A key that may be cold. It has no record in the journal; see [`Partition::load_for_retry`](crate::Partition::load_for_retry).
    pub fn key(partition: PartitionId, db: u8, key: &[u8]) -> Spilled {
        let (version, position) = (Version(0), Position::ZERO);
        Spilled { partition, db, key: key.to_vec(), version, position, record_bytes: 0, page: None }
    }

    /// Whether it comes from [`Spilled::key`].
    pub fn is_key(&self) -> bool {
        self.position == Position::ZERO
    }

    /// The whole value of an entry.
    pub fn of(partition: PartitionId, db: u8, entry: &Entry) -> Spilled {
        let (position, record_bytes) = record_of(entry);
        Spilled {
            partition,
            db,
            key: entry.key().to_vec(),
            version: entry.version(),
            position,
            record_bytes,
            page: None,
        }
    }
}

/// The location of an entry, and about the bytes of that record.
pub(crate) fn record_of(entry: &Entry) -> (Position, usize) {
    /// The record's head, an expiry, and a revision or a media type.
    const FRAME_BYTES: usize = 160;
    (Position::unpack(entry.location().0), FRAME_BYTES + entry.text_bytes())
}

/// Finds the wanted value in the body of its location record.
fn value_in<'a>(head: &RecordHead, body: &'a [u8], wanted: &Spilled) -> Result<Option<&'a [u8]>, base::Truncated> {
    if head.kind == RecordKind::Image {
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            let image = Image::decode(&mut reader)?;
            if image.db == wanted.db && image.key == wanted.key && head.partition == wanted.partition {
                return Ok(Some(image.image));
            }
        }
        return Ok(None);
    }
    let batches = batch::batches(head, body)?;
    let Some(batch) = batches.iter().find(|batch| batch.partition == wanted.partition) else { return Ok(None) };
    let mut reader = Reader::new(batch.effects);
    let mut last = None;
    while !reader.is_empty() {
        let (db, effect) = Effect::decode(&mut reader)?;
        match effect {
            Effect::PutString { key, value, .. } if db == wanted.db && key == wanted.key => last = Some(value),
            Effect::PutImage { key, image, .. } if db == wanted.db && key == wanted.key => last = Some(image),
            _ => {}
        }
    }
    Ok(last)
}

/// Reads a value that is only in the journal.
pub type Fetch<'f> = dyn FnMut(&Spilled) -> Result<SharedBytes, ReadError> + 'f;

/// Reads a spilled value. `Ok(None)` only with `ReadMode::NoWait`, when it is not in the page cache.
///
/// # Cost
/// One `pread` of its record, two if it is long or has other values. The value is copied if it is a small part of the record.
///
/// # Errors
/// The record is damaged, or does not hold the value. `Journal(SegmentUnknown)`: merge has removed the segment
/// meanwhile, and the key has another location or none.
pub fn read(journal: &Journal, wanted: &Spilled, mode: ReadMode) -> Result<Option<SharedBytes>, ReadError> {
    let read = || read_with(wanted, |position, bytes, buffer| journal.read_expecting(position, bytes, mode, buffer));
    if mode == ReadMode::Wait { env::waiting(Wait::Disk, read) } else { read() }
}

/// Reads a spilled value while the journal is still being opened.
///
/// # Errors
/// As [`read`].
pub fn read_offline(journal: &Offline, wanted: &Spilled) -> Result<SharedBytes, ReadError> {
    let value = read_with(wanted, |position, _, buffer| journal.read(position, buffer))?;
    value.ok_or(ReadError::NotThere { position: wanted.position })
}

fn read_with(
    wanted: &Spilled,
    mut read: impl FnMut(Position, usize, &mut Vec<u8>) -> Result<ReadNow, journal::Error>,
) -> Result<Option<SharedBytes>, ReadError> {
    if wanted.page.is_some() {
        return read_page(wanted.position, wanted.record_bytes, &mut read);
    }
    let mut buffer = Vec::new();
    let (head, body) = match read(wanted.position, wanted.record_bytes, &mut buffer).map_err(ReadError::Journal)? {
        ReadNow::Record(head, body) => (head, body),
        ReadNow::WouldBlock => return Ok(None),
    };
    let Ok(Some(value)) = value_in(&head, &buffer[body], wanted) else {
        return Err(ReadError::NotThere { position: wanted.position });
    };
    let (start, bytes) = (value.as_ptr().addr() - buffer.as_ptr().addr(), value.len());
    Ok(Some(SharedBytes::part_of(buffer, start..start + bytes)))
}

/// Reads a spilled value that an atomic batch in progress needs, and stops the process if that fails. It outwaits a short
/// lack of file descriptors.
///
/// # Panics
/// When the value cannot be read and the journal's fatal hook returns. The batch must not be left half done.
pub fn read_or_stop(journal: &Journal, wanted: &Spilled) -> SharedBytes {
    stop_unless_read(journal, || read(journal, wanted, ReadMode::Wait))
}

/// Makes the pages of `value` for `reach` resident if they are in the page cache, and returns the others. `key` describes its key.
pub fn load_pages_now(value: &Value, reach: Reach<'_>, journal: &Journal, key: impl Fn() -> Spilled) -> Vec<Spilled> {
    let (generation, mut missing) = (journal.generation(), Vec::new());
    value.load(reach, &mut |pages, at| {
        if pages.load_now(at) {
            return true;
        }
        let map = value.maps().iter().position(|map| std::ptr::eq(*map, pages)).expect("a collection lists its maps");
        let ((position, record_bytes), page) = (pages.record_of(at), Some(PageId { map, at, generation }));
        missing.push(Spilled { position, record_bytes, page, ..key() });
        false
    });
    missing
}
