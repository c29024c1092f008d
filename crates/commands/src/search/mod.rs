//! Commands on search indexes: `FT.*`.
//!
//! | file | what it does |
//! |---|---|
//! | `rows.rs` | the rows |
//! | `access.rs` | finds an index, checks the permissions for it, and waits until it is current |
//! | `definitions.rs` | CREATE, ALTER, DROPINDEX, _LIST, the aliases |
//! | `queries.rs` | SEARCH, AGGREGATE and the other commands that read an index |
//! | `settings.rs` | CONFIG |
//!
//! Deliberately not here: the query language, the indexes and the replies (the crate `search`).
//!
//! Source: the command reference of Redis 8, and the tests of redis-py.

mod access;
mod definitions;
mod queries;
mod rows;
mod settings;

use engine::spec::Spec;

/// The rows of this folder.
pub(crate) static ROWS: &[&[Spec]] = &[rows::COMMANDS];
