//! Access control: which user may run which command on which keys, channels and databases.
//!
//! ```text
//! rules of a user ─► Selector (commands, keys, channels, databases) ─► check(user, command, arguments) ─► run, or NOPERM
//! ```
//!
//! A [`User`] is a set of rules. A connection is logged in to an [`Account`], whose rules can change at any time. For a
//! user that may do everything, each command reads only one flag.
//!
//! Deliberately not here: the users themselves (`context/users`); reading and writing the ACL file, which the server does; what
//! commands touch, which is in their rows (`context/touches.rs`).
//!
//! Invariants:
//! - A command that is not allowed changes nothing, and its reply reveals nothing else.
//! - Passwords are stored as SHA-256, with a salt if they come from RabbitMQ, and
//!   compared in constant time.
//! - A deleted account allows nothing.
//!
//! Source: behaviour of Redis 7.2 and Valkey 9.1, `acl.c`; rules for databases are Valkey's.

pub mod catalog;
pub(crate) mod check;
mod gate;
mod readable;
pub(crate) mod text;

pub use crate::catalog::amqp::{AMQP_RULE_PREFIX, AmqpGrants, Tag, TopicGrant, VhostGrant};
pub use crate::catalog::deletions::{Cause, Deletions};
pub use crate::catalog::policies::{
    AttachedPolicies, GROUP_RULE_PREFIX, GROUP_USER_PREFIX, PolicyDocuments, ROOT_KEY_USER, S3_RULE_PREFIX,
    is_policy_name,
};
pub use crate::context::categories::Categories;
pub use crate::context::users::foreign::foreign_rules;
pub use crate::context::users::log::{Entry, Log, Reason};
pub use crate::context::users::user::{Defaults, NamedUser, RuleError, User};
pub use crate::context::users::{Account, DeniedCounts, Users, users_generation};
pub use crate::formats::vhosts::{TOPOLOGY_KEY, VHOST_PREFIX, pattern_in_vhost, split_vhost};
pub use catalog::submit;
pub use check::{ANY_BLOB_NAME, Denied, check};
pub(crate) use gate::{
    Context, allows_step, is_permitted, log_failed_login, log_in_by_config_set, permit_again, permit_step,
};
pub use gate::{
    check_login, has_reserved_slot, may_read_any_key, may_run, may_run_with_other_keys, note_policy_denial, permit,
    permit_inner, permit_keys, refusal_of,
};
pub use readable::ReadableKeys;
pub use text::{parse_users, parse_users_for_log, print_users};
