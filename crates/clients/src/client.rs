//! One connection as all others see it: its counters, modes and pushes, and the way to close it.
//!
//! Only the connection's own task writes its counters. They are plain atomics without read-modify-write; other tasks only
//! read them. Names and modes change rarely and are behind a lock.
//!
//! Invariant: closing a connection wakes its task, which sees it at its next poll.

mod pushes;
pub(crate) mod registry;
mod remote;
pub(crate) mod slots;
pub(crate) mod stop;

use crate::feed::{Bounds, Feed, Pushed, SharedBounds};
use base::DbId;
use budget::{Holder, Pool, Reservation};
use engine::Session;
use engine::host::{ClientView, Unblock};
use engine::messages::channels::SubscriptionCounts;
use engine::messages::tracking::TrackingView;
use engine::transaction::Transaction;
use journal::Position;
use parking_lot::Mutex;
use replication::MemberId;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{SystemTime, UNIX_EPOCH};
use wire::reply::Protocol;

/// The client has not sent a command yet.
const COMMAND_NONE: u16 = u16::MAX;
/// Memory of a client without its buffers, for `tot-mem`.
const CLIENT_BYTES: usize = size_of::<Client>() + TASK_BYTES;
/// Not every protocol reports its small buffers.
const BUFFERS_BYTES_MIN: usize = 16 << 10;
/// About the state of its task.
const TASK_BYTES: usize = 4 << 10;

/// Microseconds since the Unix epoch by the system clock, which can jump. Deadlines use the server time.
pub fn wall_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64)
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Waiting {
    Not,
    /// In a blocking command. CLIENT UNBLOCK can end it.
    Blocked,
    /// For the end of CLIENT PAUSE, or of a transfer.
    Postponed,
    /// For a person who debugs a script, without a time limit.
    Debugging,
}

/// What CLIENT and HELLO can change.
#[derive(Clone, Debug)]
struct Modes {
    user: Vec<u8>,
    name: Vec<u8>,
    lib_name: Vec<u8>,
    lib_version: Vec<u8>,
    db: DbId,
    protocol: Protocol,
    no_evict: bool,
    no_touch: bool,
    imports: bool,
    readonly: bool,
    redirects: bool,
    monitors: bool,
}

impl Modes {
    /// The modes of a new connection.
    fn fresh() -> Self {
        Modes {
            user: b"default".to_vec(),
            name: Vec::new(),
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            db: DbId(0),
            protocol: Protocol::Resp2,
            no_evict: false,
            no_touch: false,
            imports: false,
            readonly: false,
            redirects: false,
            monitors: false,
        }
    }

    /// The memory of the names, here and in the session.
    fn bytes(&self) -> isize {
        2 * (self.name.len() + self.lib_name.len() + self.lib_version.len()).cast_signed()
    }

    fn of(session: &Session) -> Self {
        Modes {
            user: session.user.name().to_vec(),
            name: session.name.clone(),
            lib_name: session.lib_name.clone(),
            lib_version: session.lib_version.clone(),
            db: session.db,
            protocol: session.protocol,
            no_evict: session.no_evict,
            no_touch: session.no_touch,
            imports: session.imports,
            readonly: session.readonly,
            redirects: session.redirects,
            monitors: session.monitors,
        }
    }
}

