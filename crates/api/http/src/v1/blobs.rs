//! Blobs: `/v1/blobs/{bucket}/{name}`. Their bytes stream through in both directions.
//!
//! ```text
//! PUT     ─► BLOB CHECK ─► parts of the body ─► files ─► synced ─► BLOB COMMIT
//!            (small: the whole body ─► BLOB PUT)
//! GET     ─► BLOB OPEN ─► files ─► parts of the response
//! PUT, Larder-Copy-From ─► BLOB OPEN ─► links to the same files ─► BLOB COMMIT
//!
//! POST                 ─► {"upload": id}      starts a resumable upload
//! PUT  …?upload=id&offset=n
//! HEAD …?upload=id     ─► Upload-Offset: n    where to resume after a broken connection
//! POST …?upload=id                            completes it; so does BLOB COMMIT, also within a transaction
//! ```
//!
//! Deliberately not here: names and conditions, which the commands check under their lock.

use super::conditions;
use super::digests::Digests;
use super::kv::range_of;
use super::part_senders::PartSender;
use super::routing::RouteMatch;
use super::run::{INVALID_ESCAPE, integer, parameter};
use crate::context::RequestContext;
use crate::incoming::{BodyError, Incoming};
use crate::media_type;
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use crate::response::put_date;
use base::number::parse_u64;
use config::redact::UserData;
use engine::blob_record::is_property;
use engine::staging::INLINE_BYTES_MAX;
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::offer::{OFFER_LOST, Offer};
use service::blob_io::upload::{self, BlobWriter};
use service::blob_io::{ReadError, Unnamed};
use service::executor::{CallError, ErrorCode, OrEnded};
use service::tasks::run_blocking;
use std::io;
use std::ops::Range;
use wire::http::percent_decode;
use wire::value::Value;

/// The prefix of headers with user metadata.
const FIELD_PREFIX: &str = "larder-meta-";
/// The field with the MD5 of a blob, where an API needs it.
pub const MD5_FIELD: &str = "md5";
/// How often a GET begins again because the blob was replaced at that moment.
const TRIES_MAX: usize = 5;

/// The blob that a request is about, and how an API stores it.
#[derive(Clone, Copy, Debug)]
pub struct BlobRef<'p> {
    bucket: &'p [u8],
    name: &'p [u8],
    /// The native API: both are as they stand in a path, with `%XX`, and headers have conditions, type and fields.
    is_native: bool,
    /// It is stored only if there is none with that name.
    is_new: bool,
    /// Kept as the field `md5`, in hexadecimal digits.
    md5: Option<[u8; 32]>,
}

impl<'p> BlobRef<'p> {
    /// The blob that a path names.
    pub fn of(found: RouteMatch, path: &'p str) -> BlobRef<'p> {
        let (bucket, name) = (found.capture(path, 0), found.capture(path, 1));
        BlobRef { is_native: true, ..BlobRef::named(bucket, name) }
    }

    /// The blob with this name, byte for byte.
    pub fn named(bucket: &'p [u8], name: &'p [u8]) -> BlobRef<'p> {
        BlobRef { bucket, name, is_native: false, is_new: false, md5: None }
    }

    /// The same, with the MD5 of its bytes in hexadecimal digits.
    #[must_use]
    pub fn with_md5(self, md5: [u8; 32]) -> BlobRef<'p> {
        BlobRef { md5: Some(md5), ..self }
    }

    /// The same, but no other blob is replaced.
    #[must_use]
    pub fn new_only(self) -> BlobRef<'p> {
        BlobRef { is_new: true, ..self }
    }

    /// Adds both parts to the command that was begun. Returns false if one has an invalid escape, and sets the error response.
    fn put(self, ctx: &mut RequestContext<'_>) -> bool {
        for part in [self.bucket, self.name] {
            if !self.is_native {
                ctx.arguments.add(part);
            } else if ctx.arguments.add_decoded(part).is_none() {
                refuse(ctx.response, 400, &format!("{} {INVALID_ESCAPE}", String::from_utf8_lossy(part)));
                return false;
            }
        }
        true
    }
}

