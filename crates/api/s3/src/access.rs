//! Permissions over S3.
//!
//! An access key stands for a user. Each operation runs BLOB commands, and the user's ACL rules must allow those commands.
//! They must also allow the key `bucket/name`, except in three cases:
//!
//! - The bucket's policy allows the request (`policy.rs`). If it denies the request, nothing else counts.
//! - A canned ACL makes the bucket or object public. That never includes an earlier version, or a lock.
//! - The user owns the bucket. A user without any key pattern may also create buckets, like an S3 account.
//!
//! A policy of the user replaces both the command and the key, or denies the request.
//!
//! Deliberately not here: ACL grants for single users. Policies and ACL SETUSER replace them.
//!
//! Invariant: an unsigned request can do what is public. It has the permissions of the user `default` only if that user needs
//! no password and there is no root key.

use crate::address::{Address, SERVER_HOST};
use crate::api::{Api, bad_request};
use crate::versions::{Target, is_absence};
use crate::{root_key, test_keys};
use base::TimeMs;
use commands::blobs::KeyOptions;
use commands::blobs::policy::{Decision, documents_of, implied_subcommands};
use engine::Session;
use engine::acl::{Account, ROOT_KEY_USER};
use hyper::header::{HeaderMap, REFERER};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::random_id;
use service::executor::{self, root};
use std::collections::HashMap;
use std::sync::Arc;
use wire::value::Value;

/// The sender of a request.
#[derive(Clone, Default)]
pub struct Requester {
    /// `None` without a signature, unless the default user needs no password.
    account: Option<Arc<Account>>,
    is_signed: bool,
    /// It has signed with a key whose secret is well known.
    has_test_key: bool,
    /// Why it does not get the permissions of the default user.
    restriction: Option<String>,
    /// The policy of its access key, which narrows the permissions of the user.
    key_policy: Option<Arc<[u8]>>,
    /// Its access key has an expiry time.
    key_expires: bool,
}

impl Requester {
    /// Whether it has the permissions of a user.
    pub fn has_user(&self) -> bool {
        self.account.is_some()
    }

    /// Whether any web page could have made its signature.
    pub fn has_test_key(&self) -> bool {
        self.has_test_key
    }

    /// Its user, if it has one.
    pub fn account(&self) -> Option<&Arc<Account>> {
        self.account.as_ref()
    }

    /// The policy of its access key, if that has one.
    pub fn key_policy(&self) -> Option<&Arc<[u8]>> {
        self.key_policy.as_ref()
    }

    /// Whether its access key has a policy or an expiry time, which it could evade with another key of its user.
    pub fn has_limited_key(&self) -> bool {
        self.key_policy.is_some() || self.key_expires
    }

    /// Removes the user's permissions. Refusals then give this reason.
    pub fn restrict_to_public(&mut self, reason: String) {
        (self.account, self.restriction) = (None, Some(reason));
    }

    /// The name of its user.
    pub fn name(&self) -> String {
        let name = self.account.as_ref().map_or(&b"anonymous"[..], |account| account.name());
        String::from_utf8_lossy(name).into_owned()
    }
}

