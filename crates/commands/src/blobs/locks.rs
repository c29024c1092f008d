//! Object lock: BLOB RETAIN, HOLD and BYPASS, and the check that protects a version.
//!
//! | | extended by | shortened or removed by |
//! |---|---|---|
//! | governance mode | BLOB RETAIN | BLOB BYPASS |
//! | compliance mode | BLOB RETAIN | nothing |
//! | legal hold | | BLOB HOLD |
//!
//! Source: Amazon S3 User Guide, "Locking objects with Object Lock".

use super::versioning::has_object_lock;
use super::{access, bucket_of, history, version_of, versions};
use base::TimeMs;
use engine::blob_version::{Lock, Retention, RetentionMode};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use jiff::Timestamp;

/// The end of the year 9999, which is the last that S3 can write.
const UNTIL_MS_MAX: i64 = 253_402_300_800_000;
const NO_LOCK: Error = Error::text("NOLOCK the bucket does not have object lock");

/// Refuses to end a retention early. With `bypasses`, only compliance mode counts.
fn ensure_ended(retention: Option<Retention>, now: TimeMs, bypasses: bool) -> Result<(), Error> {
    match retention {
        Some(Retention { mode, until }) if now < until && !(bypasses && mode == RetentionMode::Governance) => {
            let until = Timestamp::from_millisecond(until.0).unwrap_or(Timestamp::MAX);
            Err(refuse!("LOCKED the version is retained in {} mode until {until}", mode.name().to_ascii_lowercase()))
        }
        _ => Ok(()),
    }
}

/// Refuses to destroy a version with this lock. With `bypasses`, governance mode does not count.
pub(super) fn ensure_unlocked(lock: Lock, now: TimeMs, bypasses: bool) -> Result<(), Error> {
    if lock.hold == Some(true) {
        return Err(Error::text("LOCKED the version has a legal hold"));
    }
    ensure_ended(lock.retention, now, bypasses)
}

/// Reads a mode and a time, from argument `at` on.
pub(super) fn read_retention(call: &Call<'_>, at: usize) -> Result<Retention, Error> {
    let mode = call.args.nth(at).and_then(|word| RetentionMode::named(&word.to_ascii_uppercase()));
    let mode = mode.filter(|_| at + 1 < call.arg_count()).ok_or(Error::Syntax)?;
    let until = TimeMs(call.integer(at + 1)?);
    if until <= call.now() || UNTIL_MS_MAX < until.0 {
        return Err(Error::text("ERR a retention ends in the future, at a Unix time in milliseconds"));
    }
    Ok(Retention { mode, until })
}

/// Reads ON or OFF.
pub(super) fn read_hold(call: &Call<'_>, at: usize) -> Result<bool, Error> {
    let is = |word| at < call.arg_count() && call.is_word(at, word);
    if is("ON") || is("OFF") { Ok(is("ON")) } else { Err(Error::Syntax) }
}

/// Checks the lock that a write asks for. `rows` are the settings of its bucket.
pub(super) fn admit(call: &mut Call<'_>, rows: &[u8], lock: Lock) -> Result<(), Error> {
    for (subcommand, is_implied) in [("retain", lock.retention.is_some()), ("hold", lock.hold.is_some())] {
        if is_implied {
            access::authorize_implied(call, subcommand.as_bytes(), &[b""])?;
            has_object_lock(rows).then_some(()).ok_or(NO_LOCK)?;
        }
    }
    Ok(())
}

/// Changes the lock of the version that the command names, from argument `at` on.
fn change(call: &mut Call<'_>, at: usize, edit: impl FnOnce(&mut Lock) -> Result<(), Error>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    if !has_object_lock(&call.tx.bucket_settings(bucket)?) {
        return Err(NO_LOCK);
    }
    let (mut record, name) = (version_of(call, bucket, at)?, call.arg(3));
    edit(&mut record.version.lock)?;
    history::put(&mut call.tx, bucket, name, &record)?;
    call.reply.ok();
    Ok(Flow::Done)
}

/// BLOB RETAIN, whose mode is argument `at`.
fn set_retention(call: &mut Call<'_>, at: usize, bypasses: bool) -> Result<Flow, Error> {
    let (new, now) = (if call.is_word(at, "NONE") { None } else { Some(read_retention(call, at)?) }, call.now());
    change(call, at + 1 + usize::from(new.is_some()), |lock| {
        let extends = |old: &Retention| new.is_some_and(|new| new.mode == old.mode && old.until <= new.until);
        ensure_ended(lock.retention.filter(|old| !extends(old)), now, bypasses)?;
        lock.retention = new;
        Ok(())
    })
}

pub(super) fn retain(call: &mut Call<'_>) -> Result<Flow, Error> {
    set_retention(call, 4, false)
}

pub(super) fn hold(call: &mut Call<'_>) -> Result<Flow, Error> {
    let is_on = read_hold(call, 4)?;
    change(call, 5, |lock| {
        lock.hold = Some(is_on);
        Ok(())
    })
}

pub(super) fn bypass(call: &mut Call<'_>) -> Result<Flow, Error> {
    let is_retain = call.is_word(4, "RETAIN");
    if !is_retain && !call.is_word(4, "DELVERSION") {
        return Err(Error::Syntax);
    }
    bucket_of(call)?;
    access::authorize_implied(call, call.arg(4), &[b""])?;
    if is_retain { set_retention(call, 5, true) } else { versions::destroy(call, 5, true) }
}
