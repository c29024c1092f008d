//! Forwards a RESP connection to the node that leads the cluster.

use super::batch::Batch;
use super::{Connection, output};
use crate::cluster::{ClientProtocol, HandOver, Handed, serve_elsewhere};
use crate::executor::NO_LEADER;
use commands::engine::session::ReplyMode;
use wire::request::RequestParser;

impl Connection {
    /// Passes the client to the leader, from the command at `done` on. Returns true if this node leads by now and must
    /// continue itself.
    pub(super) async fn hand_over(&mut self, batch: &mut Batch) -> bool {
        if self.executor.server.clients.is_told(&self.executor.client) {
            // It would hear nothing more. Once it has reconnected, it asks again.
            return false;
        }
        let rest = self.input.split_off(self.done);
        self.input.clear();
        self.done = 0;
        let handed = Handed::new(&self.executor.session, self.executor.client.address(), &rest);
        match serve_elsewhere(&self.executor.server, &mut self.link.0, ClientProtocol::Resp, &handed).await {
            HandOver::Stays => {}
            HandOver::Served => return false,
            HandOver::Leaderless => {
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
