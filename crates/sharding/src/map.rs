//! The shards as rows of the catalog.
//!
//! ```text
//! shard/N        share            its share, as a decimal number (`Share::bits`)
//! shard/N        share parent term   while it is being split off by the leader of that term
//! last-shard     N                numbers are never used again
//! database/D     detached | spread COUNT     what the operator wants; COUNT 0 follows the number of nodes
//! trial/D        detached | spread 0
//! cell/C         NODE ...         the nodes of a cell, numbered from 0
//! home/N         C                the cell of shard N. Both are only advice; earlier releases ignore them
//! ```
//! Shard 0 has no row: it has all databases that no other shard has.
//!
//! Invariant: the shares of the active shards have each slot of each database exactly once.

use base::{DB_COUNT, DbId};
use engine::acl::catalog::{Changes, Rows};
use engine::footprint::{Footprint, Kinds};
use engine::shards::Goal;
use keyspace::Share;
use keyspace::shard::share::{SHARE_ROW, SPLIT_ROW, Trials};
use placement::Cells;
use std::collections::BTreeMap;

const SHARD: &str = "shard/";
const LAST: &str = "last-shard";
const GOAL: &str = "database/";
const CELL: &str = "cell/";
const HOME: &str = "home/";
const TRIAL: &str = "trial/";

/// A shard that is being split off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingShard {
    /// What it will serve.
    pub share: Share,
    /// The shard that serves the share until then.
    pub parent: u32,
    /// Only the parent's leader in this term may carry the split out, and only once.
    pub term: u64,
}

/// Which shard has which keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardMap {
    /// The shards that serve, other than 0, ascending by database and slot.
    active: Vec<(u32, Share)>,
    /// The shards that are being split off, by number.
    pub pending: BTreeMap<u32, PendingShard>,
    last: u32,
    /// What the operator wants for each database.
    pub goals: BTreeMap<DbId, Goal>,
    /// The goals that are only being tried.
    pub trials: BTreeMap<DbId, Goal>,
    /// Where the replicas belong.
    pub cells: Cells,
}

/// Whether a row of the catalog's database is about the shard itself, and not part of the catalog.
pub fn is_own_row(name: &[u8]) -> bool {
    name == SHARE_ROW || name == SPLIT_ROW || crate::transactions::is_row(name)
}

/// The shard that a row of the catalog is about, and whether its split is complete.
pub fn shard_in_row(name: &[u8], value: &[u8]) -> Option<(u32, bool)> {
    let number = str::from_utf8(name.strip_prefix(SHARD.as_bytes())?).ok()?.parse().ok()?;
    Some((number, !value.contains(&b' ')))
}

fn with_prefix<'r>(rows: &'r Rows, prefix: &'static str) -> impl Iterator<Item = (u32, Vec<&'r str>)> {
    let named = rows
        .range(prefix.as_bytes().to_vec()..)
        .map_while(|(name, value)| Some((name.strip_prefix(prefix.as_bytes())?, value)));
    named.filter_map(|(number, value)| {
        Some((str::from_utf8(number).ok()?.parse().ok()?, str::from_utf8(value).ok()?.split(' ').collect()))
    })
}

fn goals(rows: &Rows, prefix: &'static str) -> BTreeMap<DbId, Goal> {
    let goal = |(db, words): (u32, Vec<&str>)| {
        let goal = match words[..] {
            ["detached", ..] => Goal::Detached,
            ["spread", count, ..] => Goal::Spread(count.parse().ok()?),
            _ => return None,
        };
        (db < DB_COUNT as u32).then_some((DbId(db as u8), goal))
    };
    with_prefix(rows, prefix).filter_map(goal).collect()
}

fn cells(rows: &Rows) -> Cells {
    let by_number: BTreeMap<u32, Vec<&str>> = with_prefix(rows, CELL).collect();
    let nodes = by_number.values().map(|words| words.iter().filter_map(|word| word.parse().ok()).collect());
    let homes = with_prefix(rows, HOME).filter_map(|(shard, words)| Some((shard.into(), words.first()?.parse().ok()?)));
    Cells { nodes: nodes.collect(), homes: homes.collect() }
}

fn goal_text(goal: Goal) -> String {
    match goal {
        Goal::Detached => "detached".to_owned(),
        Goal::Spread(count) => format!("spread {count}"),
    }
}

