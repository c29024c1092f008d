//! Applies the quotas of users ([`engine::quotas::users`]) to connections.
//!
//! A client counts on its own node. A RESP client of a whole database also counts on the leader, as its guest.

use super::resolve::resolve_request;
use super::{ErrorReply, Executor, Origin, Transport};
use crate::socket::End;
use engine::acl::Account;
use engine::quotas::users::only_deletes;
use engine::{Error, Flags, Flow, Spec};
use std::sync::Arc;
use std::time::Duration;
use wire::args::ArgsQueue;

/// How long a batch pauses if all turns of the next second are taken.
const CROWDED_PAUSE: Duration = Duration::from_secs(1);

/// Whether a command counts towards `user-requests`. Refusing MULTI or SELECT would change the meaning of the rest of a pipeline.
fn is_counted(spec: &Spec) -> bool {
    !spec.flags.has(Flags::OF_CONNECTION) && !only_deletes(spec)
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
        let connected = self.session.slot.take(user).map_err(|quota| quota.refuse());
        let admit =
            |()| if user.meter().has_quota() { user.meter().admit_request(env::monotonic_ns()) } else { Ok(()) };
        connected.and_then(admit).map_err(|error| ErrorReply::new(error.reply()))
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
        let mut left_count = (0..commands.count()).filter(counts).count().saturating_sub(1);
        while 0 < left_count {
            let turn = user.meter().schedule_request(env::monotonic_ns());
            left_count -= usize::from(turn.is_ok());
            let delay = turn.map_or(CROWDED_PAUSE, Duration::from_nanos);
            if !delay.is_zero() {
                self.unless_killed(transport, tokio::time::sleep(delay)).await?;
            }
        }
        Ok(())
    }

    /// Counts a RESP command. Returns whether it is delayed or refused.
    #[cold]
    #[inline(never)]
    pub(super) fn throttles(&mut self, spec: &Spec) -> bool {
        let session = &mut self.session;
        let guest = self.guest.as_ref().filter(|guest| guest.is_resp);
        if (self.origin != Origin::Resp && guest.is_none())
            || !session.is_authenticated
            || spec.flags.has(Flags::NO_AUTH)
        {
            return false;
        }
        let connected = match guest {
            Some(guest) => guest.slot.lock().take(&session.user),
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
        self.throttled = Some(Box::new(throttled));
        true
    }
}
