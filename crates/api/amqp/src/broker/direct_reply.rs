//! Finds the receiver of a direct reply, and puts the reply into its mailbox. No journal has such a reply.

use crate::broker::{Broker, Vhost};
use crate::mailbox::{Mailbox, Notification, ReplyOrigin};
use crate::message::visible_properties;
use base::number::parse_u64;
use std::sync::Arc;

/// The pseudo-queue for direct reply-to, and the prefix of its routing keys.
pub const REPLY_TO: &[u8] = b"amq.rabbitmq.reply-to";

impl Broker {
    /// The mailbox and the channel of the consumer that a direct reply-to address names, if it still exists in `vhost`.
    pub(crate) fn find_reply_consumer(&self, vhost: &Vhost, key: &[u8]) -> Option<(Arc<Mailbox>, u16)> {
        let mut fields = key.strip_prefix(REPLY_TO)?.strip_prefix(b".")?.split(|byte| *byte == b'.');
        let mut number = || parse_u64(fields.next()?);
        let (id, channel, secret) = (number()?, u16::try_from(number()?).ok()?, number()?);
        let client = self.sessions.client_of(id)?;
        let connections = self.connections.lock();
        let info = connections.get(&client)?;
        (info.reply_secret == secret && info.vhost == vhost.name && info.reply_channels.contains(&channel))
            .then(|| (Arc::clone(&info.mailbox), channel))
    }

    /// Puts a direct reply into the requester's mailbox. Returns false if the requester is gone or its mailbox is full.
    pub(crate) fn deliver_direct_reply(
        &self,
        vhost: &Vhost,
        key: &[u8],
        properties: &[u8],
        body: &[u8],
        origin: Option<ReplyOrigin>,
    ) -> bool {
        let Some((mailbox, channel)) = self.find_reply_consumer(vhost, key) else { return false };
        let (key, properties, body) = (key.to_vec(), visible_properties(properties, None).into_owned(), body.to_vec());
        mailbox.put(Notification::DirectReply { channel, origin, key, properties, body })
    }
}