/// Begins a command about a blob. Returns false if its path has an invalid escape.
pub fn begin(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, subcommand: &[u8]) -> bool {
    ctx.arguments.begin(b"BLOB").add(subcommand);
    blob_ref.put(ctx)
}

/// The version that the request names. An invalid escape gives an ID that no version has.
fn version_of(blob_ref: BlobRef<'_>, ctx: &RequestContext<'_>) -> Option<Vec<u8>> {
    blob_ref.is_native.then(|| parameter(ctx, "version-id").unwrap_or(Some(Vec::new())))?
}

fn put_version(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) {
    if let Some(id) = version_of(blob_ref, ctx) {
        ctx.arguments.add(b"VERSION").add(&id);
    }
}

/// An ETag without its quotes; `*` stays what it is.
fn tag(value: &[u8]) -> &[u8] {
    let value = value.trim_ascii();
    let value = value.strip_prefix(b"W/").unwrap_or(value);
    value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\"")).unwrap_or(value)
}

fn put_conditions(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) {
    if blob_ref.is_new {
        ctx.arguments.add(b"IFNONEMATCH").add(b"*");
    }
    if !blob_ref.is_native {
        return;
    }
    for (header, arg) in [("if-match", &b"IFMATCH"[..]), ("if-none-match", b"IFNONEMATCH")] {
        if let Some(value) = ctx.request.header(header) {
            ctx.arguments.add(arg).add(tag(value));
        }
    }
}

/// Adds the blob's conditions and metadata.
fn put_options(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) {
    put_conditions(blob_ref, ctx);
    if let Some(md5) = &blob_ref.md5 {
        ctx.arguments.add(b"META").add(MD5_FIELD.as_bytes()).add(md5);
    }
    if blob_ref.is_native {
        put_properties(ctx);
    }
}

/// As [`put_options`]. Without any properties in the headers, the copy has those of its source.
fn put_options_of_copy(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, source: &BlobInfo) {
    put_conditions(blob_ref, ctx);
    if blob_ref.is_native && put_properties(ctx) {
        return;
    }
    ctx.arguments.add(b"TYPE").add(&source.media_type);
    for (name, value) in &source.fields {
        ctx.arguments.add(b"META").add(name).add(value);
    }
}

/// Adds type and fields. Returns whether there were any.
fn put_properties(ctx: &mut RequestContext<'_>) -> bool {
    let count = ctx.arguments.args().count();
    if let Some(media_type) = media_type::of_request(ctx.request) {
        ctx.arguments.add(b"TYPE").add(media_type);
    }
    for (name, value) in ctx.request.headers() {
        let prefix =
            name.get(..FIELD_PREFIX.len()).filter(|prefix| prefix.eq_ignore_ascii_case(FIELD_PREFIX.as_bytes()));
        if prefix.is_some() {
            ctx.arguments.add(b"META").add(&name[FIELD_PREFIX.len()..]).add(value);
        }
    }
    count < ctx.arguments.args().count()
}

/// Runs the command that was begun. If it succeeded, its reply is the new blob's ETag.
async fn execute_store(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let reply = ctx.execute().await?;
    let etag = Value::of_reply(&ctx.executor.replies()[reply]);
    let etag = format!("\"{}\"", String::from_utf8_lossy(etag.as_bytes().unwrap_or_default()));
    ctx.response.status(204).header("etag", etag);
    Ok(())
}

/// Creates a bucket if it does not exist.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn ensure_bucket(ctx: &mut RequestContext<'_>, bucket: &[u8]) -> Result<(), CallError> {
    ctx.arguments.begin(b"BLOB").add(b"CREATE").add(bucket);
    if let Err(error) = ctx.execute().await.or_ended()?
        && error.code() != ErrorCode::BucketExists
    {
        tracing::warn!(error = %UserData(&error), "cannot create the bucket");
    }
    Ok(())
}

/// Why an upload ended before its end. The error response is set, unless the client has gone.
enum Failed {
    Call(CallError),
    Responded,
}

