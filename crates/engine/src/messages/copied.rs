//! The subscriptions of a client of another node, while its transaction changes them.
//!
//! The client's node has the real subscriptions, and keeps all those that exist before or after the transaction. The leader changes only a
//! copy. It replies from that copy, and corrects the counts of PUBLISH and PUBSUB by the difference.
//!
//! ```text
//! copied   token set set set        set   count (kind:u8 name)*
//! ```

use crate::messages::channels::{ChannelKind, Channels, KINDS, SubscriptionCounts};
use base::codec::{put_bytes, put_varint};
use base::glob::{Case, glob_matches};
use base::{Reader, Truncated};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The subscribed names of one connection, by kind.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionSet([BTreeSet<Arc<[u8]>>; KINDS.len()]);

impl SubscriptionSet {
    /// The present subscriptions of a connection.
    pub fn of(channels: &Channels, id: u64) -> SubscriptionSet {
        SubscriptionSet(KINDS.map(|kind| channels.names_of(id, kind).into_iter().collect()))
    }

    /// Whether it has this subscription.
    pub fn contains(&self, kind: ChannelKind, name: &[u8]) -> bool {
        self.0[kind as usize].contains(name)
    }

    /// The names of one kind.
    pub fn names(&mut self, kind: ChannelKind) -> &mut BTreeSet<Arc<[u8]>> {
        &mut self.0[kind as usize]
    }

    /// Those that `other` lacks.
    pub fn without<'s>(&'s self, other: &'s SubscriptionSet) -> impl Iterator<Item = (ChannelKind, &'s Arc<[u8]>)> {
        let of_kind =
            move |kind| self.0[kind as usize].difference(&other.0[kind as usize]).map(move |name| (kind, name));
        KINDS.into_iter().flat_map(of_kind)
    }

    /// Their numbers.
    pub fn counts(&self) -> SubscriptionCounts {
        let [channels, patterns, shards] = self.0.each_ref().map(BTreeSet::len);
        SubscriptionCounts { channels, patterns, shards }
    }

    fn count_of(&self, kind: ChannelKind, name: &[u8]) -> usize {
        self.contains(kind, name).into()
    }

    pub(crate) fn receiver_count(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        let patterns = self.0[ChannelKind::Pattern as usize].iter().filter(|_| kind == ChannelKind::Channel);
        self.count_of(kind, channel) + patterns.filter(|glob| glob_matches(glob, channel, Case::Sensitive)).count()
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.counts().total() as u64);
        for (kind, name) in self.without(&SubscriptionSet::default()) {
            out.push(kind as u8);
            put_bytes(out, name);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<SubscriptionSet, Truncated> {
        let mut set = SubscriptionSet::default();
        for _ in 0..reader.varint()? {
            set.0.get_mut(usize::from(reader.u8()?)).ok_or(Truncated)?.insert(reader.bytes()?.into());
        }
        Ok(set)
    }
}

/// What the leader knows of the subscriptions of a transaction's client.
#[derive(Clone, Debug)]
pub struct CopiedSubscriptions {
    /// See [`Channels::end_at_commit`]. It is 0 if no subscription ends.
    pub token: u64,
    /// Those that the client's node has until the commit, and has reported to the other nodes.
    pub counted: SubscriptionSet,
    /// Those that it has afterwards.
    pub remaining: SubscriptionSet,
    /// Those at the current command.
    pub current: SubscriptionSet,
}

impl CopiedSubscriptions {
    /// Corrects the number of times that a message on `channel` would be delivered.
    pub(crate) fn receiver_count(&self, kind: ChannelKind, channel: &[u8], count: usize) -> usize {
        count.saturating_sub(self.counted.receiver_count(kind, channel)) + self.current.receiver_count(kind, channel)
    }

    /// Corrects the number of connections that have subscribed to a name.
    pub(crate) fn subscribers_of(&self, kind: ChannelKind, name: &[u8], count: usize) -> usize {
        count.saturating_sub(self.counted.count_of(kind, name)) + self.current.count_of(kind, name)
    }

    /// Appends its encoding.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.token);
        for set in [&self.counted, &self.remaining, &self.current] {
            set.put(out);
        }
    }

    /// Reads what [`CopiedSubscriptions::put`] has appended.
    pub fn read(reader: &mut Reader<'_>) -> Result<CopiedSubscriptions, Truncated> {
        let (token, counted) = (reader.varint()?, SubscriptionSet::read(reader)?);
        let (remaining, current) = (SubscriptionSet::read(reader)?, SubscriptionSet::read(reader)?);
        Ok(CopiedSubscriptions { token, counted, remaining, current })
    }
}

/// The kind of the subscriptions that a command begins or ends.
pub fn kind_of(command: &str) -> ChannelKind {
    match command {
        "psubscribe" | "punsubscribe" => ChannelKind::Pattern,
        "ssubscribe" | "sunsubscribe" => ChannelKind::Shard,
        _ => ChannelKind::Channel,
    }
}
