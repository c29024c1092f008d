//! The policies that are attached to a user, and the built-in ones (ADR 0084). They apply to the S3 API.
//!
//! Invariant: a policy that is missing, or that this release cannot read, denies everything. It may have been the one with the
//! Deny statements.
//!
//! Source: behaviour of MinIO's release 2025-01-20.

use super::actions::{Access, Actions};
use super::condition::Peer;
use super::decision::{Decision, Policy};
use crate::blobs::config::{Cache, parse_cached};
use engine::acl::{Account, GROUP_USER_PREFIX, User, Users};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

thread_local! {
    static CACHE: RefCell<Cache<Policy>> = RefCell::default();
}

/// A document with these statements.
macro_rules! document {
    ($($statement:literal),+) => { concat!(r#"{"Version":"2012-10-17","Statement":["#, $($statement),+, "]}") };
}

/// The policies that exist without USERPOLICY SET.
const BUILT_IN: [(&str, &str); 5] = [
    (
        "consoleAdmin",
        document!(
            r#"{"Effect":"Allow","Action":["admin:*"]},"#,
            r#"{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::*"]}"#
        ),
    ),
    ("diagnostics", document!(r#"{"Effect":"Allow","Action":["admin:ServerInfo"]}"#)),
    (
        "readonly",
        document!(
            r#"{"Effect":"Allow","Action":["s3:GetBucketLocation","s3:GetObject"],"Resource":["arn:aws:s3:::*"]}"#
        ),
    ),
    ("readwrite", document!(r#"{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::*"]}"#)),
    ("writeonly", document!(r#"{"Effect":"Allow","Action":["s3:PutObject"],"Resource":["arn:aws:s3:::*"]}"#)),
];

/// The document of a policy for users. A stored one replaces a built-in one.
pub fn find_document(users: &Users, name: &[u8]) -> Option<Arc<[u8]>> {
    let built_in = || BUILT_IN.iter().find(|(own, _)| own.as_bytes() == name).map(|(_, text)| text.as_bytes().into());
    users.policies().find(name).or_else(built_in)
}

/// The names of all policies for users.
pub fn document_names(users: &Users) -> BTreeSet<Vec<u8>> {
    BUILT_IN.iter().map(|(name, _)| name.as_bytes().to_vec()).chain(users.policies().names()).collect()
}

/// The documents of the policies that apply to a user, with those of its groups. `None` stands for a missing policy or group.
pub fn documents_of(users: &Users, user: &User) -> Vec<Option<Arc<[u8]>>> {
    let attached_to =
        |user: &User| user.policies().names().map(|name| find_document(users, name.as_bytes())).collect::<Vec<_>>();
    let mut documents = attached_to(user);
    for name in user.policies().groups() {
        match users.find(format!("{GROUP_USER_PREFIX}{name}").as_bytes()).map(|account| account.user()) {
            Some(group) if group.is_enabled() => documents.extend(attached_to(&group)),
            Some(_) => {}
            None => documents.push(None),
        }
    }
    documents
}

/// A user with its connection.
#[derive(Clone, Copy)]
pub struct PolicyUser<'u> {
    /// All users, with the stored policies.
    pub users: &'u Users,
    /// The user.
    pub account: &'u Account,
    /// Its connection.
    pub peer: Peer<'u>,
    /// The policy of an access key. If it is given, it is evaluated instead of the user's policies.
    pub key_policy: Option<&'u Arc<[u8]>>,
}

impl PolicyUser<'_> {
    /// What the user's policies say about a BLOB command. `operation` is the S3 operation that runs it.
    pub fn decide(self, args: &[&[u8]], operation: &str) -> Decision {
        self.decide_about(|| Access::for_users(args, operation))
    }

    /// What they say about a request to MinIO's admin API, which any of these actions allows.
    pub fn decide_admin(self, actions: &[&str]) -> Decision {
        self.decide_about(|| Access::of_admin_api(actions))
    }

    fn decide_about<'a>(self, access: impl FnOnce() -> Access<'a>) -> Decision {
        let documents = match self.key_policy {
            Some(text) => vec![Some(Arc::clone(text))],
            None => documents_of(self.users, &self.account.user()),
        };
        if documents.is_empty() {
            return Decision::Neither;
        }
        let (access, mut allowed) = (access(), Actions::NONE);
        for text in documents {
            let Some(Ok(policy)) = text.map(|text| parse_cached(&CACHE, &text, Policy::parse_for_users)) else {
                return Decision::Deny;
            };
            for statement in policy.statements.iter().filter(|one| one.allows || one.actions.overlaps(access.performed))
            {
                match (statement.covers(&access, Some(self.account.name()), self.peer), statement.allows) {
                    (false, _) => {}
                    (true, false) => return Decision::Deny,
                    (true, true) => allowed = allowed.with(statement.actions),
                }
            }
        }
        if access.is_allowed_by(allowed) { Decision::Allow } else { Decision::Neither }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_policies_are_valid() {
        for (name, text) in BUILT_IN {
            assert!(Policy::parse_for_users(text.as_bytes()).is_ok(), "{name}");
        }
    }
}