impl ShardMap {
    /// Reads the map from the catalog. Ignores malformed rows.
    pub fn of_rows(rows: &Rows) -> ShardMap {
        let mut map = ShardMap { goals: goals(rows, GOAL), trials: goals(rows, TRIAL), ..ShardMap::default() };
        map.cells = cells(rows);
        map.last = rows.get(LAST.as_bytes()).and_then(|last| str::from_utf8(last).ok()?.parse().ok()).unwrap_or(0);
        for (number, words) in with_prefix(rows, SHARD) {
            match words.iter().map_while(|word| word.parse().ok()).collect::<Vec<u64>>()[..] {
                [share] => map.active.push((number, Share::from_bits(share))),
                [share, parent, term] => {
                    map.pending
                        .insert(number, PendingShard { share: Share::from_bits(share), parent: parent as u32, term });
                }
                _ => {}
            }
        }
        map.active.sort_by_key(|(_, share)| (share.db(), share.first));
        map
    }

    fn rows(&self) -> Rows {
        let active = self.active.iter().map(|(number, share)| (format!("{SHARD}{number}"), share.bits().to_string()));
        let pending = self.pending.iter().map(|(number, PendingShard { share, parent, term })| {
            (format!("{SHARD}{number}"), format!("{} {parent} {term}", share.bits()))
        });
        let goals = self.goals.iter().map(|(db, goal)| (format!("{GOAL}{}", db.0), goal_text(*goal)));
        let trials = self.trials.iter().map(|(db, goal)| (format!("{TRIAL}{}", db.0), goal_text(*goal)));
        let last = (self.last != 0).then(|| (LAST.to_owned(), self.last.to_string()));
        let cells = self.cells.nodes.iter().enumerate().map(|(cell, nodes)| {
            (format!("{CELL}{cell}"), nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
        });
        let homes = self.cells.homes.iter().map(|(shard, cell)| (format!("{HOME}{shard}"), cell.to_string()));
        let rows = active.chain(pending).chain(goals).chain(trials).chain(cells).chain(homes).chain(last);
        rows.map(|(name, value)| (name.into_bytes(), value.into_bytes())).collect()
    }

    /// The changes that `edit` makes to the map in `rows`.
    pub fn changes(rows: &Rows, edit: impl FnOnce(&mut ShardMap)) -> Changes {
        let mut map = ShardMap::of_rows(rows);
        let before = map.rows();
        edit(&mut map);
        engine::acl::catalog::difference(&before, &map.rows())
    }

    /// Whether the cluster has only shard 0, and no other is wanted or tried.
    pub fn is_empty(&self) -> bool {
        self.last == 0 && self.goals.is_empty() && self.trials.is_empty()
    }

    /// Which databases have left shard 0.
    pub fn kinds(&self) -> Kinds {
        let add = |kinds: Kinds, (_, share): &(u32, Share)| Kinds {
            detached: kinds.detached | share.dbs,
            spread: kinds.spread | if share.is_spread { share.dbs } else { 0 },
        };
        self.active.iter().fold(Kinds::default(), add)
    }

    /// The trials, in the form that the keyspace checks.
    pub fn trial_bits(&self) -> Trials {
        let bits = |is_spread| {
            let tried = self.trials.iter().filter(|(_, goal)| matches!(goal, Goal::Spread(_)) == is_spread);
            tried.map(|(db, _)| 1 << db.0).sum()
        };
        Trials { detached: bits(false), spread: bits(true) }
    }

    fn main(&self) -> (u32, Share) {
        (0, Share { dbs: !self.kinds().detached, ..Share::WHOLE })
    }

    /// The shards that serve: shard 0, then the others by database and slot.
    pub fn active(&self) -> impl Iterator<Item = (u32, Share)> {
        [self.main()].into_iter().chain(self.active.iter().copied())
    }

    /// The shards that have a part of a database, by slot.
    pub fn of_database(&self, db: DbId) -> impl Iterator<Item = (u32, Share)> {
        self.active().filter(move |(_, share)| share.has_db(db))
    }

    /// The shard that has a slot of a database.
    pub fn locate(&self, db: DbId, slot: u16) -> u32 {
        let after = self.active.partition_point(|(_, share)| (share.db(), share.first) <= (db, slot));
        self.active[..after].last().filter(|(_, share)| share.has_db(db)).map_or(0, |(number, _)| *number)
    }

    /// The shard for commands without a conflict. Those that use no data run with the `selected` database.
    pub fn shard_of(&self, footprint: &Footprint, selected: DbId) -> u32 {
        let slot = footprint.slots.map_or(0, |(low, _)| low);
        if footprint.needs_main { 0 } else { self.locate(footprint.db().unwrap_or(selected), slot) }
    }

    /// The share of a shard that serves.
    pub fn share_of(&self, shard: u32) -> Option<Share> {
        self.active().find(|(number, _)| *number == shard).map(|(_, share)| share)
    }

    /// Whether the split that was to create this shard was canceled.
    pub fn is_canceled(&self, shard: u32) -> bool {
        shard <= self.last && !self.pending.contains_key(&shard) && self.share_of(shard).is_none()
    }

    /// Whether a shard is being split.
    pub fn is_parent(&self, shard: u32) -> bool {
        self.pending.values().any(|pending| pending.parent == shard)
    }

    /// Never gives out the numbers up to `used`. After a rescue, there may be shards that the catalog does not know.
    pub fn skip_numbers(&mut self, used: u32) {
        self.last = self.last.max(used);
    }

    /// Adds a pending shard, unless its parent is being split already or does not have the share.
    pub fn begin_split(&mut self, pending: PendingShard) {
        if !self.is_parent(pending.parent)
            && self.share_of(pending.parent).is_some_and(|had| had.contains(pending.share))
        {
            self.last += 1;
            self.pending.insert(self.last, pending);
        }
    }

    /// Activates or removes a pending shard.
    pub fn end_split(&mut self, shard: u32, is_done: bool) {
        let Some(PendingShard { share, parent, .. }) = self.pending.remove(&shard).filter(|_| is_done) else { return };
        self.active.iter_mut().filter(|(number, _)| *number == parent).for_each(|(_, had)| *had = had.without(share));
        self.active.push((shard, share));
        self.active.sort_by_key(|(_, share)| (share.db(), share.first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::slot::SLOT_COUNT;

    #[test]
    fn every_slot_has_one_shard_after_each_step_and_the_rows_read_back() {
        let (mut rows, db) = (Rows::new(), DbId(3));
        let mut edit = |edit: &dyn Fn(&mut ShardMap)| {
            let changes = ShardMap::changes(&rows, edit);
            engine::acl::catalog::apply(&mut rows, &changes);
            let map = ShardMap::of_rows(&rows);
            for (db, slot) in
                [2, 3, 4].into_iter().flat_map(|db| (0..SLOT_COUNT).step_by(511).map(move |slot| (DbId(db), slot)))
            {
                let owners: Vec<u32> =
                    map.of_database(db).filter(|(_, share)| share.has_slot(slot)).map(|(number, _)| number).collect();
                assert_eq!(owners, [map.locate(db, slot)]);
            }
            map
        };
        let whole = Share::of_database(db, false);
        edit(&|map| _ = map.goals.insert(db, Goal::Spread(4)));
        edit(&|map| map.begin_split(PendingShard { share: whole, parent: 0, term: 2 }));
        assert!(edit(&|map| map.end_split(1, false)).is_canceled(1));
        edit(&|map| map.begin_split(PendingShard { share: whole, parent: 0, term: 2 }));
        assert_eq!(edit(&|map| map.end_split(2, true)).kinds(), Kinds { detached: 8, spread: 0 });
        let half = PendingShard { share: whole.upper_half(), parent: 2, term: 2 };
        edit(&|map| map.begin_split(half));
        assert_eq!(edit(&|map| map.begin_split(half)).pending.len(), 1, "one split of a parent at a time");
        let map = edit(&|map| map.end_split(3, true));
        assert_eq!((map.locate(db, 8191), map.locate(db, 8192), map.kinds().spread), (2, 3, 8));
        assert!(!map.is_canceled(2) && !map.is_canceled(4) && map.goals[&db] == Goal::Spread(4));
    }

    #[test]
    fn a_late_edit_changes_nothing() {
        let (mut map, whole) = (ShardMap::default(), Share::of_database(DbId(3), true));
        let pending = PendingShard { share: whole, parent: 0, term: 2 };
        map.begin_split(pending);
        map.end_split(1, true);
        let before = map.clone();
        map.end_split(1, false);
        map.end_split(1, true);
        map.begin_split(pending);
        map.begin_split(PendingShard { parent: 7, ..pending });
        assert_eq!(map, before);
    }

    #[test]
    fn a_skipped_number_is_never_given_out() {
        let mut map = ShardMap::default();
        map.skip_numbers(5);
        map.skip_numbers(2);
        map.begin_split(PendingShard { share: Share::of_database(DbId(3), false), parent: 0, term: 2 });
        assert_eq!(map.pending.keys().collect::<Vec<_>>(), [&6]);
        assert!(map.is_canceled(5) && !map.is_canceled(6));
    }

    #[test]
    fn stored_rows_are_read_and_an_edit_leaves_unknown_ones_alone() {
        let rows = [("database/3", "spread 4"), ("database/99", "detached"), ("trial/2", "detached"), ("shard/x", "1")];
        let rows: Rows = rows.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let map = ShardMap::of_rows(&rows);
        assert_eq!(map.goals, [(DbId(3), Goal::Spread(4))].into());
        assert_eq!((map.trial_bits(), map.active().count()), (Trials { detached: 4, spread: 0 }, 1));
        assert_eq!(ShardMap::changes(&rows, |map| map.goals.clear()), [(b"database/3".to_vec(), None)].into());
    }
}
