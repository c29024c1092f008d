//! `mc admin user`. Such a user is an ACL user without a password, and an access key with the same name.

use super::request::{AdminRequest, INVALID};
use crate::api::bad_request;
use crate::root_key;
use commands::blobs::validate_access_key;
use engine::acl::User;
use s3s::S3Result;
use serde_json::{Value, json};
use service::executor::root;

/// The ACL rule for a status.
pub(super) fn rule_of(status: &str) -> S3Result<&'static str> {
    match status {
        "enabled" => Ok("on"),
        "disabled" => Ok("off"),
        _ => Err(bad_request(INVALID, "the status of a user or a group is enabled or disabled")),
    }
}

/// Creates a user, or replaces its secret and its status. If it fails between its two commands, repeating it completes the user.
pub(super) async fn add(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (api, name, body) = (request.api, request.parameter("accessKey")?, request.decrypt().await?);
    let secret = body["secretKey"].as_str().unwrap_or_default();
    let status = rule_of(body["status"].as_str().filter(|status| !status.is_empty()).unwrap_or("enabled"))?;
    validate_access_key(name.as_bytes(), secret.as_bytes())
        .map_err(|error| bad_request(INVALID, error.reply().trim_start_matches("ERR ").to_owned()))?;
    request.find_user(name)?;
    let key = api.call_as(root(), &[b"ACCESSKEY", b"GET", name.as_bytes()]).await?;
    let is_taken = key.elements().first().is_some_and(|user| user.to_bytes() != name.as_bytes());
    if is_taken || root_key::secret_of(&api.server.settings, name).is_some() {
        return Err(bad_request(INVALID, "this access key is the root key, or belongs to another user"));
    }
    request.run(&["ACL", "SETUSER", name, "s3-user", status]).await?;
    request.run(&["ACCESSKEY", "ADD", name, name, secret, "REPLACE"]).await
}

/// Deleting a user revokes its access keys.
pub(super) async fn remove(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let name = request.parameter("accessKey")?;
    request.user(name)?;
    ensure_other(request, name)?;
    request.run(&["ACL", "DELUSER", name]).await
}

pub(super) async fn set_status(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (name, status) = (request.parameter("accessKey")?, rule_of(request.parameter("status")?)?);
    request.user(name)?;
    ensure_other(request, name)?;
    request.run(&["ACL", "SETUSER", name, "s3-user", status]).await
}

/// As in MinIO, an administrator cannot lock itself out.
fn ensure_other(request: &AdminRequest<'_>, name: &str) -> S3Result<()> {
    if request.api.requester().name() == name {
        return Err(bad_request(INVALID, "a user cannot remove or disable itself"));
    }
    Ok(())
}

pub(super) fn status_of(user: &User) -> &'static str {
    if user.is_enabled() { "enabled" } else { "disabled" }
}

fn describe(user: &User) -> Value {
    let policies: Vec<&str> = user.policies().names().collect();
    let groups: Vec<&str> = user.policies().groups().collect();
    json!({"policyName": policies.join(","), "status": status_of(user), "memberOf": groups})
}

pub(super) fn get(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let user = request.user(request.parameter("accessKey")?)?;
    Ok(describe(&user).to_string().into_bytes())
}

pub(super) async fn list(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let managed = request.users().all().into_iter().filter(|(_, user)| user.policies().is_managed());
    let users = managed.map(|(name, user)| (String::from_utf8_lossy(&name).into_owned(), describe(&user)));
    request.encrypt(&Value::Object(users.collect())).await
}
