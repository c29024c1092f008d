//! Checks each command of a shard against its share and its locked keys, and counts it for the trials.
//!
//! Deliberately not here: the commands that a script calls (`script_slots.rs`).
//!
//! Invariant: the checks run under the locks of the command's partitions. A split and a transaction over several shards take
//! those locks after they have changed what is checked here.

use crate::context::call::Call;
use crate::context::footprint::{Conflict, Footprint, Kinds, key_set_of, keys_of};
use crate::context::host::Host;
use crate::context::session::{PipelineWrites, Session};
use crate::context::spec::Spec;
use crate::context::table::Resolved;
use crate::context::touches::Dbs;
use crate::context::transaction::Transaction;
use crate::runner::across::{Method, ensure_no_queue, has_script, keys_to_copy, measure_copies};
use crate::script_cache::located::Located;
use crate::types::attributes::{Flags, Group, Keys, Scope};
use crate::types::error::Error;
use crate::types::outcome::Retry;
use crate::types::route::Dispatch;
use base::{DB_COUNT, DbId};
use keyspace::shard::key_set::KeySet;
use keyspace::shard::locks::Mode;
use keyspace::shard::share::Trials;
use keyspace::{Keyspace, Share, Tx};
use std::collections::BTreeSet;
use wire::args::Args;

/// Whether a command on several shards is divided among them, or sent to each. One that names its databases is neither.
fn is_divisible(spec: &Spec) -> bool {
    matches!(spec.route.dispatch, Dispatch::Divided { .. })
        || (matches!(spec.keys, Keys::None) && !matches!(spec.touches.dbs, Dbs::At(_)))
}

/// Counts the error that `check` returns for each database of the footprint, as if it were detached or spread.
pub(crate) fn count_trials(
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
        let (method, bytes_max) = match (footprint.conflict(kinds), host.copy_bytes_max()) {
            (None, _) => return Ok(()),
            (Some(Conflict::Slots(db) | Conflict::WholeDatabase(db)), Some(bytes_max)) => (method(db)?, bytes_max),
            (Some(Conflict::Blobs(db)), Some(bytes_max)) if host.has_wide_transactions() => {
                (Method::with_blobs(commands, db, kinds.is_spread(db))?, bytes_max)
            }
            (Some(conflict), _) => return Err(conflict.error(&keys().collect::<Vec<_>>())),
        };
        if method != Method::Copies {
            return Ok(());
        }
        keys().try_for_each(|key| if tx.has_locked(key) { ensure_no_queue(tx, key) } else { Ok(()) })?;
        let copied =
            commands.iter().flat_map(|(resolved, args)| keys_to_copy(resolved, args, host.has_wide_transactions()));
        let copied: BTreeSet<&[u8]> = copied.filter(|key| tx.has_locked(key)).collect();
        measure_copies(tx, copied, 0, bytes_max).map(drop)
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

/// What the locks must know of some commands.
struct Access<F> {
    flags: Flags,
    /// One is a script that may use undeclared keys.
    may_use_undeclared: bool,
    /// It is a search, which must see every acknowledged transaction.
    is_search: bool,
    /// Returns the keys that they name, or their slots.
    keys: F,
}

/// Checks that a shard with the share `expected` has a footprint, and that none of its keys is locked.
#[inline]
fn ensure_served(
    keyspace: &Keyspace,
    (footprint, expected): (&Footprint, Option<Share>),
    Access { flags, may_use_undeclared, is_search, keys }: Access<impl Fn() -> KeySet>,
) -> Result<(), Retry> {
    let (locks, share) = (&keyspace.key_locks, keyspace.share());
    if !footprint.is_within(share, expected) {
        return Err(Retry::OtherShard);
    }
    if share.is_main {
        return Ok(());
    }
    let only_slot = footprint.slots.filter(|(low, high)| low == high).map(|(slot, _)| slot);
    // In a spread database, a script stays in its slot, and a read of the whole database is atomic only within each shard.
    let is_wide = if share.is_spread {
        (flags.is_held() || is_search) && (footprint.is_whole_db || footprint.is_everywhere)
    } else {
        may_use_undeclared || footprint.names_no_keys()
    };
    if locks.is_used() {
        if is_wide {
            return Err(Retry::AwaitLocks(KeySet::default(), Mode::SharedAll));
        }
        let keys = only_slot.is_none_or(|slot| locks.has_slot(slot)).then(&keys);
        if let Some(keys) = keys.filter(|keys| locks.has_any(keys)) {
            return Err(Retry::AwaitLocks(keys, Mode::Shared));
        }
    }
    if share.is_spread && flags.is_held() {
        match only_slot {
            _ if is_wide => (share.first..share.end).for_each(|slot| locks.note_write(slot)),
            Some(slot) => locks.note_write(slot),
            None => keys().slots().for_each(|slot| locks.note_write(slot)),
        }
    }
    Ok(())
}

impl Call<'_> {
    /// Checks that this shard has everything that a client's command uses, and that none of it is locked.
    #[cold]
    pub(crate) fn admit_command(&mut self, resolved: &Resolved) -> Result<(), Retry> {
        let (keyspace, spec, command) = (self.tx.keyspace(), resolved.spec, [(*resolved, self.args)]);
        self.footprint = Footprint::of(resolved, &self.args, self.session.db);
        let mut may_use_undeclared = false;
        if spec.scope == Scope::Script {
            self.declare_slots(resolved);
            may_use_undeclared = !self.state().located.as_ref().is_some_and(Located::uses_only_declared_keys);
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
        let is_search = spec.group == Group::Search;
        let access = Access { flags: spec.flags, may_use_undeclared, is_search, keys: || key_set_of(&command) };
        ensure_served(keyspace, (&self.footprint, self.session.expected_share), access)
    }

    /// As [`Call::admit_command`], for EXEC.
    #[cold]
    pub(crate) fn admit_transaction(&mut self, queued: &Transaction) -> Result<(), Retry> {
        let (keyspace, commands) = (self.tx.keyspace(), queued.commands().collect::<Vec<_>>());
        self.footprint = Footprint::of_transaction(queued, self.session.db);
        if keyspace.trials() != Trials::default() {
            let method = |db| Method::of_transaction(&commands, db);
            match queued.ensure_movable() {
                Ok(()) => count_refused(self.host, &mut self.tx, &self.footprint, &commands, method),
                refused => count_trials(self.host, keyspace.trials(), &self.footprint, |_| refused.clone()),
            }
        }
        let keys = || {
            let mut keys = key_set_of(&commands);
            queued.watched_keys().for_each(|(_, key)| keys.add_key(key));
            // A script without keys may use the slot of the other commands.
            let only_slot = self.footprint.slots.filter(|(low, high)| low == high && has_script(&commands));
            only_slot.inspect(|(slot, _)| keys.add_slot(*slot));
            keys
        };
        let access =
            Access { flags: queued.flags(), may_use_undeclared: has_script(&commands), is_search: false, keys };
        ensure_served(keyspace, (&self.footprint, None), access)
    }
}
