//! Subscriptions, and the delivery of messages to subscribers.
//!
//! ```text
//! PUBLISH ─┐                                     ┌─► channel  ─► its subscribers
//! events  ─┴─► transaction committed ─► publish ─┤
//!                                                └─► patterns ─► their subscribers, if the pattern matches
//! ```
//!
//! One lock protects all subscriptions, and messages are delivered under it. So all subscribers receive messages in the
//! same order. To deliver a message means to copy it into memory; this never blocks.
//!
//! Deliberately not here: the format of messages in the protocol, and subscribers that do not read.
//!
//! Invariants: a name without subscribers is removed. The names of each connection and the subscribers of each name
//! always agree.
//!
//! Source: behaviour of Valkey 9.1 `pubsub.c`.

use crate::messages::remote::{RemoteSubscriptions, Update};
use base::DbId;
use base::glob::{Case, glob_matches};
use foldhash::fast::RandomState;
use journal::Position;
use keyspace::shard::events::{CommitReport, Interests, KeyEvent, Listener, Message, Notice};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The kinds of subscriptions. Their numbers are sent between nodes: never reorder them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelKind {
    /// A channel, by its name.
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A channel of a shard. These have names of their own, and patterns do not match them.
    Shard,
}

pub(super) const KINDS: [ChannelKind; 3] = [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard];

/// A message for one subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'d> {
    /// The kind of the subscription that matched.
    pub kind: ChannelKind,
    /// The pattern that matched, if the subscription has one.
    pub pattern: &'d [u8],
    /// The channel.
    pub channel: &'d [u8],
    /// The message.
    pub message: &'d [u8],
    /// The subscriber may receive the message only when the journal is safe up to this position.
    pub revealed: Position,
    /// For a keyspace event, the master of its key. Cluster clients that have connected to another node do not receive it.
    pub master: Option<u64>,
    /// For a message that names a port: whether it is for the clients with TLS, or for those without.
    pub is_secure: Option<bool>,
}

/// A connection that can receive messages.
pub trait Receiver: Send + Sync {
    /// Receives a message, or closes the connection if too many messages wait. Must not block.
    fn receive(&self, delivery: &Delivery<'_>);

    /// Reports that keys which the connection has read were changed; `None` means all keys. `is_redirected` means that
    /// another connection has read them. Otherwise as [`Receiver::receive`].
    fn invalidate(&self, keys: Option<&[&[u8]]>, is_redirected: bool, revealed: Position);

    /// Reports that connection `id`, which received the invalidations for this one, has closed.
    fn redirection_broke(&self, id: u64);

    /// Reports that a subscription with this much memory has begun, or has ended if it is negative. Must not block.
    fn count_subscription(&self, _bytes: isize) {}

    /// Whether the connection has closed or is closing.
    fn is_closing(&self) -> bool;
}

/// The number of subscriptions of a connection, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionCounts {
    /// Channels.
    pub channels: usize,
    /// Patterns.
    pub patterns: usize,
    /// Channels of shards.
    pub shards: usize,
}

impl SubscriptionCounts {
    /// Subscriptions of all kinds.
    pub fn total(self) -> usize {
        self.channels + self.patterns + self.shards
    }

    /// The count that the reply to a subscription of this kind shows.
    pub fn shown(self, kind: ChannelKind) -> usize {
        match kind {
            ChannelKind::Channel | ChannelKind::Pattern => self.channels + self.patterns,
            ChannelKind::Shard => self.shards,
        }
    }
}

type Name = Arc<[u8]>;
type Names = Vec<(ChannelKind, Name)>;

/// Subscribers by the id of their connection.
type Subscribers = BTreeMap<u64, Arc<dyn Receiver>>;

#[derive(Default)]
struct Subscriptions {
    /// Subscribers by kind and name.
    names: [HashMap<Name, Subscribers, RandomState>; 3],
    /// Subscribed names by connection and kind.
    own: HashMap<u64, [BTreeSet<Name>; 3], RandomState>,
    /// By connection, the token and the names of [`Channels::end_at_commit`].
    ending: HashMap<u64, (u64, Names), RandomState>,
    /// For each node that gets updates, the names whose counts have changed since its last one.
    unsent: BTreeMap<u64, BTreeSet<(ChannelKind, Name)>>,
    on_change: Option<Box<dyn Fn() + Send + Sync>>,
}

