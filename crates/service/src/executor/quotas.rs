//! Applies the quotas of users ([`commands::quotas::users`]) to connections. A call from another node was counted there.

use super::{ErrorReply, Executor, Origin};
use commands::acl::Account;
use commands::quotas::users::only_deletes;
use commands::{Error, Flags, Flow, Spec};
use std::sync::Arc;
use std::time::Duration;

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

    /// Counts a RESP command. Returns whether it is delayed or refused.
    #[cold]
    #[inline(never)]
    pub(super) fn throttles(&mut self, spec: &Spec) -> bool {
        let session = &mut self.session;
        if self.origin != Origin::Resp || !session.is_authenticated || spec.flags.has(Flags::NO_AUTH) {
            return false;
        }
        let throttled = match session.slot.take(&session.user) {
            Err(quota) => Throttled::Refused(quota.refuse(), Flow::Close),
            // Refusing MULTI or SELECT would change the meaning of the rest of a pipeline.
            Ok(()) if spec.flags.has(Flags::OF_CONNECTION) || only_deletes(spec) => return false,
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
