//! One HTTP/1.1 connection: it receives requests, passes them to an API, and sends the responses in order.
//!
//! ```text
//! read ─► every whole request in the buffer: head ─► admission ─► body ─► API ─► response ─► commit ─► write ─► read …
//! ```
//!
//! Pipelined requests wait for one commit, and their responses are sent in one write. A body is received directly into
//! the buffer from which commands take their arguments. Blob bodies are streamed instead (`incoming.rs`,
//! `service::blob_io::download`). If a body is refused (too large, no permission), the connection
//! closes after the response. For up to [`LINGER_SECONDS_MAX`], bytes that the client still sends are read and dropped.
//!
//! Deliberately not here: the meaning of paths (`dispatch.rs`), and the syntax of HTTP (`wire::http`).
//!
//! Limits:
//! - A head has at most `wire::http::HEAD_BYTES_MAX` and must arrive within [`HEAD_SECONDS_MAX`].
//! - The API limits the size of a body. A body must never pause for the grace time of [`CLIENT_MIN_RATE`], and after that time it must arrive with
//!   its minimum rate on average. A client must read responses at the same rate.
//! - A connection that is idle between two requests is closed after `timeout`, as over RESP.
//! - When the node stops, a connection closes after the last request that has arrived.

use crate::arguments::ARGUMENTS_BYTES;
use crate::auth::Login;
use crate::context::{Admission, RequestContext, is_v1};
use crate::dispatch::{Api, Dispatcher};
use crate::extension::Calls;
use crate::incoming::Incoming;
use crate::placement;
use crate::problem::{refuse, refuse_error};
use crate::quotas;
use crate::request::{Method, Request};
use crate::request_buffers::RequestBuffers;
use crate::response::{Date, Response};
use crate::v1::events;
use api_amqp::Broker;
use budget::Reservation;
use clients::{Timeslice, reserve};
use config::Port;
use service::executor::{CommitError, ErrorReply, Executor, NO_LEADER};
use service::forwarding::{ForwardResult, forward};
use service::protocol::Accepted;
use service::shards::LEADER_WAIT_MAX;
use service::socket::{CLIENT_MIN_RATE, End, MinRate, Received, Socket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use wire::http::{BodyLength, ChunkError, Chunks, Head, HeadError, HeadReader};

/// Longest time in which a head must arrive, from its first byte on.
pub const HEAD_SECONDS_MAX: u64 = 10;
/// Bytes to read at a time: first for a new connection, then once a read has filled the buffer.
const READ_BYTES: [usize; 2] = [2 << 10, 16 << 10];
/// Largest part of a body for which memory is allocated before it arrives.
const BODY_AHEAD_BYTES_MAX: usize = 1 << 20;
/// Once responses have this many bytes, they are sent, even if further requests are already in the buffer.
const RESPONSES_BYTES_MAX: usize = 256 << 10;
/// About the time to parse one byte of JSON.
const JSON_BYTE_NS: usize = 10;
/// Larger bodies are sent without being copied.
const BODY_COPIED_BYTES_MAX: usize = 64 << 10;
/// Memory that an idle connection keeps for each of its two buffers.
const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;
/// How long the remaining bytes of a refused client are read, so that it can read the response. It must keep sending
/// meanwhile.
pub const LINGER_SECONDS_MAX: u64 = 30;
const LINGER_MIN_RATE: MinRate = MinRate { grace: Duration::from_secs(1), bytes_per_second_min: 64 << 10 };
/// A forwarded connection returns to its first node when it has not needed the leader's memory for this long. Returning at once could
/// cost each request a new connection between the nodes.
const RETURN_AFTER: Duration = Duration::from_millis(200);

/// The state of one HTTP/1.1 client connection.
pub struct HttpConnection {
    dispatcher: Dispatcher,
    broker: Arc<Broker>,
    executor: Executor,
    socket: Socket,
    port: Port,
    login: Login,
    date: Date,
    out: Vec<u8>,
    /// The memory of the current request's body, and that of `out` while it is sent.
    body_memory: Reservation,
    out_memory: Reservation,
    /// By when the head that has partly arrived must be complete.
    head_deadline: Option<Instant>,
    /// When the last request began that the first node could not serve. `None` before the first request.
    needed_leader_at: Option<Instant>,
    /// The client is connected to another node.
    is_forwarded: bool,
    /// This node has served a request with calls since the connection was last forwarded.
    has_called: bool,
    /// [`placement::needs_no_commit`] holds for the current request, and for all whose responses are in `out`.
    needs_no_commit: bool,
}

/// Which node of a cluster serves a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Routing {
    Here,
    Leader,
    /// The node that the client connected to.
    FirstNode,
    /// This follower, if the leader agrees.
    Blob,
    /// It depends on the body, which has not arrived yet.
    NeedsBody,
}

