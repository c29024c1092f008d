//! The subscriptions of the other nodes of a cluster, and the updates in which nodes send them (ADR 0059).
//!
//! ```text
//! update   node seq is_complete (kind name count)*
//! ```
//! Numbers are varints, and a name has its length in front. A complete update replaces what is known of the node. Any other
//! has the names whose counts have changed.
//!
//! Deliberately not here: sending updates, and their expiry (`cluster::shards::subscriptions`).
//!
//! Invariant: a partial update is applied only directly after its predecessor.

use crate::messages::channels::ChannelKind;
use base::codec::{put_bytes, put_varint};
use base::glob::{Case, glob_matches};
use base::{Reader, Truncated};
use foldhash::fast::RandomState;
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Numbers of subscribers on one node.
pub struct Update {
    /// Whether names that are not listed have no subscribers.
    pub(super) is_complete: bool,
    pub(super) counts: Vec<(ChannelKind, Arc<[u8]>, usize)>,
}

impl Update {
    /// Encodes it as update number `seq` of `node`.
    pub fn encode(&self, node: u64, seq: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, node);
        put_varint(&mut out, seq);
        out.push(self.is_complete.into());
        for (kind, name, count) in &self.counts {
            out.push(*kind as u8);
            put_bytes(&mut out, name);
            put_varint(&mut out, *count as u64);
        }
        out
    }
}

/// How far the counts of a node can be trusted.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Contact {
    #[default]
    Current,
    /// The node may have stopped. Its subscribers are not counted. It may have new ones, so all messages wait for it.
    Silent,
    /// It was silent, and runs again. Its known subscribers are counted, and all messages still wait for it.
    Returned,
    /// It has sent no update yet, so any channel may have subscribers there.
    Expected,
}

#[derive(Default)]
struct NodeCounts {
    seq: u64,
    received_ns: u64,
    contact: Contact,
    /// The number of subscribers, by kind and name.
    names: [HashMap<Arc<[u8]>, u32, RandomState>; 3],
}

impl NodeCounts {
    fn is_counted(&self) -> bool {
        matches!(self.contact, Contact::Current | Contact::Returned)
    }

    fn is_current(&self) -> bool {
        self.contact == Contact::Current
    }

    fn may_deliver(&self, kind: ChannelKind, channel: &[u8]) -> bool {
        !self.is_current() || self.receiver_count(kind, channel) != 0
    }

    fn receiver_count(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        let patterns = (kind == ChannelKind::Channel).then_some(&self.names[ChannelKind::Pattern as usize]);
        let matching = patterns.into_iter().flatten().filter(|(glob, _)| glob_matches(glob, channel, Case::Sensitive));
        matching
            .map(|(_, count)| count)
            .chain(self.names[kind as usize].get(channel))
            .map(|count| *count as usize)
            .sum()
    }
}

/// How many subscribers each name has on each other node.
#[derive(Default)]
pub struct RemoteSubscriptions(RwLock<BTreeMap<u64, NodeCounts>>);

impl RemoteSubscriptions {
    /// Applies an encoded [`Update`]. Returns false if its predecessor is missing.
    ///
    /// # Errors
    /// It is malformed. The next update must be complete.
    pub fn apply(&self, update: &[u8], now_ns: u64) -> Result<bool, Truncated> {
        let mut reader = Reader::new(update);
        let (node, seq, is_complete) = (reader.varint()?, reader.varint()?, reader.u8()? == 1);
        let mut nodes = self.0.write();
        if is_complete {
            nodes.insert(node, NodeCounts::default());
        }
        let precedes = |known: &NodeCounts| known.contact != Contact::Expected && known.seq.wrapping_add(1) == seq;
        let Some(known) = nodes.get_mut(&node).filter(|known| is_complete || precedes(known)) else {
            return Ok(false);
        };
        while !reader.is_empty() {
            let (names, name) = (known.names.get_mut(usize::from(reader.u8()?)).ok_or(Truncated)?, reader.bytes()?);
            match u32::try_from(reader.varint()?).map_err(|_| Truncated)? {
                0 => names.remove(name),
                count => names.insert(name.into(), count),
            };
        }
        (known.seq, known.received_ns) = (seq, now_ns);
        known.contact = Contact::Current;
        Ok(true)
    }

