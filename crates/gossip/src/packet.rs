//! The format of gossip packets.
//!
//! ```text
//! packet    source:identity incarnation:u16 target:identity kind:u8 probe:u8 other:identity [count:u16 update*]
//! update    identity incarnation:u16 state:u8
//! identity  member:u64 generation:u32
//! ```
//! Big-endian, because `foca` writes the count so. `probe` and `other` are 0 where the kind has no use for them. Further
//! bytes are ignored, so that fields can be added.

use crate::detector::MemberId;
use bytes::{Buf, BufMut, TryGetError};
use foca::{Codec, Header, Member, Message, State};
use std::fmt;

const IDENTITY_BYTES: usize = 12;
pub(crate) const HEADER_BYTES: usize = 3 * IDENTITY_BYTES + 4;
const UPDATE_BYTES: usize = IDENTITY_BYTES + 3;
/// So the length of a packet fits in 16 bits.
const UPDATES_MAX: usize = (u16::MAX as usize - HEADER_BYTES - 2) / UPDATE_BYTES;

/// The bytes are not a gossip packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl fmt::Display for Malformed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("malformed gossip packet")
    }
}

impl std::error::Error for Malformed {}

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Malformed {
        Malformed
    }
}

/// A member. It raises its incarnation to refute a suspicion, and its generation when the incarnation overflows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) member: MemberId,
    pub(crate) generation: u32,
}

impl Identity {
    pub(crate) fn next(self) -> Identity {
        Identity { generation: self.generation.saturating_add(1), ..self }
    }

    fn encode(self, out: &mut impl BufMut) {
        out.put_u64(self.member);
        out.put_u32(self.generation);
    }

    fn decode(bytes: &mut impl Buf) -> Result<Identity, Malformed> {
        Ok(Identity { member: bytes.try_get_u64()?, generation: bytes.try_get_u32()? })
    }
}

impl foca::Identity for Identity {
    type Addr = MemberId;

    fn renew(&self) -> Option<Identity> {
        Some(self.next())
    }

    fn addr(&self) -> MemberId {
        self.member
    }

    fn win_addr_conflict(&self, other: &Identity) -> bool {
        other.generation < self.generation
    }
}

/// What a packet says about one member.
pub(crate) type Update = Member<Identity>;

pub(crate) struct Format;

impl Codec<Identity> for Format {
    type Error = Malformed;

    fn encode_header(&mut self, header: &Header<Identity>, mut out: impl BufMut) -> Result<(), Malformed> {
        let none = Identity::default();
        let (kind, probe, other) = match header.message {
            Message::Ping(probe) => (1, probe, none),
            Message::Ack(probe) => (2, probe, none),
            Message::PingReq { target, probe_number } => (3, probe_number, target),
            Message::IndirectPing { origin, probe_number } => (4, probe_number, origin),
            Message::IndirectAck { target, probe_number } => (5, probe_number, target),
            Message::ForwardedAck { origin, probe_number } => (6, probe_number, origin),
            Message::Announce => (7, 0, none),
            Message::Feed => (8, 0, none),
            Message::Gossip => (9, 0, none),
            // The configuration disables both.
            Message::Broadcast | Message::TurnUndead => return Err(Malformed),
        };
        header.src.encode(&mut out);
        out.put_u16(header.src_incarnation);
        header.dst.encode(&mut out);
        out.put_slice(&[kind, probe]);
        other.encode(&mut out);
        Ok(())
    }

    fn decode_header(&mut self, mut bytes: impl Buf) -> Result<Header<Identity>, Malformed> {
        let (src, src_incarnation) = (Identity::decode(&mut bytes)?, bytes.try_get_u16()?);
        let (dst, kind, probe_number) = (Identity::decode(&mut bytes)?, bytes.try_get_u8()?, bytes.try_get_u8()?);
        let other = Identity::decode(&mut bytes)?;
        let message = match kind {
            1 => Message::Ping(probe_number),
            2 => Message::Ack(probe_number),
            3 => Message::PingReq { target: other, probe_number },
            4 => Message::IndirectPing { origin: other, probe_number },
            5 => Message::IndirectAck { target: other, probe_number },
            6 => Message::ForwardedAck { origin: other, probe_number },
            7 => Message::Announce,
            8 => Message::Feed,
            9 => Message::Gossip,
            _ => return Err(Malformed),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, update: &Update, mut out: impl BufMut) -> Result<(), Malformed> {
        if out.remaining_mut() < UPDATE_BYTES {
            return Err(Malformed);
        }
        encode_update(update, &mut out);
        Ok(())
    }

    fn decode_member(&mut self, mut bytes: impl Buf) -> Result<Update, Malformed> {
        let (identity, incarnation) = (Identity::decode(&mut bytes)?, bytes.try_get_u16()?);
        let state = match bytes.try_get_u8()? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Down,
            _ => return Err(Malformed),
        };
        Ok(Member::new(identity, incarnation, state))
    }
}

fn encode_update(update: &Update, out: &mut impl BufMut) {
    update.id().encode(out);
    out.put_u16(update.incarnation());
    out.put_u8(match update.state() {
        State::Alive => 0,
        State::Suspect => 1,
        State::Down => 2,
    });
}

pub(crate) fn decode(mut bytes: &[u8]) -> Result<(Header<Identity>, Vec<Update>), Malformed> {
    let header = Format.decode_header(&mut bytes)?;
    let count = if bytes.is_empty() { 0 } else { bytes.try_get_u16()? };
    Ok((header, (0..count).map(|_| Format.decode_member(&mut bytes)).collect::<Result<_, _>>()?))
}

/// Whether a packet is an announcement or the reply to one. These carry all that the sender knows.
pub(crate) fn has_table(packet: &[u8]) -> bool {
    Format.decode_header(packet).is_ok_and(|header| matches!(header.message, Message::Announce | Message::Feed))
}

pub(crate) fn replace_updates(packet: &mut Vec<u8>, updates: &[&Update]) {
    let updates = &updates[..updates.len().min(UPDATES_MAX)];
    packet.truncate(HEADER_BYTES);
    packet.put_u16(updates.len() as u16);
    for update in updates {
        encode_update(update, packet);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_never_changes_and_a_truncated_packet_is_refused() {
        let identity = |member, generation| Identity { member, generation };
        let message = Message::PingReq { target: identity(6, 7), probe_number: 8 };
        let header = Header { src: identity(1, 2), src_incarnation: 3, dst: identity(4, 5), message };
        let update = Member::new(identity(9, 10), 11, State::Suspect);
        let mut packet = Vec::new();
        Format.encode_header(&header, &mut packet).unwrap();
        replace_updates(&mut packet, &[&update]);
        let id = |member, generation| [0, 0, 0, 0, 0, 0, 0, member, 0, 0, 0, generation];
        let fields: [&[u8]; 8] = [&id(1, 2), &[0, 3], &id(4, 5), &[3, 8], &id(6, 7), &[0, 1], &id(9, 10), &[0, 11, 1]];
        assert_eq!(packet, fields.concat());
        assert_eq!(decode(&packet), Ok((header, vec![update])));
        assert!((0..packet.len()).all(|length| decode(&packet[..length]).is_ok() == (length == HEADER_BYTES)));
    }
}
