//! Messages to connections: published ones, and changes of keys that a client has cached.
//!
//! | file                 | what it does                                 |
//! |----------------------|----------------------------------------------|
//! | `channels.rs`        | which connection subscribed to which channel |
//! | `remote.rs`          | the subscription counts of other nodes       |
//! | `copied.rs`            | those of another node's client, in a transaction |
//! | `tracking.rs`        | which connection cached which key            |
//! | `bucket_listeners.rs` | clients that get the events of buckets as a stream |

pub mod bucket_listeners;
pub mod channels;
pub mod copied;
pub mod remote;
pub mod tracking;
