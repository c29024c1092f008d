//! Bucket policies: which statements a request matches, and what follows from that.
//!
//! ```text
//! a Deny statement matches   ─► refused, whatever the user's ACL rules allow
//! an Allow statement matches ─► needs no key pattern, but still the permission for the command
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `statement.rs` | parses and matches one statement |
//! | `actions.rs` | the actions, and which of them a command performs |
//! | `pattern.rs` | wildcards and variables |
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
mod pattern;
mod statement;

use super::access;
use super::config::{Cache, ConfigKind, parse_cached};
use super::document::{self, Invalid, Object};
use crate::acl::{Account, Deletions};
use crate::engine::call::Call;
use crate::engine::error::Error;
use actions::{Access, Actions};
use base::TimeMs;
use statement::Statement;
use std::cell::RefCell;
use std::sync::Arc;

thread_local! {
    static CACHE: RefCell<Cache<Policy>> = RefCell::default();
}

/// What a policy says about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It is refused.
    Deny,
    /// It needs no key pattern.
    Allow,
    /// The other permissions decide.
    Neither,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub struct Principal<'a> {
    /// `None` for an anonymous request.
    name: Option<&'a [u8]>,
    /// It owns the bucket, or may do everything.
    is_manager: bool,
    /// The policy was written for an earlier user with its name.
    is_successor: bool,
}

impl<'a> Principal<'a> {
    /// `policy_since` is the time at which the policy was stored.
    pub fn new(account: Option<&'a Account>, is_owner: bool, policy_since: TimeMs, deletions: &Deletions) -> Self {
        let name = account.map(Account::name);
        Principal {
            name,
            is_manager: is_owner || account.is_some_and(|account| !account.is_limited()),
            is_successor: name.is_some_and(|name| deletions.is_of_earlier_user(name, policy_since)),
        }
    }
}

/// A parsed policy.
#[derive(Debug)]
pub struct Policy {
    statements: Vec<Statement>,
}

impl Policy {
    pub(super) fn parse(text: &[u8]) -> Result<Policy, Invalid> {
        let value = document::parse(text)?;
        let policy = Object::of(&value, "a policy", &["Version", "Id", "ID", "Statement"])?;
        policy.text("Id").and(policy.text("ID"))?;
        let has_variables = match policy.text("Version")? {
            Some("2012-10-17") => true,
            None | Some("2008-10-17") => false,
            Some(_) => return Err("Version must be 2012-10-17 or 2008-10-17".to_owned()),
        };
        policy.member("Statement").ok_or("Statement is missing")?;
        let statements = policy.objects("Statement", statement::MEMBERS)?.into_iter();
        Ok(Policy { statements: statements.map(|one| Statement::parse(one, has_variables)).collect::<Result<_, _>>()? })
    }

    /// Parses a stored policy. One that this release cannot read denies everything.
    pub fn stored(text: &[u8]) -> Arc<Policy> {
        const DENY_ALL: &[u8] = br#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*"}}"#;
        let parse = |text| parse_cached(&CACHE, text, Policy::parse);
        parse(text).or_else(|_| parse(DENY_ALL)).expect("the constant is a valid policy")
    }

    /// Checks a new policy against its bucket, the users and the permissions of its author. Returns the time to store
    /// with it.
    pub(super) fn validate(&self, call: &Call<'_>, bucket: &[u8]) -> Result<TimeMs, Error> {
        let (users, mut since, mut granted) = (call.host.users(), call.now(), Actions::NONE);
        for statement in &self.statements {
            statement.ensure_about(bucket).map_err(|reason| ConfigKind::Policy.error(&reason))?;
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

    /// Decides about a BLOB command. `operation` is the S3 operation that runs it, or empty.
    pub fn decide(&self, principal: Principal<'_>, args: &[&[u8]], operation: &str) -> Decision {
        let access = Access::of(args, operation);
        let Principal { name, is_manager, is_successor } = principal;
        let deniable = if is_manager { access.performed.without(Actions::ON_POLICY) } else { access.performed };
        let could_evade = !is_manager && access.performed.overlaps(Actions::ADMINISTRATION);
        let mut allowed = Actions::NONE;
        for statement in self.statements.iter().filter(|statement| statement.names(name)) {
            let matches = |actions| statement.actions.overlaps(actions) && statement.covers(&access, name);
            if !statement.allows && (could_evade || matches(deniable)) {
                return Decision::Deny;
            }
            if statement.allows && (statement.names_everyone || !is_successor) && matches(access.performed) {
                allowed = allowed.with(statement.actions);
            }
        }
        let is_allowed = !access.required.is_empty() && access.required.iter().all(|one| allowed.overlaps(*one));
        if is_allowed { Decision::Allow } else { Decision::Neither }
    }

    /// Whether a statement allows something to everyone.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| statement.allows && statement.names_everyone)
    }
}
