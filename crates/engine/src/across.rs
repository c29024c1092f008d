//! How commands run whose keys are in several slots of a spread database (ADR 0058).
//!
//! Deliberately not here: the protocol (`sharding::transactions`), and running it (`service::executor::route::across`).
//!
//! Invariant: the method, and so each refusal, depends on the slots of the keys and never on their shards.

use crate::call::Call;
use crate::error::{Error, Limit};
use crate::footprint::{Conflict, Footprint, keys_of, quoted};
use crate::refuse;
use crate::route::{Data, Dispatch};
use crate::run::Resolved;
use crate::spec::{Group, Scope, Spec};
use base::DbId;
use keyspace::{Kind, Tx};
use wire::args::Args;

/// The reason why a transaction with blobs and a script cannot run on copies.
pub const NOT_WITH_BLOBS: Error = Error::at(
    Limit::Slot,
    "CROSSSHARD a transaction with blobs and a script works on copies of its keys. It cannot use job queues, the whole database, \
     or more than cross-slot-copy-bytes",
);

/// How commands on several slots run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Each shard runs the commands for its own keys.
    Parts,
    /// One command is tried on each of its keys, and then replaced by commands with one key each.
    Probes,
    /// One shard runs all commands on copies of their keys, and each shard applies the effects on its own.
    Copies,
}

/// Whether a command has the same result on copies of its keys.
pub(super) fn runs_on_copies(spec: &Spec) -> bool {
    spec.group != Group::Queue
        && matches!(spec.route.data, Data::Keys | Data::KeysAndPatterns | Data::Nothing)
        && spec.route.dispatch != Dispatch::Alone
}

/// Whether one of the commands runs a script or a function.
pub fn has_script(commands: &[(Resolved, Args<'_>)]) -> bool {
    commands.iter().any(|(resolved, _)| resolved.spec.scope == Scope::Script)
}

fn prevents_copies(spec: &Spec, footprint: &Footprint) -> bool {
    footprint.is_whole_db || (footprint.slots.is_some() && !runs_on_copies(spec))
}

pub(super) fn not_on_copies(resolved: &Resolved, DbId(db): DbId) -> Error {
    refuse!(
        Slot: "CROSSSLOT database {db} is spread, and '{}' cannot be part of a command, script or transaction that combines keys \
         of different slots. Give them the same hash tag, as in {{user:7}}:name",
        resolved.full_name()
    )
}

impl Method {
    /// The method of one command outside a transaction.
    ///
    /// # Errors
    /// It cannot use several slots.
    pub fn of_command(resolved: &Resolved, args: &Args<'_>, db: DbId) -> Result<Method, Error> {
        match resolved.spec.route.dispatch {
            Dispatch::FirstReady | Dispatch::StreamRead | Dispatch::GroupRead => Ok(Method::Probes),
            Dispatch::ListMove | Dispatch::SetMove => Ok(Method::Probes),
            Dispatch::Watch => Ok(Method::Parts),
            _ => Method::of_transaction(&[(*resolved, *args)], db),
        }
    }

    /// The method of a transaction.
    ///
    /// # Errors
    /// It cannot use several slots.
    pub fn of_transaction(commands: &[(Resolved, Args<'_>)], db: DbId) -> Result<Method, Error> {
        let (mut method, mut obstacle) = (Method::Parts, None);
        for (resolved, args) in commands {
            let (footprint, dispatch) = (Footprint::of(resolved, args, db), resolved.spec.route.dispatch);
            if footprint.is_whole_db && !matches!(dispatch, Dispatch::WholeDatabase(_)) {
                return Err(Conflict::WholeDatabase(db).error(&[]));
            }
            // A script may be stopped, or never end. So it must run before the decision.
            let is_script = resolved.spec.scope == Scope::Script && footprint.slots.is_some();
            if is_script || (footprint.has_several_slots() && !matches!(dispatch, Dispatch::Divided { .. })) {
                method = Method::Copies;
                if !runs_on_copies(resolved.spec) {
                    return Err(Conflict::Slots(db).error(&keys_of(resolved, args)));
                }
            }
            if prevents_copies(resolved.spec, &footprint) {
                obstacle = Some(resolved);
            }
        }
        obstacle.filter(|_| method == Method::Copies).map_or(Ok(method), |resolved| Err(not_on_copies(resolved, db)))
    }

    /// The method of a transaction that also uses blobs, which are in shard 0.
    ///
    /// # Errors
    /// It has a script or combines keys of several slots, and cannot run on copies.
    pub fn with_blobs(commands: &[(Resolved, Args<'_>)], db: DbId, is_spread: bool) -> Result<Method, Error> {
        if has_script(commands) {
            Method::of_scripts(commands, db).map_err(|_| NOT_WITH_BLOBS)
        } else if is_spread {
            Method::of_transaction(commands, db)
        } else {
            Ok(Method::Parts)
        }
    }

    /// The method of commands whose scripts cannot run in one shard.
    ///
    /// # Errors
    /// They cannot run on copies.
    pub fn of_scripts(commands: &[(Resolved, Args<'_>)], db: DbId) -> Result<Method, Error> {
        let is_obstacle = |(resolved, args): &&(Resolved, Args<'_>)| {
            prevents_copies(resolved.spec, &Footprint::of(resolved, args, db))
        };
        commands.iter().find(is_obstacle).map_or(Ok(Method::Copies), |(resolved, _)| Err(not_on_copies(resolved, db)))
    }
}

/// Adds the size of the copies of `keys` to `bytes`.
///
/// # Errors
/// The sum exceeds `bytes_max`, or a key is a queue.
pub fn measure_copies<'k>(
    tx: &mut Tx<'_>,
    keys: impl IntoIterator<Item = &'k [u8]>,
    mut bytes: u64,
    bytes_max: u64,
) -> Result<u64, Error> {
    for key in keys {
        if tx.peek(key).is_some_and(|found| tx.entry(found).kind() == Kind::Queue) || tx.belongs_to_amqp(key) {
            return Err(refuse!(
                Slot: "CROSSSLOT the queue {} cannot be combined with keys of other slots in a spread database. Give them the \
                 same hash tag",
                quoted(key)
            ));
        }
        bytes = bytes.saturating_add(tx.copy_bytes(key) as u64);
        if bytes_max < bytes {
            return Err(refuse!(
                Slot: "CROSSSLOT with key {}, this would copy more than {bytes_max} bytes between the slots of a spread database. \
                 Give the keys the same hash tag, or raise cross-slot-copy-bytes",
                quoted(key)
            ));
        }
    }
    Ok(bytes)
}

impl Call<'_> {
    /// A handler calls this when it is about to take something. If the session only [probes](crate::Session::probes), this
    /// replies OK and returns true, and the handler must take nothing.
    #[inline]
    pub fn ends_probe(&mut self) -> bool {
        if self.session.probes {
            self.reply.ok();
        }
        self.session.probes
    }
}
