//! Dispatches each request to an API. `lib.rs` describes how to add one.

use crate::arguments::Arguments;
use crate::auth::Login;
use crate::compat::{CompatState, direct_reads, hustcache, hustdb, hustmq, json_store, kalavara, minikeyvalue};
use crate::console;
use crate::cross_site::NonBrowser;
use crate::incoming::Incoming;
use crate::problem::{refuse, refuse_error};
use crate::request::Request;
use crate::response::Response;
use crate::v1;
use crate::{cross_site, options, rabbitmq};
use api_amqp::Broker;
use config::Port;
use service::executor::{CallError, Executor, OrEnded};
use service::socket::{End, Socket};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

/// A request and everything that a handler needs to serve it.
pub struct RequestContext<'v> {
    /// The request.
    pub request: &'v Request<'v>,
    /// Runs commands.
    pub executor: &'v mut Executor,
    /// The connection.
    pub socket: &'v mut Socket,
    /// The state of the compatibility APIs.
    pub compat: &'v Arc<CompatState>,
    /// The state of AMQP, for the management API.
    pub broker: &'v Arc<Broker>,
    /// The body, and the arguments of commands.
    pub arguments: &'v mut Arguments,
    /// The response, for the API to fill.
    pub response: &'v mut Response,
    /// The port at which the request arrived.
    pub port: Port,
    /// The login that this connection has checked last.
    pub login: &'v mut Login,
    /// What is known about the headers of the previous request on this connection.
    pub non_browser: &'v mut NonBrowser,
}

impl RequestContext<'_> {
    /// Runs the command in `arguments`. Returns where its reply is in the executor's replies.
    #[inline]
    pub fn execute(&mut self) -> impl Future<Output = Result<Range<usize>, CallError>> {
        self.executor.execute(self.arguments.args(), self.socket)
    }
}

