//! Lets work on copies use a large key without copying it (ADR 0080). Such a key is *remote*.
//!
//! ```text
//! run on the copies ─► note the commands on remote keys, and guess their replies
//!        ▲                                   │
//!        └── results ◄── each key's shard runs these commands, and undoes them
//! ```
//! A run that finds a result for every such command is the last one. Its changes include the effects of these results.
//!
//! | file | contents |
//! |---|---|
//! | `format.rs` | what the steps `Lock` and `Compute` carry |
//! | `runs.rs` | what the client's node keeps between the runs, and when a key is copied after all |
//! | `speculation.rs` | answers the commands of one run from their results |
//! | `parts.rs` | replaces a command on several keys with commands on one key each |
//! | `shard.rs` | copies a key, or runs its commands |
//! | `versions.rs` | refuses work that reveals the version of an uncommitted write |
//!
//! Deliberately not here: the calls (`service::executor::route::across::copies`).
//!
//! Invariant: a result is used only if the key's earlier commands in the same run were those that preceded it in its shard.

mod format;
mod parts;
mod runs;
mod shard;
mod speculation;
mod versions;

pub use format::{Fetch, Fetched, KeyRequest, Rerun};
pub use runs::Runs;
pub use shard::serve_fetch;
pub use speculation::Speculation;
pub use versions::Provisional;
