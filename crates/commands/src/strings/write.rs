//! Writes strings: SET, MSET and their variants, APPEND, SETRANGE, GETEX, GETDEL, DELIFEQ.

use crate::strings::options::{Condition, ExpiryWord, KeyExpiry, SetOptions, Taker, deadline};
use crate::strings::read;
use base::TimeMs;
use base::number::{parse_i64, parse_u64};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::host::Host;
use engine::refuse;
use engine::room::ensure_gap_fits;
use keyspace::{Event, FoundKey, STRING_BYTES_MAX};
use wire::args::Args;

/// The lowest possible `proto-max-bulk-len`. Shorter strings need no check of that setting.
const LIMIT_BYTES_MIN: usize = 1 << 20;
const _: () = assert!(LIMIT_BYTES_MIN <= STRING_BYTES_MAX);

/// The longest string that a command may create: `proto-max-bulk-len`.
pub(crate) fn limit_bytes(host: &dyn Host) -> usize {
    let setting = host.setting("proto-max-bulk-len").and_then(|text| text.parse().ok());
    setting.unwrap_or(STRING_BYTES_MAX).min(STRING_BYTES_MAX)
}

/// Whether a command may create a string of `bytes` bytes. Reads the setting only if necessary.
pub(crate) fn is_length_allowed(call: &Call<'_>, bytes: usize) -> bool {
    bytes <= LIMIT_BYTES_MIN || call.choose(bytes <= limit_bytes(call.host))
}

/// Checks that a command may create a string of `bytes` bytes. `None` is a length that overflows.
fn ensure_length(call: &Call<'_>, bytes: Option<usize>) -> Result<(), Error> {
    match bytes {
        Some(bytes) if is_length_allowed(call, bytes) => Ok(()),
        _ => Err(Error::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)")),
    }
}

/// `SET key value [condition] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(crate) fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.arg_count() > 3 {
        return set_with_options(call);
    }
    call.tx.put_string(call.args.at(1), call.args.at(2), None);
    call.notify(Event::String, "set", call.args.at(1));
    call.reply.ok();
    Ok(Flow::Done)
}

/// Replies with the string at `key`, as GET does. If there is none, this counts as a miss and publishes the event.
fn reply_with(call: &mut Call<'_>, key: &[u8]) -> Result<(), Error> {
    call.tx.report_misses(true);
    call.draft_reply();
    read::put(&mut call.reply, call.tx.string_for_reply(key)?);
    call.tx.report_misses(false);
    call.confirm_reply()
}

fn set_with_options(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, value) = (call.arg(1), call.arg(2));
    let options = SetOptions::parse(call.args.skip(3), Taker::Set)?;
    let expires = options.deadline(call.now(), "set")?;
    if options.get {
        reply_with(call, key)?;
    }
    let found = call.tx.find(key);
    let holds = condition_holds(call, key, found, options.condition)?;
    match (holds, options.get) {
        (_, true) => {}
        (true, false) => call.reply.ok(),
        (false, false) => call.reply.null(),
    }
    if holds {
        let kept = kept_expiry(call, found, options.life);
        store(call, key, value, expires, kept);
        if let Some(media_type) = options.media_type.filter(|_| call.tx.peek(key).is_some()) {
            call.tx.put_media_type(key, media_type);
        }
    }
    Ok(Flow::Done)
}

fn condition_holds(
    call: &mut Call<'_>,
    key: &[u8],
    found: Option<FoundKey>,
    condition: Condition<'_>,
) -> Result<bool, Error> {
    Ok(match condition {
        Condition::Always => true,
        Condition::Absent => found.is_none(),
        Condition::Present => found.is_some(),
        Condition::Value(comparison, operand) => comparison.is_met(call, key, operand)?,
        Condition::Version(wanted) => {
            call.meets_version(found.map_or(0, |found| call.tx.entry(found).version().0) == wanted)?
        }
    })
}

/// The expiry time that KEEPTTL keeps.
fn kept_expiry(call: &Call<'_>, found: Option<FoundKey>, life: KeyExpiry<'_>) -> Option<TimeMs> {
    if life == KeyExpiry::Keep { found.and_then(|found| call.tx.entry(found).expires()) } else { None }
}

