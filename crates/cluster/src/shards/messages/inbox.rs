//! Takes the packets of all leaders, and passes what is new to the clients of this node.
//!
//! Invariant: no message of a term is delivered before the journaled messages of all earlier terms. So the versions of a
//! partition's records only grow, and one version for each partition identifies all duplicates.

use super::packet::{
    ALL_CHANGED, CHANGED, Group, Head, MASTER_EVENT, MESSAGE, PacketAnswer, SHARD_MESSAGE, UNSUBSCRIBED,
};
use base::{PartitionId, Reader, Truncated, Version};
use engine::messages::channels::ChannelKind;
use journal::Position;
use keyspace::shard::events::{CommitReport, Interests};
use parking_lot::Mutex;
use placement::NodeId;
use service::Server;
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

/// The number of a client's last message is kept for one to two times this long. Its node stops repeating it much earlier.
const NUMBER_KEPT: Duration = Duration::from_secs(30);
/// For this long after the first packet of a shard, a gap concerns the process that ran on this node before.
const STARTUP_TIME: Duration = Duration::from_secs(1);

/// What this node has got from the leaders of one shard.
struct Source {
    since: Instant,
    term: u64,
    horizon: u64,
    stalled: Vec<NodeId>,
    /// The last packet of each sender, and the nodes in its answer.
    seqs: BTreeMap<NodeId, (u64, Vec<NodeId>)>,
    versions: BTreeMap<PartitionId, Version>,
}

/// What follows from a packet.
#[derive(Debug, PartialEq, Eq)]
enum Action<'p> {
    Deliver(&'p [u8]),
    LoadScript(&'p [u8]),
    FlushScripts,
    CloseSubscribers,
}

#[derive(Default)]
struct Inbox {
    sources: BTreeMap<u32, Source>,
    /// The last number of each client in each shard, from this period and from the one before.
    numbers: [HashMap<(u32, u64), u64>; 2],
    period_begun: Option<Instant>,
}

impl Inbox {
    fn take<'p>(
        &mut self,
        packet: &'p [u8],
        has_subscribers: bool,
        now: Instant,
    ) -> Result<(PacketAnswer, Vec<Action<'p>>), Truncated> {
        self.forget_old_numbers(now);
        let mut reader = Reader::new(packet);
        let head = Head::read(&mut reader)?;
        let source = self.sources.entry(head.shard).or_insert_with(|| Source {
            since: now,
            term: head.term,
            horizon: 0,
            stalled: Vec::new(),
            seqs: BTreeMap::new(),
            versions: BTreeMap::new(),
        });
        let mut actions = Vec::new();
        let mut stalled = Vec::new();
        // A sender repeats a packet whose answer was lost.
        if let Some((last, answered)) = source.seqs.get(&head.sender)
            && u32::try_from(last.wrapping_sub(head.seq)).is_ok()
        {
            return Ok((PacketAnswer::Taken(answered.clone()), actions));
        }
        if source.term < head.term {
            if has_subscribers && !head.catches_up && source.horizon != 0 {
                return Ok((PacketAnswer::Behind(source.horizon), actions));
            }
            source.term = head.term;
            stalled = std::mem::take(&mut source.stalled);
            // Invalidations are not journaled.
            actions.push(Action::Deliver(&[ALL_CHANGED]));
        }
        source.seqs.insert(head.sender, (head.seq, stalled.clone()));
        if source.term == head.term {
            source.horizon = source.horizon.max(head.horizon);
            source.stalled = head.stalled;
            if head.has_gap && (head.catches_up || source.since + STARTUP_TIME < now) {
                actions.extend([Action::CloseSubscribers, Action::Deliver(&[ALL_CHANGED])]);
            }
        }
        while !reader.is_empty() {
            let (group, bytes) = Group::read(&mut reader)?;
            let is_new = match group {
                Group::Journaled(record) | Group::Omitted(record) => {
                    advance(source.versions.entry(record.partition).or_insert(Version(0)), record.version)
                }
                Group::Numbered { client, number } => {
                    let [present, earlier] = &mut self.numbers;
                    let key = (head.shard, client);
                    advance(present.entry(key).or_insert_with(|| earlier.remove(&key).unwrap_or(0)), number)
                }
                Group::Plain | Group::Script | Group::ScriptFlush => true,
            };
            actions.extend(is_new.then_some(match group {
                Group::Plain | Group::Journaled(_) | Group::Numbered { .. } => Action::Deliver(bytes),
                Group::Omitted(_) => Action::CloseSubscribers,
                Group::Script => Action::LoadScript(bytes),
                Group::ScriptFlush => Action::FlushScripts,
            }));
        }
        Ok((PacketAnswer::Taken(stalled), actions))
    }

    fn forget_old_numbers(&mut self, now: Instant) {
        if self.period_begun.is_none_or(|begun| begun + NUMBER_KEPT < now) {
            self.period_begun = Some(now);
            self.numbers[1] = std::mem::take(&mut self.numbers[0]);
        }
    }
}

