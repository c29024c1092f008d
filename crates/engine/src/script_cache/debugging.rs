//! A request to run a script under the debugger (SCRIPT DEBUG).
//!
//! Deliberately not here: running it (`debug.rs`).

/// What happens to the changes of a debugged script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugMode {
    /// They are discarded, and other clients do not wait (YES).
    Apart,
    /// They stay, and other clients wait (SYNC).
    Sync,
}

/// A script to run under a debugger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Debugging {
    /// What happens to its changes.
    pub mode: DebugMode,
    pub(crate) read_only: bool,
    /// The command that runs it.
    pub(crate) args: Vec<Vec<u8>>,
}
