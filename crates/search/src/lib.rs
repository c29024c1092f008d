//! Search indexes over hashes and JSON documents, and the queries of `FT.SEARCH` and `FT.AGGREGATE` (ADR 0090).
//!
//! ```text
//! Definition ─► Index, one for each partition ◄─ Document
//!     └─► Command ─► Search ─► Answer, one for each shard ─► reply
//! ```
//! A layer imports only those below it, which `cargo xtask tidy` checks.
//!
//! | layer | what it does |
//! |---|---|
//! | `recorded` | recognizes the commands that a search module of Redis or Valkey has recorded |
//! | `shards` | what the shards of a spread database exchange |
//! | `reply` | turns answers into replies, and keeps cursors |
//! | `run` | runs a request on the indexes of all partitions |
//! | `request` | parses the options of the commands |
//! | `aggregate` | groups, sorts and computes rows |
//! | `query` | parses the query language |
//! | `index` | the terms, numbers, places and vectors of one partition |
//! | `document` | reads the fields of a document |
//! | `definition` | parses and stores the schema |
//! | `expression` | the language of `APPLY` and `FILTER` |
//! | `vector`, `text` | distances; words, stems and patterns |
//!
//! Deliberately not here: keys, locks, clocks and disks.
//!
//! Invariant: an index is a function of its definition and its documents. It has no file format, and no result depends on the
//! order of the writes. The one exception is the approximate search in a field that is declared as `HNSW`.
//!
//! Source: the command reference of Redis 8, and recorded replies.

mod aggregate;
mod arguments;
mod definition;
mod document;
mod error;
mod expression;
mod guard;
mod index;
mod place;
mod query;
pub mod recorded;
mod reply;
mod request;
mod run;
pub mod shards;
mod text;
mod value;
mod vector;

pub use definition::{Definition, Description, KeyType};
pub use document::{Document, HashFields};
pub use error::Error;
pub use guard::Guard;
pub use index::{Index, Summary};
pub use reply::{Answer, Context, Cursors, Owner};
pub use request::{Command, Defaults, Request, Verb};
pub use run::{Found, Part, Parts, Search, Statistics};
