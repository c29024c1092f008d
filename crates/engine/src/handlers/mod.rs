//! The commands about connections, users, messages and quotas.
//!
//! | file | commands |
//! |---|---|
//! | `hello.rs` | AUTH, HELLO, LEVEL, PING, SELECT, RESET, QUIT |
//! | `client.rs` | CLIENT |
//! | `client_filter.rs` | the connections that CLIENT LIST and CLIENT KILL select |
//! | `client_tracking.rs` | CLIENT TRACKING |
//! | `transactions.rs` | MULTI, EXEC, DISCARD, WATCH |
//! | `pubsub.rs` | SUBSCRIBE, PUBLISH, PUBSUB |
//! | `acl.rs` | ACL |
//! | `quota.rs` | QUOTA |

pub mod acl;
pub mod client;
pub mod client_filter;
pub(crate) mod client_tracking;
pub mod hello;
pub mod pubsub;
mod quota;
pub mod transactions;

use crate::context::spec::Spec;

/// The rows of this folder, file by file.
pub static ROWS: &[&[Spec]] = &[hello::COMMANDS, pubsub::COMMANDS, quota::COMMANDS, transactions::COMMANDS];
