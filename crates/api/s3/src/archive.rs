//! Reads a tar archive from blob files, plain or compressed with gzip.
//!
//! ```text
//! files ─► a thread: gzip, tar ─► a short queue: entry, its bytes, entry, …
//! ```
//!
//! `tar` splits PAX records at newlines, which a value may contain. So they are parsed here, from a copy of the headers.
//!
//! Deliberately not here: what becomes of the entries (`snowball.rs`).
//!
//! Limits: an archive unpacks to at most [`OBJECT_BYTES_MAX`], and an entry has at most [`HEADER_BYTES_MAX`] of headers,
//! which `tar` keeps in memory.

use crate::api::Api;
use crate::copy::read_error;
use crate::receive::OBJECT_BYTES_MAX;
use crate::send;
use flate2::bufread::MultiGzDecoder;
use hyper::body::{Buf, Bytes};
use s3s::dto::StreamingBlob;
use s3s::{S3Result, s3_error};
use service::blob_io::download::BlobReader;
use service::blob_io::{PART_BYTES_MAX, Unnamed};
use std::cell::{Cell, RefCell};
use std::io::{self, BufRead, BufReader, Read};
use tar::{EntryType, Header};
use tokio::sync::mpsc;

const BLOCK_BYTES: usize = 512;
const HEADER_BYTES_MAX: u64 = 256 << 10;
const GZIP: &[u8] = b"\x1f\x8b\x08";
/// The first bytes of the other formats that MinIO unpacks.
const UNSUPPORTED: [(&[u8], &str); 4] = [
    (b"\xff\x06\x00\x00", "S2"),
    (b"\x28\xb5\x2f\xfd", "Zstandard"),
    (b"\x04\x22\x4d\x18", "LZ4"),
    (b"BZh91AY", "bzip2"),
];

/// The type of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    File,
    Directory,
    /// A file whose bytes are not in the entry as they are: a hard link, or a sparse file in the PAX format.
    Indirect,
    /// A symbolic link, a device, or a header for the whole archive.
    Other,
}

/// An entry of an archive.
pub struct Entry {
    pub path: Vec<u8>,
    pub kind: Kind,
    pub bytes: u64,
    /// The keys and values of its PAX header.
    pub records: Vec<(String, Vec<u8>)>,
    /// Drop it to skip the entry.
    pub body: StreamingBlob,
}

/// The bytes of blob files, for a thread that may block. No bytes stand for the end.
struct Files {
    parts: mpsc::Receiver<io::Result<Bytes>>,
    unread: Bytes,
    has_ended: bool,
}

impl Files {
    fn new(mut reader: BlobReader) -> Files {
        let (sender, parts) = mpsc::channel(1);
        service::tasks::spawn(async move {
            loop {
                let part = reader.next().await.map_err(|error| io::Error::other(error.to_string()));
                let is_last = !matches!(part, Ok(Some(_)));
                if sender.send(part.map(Option::unwrap_or_default)).await.is_err() || is_last {
                    return;
                }
            }
        });
        Files { parts, unread: Bytes::new(), has_ended: false }
    }
}

impl Read for Files {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.has_ended {
            self.unread = self.parts.blocking_recv().ok_or(io::ErrorKind::BrokenPipe)??;
            self.has_ended = self.unread.is_empty();
        }
        let bytes = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..bytes]);
        Ok(bytes)
    }
}

/// Fails when more is read than `left_bytes` allows.
struct Limited<'l, R> {
    source: R,
    left_bytes: &'l Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.source.read(buffer)?;
        let left = self.left_bytes.get().checked_sub(bytes as u64);
        self.left_bytes.set(left.ok_or_else(|| io::Error::other("it is too large, or has too long a header"))?);
        Ok(bytes)
    }
}

/// Appends what is read to `copy`, unless that is `None`.
struct Copied<'c, R> {
    source: R,
    copy: &'c RefCell<Option<Vec<u8>>>,
}

impl<R: Read> Read for Copied<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.source.read(buffer)?;
        if let Some(copy) = self.copy.borrow_mut().as_mut() {
            copy.extend_from_slice(&buffer[..bytes]);
        }
        Ok(bytes)
    }
}

/// Splits `LENGTH KEY=VALUE\n` off the data of a PAX header. Returns the key, the value and the rest.
fn split_record(data: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = data.iter().position(|byte| *byte == b' ')?;
    let (record, rest) = data.split_at_checked(std::str::from_utf8(&data[..space]).ok()?.parse().ok()?)?;
    let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..equals], &pair[equals + 1..], rest))
}

/// The PAX records in the bytes between two bodies. A long name in GNU's format becomes the record `path`.
fn records_of(headers: &[u8]) -> io::Result<Vec<(String, Vec<u8>)>> {
    // The padding of the previous body comes first.
    let (mut blocks, mut records) = (&headers[headers.len() % BLOCK_BYTES..], Vec::new());
    // The last header is that of the entry itself.
    while let Some((header, rest)) = blocks.split_at_checked(BLOCK_BYTES).filter(|(_, rest)| !rest.is_empty()) {
        let header = Header::from_byte_slice(header);
        let Some(mut data) = rest.get(..header.entry_size()? as usize) else { break };
        blocks = &rest[data.len().next_multiple_of(BLOCK_BYTES)..];
        match header.entry_type() {
            EntryType::XHeader => {
                while !data.is_empty() {
                    let (key, value, others) =
                        split_record(data).ok_or_else(|| io::Error::other("it has a malformed PAX record"))?;
                    records.push((String::from_utf8_lossy(key).into_owned(), value.to_vec()));
                    data = others;
                }
            }
            EntryType::GNULongName => {
                records.push(("path".to_owned(), data.strip_suffix(b"\0").unwrap_or(data).to_vec()));
            }
            EntryType::GNULongLink => {}
            _ => break,
        }
    }
    Ok(records)
}