/// The registry of all pub/sub subscriptions.
#[derive(Default)]
pub struct Channels {
    state: Mutex<Subscriptions>,
    /// Number of connections that have subscriptions.
    subscriber_count: AtomicUsize,
    remote: RemoteSubscriptions,
    relay: OnceLock<Arc<dyn Listener>>,
}

/// The memory of a subscription. Most of it is the first node of its map of subscribers.
fn subscription_bytes(name: &[u8]) -> isize {
    (400 + name.len()).cast_signed()
}

impl Subscriptions {
    fn mark_changed(&mut self, kind: ChannelKind, name: &[u8]) {
        let Some(on_change) = &self.on_change else { return };
        let name = Name::from(name);
        for unsent in self.unsent.values_mut() {
            unsent.insert((kind, Arc::clone(&name)));
        }
        on_change();
    }

    fn remove(&mut self, id: u64, kind: ChannelKind, name: &[u8]) {
        self.mark_changed(kind, name);
        let names = &mut self.names[kind as usize];
        let subscribers = names.get_mut(name).expect("a connection's own names have subscribers");
        if let Some(receiver) = subscribers.remove(&id) {
            receiver.count_subscription(-subscription_bytes(name));
        }
        if subscribers.is_empty() {
            names.remove(name);
        }
    }

    fn unsubscribe(&mut self, id: u64, kind: ChannelKind, name: &[u8]) {
        if self.own.get_mut(&id).is_some_and(|own| own[kind as usize].remove(name)) {
            self.remove(id, kind, name);
            if self.counts(id).total() == 0 {
                self.own.remove(&id);
            }
        }
    }

    fn counts(&self, id: u64) -> SubscriptionCounts {
        let [channels, patterns, shards] = self.own.get(&id).map_or([0; 3], |own| own.each_ref().map(BTreeSet::len));
        SubscriptionCounts { channels, patterns, shards }
    }

    /// The patterns that match `channel`, with their subscribers.
    fn fitting<'s>(
        &'s self,
        kind: ChannelKind,
        channel: &'s [u8],
    ) -> impl Iterator<Item = (&'s Name, &'s Subscribers)> {
        let patterns = (kind == ChannelKind::Channel).then_some(&self.names[ChannelKind::Pattern as usize]);
        let fits = move |(pattern, _): &(&Name, &Subscribers)| glob_matches(pattern, channel, Case::Sensitive);
        patterns.into_iter().flatten().filter(fits)
    }
}

impl Channels {
    /// Adds a subscription, unless the connection already has it. Returns the connection's counts.
    pub fn subscribe(
        &self,
        id: u64,
        kind: ChannelKind,
        name: &[u8],
        receiver: &Arc<dyn Receiver>,
    ) -> SubscriptionCounts {
        let state = &mut *self.state.lock();
        let own = state.own.entry(id).or_default();
        if !own[kind as usize].contains(name) {
            receiver.count_subscription(subscription_bytes(name));
            let name: Name = name.into();
            own[kind as usize].insert(Arc::clone(&name));
            state.mark_changed(kind, &name);
            state.names[kind as usize].entry(name).or_default().insert(id, Arc::clone(receiver));
        }
        self.subscriber_count.store(state.own.len(), Ordering::Relaxed);
        state.counts(id)
    }

    /// Removes a subscription, if there is one. Returns the connection's counts.
    pub fn unsubscribe(&self, id: u64, kind: ChannelKind, name: &[u8]) -> SubscriptionCounts {
        let state = &mut *self.state.lock();
        state.unsubscribe(id, kind, name);
        self.subscriber_count.store(state.own.len(), Ordering::Relaxed);
        state.counts(id)
    }

