//! Lists the commands of a primary that have the same result here, so that the link may repeat them (ADR 0082).
//!
//! The keys of any other command are fetched. Its result can depend on the order of a hash table, on how a stream is divided into
//! blocks, or on rounding. A primary replaces some such commands by their result, as SPOP by SREM, but none relies on that here.
//!
//! Deliberately not here: the cases that depend on the data, in which a handler [refuses](super::batch::Batch::may_be_inexact) to run.

use engine::Group;
use engine::run::Resolved;
use wire::args::Args;

/// Whether a command has the same result on every server, with these arguments.
pub(super) fn is_exact(Resolved { row, spec }: Resolved, args: &Args<'_>) -> bool {
    let has = |word: &str| args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match row.spec.name {
        _ if spec.group == Group::Json => commands::documents::is_portable(spec, args),
        // Redis stops such a trim at the end of a block.
        "xadd" | "xtrim" => !trims_by_blocks(args),
        // A sum of three scores depends on their order.
        "zunionstore" | "zinterstore" => matches!(args.at(2), b"1" | b"2") || (has("AGGREGATE") && !has("SUM")),
        name => is_always_exact(name),
    }
}

/// Whether XADD or XTRIM has `~` or ACKED among its options.
fn trims_by_blocks(args: &Args<'_>) -> bool {
    let mut index = 2;
    while let Some(word) = args.nth(index) {
        let is_any = |names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        index += match args.nth(index + 1) {
            _ if is_any(&["ACKED"]) => return true,
            Some(b"~") if is_any(&["MAXLEN", "MINID"]) => return true,
            Some(b"=") if is_any(&["MAXLEN", "MINID"]) => 3,
            _ if is_any(&["IDMP"]) => 3,
            _ if is_any(&["MAXLEN", "MINID", "LIMIT", "IDMPAUTO"]) => 2,
            _ if is_any(&["NOMKSTREAM", "KEEPREF", "DELREF"]) => 1,
            _ => break,
        };
    }
    false
}

/// Whether a command that is not repeated changes only the keys that it declares. Redis requires that of modules, too, but the
/// search module finds keys through an index: `FT.DROPINDEX … DD` deletes documents.
pub(super) fn is_fetchable(name: &[u8]) -> bool {
    search::recorded::verb_of(name).is_none()
}

#[rustfmt::skip]
fn is_always_exact(name: &str) -> bool {
    matches!(
        name,
        "append" | "decr" | "decrby" | "delex" | "delifeq" | "getdel" | "getex" | "getset" | "incr" | "incrby" | "mset" | "msetex"
        | "msetnx" | "psetex" | "set" | "setex" | "setnx" | "setrange" | "bitfield" | "bitop" | "setbit"
        | "pfadd" | "pfcount" | "pfdebug" | "pfmerge"
        | "hdel" | "hexpire" | "hexpireat" | "hgetdel" | "hgetex" | "hincrby" | "hmset" | "hpersist" | "hpexpire" | "hpexpireat"
        | "hset" | "hsetex" | "hsetnx"
        | "linsert" | "lmove" | "lmovem" | "lmpop" | "lpop" | "lpush" | "lpushx" | "lrem" | "lset" | "ltrim" | "rpop"
        | "rpoplpush" | "rpush" | "rpushx"
        | "sadd" | "sdiffstore" | "sinterstore" | "smove" | "srem" | "sunionstore"
        | "geoadd" | "zadd" | "zdiffstore" | "zincrby" | "zmpop" | "zpopmax" | "zpopmin" | "zrangestore" | "zrem"
        | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore"
        | "xack" | "xackdel" | "xcfgset" | "xclaim" | "xdel" | "xdelex" | "xgroup" | "xidmprecord" | "xnack" | "xsetid"
        | "bf.add" | "bf.insert" | "bf.loadchunk" | "bf.madd" | "bf.reserve"
        | "copy" | "del" | "expire" | "expireat" | "move" | "persist" | "pexpire" | "pexpireat" | "rename" | "renamenx" | "restore"
        | "unlink"
        // These have no keys that could be fetched instead.
        | "flushall" | "flushdb" | "function" | "publish" | "script" | "spublish" | "swapdb"
    )
}
