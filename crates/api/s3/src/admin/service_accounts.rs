//! `mc admin user svcacct` and `mc admin accesskey`. A service account is any access key of a user except the one with its name.
//!
//! Deliberately not here: temporary credentials (STS).
//!
//! Invariant: only a requester with all permissions reaches the service accounts of the root key.

use super::request::{AdminRequest, INVALID, not_found};
use crate::api::bad_request;
use crate::documents::elements;
use crate::listing::text;
use crate::root_key;
use commands::blobs::policy::documents_of;
use commands::blobs::{KeyOptions, generate_access_key};
use engine::acl::ROOT_KEY_USER;
use jiff::Timestamp;
use s3s::{S3Result, s3_error};
use serde_json::{Map, Value as Json, json};
use service::executor::root;
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::value::Value;

/// A user with this many service accounts needs an administrator to get another one.
const OWN_KEYS_MAX: usize = 100;
/// The expiry time of a key that has none. `mc` cannot list a key without one.
const NEVER: &str = "1970-01-01T00:00:00Z";
/// The members of a request that creates a key, and of one that changes it.
const MEMBERS: [&str; 5] = ["status", "expiration", "policy", "name", "description"];
const NEW_MEMBERS: [&str; 5] = ["newStatus", "newExpiration", "newPolicy", "newName", "newDescription"];

struct Key {
    id: String,
    user: String,
    options: KeyOptions,
}

/// The user of the requester, as ACCESSKEY names it.
fn own_user(request: &AdminRequest<'_>) -> String {
    let requester = request.api.requester();
    let is_root = requester.account().is_some_and(|account| Arc::ptr_eq(account, root()));
    if is_root { ROOT_KEY_USER.to_owned() } else { requester.name() }
}

/// The name by which clients know a user.
fn shown_name(request: &AdminRequest<'_>, user: &str) -> String {
    if user == ROOT_KEY_USER { root_key::id(&request.api.server.settings) } else { user.to_owned() }
}

/// Refuses a user whose service accounts the requester may not manage.
fn ensure_reachable(request: &AdminRequest<'_>, user: &str) -> S3Result<()> {
    if !request.has_action && user != own_user(request) {
        return Err(s3_error!(AccessDenied, "the service accounts of other users need a policy such as consoleAdmin"));
    }
    if user != ROOT_KEY_USER {
        return request.user(user).map(drop);
    }
    if request.api.requester().account().is_none_or(|account| account.is_limited()) {
        return Err(s3_error!(AccessDenied, "the service accounts of the root key need the root key"));
    }
    Ok(())
}

/// The user that a client names, as ACCESSKEY names it. An empty name means the requester.
fn target_user(request: &AdminRequest<'_>, name: &str) -> S3Result<String> {
    let user = match name {
        "" => own_user(request),
        _ if root_key::secret_of(&request.api.server.settings, name).is_some() => ROOT_KEY_USER.to_owned(),
        _ => name.to_owned(),
    };
    ensure_reachable(request, &user).map(|()| user)
}

async fn find(request: &AdminRequest<'_>, id: &str) -> S3Result<Option<Key>> {
    let found = request.api.call_as(root(), &[b"ACCESSKEY", b"GET", id.as_bytes()]).await?;
    let [user, _, options @ ..] = found.elements() else { return Ok(None) };
    let options = KeyOptions::from_words(options.iter().map(Value::to_bytes));
    Ok(Some(Key { id: id.to_owned(), user: text(user), options }).filter(|key| key.user != id))
}

/// The service account that the request names.
async fn named(request: &AdminRequest<'_>) -> S3Result<Key> {
    let id = request.parameter("accessKey")?;
    let absent = || not_found("XMinioInvalidIAMCredentials", format!("there is no service account {id:?}"));
    let key = find(request, id).await?.ok_or_else(absent)?;
    ensure_reachable(request, &key.user).map(|()| key)
}

