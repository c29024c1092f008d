//! Blobs: `/v1/blobs/{bucket}/{name}`. Their bytes stream through in both directions.
//!
//! ```text
//! PUT     ─► may it? ─► parts of the body ─► files ─► synced ─► BLOB COMMIT
//!            (small: the whole body ─► BLOB PUT)
//! GET     ─► BLOB OPEN ─► files ─► parts of the answer
//! PUT, Larder-Copy-From ─► BLOB OPEN ─► links to the same files ─► BLOB COMMIT
//!
//! POST                 ─► {"upload": id}      an upload without a name, which may come in several parts
//! PUT  …?upload=id&offset=n
//! HEAD …?upload=id     ─► Upload-Offset: n    where to go on after a broken connection
//! POST …?upload=id                            names it; so does BLOB COMMIT, also within a transaction
//! ```
//!
//! Deliberately not here: names and conditions, which the commands check under their lock.

use super::conditions;
use super::kv::range_of;
use super::part_senders::PartSender;
use super::routing::RouteMatch;
use super::run::{NO_ESCAPE, integer, parameter};
use crate::answer::put_date;
use crate::apis::Visit;
use crate::incoming::{Broken, Incoming};
use crate::media_type;
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use base::base64;
use base::number::parse_u64;
use commands::blobs::INLINE_BYTES_MAX;
use commands::blobs::record::is_property;
use md5::{Digest, Md5};
use service::blob_io::blob_info::{BlobInfo, elements, number};
use service::blob_io::upload::{self, BlobWriter, run_blocking};
use service::blob_io::{ReadError, Unnamed};
use service::executor::{CallError, ErrorCode, OrEnded};
use std::io;
use std::ops::Range;
use wire::http::percent_decode;
use wire::value::Value;

/// What an owner says about a blob, in headers.
pub(super) const FIELD_PREFIX: &str = "larder-meta-";
/// The field with the MD5 of a blob, where an API needs it.
pub const MD5_FIELD: &[u8] = b"md5";
/// How often a GET begins again because the blob was replaced at that moment.
const TRIES_MAX: usize = 5;

/// The blob that a request is about, and how an API stores it.
#[derive(Clone, Copy, Debug)]
pub struct BlobPlace<'p> {
    bucket: &'p [u8],
    name: &'p [u8],
    /// The native API: both are as they stand in a path, with `%XX`, and headers have conditions, type and fields.
    is_native: bool,
    /// It is stored only if there is none with that name.
    is_new: bool,
    /// Kept as the field `md5`, in hexadecimal digits.
    md5: Option<[u8; 32]>,
}

impl<'p> BlobPlace<'p> {
    /// The blob that a path names.
    pub fn of(found: RouteMatch, path: &'p str) -> BlobPlace<'p> {
        let (bucket, name) = (found.capture(path, 0), found.capture(path, 1));
        BlobPlace { is_native: true, ..BlobPlace::named(bucket, name) }
    }

    /// The blob with this name, byte for byte.
    pub fn named(bucket: &'p [u8], name: &'p [u8]) -> BlobPlace<'p> {
        BlobPlace { bucket, name, is_native: false, is_new: false, md5: None }
    }

    /// The same, with the MD5 of its bytes in hexadecimal digits.
    #[must_use]
    pub fn with_md5(self, md5: [u8; 32]) -> BlobPlace<'p> {
        BlobPlace { md5: Some(md5), ..self }
    }

    /// The same, but no other blob is replaced.
    #[must_use]
    pub fn new_only(self) -> BlobPlace<'p> {
        BlobPlace { is_new: true, ..self }
    }

    /// Adds both parts to the command that was begun. Returns false if one has an invalid escape, and answers that.
    fn put(self, visit: &mut Visit<'_>) -> bool {
        for part in [self.bucket, self.name] {
            if !self.is_native {
                visit.arguments.add(part);
            } else if visit.arguments.add_decoded(part).is_none() {
                refuse(visit.answer, 400, &format!("{} {NO_ESCAPE}", String::from_utf8_lossy(part)));
                return false;
            }
        }
        true
    }
}

