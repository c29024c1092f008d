//! The registry: all open connections, and what concerns several of them: pauses, monitors, channels and tracking.
//!
//! Invariants: a connection's number is never used for another one. In a cluster, it is the same on every node. A connection that was unregistered or killed receives no further
//! pushes.

use super::slots::{self, Claim};
use super::stop::StopOrder;
use super::{Client, FeedLimits, Modes, Waiting};
use crate::feed::{Bounds, SharedBounds};
use crate::monitor::Monitors;
use crate::pause::{Pause, Pauses};
use crate::sent_writes::SentWrites;
use engine::Session;
use engine::host::{self, ClientView, PauseMode, Unblock};
use engine::messages::channels::{Channels, Receiver};
use engine::messages::tracking::Tracking;
use parking_lot::Mutex;
use replication::MemberId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::time::Duration;
use wire::reply::Protocol;

/// How long a draining connection may take to send its last replies.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);

/// The buffers that an idle connection keeps, unless it is frugal.
const IDLE_BYTES_MAX: usize = 128 << 10;

/// The most memory of an idle, frugal connection.
const FRUGAL_BYTES_MAX: usize = 32 << 10;

/// The memory that new connections leave to the open ones.
const RESERVE_BYTES_MAX: usize = 32 << 20;

/// Every process has memory for this many connections.
const AFFORDABLE_COUNT_MIN: usize = 1000;

/// How many connection numbers each member of a cluster has. With up to 900 members, JavaScript represents them exactly.
pub(super) const IDS_PER_MEMBER: u64 = 10_000_000_000_000;

/// Figures about all connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientTotals {
    /// Open connections.
    pub connected: usize,
    /// Connections in a blocking command or held by a pause.
    pub blocked: usize,
    /// Connections that watch keys.
    pub watching: usize,
    /// Number of watches. A key that several connections watch counts several times.
    pub watched_count: usize,
    /// Bytes of their buffers.
    pub memory_bytes: usize,
    /// The largest query buffer.
    pub query_bytes_max: usize,
    /// The largest output buffer.
    pub output_bytes_max: usize,
    /// Bytes ever received, closed connections included.
    pub received_bytes: u64,
    /// Bytes ever sent, closed connections included.
    pub sent_bytes: u64,
}

impl ClientTotals {
    fn add(&mut self, client: &Client) {
        self.connected += 1;
        self.blocked += usize::from(!client.is(Waiting::Not));
        let watched_count = client.watched_count.load(Ordering::Relaxed);
        self.watching += usize::from(watched_count != 0);
        self.watched_count += watched_count;
        self.memory_bytes += client.memory_bytes();
        self.query_bytes_max = self.query_bytes_max.max(client.unprocessed_bytes());
        self.output_bytes_max = self.output_bytes_max.max(client.output_bytes.load(Ordering::Relaxed));
        self.add_traffic(client);
    }

    fn add_traffic(&mut self, client: &Client) {
        self.received_bytes += client.received_bytes.load(Ordering::Relaxed);
        self.sent_bytes += client.sent_bytes.load(Ordering::Relaxed);
    }
}

/// Open connections, and the counters of closed ones.
struct Connected {
    clients: BTreeMap<u64, Arc<Client>>,
    closed: ClientTotals,
    id_last: u64,
    /// Numbers that other nodes have given to forwarded connections, until these are unregistered.
    adopted_ids: BTreeSet<u64>,
    /// The server stops, so new connections drain at once.
    is_stopping: bool,
}

/// All open connections, and the state that they share: pauses, monitors, channels and tracking.
pub struct ClientRegistry {
    connected: Mutex<Connected>,
    /// How many connections fit in the memory of the process.
    affordable_count: AtomicUsize,
    pauses: Pauses,
    sent_writes: Arc<SentWrites>,
    monitors: Monitors,
    channels: Channels,
    tracking: Tracking,
    limits: Arc<FeedLimits>,
}

impl ClientRegistry {
    /// A registry without connections.
    #[expect(clippy::new_without_default, reason = "there is one, made by name where the server starts")]
    pub fn new() -> Self {
        ClientRegistry {
            connected: Mutex::new(Connected {
                clients: BTreeMap::new(),
                closed: ClientTotals::default(),
                id_last: 0,
                adopted_ids: BTreeSet::new(),
                is_stopping: false,
            }),
            affordable_count: AtomicUsize::new(usize::MAX),
            pauses: Pauses::default(),
            sent_writes: Arc::default(),
            monitors: Monitors::default(),
            channels: Channels::default(),
            tracking: Tracking::new(usize::MAX),
            limits: Arc::new(FeedLimits {
                normal: SharedBounds::new(Bounds::of_limit(0, 0, 0)),
                pubsub: SharedBounds::new(Bounds::of_limit(0, 0, 0)),
                memory: budget::Pool::new(),
            }),
        }
    }

