//! Replaces a command of the primary that would copy whole keys, or that no transaction can run, by commands with one key each.
//!
//! Invariant: only the link writes. So what it reads here still holds when the new commands run.

use super::link::{PrimaryConnection, Stop};
use base::DbId;
use base::number::{parse_i64, parse_u64};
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

/// LMOVE, LMOVEM or RPOPLPUSH. A primary sends them only if the source has enough elements.
pub(super) fn list_move(
    link: &PrimaryConnection<'_>,
    db: DbId,
    args: &Args<'_>,
) -> Result<Result<Rewritten, String>, Stop> {
    let is_left =
        |index, otherwise| if 5 <= args.count() { args.at(index).eq_ignore_ascii_case(b"left") } else { otherwise };
    let (is_from_left, is_to_left) = (is_left(3, false), is_left(4, true));
    let Some(count) = args.nth(6).map_or(Some(1), parse_i64).filter(|count| 0 < *count) else {
        return Ok(Err("its count is not a positive number".to_owned()));
    };
    let (first, last) = if is_from_left { (0, count - 1) } else { (-count, -1) };
    let pop: &[u8] = if is_from_left { b"LPOP" } else { b"RPOP" };
    let push: &[u8] = if is_to_left { b"LPUSH" } else { b"RPUSH" };
    // OBO pushes the elements as they are popped. Otherwise they keep their order in the target.
    let is_one_by_one = args.nth(7).is_some_and(|order| order.eq_ignore_ascii_case(b"obo"));
    let pushes_last_first = if is_one_by_one { !is_from_left } else { is_to_left };
    let moved = |range: Value| {
        let Value::Array(range) = range else { return Vec::new() };
        let mut pushed = vec![push, args.at(2)];
        pushed.extend(range.iter().filter_map(Value::as_bytes));
        if pushes_last_first {
            pushed[2..].reverse();
        }
        let popped = command(&[pop, args.at(1), range.len().to_string().as_bytes()]);
        if range.is_empty() { Vec::new() } else { vec![popped, command(&pushed)] }
    };
    let range = link.query(db, &[b"LRANGE", args.at(1), first.to_string().as_bytes(), last.to_string().as_bytes()])?;
    Ok(range.map(|range| (db, moved(range))))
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
