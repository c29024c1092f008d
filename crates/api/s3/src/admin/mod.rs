//! The users, policies and quotas of MinIO's admin API, under `/minio/admin/v3/` and `/minio/admin/v4/` (ADR 0084).
//!
//! | file | contents |
//! |---|---|
//! | `users.rs` | `mc admin user` |
//! | `service_accounts.rs` | `mc admin user svcacct`, `mc admin accesskey` |
//! | `groups.rs` | `mc admin group` |
//! | `policies.rs` | `mc admin policy` |
//! | `usage.rs` | `mc admin info`, `mc quota` |
//! | `restart.rs` | `mc admin service restart` |
//! | `request.rs` | what these handlers read from a request, and their errors |
//! | `cipher.rs` | the encryption of bodies |
//!
//! Deliberately not here: the management of servers and disks.
//!
//! Invariants:
//! - A request needs the root key, a user with all permissions, or a policy with its action. A user needs none to add, read
//!   and remove its own service accounts.
//! - It changes only groups and users with the rule `s3-user`, and gives them no password and no command. So it opens no other protocol.

mod cipher;
mod groups;
mod policies;
mod request;
mod restart;
mod service_accounts;
mod usage;
mod users;

use crate::api::Api;
use crate::query::Query;
use crate::signature::Signing;
use commands::blobs::policy::Decision;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode, Uri};
use request::AdminRequest;
use s3s::route::S3Route;
use s3s::{Body, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use serde_json::json;
use std::sync::Arc;

/// Larger than any valid policy.
const BODY_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
enum Operation {
    AddUser,
    RemoveUser,
    SetUserStatus,
    GetUser,
    ListUsers,
    AddPolicy,
    RemovePolicy,
    GetPolicy,
    ListPolicies,
    ListAttachments,
    Attach,
    Detach,
    SetPolicies,
    AddKey,
    UpdateKey,
    RemoveKey,
    GetKey,
    ListKeys,
    ListKeysByUser,
    ChangeGroup,
    SetGroupStatus,
    GetGroup,
    ListGroups,
    Info,
    DataUsage,
    GetQuota,
    SetQuota,
    Restart,
}

/// The rest of a path after the version of the API.
fn endpoint(parts: &Parts) -> Option<&str> {
    Some(parts.uri.path().strip_prefix("/minio/admin/v")?.split_once('/')?.1)
}

fn is_from_madmin(parts: &Parts) -> bool {
    parts.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).is_some_and(|agent| agent.contains("madmin-go"))
}

async fn lacks_minio_bucket(api: &Api) -> bool {
    api.settings("minio").await.is_err_and(|error| *error.code() == S3ErrorCode::NoSuchBucket)
}

/// Whether a request is for a part of the API that is not here.
pub async fn is_unsupported(api: &Api, parts: &Parts) -> bool {
    let is_unknown = endpoint(parts).is_some() && Operation::of(parts).is_none();
    is_unknown && (is_from_madmin(parts) || lacks_minio_bucket(api).await)
}

impl Operation {
    fn of(parts: &Parts) -> Option<Operation> {
        Some(match (endpoint(parts)?, parts.method.as_str()) {
            ("add-user", "PUT") => Operation::AddUser,
            ("remove-user", "DELETE") => Operation::RemoveUser,
            ("set-user-status", "PUT") => Operation::SetUserStatus,
            ("user-info", "GET") => Operation::GetUser,
            ("list-users", "GET") => Operation::ListUsers,
            ("add-canned-policy", "PUT") => Operation::AddPolicy,
            ("remove-canned-policy", "DELETE") => Operation::RemovePolicy,
            ("info-canned-policy", "GET") => Operation::GetPolicy,
            ("list-canned-policies", "GET") => Operation::ListPolicies,
            ("idp/builtin/policy-entities", "GET") => Operation::ListAttachments,
            ("idp/builtin/policy/attach", "POST") => Operation::Attach,
            ("idp/builtin/policy/detach", "POST") => Operation::Detach,
            ("set-user-or-group-policy", "PUT") => Operation::SetPolicies,
            ("add-service-account", "PUT") => Operation::AddKey,
            ("update-service-account", "POST") => Operation::UpdateKey,
            ("delete-service-account", "DELETE") => Operation::RemoveKey,
            ("info-service-account" | "info-access-key", "GET") => Operation::GetKey,
            ("list-service-accounts", "GET") => Operation::ListKeys,
            ("list-access-keys-bulk", "GET") => Operation::ListKeysByUser,
            ("update-group-members", "PUT") => Operation::ChangeGroup,
            ("set-group-status", "PUT") => Operation::SetGroupStatus,
            ("group", "GET") => Operation::GetGroup,
            ("groups", "GET") => Operation::ListGroups,
            ("info", "GET") => Operation::Info,
            ("datausageinfo", "GET") => Operation::DataUsage,
            ("get-bucket-quota", "GET") => Operation::GetQuota,
            ("set-bucket-quota", "PUT") => Operation::SetQuota,
            ("service", "POST") if Query::of(&parts.uri).ok()?.get("action") == Some("restart") => Operation::Restart,
            _ => return None,
        })
    }

