//! Keeps a *provisional* version inside its run (ADR 0080).
//!
//! A key gets its new version when its shard applies the changes. On copies, it has a provisional one, which a script can read and
//! compare. Work that returns or stores this number is refused, because no later condition would match it.
//!
//! Invariant: the number is far above the real versions of the keys. So if a script disguises it, such a condition still writes nothing.

use base::Version;
use engine::run::Resolved;
use engine::{Error, Limit};
use keyspace::{CATALOG_PARTITION, Tx};
use std::cell::{Cell, OnceCell};
use wire::args::Args;

/// The provisional version follows this one. It has 14 digits, which Lua prints exactly, and is unlikely to occur in data. The
/// versions of a restored server follow the clock, and stay below it for decades.
const PROVISIONAL_BASE: Version = Version(97_382_649_516_031);

const NOT_KNOWN_YET: Error = Error::at(
    Limit::Slot,
    "CROSSSLOT a script or transaction that works on copies cannot return or store the version of a key that it has changed, \
     because the commit assigns it. Read the version afterwards, or give the keys the same hash tag",
);

/// Follows the provisional version through one run.
#[derive(Default)]
pub struct Provisional {
    /// Its digits, once a command may have shown it.
    digits: OnceCell<String>,
    is_stored: Cell<bool>,
}

fn shows_version(resolved: &Resolved) -> bool {
    matches!((resolved.row.spec.name, resolved.spec.name), ("getver" | "json.getver", _) | ("object", "version"))
}

/// The index of the argument that a command may compare with the version of its key.
fn condition_index(resolved: &Resolved, args: &Args<'_>) -> Option<usize> {
    if resolved.spec.name == "delifver" {
        return Some(2);
    }
    let is_option = |index: &usize| args.at(index - 1).eq_ignore_ascii_case(b"IFVER");
    resolved.spec.syntax.contains("IFVER").then(|| (4..args.count()).rfind(is_option))?
}

/// Whether the result of a command may depend on the version of its key.
pub(super) fn uses_version(resolved: &Resolved, args: &Args<'_>) -> bool {
    shows_version(resolved) || condition_index(resolved, args).is_some()
}

impl Provisional {
    /// Call this after the copies are loaded.
    pub fn begin(tx: &mut Tx<'_>) {
        tx.raise_scratch_version(PROVISIONAL_BASE);
    }

    /// Call this before each command.
    pub(super) fn observe(&self, tx: &Tx<'_>, resolved: &Resolved, args: &Args<'_>) {
        if self.digits.get().is_some() {
            let condition = condition_index(resolved, args);
            if args.iter().enumerate().any(|(index, arg)| Some(index) != condition && self.occurs_in(arg)) {
                self.is_stored.set(true);
            }
        } else if tx.has_changes() && shows_version(resolved) {
            let Version(number) = tx.partition(CATALOG_PARTITION).expect("it is the only one").version().next();
            self.digits.get_or_init(|| number.to_string());
        }
    }

    /// Call this after the last run.
    ///
    /// # Errors
    /// The version is in `replies`, or was passed to a command other than as its condition.
    pub fn ensure_contained(&self, replies: &[u8]) -> Result<(), Error> {
        if self.is_stored.get() || self.occurs_in(replies) { Err(NOT_KNOWN_YET) } else { Ok(()) }
    }

    fn occurs_in(&self, bytes: &[u8]) -> bool {
        self.digits.get().is_some_and(|digits| memchr::memmem::find(bytes, digits.as_bytes()).is_some())
    }
}
