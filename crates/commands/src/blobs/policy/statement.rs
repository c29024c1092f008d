//! One statement of a policy: how it is written, and which requests it matches.

use super::actions::{Access, Actions};
use super::condition::{Condition, Peer};
use super::pattern::{Pattern, Syntax};
use crate::blobs::document::{self, Invalid, Object};
use serde_json::Value;

/// The members of a statement.
pub(super) const MEMBERS: &[&str] =
    &["Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction", "Resource", "NotResource", "Condition"];
const USER_ARN: &str = "arn:aws:iam:::user/";
const RESOURCE_ARN: &str = "arn:aws:s3:::";

/// A parsed statement of a policy.
#[derive(Debug)]
pub(super) struct Statement {
    pub(super) allows: bool,
    /// The principal is `*`, which includes anonymous requests.
    pub(super) names_everyone: bool,
    pub(super) users: Vec<Vec<u8>>,
    excludes_users: bool,
    pub(super) actions: Actions,
    /// It has an action that needs the feature `blob-versions`.
    pub(super) needs_versions: bool,
    resources: Vec<Pattern>,
    excludes_resources: bool,
    conditions: Vec<Condition>,
}

/// The value of the member `name` or `Not{name}`, and whether it is the latter.
fn either<'v>(statement: Object<'v>, name: &str) -> Result<(&'v Value, bool), Invalid> {
    match (statement.member(name), statement.member(&format!("Not{name}"))) {
        (Some(value), None) => Ok((value, false)),
        (None, Some(value)) => Ok((value, true)),
        _ => Err(format!("a statement needs either {name} or Not{name}")),
    }
}

fn parse_principals(value: &Value) -> Result<Vec<&str>, Invalid> {
    if *value == "*" {
        return Ok(vec!["*"]);
    }
    let names = Object::of(value, "Principal", &["AWS"])?.member("AWS").ok_or("Principal needs the member AWS")?;
    let mut names = document::texts(names, "AWS")?;
    for name in names.iter_mut().filter(|name| **name != "*") {
        let user = name.strip_prefix(USER_ARN).unwrap_or(name);
        if user.starts_with("arn:") || user.contains('*') {
            return Err(format!("the principal {name:?} is not *, a user name, or {USER_ARN}NAME"));
        }
        *name = user;
    }
    Ok(names)
}

/// Also returns [`Statement::needs_versions`].
fn parse_actions(statement: Object<'_>, allows: bool) -> Result<(Actions, bool), Invalid> {
    let ((names, excludes), mut actions) = (either(statement, "Action")?, Actions::NONE);
    let (mut ungranted, mut needs_versions) = (Actions::ADMINISTRATION.with(Actions::ON_LOCKS), false);
    for name in document::texts(names, "Action")? {
        let named = Actions::parse(name)?;
        let effective = if allows && !excludes { named.without(Actions::ADMINISTRATION) } else { named };
        needs_versions |= effective.without(Actions::SINCE_VERSIONS) == Actions::NONE;
        if effective == Actions::NONE {
            return Err(format!("a policy cannot grant {name}; that takes an ACL rule"));
        }
        actions = actions.with(named);
        if !excludes && !name.contains(['*', '?']) {
            ungranted = ungranted.without(named.without(Actions::ADMINISTRATION));
        }
    }
    let actions = if excludes { actions.complement() } else { actions };
    Ok((if allows { actions.without(ungranted) } else { actions }, needs_versions))
}

fn parse_resource(text: &str, has_variables: bool) -> Result<Pattern, Invalid> {
    let pattern = text.strip_prefix(RESOURCE_ARN).or((text == "*").then_some(text));
    let pattern = pattern.ok_or_else(|| format!("the resource {text:?} does not begin with {RESOURCE_ARN}"))?;
    Pattern::parse(pattern, Syntax { has_wildcards: true, has_variables })
}

fn parse_effect(statement: Object<'_>) -> Result<bool, Invalid> {
    statement.text("Sid")?;
    match statement.required_text("Effect")? {
        "Allow" => Ok(true),
        "Deny" => Ok(false),
        _ => Err("Effect must be Allow or Deny".to_owned()),
    }
}

/// Returns the resources, and whether they are those of `NotResource`.
fn parse_resources(statement: Object<'_>, has_variables: bool) -> Result<(Vec<Pattern>, bool), Invalid> {
    let (resources, excludes) = either(statement, "Resource")?;
    let resources = document::texts(resources, "Resource")?.into_iter();
    Ok((resources.map(|text| parse_resource(text, has_variables)).collect::<Result<_, _>>()?, excludes))
}

