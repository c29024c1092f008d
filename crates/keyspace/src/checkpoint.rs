//! The root of a checkpoint. A checkpoint has a partition's index, so that recovery need not read the whole journal. The root has
//! all of it that is not in [key files](crate::key_file).
//!
//! ```text
//! header  magic:8 format:u32 partition:u16 zero:u16 start_version:u64 start_segment:u32 start_offset:u32
//!         db_map:16 crc:u32                                                   52 bytes
//! block   body_bytes:u32 (not 0) crc:u32 body                                 any number
//! end     0:u32 entry_count:u64 end_segment:u32 end_offset:u32 crc:u32         24 bytes
//!
//! entry   db:u8 kind:u8 form:u8 key version:varint revision:varint expires access:varint value
//! value   form 0: image     form 1: location:u64 value_bytes:varint     form 6: head:bytes
//!         form 7: as form 1, then the expires of the hash's next field
//! pages   db:u8 kind:u8 form:u8=5 key piece:bytes                             before the entry of a paged collection
//! files   db:u8 0:u8 form:u8=8 extension:bytes list                           after the entries of a database with key files
//! ```
//! Little-endian; `key`, `image` and `expires` as in effects, and `access` as in `index/size.rs`. Each crc is CRC-32C of the bytes before it in the same
//! part. A block's crc also covers the block's number, so swapped blocks are detected.
//!
//! Checkpoints are fuzzy: entries are written bucket by bucket while commands change the partition, each entry with its
//! version. Recovery replays the journal from `start` and skips effects that an entry already includes; that gives the
//! exact state (ARIES without undo: Mohan et al. 1992). So no command waits for a checkpoint, and memory is not
//! doubled.
//!
//! Entries may include batches from after `start`, up to `end`. The file is renamed into place only when the journal is
//! durable up to `end`. A journal that ends earlier has lost batches that the entries include, so the directory is
//! rejected as damaged.
//!
//! Deliberately not here: files. Blocks are written to byte buffers and read from them.

mod assembly;
mod key_files;
#[cfg(test)]
mod pieces_tests;

pub use key_files::load_key_files;

use crate::database::{Database, Piece, PieceLimits, Root, stays_resident};
use crate::index::entry::{EntryRef, Meta, Payload, Stored};
use crate::index::size::KeptSize;
use crate::key_file::{Damage, FileList, Refusal};
use crate::partition::Partition;
use assembly::Assembly;
use base::checksum::crc32c;
use base::codec::{put_bytes, put_varint};
use base::number::format_i64;
use base::{DB_COUNT, PartitionId, Reader, TimeMs, Truncated, Version};
use journal::{Position, SegmentId};
use values::databases::{CATALOG_DB, LIBRARY_DB, PHYSICAL_DB_COUNT, annotated_db};
use values::effect::{put_expires, read_expires};
use values::location::Location;
use values::pages::{Rebuild, Snapshot};
use values::value::{Kind, Value, read_kind};

const MAGIC: [u8; 8] = *b"LARDERCP";
const FORMAT: u32 = 2;
const FORMAT_OLDEST: u32 = 1;
const HEADER_BYTES: usize = 52;
const END_BYTES: usize = 24;
/// Maximum attempts to write one value in pieces. If a command replaces it during each attempt, it is written whole.
const PIECES_TRIES_MAX: u32 = 3;

/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

const FORM_IMAGE: u8 = 0;
const FORM_LOCATION: u8 = 1;
const FORM_PIECE: u8 = 2;
const FORM_WHOLE: u8 = 3;
const FORM_ABORTED: u8 = 4;
const FORM_PAGES: u8 = 5;
const FORM_PAGED: u8 = 6;
const FORM_LOCATION_EXPIRING: u8 = 7;
const FORM_KEY_FILES: u8 = 8;

/// Where a checkpoint begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The partition.
    pub partition: PartitionId,
    /// All batches up to this version are in the checkpoint.
    pub start_version: Version,
    /// Replay from here.
    pub start: Position,
    /// The physical database of each logical database number, at the start.
    pub db_map: [u8; DB_COUNT],
}

