//! The S3 API, on its own port. `s3s` parses requests, verifies signatures and writes XML. This crate implements
//! buckets and objects on top of the BLOB commands.
//!
//! ```text
//! hyper ─► address, signature, guard ─► s3s: signature, route ─► admission ─► operation ─► BLOB commands, files
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | serves a connection |
//! | `presence.rs` | whether the client of a request has given up |
//! | `unread.rs` | takes a request back from `hyper`, to forward it |
//! | `interim.rs` | `100 Continue` for an empty body |
//! | `root_key.rs`, `startup.rs`, `minio_paths.rs` | the root key, buckets created at startup, and MinIO's health checks |
//! | `admin/` | users, policies and quotas in MinIO's admin API |
//! | `test_keys.rs` | the well-known access keys of `larder dev` |
//! | `address.rs`, `query.rs` | the bucket and the query parameters of a request |
//! | `signature.rs` | what a signature must cover |
//! | `guard.rs`, `xml_body.rs` | checks of request bodies that `s3s` omits |
//! | `admission.rs`, `options.rs` | checks before each operation; the options that it refuses |
//! | `browsers.rs` | refuses foreign web pages, and sandboxes stored content |
//! | `s3s_config.rs` | the settings of `s3s` |
//! | `workarounds.rs` | workarounds for small differences between `s3s` and S3 |
//! | `signature_v2.rs`, `signature_v4.rs` | signatures that `s3s` refuses, or checks too little |
//! | `withheld.rs` | header values that `s3s` refuses |
//! | `xml_response.rs`, `utf8_headers.rs` | responses that `s3s` refuses to write |
//! | `api.rs` | runs commands, as the user whose access key has signed |
//! | `errors.rs` | the elements of error responses |
//! | `access.rs` | access keys and permissions |
//! | `audit.rs` | which requests are logged with their author |
//! | `table.rs` | the handler of each operation |
//! | `buckets.rs`, `cors.rs` | buckets, their settings, and CORS |
//! | `policy.rs`, `lifecycle.rs`, `notifications.rs`, `documents.rs` | the configuration of a bucket, and its JSON |
//! | `unset.rs` | the settings that no bucket can have |
//! | `listing.rs`, `listed_metadata.rs` | object listings |
//! | `slashes.rs` | keys that begin with a slash |
//! | `versions.rs`, `locks.rs` | versioning and object lock |
//! | `objects.rs`, `copy.rs`, `remove.rs` | storing, reading, copying and removing objects |
//! | `purge.rs` | MinIO's forced deletions |
//! | `snowball.rs`, `archive.rs` | uploads of tar archives that are unpacked |
//! | `listen.rs` | MinIO's event stream |
//! | `forms.rs`, `form_file.rs` | browser-based uploads |
//! | `properties.rs` | stored headers, metadata and tags |
//! | `receive.rs`, `checksums.rs`, `send.rs` | object bodies and their checksums |
//! | `uploads.rs` | multipart uploads |
//!
//! `s3s` is used only here, so that upgrading or replacing it changes only this crate.
//!
//! Not supported: encryption, replication and static websites. Requests for them
//! get status 501, so that no client relies on them unknowingly.
//!
//! Invariant: no response is sent before the writes that it reveals are as durable as `--sync` promises.

mod access;
mod address;
mod admin;
mod admission;
mod api;
mod archive;
mod audit;
mod browsers;
mod buckets;
mod buffered;
mod checksums;
mod connection;
mod copy;
mod cors;
mod documents;
mod errors;
mod form_file;
mod forms;
mod guard;
mod interim;
mod lifecycle;
mod listed_metadata;
mod listen;
mod listing;
mod locks;
mod minio_paths;
mod notifications;
mod objects;
mod options;
mod policy;
mod presence;
mod properties;
mod purge;
mod query;
mod receive;
mod remove;
mod root_key;
mod s3s_config;
mod send;
mod signature;
mod signature_v2;
mod signature_v4;
mod slashes;
mod snowball;
mod startup;
mod table;
mod test_keys;
mod unread;
mod unset;
mod uploads;
mod utf8_headers;
mod versions;
mod withheld;
mod workarounds;
mod xml_body;
mod xml_response;

use config::Port;
use service::Server;
use service::executor::BoxFuture;
use service::protocol::{Accepted, Protocol};
use startup::StartupBuckets;
use std::sync::Arc;

/// The S3 API.
pub struct S3Protocol {
    server: Arc<Server>,
    buckets: Arc<StartupBuckets>,
}

impl S3Protocol {
    /// The S3 API of a server that does not accept connections yet.
    pub fn new(server: &Arc<Server>) -> Arc<S3Protocol> {
        Arc::new(S3Protocol { server: Arc::clone(server), buckets: Arc::default() })
    }
}

impl Protocol for S3Protocol {
    fn serves(&self, port: Port) -> bool {
        matches!(port, Port::S3 | Port::S3Tls)
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(connection::serve(accepted, Arc::clone(&self.buckets)))
    }

    /// Another member is about to serve a connection, whose requests must find the startup buckets.
    fn on_message(self: Arc<Self>, _: Vec<u8>) -> BoxFuture<'static, ()> {
        if self.server.must_forward() { Box::pin(std::future::ready(())) } else { self.on_leader() }
    }

    fn on_reset(self: Arc<Self>) -> BoxFuture<'static, bool> {
        Box::pin(async move { self.buckets.create_again(&self.server).await })
    }

    fn on_leader(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { _ = self.buckets.ensure(&self.server).await })
    }
}