/// The result of the requests in the buffer.
struct RequestsRun {
    /// Bytes of the buffer that are processed.
    bytes: usize,
    /// Set if this node serves no further request.
    end: Option<End>,
}

/// A body that was received.
struct Body {
    /// How many of the bytes that had arrived after the head belong to it.
    taken: usize,
    /// All of it had arrived then.
    arrived_with_head: bool,
}

impl HttpConnection {
    /// A connection that was just accepted on this port.
    pub fn new(dispatcher: Dispatcher, broker: Arc<Broker>, accepted: Accepted) -> Self {
        HttpConnection {
            dispatcher,
            broker,
            executor: accepted.executor("http").listed_by_leader(),
            is_forwarded: accepted.forwarded.is_some(),
            body_memory: accepted.socket.client().memory().reservation(),
            out_memory: accepted.socket.client().memory().reservation(),
            socket: accepted.socket,
            port: accepted.port,
            login: Login::default(),
            date: Date::default(),
            out: Vec::new(),
            head_deadline: None,
            needed_leader_at: None,
            has_called: false,
            needs_no_commit: false,
        }
    }

    /// Serves until the connection ends.
    pub async fn serve(mut self) {
        // These are local variables because a request borrows them while it is served.
        let (mut input, mut heads) = (Vec::new(), HeadReader::default());
        let end = loop {
            match self.serve_batch(&mut input, &mut heads).await {
                Ok(()) => {}
                Err(end) if end.moves_connection() => {
                    (heads, self.has_called) = (HeadReader::default(), false);
                    self.executor.set_resident(false);
                    self.executor.set_calls_leader(false);
                    match Box::pin(forward(&mut self.executor, &mut self.socket, self.port, &mut input)).await {
                        ForwardResult::BecameLeader => {}
                        ForwardResult::HandedBack => {
                            // Commands that the leader sent here may have logged in another user.
                            self.login = Login::default();
                            self.executor.log_out();
                        }
                        ForwardResult::Served => break End::Forwarded,
                        ForwardResult::NoLeader => break Box::pin(self.respond_no_leader(&mut input)).await,
                    }
                }
                Err(end) => break end,
            }
        };
        tracing::debug!(?end, "HTTP connection closed");
        self.socket.close().await;
    }

    /// Responds that the cluster has no leader, and closes the connection.
    async fn respond_no_leader(&mut self, input: &mut Vec<u8>) -> End {
        let mut response = Response::new();
        response.begin(input.starts_with(b"HEAD "));
        refuse_error(&mut response, &ErrorReply::new(NO_LEADER));
        self.executor.begin_turn();
        self.executor.begin();
        if let Err(end) = self.finish(&mut response, true, true).await {
            return end;
        }
        if let Err(end) = self.flush().await {
            return end;
        }
        self.linger(input).await;
        End::Closed
    }

    async fn serve_batch(&mut self, input: &mut Vec<u8>, heads: &mut HeadReader) -> Result<(), End> {
        let mut buffers = RequestBuffers::take();
        // If this function returns early, the connection ends and the buffers are freed.
        self.executor.exchange_replies(&mut buffers.replies);
        let RequestsRun { bytes, end } = self.run_requests(&mut buffers, input, heads).await?;
        self.executor.exchange_replies(&mut buffers.replies);
        buffers.give_back();
        self.body_memory.force(0);
        if bytes == input.len() {
            input.clear();
        } else {
            input.drain(..bytes);
        }
        self.flush().await?;
        match end {
            None => self.read(input).await,
            Some(End::Closed) => {
                Box::pin(self.linger(input)).await;
                Err(End::Closed)
            }
            Some(end) => Err(end),
        }
    }

