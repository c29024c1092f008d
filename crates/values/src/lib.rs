//! The data types: how a value is kept in memory and in pages, how it changes, and its bytes on disk.
//!
//! Does not know: the index, partitions, transactions. An effect carries the name of its key, but nothing here looks one up.
//!
//! | to understand | start at |
//! |---|---|
//! | the enum of all types, and what each must provide | `value` |
//! | one type | `string`, `hash`, `list`, `set`, `sorted_set`, `stream`, `queue`, `bloom_filter`, `name_block` (names of blobs); JSON is text in a `Value` |
//! | the changes in the journal, and what they do to a value | `effect`; `databases` has the numbers that it names |
//! | how a value can be larger than memory | `pages`, `headroom`, `value/paged.rs` |
//! | where the journal holds a value | `location`, `live` |
//! | the containers that the types and the index are made of | `table`, `slab`, `chunk`, `packed`, `sorted_runs` |

pub mod bloom_filter;
mod chunk;
pub mod databases;
pub mod effect;
pub mod error;
pub mod hash;
pub mod hasher;
pub mod headroom;
pub mod limits;
pub mod list;
pub mod live;
pub mod location;
pub mod name_block;
mod packed;
pub mod pages;
pub mod queue;
pub mod set;
pub mod slab;
pub mod sorted_runs;
pub mod sorted_set;
pub mod stream;
pub mod string;
pub mod table;
pub mod value;
pub mod yielding;
