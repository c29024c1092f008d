//! Checks each command of a shard against its share and its locked slots, and counts it for the trials.
//!
//! Invariant: the checks run under the locks of the command's partitions. A split and a transaction over several shards take
//! those locks after they have changed what is checked here.

use crate::engine::across::{Method, measure_copies, not_on_copies, runs_on_copies};
use crate::engine::call::Call;
use crate::engine::error::Error;
use crate::engine::footprint::{Conflict, Footprint, Kinds, keys_of, quoted, slots_of};
use crate::engine::host::Host;
use crate::engine::nested::Origin;
use crate::engine::route::Dispatch;
use crate::engine::run::Resolved;
use crate::engine::session::{PipelineWrites, Session};
use crate::engine::spec::{Flags, Keys, Scope, Spec};
use crate::engine::touches::Dbs;
use crate::engine::transaction::Transaction;
use crate::refuse;
use base::slot::{SLOT_COUNT, slot_of};
use base::{DB_COUNT, DbId};
use keyspace::share::Trials;
use keyspace::{Keyspace, Tx};
use std::collections::BTreeSet;
use wire::args::Args;

/// Whether a command on several shards is divided among them, or sent to each. One that names its databases is neither.
fn is_divisible(spec: &Spec) -> bool {
    matches!(spec.route.dispatch, Dispatch::Divided { .. })
        || (matches!(spec.keys, Keys::None) && !matches!(spec.touches.dbs, Dbs::At(_)))
}

/// Counts the error that `check` returns for each database of the footprint, as if it were detached or spread.
fn count_trials(host: &dyn Host, trials: Trials, footprint: &Footprint, check: impl Fn(Kinds) -> Result<(), Error>) {
    let tried = if footprint.is_everywhere { u16::MAX } else { footprint.dbs };
    for db in (0..DB_COUNT as u8).filter(|db| (tried & (trials.detached | trials.spread)) >> db & 1 == 1) {
        if let Err(error) = check(Kinds { detached: 1 << db, spread: trials.spread & 1 << db }) {
            host.count_refusal(DbId(db), &error);
        }
    }
}