/// Begins a command about a blob. Returns false if its path has an invalid escape.
pub fn begin(place: BlobPlace<'_>, visit: &mut Visit<'_>, subcommand: &[u8]) -> bool {
    visit.arguments.begin(b"BLOB").add(subcommand);
    place.put(visit)
}

/// An ETag without its quotes; `*` stays what it is.
fn tag(value: &[u8]) -> &[u8] {
    let value = value.trim_ascii();
    let value = value.strip_prefix(b"W/").unwrap_or(value);
    value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\"")).unwrap_or(value)
}

fn put_conditions(place: BlobPlace<'_>, visit: &mut Visit<'_>) {
    if place.is_new {
        visit.arguments.add(b"IFNONEMATCH").add(b"*");
    }
    if !place.is_native {
        return;
    }
    for (header, word) in [("if-match", &b"IFMATCH"[..]), ("if-none-match", b"IFNONEMATCH")] {
        if let Some(value) = visit.request.header(header) {
            visit.arguments.add(word).add(tag(value));
        }
    }
}

/// Adds what is said about the blob.
fn put_options(place: BlobPlace<'_>, visit: &mut Visit<'_>) {
    put_conditions(place, visit);
    if let Some(md5) = &place.md5 {
        visit.arguments.add(b"META").add(MD5_FIELD).add(md5);
    }
    if place.is_native {
        put_properties(visit);
    }
}

/// As [`put_options`]. Without any properties in the headers, the copy has those of its source.
fn put_options_of_copy(place: BlobPlace<'_>, visit: &mut Visit<'_>, source: &BlobInfo) {
    put_conditions(place, visit);
    if place.is_native && put_properties(visit) {
        return;
    }
    visit.arguments.add(b"TYPE").add(&source.media_type);
    for (name, value) in &source.fields {
        visit.arguments.add(b"META").add(name).add(value);
    }
}

/// Adds type and fields. Returns whether there were any.
fn put_properties(visit: &mut Visit<'_>) -> bool {
    let count = visit.arguments.args().count();
    if let Some(media_type) = media_type::said(visit.request) {
        visit.arguments.add(b"TYPE").add(media_type);
    }
    for (name, value) in visit.request.headers() {
        let prefix =
            name.get(..FIELD_PREFIX.len()).filter(|prefix| prefix.eq_ignore_ascii_case(FIELD_PREFIX.as_bytes()));
        if prefix.is_some() {
            visit.arguments.add(b"META").add(&name[FIELD_PREFIX.len()..]).add(value);
        }
    }
    count < visit.arguments.args().count()
}

/// Runs the command that was begun. If it succeeded, its reply is the new blob's ETag.
async fn answer_stored(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let reply = visit.execute().await?;
    let etag = Value::of_reply(&visit.executor.replies()[reply]);
    let etag = format!("\"{}\"", String::from_utf8_lossy(etag.as_bytes().unwrap_or_default()));
    visit.answer.status(204).header("etag", etag);
    Ok(())
}

/// Creates a bucket if it does not exist.
///
/// # Errors
/// The connection must end.
pub async fn ensure_bucket(visit: &mut Visit<'_>, bucket: &[u8]) -> Result<(), CallError> {
    visit.arguments.begin(b"BLOB").add(b"CREATE").add(bucket);
    if let Err(error) = visit.execute().await.or_ended()?
        && error.code() != ErrorCode::BucketExists
    {
        tracing::warn!(%error, "a bucket cannot be created");
    }
    Ok(())
}

/// Why an upload ended before its end. The answer says so, unless the client has gone.
enum Failed {
    Call(CallError),
    Answered,
}

impl From<CallError> for Failed {
    fn from(error: CallError) -> Failed {
        Failed::Call(error)
    }
}

fn fail(visit: &mut Visit<'_>, status: u16, detail: &str) -> Failed {
    refuse(visit.answer, status, detail);
    Failed::Answered
}