/// The API that handles a request, and what it found in the path.
#[derive(Clone, Copy, Debug)]
pub enum Api {
    /// The native API.
    V1(v1::RouteMatch),
    /// hustdb's API.
    Hustdb(hustdb::HustdbPath),
    /// The API of hustdb's HA module.
    HustdbHa(&'static hustdb::ha::Endpoint),
    /// The internal API between the servers of hustdb's HA module.
    HustdbPeer(hustdb::ha::peer::PeerPath),
    /// hustcache's API.
    Hustcache(hustcache::Endpoint),
    /// hustmq's API.
    Hustmq(hustmq::Endpoint),
    /// The API of hustmq's HA module.
    HustmqHa(&'static hustmq::ha::Endpoint),
    /// The API of the JSON store.
    Json(json_store::KeyAction),
    /// RabbitMQ's management API.
    Management,
    /// kalavara's API.
    Kalavara(kalavara::Endpoint),
    /// minikeyvalue's API.
    Minikeyvalue,
}

/// An API that reads the request body as a stream.
#[derive(Clone, Copy, Debug)]
pub enum StreamingApi {
    /// The native API.
    V1(v1::RouteMatch),
    /// kalavara's master.
    KalavaraMaster,
    /// kalavara's volume.
    KalavaraVolume,
    /// minikeyvalue's master or volume.
    Minikeyvalue,
}

/// Whether a request is accepted.
#[derive(Clone, Copy, Debug)]
pub enum Admission {
    /// It is accepted.
    Yes {
        /// The API that handles it.
        api: Api,
        /// Largest body that it may have.
        body_bytes_max: usize,
        /// It may block. Responses to earlier requests are sent first.
        may_wait: bool,
    },
    /// It is accepted, and receives its body itself.
    Streams(StreamingApi),
    /// It is refused, or has been served already. The response is set.
    No,
}

/// Decides whether to accept a request, before its body is received.
///
/// # Errors
/// The connection must end.
#[inline]
pub async fn admit(ctx: &mut RequestContext<'_>) -> Result<Admission, End> {
    let admitted = pin!(choose(ctx)).await.or_ended()?;
    Ok(admitted.unwrap_or_else(|error| {
        refuse_error(ctx.response, &error);
        Admission::No
    }))
}

#[inline]
async fn choose(ctx: &mut RequestContext<'_>) -> Result<Admission, CallError> {
    if cross_site::refuses(ctx) {
        return Ok(Admission::No);
    }
    let path = ctx.request.path;
    if (path.starts_with("/v1/") || path == "/v1") && has_v1(ctx.port) {
        return v1::admit(ctx).await;
    }
    if options::refuses_for_compatibility_api(ctx) {
        return Ok(Admission::No);
    }
    if direct_reads::applies(ctx.executor.server(), ctx.port, ctx.request) {
        return Box::pin(direct_reads::serve(ctx)).await.map(|()| Admission::No);
    }
    if ctx.port == Port::Json {
        return json_store::admit(ctx).await;
    }
    if matches!(ctx.port, Port::Kalavara | Port::KalavaraVolume) {
        return kalavara::admit(ctx).await;
    }
    if matches!(ctx.port, Port::Minikeyvalue | Port::MinikeyvalueVolume) {
        return minikeyvalue::admit(ctx).await;
    }
    if ctx.port == Port::AmqpHttp {
        return rabbitmq::admit(ctx).await;
    }
    if ctx.port == Port::HustdbHa && path != "/status.html" {
        return hustdb::ha::admit(path.strip_prefix('/').unwrap_or(path), ctx).await;
    }
    if ctx.port == Port::HustmqHa && path != "/status.html" {
        return hustmq::ha::admit(path.strip_prefix('/').unwrap_or(path), ctx).await;
    }
    if let Some(name) = path.strip_prefix("/hustdb/") {
        return hustdb::admit(name, ctx).await;
    }
    if let Some(name) = path.strip_prefix("/hustcache/") {
        return hustcache::admit(name, ctx).await;
    }
    if let Some(name) = path.strip_prefix("/hustmq/") {
        return hustmq::admit(name, ctx).await;
    }
    if path == "/status.html" {
        ctx.response.header("Content-Type", "text/plain").body().extend_from_slice(b"ok\n");
        return Ok(Admission::No);
    }
    if has_v1(ctx.port) && console::try_serve(ctx) {
        return Ok(Admission::No);
    }
    if path == "/" && has_v1(ctx.port) {
        ctx.response.status(307).header("Location", "/v1/docs").header("Content-Type", "text/plain");
        ctx.response.body().extend_from_slice(b"Larder. /v1/docs describes the HTTP API.\n");
        return Ok(Admission::No);
    }
    refuse(ctx.response, 404, "nothing is here; the API begins with /v1/");
    Ok(Admission::No)
}

/// Whether GET of this path may change data.
pub fn changes_by_get(ctx: &RequestContext<'_>) -> bool {
    let path = ctx.request.path;
    path.starts_with("/hust")
        || matches!(ctx.port, Port::HustmqHa | Port::HustdbHa)
        || (has_v1(ctx.port) && v1::changes_by_get(path))
}

/// Whether a port serves the native API and the console.
pub fn has_v1(port: Port) -> bool {
    matches!(port, Port::Http | Port::HttpTls)
}

/// Handles a request whose body has arrived.
///
/// # Errors
/// The connection must end.
#[inline]
pub async fn handle(api: Api, ctx: &mut RequestContext<'_>) -> Result<(), End> {
    let handled = match api {
        // Pinned in place, because `await` alone would move each future twice.
        Api::V1(found) => pin!(v1::handle(found, ctx)).await,
        Api::Hustdb(found) => pin!(hustdb::handle(found, ctx)).await,
        Api::HustdbHa(endpoint) => Box::pin(hustdb::ha::handle(endpoint, ctx)).await,
        Api::HustdbPeer(path) => Box::pin(hustdb::ha::peer::handle(path, ctx)).await,
        Api::Hustcache(endpoint) => {
            hustcache::handle(endpoint, ctx);
            Ok(())
        }
        Api::Hustmq(endpoint) => Box::pin(hustmq::handle(endpoint, ctx)).await,
        Api::HustmqHa(endpoint) => Box::pin(hustmq::ha::handle(endpoint, ctx)).await,
        Api::Json(action) => pin!(json_store::handle(action, ctx)).await,
        Api::Management => Box::pin(rabbitmq::handle(ctx)).await,
        Api::Kalavara(endpoint) => pin!(kalavara::handle(endpoint, ctx)).await,
        Api::Minikeyvalue => Box::pin(minikeyvalue::handle(ctx)).await,
    };
    let Err(error) = handled.or_ended()? else { return Ok(()) };
    // Each API reports errors as its clients expect.
    match api {
        Api::V1(_) | Api::Kalavara(_) | Api::Minikeyvalue | Api::Management => _ = refuse_error(ctx.response, &error),
        Api::Hustdb(_)
        | Api::HustdbHa(_)
        | Api::HustdbPeer(_)
        | Api::Hustcache(_)
        | Api::Hustmq(_)
        | Api::HustmqHa(_) => hustdb::refuse_error(ctx.response, &error),
        Api::Json(_) => json_store::refuse_error(ctx, &error),
    }
    Ok(())
}

/// Handles a request that receives its body in parts.
///
/// # Errors
/// The connection must end.
pub async fn receive(
    streaming_api: StreamingApi,
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
) -> Result<(), End> {
    let received = match streaming_api {
        StreamingApi::V1(found) => v1::receive(found, ctx, incoming).await,
        StreamingApi::KalavaraMaster => kalavara::master::receive(ctx, incoming).await,
        StreamingApi::KalavaraVolume => kalavara::volume::receive(ctx, incoming).await,
        StreamingApi::Minikeyvalue => minikeyvalue::receive(ctx, incoming).await,
    };
    if let Err(error) = received.or_ended()? {
        refuse_error(ctx.response, &error);
    }
    Ok(())
}