    /// Numbers connections from a range that no other member uses. It begins with the time, because other members may remember
    /// numbers from before a restart.
    pub fn number_as_member(&self, member: MemberId) {
        let now_ms = (crate::wall_us() / 1000).unsigned_abs();
        self.connected.lock().id_last = member.0.saturating_mul(IDS_PER_MEMBER) % (1 << 62) + now_ms % IDS_PER_MEMBER;
    }

    /// The member that has numbered a connection.
    pub fn member_of(id: u64) -> MemberId {
        MemberId(id / IDS_PER_MEMBER)
    }

    /// Registers a new connection. Returns `None` if there are `clients_max` already.
    pub fn register(
        &self,
        peer: impl Display,
        local: impl Display,
        socket: &impl AsRawFd,
        clients_max: usize,
    ) -> Option<Arc<Client>> {
        self.register_as(None, peer, local, socket, clients_max, || false)
    }

    /// As [`ClientRegistry::register`]. A forwarded connection keeps `first_id`, its number on its first node, unless that is
    /// still in use here. If there is no slot, but `may_log_in` returns true, the connection is provisional.
    pub fn register_as(
        &self,
        first_id: Option<u64>,
        peer: impl Display,
        local: impl Display,
        socket: &impl AsRawFd,
        clients_max: usize,
        may_log_in: impl FnOnce() -> bool,
    ) -> Option<Arc<Client>> {
        let clients_max = self.count_max(clients_max);
        // Not under the lock, which a change of the users takes.
        let may_log_in = clients_max <= self.count() + slots::RESERVED_COUNT && may_log_in();
        let mut connected = self.connected.lock();
        let has_slot = slots::make_room(&connected.clients, clients_max);
        if !has_slot && !may_log_in {
            return None;
        }
        let own_range = connected.id_last / IDS_PER_MEMBER;
        let adopted = first_id.filter(|id| id / IDS_PER_MEMBER != own_range && connected.adopted_ids.insert(*id));
        let id = adopted.unwrap_or_else(|| {
            connected.id_last += 1;
            connected.id_last
        });
        let client =
            Arc::new(Client::accepted(id, peer.to_string(), local.to_string(), socket.as_raw_fd(), &self.limits));
        client.is_provisional.store(!has_slot, Ordering::Relaxed);
        let is_frugal = self.memory().bytes_max() / 8 < connected.clients.len() * IDLE_BYTES_MAX;
        client.is_frugal.store(is_frugal, Ordering::Relaxed);
        let weak = Arc::downgrade(&client);
        client.memory.on_eviction(move || {
            if let Some(client) = weak.upgrade() {
                tracing::warn!(
                    client = id,
                    bytes = client.memory.bytes(),
                    "connection closed: maxmemory-clients is reached"
                );
                client.kill();
            }
        });
        if connected.is_stopping {
            client.drain();
        }
        let before = connected.clients.insert(id, Arc::clone(&client));
        assert!(before.is_none(), "a connection's number is never used twice");
        Some(client)
    }

    /// Finds a slot for a provisional connection that has logged in. Returns whether there is one.
    pub fn claim_slot(&self, client: &Client, claim: Claim<'_>, clients_max: usize) -> bool {
        slots::claim(&self.connected.lock().clients, client, claim, self.count_max(clients_max))
    }

    /// Limits further connections to those that fit in a process of `process_bytes`; 0 is unknown.
    pub fn limit_by_memory(&self, process_bytes: usize, used_bytes: usize) {
        if process_bytes != 0 {
            let free_bytes = process_bytes.saturating_sub(used_bytes + RESERVE_BYTES_MAX.min(process_bytes / 8));
            // Connections beyond the limit must not raise it.
            let count = self.count_max(self.count()) + free_bytes / FRUGAL_BYTES_MAX;
            let count_min = AFFORDABLE_COUNT_MIN.max(process_bytes / 16 / FRUGAL_BYTES_MAX);
            self.affordable_count.store(count.max(count_min), Ordering::Relaxed);
        }
    }

    /// `clients_max`, or less if the memory holds fewer connections.
    pub fn count_max(&self, clients_max: usize) -> usize {
        clients_max.min(self.affordable_count.load(Ordering::Relaxed))
    }

