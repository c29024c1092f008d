//! Quotas: limits for one database, bucket, user or virtual host (ADR 0062).
//!
//! | file | contents |
//! |---|---|
//! | `databases.rs` | bytes per database |
//! | `eviction.rs` | makes room in a database that is a cache |
//!
//! Deliberately not here: the limits themselves (`catalog/quotas.rs`), the checks for users (`context/users/quotas.rs`), buckets
//! (`blobs/quota.rs`) and virtual hosts (`api/amqp`), and measuring the usage of all shards (`ops::quotas`).
//!
//! Invariant: a refused command changes nothing. Effects are never checked, so replay ignores quotas.

pub mod databases;
pub(crate) mod eviction;

pub use crate::catalog::quotas::{Quota, QuotaKind, Quotas, has_database_quotas};

pub use crate::context::users::quotas as users;
