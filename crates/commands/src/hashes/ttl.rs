//! Expiry times of hash fields: HEXPIRE, HTTL and their variants, and HPERSIST.
//!
//! A command may name a field twice. The second time it sees the result of the first, but all changes are one effect:
//! `Changes` remembers which fields are changed already, and all of them get the same new state.
//!
//! Valkey 9 and Redis 8 differ here. Only Redis accepts conditions after `FIELDS n field …`. The error texts are Valkey's.
//!
//! Deliberately not here: commands that also read or set values (`ttl_values.rs`).
//!
//! Source: behaviour of Valkey 9.1 `t_hash.c`.

use crate::hashes::fields::with_live_field;
use crate::keys::expire::{Conditions, CountedFrom, Unit, deadline_unsigned, time_left};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;
use keyspace::partition::ExpiredCounts;
use std::collections::HashSet;
use std::ops::Range;
use values::hash::Hash;
use wire::args::Args;

const WRITE: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.and(Flags::FAST),
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Hash,
    since: "7.4.0",
    complexity: "O(N) for N fields",
    summary: "",
    syntax: "",
    handler: persist,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

const READ: Spec = Spec {
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.and(Flags::FAST),
    syntax: "key FIELDS numfields field [field ...]",
    ..WRITE
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "hexpire",
        elements: Elements::Fields,
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        summary: "Sets fields of a hash to expire after a number of seconds.",
        syntax: "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        handler: |call| expire(call, Unit::Seconds, CountedFrom::Now),
        ..WRITE
    },
    Spec {
        name: "hexpireat",
        elements: Elements::Fields,
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        summary: "Sets fields of a hash to expire at a Unix time in seconds.",
        syntax: "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        handler: |call| expire(call, Unit::Seconds, CountedFrom::Epoch),
        ..WRITE
    },
    Spec {
        name: "hexpiretime",
        elements: Elements::Fields,
        summary: "Returns the Unix times in seconds at which fields of a hash expire.",
        handler: |call| ttl(call, Unit::Seconds, CountedFrom::Epoch),
        ..READ
    },
    Spec {
        name: "hpersist",
        elements: Elements::Fields,
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        arity: Arity::AtLeast(5),
        summary: "Removes the expiry times of fields of a hash.",
        syntax: "key FIELDS numfields field [field ...]",
        handler: persist,
        ..WRITE
    },
    Spec {
        name: "hpexpire",
        elements: Elements::Fields,
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        summary: "Sets fields of a hash to expire after a number of milliseconds.",
        syntax: "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        handler: |call| expire(call, Unit::Milliseconds, CountedFrom::Now),
        ..WRITE
    },
    Spec {
        name: "hpexpireat",
        elements: Elements::Fields,
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        summary: "Sets fields of a hash to expire at a Unix time in milliseconds.",
        syntax: "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        handler: |call| expire(call, Unit::Milliseconds, CountedFrom::Epoch),
        ..WRITE
    },
    Spec {
        name: "hpexpiretime",
        elements: Elements::Fields,
        summary: "Returns the Unix times in milliseconds at which fields of a hash expire.",
        handler: |call| ttl(call, Unit::Milliseconds, CountedFrom::Epoch),
        ..READ
    },
    Spec {
        name: "hpttl",
        elements: Elements::Fields,
        summary: "Returns the milliseconds until fields of a hash expire.",
        handler: |call| ttl(call, Unit::Milliseconds, CountedFrom::Now),
        ..READ
    },
    Spec {
        name: "httl",
        elements: Elements::Fields,
        summary: "Returns the seconds until fields of a hash expire, rounded.",
        handler: |call| ttl(call, Unit::Seconds, CountedFrom::Now),
        ..READ
    },
];

/// The reply for a missing field.
const ABSENT: i64 = -2;
/// The reply for a field that does not expire.
const ENDLESS: i64 = -1;

pub(crate) const WRONG_COUNT: Error =
    Error::text("ERR numfields should be greater than 0 and match the provided number of fields");

