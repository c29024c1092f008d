//! Decides which connections stay when `maxclients` is reached.
//!
//! ```text
//! accept ─► replaces a connection that has not logged in ─────────────────────────────► stays
//!        └► provisional ─► logs in ─► an administrator, in a reserved slot ───────────► stays
//!                                  ├► replaces a connection of a much larger user ────► stays
//!                                  └► refused
//! ```
//!
//! Invariant: a provisional connection runs no command but its login.

use super::{Client, Waiting};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Connections of administrators beyond `maxclients`.
pub(super) const RESERVED_COUNT: usize = 8;
/// With this many connections that have not logged in, the oldest yields at once.
const PROVISIONAL_COUNT_MAX: usize = 32;
/// How long a connection may take to log in while slots are scarce.
pub(super) const LOGIN_NS_MAX: u64 = 2_000_000_000;
/// After this time without a command, a connection in a reserved slot yields it to a new one.
const RESERVED_IDLE_SECONDS_MAX: u64 = 5;

type Connections = BTreeMap<u64, Arc<Client>>;

/// The user that asks for a slot.
#[derive(Clone, Copy)]
pub struct Claim<'c> {
    /// Its name.
    pub user: &'c [u8],
    /// It has given a password, and may change the server's settings or close connections.
    pub is_administrator: bool,
}

impl Client {
    /// Whether it was accepted beyond `maxclients`, and must claim a slot when it has logged in.
    #[inline]
    pub fn is_provisional(&self) -> bool {
        self.is_provisional.load(Relaxed)
    }

    /// A connection that needs no password logs in with its first request.
    fn has_logged_in(&self) -> bool {
        let has_spoken = self.received_bytes.load(Relaxed) != 0 || self.command().is_some();
        let is_known = self.is_own.load(Relaxed) || self.is_forwarded.load(Relaxed);
        !self.is_provisional() && (is_known || (has_spoken && self.has_user.load(Relaxed)))
    }
}

fn open(connections: &Connections) -> impl Iterator<Item = &Arc<Client>> + Clone {
    connections.values().filter(|client| !client.was_killed())
}

/// Closes the oldest of these connections, first one that has never been answered.
fn close_oldest<'c>(candidates: impl Iterator<Item = &'c Arc<Client>>) -> bool {
    candidates
        .min_by_key(|client| (client.sent_bytes.load(Relaxed) != 0, client.accepted_ns))
        .is_some_and(|client| client.kill())
}

/// Makes room for a new connection if that is possible without knowing its user. Returns whether it has a slot.
pub(super) fn make_room(connections: &Connections, count_max: usize) -> bool {
    if connections.len() < count_max || open(connections).count() < count_max {
        return true;
    }
    let now_ns = env::monotonic_ns();
    // A request that needs no user, such as one for a public blob, yields only to a user.
    let silent = open(connections).filter(|client| {
        !client.has_logged_in()
            && (client.is_provisional() || client.sent_bytes.load(Relaxed) == 0 && client.command().is_none())
    });
    let are_many = PROVISIONAL_COUNT_MAX <= silent.clone().count();
    close_oldest(silent.filter(|client| are_many || client.accepted_ns + LOGIN_NS_MAX < now_ns));
    open(connections).count() < count_max
}

/// Finds a slot for a provisional connection. Returns whether there is one.
pub(super) fn claim(connections: &Connections, client: &Client, claim: Claim<'_>, count_max: usize) -> bool {
    let holders = open(connections).filter(|other| !other.is_provisional());
    let (reserved, regular): (Vec<_>, Vec<_>) = holders.partition(|other| other.is_reserved.load(Relaxed));
    let has_slot = regular.len() < count_max
        || close_oldest(regular.iter().copied().filter(|other| !other.has_logged_in()))
        || (claim.is_administrator && claim_reserved(&reserved, client, claim.user))
        || close_of_larger_user(&regular, claim.user);
    if has_slot {
        client.set_user(Some(claim.user));
        client.is_provisional.store(false, Relaxed);
    }
    has_slot
}

fn claim_reserved(reserved: &[&Arc<Client>], client: &Client, user: &[u8]) -> bool {
    let now_ns = env::monotonic_ns();
    let has_slot = reserved.len() < RESERVED_COUNT
        || close_of_larger_user(reserved, user)
        || close_oldest(
            reserved.iter().copied().filter(|other| RESERVED_IDLE_SECONDS_MAX <= other.idle_seconds(now_ns)),
        );
    client.is_reserved.store(has_slot, Relaxed);
    has_slot
}

/// Closes the idlest connection of the user that has the most, if that user has twice as many as `user` will have.
fn close_of_larger_user(connections: &[&Arc<Client>], user: &[u8]) -> bool {
    let mut users = BTreeMap::<Vec<u8>, Vec<&Client>>::new();
    for client in connections.iter().filter(|client| !client.is_own.load(Relaxed)) {
        users.entry(client.modes.lock().user.clone()).or_default().push(client);
    }
    let own_count = users.get(user).map_or(0, Vec::len) + 1;
    let largest = users.into_values().max_by_key(Vec::len).filter(|largest| 2 * own_count <= largest.len());
    let waits = |client: &Client| !client.is(Waiting::Not) || client.is_subscriber.load(Relaxed);
    let idlest = largest.into_iter().flatten().min_by_key(|client| (waits(client), client.last_ns.load(Relaxed)));
    idlest.inspect(|client| client.drain()).is_some()
}