fn broken(visit: &mut Visit<'_>, broken: Broken) -> Failed {
    match broken {
        Broken::Gone(end) => Failed::Call(end.into()),
        Broken::TooSlow => fail(visit, 408, "the body of the request did not come in time"),
        Broken::Syntax => fail(visit, 400, "the chunks of the body are not spelled as HTTP/1.1 has them"),
    }
}

fn unwritable(visit: &mut Visit<'_>, error: &io::Error) -> Failed {
    if error.kind() == io::ErrorKind::StorageFull {
        return fail(visit, 507, "the disk has no room for this blob (blob-free-min is left free)");
    }
    if error.kind() == io::ErrorKind::NotConnected {
        return fail(visit, 503, "too few members of the cluster could store this blob");
    }
    tracing::error!(%error, "a blob cannot be written");
    fail(visit, 500, "the blob cannot be written; see the server's log")
}

const TOO_MANY: &str = "there are too many uploads, or another node leads now; send it again";
pub(super) const MD5_MALFORMED: &str = "Content-MD5 is 16 bytes in base64";
pub(super) const WRONG_MD5: &str = "the body is not the one that Content-MD5 describes";

/// The MD5 that the body must have, if the client says.
fn md5_wanted(visit: &mut Visit<'_>) -> Result<Option<[u8; 16]>, Failed> {
    let Some(value) = visit.request.header("content-md5") else { return Ok(None) };
    match base64::decode(value.trim_ascii()).map(<[u8; 16]>::try_from) {
        Some(Ok(sum)) => Ok(Some(sum)),
        _ => Err(fail(visit, 400, MD5_MALFORMED)),
    }
}

/// Receives a body into files. `first` is what has been received of it already.
///
/// If the client goes or stalls, and `keeps` is set, what has arrived stays.
async fn receive(
    visit: &mut Visit<'_>,
    incoming: &mut Incoming,
    first: &[u8],
    keeps: bool,
) -> Result<(Vec<Unnamed>, Option<Broken>), Failed> {
    let wanted = md5_wanted(visit)?;
    let _place = upload::acquire_upload_permit().await;
    incoming.begin_anew();
    let mut receiving = BlobWriter::new(visit.executor.server(), wanted.map(|_| Md5::new()));
    if let Err(error) = receiving.begin(incoming.length()).await {
        return Err(unwritable(visit, &error));
    }
    let (mut part, mut end) = (Vec::new(), None);
    let mut written = receiving.take(first).await;
    while written.is_ok() && end.is_none() {
        match incoming.next(visit.socket, &mut part).await {
            Ok(()) if part.is_empty() => break,
            Ok(()) => written = receiving.take(&part).await,
            Err(stopped @ (Broken::Gone(_) | Broken::TooSlow)) if keeps => end = Some(stopped),
            Err(other) => {
                let failed = broken(visit, other);
                run_blocking(move || drop(receiving)).await;
                return Err(failed);
            }
        }
    }
    if written.is_ok() {
        written = receiving.finish().await;
    }
    match written {
        Ok(()) => {
            let (pieces, md5) = receiving.into_parts();
            if end.is_none() && md5.map(|md5| <[u8; 16]>::from(md5.finalize())) != wanted {
                run_blocking(move || drop(pieces)).await;
                return Err(fail(visit, 400, WRONG_MD5));
            }
            Ok((pieces, end))
        }
        Err(error) => {
            run_blocking(move || drop(receiving)).await;
            Err(unwritable(visit, &error))
        }
    }
}

/// Stores a blob with the bytes and the fields of another one.
///
/// # Errors
/// The connection must end.
pub async fn put_copy_of(place: BlobPlace<'_>, visit: &mut Visit<'_>, source: BlobPlace<'_>) -> Result<(), CallError> {
    let done = copy(place, visit, source).await;
    answered(visit, done)
}

/// Gives these files a name, and answers as PUT does.
///
/// # Errors
/// The connection must end.
pub async fn put_files(place: BlobPlace<'_>, visit: &mut Visit<'_>, files: Vec<Unnamed>) -> Result<(), CallError> {
    let done = name(place, visit, files, None).await;
    answered(visit, done)
}

