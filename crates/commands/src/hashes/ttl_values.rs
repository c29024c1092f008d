//! HGETEX, HSETEX and HGETDEL: values and expiry times of hash fields in one command.
//!
//! Options come before the word FIELDS or after the fields. If the expiry time has passed, the fields are removed, as with HEXPIRE; HSETEX
//! then creates nothing.
//!
//! Valkey 9 and Redis 8 differ here: only Valkey's HSETEX has NX and XX for the key, and only Redis accepts options
//! after the fields.
//!
//! Source: behaviour of Valkey 9.1 `t_hash.c`.

use crate::hashes::fields::{is_live, with_live_field};
use crate::hashes::ttl::{Changes, FieldState, WRONG_COUNT, counted_fields, fields_at_once, fields_word};
use crate::keys::expire::{CountedFrom, Unit, deadline_unsigned};
use crate::repetition::RepetitionGuard;
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;
use keyspace::partition::ExpiredCounts;
use std::ops::Range;
use values::hash::Hash;
use wire::args::Args;

const ROW: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::FAST),
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Hash,
    since: "8.0.0",
    complexity: "O(N) for N fields",
    summary: "",
    syntax: "",
    handler: get_and_delete,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "hgetdel",
        elements: Elements::Fields,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        summary: "Returns the values of fields of a hash and removes them.",
        syntax: "key FIELDS numfields field [field ...]",
        handler: get_and_delete,
        ..ROW
    },
    Spec {
        name: "hgetex",
        elements: Elements::Fields,
        summary: "Returns the values of fields of a hash and changes their expiry times.",
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
        handler: get_and_expire,
        ..ROW
    },
    Spec {
        name: "hsetex",
        elements: Elements::FieldPairs,
        touches: Touches::keys(&[KeyUse::RW_INSERT]),
        arity: Arity::AtLeast(6),
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        summary: "Sets fields of a hash and their expiry time: all or none.",
        syntax: "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
        handler: set_and_expire,
        ..ROW
    },
];

/// What a command does with expiry times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldExpiry {
    /// No option was given.
    Unsaid,
    /// KEEPTTL.
    Keep,
    /// PERSIST.
    Endless,
    /// EX, PX, EXAT or PXAT. The time is argument `at`.
    Until { unit: Unit, origin: CountedFrom, at: usize },
}

/// Whether something must exist or must not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Absent,
    Present,
}

/// The options of HGETEX and HSETEX.
#[derive(Debug)]
struct FieldOptions {
    life: FieldExpiry,
    key: Option<Presence>,
    field: Option<Presence>,
}

/// Which options a command has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Get,
    Set,
}

impl FieldOptions {
    /// Parses the arguments after the key. Returns the options, and the fields or the pairs of fields and values.
    fn parse<'c>(call: &Call<'c>, dialect: Dialect) -> Result<(FieldOptions, Args<'c>), Error> {
        let word = fields_word(call, 2)?;
        let mut options = FieldOptions { life: FieldExpiry::Unsaid, key: None, field: None };
        options.add(call, 2..word, dialect)?;
        let (fields, after) = counted_fields(call, word, if dialect == Dialect::Set { 2 } else { 1 })?;
        // An unknown word after the fields is more likely a field than an option.
        options.add(call, after, dialect).map_err(|_| WRONG_COUNT)?;
        Ok((options, fields))
    }

    /// Adds the options at these positions.
    fn add(&mut self, call: &Call<'_>, positions: Range<usize>, dialect: Dialect) -> Result<(), Error> {
        let Range { start: mut index, end } = positions;
        while index < end {
            let word = call.arg(index).to_ascii_uppercase();
            let is_taken = match (&word[..], dialect) {
                (b"NX", Dialect::Set) => agree(&mut self.key, Presence::Absent),
                (b"XX", Dialect::Set) => agree(&mut self.key, Presence::Present),
                (b"FNX", Dialect::Set) => agree(&mut self.field, Presence::Absent),
                (b"FXX", Dialect::Set) => agree(&mut self.field, Presence::Present),
                (b"KEEPTTL", Dialect::Set) => self.live(FieldExpiry::Keep),
                (b"PERSIST", Dialect::Get) => self.live(FieldExpiry::Endless),
                _ => {
                    index += 1;
                    index < end && until(&word, index).is_some_and(|life| self.live(life))
                }
            };
            if !is_taken {
                return Err(Error::Syntax);
            }
            index += 1;
        }
        Ok(())
    }

    /// Sets the expiry option. It may be repeated, and the last one counts, but it cannot be combined with another
    /// kind.
    fn live(&mut self, life: FieldExpiry) -> bool {
        let same = match (self.life, life) {
            (
                FieldExpiry::Until { unit, origin, .. },
                FieldExpiry::Until { unit: new_unit, origin: new_origin, .. },
            ) => (unit, origin) == (new_unit, new_origin),
            (old, new) => old == FieldExpiry::Unsaid || old == new,
        };
        self.life = life;
        same
    }
}

/// Sets `presence`, unless the opposite was set before.
fn agree(slot: &mut Option<Presence>, presence: Presence) -> bool {
    *slot.get_or_insert(presence) == presence
}

fn until(word: &[u8], at: usize) -> Option<FieldExpiry> {
    let (unit, origin) = match word {
        b"EX" => (Unit::Seconds, CountedFrom::Now),
        b"PX" => (Unit::Milliseconds, CountedFrom::Now),
        b"EXAT" => (Unit::Seconds, CountedFrom::Epoch),
        b"PXAT" => (Unit::Milliseconds, CountedFrom::Epoch),
        _ => return None,
    };
    Some(FieldExpiry::Until { unit, origin, at })
}

