//! The wire format of the messages between members.
//!
//! ```text
//!   0  version:u8=1 kind:u8 shard:u16 rejects:u8 is_full:u8 lacks_blob_files:u8 zero:u8
//!   8  cluster:16 from:u64 to:u64
//!  40  term:u64 log_term:u64 index:u64 commit:u64 commit_term:u64 reject_hint:u64
//!  88  last:u64 sent_ns:u64 context_bytes:u32 entry_count:u32
//! 112  context
//!      (term:u64 kind:u8 bytes:u64 content)*      kind 0 nothing, 1 batches, 2 configuration change
//!      crc:u32                                    CRC-32C of all before
//! ```
//! Little-endian. The first entry has the index `index + 1`. From a leader, `last` is the last index that all members
//! have; from other members, it is their last log index. In a heartbeat and in `TimeoutNow`, `sent_ns` is the leader's
//! monotonic time. A heartbeat response repeats it, because the lease counts from that time.
//!
//! Raft uses `commit_term` only in elections. In the response to a heartbeat or an append, it has the room that a full sender has left
//! after the entry `last`: `free_bytes:u32 reserve_bytes:u30 has_declined:u1 is_refusing:u1`, or zero.
//! Earlier releases send zero, and ignore it. Except in a rejection, `reject_hint` is used by `catch_up`.
//!
//! Deliberately not here: a frame's length prefix and the cluster secret, which belong to the connection.
//!
//! Invariant: a frame of another cluster, shard or version, for another member, or with a bad checksum is refused, whatever
//! is in it.

use crate::entries::Entry;
use crate::members::{Change, ClusterId, MemberId, SHARD};
use crate::payload;
use crate::storage::Content;
use base::checksum::crc32c;
use base::{Reader, Truncated};
use bytes::Bytes;
use journal::{Journal, Position, Room};
use raft::prelude::{Entry as RaftEntry, EntryType, Message, MessageType};
use std::fmt;

const VERSION: u8 = 1;
const HEAD_BYTES: usize = 112;
const CRC_BYTES: usize = 4;
/// See [`Frame::is_short`].
const SHORT_BYTES_MAX: u64 = 64 << 10;
/// The longest context other than a member list. It must hold that of a vote request in a leadership transfer.
const CONTEXT_BYTES_MAX: usize = 64;

const NOTHING: u8 = 0;
const BATCHES: u8 = 1;
const CHANGE: u8 = 2;

/// The wire code of each message type. Codes are never reused.
const KINDS: [(u8, MessageType); 11] = [
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgHeartbeat),
    (4, MessageType::MsgHeartbeatResponse),
    (5, MessageType::MsgRequestVote),
    (6, MessageType::MsgRequestVoteResponse),
    (7, MessageType::MsgRequestPreVote),
    (8, MessageType::MsgRequestPreVoteResponse),
    (9, MessageType::MsgTimeoutNow),
    (10, MEMBER_LIST),
    (11, MEMBER_LIST_RESPONSE),
];

/// The heartbeat for a member without a log, and its answer. They borrow two kinds that Raft never sends here. `index` is that
/// of the sender's member list. In the heartbeat, `commit` is the last applied entry, `reject_hint` has the enabled features, and
/// the context is the list, unless the receiver has it.
pub(crate) const MEMBER_LIST: MessageType = MessageType::MsgSnapshot;
pub(crate) const MEMBER_LIST_RESPONSE: MessageType = MessageType::MsgSnapStatus;

/// Why a frame is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// The frame is corrupt or malformed.
    Damaged,
    /// The sender runs another release, with this frame version.
    Version(u8),
    /// The frame is for a shard that this node does not have.
    Shard(u16),
    /// The sender belongs to another cluster.
    Cluster(ClusterId),
    /// The frame is for another member.
    NotForMe(MemberId),
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FrameError::Damaged => f.write_str("a frame is not as it was sent"),
            FrameError::Version(version) => {
                write!(f, "a node sends frames of version {version}, this one knows {VERSION}")
            }
            FrameError::Shard(shard) => write!(f, "a frame is for shard {shard}, which this node does not have"),
            FrameError::Cluster(_) => f.write_str("a node of another cluster sends frames"),
            FrameError::NotForMe(id) => write!(f, "a frame is for member {id}"),
        }
    }
}

