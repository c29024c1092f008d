//! Publish and subscribe: channels, patterns, and channels of shards.
//!
//! The answer to a subscription is one push for each name; in RESP2, an array with the same elements. Messages are
//! published when the transaction commits, in one order with the events of keys.
//!
//! Deliberately not here: the subscriptions (`channels.rs`), and the delivery to sockets (the server).
//!
//! Source: behaviour of Valkey 9.1 `pubsub.c`.

use crate::acl;
use crate::context::call::{Call, Flow};
use crate::context::elements::Elements;
use crate::context::help::{HELP, help};
use crate::context::spec::Spec;
use crate::context::touches::{ChannelArgs, Touches};
use crate::messages::channels::{ChannelKind, SubscriptionCounts};
use crate::types::attributes::{Arity, Flags, Group, Keys, Scope};
use crate::types::error::Error;
use crate::types::route::{Dispatch, Route, State};
use base::DbId;
use base::glob::{Case, glob_matches};
use keyspace::Share;
use keyspace::shard::events::Message;
use std::collections::BTreeSet;
use std::sync::Arc;

const ROW: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(1),
    flags: Flags::PUBSUB
        .and(Flags::NOSCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::SUBSCRIBER)
        .and(Flags::OF_CONNECTION),
    keys: Keys::None,
    scope: Scope::Nothing,
    group: Group::Pubsub,
    since: "2.0.0",
    complexity: "O(N) where N is the number of names",
    summary: "",
    syntax: "",
    handler: subscribe,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

const PUBLISH: Spec = Spec {
    touches: Touches::channels(ChannelArgs::First),
    arity: Arity::Exactly(3),
    flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE).and(Flags::FAST).and(Flags::MAY_REPLICATE),
    complexity: "O(N+M) where N is the number of subscribers of the channel and M the number of patterns",
    syntax: "channel message",
    route: Route::dispatch(Dispatch::Channels),
    ..ROW
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "psubscribe",
        touches: Touches::channels(ChannelArgs::Patterns),
        arity: Arity::AtLeast(2),
        summary: "Subscribes to all channels whose names match patterns.",
        syntax: "pattern [pattern ...]",
        handler: psubscribe,
        ..ROW
    },
    Spec {
        name: "publish",
        summary: "Sends a message to a channel, and returns how many subscribers receive it.",
        handler: publish,
        ..PUBLISH
    },
    Spec {
        name: "pubsub",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        since: "2.8.0",
        complexity: "Depends on subcommand.",
        summary: "A container for commands about subscriptions.",
        syntax: "subcommand [arg [arg ...]]",
        handler: help,
        subcommands: SUBCOMMANDS,
        route: SUBCOMMAND.route,
        ..ROW
    },
    Spec {
        name: "punsubscribe",
        summary: "Ends subscriptions to patterns, or all of them.",
        syntax: "[pattern [pattern ...]]",
        handler: punsubscribe,
        ..ROW
    },
    Spec {
        name: "spublish",
        since: "7.0.0",
        complexity: "O(N) where N is the number of subscribers of the channel",
        summary: "Sends a message to a channel of a shard, and returns how many subscribers receive it.",
        syntax: "shardchannel message",
        handler: spublish,
        route: Route::dispatch(Dispatch::ShardChannel),
        ..PUBLISH
    },
    Spec {
        name: "ssubscribe",
        touches: Touches::channels(ChannelArgs::All),
        arity: Arity::AtLeast(2),
        since: "7.0.0",
        summary: "Subscribes to channels of shards.",
        syntax: "shardchannel [shardchannel ...]",
        handler: ssubscribe,
        route: Route::state(State::ShardSubscriptions),
        ..ROW
    },
    Spec {
        name: "subscribe",
        touches: Touches::channels(ChannelArgs::All),
        arity: Arity::AtLeast(2),
        summary: "Subscribes to channels.",
        syntax: "channel [channel ...]",
        ..ROW
    },
    Spec {
        name: "sunsubscribe",
        since: "7.0.0",
        summary: "Ends subscriptions to channels of shards, or all of them.",
        syntax: "[shardchannel [shardchannel ...]]",
        handler: sunsubscribe,
        route: Route::state(State::ShardSubscriptions),
        ..ROW
    },
    Spec {
        name: "unsubscribe",
        summary: "Ends subscriptions to channels, or all of them.",
        syntax: "[channel [channel ...]]",
        handler: unsubscribe,
        ..ROW
    },
];

