//! The methods of AMQP 0-9-1 that clients use, with RabbitMQ's additions: one row each.
//!
//! Deliberately not here: the class `access`, which RabbitMQ no longer has either.

use super::fields::{Fields, Malformed, Table, put_long_text, put_short_text};

/// A longer text, for which the protocol has another form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LongText<'m>(pub &'m [u8]);

/// Writes fields; the counterpart of [`Fields`].
struct Writer<'o> {
    out: &'o mut Vec<u8>,
    /// Bits in the last byte; 0 if the next bit begins another one.
    bits: u8,
}

trait Field<'m>: Sized {
    fn read(fields: &mut Fields<'m>) -> Result<Self, Malformed>;
    fn write(&self, writer: &mut Writer<'_>);
}

macro_rules! fields {
    ($($kind:ty, $read:ident, |$value:ident, $out:ident| $write:expr;)*) => {
        $(impl<'m> Field<'m> for $kind {
            fn read(fields: &mut Fields<'m>) -> Result<Self, Malformed> {
                fields.$read()
            }
            fn write(&self, writer: &mut Writer<'_>) {
                writer.bits = 0;
                let ($value, $out) = (self, &mut *writer.out);
                $write
            }
        })*
    };
}

fields! {
    u8, octet, |value, out| out.push(*value);
    u16, short, |value, out| out.extend_from_slice(&value.to_be_bytes());
    u32, long, |value, out| out.extend_from_slice(&value.to_be_bytes());
    u64, long_long, |value, out| out.extend_from_slice(&value.to_be_bytes());
    &'m [u8], short_text, |value, out| put_short_text(out, value);
    Table<'m>, table, |value, out| put_long_text(out, value.as_bytes());
}

impl<'m> Field<'m> for LongText<'m> {
    fn read(fields: &mut Fields<'m>) -> Result<Self, Malformed> {
        fields.long_text().map(LongText)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bits = 0;
        put_long_text(writer.out, self.0);
    }
}

impl<'m> Field<'m> for bool {
    fn read(fields: &mut Fields<'m>) -> Result<Self, Malformed> {
        fields.bit()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        if writer.bits == 0 {
            writer.out.push(0);
        }
        *writer.out.last_mut().expect("a byte was just pushed") |= u8::from(*self) << writer.bits;
        writer.bits = (writer.bits + 1) % 8;
    }
}

