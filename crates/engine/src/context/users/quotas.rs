//! The quotas `user-connections` and `user-requests`. Each node counts for itself.
//!
//! A connection counts while its session holds a [`ConnectionSlot`]. Requests pass a token bucket that holds those of one second.
//!
//! Deliberately not here: what a request is. Each protocol decides that.
//!
//! Invariant: neither quota applies to an administrator, who could remove it.

use crate::catalog::quotas::{Quota, QuotaKind};
use crate::context::spec::Spec;
use crate::context::table::Table;
use crate::context::users::user::User;
use crate::context::users::{Account, Users};
use crate::types::attributes::Flags;
use crate::types::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

const SECOND_NS: u64 = 1_000_000_000;

/// The commands and subcommands that only delete. Pops are left out, because workers poll with them.
const DELETES: &str = "abort ackjob del delex delifeq delifver deljob drop fastack flushall flushdb hdel json.del json.forget \
                       lrem ltrim qpurge srem unlink xack xackdel xdel xdelex xtrim zrem zremrangebylex zremrangebyrank \
                       zremrangebyscore";

/// Whether a command runs even though its user has exceeded `user-requests`.
pub fn only_deletes(spec: &Spec) -> bool {
    spec.flags.has(Flags::WRITE) && !spec.flags.has(Flags::DENYOOM) && DELETES.split(' ').any(|name| name == spec.name)
}

/// Whether a user may change quotas, or give itself that permission.
pub(crate) fn is_administrator(table: &'static Table, user: &User) -> bool {
    let numbers = ["quota|set", "quota|del", "acl|setuser"].map(|name| table.number_of_name(name.as_bytes()));
    numbers.into_iter().flatten().any(|number| user.allows_command(number))
}

/// Gives a user its present quotas. Call it after these or its rules have changed.
pub(crate) fn follow(users: &Users, name: &[u8]) {
    let Some(account) = users.find(name) else { return };
    let find = |kind| users.quotas().find(kind, name).filter(|_| !is_administrator(users.table(), &account.user()));
    let ([connections, requests], meter) = (QuotaKind::OF_USER.map(find), account.meter());
    meter.has_quota.store(connections.is_some() || requests.is_some(), Relaxed);
    let mut state = meter.state.lock();
    (state.connections, state.requests, state.full_at_ns) = (connections, requests, 0);
}

/// The quotas of a user, and its usage on this node.
#[derive(Debug, Default)]
pub struct Meter {
    has_quota: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    connections: Option<Arc<Quota>>,
    requests: Option<Arc<Quota>>,
    connection_count: u64,
    /// When the token bucket will be full again.
    full_at_ns: u64,
    /// The last request that got a token had to wait.
    was_delayed: bool,
    /// The second of the last request, and the requests admitted in it and in the second before.
    second: u64,
    request_counts: [u64; 2],
}

impl State {
    fn advance(&mut self, now_ns: u64) {
        match (now_ns / SECOND_NS).saturating_sub(self.second) {
            0 => return,
            1 => self.request_counts = [0, self.request_counts[0]],
            _ => self.request_counts = [0, 0],
        }
        self.second = now_ns / SECOND_NS;
    }
}

impl Meter {
    /// Whether a quota applies to the user. One relaxed load.
    #[inline]
    pub fn has_quota(&self) -> bool {
        self.has_quota.load(Relaxed)
    }

    /// The connections that hold a slot.
    pub fn connection_count(&self) -> u64 {
        self.state.lock().connection_count
    }

    /// The requests that were admitted in the last whole second.
    pub fn requests_per_second(&self, now_ns: u64) -> u64 {
        let mut state = self.state.lock();
        state.advance(now_ns);
        state.request_counts[1]
    }

    /// Counts a request at this monotonic time.
    ///
    /// # Errors
    /// THROTTLED.
    pub fn admit_request(&self, now_ns: u64) -> Result<(), Error> {
        self.take_token(now_ns, false).map(drop)
    }

    /// As [`Meter::admit_request`], for a request that can wait. Returns the nanoseconds until it may run.
    ///
    /// # Errors
    /// THROTTLED: it would wait longer than a second.
    pub fn schedule_request(&self, now_ns: u64) -> Result<u64, Error> {
        self.take_token(now_ns, true)
    }

    fn take_token(&self, now_ns: u64, can_wait: bool) -> Result<u64, Error> {
        let mut state = self.state.lock();
        let Some(quota) = &state.requests else { return Ok(0) };
        let full_at_ns = state.full_at_ns.max(now_ns) + SECOND_NS / quota.limit().max(1);
        let delay_ns = full_at_ns.saturating_sub(now_ns + SECOND_NS);
        // Requests that wait would take every token, so one that cannot wait may borrow a token after each of them.
        let delay_ns_max = if can_wait || state.was_delayed { SECOND_NS } else { 0 };
        if delay_ns_max < delay_ns {
            return Err(quota.refuse());
        }
        (state.full_at_ns, state.was_delayed) = (full_at_ns, can_wait && delay_ns != 0);
        state.advance(now_ns);
        state.request_counts[0] += 1;
        Ok(delay_ns)
    }
}

/// Counts a connection for one user, until it is dropped. The default counts for no user.
#[derive(Debug, Default)]
pub struct ConnectionSlot(Option<Arc<Account>>);

impl ConnectionSlot {
    /// Whether it counts for a user.
    #[inline]
    pub fn is_taken(&self) -> bool {
        self.0.is_some()
    }

    /// Counts the connection for `account` from now on.
    ///
    /// # Errors
    /// The quota that forbids it. The slot is unchanged.
    pub fn take(&mut self, account: &Arc<Account>) -> Result<(), Arc<Quota>> {
        if self.0.as_ref().is_some_and(|held| Arc::ptr_eq(held, account)) {
            return Ok(());
        }
        let mut state = account.meter().state.lock();
        if let Some(quota) = state.connections.as_ref().filter(|quota| quota.limit() <= state.connection_count) {
            return Err(Arc::clone(quota));
        }
        state.connection_count += 1;
        drop(state);
        *self = ConnectionSlot(Some(Arc::clone(account)));
        Ok(())
    }
}

/// A copy of a session is not another connection.
impl Clone for ConnectionSlot {
    fn clone(&self) -> Self {
        ConnectionSlot(None)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if let Some(account) = &self.0 {
            account.meter().state.lock().connection_count -= 1;
        }
    }
}