impl From<CallError> for Failed {
    fn from(error: CallError) -> Failed {
        Failed::Call(error)
    }
}

fn fail(ctx: &mut RequestContext<'_>, status: u16, detail: &str) -> Failed {
    refuse(ctx.response, status, detail);
    Failed::Responded
}

fn body_error(ctx: &mut RequestContext<'_>, body_error: BodyError) -> Failed {
    match body_error {
        BodyError::Disconnected(end) => Failed::Call(end.into()),
        BodyError::TooSlow => fail(ctx, 408, "the body of the request did not come in time"),
        BodyError::Syntax => fail(ctx, 400, "the chunks of the body are not spelled as HTTP/1.1 has them"),
    }
}

fn unwritable(ctx: &mut RequestContext<'_>, error: &io::Error) -> Failed {
    if error.kind() == io::ErrorKind::StorageFull {
        return match error.get_ref() {
            Some(reason) => fail(ctx, 507, &format!("the cluster has no room for this blob: {reason}")),
            None => {
                fail(ctx, 507, "the disk has no room for this blob (blob-free-min is left free), or no free inodes")
            }
        };
    }
    if error.kind() == io::ErrorKind::NotConnected {
        return fail(ctx, 503, "too few members of the cluster could store this blob");
    }
    tracing::error!(%error, "cannot write the blob");
    fail(ctx, 500, &format!("the blob cannot be written: {}", service::blob_io::write_error_cause(error)))
}

const TOO_MANY: &str = "there are too many uploads, or another node leads now; send it again";

/// Receives a body into files. `first` is what has been received of it already.
///
/// If the client goes or stalls, and `keeps` is set, what has arrived stays.
async fn receive(
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
    first: &[u8],
    keeps: bool,
) -> Result<(Vec<Unnamed>, Option<BodyError>), Failed> {
    let digests = Digests::of(ctx.request).map_err(|problem| fail(ctx, 400, &problem))?;
    let since_ns = env::monotonic_ns();
    let _permit = upload::acquire_upload_permit(ctx.executor.session().user.name()).await;
    incoming.restart_timer();
    let mut receiving = BlobWriter::new(ctx.executor.server(), digests);
    if let Err(error) = receiving.begin(incoming.length()).await {
        return Err(unwritable(ctx, &error));
    }
    let waited_ns = env::monotonic_ns().saturating_sub(since_ns);
    let (mut part, mut end) = (Vec::new(), None);
    let mut written = receiving.take(first).await;
    while written.is_ok() && end.is_none() {
        match incoming.next(ctx.socket, &mut part).await {
            Ok(()) if part.is_empty() => break,
            Ok(()) => written = receiving.take(&part).await,
            Err(stopped @ (BodyError::Disconnected(_) | BodyError::TooSlow)) if keeps => end = Some(stopped),
            Err(other) => {
                let failed = body_error(ctx, other);
                run_blocking(move || drop(receiving)).await;
                return Err(failed);
            }
        }
    }
    // The time in which the body arrives is no wait.
    let since_ns = env::monotonic_ns().saturating_sub(waited_ns);
    if written.is_ok() {
        written = receiving.finish().await;
    }
    if !keeps {
        ctx.executor.note_wait(since_ns, ctx.socket).await;
    }
    match written {
        Ok(()) => {
            let (blob_files, digests) = receiving.into_parts();
            if let (None, Err(problem)) = (&end, digests.finish()) {
                run_blocking(move || drop(blob_files)).await;
                return Err(fail(ctx, 400, &problem));
            }
            Ok((blob_files, end))
        }
        Err(error) => {
            run_blocking(move || drop(receiving)).await;
            Err(unwritable(ctx, &error))
        }
    }
}

/// Stores a blob with the bytes and the fields of another one.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn put_copy_of(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    source: BlobRef<'_>,
) -> Result<(), CallError> {
    let done = copy(blob_ref, ctx, source).await;
    finish_response(ctx, done)
}