    /// Has [`Channels::note_commit`] end these subscriptions of a connection, instead of those of an earlier call.
    pub fn end_at_commit(&self, id: u64, token: u64, names: Vec<(ChannelKind, Arc<[u8]>)>) {
        let ending = &mut self.state.lock().ending;
        ending.remove(&id);
        ending.extend((!names.is_empty()).then_some((id, (token, names))));
    }

    /// The messages of the transaction with this token are the next ones to be delivered.
    pub fn note_commit(&self, id: u64, token: u64) {
        let state = &mut *self.state.lock();
        if state.ending.get(&id).is_some_and(|(expected, _)| *expected == token) {
            for (kind, name) in state.ending.remove(&id).into_iter().flat_map(|(_, names)| names) {
                state.unsubscribe(id, kind, &name);
            }
            self.subscriber_count.store(state.own.len(), Ordering::Relaxed);
        }
    }

    /// Removes all subscriptions of a connection. Returns whether it had any.
    pub fn forget(&self, id: u64) -> bool {
        if self.subscriber_count() == 0 {
            return false;
        }
        let state = &mut *self.state.lock();
        state.ending.remove(&id);
        let Some(own) = state.own.remove(&id) else { return false };
        for (kind, names) in KINDS.into_iter().zip(own) {
            for name in &names {
                state.remove(id, kind, name);
            }
        }
        self.subscriber_count.store(state.own.len(), Ordering::Relaxed);
        true
    }

    /// The names of one kind that a connection has subscribed to, sorted.
    pub fn names_of(&self, id: u64, kind: ChannelKind) -> Vec<Arc<[u8]>> {
        self.state.lock().own.get(&id).map_or(Vec::new(), |own| own[kind as usize].iter().cloned().collect())
    }

    /// The subscription counts of a connection.
    pub fn counts(&self, id: u64) -> SubscriptionCounts {
        if self.subscriber_count() == 0 { SubscriptionCounts::default() } else { self.state.lock().counts(id) }
    }

    /// The number of connections that have subscriptions. One relaxed load.
    #[inline]
    pub fn subscriber_count(&self) -> usize {
        self.subscriber_count.load(Ordering::Relaxed)
    }

    /// The number of different names of one kind that have subscribers.
    pub fn name_count(&self, kind: ChannelKind) -> usize {
        self.state.lock().names[kind as usize].len()
    }

    /// The names of one kind that have subscribers, sorted. With `glob`, only those that match it.
    pub fn names(&self, kind: ChannelKind, glob: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let fits = |name: &&Name| glob.is_none_or(|glob| glob_matches(glob, name, Case::Sensitive));
        let mut names: Vec<_> = self.state.lock().names[kind as usize].keys().filter(fits).cloned().collect();
        // The order of the table would tell clients about its seed.
        names.sort_unstable();
        names
    }

    /// The number of connections that have subscribed to a name.
    pub fn subscribers_of(&self, kind: ChannelKind, name: &[u8]) -> usize {
        self.state.lock().names[kind as usize].get(name).map_or(0, BTreeMap::len)
    }

    /// How many times a message on `channel` would be delivered: once for each subscriber and once for each subscriber
    /// of a matching pattern.
    ///
    /// # Cost
    /// A lookup, and a comparison with each subscribed pattern. If there are no subscriptions at all, a relaxed load.
    pub fn receiver_count(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        if self.subscriber_count() == 0 {
            return 0;
        }
        let state = self.state.lock();
        let direct = state.names[kind as usize].get(channel).map_or(0, BTreeMap::len);
        direct + state.fitting(kind, channel).map(|(_, subscribers)| subscribers.len()).sum::<usize>()
    }

    /// Delivers a message to all its subscribers. Costs as much as [`Channels::receiver_count`], and what the receivers
    /// do.
    pub fn publish(&self, kind: ChannelKind, channel: &[u8], message: &[u8], revealed: Position) {
        self.deliver(Delivery { kind, pattern: b"", channel, message, revealed, master: None, is_secure: None });
    }

    /// Delivers a committed keyspace event. See [`Delivery::master`].
    pub fn publish_event(&self, master: u64, channel: &[u8], message: &[u8]) {
        let (kind, revealed) = (ChannelKind::Channel, Position::ZERO);
        self.deliver(Delivery {
            kind,
            pattern: b"",
            channel,
            message,
            revealed,
            master: Some(master),
            is_secure: None,
        });
    }

