//! The quota `database-bytes`. A command that adds data is refused if the usage plus its arguments exceed the limit.
//!
//! Deliberately not here: counting the bytes ([`keyspace::usage`]).
//!
//! Invariant: a transaction or a script is refused only before its first change, because there is no rollback.

use super::registry::{QuotaKind, has_database_quotas};
use crate::engine::call::{Call, Flow};
use crate::engine::error::Error;
use crate::engine::host::Host;
use crate::engine::session::Session;
use crate::engine::spec::{Flags, Group, Keys, Spec};
use crate::engine::transaction::{Transaction, selected_by};
use crate::refuse;
use base::{DB_COUNT, DbId};
use keyspace::Tx;
use wire::args::Args;

/// How much of the quota a command may fill, in percent. The workers of job libraries write in order to take a job, so they need
/// room when their producers are refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Threshold {
    /// A push to a list.
    Push = 90,
    Ordinary = 100,
    /// Celery stores a task that it has popped. A refusal loses the task.
    PoppedTask = 200,
}

impl Threshold {
    fn of(spec: &Spec, args: &Args<'_>) -> Threshold {
        match spec.name {
            "lpush" | "rpush" | "lpushx" | "rpushx" => Threshold::Push,
            "hset" if args.at(1).ends_with(b"unacked") => Threshold::PoppedTask,
            "zadd" if args.at(1).ends_with(b"unacked_index") => Threshold::PoppedTask,
            _ => Threshold::Ordinary,
        }
    }
}

/// An estimate of what a command adds to the selected database. It is 0 for the commands that always run.
fn added_bytes(spec: &Spec, args: &Args<'_>) -> u64 {
    let adds = match spec.name {
        _ if !spec.flags.has(Flags::DENYOOM) || spec.group == Group::Blob || matches!(spec.keys, Keys::None) => false,
        // Workers need these to drain a list.
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => false,
        // An AMQP transaction without messages only acknowledges.
        "commit" => !args.at(2).is_empty(),
        "sort" => args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(b"store")),
        _ => true,
    };
    if adds { args.iter().map(|arg| arg.len() as u64).sum() } else { 0 }
}

/// The other database to which MOVE or COPY adds a key.
fn target_of(spec: &Spec, args: &Args<'_>) -> Option<DbId> {
    let at = match (spec.group, spec.name) {
        (Group::Blob, _) => return None,
        (_, "move") => 1,
        (_, "copy") => (3..args.count()).rfind(|at| args.at(*at).eq_ignore_ascii_case(b"db"))?,
        _ => return None,
    };
    selected_by(&args.skip(at))
}

/// Whether a quota may still refuse a command of this transaction.
#[inline]
pub(crate) fn may_refuse(tx: &Tx<'_>) -> bool {
    has_database_quotas() && !tx.has_changes()
}

/// Refuses to add `bytes` to a database that has no room for them.
pub(crate) fn admit(
    host: &dyn Host,
    tx: &Tx<'_>,
    session: &Session,
    db: DbId,
    (bytes, threshold): (u64, Threshold),
) -> Result<(), Error> {
    let (quotas, is_exempt) = (host.users().quotas(), session.is_primary || session.ignores_database_quota);
    let Some(limit) = quotas.database_limit(db).filter(|_| bytes != 0 && !is_exempt) else { return Ok(()) };
    let limit = u64::try_from(u128::from(limit) * threshold as u128 / 100).unwrap_or(u64::MAX);
    if bytes <= limit && !tx.exceeds_usage(quotas.database_bits(), db, limit - bytes) {
        return Ok(());
    }
    let Some(quota) = quotas.find(QuotaKind::DatabaseBytes, db.0.to_string().as_bytes()) else { return Ok(()) };
    let reserve = if threshold == Threshold::Push { ", of which pushes may fill 90%" } else { "" };
    Err(refuse!("{}{reserve}", quota.refuse().reply()))
}

/// Checks the commands of a transaction together.
///
/// # Errors
/// QUOTA.
pub fn admit_transaction(host: &dyn Host, tx: &Tx<'_>, session: &Session, queued: &Transaction) -> Result<(), Error> {
    if !has_database_quotas() {
        return Ok(());
    }
    let (mut db, mut added) = (session.db, [(0, Threshold::PoppedTask); DB_COUNT]);
    let mut add = |db: DbId, bytes, threshold: Threshold| {
        let (sum, lowest) = added[db.index()];
        added[db.index()] = (sum + bytes, lowest.min(threshold));
    };
    for (resolved, args) in queued.commands() {
        if resolved.spec.name == "select" {
            db = selected_by(&args).unwrap_or(db);
        }
        if let bytes @ 1.. = added_bytes(resolved.spec, &args) {
            add(db, bytes, Threshold::of(resolved.spec, &args));
        }
        if let Some(target) = target_of(resolved.spec, &args) {
            add(target, 1, Threshold::Ordinary);
        }
    }
    (0..).zip(added).try_for_each(|(db, added)| admit(host, tx, session, DbId(db), added))
}

impl Call<'_> {
    /// As [`Call::handle`], if the quota of the database allows the command.
    ///
    /// # Cost
    /// One relaxed load if no database has a quota.
    #[inline]
    pub(crate) fn handle_within_quota(&mut self, spec: &Spec) -> Result<Flow, Error> {
        if has_database_quotas() { self.handle_and_count(spec) } else { self.handle(spec) }
    }

    #[cold]
    #[inline(never)]
    fn handle_and_count(&mut self, spec: &Spec) -> Result<Flow, Error> {
        self.check_quota(spec, &self.args)?;
        let outcome = self.handle(spec);
        self.count_usage();
        outcome
    }

    /// Refuses a command for which the selected database has no room.
    #[inline]
    pub(crate) fn check_quota(&self, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
        if !has_database_quotas() {
            return Ok(());
        }
        target_of(spec, args)
            .map_or(Ok(()), |target| admit(self.host, &self.tx, self.session, target, (1, Threshold::Ordinary)))?;
        admit(self.host, &self.tx, self.session, self.session.db, (added_bytes(spec, args), Threshold::of(spec, args)))
    }

    /// Counts what this call has added or removed, so that the next check includes it.
    #[inline]
    pub fn count_usage(&self) {
        if has_database_quotas() && self.tx.has_changes() {
            self.tx.count_usage(self.host.users().quotas().database_bits());
        }
    }
}
