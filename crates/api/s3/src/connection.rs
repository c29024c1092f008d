//! Serves one connection of the S3 API. `hyper` speaks HTTP/1.1.
//!
//! Each request runs in its own task. If the client disconnects, the request still finishes and leaves no file behind. But if it has
//! waited for over a second, its remaining commands are refused.
//!
//! A follower serves a connection itself, and sends only commands to the leader (ADR 0044). If the leader does not agree, the
//! follower forwards the connection, unless it is a health check. With the feature `failover`, it can do so at any request, such as an
//! upload for which only the leader has room. It also forwards a connection that begins with a request for the event stream. When the
//! leader changes, forwarded connections end after the current request, and clients reconnect.
//!
//! When the node stops, a connection ends after its current request. If that cannot arrive in time, it gets status 503.
//!
//! Limits: a request head has at most [`HEAD_BYTES_MAX`] and must arrive within [`HEAD_SECONDS_MAX`]; `s3s_config.rs` limits
//! XML. Request and response bodies have the same minimum transfer rate as in the HTTP API.

use crate::access::AccessKeys;
use crate::address::{Address, Hosts};
use crate::admin::AdminRoute;
use crate::admission::Admission;
use crate::api::{Api, bad_request};
use crate::buffered::BodyMemory;
use crate::cors::CorsRequest;
use crate::errors::{RequestSummary, with_valid_message};
use crate::forms::Form;
use crate::guard::{self, Chunked};
use crate::interim::Interim;
use crate::listen::{self, Listen};
use crate::presence::{Presence, WatchedBody};
use crate::query::Query;
use crate::receive::OBJECT_BYTES_MAX;
use crate::signature::{self, Signing};
use crate::signature_v2::VerifyingKeys;
use crate::startup::StartupBuckets;
use crate::table::Table;
use crate::unread::BodyGate;
use crate::withheld::{self, SecondPass};
use crate::{
    browsers, forms, minio_paths, root_key, s3s_config, signature_v2, signature_v4, unread, workarounds, xml_body,
    xml_response,
};
use base::number::parse_u64;
use clients::Client;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use s3s::config::StaticConfigProvider;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError, S3Error, S3Result, s3_error};
use service::forwarding::{ForwardResult, forward};
use service::protocol::Accepted;
use service::socket::{CLIENT_MIN_RATE, Socket, has_left_in_freeze};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// Maximum size of a request head.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Timeout for an idle connection, and for receiving a request head.
const HEAD_SECONDS_MAX: u64 = 60;
/// Longest wait for a leader, on a connection that a follower serves.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The headers with the length of an upload. One that is sent in chunks has only the second.
const LENGTH_HEADERS: [&str; 2] = ["content-length", "x-amz-decoded-content-length"];

/// The client's socket: counts its bytes, and ends if the client is killed or reads too slowly.
struct ClientStream {
    presence: Arc<Presence>,
    /// What was read from the socket before `hyper` got it, here or on the client's node.
    read_ahead: VecDeque<u8>,
    client: Arc<Client>,
    /// The write timeout, which runs while the client does not read.
    timeout: Option<Pin<Box<Sleep>>>,
    interim: Arc<Interim>,
    gate: Arc<BodyGate>,
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        drop(self.presence.take());
    }
}

fn killed() -> io::Error {
    io::ErrorKind::ConnectionAborted.into()
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.client.was_killed() {
            // `hyper` also reads while a request runs, and would then discard its response.
            let may_respond = self.client.is_overdue() && !self.presence.awaits_body() && !self.client.is_aborted(ctx);
            return if may_respond { Poll::Pending } else { Poll::Ready(Err(killed())) };
        }
        ready!(self.gate.poll_open(ctx));
        let start = buffer.filled().len();
        ready!(self.poll_receive(ctx, buffer))?;
        let end = start + self.gate.admit(&buffer.filled()[start..]);
        let withheld = &buffer.filled()[end..];
        self.read_ahead.extend(withheld);
        self.read_ahead.rotate_right(withheld.len());
        buffer.set_filled(end);
        Poll::Ready(Ok(()))
    }
}

