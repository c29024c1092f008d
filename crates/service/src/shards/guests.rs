//! Guests: the clients of other nodes that call this one as the leader of shard 0 (ADR 0072).
//!
//! ```text
//! client's node ── Guest request ─► listed here ─► CLIENT KILL ── answer ─► the client's node closes the connection
//!               ── canceled, or the link breaks ─► removed
//! ```
//! So the leader lists, kills, unblocks and meters all clients of a whole database.
//!
//! Invariant: losing a guest loses nothing. Each call has the user and the modes with which its commands run.

use super::meter::Usage;
use clients::{Client, ClientRegistry};
use engine::Session;
use engine::acl::Users;
use engine::host::Clients;
use engine::quotas::users::ConnectionSlot;
use net::rpc::Responder;
use parking_lot::Mutex;
use routing::guest::Profile;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A client of another node.
pub struct Guest {
    pub(crate) client: Arc<Client>,
    pub(crate) is_resp: bool,
    pub(crate) slot: Mutex<ConnectionSlot>,
    next_part: Mutex<NextPart>,
}

enum NextPart {
    None,
    /// A call waits until the next part of its reply is asked for.
    Ready(oneshot::Sender<Responder>),
    Gone,
}

impl Guest {
    /// The request for the next part of a reply. It fails if the guest is removed first.
    pub(crate) fn expect_request(&self) -> oneshot::Receiver<Responder> {
        let (sender, request) = oneshot::channel();
        let mut next = self.next_part.lock();
        if !matches!(*next, NextPart::Gone) {
            *next = NextPart::Ready(sender);
        }
        request
    }
}

/// All guests of this node by their IDs, each with the number of requests that keep it listed.
#[derive(Default)]
pub struct Guests(Mutex<BTreeMap<u64, (Arc<Guest>, usize)>>);

/// Keeps a guest listed.
pub struct Listing {
    guests: Arc<Guests>,
    clients: Arc<ClientRegistry>,
    id: u64,
}

impl Guests {
    /// Lists a client, or updates its entry. `responder` answers when it is killed. Returns `None` if there is no room.
    pub fn list(
        self: &Arc<Self>,
        clients: &Arc<ClientRegistry>,
        profile: &Profile<'_>,
        mut session: Session,
        responder: Responder,
    ) -> Option<Listing> {
        let id = session.id;
        let mut guests = self.0.lock();
        let guest = if let Some((guest, _)) = guests.get(&id) {
            Arc::clone(guest)
        } else {
            let client =
                clients.register_as(Some(id), profile.address, profile.local_address, &-1, usize::MAX, || false)?;
            let next_part = Mutex::new(NextPart::None);
            Arc::new(Guest { client, is_resp: profile.is_resp, slot: Mutex::default(), next_part })
        };
        guests.entry(id).or_insert_with(|| (Arc::clone(&guest), 0)).1 += 1;
        drop(guests);
        guest.client.set_guest(profile.subscriptions, move || responder.send(vec![1]));
        // It has another number here if a forwarded connection still has its own.
        session.id = guest.client.id();
        clients.update(&session);
        let mut slot = guest.slot.lock();
        // An HTTP connection counts from its first metered request on.
        if session.is_authenticated && (guest.is_resp || slot.is_taken()) {
            // If a quota forbids it, the next command is refused.
            drop(slot.take(&session.user));
        }
        Some(Listing { guests: Arc::clone(self), clients: Arc::clone(clients), id })
    }

    pub(crate) fn find(&self, id: u64) -> Option<Arc<Guest>> {
        self.0.lock().get(&id).map(|(guest, _)| Arc::clone(guest))
    }

    /// Counts the encoded [`Usage`] of a guest, and returns the verdict. `None` if the guest or its user is unknown.
    pub fn meter(&self, users: &Users, usage: &[u8]) -> Option<Vec<u8>> {
        let (usage, id, user) = Usage::decode(usage).ok()?;
        let (guest, user) = (self.find(id)?, users.find(user)?);
        Some(usage.count(&user, &mut guest.slot.lock()).encode())
    }

    /// Passes the request for the next part of a reply to its call. The answer is empty if that has ended.
    pub fn request_part(&self, id: u64, responder: Responder) {
        let refused = match self.find(id).map(|guest| std::mem::replace(&mut *guest.next_part.lock(), NextPart::None)) {
            Some(NextPart::Ready(call)) => call.send(responder),
            _ => Err(responder),
        };
        if let Err(responder) = refused {
            responder.send(Vec::new());
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let mut guests = self.guests.0.lock();
        let (guest, count) = guests.get_mut(&self.id).expect("a guest stays while it has a listing");
        *count -= 1;
        if *count == 0 {
            *guest.next_part.lock() = NextPart::Gone;
            *guest.slot.lock() = ConnectionSlot::default();
            self.clients.unregister(guest.client.id());
            guests.remove(&self.id);
        }
    }
}