/// One connection as the others see it. The fields that every command writes come first, in one cache line; then those
/// that every wait reads. With many connections, each cache line costs a fetch.
#[repr(C, align(64))]
pub struct Client {
    last_ns: AtomicU64,
    command_count: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    query_bytes: AtomicUsize,
    query_free_bytes: AtomicUsize,
    output_bytes: AtomicUsize,
    command: AtomicU16,
    killed: AtomicBool,
    /// Commands are queued or keys are watched.
    has_transaction: AtomicBool,
    /// 0 unless a request waits for the disk or another node. Then 1, plus the samples that have seen this wait.
    held: AtomicU8,
    waker: Mutex<Option<Waker>>,
    /// When its node began to stop; 0 if it has not.
    stopping_since_ns: AtomicU64,
    /// A [`stop::StopOrder`].
    stop_order: AtomicU8,
    /// Pushes that wait to be sent.
    pub feed: Feed,
    id: u64,
    address: String,
    local_address: String,
    fd: i32,
    accepted_ns: u64,
    /// Number of commands queued since MULTI plus one; 0 outside MULTI.
    queued_next: AtomicUsize,
    queued_bytes: AtomicUsize,
    watched_count: AtomicUsize,
    waiting: AtomicU8,
    unblocked: Mutex<Option<Unblock>>,
    modes: Mutex<Modes>,
    is_resp3: AtomicBool,
    is_subscriber: AtomicBool,
    /// With `cluster-enabled`, it counts as a client of Redis Cluster.
    follows_slots: AtomicBool,
    /// It uses TLS.
    is_secure: AtomicBool,
    /// The client is the server itself.
    is_own: AtomicBool,
    /// Another node serves the client, and closes the connection if it is idle.
    is_forwarded: AtomicBool,
    /// The shard whose leadership its waits depend on.
    shard: AtomicU32,
    /// It stays open when this node stops leading.
    outlives_leader: AtomicBool,
    /// Set if it stands for a connection of another node.
    remote: OnceLock<Mutex<remote::RemoteState>>,
    /// The member to which the client is connected, if that is not this one.
    first_node: OnceLock<MemberId>,
    /// The bytes that it had received and sent when its node began to stop.
    bytes_before_stop: OnceLock<(u64, u64)>,
    is_closing: AtomicBool,
    /// When [`Client::drain`] was called; 0 if it was not, or if the connection was killed since.
    draining_since_ns: AtomicU64,
    limits: Arc<FeedLimits>,
    /// Received bytes that are not in the query buffer yet. They are reported as part of it.
    read_ahead_bytes: AtomicUsize,
    memory: Arc<Holder>,
    /// The memory of its names and subscriptions, and its reservation.
    state_memory: Mutex<(usize, Reservation)>,
    /// It has been authenticated at some time.
    has_user: AtomicBool,
    is_provisional: AtomicBool,
    /// There were so many connections when it was accepted that it keeps only small buffers while it is idle.
    is_frugal: AtomicBool,
    /// It has one of the administrators' slots.
    is_reserved: AtomicBool,
}

const _: () = assert!(std::mem::offset_of!(Client, waker) == 64, "what every command writes is one cache line");

/// How many bytes of pushes may wait for a connection, by class of client.
pub struct FeedLimits {
    /// Normal clients.
    pub normal: SharedBounds,
    /// Clients that have subscribed to something.
    pub pubsub: SharedBounds,
    /// All buffers of all connections.
    pub memory: Arc<Pool>,
}

/// Ends the mark of [`Client::hold`].
struct Held<'c>(Option<&'c AtomicU8>);

impl Drop for Held<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.inspect(|held| held.store(0, Ordering::Relaxed));
    }
}

/// Adds to a counter that only the caller writes.
#[inline]
fn add(counter: &AtomicU64, more: u64) {
    counter.store(counter.load(Ordering::Relaxed) + more, Ordering::Relaxed);
}

impl engine::host::Connection for Client {
    fn was_killed(&self) -> bool {
        Client::was_killed(self)
    }
}