impl ClientStream {
    fn poll_receive(&mut self, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let read = io::Read::read(&mut self.read_ahead, buffer.initialize_unfilled());
            return Poll::Ready(read.map(|bytes| buffer.advance(bytes)));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut *self.presence.stream()).poll_read(ctx, buffer);
        match read {
            // If it is killed from here on, this task is woken.
            Poll::Pending if self.client.is_killed(ctx) && !self.client.is_overdue() => Poll::Ready(Err(killed())),
            Poll::Ready(_) if has_left_in_freeze(&self.client) => {
                buffer.set_filled(before);
                Poll::Ready(Err(killed()))
            }
            read => {
                self.client.count_in(buffer.filled().len() - before);
                if before < buffer.filled().len() {
                    self.presence.note_received();
                }
                read
            }
        }
    }

    /// A socket whose next read returns `unread`. `None` if `hyper` has not written all of an earlier response.
    fn into_socket(mut self, unread: Vec<u8>) -> Option<Socket> {
        let stream = self.presence.take().filter(|_| self.timeout.is_none())?;
        let mut socket = Socket::new(stream, Arc::clone(&self.client));
        socket.read_ahead = unread.into();
        socket.read_ahead.append(&mut self.read_ahead);
        Some(socket)
    }

    /// Counts the bytes of a write, or fails it if it must not wait any longer.
    fn after_write(&mut self, ctx: &mut Context<'_>, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match written {
            Poll::Pending if self.client.is_aborted(ctx) => Poll::Ready(Err(killed())),
            Poll::Pending => {
                let timeout = || Box::pin(sleep(CLIENT_MIN_RATE.grace));
                ready!(self.timeout.get_or_insert_with(timeout).as_mut().poll(ctx));
                Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
            }
            Poll::Ready(written) => {
                self.timeout = None;
                self.client.count_out(*written.as_ref().unwrap_or(&0));
                Poll::Ready(written)
            }
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.presence.stream()).poll_write(ctx, bytes);
        self.after_write(ctx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        ctx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.presence.stream()).poll_write_vectored(ctx, parts);
        self.after_write(ctx, written)
    }

    /// Without vectored writes, `hyper` copies every body into its own buffer.
    fn is_write_vectored(&self) -> bool {
        self.presence.stream().is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Arc::clone(&self.interim).poll_send(&mut *self, ctx))?;
        Pin::new(&mut *self.presence.stream()).poll_flush(ctx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.presence.stream()).poll_shutdown(ctx)
    }
}

/// The first bytes of a connection. `None` if the client sends nothing.
async fn first_bytes(socket: &mut Socket) -> Option<Vec<u8>> {
    let mut start = vec![0; listen::START_BYTES];
    let client = Arc::clone(socket.client());
    let peeking = client.unless_quiet(socket.peek(&mut start));
    let bytes = timeout(Duration::from_secs(HEAD_SECONDS_MAX), peeking).await.ok()??.ok()?;
    start.truncate(bytes);
    (0 < bytes).then_some(start)
}

/// The length of the body, if these first bytes of a connection have it. Otherwise 0.
fn announced_bytes(start: &[u8]) -> u64 {
    let head = start.to_ascii_lowercase();
    let lines = || head.split(|byte| *byte == b'\n');
    length_of(|name| lines().find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":")))
}

/// The length of an upload, or 0 if it is unknown. `header` returns the value of a header.
fn length_of<'h>(header: impl Fn(&str) -> Option<&'h [u8]>) -> u64 {
    let length = LENGTH_HEADERS.into_iter().find_map(header);
    length.and_then(|length| parse_u64(length.trim_ascii())).unwrap_or(0).min(OBJECT_BYTES_MAX)
}

/// Serves a client until its connection ends.
pub async fn serve(mut accepted: Accepted, buckets: Arc<StartupBuckets>) {
    while let Some(returned) = serve_until_unread(accepted, Arc::clone(&buckets)).await {
        accepted = returned;
    }
}