    /// The memory of all buffers.
    pub fn memory(&self) -> &budget::Pool {
        &self.limits.memory
    }

    /// A client for commands that run apart from the connection with this number, or for the server itself (0). It is not
    /// listed, and cannot be killed.
    pub fn unregistered(&self, id: u64) -> Arc<Client> {
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        Arc::new(Client::accepted(id, nowhere.to_string(), nowhere.to_string(), -1, &self.limits))
    }

    /// As [`ClientRegistry::unregistered`], for a client of any node that has a shard run its commands.
    pub fn unregistered_at(&self, id: u64, address: &str) -> Arc<Client> {
        Arc::new(Client::accepted(id, address.to_owned(), String::new(), -1, &self.limits))
    }

    /// Removes a connection that has ended.
    pub fn unregister(&self, id: u64) {
        let mut connected = self.connected.lock();
        if let Some(client) = connected.clients.remove(&id) {
            connected.closed.add_traffic(&client);
            drop(connected);
            self.forget(&client);
        } else {
            drop(connected);
        }
        // A killed connection may have subscribed to something after it was removed.
        self.channels.forget(id);
        self.tracking.stop(id);
        self.connected.lock().adopted_ids.remove(&id);
    }

    /// Stops all pushes to a connection.
    fn forget(&self, client: &Arc<Client>) {
        client.close();
        self.monitors.set(client, false);
        self.channels.forget(client.id());
        self.tracking.stop(client.id());
    }

    /// Which connection has subscribed to which channels.
    #[inline]
    pub fn channels(&self) -> &Channels {
        &self.channels
    }

    /// Which connections track which keys.
    #[inline]
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    /// The limits for pushes.
    pub fn limits(&self) -> &FeedLimits {
        &self.limits
    }

    /// The connection with this number, unless it is closing.
    pub fn receiver(&self, id: u64) -> Option<Arc<dyn Receiver>> {
        self.find(id).filter(|client| !client.is_remote()).map(|client| client as Arc<dyn Receiver>)
    }

    /// Figures about all connections.
    pub fn totals(&self) -> ClientTotals {
        let connected = self.connected.lock();
        let mut totals = connected.closed;
        connected.clients.values().for_each(|client| totals.add(client));
        totals
    }

    /// The number of open connections.
    pub fn count(&self) -> usize {
        self.connected.lock().clients.len()
    }

    /// Takes a sample of the waits of [`Client::hold`]. Returns how many have lasted through `samples_min` earlier ones.
    pub fn sample_held(&self, samples_min: u8) -> usize {
        let age = |held: u8| (held != 0).then(|| held.saturating_add(1));
        let is_old = |client: &&Arc<Client>| {
            client.held.try_update(Ordering::Relaxed, Ordering::Relaxed, age).is_ok_and(|held| samples_min < held)
        };
        self.connected.lock().clients.values().filter(is_old).count()
    }

    /// Closes connections for which too many bytes have waited for too long, and those that have been draining or provisional for
    /// too long.
    pub fn close_slow(&self) {
        let now_ns = env::monotonic_ns();
        for client in self.connected.lock().clients.values() {
            let since_ns = client.draining_since_ns.load(Ordering::Acquire);
            let is_overdue = since_ns != 0 && DRAIN_TIME_MAX < Duration::from_nanos(now_ns.saturating_sub(since_ns));
            let is_late = client.is_provisional() && client.accepted_ns + 2 * slots::LOGIN_NS_MAX < now_ns;
            if is_overdue || is_late || client.feed.overruns(client.bounds(), now_ns) {
                client.kill();
            }
        }
    }

    /// Closes connections that have sent nothing for more than `seconds_max`. Blocked connections, monitors,
    /// subscribers and those that another node serves stay open.
    pub fn close_idle(&self, seconds_max: u64) {
        let now_ns = env::monotonic_ns();
        let receives_pushes =
            |client: &Client| client.modes.lock().monitors || client.is_subscriber.load(Ordering::Relaxed);
        let is_exempt = |client: &Client| {
            client.is_own.load(Ordering::Relaxed)
                || client.is_forwarded.load(Ordering::Acquire)
                || client.is_remote()
                || client.held.load(Ordering::Relaxed) != 0
        };
        let waits = |client: &Client| !client.is(Waiting::Not) || receives_pushes(client) || is_exempt(client);
        let is_idle = |client: &&Arc<Client>| !waits(client) && seconds_max < client.idle_seconds(now_ns);
        for client in self.connected.lock().clients.values().filter(is_idle) {
            client.kill();
        }
    }