    /// Handles every request that has arrived.
    async fn run_requests(
        &mut self,
        buffers: &mut Box<RequestBuffers>,
        input: &[u8],
        heads: &mut HeadReader,
    ) -> Result<RequestsRun, End> {
        let (mut start, mut timeslice) = (0, Timeslice::default());
        self.executor.begin_turn();
        while start < input.len() {
            if 0 < start && timeslice.is_over(self.executor.clock_ns()) {
                tokio::task::yield_now().await;
            }
            let (head, headers) = match heads.read(&input[start..]) {
                Ok(Some(parsed)) => parsed,
                Ok(None) => return Ok(RequestsRun { bytes: start, end: None }),
                Err(error) => {
                    self.executor.begin();
                    buffers.response.begin(false);
                    refuse(&mut buffers.response, status_of(error), &error.to_string());
                    self.finish(&mut buffers.response, true, true).await?;
                    return Ok(RequestsRun { bytes: input.len(), end: Some(End::Closed) });
                }
            };
            let request = Request::new(&head, headers);
            if self.socket.client().is_provisional()
                && !Box::pin(self.claim_slot(&request, &mut buffers.response)).await?
            {
                return Ok(RequestsRun { bytes: input.len(), end: Some(End::Closed) });
            }
            let after_head = start + head.bytes;
            self.executor.set_calls_leader(false);
            let is_member = self.executor.server().is_cluster_member();
            let (mut routing, stays) =
                if is_member { self.route(&head, &request, &input[after_head..]) } else { (Routing::Here, false) };
            if stays != self.executor.is_resident() {
                // The gate treats the two kinds of requests differently.
                self.flush().await?;
                self.executor.set_resident(stays);
            }
            // Pipelined requests share a commit.
            let body_end = if let BodyLength::Bytes(bytes) = head.body {
                bytes.saturating_add(after_head as u64)
            } else {
                u64::MAX
            };
            self.executor.set_defers_gate(body_end < input.len() as u64);
            if routing == Routing::Blob {
                routing = Box::pin(self.route_blob(&head, &request)).await;
            }
            if routing == Routing::NeedsBody {
                break;
            }
            self.head_deadline = None;
            match routing {
                Routing::Leader => return Ok(RequestsRun { bytes: start, end: Some(End::NotLeader) }),
                Routing::FirstNode => return Ok(RequestsRun { bytes: start, end: Some(End::HandBack) }),
                _ => {}
            }
            self.needs_no_commit =
                (self.needs_no_commit || self.out.is_empty()) && placement::needs_no_commit(self.port, request.path);
            let (taken, is_whole) = match self.request(buffers, &head, &request, &input[after_head..]).await {
                Err(end) if end.moves_connection() => return Ok(RequestsRun { bytes: start, end: Some(end) }),
                Err(End::Killed) if self.socket.client().is_stopping() => refuse_for_stop(buffers, &request),
                served => served?,
            };
            let is_last = self.socket.client().is_stopping() && input.len() <= after_head + taken;
            let closes = !head.keeps_alive || !is_whole || buffers.response.closes() || is_last;
            self.finish(&mut buffers.response, closes, head.is_http11).await?;
            if let Some(events) = buffers.response.streamed() {
                self.flush().await?;
                // The stream has no end, so another connection may use the buffers. Messages that have arrived since it
                // began are copied.
                buffers.replies = self.executor.replies().to_vec();
                self.executor.exchange_replies(&mut buffers.replies);
                std::mem::take(buffers).give_back();
                return match Box::pin(events::serve(&mut self.executor, &mut self.socket, events, CLIENT_MIN_RATE))
                    .await
                {
                    // Another response would land among the events.
                    end if end.moves_connection() => Err(End::Killed),
                    end => Err(end),
                };
            }
            start = after_head + taken;
            if closes {
                return Ok(RequestsRun { bytes: input.len(), end: Some(End::Closed) });
            }
        }
        Ok(RequestsRun { bytes: start, end: None })
    }

    /// Admits a connection beyond `maxclients`, by the user of its first request. Otherwise it responds, and returns false.
    async fn claim_slot(&mut self, request: &Request<'_>, response: &mut Response) -> Result<bool, End> {
        let server = self.executor.server();
        let has_slot = match request.header("authorization").and_then(crate::auth::credentials) {
            Some((user, password)) => server.claim_slot(
                self.socket.client(),
                engine::acl::check_login(server.host(), &self.executor.session, &user, &password).as_ref(),
            ),
            None => self.executor.has_slot(),
        };
        if !has_slot {
            response.begin(request.method == Method::Head);
            refuse(response, 503, "max number of clients reached");
            self.needs_no_commit = true;
            self.finish(response, true, true).await?;
        }
        Ok(has_slot)
    }

