//! What a handler receives: a [`Call`](call::Call), and everything that it refers to.
//!
//! These types form an import cycle. A row names its handler, a handler receives the table of rows and the session, and the
//! session has a user whose rules name rows. Code that none of these types needs belongs in a higher layer.
//!
//! | file | what it has |
//! |---|---|
//! | `call.rs` | what a handler receives and returns |
//! | `engine.rs` | what the caller of a command provides and gets back |
//! | `spec.rs` | a row of the command table |
//! | `touches.rs`, `elements.rs`, `categories.rs` | what a row says about keys, the elements of collections, and permissions |
//! | `table.rs`, `resolve.rs` | from a command's name to its row |
//! | `placement.rs`, `footprint.rs` | which node and which shard can run a command |
//! | `session.rs` | the state of one connection |
//! | `users/` | users, their rules and their quotas |
//! | `transaction.rs` | what MULTI and WATCH have collected |
//! | `waiter.rs`, `credit.rs` | a blocked command; flow control for AMQP consumers |
//! | `receipts.rs` | journals the replies of a call with its writes |
//! | `state.rs`, `undo.rs` | what is kept during one command, and for an abort |
//! | `choices.rs` | the decisions of a trial, which the real attempt repeats |
//! | `slices.rs` | long replies, written slice by slice |
//! | `host.rs`, `observer.rs` | the server as commands see it, and how it learns of nested commands |
//! | `hot_keys.rs` | which keys are used most |
//! | `durations.rs` | arguments that are durations or counts |
//! | `redact.rs`, `audit.rs` | hides secrets from logs; which commands are logged with their author |
//! | `help.rs`, `client_line.rs`, `version.rs`, `modules.rs` | parts of replies that several commands share |

pub mod audit;
pub mod call;
pub(crate) mod categories;
mod choices;
pub(crate) mod client_line;
pub mod credit;
mod durations;
pub mod elements;
pub(crate) mod engine;
pub mod footprint;
pub mod help;
pub mod host;
pub mod hot_keys;
pub mod modules;
pub(crate) mod observer;
pub mod placement;
pub mod receipts;
pub mod redact;
pub(crate) mod resolve;
pub mod session;
pub mod slices;
pub mod spec;
pub mod state;
pub mod table;
pub mod touches;
pub mod transaction;
pub(crate) mod undo;
pub(crate) mod users;
pub(crate) mod version;
pub(crate) mod waiter;