const SUBCOMMAND: Spec = Spec {
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE),
    since: "2.8.0",
    complexity: "O(N) where N is the number of channels with subscribers",
    route: Route::dispatch(Dispatch::Channels),
    ..ROW
};

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "channels",
        summary: "Returns the channels that have subscribers. Patterns do not count.",
        syntax: "[pattern]",
        handler: |call| names(call, ChannelKind::Channel),
        ..SUBCOMMAND
    },
    Spec { route: Route { dispatch: Dispatch::Channels, ..HELP.route }, ..HELP },
    Spec {
        name: "numpat",
        arity: Arity::Exactly(2),
        complexity: "O(1)",
        summary: "Returns the number of different patterns that have subscribers.",
        handler: number_of_patterns,
        ..SUBCOMMAND
    },
    Spec {
        name: "numsub",
        complexity: "O(N) for N channels",
        summary: "Returns how many subscribers channels have. Patterns do not count.",
        syntax: "[channel [channel ...]]",
        handler: |call| number_of_subscribers(call, ChannelKind::Channel),
        ..SUBCOMMAND
    },
    Spec {
        name: "shardchannels",
        since: "7.0.0",
        summary: "Returns the channels of shards that have subscribers.",
        syntax: "[pattern]",
        handler: |call| names(call, ChannelKind::Shard),
        route: Route { state: State::ShardSubscriptions, ..SUBCOMMAND.route },
        ..SUBCOMMAND
    },
    Spec {
        name: "shardnumsub",
        since: "7.0.0",
        complexity: "O(N) for N channels",
        summary: "Returns how many subscribers channels of shards have.",
        syntax: "[shardchannel [shardchannel ...]]",
        handler: |call| number_of_subscribers(call, ChannelKind::Shard),
        route: Route { state: State::ShardSubscriptions, ..SUBCOMMAND.route },
        ..SUBCOMMAND
    },
];

fn subscribe(call: &mut Call<'_>) -> Result<Flow, Error> {
    subscribe_all(call, ChannelKind::Channel, b"subscribe")
}

fn psubscribe(call: &mut Call<'_>) -> Result<Flow, Error> {
    subscribe_all(call, ChannelKind::Pattern, b"psubscribe")
}

fn ssubscribe(call: &mut Call<'_>) -> Result<Flow, Error> {
    subscribe_all(call, ChannelKind::Shard, b"ssubscribe")
}

fn subscribe_all(call: &mut Call<'_>, kind: ChannelKind, word: &[u8]) -> Result<Flow, Error> {
    if call.session.copied_subscriptions.is_some() {
        for name in call.args.skip(1).iter() {
            let counts = change_copied(call, kind, |names| _ = names.insert(name.into()));
            answer(call, word, Some(name), kind, counts);
        }
        return Ok(Flow::Done);
    }
    let Some(receiver) = call.host.receiver(call.session.id) else { return Ok(Flow::Close) };
    for name in call.args.skip(1).iter() {
        if receiver.is_closing() {
            return Ok(Flow::Close);
        }
        let counts = call.host.channels().subscribe(call.session.id, kind, name, &receiver);
        answer(call, word, Some(name), kind, counts);
    }
    call.host.clients().update(call.session);
    // The user's rules may have changed since the command was permitted. The change closed the connections that had
    // subscriptions then, but not this one, so the new rules are checked here.
    Ok(if acl::is_permitted(call) { Flow::Subscribed } else { Flow::Close })
}

fn unsubscribe(call: &mut Call<'_>) -> Result<Flow, Error> {
    unsubscribe_all(call, ChannelKind::Channel, b"unsubscribe")
}

fn punsubscribe(call: &mut Call<'_>) -> Result<Flow, Error> {
    unsubscribe_all(call, ChannelKind::Pattern, b"punsubscribe")
}