    /// Delivers a message only to the subscribers with TLS, or only to those without.
    pub fn publish_to_transport(&self, is_secure: bool, channel: &[u8], message: &[u8]) {
        let (kind, revealed, is_secure) = (ChannelKind::Channel, Position::ZERO, Some(is_secure));
        self.deliver(Delivery { kind, pattern: b"", channel, message, revealed, master: None, is_secure });
    }

    fn deliver(&self, direct: Delivery<'_>) {
        if self.subscriber_count() == 0 {
            return;
        }
        let state = self.state.lock();
        let Delivery { kind, channel, .. } = direct;
        for receiver in state.names[kind as usize].get(channel).into_iter().flat_map(BTreeMap::values) {
            receiver.receive(&direct);
        }
        for (pattern, subscribers) in state.fitting(kind, channel) {
            let delivery = Delivery { kind: ChannelKind::Pattern, pattern, ..direct };
            for receiver in subscribers.values() {
                receiver.receive(&delivery);
            }
        }
    }
}

impl Channels {
    /// The subscriptions of the other nodes.
    pub fn remote(&self) -> &RemoteSubscriptions {
        &self.remote
    }

    /// Sets a function that is called under the lock whenever a subscription begins or ends. Updates need it.
    pub fn set_on_change(&self, on_change: impl Fn() + Send + Sync + 'static) {
        self.state.lock().on_change = Some(Box::new(on_change));
    }

    /// The changes since the last update for `node`, or all counts if there was none.
    pub fn take_update(&self, node: u64) -> Update {
        let state = &mut *self.state.lock();
        let unsent = state.unsent.insert(node, BTreeSet::new());
        let (is_complete, names) = (unsent.is_none(), &state.names);
        let all_of = |kind: ChannelKind| names[kind as usize].keys().map(move |name| (kind, Arc::clone(name)));
        let counted = |(kind, name): (ChannelKind, Name)| {
            let count = names[kind as usize].get(&name).map_or(0, BTreeMap::len);
            (kind, name, count)
        };
        let counts = match unsent {
            Some(unsent) => unsent.into_iter().map(counted).collect(),
            None => KINDS.into_iter().flat_map(all_of).map(counted).collect(),
        };
        Update { is_complete, counts }
    }

    /// Stops recording changes for `node`.
    pub fn forget_node(&self, node: u64) {
        self.state.lock().unsent.remove(&node);
    }

    /// Has [`Channels::announce`] also pass messages to `relay`, for the subscribers on other nodes. Only the first call counts.
    pub fn set_relay(&self, relay: Arc<dyn Listener>) {
        self.relay.get_or_init(|| relay);
    }

    /// What [`Channels::set_relay`] has set.
    pub fn relay(&self) -> Option<&dyn Listener> {
        self.relay.get().map(|relay| &**relay)
    }

    /// Publishes the results of a committed transaction: its messages, and the events that `notify-keyspace-events`
    /// selects. `__keyspace@db__:key` comes before `__keyevent@db__:event`.
    pub fn announce(&self, report: &CommitReport<'_>) {
        if !report.notices.is_empty() && self.subscriber_count() != 0 {
            each_message(report.interests, report.notices, |kind, channel, message, _| {
                self.publish(kind, channel, message, report.revealed);
            });
        }
        if let Some(relay) = self.relay.get()
            && report.notices.iter().any(|notice| matches!(notice, Notice::Message(message) if message.is_shard))
        {
            relay.on_commit(report);
        }
    }
}

