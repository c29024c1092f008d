//! Commands on Bloom filters: `BF.*`.
//!
//! | file | what it does |
//! |---|---|
//! | `rows.rs` | the rows |
//! | `items.rs` | RESERVE, ADD, INSERT, EXISTS |
//! | `whole.rs` | INFO, CARD, DEBUG, SCANDUMP, LOADCHUNK |
//!
//! Source: the command reference of Redis 8.

mod items;
mod rows;
mod whole;

pub use items::ensure_storable;

use engine::spec::Spec;

/// The rows of this folder.
pub(crate) static ROWS: &[&[Spec]] = &[rows::COMMANDS];