/// Returns the connection if the leader must serve its next request, which is then in [`Socket::read_ahead`].
async fn serve_until_unread(accepted: Accepted, buckets: Arc<StartupBuckets>) -> Option<Accepted> {
    let mut executor = accepted.executor("s3");
    let Accepted { server, port, mut socket, forwarded, is_replayed } = accepted;
    // Set before forwarding, so that it also applies on a leader without a root key.
    executor.session().needs_password |= root_key::is_set(&server.settings);
    let (mut is_local_check, mut calls_leader) = (false, false);
    if server.must_forward() && socket.read_ahead.is_empty() {
        let start = first_bytes(&mut socket).await?;
        let begun = Instant::now();
        is_local_check = minio_paths::begins_health_check(&start);
        // A connection that is opened during an election must outlive the next one, too.
        let patience = if server.has_failover() { LEADER_WAIT_MAX / 2 } else { Duration::ZERO };
        calls_leader = !is_local_check
            && !listen::begins_request(&start)
            && forwarded.is_none()
            && server.blob_io().may_serve(Some(announced_bytes(&start)), patience).await;
        if calls_leader {
            server.tell_leader(config::Port::S3, &[], LEADER_WAIT_MAX).await;
        }
        executor.note_wait_of(begun.elapsed(), &mut socket).await;
    }
    if server.must_forward() && !calls_leader && !is_local_check {
        let mut input = Vec::new();
        if forward(&mut executor, &mut socket, port, &mut input).await != ForwardResult::BecameLeader {
            socket.close().await;
            return None;
        }
        socket.unread(&input);
    }
    calls_leader |= forwarded.is_none() && !is_local_check && server.has_failover();
    let is_loopback = socket.peer().is_some_and(|peer| peer.is_loopback());
    let client = Arc::clone(socket.client());
    let read_ahead = std::mem::take(&mut socket.read_ahead);
    let presence = Arc::new(Presence::new(socket.into_stream()));
    let own_port = forwarded.is_none().then_some(port);
    let api = Arc::new(Api::new(executor, Arc::clone(&presence), is_loopback, own_port, calls_leader));
    let stream =
        ClientStream { presence, read_ahead, client, timeout: None, interim: Arc::default(), gate: Arc::default() };
    let socket = serve_requests(api, buckets, stream, is_local_check).await?;
    Some(Accepted { server, port, socket, forwarded, is_replayed })
}

/// Lets `hyper` serve a connection. Returns its socket as [`serve_until_unread`] does.
async fn serve_requests(
    api: Arc<Api>,
    buckets: Arc<StartupBuckets>,
    stream: ClientStream,
    is_local_check: bool,
) -> Option<Socket> {
    let (server, client, presence) = (Arc::clone(&api.server), Arc::clone(&api.client), Arc::clone(&api.presence));
    let needs_leadership = !is_local_check && !api.calls_leader;
    let service = builder_of(&api, &s3s_config::COMMON).build();
    let interim = Arc::clone(&stream.interim);
    let gate = Arc::clone(&stream.gate);
    if api.calls_leader {
        gate.follow_requests();
    }
    let (to_leader, mut for_leader) = mpsc::channel(1);
    let handler = service_fn(move |request| {
        let continued = interim.schedule(&request);
        let may_forward = gate.begin(&request) && api.calls_leader && api.server.has_failover();
        let handover = Handover { gate: Arc::clone(&gate), to_leader: may_forward.then(|| to_leader.clone()) };
        let responded = respond(Arc::clone(&api), Arc::clone(&buckets), service.clone(), request, handover);
        let task = tokio::spawn(responded);
        async {
            if let Some(continued) = continued {
                _ = continued.await;
            }
            // The task is cancelled when the server stops.
            match task.await.unwrap_or_else(|error| Err(HttpError::from_std_error(Box::new(error)))).transpose() {
                Some(response) => response,
                None => std::future::pending().await,
            }
        }
    });
    let mut served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(HEAD_SECONDS_MAX))
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(!is_local_check)
        .serve_connection(TokioIo::new(stream), handler);
    let is_stopping = client.unless_quiet(poll_fn(|ctx| {
        // This registers the waker. `hyper` notices a kill when it reads or writes.
        _ = client.is_killed(ctx);
        Poll::<()>::Pending
    }));
    let mut closes = pin!(
        async {
            tokio::select! {
                () = server.await_leadership_loss(), if needs_leadership => {}
                _ = is_stopping => presence.stop.notify_one(),
            }
        }
        .fuse()
    );
    let ended = loop {
        tokio::select! {
            biased;
            ended = &mut served => break ended,
            () = &mut closes => Pin::new(&mut served).graceful_shutdown(),
            Some(request) = for_leader.recv() => {
                let http1::Parts { io, read_buf, .. } = served.into_parts();
                return io.into_inner().into_socket(unread::bytes_of(request, &read_buf));
            }
        }
    };
    tracing::debug!(?ended, "S3 connection closed");
    if client.is_stopping() {
        served.into_parts().io.into_inner().into_socket(Vec::new())?.close().await;
    }
    None
}

