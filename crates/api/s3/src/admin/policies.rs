//! `mc admin policy`: the documents of USERPOLICY, and the rules that attach them to users.

use super::request::{AdminRequest, INVALID, not_found, now};
use crate::api::bad_request;
use crate::documents::elements;
use commands::blobs::policy::{document_names, find_document};
use s3s::{S3Error, S3Result, s3_error};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

fn document(request: &AdminRequest<'_>, name: &str) -> S3Result<Value> {
    let text = find_document(request.users(), name.as_bytes());
    let document = text.and_then(|text| serde_json::from_slice(&text).ok());
    document.ok_or_else(|| not_found("XMinioAdminNoSuchPolicy", format!("there is no policy {name:?}")))
}

fn no_groups() -> S3Error {
    s3_error!(NotImplemented, "Larder has no groups; attach the policy to each user")
}

pub(super) async fn add(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let text = str::from_utf8(&request.body).map_err(|_| s3_error!(MalformedPolicy, "the policy is not UTF-8"))?;
    request.run_with_policy(&["USERPOLICY", "SET", request.parameter("name")?, text]).await
}

pub(super) async fn remove(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let name = request.parameter("name")?;
    if request.users().policies().find(name.as_bytes()).is_none() && document(request, name).is_ok() {
        return Err(bad_request(INVALID, "a built-in policy cannot be removed"));
    }
    request.run(&["USERPOLICY", "DEL", name]).await
}

pub(super) fn get(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let name = request.parameter("name")?;
    let policy = document(request, name)?;
    let body = if request.query.get("v") == Some("2") { json!({"PolicyName": name, "Policy": policy}) } else { policy };
    Ok(body.to_string().into_bytes())
}

pub(super) fn list(request: &AdminRequest<'_>) -> Vec<u8> {
    let names = document_names(request.users()).into_iter().filter_map(|name| String::from_utf8(name).ok());
    let policies = names.filter_map(|name| document(request, &name).ok().map(|policy| (name, policy)));
    Value::Object(policies.collect()).to_string().into_bytes()
}

/// `mc admin policy entities`: the policies of the named users, and the users of the named policies or else of all.
pub(super) async fn list_attachments(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let is_named = |parameter, name: &str| request.query.all(parameter).any(|one| one == name);
    let lists_all = !["user", "group", "policy"].iter().any(|parameter| request.query.has(parameter));
    let (mut by_user, mut users_of) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for (name, user) in request.users().all().iter().filter(|(_, user)| user.policies().is_managed()) {
        let (name, policies) = (String::from_utf8_lossy(name), user.policies().names().collect::<Vec<_>>());
        if is_named("user", &name) && !policies.is_empty() {
            by_user.push(json!({"user": name, "policies": policies}));
        }
        for policy in policies.into_iter().filter(|policy| lists_all || is_named("policy", policy)) {
            users_of.entry(policy.to_owned()).or_default().push(name.to_string());
        }
    }
    let by_policy: Vec<Value> =
        users_of.iter().map(|(policy, users)| json!({"policy": policy, "users": users})).collect();
    request.encrypt(&json!({"timestamp": now(), "userMappings": by_user, "policyMappings": by_policy})).await
}

/// Attaches and detaches policies with one command. Each has its own rule, so concurrent requests do not undo each other.
async fn apply(request: &AdminRequest<'_>, user: &str, attached: &[&str], detached: &[&str]) -> S3Result<Vec<u8>> {
    attached.iter().try_for_each(|name| document(request, name).map(drop))?;
    let removals = detached.iter().map(|name| format!("s3-nopolicy={name}"));
    let rules: Vec<String> = removals.chain(attached.iter().map(|name| format!("s3-policy={name}"))).collect();
    let args = ["ACL", "SETUSER", user, "s3-user"].into_iter().chain(rules.iter().map(String::as_str));
    request.run(&args.collect::<Vec<_>>()).await
}

/// `mc admin policy attach` and `detach`.
pub(super) async fn change(request: &AdminRequest<'_>, attaches: bool) -> S3Result<Vec<u8>> {
    let body = request.decrypt().await?;
    if body["group"].as_str().is_some_and(|group| !group.is_empty()) {
        return Err(no_groups());
    }
    let name = body["user"].as_str().unwrap_or_default();
    let user = request.user(name)?;
    let named: BTreeSet<&str> = elements(&body["policies"]).iter().filter_map(Value::as_str).collect();
    let changed: Vec<&str> = named.into_iter().filter(|one| user.policies().has(one.as_bytes()) != attaches).collect();
    if changed.is_empty() {
        return Err(bad_request("XMinioAdminPolicyChangeAlreadyApplied", "the policy change is already in effect"));
    }
    let (attached, detached) = if attaches { (&changed[..], &[][..]) } else { (&[][..], &changed[..]) };
    apply(request, name, attached, detached).await?;
    let member = if attaches { "policiesAttached" } else { "policiesDetached" };
    request.encrypt(&json!({member: changed, "updatedAt": now()})).await
}

/// `mc admin policy set` of earlier releases, which replaces all policies of a user.
pub(super) async fn replace(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    if request.query.get("isGroup") == Some("true") {
        return Err(no_groups());
    }
    let name = request.parameter("userOrGroup")?;
    let user = request.user(name)?;
    let named = request.parameter("policyName")?.split(',').map(str::trim).filter(|one| !one.is_empty());
    apply(request, name, &named.collect::<Vec<_>>(), &user.policies().names().collect::<Vec<_>>()).await
}
