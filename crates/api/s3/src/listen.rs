//! MinIO's event stream: `GET /bucket?events=…`, or `GET /?events=…` for all buckets.
//!
//! ```text
//! listener's buffer ─► check permissions ─► wait for the commit ─► one line of JSON for each event
//! ```
//!
//! Listening needs a signature and the permission to list the prefix. The access key and the permission are checked again
//! before events are sent, and with each keep-alive. The stream of a presigned URL ends when the URL expires.
//! A stream of all buckets leaves out those that the requester may not list.
//!
//! Only the leader has events, so a follower forwards a connection that begins with this request. A stream ends when the
//! leader changes, and clients reconnect. If a client reads too slowly, its connection is aborted, so that it notices the gap.
//!
//! Deliberately not here: the filters and buffers ([`engine::messages::bucket_listeners`]).

use crate::access::{AccessKeys, RequiredAccess};
use crate::address::Address;
use crate::api::Api;
use crate::query::Query;
use crate::signature::{self, Signing};
use crate::{send, signature_v2};
use engine::messages::bucket_listeners::{Filter, LISTENERS_MAX, Listener, Message};
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::Extensions;
use hyper::{HeaderMap, Method, Uri};
use s3s::auth::{Credentials, S3Auth};
use s3s::route::S3Route;
use s3s::{Body, S3ErrorCode, S3Request, S3Response, S3Result, StdError, s3_error};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The query parameter that selects this operation. It is repeated for each event.
pub const EVENTS: &str = "events";
/// How many bytes [`begins_request`] needs.
pub const START_BYTES: usize = 4 << 10;
const OPERATION: &str = "ListenBucketNotification";
/// The interval of keep-alives, unless the client asks for another with `ping`.
const PING_SECONDS: u64 = 5;
const PING_SECONDS_MAX: u64 = 60;

/// Whether a request asks for the stream.
pub fn is_request(method: &Method, address: &Address, query: &Query) -> bool {
    method == Method::GET && address.key.is_empty() && query.has(EVENTS)
}

/// Whether the first bytes of a connection look like such a request.
pub fn begins_request(start: &[u8]) -> bool {
    let target = start.strip_prefix(b"GET ").and_then(|rest| rest.split(|byte| *byte == b' ').next());
    let mut parameters = target.unwrap_or_default().split(|byte| b"?&".contains(byte)).skip(1);
    parameters.any(|parameter| parameter.starts_with(b"events="))
}

/// Who listens to what.
struct Subscription {
    api: Arc<Api>,
    /// The access key that has signed the request, and the name of its user at that time.
    credentials: Credentials,
    user: Option<Vec<u8>>,
    /// When a presigned URL expires, in seconds since 1970.
    expiry: Option<i64>,
    /// Empty for all buckets.
    bucket: String,
    prefix: String,
}

fn user_of(api: &Api) -> Option<Vec<u8>> {
    api.requester().account().map(|account| account.name().to_vec())
}

impl Subscription {
    fn time_left(&self) -> Duration {
        let Some(expiry) = self.expiry else { return Duration::MAX };
        let left_us = expiry.saturating_mul(1_000_000).saturating_sub(clients::wall_us());
        Duration::from_micros(u64::try_from(left_us).unwrap_or(0))
    }

    /// Looks the requester up again, and checks that it may listen.
    async fn authorize(&self) -> S3Result<()> {
        let api = &self.api;
        let secret = AccessKeys(Arc::clone(api)).get_secret_key(&self.credentials.access_key).await?;
        if secret.expose() != self.credentials.secret_key.expose() || user_of(api) != self.user {
            return Err(s3_error!(AccessDenied, "the access key has been replaced"));
        }
        api.begin_operation(OPERATION).await;
        if self.bucket.is_empty() { api.ensure_may_list_buckets() } else { self.authorize_bucket(&self.bucket).await }
    }

    /// Runs a command on the bucket, so the transactions of its earlier events are in the journal afterwards.
    async fn authorize_bucket(&self, bucket: &str) -> S3Result<()> {
        let args: [&[u8]; 4] = [b"BLOB", b"LIST", bucket.as_bytes(), self.prefix.as_bytes()];
        match self.api.current_settings(bucket).await {
            // The last events of a removed bucket. It has no policy and no owner any more.
            Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => {
                return if self.api.has_permission(&args) { Ok(()) } else { Err(s3_error!(AccessDenied)) };
            }
            settings => _ = settings?,
        }
        if self.bucket.is_empty() && !self.api.is_listed_bucket(bucket, &self.prefix).await? {
            return Err(s3_error!(AccessDenied));
        }
        self.api.authorize(RequiredAccess::List(bucket), &args).await.map(drop)
    }

    /// The lines for the events that the requester may see, once they are committed.
    async fn lines(&self, messages: &[Arc<Message>]) -> S3Result<Vec<u8>> {
        self.authorize().await?;
        let (mut lines, mut is_visible) = (Vec::new(), BTreeMap::from([(&self.bucket, true)]));
        for message in messages {
            let is_allowed = match is_visible.get(&message.bucket) {
                Some(known) => *known,
                None => match self.authorize_bucket(&message.bucket).await {
                    Err(error) if matches!(error.code(), S3ErrorCode::AccessDenied | S3ErrorCode::NoSuchBucket) => {
                        false
                    }
                    checked => checked.map(|()| true)?,
                },
            };
            is_visible.insert(&message.bucket, is_allowed);
            if is_allowed {
                lines.extend_from_slice(message.json.as_bytes());
                lines.push(b'\n');
            }
        }
        self.api.wait_for_all_writes().await?;
        Ok(lines)
    }