    /// Lets every connection end between two requests. After `timeout`, the others run no more commands, and have `DRAIN_TIME_MAX`
    /// for their last replies. Returns their number.
    pub async fn close_all(&self, timeout: Duration) -> usize {
        {
            let mut connected = self.connected.lock();
            connected.is_stopping = true;
            // Their own nodes continue to serve them.
            connected.clients.retain(|_, client| !client.is_remote());
            for client in connected.clients.values() {
                let is_relayed = client.first_node.get().is_some() && client.is_forwarded.load(Ordering::Acquire);
                if is_relayed || client.is_own.load(Ordering::Relaxed) {
                    client.drain();
                }
            }
        }
        let overdue_count = self.stop_all(timeout, |_| true).await;
        let interrupt = |open: &[Arc<Client>]| {
            for client in open {
                client.drain();
                client.wake();
            }
        };
        self.await_closed(DRAIN_TIME_MAX, |_| true, interrupt).await;
        for client in self.connected.lock().clients.values() {
            client.kill();
        }
        overdue_count
    }

    /// Lets the connections that `selects` accepts end between two requests. Returns how many are open after `timeout`.
    pub async fn stop_all(&self, timeout: Duration, selects: impl Fn(&Client) -> bool) -> usize {
        let begun = tokio::time::Instant::now();
        let stop = |open: &[Arc<Client>]| {
            // The other half is for the messages that publishers are sending by then.
            let awaits_consumers =
                begun.elapsed() < timeout / 2 && open.iter().any(|client| client.has_stop_order(StopOrder::Consumer));
            for client in open.iter().filter(|client| !client.was_killed()) {
                if client.is_stopping() || !(awaits_consumers && client.has_stop_order(StopOrder::AfterConsumers)) {
                    client.stop();
                }
            }
        };
        self.await_closed(timeout, selects, stop).await
    }

    /// Calls `urge` for these connections, repeatedly, until all have closed or `time_max` has passed. Returns how many are open.
    async fn await_closed(
        &self,
        time_max: Duration,
        selects: impl Fn(&Client) -> bool,
        urge: impl Fn(&[Arc<Client>]),
    ) -> usize {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        let begun = tokio::time::Instant::now();
        loop {
            let is_awaited = |client: &&Arc<Client>| {
                !client.is_own.load(Ordering::Relaxed) && !client.is_remote() && selects(client)
            };
            let open: Vec<Arc<Client>> = self.connected.lock().clients.values().filter(is_awaited).cloned().collect();
            urge(&open);
            if open.is_empty() || time_max <= begun.elapsed() {
                return open.len();
            }
            // Waking them all must leave time for their requests.
            tokio::time::sleep(POLL_INTERVAL * (1 + open.len() as u32 / 100)).await;
        }
    }

    /// Lets the connections that a stopping member has forwarded end between two requests. Call it until they have.
    /// The proxy of an AMQP connection tells its session instead, in order with the client's input.
    pub fn stop_clients_of(&self, member: MemberId, selects: impl Fn(&Client) -> bool) {
        let is_of_member = |client: &&Arc<Client>| client.first_node.get() == Some(&member);
        for client in self.connected.lock().clients.values().filter(is_of_member) {
            if !client.is_forwarded.load(Ordering::Acquire) && selects(client) {
                client.stop();
            }
        }
    }

    /// Interrupts the connections that another node serves. It replies to what it has received.
    pub fn drain_forwarded(&self) {
        let connected = self.connected.lock();
        for client in connected.clients.values().filter(|client| client.is_forwarded.load(Ordering::Acquire)) {
            client.drain();
        }
    }

    /// Closes connections that wait here for events which happen on another node from now on: blocked, subscribed and
    /// tracking ones. A blocked command that was served just before still gets its reply.
    pub fn close_waiting(&self, shard: u32) {
        // Those that are marked from now on see that this node does not lead.
        fence(Ordering::SeqCst);
        for client in self.connected.lock().clients.values() {
            let waits = !client.is(Waiting::Not) && client.shard.load(Ordering::Acquire) == shard;
            let depends = waits || (shard == 0 && self.receives_pushes(client));
            if depends && !client.outlives_leader.load(Ordering::Acquire) {
                client.drain();
            }
        }
    }