/// Receives a body into files without a name. `None` if that failed; the answer says why.
///
/// # Errors
/// The connection must end.
pub async fn receive_files(visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<Option<Vec<Unnamed>>, CallError> {
    match receive(visit, incoming, &[], false).await {
        Ok((files, _)) => Ok(Some(files)),
        Err(failed) => answered(visit, Err(failed)).map(|()| None),
    }
}

/// Puts the error of a command into the response. The APIs of kalavara and minikeyvalue then go by its status.
fn answered(visit: &mut Visit<'_>, done: Result<(), Failed>) -> Result<(), CallError> {
    match done {
        Ok(()) | Err(Failed::Answered) => {}
        Err(Failed::Call(CallError::Reply(error))) => _ = refuse_error(visit.answer, &error),
        Err(Failed::Call(ended)) => return Err(ended),
    }
    Ok(())
}

/// PUT. The body arrives while this runs.
pub async fn put(place: BlobPlace<'_>, visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    if !place.is_native {
        let done = put_whole(place, visit, incoming).await;
        return answered(visit, done);
    }
    let done = match parameter(visit, "upload") {
        Err(wrong) => Err(fail(visit, 400, &wrong)),
        Ok(Some(upload)) => put_part(place, visit, incoming, &upload).await,
        Ok(None) => match visit.request.header("larder-copy-from") {
            Some(source) => put_copy(place, visit, source).await,
            None => put_whole(place, visit, incoming).await,
        },
    };
    answered(visit, done)
}

async fn put_whole(place: BlobPlace<'_>, visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), Failed> {
    // Who may not store it, or only on a condition that does not hold, need not send it.
    if !may_store(place, visit).await? {
        return Err(Failed::Answered);
    }
    let (mut first, mut part) = (Vec::new(), Vec::new());
    if incoming.length().is_none_or(|bytes| bytes <= INLINE_BYTES_MAX as u64) {
        while first.len() <= INLINE_BYTES_MAX {
            incoming.next(visit.socket, &mut part).await.map_err(|error| broken(visit, error))?;
            first.extend_from_slice(&part);
            if part.is_empty() {
                if md5_wanted(visit)?.is_some_and(|wanted| wanted != <[u8; 16]>::from(Md5::digest(&first))) {
                    return Err(fail(visit, 400, WRONG_MD5));
                }
                let place = BlobPlace { md5: incoming.md5(), ..place };
                return put_small(place, visit, &first).await;
            }
        }
    }
    let (pieces, _) = receive(visit, incoming, &first, false).await?;
    name(BlobPlace { md5: incoming.md5(), ..place }, visit, pieces, None).await
}

/// Stores a blob with the bytes of another one. Large ones are not copied: both have links to the same files.
async fn put_copy(place: BlobPlace<'_>, visit: &mut Visit<'_>, source: &[u8]) -> Result<(), Failed> {
    let source = source.strip_prefix(b"/").unwrap_or(source);
    let mut decoded = Vec::new();
    let parts = percent_decode(source, &mut decoded).and_then(|()| memchr::memchr(b'/', &decoded));
    let Some(slash) = parts else { return Err(fail(visit, 400, "Larder-Copy-From is a path: bucket/name")) };
    copy(place, visit, BlobPlace::named(&decoded[..slash], &decoded[slash + 1..])).await
}

async fn copy(place: BlobPlace<'_>, visit: &mut Visit<'_>, source: BlobPlace<'_>) -> Result<(), Failed> {
    for _ in 0..TRIES_MAX {
        begin(source, visit, b"OPEN");
        let Some(blob) = opened(visit).await? else { return Err(Failed::Answered) };
        if let Some(body) = &blob.body {
            begin(place, visit, b"PUT");
            visit.arguments.add(body);
            put_options_of_copy(place, visit, &blob);
            return answer_stored(visit).await.map_err(Failed::Call);
        }
        let linked = visit.executor.server().blob_io().link(&blob.pieces).await;
        match linked {
            Ok(pieces) => return name(place, visit, pieces, Some(&blob)).await,
            // It was replaced at this moment.
            Err(ReadError::Absent(_)) => {}
            Err(ReadError::Io(error)) => return Err(unwritable(visit, &error)),
            Err(error) => {
                tracing::error!(%error, "a blob cannot be copied");
                return Err(fail(visit, 500, "the blob cannot be copied; see the server's log"));
            }
        }
    }
    Err(fail(visit, 503, "the source is replaced all the time"))
}