/// Gives these files a name, and responds as PUT does.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn put_files(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    files: Vec<Unnamed>,
) -> Result<(), CallError> {
    let done = name(blob_ref, ctx, files).await;
    finish_response(ctx, done)
}

/// Receives a body into files without a name. `None` if that failed; the error response is set.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn receive_files(
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
) -> Result<Option<Vec<Unnamed>>, CallError> {
    match receive(ctx, incoming, &[], false).await {
        Ok((files, _)) => Ok(Some(files)),
        Err(failed) => finish_response(ctx, Err(failed)).map(|()| None),
    }
}

/// Puts the error of a command into the response. The APIs of kalavara and minikeyvalue then go by its status.
fn finish_response(ctx: &mut RequestContext<'_>, done: Result<(), Failed>) -> Result<(), CallError> {
    match done {
        Ok(()) | Err(Failed::Responded) => {}
        Err(Failed::Call(CallError::Reply(error))) => _ = refuse_error(ctx.response, &error),
        Err(Failed::Call(ended)) => return Err(ended),
    }
    Ok(())
}

/// PUT. The body arrives while this runs.
pub async fn put(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
) -> Result<(), CallError> {
    if !blob_ref.is_native {
        let done = put_whole(blob_ref, ctx, incoming).await;
        return finish_response(ctx, done);
    }
    let done = match parameter(ctx, "upload") {
        Err(message) => Err(fail(ctx, 400, &message)),
        Ok(Some(upload)) => put_part(blob_ref, ctx, incoming, &upload).await,
        Ok(None) => match ctx.request.header("larder-copy-from") {
            Some(source) => put_copy(blob_ref, ctx, source).await,
            None => put_whole(blob_ref, ctx, incoming).await,
        },
    };
    finish_response(ctx, done)
}

async fn put_whole(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, incoming: &mut Incoming) -> Result<(), Failed> {
    // Check permissions and preconditions first, so that a refused client need not send the body.
    if !may_store(blob_ref, ctx, incoming.length()).await? {
        return Err(Failed::Responded);
    }
    let (mut first, mut part) = (Vec::new(), Vec::new());
    if incoming.length().is_none_or(|bytes| bytes <= INLINE_BYTES_MAX as u64) {
        while first.len() <= INLINE_BYTES_MAX {
            incoming.next(ctx.socket, &mut part).await.map_err(|error| body_error(ctx, error))?;
            first.extend_from_slice(&part);
            if part.is_empty() {
                Digests::check(ctx.request, &first).map_err(|problem| fail(ctx, 400, &problem))?;
                let blob_ref = BlobRef { md5: incoming.md5(), ..blob_ref };
                return put_small(blob_ref, ctx, &first).await;
            }
        }
    }
    let (blob_files, _) = receive(ctx, incoming, &first, false).await?;
    name(BlobRef { md5: incoming.md5(), ..blob_ref }, ctx, blob_files).await
}

/// Stores a blob with the bytes of another one. Large ones are not copied: both have links to the same files.
async fn put_copy(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, source: &[u8]) -> Result<(), Failed> {
    let source = source.strip_prefix(b"/").unwrap_or(source);
    let mut decoded = Vec::new();
    let parts = percent_decode(source, &mut decoded).and_then(|()| memchr::memchr(b'/', &decoded));
    let Some(slash) = parts else { return Err(fail(ctx, 400, "Larder-Copy-From is a path: bucket/name")) };
    copy(blob_ref, ctx, BlobRef::named(&decoded[..slash], &decoded[slash + 1..])).await
}