fn sunsubscribe(call: &mut Call<'_>) -> Result<Flow, Error> {
    unsubscribe_all(call, ChannelKind::Shard, b"sunsubscribe")
}

fn unsubscribe_all(call: &mut Call<'_>, kind: ChannelKind, word: &[u8]) -> Result<Flow, Error> {
    if call.session.copied_subscriptions.is_some() {
        unsubscribe_copied(call, kind, word);
        return Ok(Flow::Done);
    }
    let (channels, id) = (call.host.channels(), call.session.id);
    let mut is_answered = false;
    let mut end = |call: &mut Call<'_>, name: &[u8]| {
        let counts = channels.unsubscribe(id, kind, name);
        answer(call, word, Some(name), kind, counts);
        is_answered = true;
    };
    if call.arg_count() == 1 {
        channels.names_of(id, kind).iter().for_each(|name| end(call, name));
    } else {
        call.args.skip(1).iter().for_each(|name| end(call, name));
    }
    if !is_answered {
        answer(call, word, None, kind, channels.counts(id));
    }
    call.host.clients().update(call.session);
    Ok(Flow::Unsubscribed)
}

/// Changes the copied subscriptions of one kind, and returns their counts.
fn change_copied(
    call: &mut Call<'_>,
    kind: ChannelKind,
    change: impl FnOnce(&mut BTreeSet<Arc<[u8]>>),
) -> SubscriptionCounts {
    let copied = call.session.copied_subscriptions.as_mut().expect("the caller has checked that");
    change(copied.current.names(kind));
    copied.current.counts()
}

fn unsubscribe_copied(call: &mut Call<'_>, kind: ChannelKind, word: &[u8]) {
    let mut ending: Vec<Arc<[u8]>> = call.args.skip(1).iter().map(Arc::from).collect();
    let is_all = ending.is_empty();
    let counts = change_copied(call, kind, |names| ending.extend(names.iter().take_while(|_| is_all).cloned()));
    if ending.is_empty() {
        answer(call, word, None, kind, counts);
    }
    for name in &ending {
        let counts = change_copied(call, kind, |names| _ = names.remove(name));
        answer(call, word, Some(name), kind, counts);
    }
    if let Some(copied) = call.session.copied_subscriptions.as_ref().filter(|copied| copied.token != 0) {
        call.tx.notify_unsubscribed(call.session.id, copied.token);
    }
}

/// Writes the answer for one name, and stores the connection's new count.
fn answer(call: &mut Call<'_>, word: &[u8], name: Option<&[u8]>, kind: ChannelKind, counts: SubscriptionCounts) {
    call.session.subscription_count = counts.total();
    call.session.has_unsent_messages = true;
    call.reply.push(3);
    call.reply.bulk(word);
    match name {
        Some(name) => call.reply.bulk(name),
        None => call.reply.null(),
    }
    call.reply.count(counts.shown(kind));
}

fn publish(call: &mut Call<'_>) -> Result<Flow, Error> {
    publish_to(call, ChannelKind::Channel)
}

fn spublish(call: &mut Call<'_>) -> Result<Flow, Error> {
    publish_to(call, ChannelKind::Shard)
}