/// Gives these files a name, or removes them.
async fn name(
    place: BlobPlace<'_>,
    visit: &mut Visit<'_>,
    pieces: Vec<Unnamed>,
    source: Option<&BlobInfo>,
) -> Result<(), Failed> {
    let Some(id) = visit.executor.server().blob_io().offer(pieces).await else {
        return Err(fail(visit, 503, TOO_MANY));
    };
    let stored = commit(place, visit, &id, source).await;
    // If the command has refused it, its files go.
    visit.executor.server().blob_io().withdraw(&id).await;
    stored.map_err(Failed::Call)
}

async fn may_store(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<bool, Failed> {
    if !begin(place, visit, b"CHECK") {
        return Ok(false);
    }
    put_options(place, visit);
    visit.execute().await?;
    Ok(true)
}

async fn put_small(place: BlobPlace<'_>, visit: &mut Visit<'_>, body: &[u8]) -> Result<(), Failed> {
    begin(place, visit, b"PUT");
    visit.arguments.add(body);
    put_options(place, visit);
    answer_stored(visit).await.map_err(Failed::Call)
}

async fn commit(
    place: BlobPlace<'_>,
    visit: &mut Visit<'_>,
    upload: &[u8],
    source: Option<&BlobInfo>,
) -> Result<(), CallError> {
    if !begin(place, visit, b"COMMIT") {
        return Ok(());
    }
    visit.arguments.add(upload);
    match source {
        None => put_options(place, visit),
        Some(source) => put_options_of_copy(place, visit, source),
    }
    answer_stored(visit).await
}

/// Bytes of an upload. `None` if there is none; the answer says so.
async fn upload_bytes(place: BlobPlace<'_>, visit: &mut Visit<'_>, upload: &[u8]) -> Result<Option<u64>, CallError> {
    if !begin(place, visit, b"PARTS") {
        return Ok(None);
    }
    visit.arguments.add(upload).add(b"0").add(b"0");
    let reply = visit.execute().await?;
    Ok(Some(number(&elements(&Value::of_reply(&visit.executor.replies()[reply]))[2]) as u64))
}

fn refuse_offset(visit: &mut Visit<'_>, bytes: u64) -> Failed {
    let detail = "the part does not begin where the upload ends";
    refuse(visit.answer, 409, detail).header("upload-offset", bytes.to_string());
    Failed::Answered
}

/// Receives a part of an upload that has no name yet. What arrived before a broken connection stays.
async fn put_part(
    place: BlobPlace<'_>,
    visit: &mut Visit<'_>,
    incoming: &mut Incoming,
    upload: &[u8],
) -> Result<(), Failed> {
    let offset = match integer(visit, "offset") {
        Ok(offset) => offset.as_deref().map_or(Some(0), parse_u64),
        Err(_) => None,
    };
    let Some(offset) = offset else { return Err(fail(visit, 400, "offset is a number of bytes")) };
    let bytes = upload_bytes(place, visit, upload).await?.ok_or(Failed::Answered)?;
    if offset != bytes {
        return Err(refuse_offset(visit, bytes));
    }
    let sender = PartSender::of(upload);
    let (pieces, mut end) = receive(visit, incoming, &[], true).await?;
    if let Some(end) = end.take_if(|_| !sender.is_alone()) {
        run_blocking(move || drop(pieces)).await;
        return Err(broken(visit, end));
    }
    let pieces: Vec<Unnamed> = pieces.into_iter().filter(|piece| piece.bytes() > 0).collect();
    if !pieces.is_empty() {
        add_part(place, visit, upload, offset, pieces).await?;
    }
    if let Some(end) = end {
        return Err(broken(visit, end));
    }
    let bytes = upload_bytes(place, visit, upload).await?.ok_or(Failed::Answered)?;
    visit.answer.status(204).header("upload-offset", bytes.to_string());
    Ok(())
}

async fn add_part(
    place: BlobPlace<'_>,
    visit: &mut Visit<'_>,
    upload: &[u8],
    offset: u64,
    pieces: Vec<Unnamed>,
) -> Result<(), Failed> {
    let Some(file) = visit.executor.server().blob_io().offer(pieces).await else {
        return Err(fail(visit, 503, TOO_MANY));
    };
    begin(place, visit, b"PART");
    visit.arguments.add(upload).add(b"0").add(&file).add(b"OFFSET").add(offset.to_string().as_bytes());
    let reply = visit.execute().await;
    // If the command has refused it, its files go.
    visit.executor.server().blob_io().withdraw(&file).await;
    if matches!(&reply, Err(CallError::Reply(error)) if error.code() == ErrorCode::Offset) {
        // Another client was faster.
        let bytes = upload_bytes(place, visit, upload).await?.ok_or(Failed::Answered)?;
        return Err(refuse_offset(visit, bytes));
    }
    reply?;
    Ok(())
}

/// POST: begins an upload without a name, or names one.
pub async fn post(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if !visit.arguments.body().is_empty() {
        refuse(visit.answer, 400, "POST begins an upload or gives it its name; bytes come with PUT");
        return Ok(());
    }
    match parameter(visit, "upload") {
        Ok(Some(upload)) if !upload.is_empty() => commit(place, visit, &upload, None).await,
        Ok(_) => {
            if !begin(place, visit, b"BEGIN") {
                return Ok(());
            }
            put_properties(visit);
            let reply = visit.execute().await?;
            let id = Value::of_reply(&visit.executor.replies()[reply]);
            let id = String::from_utf8_lossy(id.as_bytes().unwrap_or_default()).into_owned();
            let answer = visit.answer.status(201).header("content-type", "application/json");
            answer.body().extend_from_slice(format!("{{\"upload\":\"{id}\"}}").as_bytes());
            Ok(())
        }
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            Ok(())
        }
    }
}

