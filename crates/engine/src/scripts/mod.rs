//! Scripts and functions in Lua.
//!
//! | file           | what it does                                     |
//! |----------------|--------------------------------------------------|
//! | `eval.rs`      | EVAL, EVALSHA, SCRIPT                            |
//! | `functions.rs` | FUNCTION, FCALL                                  |
//! | `run.rs`       | runs a script                                    |
//! | `declared_keys.rs` | which partitions a script must lock          |
//! | `libraries.rs` | loads the libraries of functions                 |
//! | `debug.rs`     | SCRIPT DEBUG                                     |
//!
//! Deliberately not here: the scripts and functions that the node knows (`script_cache`).

pub(crate) mod debug;
pub mod declared_keys;
pub mod eval;
pub mod functions;
pub mod libraries;
pub(crate) mod run;

use crate::context::spec::Spec;

/// The rows of this folder, file by file.
pub static ROWS: &[&[Spec]] = &[eval::COMMANDS, functions::COMMANDS];