    /// Sends events until the client leaves, loses its permission, its URL expires, the node stops, or another node leads.
    async fn stream(
        self,
        listener: Listener,
        ping_seconds: Option<u64>,
        sender: mpsc::Sender<Result<Bytes, StdError>>,
    ) {
        let (server, epoch) = (Arc::clone(&self.api.server), self.api.server.leader_epoch());
        let interval = Duration::from_secs(ping_seconds.unwrap_or(PING_SECONDS).clamp(1, PING_SECONDS_MAX));
        // Clients that do not ask for pings may not expect a message without records.
        let keep_alive: &[u8] = if ping_seconds.is_some() { b"{\"Records\":null}\n" } else { b" " };
        let mut due = tokio::time::Instant::now() + interval;
        loop {
            let messages = tokio::select! {
                messages = poll_fn(|ctx| listener.poll_take(ctx)) => messages,
                () = tokio::time::sleep_until(due) => Some(Vec::new()),
                () = tokio::time::sleep(self.time_left()) => return,
                () = sender.closed() => return,
                () = self.api.presence.stop.notified() => return,
                () = server.await_leadership_loss() => return,
            };
            let Some(messages) = messages else {
                let bucket = config::redact::UserData(&self.bucket);
                tracing::warn!(%bucket, "closing an event stream whose client reads too slowly");
                _ = sender.send(Err("the client has missed events".into())).await;
                return;
            };
            // The client gets the reason when it reconnects.
            let Ok(mut lines) = self.lines(&messages).await else { return };
            // The events of an earlier epoch may never be committed.
            if server.leader_epoch() != epoch || self.time_left().is_zero() {
                return;
            }
            if lines.is_empty() {
                if tokio::time::Instant::now() < due {
                    continue;
                }
                lines.extend_from_slice(keep_alive);
            }
            if sender.send(Ok(lines.into())).await.is_err() {
                return;
            }
            due = tokio::time::Instant::now() + interval;
        }
    }
}

/// The route for a request that [`is_request`] has recognized. `s3s` calls it after it has verified the signature.
pub struct Listen {
    api: Arc<Api>,
    expiry: Option<i64>,
}

impl Listen {
    /// `query` is the one that the client has sent.
    pub fn new(api: &Arc<Api>, query: &Query) -> Listen {
        Listen { api: Arc::clone(api), expiry: signature::url_v4_expiry(query) }
    }

    async fn respond(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        // `s3s` does not check the path of a custom route.
        let bucket = self.api.address.lock().bucket.clone();
        if !bucket.is_empty() && !s3s::path::check_bucket_name(&bucket) {
            return Err(s3_error!(InvalidBucketName));
        }
        // Events name other clients and their addresses, so a public listing is not enough.
        let Some(credentials) = request.credentials else {
            return Err(s3_error!(AccessDenied, "listening to events needs a signed request"));
        };
        if Signing::noted_in(&request.extensions) == Signing::UrlV2 {
            return Err(signature_v2::not_signed(EVENTS));
        }
        let (api, query, user) = (&self.api, Query::of(&request.uri)?, user_of(&self.api));
        let prefix = query.get("prefix").unwrap_or_default();
        let mut filter = Filter::new(&bucket, prefix, query.get("suffix").unwrap_or_default());
        if let Some(name) = query.all(EVENTS).find(|name| !filter.add(name)) {
            // Clients of MinIO match the first sentence.
            return Err(s3_error!(
                InvalidArgument,
                "A specified event is not supported for notifications. There is no event {name:?}."
            ));
        }
        let ping_seconds = query.get("ping").filter(|ping| !ping.is_empty()).map(str::parse).transpose();
        let ping_seconds = ping_seconds.map_err(|_| s3_error!(InvalidArgument, "ping is a number of seconds"))?;
        if !bucket.is_empty() {
            api.settings(&bucket).await?;
        }
        let (expiry, prefix) = (self.expiry, prefix.to_owned());
        let subscription = Subscription { api: Arc::clone(api), credentials, user, expiry, bucket, prefix };
        api.ensure_slot()?;
        subscription.authorize().await?;
        let Some(listener) = api.server.host().bucket_listeners().and_then(|all| all.listen(filter)) else {
            return Err(s3_error!(SlowDown, "at most {LISTENERS_MAX} clients can listen to events"));
        };
        let (sender, receiver) = mpsc::channel(1);
        service::tasks::spawn(subscription.stream(listener, ping_seconds, sender));
        let mut response = S3Response::new(send::from_channel(receiver));
        response.headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        response.headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        // Otherwise nginx buffers the stream.
        response.headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        Ok(response)
    }
}

#[async_trait::async_trait]
impl S3Route for Listen {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    /// The operation checks permissions.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        self.respond(request).await.map_err(|error| self.api.annotate_error(error))
    }
}
