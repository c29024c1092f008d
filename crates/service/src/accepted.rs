//! Starts to serve a new connection, with the protocol of its port.

use crate::executor::Executor;
use crate::protocol::Accepted;
use crate::resp;
use config::Port;
use net::future::BoxFuture;
use std::sync::Arc;

impl Accepted {
    /// An executor for this connection. CLIENT LIST shows `protocol` as `lib-name`.
    pub fn executor(&self, protocol: &'static str) -> Executor {
        let mut executor = Executor::new(Arc::clone(&self.server), Arc::clone(self.socket.client()), protocol);
        executor.note_peer(self.port, self.forwarded.as_ref());
        match (&self.forwarded, self.port) {
            (None, _) => {}
            (Some(forwarded), Port::Amqp) => forwarded.resume_amqp(executor.session()),
            (Some(forwarded), _) => forwarded.resume_before_login(executor.session()),
        }
        executor
    }

    /// Serves the connection with the protocol of its port.
    #[inline(never)]
    pub fn serve(self) -> BoxFuture<'static, ()> {
        if matches!(self.port, Port::Resp | Port::Tls) {
            return Box::pin(resp::serve(self));
        }
        match self.server.protocol_of(self.port) {
            Some(protocol) => protocol.serve(self),
            // There is none once the server stops.
            None => Box::pin(std::future::ready(())),
        }
    }
}
