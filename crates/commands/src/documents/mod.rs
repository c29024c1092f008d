//! Commands on JSON documents: `JSON.*`.
//!
//! | file | what it does |
//! |---|---|
//! | `rows.rs` | the rows |
//! | `access.rs` | selects the values at a path, stores changes, and shapes replies |
//! | `read.rs` | GET, MGET, TYPE, RESP, the lengths |
//! | `write.rs` | SET, MSET, MERGE, DEL, CLEAR |
//! | `scalars.rs` | NUMINCRBY, STRAPPEND, TOGGLE |
//! | `arrays.rs` | ARRAPPEND, ARRINDEX, ARRINSERT, ARRPOP, ARRTRIM |
//! | `format.rs` | the option FORMAT |
//! | `portable.rs` | which commands of a primary a replica may repeat |
//!
//! Deliberately not here: JSON and paths (the crate `json`).
//!
//! Source: the command reference of Redis 8, and the tests of redis-py.

mod access;
mod arrays;
mod format;
mod portable;
mod read;
mod rows;
mod scalars;
mod write;

pub(crate) use portable::INEXACT;
pub use portable::is_portable;

use engine::spec::Spec;

/// The rows of this folder.
pub(crate) static ROWS: &[&[Spec]] = &[rows::COMMANDS];
