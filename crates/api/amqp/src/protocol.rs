//! What the server calls: it hands connections, changes of leader and questions to the broker.

use crate::broker::Broker;
use crate::connection::AmqpConnection;
use crate::connection::session;
use base::DbId;
use config::Port;
use engine::shards::Goal;
use service::executor::{BoxFuture, ErrorReply};
use service::protocol::{Accepted, Protocol, Proxied};
use std::sync::Arc;

impl Protocol for Broker {
    fn serves(&self, port: Port) -> bool {
        matches!(port, Port::Amqp | Port::AmqpTls)
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(AmqpConnection::new(self, accepted).serve())
    }

    fn serve_proxied(self: Arc<Self>, proxied: Proxied) -> BoxFuture<'static, ()> {
        Box::pin(session::serve(self, proxied))
    }

    fn on_leader(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { _ = self.load().await })
    }

    fn answer(self: Arc<Self>, name: Vec<u8>) -> BoxFuture<'static, Option<Vec<u8>>> {
        Box::pin(async move { self.answer_lookup(&name).await })
    }

    fn queue_count(&self, vhost: &[u8]) -> u64 {
        self.vhost(vhost).map_or(0, |vhost| crate::quotas::queue_count(&vhost))
    }

    fn check_goal(self: Arc<Self>, db: DbId, goal: Goal) -> BoxFuture<'static, Result<(), ErrorReply>> {
        Box::pin(async move {
            if goal == Goal::Detached { Ok(()) } else { self.ensure_unused(db).await.map_err(ErrorReply::new) }
        })
    }
}
