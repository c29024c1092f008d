//! Pushes: how messages and invalidations are written for a client, in RESP2 or RESP3.
//!
//! Deliberately not here: which client receives what (`engine::messages`), and how much may wait for it (`feed.rs`).

use super::Client;
use super::registry::IDS_PER_MEMBER;
use engine::messages::channels::{ChannelKind, Delivery, Receiver};
use journal::Position;
use std::sync::atomic::Ordering;
use wire::reply::{Protocol, Reply};

/// Appends the push for a message.
fn put_delivery(out: &mut Vec<u8>, protocol: Protocol, delivery: &Delivery<'_>) {
    let Delivery { kind, pattern, channel, message, .. } = *delivery;
    let mut reply = Reply::new(out, protocol);
    match kind {
        ChannelKind::Channel => {
            reply.push(3);
            reply.bulk(b"message");
        }
        ChannelKind::Shard => {
            reply.push(3);
            reply.bulk(b"smessage");
        }
        ChannelKind::Pattern => {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
        }
    }
    reply.bulk(channel);
    reply.bulk(message);
}

impl Client {
    /// Sets whether it uses TLS. See [`Delivery::is_secure`].
    pub fn set_secure(&self, is_secure: bool) {
        self.is_secure.store(is_secure, Ordering::Relaxed);
    }
}

impl Receiver for Client {
    fn receive(&self, delivery: &Delivery<'_>) {
        let Delivery { revealed, master, is_secure, .. } = *delivery;
        if is_secure.is_some_and(|is_secure| is_secure != self.is_secure.load(Ordering::Relaxed)) {
            return;
        }
        // A forwarded connection keeps the number that its first node has given it.
        if master.is_some_and(|master| master != self.id / IDS_PER_MEMBER) && self.follows_slots.load(Ordering::Relaxed)
        {
            return;
        }
        self.push(self.limits.pubsub.get(), revealed, |out, protocol| put_delivery(out, protocol, delivery));
    }

    fn invalidate(&self, keys: Option<&[&[u8]]>, is_redirected: bool, revealed: Position) {
        let listens = is_redirected && self.is_subscriber.load(Ordering::Relaxed);
        if !listens && !self.is_resp3.load(Ordering::Relaxed) {
            return; // RESP2 has no other way to tell this from a reply.
        }
        self.push(self.bounds(), revealed, |out, protocol| {
            let mut reply = Reply::new(out, protocol);
            match protocol {
                Protocol::Resp3 => {
                    reply.push(2);
                    reply.bulk(b"invalidate");
                }
                Protocol::Resp2 => {
                    reply.array(3);
                    reply.bulk(b"message");
                    reply.bulk(b"__redis__:invalidate");
                }
            }
            match keys {
                None => reply.null(),
                Some(keys) => {
                    reply.array(keys.len());
                    for key in keys {
                        reply.bulk(key);
                    }
                }
            }
        });
    }

    fn redirection_broke(&self, id: u64) {
        if self.is_resp3.load(Ordering::Relaxed) {
            self.push(self.bounds(), Position::ZERO, |out, protocol| {
                let mut reply = Reply::new(out, protocol);
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(id as i64);
            });
        }
    }

    fn count_subscription(&self, bytes: isize) {
        self.count_state(bytes);
    }

    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }
}
