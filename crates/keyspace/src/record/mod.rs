//! The layouts of what the keyspace stores besides values.
//!
//! | file | what it has |
//! |---|---|
//! | `batch` | the bodies of journal records |
//! | `fetch` | reads a spilled value from such a record |
//! | `names` | the keys of buckets and blob names |
//! | `annotations` | the metadata that is stored beside a key |
//!
//! Deliberately not here: the layout of an effect (`values::effect`), and live state.

pub mod annotations;
pub mod batch;
pub mod fetch;
pub mod names;
