//! The S3 API, on a port of its own. `s3s` parses requests, checks signatures and writes XML; everything that S3 promises
//! about buckets and objects is here, on top of the BLOB commands.
//!
//! ```text
//! hyper ─► address, signature, guard ─► s3s: signature, route ─► admission ─► operation ─► BLOB commands, files
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | serves a connection |
//! | `address.rs`, `query.rs` | the bucket and the query parameters of a request |
//! | `signature.rs` | what a signature must cover |
//! | `guard.rs`, `xml_body.rs` | checks of request bodies that `s3s` omits |
//! | `admission.rs`, `options.rs` | checks before each operation; the options that it accepts |
//! | `browsers.rs` | refuses foreign web pages, and sandboxes stored content |
//! | `mend.rs` | mends small differences between `s3s` and S3 |
//! | `api.rs` | runs commands, as the user whose access key has signed |
//! | `access.rs` | users, access keys, and who may do what |
//! | `table.rs` | which function answers which request |
//! | `buckets.rs`, `cors.rs` | buckets, their settings, and answers for web pages |
//! | `listing.rs` | pages of objects |
//! | `objects.rs`, `copy.rs`, `remove.rs` | storing, reading, copying and removing objects |
//! | `forms.rs` | web forms that store objects |
//! | `properties.rs` | what is kept with an object: headers, metadata, tags |
//! | `receive.rs`, `sums.rs`, `send.rs` | bytes and their checksums |
//! | `uploads.rs` | uploads in parts |
//!
//! `s3s` is used only here, so that another release of it, or another library, changes only this folder.
//!
//! Deliberately not: versions, object lock, policies, encryption, lifecycle rules, web sites. They are answered with 501,
//! because a client that asked for them must know that it does not get them.
//!
//! Invariant: no answer leaves before the journal holds what it reveals as safely as `--sync` promises.

mod access;
mod address;
mod admission;
mod api;
mod browsers;
mod buckets;
mod connection;
mod copy;
mod cors;
mod forms;
mod guard;
mod listing;
mod mend;
mod objects;
mod options;
mod properties;
mod query;
mod receive;
mod remove;
mod send;
mod signature;
mod sums;
mod table;
mod uploads;
mod xml_body;

use config::Port;
use service::executor::BoxFuture;
use service::protocol::{Accepted, Protocol};
use std::sync::Arc;

/// The S3 API. Its connections share no state.
pub struct S3Protocol;

impl Protocol for S3Protocol {
    fn serves(&self, port: Port) -> bool {
        matches!(port, Port::S3 | Port::S3Tls)
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(connection::serve(accepted))
    }
}
