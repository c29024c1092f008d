//! Chooses the API that answers a request. `http/mod.rs` describes how to add one.

use crate::answer::Answer;
use crate::arguments::Arguments;
use crate::auth::Login;
use crate::compat::{Seeds, hustcache, hustdb, hustmq, json_store, kalavara, minikeyvalue};
use crate::console;
use crate::foreign_pages::FromProgram;
use crate::incoming::Incoming;
use crate::problem::{refuse, refuse_error};
use crate::request::Request;
use crate::v1;
use crate::{foreign_pages, options, rabbitmq};
use api_amqp::Broker;
use config::Port;
use service::executor::{CallError, Executor, OrEnded};
use service::socket::{End, Socket};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

/// A request and everything that an API needs to answer it.
pub struct Visit<'v> {
    /// The request.
    pub request: &'v Request<'v>,
    /// Runs commands.
    pub executor: &'v mut Executor,
    /// The connection.
    pub socket: &'v mut Socket,
    /// The state of the compatibility APIs.
    pub compat: &'v Arc<Seeds>,
    /// The state of AMQP, for the management API.
    pub broker: &'v Arc<Broker>,
    /// The body, and the arguments of commands.
    pub arguments: &'v mut Arguments,
    /// The answer, for the API to fill.
    pub answer: &'v mut Answer,
    /// The port at which the request arrived.
    pub port: Port,
    /// The login that this connection has checked last.
    pub login: &'v mut Login,
    /// What is known about the headers of the previous request on this connection.
    pub from_program: &'v mut FromProgram,
}

impl Visit<'_> {
    /// Runs the command in `arguments`. Returns where its reply is in the executor's replies.
    #[inline]
    pub fn execute(&mut self) -> impl Future<Output = Result<Range<usize>, CallError>> {
        self.executor.execute(self.arguments.args(), self.socket)
    }
}

