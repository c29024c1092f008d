//! Filters for listings: a command that names no keys shows only those that the user may read.
//!
//! Deliberately not used by SCAN, KEYS and RANDOMKEY, which show all names, as in Redis.

use super::check::check_selector;
use crate::context::call::Call;
use crate::context::resolve::resolve_internal;
use crate::context::session::Session;
use crate::context::table::Resolved;
use crate::context::touches::KeyUse;
use crate::formats::vhosts::pattern_matches;
use base::DbId;
use base::glob::{Case, glob_matches};
use wire::args::Args;

/// The keys that a listing may show to a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadableKeys {
    /// Every key.
    All,
    /// The keys that match one of these patterns.
    Matching(Vec<Vec<u8>>),
}

impl ReadableKeys {
    /// The keys that are readable by the selectors that allow this command.
    pub fn of(session: &Session, resolved: Resolved, args: &Args<'_>) -> ReadableKeys {
        ReadableKeys::in_database(session, resolved, args, session.db)
    }

    /// As [`ReadableKeys::of`], if the command ran in `db`.
    pub fn in_database(session: &Session, resolved: Resolved, args: &Args<'_>, db: DbId) -> ReadableKeys {
        if !session.user.is_limited() {
            return ReadableKeys::All;
        }
        let (user, mut globs) = (session.user.user(), Vec::new());
        for selector in user.selectors().filter(|one| check_selector(one, resolved, args, db).is_ok()) {
            if selector.allows_reading_all() {
                return ReadableKeys::All;
            }
            globs.extend(selector.readable_patterns().map(<[u8]>::to_vec));
        }
        ReadableKeys::Matching(globs)
    }

    /// As [`ReadableKeys::of`], for the running command.
    pub fn of_call(call: &Call<'_>) -> ReadableKeys {
        match resolve_internal(call.table, &call.args) {
            Ok(resolved) => ReadableKeys::of(call.session, resolved, &call.args),
            Err(_) => ReadableKeys::Matching(Vec::new()),
        }
    }

    /// Whether this key is readable.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.any(|glob| pattern_matches(glob, key))
    }

    /// Whether some key that begins with `prefix` is readable: the start of a pattern matches all of `prefix`.
    pub fn contains_any_with_prefix(&self, prefix: &[u8]) -> bool {
        self.any(|glob| token_ends(glob).any(|end| glob_matches(&glob[..end], prefix, Case::Sensitive)))
    }

    fn any(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        match self {
            ReadableKeys::All => true,
            ReadableKeys::Matching(globs) => globs.iter().any(|glob| matches(glob)),
        }
    }
}

impl Call<'_> {
    /// Whether the user may use every key with this prefix in this way, in the running command.
    pub fn may_use_prefix(&self, prefix: &[u8], key_use: KeyUse) -> bool {
        if !self.session.user.is_limited() {
            return true;
        }
        let Ok(resolved) = resolve_internal(self.table, &self.args) else { return false };
        let ends_with_star = |glob: &[u8]| token_ends(glob).any(|end| end + 1 == glob.len()) && glob.ends_with(b"*");
        let covers = |glob: &[u8]| glob == b"*" || (ends_with_star(glob) && pattern_matches(glob, prefix));
        let user = self.session.user.user();
        let mut selectors =
            user.selectors().filter(|one| check_selector(one, resolved, &self.args, self.session.db).is_ok());
        selectors.any(|selector| selector.patterns(key_use).any(covers))
    }
}

/// The positions at which a pattern can be cut: not inside `[…]`, and not after a backslash.
fn token_ends(glob: &[u8]) -> impl Iterator<Item = usize> {
    let (mut is_escaped, mut is_in_class) = (false, false);
    glob.iter().enumerate().filter_map(move |(index, byte)| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'[' => is_in_class = true,
            b']' => is_in_class = false,
            _ => {}
        }
        (!is_escaped && !is_in_class).then_some(index + 1)
    })
}
