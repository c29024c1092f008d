//! Messages to connections: published ones, and changes of keys that a client has cached.
//!
//! | file                 | what it does                                 |
//! |----------------------|----------------------------------------------|
//! | `pubsub.rs`          | SUBSCRIBE, PUBLISH, PUBSUB                   |
//! | `channels.rs`        | which connection subscribed to which channel |
//! | `remote.rs`          | the subscription counts of other nodes       |
//! | `lent.rs`            | those of another node's client, in a transaction |
//! | `client_tracking.rs` | CLIENT TRACKING                              |
//! | `tracking.rs`        | which connection cached which key            |
//! | `bucket_listeners.rs` | clients that get the events of buckets as a stream |

pub mod bucket_listeners;
pub mod channels;
pub(crate) mod client_tracking;
pub mod lent;
pub mod pubsub;
pub mod remote;
pub mod tracking;

use crate::spec::Spec;

/// The rows of this folder, file by file.
pub static ROWS: &[&[Spec]] = &[pubsub::COMMANDS];
