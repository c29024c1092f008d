//! Parses a policy, and decides about a request.
//!
//! This file and those that it uses need nothing of the server, so that the fuzz target `bucket_policy` can include them.

use super::actions::{Access, Actions};
use super::condition::Peer;
use super::statement::{self, Statement};
use crate::blobs::document::{self, Invalid, Object};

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
    pub(super) name: Option<&'a [u8]>,
    /// It owns the bucket, or may do everything.
    pub(super) is_manager: bool,
    /// The policy was written for an earlier user with its name.
    pub(super) is_successor: bool,
    pub(super) peer: Peer<'a>,
}

/// A parsed policy.
#[derive(Debug)]
pub struct Policy {
    pub(super) statements: Vec<Statement>,
}

impl Policy {
    /// Parses the policy of a bucket.
    pub(in crate::blobs) fn parse(text: &[u8]) -> Result<Policy, Invalid> {
        Policy::parse_with(text, Statement::parse)
    }

    /// Parses a policy for users.
    pub(in crate::blobs) fn parse_for_users(text: &[u8]) -> Result<Policy, Invalid> {
        Policy::parse_with(text, |statement, _| Statement::parse_for_users(statement))
    }

    fn parse_with(text: &[u8], parse: fn(Object<'_>, bool) -> Result<Statement, Invalid>) -> Result<Policy, Invalid> {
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
        Ok(Policy { statements: statements.map(|one| parse(one, has_variables)).collect::<Result<_, _>>()? })
    }

    /// Decides about a BLOB command. `operation` is the S3 operation that runs it, or empty.
    pub fn decide(&self, principal: Principal<'_>, args: &[&[u8]], operation: &str) -> Decision {
        let access = Access::of(args, operation);
        let Principal { name, is_manager, is_successor, peer } = principal;
        let deniable = if is_manager { access.performed.without(Actions::ON_POLICY) } else { access.performed };
        let could_evade = !is_manager && access.performed.overlaps(Actions::ADMINISTRATION);
        let mut allowed = Actions::NONE;
        for statement in self.statements.iter().filter(|statement| statement.names(name)) {
            let matches = |actions| statement.actions.overlaps(actions) && statement.covers(&access, name, peer);
            if !statement.allows && (could_evade || matches(deniable)) {
                return Decision::Deny;
            }
            if statement.allows && (statement.names_everyone || !is_successor) && matches(access.performed) {
                allowed = allowed.with(statement.actions);
            }
        }
        if access.is_allowed_by(allowed) { Decision::Allow } else { Decision::Neither }
    }

    /// Whether a statement allows something to everyone.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(Statement::is_public)
    }
}