impl Header {
    /// Appends the header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT.to_le_bytes());
        out.extend_from_slice(&self.partition.0.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.start_version.0.to_le_bytes());
        out.extend_from_slice(&self.start.segment.0.to_le_bytes());
        out.extend_from_slice(&self.start.offset.to_le_bytes());
        out.extend_from_slice(&self.db_map);
        let crc = crc32c(&out[start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(out.len() - start, HEADER_BYTES, "the layout above is the layout written");
    }

    fn decode(bytes: &[u8]) -> Result<Header, Refusal> {
        let damaged = |what| Damage { offset: 0, what };
        let header = bytes.get(..HEADER_BYTES).ok_or(damaged("the file ends inside its header"))?;
        let mut reader = Reader::new(header);
        let read = |reader: &mut Reader<'_>| -> Result<([u8; 8], u32, Header, u32), Truncated> {
            let (magic, format) = (reader.array()?, reader.u32()?);
            let partition = PartitionId(reader.u16()?);
            reader.u16()?;
            let start_version = Version(reader.u64()?);
            let start = Position { segment: SegmentId(reader.u32()?), offset: reader.u32()? };
            let db_map = reader.array()?;
            Ok((magic, format, Header { partition, start_version, start, db_map }, reader.u32()?))
        };
        let (magic, format, decoded, crc) = read(&mut reader).map_err(|_| damaged("the header is short"))?;
        if crc != crc32c(&header[..HEADER_BYTES - 4]) {
            return Err(damaged("the header's checksum does not hold").into());
        }
        if magic != MAGIC {
            return Err(damaged("it is no checkpoint").into());
        }
        if !(FORMAT_OLDEST..=FORMAT).contains(&format) {
            return Err(Refusal::Format(format));
        }
        let mut seen = [false; DB_COUNT];
        for db in decoded.db_map {
            match seen.get_mut(usize::from(db)) {
                Some(seen) if !*seen => *seen = true,
                _ => return Err(damaged("the map of databases is not one").into()),
            }
        }
        Ok(decoded)
    }
}

/// Encodes a partition's entries into blocks.
pub struct BlockWriter {
    limits: PieceLimits,
    body: Vec<u8>,
    block_count: u32,
    entry_count: u64,
    /// Keys found in buckets whose values are to be written in pieces. The last one is next.
    large: Vec<Large>,
    piece: Vec<u8>,
}

/// A key whose value is written in pieces.
struct Large {
    db: u8,
    kind: Kind,
    key: Vec<u8>,
    attempt_count: u32,
    /// Pieces written in the current attempt.
    piece_count: u64,
    /// Of a paged collection: the pages that are left, and its entry.
    paged: Option<(Snapshot, Vec<u8>)>,
}

impl Large {
    fn snapshot_if_paged(&mut self, partition: &mut Partition) {
        let taken = partition.change_paged(self.db, &self.key, |value| {
            // The caller has normally done this in steps.
            while value.move_to_pages(READ_BYTES) {}
            let mut head = Vec::new();
            value.put_head(&mut head);
            (Snapshot::of(&value.maps()), head)
        });
        let Some(((snapshot, head), place)) = taken.zip(partition.find_resident(self.db, &self.key)) else { return };
        let (entry, mut encoded) = (partition.index(self.db).entry(place), Vec::new());
        put_head(&mut encoded, self.db, entry.kind(), FORM_PAGED, &self.key);
        put_properties(&mut encoded, &entry.meta_to_keep());
        put_bytes(&mut encoded, &head);
        (self.kind, self.paged) = (entry.kind(), Some((snapshot, encoded)));
    }
}

impl BlockWriter {
    /// A writer that uses `limits` to decide which values to write in pieces.
    pub fn new(limits: PieceLimits) -> Self {
        BlockWriter { limits, body: Vec::new(), block_count: 0, entry_count: 0, large: Vec::new(), piece: Vec::new() }
    }