impl Client {
    fn accepted(id: u64, peer: String, local: String, fd: i32, limits: &Arc<FeedLimits>) -> Client {
        let (now_ns, memory) = (env::monotonic_ns(), limits.memory.holder());
        Client {
            id,
            address: peer,
            local_address: local,
            fd,
            accepted_ns: now_ns,
            last_ns: AtomicU64::new(now_ns),
            command: AtomicU16::new(COMMAND_NONE),
            command_count: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            query_bytes: AtomicUsize::new(0),
            read_ahead_bytes: AtomicUsize::new(0),
            query_free_bytes: AtomicUsize::new(0),
            output_bytes: AtomicUsize::new(0),
            queued_next: AtomicUsize::new(0),
            queued_bytes: AtomicUsize::new(0),
            watched_count: AtomicUsize::new(0),
            waiting: AtomicU8::new(Waiting::Not as u8),
            killed: AtomicBool::new(false),
            has_transaction: AtomicBool::new(false),
            held: AtomicU8::new(0),
            unblocked: Mutex::new(None),
            waker: Mutex::new(None),
            modes: Mutex::new(Modes::fresh()),
            is_resp3: AtomicBool::new(false),
            is_subscriber: AtomicBool::new(false),
            follows_slots: AtomicBool::new(true),
            is_secure: AtomicBool::new(false),
            is_own: AtomicBool::new(false),
            is_forwarded: AtomicBool::new(false),
            shard: AtomicU32::new(0),
            outlives_leader: AtomicBool::new(false),
            remote: OnceLock::new(),
            first_node: OnceLock::new(),
            bytes_before_stop: OnceLock::new(),
            stopping_since_ns: AtomicU64::new(0),
            stop_order: AtomicU8::new(stop::StopOrder::Independent as u8),
            is_closing: AtomicBool::new(false),
            draining_since_ns: AtomicU64::new(0),
            feed: Feed::new(memory.reservation()),
            state_memory: Mutex::new((0, memory.reservation())),
            memory,
            has_user: AtomicBool::new(false),
            is_frugal: AtomicBool::new(false),
            is_provisional: AtomicBool::new(false),
            is_reserved: AtomicBool::new(false),
            limits: Arc::clone(limits),
        }
    }

    /// Its number, never used twice.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// `address:port` of the client.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The address at which it reaches this server.
    pub fn local_address(&self) -> &str {
        &self.local_address
    }

    /// The descriptor of its socket; -1 if it has none.
    #[inline]
    pub fn descriptor(&self) -> i32 {
        self.fd
    }

    /// Its share of `maxmemory-clients`.
    #[inline]
    pub fn memory(&self) -> &Arc<Holder> {
        &self.memory
    }

    /// Whether it must free its buffers when it is idle.
    pub fn is_frugal(&self) -> bool {
        self.is_frugal.load(Ordering::Relaxed)
    }

    /// Counts a change of its names or subscriptions. If there is no memory for it, the connection is closed.
    fn count_state(&self, added_bytes: isize) {
        let (bytes, reservation) = &mut *self.state_memory.lock();
        *bytes = bytes.saturating_add_signed(added_bytes);
        reservation.resize_or_evict(*bytes);
    }

    /// Sets the user to which its slot and its memory belong; `None` if it is not authenticated.
    pub fn set_user(&self, user: Option<&[u8]>) {
        self.memory.set_user(user);
        if let Some(user) = user {
            self.has_user.store(true, Ordering::Relaxed);
            user.clone_into(&mut self.modes.lock().user);
        }
    }

    /// CLIENT SETNAME.
    pub fn name(&self) -> Vec<u8> {
        self.modes.lock().name.clone()
    }

    /// Counts received bytes. Only the connection's own task may call this and the following functions.
    pub fn count_in(&self, bytes: usize) {
        add(&self.received_bytes, bytes as u64);
    }

    /// Counts sent bytes.
    pub fn count_out(&self, bytes: usize) {
        add(&self.sent_bytes, bytes as u64);
    }

    /// A command begins.
    #[inline]
    pub fn begin_command(&self, number: u16) {
        self.command.store(number, Ordering::Relaxed);
    }

    /// The number of its last command, if it has sent one.
    pub fn command(&self) -> Option<u16> {
        Some(self.command.load(Ordering::Relaxed)).filter(|command| *command != COMMAND_NONE)
    }

    /// A command has finished.
    #[inline]
    pub fn end_command(&self, now_ns: u64) {
        self.end_commands(1, now_ns);
    }