    /// The actions of which a policy must allow one.
    fn actions(self, query: &Query) -> &'static [&'static str] {
        match self {
            Operation::AddUser => &["CreateUser"],
            Operation::RemoveUser => &["DeleteUser"],
            Operation::SetUserStatus if query.get("status") == Some("enabled") => &["EnableUser"],
            Operation::SetUserStatus => &["DisableUser"],
            Operation::GetUser => &["GetUser"],
            Operation::ListUsers | Operation::ListAttachments => &["ListUsers"],
            Operation::AddPolicy => &["CreatePolicy"],
            Operation::RemovePolicy => &["DeletePolicy"],
            Operation::GetPolicy => &["GetPolicy"],
            Operation::ListPolicies => &["ListUserPolicies"],
            Operation::AddKey => &["CreateServiceAccount"],
            Operation::UpdateKey => &["UpdateServiceAccount"],
            Operation::RemoveKey => &["RemoveServiceAccount"],
            Operation::GetKey | Operation::ListKeys | Operation::ListKeysByUser => &["ListServiceAccounts"],
            // The body says which of them it needs, so the handler checks again.
            Operation::ChangeGroup => &["AddUserToGroup", "RemoveUserFromGroup"],
            Operation::SetGroupStatus if query.get("status") == Some("enabled") => &["EnableGroup"],
            Operation::SetGroupStatus => &["DisableGroup"],
            Operation::GetGroup => &["GetGroup"],
            Operation::ListGroups => &["ListGroups"],
            Operation::Info => &["ServerInfo"],
            Operation::DataUsage => &["DataUsageInfo"],
            Operation::GetQuota => &["GetBucketQuota"],
            Operation::SetQuota => &["SetBucketQuota"],
            Operation::Restart => &["ServiceRestart"],
            Operation::Attach | Operation::Detach | Operation::SetPolicies => {
                &["AttachUserOrGroupPolicy", "UpdatePolicyAssociation"]
            }
        }
    }

    /// Whether a user may run it on its own service accounts without its action.
    fn is_self_service(self) -> bool {
        use Operation::{AddKey, GetKey, ListKeys, ListKeysByUser, RemoveKey};
        matches!(self, AddKey | RemoveKey | GetKey | ListKeys | ListKeysByUser)
    }

    /// The status of its success.
    fn status(self) -> StatusCode {
        if matches!(self, Operation::UpdateKey | Operation::RemoveKey) {
            StatusCode::NO_CONTENT
        } else {
            StatusCode::OK
        }
    }

    /// Returns the body of the response.
    async fn run(self, request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
        match self {
            Operation::AddUser => users::add(request).await,
            Operation::RemoveUser => users::remove(request).await,
            Operation::SetUserStatus => users::set_status(request).await,
            Operation::GetUser => users::get(request),
            Operation::ListUsers => users::list(request).await,
            Operation::AddPolicy => policies::add(request).await,
            Operation::RemovePolicy => policies::remove(request).await,
            Operation::GetPolicy => policies::get(request),
            Operation::ListPolicies => Ok(policies::list(request)),
            Operation::ListAttachments => policies::list_attachments(request).await,
            Operation::Attach => policies::change(request, true).await,
            Operation::Detach => policies::change(request, false).await,
            Operation::SetPolicies => policies::replace(request).await,
            Operation::AddKey => service_accounts::add(request).await,
            Operation::UpdateKey => service_accounts::update(request).await,
            Operation::RemoveKey => service_accounts::remove(request).await,
            Operation::GetKey => service_accounts::get(request).await,
            Operation::ListKeys => service_accounts::list(request).await,
            Operation::ListKeysByUser => service_accounts::list_by_user(request).await,
            Operation::ChangeGroup => groups::change(request).await,
            Operation::SetGroupStatus => groups::set_status(request).await,
            Operation::GetGroup => groups::get(request),
            Operation::ListGroups => Ok(groups::list(request)),
            Operation::Info => usage::info(request).await,
            Operation::DataUsage => usage::data_usage(request).await,
            Operation::GetQuota => usage::quota(request).await,
            Operation::SetQuota => usage::set_quota(request).await,
            Operation::Restart => Ok(restart::decline(request)),
        }
    }
}

