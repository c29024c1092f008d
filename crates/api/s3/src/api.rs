//! Runs commands for an S3 connection, and translates their errors.
//!
//! Deliberately not here: permissions (`access.rs`).

use crate::access::Requester;
use crate::address::Address;
use crate::errors::Details;
use crate::policy::RequestState;
use crate::presence::Presence;
use crate::signature_v2::Claim;
use commands::blobs::policy::Peer;
use config::Port;
use engine::acl::Account;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use service::Server;
use service::audit::AuditedRequest;
use service::executor::{ErrorCode, ErrorReply, Executor, OrEnded};
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use wire::value::Value;

/// The state of one S3 connection, which handles one request at a time.
pub struct Api {
    pub(super) server: Arc<Server>,
    pub(super) client: Arc<clients::Client>,
    pub(super) executor: tokio::sync::Mutex<Executor>,
    pub presence: Arc<Presence>,
    /// The sender of the current request.
    pub(super) requester: Mutex<Requester>,
    /// The version 2 signature of the current request.
    pub(super) claim: Mutex<Option<Claim>>,
    /// The target of the current request.
    pub(super) address: Mutex<Address>,
    /// Whether the client is on this machine.
    pub(super) is_loopback: bool,
    /// What the conditions of policies test.
    pub(super) peer: Peer<'static>,
    /// The header `Referer` of the current request.
    pub(super) referer: Mutex<Option<HeaderValue>>,
    /// The id of the current request, for `x-amz-request-id`.
    pub(super) request_id: Mutex<String>,
    /// The details of the current request's error.
    pub(super) error_details: Mutex<Details>,
    /// What the current request needs to evaluate policies.
    pub(super) request_state: Mutex<RequestState>,
    /// Set if the current request is an administrative change.
    pub(super) audited: Mutex<Option<Arc<AuditedRequest>>>,
    /// As [`engine::Session::needs_password`].
    pub(super) needs_password: bool,
    /// The port that the client connected to. `None` if another node forwards the connection.
    pub(super) port: Option<Port>,
    /// Whether commands are sent to the leader if this node does not lead.
    pub(super) calls_leader: bool,
    /// Whether commands run within [`Api::pipelined`].
    is_pipelined: AtomicBool,
}

impl Api {
    pub(super) fn new(
        mut executor: Executor,
        presence: Arc<Presence>,
        is_loopback: bool,
        port: Option<Port>,
        calls_leader: bool,
    ) -> Api {
        executor.set_calls_leader(calls_leader);
        executor.set_resident(calls_leader);
        let (server, needs_password) = (Arc::clone(executor.server()), executor.session().needs_password);
        let session = executor.session();
        let peer = Peer { address: session.client_ip(server.host()), is_secure: session.is_secure, referer: None };
        Api {
            server,
            peer,
            referer: Mutex::default(),
            client: Arc::clone(executor.client()),
            executor: tokio::sync::Mutex::new(executor),
            presence,
            requester: Mutex::default(),
            claim: Mutex::default(),
            address: Mutex::default(),
            is_loopback,
            request_id: Mutex::default(),
            error_details: Mutex::default(),
            request_state: Mutex::default(),
            audited: Mutex::default(),
            needs_password,
            port,
            calls_leader,
            is_pipelined: AtomicBool::new(false),
        }
    }

    /// The name of the requester's user; empty if it has none. The connection's memory and slot belong to it from now on, so its
    /// signature must have been verified.
    pub(super) fn verified_user(&self) -> Vec<u8> {
        let name = self.requester.lock().account().map(|account| account.name().to_vec());
        self.client.set_user(name.as_deref());
        name.unwrap_or_default()
    }

    /// Attributes the connection to the requester. Refuses it if `maxclients` leaves no slot for that user.
    pub(super) fn ensure_slot(&self) -> S3Result<()> {
        self.verified_user();
        if !self.client.is_provisional() || self.server.claim_slot(&self.client, self.requester().account()) {
            return Ok(());
        }
        Err(s3_error!(ServiceUnavailable, "max number of clients reached"))
    }

    /// Runs a command as this user, and waits until the writes that its reply reveals are committed.
    pub(super) async fn call_as(&self, account: &Arc<Account>, args: &[&[u8]]) -> S3Result<Value> {
        self.query_as(account, args, true).await
    }

    /// As [`Api::call_as`]. Without `waits`, a successful reply must not be revealed before a later call has waited.
    pub(super) async fn query_as(&self, account: &Arc<Account>, args: &[&[u8]], waits: bool) -> S3Result<Value> {
        let (mut executor, is_pipelined) = (self.executor.lock().await, self.is_pipelined.load(Ordering::Relaxed));
        if is_pipelined && let Some(mut own) = executor.for_concurrent_call() {
            drop(executor);
            return self.query_with(&mut own, account, args, true, waits).await;
        }
        self.query_with(&mut executor, account, args, !is_pipelined, waits).await
    }

