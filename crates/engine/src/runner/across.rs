//! How commands run whose keys are in several slots of a spread database (ADR 0058).
//!
//! Deliberately not here: the protocol (`sharding::transactions`), and running it (`service::executor::route::across`).
//!
//! Invariant: the method, and so each refusal, depends on the slots of the keys and never on their shards.

use crate::context::call::Call;
use crate::context::footprint::{Conflict, Footprint, keys_of, quoted};
use crate::context::observer::Origin;
use crate::context::spec::Spec;
use crate::context::table::Resolved;
use crate::runner::abort::is_reversible;
use crate::types::attributes::{Group, Scope};
use crate::types::error::{Error, Limit, refuse};
use crate::types::random::Random;
use crate::types::route::{Data, Dispatch};
use base::DbId;
use keyspace::{Kind, Tx};
use wire::args::Args;
use wire::reply::Protocol;

pub use crate::context::state::Draws;

/// The reason why a transaction with blobs and a script cannot run on copies.
pub const NOT_WITH_BLOBS: Error = Error::at(
    Limit::Slot,
    "CROSSSHARD a transaction with blobs and a script works on copies of its keys. It cannot use job queues, the whole database, \
     the new version of a key, or more than cross-slot-copy-bytes",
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

/// How a command on copies uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// It has one key, whose shard can run it.
    One,
    /// It can be replaced by commands with one key each.
    Separate,
    /// It needs copies of all its keys.
    Combined,
}

impl KeyUse {
    /// A script itself uses none of its keys.
    pub fn of(resolved: &Resolved, args: &Args<'_>) -> KeyUse {
        let (spec, keys) = (resolved.spec, keys_of(resolved, args));
        match spec.route.dispatch {
            _ if spec.scope == Scope::Script => KeyUse::Separate,
            _ if spec.route.data == Data::Nothing || !is_reversible(*resolved) => KeyUse::Combined,
            _ if keys.iter().all(|key| *key == keys[0]) => KeyUse::One,
            Dispatch::Divided { .. } | Dispatch::FirstReady | Dispatch::ListMove | Dispatch::SetMove => {
                KeyUse::Separate
            }
            Dispatch::StreamRead | Dispatch::GroupRead => KeyUse::Separate,
            _ => KeyUse::Combined,
        }
    }
}

/// What a command depends on besides its arguments, its key and the time.
#[derive(Clone, Copy)]
pub struct Surroundings {
    protocol: Protocol,
    is_atomic: bool,
    is_probe: bool,
}

impl Surroundings {
    /// Those of the present command.
    pub fn of(call: &mut Call<'_>) -> Surroundings {
        Surroundings { protocol: call.reply.protocol(), is_atomic: call.is_atomic(), is_probe: call.session.probes }
    }

    /// Their encoding.
    pub fn byte(self) -> u8 {
        u8::from(self.protocol == Protocol::Resp3) | u8::from(self.is_atomic) << 1 | u8::from(self.is_probe) << 2
    }

    /// Reads what [`Surroundings::byte`] returned.
    pub fn of_byte(byte: u8) -> Surroundings {
        let protocol = if byte & 1 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        Surroundings { protocol, is_atomic: byte & 2 != 0, is_probe: byte & 4 != 0 }
    }
}

/// Refuses a queue, which work on copies cannot use.
pub fn ensure_no_queue(tx: &mut Tx<'_>, key: &[u8]) -> Result<(), Error> {
    if tx.peek(key).is_some_and(|found| tx.entry(found).kind() == Kind::Queue) || tx.belongs_to_amqp(key) {
        return Err(refuse!(
            Slot: "CROSSSLOT the queue {} cannot be combined with keys of other slots in a spread database. Give them the \
             same hash tag",
            quoted(key)
        ));
    }
    Ok(())
}

/// The keys that work on copies must copy for a command.
pub fn keys_to_copy<'a>(resolved: &Resolved, args: &Args<'a>, is_wide: bool) -> Vec<&'a [u8]> {
    if is_wide && KeyUse::of(resolved, args) != KeyUse::Combined { Vec::new() } else { keys_of(resolved, args) }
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
        ensure_no_queue(tx, key)?;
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
    /// Runs a command that work on copies has sent to this shard, and writes its reply to `out`. Returns the limit that has refused it.
    pub fn run_remote(
        &mut self,
        resolved: Resolved,
        args: Args<'_>,
        surroundings: Surroundings,
        out: &mut Vec<u8>,
    ) -> Option<Limit> {
        self.set_script(Some(surroundings.is_atomic));
        self.session.probes = surroundings.is_probe;
        let stepped =
            self.reborrow(args, out, surroundings.protocol, |call, args| call.step(resolved, args, Origin::Queue));
        self.session.probes = false;
        stepped.limit
    }

    /// Runs a command that replaces a part of the present one, which has passed the checks. Its reply is written to `out`.
    ///
    /// # Errors
    /// Those of the command.
    pub fn run_part(
        &mut self,
        resolved: Resolved,
        args: Args<'_>,
        is_probe: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        self.session.probes = is_probe;
        let outcome = self.reborrow(args, out, self.reply.protocol(), |call, args| {
            call.args = args;
            call.relay_or_handle(resolved, Origin::Queue)
        });
        self.session.probes = false;
        outcome.map(drop)
    }

    fn draws(&mut self) -> Option<&mut Draws> {
        self.state.as_mut()?.draws.as_mut()
    }

    /// A random number, which is the same in each attempt on copies.
    pub fn random(&mut self) -> u64 {
        self.repeated_random().unwrap_or_else(|| self.host.random())
    }

    pub(crate) fn repeated_random(&mut self) -> Option<u64> {
        let draws = self.draws()?;
        draws.seed = Random::new(draws.seed).draw();
        Some(draws.seed)
    }

    /// The time of day. On copies, each call advances it by a microsecond, so that a script that waits for it ends.
    pub fn wall_us(&mut self) -> i64 {
        let Some(draws) = self.draws() else { return self.host.wall_us() };
        draws.time_us += 1;
        draws.time_us - 1
    }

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