    /// Closes the connections that are blocked, or that `selects` names. They get the replies that they are owed.
    pub fn close_blocked_and(&self, selects: impl Fn(&Client) -> bool) {
        let connected = self.connected.lock();
        connected
            .clients
            .values()
            .filter(|client| client.is(Waiting::Blocked) || selects(client))
            .for_each(|client| client.drain());
    }

    /// Closes the connections that have subscriptions, once they have got their messages.
    pub fn close_subscribers(&self) {
        let connected = self.connected.lock();
        connected
            .clients
            .values()
            .filter(|client| client.is_subscriber.load(Ordering::Relaxed))
            .for_each(|client| client.drain());
    }

    /// Closes the connections that track keys, or have other subscriptions than those to shard channels.
    pub fn close_listeners_of_main_shard(&self) {
        for client in self.connected.lock().clients.values() {
            let counts = self.channels.counts(client.id);
            if counts.shards < counts.total() || self.tracking.view(client.id).is_some() {
                client.drain();
            }
        }
    }

    /// Whether a connection is told what happens in channels or to keys.
    pub fn receives_pushes(&self, client: &Client) -> bool {
        client.is_subscriber.load(Ordering::Relaxed) || self.tracking.view(client.id).is_some()
    }

    fn view_of(&self, client: &Client, now_ns: u64) -> ClientView {
        let subscriptions = client.remote_subscriptions().unwrap_or_else(|| self.channels.counts(client.id));
        client.view(now_ns, subscriptions, self.tracking.view(client.id))
    }

    fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.connected.lock().clients.get(&id).cloned()
    }

    /// The connections in MONITOR mode.
    #[inline]
    pub fn monitors(&self) -> &Monitors {
        &self.monitors
    }

    /// Whether commands may have to wait for a pause. One relaxed load. Call the following functions only if this
    /// returns true.
    #[inline]
    pub fn is_pausing(&self) -> bool {
        self.pauses.is_pausing()
    }

    /// Counts the pauses that have begun.
    #[inline]
    pub fn pause_count(&self) -> u64 {
        self.pauses.begun_count()
    }

    /// The writes on their way to a shard.
    pub fn sent_writes(&self) -> &Arc<SentWrites> {
        &self.sent_writes
    }

    /// The pause in force.
    pub fn pause_now(&self) -> Option<Pause> {
        self.pauses.now()
    }

    /// Begins or ends holding back all commands, for a debugging session.
    pub fn set_debug_pause(&self, holds: bool) {
        self.pauses.hold_all(holds);
    }

    /// Whether keys must not change by themselves: no expiry, no eviction.
    pub fn keeps_keys(&self) -> bool {
        self.pauses.keeps_keys()
    }

    /// Whether a pause holds back commands that may write, or any command.
    pub fn is_paused(&self, is_write: bool) -> bool {
        self.pauses.holds(is_write)
    }

    /// Waits until the pause no longer holds back such a command of `client`.
    pub async fn unpaused(&self, client: &Client, is_write: bool) {
        let _waiting = client.wait(Waiting::Postponed);
        self.pauses.over(is_write).await;
    }
}

impl host::Clients for ClientRegistry {
    fn view(&self, id: u64) -> Option<ClientView> {
        self.find(id).map(|client| self.view_of(&client, env::monotonic_ns()))
    }

    fn views(&self) -> Vec<ClientView> {
        let now_ns = env::monotonic_ns();
        let clients: Vec<Arc<Client>> = self.connected.lock().clients.values().cloned().collect();
        clients.iter().map(|client| self.view_of(client, now_ns)).collect()
    }

    fn kill(&self, id: u64) -> bool {
        // It disappears from the list at once, as in Redis. Its task ends at its next poll.
        let mut connected = self.connected.lock();
        let Some(client) = connected.clients.remove(&id) else { return false };
        connected.closed.add_traffic(&client);
        drop(connected);
        self.forget(&client);
        self.sent_writes.revoke_for_kill(id, || client.kill())
    }

    fn pause(&self, mode: PauseMode, timeout_ms: i64) {
        self.pauses.add(Pause::new(mode, timeout_ms));
        self.sent_writes.revoke_for_pause();
    }

    fn unpause(&self) {
        self.pauses.end();
    }

    fn unblock(&self, id: u64, how: Unblock) -> bool {
        self.find(id).is_some_and(|client| client.unblock(how))
    }

