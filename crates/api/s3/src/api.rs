//! Runs commands for a connection of the S3 API, and translates their errors.
//!
//! Deliberately not here: who may do what (`access.rs`).

use crate::access::Visitor;
use crate::address::Address;
use commands::acl::Account;
use parking_lot::Mutex;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use service::Server;
use service::executor::{ErrorCode, ErrorReply, Executor, OrEnded};
use std::borrow::Cow;
use std::sync::Arc;
use wire::value::Value;

/// What the requests of a connection share. One is answered at a time.
pub struct Api {
    pub(super) server: Arc<Server>,
    pub(super) executor: tokio::sync::Mutex<Executor>,
    /// Who has sent the present request.
    pub(super) visitor: Mutex<Visitor>,
    /// The target of the present request.
    pub(super) address: Mutex<Address>,
    /// Whether the client is on this machine.
    pub(super) is_loopback: bool,
    /// The id of the present request, which is in the answer.
    pub(super) request_id: Mutex<String>,
    /// As [`commands::Session::needs_password`].
    pub(super) needs_password: bool,
}

impl Api {
    pub(super) fn new(mut executor: Executor, is_loopback: bool) -> Api {
        let (server, needs_password) = (Arc::clone(executor.server()), executor.session().needs_password);
        Api {
            server,
            executor: tokio::sync::Mutex::new(executor),
            visitor: Mutex::default(),
            address: Mutex::default(),
            is_loopback,
            request_id: Mutex::default(),
            needs_password,
        }
    }

    /// Adds what the client needs to know about the present request to its error.
    pub(super) fn explained(&self, mut error: S3Error) -> S3Error {
        if *error.code() == S3ErrorCode::NoSuchBucket && self.address.lock().is_virtual {
            error.set_message(
                "there is no such bucket; the host name was read as a bucket's, so add it to s3-domain if it is the server's",
            );
        }
        error.set_request_id(self.request_id.lock().clone());
        error
    }

    /// Runs a command as this user. When it returns, what the reply reveals is as safe as promised.
    pub(super) async fn call_as(&self, account: &Arc<Account>, words: &[&[u8]]) -> S3Result<Value> {
        let mut executor = self.executor.lock().await;
        executor.begin_turn();

        let session = executor.session();
        (session.user, session.is_authenticated) = (Arc::clone(account), true);
        let gone = |_| s3_error!(ServiceUnavailable, "the connection or the server ends");
        let reply = executor.query(words).await.or_ended().map_err(gone)?;
        let unsafe_yet = |_| s3_error!(InternalError, "the journal cannot be written");
        executor.wait_committed().await.map_err(unsafe_yet)?;
        reply.map_err(|error| translated(&error))
    }
}

/// S3's error for that of a command.
fn translated(error: &ErrorReply) -> S3Error {
    let code = match error.code() {
        ErrorCode::BucketExists => S3ErrorCode::BucketAlreadyExists,
        ErrorCode::NoBlob => S3ErrorCode::NoSuchKey,
        ErrorCode::NoBucket => S3ErrorCode::NoSuchBucket,
        ErrorCode::NoPart => S3ErrorCode::InvalidPart,
        ErrorCode::NoPerm | ErrorCode::NoAuth => S3ErrorCode::AccessDenied,
        ErrorCode::NotEmpty => S3ErrorCode::BucketNotEmpty,
        ErrorCode::NoUpload => S3ErrorCode::NoSuchUpload,
        ErrorCode::Precondition => S3ErrorCode::PreconditionFailed,
        ErrorCode::Err => S3ErrorCode::InvalidArgument,
        _ => S3ErrorCode::ServiceUnavailable,
    };
    S3Error::with_message(code, String::from_utf8_lossy(error.detail()).into_owned())
}

/// An error of S3 that `s3s` has no name for: the request is wrong.
pub fn wrong(code: &'static str, message: impl Into<Cow<'static, str>>) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(hyper::StatusCode::BAD_REQUEST);
    error
}

/// Words of a command whose number is not known before.
#[derive(Default)]
pub struct Words(Vec<Vec<u8>>);

impl Words {
    /// A command about an object.
    pub fn blob(subcommand: &str, bucket: &str, key: &str) -> Words {
        let mut words = Words::default();
        words.add("BLOB").add(subcommand).add(bucket).add(key);
        words
    }

    pub fn add(&mut self, word: impl AsRef<[u8]>) -> &mut Words {
        self.0.push(word.as_ref().to_vec());
        self
    }

    /// Adds a field of a blob. Without a value, it adds nothing.
    pub fn meta(&mut self, name: &str, value: Option<impl AsRef<[u8]>>) -> &mut Words {
        if let Some(value) = value {
            self.add("META").add(name).add(value);
        }
        self
    }

    /// Adds the words of another list.
    pub fn append(&mut self, other: &Words) -> &mut Words {
        self.0.extend_from_slice(&other.0);
        self
    }

    pub fn insert(&mut self, at: usize, word: &[u8]) {
        self.0.insert(at, word.to_vec());
    }

    pub fn slices(&self) -> Vec<&[u8]> {
        self.0.iter().map(|word| &word[..]).collect()
    }
}
