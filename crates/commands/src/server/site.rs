//! PROMOTE and DEMOTE.
//!
//! Deliberately not here: what they do (`ops::standby`).

use engine::call::{Await, Call, Flow};
use engine::error::Error;
use engine::role::SiteChange;
use engine::spec::{Arity, Flags, ROW, Spec};

const CHANGE: Spec = Spec {
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::DANGEROUS).and(Flags::NO_MULTI).and(Flags::STALE),
    since: "larder 0.5",
    complexity: "O(N) where N is the size of the writes that are not archived or applied yet",
    ..ROW
};

pub(super) const DEMOTE: Spec = Spec {
    name: "demote",
    summary: "Refuses writes, and waits until the archive has all earlier ones, so that a standby can take over. UNDO accepts writes again.",
    syntax: "[UNDO]",
    handler: demote,
    ..CHANGE
};

pub(super) const PROMOTE: Spec = Spec {
    name: "promote",
    summary: "Makes a standby the primary, and fences the former one.",
    syntax: "[FORCE]",
    handler: promote,
    ..CHANGE
};

fn has_option(call: &Call<'_>, word: &'static str) -> Result<bool, Error> {
    match call.arg_count() {
        1 => Ok(false),
        2 if call.is_word(1, word) => Ok(true),
        _ => Err(Error::Syntax),
    }
}

fn demote(call: &mut Call<'_>) -> Result<Flow, Error> {
    let change = if has_option(call, "UNDO")? { SiteChange::UndoDemotion } else { SiteChange::Demote };
    Ok(Flow::Await(Await::Site(change)))
}

fn promote(call: &mut Call<'_>) -> Result<Flow, Error> {
    Ok(Flow::Await(Await::Site(SiteChange::Promote { is_forced: has_option(call, "FORCE")? })))
}