/// Sets the key. It expires at `asked`, or else at `kept`. If `asked` has passed already, the key is removed instead.
fn store(call: &mut Call<'_>, key: &[u8], value: &[u8], asked: Option<TimeMs>, kept: Option<TimeMs>) {
    if asked.is_some_and(|at| call.ends_at_once(at)) {
        end(call, key);
        return;
    }
    call.tx.put_string(key, value, asked.or(kept));
    call.notify(Event::String, "set", key);
    if asked.is_some() {
        call.notify(Event::Generic, "expire", key);
    }
}

/// Removes a key because its new expiry time has passed.
fn end(call: &mut Call<'_>, key: &[u8]) {
    if call.tx.delete(key) {
        call.notify(Event::Expired, "expired", key);
    }
}

/// SETNX key value
pub(crate) fn setnx(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let is_absent = call.tx.find(key).is_none();
    if is_absent {
        store(call, key, call.args.at(2), None, None);
    }
    call.reply.integer(i64::from(is_absent));
    Ok(Flow::Done)
}

/// SETEX key seconds value
pub(crate) fn setex(call: &mut Call<'_>) -> Result<Flow, Error> {
    set_until(call, ExpiryWord::Seconds, "setex")
}

/// PSETEX key milliseconds value
pub(crate) fn psetex(call: &mut Call<'_>) -> Result<Flow, Error> {
    set_until(call, ExpiryWord::Milliseconds, "psetex")
}

fn set_until(call: &mut Call<'_>, unit: ExpiryWord, name: &str) -> Result<Flow, Error> {
    let expires = deadline(call.arg(2), unit, call.now(), name)?;
    let key = call.arg(1);
    call.tx.put_string(key, call.args.at(3), Some(expires));
    call.notify(Event::String, "set", key);
    call.notify(Event::Generic, "expire", key);
    call.reply.ok();
    Ok(Flow::Done)
}

/// GETSET key value
pub(crate) fn getset(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    reply_with(call, key)?;
    store(call, key, call.args.at(2), None, None);
    Ok(Flow::Done)
}

/// GETDEL key
pub(crate) fn getdel(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    reply_with(call, key)?;
    if call.tx.delete(key) {
        call.notify(Event::Generic, "del", key);
    }
    Ok(Flow::Done)
}

/// GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]
pub(crate) fn getex(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let options = SetOptions::parse(call.args.skip(2), Taker::GetEx)?;
    let expires = options.deadline(call.now(), "getex")?;
    reply_with(call, key)?;
    let Some(found) = call.tx.peek(key) else { return Ok(Flow::Done) };
    match expires {
        Some(at) if call.ends_at_once(at) => end(call, key),
        Some(at) => {
            call.tx.expire(key, Some(at));
            call.notify(Event::Generic, "expire", key);
        }
        None if options.life == KeyExpiry::Persist && call.tx.entry(found).expires().is_some() => {
            call.tx.expire(key, None);
            call.notify(Event::Generic, "persist", key);
        }
        None => {}
    }
    Ok(Flow::Done)
}

/// DELIFEQ key value
pub(crate) fn delifeq(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, wanted) = (call.arg(1), call.arg(2));
    let is_equal = super::compare::Comparison::Equal.is_met(call, key, wanted)?;
    let is_deleted = is_equal && call.tx.delete(key);
    if is_deleted {
        call.notify(Event::Generic, "del", key);
    }
    call.reply.integer(i64::from(is_deleted));
    Ok(Flow::Done)
}

/// DELIFVER key version
pub(crate) fn delifver(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let wanted = parse_u64(call.arg(2)).ok_or(Error::NotInteger)?;
    let is_equal = call.tx.find(key).is_some_and(|found| call.tx.entry(found).version().0 == wanted);
    let is_deleted = call.meets_version(is_equal)? && call.tx.delete(key);
    if is_deleted {
        call.notify(Event::Generic, "del", key);
    }
    call.reply.integer(i64::from(is_deleted));
    Ok(Flow::Done)
}