    async fn query_with(
        &self,
        executor: &mut Executor,
        account: &Arc<Account>,
        args: &[&[u8]],
        is_own_turn: bool,
        waits: bool,
    ) -> S3Result<Value> {
        if is_own_turn {
            executor.begin_turn();
        }
        executor.set_defers_gate(!is_own_turn || !waits);
        let session = executor.session();
        (session.user, session.is_authenticated) = (Arc::clone(account), true);
        let ended = |_| s3_error!(ServiceUnavailable, "the connection or the server ends");
        let mut transport = &*self.presence;
        executor.note_wait_of(self.presence.silence(), &mut transport).await;
        let reply = executor.query_for(args, &mut transport).await.or_ended().map_err(ended)?;
        if is_own_turn && (waits || reply.is_err()) {
            wait_committed(executor).await?;
        }
        reply.map_err(|error| map_error(&error))
    }

    /// Waits until all writes of this node so far are committed.
    pub(super) async fn wait_for_all_writes(&self) -> S3Result<()> {
        let mut executor = self.executor.lock().await;
        executor.depend_on_all_writes();
        wait_committed(&mut executor).await
    }

    /// Runs the commands of `work` without waiting for each commit, and then waits once for all. They are not atomic.
    /// If another node may lead, each waits for its own commit, so `work` should run them concurrently.
    pub(super) async fn pipelined<T>(&self, work: impl Future<Output = S3Result<T>>) -> S3Result<T> {
        self.executor.lock().await.begin_turn();
        self.is_pipelined.store(true, Ordering::Relaxed);
        // A request is never cancelled, so the flag is always reset.
        let result = work.await;
        self.is_pipelined.store(false, Ordering::Relaxed);
        wait_committed(&mut *self.executor.lock().await).await?;
        result
    }
}

async fn wait_committed(executor: &mut Executor) -> S3Result<()> {
    executor.wait_committed().await.map_err(|_| s3_error!(InternalError, "the journal cannot be written"))
}

/// Maps the error reply of a command to an S3 error.
pub(super) fn map_error(error: &ErrorReply) -> S3Error {
    let code = match error.code() {
        ErrorCode::BucketExists => S3ErrorCode::BucketAlreadyExists,
        ErrorCode::BucketState => S3ErrorCode::InvalidBucketState,
        ErrorCode::Marker => S3ErrorCode::MethodNotAllowed,
        ErrorCode::NoBlob => S3ErrorCode::NoSuchKey,
        ErrorCode::NoBucket => S3ErrorCode::NoSuchBucket,
        ErrorCode::NoFile => no_such_file(),
        ErrorCode::NoLock => S3ErrorCode::InvalidRequest,
        ErrorCode::NoPart => S3ErrorCode::InvalidPart,
        ErrorCode::Locked | ErrorCode::NoPerm | ErrorCode::NoAuth => S3ErrorCode::AccessDenied,
        ErrorCode::NotEmpty => S3ErrorCode::BucketNotEmpty,
        ErrorCode::NoUpload => S3ErrorCode::NoSuchUpload,
        ErrorCode::NoVersion => S3ErrorCode::NoSuchVersion,
        ErrorCode::Precondition => S3ErrorCode::PreconditionFailed,
        ErrorCode::Throttled => S3ErrorCode::SlowDown,
        ErrorCode::Quota => {
            let detail = String::from_utf8_lossy(error.detail());
            return bad_request("XMinioAdminBucketQuotaExceeded", format!("Bucket quota exceeded: {detail}"));
        }
        ErrorCode::Err => S3ErrorCode::InvalidArgument,
        _ => S3ErrorCode::ServiceUnavailable,
    };
    S3Error::with_message(code, String::from_utf8_lossy(error.detail()).into_owned())
}

/// The code with which BLOB PART fails if the leader does not know its files. No client receives it.
pub(super) fn no_such_file() -> S3ErrorCode {
    S3ErrorCode::Custom("NoSuchFile".into())
}

/// An error with status 400 and a code that `s3s` does not define.
pub fn bad_request(code: &'static str, message: impl Into<Cow<'static, str>>) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(hyper::StatusCode::BAD_REQUEST);
    error
}

/// A builder for the arguments of a command.
#[derive(Default)]
pub struct ArgsBuilder(Vec<Vec<u8>>);

impl ArgsBuilder {
    /// A command about an object.
    pub fn blob(subcommand: &str, bucket: &str, key: &str) -> ArgsBuilder {
        let mut args = ArgsBuilder::default();
        args.add("BLOB").add(subcommand).add(bucket).add(key);
        args
    }

    pub fn add(&mut self, arg: impl AsRef<[u8]>) -> &mut ArgsBuilder {
        self.0.push(arg.as_ref().to_vec());
        self
    }

    /// Adds an option, unless its value is absent or empty.
    pub fn option(&mut self, keyword: &str, value: Option<&str>) -> &mut ArgsBuilder {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            self.add(keyword).add(value);
        }
        self
    }

    /// Adds a field of a blob. Without a value, it adds nothing.
    pub fn meta(&mut self, name: &str, value: Option<impl AsRef<[u8]>>) -> &mut ArgsBuilder {
        if let Some(value) = value {
            self.add("META").add(name).add(value);
        }
        self
    }

    /// Appends the arguments of another builder.
    pub fn append(&mut self, other: &ArgsBuilder) -> &mut ArgsBuilder {
        self.0.extend_from_slice(&other.0);
        self
    }

    pub fn slices(&self) -> Vec<&[u8]> {
        self.0.iter().map(|arg| &arg[..]).collect()
    }
}
