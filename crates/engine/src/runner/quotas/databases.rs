//! The quota `database-bytes`. Commands that may add data run first, and are undone if the database has grown beyond its ceiling.
//!
//! Workers must write in order to drain a full database. So producers are stopped first, and each element that a worker
//! [takes](keyspace::Tx::taken_count) from a nearly full database adds to its *overdraft*, the room above its quota:
//!
//! | changes | ceiling |
//! |---|---|
//! | with a push to a list, and no element taken | 90% of the quota |
//! | of any other command | the quota, and half of the overdraft |
//! | of any other transaction or script | the quota, and the overdraft |
//! | of a transaction over several shards that takes an element in any of them | the quota, and the largest overdraft |
//!
//! Deliberately not here: counting the bytes ([`keyspace::shard::usage`]), and ending an overdraft (`ops::quotas`).

use crate::catalog::quotas::{DatabaseQuota, QuotaKind, grown_overdraft, nearly_full_bytes, overdraft_bytes_max};
use crate::context::call::{Call, Flow};
use crate::context::observer::Origin;
use crate::context::spec::Spec;
use crate::context::state::WorkerPart;
use crate::context::table::{Resolved, Table};
use crate::context::undo::{Ending, Writes};
use crate::types::attributes::{Flags, Group, Keys};
use crate::types::error::{Error, Limit};
use crate::types::route::Dispatch;
use base::{DB_COUNT, DbId};
use wire::args::Args;

/// The room that a taken element earns for the worker's own records, besides twice its size.
const OVERDRAFT_STEP_BYTES: u64 = 64 << 10;

/// Whether a command can take elements.
pub fn may_take(spec: &Spec) -> bool {
    let adds = spec.flags.has(Flags::DENYOOM) && spec.route.dispatch != Dispatch::ListMove;
    spec.flags.has(Flags::WRITE) && !adds && !matches!(spec.group, Group::Generic | Group::String)
}

impl Writes {
    /// What a command does if it changes anything. Only running it shows whether it takes elements.
    fn of(table: &Table, spec: &Spec, args: &Args<'_>) -> Writes {
        let adds = match spec.name {
            _ if spec.route.dispatch == Dispatch::ListMove => false,
            _ if spec.group == Group::Blob || matches!(spec.keys, Keys::None) => false,
            // An AMQP transaction without messages only acknowledges.
            "commit" => !args.at(2).is_empty(),
            "move" => true,
            "logged" => {
                let logged = table.find(b"hustdb").and_then(|row| row.spec.subcommand(args.at(5)));
                logged.is_some_and(|logged| logged.flags.has(Flags::DENYOOM))
            }
            _ => spec.flags.has(Flags::DENYOOM),
        };
        Writes {
            adds,
            pushes: matches!(spec.name, "lpush" | "rpush" | "lpushx" | "rpushx"),
            takes: false,
            are_steps: false,
            overdraft_bytes: 0,
        }
    }

    fn are_of_producer(self) -> bool {
        self.pushes && !self.takes
    }

    fn ceiling(self, quota: &DatabaseQuota) -> u64 {
        match (self.are_of_producer(), self.are_steps) {
            (true, _) => quota.limit - quota.limit / 10,
            (false, false) => quota.limit + quota.overdraft_bytes / 2,
            (false, true) => quota.limit + quota.overdraft_bytes.max(self.overdraft_bytes),
        }
    }
}