/// What a bucket must grant if the user's key patterns do not match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RequiredAccess<'b> {
    /// Only its owner has access.
    Owner(&'b str),
    /// Its listing is public.
    List(&'b str),
    /// It is publicly writable.
    Write(&'b str),
}

/// Settings of a bucket by name.
pub type Settings = HashMap<String, String>;

/// Reads the reply to BLOB SETTINGS.
pub fn settings_of(reply: Value) -> Settings {
    let text = |value: &Value| String::from_utf8_lossy(&value.to_bytes()).into_owned();
    match reply {
        Value::Map(pairs) => pairs.iter().map(|(name, value)| (text(name), text(value))).collect(),
        other => other.elements().chunks(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect(),
    }
}

/// The value of the setting `ownership` that disables ACLs in a bucket.
pub const OWNER_ENFORCED: &str = "BucketOwnerEnforced";

/// Whether a bucket with these settings and its objects can be public.
pub fn has_acls(settings: &Settings) -> bool {
    settings.get("ownership").is_none_or(|ownership| ownership != OWNER_ENFORCED)
}

/// Whether this canned ACL lets other users read.
pub fn is_public(acl: Option<&str>, is_anonymous: bool) -> bool {
    match acl {
        Some("public-read" | "public-read-write") => true,
        Some("authenticated-read") => !is_anonymous,
        _ => false,
    }
}

/// When a bucket was created, from the reply to BLOB STAT.
pub fn creation_time(stat: &Value) -> Option<i64> {
    let Value::Map(pairs) = stat else { return None };
    pairs.iter().find(|(fact, _)| fact.to_bytes() == b"time").map(|(_, time)| time.integer())
}

impl Api {
    pub(super) fn requester(&self) -> Requester {
        self.requester.lock().clone()
    }

    pub(super) fn session_of(&self, account: &Arc<Account>) -> Session {
        let mut session = Session::new(0, self.server.host().users());
        (session.user, session.is_authenticated) = (Arc::clone(account), true);
        session
    }

    pub(super) fn may(&self, account: &Arc<Account>, args: &[&[u8]]) -> bool {
        executor::may(&self.session_of(account), args)
    }

    /// Whether a user may run a command on its own buckets without a key pattern.
    fn may_as_owner(&self, account: &Arc<Account>, args: &[&[u8]]) -> bool {
        executor::may_with_other_keys(&self.session_of(account), args)
    }

    /// Whether the requester may run a command on a public bucket or object.
    fn may_if_public(&self, requester: &Requester, args: &[&[u8]]) -> bool {
        let signer = requester.account.as_ref().filter(|_| requester.is_signed);
        signer.is_none_or(|account| executor::may_with_other_keys(&self.session_of(account), args))
    }

    /// The settings of a bucket, without a permission check.
    pub(super) async fn settings(&self, bucket: &str) -> S3Result<Settings> {
        self.call_as(root(), &[b"BLOB", b"SETTINGS", bucket.as_bytes()]).await.map(settings_of)
    }

    /// Whether the requester owns a bucket with these settings. An earlier user with its name does not count.
    pub(super) async fn owns(&self, bucket: &str, settings: &Settings) -> S3Result<bool> {
        let is_named =
            |account: &Arc<Account>| settings.get("owner").is_some_and(|owner| owner.as_bytes() == account.name());
        let Some(account) = self.requester().account.filter(is_named) else { return Ok(false) };
        let is_current =
            |since| !self.server.host().users().deletions().is_of_earlier_user(account.name(), TimeMs(since));
        let given = settings.get("owner-since").and_then(|since| since.parse().ok()).unwrap_or(0);
        if is_current(given) {
            return Ok(true);
        }
        let stat = self.call_as(root(), &[b"BLOB", b"STAT", bucket.as_bytes()]).await?;
        Ok(creation_time(&stat).is_some_and(is_current))
    }

    /// Whether an existing bucket counts as the requester's when it creates the bucket again. Every bucket is the root
    /// key's, and that of every user whose policy allows creating it. One without an owner is that of every user who may change it.
    pub(super) async fn is_own_bucket(&self, bucket: &str, settings: &Settings) -> S3Result<bool> {
        let Some(account) = self.requester().account else { return Ok(false) };
        let may_change = || self.may(&account, &[b"BLOB", b"SET", bucket.as_bytes(), b"acl", b""]);
        let may_create = self.decide_for_user(&[b"BLOB", b"CREATE", bucket.as_bytes()]) == Decision::Allow;
        let is_shared = may_create || (!settings.contains_key("owner") && may_change());
        Ok(Arc::ptr_eq(&account, root()) || is_shared || self.owns(bucket, settings).await?)
    }

    /// Whether owning a bucket with these settings lets the requester run a command.
    pub(super) async fn owner_may(&self, bucket: &str, settings: &Settings, args: &[&[u8]]) -> S3Result<bool> {
        let may = self.requester().account.is_some_and(|account| self.may_as_owner(&account, args));
        Ok(may && self.owns(bucket, settings).await?)
    }

    /// Refuses a canned ACL that opens something to others, if the bucket has disabled ACLs.
    pub(super) async fn ensure_acl_applies(&self, bucket: &str, acl: &str) -> S3Result<()> {
        if is_public(Some(acl), false) && !has_acls(&self.settings(bucket).await?) {
            return Err(bad_request("AccessControlListNotSupported", "the bucket does not allow ACLs"));
        }
        Ok(())
    }

    /// The user to run a command as, if the requester's own rules or policies allow it.
    fn own_authority<'r>(
        &self,
        requester: &'r Requester,
        bucket: &str,
        args: &[&[u8]],
    ) -> S3Result<Option<&'r Arc<Account>>> {
        let by_policy = self.is_granted_to_user(bucket, args)?.then(root);
        Ok(requester.account.as_ref().filter(|account| self.may(account, args)).or(by_policy))
    }

    /// Checks that the requester may run a command, and returns the user to run it as.
    pub(super) async fn authorize(&self, need: RequiredAccess<'_>, args: &[&[u8]]) -> S3Result<Arc<Account>> {
        let requester = self.requester();
        let (RequiredAccess::Owner(bucket) | RequiredAccess::List(bucket) | RequiredAccess::Write(bucket)) = need;
        for subcommand in implied_subcommands(args) {
            let implied = [args[0], subcommand.as_bytes(), args[2], args[3], b""];
            Box::pin(self.authorize(RequiredAccess::Owner(bucket), &implied)).await?;
        }
        if let Some(account) = self.own_authority(&requester, bucket, args)? {
            self.ensure_not_denied(bucket, args).await?;
            return Ok(Arc::clone(account));
        }
        if !self.may_if_public(&requester, args) {
            return Err(self.denial(args).await);
        }
        let settings = self.current_settings(bucket).await?;
        let acl = settings.get("acl").map(String::as_str).filter(|_| has_acls(&settings));
        let is_allowed = self.is_granted(bucket, &settings, args).await?
            || self.owner_may(bucket, &settings, args).await?
            || match need {
                RequiredAccess::Owner(_) => false,
                RequiredAccess::List(_) => is_public(acl, !requester.is_signed),
                RequiredAccess::Write(_) => acl == Some("public-read-write"),
            };
        if is_allowed { Ok(Arc::clone(root())) } else { Err(self.denial(args).await) }
    }

    /// Runs a command if the requester may.
    pub(super) async fn run(&self, need: RequiredAccess<'_>, args: &[&[u8]]) -> S3Result<Value> {
        self.call_as(&self.authorize(need, args).await?, args).await
    }

    /// The error for a command that the requester may not run. Adds the refusal to the ACL log.
    async fn denial(&self, args: &[&[u8]]) -> S3Error {
        let requester = self.requester();
        if let Some(account) = requester.account.filter(|account| !self.may(account, args))
            && let Err(error) = self.call_as(&account, args).await
        {
            return error;
        }
        s3_error!(AccessDenied, "{}", requester.restriction.as_deref().unwrap_or("the user may not do this"))
    }

    /// Refuses a request that expects another owner of the bucket.
    pub(super) async fn ensure_owner(&self, bucket: &str, expected: Option<&str>) -> S3Result<()> {
        match expected {
            Some(expected) if self.owner_of(bucket).await?.id.as_deref() != Some(expected) => {
                Err(s3_error!(AccessDenied, "the bucket has another owner"))
            }
            _ => Ok(()),
        }
    }

    /// Creates a bucket, which the requester then owns.
    pub(super) async fn create_bucket(
        &self,
        bucket: &str,
        acl: &str,
        tags: &str,
        is_enforced: bool,
        has_lock: bool,
    ) -> S3Result<()> {
        let Some(account) = self.requester().account else { return Err(s3_error!(AccessDenied)) };
        let server_host = self.address.lock().server_host.clone();
        let mut args: Vec<&[u8]> = vec![b"BLOB", b"CREATE", bucket.as_bytes(), b"acl", acl.as_bytes()];
        if let Some(name) = &server_host {
            args.extend([SERVER_HOST.as_bytes(), name.as_bytes()]);
        }
        if has_lock {
            self.ensure_versions_available()?;
            args.insert(3, b"OBJECTLOCK");
        }
        // The root key is not a user, so its buckets have no owner.
        if !Arc::ptr_eq(&account, root()) {
            args.extend([b"owner", account.name()]);
        }
        if !tags.is_empty() {
            args.extend([b"tags", tags.as_bytes()]);
        }
        if is_enforced {
            args.extend([b"ownership", OWNER_ENFORCED.as_bytes()]);
        }
        // Clients such as rclone create their bucket again before each upload.
        let is_allowed = self.is_granted_to_user(bucket, &args)?
            || (self.may_as_owner(&account, &args)
                && (!account.user().has_key_patterns() || self.still_owns(bucket).await?));
        self.call_as(if is_allowed { root() } else { &account }, &args).await.map(drop)
    }

    /// Whether the requester owns a bucket, which might have been removed meanwhile.
    async fn still_owns(&self, bucket: &str) -> S3Result<bool> {
        match self.settings(bucket).await {
            Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => Ok(false),
            settings => self.owns(bucket, &settings?).await,
        }
    }

    /// Whether the ACL rules or the policies of the requester allow a command.
    pub(super) fn has_permission(&self, args: &[&[u8]]) -> bool {
        match self.decide_for_user(args) {
            Decision::Neither => self.requester().account.is_some_and(|account| self.may(&account, args)),
            decision => decision == Decision::Allow,
        }
    }

    /// Refuses a requester that may not learn the names of buckets.
    pub(super) fn ensure_may_list_buckets(&self) -> S3Result<()> {
        if self.has_permission(&[b"BLOB", b"BUCKETS"]) { Ok(()) } else { Err(s3_error!(AccessDenied)) }
    }

    /// Whether the requester's permissions or ownership let it list a prefix of a bucket. Ignores the bucket's policy.
    pub(super) async fn is_listed_bucket(&self, bucket: &str, prefix: &str) -> S3Result<bool> {
        let Some(account) = self.requester().account else { return Ok(false) };
        let list: [&[u8]; 4] = [b"BLOB", b"LIST", bucket.as_bytes(), prefix.as_bytes()];
        Ok(match self.decide_for_user(&list) {
            Decision::Neither if self.may(&account, &list) => true,
            Decision::Neither => self.may_as_owner(&account, &list) && self.still_owns(bucket).await?,
            decision => decision == Decision::Allow,
        })
    }

    /// The names of the buckets that the requester may list.
    pub(super) async fn own_buckets(&self) -> S3Result<Vec<String>> {
        let Some(account) = self.requester().account else { return Ok(Vec::new()) };
        let lists_all = self.decide_for_user(&[b"BLOB", b"BUCKETS"]) == Decision::Allow;
        // As in MinIO, a user with policies needs no further permission to see the buckets that it may list.
        if documents_of(self.server.host().users(), &account.user()).is_empty() && self.requester().key_policy.is_none()
        {
            self.ensure_may_list_buckets()?;
        }
        let mut own = Vec::new();
        for name in self.call_as(root(), &[b"BLOB", b"BUCKETS"]).await?.elements() {
            let name = String::from_utf8_lossy(&name.to_bytes()).into_owned();
            if lists_all || self.is_listed_bucket(&name, "").await? {
                own.push(name);
            }
        }
        if own.is_empty() {
            self.ensure_may_list_buckets()?;
        }
        Ok(own)
    }

    /// The error for a failed conditional write: `NoSuchKey` if the object does not exist, and otherwise `error`.
    pub(super) async fn precondition_error(&self, bucket: &str, key: &str, error: S3Error) -> S3Error {
        match self.open(Target::current(bucket, key)).await {
            Err(absent) if *error.code() == S3ErrorCode::PreconditionFailed => absent,
            _ => error,
        }
    }

    /// Opens an object that the requester may read.
    pub(super) async fn open(&self, Target { bucket, key, version }: Target<'_>) -> S3Result<BlobInfo> {
        let id = version.unwrap_or_default().as_bytes();
        let args: [&[u8]; 6] = [b"BLOB", b"OPEN", bucket.as_bytes(), key.as_bytes(), b"VERSION", id];
        let (requester, args) = (self.requester(), &args[..if version.is_some() { 6 } else { 4 }]);
        if let Some(account) = self.own_authority(&requester, bucket, args)? {
            self.ensure_not_denied(bucket, args).await?;
            return Ok(BlobInfo::of(&self.call_as(account, args).await?));
        }
        if !self.may_if_public(&requester, args) {
            return Err(self.denial(args).await);
        }
        let settings = self.current_settings(bucket).await?;
        let is_granted =
            self.is_granted(bucket, &settings, args).await? || self.owner_may(bucket, &settings, args).await?;
        let is_open = |acl: Option<&str>| is_granted || (has_acls(&settings) && is_public(acl, !requester.is_signed));
        let may_list = is_granted
            || match self.decide(bucket, &settings, &[b"BLOB", b"LIST", bucket.as_bytes(), key.as_bytes()]).await? {
                Decision::Neither => is_open(settings.get("acl").map(String::as_str)),
                decision => decision == Decision::Allow,
            };
        match self.call_as(root(), args).await.map(|reply| BlobInfo::of(&reply)) {
            Ok(found) if is_granted || (found.version.is_current() && is_open(found.property("acl").as_deref())) => {
                Ok(found)
            }
            // Only a client that may list the bucket learns that there is no such object.
            Err(error) if may_list || !is_absence(&error) => Err(error),
            _ => Err(self.denial(args).await),
        }
    }
}

/// The access keys of the server, for `s3s`.
pub struct AccessKeys(pub Arc<Api>);

#[async_trait::async_trait]
impl S3Auth for AccessKeys {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        if let Some(secret) = root_key::secret_of(&self.0.server.settings, id) {
            *self.0.requester.lock() =
                Requester { account: Some(Arc::clone(root())), is_signed: true, ..Requester::default() };
            return Ok(SecretKey::from(secret));
        }
        let found = self.0.call_as(root(), &[b"ACCESSKEY", b"GET", id.as_bytes()]).await?;
        let unknown = || s3_error!(InvalidAccessKeyId, "{}", test_keys::refusal(&self.0.server.settings, id));
        let [user, secret, options @ ..] = found.elements() else { return self.0.use_test_key(id).ok_or_else(unknown) };
        let options = KeyOptions::from_words(options.iter().map(Value::to_bytes));
        if options.is_disabled() || options.expiry_ms().is_some_and(|at| at <= clients::wall_us() / 1000) {
            return Err(s3_error!(InvalidAccessKeyId, "this access key is disabled, or has expired"));
        }
        let account = if user.to_bytes() == ROOT_KEY_USER.as_bytes() {
            root_key::is_set(&self.0.server.settings).then(|| Arc::clone(root()))
        } else {
            self.0.server.host().users().find(&user.to_bytes()).filter(|account| account.user().is_enabled())
        };
        let gone = || s3_error!(InvalidAccessKeyId, "the user of this access key is off or missing; see ACL SETUSER");
        *self.0.requester.lock() = Requester {
            account: Some(account.ok_or_else(gone)?),
            is_signed: true,
            key_policy: options.policy(),
            key_expires: options.expiry_ms().is_some(),
            ..Requester::default()
        };
        Ok(SecretKey::from(String::from_utf8_lossy(&secret.to_bytes()).into_owned()))
    }
}

