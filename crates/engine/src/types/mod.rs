//! Plain values that all other layers use.
//!
//! | file | what it has |
//! |---|---|
//! | `error.rs` | why a command was refused |
//! | `outcome.rs` | the verdict on a reply, and the reasons to run a command again |
//! | `attributes.rs` | the arity, flags, key positions, scope and group of a command |
//! | `route.rs` | how a cluster routes a command |
//! | `mode.rs` | why commands run, and which checks apply |
//! | `level.rs` | what a reply promises in a cluster |
//! | `bounds.rs` | limits that routing and the protocols need, too |
//! | `reply_budget.rs` | MAXCOUNT and MAXSIZE |
//! | `random.rs` | random numbers for one command |

pub(crate) mod attributes;
pub mod bounds;
pub mod error;
pub mod level;
pub(crate) mod mode;
pub(crate) mod outcome;
pub mod random;
pub mod reply_budget;
pub mod route;