/// Raises `last` to `next`. Returns whether it was lower.
fn advance<T: Copy + Ord>(last: &mut T, next: T) -> bool {
    std::mem::replace(last, next.max(*last)) < next
}

/// Takes a packet of any node, and returns the answer.
pub(crate) fn receive(server: &Server, packet: &[u8]) -> Result<Vec<u8>, Truncated> {
    // The lock also keeps the packets of two leaders in order.
    let mut inbox = server.process.extension(Mutex::<Inbox>::default).lock();
    let (answer, actions) = inbox.take(packet, server.clients.channels().subscriber_count() != 0, Instant::now())?;
    for action in actions {
        match action {
            Action::Deliver(items) => deliver(server, items)?,
            Action::LoadScript(text) => engine::scripts::eval::preload(server.host(), text),
            Action::FlushScripts => server.scripts().flush(),
            Action::CloseSubscribers if server.clients.channels().subscriber_count() == 0 => {}
            Action::CloseSubscribers => {
                tracing::warn!("closing the connections of all subscribers: messages for this node are lost");
                server.clients.close_subscribers();
            }
        }
    }
    Ok(answer.encode())
}

/// Passes items to the clients of this node.
pub(in crate::shards) fn deliver(server: &Server, items: &[u8]) -> Result<(), Truncated> {
    let mut reader = Reader::new(items);
    let channels = server.clients.channels();
    let mut effect = Vec::new();
    while !reader.is_empty() {
        let item = reader.rest();
        match reader.u8()? {
            MESSAGE => channels.publish(ChannelKind::Channel, reader.bytes()?, reader.bytes()?, Position::ZERO),
            SHARD_MESSAGE => channels.publish(ChannelKind::Shard, reader.bytes()?, reader.bytes()?, Position::ZERO),
            MASTER_EVENT => channels.publish_event(reader.varint()?, reader.bytes()?, reader.bytes()?),
            UNSUBSCRIBED => channels.note_commit(reader.varint()?, reader.varint()?),
            CHANGED => {
                let origin = reader.varint()?;
                effect.clear();
                let head = &item[..item.len() - reader.rest().len()];
                values::effect::put_delete(&mut effect, 0, reader.bytes()?);
                // A client that tracks a prefix gets the keys of a transaction in one invalidation.
                while let Some(rest) = reader.rest().strip_prefix(head) {
                    reader = Reader::new(rest);
                    values::effect::put_delete(&mut effect, 0, reader.bytes()?);
                }
                invalidate(server, &[&effect], false, origin);
            }
            ALL_CHANGED if reader.rest().starts_with(&[ALL_CHANGED]) => {}
            ALL_CHANGED => invalidate_all(server),
            _ => return Err(Truncated),
        }
    }
    Ok(())
}

