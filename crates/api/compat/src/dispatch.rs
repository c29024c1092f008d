//! Dispatches each request to one of this crate's APIs, by its port and then by its path.
//!
//! Invariant: no API imports this file. Each receives only its own part of the state.

use crate::hust_context::{HustContext, HustState};
use crate::kalavara::volumes::VolumesLock;
use crate::minikeyvalue::multipart::MultipartUploads;
use crate::{direct_reads, hustcache, hustdb, hustmq, json_store, kalavara, minikeyvalue};
use api_http::context::{Admission, RequestContext};
use api_http::extension::Handler;
use api_http::incoming::Incoming;
use config::Port;
use service::executor::{BoxFuture, CallError, OrEnded};
use std::pin::pin;
use std::sync::Arc;

/// The state that all connections share.
#[derive(Default)]
pub struct CompatState {
    /// That of hustdb, hustcache and hustmq.
    pub hust: Arc<HustState>,
    kalavara: VolumesLock,
    minikeyvalue: MultipartUploads,
}

/// The API that handles a request, and what it found in the path.
#[derive(Clone, Copy, Debug)]
enum Api {
    Hust(HustApi),
    Json(json_store::KeyAction),
    Kalavara(kalavara::Endpoint),
    Minikeyvalue,
}

/// As [`Api`], for the APIs that take a [`HustContext`].
#[derive(Clone, Copy, Debug)]
enum HustApi {
    Db(hustdb::HustdbPath),
    DbHa(&'static hustdb::ha::Endpoint),
    Cache(hustcache::Endpoint),
    Mq(hustmq::Endpoint),
    MqHa(&'static hustmq::ha::Endpoint),
}

/// Passes the requests of one connection to their APIs.
pub struct CompatHandler {
    state: Arc<CompatState>,
    /// The API of the request that was admitted last.
    admitted: Option<Api>,
}

impl CompatHandler {
    /// The handler of a new connection.
    pub fn new(state: Arc<CompatState>) -> CompatHandler {
        CompatHandler { state, admitted: None }
    }
}

impl Handler for CompatHandler {
    fn admit<'f>(
        &'f mut self,
        ctx: &'f mut RequestContext<'_>,
    ) -> BoxFuture<'f, Result<Option<Admission<()>>, CallError>> {
        Box::pin(async move {
            let admission = pin!(choose(ctx, &self.state)).await?;
            Ok(admission.map(|admission| admission.map(|api| self.admitted = Some(api))))
        })
    }

    fn handle<'f>(&'f mut self, ctx: &'f mut RequestContext<'_>) -> BoxFuture<'f, Result<(), CallError>> {
        let state = &*self.state;
        // Each arm boxes its own future, so that a small one does not allocate the size of the largest.
        match self.admitted.take().expect("a request is admitted before it is handled") {
            Api::Hust(api) => Box::pin(handle_hust(api, ctx, &state.hust)),
            Api::Json(action) => Box::pin(async move {
                if let Err(error) = json_store::handle(action, ctx).await.or_ended()? {
                    json_store::refuse_error(ctx, &error);
                }
                Ok(())
            }),
            Api::Kalavara(endpoint) => Box::pin(async move {
                kalavara::handle(endpoint, ctx, &state.kalavara).await?;
                direct_reads::end_forwarding(ctx);
                Ok(())
            }),
            Api::Minikeyvalue => Box::pin(async move {
                minikeyvalue::handle(ctx, &state.minikeyvalue).await?;
                direct_reads::end_forwarding(ctx);
                Ok(())
            }),
        }
    }

    fn receive<'f>(
        &'f mut self,
        ctx: &'f mut RequestContext<'_>,
        incoming: &'f mut Incoming,
    ) -> BoxFuture<'f, Result<(), CallError>> {
        match ctx.port {
            Port::Kalavara => Box::pin(kalavara::master::receive(ctx, incoming, &self.state.kalavara)),
            Port::KalavaraVolume => Box::pin(kalavara::volume::receive(ctx, incoming)),
            Port::Minikeyvalue | Port::MinikeyvalueVolume => {
                Box::pin(minikeyvalue::receive(ctx, incoming, &self.state.minikeyvalue))
            }
            _ => unreachable!("only the blob stores receive a body in parts"),
        }
    }
}

/// Asks the API of a request whether to accept it. Returns `None` if no API has its port or path.
async fn choose(ctx: &mut RequestContext<'_>, state: &CompatState) -> Result<Option<Admission<Api>>, CallError> {
    if direct_reads::applies(ctx.executor.server(), ctx.port, ctx.request) {
        return Box::pin(direct_reads::serve(ctx)).await.map(|()| Some(Admission::No));
    }
    Ok(match ctx.port {
        Port::Json => Some(json_store::admit(ctx).await?.map(Api::Json)),
        Port::Kalavara | Port::KalavaraVolume => Some(kalavara::admit(ctx).await?.map(Api::Kalavara)),
        Port::Minikeyvalue | Port::MinikeyvalueVolume => {
            Some(minikeyvalue::admit(ctx).await?.map(|()| Api::Minikeyvalue))
        }
        _ => choose_hust(&mut HustContext::new(ctx, &state.hust)).await?.map(|admission| admission.map(Api::Hust)),
    })
}

async fn choose_hust(ctx: &mut HustContext<'_>) -> Result<Option<Admission<HustApi>>, CallError> {
    let path = ctx.request.path;
    let admission = if path == "/status.html" {
        // The HA modules' ports have it too, without a password.
        return Ok(None);
    } else if ctx.port == Port::HustdbHa {
        hustdb::ha::admit(path.strip_prefix('/').unwrap_or(path), ctx).await?.map(HustApi::DbHa)
    } else if ctx.port == Port::HustmqHa {
        hustmq::ha::admit(path.strip_prefix('/').unwrap_or(path), ctx).await?.map(HustApi::MqHa)
    } else if let Some(name) = path.strip_prefix("/hustdb/") {
        hustdb::admit(name, ctx).await?.map(HustApi::Db)
    } else if let Some(name) = path.strip_prefix("/hustcache/") {
        hustcache::admit(name, ctx).await?.map(HustApi::Cache)
    } else if let Some(name) = path.strip_prefix("/hustmq/") {
        hustmq::admit(name, ctx).await?.map(HustApi::Mq)
    } else {
        return Ok(None);
    };
    Ok(Some(admission))
}

/// Handles a request for one of huststore's APIs, and reports an error reply as their clients expect.
async fn handle_hust(api: HustApi, ctx: &mut RequestContext<'_>, shared: &Arc<HustState>) -> Result<(), CallError> {
    let ctx = &mut HustContext::new(ctx, shared);
    let handled = match api {
        // Pinned in place, because `await` alone would move the future twice.
        HustApi::Db(found) => pin!(hustdb::handle(found, ctx)).await,
        HustApi::DbHa(endpoint) => Box::pin(hustdb::ha::handle(endpoint, ctx)).await,
        HustApi::Cache(endpoint) => {
            hustcache::handle(endpoint, ctx);
            Ok(())
        }
        HustApi::Mq(endpoint) => Box::pin(hustmq::handle(endpoint, ctx)).await,
        HustApi::MqHa(endpoint) => Box::pin(hustmq::ha::handle(endpoint, ctx)).await,
    };
    if let Err(error) = handled.or_ended()? {
        hustdb::refuse_error(ctx.response, &error);
    }
    Ok(())
}