impl Call<'_> {
    fn is_under_quota(&self) -> bool {
        self.mode.checks().quota && !self.session.ignores_database_quota
    }

    /// Checks a command whose data grows after it has ended, as that of a new search index does.
    ///
    /// # Errors
    /// The selected database has reached its quota.
    pub fn ensure_below_quota(&self) -> Result<(), Error> {
        let (quotas, db) = (self.host.users().quotas(), self.tx.db());
        let is_reached =
            |quota: DatabaseQuota| !quota.evicts && self.tx.exceeds_usage(quotas.database_bits(), db, quota.limit);
        let is_full = self.is_under_quota() && quotas.of_database(db).is_some_and(is_reached);
        match is_full.then(|| quotas.find(QuotaKind::DatabaseBytes, db.0.to_string().as_bytes())).flatten() {
            Some(refusing) => Err(Error::Limit(Limit::Quota, refusing.refuse().reply().to_owned().into())),
            None => Ok(()),
        }
    }

    /// Lets the following commands use the largest overdraft. The caller commits them only if their transaction takes an element, here or
    /// in another shard.
    pub fn judge_as_worker(&mut self) {
        self.state().worker = Some(WorkerPart { has_taken: false });
    }

    /// Whether a command has taken an element since then, also in a trial.
    pub fn has_taken(&self) -> bool {
        self.worker_part().is_some_and(|part| part.has_taken)
    }

    fn worker_part(&self) -> Option<&WorkerPart> {
        self.state.as_ref()?.worker.as_ref()
    }

    /// Prepares [`Call::check_growth`].
    #[inline]
    pub(crate) fn measure_growth(&mut self) {
        if crate::catalog::quotas::has_database_quotas() && self.is_under_quota() {
            self.tx.measure_growth(self.host.users().quotas().database_bits());
        }
    }

    /// As [`Call::handle`], if any database has a quota.
    #[cold]
    #[inline(never)]
    pub(crate) fn handle_under_quota(&mut self, resolved: Resolved, origin: Origin) -> Result<Flow, Error> {
        let spec = resolved.spec;
        if !spec.flags.has(Flags::WRITE) {
            return self.relay_or_handle(resolved, origin);
        }
        let mut writes = Writes::of(self.table, spec, &self.args);
        if writes.adds && origin == Origin::Client && self.is_under_quota() {
            self.begin_undo(false);
        }
        let (start, changed_bytes, db) = (self.reply.mark(), self.tx.changed_bytes(), self.session.db);
        let taken_before = self.tx.taken_count();
        let flow = self.with_undo_limit(|call| call.relay_or_handle(resolved, origin))?;
        if self.tx.changed_bytes() == changed_bytes {
            return Ok(flow);
        }
        let taken_count = self.tx.taken_count() - taken_before;
        // A command that drops old elements for a new one, as XADD with MAXLEN does, is still a producer's.
        writes.takes = taken_count != 0 && !writes.adds;
        if let Some(part) = self.state.as_mut().and_then(|state| state.worker.as_mut()) {
            part.has_taken |= writes.takes;
        }
        let quotas = self.host.users().quotas();
        if let Some(quota) = quotas.of_database(db).filter(|quota| writes.takes && !quota.evicts)
            && self.tx.exceeds_usage(quotas.database_bits(), db, nearly_full_bytes(quota.limit))
        {
            let used_bytes = self.tx.keyspace().usage.total_bytes(db);
            // A pop has its elements in the reply, and a removal by name in the arguments.
            let taken_bytes = self.reply.since(start).len().max(self.args.iter().map(<[u8]>::len).sum());
            let bytes = taken_count * OVERDRAFT_STEP_BYTES + 2 * taken_bytes as u64;
            if let Some(all) = self.undo().map(|undo| &mut undo.writes) {
                all.overdraft_bytes =
                    grown_overdraft(quota.overdraft_bytes.max(all.overdraft_bytes), quota.limit, used_bytes, bytes);
            }
            self.at_end(move |ending| {
                if let Ending::Commit(host, _) = ending {
                    host.users().quotas().grow_overdraft((db, quota.limit), used_bytes, bytes);
                }
            });
        }
        if let Some(all) = self.undo().map(|undo| &mut undo.writes) {
            (all.adds, all.pushes, all.takes) =
                (all.adds | writes.adds, all.pushes | writes.pushes, all.takes | writes.takes);
            all.are_steps = origin != Origin::Client;
        }
        Ok(flow)
    }

    /// Refuses changes that have made a database grow beyond its ceiling.
    pub(crate) fn check_growth(&self, writes: Writes) -> Result<(), Error> {
        let Some((db, quota)) = self.overgrown_db(writes) else { return Ok(()) };
        let refusing = self.host.users().quotas().find(QuotaKind::DatabaseBytes, db.0.to_string().as_bytes());
        let Some(refusing) = refusing else { return Ok(()) };
        let reserve = if writes.are_of_producer() && !quota.evicts { ", of which pushes may fill 90%" } else { "" };
        Err(Error::Limit(Limit::Quota, format!("{}{reserve}", refusing.refuse().reply()).into()))
    }

    /// Whether [`Call::check_growth`] would refuse. It counts no refusal.
    pub(crate) fn is_overgrown(&self, writes: Writes) -> bool {
        self.overgrown_db(writes).is_some()
    }

    /// The first database that the changes have made grow beyond its ceiling.
    fn overgrown_db(&self, writes: Writes) -> Option<(DbId, DatabaseQuota)> {
        let dbs = if writes.adds { self.tx.measured_dbs() } else { 0 };
        for db in (0..DB_COUNT as u8).filter(|db| dbs >> db & 1 == 1).map(DbId) {
            let (quotas, grown_bytes) = (self.host.users().quotas(), self.tx.grown_bytes(db));
            let Some(quota) = quotas.of_database(db).filter(|_| grown_bytes != 0) else { continue };
            let ceiling = match self.worker_part() {
                _ if quota.evicts => quota.limit,
                Some(_) => quota.limit.saturating_add(overdraft_bytes_max(quota.limit)),
                None => writes.ceiling(&quota),
            };
            let is_full = ceiling.checked_sub(grown_bytes).is_none_or(|room| {
                // The next write evicts the excess.
                let has_nothing_to_evict = || self.state.as_ref().is_some_and(|state| state.full_dbs >> db.0 & 1 == 1);
                if quota.evicts { has_nothing_to_evict() } else { self.tx.exceeds_usage(dbs, db, room) }
            });
            if is_full {
                return Some((db, quota));
            }
        }
        None
    }
}