    /// Handles a request. Returns how many bytes after its head belong to it, and whether its whole body was received.
    ///
    /// # Errors
    /// `NotLeader`: nothing of it has run, and the node that leads the cluster must serve it.
    async fn request(
        &mut self,
        buffers: &mut RequestBuffers,
        head: &Head<'_>,
        request: &Request<'_>,
        after_head: &[u8],
    ) -> Result<(usize, bool), End> {
        self.executor.begin();
        buffers.arguments.begin_request();
        buffers.response.begin(request.method == Method::Head);
        let has_body = head.body != BodyLength::Bytes(0);
        let admitted = {
            let (dispatcher, mut ctx) = self.context(buffers, request);
            let admitted = dispatcher.admit(&mut ctx).await?;
            if !matches!(admitted, Admission::No) && quotas::apply_to(&mut ctx) {
                let is_for_leader = placement::counts_on_leader(&ctx, dispatcher.extension(), head, after_head);
                if Box::pin(quotas::refuse(&mut ctx, is_for_leader)).await {
                    return Ok((0, !has_body));
                }
            }
            admitted
        };
        let (api, body_bytes_max, may_wait) = match admitted {
            Admission::Yes { endpoint, body_bytes_max, may_wait } => (endpoint, body_bytes_max, may_wait),
            // Boxed, it costs other requests nothing.
            Admission::Streams => return Box::pin(self.receive(buffers, head, request, after_head)).await,
            Admission::No => return Ok((0, !has_body)),
        };
        if may_wait {
            self.flush().await?;
        }
        let mut body = Body { taken: 0, arrived_with_head: true };
        if has_body {
            match self.body(buffers, head, after_head, body_bytes_max).await? {
                Some(received) => body = received,
                None => return Ok((0, false)),
            }
            if budget::UNCOUNTED_BYTES_MAX < buffers.arguments.body().len() && api.parses_json() {
                budget::expect_work(buffers.arguments.body().len(), JSON_BYTE_NS);
                if !reserve(&mut self.body_memory, parsed_bytes(buffers.arguments.body(), api)).await {
                    refuse_for_memory(buffers);
                    return Ok((body.taken, true));
                }
            }
        }
        let replies_bytes = self.executor.replies().len();
        let handled = {
            let (dispatcher, mut ctx) = self.context(buffers, request);
            pin!(dispatcher.handle(api, &mut ctx)).await
        };
        match handled {
            Err(end) if end.moves_connection() => {
                // Another node would run the whole request, so this is for the client to decide.
                let detail = match self.executor.replies().len() == replies_bytes {
                    true if body.arrived_with_head => return Err(end),
                    true => "another node leads now; nothing of the request has run",
                    false => "another node leads now; only a part of the request has run here",
                };
                buffers.response.begin(request.method == Method::Head);
                refuse(&mut buffers.response, 503, detail);
                Ok((0, false))
            }
            Err(End::Io) if self.executor.makes_calls() || self.executor.is_resident() => {
                Ok(refuse_unknown(buffers, request))
            }
            handled => handled.map(|()| (body.taken, true)),
        }
    }

    /// As [`HttpConnection::request`], for a request that receives its body in parts.
    async fn receive(
        &mut self,
        buffers: &mut RequestBuffers,
        head: &Head<'_>,
        request: &Request<'_>,
        after_head: &[u8],
    ) -> Result<(usize, bool), End> {
        self.flush().await?;
        let mut incoming = Incoming::new(head.body, after_head, head.expects_continue);
        let (dispatcher, mut ctx) = self.context(buffers, request);
        match dispatcher.receive(&mut ctx, &mut incoming).await {
            // What was received of the body cannot be sent to the other node.
            Err(End::NotLeader) if incoming.has_received() => {
                buffers.response.begin(request.method == Method::Head);
                refuse(&mut buffers.response, 503, "another node leads now; send the request again");
                Ok((0, false))
            }
            Err(End::Io) if self.executor.makes_calls() || self.executor.is_resident() => {
                Ok(refuse_unknown(buffers, request))
            }
            handled => handled.map(|()| (incoming.taken(), incoming.is_done())),
        }
    }

