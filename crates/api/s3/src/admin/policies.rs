//! `mc admin policy`: the documents of USERPOLICY, and the rules that attach them to users and groups.

use super::groups;
use super::request::{AdminRequest, INVALID, not_found, now};
use crate::api::bad_request;
use crate::documents::elements;
use commands::blobs::policy::{document_names, find_document};
use engine::acl::{GROUP_USER_PREFIX, User};
use s3s::{S3Result, s3_error};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

fn document(request: &AdminRequest<'_>, name: &str) -> S3Result<Value> {
    let text = find_document(request.users(), name.as_bytes());
    let document = text.and_then(|text| serde_json::from_slice(&text).ok());
    document.ok_or_else(|| not_found("XMinioAdminNoSuchPolicy", format!("there is no policy {name:?}")))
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

/// `mc admin policy entities`: the policies of the named users and groups, and who has the named policies or else any.
pub(super) async fn list_attachments(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let is_named = |parameter, name: &str| request.query.all(parameter).any(|one| one == name);
    let lists_all = !["user", "group", "policy"].iter().any(|parameter| request.query.has(parameter));
    let groups = groups::all(request);
    let group_mappings = |is_wanted: &dyn Fn(&str) -> bool| -> Vec<Value> {
        let wanted = groups.iter().filter(|(name, group)| is_wanted(name) && group.policies().names().next().is_some());
        wanted
            .map(|(name, group)| json!({"group": name, "policies": group.policies().names().collect::<Value>()}))
            .collect()
    };
    let (mut by_user, mut holders) = (Vec::new(), BTreeMap::<String, [Vec<String>; 2]>::new());
    let mut note_holder = |kind: usize, name: &str, holder: &User| {
        for policy in holder.policies().names().filter(|policy| lists_all || is_named("policy", policy)) {
            holders.entry(policy.to_owned()).or_default()[kind].push(name.to_owned());
        }
    };
    for (name, user) in request.users().all().iter().filter(|(_, user)| user.policies().is_managed()) {
        let (name, policies) = (String::from_utf8_lossy(name), user.policies().names().collect::<Vec<_>>());
        note_holder(0, &name, user);
        if is_named("user", &name) {
            let inherited = group_mappings(&|group| user.policies().groups().any(|own| own == group));
            if !policies.is_empty() || !inherited.is_empty() {
                let policies = (!policies.is_empty()).then_some(policies);
                by_user.push(json!({"user": name, "policies": policies, "memberOfMappings": inherited}));
            }
        }
    }
    for (name, group) in &groups {
        note_holder(1, name, group);
    }
    let listed = |names: &[String]| (!names.is_empty()).then(|| names.to_vec());
    let by_policy: Vec<Value> = holders
        .iter()
        .map(|(policy, [users, groups])| json!({"policy": policy, "users": listed(users), "groups": listed(groups)}))
        .collect();
    let by_group = group_mappings(&|group| is_named("group", group));
    let mappings =
        json!({"timestamp": now(), "userMappings": by_user, "groupMappings": by_group, "policyMappings": by_policy});
    request.encrypt(&mappings).await
}

/// A user or a group, and its name as an ACL user.
fn holder(request: &AdminRequest<'_>, name: &str, is_group: bool) -> S3Result<(Arc<User>, String)> {
    Ok(if is_group {
        (groups::find(request, name)?, groups::user_name(name))
    } else {
        (request.user(name)?, name.to_owned())
    })
}

/// Attaches and detaches policies with one command. Each has its own rule, so concurrent requests do not undo each other.
async fn apply(request: &AdminRequest<'_>, user: &str, attached: &[&str], detached: &[&str]) -> S3Result<Vec<u8>> {
    attached.iter().try_for_each(|name| document(request, name).map(drop))?;
    let removals = detached.iter().map(|name| format!("s3-nopolicy={name}"));
    let rules: Vec<String> = removals.chain(attached.iter().map(|name| format!("s3-policy={name}"))).collect();
    let mark = (!user.starts_with(GROUP_USER_PREFIX)).then_some("s3-user");
    let args = ["ACL", "SETUSER", user].into_iter().chain(mark).chain(rules.iter().map(String::as_str));
    request.run(&args.collect::<Vec<_>>()).await
}

/// `mc admin policy attach` and `detach`.
pub(super) async fn change(request: &AdminRequest<'_>, attaches: bool) -> S3Result<Vec<u8>> {
    let body = request.decrypt().await?;
    let encryptor = request.encryptor().await?;
    let (user, name) = match ["user", "group"].map(|member| body[member].as_str().unwrap_or_default()) {
        [user, ""] => holder(request, user, false)?,
        ["", group] => holder(request, group, true)?,
        _ => return Err(bad_request(INVALID, "name either a user or a group")),
    };
    let named: BTreeSet<&str> = elements(&body["policies"]).iter().filter_map(Value::as_str).collect();
    let changed: Vec<&str> = named.into_iter().filter(|one| user.policies().has(one.as_bytes()) != attaches).collect();
    if changed.is_empty() {
        return Err(bad_request("XMinioAdminPolicyChangeAlreadyApplied", "the policy change is already in effect"));
    }
    let (attached, detached) = if attaches { (&changed[..], &[][..]) } else { (&[][..], &changed[..]) };
    apply(request, &name, attached, detached).await?;
    let member = if attaches { "policiesAttached" } else { "policiesDetached" };
    Ok(encryptor.encrypt(&json!({member: changed, "updatedAt": now()}).to_string()))
}

/// `mc admin policy set` of earlier releases, which replaces all policies of a user or a group.
pub(super) async fn replace(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (user, name) =
        holder(request, request.parameter("userOrGroup")?, request.query.get("isGroup") == Some("true"))?;
    let named = request.parameter("policyName")?.split(',').map(str::trim).filter(|one| !one.is_empty());
    apply(request, &name, &named.collect::<Vec<_>>(), &user.policies().names().collect::<Vec<_>>()).await
}