    /// Adds the entries of the bucket at `cursor` of physical database `db`. Returns the next cursor, 0 at the end.
    /// Large values are postponed: call [`BlockWriter::add_piece`] until none [is left](BlockWriter::has_large).
    ///
    /// # Cost
    /// One bucket chain: about six entries, whose values are copied up to `INLINE_BYTES_MAX` each. If the journal is
    /// full, larger values have no location and are copied too, up to the threshold for pieces.
    pub fn add_bucket(&mut self, partition: &Partition, db: u8, cursor: u64) -> u64 {
        partition.index(db).scan(cursor, |entry| self.add_entry(partition.db(db), db, &entry))
    }

    /// Adds the list of the key files of a database.
    pub fn add_key_files(&mut self, list: &FileList) {
        put_head(&mut self.body, list.db, Kind::String, FORM_KEY_FILES, &list.extension());
        list.encode(&mut self.body);
    }

    /// Whether values are left that must be written in pieces.
    pub fn has_large(&self) -> bool {
        !self.large.is_empty()
    }

    /// Adds the next piece of a paged collection that [`BlockWriter::add_piece`] has begun. That needs no lock. Returns whether
    /// there was one.
    pub fn add_pages(&mut self) -> bool {
        let Some(Large { db, kind, key, paged: Some((snapshot, entry)), .. }) = self.large.last_mut() else {
            return false;
        };
        self.piece.clear();
        let is_last = snapshot.put_piece(self.limits.piece_bytes_max, &mut self.piece);
        put_head(&mut self.body, *db, *kind, FORM_PAGES, key);
        put_bytes(&mut self.body, &self.piece);
        if is_last {
            self.body.append(entry);
            self.entry_count += 1;
            self.large.pop();
        }
        true
    }

    /// Adds the next piece of a postponed value. If the key was deleted or replaced meanwhile, starts over with its
    /// current state.
    ///
    /// # Cost
    /// Bounded by the limits, except for a value that is replaced again and again: see `PIECES_TRIES_MAX`. That one is
    /// copied whole.
    pub fn add_piece(&mut self, partition: &mut Partition) {
        let Some(mut large) = self.large.pop() else { return };
        if large.piece_count == 0 && large.paged.is_none() {
            large.snapshot_if_paged(partition);
        }
        if large.paged.is_some() {
            self.large.push(large);
            self.add_pages();
            return;
        }
        if large.piece_count == 0 {
            let may_begin = large.attempt_count < PIECES_TRIES_MAX;
            let kind = may_begin.then(|| partition.db_mut(large.db).begin_pieces(&large.key, &self.limits)).flatten();
            let Some(kind) = kind else { return self.add_key(partition, large.db, &large.key) };
            (large.kind, large.attempt_count) = (kind, large.attempt_count + 1);
        }
        self.piece.clear();
        let version = partition.version();
        match partition.db_mut(large.db).next_piece(version, &self.limits, &mut self.piece) {
            Piece::Aborted => {
                put_head(&mut self.body, large.db, large.kind, FORM_ABORTED, &large.key);
                self.large.push(Large { piece_count: 0, ..large });
            }
            Piece::More => {
                self.put_piece(&large);
                self.large.push(Large { piece_count: large.piece_count + 1, ..large });
            }
            Piece::Last { meta, until } => {
                self.put_piece(&large);
                put_head(&mut self.body, large.db, large.kind, FORM_WHOLE, &large.key);
                put_properties(&mut self.body, &meta);
                put_varint(&mut self.body, until.0);
                self.entry_count += 1;
            }
        }
    }

    fn put_piece(&mut self, large: &Large) {
        put_head(&mut self.body, large.db, large.kind, FORM_PIECE, &large.key);
        put_bytes(&mut self.body, &self.piece);
    }

