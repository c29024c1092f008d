//! Passes connections to the node that leads the cluster, and continues connections that another node passed on.

use super::batch::Batch;
use super::{Connection, NO_LEADER, Stream};
use crate::cluster::{ClientProtocol, HandOver, Handed, serve_elsewhere};
use commands::engine::host::Clients;
use commands::engine::session::ReplyMode;
use wire::request::RequestParser;

impl<S: Stream> Connection<S, true> {
    /// Passes a client of another protocol to the leader. `input` is what it has sent and has no answer to yet.
    pub async fn hand_over_request(&mut self, speaks: ClientProtocol, input: &mut Vec<u8>) -> HandOver {
        // Bytes that were read ahead follow.
        input.append(&mut self.input);
        let handed = match speaks {
            ClientProtocol::Amqp => Handed::new(&self.session, self.client.address(), input),
            _ => Handed::before_login(&self.server, &self.session, self.client.address(), input),
        };
        serve_elsewhere(&self.server, &self.client, &mut self.stream, speaks, &handed).await
    }
}

impl<S: Stream, const KEEPS_REPLIES: bool> Connection<S, KEEPS_REPLIES> {
    /// Continues with a client that another node accepted. `input` is what the client has sent so far.
    #[must_use]
    pub fn resume(mut self, handed: &Handed, input: &[u8]) -> Self {
        handed.resume(&self.server, &mut self.session);
        self.input.extend_from_slice(input);
        self.server.clients.update(&self.session);
        self
    }

    /// Passes the client to the leader, from the command at `done` on. Returns true if this node leads by now and must
    /// continue itself.
    pub(super) async fn hand_over(&mut self, batch: &mut Batch) -> bool {
        if self.server.clients.is_told(&self.client) {
            // It would hear nothing more. Once it has reconnected, it asks again.
            return false;
        }
        let rest = self.input.split_off(self.done);
        self.input.clear();
        self.done = 0;
        let handed = Handed::new(&self.session, self.client.address(), &rest);
        match serve_elsewhere(&self.server, &self.client, &mut self.stream, ClientProtocol::Resp, &handed).await {
            HandOver::Stays => {}
            HandOver::Served => return false,
            HandOver::Leaderless => {
                if self.session.reply_mode == ReplyMode::On {
                    self.reply_error(NO_LEADER);
                    let _ = self.flush().await; // The connection ends in any case.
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