fn publish_to(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, Error> {
    let (channel, message) = (call.arg(1), call.arg(2));
    let (channels, is_main) = (call.host.channels(), call.tx.keyspace().share().is_main);
    let remote_count = if has_remote(call, kind) { channels.remote().receiver_count(kind, channel) } else { 0 };
    let mut receiver_count = channels.receiver_count(kind, channel) + remote_count;
    let mut has_receivers = receiver_count > 0;
    if let Some(copied) = &call.session.copied_subscriptions {
        // The client may have disconnected, so the subscriptions that end could be mistaken for those of others.
        has_receivers = copied.remaining.receiver_count(kind, channel) < receiver_count;
        receiver_count = copied.receiver_count(kind, channel, receiver_count);
    }
    // Other shards relay a message in any case, because they may not know its subscribers.
    if has_receivers || receiver_count > 0 || !is_main || channels.remote().has_uncounted() {
        call.session.has_unsent_messages |= remote_count > 0 || !is_main || call.tx.journals_notices();
        // The message may depend on everything that this connection has read.
        call.tx.reveal(call.session.revealed);
        call.tx.publish(Message {
            is_shard: kind == ChannelKind::Shard,
            channel: channel.into(),
            message: message.into(),
            number: call.session.message_number,
        });
    }
    call.reply.count(receiver_count);
    Ok(Flow::Done)
}

pub(crate) fn names(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, Error> {
    if call.arg_count() > 3 {
        return Err(wrong_subcommand(call));
    }
    let names = subscribed_names(call, kind, call.args.nth(2));
    call.reply.array(names.len());
    for name in &names {
        call.reply.bulk(name);
    }
    Ok(Flow::Done)
}

/// Whether other nodes than this one may have subscribers of this kind. Without the feature `failover`, which journals notices,
/// the leader of shard 0 has all but those of shard channels.
fn has_remote(call: &Call<'_>, kind: ChannelKind) -> bool {
    kind == ChannelKind::Shard || !call.tx.keyspace().share().is_main || call.tx.journals_notices()
}

/// Whether PUBSUB covers the other nodes. A cluster client of a spread database asks every node, and adds the replies.
fn shows_remote(call: &Call<'_>, kind: ChannelKind) -> bool {
    let is_cluster_client = || {
        !call.session.has_selected
            && call.session.db == DbId(0)
            && call.session.hops == 0
            && call.host.cluster().is_some_and(|view| view.has_cluster_mode)
    };
    let share = call.tx.keyspace().share();
    let answers_for_all = share == Share::WHOLE || (share.is_main && kind != ChannelKind::Shard);
    has_remote(call, kind) && ((answers_for_all && call.tx.journals_notices()) || !is_cluster_client())
}

fn subscribed_names(call: &Call<'_>, kind: ChannelKind, glob: Option<&[u8]>) -> Vec<Arc<[u8]>> {
    let mut names = call.host.channels().names(kind, glob);
    if shows_remote(call, kind) {
        call.host.channels().remote().add_names(kind, glob, &mut names);
        if let Some(copied) = &call.session.copied_subscriptions {
            let fits = |name: &[u8]| glob.is_none_or(|glob| glob_matches(glob, name, Case::Sensitive));
            let added = copied.current.without(&copied.counted).filter(|(other, name)| *other == kind && fits(name));
            names.extend(added.map(|(_, name)| Arc::clone(name)));
            names.sort_unstable();
            names.dedup();
            names.retain(|name| subscribers_of(call, kind, name) != 0);
        }
    }
    names
}

fn wrong_subcommand(call: &Call<'_>) -> Error {
    let shown = String::from_utf8_lossy(call.arg(1));
    crate::types::error::refuse!("ERR unknown subcommand or wrong number of arguments for '{shown}'. Try PUBSUB HELP.")
}

fn number_of_patterns(call: &mut Call<'_>) -> Result<Flow, Error> {
    let kind = ChannelKind::Pattern;
    let count = if has_remote(call, kind)
        && (call.host.channels().remote().has_nodes() || call.session.copied_subscriptions.is_some())
    {
        subscribed_names(call, kind, None).len()
    } else {
        call.host.channels().name_count(kind)
    };
    call.reply.count(count);
    Ok(Flow::Done)
}

fn number_of_subscribers(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, Error> {
    let (names, channels, is_global) = (call.args.skip(2), call.host.channels(), shows_remote(call, kind));
    call.reply.array(2 * names.count());
    for name in names.iter() {
        call.reply.bulk(name);
        call.reply.count(if is_global {
            subscribers_of(call, kind, name)
        } else {
            channels.subscribers_of(kind, name)
        });
    }
    Ok(Flow::Done)
}

/// The number of connections of all nodes that have subscribed to a name.
pub(crate) fn subscribers_of(call: &Call<'_>, kind: ChannelKind, name: &[u8]) -> usize {
    let channels = call.host.channels();
    let count = channels.subscribers_of(kind, name) + channels.remote().subscribers_of(kind, name);
    call.session.copied_subscriptions.as_ref().map_or(count, |copied| copied.subscribers_of(kind, name, count))
}