    /// Adds a key as it is now, if it exists. It cannot have become cold, because no other writeback runs during a checkpoint.
    fn add_key(&mut self, partition: &Partition, db: u8, key: &[u8]) {
        if let Some(place) = partition.find(db, key) {
            put_entry(&mut self.body, partition.db(db), db, &partition.index(db).entry(place));
            self.entry_count += 1;
        }
    }

    /// Whether this value must be appended to the journal first, because the checkpoint will store only its position.
    pub fn needs_location(&self, entry: &EntryRef<'_>) -> bool {
        self.limits.needs_location(entry)
    }

    /// Bytes that are not in a block yet.
    pub fn pending_bytes(&self) -> usize {
        self.body.len()
    }

    /// Appends the pending entries to `out` as one block, unless there are none.
    pub fn seal(&mut self, out: &mut Vec<u8>) {
        if !self.body.is_empty() {
            self.put_block_head(out);
            out.append(&mut self.body);
        }
    }

    /// As [`BlockWriter::seal`], without a copy of the entries: the returned bytes must follow `out`. There must be pending entries.
    pub fn seal_apart(&mut self, out: &mut Vec<u8>) -> Vec<u8> {
        assert!(!self.body.is_empty(), "an empty block would end the file");
        self.put_block_head(out);
        self.piece = Vec::new();
        std::mem::take(&mut self.body)
    }

    fn put_block_head(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.body.len() as u32).to_le_bytes());
        out.extend_from_slice(&block_crc(self.block_count, &self.body).to_le_bytes());
        self.block_count += 1;
    }

    /// Appends the end of the file. `end` is the journal position after all batches that the entries include.
    pub fn finish(mut self, end: Position, out: &mut Vec<u8>) {
        self.seal(out);
        let start = out.len();
        out.extend_from_slice(&0u32.to_le_bytes());
        out.extend_from_slice(&self.entry_count.to_le_bytes());
        out.extend_from_slice(&end.segment.0.to_le_bytes());
        out.extend_from_slice(&end.offset.to_le_bytes());
        let crc = end_crc(self.block_count, &out[start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(out.len() - start, END_BYTES, "the layout above is the layout written");
    }
}

impl Root for BlockWriter {
    fn add_entry(&mut self, database: &Database, db: u8, entry: &EntryRef<'_>) {
        if self.limits.apply_to(entry) {
            let key = entry.key().to_vec();
            self.large.push(Large { db, kind: entry.kind(), key, attempt_count: 0, piece_count: 0, paged: None });
        } else {
            put_entry(&mut self.body, database, db, entry);
            self.entry_count += 1;
        }
    }

    fn is_full(&self, bytes: u64) -> bool {
        self.has_large() || bytes <= self.pending_bytes() as u64
    }
}

fn block_crc(number: u32, body: &[u8]) -> u32 {
    crc32c(body) ^ crc32c(&[number.to_le_bytes(), (body.len() as u32).to_le_bytes()].concat())
}

fn end_crc(block_count: u32, covered: &[u8]) -> u32 {
    crc32c(&[&block_count.to_le_bytes()[..], covered].concat())
}

fn put_head(out: &mut Vec<u8>, db: u8, kind: Kind, form: u8, key: &[u8]) {
    out.extend_from_slice(&[db, kind as u8, form]);
    put_bytes(out, key);
}

fn put_properties(out: &mut Vec<u8>, meta: &Meta) {
    put_varint(out, meta.version.0);
    put_varint(out, u64::from(meta.revision));
    put_expires(out, meta.expires);
    put_varint(out, meta.size.pack(meta.access));
}

fn put_entry(out: &mut Vec<u8>, database: &Database, db: u8, entry: &EntryRef<'_>) {
    let meta = entry.meta_to_keep();
    let by_location = meta.location.is_known() && !stays_resident(entry) && !matches!(entry.stored(), Stored::Int(_));
    let deadline = (by_location && entry.kind() == Kind::Hash).then(|| database.fields_deadline(entry)).flatten();
    let form = if by_location { deadline.map_or(FORM_LOCATION, |_| FORM_LOCATION_EXPIRING) } else { FORM_IMAGE };
    put_head(out, db, entry.kind(), form, entry.key());
    put_properties(out, &meta);
    if by_location {
        out.extend_from_slice(&meta.location.0.to_le_bytes());
        put_varint(out, entry.value_bytes() as u64);
        if deadline.is_some() {
            put_expires(out, deadline);
        }
        return;
    }
    match entry.stored() {
        Stored::Inline(bytes) => put_bytes(out, bytes),
        Stored::Int(number) => put_bytes(out, format_i64(number).as_bytes()),
        Stored::Boxed(Value::Bytes(bytes)) => put_bytes(out, bytes),
        Stored::Boxed(value) => {
            let mut image = Vec::new();
            value.encode_image(&mut image);
            put_bytes(out, &image);
        }
        Stored::Spilled => unreachable!("a spilled entry has a location"),
    }
}

/// Reads only the header: where the checkpoint begins.
///
/// # Errors
/// The header is damaged, or of another format.
pub fn read_header(bytes: &[u8]) -> Result<Header, Refusal> {
    Header::decode(bytes)
}

/// What loading a checkpoint found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The header.
    pub header: Header,
    /// Entries in the file. Duplicates are counted.
    pub entry_count: u64,
    /// The journal must reach this position, or it has lost batches that the entries include.
    pub end: Position,
    /// The key files with the other entries.
    pub lists: Vec<FileList>,
}