/// Reads what follows the last entry. This also verifies the checksum of gzip, which comes last.
fn ensure_only_zeros(source: impl Read) -> io::Result<()> {
    let mut source = BufReader::new(source);
    loop {
        let part = source.fill_buf()?;
        if part.iter().any(|byte| *byte != 0) {
            return Err(io::Error::other("it has data after its end-of-archive block"));
        }
        match part.len() {
            0 => return Ok(()),
            bytes => source.consume(bytes),
        }
    }
}

fn kind_of(stated: EntryType, path: &[u8], records: &[(String, Vec<u8>)]) -> Kind {
    match stated {
        _ if records.iter().any(|(key, _)| key.starts_with("GNU.sparse.")) => Kind::Indirect,
        EntryType::Link => Kind::Indirect,
        EntryType::Directory => Kind::Directory,
        EntryType::Regular if path.ends_with(b"/") => Kind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Kind::File,
        _ => Kind::Other,
    }
}

/// Sends the entries of an uncompressed archive, until the receiver is dropped.
fn send_entries(source: &mut dyn Read, needs_end: bool, entries: &mpsc::Sender<S3Result<Entry>>) -> io::Result<()> {
    let (total_left, entry_left) = (Cell::new(OBJECT_BYTES_MAX), Cell::new(HEADER_BYTES_MAX));
    let source = Limited { source: Limited { source, left_bytes: &total_left }, left_bytes: &entry_left };
    let headers = RefCell::new(Some(Vec::new()));
    let (mut archive, mut total_bytes) = (tar::Archive::new(Copied { source, copy: &headers }), 0_u64);
    for entry in archive.entries()? {
        let mut entry = entry?;
        // The holes of a sparse file are not read from the source.
        let (stated, bytes) = (entry.header().entry_type(), entry.size());
        total_bytes = total_bytes.saturating_add(bytes);
        if OBJECT_BYTES_MAX < total_bytes {
            return Err(io::Error::other("it unpacks to more than 5 GiB"));
        }
        let records = records_of(&headers.take().unwrap_or_default())?;
        let record = |wanted: &str| records.iter().rfind(|(key, _)| key == wanted).map(|(_, value)| value);
        // `tar` has chosen where the body ends, and overlooks a size that follows a value with a newline.
        let is_other_size = |size: &Vec<u8>| String::from_utf8_lossy(size).parse() != Ok(bytes);
        if !stated.is_gnu_sparse() && record("size").is_some_and(is_other_size) {
            return Err(io::Error::other("an entry has two different sizes"));
        }
        let path = record("path").cloned().unwrap_or_else(|| entry.header().path_bytes().into_owned());
        let (sender, receiver) = mpsc::channel(2);
        let body = StreamingBlob::from(send::from_channel(receiver));
        let kind = kind_of(stated, &path, &records);
        if entries.blocking_send(Ok(Entry { path, kind, bytes, records, body })).is_err() {
            return Ok(());
        }
        entry_left.set(bytes);
        let mut left_bytes = bytes;
        while 0 < left_bytes {
            if entries.is_closed() {
                return Ok(());
            }
            let mut part = vec![0; left_bytes.min(PART_BYTES_MAX as u64) as usize];
            entry.read_exact(&mut part)?;
            left_bytes -= part.len() as u64;
            _ = sender.blocking_send(Ok(part.into()));
        }
        entry_left.set(HEADER_BYTES_MAX);
        headers.replace(Some(Vec::new()));
    }
    // `tar` stops after a block of zeros, and also at the end of the source.
    if headers.take().unwrap_or_default().len() < BLOCK_BYTES && needs_end {
        return Err(io::Error::other("it has no end-of-archive block"));
    }
    entry_left.set(u64::MAX);
    ensure_only_zeros(archive.into_inner())
}

fn unpack(files: Files, needs_end: bool, entries: &mpsc::Sender<S3Result<Entry>>) -> S3Result<()> {
    let invalid = |error: io::Error| {
        s3_error!(InvalidArgument, "cannot unpack the archive: {error:?}", error = error.to_string())
    };
    let mut source = BufReader::new(files);
    let start = source.fill_buf().map_err(invalid)?;
    if let Some((_, format)) = UNSUPPORTED.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(s3_error!(NotImplemented, "an archive can be compressed with gzip, but not with {format}"));
    }
    if start.starts_with(GZIP) {
        send_entries(&mut MultiGzDecoder::new(source), needs_end, entries).map_err(invalid)
    } else {
        send_entries(&mut source, needs_end, entries).map_err(invalid)
    }
}

/// Reads the archive in these files on another thread. Only the end of the queue shows that the archive is whole.
/// With `needs_end`, an archive without an end-of-archive block counts as truncated.
pub async fn entries(api: &Api, files: &[Unnamed], needs_end: bool) -> S3Result<mpsc::Receiver<S3Result<Entry>>> {
    let blob_files: Vec<_> = files.iter().map(|file| (file.id(), file.bytes())).collect();
    let (pins, bytes) = (api.server.blob_io().pin(&blob_files).await, files.iter().map(Unnamed::bytes).sum());
    let reader = api.server.blob_io().read(pins, blob_files, 0..bytes).await.map_err(|error| read_error(&error))?;
    let files = Files::new(reader);
    let (sender, receiver) = mpsc::channel(16);
    service::tasks::spawn_blocking(move || {
        if let Err(error) = unpack(files, needs_end, &sender) {
            _ = sender.blocking_send(Err(error));
        }
    });
    Ok(receiver)
}