    /// Decides which node of the cluster serves a request, and whether it [stays](Executor::set_resident) on this one.
    fn route(&mut self, head: &Head<'_>, request: &Request<'_>, after_head: &[u8]) -> (Routing, bool) {
        let server = self.executor.server();
        let calls = placement::calls_for(server, self.dispatcher.extension(), self.port, request);
        let stays = calls.is_some() && !self.is_forwarded && server.has_failover();
        let is_routed = server.must_forward() || self.socket.has_first_node() || self.executor.makes_calls();
        let routing = match calls {
            Some(Calls::Routed) if stays => Routing::Here,
            _ if is_routed => self.place(head, request, after_head, calls),
            _ => Routing::Here,
        };
        (routing, stays)
    }

    /// As [`HttpConnection::route`], for a request that another node may have to serve.
    fn place(&mut self, head: &Head<'_>, request: &Request<'_>, after_head: &[u8], calls: Option<Calls>) -> Routing {
        let Some(is_about_node) = placement::is_about_node(self.port, head, request, after_head) else {
            return Routing::NeedsBody;
        };
        let (server, extension) = (self.executor.server(), self.dispatcher.extension());
        // The first node has just decided against serving the first request itself.
        let may_hand_back = self.needed_leader_at.is_some() && self.socket.has_first_node();
        let needed_leader_at = self.needed_leader_at.filter(|_| calls.is_some()).unwrap_or_else(Instant::now);
        self.needed_leader_at = Some(needed_leader_at);
        // Clients of the other APIs often alternate, as between hustcache and hustdb.
        let returns = || is_v1(self.port, request.path) || RETURN_AFTER <= needed_leader_at.elapsed();
        let is_first_node = !self.is_forwarded;
        let (routing, calls_leader) = match calls {
            _ if is_about_node && may_hand_back => (Routing::FirstNode, false),
            _ if is_about_node => (Routing::Here, false),
            Some(Calls::Routed | Calls::Blob) if may_hand_back && returns() => (Routing::FirstNode, false),
            Some(Calls::Routed) if is_first_node => (Routing::Here, true),
            _ if !server.must_forward() => (Routing::Here, false),
            Some(Calls::Blob) if is_first_node => (Routing::Blob, false),
            Some(Calls::Optional) if self.has_called => (Routing::Here, true),
            _ if placement::needs_leader(server, extension, self.port, request) => (Routing::Leader, false),
            _ => (Routing::Here, false),
        };
        self.has_called |= calls_leader;
        self.executor.set_calls_leader(calls_leader);
        // Other APIs use INFO to describe the data.
        self.executor.session().has_first_node = self.socket.has_first_node() && request.path.starts_with("/v1");
        routing
    }

    /// Decides whether this follower exchanges the bytes of a blob with the client.
    async fn route_blob(&mut self, head: &Head<'_>, request: &Request<'_>) -> Routing {
        let length = if let BodyLength::Bytes(bytes) = head.body { bytes } else { 0 };
        let (server, upload_bytes) = (
            Arc::clone(self.executor.server()),
            matches!(request.method, Method::Put | Method::Post).then_some(length),
        );
        // A transfer that begins during an election must outlast the next one, too.
        let patience = if self.executor.is_resident() { LEADER_WAIT_MAX / 2 } else { Duration::ZERO };
        let begun = Instant::now();
        let may_serve = server.blob_io().may_serve(upload_bytes, patience).await;
        self.executor.note_wait_of(begun.elapsed(), &mut self.socket).await;
        if !may_serve {
            return Routing::Leader;
        }
        self.has_called = true;
        self.executor.set_calls_leader(true);
        Routing::Here
    }