/// Rebuilds `partition`, which must be new, from the bytes of its root. [`crate::checkpoint::load_key_files`] adds the other entries.
///
/// # Errors
/// The file is damaged, or has an unknown format. Discard `partition` then.
pub fn load(bytes: &[u8], partition: &mut Partition) -> Result<Loaded, Refusal> {
    let read = |offset: u64, out: &mut [u8]| {
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(out.len());
        out[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    };
    load_from(read, partition)
}

/// As [`load`], but streams the file. `read` fills a buffer from the given offset and returns the number of bytes read,
/// which is short only at the end of the file.
///
/// Once the [headroom](values::headroom) is used up, values are spilled or paged. If the journal is not open yet, they are left out
/// instead, and [`Partition::is_partial`] is set.
///
/// # Errors
/// As [`load`], and those of `read`.
pub fn load_from<E: From<Refusal>>(
    read: impl FnMut(u64, &mut [u8]) -> Result<usize, E>,
    partition: &mut Partition,
) -> Result<Loaded, E> {
    let mut source = Source { read, bytes: Vec::new(), offset: 0 };
    let header = Header::decode(source.peek(HEADER_BYTES)?)?;
    if header.partition != partition.id() {
        return Err(Refusal::from(Damage { offset: 0, what: "it belongs to another partition" }).into());
    }
    partition.set_db_map(header.db_map);
    source.skip(HEADER_BYTES);
    let mut loader = Loader::new(partition);
    let mut block_count = 0u32;
    let end = loop {
        let offset = source.offset;
        let damaged = |what| Refusal::from(Damage { offset, what });
        let Some(body) = source.peek_block(block_count)? else {
            if loader.partial.is_some() {
                return Err(damaged("it ends in the middle of a value").into());
            }
            // Read one extra byte, to detect trailing data.
            break load_end(source.peek(END_BYTES + 1)?, block_count, loader.entry_count).map_err(damaged)?;
        };
        let body_bytes = body.len();
        loader.block(body).map_err(|_| damaged("a block holds something else than entries"))?;
        block_count += 1;
        source.skip(8 + body_bytes);
    };
    let Loader { entry_count, lists, .. } = loader;
    partition.set_version(header.start_version);
    Ok(Loaded { header, entry_count, end, lists })
}

/// Adds an entry of a root or a key file to `partition`, within the headroom. `deadline` is that of the fields of a spilled hash.
pub(crate) fn restore(
    partition: &mut Partition,
    db: u8,
    key: &[u8],
    payload: Payload<'_>,
    meta: &Meta,
    deadline: Option<TimeMs>,
) {
    let (bytes, kind) = match &payload {
        Payload::Inline(bytes) => (bytes.len(), Some(Kind::String)),
        Payload::Int(_) => (0, Some(Kind::String)),
        Payload::Boxed { value, .. } => (value.bytes(), (!value.is_paged()).then(|| value.kind())),
        Payload::Spilled { .. } => (0, None),
    };
    let mut loader = Loader::new(partition);
    let is_wanted = loader.is_selected(db) && kind.is_none_or(|kind| !loader.leaves_out(db, kind));
    if is_wanted && loader.partition.restore(db, key, payload, meta) {
        if deadline.is_some() {
            loader.partition.db_mut(db).set_spilled_deadline(key, deadline);
        }
        loader.limit_memory(db, key, bytes);
    }
}

/// Verifies all checksums of a file without loading it. `read` is as for [`load_from`].
///
/// # Errors
/// Those of `read`, and a [`Refusal`] if a checksum is wrong.
pub fn verify<E: From<Refusal>>(read: impl FnMut(u64, &mut [u8]) -> Result<usize, E>) -> Result<(), E> {
    let mut source = Source { read, bytes: Vec::new(), offset: 0 };
    Header::decode(source.peek(HEADER_BYTES)?)?;
    source.skip(HEADER_BYTES);
    let mut block_count = 0;
    while let Some(body) = source.peek_block(block_count)? {
        let block_bytes = 8 + body.len();
        source.skip(block_bytes);
        block_count += 1;
    }
    let offset = source.offset;
    let end = source.peek(END_BYTES + 1)?;
    let entry_count = Reader::new(&end[4..]).u64().unwrap_or(0);
    load_end(end, block_count, entry_count).map_err(|what| Refusal::from(Damage { offset, what }))?;
    Ok(())
}

/// A file that is read from the beginning to the end.
struct Source<R> {
    read: R,
    /// The bytes from `offset` on that were read ahead.
    bytes: Vec<u8>,
    offset: u64,
}

impl<E: From<Refusal>, R: FnMut(u64, &mut [u8]) -> Result<usize, E>> Source<R> {
    /// The verified body of the next block, which has this number. `None` after the last block.
    fn peek_block(&mut self, number: u32) -> Result<Option<&[u8]>, E> {
        let offset = self.offset;
        let damaged = |what| Refusal::from(Damage { offset, what });
        let cut = |_| damaged("the file ends inside a block");
        let body_bytes = Reader::new(self.peek(4)?).u32().map_err(cut)? as usize;
        if body_bytes == 0 {
            return Ok(None);
        }
        let mut reader = Reader::new(&self.peek(8 + body_bytes)?[4..]);
        let (crc, body) = (reader.u32().map_err(cut)?, reader.take(body_bytes).map_err(cut)?);
        if crc != block_crc(number, body) {
            return Err(damaged("a block's checksum does not hold").into());
        }
        Ok(Some(body))
    }

    /// The next bytes, fewer only at the end of the file.
    fn peek(&mut self, count: usize) -> Result<&[u8], E> {
        while self.bytes.len() < count {
            let known = self.bytes.len();
            // Grow the buffer in steps, because a damaged length field may be huge.
            self.bytes.resize(known + READ_BYTES, 0);
            let read = (self.read)(self.offset + known as u64, &mut self.bytes[known..])?;
            self.bytes.truncate(known + read);
            if read == 0 {
                break;
            }
        }
        Ok(&self.bytes[..count.min(self.bytes.len())])
    }

    /// Consumes `count` bytes that [`Source::peek`] has returned.
    fn skip(&mut self, count: usize) {
        self.bytes.drain(..count);
        self.offset += count as u64;
    }
}

fn load_end(rest: &[u8], block_count: u32, entry_count: u64) -> Result<Position, &'static str> {
    let Ok(rest) = <&[u8; END_BYTES]>::try_from(rest) else { return Err("the file does not end where it says") };
    let mut reader = Reader::new(&rest[4..]);
    let mut read = || -> Result<(u64, Position, u32), Truncated> {
        let count = reader.u64()?;
        Ok((count, Position { segment: SegmentId(reader.u32()?), offset: reader.u32()? }, reader.u32()?))
    };
    let (count, end, crc) = read().map_err(|_| "the end is short")?;
    if crc != end_crc(block_count, &rest[..END_BYTES - 4]) || count != entry_count {
        return Err("the end does not agree with the blocks before it");
    }
    Ok(end)
}

