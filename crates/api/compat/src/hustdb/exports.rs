//! Snapshots of listings. EXPORT makes them, and asynchronous listings read pages from them.
//!
//! A snapshot is made during the request, one at a time, and kept in a file without a name unless it is small. The last
//! `KEPT_COUNT` are kept. hustdb writes files in the background and
//! reports their completion; here a task is complete when its token is returned.
//!
//! Deliberately not here: surviving a restart.

use engine::acl::ReadableKeys;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use tempfile::SpooledTempFile;

/// Number of snapshots, and of completed tasks, that are remembered.
const KEPT_COUNT: usize = 3;
/// A larger snapshot is kept on disk.
const RESIDENT_BYTES_MAX: usize = 1 << 20;
/// A page ends after this many bytes. That is enough for a page of a live listing, in base64.
const PAGE_BYTES_MAX: usize = engine::bounds::PAGE_BYTES_MAX / 2 * 3;
/// The offset of one in this many items stays in memory.
const INDEX_STEP: usize = 256;
/// A merge has a buffer of this size for each run, which has thousands of items.
const RUN_BUFFER_BYTES: usize = 2 << 10;

/// What a snapshot contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// A table, or a file.
    pub source: ExportSource,
    /// The first bucket.
    pub start: i64,
    /// The end of the buckets; not included.
    pub end: i64,
    /// Leaves out values.
    pub noval: bool,
}

/// Where the items come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportSource {
    /// A table.
    Table(Vec<u8>),
    /// The readable keys of a file. Users share its snapshot only if they may read the same keys.
    File(i64, ReadableKeys),
}

/// Items, each as JSON.
pub type Items = Vec<Box<[u8]>>;

/// Sorts members of a sorted set as that does.
pub fn sort_by_score(items: &mut Items) {
    items.sort_by_cached_key(|item| order_of(item));
}

/// The score of `{"key":"base64","val":"score",…}` as a number with the same order, and its name.
fn order_of(item: &[u8]) -> (i64, Vec<u8>) {
    let text_at = |index| item.split(|byte| *byte == b'"').nth(index).unwrap_or_default();
    // Adding zero turns -0 into 0.
    let score = base::number::parse_f64(text_at(7)).unwrap_or_default() + 0.0;
    let bits = score.to_bits().cast_signed();
    (if bits < 0 { bits ^ i64::MAX } else { bits }, base::base64::decode(text_at(3)).unwrap_or_default())
}

/// Reads the bytes of one [`ItemFile::append`].
struct Run<'f> {
    file: &'f Mutex<SpooledTempFile>,
    unread: Range<u64>,
}

impl Read for Run<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(self.unread.start))?;
        let bytes = (&mut *file).take(self.unread.end - self.unread.start).read(buffer)?;
        self.unread.start += bytes as u64;
        Ok(bytes)
    }
}

/// The items of a snapshot, one on each line. Its methods may wait for the disk.
pub struct ItemFile {
    file: Mutex<SpooledTempFile>,
    offsets: Vec<u64>,
    /// The bytes that each call of [`ItemFile::append`] has added.
    runs: Vec<Range<u64>>,
    bytes: u64,
    /// The number of items.
    pub count: usize,
}

impl ItemFile {
    /// An empty snapshot, whose file will be in `dir`.
    pub fn new(dir: &Path) -> ItemFile {
        let file = Mutex::new(SpooledTempFile::new_in(RESIDENT_BYTES_MAX, dir));
        ItemFile { file, offsets: Vec::new(), runs: Vec::new(), bytes: 0, count: 0 }
    }

    /// Whether it would be larger with `items` than the space that it leaves on its disk.
    pub fn crowds(&self, items: &Items, free_bytes: u64) -> bool {
        let added_bytes: u64 = items.iter().map(|item| item.len() as u64 + 1).sum();
        free_bytes.saturating_sub(added_bytes).max(RESIDENT_BYTES_MAX as u64) < self.bytes + added_bytes
    }

    /// Adds items, before any are read.
    pub fn append(&mut self, items: &Items) -> io::Result<()> {
        let start = self.bytes;
        self.write(items.iter().map(Ok))?;
        self.runs.push(start..self.bytes);
        Ok(())
    }

    /// A copy in `dir` that is in the order of scores. The items of each [`ItemFile::append`] must be in that order.
    pub fn merge_runs(self, dir: &Path) -> io::Result<ItemFile> {
        let open = |unread: &Range<u64>| {
            BufReader::with_capacity(RUN_BUFFER_BYTES, Run { file: &self.file, unread: unread.clone() }).split(b'\n')
        };
        let mut runs: Vec<_> = self.runs.iter().map(open).collect();
        let run_count = runs.len();
        let mut heads = BinaryHeap::new();
        let mut advance = |heads: &mut BinaryHeap<_>, index: usize| {
            let item = runs[index].next().transpose()?;
            heads.extend(item.map(|item| Reverse((order_of(&item), index, item))));
            io::Result::Ok(())
        };
        (0..run_count).try_for_each(|index| advance(&mut heads, index))?;
        let mut merged = ItemFile::new(dir);
        merged.write(std::iter::from_fn(|| {
            let Reverse((_, index, item)) = heads.pop()?;
            Some(advance(&mut heads, index).map(|()| item))
        }))?;
        Ok(merged)
    }