async fn copy(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, source: BlobRef<'_>) -> Result<(), Failed> {
    for _ in 0..TRIES_MAX {
        begin(source, ctx, b"OPEN");
        put_version(blob_ref, ctx);
        let Some(blob) = opened(ctx).await? else { return Err(Failed::Responded) };
        if let Some(body) = &blob.body {
            begin(blob_ref, ctx, b"PUT");
            ctx.arguments.add(body);
            put_options_of_copy(blob_ref, ctx, &blob);
            return execute_store(ctx).await.map_err(Failed::Call);
        }
        let since_ns = env::monotonic_ns();
        let linked = ctx.executor.server().blob_io().link(&blob.blob_files).await;
        ctx.executor.note_wait(since_ns, ctx.socket).await;
        match linked {
            Ok(blob_files) => match try_name(blob_ref, ctx, blob_files, Some(&blob)).await? {
                Naming::Done => return Ok(()),
                // Only the leader that has made a link may name it.
                Naming::Lost(_) if ctx.executor.server().has_failover() => {}
                Naming::Lost(detail) => return Err(fail(ctx, 503, detail)),
            },
            // It was replaced at this moment.
            Err(ReadError::Absent(_)) => {}
            Err(ReadError::Io(error)) => return Err(unwritable(ctx, &error)),
            Err(error) => {
                tracing::error!(%error, "cannot copy the blob");
                return Err(fail(ctx, 500, "the blob cannot be copied; see the server's log"));
            }
        }
    }
    Err(fail(ctx, 503, "the source is replaced all the time, or there are too many uploads"))
}