/// The route for one request. `s3s` calls it after it has verified the signature.
pub struct AdminRoute {
    api: Arc<Api>,
    operation: Operation,
    /// The name of the operation in the path.
    endpoint: String,
}

impl AdminRoute {
    /// The route of a request to this API. If the bucket `minio` exists, other clients than MinIO's own address its objects.
    pub async fn of(api: &Arc<Api>, parts: &Parts) -> Option<AdminRoute> {
        let operation = Operation::of(parts).filter(|_| !api.is_virtual_hosted(&parts.headers))?;
        // The holder of a presigned URL for an object chooses the user agent.
        let is_presigned = Signing::noted_in(&parts.extensions).is_presigned();
        let is_admin = (is_from_madmin(parts) && !is_presigned) || lacks_minio_bucket(api).await;
        let endpoint = endpoint(parts).filter(|_| is_admin)?.to_owned();
        Some(AdminRoute { api: Arc::clone(api), operation, endpoint })
    }

    /// Returns [`AdminRequest::has_action`].
    async fn authorize(&self, request: &S3Request<Body>, query: &Query) -> S3Result<bool> {
        let api = &self.api;
        api.check_development_host(&request.headers)?;
        if api.requester().has_test_key() {
            api.check_page("Admin", &request.method, &request.headers).await?;
        }
        api.ensure_slot()?;
        let requester = api.requester();
        // A new user, policy or key would outlast its limits.
        if requester.has_limited_key() && request.method != Method::GET {
            return Err(s3_error!(AccessDenied, "a key with a policy or an expiry time can only read the admin API"));
        }
        let decision = api.decide_for_key(|user| user.decide_admin(self.operation.actions(query)));
        let is_undecided = decision == Decision::Neither;
        let has_action =
            decision == Decision::Allow || (is_undecided && requester.account().is_some_and(|one| !one.is_limited()));
        let serves_itself = is_undecided && self.operation.is_self_service() && !requester.has_limited_key();
        let is_allowed =
            has_action || (serves_itself && requester.account().is_some_and(|one| one.user().policies().is_managed()));
        if !is_allowed {
            return Err(s3_error!(AccessDenied, "this needs the root key, or a policy such as consoleAdmin"));
        }
        if !api.server.host().has_user_policies() {
            return Err(s3_error!(NotImplemented, "users and policies are available after `larder cluster upgrade`"));
        }
        api.begin_operation("Admin").await;
        Ok(has_action)
    }

    async fn respond(&self, mut request: S3Request<Body>) -> S3Result<Vec<u8>> {
        let Some(credentials) = request.credentials.take() else {
            return Err(s3_error!(AccessDenied, "the admin API needs a signed request"));
        };
        if Signing::noted_in(&request.extensions) == Signing::UrlV2 {
            return Err(s3_error!(AccessDenied, "a version 2 URL does not sign the parameters of the admin API"));
        }
        let query = Query::of(&request.uri)?;
        if request.method != Method::GET {
            self.api.audit_admin_request(&self.endpoint, &query).await;
        }
        let has_action = self.authorize(&request, &query).await?;
        let body = request.input.store_all_limited(BODY_BYTES_MAX).await;
        let body = body.map_err(|error| s3_error!(InvalidRequest, "the body cannot be read: {error}"))?;
        let host = request.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        self.operation
            .run(&AdminRequest { api: &self.api, host, query, body, secret: credentials.secret_key, has_action })
            .await
    }
}

#[async_trait::async_trait]
impl S3Route for AdminRoute {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    /// [`AdminRoute::authorize`] checks the permissions, so that a refusal is JSON, too.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let error = match self.respond(request).await {
            Ok(body) => {
                let mut response = S3Response::new(Body::from(body));
                response.status = Some(self.operation.status());
                return Ok(response);
            }
            Err(error) => error,
        };
        let body = json!({"Code": error.code().as_str(), "Message": error.message().unwrap_or_default()});
        let mut response = S3Response::new(Body::from(body.to_string()));
        response.status = error.status_code().or(Some(StatusCode::INTERNAL_SERVER_ERROR));
        response.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(response)
    }
}