    /// The context of a request, and the dispatcher that takes it.
    fn context<'v>(
        &'v mut self,
        buffers: &'v mut RequestBuffers,
        request: &'v Request<'v>,
    ) -> (&'v mut Dispatcher, RequestContext<'v>) {
        let ctx = RequestContext {
            request,
            executor: &mut self.executor,
            socket: &mut self.socket,
            broker: &self.broker,
            arguments: &mut buffers.arguments,
            response: &mut buffers.response,
            port: self.port,
            login: &mut self.login,
        };
        (&mut self.dispatcher, ctx)
    }

    /// Receives the body. Returns `None` if it was refused.
    ///
    /// # Errors
    /// `NotLeader`: this follower has no memory for it, and has read nothing of it.
    async fn body(
        &mut self,
        buffers: &mut RequestBuffers,
        head: &Head<'_>,
        after_head: &[u8],
        bytes_max: usize,
    ) -> Result<Option<Body>, End> {
        let announced = match head.body {
            BodyLength::Bytes(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
            BodyLength::Chunked => 0,
        };
        if bytes_max < announced {
            return Ok(refuse_body(buffers, 413, &too_large(bytes_max)));
        }
        if !self.body_memory.could_fit(announced) && !self.body_memory.resize(announced) {
            if self.executor.is_resident() && self.executor.server().must_forward() {
                return Err(End::NotLeader);
            }
            return Ok(refuse_for_memory(buffers));
        }
        if head.expects_continue && after_head.is_empty() {
            self.out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
            self.flush().await?;
        }
        match head.body {
            BodyLength::Bytes(_) => self.body_of_length(buffers, announced, after_head).await,
            BodyLength::Chunked => self.body_in_chunks(buffers, after_head, bytes_max).await,
        }
    }

    async fn body_of_length(
        &mut self,
        buffers: &mut RequestBuffers,
        bytes: usize,
        after_head: &[u8],
    ) -> Result<Option<Body>, End> {
        let here = bytes.min(after_head.len());
        let space = buffers.arguments.body_space();
        // An announced length alone reserves little memory.
        space.reserve(here.max(bytes.min(BODY_AHEAD_BYTES_MAX)) + ARGUMENTS_BYTES);
        space.extend_from_slice(&after_head[..here]);
        if here < bytes {
            self.flush().await?;
            let begun = Instant::now();
            loop {
                let space = buffers.arguments.body_space();
                let missing = bytes - space.len();
                // Once an eighth has arrived, all the memory is reserved: growing step by step would copy more.
                let ahead = if bytes / 8 <= space.len() { missing } else { space.len().max(BODY_AHEAD_BYTES_MAX) };
                let room = missing.min(ahead) + ARGUMENTS_BYTES;
                // Memory that no byte has reached takes no room yet.
                let needed = if bytes / 8 <= space.len() { bytes } else { 2 * space.len() };
                if !reserve(&mut self.body_memory, needed).await {
                    return Ok(refuse_for_memory(buffers));
                }
                space.reserve_exact(room);
                let deadline = CLIENT_MIN_RATE.deadline(begun, space.len());
                if self.socket.read_more(space, room, Some(deadline)).await? == Received::TimedOut {
                    return Ok(refuse_body(buffers, 408, TOO_SLOW));
                }
                if bytes <= space.len() {
                    let next = space.split_off(bytes);
                    self.socket.unread(&next);
                    break;
                }
            }
        }
        buffers.arguments.end_body();
        Ok(Some(Body { taken: here, arrived_with_head: here == bytes }))
    }

    async fn body_in_chunks(
        &mut self,
        buffers: &mut RequestBuffers,
        after_head: &[u8],
        bytes_max: usize,
    ) -> Result<Option<Body>, End> {
        let mut chunks = Chunks::default();
        let mut taken = match chunks.decode(after_head, buffers.arguments.body_space(), bytes_max) {
            Ok(taken) => taken,
            Err(error) => return Ok(refuse_chunk(buffers, error, bytes_max)),
        };
        let arrived_with_head = chunks.is_done();
        if !arrived_with_head {
            self.flush().await?;
            let begun = Instant::now();
            let mut encoded = after_head[taken..].to_vec();
            taken = after_head.len();
            while !chunks.is_done() {
                if !reserve(&mut self.body_memory, buffers.arguments.body_space().len()).await {
                    return Ok(refuse_for_memory(buffers));
                }
                let deadline = CLIENT_MIN_RATE.deadline(begun, buffers.arguments.body_space().len());
                if self.socket.read_more(&mut encoded, READ_BYTES[1], Some(deadline)).await? == Received::TimedOut {
                    return Ok(refuse_body(buffers, 408, TOO_SLOW));
                }
                match chunks.decode(&encoded, buffers.arguments.body_space(), bytes_max) {
                    Ok(bytes) => _ = encoded.drain(..bytes),
                    Err(error) => return Ok(refuse_chunk(buffers, error, bytes_max)),
                }
            }
            self.socket.unread(&encoded);
        }
        buffers.arguments.end_body();
        Ok(Some(Body { taken, arrived_with_head }))
    }

    /// Appends the response to those that wait to be sent. A large one is sent at once.
    async fn finish(&mut self, response: &mut Response, closes: bool, is_http11: bool) -> Result<(), End> {
        let date = self.date.at(self.executor.clock_ns());
        response.put_head(&mut self.out, date, closes, is_http11);
        let buffered = response.buffered_part();
        if buffered.len() <= BODY_COPIED_BYTES_MAX {
            self.out.extend_from_slice(buffered);
        } else {
            self.flush().await?;
            self.socket.send(response.buffered_part(), CLIENT_MIN_RATE).await?;
        }
        if let Some(part) = response.reply_part() {
            if part.len() <= BODY_COPIED_BYTES_MAX {
                self.out.extend_from_slice(&self.executor.replies()[part]);
            } else {
                self.flush().await?;
                self.socket.send(&self.executor.replies()[part], CLIENT_MIN_RATE).await?;
            }
        }
        if let Some((bytes, part)) = response.take_shared_part() {
            self.flush().await?;
            self.socket.send(&bytes[part], CLIENT_MIN_RATE).await?;
        }
        if let Some(blob) = response.take_blob() {
            self.flush().await?;
            Box::pin(blob.send(&mut self.socket, CLIENT_MIN_RATE)).await?;
        }
        if RESPONSES_BYTES_MAX <= self.out.len() {
            self.flush().await?;
        }
        Ok(())
    }

    /// Waits until the writes are committed, then sends the responses.
    async fn flush(&mut self) -> Result<(), End> {
        if self.out.is_empty() {
            return Ok(());
        }
        if !self.needs_no_commit
            && let Err(error) = self.executor.wait_committed().await
        {
            // These responses may claim writes that the journal does not hold. None of them may be sent.
            let mut response = Response::new();
            let detail = match error {
                CommitError::Journal(error) => {
                    tracing::error!(%error, "HTTP responses discarded: cannot commit their writes to the journal");
                    "the journal cannot be written; the outcome of the last requests is unknown"
                }
                CommitError::Deposed => "another node leads now; the outcome of the last requests is unknown",
            };
            refuse(&mut response, 503, detail);
            self.out.clear();
            response.put_head(&mut self.out, self.date.at(self.executor.clock_ns()), true, true);
            self.out.extend_from_slice(response.buffered_part());
            self.socket.send(&self.out, CLIENT_MIN_RATE).await?;
            return Err(End::Io);
        }
        self.executor.note_gate_wait(&mut self.socket).await;
        self.out_memory.force(self.out.len());
        self.socket.send(&self.out, CLIENT_MIN_RATE).await?;
        self.out_memory.force(0);
        self.out.clear();
        self.executor.begin_turn();
        if IDLE_BUFFER_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
        Ok(())
    }

    /// Reads what has arrived. If part of a head is there, the rest must arrive in time.
    async fn read(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        self.socket.report_buffers(input, self.out.len());
        if input.is_empty() {
            if IDLE_BUFFER_BYTES_MAX < input.capacity() {
                *input = Vec::new();
            }
            if self.socket.has_first_node() {
                Box::pin(self.await_forwarded_request()).await?;
            }
        } else if self.head_deadline.is_none() {
            self.head_deadline = Some(Instant::now() + Duration::from_secs(HEAD_SECONDS_MAX));
        }
        let room = input.capacity() - input.len();
        let wanted = if room == 0 && !input.is_empty() { READ_BYTES[1] } else { room.max(READ_BYTES[0]) };
        let is_between = input.is_empty();
        let reading = self.socket.read_more(input, wanted, self.head_deadline);
        let received = if is_between {
            self.executor.client().unless_quiet(reading).await.unwrap_or(Err(End::Killed))?
        } else {
            reading.await?
        };
        if received == Received::TimedOut {
            self.executor.begin();
            let mut response = Response::new();
            refuse(&mut response, 408, "the head of the request did not come in time");
            self.finish(&mut response, true, true).await?;
            self.flush().await?;
            return Err(End::TooSlow);
        }
        Ok(())
    }

    /// Waits for the next request of a forwarded connection. An idle one is handed back, so that it outlives this node.
    async fn await_forwarded_request(&mut self) -> Result<(), End> {
        // Its first node would not count it towards the user's connections.
        let is_counted = self.executor.session.slot.is_taken() && self.executor.session.user.meter().has_quota();
        if !self.executor.server().has_failover() || is_counted {
            return self.socket.await_request().await;
        }
        tokio::time::timeout(RETURN_AFTER, self.socket.await_request()).await.unwrap_or(Err(End::HandBack))
    }

    /// Lets a client that is still sending read its response. If the connection closed at once, the system would drop the
    /// response, and the client would only see a broken pipe (RFC 9112, section 9.6).
    async fn linger(&mut self, input: &mut Vec<u8>) {
        if self.socket.client().is_stopping() {
            // Closing the socket does this.
            return;
        }
        let begun = Instant::now();
        let last = begun + Duration::from_secs(LINGER_SECONDS_MAX);
        if !matches!(tokio::time::timeout_at(last, self.socket.shut()).await, Ok(Ok(()))) {
            return;
        }
        let mut bytes = 0;
        loop {
            input.clear();
            let deadline = LINGER_MIN_RATE.deadline(begun, bytes).min(last);
            match self.socket.read_more(input, READ_BYTES[1], Some(deadline)).await {
                Ok(Received::Bytes(count)) if Instant::now() < last => bytes += count,
                Ok(_) | Err(_) => return,
            }
        }
    }
}

