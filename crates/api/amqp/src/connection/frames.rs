//! Frame handling: dispatches methods, assembles messages, and reports protocol errors.
//!
//! ```text
//! basic.publish │ header │ body │ body …   ─► Incoming ─► publish.rs
//! any other method                         ─► methods.rs, declare.rs
//! ```

use crate::connection::channel::{Channel, Incoming};
use crate::connection::{AmqpConnection, Stage};
use crate::refusal::{MethodError, Refusal};
use config::redact::UserData;
use service::socket::End;
use wire::amqp::method::LongText;
use wire::amqp::{ContentHeader, Frame, FrameKind, Method, MethodKind};

/// The only class whose methods have content.
const BASIC_CLASS: u16 = 60;
/// Messages up to this size skip the check of the total size of incomplete messages.
const SHORT_BYTES: usize = 64 << 10;
/// Longest text in a refusal: the protocol has one byte for its length.
const TEXT_BYTES_MAX: usize = 255;

impl AmqpConnection {
    /// Handles a frame.
    pub(super) async fn handle_frame(&mut self, frame: Frame<'_>) -> Result<(), End> {
        let Frame { kind, channel: number, payload } = frame;
        let (handled, id) = match kind {
            FrameKind::Heartbeat => return Ok(()),
            FrameKind::Method => match Method::decode(payload) {
                Ok(Some(method)) if self.try_fast_path(number, &method) => return Ok(()),
                Ok(Some(method)) => (Box::pin(self.handle_method(number, &method)).await, method.id()),
                Ok(None) => (Err(Refusal::not_implemented("no such method").into()), (0, 0)),
                Err(malformed) => (Err(Refusal::syntax_error(malformed).into()), (0, 0)),
            },
            FrameKind::Header | FrameKind::Body => match self.add_content(number, kind, payload) {
                Ok(None) => return Ok(()),
                Ok(Some(message)) => (Box::pin(self.publish(number, message)).await, MethodKind::Publish.id()),
                Err(refusal) => (Err(refusal.into()), MethodKind::Publish.id()),
            },
        };
        self.refuse_if_failed(handled, number, id).await
    }

    /// Closes the channel or the connection, if a method was refused.
    pub(super) async fn refuse_if_failed(
        &mut self,
        handled: Result<(), MethodError>,
        number: u16,
        id: (u16, u16),
    ) -> Result<(), End> {
        match handled {
            Ok(()) => Ok(()),
            Err(MethodError::Ended(end)) => Err(end),
            Err(MethodError::Failed(error)) => self.refuse(number, &Refusal::of_error(&error), id).await,
            Err(MethodError::Refused(refusal)) => self.refuse(number, &refusal, id).await,
        }
    }

    /// Closes the channel or the connection with an error.
    pub(super) async fn refuse(
        &mut self,
        number: u16,
        refusal: &Refusal,
        (class, method): (u16, u16),
    ) -> Result<(), End> {
        let Refusal { code, text } = refusal;
        tracing::debug!(text = %UserData(&text), "AMQP request refused");
        let text = &text.as_bytes()[..text.floor_char_boundary(TEXT_BYTES_MAX)];
        if refusal.ends_connection() || number == 0 {
            self.stop_deliveries();
            let numbers: Vec<u16> = self.channels.keys().copied().collect();
            for number in numbers {
                self.confirm(number);
                self.end_channel(number).await?;
            }
            self.write_frame(0, &Method::Close { code: *code, text, class, method });
            self.enter(Stage::Closing);
            return Ok(());
        }
        self.confirm(number);
        self.end_channel(number).await?;
        self.channels.insert(number, Channel::closing());
        self.write_frame(number, &Method::ChannelClose { code: *code, text, class, method });
        Ok(())
    }

    /// The fast path for basic.publish and basic.ack, which need not wait. Returns false if the general path must
    /// handle the method.
    fn try_fast_path(&mut self, number: u16, method: &Method<'_>) -> bool {
        let Some(channel) = self.channels.get_mut(&number) else { return false };
        if channel.is_closing || channel.incoming.is_some() {
            return false;
        }
        match *method {
            Method::Publish { exchange, routing_key, mandatory, immediate: false, .. } => {
                let (exchange, key) = (exchange.to_vec(), routing_key.to_vec());
                channel.incoming = Some(Incoming {
                    exchange,
                    key,
                    is_mandatory: mandatory,
                    offset: self.offset,
                    ..Incoming::default()
                });
                true
            }
            Method::Ack { tag, multiple: false } if channel.transaction.is_none() => {
                let Some(delivery) = channel.unacked.remove(&tag) else { return false };
                channel.release(&delivery, self.broker.server.now());
                self.done.push(delivery.id);
                true
            }
            _ => false,
        }
    }