impl std::error::Error for FrameError {}

/// An outgoing message. Its batches stay in the journal until [`Frame::write`] copies them.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The receiver.
    pub to: MemberId,
    is_urgent: bool,
    head: Vec<u8>,
    entries: Vec<(u64, Outgoing)>,
}

#[derive(Clone, Debug)]
enum Outgoing {
    Nothing,
    Batches { start: Position, end: Position },
    Change(Bytes),
}

/// The fields of a frame that are not part of the Raft message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) last: u64,
    pub(crate) sent_ns: u64,
    /// The sender's disk is full.
    pub(crate) is_full: bool,
    /// The sender lacks blob files.
    pub(crate) lacks_blob_files: bool,
    /// The room of a full sender. Only the kinds of [`reports_room`] carry it.
    pub(crate) room: Option<Room>,
}

/// Whether frames of this kind carry [`Metadata::room`].
pub(crate) fn reports_room(kind: MessageType) -> bool {
    matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
}

fn pack_room(room: Room) -> u64 {
    let flags = (u64::from(room.has_declined) << 62) | (u64::from(room.is_refusing) << 63);
    u64::from(room.free_bytes) | (u64::from(room.reserve_bytes) << 32) | flags
}

fn unpack_room(word: u64) -> Option<Room> {
    let reserve_bytes = (word >> 32) as u32 & (u32::MAX >> 2);
    let has_declined = (word >> 62) & 1 == 1;
    (word != 0).then_some(Room { free_bytes: word as u32, reserve_bytes, is_refusing: word >> 63 == 1, has_declined })
}

impl Frame {
    /// Whether an encoded frame asks its receiver to append entries. Does not verify the frame.
    pub fn is_append(bytes: &[u8]) -> bool {
        bytes.get(1).is_some_and(|kind| KINDS.contains(&(*kind, MessageType::MsgAppend)))
    }

    pub(crate) fn new(cluster: ClusterId, message: &Message, metadata: Metadata) -> Frame {
        let kind = KINDS.iter().find(|(_, kind)| *kind == message.get_msg_type());
        let (kind, _) = kind.expect("only messages of these kinds are made for others");
        let mut head = vec![VERSION, *kind];
        head.extend_from_slice(&SHARD.to_le_bytes());
        head.extend([message.reject, metadata.is_full, metadata.lacks_blob_files, false].map(u8::from));
        head.extend_from_slice(&cluster.0);
        let commit_term =
            if reports_room(message.get_msg_type()) { metadata.room.map_or(0, pack_room) } else { message.commit_term };
        let log = [message.term, message.log_term, message.index, message.commit, commit_term];
        let ends = [message.reject_hint, metadata.last, metadata.sent_ns];
        for number in [message.from, message.to].into_iter().chain(log).chain(ends) {
            head.extend_from_slice(&number.to_le_bytes());
        }
        head.extend_from_slice(&(message.context.len() as u32).to_le_bytes());
        head.extend_from_slice(&(message.entries.len() as u32).to_le_bytes());
        assert_eq!(head.len(), HEAD_BYTES, "the layout above is the layout written");
        head.extend_from_slice(&message.context);
        let entries = message.entries.iter().map(|entry| (entry.term, Outgoing::of(entry))).collect();
        // A member rejects an empty `MsgAppend` that overtakes entries, and the leader then sends these again.
        let is_urgent = message.get_msg_type() != MessageType::MsgAppend;
        Frame { to: MemberId(message.to), is_urgent, head, entries }
    }