    /// Some commands have finished.
    #[inline]
    pub fn end_commands(&self, count: usize, now_ns: u64) {
        add(&self.command_count, count as u64);
        self.last_ns.store(now_ns, Ordering::Relaxed);
    }

    /// A command begins to wait. It is counted when it has finished.
    pub fn wait_in_command(&self, now_ns: u64) {
        self.last_ns.store(now_ns, Ordering::Relaxed);
    }

    /// Marks a request as waiting for the disk or another node, until the result is dropped.
    ///
    /// # Cost
    /// A load and two plain stores. The health checks measure the time, so no clock is read here.
    #[inline]
    #[must_use]
    pub fn hold(&self) -> impl Sized + Send {
        // An enclosing mark keeps its age.
        Held(
            Some(&self.held)
                .filter(|held| held.load(Ordering::Relaxed) == 0)
                .inspect(|held| held.store(1, Ordering::Relaxed)),
        )
    }

    /// Sets the sizes of the buffers: received but not run, free space behind it, replies not sent yet.
    #[inline]
    pub fn set_buffers(&self, query_bytes: usize, query_free_bytes: usize, output_bytes: usize) {
        self.query_bytes.store(query_bytes, Ordering::Relaxed);
        self.query_free_bytes.store(query_free_bytes, Ordering::Relaxed);
        self.output_bytes.store(output_bytes, Ordering::Relaxed);
    }

    /// Records how many bytes were read ahead.
    pub fn set_read_ahead_bytes(&self, bytes: usize) {
        self.read_ahead_bytes.store(bytes, Ordering::Relaxed);
    }

    fn unprocessed_bytes(&self) -> usize {
        self.query_bytes.load(Ordering::Relaxed) + self.read_ahead_bytes.load(Ordering::Relaxed)
    }

    /// Whether CLIENT LIST shows a transaction for this connection.
    #[inline]
    pub fn has_transaction(&self) -> bool {
        self.has_transaction.load(Ordering::Relaxed)
    }

    /// Sets what CLIENT LIST shows of MULTI and WATCH.
    #[cold]
    pub fn set_transaction(&self, transaction: Option<&Transaction>) {
        let queued_next = transaction.and_then(Transaction::queued_count).map_or(0, |count| count + 1);
        let watched_count = transaction.map_or(0, Transaction::watched_count);
        self.queued_next.store(queued_next, Ordering::Relaxed);
        self.queued_bytes.store(transaction.map_or(0, Transaction::queued_bytes), Ordering::Relaxed);
        self.watched_count.store(watched_count, Ordering::Relaxed);
        self.has_transaction.store(queued_next + watched_count != 0, Ordering::Relaxed);
    }