impl Api {
    /// Resets the state for a new request, whose signature is not verified yet.
    pub(super) fn begin_request(&self, headers: &HeaderMap) {
        *self.referer.lock() = headers.get(REFERER).filter(|referer| !referer.is_empty()).cloned();
        *self.request_id.lock() = random_id(&self.server).to_string();
        self.refresh_unsigned_requester();
        *self.address.lock() = Address::default();
    }

    /// Gives the requester the permissions that an unsigned request has now.
    pub(super) fn refresh_unsigned_requester(&self) {
        *self.requester.lock() = Requester { account: self.open_account(), ..Requester::default() };
    }

    /// The user `default`, if it needs no password here.
    fn open_account(&self) -> Option<Arc<Account>> {
        let users = self.server.host().users();
        (!self.needs_password && users.default_is_open()).then(|| Arc::clone(users.default()))
    }

    /// If `id` is that of a test key, makes it the requester's, and returns its secret.
    fn use_test_key(&self, id: &str) -> Option<SecretKey> {
        let (secret, account) = test_keys::secret_of(&self.server.settings, id).zip(self.open_account())?;
        *self.requester.lock() =
            Requester { account: Some(account), is_signed: true, has_test_key: true, ..Requester::default() };
        Some(SecretKey::from(secret.to_owned()))
    }
}
