//! Scripts and functions in Lua.
//!
//! | file           | what it does                                     |
//! |----------------|--------------------------------------------------|
//! | `eval.rs`      | EVAL, EVALSHA, SCRIPT                            |
//! | `functions.rs` | FUNCTION, FCALL                                  |
//! | `run.rs`       | runs a script                                    |
//! | `declared_keys.rs` | which partitions a script must lock          |
//! | `cache.rs`     | the scripts that the server knows                |
//! | `libraries.rs` | the functions that libraries registered, by name |
//! | `debug.rs`     | SCRIPT DEBUG                                     |

pub mod cache;
pub(crate) mod debug;
pub(crate) mod debugging;
pub mod declared_keys;
pub mod eval;
pub mod functions;
pub mod libraries;
mod library_set;
pub(crate) mod located;
mod locks;
pub(crate) mod run;

use crate::spec::Spec;

/// The rows of this folder, file by file.
pub static ROWS: &[&[Spec]] = &[eval::COMMANDS, functions::COMMANDS];