    /// Whether the frame is small and latency matters: a heartbeat, a vote or an acknowledgement. Such a frame may
    /// overtake others.
    pub fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Whether it carries entries. A leader repeats frames without entries after each heartbeat, as long as they matter.
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Whether its batches are small. Such batches are nearly always the last in the log, so they are still in memory.
    pub fn is_short(&self) -> bool {
        let bytes = |entry: &Outgoing| match *entry {
            Outgoing::Batches { start, end } if start.segment == end.segment => u64::from(end.offset - start.offset),
            Outgoing::Batches { .. } => SHORT_BYTES_MAX,
            Outgoing::Nothing | Outgoing::Change(_) => 0,
        };
        self.entries.iter().map(|(_, entry)| bytes(entry)).sum::<u64>() < SHORT_BYTES_MAX
    }

    /// Appends the frame to `out`, with its batches from the journal.
    ///
    /// # Errors
    /// `SegmentUnknown` if a merge has removed the batches meanwhile: drop the frame, as if it were lost. Other errors
    /// come from reading the journal. After an error, `out` is unchanged.
    pub fn write(&self, journal: &Journal, out: &mut Vec<u8>) -> Result<(), journal::Error> {
        let start = out.len();
        out.extend_from_slice(&self.head);
        for (term, entry) in &self.entries {
            if let Err(error) = entry.write(*term, journal, out) {
                out.truncate(start);
                return Err(error);
            }
        }
        let crc = crc32c(&out[start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        Ok(())
    }
}

impl Outgoing {
    fn of(entry: &RaftEntry) -> Outgoing {
        if entry.get_entry_type() == EntryType::EntryConfChange {
            return Outgoing::Change(entry.context.clone());
        }
        match Content::of(entry) {
            Content::Nothing => Outgoing::Nothing,
            Content::Here { start, end } => Outgoing::Batches { start, end },
            Content::Received(_) => unreachable!("a leader has journaled what it once received"),
        }
    }

    fn write(&self, term: u64, journal: &Journal, out: &mut Vec<u8>) -> Result<(), journal::Error> {
        let kind = match self {
            Outgoing::Nothing => NOTHING,
            Outgoing::Batches { .. } => BATCHES,
            Outgoing::Change(_) => CHANGE,
        };
        out.extend_from_slice(&term.to_le_bytes());
        out.push(kind);
        let bytes_at = out.len();
        out.extend_from_slice(&[0; 8]);
        match *self {
            Outgoing::Nothing => {}
            Outgoing::Change(ref change) => out.extend_from_slice(change),
            Outgoing::Batches { start, end } => {
                let entry = Entry { index: 0, term, start, end };
                entry.each_record(journal, Position::ZERO, &mut |_, record| {
                    payload::put(out, record);
                    Ok(())
                })?;
            }
        }
        let bytes = (out.len() - bytes_at - 8) as u64;
        out[bytes_at..bytes_at + 8].copy_from_slice(&bytes.to_le_bytes());
        Ok(())
    }
}

/// Decodes and validates a frame for the member `me` of `cluster`.
pub(crate) fn decode(bytes: &Bytes, cluster: ClusterId, me: MemberId) -> Result<(Message, Metadata), FrameError> {
    let covered_bytes = bytes.len().checked_sub(CRC_BYTES).filter(|count| HEAD_BYTES <= *count);
    let (covered, crc) = bytes.split_at(covered_bytes.ok_or(FrameError::Damaged)?);
    if crc != crc32c(covered).to_le_bytes() {
        return Err(FrameError::Damaged);
    }
    if covered[0] != VERSION {
        return Err(FrameError::Version(covered[0]));
    }
    let (message, metadata, sender) = read(bytes, covered).map_err(|_| FrameError::Damaged)?;
    if sender.shard != SHARD {
        return Err(FrameError::Shard(sender.shard));
    }
    if sender.cluster != cluster {
        return Err(FrameError::Cluster(sender.cluster));
    }
    if message.to != me.0 {
        return Err(FrameError::NotForMe(MemberId(message.to)));
    }
    Ok((message, metadata))
}

struct Sender {
    shard: u16,
    cluster: ClusterId,
}

fn read(bytes: &Bytes, covered: &[u8]) -> Result<(Message, Metadata, Sender), Truncated> {
    let mut reader = Reader::new(&covered[1..]);
    let kind = reader.u8()?;
    let (_, kind) = KINDS.iter().find(|(number, _)| *number == kind).ok_or(Truncated)?;
    let shard = reader.u16()?;
    let [rejects, is_full, lacks_blob_files, 0] = reader.array()? else { return Err(Truncated) };
    let cluster = ClusterId(reader.array()?);
    let mut message = Message { from: reader.u64()?, to: reader.u64()?, ..Message::default() };
    message.set_msg_type(*kind);
    message.reject = rejects != 0;
    (message.term, message.log_term, message.index) = (reader.u64()?, reader.u64()?, reader.u64()?);
    (message.commit, message.commit_term) = (reader.u64()?, reader.u64()?);
    message.reject_hint = reader.u64()?;
    let (is_full, lacks_blob_files) = (is_full != 0, lacks_blob_files != 0);
    let room = if reports_room(*kind) { unpack_room(std::mem::take(&mut message.commit_term)) } else { None };
    let metadata = Metadata { last: reader.u64()?, sent_ns: reader.u64()?, is_full, lacks_blob_files, room };
    let (context_bytes, entry_count) = (reader.u32()? as usize, reader.u32()?);
    if (CONTEXT_BYTES_MAX < context_bytes && *kind != MEMBER_LIST) || message.from == 0 || message.term == 0 {
        return Err(Truncated);
    }
    message.context = bytes.slice_ref(reader.take(context_bytes)?);
    let mut entries = Vec::new();
    for offset in 1..=u64::from(entry_count) {
        let index = message.index.checked_add(offset).ok_or(Truncated)?;
        entries.push(read_entry(bytes, &mut reader, index)?);
    }
    message.set_entries(entries.into());
    if reader.is_empty() { Ok((message, metadata, Sender { shard, cluster })) } else { Err(Truncated) }
}

fn read_entry(bytes: &Bytes, reader: &mut Reader<'_>, index: u64) -> Result<RaftEntry, Truncated> {
    let term = reader.u64()?;
    let mut entry = RaftEntry { index, term, ..RaftEntry::default() };
    let kind = reader.u8()?;
    let content = reader.u64()?;
    let content = reader.take(usize::try_from(content).map_err(|_| Truncated)?)?;
    match kind {
        NOTHING if content.is_empty() => {}
        BATCHES if payload::is_well_formed(content) => Content::receive(&mut entry, bytes.slice_ref(content)),
        CHANGE if Change::decode(content).is_some() => {
            entry.set_entry_type(EntryType::EntryConfChange);
            entry.context = bytes.slice_ref(content);
        }
        _ => return Err(Truncated),
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::{Member, Role};
    use base::{PartitionId, TimeMs, Version};
    use journal::{Options, Record, RecordHead, RecordKind, Reserve, SyncMode};
    use std::sync::Arc;

    const CLUSTER: ClusterId = ClusterId([3; 16]);
    const ROOM: Room = Room { free_bytes: 60, reserve_bytes: 70, is_refusing: true, has_declined: true };
    const METADATA: Metadata =
        Metadata { last: 40, sent_ns: 50, is_full: true, lacks_blob_files: true, room: Some(ROOM) };

    fn message(kind: MessageType) -> Message {
        let mut message = Message { from: 1, to: 2, term: 5, log_term: 4, index: 10, ..Message::default() };
        message.set_msg_type(kind);
        (message.commit, message.commit_term, message.reject_hint, message.reject) = (9, 4, 8, true);
        message.context = Bytes::from_static(b"context");
        message
    }

    fn journal() -> Arc<Journal> {
        let options = Options {
            segment_bytes: 64 << 10,
            sync: SyncMode::Os,
            salt: 1,
            clock: Arc::new(sim::SimClock::new()),
            fatal: Box::new(|error| panic!("{error}")),
        };
        let mut ignore = |_: Position, _: &Record<'_>| Ok(());
        Journal::open(Arc::new(sim::SimDisk::new()), options, None, &mut ignore).unwrap().0
    }

    fn written(message: &Message, journal: &Journal) -> Vec<u8> {
        let mut bytes = Vec::new();
        Frame::new(CLUSTER, message, METADATA).write(journal, &mut bytes).unwrap();
        bytes
    }

    /// A message with one entry of each sort.
    fn with_entries(journal: &Journal) -> Message {
        let (partition, version, time) = (PartitionId(1), Version(7), TimeMs(8));
        let head = RecordHead { kind: RecordKind::Batch, partition, version, time, term: 5 };
        let batch = journal.append(&head, b"effects", Reserve::Keep).unwrap();
        let change = Change::Set(Member { id: MemberId(4), role: Role::Learner, address: "there".into() });
        let mut entries = [11, 12, 13].map(|index| RaftEntry { index, term: 5, ..RaftEntry::default() });
        entries[1].data = Content::here(batch.start, batch.end).into();
        entries[2].set_entry_type(EntryType::EntryConfChange);
        entries[2].context = change.encode().into();
        let mut message = message(MessageType::MsgAppend);
        message.set_entries(entries.to_vec().into());
        message
    }

    fn with_crc(mut bytes: Vec<u8>) -> Bytes {
        let covered_bytes = bytes.len() - CRC_BYTES;
        let crc = crc32c(&bytes[..covered_bytes]);
        bytes[covered_bytes..].copy_from_slice(&crc.to_le_bytes());
        bytes.into()
    }

    #[test]
    fn every_kind_of_message_reads_back() {
        let journal = journal();
        for (_, kind) in KINDS {
            let (mut sent, mut metadata) = (message(kind), METADATA);
            if reports_room(kind) {
                sent.commit_term = 0;
            } else {
                metadata.room = None;
            }
            assert_eq!(decode(&written(&sent, &journal).into(), CLUSTER, MemberId(2)), Ok((sent, metadata)));
        }
    }

    #[test]
    fn entries_travel_with_their_batches_and_changes() {
        let journal = journal();
        let sent = with_entries(&journal);
        let (got, _) = decode(&written(&sent, &journal).into(), CLUSTER, MemberId(2)).unwrap();
        assert_eq!(Content::of(&got.entries[0]), Content::Nothing);
        let Content::Received(batches) = Content::of(&got.entries[1]) else { panic!("{got:?}") };
        assert!(batches.ends_with(b"effects"));
        assert_eq!(got.entries[2], sent.entries[2]);
    }

    #[test]
    fn frames_for_others_are_refused_by_what_is_different() {
        let bytes = written(&message(MessageType::MsgHeartbeat), &journal());
        let refusal = |at: usize, byte: u8| {
            let mut other = bytes.clone();
            other[at] = byte;
            decode(&with_crc(other), CLUSTER, MemberId(2)).unwrap_err()
        };
        assert_eq!(refusal(0, 2), FrameError::Version(2));
        assert_eq!(refusal(1, 200), FrameError::Damaged);
        assert_eq!(refusal(2, 1), FrameError::Shard(1));
        assert!(matches!(refusal(8, 0), FrameError::Cluster(_)));
        assert_eq!(refusal(32, 3), FrameError::NotForMe(MemberId(3)));
    }

    #[test]
    fn no_byte_of_a_frame_makes_reading_it_panic() {
        let journal = journal();
        let bytes = written(&with_entries(&journal), &journal);
        for at in 0..bytes.len() - CRC_BYTES {
            for byte in [0, 1, 2, 0x7f, 0x80, 0xff] {
                let mut other = bytes.clone();
                other[at] = byte;
                let _ = decode(&with_crc(other), CLUSTER, MemberId(2));
            }
        }
    }
}
