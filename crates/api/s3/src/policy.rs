//! Policies over S3: the operations on those of buckets, and the evaluation of all for a request.
//!
//! A request reads the policy once to look for a Deny statement. A permission that the policy grants is looked up again for
//! each command, because the bucket may have been replaced by another user's during a long upload.
//!
//! Deliberately not here: what a policy means ([`commands::blobs::policy`]).

use crate::access::{Settings, has_acls, is_public, settings_of};
use crate::api::Api;
use crate::versions::Target;
use base::TimeMs;
use commands::blobs::config::{ConfigKind, POLICY_SINCE_ROW};
use commands::blobs::policy::{Decision, Peer, Policy, PolicyUser, Principal};
use engine::acl::{Account, note_policy_denial};
use engine::session::S3Request as RequestInfo;
use hyper::header::HeaderValue;
use s3s::dto::{
    DeleteBucketPolicyInput, DeleteBucketPolicyOutput, GetBucketPolicyInput, GetBucketPolicyOutput,
    GetBucketPolicyStatusInput, GetBucketPolicyStatusOutput, PolicyStatus, PutBucketPolicyInput, PutBucketPolicyOutput,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use service::executor::root;
use std::sync::Arc;

const USER_DENIAL: &str = "a policy of the user denies this, or is missing";
const KEY_DENIAL: &str = "the policies of the access key and of its user do not both allow this";

/// What is known about the current request.
#[derive(Default)]
pub struct RequestState {
    operation: String,
    /// The bucket whose settings it has read last, and these settings.
    settings: Option<(String, Arc<Settings>)>,
}

impl Api {
    /// Tells the commands on whose behalf they run. Call it once the requester is final.
    pub(super) async fn begin_operation(&self, operation: &str) {
        *self.request_state.lock() = RequestState { operation: operation.to_owned(), settings: None };
        let (user, id) = (self.requester().account().cloned(), self.request_id.lock().clone());
        let request = RequestInfo { user, operation: operation.to_owned(), id };
        self.executor.lock().await.session().s3_request = Some(Box::new(request));
    }

    fn remember(&self, bucket: &str, settings: Settings) -> Arc<Settings> {
        let settings = Arc::new(settings);
        self.request_state.lock().settings = Some((bucket.to_owned(), Arc::clone(&settings)));
        settings
    }

    /// Reads the settings of a bucket, and keeps them for [`Api::known_settings`].
    pub(super) async fn current_settings(&self, bucket: &str) -> S3Result<Arc<Settings>> {
        Ok(self.remember(bucket, self.settings(bucket).await?))
    }

    /// The settings of a bucket as this request has read them. They may not be committed until another command has run.
    pub(super) async fn known_settings(&self, bucket: &str) -> S3Result<Arc<Settings>> {
        let known = self.request_state.lock().settings.clone();
        if let Some((_, settings)) = known.filter(|(known, _)| known == bucket) {
            return Ok(settings);
        }
        let reply = self.query_as(root(), &[b"BLOB", b"SETTINGS", bucket.as_bytes()], false).await?;
        Ok(self.remember(bucket, settings_of(reply)))
    }

    /// What the policy among these settings says about a command of the requester.
    pub(super) async fn decide(&self, bucket: &str, settings: &Settings, args: &[&[u8]]) -> S3Result<Decision> {
        let Some(text) = settings.get(ConfigKind::Policy.row()) else { return Ok(Decision::Neither) };
        let (requester, is_owner) = (self.requester(), self.owns(bucket, settings).await?);
        // As in MinIO, no policy applies to the root key.
        if requester.account().is_some_and(|account| Arc::ptr_eq(account, root())) {
            return Ok(Decision::Neither);
        }
        let since = TimeMs(settings.get(POLICY_SINCE_ROW).and_then(|ms| ms.parse().ok()).unwrap_or(0));
        let deletions = self.server.host().users().deletions();
        // Otherwise a Deny statement for everyone would keep its author from changing it.
        let replace: [&[u8]; 4] = [b"BLOB", b"SETCONFIG", bucket.as_bytes(), b"POLICY"];
        let is_manager = is_owner
            || requester
                .account()
                .is_some_and(|one| self.ask_policies(one, |user| user.decide(&replace, "")) == Decision::Allow);
        let referer = self.referer.lock().clone();
        let peer = Peer { referer: referer.as_ref().map(HeaderValue::as_bytes), ..self.peer };
        let principal = Principal::new(requester.account().map(Arc::as_ref), is_manager, since, deletions, peer);
        Ok(Policy::stored(text.as_bytes()).decide(principal, args, &self.request_state.lock().operation))
    }

    /// What the requester's own policies say about a command.
    pub(super) fn decide_for_user(&self, args: &[&[u8]]) -> Decision {
        self.decide_for_key(|user| user.decide(args, &self.request_state.lock().operation))
    }

    /// What the policies of the requester's user say. If its access key has a policy, anything which that does not allow is denied.
    pub(super) fn decide_for_key(&self, ask: impl Fn(PolicyUser<'_>) -> Decision) -> Decision {
        match self.ask_requester(ask) {
            (_, Some(Decision::Deny | Decision::Neither)) => Decision::Deny,
            (_, Some(Decision::Allow)) if self.requester().account().is_some_and(|one| Arc::ptr_eq(one, root())) => {
                Decision::Allow
            }
            (by_user, _) => by_user,
        }
    }

    /// The answers of the policies of the requester's user, and of the policy of its access key.
    fn ask_requester(&self, ask: impl Fn(PolicyUser<'_>) -> Decision) -> (Decision, Option<Decision>) {
        let requester = self.requester();
        let Some(account) = requester.account() else { return (Decision::Neither, None) };
        let ask_key = |text| self.ask_policies(account, |user| ask(PolicyUser { key_policy: Some(text), ..user }));
        (self.ask_policies(account, &ask), requester.key_policy().map(ask_key))
    }

    /// Asks the policies of a user about the current request.
    pub(super) fn ask_policies(&self, account: &Account, ask: impl FnOnce(PolicyUser<'_>) -> Decision) -> Decision {
        let referer = self.referer.lock().clone();
        let peer = Peer { referer: referer.as_ref().map(HeaderValue::as_bytes), ..self.peer };
        ask(PolicyUser { users: self.server.host().users(), account, peer, key_policy: None })
    }

    /// Whether the requester's own policies allow a command on a bucket.
    ///
    /// # Errors
    /// They deny it.
    pub(super) fn is_granted_to_user(&self, bucket: &str, args: &[&[u8]]) -> S3Result<bool> {
        match self.decide_for_user(args) {
            Decision::Deny if self.requester().key_policy().is_some() => Err(self.policy_denial(bucket, KEY_DENIAL)),
            Decision::Deny => Err(self.policy_denial(bucket, USER_DENIAL)),
            decision => Ok(decision == Decision::Allow),
        }
    }

    /// Adds a refusal to the ACL log, and returns its error.
    fn policy_denial(&self, bucket: &str, message: &'static str) -> S3Error {
        if let Some(account) = self.requester().account() {
            note_policy_denial(self.server.host(), &self.session_of(account), bucket.as_bytes());
        }
        S3Error::with_message(S3ErrorCode::AccessDenied, message)
    }

    /// Whether the policy among these committed settings allows a command.
    ///
    /// # Errors
    /// It denies the command.
    pub(super) async fn is_granted(&self, bucket: &str, settings: &Settings, args: &[&[u8]]) -> S3Result<bool> {
        let decision = self.decide(bucket, settings, args).await?;
        if decision != Decision::Deny {
            return Ok(decision == Decision::Allow);
        }
        Err(self.policy_denial(bucket, "the policy of the bucket denies this"))
    }

    /// Refuses a command that the policy of its bucket denies.
    pub(super) async fn ensure_not_denied(&self, bucket: &str, args: &[&[u8]]) -> S3Result<()> {
        let settings = self.known_settings(bucket).await?;
        if self.decide(bucket, &settings, args).await? == Decision::Deny {
            // A refusal reveals the policy, so it needs a committed one.
            let settings = self.current_settings(bucket).await?;
            self.is_granted(bucket, &settings, args).await?;
        }
        Ok(())
    }

    /// Whether the requester may use another operation that reads an object, apart from canned ACLs. Logs no refusal.
    pub(super) async fn may_read_as(&self, operation: &str, target: Target<'_>) -> S3Result<bool> {
        let (open, settings) = (target.command("OPEN", &[]), self.known_settings(target.bucket).await?);
        let (open, requester) = (open.slices(), self.requester());
        let operation = std::mem::replace(&mut self.request_state.lock().operation, operation.to_owned());
        let (by_user, by_bucket) = (self.decide_for_user(&open), self.decide(target.bucket, &settings, &open).await);
        self.request_state.lock().operation = operation;
        Ok(match (by_user, by_bucket?) {
            (Decision::Deny, _) | (_, Decision::Deny) => false,
            (Decision::Allow, _) | (_, Decision::Allow) => true,
            (Decision::Neither, Decision::Neither) => {
                requester.account().is_some_and(|account| self.may(account, &open))
                    || self.owner_may(target.bucket, &settings, &open).await?
            }
        })
    }

    /// Refuses a command if the requester's own policies deny it as a part of another operation.
    pub(super) fn ensure_user_not_denied(&self, operation: &str, bucket: &str, args: &[&[u8]]) -> S3Result<()> {
        match self.ask_requester(|user| user.decide(args, operation)) {
            (Decision::Deny, _) => Err(self.policy_denial(bucket, USER_DENIAL)),
            (_, Some(Decision::Deny)) => Err(self.policy_denial(bucket, KEY_DENIAL)),
            _ => Ok(()),
        }
    }

    /// Refuses to copy the tags of an object if a policy denies reading them.
    pub(super) async fn ensure_tags_not_denied(&self, target: Target<'_>) -> S3Result<()> {
        let operation = std::mem::replace(&mut self.request_state.lock().operation, "GetObjectTagging".to_owned());
        let open = target.command("OPEN", &[]);
        let by_user = self.ensure_user_not_denied("GetObjectTagging", target.bucket, &open.slices());
        let by_bucket = self.ensure_not_denied(target.bucket, &open.slices()).await;
        self.request_state.lock().operation = operation;
        by_user.and(by_bucket)
    }
}

pub async fn get(api: &Api, request: S3Request<GetBucketPolicyInput>) -> S3Result<S3Response<GetBucketPolicyOutput>> {
    match api.document(&request.input.bucket, ConfigKind::Policy).await? {
        None => Err(s3_error!(NoSuchBucketPolicy, "the bucket has no policy")),
        policy => Ok(S3Response::new(GetBucketPolicyOutput { policy })),
    }
}

pub async fn status(
    api: &Api,
    request: S3Request<GetBucketPolicyStatusInput>,
) -> S3Result<S3Response<GetBucketPolicyStatusOutput>> {
    let bucket = request.input.bucket;
    let (policy, settings) = (api.document(&bucket, ConfigKind::Policy).await?, api.settings(&bucket).await?);
    let is_public = policy.is_some_and(|text| Policy::stored(text.as_bytes()).is_public())
        || (has_acls(&settings) && is_public(settings.get("acl").map(String::as_str), false));
    let policy_status = Some(PolicyStatus { is_public: Some(is_public) });
    Ok(S3Response::new(GetBucketPolicyStatusOutput { policy_status }))
}

pub async fn put(api: &Api, request: S3Request<PutBucketPolicyInput>) -> S3Result<S3Response<PutBucketPolicyOutput>> {
    let PutBucketPolicyInput { bucket, policy, .. } = request.input;
    api.set_document(&bucket, ConfigKind::Policy, &policy).await.map_err(|mut error| {
        if error.message().is_some_and(|message| message.starts_with(ConfigKind::Policy.error_prefix())) {
            error.set_code(S3ErrorCode::MalformedPolicy);
        }
        error
    })?;
    Ok(S3Response::new(PutBucketPolicyOutput::default()))
}

pub async fn delete(
    api: &Api,
    request: S3Request<DeleteBucketPolicyInput>,
) -> S3Result<S3Response<DeleteBucketPolicyOutput>> {
    api.delete_document(&request.input.bucket, ConfigKind::Policy).await?;
    Ok(S3Response::new(DeleteBucketPolicyOutput::default()))
}