/// Responds to a request whose call got no answer. The connection then closes.
fn refuse_unknown(buffers: &mut RequestBuffers, request: &Request<'_>) -> (usize, bool) {
    buffers.response.begin(request.method == Method::Head);
    refuse(
        &mut buffers.response,
        503,
        "the leader of a shard has changed or does not answer; the outcome of the request is unknown",
    );
    (0, false)
}

/// Responds to a request that was still arriving or waiting when the node had to stop. The connection then closes.
fn refuse_for_stop(buffers: &mut RequestBuffers, request: &Request<'_>) -> (usize, bool) {
    buffers.response.begin(request.method == Method::Head);
    refuse(&mut buffers.response, 503, "the node is stopping; send the request again");
    (0, false)
}

fn refuse_body(buffers: &mut RequestBuffers, status: u16, detail: &str) -> Option<Body> {
    refuse(&mut buffers.response, status, detail);
    None
}

fn refuse_for_memory(buffers: &mut RequestBuffers) -> Option<Body> {
    refuse_error(&mut buffers.response, &ErrorReply::new(budget::NO_MEMORY));
    None
}

/// About the memory of a JSON body and of what is parsed from it.
fn parsed_bytes(body: &[u8], api: Api) -> usize {
    // The management API builds a tree of all values.
    let value_bytes = if matches!(api, Api::Management) { 160 } else { 48 };
    let (mut value_count, mut is_in_string, mut bytes) = (0, false, body.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' | b'{' if !is_in_string => value_count += 1,
            _ => {}
        }
    }
    2 * body.len() + value_count * value_bytes
}

fn refuse_chunk(buffers: &mut RequestBuffers, error: ChunkError, bytes_max: usize) -> Option<Body> {
    match error {
        ChunkError::Syntax => refuse_body(buffers, 400, "the chunks of the body are not spelled as HTTP/1.1 has them"),
        ChunkError::TooLarge => refuse_body(buffers, 413, &too_large(bytes_max)),
    }
}

const TOO_SLOW: &str = "the body of the request did not come in time";

fn too_large(bytes_max: usize) -> String {
    format!("a body has at most {bytes_max} bytes here (proto-max-bulk-len); /v1/blobs takes files of any size")
}

fn status_of(error: HeadError) -> u16 {
    match error {
        HeadError::TooLarge => 431,
        HeadError::Version => 505,
        HeadError::Expectation => 417,
        HeadError::TransferEncoding => 501,
        HeadError::Syntax
        | HeadError::BareLineFeed
        | HeadError::Host
        | HeadError::ContentLength
        | HeadError::TwoLengths => 400,
    }
}
