//! Receives the body of an object: small ones into memory, others into files.
//!
//! `s3s` has checked the signature of the request, and checks that of each chunk while the body arrives. A checksum that
//! follows the body is compared here.
//!
//! Limits: as in the HTTP API, a body must not stall, and must arrive at a minimum average rate.

use crate::api::{Api, bad_request};
use crate::checksums::{Algorithm, BodyHasher, ExpectedChecksums, StoredChecksum};
use crate::errors::WithDetail;
use crate::form_file::FileEnd;
use engine::staging::INLINE_BYTES_MAX;
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::Bytes;
use s3s::dto::StreamingBlob;
use s3s::{Body, S3Error, S3Result, TrailingHeaders, s3_error};
use service::blob_io::Unnamed;
use service::blob_io::upload::{self, BlobWriter, Checksummer};
use service::socket::CLIENT_MIN_RATE;
use service::tasks::run_blocking;
use std::io;
use tokio::time::{Instant, timeout_at};

/// Maximum size of a single upload, as in S3.
pub const OBJECT_BYTES_MAX: u64 = 5 << 30;

/// The bytes of a body.
pub enum Stored {
    /// In memory.
    Small(Vec<u8>),
    /// In files that are not committed yet.
    Files(Vec<Unnamed>),
}

/// A body that was received and verified.
pub struct Received {
    pub stored: Stored,
    pub md5: String,
    pub sum: Option<StoredChecksum>,
}

/// A body that is to be received.
pub struct IncomingBody {
    pub reader: Reader,
    pub bytes: Option<i64>,
    pub wanted: ExpectedChecksums,
    pub trailers: Option<TrailingHeaders>,
    /// The algorithm of the checksum that must follow the body.
    pub announced: Option<Algorithm>,
}

/// What the headers say about the checksum. `$input` is the input of any request with a body.
macro_rules! expected_checksums {
    ($input:expr, $headers:expr) => {{
        use $crate::checksums::{Algorithm, ExpectedChecksums};
        let stated = [
            (Algorithm::Crc32, &$input.checksum_crc32),
            (Algorithm::Crc32c, &$input.checksum_crc32c),
            (Algorithm::Crc64Nvme, &$input.checksum_crc64nvme),
            (Algorithm::Sha1, &$input.checksum_sha1),
            (Algorithm::Sha256, &$input.checksum_sha256),
        ];
        let stated = stated.into_iter().find_map(|(algorithm, value)| Some((algorithm, value.clone()?)));
        let named = $input.checksum_algorithm.as_ref().and_then(|name| Algorithm::named(name.as_str()));
        let named = named.or_else(|| $crate::receive::requested_algorithm($headers));
        let algorithm = stated.as_ref().map(|(algorithm, _)| *algorithm);
        let algorithm = algorithm.or_else(|| $crate::receive::algorithm_of_trailer($headers)).or(named);
        ExpectedChecksums { md5: $input.content_md5.clone(), algorithm, value: stated.map(|(_, value)| value) }
    }};
}
pub(super) use expected_checksums;

/// The algorithm with which the client wants a checksum to be computed.
pub fn requested_algorithm(headers: &HeaderMap) -> Option<Algorithm> {
    let names = ["x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm"];
    names.into_iter().find_map(|name| Algorithm::named(headers.get(name)?.to_str().ok()?))
}

/// The algorithm of the checksum that follows the body.
pub fn algorithm_of_trailer(headers: &HeaderMap) -> Option<Algorithm> {
    headers.get("x-amz-trailer")?.to_str().ok()?.split(',').find_map(Algorithm::of_header)
}

/// Maps an error while reading a body: a wrong hash, a wrong signature, or an incomplete body.
fn body_error(error: &(dyn std::error::Error + Send + Sync)) -> S3Error {
    let text = error.to_string();
    if text.contains("Sha256Mismatch") {
        bad_request("XAmzContentSHA256Mismatch", "the body is not the one whose SHA-256 was signed")
    } else if text.contains("SignatureMismatch") {
        s3_error!(SignatureDoesNotMatch)
    } else {
        s3_error!(IncompleteBody, "the body did not arrive whole")
    }
}

/// Maps an I/O error while storing an object.
pub fn write_error(error: &io::Error) -> S3Error {
    if error.kind() == io::ErrorKind::StorageFull {
        let mut full = match error.get_ref() {
            Some(reason) => s3_error!(ServiceUnavailable, "the cluster has no room for this object: {reason}"),
            None => s3_error!(ServiceUnavailable, "the disk has no room for this object"),
        };
        full.set_status_code(hyper::StatusCode::INSUFFICIENT_STORAGE);
        return full;
    }
    if error.kind() == io::ErrorKind::NotConnected {
        return s3_error!(ServiceUnavailable, "too few members of the cluster could store this object");
    }
    tracing::error!(%error, "an object cannot be written");
    let cause = service::blob_io::write_error_cause(error);
    s3_error!(InternalError, "the object cannot be written: {cause}")
}

/// Reads a body, within the limits for its size and rate.
pub struct Reader {
    body: Body,
    /// When the first part was asked for.
    begun: Option<Instant>,
    bytes: u64,
    /// If the body is the rest of a form, only its file is read.
    file_end: Option<FileEnd>,
}

impl Reader {
    pub fn new(body: Body) -> Reader {
        Reader { body, begun: None, bytes: 0, file_end: None }
    }

    /// Reads the body in the input of an operation.
    pub fn of(body: Option<StreamingBlob>) -> Reader {
        Reader::new(body.map_or_else(Body::empty, Body::from))
    }