/// Reads entries one after the other.
struct Loader<'p> {
    partition: &'p mut Partition,
    entry_count: u64,
    /// The value whose pieces are being read.
    partial: Option<PartialValue>,
    /// The pages of the next entry.
    pages: Option<Rebuild>,
    lists: Vec<FileList>,
}

/// A value whose last piece has not been read yet.
struct PartialValue {
    db: u8,
    kind: Kind,
    key: Vec<u8>,
    /// `None` if it is left out.
    value: Option<Assembly>,
}

impl Loader<'_> {
    fn new(partition: &mut Partition) -> Loader<'_> {
        Loader { partition, entry_count: 0, partial: None, pages: None, lists: Vec::new() }
    }

    fn block(&mut self, body: &[u8]) -> Result<(), Truncated> {
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            self.entry(&mut reader)?;
        }
        Ok(())
    }

    fn entry(&mut self, reader: &mut Reader<'_>) -> Result<(), Truncated> {
        let db = reader.u8()?;
        if db >= PHYSICAL_DB_COUNT {
            return Err(Truncated);
        }
        let (kind, form, key) = (read_kind(reader)?, reader.u8()?, reader.bytes()?);
        match form {
            FORM_PIECE => return self.piece(db, kind, key, reader.bytes()?),
            FORM_WHOLE => return self.whole(db, kind, key, reader),
            FORM_ABORTED => {
                return self
                    .partial
                    .take()
                    .filter(|partial| partial.db == db && partial.key == key)
                    .map(drop)
                    .ok_or(Truncated);
            }
            FORM_KEY_FILES => return FileList::decode(db, key, reader).map(|list| self.lists.push(list)),
            FORM_PAGES => {
                return self.pages.get_or_insert_with(|| Rebuild::new(&self.partition.pager)).add(reader.bytes()?);
            }
            FORM_IMAGE | FORM_LOCATION | FORM_LOCATION_EXPIRING | FORM_PAGED
                if self.partial.is_none() && self.pages.is_some() == (form == FORM_PAGED) => {}
            _ => return Err(Truncated),
        }
        let mut meta = read_properties(reader)?;
        let payload = if matches!(form, FORM_LOCATION | FORM_LOCATION_EXPIRING) {
            meta.location = Location(reader.u64()?);
            if !meta.location.is_known() || meta.location.0 >> journal::POSITION_BITS != 0 {
                return Err(Truncated);
            }
            let value_bytes = u32::try_from(reader.varint()?).map_err(|_| Truncated)?;
            Payload::Spilled { kind, value_bytes }
        } else if let Some(pages) = self.pages.take() {
            Payload::Boxed { value: Box::new(Value::from_head(kind, reader.bytes()?, pages)?), image_bytes: 0 }
        } else {
            let image = reader.bytes()?;
            match kind {
                Kind::String => meta.size.string_payload(image),
                kind => Payload::Boxed { value: Box::new(Value::decode_image(kind, image)?), image_bytes: 0 },
            }
        };
        let deadline = if form == FORM_LOCATION_EXPIRING { read_expires(reader)? } else { None };
        restore(self.partition, db, key, payload, &meta, deadline);
        self.entry_count += 1;
        Ok(())
    }

    fn is_selected(&self, db: u8) -> bool {
        self.partition.loaded_dbs >> db & 1 == 1
    }

    /// Whether a value is left out, because it neither fits the headroom nor can be written.
    fn leaves_out(&mut self, db: u8, kind: Kind) -> bool {
        let (pager, is_data) = (&self.partition.pager, db < LIBRARY_DB || annotated_db(db).is_some());
        let leaves_out = is_data && kind != Kind::Queue && !pager.is_attached() && pager.headroom().is_used_up();
        self.partition.is_partial |= leaves_out;
        leaves_out
    }

    /// Counts a value of `bytes` against the headroom, and releases it if that is used up.
    fn limit_memory(&mut self, db: u8, key: &[u8], bytes: usize) {
        let pager = &self.partition.pager;
        pager.headroom().take(bytes);
        if pager.headroom().is_used_up() && pager.is_attached() && !matches!(db, LIBRARY_DB | CATALOG_DB) {
            self.partition.release(db, key);
        }
    }

    fn piece(&mut self, db: u8, kind: Kind, key: &[u8], changes: &[u8]) -> Result<(), Truncated> {
        let (is_wanted, pager) = (self.is_selected(db) && !self.leaves_out(db, kind), &self.partition.pager);
        let partial = match &mut self.partial {
            Some(partial) if partial.db == db && partial.kind == kind && partial.key == key => partial,
            Some(_) => return Err(Truncated),
            none => none.insert(PartialValue {
                db,
                kind,
                key: key.to_vec(),
                value: Some(Assembly::new(kind)?.with_pager(pager)),
            }),
        };
        partial.value.take_if(|_| !is_wanted);
        if let Some(value) = &mut partial.value {
            value.add(changes)?;
            value.limit_memory();
        }
        Ok(())
    }

    fn whole(&mut self, db: u8, kind: Kind, key: &[u8], reader: &mut Reader<'_>) -> Result<(), Truncated> {
        let partial = self
            .partial
            .take()
            .filter(|partial| partial.db == db && partial.kind == kind && partial.key == key)
            .ok_or(Truncated)?;
        let meta = read_properties(reader)?;
        let until = Version(reader.varint()?);
        if Version::MAX < until {
            return Err(Truncated);
        }
        if let Some(value) = partial.value {
            self.partition.restore_pieces(db, key, value.finish(), &meta, until);
            self.limit_memory(db, key, 0);
        }
        self.entry_count += 1;
        Ok(())
    }
}

