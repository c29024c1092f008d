//! Opens a data directory.
//!
//! | file | what it does |
//! |---|---|
//! | `manifest.rs` | the file that describes the directory, and the table of features |
//! | `open.rs` | builds the live state from its checkpoints and its journal |
//! | `replayer.rs` | replays the journal within the memory limit |
//! | `salvaged.rs` | what `larder repair` has discarded |

pub mod manifest;
pub mod open;
pub(crate) mod replayer;
pub(crate) mod salvaged;
