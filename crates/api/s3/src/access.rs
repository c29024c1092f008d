//! Permissions over S3.
//!
//! An access key stands for a user. Each operation runs BLOB commands, and the user's ACL rules must allow those commands.
//! They must also allow the key `bucket/name`, except in two cases:
//!
//! - A canned ACL makes the bucket or object public.
//! - The user owns the bucket. A user without any key pattern may also create buckets, like an S3 account.
//!
//! Deliberately not here: grants for single users, and policies. ACL SETUSER has rules for that.
//!
//! Invariant: an unsigned request can do what is public. It has the permissions of the user `default` only if that user needs
//! no password.

use crate::address::Address;
use crate::api::{Api, wrong};
use base::TimeMs;
use commands::Session;
use commands::acl::Account;
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use service::blob_io::blob_info::{BlobInfo, bytes, elements, number};
use service::blob_io::random_id;
use service::executor::{self, root};
use std::collections::HashMap;
use std::sync::Arc;
use wire::value::Value;

/// Who has sent a request.
#[derive(Clone, Default)]
pub struct Visitor {
    /// `None` without a signature, unless the default user needs no password.
    account: Option<Arc<Account>>,
    is_signed: bool,
    /// Why it does not get the permissions of the default user.
    restriction: Option<String>,
}

impl Visitor {
    /// Whether it has the permissions of a user.
    pub fn has_user(&self) -> bool {
        self.account.is_some()
    }

