//! A data directory and its backups, without a running server. The offline tools use this crate, and so does the start of a node.
//!
//! | module | contents |
//! |---|---|
//! | [`data_dir`], [`open`], [`exit_status`] | creates, locks and opens the directory; exit statuses |
//! | [`sizes`] | scales segments and reserves to the volume |
//! | [`layout`], [`offline`] | where the replicas of further shards are; their rescue |
//! | [`rescue`] | what the survivors of a lost majority have, and how they continue |
//! | [`incoming`] | a snapshot that waits to be installed |
//! | [`retirement`], [`exclusion`] | the directory of a member that is replaced, removed or fenced |
//! | [`replicaof`] | the stored state of REPLICAOF |
//! | [`backup`] | the formats of backups and archives; `larder restore` and `larder check` |
//! | [`files`], [`redis_files`], [`program`] | links and copies files; recognizes those of Redis; starts this program again |
//!
//! Deliberately not here: writing backups and archives, which needs a server (`ops::backup`).

pub mod backup;
pub mod data_dir;
pub mod exclusion;
pub mod exit_status;
pub mod files;
pub mod incoming;
pub mod layout;
pub mod offline;
pub mod open;
pub mod program;
pub mod redis_files;
pub mod replicaof;
pub mod rescue;
pub mod retirement;
pub mod sizes;