    /// Reads the file of a form.
    pub fn of_form(rest: Body, file_end: FileEnd) -> Reader {
        Reader { file_end: Some(file_end), ..Reader::new(rest) }
    }

    /// The next bytes. `None` at the end.
    pub async fn next(&mut self) -> S3Result<Option<Bytes>> {
        let Some(mut end) = self.file_end.take() else { return self.next_frame().await };
        let mut part = Bytes::new();
        while part.is_empty() && !end.is_reached() {
            part = end.take()?;
            if part.is_empty() && !end.is_reached() {
                end.push(&self.next_frame().await?.ok_or_else(|| s3_error!(IncompleteBody, "the form has no end"))?);
            }
        }
        self.file_end = Some(end);
        Ok(Some(part).filter(|part| !part.is_empty()))
    }

    /// The bytes up to the end, or until they are too many for a small body.
    async fn start(&mut self) -> S3Result<Vec<u8>> {
        let mut start = Vec::new();
        while start.len() <= INLINE_BYTES_MAX
            && let Some(part) = self.next().await?
        {
            start.extend_from_slice(&part);
        }
        Ok(start)
    }

    async fn next_frame(&mut self) -> S3Result<Option<Bytes>> {
        loop {
            let begun = *self.begun.get_or_insert_with(Instant::now);
            let deadline = CLIENT_MIN_RATE.deadline(begun, usize::try_from(self.bytes).unwrap_or(usize::MAX));
            let Ok(frame) = timeout_at(deadline, self.body.frame()).await else {
                return Err(s3_error!(RequestTimeout, "the body did not come in time"));
            };
            match frame {
                None => return Ok(None),
                Some(Err(error)) => return Err(body_error(&*error)),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data()
                        && !data.is_empty()
                    {
                        self.bytes += data.len() as u64;
                        if OBJECT_BYTES_MAX < self.bytes {
                            return Err(too_large(self.bytes));
                        }
                        return Ok(Some(data));
                    }
                }
            }
        }
    }
}

/// The error for a body above [`OBJECT_BYTES_MAX`].
pub fn too_large(bytes: u64) -> S3Error {
    let error = s3_error!(EntityTooLarge, "upload more than 5 GiB in parts");
    error.with("ProposedSize", bytes).with("MaxSizeAllowed", OBJECT_BYTES_MAX)
}

impl IncomingBody {
    fn length(&self) -> S3Result<Option<u64>> {
        match self.bytes.map(u64::try_from) {
            Some(Ok(bytes)) if bytes <= OBJECT_BYTES_MAX => Ok(Some(bytes)),
            Some(Ok(bytes)) => Err(too_large(bytes)),
            Some(Err(_)) => Err(s3_error!(InvalidArgument, "the length of a body is not negative")),
            None => Ok(None),
        }
    }

    /// Receives the body. A short one stays in memory if `may_be_small`.
    ///
    /// # Errors
    /// The body does not match its length or checksum. No file is left.
    pub async fn receive(self, api: &Api, may_be_small: bool) -> S3Result<Received> {
        let length = self.length()?;
        let (mut reader, mut sums) = (self.reader, BodyHasher::new(&self.wanted));
        let is_form = reader.file_end.is_some();
        let may_be_small = may_be_small && length.map_or(is_form, |bytes| bytes <= INLINE_BYTES_MAX as u64);
        let start = if may_be_small { reader.start().await? } else { Vec::new() };
        let (stored, sums) = if may_be_small && start.len() <= INLINE_BYTES_MAX {
            sums.update(&start);
            (Stored::Small(start), sums)
        } else if may_be_small && !is_form {
            return Err(s3_error!(IncompleteBody, "the body is longer than announced"));
        } else {
            let _permit = upload::acquire_upload_permit(&api.verified_user()).await;
            let mut receiving = BlobWriter::new(&api.server, sums);
            match into_files(&start, &mut reader, &mut receiving, length).await {
                Ok(()) => {
                    let (files, sums) = receiving.into_parts();
                    (Stored::Files(files), sums)
                }
                Err(error) => {
                    run_blocking(move || drop(receiving)).await;
                    return Err(error);
                }
            }
        };
        let trailer =
            self.trailers.as_ref().and_then(|trailers| trailers.read(|all| self.wanted.trailer(all)).flatten());
        let checked = match length {
            Some(length) if length != reader.bytes => Err(s3_error!(IncompleteBody, "the body did not arrive whole")),
            _ if self.announced.is_some() && (trailer.is_none() || self.wanted.value.is_some()) => Err(bad_request(
                "MalformedTrailerError",
                "the checksum that x-amz-trailer names must follow the body, and only there",
            )),
            _ => sums.check(&self.wanted, trailer),
        };
        match checked {
            Ok((md5, sum)) => Ok(Received { stored, md5, sum }),
            Err(error) => {
                run_blocking(move || drop(stored)).await;
                Err(error)
            }
        }
    }
}

impl ExpectedChecksums {
    fn trailer(&self, trailers: &HeaderMap) -> Option<String> {
        let name = format!("x-amz-checksum-{}", self.algorithm?.name().to_ascii_lowercase());
        Some(trailers.get(name)?.to_str().ok()?.trim().to_owned())
    }
}

async fn into_files(
    start: &[u8],
    reader: &mut Reader,
    receiving: &mut BlobWriter<BodyHasher>,
    length: Option<u64>,
) -> S3Result<()> {
    receiving.begin(length).await.map_err(|error| write_error(&error))?;
    receiving.take(start).await.map_err(|error| write_error(&error))?;
    while let Some(part) = reader.next().await? {
        receiving.take(&part).await.map_err(|error| write_error(&error))?;
    }
    receiving.finish().await.map_err(|error| write_error(&error))
}
