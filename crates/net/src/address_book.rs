//! What handshakes have shown about the other members: where they are now, and which process speaks for each.
//!
//! `MEMBERS` changes only with a quorum, and members whose addresses have changed have none until they find each other. So
//! learned addresses are kept here, in memory. They are only hints: every connection verifies the member's identity.
//!
//! Invariant: while one process has a frame connection open as a member, no other process is accepted as that member. This
//! keeps out a clone of its data directory.

use crate::address::Endpoint;
use crate::identity::{InstanceId, Peer};
use parking_lot::Mutex;
use replication::{Member, MemberId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most learned endpoints of one member.
const LEARNED_MAX: usize = 3;

/// The learned addresses and open connections of all other members. Clones share their state.
#[derive(Clone, Default)]
pub struct AddressBook(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    members: BTreeMap<MemberId, Entry>,
    /// The host under which another member last reached this node.
    dialed_as: Option<String>,
}

#[derive(Default)]
struct Entry {
    /// The newest first.
    learned: Vec<Endpoint>,
    /// The process that has frame connections open, and their number.
    connected: Option<(InstanceId, usize)>,
}

/// An open frame connection. Drop it when the connection ends.
pub struct Registration {
    book: AddressBook,
    member: MemberId,
}

impl AddressBook {
    /// The process that has a frame connection open as `member`.
    pub fn connected(&self, member: MemberId) -> Option<InstanceId> {
        self.0.lock().members.get(&member)?.connected.map(|(instance, _)| instance)
    }

    /// Whether another process is connected under this peer's member number.
    pub fn is_duplicate(&self, peer: &Peer) -> bool {
        self.connected(peer.member).is_some_and(|instance| instance != peer.instance)
    }

    /// Records a frame connection from `peer`. Returns `None` if it is a duplicate.
    pub fn register(&self, peer: &Peer) -> Option<Registration> {
        let mut book = self.0.lock();
        let (instance, count) =
            book.members.entry(peer.member).or_default().connected.get_or_insert((peer.instance, 0));
        if *instance != peer.instance {
            return None;
        }
        *count += 1;
        if !peer.is_relayed() {
            book.dialed_as = Some(peer.dialed.clone());
        }
        Some(Registration { book: self.clone(), member: peer.member })
    }

    /// The host under which another member last reached this node.
    pub fn dialed_as(&self) -> Option<String> {
        self.0.lock().dialed_as.clone()
    }

    /// Records where a member may be reached, best first.
    pub fn learn(&self, member: MemberId, mut endpoints: Vec<Endpoint>) {
        let mut book = self.0.lock();
        let learned = &mut book.members.entry(member).or_default().learned;
        learned.retain(|known| !endpoints.contains(known));
        endpoints.append(learned);
        endpoints.truncate(LEARNED_MAX);
        *learned = endpoints;
    }

    /// All learned endpoints.
    pub fn learned(&self) -> Vec<Endpoint> {
        self.0.lock().members.values().flat_map(|entry| entry.learned.clone()).collect()
    }

    /// Where to look for a member: at its recorded address, and then at the learned ones.
    pub fn endpoints(&self, member: &Member) -> Vec<Endpoint> {
        let recorded = Endpoint::of(member);
        let book = self.0.lock();
        let learned = book.members.get(&member.id).into_iter().flat_map(|entry| &entry.learned);
        recorded.iter().chain(learned.filter(|learned| Some(*learned) != recorded.as_ref())).cloned().collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut book = self.book.0.lock();
        let connected = &mut book.members.entry(self.member).or_default().connected;
        *connected = connected.filter(|(_, count)| 1 < *count).map(|(instance, count)| (instance, count - 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::tests::peer;
    use replication::Role;

    #[test]
    fn a_second_process_is_a_duplicate_until_the_first_has_closed_all_connections() {
        let (book, original, clone) = (AddressBook::default(), peer(2, 1, "a"), peer(2, 2, "b"));
        let [urgent, bulk] = [(); 2].map(|()| book.register(&original).unwrap());
        assert!(book.register(&peer(3, 2, "b")).is_some());
        drop(urgent);
        assert!(book.is_duplicate(&clone) && book.register(&clone).is_none() && !book.is_duplicate(&original));
        drop(bulk);
        assert!(book.register(&clone).is_some());
    }

    #[test]
    fn the_recorded_address_comes_first_and_old_learned_ones_are_dropped() {
        let (book, id) = (AddressBook::default(), MemberId(2));
        for host in ["a", "b", "c", "recorded", "c"] {
            book.learn(id, vec![host.parse().unwrap()]);
        }
        let endpoints = book.endpoints(&Member { id, role: Role::Voter, address: "recorded:7379 resp=1".to_owned() });
        assert_eq!(endpoints.into_iter().map(|endpoint| endpoint.host).collect::<Vec<_>>(), ["recorded", "c", "b"]);
    }
}