/// The result of [`try_name`].
enum Naming {
    Done,
    /// No leader took the files, so nothing has changed. With the reason for a client.
    Lost(&'static str),
}

/// Gives these files a name, or removes them.
async fn name(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, blob_files: Vec<Unnamed>) -> Result<(), Failed> {
    match try_name(blob_ref, ctx, blob_files, None).await? {
        Naming::Done => Ok(()),
        Naming::Lost(detail) => Err(fail(ctx, 503, detail)),
    }
}

/// As [`name`], but sets no response if the files are lost. A copy gets the fields of its `source`.
async fn try_name(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    blob_files: Vec<Unnamed>,
    source: Option<&BlobInfo>,
) -> Result<Naming, Failed> {
    let since_ns = env::monotonic_ns();
    let Some(mut offer) = Offer::new(ctx.executor.server(), blob_files).await else {
        ctx.executor.note_wait(since_ns, ctx.socket).await;
        return Ok(Naming::Lost(TOO_MANY));
    };
    let stored = loop {
        ctx.executor.note_wait(since_ns, ctx.socket).await;
        match commit(blob_ref, ctx, offer.id(), source).await {
            Err(CallError::Reply(error)) if error.code() == ErrorCode::NoUpload => {}
            stored => break stored.map(|()| Naming::Done).map_err(Failed::Call),
        }
        if !offer.renew().await {
            break Ok(Naming::Lost(OFFER_LOST));
        }
    };
    offer.withdraw().await;
    stored
}

async fn may_store(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, bytes: Option<u64>) -> Result<bool, Failed> {
    if !begin(blob_ref, ctx, b"CHECK") {
        return Ok(false);
    }
    put_options(blob_ref, ctx);
    if let Some(bytes) = bytes.and_then(|bytes| i64::try_from(bytes).ok()) {
        ctx.arguments.add(b"OFFSET").add_number(bytes);
    }
    ctx.execute().await?;
    Ok(true)
}

async fn put_small(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, body: &[u8]) -> Result<(), Failed> {
    begin(blob_ref, ctx, b"PUT");
    ctx.arguments.add(body);
    put_options(blob_ref, ctx);
    execute_store(ctx).await.map_err(Failed::Call)
}

async fn commit(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    upload: &[u8],
    source: Option<&BlobInfo>,
) -> Result<(), CallError> {
    if !begin(blob_ref, ctx, b"COMMIT") {
        return Ok(());
    }
    ctx.arguments.add(upload);
    match source {
        None => put_options(blob_ref, ctx),
        Some(source) => put_options_of_copy(blob_ref, ctx, source),
    }
    execute_store(ctx).await
}

/// Bytes of an upload. `None` if there is none; the error response is set.
async fn upload_bytes(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    upload: &[u8],
) -> Result<Option<u64>, CallError> {
    if !begin(blob_ref, ctx, b"PARTS") {
        return Ok(None);
    }
    ctx.arguments.add(upload).add(b"0").add(b"0");
    let reply = ctx.execute().await?;
    Ok(Some(Value::of_reply(&ctx.executor.replies()[reply]).elements()[2].integer() as u64))
}

fn refuse_offset(ctx: &mut RequestContext<'_>, bytes: u64) -> Failed {
    let detail = "the part does not begin where the upload ends";
    refuse(ctx.response, 409, detail).header("upload-offset", bytes.to_string());
    Failed::Responded
}

/// Receives a part of an upload that has no name yet. What arrived before a broken connection stays.
async fn put_part(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
    upload: &[u8],
) -> Result<(), Failed> {
    let offset = match integer(ctx, "offset") {
        Ok(offset) => offset.as_deref().map_or(Some(0), parse_u64),
        Err(_) => None,
    };
    let Some(offset) = offset else { return Err(fail(ctx, 400, "offset is a number of bytes")) };
    let bytes = upload_bytes(blob_ref, ctx, upload).await?.ok_or(Failed::Responded)?;
    if offset != bytes {
        return Err(refuse_offset(ctx, bytes));
    }
    let sender = PartSender::of(upload);
    let (blob_files, mut end) = receive(ctx, incoming, &[], true).await?;
    if let Some(end) = end.take_if(|_| !sender.is_alone()) {
        run_blocking(move || drop(blob_files)).await;
        return Err(body_error(ctx, end));
    }
    let blob_files: Vec<Unnamed> = blob_files.into_iter().filter(|blob_file| blob_file.bytes() > 0).collect();
    if !blob_files.is_empty() {
        add_part(blob_ref, ctx, upload, offset, blob_files).await?;
    }
    if let Some(end) = end {
        return Err(body_error(ctx, end));
    }
    let bytes = upload_bytes(blob_ref, ctx, upload).await?.ok_or(Failed::Responded)?;
    ctx.response.status(204).header("upload-offset", bytes.to_string());
    Ok(())
}

async fn add_part(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    upload: &[u8],
    offset: u64,
    blob_files: Vec<Unnamed>,
) -> Result<(), Failed> {
    let Some(mut offer) = Offer::new(ctx.executor.server(), blob_files).await else {
        return Err(fail(ctx, 503, TOO_MANY));
    };
    let reply = loop {
        begin(blob_ref, ctx, b"PART");
        ctx.arguments.add(upload).add(b"0").add(offer.id()).add(b"OFFSET").add(offset.to_string().as_bytes());
        match ctx.execute().await {
            Err(CallError::Reply(error)) if error.code() == ErrorCode::NoFile => {}
            reply => break reply.map_err(Failed::Call),
        }
        if !offer.renew().await {
            break Err(fail(ctx, 503, OFFER_LOST));
        }
    };
    offer.withdraw().await;
    if matches!(&reply, Err(Failed::Call(CallError::Reply(error))) if error.code() == ErrorCode::Offset) {
        // Another client was faster.
        let bytes = upload_bytes(blob_ref, ctx, upload).await?.ok_or(Failed::Responded)?;
        return Err(refuse_offset(ctx, bytes));
    }
    reply?;
    Ok(())
}

/// Completes a resumable upload, if it has the size and the checksum that the request names.
async fn complete(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, upload: &[u8]) -> Result<(), CallError> {
    if !begin(blob_ref, ctx, b"COMMIT") {
        return Ok(());
    }
    ctx.arguments.add(upload);
    put_options(blob_ref, ctx);
    for (name, option) in [("size", &b"SIZE"[..]), ("crc64", b"CRC64")] {
        match parameter(ctx, name) {
            Ok(Some(value)) => _ = ctx.arguments.add(option).add(&value),
            Ok(None) => {}
            Err(message) => {
                refuse(ctx.response, 400, &message);
                return Ok(());
            }
        }
    }
    execute_store(ctx).await
}

/// POST: begins an upload without a name, or names one.
pub async fn post(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if !ctx.arguments.body().is_empty() {
        refuse(ctx.response, 400, "POST begins an upload or gives it its name; bytes come with PUT");
        return Ok(());
    }
    match parameter(ctx, "upload") {
        Ok(Some(upload)) if !upload.is_empty() => complete(blob_ref, ctx, &upload).await,
        Ok(_) => {
            if !begin(blob_ref, ctx, b"BEGIN") {
                return Ok(());
            }
            put_properties(ctx);
            let reply = ctx.execute().await?;
            let id = Value::of_reply(&ctx.executor.replies()[reply]);
            let id = String::from_utf8_lossy(id.as_bytes().unwrap_or_default()).into_owned();
            let response = ctx.response.status(201).header("content-type", "application/json");
            response.body().extend_from_slice(format!("{{\"upload\":\"{id}\"}}").as_bytes());
            Ok(())
        }
        Err(message) => {
            refuse(ctx.response, 400, &message);
            Ok(())
        }
    }
}

/// DELETE.
pub async fn delete(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let done = remove(blob_ref, ctx).await;
    finish_response(ctx, done.map_err(Failed::Call))
}

async fn remove(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if blob_ref.is_native
        && let Ok(Some(upload)) = parameter(ctx, "upload")
    {
        return delete_upload(blob_ref, ctx, &upload).await;
    }
    let version = version_of(blob_ref, ctx);
    if !begin(blob_ref, ctx, if version.is_some() { b"DELVERSION" } else { b"DEL" }) {
        return Ok(());
    }
    if let Some(id) = &version {
        ctx.arguments.add(id);
    }
    put_conditions(blob_ref, ctx);
    let reply = ctx.execute().await?;
    if matches!(Value::of_reply(&ctx.executor.replies()[reply]), Value::Integer(0) | Value::Null) {
        refuse(ctx.response, 404, if version.is_some() { "there is no such version" } else { "there is no such blob" });
    } else {
        ctx.response.status(204);
    }
    Ok(())
}

async fn delete_upload(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>, upload: &[u8]) -> Result<(), CallError> {
    if !begin(blob_ref, ctx, b"ABORT") {
        return Ok(());
    }
    ctx.arguments.add(upload);
    let reply = ctx.execute().await?;
    if ctx.executor.replies()[reply.clone()] == *b":1\r\n" {
        ctx.response.status(204);
    } else {
        refuse(ctx.response, 404, "there is no such upload");
    }
    Ok(())
}

/// Writes the headers of a response with this blob.
fn put_headers(ctx: &mut RequestContext<'_>, blob: &BlobInfo) {
    let mut modified = Vec::new();
    put_date(blob.modified_ms.div_euclid(1_000), &mut modified);
    ctx.response.header("etag", &blob.etag).header("last-modified", modified).lines("accept-ranges: bytes\r\n");
    media_type::put_of_blob(ctx.response, &blob.media_type);
    if blob.version.has_id {
        ctx.response.header("larder-version-id", blob.version.id().to_string());
    }
    // Commands can store any bytes as a name. One that is not a token (RFC 9110 §5.6.2) would corrupt the response.
    let is_token =
        |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte));
    for (name, value) in blob.fields.iter().filter(|(name, _)| !is_property(name) && is_token(name)) {
        ctx.response.header(&format!("{FIELD_PREFIX}{}", String::from_utf8_lossy(name)), value);
    }
}