fn invalidate(server: &Server, changes: &[&[u8]], flushes: bool, origin: u64) {
    let report = CommitReport {
        interests: Interests::NONE,
        notices: &[],
        changes,
        flushes,
        origin,
        record: None,
        revealed: Position::ZERO,
    };
    server.clients.tracking().invalidate(&report);
}

/// Tells the tracking clients of this node that any key may have changed.
pub(in crate::shards) fn invalidate_all(server: &Server) {
    invalidate(server, &[], true, 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyspace::shard::events::RecordId;

    fn record(version: u64) -> RecordId {
        RecordId { partition: PartitionId(3), version: Version(version) }
    }

    /// A packet of the node that has the number of its term.
    fn head(term: u64, seq: u64) -> Head {
        Head { sender: term, term, seq, horizon: 10 * term, ..Head::default() }
    }

    /// The answer, and the delivered items. `!` stands for closing the subscribers.
    fn take(inbox: &mut Inbox, head: &Head, groups: &[(Group, &str)]) -> (PacketAnswer, String) {
        let mut packet = head.encode();
        for (group, items) in groups {
            group.put(&mut packet, items.as_bytes());
        }
        let now = Instant::now() + 2 * STARTUP_TIME * inbox.sources.len() as u32;
        let (answer, actions) = inbox.take(&packet, true, now).unwrap();
        let shown = actions.into_iter().map(|action| match action {
            Action::Deliver([ALL_CHANGED]) => "",
            Action::Deliver(items) => str::from_utf8(items).unwrap(),
            _ => "!",
        });
        (answer, shown.collect())
    }

    #[test]
    fn a_new_leader_completes_the_messages_of_the_former_one_without_duplicates() {
        let [a, b, c] =
            [(1, "a"), (2, "b"), (3, "c")].map(|(version, items)| (Group::Journaled(record(version)), items));
        let inbox = &mut Inbox::default();
        assert_eq!(take(inbox, &head(1, 5), &[a]).1, "a");
        assert_eq!(take(inbox, &head(2, 8), &[c]), (PacketAnswer::Behind(10), String::new()));
        assert_eq!(take(inbox, &Head { catches_up: true, ..head(2, 8) }, &[a, b, c]).1, "bc");
        assert_eq!(take(inbox, &head(1, 6), &[b, (Group::Plain, "d")]).1, "d", "the former leader still runs");
    }

    #[test]
    fn a_repeated_packet_or_message_is_delivered_once() {
        let numbered = |client, number, items| (Group::Numbered { client, number }, items);
        let inbox = &mut Inbox::default();
        for delivered in ["ab", ""] {
            assert_eq!(take(inbox, &head(1, u64::MAX), &[(Group::Plain, "a"), numbered(7, 4, "b")]).1, delivered);
        }
        assert_eq!(take(inbox, &head(1, 0), &[numbered(7, 4, "b"), numbered(7, 5, "c"), numbered(8, 1, "d")]).1, "cd");
        assert_eq!(
            take(inbox, &Head { shard: 2, ..head(1, 0) }, &[numbered(7, 3, "e")]).1,
            "e",
            "shards have no common order"
        );
    }

    #[test]
    fn subscribers_are_closed_only_if_they_have_missed_something() {
        let inbox = &mut Inbox::default();
        take(inbox, &Head { stalled: vec![9], ..head(1, 0) }, &[(Group::Journaled(record(1)), "a")]);
        let first = take(inbox, &Head { catches_up: true, ..head(2, 0) }, &[(Group::Omitted(record(1)), "")]);
        assert_eq!(first, (PacketAnswer::Taken(vec![9]), String::new()));
        assert_eq!(take(inbox, &Head { has_gap: true, ..head(1, 1) }, &[]).1, "", "a leader that was cut off");
        assert_eq!(take(inbox, &Head { has_gap: true, ..head(2, 1) }, &[]).1, "!");
        assert_eq!(take(inbox, &head(2, 2), &[(Group::Omitted(record(2)), "")]).1, "!");
    }
}