macro_rules! methods {
    ($($class:literal $number:literal $name:ident { $($field:ident: $kind:ty),* } $about:literal;)*) => {
        /// A method and its arguments, by the names that the specification gives them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method<'m> {
            $(#[doc = $about] $name { $(#[doc = stringify!($field)] $field: $kind),* },)*
        }

        /// A method without its arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum MethodKind {
            $(#[doc = $about] $name,)*
        }

        impl MethodKind {
            /// The method in the payload of a method's frame, whose arguments may be malformed. `None` if there is no such method.
            pub fn of(payload: &[u8]) -> Option<MethodKind> {
                let mut fields = Fields::new(payload);
                match (fields.short().ok()?, fields.short().ok()?) {
                    $(($class, $number) => Some(MethodKind::$name),)*
                    _ => None,
                }
            }

            /// The numbers of its class and of itself.
            pub const fn id(self) -> (u16, u16) {
                match self {
                    $(MethodKind::$name => ($class, $number),)*
                }
            }
        }

        impl<'m> Method<'m> {
            /// Reads the payload of a method's frame. `None` if there is no such method.
            ///
            /// # Errors
            /// Its arguments cannot be read.
            pub fn decode(payload: &'m [u8]) -> Result<Option<Method<'m>>, Malformed> {
                let mut fields = Fields::new(payload);
                let id = (fields.short()?, fields.short()?);
                match id {
                    $(($class, $number) => Ok(Some(Method::$name { $($field: Field::read(&mut fields)?),* })),)*
                    _ => Ok(None),
                }
            }

            /// Appends the payload of its frame.
            pub fn encode(&self, out: &mut Vec<u8>) {
                let (class, number) = self.id();
                out.extend_from_slice(&class.to_be_bytes());
                out.extend_from_slice(&number.to_be_bytes());
                #[allow(unused_variables, unused_mut, reason = "some methods have no arguments")]
                let mut writer = Writer { out, bits: 0 };
                match self {
                    $(Method::$name { $($field),* } => { $(Field::write($field, &mut writer);)* })*
                }
            }

            /// The numbers of its class and of itself.
            pub fn id(&self) -> (u16, u16) {
                match self {
                    $(Method::$name { .. } => ($class, $number),)*
                }
            }
        }
    };
}

methods! {
    10 10 Start { major: u8, minor: u8, properties: Table<'m>, mechanisms: LongText<'m>, locales: LongText<'m> }
        "The server introduces itself.";
    10 11 StartOk { properties: Table<'m>, mechanism: &'m [u8], response: LongText<'m>, locale: &'m [u8] }
        "The client introduces itself, and its user.";
    10 20 Secure { challenge: LongText<'m> } "The server asks for more.";
    10 21 SecureOk { response: LongText<'m> } "The client gives it.";
    10 30 Tune { channel_max: u16, frame_max: u32, heartbeat: u16 } "The server proposes limits.";
    10 31 TuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 } "The client chooses limits.";
    10 40 Open { vhost: &'m [u8], reserved: &'m [u8], insist: bool } "Chooses a virtual host.";
    10 41 OpenOk { reserved: &'m [u8] } "The connection is ready.";
    10 50 Close { code: u16, text: &'m [u8], class: u16, method: u16 } "Ends the connection.";
    10 51 CloseOk {} "The connection may end.";
    10 60 Blocked { reason: &'m [u8] } "The server takes no messages now.";
    10 61 Unblocked {} "It does again.";
    10 70 UpdateSecret { secret: LongText<'m>, reason: &'m [u8] } "Renews the password.";
    10 71 UpdateSecretOk {} "It is renewed.";
    20 10 ChannelOpen { reserved: &'m [u8] } "Opens a channel.";
    20 11 ChannelOpenOk { reserved: LongText<'m> } "It is open.";
    20 20 ChannelFlow { is_active: bool } "Stops or resumes messages.";
    20 21 ChannelFlowOk { is_active: bool } "They have stopped or resumed.";
    20 40 ChannelClose { code: u16, text: &'m [u8], class: u16, method: u16 } "Ends a channel.";
    20 41 ChannelCloseOk {} "The channel has ended.";
    40 10 ExchangeDeclare {
        reserved: u16, exchange: &'m [u8], kind: &'m [u8], passive: bool, durable: bool, auto_delete: bool, internal: bool,
        no_wait: bool, arguments: Table<'m>
    } "Creates an exchange, or checks one.";
    40 11 ExchangeDeclareOk {} "The exchange is there.";
    40 20 ExchangeDelete { reserved: u16, exchange: &'m [u8], if_unused: bool, no_wait: bool } "Deletes an exchange.";
    40 21 ExchangeDeleteOk {} "It is gone.";
    40 30 ExchangeBind {
        reserved: u16, destination: &'m [u8], source: &'m [u8], routing_key: &'m [u8], no_wait: bool, arguments: Table<'m>
    } "Lets an exchange pass messages to another one.";
    40 31 ExchangeBindOk {} "It does.";
    40 40 ExchangeUnbind {
        reserved: u16, destination: &'m [u8], source: &'m [u8], routing_key: &'m [u8], no_wait: bool, arguments: Table<'m>
    } "Ends that.";
    40 51 ExchangeUnbindOk {} "It has ended.";
    50 10 QueueDeclare {
        reserved: u16, queue: &'m [u8], passive: bool, durable: bool, exclusive: bool, auto_delete: bool, no_wait: bool,
        arguments: Table<'m>
    } "Creates a queue, or checks one.";
    50 11 QueueDeclareOk { queue: &'m [u8], message_count: u32, consumer_count: u32 } "The queue is there.";
    50 20 QueueBind {
        reserved: u16, queue: &'m [u8], exchange: &'m [u8], routing_key: &'m [u8], no_wait: bool, arguments: Table<'m>
    } "Lets an exchange pass messages to a queue.";
    50 21 QueueBindOk {} "It does.";
    50 30 QueuePurge { reserved: u16, queue: &'m [u8], no_wait: bool } "Removes the messages of a queue.";
    50 31 QueuePurgeOk { message_count: u32 } "They are gone.";
    50 40 QueueDelete { reserved: u16, queue: &'m [u8], if_unused: bool, if_empty: bool, no_wait: bool } "Deletes a queue.";
    50 41 QueueDeleteOk { message_count: u32 } "It is gone.";
    50 50 QueueUnbind { reserved: u16, queue: &'m [u8], exchange: &'m [u8], routing_key: &'m [u8], arguments: Table<'m> }
        "Ends a binding.";
    50 51 QueueUnbindOk {} "It has ended.";
    60 10 Qos { prefetch_bytes: u32, prefetch_count: u16, is_global: bool } "Limits how many messages a consumer has.";
    60 11 QosOk {} "They are limited.";
    60 20 Consume {
        reserved: u16, queue: &'m [u8], tag: &'m [u8], no_local: bool, no_ack: bool, exclusive: bool, no_wait: bool,
        arguments: Table<'m>
    } "Adds a consumer.";
    60 21 ConsumeOk { tag: &'m [u8] } "It is there.";
    60 30 Cancel { tag: &'m [u8], no_wait: bool } "Removes a consumer.";
    60 31 CancelOk { tag: &'m [u8] } "It is gone.";
    60 40 Publish { reserved: u16, exchange: &'m [u8], routing_key: &'m [u8], mandatory: bool, immediate: bool }
        "Sends a message.";
    60 50 Return { code: u16, text: &'m [u8], exchange: &'m [u8], routing_key: &'m [u8] } "No queue wanted a message.";
    60 60 Deliver { consumer: &'m [u8], tag: u64, is_redelivered: bool, exchange: &'m [u8], routing_key: &'m [u8] }
        "A message for a consumer.";
    60 70 Get { reserved: u16, queue: &'m [u8], no_ack: bool } "Asks for one message.";
    60 71 GetOk { tag: u64, is_redelivered: bool, exchange: &'m [u8], routing_key: &'m [u8], message_count: u32 }
        "Here it is.";
    60 72 GetEmpty { reserved: &'m [u8] } "There is none.";
    60 80 Ack { tag: u64, multiple: bool } "A message is done, or taken.";
    60 90 Reject { tag: u64, requeue: bool } "A message is not done.";
    60 100 RecoverAsync { requeue: bool } "As `Recover`, without an answer.";
    60 110 Recover { requeue: bool } "Returns all messages that the channel has.";
    60 111 RecoverOk {} "They are returned.";
    60 120 Nack { tag: u64, multiple: bool, requeue: bool } "Messages are not done, or not taken.";
    85 10 ConfirmSelect { no_wait: bool } "Asks for an answer to each message.";
    85 11 ConfirmSelectOk {} "There will be one.";
    90 10 TxSelect {} "Begins a transaction.";
    90 11 TxSelectOk {} "It has begun.";
    90 20 TxCommit {} "Does what was asked since.";
    90 21 TxCommitOk {} "It is done.";
    90 30 TxRollback {} "Forgets what was asked since.";
    90 31 TxRollbackOk {} "It is forgotten.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_share_a_byte() {
        let arguments = Table::default();
        let method = Method::QueueDeclare {
            reserved: 0,
            queue: b"q",
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: true,
            no_wait: true,
            arguments,
        };
        let mut bytes = Vec::new();
        method.encode(&mut bytes);
        assert_eq!(bytes, b"\0\x32\0\x0a\0\0\x01q\x1a\0\0\0\0");
        assert_eq!(Method::decode(&bytes), Ok(Some(method)));
        for end in 0..bytes.len() {
            assert_eq!(Method::decode(&bytes[..end]), Err(Malformed), "{end}");
        }
        assert_eq!(Method::decode(b"\0\x1e\0\x0a"), Ok(None));
    }

    #[test]
    fn the_kind_of_a_method_needs_no_arguments() {
        assert_eq!(MethodKind::of(b"\0\x32\0\x0a"), Some(MethodKind::QueueDeclare));
        assert_eq!(MethodKind::QueueDeclare.id(), (50, 10));
        assert_eq!([MethodKind::of(b"\0\x32\0"), MethodKind::of(b"\0\x1e\0\x0a")], [None; 2]);
    }
}