/// The API that answers a request, and what it found in the path.
#[derive(Clone, Copy, Debug)]
pub enum Api {
    /// The native API.
    V1(v1::RouteMatch),
    /// hustdb's API.
    Hustdb(hustdb::HustdbPath),
    /// The API of hustdb's HA module.
    HustdbHa(&'static hustdb::ha::Endpoint),
    /// What servers of hustdb's HA module ask each other.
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

/// Who receives a body that is not an argument of commands.
#[derive(Clone, Copy, Debug)]
pub enum Uploading {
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
pub enum Admitted {
    /// It is accepted.
    Yes {
        /// The API that answers it.
        api: Api,
        /// Largest body that it may have.
        body_bytes_max: usize,
        /// It may block. Answers to earlier requests are sent first.
        may_wait: bool,
    },
    /// It is accepted, and receives its body itself.
    Streams(Uploading),
    /// It is refused. The answer says why.
    No,
}

/// Decides whether to accept a request, before its body is received.
///
/// # Errors
/// The connection must end.
#[inline]
pub async fn admit(visit: &mut Visit<'_>) -> Result<Admitted, End> {
    let admitted = pin!(choose(visit)).await.or_ended()?;
    Ok(admitted.unwrap_or_else(|error| {
        refuse_error(visit.answer, &error);
        Admitted::No
    }))
}

#[inline]
async fn choose(visit: &mut Visit<'_>) -> Result<Admitted, CallError> {
    if foreign_pages::refuses(visit) {
        return Ok(Admitted::No);
    }
    let path = visit.request.path;
    if (path.starts_with("/v1/") || path == "/v1") && has_v1(visit.port) {
        return v1::admit(visit).await;
    }
    if options::refuses_for_compatibility_api(visit) {
        return Ok(Admitted::No);
    }
    if visit.port == Port::Json {
        return json_store::admit(visit).await;
    }
    if matches!(visit.port, Port::Kalavara | Port::KalavaraVolume) {
        return kalavara::admit(visit).await;
    }
    if matches!(visit.port, Port::Minikeyvalue | Port::MinikeyvalueVolume) {
        return minikeyvalue::admit(visit).await;
    }
    if visit.port == Port::AmqpHttp {
        return rabbitmq::admit(visit).await;
    }
    if visit.port == Port::HustdbHa && path != "/status.html" {
        return hustdb::ha::admit(path.strip_prefix('/').unwrap_or(path), visit).await;
    }
    if visit.port == Port::HustmqHa && path != "/status.html" {
        return hustmq::ha::admit(path.strip_prefix('/').unwrap_or(path), visit).await;
    }
    if let Some(name) = path.strip_prefix("/hustdb/") {
        return hustdb::admit(name, visit).await;
    }
    if let Some(name) = path.strip_prefix("/hustcache/") {
        return hustcache::admit(name, visit).await;
    }
    if let Some(name) = path.strip_prefix("/hustmq/") {
        return hustmq::admit(name, visit).await;
    }
    if path == "/status.html" {
        visit.answer.header("Content-Type", "text/plain").body().extend_from_slice(b"ok\n");
        return Ok(Admitted::No);
    }
    if has_v1(visit.port) && console::answers(visit) {
        return Ok(Admitted::No);
    }
    if path == "/" && has_v1(visit.port) {
        visit.answer.status(307).header("Location", "/v1/docs").header("Content-Type", "text/plain");
        visit.answer.body().extend_from_slice(b"Larder. /v1/docs describes the HTTP API.\n");
        return Ok(Admitted::No);
    }
    refuse(visit.answer, 404, "nothing is here; the API begins with /v1/");
    Ok(Admitted::No)
}

/// Whether GET of this path may change data.
pub fn changes_by_get(visit: &Visit<'_>) -> bool {
    let path = visit.request.path;
    path.starts_with("/hust")
        || matches!(visit.port, Port::HustmqHa | Port::HustdbHa)
        || (has_v1(visit.port) && v1::changes_by_get(path))
}

fn has_v1(port: Port) -> bool {
    matches!(port, Port::Http | Port::HttpTls)
}

/// Answers a request whose body has arrived.
///
/// # Errors
/// The connection must end.
#[inline]
pub async fn answer(api: Api, visit: &mut Visit<'_>) -> Result<(), End> {
    let answered = match api {
        // Pinned in place, because `await` alone would move each future twice.
        Api::V1(found) => pin!(v1::answer(found, visit)).await,
        Api::Hustdb(found) => pin!(hustdb::answer(found, visit)).await,
        Api::HustdbHa(endpoint) => Box::pin(hustdb::ha::answer(endpoint, visit)).await,
        Api::HustdbPeer(path) => Box::pin(hustdb::ha::peer::answer(path, visit)).await,
        Api::Hustcache(endpoint) => {
            hustcache::answer(endpoint, visit);
            Ok(())
        }
        Api::Hustmq(endpoint) => Box::pin(hustmq::answer(endpoint, visit)).await,
        Api::HustmqHa(endpoint) => Box::pin(hustmq::ha::answer(endpoint, visit)).await,
        Api::Json(action) => pin!(json_store::answer(action, visit)).await,
        Api::Management => Box::pin(rabbitmq::answer(visit)).await,
        Api::Kalavara(endpoint) => pin!(kalavara::answer(endpoint, visit)).await,
        Api::Minikeyvalue => Box::pin(minikeyvalue::answer(visit)).await,
    };
    let Err(error) = answered.or_ended()? else { return Ok(()) };
    // Each API reports errors as its clients expect.
    match api {
        Api::V1(_) | Api::Kalavara(_) | Api::Minikeyvalue | Api::Management => _ = refuse_error(visit.answer, &error),
        Api::Hustdb(_)
        | Api::HustdbHa(_)
        | Api::HustdbPeer(_)
        | Api::Hustcache(_)
        | Api::Hustmq(_)
        | Api::HustmqHa(_) => hustdb::refuse_error(visit.answer, &error),
        Api::Json(_) => json_store::refuse_error(visit, &error),
    }
    Ok(())
}

/// Answers a request that receives its body in parts.
///
/// # Errors
/// The connection must end.
pub async fn receive(uploading: Uploading, visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), End> {
    let received = match uploading {
        Uploading::V1(found) => v1::receive(found, visit, incoming).await,
        Uploading::KalavaraMaster => kalavara::master::receive(visit, incoming).await,
        Uploading::KalavaraVolume => kalavara::volume::receive(visit, incoming).await,
        Uploading::Minikeyvalue => minikeyvalue::receive(visit, incoming).await,
    };
    if let Err(error) = received.or_ended()? {
        refuse_error(visit.answer, &error);
    }
    Ok(())
}
