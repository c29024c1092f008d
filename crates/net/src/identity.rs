//! What members tell each other about themselves in the handshake.
//!
//! ```text
//! cluster:16 member:u64 instance:16 age_ms:u64 expected:u64 address dialed
//! ```
//! Little-endian; the two texts have a varint length. Further bytes are ignored, so that fields can be added.

use crate::address::{Address, Endpoint};
use crate::address_book::AddressBook;
use crate::routes::Routes;
use base::codec::put_bytes;
use base::{Reader, TimeMs};
use env::{Clock, Entropy, RealClock, RealEntropy};
use node::features::EnabledFeatures;
use parking_lot::Mutex;
use replication::{ClusterId, MemberId};
use std::io;

/// A random number that tells one process from another, even if both use copies of the same data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceId(pub [u8; 16]);

impl InstanceId {
    pub(crate) fn random() -> io::Result<InstanceId> {
        let mut bytes = [0; 16];
        RealEntropy.fill(&mut bytes)?;
        Ok(InstanceId(bytes))
    }
}

/// Which member this node is, and what it has learned about the others.
pub struct Identity {
    /// The ID of this member's cluster.
    pub cluster: ClusterId,
    /// The number of this member.
    pub member: MemberId,
    /// The features that the cluster has enabled.
    pub features: EnabledFeatures,
    /// When the data directory was created.
    pub created: TimeMs,
    /// The current address. Its host is empty unless the settings or a check have established it.
    pub address: Mutex<Address>,
    /// The addresses that this member has learned.
    pub book: AddressBook,
    /// How this member reaches the others.
    pub routes: Routes,
}

impl Identity {
    /// The age of the data directory. Unlike its creation time, this can be compared between machines whose clocks differ.
    pub fn age_ms(&self) -> u64 {
        u64::try_from(RealClock::new().wall_ms().0.saturating_sub(self.created.0)).unwrap_or(0)
    }

    /// This member as the other side of a connection will see it.
    pub(crate) fn as_peer(&self, instance: InstanceId, expected: Option<MemberId>, dialed: &str) -> Peer {
        Peer {
            cluster: self.cluster,
            member: self.member,
            instance,
            age_ms: self.age_ms(),
            expected,
            address: self.address.lock().clone(),
            dialed: dialed.to_owned(),
        }
    }
}

/// The member at the other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The ID of its cluster.
    pub cluster: ClusterId,
    /// Its number in that cluster.
    pub member: MemberId,
    pub(crate) instance: InstanceId,
    /// See [`Identity::age_ms`].
    pub age_ms: u64,
    /// The member that it wants to reach, if it has opened the connection to a particular one.
    pub expected: Option<MemberId>,
    /// Its current address. The host may be empty.
    pub(crate) address: Address,
    /// The host that it has connected to; empty if it has accepted the connection, or uses a relay.
    pub(crate) dialed: String,
}

impl Peer {
    /// Whether a peer that has opened a connection uses a relay. The source address is then the relay's.
    pub fn is_relayed(&self) -> bool {
        self.dialed.is_empty()
    }

    /// Where this peer may be reached, best first. `seen_as` is its host as the connection shows it.
    pub fn endpoints(&self, seen_as: &str) -> Vec<Endpoint> {
        let (stated, seen) = (self.address.endpoint(), Endpoint { host: seen_as.to_owned(), port: self.address.port });
        if stated.host.is_empty() {
            vec![seen]
        } else if stated.is_named() && stated != seen {
            // A DNS cache may still have its former IP address.
            vec![stated, seen]
        } else {
            vec![stated]
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (member, expected) = (self.member.0.to_le_bytes(), self.expected.map_or(0, |id| id.0).to_le_bytes());
        let mut out = [&self.cluster.0[..], &member, &self.instance.0, &self.age_ms.to_le_bytes(), &expected].concat();
        put_bytes(&mut out, self.address.to_string().as_bytes());
        put_bytes(&mut out, self.dialed.as_bytes());
        out
    }

    /// Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Peer> {
        let mut reader = Reader::new(bytes);
        Some(Peer {
            cluster: ClusterId(reader.array().ok()?),
            member: MemberId(reader.u64().ok()?),
            instance: InstanceId(reader.array().ok()?),
            age_ms: reader.u64().ok()?,
            expected: Some(MemberId(reader.u64().ok()?)).filter(|id| id.0 != 0),
            address: read_str(&mut reader)?.parse().ok()?,
            dialed: read_str(&mut reader)?.to_owned(),
        })
    }
}

/// Reads a text with a varint length.
pub fn read_str<'b>(reader: &mut Reader<'b>) -> Option<&'b str> {
    str::from_utf8(reader.bytes().ok()?).ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn peer(member: u64, instance: u8, address: &str) -> Peer {
        Peer {
            cluster: ClusterId([1; 16]),
            member: MemberId(member),
            instance: InstanceId([instance; 16]),
            age_ms: 5,
            expected: Some(MemberId(9)),
            address: address.parse().unwrap(),
            dialed: "db-9".to_owned(),
        }
    }

    #[test]
    fn later_fields_are_ignored_and_every_truncation_is_refused() {
        let peer = peer(2, 7, "db-2:7379 resp=1 http=2");
        let bytes = peer.encode();
        assert_eq!(Peer::decode(&[&bytes[..], b"a later field"].concat()), Some(peer));
        assert!((0..bytes.len()).all(|cut| Peer::decode(&bytes[..cut]).is_none()));
    }

    #[test]
    fn the_source_address_is_used_unless_the_peer_states_an_ip_address() {
        let endpoints =
            |address| peer(2, 7, address).endpoints("10.0.0.9").iter().map(Endpoint::to_string).collect::<Vec<_>>();
        assert_eq!(endpoints(":5"), ["10.0.0.9:5"]);
        assert_eq!(endpoints("db-2:5"), ["db-2:5", "10.0.0.9:5"]);
        assert_eq!(endpoints("10.0.0.2:5"), ["10.0.0.2:5"]);
    }
}