/// Reads the properties of a key, without its location.
fn read_properties(reader: &mut Reader<'_>) -> Result<Meta, Truncated> {
    let version = Version(reader.varint()?);
    let revision = u32::try_from(reader.varint()?).map_err(|_| Truncated)?;
    let expires = read_expires(reader)?;
    let (size, access) = KeptSize::unpack(reader.varint()?)?;
    if version > Version::MAX {
        return Err(Truncated);
    }
    Ok(Meta { version, location: Location::NONE, expires, revision, access, size })
}

/// Appends the rest of a file whose one block holds these entries.
#[cfg(test)]
pub(crate) fn put_file(entries: &[u8], entry_count: usize, out: &mut Vec<u8>) {
    let mut blocks = BlockWriter::new(PieceLimits::STANDARD);
    (blocks.body, blocks.entry_count) = (entries.to_vec(), entry_count as u64);
    blocks.finish(Position::ZERO, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_format_is_named_not_called_damage() {
        let (id, start) = (PartitionId(3), Position { segment: SegmentId(2), offset: 96 });
        let db_map = Partition::new(id).db_map();
        let header = Header { partition: id, start_version: Version(5), start, db_map };
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        BlockWriter::new(PieceLimits::STANDARD).finish(start, &mut bytes);
        assert_eq!(load(&bytes, &mut Partition::new(id)).map(|loaded| loaded.header), Ok(header));
        bytes[8] = FORMAT as u8 + 1;
        assert!(matches!(load(&bytes, &mut Partition::new(id)), Err(Refusal::Damaged(_))), "a flipped bit is damage");
        let crc = crc32c(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(load(&bytes, &mut Partition::new(id)), Err(Refusal::Format(FORMAT + 1)));
        assert_eq!(read_header(&bytes), Err(Refusal::Format(FORMAT + 1)));
    }
}
