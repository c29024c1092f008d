//! Applies the quotas of users ([`engine::quotas::users`]) to connections.
//!
//! A client counts on its own node. A RESP client of a whole database also counts on the leader, as its remote client. An HTTP
//! request for a whole database counts there instead, unless no leader answers.

use super::resolve::resolve_request;
use super::{ErrorReply, Executor, Origin, Transport};
use crate::shards::meter::{Usage, Verdict};
use crate::socket::End;
use engine::acl::Account;
use engine::quotas::users::{ConnectionSlot, only_deletes};
use engine::{Error, Flags, Flow, Spec};
use std::sync::Arc;
use std::time::Duration;
use wire::args::ArgsQueue;

/// Whether a command counts towards `user-requests`. Refusing MULTI or SELECT would change the meaning of the rest of a pipeline.
fn is_counted(spec: &Spec) -> bool {
    !spec.flags.has(Flags::OF_CONNECTION) && !only_deletes(spec)
}

fn ensure_admitted(verdict: &Verdict) -> Result<(), ErrorReply> {
    if verdict.error.is_empty() { Ok(()) } else { Err(ErrorReply::new(&verdict.error)) }
}

/// What a quota does to a RESP command. It is kept until the commands before it have their replies.
pub(super) enum Throttled {
    /// Redis clients do not retry after an error, so it waits if it can.
    Delayed(Duration),
    Refused(Error, Flow),
}

impl Executor {
    /// Counts a request of a protocol other than RESP, and its connection, for `user`. The error is THROTTLED.
    pub fn admit_request(&mut self, user: &Arc<Account>) -> Result<(), ErrorReply> {
        self.request.is_metered_by_leader = false;
        ensure_admitted(&Usage::Request.count(user, &mut self.session.slot))
    }

    /// As [`Executor::admit_request`], for the session's user and a request that needs the leader of its database.
    ///
    /// # Cost
    /// On a follower, a round trip if the user has a quota and the database is whole.
    pub async fn admit_request_on_leader(&mut self, transport: &mut dyn Transport) -> Result<(), ErrorReply> {
        let user = Arc::clone(&self.session.user);
        if user.meter().has_quota()
            && self.uses_whole_database()
            && self.server.must_forward()
            && let Some(verdict) = self.meter_on_leader(Usage::Request, transport).await
        {
            (self.request.is_metered_by_leader, self.session.slot) = (true, ConnectionSlot::default());
            return ensure_admitted(&verdict);
        }
        self.admit_request(&user)
    }

    /// Frees the slot that this connection has on the leader, before it is forwarded or handed back. It would count twice there.
    pub(crate) async fn free_slot_on_leader(&mut self, transport: &mut dyn Transport) {
        if transport.first_node().is_some() {
            self.session.slot = ConnectionSlot::default();
        } else if self.connection.is_listed && self.session.user.meter().has_quota() && self.server.has_failover() {
            self.meter_on_leader(Usage::End, transport).await;
        }
    }

    /// Returns `None` if no leader has counted it.
    async fn meter_on_leader(&mut self, usage: Usage, transport: &mut dyn Transport) -> Option<Verdict> {
        let since_ns = env::monotonic_ns();
        if matches!(usage, Usage::Request) {
            self.update_listing().await;
        }
        let answer = self.server.router().meter(usage.encode(self.session.id, self.session.user.name())).await;
        self.note_wait(since_ns, transport).await;
        Verdict::decode(&answer?).ok()
    }

    /// Counts the commands of an admitted request, and waits until each has had its turn. The request has paid for the first.
    ///
    /// Call it before any of them runs. A batch is not refused, because one that exceeds the burst could then never run.
    ///
    /// # Errors
    /// The client has disconnected, or was killed.
    pub async fn await_turns(&mut self, commands: &ArgsQueue, transport: &mut dyn Transport) -> Result<(), End> {
        let user = Arc::clone(&self.session.user);
        if !user.meter().has_quota() {
            return Ok(());
        }
        let counts = |index: &usize| resolve_request(&commands.args(*index)).is_ok_and(|row| is_counted(row.spec));
        let mut left_count = (0..commands.count()).filter(counts).count().saturating_sub(1) as u64;
        while 0 < left_count {
            let usage = Usage::Turns(left_count);
            let verdict = if self.request.is_metered_by_leader {
                Box::pin(self.meter_on_leader(usage, transport)).await
            } else {
                None
            };
            self.request.is_metered_by_leader = verdict.is_some();
            let verdict = verdict.unwrap_or_else(|| usage.count(&user, &mut self.session.slot));
            left_count = left_count.saturating_sub(verdict.turn_count);
            if verdict.delay_ns != 0 {
                self.unless_killed(transport, tokio::time::sleep(Duration::from_nanos(verdict.delay_ns))).await?;
            }
        }
        Ok(())
    }

    /// Counts a RESP command. Returns whether it is delayed or refused.
    #[cold]
    #[inline(never)]
    pub(super) fn throttles(&mut self, spec: &Spec) -> bool {
        let session = &mut self.session;
        let remote = self.connection.remote.as_ref().filter(|remote| remote.is_resp);
        if (self.origin != Origin::Resp && remote.is_none())
            || !session.is_authenticated
            || spec.flags.has(Flags::NO_AUTH)
        {
            return false;
        }
        let connected = match remote {
            Some(remote) => remote.slot.lock().take(&session.user),
            None => session.slot.take(&session.user),
        };
        let throttled = match connected {
            Err(quota) => Throttled::Refused(quota.refuse(), Flow::Close),
            Ok(()) if !is_counted(spec) => return false,
            Ok(()) => match session.user.meter().schedule_request(env::monotonic_ns()) {
                Ok(0) => return false,
                Ok(delay_ns) => Throttled::Delayed(Duration::from_nanos(delay_ns)),
                Err(error) => Throttled::Refused(error, Flow::Done),
            },
        };
        self.command.throttled = Some(Box::new(throttled));
        true
    }
}
