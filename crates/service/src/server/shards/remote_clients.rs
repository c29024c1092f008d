//! Remote clients: the clients of other nodes that call this one as the leader of shard 0 (ADR 0072).
//!
//! ```text
//! client's node ── ListClient ─► listed here ─► CLIENT KILL ── answer ─► the client's node closes the connection
//!               ── canceled, or the link breaks ─► removed
//! ```
//! So the leader lists, kills, unblocks and meters all clients of a whole database.
//!
//! Invariant: losing a remote client loses nothing. Each call has the user and the modes with which its commands run.

use super::meter::Usage;
use clients::{Client, ClientRegistry};
use engine::Session;
use engine::acl::Users;
use engine::host::Clients;
use engine::quotas::users::ConnectionSlot;
use net::rpc::Responder;
use parking_lot::Mutex;
use routing::remote_client::Profile;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A client of another node.
pub struct RemoteClient {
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

impl RemoteClient {
    /// The request for the next part of a reply. It fails if the remote client is removed first.
    pub(crate) fn expect_request(&self) -> oneshot::Receiver<Responder> {
        let (sender, request) = oneshot::channel();
        let mut next = self.next_part.lock();
        if !matches!(*next, NextPart::Gone) {
            *next = NextPart::Ready(sender);
        }
        request
    }
}

/// All remote clients of this node by their IDs, each with the number of requests that keep it listed.
#[derive(Default)]
pub struct RemoteClients(Mutex<BTreeMap<u64, (Arc<RemoteClient>, usize)>>);

/// Keeps a remote client listed.
pub struct Listing {
    remote_clients: Arc<RemoteClients>,
    clients: Arc<ClientRegistry>,
    id: u64,
}

impl RemoteClients {
    /// Lists a client, or updates its entry. `responder` answers when it is killed. Returns `None` if there is no room.
    pub fn list(
        self: &Arc<Self>,
        clients: &Arc<ClientRegistry>,
        profile: &Profile<'_>,
        mut session: Session,
        responder: Responder,
    ) -> Option<Listing> {
        let id = session.id;
        let mut remote_clients = self.0.lock();
        let remote = if let Some((remote, _)) = remote_clients.get(&id) {
            Arc::clone(remote)
        } else {
            let client =
                clients.register_as(Some(id), profile.address, profile.local_address, &-1, usize::MAX, || false)?;
            let next_part = Mutex::new(NextPart::None);
            Arc::new(RemoteClient { client, is_resp: profile.is_resp, slot: Mutex::default(), next_part })
        };
        remote_clients.entry(id).or_insert_with(|| (Arc::clone(&remote), 0)).1 += 1;
        drop(remote_clients);
        remote.client.set_remote(profile.subscriptions, move || responder.send(vec![1]));
        // It has another number here if a forwarded connection still has its own.
        session.id = remote.client.id();
        clients.update(&session);
        let mut slot = remote.slot.lock();
        // An HTTP connection counts from its first metered request on.
        if session.is_authenticated && (remote.is_resp || slot.is_taken()) {
            // If a quota forbids it, the next command is refused.
            drop(slot.take(&session.user));
        }
        Some(Listing { remote_clients: Arc::clone(self), clients: Arc::clone(clients), id })
    }

    pub(crate) fn find(&self, id: u64) -> Option<Arc<RemoteClient>> {
        self.0.lock().get(&id).map(|(remote, _)| Arc::clone(remote))
    }

    /// Counts the encoded [`Usage`] of a remote client, and returns the verdict. `None` if the remote client or its user is unknown.
    pub fn meter(&self, users: &Users, usage: &[u8]) -> Option<Vec<u8>> {
        let (usage, id, user) = Usage::decode(usage).ok()?;
        let (remote, user) = (self.find(id)?, users.find(user)?);
        Some(usage.count(&user, &mut remote.slot.lock()).encode())
    }

    /// Passes the request for the next part of a reply to its call. The answer is empty if that has ended.
    pub fn request_part(&self, id: u64, responder: Responder) {
        let refused = match self.find(id).map(|remote| std::mem::replace(&mut *remote.next_part.lock(), NextPart::None))
        {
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
        let mut remote_clients = self.remote_clients.0.lock();
        let (remote, count) = remote_clients.get_mut(&self.id).expect("a client stays while it has a listing");
        *count -= 1;
        if *count == 0 {
            *remote.next_part.lock() = NextPart::Gone;
            *remote.slot.lock() = ConnectionSlot::default();
            self.clients.unregister(remote.client.id());
            remote_clients.remove(&self.id);
        }
    }
}
