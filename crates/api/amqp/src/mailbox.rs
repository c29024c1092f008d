//! The mailbox of a connection: notifications from other connections and from the server, and its woken consumers.

use crate::names::Name;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::task::{Wake, Waker};
use tokio::sync::Notify;

/// Identifies a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConsumerId {
    /// The connection's client id.
    pub client: u64,
    /// Its channel.
    pub channel: u16,
    /// Its number, which the connection uses only once.
    pub number: u64,
}

/// A notification for a connection, from another connection or from the server.
pub enum Notification {
    /// A consumer's queue was deleted.
    Cancelled {
        /// The consumer's channel.
        channel: u16,
        /// The consumer tag.
        tag: Name,
    },
    /// A direct reply, sent to `amq.rabbitmq.reply-to`.
    DirectReply {
        /// The channel that waits for it.
        channel: u16,
        /// Set if a failover can repeat it.
        origin: Option<ReplyOrigin>,
        /// Its routing key.
        key: Vec<u8>,
        /// Its properties.
        properties: Vec<u8>,
        /// Its body.
        body: Vec<u8>,
    },
}

/// Identifies a direct reply that a session has sent.
#[derive(Clone, Copy, Debug)]
pub struct ReplyOrigin {
    /// The id of its connection.
    pub connection: u64,
    /// The offset after the frame that has sent it, and its index in a transaction.
    pub position: (u64, u64),
}

/// Maximum bytes of direct replies in one mailbox.
const DIRECT_REPLY_BYTES_MAX: usize = 16 << 20;
/// Memory overhead of a notification.
const NOTIFICATION_BYTES: usize = 128;

#[derive(Default)]
struct Notifications {
    all: Vec<Notification>,
    reply_bytes: usize,
}

/// The pending notifications of one connection.
#[derive(Default)]
pub struct Mailbox {
    notifications: Mutex<Notifications>,
    woken: Mutex<Woken>,
    filled: Notify,
}

/// The consumers that need their connection's attention, in the order in which they were woken.
#[derive(Default)]
struct Woken {
    order: Vec<ConsumerId>,
    set: HashSet<ConsumerId>,
}

struct ConsumerWaker(Arc<Mailbox>, ConsumerId);

impl Wake for ConsumerWaker {
    fn wake(self: Arc<Self>) {
        self.0.wake(self.1);
    }
}

impl Mailbox {
    /// Adds a notification. Returns false if it is a direct reply and the mailbox is full.
    pub fn put(&self, notification: Notification) -> bool {
        let mut notifications = self.notifications.lock();
        match &notification {
            Notification::DirectReply { key, properties, body, .. } => {
                if DIRECT_REPLY_BYTES_MAX < notifications.reply_bytes {
                    return false;
                }
                notifications.reply_bytes += NOTIFICATION_BYTES + key.len() + properties.len() + body.len();
            }
            Notification::Cancelled { .. } => {}
        }
        notifications.all.push(notification);
        drop(notifications);
        self.filled.notify_one();
        true
    }

    /// Reports that a consumer has received messages, or that its precedence in its queue may have changed.
    pub fn wake(&self, consumer: ConsumerId) {
        let mut woken = self.woken.lock();
        if woken.set.insert(consumer) {
            woken.order.push(consumer);
        }
        drop(woken);
        self.filled.notify_one();
    }

    /// Makes the connection check whether its virtual host still exists.
    pub fn interrupt(&self) {
        self.filled.notify_one();
    }

    /// A waker that calls [`Mailbox::wake`].
    pub fn waker(self: &Arc<Self>, consumer: ConsumerId) -> Waker {
        Arc::new(ConsumerWaker(Arc::clone(self), consumer)).into()
    }

    /// Removes and returns the woken consumers.
    pub fn take_woken(&self) -> Vec<ConsumerId> {
        std::mem::take(&mut *self.woken.lock()).order
    }

    /// Waits until there are notifications or woken consumers.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Removes and returns all notifications.
    pub fn take_all(&self) -> Vec<Notification> {
        std::mem::take(&mut *self.notifications.lock()).all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_replies_in_a_mailbox_are_limited() {
        let mailbox = Mailbox::default();
        let reply = || Notification::DirectReply {
            channel: 1,
            origin: None,
            key: Vec::new(),
            properties: Vec::new(),
            body: vec![0; 1 << 20],
        };
        let count = (0..100).filter(|_| mailbox.put(reply())).count();
        assert!((16..=17).contains(&count), "{count}");
        assert!(mailbox.put(Notification::Cancelled { channel: 1, tag: b"c"[..].into() }));
        assert_eq!(mailbox.take_all().len(), count + 1);
        assert!(mailbox.put(reply()));
    }
}
