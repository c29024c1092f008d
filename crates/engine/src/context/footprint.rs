//! The footprint of a command, a transaction or a script: the databases and slots that it uses. It decides which shard can run it.
//!
//! Deliberately not here: finding that shard, and dividing commands among several (`service::executor::route`).
//!
//! Invariant: whether a command is refused depends on the kind of its databases, never on where their slots are at the moment.
//! So a split breaks no application.

use crate::context::spec::Spec;
use crate::context::table::Resolved;
use crate::context::touches::Dbs;
use crate::context::transaction::{Transaction, selected_by};
use crate::types::attributes::{Flags, Keys, Scope};
use crate::types::error::{Error, refuse};
use crate::types::route::{Data, State};
use base::number::parse_u64;
use base::slot::{SLOT_COUNT, slot_of};
use base::{DB_COUNT, DbId};
use keyspace::Share;
use keyspace::shard::key_set::KeySet;
use std::collections::BTreeSet;
use wire::args::Args;

/// Bytes of a key that an error message repeats.
const QUOTED_BYTES_MAX: usize = 64;

/// Which databases have shards of their own; one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kinds {
    /// Those that are not in shard 0.
    pub detached: u16,
    /// Those of them that are spread.
    pub spread: u16,
}

impl Kinds {
    /// As far as a shard can tell from its own share.
    pub(crate) fn seen_from(share: Share) -> Kinds {
        let detached = if share.is_main { !share.dbs } else { share.dbs };
        Kinds { detached, spread: if share.is_spread { share.dbs } else { 0 } }
    }

    /// Whether a database is outside shard 0.
    pub fn is_detached(self, db: DbId) -> bool {
        self.detached >> db.0 & 1 == 1
    }

    /// Whether a database is spread.
    pub fn is_spread(self, db: DbId) -> bool {
        self.spread >> db.0 & 1 == 1
    }
}

/// What some commands use together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// One bit for each database.
    pub dbs: u16,
    /// The lowest and the highest slot of the keys.
    pub slots: Option<(u16, u16)>,
    /// Any key of the databases, as SCAN and FLUSHDB do.
    pub is_whole_db: bool,
    /// Blobs or access keys, which are in shard 0.
    pub needs_main: bool,
    /// Every shard: FLUSHALL, and changes of the function libraries.
    pub is_everywhere: bool,
    /// AMQP or gearman, whose clients depend on one node having all queues.
    pub is_broker: bool,
}

/// Why no shard can run some commands together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// They use these two databases, of which the first is not in shard 0.
    Databases(DbId, DbId),
    /// They use this database and blobs.
    Blobs(DbId),
    /// They need every shard.
    Everywhere,
    /// They use several slots of this spread database.
    Slots(DbId),
    /// They may use any key of this spread database.
    WholeDatabase(DbId),
    /// AMQP or gearman uses this spread database.
    Broker(DbId),
}

fn db_named(args: &Args<'_>, at: usize) -> Option<DbId> {
    args.nth(at).and_then(parse_u64).filter(|db| *db < DB_COUNT as u64).map(|db| DbId(db as u8))
}

fn lowest(dbs: u16) -> Option<DbId> {
    (dbs != 0).then(|| DbId(dbs.trailing_zeros() as u8))
}

/// Whether SORT looks up other keys.
fn has_pattern(args: &Args<'_>) -> bool {
    let is_option = |at: usize| [&b"BY"[..], b"GET"].iter().any(|word| args.at(at).eq_ignore_ascii_case(word));
    (3..args.count()).any(|at| is_option(at - 1) && args.at(at).contains(&b'*'))
}

impl Footprint {
    /// The footprint of one command while `db` is selected.
    pub fn of(resolved: &Resolved, args: &Args<'_>, db: DbId) -> Footprint {
        let mut footprint = Footprint::default();
        footprint.add(resolved, args, db);
        footprint
    }

