//! `mc admin group`. A group is an ACL user without a password or a key, and each member has a rule with its name.
//!
//! So a group is stored, replicated and disabled as a user is, and a deleted user leaves its groups.

use super::request::{AdminRequest, INVALID, not_found};
use super::users::{rule_of, status_of};
use crate::api::bad_request;
use commands::blobs::policy::Decision;
use engine::acl::{GROUP_USER_PREFIX, User, is_policy_name};
use s3s::{S3Result, s3_error};
use serde_json::{Value, json};
use std::sync::Arc;

/// The name of the ACL user that is this group.
pub(super) fn user_name(group: &str) -> String {
    format!("{GROUP_USER_PREFIX}{group}")
}

/// The group with this name, which must exist.
pub(super) fn find(request: &AdminRequest<'_>, name: &str) -> S3Result<Arc<User>> {
    let group = request.users().find(user_name(name).as_bytes()).map(|account| account.user());
    group.ok_or_else(|| not_found("XMinioAdminNoSuchGroup", format!("there is no group {name:?}")))
}

/// All groups, with their names.
pub(super) fn all(request: &AdminRequest<'_>) -> Vec<(String, Arc<User>)> {
    let name_of = |user: &[u8]| Some(str::from_utf8(user).ok()?.strip_prefix(GROUP_USER_PREFIX)?.to_owned());
    request.users().all().into_iter().filter_map(|(user, group)| Some((name_of(&user)?, group))).collect()
}

fn members(request: &AdminRequest<'_>, group: &str) -> Vec<String> {
    let members =
        request.users().all().into_iter().filter(|(_, user)| user.policies().groups().any(|one| one == group));
    members.map(|(name, _)| String::from_utf8_lossy(&name).into_owned()).collect()
}

/// Adds or removes members, and creates the group if necessary. A removal without members removes the group.
///
/// Each member takes a command. If the request fails between them, repeating it completes the change.
pub(super) async fn change(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let malformed = || bad_request(INVALID, "the body must be JSON with a group and a list of members");
    let body: Value = serde_json::from_slice(&request.body).map_err(|_| malformed())?;
    let (name, removes) = (body["group"].as_str().ok_or_else(malformed)?, body["isRemove"] == true);
    let named: Vec<String> =
        serde_json::from_value::<Option<_>>(body["members"].clone()).map_err(|_| malformed())?.unwrap_or_default();
    ensure_allowed(request, if removes { "RemoveUserFromGroup" } else { "AddUserToGroup" })?;
    if !is_policy_name(name.as_bytes()) {
        let message =
            "the name of a group has 1 to 128 ASCII characters, but no space, comma, quote, backslash or parenthesis";
        return Err(bad_request(INVALID, message));
    }
    named.iter().try_for_each(|member| request.user(member).map(drop))?;
    match find(request, name) {
        Err(absent) if removes => return Err(absent),
        Err(_) => _ = request.run(&["ACL", "SETUSER", &user_name(name), "on"]).await?,
        Ok(_) if removes && named.is_empty() => return remove(request, name).await,
        Ok(_) => {}
    }
    let rule = if removes { format!("s3-nogroup={name}") } else { format!("s3-group={name}") };
    for member in &named {
        request.run(&["ACL", "SETUSER", member, "s3-user", &rule]).await?;
    }
    Ok(Vec::new())
}

fn ensure_allowed(request: &AdminRequest<'_>, action: &str) -> S3Result<()> {
    let api = request.api;
    match api.decide_for_key(|user| user.decide_admin(&[action])) {
        Decision::Neither if api.requester().account().is_some_and(|account| !account.is_limited()) => {}
        Decision::Allow => {}
        _ => return Err(s3_error!(AccessDenied, "this needs the action admin:{action}")),
    }
    if !api.server.host().has_service_accounts() {
        return Err(s3_error!(NotImplemented, "groups are available after `larder cluster upgrade`"));
    }
    Ok(())
}

async fn remove(request: &AdminRequest<'_>, name: &str) -> S3Result<Vec<u8>> {
    if !members(request, name).is_empty() {
        return Err(bad_request("XMinioAdminGroupNotEmpty", "the group has members; remove them first"));
    }
    request.run(&["ACL", "DELUSER", &user_name(name)]).await
}

pub(super) async fn set_status(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (name, status) = (request.parameter("group")?, rule_of(request.parameter("status")?)?);
    find(request, name)?;
    request.run(&["ACL", "SETUSER", &user_name(name), status]).await
}

pub(super) fn get(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let name = request.parameter("group")?;
    let group = find(request, name)?;
    let policy = group.policies().names().collect::<Vec<_>>().join(",");
    let info = json!({"name": name, "status": status_of(&group), "members": members(request, name), "policy": policy});
    Ok(info.to_string().into_bytes())
}

pub(super) fn list(request: &AdminRequest<'_>) -> Vec<u8> {
    all(request).into_iter().map(|(name, _)| name).collect::<Value>().to_string().into_bytes()
}
