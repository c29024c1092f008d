//! Drops the commands of a client that has stopped waiting for them.
//!
//! ```text
//! first connection    SET k pending ─► waits for a leader ─► timeout, close ·························► dropped
//! second connection                                          SET k pending ─► OK   SET k paid ─► OK
//! ```
//! Once a client has closed its connection, a command that has waited for over a second, and has certainly not run, gets an error.
//! So does every command after it. Otherwise it could overwrite what the client has written since.
//!
//! A client such as `nc` closes only its sending side, and then waits for the replies. That looks the same, hence the second.
//!
//! A freeze of this process counts as such a wait ([`net::freeze`]). Protocols other than RESP then end the connection themselves.
//!
//! Deliberately not here: CLIENT PAUSE and blocking commands on the client's own node, which end at once (`waits.rs`). Executors that
//! are pinned to a shard, as for AMQP and gearman, whose clients need not wait for a reply.
//!
//! Invariant: a transaction over several shards that is decided is completed.

use super::observe::NestedObserver;
use super::waits::GRACE;
use super::{Executor, Origin, Transport};
use crate::socket::End;
use base::TimeMs;
use engine::Flags;
use engine::nested::{Deleted, Inner, Observer, ScriptChange};
use engine::run::{self, Moment, Ran, Resolved};
use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use wire::args::Args;

/// How often the connection is examined after [`GRACE`]. A close after unread requests wakes no task.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn elapsed(since_ns: u64) -> Duration {
    Duration::from_nanos(env::monotonic_ns().saturating_sub(since_ns))
}

async fn has_closed(transport: &mut dyn Transport) -> bool {
    poll_fn(|ctx| Poll::Ready(transport.has_closed(ctx))).await
}

