//! Checks each command of a shard against its share and its locked slots, and counts it for the trials.
//!
//! Invariant: the checks run under the locks of the command's partitions. A split and a transaction over several shards take
//! those locks after they have changed what is checked here.

use crate::across::{Method, measure_copies, not_on_copies, runs_on_copies};
use crate::call::Call;
use crate::error::Error;
use crate::footprint::{Conflict, Footprint, Kinds, keys_of, quoted, slots_of};
use crate::host::Host;
use crate::nested::Origin;
use crate::refuse;
use crate::route::Dispatch;
use crate::run::{Resolved, Retry};
use crate::session::{PipelineWrites, Session};
use crate::spec::{Flags, Keys, Scope, Spec};
use crate::touches::Dbs;
use crate::transaction::Transaction;
use base::slot::{SLOT_COUNT, slot_of};
use base::{DB_COUNT, DbId};
use keyspace::share::Trials;
use keyspace::{Keyspace, Share, Tx};
use std::collections::BTreeSet;
use wire::args::Args;

/// Whether a command on several shards is divided among them, or sent to each. One that names its databases is neither.
fn is_divisible(spec: &Spec) -> bool {
    matches!(spec.route.dispatch, Dispatch::Divided { .. })
        || (matches!(spec.keys, Keys::None) && !matches!(spec.touches.dbs, Dbs::At(_)))
}

/// Counts the error that `check` returns for each database of the footprint, as if it were detached or spread.
fn count_trials(
    host: &dyn Host,
    trials: Trials,
    footprint: &Footprint,
    mut check: impl FnMut(Kinds) -> Result<(), Error>,
) {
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
    tx: &mut Tx<'_>,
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
fn count_reordered(host: &dyn Host, trials: Trials, session: &mut Session, footprint: Footprint) {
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

/// Checks that a shard with the share `expected` has a footprint, and that none of its slots is locked.
#[inline]
fn ensure_served(
    keyspace: &Keyspace,
    (footprint, expected): (&Footprint, Option<Share>),
    flags: Flags,
    slots: impl Fn() -> BTreeSet<u16>,
) -> Result<(), Retry> {
    let (locks, share) = (&keyspace.slot_locks, keyspace.share());
    if !footprint.is_within(share, expected) {
        return Err(Retry::OtherShard);
    }
    let slots = match footprint.slots {
        _ if !share.is_spread => return Ok(()),
        Some((low, high)) if low == high && !(locks.is_used() && locks.has_any([low])) => {
            if flags.is_held() {
                locks.note_write(low);
            }
            return Ok(());
        }
        Some(_) if flags.is_held() || locks.is_used() => slots(),
        None if flags.is_held() && (footprint.is_whole_db || footprint.is_everywhere) => {
            (share.first..share.end).collect()
        }
        _ => return Ok(()),
    };
    if locks.is_used() && locks.has_any(slots.iter().copied()) {
        return Err(Retry::AwaitSlots(slots));
    }
    slots.into_iter().filter(|_| flags.is_held()).for_each(|slot| locks.note_write(slot));
    Ok(())
}

impl Call<'_> {
    /// Checks that this shard has everything that a client's command uses, and that none of it is locked.
    #[cold]
    pub(super) fn admit_command(&mut self, resolved: &Resolved) -> Result<(), Retry> {
        let (keyspace, spec, command) = (self.tx.keyspace(), resolved.spec, [(*resolved, self.args)]);
        self.footprint = Footprint::of(resolved, &self.args, self.session.db);
        if spec.scope == Scope::Script {
            self.declare_slots(resolved);
        }
        if keyspace.trials() != Trials::default() && self.session.waiter.is_none() {
            if !is_divisible(spec) {
                let method = |db| Method::of_command(resolved, &self.args, db);
                count_refused(self.host, &mut self.tx, &self.footprint, &command, method);
            }
            if spec.flags.is_held() {
                count_reordered(self.host, keyspace.trials(), self.session, self.footprint);
            }
        }
        ensure_served(keyspace, (&self.footprint, self.session.expected_share), spec.flags, || slots_of(&command))
    }

    /// As [`Call::admit_command`], for EXEC.
    #[cold]
    pub(super) fn admit_transaction(&mut self, queued: &Transaction) -> Result<(), Retry> {
        let (keyspace, commands) = (self.tx.keyspace(), queued.commands().collect::<Vec<_>>());
        self.footprint = Footprint::of_transaction(queued, self.session.db);
        if keyspace.trials() != Trials::default() {
            let method = |db| Method::of_transaction(&commands, db);
            match queued.ensure_movable() {
                Ok(()) => count_refused(self.host, &mut self.tx, &self.footprint, &commands, method),
                refused => count_trials(self.host, keyspace.trials(), &self.footprint, |_| refused.clone()),
            }
        }
        let slots =
            || slots_of(&commands).into_iter().chain(queued.watched_keys().map(|(_, key)| slot_of(key))).collect();
        ensure_served(keyspace, (&self.footprint, None), queued.flags(), slots)
    }

    /// Tells the following scripts that they are part of a transaction over several slots.
    pub fn span_slots(&mut self) {
        self.footprint.add_slot(self.session.db, 0);
        self.footprint.add_slot(self.session.db, SLOT_COUNT - 1);
    }

    /// If the footprint has several slots, a script runs on copies, and only of the slots of its own keys.
    fn declare_slots(&mut self, script: &Resolved) {
        let is_on_copies = self.footprint.has_several_slots();
        self.state().declared_slots = if is_on_copies { slots_of(&[(*script, self.args)]) } else { BTreeSet::new() };
    }

    /// Refuses a command of a script that leaves the shard, or the slots of its declared keys.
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
        let (keyspace, mut footprint) = (self.tx.keyspace(), Footprint { is_whole_db: false, ..self.footprint });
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
        let (declared, mut stray) = (self.state.as_ref().map(|state| &state.declared_slots), None);
        let is_declared =
            |slot| self.footprint.slots == Some((slot, slot)) || declared.is_some_and(|slots| slots.contains(&slot));
        resolved.spec.keys.each_name(&self.args, |key| stray = stray.or((!is_declared(slot_of(key))).then_some(key)));
        match stray {
            Some(key) => Err(refuse!(
                Slot: "CROSSSLOT key {} is not in the slot of a declared key, and database {} is spread. Pass it to the script \
                 as a key, give it the hash tag of one, or use a detached database",
                quoted(key),
                db.0
            )),
            None if self.footprint.has_several_slots() && !runs_on_copies(resolved.spec) => {
                Err(not_on_copies(resolved, db))
            }
            None => Ok(()),
        }
    }
}