    fn update(&self, session: &Session) {
        if let Some(client) = self.find(session.id) {
            let modes = Modes::of(session);
            let added_bytes = modes.bytes() - std::mem::replace(&mut *client.modes.lock(), modes).bytes();
            client.set_user(session.is_authenticated.then(|| session.user.name()));
            client.memory.set_exempt(session.no_evict || client.is_own.load(Ordering::Relaxed));
            client.count_state(added_bytes);
            client.is_resp3.store(session.protocol == Protocol::Resp3, Ordering::Relaxed);
            client.is_subscriber.store(session.subscription_count > 0, Ordering::Relaxed);
            client.follows_slots.store(!session.has_selected && session.db.0 == 0, Ordering::Relaxed);
            self.monitors.set(&client, session.monitors);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use base::DbId;
    use engine::host::Clients;
    use engine::table;

    pub(crate) fn connect(registry: &ClientRegistry, port: u16) -> Arc<Client> {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        registry.register(address(port), address(6379), &std::io::stdin(), 3).expect("there is room")
    }

    #[test]
    fn numbers_are_not_used_twice_and_one_too_many_is_turned_away() {
        let registry = ClientRegistry::new();
        assert_eq!([1, 2, 3].map(|port| connect(&registry, port).id()), [1, 2, 3]);
        let address = SocketAddr::from(([127, 0, 0, 1], 4));
        assert!(registry.register(address, address, &std::io::stdin(), 3).is_none());
        registry.unregister(3);
        assert_eq!(connect(&registry, 5).id(), 4);
    }

    #[test]
    fn what_a_closed_connection_counted_stays_counted() {
        let registry = ClientRegistry::new();
        let (one, two) = (connect(&registry, 1), connect(&registry, 2));
        one.count_in(10);
        two.count_out(7);
        registry.unregister(1);
        assert!(registry.kill(2));
        assert!(!registry.kill(2));
        registry.unregister(2);
        let totals = registry.totals();
        assert_eq!((totals.connected, totals.received_bytes, totals.sent_bytes), (0, 10, 7));
    }

    #[test]
    fn a_view_shows_what_the_session_changed() {
        let registry = ClientRegistry::new();
        let client = connect(&registry, 9);
        let mut session = Session::new(client.id(), &engine::acl::Users::new(table(), b""));
        assert_eq!(registry.view(1).map(|view| view.flags), Some("N".to_owned()));
        session.name = b"worker".to_vec();
        session.db = DbId(3);
        session.no_touch = true;
        registry.update(&session);
        let view = registry.view(1).expect("it is connected");
        assert_eq!((view.name.as_slice(), view.db, view.flags.as_str()), (&b"worker"[..], DbId(3), "T"));
        assert_eq!((view.address.as_str(), view.command), ("127.0.0.1:9", None));
    }

    #[tokio::test]
    async fn a_postponed_command_goes_on_when_the_pause_ends_and_cannot_be_unblocked() {
        let registry = Arc::new(ClientRegistry::new());
        let client = connect(&registry, 1);
        registry.pause(PauseMode::Write, i64::MAX / 2);
        let waiting = tokio::spawn({
            let (registry, client) = (Arc::clone(&registry), Arc::clone(&client));
            async move { registry.unpaused(&client, true).await }
        });
        while registry.totals().blocked == 0 {
            tokio::task::yield_now().await;
        }
        assert!(!registry.unblock(1, Unblock::Timeout));
        registry.unpause();
        waiting.await.expect("it ends");
        assert_eq!(registry.totals().blocked, 0);
    }

    #[tokio::test]
    async fn a_blocked_command_ends_with_what_it_waits_for_or_unblocked() {
        let registry = Arc::new(ClientRegistry::new());
        let client = connect(&registry, 1);
        assert_eq!(client.blocked(async { 7 }).await, Ok(7));
        let waiting = tokio::spawn({
            let client = Arc::clone(&client);
            async move {
                let mut blocked = std::pin::pin!(client.blocked(std::future::pending::<()>()));
                std::future::poll_fn(|ctx| {
                    assert!(!client.is_killed(ctx));
                    blocked.as_mut().poll(ctx)
                })
                .await
            }
        });
        while !registry.unblock(1, Unblock::Error) {
            tokio::task::yield_now().await;
        }
        assert_eq!(waiting.await.expect("it ends"), Err(Unblock::Error));
    }

    #[test]
    fn only_a_small_process_lacks_the_memory_for_maxclients() {
        for (process_mib, used_mib, count) in [(0, 9, 10_000), (256, 124, 3200), (256, 250, 1000), (8192, 8190, 10_000)]
        {
            let registry = ClientRegistry::new();
            registry.limit_by_memory(process_mib << 20, used_mib << 20);
            assert_eq!(registry.count_max(10_000), count);
        }
    }
}
