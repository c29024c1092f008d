//! The journal: segments of checksummed records; append, sync, read, recover, repair.
//!
//! It is both the write-ahead log and the on-disk store of values. Record bodies are opaque to it: this crate knows
//! nothing about keys, commands, the content of partitions, or the async runtime.
//!
//! | file | what it holds |
//! |---|---|
//! | `position` | the position of a record |
//! | `record` | the record format, its checksums, and the kinds of damage |
//! | `compression` | compressed bodies |
//! | `segment` | one file, its header and creation |
//! | `tail` | the bytes that are not in the page cache yet |
//! | `tail_lock`, `insertion`, `sync` | how threads append to them concurrently |
//! | `journal` | appending, and writing into the page cache |
//! | `rotation` | allocating segments, and switching to the next one |
//! | `flush` | group commit, sync modes, the flusher thread |
//! | `shared` | one sync for several journals |
//! | `reopen` | continuing with other files, such as those of a snapshot |
//! | `fault` | whether the journal can be written, and why not |
//! | `room` | the space that is left on a full disk, here and on a follower |
//! | `admission` | a follower declines the records for which it has no space |
//! | `sync_times` | how many syncs there were and how long they took |
//! | `stall` | waiting for a disk that hangs, and noticing it |
//! | `waiters` | tasks that wait for the durable frontier |
//! | `read`, `segment_table` | reading records by position; open files |
//! | `window` | sequential reading |
//! | `recover`, `beyond` | crash recovery; telling a torn tail from corruption |
//! | `damage` | finds and restores damaged records in an open journal |
//! | `repair` | reports and repairs, while no server runs |
//! | `rewind` | truncates a copy of a journal for point-in-time recovery |
//!
//! `docs/format.md` describes the formats for authors of other programs.
//!
//! # Not done, and why
//! - No encryption. It belongs in the layer that encodes the bodies.
//! - No reuse of segment files. Removing a segment frees its space, and a new file cannot contain stale records.
//! - No direct I/O: the page cache is what lets an acknowledged write survive `kill -9`.

mod admission;
mod beyond;
mod compression;
mod damage;
mod error;
mod fault;
mod flush;
mod insertion;
mod journal;
mod offline;
mod planted;
mod position;
mod read;
mod record;
mod recover;
mod reopen;
pub mod repair;
pub mod rewind;
mod room;
mod rotation;
mod segment;
mod segment_table;
pub mod shared;
mod stall;
mod sync;
mod sync_times;
mod tail;
mod tail_lock;
mod waiters;
mod window;

#[cfg(test)]
mod tests;

pub use compression::{Codec, Compression};
pub use damage::{DamagedRange, Scanned};
pub use env::{ReadMode, WriteFault};
pub use error::{BoxError, Error};
pub use flush::{MARK_MS, RETRY_MS, SYNC_INTERVAL_MS};
pub use journal::{Appended, Journal, Options, SyncMode};
pub use offline::Offline;
pub use position::{
    ALIGN_BYTES, POSITION_BITS, Position, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SegmentId,
};
pub use read::ReadNow;
pub use record::{BODY_BYTES_MAX, Damage, HEAD_BYTES, Record, RecordHead, RecordKind, record_bytes};
pub use recover::{Recovered, Replay, Torn};
pub use reopen::Suspended;
pub use room::{Extent, Room};
pub use segment::{FORMAT_VERSION, HEADER_BYTES, JOURNAL_DIR, segment_path};
pub use segment_table::{SEGMENTS_OPEN_MAX, SegmentInfo};
pub use stall::{LONG_WAIT_AFTER, LongWait};
pub use sync_times::{SYNC_OCTAVES, SyncTimes};
pub use tail::{RECORD_BUFFERED_BYTES_MAX, RESERVE_DIVISOR, Reserve, TAIL_BYTES_MAX};
