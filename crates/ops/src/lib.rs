//! What a server does besides running commands: backups, health checks, metrics, and following a Redis primary.
//!
//! | module | contents |
//! |---|---|
//! | [`backup`] | writes backups and archives |
//! | [`standby`] | follows the archive of another site, and takes over from it |
//! | [`health`] | the findings of HEALTH and `larder doctor` |
//! | [`metrics`], [`node_metrics`] | the list of Prometheus metrics; their values |
//! | [`replicaof`], [`snapshot`] | follows a Redis primary; writes an RDB file for SYNC |
//! | `psync` | lets Redis follow this server |
//! | [`lifecycle`], [`idle_uploads`] | expire blobs and abandoned uploads |
//! | [`quotas`], `overdrafts` | measures the usage of quotas; keeps their overdrafts |
//! | [`allowance`] | lets the data of an earlier release exceed its limits |
//! | [`operations`] | offers this crate to `service` and `cluster` |
//!
//! Deliberately not here: restoring and checking backups, which needs no server (`datadir::backup`).

pub mod allowance;
pub mod backup;
pub mod health;
pub mod idle_uploads;
pub mod lifecycle;
pub mod metrics;
pub mod node_metrics;
pub mod operations;
mod overdrafts;
mod psync;
pub mod quotas;
pub mod replicaof;
pub mod snapshot;
pub mod standby;
