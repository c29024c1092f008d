//! Forwards a RESP connection to the node that leads the cluster.

use super::batch::Batch;
use super::{Connection, output};
use crate::cluster::{ClientProtocol, ForwardResult, ForwardedClient, forward_to_leader};
use crate::executor::NO_LEADER;
use commands::engine::session::ReplyMode;
use wire::request::RequestParser;

impl Connection {
    /// Passes the client to the leader, from the command at `done` on. Returns true if this node leads by now and must
    /// continue itself.
    pub(super) async fn forward(&mut self, batch: &mut Batch) -> bool {
        if self.executor.server.clients.receives_pushes(&self.executor.client) {
            // It would hear nothing more. Once it has reconnected, it asks again.
            return false;
        }
        let rest = self.input.split_off(self.done);
        self.input.clear();
        self.done = 0;
        let forwarded = ForwardedClient::new(&self.executor.session, self.executor.client.address(), &rest);
        match forward_to_leader(&self.executor.server, &mut self.link.0, ClientProtocol::Resp, &forwarded).await {
            ForwardResult::BecameLeader => {}
            ForwardResult::Served => return false,
            ForwardResult::NoLeader => {
                if self.executor.session.reply_mode == ReplyMode::On {
                    self.executor.reply_error(NO_LEADER);
                    let _ = output::flush(&mut self.executor, &mut self.link.0).await; // The connection ends in any case.
                }
                return false;
            }
        }
        self.input = rest;
        self.parser = RequestParser::new();
        batch.unfinished = 0;
        true
    }
}