/// DELETE.
pub async fn delete(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let done = remove(place, visit).await;
    answered(visit, done.map_err(Failed::Call))
}

async fn remove(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if place.is_native
        && let Ok(Some(upload)) = parameter(visit, "upload")
    {
        return delete_upload(place, visit, &upload).await;
    }
    if !begin(place, visit, b"DEL") {
        return Ok(());
    }
    put_conditions(place, visit);
    let reply = visit.execute().await?;
    if visit.executor.replies()[reply.clone()] == *b":1\r\n" {
        visit.answer.status(204);
    } else {
        refuse(visit.answer, 404, "there is no such blob");
    }
    Ok(())
}

async fn delete_upload(place: BlobPlace<'_>, visit: &mut Visit<'_>, upload: &[u8]) -> Result<(), CallError> {
    if !begin(place, visit, b"ABORT") {
        return Ok(());
    }
    visit.arguments.add(upload);
    let reply = visit.execute().await?;
    if visit.executor.replies()[reply.clone()] == *b":1\r\n" {
        visit.answer.status(204);
    } else {
        refuse(visit.answer, 404, "there is no such upload");
    }
    Ok(())
}

/// Writes the headers of an answer with this blob.
fn put_headers(visit: &mut Visit<'_>, blob: &BlobInfo) {
    let mut modified = Vec::new();
    put_date(blob.modified_ms.div_euclid(1_000), &mut modified);
    visit.answer.header("etag", &blob.etag).header("last-modified", modified).lines("accept-ranges: bytes\r\n");
    media_type::put_of_blob(visit.answer, &blob.media_type);
    for (name, value) in blob.fields.iter().filter(|(name, _)| !is_property(name)) {
        visit.answer.header(&format!("{FIELD_PREFIX}{}", String::from_utf8_lossy(name)), value);
    }
}