/// The service accounts of each of these users.
async fn keys_of(request: &AdminRequest<'_>, users: Vec<String>) -> S3Result<BTreeMap<String, Vec<Key>>> {
    let mut keys: BTreeMap<String, Vec<Key>> = users.into_iter().map(|user| (user, Vec::new())).collect();
    let listed = request.api.call_as(root(), &[b"ACCESSKEY", b"LIST"]).await?;
    for row in listed.elements() {
        if let [id, user, ..] = row.elements()
            && let Some(own) = keys.get_mut(&text(user))
        {
            own.extend(find(request, &text(id)).await?.filter(|key| key.user == text(user)));
        }
    }
    Ok(keys)
}

/// A member of a body that is a string; empty if it is absent.
fn string<'b>(body: &'b Json, name: &str) -> S3Result<&'b str> {
    match &body[name] {
        Json::Null => Ok(""),
        value => value.as_str().ok_or_else(|| bad_request(INVALID, format!("{name} must be a string"))),
    }
}

/// The value of the option EXPIRES. MinIO's clients send the year 1 or 1970 for "never".
fn parse_expiry(time: &str) -> S3Result<String> {
    let time: Timestamp = time.parse().map_err(|_| bad_request(INVALID, "the expiration is not a time of RFC 3339"))?;
    match time.as_millisecond() {
        ..=0 => Ok(String::new()),
        ms if ms <= clients::wall_us() / 1000 => Err(bad_request(INVALID, "the expiration must be in the future")),
        ms => Ok(ms.to_string()),
    }
}

/// The options of ACCESSKEY ADD for these members of a body.
fn options_of(body: &Json, [status, expiration, policy, name, description]: [&str; 5]) -> S3Result<Vec<String>> {
    let mut options = Vec::new();
    let mut add = |keyword: &str, value: &str| options.extend([keyword.to_owned(), value.to_owned()]);
    match string(body, status)? {
        "" => {}
        "on" | "enabled" => add("STATUS", "on"),
        "off" | "disabled" => add("STATUS", "off"),
        _ => return Err(bad_request(INVALID, "the status of a service account is on or off")),
    }
    match string(body, expiration)? {
        "" => {}
        time => add("EXPIRES", &parse_expiry(time)?),
    }
    let is_blank = |value: &Json| value.is_null() || *value == "" || value.as_array().is_some_and(Vec::is_empty);
    match &body[policy] {
        Json::Null => {}
        // As in MinIO, `{}` removes the policy.
        Json::Object(members) if members.values().all(is_blank) => add("POLICY", ""),
        document => add("POLICY", &document.to_string()),
    }
    for (keyword, member) in [("NAME", name), ("DESCRIPTION", description)] {
        match string(body, member)? {
            "" => {}
            value => add(keyword, value),
        }
    }
    Ok(options)
}

async fn store(request: &AdminRequest<'_>, key: &[&str], options: &[String]) -> S3Result<Vec<u8>> {
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    request.run_with_policy(&[&["ACCESSKEY", "ADD"][..], key, &options[..]].concat()).await
}

fn expiration(key: &Key) -> Option<String> {
    Some(Timestamp::from_millisecond(key.options.expiry_ms()?).unwrap_or(Timestamp::MAX).to_string())
}

fn describe(request: &AdminRequest<'_>, key: &Key) -> Json {
    let option = |name| String::from_utf8_lossy(key.options.find(name).unwrap_or_default());
    json!({
        "accessKey": key.id,
        "parentUser": shown_name(request, &key.user),
        "accountStatus": if key.options.is_disabled() { "off" } else { "on" },
        "impliedPolicy": key.options.policy().is_none(),
        "name": option("name"),
        "description": option("description"),
        "expiration": expiration(key).unwrap_or_else(|| NEVER.to_owned()),
    })
}

