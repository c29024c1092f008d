//! Checks whether a user may run a command with these arguments.
//!
//! A selector must allow the whole command: its name, and every key, channel and database among its arguments. If no
//! selector does, the error is that of the selector that came furthest, in the order database, command, key, channel.
//! If several came equally far, the one that reached the latest argument counts.
//!
//! Source: `ACLSelectorCheckCmd` and `ACLCheckAllUserCommandPerm` of Valkey 9.1, for this order.

use crate::context::categories::Categories;
use crate::context::spec::Spec;
use crate::context::table::Resolved;
use crate::context::touches::{ChannelArgs, Dbs};
use crate::context::users::log::Reason;
use crate::context::users::selector::Selector;
use crate::context::users::user::User;
use crate::types::attributes::{Flags, Group, Keys};
use base::number::parse_i64;
use base::{DB_COUNT, DbId};
use std::borrow::Cow;
use wire::args::Args;

/// A refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denied {
    /// What was refused.
    pub reason: Reason,
    /// The index of the refused argument; 0 for the command itself.
    pub at: usize,
}

/// Whether `user` may run a command with these arguments in this database.
pub fn check(user: &User, resolved: Resolved, args: &Args<'_>, db: DbId) -> Result<(), Denied> {
    let mut furthest: Option<Denied> = None;
    for selector in user.selectors() {
        match check_selector(selector, resolved, args, db) {
            Ok(()) => return Ok(()),
            Err(denied) => furthest = furthest.max(Some(denied)),
        }
    }
    Err(furthest.expect("every user has a selector"))
}

/// As [`check`], but the selector must also allow reading any key.
pub(crate) fn check_reading_all(user: &User, resolved: Resolved, args: &Args<'_>, db: DbId) -> bool {
    let may =
        |selector: &Selector| selector.allows_reading_all() && check_selector(selector, resolved, args, db).is_ok();
    user.selectors().any(may)
}

/// As [`check`], for one selector.
pub(super) fn check_selector(selector: &Selector, resolved: Resolved, args: &Args<'_>, db: DbId) -> Result<(), Denied> {
    let spec = resolved.spec;
    if !selector.allows_all_dbs() {
        check_dbs(selector, spec, args, db)?;
    }
    let is_free = spec.flags.has(Flags::NO_AUTH);
    if !is_free && !selector.commands.allow(resolved.number(), args.nth(1)) {
        return Err(Denied { reason: Reason::Command, at: 0 });
    }
    if !selector.allows_all_keys() {
        let mut denied = None;
        spec.each_key_use(args, |at, key_use| {
            if denied.is_none() && !selector.allows_key(&name_of(spec, args, at), key_use) {
                denied = Some(Denied { reason: Reason::Key, at });
            }
        });
        denied.map_or(Ok(()), Err)?;
    }
    if selector.allows_all_channels() { Ok(()) } else { check_channels(selector, spec, args) }
}

/// Stands for every name of a blob, because no name that a client writes ends like it.
pub const ANY_BLOB_NAME: &[u8] = b"\xff\xff";

/// The name that patterns are compared with, of the key at argument `at`. That of a blob is `bucket/name`. A listing needs a
/// pattern that fits every name with its prefix.
fn name_of<'a>(spec: &Spec, args: &Args<'a>, at: usize) -> Cow<'a, [u8]> {
    let name = spec.keys.name_at(args, at);
    if spec.group != Group::Blob {
        return Cow::Borrowed(name);
    }
    let blob = args.nth(at + 1).unwrap_or_default();
    let (blob, end) = match spec.name {
        "list" | "uploads" | "versions" => (blob, ANY_BLOB_NAME),
        // These concern the whole bucket, and their next argument is not a name.
        "delconfig" | "expire" | "files" | "getconfig" | "set" | "setconfig" => (&b""[..], ANY_BLOB_NAME),
        "create" => (&b""[..], &b""[..]),
        _ => (blob, &b""[..]),
    };
    Cow::Owned([name, b"/", blob, end].concat())
}

fn check_channels(selector: &Selector, spec: &Spec, args: &Args<'_>) -> Result<(), Denied> {
    let (count, is_pattern) = match spec.touches.channels {
        ChannelArgs::None => return Ok(()),
        ChannelArgs::First => (2, false),
        ChannelArgs::All => (args.count(), false),
        ChannelArgs::Patterns => (args.count(), true),
    };
    match (1..count).find(|at| !selector.allows_channel(args.at(*at), is_pattern)) {
        None => Ok(()),
        Some(at) => Err(Denied { reason: Reason::Channel, at }),
    }
}

fn check_dbs(selector: &Selector, spec: &Spec, args: &Args<'_>, db: DbId) -> Result<(), Denied> {
    let denied = |at: usize| Err(Denied { reason: Reason::Database, at });
    let has_keys = !matches!(spec.keys, Keys::None);
    let uses_selected = match spec.touches.dbs {
        Dbs::All => {
            let may = (0..DB_COUNT as u32).all(|db| selector.allows_db(db));
            return if may { Ok(()) } else { denied(0) };
        }
        // Blobs belong to database 0, whichever is selected.
        _ if spec.group == Group::Blob => return if selector.allows_db(0) { Ok(()) } else { denied(0) },
        Dbs::Selected => has_keys || Categories::denying(spec).overlap(Categories::OF_KEYS),
        Dbs::At(_) | Dbs::Behind { .. } => has_keys,
    };
    if let Some(at) = named_dbs(spec, args).into_iter().find(|(_, db)| !selector.allows_db(*db)).map(|(at, _)| at) {
        return denied(at);
    }
    if uses_selected && !selector.allows_db(u32::from(db.0)) { denied(0) } else { Ok(()) }
}

/// The arguments that are database numbers. Empty if one of them is not a number, because the command then fails by
/// itself.
fn named_dbs(spec: &Spec, args: &Args<'_>) -> Vec<(usize, u32)> {
    let positions: Vec<usize> = match spec.touches.dbs {
        Dbs::Selected | Dbs::All => return Vec::new(),
        Dbs::At(positions) => positions.iter().map(|at| usize::from(*at)).collect(),
        Dbs::Behind { word, from } => {
            let is_word = |at: &usize| args.at(*at).eq_ignore_ascii_case(word.as_bytes());
            (usize::from(from)..args.count()).filter(is_word).map(|at| at + 1).collect()
        }
    };
    let db_at = |at: usize| {
        let db = args.nth(at).and_then(parse_i64).filter(|db| (0..DB_COUNT as i64).contains(db));
        db.map(|db| (at, db as u32))
    };
    positions.into_iter().map(db_at).collect::<Option<Vec<_>>>().unwrap_or_default()
}
