//! The script or function that a command names. It is looked up before the locks are taken.

use crate::script_cache::Script;
use crate::script_cache::library_set::FoundFunction;
use crate::script_cache::locks::Locks;
use crate::types::error::Error;
use journal::Position;
use script::Digest;
use std::sync::Arc;

/// The script or function that a command names. It is looked up before locks are taken.
#[derive(Clone, Debug)]
pub enum Located {
    /// A script.
    Script {
        /// Its SHA-1 name.
        sha: Digest,
        /// The script, if it is known.
        script: Option<Arc<Script>>,
    },
    /// A script that could not be compiled.
    Invalid(Error),
    /// A function of a library.
    Function {
        /// The function, if it exists.
        found: Option<FoundFunction>,
        /// The journal position that this reveals. If it is unknown, all partitions are locked.
        revealed: Option<Position>,
    },
}

impl Located {
    /// Whether it is known, and an undone attempt leaves no trace. A function can change the variables of its library.
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(self, Located::Script { script: Some(_), .. })
    }

    /// Whether it is known to use only its declared keys.
    pub(crate) fn uses_only_declared_keys(&self) -> bool {
        match self {
            Located::Script { script, .. } => script.as_ref().is_some_and(|script| script.locks == Locks::DeclaredKeys),
            Located::Invalid(_) => true,
            Located::Function { found, revealed } => {
                revealed.is_some() && found.as_ref().is_some_and(|found| found.function().locks == Locks::DeclaredKeys)
            }
        }
    }
}