fn builder_of(api: &Arc<Api>, config: &Arc<StaticConfigProvider>) -> S3ServiceBuilder {
    let mut builder = S3ServiceBuilder::new(Table(Arc::clone(api)));
    builder.set_config(config.clone());
    builder.set_auth(VerifyingKeys(AccessKeys(Arc::clone(api))));
    builder.set_access(Admission(Arc::clone(api)));
    builder.set_host(Hosts(Arc::clone(api)));
    builder
}

fn error_response(error: S3Error) -> Result<Response<Body>, HttpError> {
    with_valid_message(error).to_http_response().map_err(|error| HttpError::from_std_error(Box::new(error)))
}

/// The response to a request that this connection cannot serve, because another node leads.
fn ask_to_reconnect() -> Result<Response<Body>, HttpError> {
    let mut response = error_response(s3_error!(ServiceUnavailable, "another node leads now; connect again"))?;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}

/// How a request gets to the leader.
struct Handover {
    gate: Arc<BodyGate>,
    /// `None` if it cannot.
    to_leader: Option<mpsc::Sender<Request<Incoming>>>,
}

/// Returns `None` if it has passed the request to the leader instead.
async fn respond(
    api: Arc<Api>,
    buckets: Arc<StartupBuckets>,
    service: S3Service,
    request: Request<Incoming>,
    Handover { gate, to_leader }: Handover,
) -> Result<Option<Response<Body>>, HttpError> {
    let (parts, body) = request.into_parts();
    api.begin_request(&parts.headers);
    let summary = RequestSummary::of(&parts);
    let cors_request = CorsRequest::of(&parts.method, &parts.headers);
    let mut response = if let Some(response) = minio_paths::respond(&api, &buckets, &parts).await {
        response
    } else if api.server.must_forward() && !may_serve_as_follower(&api, &parts).await {
        if let Some(to_leader) = to_leader.filter(|_| api.server.has_quorum()) {
            // If this fails, the connection has ended.
            drop(to_leader.try_send(Request::from_parts(parts, body)));
            return Ok(None);
        }
        ask_to_reconnect()?
    } else {
        gate.open();
        if !api.server.must_forward() {
            buckets.ensure(&api.server).await;
        }
        match api.address_of(&parts).await {
            Err(error) => error_response(error)?,
            Ok(address) => {
                api.address.lock().clone_from(&address);
                if parts.method == Method::OPTIONS {
                    preflight(&api, &address.bucket, cors_request.as_ref()).await?
                } else {
                    let body = Body::http_body(WatchedBody(body, Arc::clone(&api.presence)));
                    let called = call(&api, service, parts, body, &address).await;
                    api.end_audit(called.as_ref().ok().map(Response::status));
                    called?
                }
            }
        }
    };
    if api.client.is_overdue() && response.status().is_client_error() {
        // The rest of the body was not read. Clients do not repeat a request that is called malformed.
        response = error_response(s3_error!(ServiceUnavailable, "the node is stopping; send the request again"))?;
    }
    api.complete_error(&summary, &mut response);
    browsers::sandbox(&mut response);
    if api.client.is_provisional() || api.client.is_stopping() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let id = HeaderValue::try_from(api.request_id.lock().clone()).expect("it has letters and digits");
    response.headers_mut().insert(HeaderName::from_static("x-amz-request-id"), id);
    let bucket = api.address.lock().bucket.clone();
    if let Some(cors_request) = &cors_request
        && let Some(headers) = cors_request.allowing_headers(&api, &bucket, response.headers()).await
    {
        response.headers_mut().extend(headers);
    }
    // `hyper` skips a body that has not been read.
    gate.open();
    Ok(Some(response))
}

async fn may_serve_as_follower(api: &Api, parts: &Parts) -> bool {
    let length = length_of(|name| parts.headers.get(name).map(HeaderValue::as_bytes));
    let upload_bytes = matches!(parts.method, Method::PUT | Method::POST).then_some(length);
    api.calls_leader && api.server.blob_io().may_serve(upload_bytes, LEADER_WAIT_MAX).await
}