/// Counts commands that the router would refuse.
fn count_refused(
    host: &dyn Host,
    tx: &Tx<'_>,
    footprint: &Footprint,
    commands: &[(Resolved, Args<'_>)],
    method: impl Fn(DbId) -> Result<Method, Error>,
) {
    let keys = || commands.iter().flat_map(|(resolved, args)| keys_of(resolved, args));
    count_trials(host, tx.keyspace().trials(), footprint, |kinds| {
        match (footprint.conflict(kinds), host.copy_bytes_max()) {
            (None, _) => Ok(()),
            (Some(Conflict::Slots(db) | Conflict::WholeDatabase(db)), Some(bytes_max)) => match method(db)? {
                Method::Copies => {
                    let keys: BTreeSet<&[u8]> = keys().filter(|key| tx.has_locked(key)).collect();
                    measure_copies(tx, keys, 0, bytes_max).map(drop)
                }
                Method::Parts | Method::Probes => Ok(()),
            },
            (Some(conflict), _) => Err(conflict.error(&keys().collect::<Vec<_>>())),
        }
    });
}

/// Counts a pipeline when it writes to a second slot.
fn count_reordered(host: &dyn Host, trials: Trials, session: &mut Session) {
    let footprint = session.footprint;
    let slots = footprint.slots.filter(|(low, high)| low == high && footprint.dbs & trials.spread != 0);
    let Some((db, (slot, _))) = footprint.db().zip(slots) else { return };
    match session.pipeline_writes {
        PipelineWrites::None => session.pipeline_writes = PipelineWrites::Slot(slot),
        PipelineWrites::Slot(first) if first != slot => {
            session.pipeline_writes = PipelineWrites::Several;
            host.count_reordered(db);
        }
        PipelineWrites::Slot(_) | PipelineWrites::Several => {}
    }
}

/// Whether none of a command's slots is locked. Otherwise they are left in [`Session::awaited_slots`].
#[inline]
fn passes_locks(keyspace: &Keyspace, session: &mut Session, flags: Flags, slots: impl Fn() -> BTreeSet<u16>) -> bool {
    let (locks, footprint) = (&keyspace.slot_locks, &session.footprint);
    let slots = match footprint.slots {
        Some((low, high)) if low == high && !(locks.is_used() && locks.has_any([low])) => {
            if flags.is_held() {
                locks.note_write(low);
            }
            return true;
        }
        Some(_) if flags.is_held() || locks.is_used() => slots(),
        None if flags.is_held() && (footprint.is_whole_db || footprint.is_everywhere) => {
            (keyspace.share().first..keyspace.share().end).collect()
        }
        _ => return true,
    };
    if locks.is_used() && locks.has_any(slots.iter().copied()) {
        session.awaited_slots = slots;
        return false;
    }
    slots.into_iter().filter(|_| flags.is_held()).for_each(|slot| locks.note_write(slot));
    true
}

/// Whether this shard has everything that a client's command uses, and none of it is locked.
#[cold]
pub(super) fn admits(
    host: &dyn Host,
    tx: &Tx<'_>,
    session: &mut Session,
    resolved: &Resolved,
    args: &Args<'_>,
) -> bool {
    let (keyspace, spec) = (tx.keyspace(), resolved.spec);
    session.footprint = Footprint::of(resolved, args, session.db);
    if spec.scope == Scope::Script {
        session.declare_slots(resolved, args);
    }
    if keyspace.trials() != Trials::default() && session.waiter.is_none() {
        if !is_divisible(spec) {
            let method = |db| Method::of_command(resolved, args, db);
            count_refused(host, tx, &session.footprint, &[(*resolved, *args)], method);
        }
        if spec.flags.is_held() {
            count_reordered(host, keyspace.trials(), session);
        }
    }
    let share = keyspace.share();
    session.footprint.is_within(share, session.expected_share)
        && (!share.is_spread || passes_locks(keyspace, session, spec.flags, || slots_of(&[(*resolved, *args)])))
}

/// As [`admits`], for EXEC.
#[cold]
pub(super) fn admits_transaction(host: &dyn Host, tx: &Tx<'_>, session: &mut Session, queued: &Transaction) -> bool {
    let (keyspace, commands) = (tx.keyspace(), queued.commands().collect::<Vec<_>>());
    session.footprint = Footprint::of_transaction(queued, session.db);
    if keyspace.trials() != Trials::default() {
        match queued.ensure_movable() {
            Ok(()) => {
                count_refused(host, tx, &session.footprint, &commands, |db| Method::of_transaction(&commands, db));
            }
            refused => count_trials(host, keyspace.trials(), &session.footprint, |_| refused.clone()),
        }
    }
    let slots = || slots_of(&commands).into_iter().chain(queued.watched_keys().map(|(_, key)| slot_of(key))).collect();
    session.footprint.is_within(keyspace.share(), None)
        && (!keyspace.share().is_spread || passes_locks(keyspace, session, queued.flags(), slots))
}

impl Session {
    /// Tells the following scripts that they are part of a transaction over several slots.
    pub fn span_slots(&mut self) {
        self.footprint = Footprint::default();
        self.footprint.add_slot(self.db, 0);
        self.footprint.add_slot(self.db, SLOT_COUNT - 1);
    }

    /// If the footprint has several slots, a script runs on copies, and only of the slots of its own keys.
    fn declare_slots(&mut self, script: &Resolved, args: &Args<'_>) {
        let is_on_copies = self.footprint.has_several_slots();
        self.declared_slots = if is_on_copies { slots_of(&[(*script, *args)]) } else { BTreeSet::new() };
    }
}

impl Call<'_> {
    /// Refuses a command of a script that leaves the shard, or the slots of its declared keys.
    #[inline]
    pub(crate) fn check_share(&mut self, resolved: &Resolved, origin: Origin) -> Result<(), Error> {
        if self.tx.keyspace().checks_share() { self.check_nested(resolved, origin) } else { Ok(()) }
    }

    #[cold]
    fn check_nested(&mut self, resolved: &Resolved, origin: Origin) -> Result<(), Error> {
        if origin != Origin::Script {
            if resolved.spec.scope == Scope::Script {
                self.session.declare_slots(resolved, &self.args);
            }
            return Ok(());
        }
        let (keyspace, mut footprint) =
            (self.tx.keyspace(), Footprint { is_whole_db: false, ..self.session.footprint });
        footprint.add(resolved, &self.args, self.session.db);
        let check = |kinds: Kinds| match footprint.conflict(kinds) {
            None | Some(Conflict::Slots(_)) => {
                footprint.db().filter(|db| kinds.is_spread(*db)).map_or(Ok(()), |db| self.check_declared(resolved, db))
            }
            Some(conflict) => Err(conflict.error(&[])),
        };
        count_trials(self.host, keyspace.trials(), &footprint, check);
        check(Kinds::seen_from(keyspace.share()))
    }

    fn check_declared(&self, resolved: &Resolved, db: DbId) -> Result<(), Error> {
        let (session, mut stray) = (&*self.session, None);
        let is_declared =
            |slot| session.footprint.slots == Some((slot, slot)) || session.declared_slots.contains(&slot);
        resolved.spec.keys.each_name(&self.args, |key| stray = stray.or((!is_declared(slot_of(key))).then_some(key)));
        match stray {
            Some(key) => Err(refuse!(
                "CROSSSLOT key {} is not in the slot of a declared key, and database {} is spread. Pass it to the script \
                 as a key, give it the hash tag of one, or use a detached database",
                quoted(key),
                db.0
            )),
            None if session.footprint.has_several_slots() && !runs_on_copies(resolved.spec) => {
                Err(not_on_copies(resolved, db))
            }
            None => Ok(()),
        }
    }
}