    /// Assumes that every channel has subscribers on a node, until its first update arrives or it expires.
    pub fn expect_node(&self, node: u64, now_ns: u64) {
        let expected = || NodeCounts { received_ns: now_ns, contact: Contact::Expected, ..NodeCounts::default() };
        self.0.write().entry(node).or_insert_with(expected);
    }

    /// Stops counting the subscribers of some nodes until their next update. `is_silent` takes a node and the time of its last one.
    pub fn stop_counting(&self, is_silent: impl Fn(u64, u64) -> bool) {
        for (node, known) in self.0.write().iter_mut() {
            if known.is_counted() && is_silent(*node, known.received_ns) {
                known.contact = Contact::Silent;
            }
        }
    }

    /// Counts the subscribers of a silent node again, because it has sent commands. They can arrive before its next update.
    pub fn note_return(&self, node: u64, now_ns: impl FnOnce() -> u64) {
        if self.0.read().get(&node).is_some_and(|known| known.contact == Contact::Silent)
            && let Some(known) = self.0.write().get_mut(&node)
        {
            (known.contact, known.received_ns) = (Contact::Returned, now_ns());
        }
    }

    /// Forgets the nodes whose last update arrived before `cutoff_ns`, and returns them.
    pub fn expire(&self, cutoff_ns: u64) -> Vec<u64> {
        self.0.write().extract_if(.., |_, known| known.received_ns < cutoff_ns).map(|(node, _)| node).collect()
    }

    /// Whether the subscriptions of a node are known.
    pub fn knows(&self, node: u64) -> bool {
        self.0.read().contains_key(&node)
    }

    pub(crate) fn has_nodes(&self) -> bool {
        !self.0.read().is_empty()
    }

    /// The nodes on which a channel may have subscribers.
    pub fn nodes_of(&self, kind: ChannelKind, channel: &[u8]) -> Vec<u64> {
        self.0.read().iter().filter(|(_, known)| known.may_deliver(kind, channel)).map(|(node, _)| *node).collect()
    }

    /// Whether there may be subscribers that are not counted.
    pub(crate) fn has_uncounted(&self) -> bool {
        self.0.read().values().any(|known| !known.is_current())
    }

    /// How many times the other nodes would deliver a message on `channel`.
    pub(crate) fn receiver_count(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        self.0.read().values().filter(|known| known.is_counted()).map(|known| known.receiver_count(kind, channel)).sum()
    }

    /// How many connections of the other nodes have subscribed to a name.
    pub(crate) fn subscribers_of(&self, kind: ChannelKind, name: &[u8]) -> usize {
        self.0
            .read()
            .values()
            .filter(|known| known.is_counted())
            .filter_map(|known| known.names[kind as usize].get(name))
            .map(|count| *count as usize)
            .sum()
    }

    /// Adds the subscribed names that `names` lacks. With `glob`, only those that match it.
    pub(crate) fn add_names(&self, kind: ChannelKind, glob: Option<&[u8]>, names: &mut Vec<Arc<[u8]>>) {
        let (nodes, own_count) = (self.0.read(), names.len());
        let all = nodes.values().filter(|known| known.is_counted()).flat_map(|known| known.names[kind as usize].keys());
        names.extend(all.filter(|name| glob.is_none_or(|glob| glob_matches(glob, name, Case::Sensitive))).cloned());
        if own_count < names.len() {
            names.sort_unstable();
            names.dedup();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_that_sends_commands_is_counted_again_and_still_gets_every_message() {
        let (remote, kind) = (RemoteSubscriptions::default(), ChannelKind::Channel);
        let update = Update { is_complete: true, counts: vec![(kind, Arc::from(&b"news"[..]), 2)] };
        assert_eq!(remote.apply(&update.encode(7, 1), 0), Ok(true));
        remote.stop_counting(|_, received_ns| received_ns < 5);
        assert_eq!(remote.receiver_count(kind, b"news"), 0);
        remote.note_return(7, || 6);
        remote.stop_counting(|_, received_ns| received_ns < 5);
        assert_eq!(remote.receiver_count(kind, b"news"), 2);
        assert_eq!(remote.nodes_of(kind, b"other"), [7]);
        remote.stop_counting(|_, received_ns| received_ns < 10);
        assert_eq!(remote.receiver_count(kind, b"news"), 0);
    }
}