/// The key's own policy, or else the statements of all policies of its user.
fn policy_text(request: &AdminRequest<'_>, key: &Key) -> String {
    if let Some(own) = key.options.policy() {
        return String::from_utf8_lossy(&own).into_owned();
    }
    let mut statements = Vec::new();
    if let Some(account) = request.users().find(key.user.as_bytes()) {
        for document in documents_of(request.users(), &account.user()).into_iter().flatten() {
            let document: Json = serde_json::from_slice(&document).unwrap_or_default();
            statements.extend_from_slice(elements(&document["Statement"]));
        }
    } else {
        statements.push(json!({"Effect": "Allow", "Action": ["admin:*"]}));
        statements.push(json!({"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]}));
    }
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub(super) async fn add(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (server, body) = (&request.api.server, request.decrypt().await?);
    let encryptor = request.encryptor().await?;
    let user = target_user(request, string(&body, "targetUser")?)?;
    let (random_id, random_secret) = generate_access_key(server.host());
    let given_or = |member, random: &[u8]| {
        let random = String::from_utf8_lossy(random).into_owned();
        string(&body, member).map(|given| if given.is_empty() { random } else { given.to_owned() })
    };
    let (id, secret) = (given_or("accessKey", &random_id)?, given_or("secretKey", &random_secret)?);
    if request.users().find(id.as_bytes()).is_some() || root_key::secret_of(&server.settings, &id).is_some() {
        return Err(bad_request(INVALID, "this access key is the root key, or the name of a user"));
    }
    if !request.has_action && OWN_KEYS_MAX <= keys_of(request, vec![user.clone()]).await?.values().flatten().count() {
        return Err(bad_request(INVALID, format!("a user can give itself at most {OWN_KEYS_MAX} service accounts")));
    }
    store(request, &[&user, &id, &secret], &options_of(&body, MEMBERS)?).await?;
    let expiration = Some(string(&body, "expiration")?).filter(|time| !time.is_empty()).unwrap_or(NEVER);
    let response = json!({"credentials": {"accessKey": id, "secretKey": secret, "expiration": expiration}});
    Ok(encryptor.encrypt(&response.to_string()))
}

/// Changes only what the request names, with one command. So concurrent requests do not undo each other.
pub(super) async fn update(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (key, body) = (named(request).await?, request.decrypt().await?);
    let args = [&key.user, &key.id, string(&body, "newSecretKey")?, "UPDATE"];
    store(request, &args, &options_of(&body, NEW_MEMBERS)?).await
}

pub(super) async fn remove(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let key = named(request).await?;
    request.run(&["ACCESSKEY", "DEL", &key.id]).await
}

pub(super) async fn get(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let key = named(request).await?;
    let mut info = describe(request, &key);
    info["expiration"] = expiration(&key).into();
    info["policy"] = policy_text(request, &key).into();
    (info["userType"], info["userProvider"]) = ("Service Account".into(), "builtin".into());
    request.encrypt(&info).await
}

pub(super) async fn list(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let user = target_user(request, request.query.get("user").unwrap_or_default())?;
    let keys = keys_of(request, vec![user]).await?;
    let accounts: Vec<Json> = keys.values().flatten().map(|key| describe(request, key)).collect();
    request.encrypt(&json!({"accounts": accounts})).await
}

/// `mc admin accesskey list`: the keys of the named users, of all users, or of the requester.
pub(super) async fn list_by_user(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (lists_keys, omits_empty) = match request.query.get("listType").unwrap_or("all") {
        "all" => (true, false),
        "svcacc-only" => (true, true),
        "users-only" => (false, false),
        "sts-only" => (false, true),
        _ => return Err(bad_request(INVALID, "listType is all, users-only, svcacc-only or sts-only")),
    };
    let mut users: Vec<String> =
        request.query.all("users").map(|name| target_user(request, name)).collect::<S3Result<_>>()?;
    if request.query.get("all") == Some("true") {
        if !request.has_action {
            // `mc` recognizes this message, and then asks for the keys of the requester.
            return Err(s3_error!(AccessDenied, "Access Denied."));
        }
        users.extend(request.users().all().iter().map(|(name, _)| String::from_utf8_lossy(name).into_owned()));
        users.extend(root_key::is_set(&request.api.server.settings).then(|| ROOT_KEY_USER.to_owned()));
        users.retain(|user| ensure_reachable(request, user).is_ok());
    } else if users.is_empty() {
        users.push(target_user(request, "")?);
    }
    let mut listed = Map::new();
    for (user, keys) in keys_of(request, users).await? {
        let accounts: Vec<Json> = keys.iter().filter(|_| lists_keys).map(|key| describe(request, key)).collect();
        if !(omits_empty && accounts.is_empty()) {
            listed.insert(shown_name(request, &user), json!({"serviceAccounts": accounts, "stsKeys": []}));
        }
    }
    request.encrypt(&Json::Object(listed)).await
}