/// The position of the word FIELDS, searched from argument `from` on.
pub(crate) fn fields_word(call: &Call<'_>, from: usize) -> Result<usize, Error> {
    (from..call.arg_count() - 1).find(|index| call.is_word(*index, "FIELDS")).ok_or(WRONG_COUNT)
}

/// The n times `width` arguments after `FIELDS n` at `word`, and the positions of the arguments that follow them.
pub(crate) fn counted_fields<'c>(
    call: &Call<'c>,
    word: usize,
    width: usize,
) -> Result<(Args<'c>, Range<usize>), Error> {
    let rest = call.args.skip(word + 2);
    let count = usize::try_from(call.integer(word + 1)?).ok().and_then(|count| count.checked_mul(width));
    let count = count.filter(|count| (1..=rest.count()).contains(count)).ok_or(WRONG_COUNT)?;
    Ok((rest.take(count), word + 2 + count..call.arg_count()))
}

/// The fields in `key FIELDS n field …`.
pub(crate) fn fields_at_once<'c>(call: &Call<'c>) -> Result<Args<'c>, Error> {
    if !call.is_word(2, "FIELDS") {
        return Err(Error::Syntax);
    }
    let (fields, after) = counted_fields(call, 2, 1)?;
    if after.is_empty() { Ok(fields) } else { Err(WRONG_COUNT) }
}

/// The state of a field, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldState {
    /// It does not exist.
    Absent,
    /// It exists, and expires at this time if there is one.
    Ends(Option<TimeMs>),
}

impl FieldState {
    /// The state of a field that is set to expire at `at`. If that time has passed, the field is removed.
    pub(crate) fn ending(call: &Call<'_>, at: TimeMs) -> FieldState {
        if call.ends_at_once(at) { FieldState::Absent } else { FieldState::Ends(Some(at)) }
    }

    fn of(hash: Option<&Hash>, name: &[u8], now: TimeMs) -> FieldState {
        with_live_field(hash, name, now, |field| FieldState::Ends(field.expires)).unwrap_or(FieldState::Absent)
    }
}

/// The fields that a command changes, in the order in which it named them.
pub(crate) struct Changes<'c> {
    after: FieldState,
    fields: Vec<&'c [u8]>,
    names: HashSet<&'c [u8], foldhash::fast::RandomState>,
}

impl<'c> Changes<'c> {
    /// No fields yet. The state of each will become `after`.
    pub(crate) fn new(after: FieldState) -> Self {
        Changes { after, fields: Vec::new(), names: HashSet::default() }
    }

    /// The state of a field after the changes so far.
    pub(crate) fn state_of(&self, hash: Option<&Hash>, name: &[u8], now: TimeMs) -> FieldState {
        if self.names.contains(name) { self.after } else { FieldState::of(hash, name, now) }
    }

    /// Adds a field that exists. If it was added before, nothing happens.
    pub(crate) fn push(&mut self, name: &'c [u8]) {
        if self.names.insert(name) {
            self.fields.push(name);
        }
    }

    /// Applies the changes as one effect and publishes them, if there are any. Returns the number of removed fields.
    pub(crate) fn apply(self, call: &mut Call<'_>, key: &[u8], event: &'static str) -> Result<u64, Error> {
        if self.fields.is_empty() {
            return Ok(0);
        }
        let removed_count = match self.after {
            FieldState::Absent => call.tx.hash_delete(key, self.fields.into_iter())?,
            FieldState::Ends(expires) => {
                self.ensure_moves_fit(call, key, expires)?;
                call.tx.hash_expire(key, self.fields.into_iter().map(|name| (name, expires)))?;
                0
            }
        };
        call.tx.count_taken(removed_count);
        call.notify(Event::Hash, event, key);
        call.notify_if_gone(key);
        Ok(removed_count)
    }

    /// A field in memory moves to a new block when it gains or loses its expiry. Only the thread that has allocated the old block can
    /// reuse that at once.
    fn ensure_moves_fit(&self, call: &Call<'_>, key: &[u8], expires: Option<TimeMs>) -> Result<(), Error> {
        if call.tx.resident_size(key).is_none_or(|(_, bytes)| bytes <= budget::UNMEASURED_BYTES_MAX) {
            return Ok(());
        }
        let hash = call.tx.hash_loaded(key);
        let fields = self.fields.iter().filter_map(|name| hash?.get(name));
        let moved = fields.filter(|field| field.expires.is_some() != expires.is_some());
        call.ensure_memory(moved.map(|field| field.name.len() + field.value.len()).sum())
    }