/// GET and HEAD.
pub async fn get(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let done = send(blob_ref, ctx).await;
    finish_response(ctx, done.map_err(Failed::Call))
}

async fn send(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if blob_ref.is_native
        && let Ok(Some(upload)) = parameter(ctx, "upload")
    {
        return report_upload_offset(blob_ref, ctx, &upload).await;
    }
    let mut missing = Vec::new();
    for attempt in 1..=TRIES_MAX {
        let Some(blob) = open(blob_ref, ctx).await? else { return Ok(()) };
        let Some(part) = describe(ctx, &blob) else { return Ok(()) };
        if let Some(body) = blob.body {
            ctx.response.body().extend_from_slice(&body[part.start as usize..part.end as usize]);
            return Ok(());
        }
        let pins = ctx.executor.server().blob_io().pin(&blob.blob_files).await;
        if pins.need_check(&blob.blob_files) {
            match open(blob_ref, ctx).await? {
                Some(now) if now.blob_files == blob.blob_files => {}
                Some(_) => continue,
                None => return Ok(()),
            }
        }
        if attempt == TRIES_MAX {
            missing.clone_from(&blob.blob_files);
        }
        let opened = ctx.executor.server().blob_io().read(pins, blob.blob_files, part.clone()).await;
        match opened {
            Ok(outgoing) => {
                ctx.response.announce(part.end - part.start).stream_blob(outgoing);
                return Ok(());
            }
            // It was replaced at this moment.
            Err(ReadError::Absent(_)) => {}
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::NotConnected => {
                refuse(ctx.response, 503, "no member that stores this blob answers");
                return Ok(());
            }
            Err(error) => {
                tracing::error!(%error, path = %UserData(ctx.request.path), "cannot read the blob");
                refuse(ctx.response, 500, "the blob is damaged or cannot be read; see the server's log");
                return Ok(());
            }
        }
    }
    ctx.executor.server().blob_io().note_missing(&missing);
    tracing::error!(path = %UserData(ctx.request.path), "the blob's data file is missing");
    refuse(ctx.response, 500, "the bytes of the blob are missing; see the server's log");
    Ok(())
}

