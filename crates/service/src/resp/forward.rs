//! Forwards a RESP connection to the node that leads the cluster, or hands it back to its first node.

use super::batch::Batch;
use super::handoff::handoff_of;
use super::{Connection, output};
use crate::executor::{Executor, NO_LEADER};
use crate::forwarding::{ForwardResult, forward};
use clients::ClientRegistry;
use config::Port;
use engine::session::ReplyMode;
use engine::table;
use node::cluster::Cluster;
use routing::site::removes_member;
use wire::request::RequestParser;

impl Connection {
    /// Whether the first node of this forwarded connection could serve it with calls, as after `larder cluster upgrade`.
    pub(super) fn may_return(&self) -> bool {
        let Executor { server, session, client, .. } = &self.executor;
        let is_member = |cluster: &Cluster| cluster.members().get(ClientRegistry::member_of(session.id)).is_some();
        server.has_failover()
            && !self.executor.has_local_state()
            && session.replica.is_none()
            && server.node.cluster.as_ref().is_some_and(is_member)
            && client.command().is_none_or(|number| !removes_member(table().by_number(number)))
    }

    /// Lets another node serve the client, from the command at `done` on. Returns true if this node must continue itself.
    pub(super) async fn forward(&mut self, batch: &mut Batch) -> bool {
        let (stays, returned) = (self.executor.is_resident(), self.return_handoff());
        let is_handoff = stays && self.executor.has_local_state();
        if stays {
            self.executor.end_listing();
        } else {
            self.executor.suspend_shard_channels();
        }
        if (!stays && self.executor.has_local_state())
            || output::flush(&mut self.executor, &mut self.link.0).await.is_err()
        {
            // The client notices the closed connection, and sets its state up again.
            return false;
        }
        self.input.drain(..std::mem::take(&mut self.done));
        // A transaction stays here until the leader has ended it.
        let kept_bytes = self.executor.session.transaction.as_ref().map_or(0, |transaction| transaction.needed_bytes());
        self.input_memory.force(kept_bytes.min(self.input_memory.bytes()));
        self.executor.session.handoff = returned.or_else(|| is_handoff.then(|| handoff_of(&self.executor)));
        let result = forward(&mut self.executor, &mut self.link.0, Port::Resp, &mut self.input).await;
        let returned = self.executor.session.handoff.take();
        match result {
            ForwardResult::HandedBack if is_handoff => {
                if self.end_handoff(returned.as_deref()).is_err() {
                    return false;
                }
            }
            ForwardResult::BecameLeader => self.executor.resume_shard_channels(),
            // The leader hands back no connection that has subscriptions.
            ForwardResult::HandedBack => self.executor.session.suspended_channels.clear(),
            ForwardResult::Served => return false,
            ForwardResult::NoLeader => {
                if self.executor.session.reply_mode == ReplyMode::On {
                    self.executor.reply_error(NO_LEADER);
                    let _ = output::flush(&mut self.executor, &mut self.link.0).await; // The connection ends in any case.
                }
                return false;
            }
        }
        self.executor.begin_pipeline();
        self.parser = RequestParser::new();
        batch.unfinished = 0;
        true
    }
}
