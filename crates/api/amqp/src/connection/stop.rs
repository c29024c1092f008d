//! Closes a connection whose node stops, so that its client loses and repeats nothing.
//!
//! ```text
//! deliveries stop ─► arriving messages are stored, and delivered ones acknowledged ─► confirms ─► connection.close ─► close-ok
//! ```
//!
//! The specification discards what arrives after connection.close. A publisher with confirms sends that again. One without them
//! cannot know, so its channel still takes messages and acknowledgements until the client answers or is quiet.

use crate::closing::{KILLED, PUBLISHER_QUIET_TIME, order, write_close, write_forced_close};
use crate::connection::channel::Channel;
use crate::connection::peer::Peer;
use crate::connection::{AmqpConnection, Stage};
use clients::QUIET_TIME;
use service::socket::End;
use std::time::Duration;

/// Acknowledgements are awaited until this much of `drain-timeout` is left for the close.
const CLOSE_TIME: Duration = Duration::from_secs(1);

fn is_receiving(channel: &Channel) -> bool {
    let has_uncommitted = channel.transaction.as_ref().is_some_and(|open| 0 < open.message_count);
    channel.incoming.is_some() || has_uncommitted
}

impl AmqpConnection {
    /// Updates the connection's place in the drain. A proxy does that for its session.
    pub(super) fn update_stop_order(&self) {
        if matches!(self.peer, Peer::Client(..)) {
            let is_consuming = self.channels.values().any(|one| !one.consumers.is_empty() || !one.unacked.is_empty());
            self.executor.client().set_stop_order(order(self.stage() == Stage::Ready, is_consuming));
        }
    }

    /// Sends connection.close, unless the client is in the middle of its work.
    #[cold]
    pub(super) async fn close_if_between_messages(&mut self) -> Result<(), End> {
        let has_deliveries = self.channels.values().any(|channel| !channel.unacked.is_empty());
        let timeout = Duration::from_secs(self.executor.server().settings.drain_seconds_max());
        let is_working = has_deliveries && self.executor.client().stopping_time() + CLOSE_TIME < timeout;
        if self.stage() != Stage::Ready || is_working || self.channels.values().any(is_receiving) {
            return Ok(());
        }
        self.blocked_publish = None;
        let is_answered = |channel: &Channel| channel.confirms.is_some() || channel.transaction.is_some();
        let answered = self.channels.iter().filter(|(_, channel)| is_answered(channel));
        let numbers: Vec<u16> = answered.map(|(number, _)| *number).collect();
        // If pika reads a confirm together with connection.close, it reports only the close, and the message is sent again.
        self.owes_close = !numbers.is_empty();
        for number in numbers {
            self.confirm(number);
            self.end_channel(number).await?;
        }
        if self.owes_close {
            self.enter(Stage::Closing);
            self.flush().await?;
        } else {
            write_close(&mut self.out);
        }
        self.enter(Stage::Closing);
        Ok(())
    }

    /// Advances the close at the end of a turn. `has_input`: a part of a frame has arrived.
    #[cold]
    pub(super) async fn continue_stop(&mut self, has_input: bool) -> Result<(), End> {
        if self.stage() == Stage::Ready {
            return self.close_if_between_messages().await;
        }
        if self.owes_close && QUIET_TIME <= self.time_in_stage() {
            self.owes_close = false;
            write_close(&mut self.out);
            self.enter(Stage::Closing);
        }
        // Only channels without confirms are left.
        let is_idle = self.channels.is_empty() || self.peer.uplink().is_some_and(|uplink| uplink.is_client_idle());
        let silence_min = if is_idle { QUIET_TIME } else { PUBLISHER_QUIET_TIME };
        let is_quiet = silence_min <= self.silence() && QUIET_TIME <= self.time_in_stage();
        if is_quiet && !has_input && !self.channels.values().any(is_receiving) {
            return Err(self.close_gracefully(End::Closed).await);
        }
        Ok(())
    }

    /// Sends connection.close to a killed client, if its socket takes that at once.
    pub(super) async fn close_killed(&mut self) {
        let is_open = self.stage() == Stage::Ready;
        if is_open && let Peer::Client(socket, unsent) = &mut self.peer {
            let mut out = Vec::new();
            write_forced_close(&mut out, KILLED);
            unsent.add(&mut out);
            // The connection ends in either case.
            _ = socket.send_some(unsent).await;
        }
    }

    /// Sends the confirms and connection.close, when the time for the drain is over.
    pub(super) async fn close_overdue(&mut self) {
        if (self.stage() != Stage::Ready && !self.owes_close) || self.flush().await.is_err() {
            return;
        }
        write_close(&mut self.out);
        if let Peer::Client(socket, unsent) = &mut self.peer {
            unsent.add(&mut self.out);
            // The connection ends in either case.
            _ = socket.send_rest(unsent).await;
        }
    }
}