/// The pairs of key and value in `args`.
fn pairs(args: Args<'_>) -> impl Iterator<Item = (&[u8], &[u8])> {
    (0..args.count() / 2).map(|pair| pair * 2).map(move |index| (args.at(index), args.at(index + 1)))
}

fn ensure_pairs(args: &Args<'_>, name: &str) -> Result<(), Error> {
    let is_even = args.count().is_multiple_of(2);
    if is_even { Ok(()) } else { Err(refuse!("ERR wrong number of arguments for '{name}' command")) }
}

/// MSET key value [key value ...]
pub(crate) fn mset(call: &mut Call<'_>) -> Result<Flow, Error> {
    let args = call.args.skip(1);
    ensure_pairs(&args, "mset")?;
    pairs(args).for_each(|(key, value)| store(call, key, value, None, None));
    call.reply.ok();
    Ok(Flow::Done)
}

/// MSETNX key value [key value ...]
pub(crate) fn msetnx(call: &mut Call<'_>) -> Result<Flow, Error> {
    let args = call.args.skip(1);
    ensure_pairs(&args, "msetnx")?;
    let are_absent = pairs(args).all(|(key, _)| call.tx.find(key).is_none());
    if are_absent {
        pairs(args).for_each(|(key, value)| store(call, key, value, None, None));
    }
    call.reply.integer(i64::from(are_absent));
    Ok(Flow::Done)
}

/// MSETEX numkeys key value [key value ...] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]
pub(crate) fn msetex(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (count, after) = msetex_args(call)?;
    let options = SetOptions::parse(after.skip(count * 2), Taker::MsetEx)?;
    let expires = options.deadline(call.now(), "msetex")?;
    let mut all_hold = true;
    for (key, _) in pairs(after).take(count) {
        let found = call.tx.find(key);
        all_hold = all_hold && condition_holds(call, key, found, options.condition)?;
    }
    call.reply.integer(i64::from(all_hold));
    if all_hold {
        for (key, value) in pairs(after).take(count) {
            let found = call.tx.peek(key);
            let kept = kept_expiry(call, found, options.life);
            store(call, key, value, expires, kept);
        }
    }
    Ok(Flow::Done)
}

/// The number of pairs, and the arguments from the first pair on.
fn msetex_args<'c>(call: &Call<'c>) -> Result<(usize, Args<'c>), Error> {
    const NUMKEYS_MAX: i64 = i32::MAX as i64;
    let count = parse_i64(call.arg(1)).filter(|count| (1..=NUMKEYS_MAX).contains(count));
    let count = count.ok_or(Error::text("ERR invalid numkeys value or out of range"))? as usize;
    let after = call.args.skip(2);
    if after.count() < count * 2 { Err(Error::Syntax) } else { Ok((count, after)) }
}

/// APPEND key value
pub(crate) fn append(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, value) = (call.arg(1), call.arg(2));
    let old = call.tx.string_length(key)?;
    let bytes = old.unwrap_or(0) + value.len();
    match old {
        None => call.tx.put_string(key, value, None),
        Some(old) => {
            ensure_length(call, Some(bytes))?;
            call.tx.patch_string(key, old, value)?;
        }
    }
    call.notify(Event::String, "append", key);
    call.reply.count(bytes);
    Ok(Flow::Done)
}

/// SETRANGE key offset value
pub(crate) fn setrange(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, offset, value) = (call.arg(1), call.integer(2)?, call.arg(3));
    let offset = usize::try_from(offset).map_err(|_| Error::text("ERR offset is out of range"))?;
    let mut bytes = call.tx.string_length(key)?.unwrap_or(0);
    if !value.is_empty() {
        let end = offset.checked_add(value.len());
        ensure_length(call, end)?;
        ensure_gap_fits(&call.reply, &mut call.tx, key, offset)?;
        call.tx.patch_string(key, offset, value)?;
        call.notify(Event::String, "setrange", key);
        bytes = bytes.max(offset + value.len());
    }
    call.reply.count(bytes);
    Ok(Flow::Done)
}