    fn write(&mut self, items: impl Iterator<Item = io::Result<impl AsRef<[u8]>>>) -> io::Result<()> {
        let mut out = BufWriter::new(self.file.get_mut());
        for item in items {
            let item = item?;
            let item = item.as_ref();
            if self.count.is_multiple_of(INDEX_STEP) {
                self.offsets.push(self.bytes);
            }
            out.write_all(item)?;
            out.write_all(b"\n")?;
            (self.count, self.bytes) = (self.count + 1, self.bytes + item.len() as u64 + 1);
        }
        out.flush()
    }

    /// Up to `count` items from the index `first` on.
    pub fn page(&self, first: usize, count: usize) -> io::Result<Items> {
        let Some(offset) = self.offsets.get(first / INDEX_STEP) else { return Ok(Items::new()) };
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(*offset))?;
        let mut lines = BufReader::new(&mut *file);
        for _ in 0..first % INDEX_STEP {
            lines.skip_until(b'\n')?;
        }
        let (mut items, mut bytes) = (Items::new(), 0);
        for line in lines.split(b'\n').take(count) {
            let line = line?;
            bytes += line.len();
            items.push(line.into());
            if PAGE_BYTES_MAX <= bytes {
                break;
            }
        }
        Ok(items)
    }
}

struct Snapshot {
    token: u64,
    subject: Subject,
    items: Arc<ItemFile>,
}

#[derive(Default)]
struct ExportState {
    token_last: u64,
    is_running: bool,
    done: VecDeque<Snapshot>,
}

/// The most recent export snapshots, and whether an export is running.
#[derive(Default)]
pub struct Exports(Mutex<ExportState>);

/// An export that is running. There is at most one.
pub struct Running<'e>(&'e Exports);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.0.lock().is_running = false;
    }
}

impl Running<'_> {
    /// Stores the items and returns the task's token.
    pub fn done(self, subject: Subject, items: ItemFile) -> u64 {
        let mut state = self.0.0.lock();
        state.token_last += 1;
        let token = state.token_last;
        state.done.retain(|snapshot| snapshot.subject != subject);
        state.done.push_back(Snapshot { token, subject, items: Arc::new(items) });
        if KEPT_COUNT < state.done.len() {
            state.done.pop_front();
        }
        token
    }
}

impl Exports {
    /// Begins an export. Returns `None` if another one is running.
    pub fn begin(&self) -> Option<Running<'_>> {
        let mut state = self.0.lock();
        let was_running = std::mem::replace(&mut state.is_running, true);
        // A `Running` is made only here: dropping it would end the other export.
        (!was_running).then(|| Running(self))
    }

    /// The snapshot with this content.
    pub fn find(&self, subject: &Subject) -> Option<Arc<ItemFile>> {
        let state = self.0.lock();
        state.done.iter().find(|snapshot| snapshot.subject == *subject).map(|snapshot| Arc::clone(&snapshot.items))
    }

    /// Whether the task with this token is known to be complete.
    pub fn is_done(&self, token: u64) -> bool {
        self.0.lock().done.iter().any(|snapshot| snapshot.token == token)
    }

    /// The number of running tasks, and of completed ones that are remembered.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.0.lock();
        (usize::from(state.is_running), state.done.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_takes_at_most_half_of_the_free_space() {
        let (file, items) = (ItemFile::new(Path::new(".")), |bytes| vec![vec![b'x'; bytes].into()]);
        assert!(!file.crowds(&items(1000), 0));
        assert!(file.crowds(&items(2 << 20), 3 << 20) && !file.crowds(&items(2 << 20), 5 << 20));
    }

    #[test]
    fn one_runs_at_a_time_and_the_last_few_are_kept() {
        let exports = Exports::default();
        let subject =
            |file| Subject { source: ExportSource::File(file, ReadableKeys::All), start: 0, end: 1024, noval: true };
        let first = exports.begin().expect("none is running");
        assert!(exports.begin().is_none());
        drop(first);
        for file in 0..4 {
            let running = exports.begin().expect("none is running");
            let mut items = ItemFile::new(Path::new("."));
            items.append(&vec![b"{}"[..].into()]).unwrap();
            assert_eq!(running.done(subject(file), items), file as u64 + 1);
        }
        assert_eq!(exports.counts(), (0, KEPT_COUNT));
        assert!(exports.find(&subject(0)).is_none() && exports.find(&subject(3)).is_some());
        assert!(!exports.is_done(1) && exports.is_done(4));
        exports.begin().expect("none is running").done(subject(3), ItemFile::new(Path::new(".")));
        assert_eq!(exports.find(&subject(3)).map(|items| items.count), Some(0));
    }
}