/// Writes the values of `fields`, and null for those that do not exist or that `changes` has removed. Adds each field
/// to `changes` for whose expiry time `is_changed` returns true.
fn reply_values<'c>(
    call: &mut Call<'c>,
    fields: Args<'c>,
    changes: &mut Changes<'c>,
    is_changed: impl Fn(Option<TimeMs>) -> bool,
) -> Result<(), Error> {
    let now = call.expiry_cutoff();
    call.draft_reply();
    let hash = call.tx.hash(call.args.at(1))?;
    call.reply.array(fields.count());
    let mut guard = RepetitionGuard::new(&call.reply);
    for name in fields.iter() {
        guard.check(&call.reply, fields.iter())?;
        let shown = match changes.state_of(hash, name, now) {
            FieldState::Ends(expires) => {
                with_live_field(hash, name, now, |field| call.reply.bulk(field.value)).map(|()| expires)
            }
            FieldState::Absent => None,
        };
        match shown {
            Some(expires) if is_changed(expires) => changes.push(name),
            Some(_) => {}
            None => call.reply.null(),
        }
    }
    call.confirm_reply()
}

fn get_and_delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let fields = fields_at_once(call)?;
    let mut changes = Changes::new(FieldState::Absent);
    reply_values(call, fields, &mut changes, |_| true)?;
    changes.apply(call, call.args.at(1), "hdel")?;
    Ok(Flow::Done)
}

fn get_and_expire(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (options, fields) = FieldOptions::parse(call, Dialect::Get)?;
    call.tx.hash(call.args.at(1))?; // Reports a wrong type before an invalid time.
    let after = match options.life {
        FieldExpiry::Until { unit, origin, at } => {
            Some(FieldState::ending(call, deadline_unsigned(call, at, unit, origin)?))
        }
        FieldExpiry::Endless => Some(FieldState::Ends(None)),
        FieldExpiry::Unsaid | FieldExpiry::Keep => None,
    };
    let mut changes = Changes::new(after.unwrap_or(FieldState::Ends(None)));
    reply_values(call, fields, &mut changes, |expires| match after {
        None => false,
        Some(FieldState::Ends(None)) => expires.is_some(),
        Some(FieldState::Absent | FieldState::Ends(Some(_))) => true,
    })?;
    changes.apply_ending(call, call.args.at(1))?;
    Ok(Flow::Done)
}

fn set_and_expire(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (options, pairs) = FieldOptions::parse(call, Dialect::Set)?;
    let key = call.arg(1);
    let is_there = call.tx.hash(key)?.is_some();
    let is_set = fits(options.key, is_there) && set_fitting(call, &options, pairs)?;
    call.reply.integer(i64::from(is_set));
    Ok(Flow::Done)
}

fn fits(wanted: Option<Presence>, is_there: bool) -> bool {
    match wanted {
        None => true,
        Some(Presence::Present) => is_there,
        Some(Presence::Absent) => !is_there,
    }
}

fn names(pairs: Args<'_>) -> impl Iterator<Item = &[u8]> {
    (0..pairs.count() / 2).map(move |pair| pairs.at(2 * pair))
}

/// HSETEX, once the condition for the key holds. Returns whether the condition for the fields holds, too.
fn set_fitting<'c>(call: &mut Call<'c>, options: &FieldOptions, pairs: Args<'c>) -> Result<bool, Error> {
    let (key, now) = (call.arg(1), call.expiry_cutoff());
    let expires = match options.life {
        FieldExpiry::Until { unit, origin, at } => Some(deadline_unsigned(call, at, unit, origin)?),
        FieldExpiry::Unsaid | FieldExpiry::Keep | FieldExpiry::Endless => None,
    };
    let is_past = expires.is_some_and(|at| call.ends_at_once(at));
    let hash = call.tx.hash(key)?;
    if !names(pairs).all(|name| fits(options.field, is_live(hash, name, now))) {
        return Ok(false);
    }
    if is_past {
        let present: Vec<&[u8]> = names(pairs).filter(|name| is_live(hash, name, now)).collect();
        call.tx.hash_delete(key, present.into_iter())?;
        // As in Valkey, every field counts as set and expired, even if it did not exist before.
        call.tx.count_expired(key, ExpiredCounts { key_count: 0, field_count: (pairs.count() / 2) as u64 });
        notify_set(call, key, &["hset", "hexpire", "hexpired"]);
        call.notify_if_gone(key);
        return Ok(true);
    }
    let expiry_of = |name: &[u8]| if options.life == FieldExpiry::Keep { kept(hash, name, now) } else { expires };
    let fields: Vec<_> =
        (0..pairs.count()).step_by(2).map(|at| (pairs.at(at), pairs.at(at + 1), expiry_of(pairs.at(at)))).collect();
    call.tx.hash_set(key, fields.into_iter())?;
    notify_set(call, key, if expires.is_some() { &["hset", "hexpire"] } else { &["hset"] });
    Ok(true)
}

fn notify_set(call: &mut Call<'_>, key: &[u8], names: &[&'static str]) {
    for name in names {
        call.notify(Event::Hash, name, key);
    }
}

/// When a field expires; `None` if it does not exist or does not expire.
fn kept(hash: Option<&Hash>, name: &[u8], now: TimeMs) -> Option<TimeMs> {
    with_live_field(hash, name, now, |field| field.expires)?
}