/// GET and HEAD.
pub async fn get(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let done = send(place, visit).await;
    answered(visit, done.map_err(Failed::Call))
}

async fn send(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if place.is_native
        && let Ok(Some(upload)) = parameter(visit, "upload")
    {
        return tell_upload(place, visit, &upload).await;
    }
    for _ in 0..TRIES_MAX {
        let Some(blob) = open(place, visit).await? else { return Ok(()) };
        if conditions::are_given(visit.request) && !conditions::hold(visit.request, visit.answer, &blob.etag, "") {
            return Ok(());
        }
        let Some(part) = part_of(visit, &blob) else { return Ok(()) };
        let is_part = part.end - part.start != blob.bytes;
        visit.answer.status(if is_part { 206 } else { 200 });
        if is_part {
            let said = format!("bytes {}-{}/{}", part.start, part.end - 1, blob.bytes);
            visit.answer.header("content-range", said);
        }
        put_headers(visit, &blob);
        if visit.request.method == Method::Head {
            visit.answer.announce(part.end - part.start);
            return Ok(());
        }
        if let Some(body) = blob.body {
            visit.answer.body().extend_from_slice(&body[part.start as usize..part.end as usize]);
            return Ok(());
        }
        let pins = visit.executor.server().blob_io().pin(&blob.pieces);
        // A single file stays readable once it is open. Of several, the later ones might be gone already.
        if blob.pieces.len() > 1 {
            match open(place, visit).await? {
                Some(now) if now.pieces == blob.pieces => {}
                Some(_) => continue,
                None => return Ok(()),
            }
        }
        let opened = visit.executor.server().blob_io().read(pins, blob.pieces, part.clone()).await;
        match opened {
            Ok(outgoing) => {
                visit.answer.announce(part.end - part.start).stream_blob(outgoing);
                return Ok(());
            }
            // It was replaced at this moment.
            Err(ReadError::Absent(_)) => {}
            Err(error) => {
                tracing::error!(%error, path = visit.request.path, "a blob cannot be read");
                refuse(visit.answer, 500, "the blob is damaged or cannot be read; see the server's log");
                return Ok(());
            }
        }
    }
    tracing::error!(path = visit.request.path, "a blob has a name but no file");
    refuse(visit.answer, 500, "the bytes of the blob are missing; see the server's log");
    Ok(())
}

async fn open(place: BlobPlace<'_>, visit: &mut Visit<'_>) -> Result<Option<BlobInfo>, CallError> {
    if begin(place, visit, b"OPEN") { opened(visit).await } else { Ok(None) }
}

/// Runs the BLOB OPEN that was begun.
async fn opened(visit: &mut Visit<'_>) -> Result<Option<BlobInfo>, CallError> {
    let reply = visit.execute().await?;
    Ok(Some(BlobInfo::of(&Value::of_reply(&visit.executor.replies()[reply]))))
}

/// The part of a blob that the request wants. `None` if there is no such part; the answer says so.
fn part_of(visit: &mut Visit<'_>, blob: &BlobInfo) -> Option<Range<u64>> {
    let is_current = visit.request.header("if-range").is_none_or(|known| known == blob.etag.as_bytes());
    let has_ranges = visit.request.method == Method::Get && is_current;
    let Some(range) = visit.request.header("range").filter(|_| has_ranges).and_then(range_of) else {
        return Some(0..blob.bytes);
    };
    let part = range.within(blob.bytes as usize).map(|part| part.start as u64..part.end as u64);
    if part.is_none() {
        let detail = format!("the blob has {} bytes", blob.bytes);
        refuse(visit.answer, 416, &detail).header("content-range", format!("bytes */{}", blob.bytes));
    }
    part
}

async fn tell_upload(place: BlobPlace<'_>, visit: &mut Visit<'_>, upload: &[u8]) -> Result<(), CallError> {
    if let Some(bytes) = upload_bytes(place, visit, upload).await? {
        visit.answer.status(204).header("upload-offset", bytes.to_string());
    }
    Ok(())
}