    /// Takes the permissions of its user away. Refusals then give this reason.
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
pub enum Need<'b> {
    /// Only its owner may.
    Owner(&'b str),
    /// Its listing is public.
    List(&'b str),
    /// Anybody may write into it.
    Write(&'b str),
}

/// Settings of a bucket by name.
pub type Settings = HashMap<String, String>;

/// The value of the setting `ownership` that disables ACLs in a bucket.
pub const OWNER_ENFORCED: &str = "BucketOwnerEnforced";

/// Whether a bucket with these settings and its objects can be public.
fn has_acls(settings: &Settings) -> bool {
    settings.get("ownership").is_none_or(|ownership| ownership != OWNER_ENFORCED)
}

/// Whether these rules let others read.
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
    pairs.iter().find(|(fact, _)| bytes(fact) == b"time").map(|(_, time)| number(time))
}

impl Api {
    pub(super) fn visitor(&self) -> Visitor {
        self.visitor.lock().clone()
    }

    fn session_of(&self, account: &Arc<Account>) -> Session {
        let mut session = Session::new(0, self.server.host().users());
        (session.user, session.is_authenticated) = (Arc::clone(account), true);
        session
    }

    fn may(&self, account: &Arc<Account>, words: &[&[u8]]) -> bool {
        executor::may(&self.session_of(account), words)
    }

    /// Whether a user may run a command on its own buckets without a key pattern.
    fn may_as_owner(&self, account: &Arc<Account>, words: &[&[u8]]) -> bool {
        executor::may_with_other_keys(&self.session_of(account), words)
    }

    /// Whether the visitor may run a command on what is public.
    fn may_if_public(&self, visitor: &Visitor, words: &[&[u8]]) -> bool {
        let signer = visitor.account.as_ref().filter(|_| visitor.is_signed);
        signer.is_none_or(|account| executor::may_with_other_keys(&self.session_of(account), words))
    }

    /// The settings of a bucket, without a check of rights.
    pub(super) async fn settings(&self, bucket: &str) -> S3Result<Settings> {
        let reply = self.call_as(root(), &[b"BLOB", b"SETTINGS", bucket.as_bytes()]).await?;
        let text = |value: &Value| String::from_utf8_lossy(&bytes(value)).into_owned();
        Ok(match reply {
            Value::Map(pairs) => pairs.iter().map(|(name, value)| (text(name), text(value))).collect(),
            other => elements(&other).chunks(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect(),
        })
    }

    /// Whether the visitor owns a bucket with these settings. An earlier user with its name does not count.
    pub(super) async fn owns(&self, bucket: &str, settings: &Settings) -> S3Result<bool> {
        let is_named =
            |account: &Arc<Account>| settings.get("owner").is_some_and(|owner| owner.as_bytes() == account.name());
        let Some(account) = self.visitor().account.filter(is_named) else { return Ok(false) };
        let is_current =
            |since| !self.server.host().users().deletions().is_of_earlier_user(account.name(), TimeMs(since));
        let given = settings.get("owner-since").and_then(|since| since.parse().ok()).unwrap_or(0);
        if is_current(given) {
            return Ok(true);
        }
        let stat = self.call_as(root(), &[b"BLOB", b"STAT", bucket.as_bytes()]).await?;
        Ok(creation_time(&stat).is_some_and(is_current))
    }

    /// Whether owning a bucket with these settings lets the visitor run a command.
    async fn owner_may(&self, bucket: &str, settings: &Settings, words: &[&[u8]]) -> S3Result<bool> {
        let may = self.visitor().account.is_some_and(|account| self.may_as_owner(&account, words));
        Ok(may && self.owns(bucket, settings).await?)
    }

    /// Refuses a canned ACL that opens something to others, if the bucket has disabled ACLs.
    pub(super) async fn ensure_acl_applies(&self, bucket: &str, acl: &str) -> S3Result<()> {
        if is_public(Some(acl), false) && !has_acls(&self.settings(bucket).await?) {
            return Err(wrong("AccessControlListNotSupported", "the bucket does not allow ACLs"));
        }
        Ok(())
    }

    /// Checks that the visitor may run a command, and returns the user to run it as.
    pub(super) async fn authorize(&self, need: Need<'_>, words: &[&[u8]]) -> S3Result<Arc<Account>> {
        let visitor = self.visitor();
        if let Some(account) = visitor.account.as_ref().filter(|account| self.may(account, words)) {
            return Ok(Arc::clone(account));
        }
        if !self.may_if_public(&visitor, words) {
            return Err(self.denial(words).await);
        }
        let (Need::Owner(bucket) | Need::List(bucket) | Need::Write(bucket)) = need;
        let settings = self.settings(bucket).await?;
        let acl = settings.get("acl").map(String::as_str).filter(|_| has_acls(&settings));
        let is_allowed = self.owner_may(bucket, &settings, words).await?
            || match need {
                Need::Owner(_) => false,
                Need::List(_) => is_public(acl, !visitor.is_signed),
                Need::Write(_) => acl == Some("public-read-write"),
            };
        if is_allowed { Ok(Arc::clone(root())) } else { Err(self.denial(words).await) }
    }

    /// Runs a command if the visitor may.
    pub(super) async fn run(&self, need: Need<'_>, words: &[&[u8]]) -> S3Result<Value> {
        self.call_as(&self.authorize(need, words).await?, words).await
    }

    /// The error for a command that the visitor may not run. Adds the refusal to the ACL log.
    async fn denial(&self, words: &[&[u8]]) -> S3Error {
        let visitor = self.visitor();
        if let Some(account) = visitor.account.filter(|account| !self.may(account, words))
            && let Err(error) = self.call_as(&account, words).await
        {
            return error;
        }
        s3_error!(AccessDenied, "{}", visitor.restriction.as_deref().unwrap_or("the user may not do this"))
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

    /// Creates a bucket, which its visitor then owns.
    pub(super) async fn create_bucket(&self, bucket: &str, acl: &str, is_enforced: bool) -> S3Result<()> {
        let Some(account) = self.visitor().account else { return Err(s3_error!(AccessDenied)) };
        let mut words: Vec<&[u8]> =
            vec![b"BLOB", b"CREATE", bucket.as_bytes(), b"owner", account.name(), b"acl", acl.as_bytes()];
        if is_enforced {
            words.extend([b"ownership", OWNER_ENFORCED.as_bytes()]);
        }
        // Clients such as rclone create their bucket again before each upload.
        let is_owner = self.may_as_owner(&account, &words)
            && (!account.user().has_key_patterns() || self.owns_still(bucket).await?);
        self.call_as(if is_owner { root() } else { &account }, &words).await.map(drop)
    }

    /// Whether the visitor owns a bucket, which might have been removed meanwhile.
    async fn owns_still(&self, bucket: &str) -> S3Result<bool> {
        match self.settings(bucket).await {
            Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => Ok(false),
            settings => self.owns(bucket, &settings?).await,
        }
    }

    /// The names of the buckets that the visitor may list.
    pub(super) async fn own_buckets(&self) -> S3Result<Vec<String>> {
        let Some(account) = self.visitor().account else { return Ok(Vec::new()) };
        if !self.may(&account, &[b"BLOB", b"BUCKETS"]) {
            return Err(s3_error!(AccessDenied));
        }
        let mut own = Vec::new();
        for name in elements(&self.call_as(root(), &[b"BLOB", b"BUCKETS"]).await?) {
            let name = String::from_utf8_lossy(&bytes(name)).into_owned();
            let list: [&[u8]; 4] = [b"BLOB", b"LIST", name.as_bytes(), b""];
            if self.may(&account, &list) || (self.may_as_owner(&account, &list) && self.owns_still(&name).await?) {
                own.push(name);
            }
        }
        Ok(own)
    }

    /// What to answer if a condition does not hold: that there is no object, if that is why.
    pub(super) async fn unfit(&self, bucket: &str, key: &str, error: S3Error) -> S3Error {
        match self.open(bucket, key).await {
            Err(absent) if *error.code() == S3ErrorCode::PreconditionFailed => absent,
            _ => error,
        }
    }

    /// Looks at an object that the visitor may read.
    pub(super) async fn open(&self, bucket: &str, key: &str) -> S3Result<BlobInfo> {
        let (visitor, words) = (self.visitor(), [&b"BLOB"[..], b"OPEN", bucket.as_bytes(), key.as_bytes()]);
        if let Some(account) = visitor.account.as_ref().filter(|account| self.may(account, &words)) {
            return Ok(BlobInfo::of(&self.call_as(account, &words).await?));
        }
        if !self.may_if_public(&visitor, &words) {
            return Err(self.denial(&words).await);
        }
        let settings = self.settings(bucket).await?;
        let is_owner = self.owner_may(bucket, &settings, &words).await?;
        let is_open = |acl: Option<&str>| is_owner || (has_acls(&settings) && is_public(acl, !visitor.is_signed));
        let may_list = is_open(settings.get("acl").map(String::as_str));
        match self.call_as(root(), &words).await.map(|reply| BlobInfo::of(&reply)) {
            Ok(found) if is_open(found.property("acl").as_deref()) => Ok(found),
            // Only a client that may list the bucket learns that there is no such object.
            Err(error) if may_list || *error.code() != S3ErrorCode::NoSuchKey => Err(error),
            _ => Err(self.denial(&words).await),
        }
    }
}

/// The access keys of the server, for `s3s`.
pub struct Keys(pub Arc<Api>);

#[async_trait::async_trait]
impl S3Auth for Keys {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        let found = self.0.call_as(root(), &[b"ACCESSKEY", b"GET", id.as_bytes()]).await?;
        let unknown = || {
            s3_error!(InvalidAccessKeyId, "this access key is unknown or suspended; `larder keys add USER` creates one")
        };
        let [user, secret] = elements(&found) else { return Err(unknown()) };
        let account = self.0.server.host().users().find(&bytes(user)).filter(|account| account.user().is_enabled());
        let gone = || s3_error!(InvalidAccessKeyId, "the user of this access key is off or missing; see ACL SETUSER");
        *self.0.visitor.lock() =
            Visitor { account: Some(account.ok_or_else(gone)?), is_signed: true, restriction: None };
        Ok(SecretKey::from(String::from_utf8_lossy(&bytes(secret)).into_owned()))
    }
}

impl Api {
    /// A new request begins, of which no signature has been checked.
    pub(super) fn welcome(&self) {
        *self.request_id.lock() = random_id(&self.server).to_string();
        let users = self.server.host().users();
        let account = (!self.needs_password && users.default_is_open()).then(|| Arc::clone(users.default()));
        *self.visitor.lock() = Visitor { account, ..Visitor::default() };
        *self.address.lock() = Address::default();
    }
}
