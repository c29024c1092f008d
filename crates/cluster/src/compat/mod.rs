//! The code that serves only clusters which are not upgraded.
//!
//! | file | contents | unused with the feature |
//! |---|---|---|
//! | `shared_clients` | the connection that carries the links of all forwarded RESP clients | `failover` (ADR 0072) |
//! | `amqp` | the start of a forwarded AMQP connection | `failover` (ADR 0074) |
//! | `first_catalog` | creates the catalog from the users and settings of the members | `catalog` (ADR 0036) |
//!
//! When upgrades from releases without a feature end, delete its files. `cargo xtask tidy` has the list of their importers.

pub(crate) mod amqp;
pub(crate) mod first_catalog;
pub(crate) mod shared_clients;
