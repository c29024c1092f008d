//! Checks each command of a script against the shard and the slots in which the script runs.
//!
//! In a spread database, a script *strays* if it uses a key outside the slots of its declared keys.
//!
//! | where it runs | what happens then |
//! |---|---|
//! | on the keys themselves | It aborts, and the client's node runs it again on copies. |
//! | on copies | It continues. The client's node then locks those keys, too, and runs it again. |
//! | for a Redis Cluster client, or before the feature `wide-transactions` | The command is refused. |
//! | in a trial | It continues, and is counted if it could not run on copies. |

use crate::context::call::Call;
use crate::context::footprint::{Conflict, Footprint, Kinds, keys_of, quoted, slots_of};
use crate::context::observer::Origin;
use crate::context::state::{ScriptSlots, Tried};
use crate::context::table::Resolved;
use crate::runner::across::{KeyUse, ensure_no_queue, measure_copies, not_on_copies, runs_on_copies};
use crate::runner::admission::count_trials;
use crate::types::attributes::Scope;
use crate::types::error::{Error, Limit, refuse};
use crate::types::mode::Mode;
use crate::types::outcome::Retry;
use base::DbId;
use base::slot::{SLOT_COUNT, slot_of};
use std::collections::BTreeSet;
use wire::args::Args;

/// No client sees it.
const STRAYED: Error = Error::at(Limit::Stopped, "ERR the script runs again with the keys of further slots");

impl Tried {
    fn add_keys(&mut self, resolved: &Resolved, args: &Args<'_>) {
        let is_combined = KeyUse::of(resolved, args) == KeyUse::Combined;
        for key in keys_of(resolved, args) {
            *self.unchecked.entry(key.to_vec()).or_default() |= is_combined && self.copied.insert(key.to_vec());
        }
    }
}

impl Call<'_> {
    /// Tells the following scripts that they are part of a transaction over several slots.
    pub fn span_slots(&mut self) {
        self.footprint.add_slot(self.session.db, 0);
        self.footprint.add_slot(self.session.db, SLOT_COUNT - 1);
    }

    /// Whether a script has strayed, so that the command has ended with [`Retry::Strayed`].
    pub fn has_strayed(&self) -> bool {
        self.state.as_ref().is_some_and(|state| matches!(state.retry, Some(Retry::Strayed)))
    }

    /// Records the keys of a script that begins.
    pub(crate) fn declare_slots(&mut self, script: &Resolved) {
        let has_several = self.footprint.has_several_slots();
        let declared = if has_several { slots_of(&[(*script, self.args)]) } else { BTreeSet::new() };
        let mut tried = (self.tx.keyspace().trials().spread != 0).then(Tried::default);
        if let Some(tried) = &mut tried {
            tried.add_keys(script, &self.args);
        }
        self.state().script_slots = ScriptSlots { declared, tried };
    }

    /// Refuses a command of a script that leaves the shard, or strays.
    #[inline]
    pub(crate) fn check_share(&mut self, resolved: &Resolved, origin: Origin) -> Result<(), Error> {
        if self.tx.keyspace().checks_share() { self.check_nested(resolved, origin) } else { Ok(()) }
    }

    #[cold]
    fn check_nested(&mut self, resolved: &Resolved, origin: Origin) -> Result<(), Error> {
        if origin != Origin::Script {
            if resolved.spec.scope == Scope::Script {
                self.declare_slots(resolved);
            }
            return Ok(());
        }
        let (keyspace, host) = (self.tx.keyspace(), self.host);
        let mut footprint = Footprint { is_whole_db: false, ..self.footprint };
        footprint.add(resolved, &self.args, self.session.db);
        let spread_db = |kinds: Kinds| match footprint.conflict(kinds) {
            None | Some(Conflict::Slots(_)) => Ok(footprint.db().filter(|db| kinds.is_spread(*db))),
            Some(conflict) => Err(conflict.error(&[])),
        };
        count_trials(host, keyspace.trials(), &footprint, |kinds| match spread_db(kinds)? {
            Some(db) if host.has_wide_transactions() => self.try_on_copies(resolved, db),
            Some(db) => self.check_declared(resolved, db, false),
            None => Ok(()),
        });
        let may_stray = self.session.may_stray;
        spread_db(Kinds::seen_from(keyspace.share()))?.map_or(Ok(()), |db| self.check_declared(resolved, db, may_stray))
    }

    /// The first key of a command that is outside the slots of its script.
    fn find_stray(&self, resolved: &Resolved) -> Option<&[u8]> {
        let (declared, mut stray) = (self.state.as_ref().map(|state| &state.script_slots.declared), None);
        let is_declared =
            |slot| self.footprint.slots == Some((slot, slot)) || declared.is_some_and(|slots| slots.contains(&slot));
        resolved.spec.keys.each_name(&self.args, |key| stray = stray.or((!is_declared(slot_of(key))).then_some(key)));
        stray
    }

    fn check_declared(&mut self, resolved: &Resolved, db: DbId, may_stray: bool) -> Result<(), Error> {
        match self.find_stray(resolved) {
            Some(key) if !may_stray => Err(refuse!(
                Slot: "CROSSSLOT key {} is not in the slot of a declared key, and database {} is spread. Pass it to the script \
                 as a key, give it the hash tag of one, or use a detached database",
                quoted(key),
                db.0
            )),
            Some(_) if self.mode != Mode::OnCopies => {
                self.state().retry = Some(Retry::Strayed);
                Err(STRAYED)
            }
            _ if self.footprint.has_several_slots() && !runs_on_copies(resolved.spec) => {
                Err(not_on_copies(resolved, db))
            }
            _ => Ok(()),
        }
    }

    /// Fails once for a script that would be refused on copies.
    fn try_on_copies(&mut self, resolved: &Resolved, db: DbId) -> Result<(), Error> {
        let Some(mut tried) = self.state().script_slots.tried.take() else { return Ok(()) };
        tried.has_strayed |= self.find_stray(resolved).is_some();
        tried.obstacle = tried.obstacle.or((!runs_on_copies(resolved.spec)).then_some(*resolved));
        tried.add_keys(resolved, &self.args);
        if let Some(obstacle) = tried.obstacle.filter(|_| tried.has_strayed || self.footprint.has_several_slots()) {
            return Err(not_on_copies(&obstacle, db));
        }
        if tried.has_strayed || self.footprint.has_several_slots() {
            let bytes_max = self.host.copy_bytes_max().unwrap_or(u64::MAX);
            for (key, is_copied) in std::mem::take(&mut tried.unchecked) {
                match (self.tx.has_locked(&key), is_copied) {
                    (false, _) => {}
                    (true, false) => ensure_no_queue(&mut self.tx, &key)?,
                    (true, true) => {
                        tried.copied_bytes = measure_copies(&mut self.tx, [&key[..]], tried.copied_bytes, bytes_max)?;
                    }
                }
            }
        }
        self.state().script_slots.tried = Some(tried);
        Ok(())
    }
}
