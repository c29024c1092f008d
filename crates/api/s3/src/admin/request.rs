//! An authorized request to the admin API: its parameters, its encrypted bodies, and the user that it names.

use super::cipher::{self, CipherFailure, Encryptor};
use crate::api::{Api, bad_request};
use crate::query::Query;
use commands::blobs::config::ConfigKind;
use engine::acl::{User, Users};
use hyper::StatusCode;
use hyper::body::Bytes;
use s3s::auth::SecretKey;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use serde_json::Value;
use service::executor::root;
use std::sync::Arc;

/// The code of an error for which MinIO has no better one.
pub(super) const INVALID: &str = "XMinioAdminInvalidArgument";

pub(super) struct AdminRequest<'r> {
    pub(super) api: &'r Api,
    /// The address that the client has used.
    pub(super) host: &'r str,
    pub(super) query: Query,
    pub(super) body: Bytes,
    /// The secret that has signed it. It also encrypts bodies.
    pub(super) secret: SecretKey,
    /// The requester has the action of the operation. Otherwise it may reach only its own service accounts.
    pub(super) has_action: bool,
}

/// An error with status 404 and one of MinIO's codes.
pub(super) fn not_found(code: &'static str, message: String) -> S3Error {
    let mut error = bad_request(code, message);
    error.set_status_code(StatusCode::NOT_FOUND);
    error
}

fn error_of(failure: CipherFailure) -> S3Error {
    match failure {
        CipherFailure::NoMemory => s3_error!(
            SlowDown,
            "the server lacks the 64 MiB of memory for the key of an encrypted request; nothing was changed"
        ),
        CipherFailure::Invalid => {
            bad_request("XMinioAdminConfigBadJSON", "the body is not JSON that the secret has encrypted")
        }
    }
}

/// The present time, as responses have it.
pub(super) fn now() -> String {
    jiff::Timestamp::from_microsecond(clients::wall_us()).unwrap_or_default().to_string()
}

impl AdminRequest<'_> {
    pub(super) fn users(&self) -> &Users {
        self.api.server.host().users()
    }

    pub(super) fn parameter(&self, name: &str) -> S3Result<&str> {
        self.query.get(name).ok_or_else(|| bad_request(INVALID, format!("the parameter {name} is missing")))
    }

    /// The user with this name, if there is one.
    ///
    /// # Errors
    /// This API may not manage it.
    pub(super) fn find_user(&self, name: &str) -> S3Result<Option<Arc<User>>> {
        match self.users().find(name.as_bytes()).map(|account| account.user()) {
            Some(user) if !user.policies().is_managed() => Err(s3_error!(
                AccessDenied,
                "the user {name:?} belongs to ACL SETUSER; the rule s3-user lets the admin API manage it"
            )),
            user => Ok(user),
        }
    }

    /// As [`AdminRequest::find_user`], for a user that must exist.
    pub(super) fn user(&self, name: &str) -> S3Result<Arc<User>> {
        self.find_user(name)?.ok_or_else(|| not_found("XMinioAdminNoSuchUser", format!("there is no user {name:?}")))
    }

    /// Runs a command with all permissions, and returns the empty body of a response.
    pub(super) async fn run(&self, args: &[&str]) -> S3Result<Vec<u8>> {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        self.api.call_as(root(), &args).await.map(|_| Vec::new())
    }

    /// As [`AdminRequest::run`], for a command that checks a policy.
    pub(super) async fn run_with_policy(&self, args: &[&str]) -> S3Result<Vec<u8>> {
        self.run(args).await.map_err(|mut error| {
            if error.message().is_some_and(|message| message.starts_with(ConfigKind::Policy.error_prefix())) {
                error.set_code(S3ErrorCode::MalformedPolicy);
            }
            error
        })
    }

    /// The JSON in the encrypted body.
    pub(super) async fn decrypt(&self) -> S3Result<Value> {
        let text = cipher::decrypt(self.secret.expose(), &self.body).await.map_err(error_of)?;
        serde_json::from_slice(&text).map_err(|_| error_of(CipherFailure::Invalid))
    }

    /// The key for the body of the response. It can be refused, so an operation gets it before it changes anything.
    pub(super) async fn encryptor(&self) -> S3Result<Encryptor> {
        let fill_random = |random: &mut [u8]| self.api.server.host().fill_secret(random);
        Encryptor::new(self.secret.expose(), fill_random).await.map_err(error_of)
    }

    /// The encrypted body of the response to an operation that changes nothing.
    pub(super) async fn encrypt(&self, value: &Value) -> S3Result<Vec<u8>> {
        Ok(self.encryptor().await?.encrypt(&value.to_string()))
    }
}