    /// Whether the connection should close, as far as this thread knows. Tasks that are about to wait must call
    /// [`Client::is_killed`] instead.
    #[inline]
    pub fn was_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Whether the connection should close. If not, the task will be woken when it should, or when it is unblocked.
    ///
    /// # Cost
    /// An uncontended lock.
    pub fn is_killed(&self, ctx: &Context<'_>) -> bool {
        let mut waker = self.waker.lock();
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(ctx.waker())) {
            *waker = Some(ctx.waker().clone());
        }
        self.killed.load(Ordering::Acquire)
    }

    /// The client is the server itself, so no limit closes it.
    pub fn set_own(&self) {
        self.memory.set_exempt(true);
        self.is_own.store(true, Ordering::Relaxed);
    }

    /// Sets whether another node serves the client. Either change counts as activity.
    pub fn set_forwarded(&self, is_forwarded: bool) {
        self.last_ns.store(env::monotonic_ns(), Ordering::Relaxed);
        self.is_forwarded.store(is_forwarded, Ordering::Release);
    }

    /// Sets the shard whose loss of leadership closes this connection while it waits.
    pub fn set_shard(&self, shard: u32) {
        self.shard.store(shard, Ordering::Release);
    }

    /// Sets whether its waits, subscriptions and tracking continue when this node stops leading.
    pub fn set_outlives_leader(&self, outlives: bool) {
        self.outlives_leader.store(outlives, Ordering::Release);
    }

    /// Closes the connection. Returns false if it was closing already.
    pub fn kill(&self) -> bool {
        self.draining_since_ns.store(0, Ordering::Release);
        self.interrupt()
    }

    /// As [`Client::kill`], but the replies to commands that have run are still sent. The registry kills the connection if that
    /// takes too long.
    pub fn drain(&self) {
        if !self.was_killed() {
            self.draining_since_ns.store(env::monotonic_ns().max(1), Ordering::Release);
            self.interrupt();
        }
    }

    /// As [`Client::was_killed`], for a task that sends replies: false while the connection drains.
    #[inline]
    pub fn was_aborted(&self) -> bool {
        self.was_killed() && self.draining_since_ns.load(Ordering::Acquire) == 0
    }

    /// As [`Client::is_killed`], for a task that sends replies: false while the connection drains.
    pub fn is_aborted(&self, ctx: &Context<'_>) -> bool {
        self.is_killed(ctx) && self.was_aborted()
    }

    /// Waits for `what`. Returns `None` if the connection is killed first. A connection that drains continues to wait.
    pub async fn unless_aborted<T>(&self, what: impl Future<Output = T>) -> Option<T> {
        let mut what = std::pin::pin!(what);
        std::future::poll_fn(
            |ctx| if self.is_aborted(ctx) { Poll::Ready(None) } else { what.as_mut().poll(ctx).map(Some) },
        )
        .await
    }

    fn interrupt(&self) -> bool {
        self.close();
        let is_first = !self.killed.swap(true, Ordering::AcqRel);
        self.wake();
        self.report_kill();
        is_first
    }

    /// Sends the client something that is not a reply. If too many bytes wait for it already, the connection is closed.
    /// `write` appends the message in the connection's protocol.
    pub fn push(&self, bounds: Bounds, revealed: Position, write: impl FnOnce(&mut Vec<u8>, Protocol)) {
        let is_resp3 = self.is_resp3.load(Ordering::Relaxed);
        let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        match self.feed.push(bounds, env::monotonic_ns(), revealed, |out| write(out, protocol)) {
            Pushed::Waits | Pushed::Ignored => {}
            Pushed::First => self.wake(),
            Pushed::Overran => _ = self.kill(),
        }
    }

    /// The connection ends once its replies are out.
    pub fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// The limits for pushes to this class of client.
    fn bounds(&self) -> Bounds {
        let is_subscriber = self.is_subscriber.load(Ordering::Relaxed);
        if is_subscriber { self.limits.pubsub.get() } else { self.limits.normal.get() }
    }

    /// As [`Client::push`], for a line of MONITOR.
    pub fn show(&self, line: &[u8]) {
        self.push(self.bounds(), Position::ZERO, |out, _| out.extend_from_slice(line));
    }

    /// Wakes the connection's task.
    pub fn wake(&self) {
        if let Some(waker) = self.waker.lock().take() {
            waker.wake();
        }
    }

    /// Waits for `what` in a blocking command, or until CLIENT UNBLOCK; the error says how to answer then. The task
    /// must also poll [`Client::is_killed`], because that registers its waker.
    pub async fn blocked<T>(&self, what: impl Future<Output = T>) -> Result<T, Unblock> {
        let _waiting = self.wait(Waiting::Blocked);
        let mut what = std::pin::pin!(what);
        std::future::poll_fn(|ctx| {
            if let Some(how) = self.unblocked.lock().take() {
                return Poll::Ready(Err(how));
            }
            what.as_mut().poll(ctx).map(Ok)
        })
        .await
    }

    /// The client debugs a script until the returned guard is dropped. Meanwhile it is not closed for being idle.
    pub fn debugging(&self) -> WaitGuard<'_> {
        self.wait(Waiting::Debugging)
    }

    /// MIGRATE or SYNC runs until the returned guard is dropped. Meanwhile the client is not closed for being idle.
    pub fn transferring(&self) -> WaitGuard<'_> {
        self.wait(Waiting::Postponed)
    }

    fn wait(&self, what: Waiting) -> WaitGuard<'_> {
        *self.unblocked.lock() = None;
        self.waiting.store(what as u8, Ordering::Release);
        WaitGuard(self)
    }

    fn is(&self, waiting: Waiting) -> bool {
        self.waiting.load(Ordering::Acquire) == waiting as u8
    }

    /// Ends its blocking command. Returns false if it is in none.
    pub fn unblock(&self, how: Unblock) -> bool {
        if !self.is(Waiting::Blocked) {
            return false;
        }
        *self.unblocked.lock() = Some(how);
        self.wake();
        true
    }

    fn idle_seconds(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.last_ns.load(Ordering::Relaxed)) / 1_000_000_000
    }

    fn memory_bytes(&self) -> usize {
        let buffers = [&self.query_bytes, &self.read_ahead_bytes, &self.output_bytes, &self.queued_bytes];
        // The rest of a large buffer has not been touched.
        let free_bytes = self.query_free_bytes.load(Ordering::Relaxed).min(2 * budget::UNCOUNTED_BYTES_MAX);
        let reported =
            free_bytes + self.feed.bytes() + buffers.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum::<usize>();
        CLIENT_BYTES + reported.max(self.memory.bytes()).max(BUFFERS_BYTES_MIN)
    }

    fn flags(&self, modes: &Modes, subscriptions: SubscriptionCounts, tracking: Option<TrackingView>) -> String {
        let set = [
            ('O', modes.monitors),
            ('P', subscriptions.total() > 0),
            ('x', self.queued_next.load(Ordering::Relaxed) != 0),
            ('b', !self.is(Waiting::Not)),
            ('t', tracking.is_some()),
            ('R', tracking.is_some_and(|tracking| tracking.is_broken)),
            ('B', tracking.is_some_and(|tracking| tracking.by_prefix)),
            ('A', self.killed.load(Ordering::Relaxed)),
            ('U', self.local_address.starts_with('/')),
            ('r', modes.readonly),
            ('e', modes.no_evict),
            ('T', modes.no_touch),
            ('I', modes.imports),
        ];
        let letters: String = set.into_iter().filter(|(_, is_set)| *is_set).map(|(letter, _)| letter).collect();
        if letters.is_empty() { "N".to_owned() } else { letters }
    }

    fn view(&self, now_ns: u64, subscriptions: SubscriptionCounts, tracking: Option<TrackingView>) -> ClientView {
        let modes = self.modes.lock().clone();
        ClientView {
            id: self.id,
            address: self.address.clone(),
            local_address: self.local_address.clone(),
            fd: self.fd,
            age_seconds: now_ns.saturating_sub(self.accepted_ns) / 1_000_000_000,
            idle_seconds: self.idle_seconds(now_ns),
            flags: self.flags(&modes, subscriptions, tracking),
            subscriptions,
            tracking,
            capabilities: if modes.redirects { "r".to_owned() } else { String::new() },
            query_bytes: self.unprocessed_bytes(),
            query_free_bytes: self.query_free_bytes.load(Ordering::Relaxed),
            output_bytes: self.output_bytes.load(Ordering::Relaxed) + self.feed.bytes(),
            memory_bytes: self.memory_bytes(),
            queued_count: self.queued_next.load(Ordering::Relaxed).checked_sub(1),
            queued_bytes: self.queued_bytes.load(Ordering::Relaxed),
            watched_count: self.watched_count.load(Ordering::Relaxed),
            command: self.command(),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            command_count: self.command_count.load(Ordering::Relaxed),
            user: modes.user,
            name: modes.name,
            lib_name: modes.lib_name,
            lib_version: modes.lib_version,
            db: modes.db,
            protocol: modes.protocol,
        }
    }
}

/// Ends a wait when it is dropped.
pub struct WaitGuard<'c>(&'c Client);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.store(Waiting::Not as u8, Ordering::Release);
    }
}
