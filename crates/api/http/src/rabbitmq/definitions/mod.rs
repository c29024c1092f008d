//! RabbitMQ's `definitions.json`: GET and POST `/api/definitions[/vhost]`, which need an administrator.
//!
//! | file | what it does |
//! |---|---|
//! | `file.rs` | the structure of a file, and the report |
//! | `import.rs` | creates virtual hosts, exchanges, queues and bindings, and lists what it has skipped |
//! | `policies.rs` | creates policies, without the keys that are refused |
//! | `rules.rs` | converts users and permissions to ACL rules |
//! | `users.rs` | creates and changes users |
//! | `export.rs` | the opposite direction |
//! | `globs.rs` | converts between regular expressions and key patterns |
//!
//! Invariant: in neither direction does a user get a permission that it did not have.

mod export;
pub mod file;
mod globs;
mod import;
mod policies;
pub mod rules;
pub mod users;

pub use self::export::{describe_user, export, permission_of, tags_of_user, topic_permissions_of};
pub use self::import::{import, log_skipped};

use crate::rabbitmq::Context;
use api_amqp::access::{Access, Api};
use api_amqp::broker::Vhost;
use engine::acl::Account;
use std::sync::Arc;

/// Largest file that can be imported.
pub const BODY_BYTES_MAX: usize = 64 << 20;

/// What the ACL rules of an account allow in a virtual host.
pub fn access_of(ctx: &mut Context<'_>, account: &Arc<Account>, vhost: &Arc<Vhost>) -> Access {
    let mut session = ctx.executor.session().clone();
    session.user = Arc::clone(account);
    Access::new(ctx.executor.server(), &session, vhost, Api::Other)
}