/// Checks the head of a request, and completes it for `s3s`.
async fn prepare(
    api: &Arc<Api>,
    parts: &mut Parts,
    body: (&mut Body, &Arc<BodyMemory>),
    address: &Address,
    is_form: bool,
) -> S3Result<Query> {
    if !is_form {
        forms::ensure_no_form(parts)?;
    }
    let query = Query::of(&parts.uri)?;
    let signing = Signing::of(&parts.headers, &query, is_form);
    signature::prepare(parts, &query, signing)?;
    guard::check(&parts.headers, signing)?;
    workarounds::request(parts);
    let claim = signature_v2::normalize(api, parts, &query, signing, address).await?;
    *api.claim.lock() = claim;
    signature_v4::normalize(api, parts, body, &query, signing).await?;
    signature_v4::sort_signed_headers(parts, signing);
    Ok(query)
}

/// Lets `s3s` answer a request.
async fn call(
    api: &Arc<Api>,
    mut service: S3Service,
    mut parts: Parts,
    mut body: Body,
    address: &Address,
) -> Result<Response<Body>, HttpError> {
    let boundary = forms::boundary_of(&parts);
    let (memory, owner) = (BodyMemory::new(api.client.memory().reservation()), Arc::clone(api));
    // `s3s` reads these bodies after it has verified the signature.
    let user = move || owner.verified_user();
    let query = match prepare(api, &mut parts, (&mut body, &memory), address, boundary.is_some()).await {
        Ok(prepared) => prepared,
        Err(error) => return error_response(api.annotate_error(memory.take_refusal().unwrap_or(error))),
    };
    let own_config = s3s_config::for_copied_headers(&query, Signing::noted_in(&parts.extensions));
    let config = own_config.as_ref().unwrap_or(&s3s_config::COMMON);
    if let Some(route) = AdminRoute::of(api, &parts).await {
        let mut builder = builder_of(api, config);
        builder.set_route(route);
        service = builder.build();
    } else if listen::is_request(&parts.method, address, &query) {
        if api.server.must_forward() {
            return ask_to_reconnect();
        }
        let mut builder = builder_of(api, config);
        builder.set_route(Listen::new(api, &query));
        service = builder.build();
    } else if boundary.is_none() && withheld::is_needed(&parts.method, &parts.headers, &query) {
        let mut first_pass = builder_of(api, config);
        first_pass.set_route(SecondPass(service));
        service = first_pass.build();
    } else if own_config.is_some() {
        service = builder_of(api, config).build();
    }
    let body = if guard::is_chunked(&parts.headers) {
        let mut chunked = Chunked::new(body);
        chunked.memory = api.client.memory().reservation();
        Body::http_body(chunked)
    } else if let Some(boundary) = boundary {
        service = builder_of(api, &s3s_config::FORM).build();
        match forms::receive(&mut parts, body, &boundary, &address.bucket).await {
            Ok(body) => body,
            Err(error) => return error_response(api.annotate_error(error)),
        }
    } else {
        // The copy, the bytes that `s3s` collects, and what it parses from them.
        xml_body::record(&mut parts, body, address, &query, |body| memory.count(body, 3, user))
    };
    let form = parts.extensions.get::<Form>();
    if let Some(form) = form {
        *api.claim.lock() = form.claim();
    }
    let location = form.map(|form| api.object_url(&parts.headers, &address.bucket, form.field("key")));
    let recorded = parts.extensions.get::<xml_body::Recorded>().cloned();
    let upload = parts.extensions.get::<forms::Upload>().cloned();
    let mut response = match xml_response::call(&service, Request::from_parts(parts, body)).await {
        Ok(response) => response,
        Err(error) => error_response(error)?,
    };
    if let Some(created) = upload.and_then(|upload| upload.response_instead_of(&response)) {
        response = created;
    }
    if let Some(refusal) = memory.take_refusal().or_else(|| recorded?.explain(&response)) {
        return error_response(api.annotate_error(refusal));
    }
    if let Some(location) = location {
        workarounds::form_location(&mut response, &location);
    }
    workarounds::add_last_elements(&mut response);
    Ok(response)
}

/// Answers a CORS preflight request.
async fn preflight(api: &Api, bucket: &str, cors_request: Option<&CorsRequest>) -> Result<Response<Body>, HttpError> {
    let Some(cors_request) = cors_request else {
        return error_response(bad_request("BadRequest", "the request has no origin or no method"));
    };
    if cors_request.allowing_headers(api, bucket, &HeaderMap::new()).await.is_none() {
        return error_response(s3_error!(
            AccessDenied,
            "no CORS rule of the bucket allows this; s3-cors-origins applies to buckets without rules"
        ));
    }
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::OK;
    Ok(response)
}