/// Sets the status and the headers for GET or HEAD. Returns the bytes to send, or `None` if the response is complete.
pub fn describe(ctx: &mut RequestContext<'_>, blob: &BlobInfo) -> Option<Range<u64>> {
    if conditions::are_given(ctx.request) && !conditions::hold(ctx.request, ctx.response, &blob.etag, "") {
        return None;
    }
    let part = part_of(ctx, blob)?;
    let is_part = part.end - part.start != blob.bytes;
    ctx.response.status(if is_part { 206 } else { 200 });
    if is_part {
        let content_range = format!("bytes {}-{}/{}", part.start, part.end - 1, blob.bytes);
        ctx.response.header("content-range", content_range);
    }
    put_headers(ctx, blob);
    if ctx.request.method == Method::Head {
        ctx.response.announce(part.end - part.start);
        return None;
    }
    Some(part)
}

async fn open(blob_ref: BlobRef<'_>, ctx: &mut RequestContext<'_>) -> Result<Option<BlobInfo>, CallError> {
    if !begin(blob_ref, ctx, b"OPEN") {
        return Ok(None);
    }
    put_version(blob_ref, ctx);
    opened(ctx).await
}

/// Runs the BLOB OPEN that was begun.
async fn opened(ctx: &mut RequestContext<'_>) -> Result<Option<BlobInfo>, CallError> {
    let reply = ctx.execute().await?;
    Ok(Some(BlobInfo::of(&Value::of_reply(&ctx.executor.replies()[reply]))))
}

/// The part of a blob that the request wants. `None` if there is no such part; the error response is set.
fn part_of(ctx: &mut RequestContext<'_>, blob: &BlobInfo) -> Option<Range<u64>> {
    let is_current = ctx.request.header("if-range").is_none_or(|known| known == blob.etag.as_bytes());
    let has_ranges = ctx.request.method == Method::Get && is_current;
    let Some(range) = ctx.request.header("range").filter(|_| has_ranges).and_then(range_of) else {
        return Some(0..blob.bytes);
    };
    let part = range.within(blob.bytes as usize).map(|part| part.start as u64..part.end as u64);
    if part.is_none() {
        let detail = format!("the blob has {} bytes", blob.bytes);
        refuse(ctx.response, 416, &detail).header("content-range", format!("bytes */{}", blob.bytes));
    }
    part
}

async fn report_upload_offset(
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    upload: &[u8],
) -> Result<(), CallError> {
    if let Some(bytes) = upload_bytes(blob_ref, ctx, upload).await? {
        ctx.response.status(204).header("upload-offset", bytes.to_string());
    }
    Ok(())
}
