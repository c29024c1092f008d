//! What a client gets of its own messages, if their transaction also changes its subscriptions.
//!
//! The leader sees the subscriptions as they are during the commit. A single node counts those at the place of each PUBLISH, and delivers to
//! those at the end of the transaction. The client's node makes up for the difference.

use super::replies::reply_bytes;
use base::glob::{Case, glob_matches};
use clients::Client;
use engine::messages::channels::{ChannelKind, Channels, Delivery, Receiver};
use engine::spec::Spec;
use journal::Position;
use routing::site::unsubscribes;
use std::collections::BTreeSet;
use std::sync::Arc;
use wire::args::Args;
use wire::reply::Protocol;

const KINDS: [ChannelKind; 3] = [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard];

pub(super) type Subscription = (ChannelKind, Arc<[u8]>);

/// The subscriptions of one connection at some point.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Subscriptions(BTreeSet<Subscription>);

fn kind_of(spec: &Spec) -> ChannelKind {
    match spec.name {
        "psubscribe" | "punsubscribe" => ChannelKind::Pattern,
        "ssubscribe" | "sunsubscribe" | "spublish" => ChannelKind::Shard,
        _ => ChannelKind::Channel,
    }
}

impl Subscriptions {
    pub(super) fn of(channels: &Channels, id: u64) -> Subscriptions {
        let names = |kind| channels.names_of(id, kind).into_iter().map(move |name| (kind, name));
        Subscriptions(KINDS.into_iter().flat_map(names).collect())
    }

    /// Those that `other` lacks.
    pub(super) fn without<'s>(&'s self, other: &'s Subscriptions) -> impl Iterator<Item = &'s Subscription> {
        self.0.difference(&other.0)
    }

    /// Applies a command that subscribes or unsubscribes.
    pub(super) fn apply(&mut self, spec: &Spec, args: &Args<'_>) {
        let kind = kind_of(spec);
        let named = args.iter().skip(1).map(|name| (kind, Arc::from(name)));
        if !unsubscribes(spec) {
            self.0.extend(named);
        } else if args.nth(1).is_none() {
            self.0.retain(|(other, _)| *other != kind);
        } else {
            named.for_each(|subscription| _ = self.0.remove(&subscription));
        }
    }

    /// Those that get the message of a PUBLISH or SPUBLISH.
    pub(super) fn matching(&self, spec: &Spec, args: &Args<'_>) -> Subscriptions {
        let (published, channel) = (kind_of(spec), args.at(1));
        let matches = |(kind, name): &&Subscription| match kind {
            ChannelKind::Pattern => published == ChannelKind::Channel && glob_matches(name, channel, Case::Sensitive),
            kind => *kind == published && **name == *channel,
        };
        Subscriptions(self.0.iter().filter(matches).cloned().collect())
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}

/// A PUBLISH or SPUBLISH of the transaction.
pub(super) struct Published<'a> {
    pub(super) args: Args<'a>,
    /// The subscriptions that have got its message, and those that should have.
    pub(super) served: Subscriptions,
    pub(super) wanted: Subscriptions,
}

impl Published<'_> {
    fn deliveries<'s>(&'s self, subscriptions: &'s Subscriptions) -> impl Iterator<Item = Delivery<'s>> {
        subscriptions.0.iter().map(|(kind, pattern)| Delivery {
            kind: *kind,
            pattern,
            channel: self.args.at(1),
            message: self.args.at(2),
            revealed: Position::ZERO,
            master: None,
        })
    }
}

/// Corrects the messages that wait for the client. All are replaced, so that they keep their order.
pub(super) fn redeliver(client: &Client, protocol: Protocol, published: &[Published<'_>]) {
    if published.iter().all(|one| one.served == one.wanted) {
        return;
    }
    for one in published {
        for delivery in one.deliveries(&one.served) {
            let mut push = Vec::new();
            clients::put_delivery(&mut push, protocol, &delivery);
            client.feed.withdraw(|waiting| position_of(waiting, &push).map(|start| start..start + push.len()));
        }
    }
    for one in published {
        one.deliveries(&one.wanted).for_each(|delivery| client.receive(&delivery));
    }
}

/// Where the first push that equals `push` begins. Its bytes could also be inside a message.
fn position_of(pushes: &[u8], push: &[u8]) -> Option<usize> {
    let mut start = 0;
    while !pushes[start..].starts_with(push) {
        start += reply_bytes(&pushes[start..])?;
    }
    Some(start)
}