    /// The footprint of the queued commands and the watched keys. `db` was selected at MULTI.
    pub fn of_transaction(transaction: &Transaction, mut db: DbId) -> Footprint {
        let mut footprint = Footprint::default();
        for (resolved, args) in transaction.commands() {
            footprint.add(&resolved, &args, db);
            if resolved.spec.route.state == State::Select {
                db = selected_by(&args).unwrap_or(db);
            }
        }
        transaction.watched().for_each(|(db, key, _)| footprint.add_slot(db, slot_of(key)));
        footprint
    }

    /// Adds one slot of a database.
    pub fn add_slot(&mut self, db: DbId, slot: u16) {
        self.dbs |= 1 << db.0;
        self.slots = Some(self.slots.map_or((slot, slot), |(low, high)| (low.min(slot), high.max(slot))));
    }

    /// Adds a command.
    pub fn add(&mut self, resolved: &Resolved, args: &Args<'_>, mut db: DbId) {
        let spec = resolved.spec;
        let is_data = spec.flags.has(Flags::READONLY) || spec.flags.has(Flags::WRITE);
        match spec.route.data {
            Data::Keys => {}
            Data::KeysAndPatterns => self.is_whole_db |= has_pattern(args),
            Data::InDatabase { db: own, also } => {
                db = own;
                self.dbs |= also.map_or(0, |also| 1 << also.0);
            }
            Data::Broker => self.is_broker |= is_data,
            Data::Slot { at } => {
                let slot = args.nth(at.into()).and_then(parse_u64).filter(|slot| *slot < u64::from(SLOT_COUNT));
                return slot.into_iter().for_each(|slot| self.add_slot(db, slot as u16));
            }
            Data::Main => return self.needs_main |= is_data,
            Data::Everywhere => return self.is_everywhere = true,
            Data::Nothing => return,
        }
        spec.keys.each_name(args, |key| self.add_slot(db, slot_of(key)));
        match spec.touches.dbs {
            Dbs::At(positions) => {
                let named = positions.iter().filter_map(|at| db_named(args, usize::from(*at)));
                named.for_each(|db| self.dbs |= 1 << db.0);
                // SWAPDB does not use the selected database.
                return;
            }
            Dbs::Behind { word, from } => {
                let is_word = |at: &usize| args.at(*at).eq_ignore_ascii_case(word.as_bytes());
                let named = (usize::from(from)..args.count()).filter(is_word).filter_map(|at| db_named(args, at + 1));
                named.for_each(|db| self.dbs |= 1 << db.0);
            }
            Dbs::Selected | Dbs::All => {}
        }
        if is_data || spec.scope == Scope::Script {
            self.dbs |= 1 << db.0;
            self.is_whole_db |= matches!(spec.keys, Keys::None) && spec.scope != Scope::Script;
        }
    }

    /// Whether the keys are in more than one slot.
    pub fn has_several_slots(&self) -> bool {
        self.slots.is_some_and(|(low, high)| low != high)
    }

    /// Whether it uses a database without naming a key.
    pub fn names_no_keys(&self) -> bool {
        self.is_whole_db || self.is_everywhere || (self.dbs != 0 && self.slots.is_none())
    }

    /// The lowest of the databases.
    pub fn db(&self) -> Option<DbId> {
        lowest(self.dbs)
    }

    /// Why these commands cannot run in one transaction of one shard.
    pub fn conflict(&self, kinds: Kinds) -> Option<Conflict> {
        if self.is_everywhere && kinds.detached != 0 {
            return Some(Conflict::Everywhere);
        }
        let db = lowest(self.dbs & kinds.detached)?;
        match lowest(self.dbs & !(1 << db.0)) {
            Some(other) => Some(Conflict::Databases(db, other)),
            None if self.is_broker && kinds.is_spread(db) => Some(Conflict::Broker(db)),
            None if self.needs_main => Some(Conflict::Blobs(db)),
            None if !kinds.is_spread(db) => None,
            None if self.is_whole_db => Some(Conflict::WholeDatabase(db)),
            None => self.has_several_slots().then_some(Conflict::Slots(db)),
        }
    }

