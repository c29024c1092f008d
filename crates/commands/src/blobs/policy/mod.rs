//! Policies of buckets and users: which statements a request matches, and what follows from that.
//!
//! ```text
//! a Deny statement matches   ─► refused, whatever the user's ACL rules allow
//! an Allow statement matches ─► needs no key pattern, but still the permission for the command
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `decision.rs` | parses a policy, and decides about a request |
//! | `statement.rs` | parses and matches one statement |
//! | `condition.rs` | its conditions |
//! | `actions.rs` | the actions, and which of them a command performs |
//! | `pattern.rs` | wildcards and variables |
//! | `users.rs` | the policies of a user, to which the rest of this text does not apply |
//!
//! Deliberately not here: where a policy is enforced (`../access.rs`).
//!
//! Invariants:
//! - A policy grants nothing that its author could not do, and never the permission to change who has access.
//! - The owner and administrators can always read, replace and delete the policy.
//! - Any other user that a Deny statement names cannot change who has access, so it cannot evade the statement.
//!
//! Source: AWS IAM User Guide, "IAM JSON policy reference".

mod actions;
mod condition;
mod decision;
mod pattern;
mod statement;
mod users;

pub use actions::implied_subcommands;
pub use condition::Peer;
pub use decision::{Decision, Policy, Principal};
pub use users::{PolicyUser, document_names, documents_of, find_document};

use super::config::{Cache, ConfigKind, parse_cached};
use super::{access, versioning};
use actions::Actions;
use base::TimeMs;
use engine::acl::{Account, Deletions};
use engine::call::Call;
use engine::error::{Error, Limit};
use std::cell::RefCell;
use std::sync::Arc;

thread_local! {
    static CACHE: RefCell<Cache<Policy>> = RefCell::default();
}

/// The refusal before the feature `user-policies` is enabled.
pub(super) const LATER: Error = Error::at(
    Limit::Feature,
    "ERR policies of users, conditions on the connection, and access keys with . @ or + are available after `larder cluster upgrade`",
);

pub(super) fn ensure_available(call: &Call<'_>) -> Result<(), Error> {
    if call.host.has_user_policies() { Ok(()) } else { Err(LATER) }
}

/// Refuses something new before the feature `service-accounts` is enabled.
pub(super) fn ensure_service_accounts(call: &Call<'_>) -> Result<(), Error> {
    const LATER: Error = Error::at(
        Limit::Feature,
        "ERR service accounts, and policies with Null, aws:Referer, aws:userid or a condition on aws:username are available after `larder cluster upgrade`",
    );
    if call.host.has_service_accounts() { Ok(()) } else { Err(LATER) }
}

impl<'a> Principal<'a> {
    /// `policy_since` is the time at which the policy was stored.
    pub fn new(
        account: Option<&'a Account>,
        is_owner: bool,
        policy_since: TimeMs,
        deletions: &Deletions,
        peer: Peer<'a>,
    ) -> Self {
        let name = account.map(Account::name);
        Principal {
            name,
            is_manager: is_owner || account.is_some_and(|account| !account.is_limited()),
            is_successor: name.is_some_and(|name| deletions.is_of_earlier_user(name, policy_since)),
            peer,
        }
    }
}

impl Policy {
    /// Parses a stored policy. One that this release cannot read denies everything.
    pub fn stored(text: &[u8]) -> Arc<Policy> {
        const DENY_ALL: &[u8] = br#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*"}}"#;
        let parse = |text| parse_cached(&CACHE, text, Policy::parse);
        parse(text).or_else(|_| parse(DENY_ALL)).expect("the constant is a valid policy")
    }

    /// Refuses a policy that some members of the cluster may be unable to read.
    pub(super) fn ensure_readable(&self, call: &Call<'_>) -> Result<(), Error> {
        let is_new = self.statements.iter().any(statement::Statement::needs_service_accounts);
        if is_new { ensure_service_accounts(call) } else { Ok(()) }
    }

    /// Whether it lets anyone destroy a version.
    pub(super) fn grants_delversion(&self) -> bool {
        let granted = self.statements.iter().filter(|statement| statement.allows);
        granted.flat_map(|statement| statement.actions.subcommands()).any(|subcommand| subcommand == "delversion")
    }

    /// Checks a new policy against its bucket, the users and the permissions of its author. Returns the time to store
    /// with it.
    pub(super) fn validate(&self, call: &mut Call<'_>, bucket: &[u8]) -> Result<TimeMs, Error> {
        self.ensure_readable(call)?;
        let (users, mut since, mut granted) = (call.host.users(), call.now(), Actions::NONE);
        for statement in &self.statements {
            statement.ensure_about(bucket).map_err(|reason| ConfigKind::Policy.error(&reason))?;
            if statement.needs_versions {
                versioning::ensure_available(call)?;
            }
            if statement.tests_peer() {
                ensure_available(call)?;
            }
            for name in &statement.users {
                if users.find(name).is_none() {
                    let reason = format!("there is no user {:?}", String::from_utf8_lossy(name));
                    return Err(ConfigKind::Policy.error(&reason));
                }
                since = users.deletions().creation_time(name, since);
            }
            if statement.allows {
                granted = granted.with(statement.actions);
            }
        }
        granted.subcommands().try_for_each(|subcommand| access::ensure_author_may(call, subcommand, bucket))?;
        Ok(since)
    }
}