    async fn handle_method(&mut self, number: u16, method: &Method<'_>) -> Result<(), MethodError> {
        if number == 0 {
            return self.handle_connection_method(method).await;
        }
        match self.stage() {
            Stage::Ready => {}
            Stage::Closing => return Ok(()),
            _ => return Err(Refusal::channel_error("the connection is not open yet").into()),
        }
        let is_open = match self.channels.get(&number) {
            Some(channel) if channel.is_closing => {
                if matches!(method, Method::ChannelCloseOk {}) {
                    self.channels.remove(&number);
                } else if matches!(method, Method::ChannelClose { .. }) {
                    self.channels.remove(&number);
                    self.write_frame(number, &Method::ChannelCloseOk {});
                }
                return Ok(());
            }
            channel => channel.is_some(),
        };
        if let Method::ChannelOpen { .. } = method {
            if is_open {
                return Err(Refusal::channel_error("second 'channel.open' seen").into());
            }
            if self.channel_max < number {
                let max = self.channel_max;
                let text = format!("number of channels opened ({max}) has reached the negotiated channel_max ({max})");
                return Err(Refusal::not_allowed(text).into());
            }
            self.channels.insert(number, Channel::default());
            self.write_frame(number, &Method::ChannelOpenOk { reserved: LongText(b"") });
            return Ok(());
        }
        if !is_open {
            return Err(Refusal::channel_error("expected 'channel.open'").into());
        }
        if self.channel(number).incoming.take().is_some() {
            return Err(Refusal::unexpected_frame(
                "expected content header or body for class 60, got a method instead",
            )
            .into());
        }
        if self.handle_message_method(number, method).await? || self.handle_declaration(number, method).await? {
            return Ok(());
        }
        match *method {
            Method::ChannelClose { .. } => {
                self.confirm(number);
                self.end_channel(number).await?;
                self.write_frame(number, &Method::ChannelCloseOk {});
            }
            Method::ChannelFlow { is_active } => {
                self.set_flow(number, is_active).await;
                self.write_frame(number, &Method::ChannelFlowOk { is_active });
            }
            Method::ChannelFlowOk { .. } | Method::ChannelCloseOk {} => {}
            _ => return Err(Refusal::command_invalid("unimplemented method").into()),
        }
        Ok(())
    }

    /// Adds a content header or body frame to a channel's incoming message. Returns the message once it is complete.
    fn add_content(&mut self, number: u16, kind: FrameKind, payload: &[u8]) -> Result<Option<Incoming>, Refusal> {
        let Some(channel) = self.channels.get_mut(&number) else {
            let is_over = self.stage() == Stage::Closing;
            return if is_over { Ok(None) } else { Err(Refusal::channel_error("expected 'channel.open'")) };
        };
        if channel.is_closing {
            return Ok(None);
        }
        let unexpected = || Refusal::unexpected_frame("expected method frame, got non method frame instead");
        let incoming = channel.incoming.as_mut().ok_or_else(unexpected)?;
        match (kind, incoming.body_bytes) {
            (FrameKind::Header, None) if !payload.starts_with(&BASIC_CLASS.to_be_bytes()) => {
                return Err(Refusal::unexpected_frame(
                    "expected content header for class 60, got one for another class",
                ));
            }
            (FrameKind::Header, None) => {
                let header = ContentHeader::decode(payload).map_err(Refusal::syntax_error)?;
                let bytes = usize::try_from(header.body_bytes).unwrap_or(usize::MAX);
                incoming.properties = header.properties.to_vec();
                incoming.body_bytes = Some(bytes);
                if SHORT_BYTES < bytes {
                    self.check_incoming_size(bytes)?;
                }
            }
            (FrameKind::Body, Some(bytes)) if incoming.body.len() + payload.len() <= bytes => {
                incoming.body.extend_from_slice(payload);
            }
            _ => return Err(unexpected()),
        }
        let channel = self.channels.get_mut(&number).expect("it was just found");
        Ok(channel.incoming.take_if(|incoming| incoming.body_bytes == Some(incoming.body.len())))
    }

    /// Refuses a message that is too large, alone or together with the incomplete messages of other channels.
    fn check_incoming_size(&self, bytes: usize) -> Result<(), Refusal> {
        let bytes_max = self.executor.server().settings.bulk_bytes_max();
        if bytes_max < bytes {
            let text = format!("message size {bytes} is larger than configured max size {bytes_max}");
            return Err(Refusal::precondition_failed(text));
        }
        let arriving = self.channels.values().filter_map(|channel| channel.incoming.as_ref()?.body_bytes);
        if bytes_max < arriving.fold(0, usize::saturating_add) {
            let text = format!("messages that arrive at once on several channels are larger than {bytes_max} together");
            return Err(Refusal::precondition_failed(text));
        }
        Ok(())
    }
}
