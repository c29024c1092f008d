//! Applies the quotas of users ([`commands::quotas::users`]) to connections. A call from another node was counted there.

use super::{ErrorReply, Executor, Origin};
use commands::acl::Account;
use commands::quotas::users::only_deletes;
use commands::{Error, Flags, Flow, Spec};
use std::sync::Arc;
use wire::args::Args;

/// The refusal of a RESP command. It is kept until the commands before it have their replies.
pub(super) struct Throttled {
    error: Error,
    flow: Flow,
}

impl Executor {
    /// Counts a request of a protocol other than RESP, and its connection, for `user`. The error is THROTTLED.
    pub fn admit_request(&mut self, user: &Arc<Account>) -> Result<(), ErrorReply> {
        let connected = self.session.slot.take(user).map_err(|quota| quota.refuse());
        let admit =
            |()| if user.meter().has_quota() { user.meter().admit_request(env::monotonic_ns()) } else { Ok(()) };
        connected.and_then(admit).map_err(|error| ErrorReply::new(error.reply()))
    }

    /// Counts a RESP command. Returns whether it is refused.
    #[cold]
    #[inline(never)]
    pub(super) fn throttles(&mut self, spec: &Spec) -> bool {
        let session = &mut self.session;
        if self.origin != Origin::Resp || !session.is_authenticated || spec.flags.has(Flags::NO_AUTH) {
            return false;
        }
        let (error, flow) = match session.slot.take(&session.user) {
            Err(quota) => (quota.refuse(), Flow::Close),
            // Refusing MULTI or SELECT would change the meaning of the rest of a pipeline.
            Ok(()) if spec.flags.has(Flags::OF_CONNECTION) || only_deletes(spec) => return false,
            Ok(()) => match session.user.meter().admit_request(env::monotonic_ns()) {
                Ok(()) => return false,
                Err(error) => (error, Flow::Done),
            },
        };
        self.throttled = Some(Box::new(Throttled { error, flow }));
        true
    }

    /// Replies to a command for which [`Executor::throttles`] has returned true.
    pub(super) fn refuse_throttled(&mut self, args: &Args<'_>, throttled: Throttled) -> Flow {
        self.session.begin_reply();
        self.refuse(args, throttled.error.reply());
        throttled.flow
    }
}
