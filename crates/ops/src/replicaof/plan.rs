//! Divides the commands of a primary into transactions, if some databases have left shard 0.
//!
//! Invariant: a MULTI of the primary is divided only where it changes its [`Target`].

use base::DbId;
use engine::footprint::{Conflict, Footprint, Kinds};
use engine::route::Dispatch;
use engine::run::Resolved;
use engine::{Flags, Group};
use std::ops::Range;
use wire::args::Args;

/// Where a command runs, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// Wherever the previous command does. It has no keys.
    Any,
    /// In shard 0.
    Main,
    /// In the shards of this database.
    Shards(DbId),
    /// The same, on copies of all keys of its transaction.
    Copies(DbId),
    /// LMOVE, LMOVEM or RPOPLPUSH between slots.
    ListMove(DbId),
    /// SMOVE between slots.
    SetMove(DbId),
    /// FLUSHDB of a database outside shard 0.
    Flush(DbId),
    /// FLUSHALL, or a change of functions.
    Everywhere,
    /// It names two databases in different shards.
    Databases,
}

impl Target {
    pub(super) fn of(resolved: &Resolved, args: &Args<'_>, db: DbId, kinds: Kinds) -> Target {
        let (footprint, spec) = (Footprint::of(resolved, args, db), resolved.spec);
        match (footprint.conflict(kinds), spec.route.dispatch) {
            _ if spec.group == Group::Pubsub && spec.flags.has(Flags::MAY_REPLICATE) => Target::Any,
            (Some(Conflict::Everywhere), _) => Target::Everywhere,
            (Some(Conflict::Databases(..)), _) => Target::Databases,
            _ if footprint.dbs & kinds.detached == 0 => Target::Main,
            // SWAPDB with the same number twice.
            _ if footprint.dbs != 1 << db.0 => Target::Databases,
            (_, Dispatch::WholeDatabase(_)) => Target::Flush(db),
            (None, _) | (_, Dispatch::Divided { .. }) => Target::Shards(db),
            (_, Dispatch::ListMove) => Target::ListMove(db),
            (_, Dispatch::SetMove) => Target::SetMove(db),
            _ => Target::Copies(db),
        }
    }

    /// The target of this command and the next one of the same MULTI, if they can share a transaction.
    fn join(self, next: Target) -> Option<Target> {
        let with_keys = |target| match target {
            Target::Shards(db) | Target::Copies(db) | Target::ListMove(db) | Target::SetMove(db) => Some(db),
            _ => None,
        };
        match (self, next) {
            (Target::Any, Target::Any | Target::Main | Target::Shards(_)) => Some(next),
            (Target::Main | Target::Shards(_), _) if next == self || next == Target::Any => Some(self),
            (Target::Any, other) | (other, Target::Any) => with_keys(other).map(Target::Copies),
            _ => with_keys(self).filter(|db| with_keys(next) == Some(*db)).map(Target::Copies),
        }
    }
}

/// Commands that run in one transaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) target: Target,
    pub(super) indices: Range<usize>,
}

/// The largest parts of MULTIs that can run together. Each command comes with its index, and with whether it continues a MULTI.
pub(super) fn divide(commands: impl Iterator<Item = (usize, Target, bool)>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (index, target, continues) in commands {
        match runs.last_mut().filter(|_| continues).and_then(|last| Some((last.target.join(target)?, last))) {
            Some((joined, last)) => *last = Run { target: joined, indices: last.indices.start..index + 1 },
            None => runs.push(Run { target, indices: index..index + 1 }),
        }
    }
    runs
}

/// Joins as many of the first runs as can share a commit without copies. Returns their number, too.
pub(super) fn join_first(runs: &[Run]) -> (Run, usize) {
    let (mut target, mut count) = (runs[0].target, 1);
    while let Some(joined) = runs.get(count).and_then(|next| target.join(next.target))
        && !matches!(joined, Target::Copies(_))
    {
        (target, count) = (joined, count + 1);
    }
    (Run { target, indices: runs[0].indices.start..runs[count - 1].indices.end }, count)
}

#[cfg(test)]
mod tests {
    use super::Target::{Any, Copies, Everywhere, ListMove, Main, Shards};
    use super::*;

    /// The transactions for some MULTIs, with the number of their commands.
    fn planned(multis: &[&[Target]]) -> Vec<(Target, usize)> {
        let commands = multis.iter().flat_map(|multi| multi.iter().enumerate());
        let runs = divide(commands.enumerate().map(|(index, (place, target))| (index, *target, place != 0)));
        let (mut rest, mut planned) = (&runs[..], Vec::new());
        while !rest.is_empty() {
            let (run, count) = join_first(rest);
            planned.push((run.target, run.indices.len()));
            rest = &rest[count..];
        }
        planned
    }

    #[test]
    fn only_the_multi_that_combines_keys_runs_on_copies() {
        let (plain, moves) = (Shards(DbId(0)), ListMove(DbId(0)));
        let found = planned(&[&[plain], &[Any, plain], &[plain, moves, Any], &[moves], &[plain], &[Any]]);
        assert_eq!(found, [(plain, 3), (Copies(DbId(0)), 3), (moves, 1), (plain, 2)]);
    }

    #[test]
    fn a_multi_is_divided_where_it_changes_its_shards() {
        let (first, second) = (Shards(DbId(1)), Shards(DbId(2)));
        let found = planned(&[&[Main], &[Main, first, second, Everywhere, Everywhere, Any]]);
        assert_eq!(found, [(Main, 2), (first, 1), (second, 1), (Everywhere, 1), (Everywhere, 1), (Any, 1)]);
    }
}