/// Calls `each` with the channel and the message of every event and message of a transaction, and with the database
/// of an event.
pub fn each_message(
    interests: Interests,
    notices: &[Notice],
    mut each: impl FnMut(ChannelKind, &[u8], &[u8], Option<DbId>),
) {
    for notice in notices {
        match notice {
            Notice::Message(Message { is_shard, channel, message, .. }) => {
                each(if *is_shard { ChannelKind::Shard } else { ChannelKind::Channel }, channel, message, None);
            }
            Notice::Unsubscribed { .. } => {}
            Notice::Event(KeyEvent { name, db, key, .. }) => {
                if interests.by_key() {
                    let channel = [format!("__keyspace@{}__:", db.0).as_bytes(), key].concat();
                    each(ChannelKind::Channel, &channel, name.as_bytes(), Some(*db));
                }
                if interests.by_event() {
                    each(ChannelKind::Channel, format!("__keyevent@{}__:{name}", db.0).as_bytes(), key, Some(*db));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct MessageInbox(Mutex<Vec<String>>);

    impl Receiver for MessageInbox {
        fn invalidate(&self, _keys: Option<&[&[u8]]>, _is_redirected: bool, _revealed: Position) {}

        fn redirection_broke(&self, _id: u64) {}

        fn is_closing(&self) -> bool {
            false
        }

        fn receive(&self, delivery: &Delivery<'_>) {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let Delivery { pattern, channel, message, .. } = delivery;
            self.0.lock().push(format!("{}:{}:{}", text(pattern), text(channel), text(message)));
        }
    }

    struct Rig {
        channels: Channels,
        inbox: Arc<MessageInbox>,
        receiver: Arc<dyn Receiver>,
    }

    fn rig() -> Rig {
        let inbox = Arc::new(MessageInbox::default());
        Rig { channels: Channels::default(), receiver: inbox.clone(), inbox }
    }

    impl Rig {
        fn subscribe(&self, id: u64, kind: ChannelKind, name: &str) -> SubscriptionCounts {
            self.channels.subscribe(id, kind, name.as_bytes(), &self.receiver)
        }

        fn publish(&self, kind: ChannelKind, channel: &str) -> Vec<String> {
            let expected = self.channels.receiver_count(kind, channel.as_bytes());
            self.channels.publish(kind, channel.as_bytes(), b"m", Position::ZERO);
            let received = std::mem::take(&mut *self.inbox.0.lock());
            assert_eq!(received.len(), expected, "who is counted is told");
            received
        }
    }

    #[test]
    fn a_message_reaches_subscribers_of_its_channel_and_of_patterns_that_fit_once_each() {
        let rig = rig();
        for (id, kind, name) in [
            (1, ChannelKind::Channel, "a"),
            (1, ChannelKind::Pattern, "a*"),
            (1, ChannelKind::Pattern, "b*"),
            (2, ChannelKind::Channel, "a"),
        ] {
            rig.subscribe(id, kind, name);
            rig.subscribe(id, kind, name);
        }
        rig.subscribe(3, ChannelKind::Shard, "a");
        assert_eq!(rig.publish(ChannelKind::Channel, "a"), [":a:m", ":a:m", "a*:a:m"]);
        assert_eq!(rig.publish(ChannelKind::Shard, "a"), [":a:m"]);
        assert_eq!(rig.publish(ChannelKind::Shard, "ab"), [""; 0]);
        assert_eq!(rig.channels.counts(1), SubscriptionCounts { channels: 1, patterns: 2, shards: 0 });
    }

    #[test]
    fn who_has_gone_is_told_nothing_and_leaves_nothing() {
        let rig = rig();
        rig.subscribe(1, ChannelKind::Channel, "a");
        rig.subscribe(1, ChannelKind::Pattern, "*");
        rig.subscribe(1, ChannelKind::Shard, "s");
        rig.subscribe(2, ChannelKind::Channel, "a");
        assert!(rig.channels.forget(1));
        assert!(!rig.channels.forget(1));
        assert_eq!(rig.publish(ChannelKind::Channel, "a"), [":a:m"]);
        assert_eq!(
            rig.channels.unsubscribe(2, ChannelKind::Channel, b"b"),
            SubscriptionCounts { channels: 1, patterns: 0, shards: 0 }
        );
        assert_eq!(rig.channels.unsubscribe(2, ChannelKind::Channel, b"a"), SubscriptionCounts::default());
        assert_eq!(rig.channels.subscriber_count(), 0);
        for kind in [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard] {
            assert_eq!(rig.channels.name_count(kind), 0);
        }
    }
}
