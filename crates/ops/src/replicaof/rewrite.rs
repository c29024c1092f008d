//! Replaces a command of the primary that would copy whole keys, or that no transaction can run, by commands with one key each.
//!
//! Invariant: only the link writes. So what it reads here still holds when the new commands run.

use super::link::{PrimaryConnection, Stop};
use base::DbId;
use base::number::parse_u64;
use engine::run::Resolved;
use wire::args::Args;
use wire::value::Value;

/// The commands of one transaction, and their database.
pub(super) type Rewritten = (DbId, Vec<Vec<Vec<u8>>>);

pub(super) fn command(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

/// SMOVE. A primary sends it only if the source has the member.
pub(super) fn set_move(db: DbId, args: &Args<'_>) -> Rewritten {
    (db, vec![command(&[b"SREM", args.at(1), args.at(3)]), command(&[b"SADD", args.at(2), args.at(3)])])
}

/// LMOVE or RPOPLPUSH.
pub(super) fn list_move(
    link: &PrimaryConnection<'_>,
    db: DbId,
    args: &Args<'_>,
) -> Result<Result<Rewritten, String>, Stop> {
    let is_left =
        |index, otherwise| if 5 <= args.count() { args.at(index).eq_ignore_ascii_case(b"left") } else { otherwise };
    let (index, pop): (&[u8], &[u8]) = if is_left(3, false) { (b"0", b"LPOP") } else { (b"-1", b"RPOP") };
    let push: &[u8] = if is_left(4, true) { b"LPUSH" } else { b"RPUSH" };
    let moved = |element: &[u8]| vec![command(&[pop, args.at(1)]), command(&[push, args.at(2), element])];
    Ok(link
        .query(db, &[b"LINDEX", args.at(1), index])?
        .map(|element| (db, element.as_bytes().map_or_else(Vec::new, moved))))
}

/// MOVE, or COPY with DB. A primary sends these only if they have succeeded, so the first transaction may be repeated.
pub(super) fn transfer(
    link: &PrimaryConnection<'_>,
    db: DbId,
    resolved: &Resolved,
    args: &Args<'_>,
) -> Result<Result<Vec<Rewritten>, String>, Stop> {
    let key = args.at(1);
    let (new_key, number) = match resolved.spec.name {
        "move" => (key, args.nth(2)),
        "copy" => (args.at(2), args.skip(3).iter().skip_while(|arg| !arg.eq_ignore_ascii_case(b"db")).nth(1)),
        _ => return Ok(Err("it needs two databases that are in different shards".to_owned())),
    };
    let Some(target) = number.and_then(parse_u64).and_then(|number| u8::try_from(number).ok()).map(DbId) else {
        return Ok(Err("it names no database".to_owned()));
    };
    let (dump, expires) = match (link.query(db, &[b"DUMP", key])?, link.query(db, &[b"PEXPIRETIME", key])?) {
        (Ok(Value::Bulk(dump)), Ok(expires)) => (dump, expires.integer().max(0).to_string()),
        (Err(error), _) | (_, Err(error)) => return Ok(Err(error)),
        _ => return Ok(Ok(Vec::new())),
    };
    let restore = command(&[b"RESTORE", new_key, expires.as_bytes(), &dump, b"REPLACE", b"ABSTTL"]);
    let delete = (resolved.spec.name == "move").then(|| (db, vec![command(&[b"DEL", key])]));
    Ok(Ok([(target, vec![restore])].into_iter().chain(delete).collect()))
}
