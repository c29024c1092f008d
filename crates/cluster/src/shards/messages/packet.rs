//! The formats in which messages travel between nodes.
//!
//! ```text
//! packet   shard sender term seq horizon flags:u8 count (stalled node)* group*
//! group    kind:u8 first second bytes         `bytes` has items, or the text of a script
//! item     1 channel message | 2 shard-channel message | 3 client key | 4 | 5 master channel message | 6 client token
//! answer   1 (stalled node)* | 2 horizon
//! ```
//! Numbers are varints, and strings have their length in front. Item 3 invalidates a key, and 4 all keys. 5 is a keyspace event of
//! database 0 with `cluster-enabled`. 6 precedes the items of a transaction that ends subscriptions. All these numbers are sent between nodes: never reuse one.

use base::codec::{put_bytes, put_varint};
use base::{PartitionId, Reader, Truncated, Version};
use engine::messages::channels::ChannelKind;
use keyspace::shard::events::{Changed, CommitReport, RecordId};
use placement::NodeId;

pub(in crate::shards) const MESSAGE: u8 = 1;
pub(in crate::shards) const SHARD_MESSAGE: u8 = 2;
pub(in crate::shards) const CHANGED: u8 = 3;
pub(in crate::shards) const ALL_CHANGED: u8 = 4;
pub(in crate::shards) const MASTER_EVENT: u8 = 5;
pub(super) const UNSUBSCRIBED: u8 = 6;

/// Appends the item for a message. See [`Delivery::master`](engine::messages::channels::Delivery::master).
pub(in crate::shards) fn put_message(
    out: &mut Vec<u8>,
    kind: ChannelKind,
    master: Option<NodeId>,
    channel: &[u8],
    message: &[u8],
) {
    if let Some(master) = master {
        out.push(MASTER_EVENT);
        put_varint(out, master);
    } else {
        out.push(if kind == ChannelKind::Shard { SHARD_MESSAGE } else { MESSAGE });
    }
    put_bytes(out, channel);
    put_bytes(out, message);
}

/// The item for [`Notice::Unsubscribed`](keyspace::shard::events::Notice::Unsubscribed).
pub(super) fn unsubscribed_item(client: u64, token: u64) -> Vec<u8> {
    let mut item = vec![UNSUBSCRIBED];
    put_varint(&mut item, client);
    put_varint(&mut item, token);
    item
}

/// Appends the items for the keys that a transaction has changed.
pub(in crate::shards) fn put_changes(out: &mut Vec<u8>, report: &CommitReport<'_>) {
    report.each_changed(|changed| match changed {
        Changed::All => out.push(ALL_CHANGED),
        Changed::Key(key) => {
            out.push(CHANGED);
            put_varint(out, report.origin);
            put_bytes(out, key);
        }
    });
}

/// What a group has, and how a second copy of it is recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    /// Items that no other leader will send.
    Plain,
    /// The items of a record.
    Journaled(RecordId),
    /// A record had items, but no room for them.
    Omitted(RecordId),
    /// A message that its client's node may publish again.
    Numbered {
        client: u64,
        number: u64,
    },
    Script,
    ScriptFlush,
}

impl Group {
    pub(super) fn put(self, out: &mut Vec<u8>, bytes: &[u8]) {
        let (kind, first, second) = match self {
            Group::Plain => (1, 0, 0),
            Group::Journaled(record) => (2, record.partition.0.into(), record.version.0),
            Group::Omitted(record) => (3, record.partition.0.into(), record.version.0),
            Group::Numbered { client, number } => (4, client, number),
            Group::Script => (5, 0, 0),
            Group::ScriptFlush => (6, 0, 0),
        };
        out.push(kind);
        put_varint(out, first);
        put_varint(out, second);
        put_bytes(out, bytes);
    }

    pub(super) fn read<'b>(reader: &mut Reader<'b>) -> Result<(Group, &'b [u8]), Truncated> {
        let kind = reader.u8()?;
        let first = reader.varint()?;
        let second = reader.varint()?;
        let record = RecordId { partition: PartitionId(first as u16), version: Version(second) };
        let group = match kind {
            1 => Group::Plain,
            2 => Group::Journaled(record),
            3 => Group::Omitted(record),
            4 => Group::Numbered { client: first, number: second },
            5 => Group::Script,
            6 => Group::ScriptFlush,
            _ => return Err(Truncated),
        };
        Ok((group, reader.bytes()?))
    }
}

/// The head of a packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) shard: u32,
    pub(super) sender: NodeId,
    /// The term in which the sender has produced the groups.
    pub(super) term: u64,
    /// Counts the packets of a stream, from a random number.
    pub(super) seq: u64,
    /// With this packet, the receiver has the messages of all entries up to this index. 0 promises nothing.
    pub(super) horizon: u64,
    /// It begins with what the receiver has missed of earlier terms.
    pub(super) catches_up: bool,
    /// Messages for the receiver are lost.
    pub(super) has_gap: bool,
    /// The nodes that lack messages which the sender has acknowledged.
    pub(super) stalled: Vec<NodeId>,
}

impl Head {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.shard.into(), self.sender, self.term, self.seq, self.horizon] {
            put_varint(&mut out, number);
        }
        out.push(u8::from(self.catches_up) | u8::from(self.has_gap) << 1);
        put_varint(&mut out, self.stalled.len() as u64);
        self.stalled.iter().for_each(|node| put_varint(&mut out, *node));
        out
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Head, Truncated> {
        let shard = u32::try_from(reader.varint()?).map_err(|_| Truncated)?;
        let [sender, term, seq, horizon] = [reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?];
        let flags = reader.u8()?;
        let stalled = (0..reader.varint()?).map(|_| reader.varint()).collect::<Result<_, _>>()?;
        Ok(Head { shard, sender, term, seq, horizon, catches_up: flags & 1 != 0, has_gap: flags & 2 != 0, stalled })
    }
}

/// The answer to a packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PacketAnswer {
    /// It was delivered. If it was the first of its term, these nodes were [stalled](Head::stalled) in the term before.
    Taken(Vec<NodeId>),
    /// It must be sent again, after the messages of earlier terms that follow this index.
    Behind(u64),
}

impl PacketAnswer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (kind, numbers) = match self {
            PacketAnswer::Taken(nodes) => (1, &nodes[..]),
            PacketAnswer::Behind(horizon) => (2, std::slice::from_ref(horizon)),
        };
        let mut out = vec![kind];
        for number in numbers {
            put_varint(&mut out, *number);
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<PacketAnswer, Truncated> {
        let mut reader = Reader::new(bytes);
        match reader.u8()? {
            1 => Ok(PacketAnswer::Taken(std::iter::from_fn(|| reader.varint().ok()).collect())),
            2 => reader.varint().map(PacketAnswer::Behind),
            _ => Err(Truncated),
        }
    }
}
