//! The contents of the catalog that do not depend on the command table.
//!
//! | file | what it has |
//! |---|---|
//! | `edit.rs` | rows, and the edits that commands request |
//! | `quotas.rs` | the quotas in memory, and their rows |
//! | `policies.rs` | the policies of users for the S3 API |
//! | `amqp.rs` | RabbitMQ's tags and permissions |
//! | `deletions.rs` | when users were deleted |
//!
//! Deliberately not here: the rules of users (`context/users`), and applying edits (`acl/catalog.rs`).

pub(crate) mod amqp;
pub(crate) mod deletions;
pub(crate) mod edit;
pub(crate) mod policies;
pub(crate) mod quotas;
