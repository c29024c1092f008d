//! One statement of a policy: how it is written, and which requests it matches.

use super::actions::{Access, Actions};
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

#[derive(Debug)]
struct Condition {
    /// The key is `s3:prefix`, not `s3:delimiter`.
    is_prefix: bool,
    is_negated: bool,
    holds_if_absent: bool,
    values: Vec<Pattern>,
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

fn parse_conditions(value: &Value, has_variables: bool) -> Result<Vec<Condition>, Invalid> {
    let mut conditions = Vec::new();
    for (operator, keys) in value.as_object().ok_or("Condition must be a JSON object")? {
        let plain = operator.strip_suffix("IfExists");
        let (has_wildcards, is_negated) = match plain.unwrap_or(operator) {
            "StringEquals" => (false, false),
            "StringNotEquals" => (false, true),
            "StringLike" => (true, false),
            "StringNotLike" => (true, true),
            _ => return Err(format!("the condition operator {operator:?} is not supported")),
        };
        for (key, values) in keys.as_object().ok_or_else(|| format!("{operator} must be a JSON object"))? {
            let is_prefix = key.eq_ignore_ascii_case("s3:prefix");
            if !is_prefix && !key.eq_ignore_ascii_case("s3:delimiter") {
                return Err(format!("the condition key {key:?} is not supported"));
            }
            let parse = |text| Pattern::parse(text, Syntax { has_wildcards, has_variables });
            let values = document::texts(values, key)?.into_iter().map(parse).collect::<Result<_, _>>()?;
            conditions.push(Condition {
                is_prefix,
                is_negated,
                holds_if_absent: is_negated || plain.is_some(),
                values,
            });
        }
    }
    Ok(conditions)
}

impl Statement {
    pub(super) fn parse(statement: Object<'_>, has_variables: bool) -> Result<Statement, Invalid> {
        statement.text("Sid")?;
        let allows = match statement.required_text("Effect")? {
            "Allow" => true,
            "Deny" => false,
            _ => return Err("Effect must be Allow or Deny".to_owned()),
        };
        let (principals, excludes_users) = either(statement, "Principal")?;
        if allows && excludes_users {
            return Err("NotPrincipal needs the effect Deny".to_owned());
        }
        let (principals, (actions, needs_versions)) =
            (parse_principals(principals)?, parse_actions(statement, allows)?);
        let (resources, excludes_resources) = either(statement, "Resource")?;
        let resources = document::texts(resources, "Resource")?.into_iter();
        let conditions = statement.member("Condition").map(|value| parse_conditions(value, has_variables));
        let conditions = conditions.transpose()?.unwrap_or_default();
        if !conditions.is_empty() && !actions.overlaps(Actions::LISTINGS) {
            return Err("s3:prefix and s3:delimiter apply only to listings, and the statement has none".to_owned());
        }
        Ok(Statement {
            allows,
            names_everyone: principals.contains(&"*"),
            users: principals.iter().filter(|name| **name != "*").map(|name| name.as_bytes().to_vec()).collect(),
            excludes_users,
            actions,
            needs_versions,
            resources: resources.map(|text| parse_resource(text, has_variables)).collect::<Result<_, _>>()?,
            excludes_resources,
            conditions,
        })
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

    /// Whether the resources and the conditions match.
    pub(super) fn covers(&self, access: &Access<'_>, user: Option<&[u8]>) -> bool {
        let any_matches = |patterns: &[Pattern], text: &[u8]| patterns.iter().any(|one| one.matches(text, user));
        let holds = |condition: &Condition| {
            let value = if condition.is_prefix { access.prefix } else { access.delimiter };
            value.map_or(condition.holds_if_absent, |value| {
                any_matches(&condition.values, value) != condition.is_negated
            })
        };
        any_matches(&self.resources, &access.resource) != self.excludes_resources && self.conditions.iter().all(holds)
    }
}
