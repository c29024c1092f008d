//! Decides whether a script can use only the keys that it declares, so that their partitions are all that it must lock.
//!
//! `script` lists the calls in a script's code; this file compares them with the command table. The answer is no whenever
//! there is doubt. See docs/adr/0012-scripts-and-their-locks.md.

use crate::context::table::Table;
use crate::types::attributes::{Keys, Scope};
use script::{CallSite, Operand};

pub use crate::script_cache::locks::Locks;

impl Locks {
    /// The locks for a script with these calls. `calls` is `None` if they could not be determined.
    pub fn of(table: &Table, calls: Option<&[CallSite]>) -> Locks {
        let is_declared = |call| has_only_declared_keys(table, call) == Some(true);
        if calls.is_some_and(|calls| calls.iter().all(is_declared)) { Locks::DeclaredKeys } else { Locks::All }
    }
}

/// Returns `None` if the command is not known before the script runs.
fn has_only_declared_keys(table: &Table, CallSite { operands, has_more }: &CallSite) -> Option<bool> {
    let literal = |index: usize| match operands.get(index)? {
        Operand::Literal(text) => Some(&text[..]),
        Operand::DeclaredKey | Operand::Unknown => None,
    };
    let top = table.find_for_client(literal(0)?)?.spec;
    let spec = if top.subcommands.is_empty() { top } else { top.subcommand(literal(1)?)? };
    Some(match (spec.scope, spec.keys) {
        (Scope::Nothing, _) => true,
        (Scope::Keys, Keys::Range { first, last, step }) if top.touches.further_keys.is_none() => {
            // A negative `last` counts from the end, which must be known then.
            let end = match usize::try_from(last) {
                Ok(last) => last,
                Err(_) => operands.len().checked_add_signed(last.into()).filter(|_| !has_more)?,
            };
            let mut keys = (usize::from(first)..=end).step_by(step.into());
            keys.all(|index| operands.get(index) == Some(&Operand::DeclaredKey))
        }
        _ => false,
    })
}
