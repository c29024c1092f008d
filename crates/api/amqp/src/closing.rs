//! What a connection and a proxy share in order to close a client's socket.

use crate::refusal::Refusal;
use clients::StopOrder;
use service::socket::End;
use service::socket::{Socket, Unsent};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use wire::amqp::{self, Method};

/// Timeout for each step of the opening and closing handshakes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Read size for input that is discarded.
const DISCARDED_BYTES: usize = 64 << 10;

/// A publisher without confirms is awaited until it has been silent for this long. What it sends later is lost, and a busy
/// machine can hold it up for longer than [`clients::QUIET_TIME`] between its last read and its next message.
pub(crate) const PUBLISHER_QUIET_TIME: Duration = Duration::from_secs(1);

/// How the client's socket is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseMode {
    /// At once.
    Abrupt = 0,
    /// After the output, by the client, which has asked for the close.
    ByClient = 1,
    /// After the output, by the server.
    ByServer = 2,
}

/// The reason for the close of a connection that an operator has killed.
pub(crate) const KILLED: &str = "broker forced connection closure";

/// Appends the connection.close of a stopping node.
pub(crate) fn write_close(out: &mut Vec<u8>) {
    write_forced_close(out, "broker forced connection closure with reason 'shutdown'");
}

/// Appends a connection.close with code 320.
pub(crate) fn write_forced_close(out: &mut Vec<u8>, reason: &str) {
    let Refusal { code, text } = Refusal::connection_forced(reason);
    amqp::write_method(out, 0, &Method::Close { code, text: text.as_bytes(), class: 0, method: 0 });
}

/// The place of a connection in the drain of its node.
pub(crate) fn order(is_open: bool, is_consuming: bool) -> StopOrder {
    match (is_open, is_consuming) {
        (false, _) => StopOrder::Independent,
        (true, true) => StopOrder::Consumer,
        (true, false) => StopOrder::AfterConsumers,
    }
}

/// Sends the remaining output, then discards input until the client disconnects, for at most [`HANDSHAKE_TIMEOUT`].
///
/// Some clients keep sending messages after connection.close. If the socket closed at once, the kernel would reset
/// the connection, and the client would see an error instead of connection.close-ok.
pub async fn linger(socket: &mut Socket, unsent: &mut Unsent, close_mode: CloseMode) -> Result<(), End> {
    let closing = async {
        while !unsent.is_empty() {
            socket.exchange(unsent, &mut Vec::new(), 0).await?;
        }
        if close_mode != CloseMode::ByClient {
            // The client did not initiate the close, so it waits for the end of the stream.
            socket.shut().await?;
        }
        let mut dropped = Vec::new();
        let client = Arc::clone(socket.client());
        while let Some(Ok(_)) = client.unless_quiet(socket.exchange(unsent, &mut dropped, DISCARDED_BYTES)).await {
            dropped.clear();
        }
        Ok(())
    };
    timeout(HANDSHAKE_TIMEOUT, closing).await.unwrap_or(Err(End::TooSlow))
}