fn parse_conditions(statement: Object<'_>, actions: Actions, has_variables: bool) -> Result<Vec<Condition>, Invalid> {
    let Some(value) = statement.member("Condition") else { return Ok(Vec::new()) };
    let conditions = Condition::parse_all(value, has_variables)?;
    if !conditions.iter().all(Condition::is_about_peer) && !actions.overlaps(Actions::LISTINGS) {
        return Err("s3:prefix and s3:delimiter apply only to listings, and the statement has none".to_owned());
    }
    Ok(conditions)
}

impl Statement {
    pub(super) fn parse(statement: Object<'_>, has_variables: bool) -> Result<Statement, Invalid> {
        let allows = parse_effect(statement)?;
        let (principals, excludes_users) = either(statement, "Principal")?;
        if allows && excludes_users {
            return Err("NotPrincipal needs the effect Deny".to_owned());
        }
        let (principals, (actions, needs_versions)) =
            (parse_principals(principals)?, parse_actions(statement, allows)?);
        let (resources, excludes_resources) = parse_resources(statement, has_variables)?;
        let conditions = parse_conditions(statement, actions, has_variables)?;
        Ok(Statement {
            allows,
            names_everyone: principals.contains(&"*"),
            users: principals.iter().filter(|name| **name != "*").map(|name| name.as_bytes().to_vec()).collect(),
            excludes_users,
            actions,
            needs_versions,
            resources,
            excludes_resources,
            conditions,
        })
    }

    /// Parses a statement of a policy for users. As in MinIO, it ignores `Principal`, and can allow every action.
    pub(super) fn parse_for_users(statement: Object<'_>) -> Result<Statement, Invalid> {
        let allows = parse_effect(statement)?;
        let (names, excludes) = either(statement, "Action")?;
        let mut actions = Actions::NONE;
        for name in document::texts(names, "Action")? {
            actions = actions.with(Actions::parse_for_users(name, allows)?);
        }
        let actions = actions.with_versions();
        // `NotAction` must not make an administrator.
        let spared = if allows { Actions::OF_ADMIN_API } else { Actions::NONE };
        let actions = if excludes { Actions::ALL.without(actions).without(spared) } else { actions };
        let has_resources = actions.without(Actions::OF_ADMIN_API) != Actions::NONE;
        let (resources, excludes_resources) =
            if has_resources { parse_resources(statement, true)? } else { (Vec::new(), false) };
        Ok(Statement {
            allows,
            names_everyone: true,
            users: Vec::new(),
            excludes_users: false,
            actions,
            needs_versions: false,
            resources,
            excludes_resources,
            conditions: parse_conditions(statement, actions, true)?,
        })
    }

    /// Whether it has a condition that needs the feature `user-policies`.
    pub(super) fn tests_peer(&self) -> bool {
        self.conditions.iter().any(Condition::is_about_peer)
    }

    /// Whether releases without the feature `service-accounts` cannot read it.
    pub(super) fn needs_service_accounts(&self) -> bool {
        self.resources.iter().any(Pattern::has_user_id) || self.conditions.iter().any(Condition::needs_service_accounts)
    }

    /// Refuses resources of other buckets, and a Deny statement that could never match.
    pub(super) fn ensure_about(&self, bucket: &[u8]) -> Result<(), Invalid> {
        if !self.resources.iter().all(|resource| resource.is_about(bucket)) {
            return Err("a resource is not in this bucket".to_owned());
        }
        let applies = |resource: &Pattern| {
            (self.actions.overlaps(Actions::OF_OBJECTS) && resource.may_match_objects())
                || (self.actions.overlaps(Actions::OF_OBJECTS.complement()) && resource.matches(bucket, Some(bucket)))
        };
        if self.allows || self.excludes_resources || self.resources.iter().any(applies) {
            return Ok(());
        }
        Err("no action of a Deny statement applies to its resources; objects are BUCKET/*".to_owned())
    }

    /// Whether the principal includes a user, or for `None` an anonymous request.
    pub(super) fn names(&self, user: Option<&[u8]>) -> bool {
        let is_listed = self.names_everyone || user.is_some_and(|user| self.users.iter().any(|name| name == user));
        is_listed != self.excludes_users
    }

    /// Whether it allows something to every user, from any network.
    pub(super) fn is_public(&self) -> bool {
        self.allows && self.names_everyone && !self.conditions.iter().any(Condition::excludes_the_public)
    }

    /// Whether the resources and the conditions match.
    pub(super) fn covers(&self, access: &Access<'_>, user: Option<&[u8]>, peer: Peer<'_>) -> bool {
        let mut names = [Some(&access.resource), access.alias.as_ref()].into_iter().flatten();
        let is_listed = names.any(|name| self.resources.iter().any(|one| one.matches(name, user)));
        (is_listed != self.excludes_resources || access.performed.overlaps(Actions::OF_ADMIN_API))
            && self.conditions.iter().all(|condition| condition.holds(access, user, peer))
    }
}
