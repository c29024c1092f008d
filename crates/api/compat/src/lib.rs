//! The HTTP APIs that Larder offers for clients of the systems that it replaces.
//!
//! | file | what it is |
//! |---|---|
//! | `dispatch.rs` | chooses the API for a port and a path |
//! | `placement.rs` | which requests any node of a cluster can serve |
//! | `hustdb/` | hustdb, over the command HUSTDB |
//! | `hustcache/` | hustcache, over a store of its own in memory |
//! | `hustmq/` | hustmq |
//! | `hust_context.rs`, `endpoints.rs` | the context and state of these three; finds their endpoints |
//! | `kalavara/`, `minikeyvalue/` | the blob stores kalavara and minikeyvalue, on ports of their own |
//! | `direct_reads.rs` | spreads their reads over the members of a cluster |
//! | `json_store.rs` | the JSON store, on its own port |
//! | `client.rs` | the client for requests to other servers |
//!
//! Deliberately not here: connections, requests and responses. They are in [`api_http`], which also describes how to add
//! an API. That crate knows this one only as an [`Extension`].

mod client;
mod direct_reads;
mod dispatch;
mod endpoints;
mod hust_context;
mod hustcache;
mod hustdb;
mod hustmq;
mod json_store;
mod kalavara;
mod minikeyvalue;
mod placement;

use self::dispatch::{CompatHandler, CompatState};
use api_http::extension::{Calls, Extension, Handler};
use api_http::request::{Method, Request};
use base::DbId;
use config::Port;
use service::Server;
use service::executor::BoxFuture;
use std::sync::Arc;

/// The compatibility APIs of a server.
pub struct Compat {
    server: Arc<Server>,
    state: Arc<CompatState>,
}

impl Compat {
    /// Creates their state and starts their background tasks.
    ///
    /// # Errors
    /// `hustdb-ha-table` is invalid.
    pub fn start(server: &Arc<Server>) -> Result<Arc<Compat>, String> {
        let state = Arc::new(CompatState::default());
        hustdb::ha::begin(server, &state.hust)?;
        service::tasks::spawn(hustdb::binlog::replay(Arc::clone(server), Arc::clone(&state.hust)));
        service::tasks::spawn(kalavara::volume::register(Arc::clone(server)));
        Ok(Arc::new(Compat { server: Arc::clone(server), state }))
    }
}

impl Extension for Compat {
    fn handler(&self) -> Box<dyn Handler> {
        Box::new(CompatHandler::new(Arc::clone(&self.state)))
    }

    fn changes_by_get(&self, port: Port, path: &str) -> bool {
        path.starts_with("/hust") || matches!(port, Port::HustmqHa | Port::HustdbHa)
    }

    fn only_creates(&self, port: Port, request: &Request<'_>) -> bool {
        // minikeyvalue's master never replaces a value.
        port == Port::Minikeyvalue && matches!(request.method, Method::Put | Method::Post)
    }

    fn calls_for(&self, server: &Server, port: Port, request: &Request<'_>) -> Option<Calls> {
        placement::calls_for(server, port, request)
    }

    fn reads_on_follower(&self, server: &Server, port: Port, request: &Request<'_>) -> bool {
        direct_reads::applies(server, port, request)
    }

    fn on_message(&self, message: &[u8]) {
        self.state.hust.workers.note_message(message, self.server.now().0 / 1_000);
    }

    fn check_goal(&self, db: DbId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(hustdb::shards::check_goal(&self.server, db))
    }
}
