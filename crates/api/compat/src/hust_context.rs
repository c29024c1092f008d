//! The request context of huststore's APIs (hustdb, hustcache, hustmq), and the state that they share.
//!
//! They share one state because hustdb's HA module also serves the cache, and passes on requests for hustmq.

use crate::hustcache::store::Store;
use crate::{hustdb, hustmq};
use api_http::arguments::Arguments;
use api_http::auth::Login;
use api_http::context::RequestContext;
use api_http::request::Request;
use api_http::response::Response;
use config::Port;
use parking_lot::Mutex;
use service::executor::{CallError, Executor};
use service::socket::Socket;
use std::ops::Range;
use std::sync::Arc;

/// The state that all connections of huststore's APIs share.
#[derive(Default)]
pub struct HustState {
    /// hustcache's store.
    pub cache: Mutex<Store>,
    /// hustdb's snapshots.
    pub exports: hustdb::exports::Exports,
    /// Where recent pages of hustdb's `keys` have ended.
    pub bookmarks: hustdb::bookmarks::Bookmarks,
    /// Writes that other hustdb servers have missed.
    pub binlog: hustdb::binlog::Binlog,
    /// Clients that may replace the table of hustdb's HA module.
    pub table_ids: hustdb::ha::TableIds,
    /// The other servers of the table of hustdb's HA module.
    pub pairing: hustdb::ha::CurrentPairing,
    /// Workers that have asked hustmq for messages.
    pub workers: hustmq::workers::Workers,
    /// Clients that wait for messages of hustmq's queues.
    pub wait_queues: hustmq::waiters::WaitQueues,
    /// hustmq's `do_get` tasks.
    pub tasks: hustmq::tasks::Tasks,
}

/// The fields of a [`RequestContext`] that these APIs use, and their shared state.
pub struct HustContext<'v> {
    pub request: &'v Request<'v>,
    pub executor: &'v mut Executor,
    pub socket: &'v mut Socket,
    pub arguments: &'v mut Arguments,
    pub response: &'v mut Response,
    pub port: Port,
    pub login: &'v mut Login,
    pub shared: &'v Arc<HustState>,
}

impl<'v> HustContext<'v> {
    /// Borrows the context of a request.
    pub fn new(ctx: &'v mut RequestContext<'_>, shared: &'v Arc<HustState>) -> Self {
        let RequestContext { request, executor, socket, arguments, response, port, login, .. } = ctx;
        HustContext { request, executor, socket, arguments, response, port: *port, login, shared }
    }

    /// Runs the command in `arguments`. Returns where its reply is in the executor's replies.
    #[inline]
    pub fn execute(&mut self) -> impl Future<Output = Result<Range<usize>, CallError>> {
        self.executor.execute(self.arguments.args(), self.socket)
    }
}
