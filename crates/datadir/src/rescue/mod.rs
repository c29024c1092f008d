//! What `larder cluster rescue` reads from the directory of each survivor, and what it changes there (ADR 0050).
//!
//! | file | contents |
//! |---|---|
//! | `inventory` | the replicas and blob files of a survivor |
//! | `order` | moves shard 0 of a survivor to the rescued cluster |
//! | `history` | the clusters that a directory belonged to before |
//! | `request` | the requests of the command to a running survivor |
//! | `codec` | the encoding of all these |
//!
//! Deliberately not here: the plan (`tools`), and the rescue of a shard other than 0 ([`crate::offline`]).

mod codec;
mod history;
mod inventory;
mod order;
mod request;

pub use codec::Field;
pub use history::{Former, History};
pub use inventory::{Inventory, Log, OpenLog, check_release, has_journals, needed_files, stored_files};
pub use order::{Order, rescue_alone};
pub use request::{Answer, REQUEST_TAG, Request, receive, send};