async fn await_next_poll() {
    let mut was_polled = false;
    poll_fn(|ctx| {
        if std::mem::replace(&mut was_polled, true) {
            return Poll::Ready(());
        }
        ctx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Lets a command examine its connection while it holds its locks.
struct WaitObserver<'a> {
    inner: NestedObserver<'a>,
    resume: &'a dyn Fn() -> Option<Moment>,
}

impl Observer for WaitObserver<'_> {
    fn resume_after_wait(&self) -> Option<Moment> {
        (self.resume)()
    }

    fn holds_back(&self) -> bool {
        self.inner.holds_back()
    }

    fn allows_second_attempt(&self) -> bool {
        self.inner.allows_second_attempt()
    }

    fn begins(&self) {
        self.inner.begins();
    }

    fn ran(&self, inner: &Inner<'_>) {
        self.inner.ran(inner);
    }

    fn refused(&self, args: &Args<'_>, error: &str) {
        self.inner.refused(args, error);
    }

    fn audited(&self, change: &ScriptChange) {
        self.inner.audited(change);
    }

    fn deleted(&self, what: &Deleted, user: &[u8], time: TimeMs) {
        self.inner.deleted(what, user, time);
    }
}

impl Executor {
    /// Runs a command, and examines the connection after each long wait for a partition. With `may_drop`, the command yields if its
    /// client has given up. Otherwise it keeps the lock, so no retry of that client can overtake it.
    #[cold]
    pub(super) fn run_unless_abandoned(
        &mut self,
        resolved: Resolved,
        args: Args<'_>,
        moment: &mut Moment,
        may_drop: bool,
        transport: &mut dyn Transport,
    ) -> Ran {
        let (before, since_ns, transport) = (self.request.lock_wait, env::monotonic_ns(), RefCell::new(transport));
        let (waited, is_abandoned) =
            (Cell::from_mut(&mut self.request.lock_wait), Cell::from_mut(&mut self.connection.is_abandoned));
        // The client's node cancels such a call only after it has allowed for that time.
        let is_plain_call = self.origin == Origin::Call && !resolved.spec.flags.has(Flags::BLOCKING);
        let (grace, moment) = (if is_plain_call { Duration::ZERO } else { GRACE }, Cell::from_mut(moment));
        let resume = || {
            waited.set(before + elapsed(since_ns));
            let ctx = &mut Context::from_waker(Waker::noop());
            if grace <= waited.get() && !self.mode.is_pinned() && transport.borrow_mut().has_closed(ctx) {
                is_abandoned.set(true);
            }
            // An expiry time counts from the end of the wait.
            moment.set(Self::moment_of(&self.server, self.connection.ignores_memory_limit));
            (!may_drop || !is_abandoned.get()).then(|| moment.get())
        };
        let inner = NestedObserver {
            server: &self.server,
            client: &self.client,
            timer: Cell::new(self.command.timer),
            admission: self.connection.admission,
        };
        let observer = WaitObserver { inner, resume: &resume };
        self.client.begin_command(resolved.number());
        (self.request.is_settled, self.scratch.may_yield) = (false, true);
        let engine = self.server.engine(&observer);
        let ran = run::run(engine, resolved, &mut self.session, args, &moment.get(), &mut self.out, &mut self.scratch);
        self.scratch.may_yield = false;
        ran
    }

    /// Notes that the client waits for no reply any more.
    #[inline]
    pub(crate) fn forget_lock_waits(&mut self) {
        self.request.lock_wait = Duration::ZERO;
    }

    /// Notes that a request has waited since `since_ns`, by [`env::monotonic_ns`]. If its client has given up meanwhile, all commands
    /// that have not begun get an error.
    pub async fn note_wait(&mut self, since_ns: u64, transport: &mut dyn Transport) {
        self.note_wait_of(elapsed(since_ns), transport).await;
    }

    /// As [`Executor::note_wait`], for a wait of this length.
    pub async fn note_wait_of(&mut self, time: Duration, transport: &mut dyn Transport) {
        if GRACE <= time && !self.mode.is_pinned() {
            self.connection.is_abandoned |= has_closed(transport).await;
        }
    }

    /// As [`Executor::note_wait`], for the time in the socket while this process was frozen. The timer must have been started
    /// after the commands were read.
    #[inline]
    pub(crate) fn note_freeze(&mut self) {
        if net::freeze::has_left(self.client.descriptor(), self.clock_ns()) {
            self.connection.is_abandoned = true;
        }
    }

    /// Whether the client has left while this process was frozen, or the node that forwards it without frames. That node cannot
    /// tell which requests are harmful, so it sends all of them, and then the close.
    pub async fn has_left_in_freeze(&mut self, transport: &mut dyn Transport) -> bool {
        let Some(node) = self.session.client_node.as_deref().filter(|node| node.is_silent()) else {
            return crate::socket::has_left_in_freeze(&self.client);
        };
        // If it stays silent, the request was sent before the freeze.
        _ = Box::pin(tokio::time::timeout(GRACE, self.server.shards().await_silent(Some(node), false))).await;
        has_closed(transport).await
    }

    /// Leaves a wait since `since_ns` to the next [`Executor::note_gate_wait`].
    pub(super) fn note_hold(&mut self, since_ns: u64) {
        self.request.was_held_long |= GRACE <= elapsed(since_ns);
    }

    /// As [`Executor::note_wait`], for the last wait at the gate. The rest of a long pipeline may still be unread.
    #[inline]
    pub async fn note_gate_wait(&mut self, transport: &mut dyn Transport) {
        if std::mem::take(&mut self.request.was_held_long) {
            self.note_wait_of(GRACE, transport).await;
        }
    }

    /// Returns when the client has given up a wait that began at `since_ns`. It reads no requests.
    pub fn await_abandonment<'t>(
        &self,
        since_ns: u64,
        transport: &'t mut dyn Transport,
    ) -> impl Future<Output = ()> + Send + use<'t> {
        let is_abandoned = self.connection.is_abandoned;
        let is_pinned = self.mode.is_pinned();
        async move {
            if is_pinned {
                return pending().await;
            }
            let mut is_first = true;
            loop {
                let remaining = GRACE.saturating_sub(elapsed(since_ns));
                if is_abandoned || (remaining.is_zero() && has_closed(transport).await) {
                    return;
                }
                if std::mem::take(&mut is_first) {
                    // Most calls poll this only once, before they are sent. A timer would be wasted on them.
                    await_next_poll().await;
                } else {
                    Box::pin(tokio::time::sleep(if remaining.is_zero() { POLL_INTERVAL } else { remaining })).await;
                }
            }
        }
    }

    /// How a command ends whose wait was interrupted before it ran. A canceled call is refused, so its caller knows the outcome.
    pub(super) fn end_before_run(&self, end: End) -> End {
        match end {
            End::Closed if self.origin == Origin::Call => End::Canceled,
            end => end,
        }
    }
}
