//! Starts to serve a new connection, with the protocol of its port.

use crate::executor::Executor;
use crate::protocol::Accepted;
use crate::resp;
use config::Port;
use std::sync::Arc;

impl Accepted {
    /// An executor for this connection. CLIENT LIST shows `protocol` as `lib-name`.
    pub fn executor(&self, protocol: &str) -> Executor {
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
    pub async fn serve(self) {
        if matches!(self.port, Port::Resp | Port::Tls) {
            return resp::serve(self).await;
        }
        // There is none once the server stops.
        if let Some(protocol) = self.server.protocol_of(self.port) {
            protocol.serve(self).await;
        }
    }
}