    /// Whether a shard with this share has everything. A command for many shards must name the share that it `expects`, so that
    /// a split hides no keys from it.
    pub fn is_within(&self, share: Share, expects: Option<Share>) -> bool {
        let is_partial = (self.is_whole_db && share.is_spread) || (self.is_everywhere && share != Share::WHOLE);
        self.dbs & !share.dbs == 0
            && self.slots.is_none_or(|(low, high)| share.has_slot(low) && share.has_slot(high))
            && (share.is_main || !self.needs_main)
            && (!is_partial || expects == Some(share))
    }
}

/// The slots of the keys of some commands.
pub fn slots_of(commands: &[(Resolved, Args<'_>)]) -> BTreeSet<u16> {
    let mut slots = BTreeSet::new();
    for (resolved, args) in commands {
        resolved.spec.keys.each_name(args, |key| _ = slots.insert(slot_of(key)));
    }
    slots
}

/// Whether a command uses no other keys than those that it names. Otherwise it may use any key of their slots.
pub fn names_all_keys(spec: &Spec) -> bool {
    spec.scope == Scope::Keys && matches!(spec.route.data, Data::Keys | Data::KeysAndPatterns)
}

/// The keys that some commands may use in the slots of the keys that they name.
pub fn key_set_of(commands: &[(Resolved, Args<'_>)]) -> KeySet {
    let mut keys = KeySet::default();
    for (Resolved { spec, .. }, args) in commands {
        let is_exact = names_all_keys(spec);
        spec.keys.each_name(args, |key| if is_exact { keys.add_key(key) } else { keys.add_slot(slot_of(key)) });
    }
    keys
}

/// The keys of a command.
pub fn keys_of<'a>(resolved: &Resolved, args: &Args<'a>) -> Vec<&'a [u8]> {
    let mut keys = Vec::new();
    resolved.spec.keys.each_name(args, |key| keys.push(key));
    keys
}

pub(crate) fn quoted(key: &[u8]) -> String {
    format!("'{}'", key[..key.len().min(QUOTED_BYTES_MAX)].escape_ascii())
}

impl Conflict {
    /// The error reply. `keys` are those of the commands.
    pub fn error(self, keys: &[&[u8]]) -> Error {
        const TAGS: &str = "Give keys that are used together the same hash tag, as in {user:7}:name";
        match self {
            Conflict::Databases(DbId(one), DbId(other)) => refuse!(
                Slot: "CROSSSHARD databases {one} and {other} are in different shards. Use one of them in each command, \
                 transaction or script; DUMP and RESTORE copy a key between them"
            ),
            Conflict::Blobs(DbId(db)) => refuse!(
                Slot: "CROSSSHARD database {db} and the blobs are in different shards. A script cannot use both, and a transaction \
                 can only after `larder cluster upgrade`"
            ),
            Conflict::Everywhere => {
                refuse!(Slot: "CROSSSHARD this command runs on every shard. Send it outside transactions and scripts")
            }
            Conflict::WholeDatabase(DbId(db)) => refuse!(
                Slot: "CROSSSLOT database {db} is spread, and this may use any of its keys. Send SCAN and other commands on the \
                 whole database outside transactions and scripts, and SORT without patterns"
            ),
            Conflict::Broker(DbId(db)) => {
                refuse!(Slot: "CROSSSHARD database {db} is spread, so AMQP and gearman cannot use it. Use another database")
            }
            Conflict::Slots(DbId(db)) => {
                let first = keys.first().copied().unwrap_or_default();
                let named = match keys.iter().find(|key| slot_of(key) != slot_of(first)) {
                    Some(other) => format!("keys {} and {} are in different slots", quoted(first), quoted(other)),
                    None => format!("key {} is not in the slot of the declared or watched keys", quoted(first)),
                };
                refuse!(Slot: "CROSSSLOT {named}, and database {db} is spread. {TAGS}")
            }
        }
    }
}