    /// As [`Changes::apply`], for an expiry time that may have passed already.
    pub(crate) fn apply_ending(self, call: &mut Call<'_>, key: &[u8]) -> Result<(), Error> {
        let event = match self.after {
            FieldState::Absent => "hexpired",
            FieldState::Ends(None) => "hpersist",
            FieldState::Ends(Some(_)) => "hexpire",
        };
        let field_count = self.apply(call, key, event)?;
        call.tx.count_expired(key, ExpiredCounts { key_count: 0, field_count });
        Ok(())
    }
}

fn expire(call: &mut Call<'_>, unit: Unit, origin: CountedFrom) -> Result<Flow, Error> {
    const REFUSED: i64 = 0;
    const CHANGED: i64 = 1;
    const REMOVED: i64 = 2;
    let word = fields_word(call, 3)?;
    let before = call.args.take(word).skip(3).iter();
    Conditions::parse(before.clone())?;
    let (fields, after) = counted_fields(call, word, 1)?;
    // An unknown word after the fields is more likely a field than an option.
    let conditions = Conditions::parse(before.chain(call.args.skip(after.start).iter())).map_err(|_| WRONG_COUNT)?;
    let at = deadline_unsigned(call, 2, unit, origin)?;
    let (key, now) = (call.arg(1), call.expiry_cutoff());
    let after = FieldState::ending(call, at);
    let done = if after == FieldState::Absent { REMOVED } else { CHANGED };
    let mut changes = Changes::new(after);
    let hash = call.tx.hash(key)?;
    call.reply.array(fields.count());
    for name in fields.iter() {
        let answer = match changes.state_of(hash, name, now) {
            FieldState::Absent => ABSENT,
            FieldState::Ends(current) if !conditions.allow(current, at) => REFUSED,
            FieldState::Ends(_) => {
                changes.push(name);
                done
            }
        };
        call.reply.integer(answer);
    }
    changes.apply_ending(call, key)?;
    Ok(Flow::Done)
}

fn persist(call: &mut Call<'_>) -> Result<Flow, Error> {
    const CHANGED: i64 = 1;
    let fields = fields_at_once(call)?;
    let (key, now) = (call.arg(1), call.expiry_cutoff());
    let mut changes = Changes::new(FieldState::Ends(None));
    let hash = call.tx.hash(key)?;
    call.reply.array(fields.count());
    for name in fields.iter() {
        let answer = match changes.state_of(hash, name, now) {
            FieldState::Absent => ABSENT,
            FieldState::Ends(None) => ENDLESS,
            FieldState::Ends(Some(_)) => {
                changes.push(name);
                CHANGED
            }
        };
        call.reply.integer(answer);
    }
    changes.apply(call, key, "hpersist")?;
    Ok(Flow::Done)
}

fn ttl(call: &mut Call<'_>, unit: Unit, origin: CountedFrom) -> Result<Flow, Error> {
    // Unlike other commands, these report a wrong number of fields as a syntax error.
    let fields = fields_at_once(call).map_err(|error| if error == WRONG_COUNT { Error::Syntax } else { error })?;
    let (now, expiry_cutoff) = (call.now(), call.expiry_cutoff());
    let hash = call.tx.hash(call.args.at(1))?;
    call.reply.array(fields.count());
    for name in fields.iter() {
        let answer = match FieldState::of(hash, name, expiry_cutoff) {
            FieldState::Absent => ABSENT,
            FieldState::Ends(None) => ENDLESS,
            // Redis rounds up, and Redis OM takes 0 for a field that does not expire.
            FieldState::Ends(Some(at)) => time_left(at, now, unit, origin).max((now < at).into()),
        };
        call.reply.integer(answer);
    }
    Ok(Flow::Done)
}
