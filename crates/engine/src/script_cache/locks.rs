//! Which partitions a script locks.
//!
//! Deliberately not here: finding that out from its code (`declared_keys.rs`).

/// The partitions that a script locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locks {
    /// Those of its declared keys.
    DeclaredKeys,
    /// All.
    All,
}
