//! Decides which shards run a command, from its row, its arguments, the selected database and the shard map.
//!
//! Deliberately not here: the names of commands (each row has a [`Route`](engine::route::Route)), leaders, and calls.

use base::DbId;
use engine::footprint::{Conflict, Footprint, keys_of};
use engine::placement::Placement;
use engine::route::{Cursor, Dispatch, Merge};
use engine::run::Resolved;
use engine::{Error, Flags, Scope};
use sharding::ShardMap;
use wire::args::Args;

const NOT_DEBUGGED: Error = Error::text("ERR scripts can be debugged only in databases of shard 0");

/// The state of a connection that affects its routing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    /// The selected database.
    pub db: DbId,
    /// It watches keys in another shard, so it cannot be forwarded to the leader of shard 0.
    pub watches_remotely: bool,
    /// It sends commands for shard 0 as calls, too.
    pub calls_main: bool,
    /// Shards have written for it in calls, or may have before it was forwarded.
    pub has_written_in_calls: bool,
    /// It debugs scripts.
    pub debugs: bool,
    /// It is a cluster client, which divides its commands by slot itself.
    pub follows_slots: bool,
    /// Its commands may use several slots.
    pub spans_slots: bool,
}

/// How a command runs.
#[derive(Debug, PartialEq, Eq)]
pub enum Plan {
    /// As in a cluster with one shard.
    Main,
    /// In a call to this shard.
    One(u32),
    /// Its keys are divided among the shards of this database.
    Divided(DbId),
    /// As a transaction over several slots of this database.
    Across(DbId),
    /// On each shard of a database, or of the cluster.
    Each(Option<DbId>, Merge),
    /// On the shard that its cursor names.
    Scan(DbId, Cursor),
    /// On one shard of this database after the other.
    Items(DbId),
    /// Not at all; this is the reply.
    Refused(Error),
}

/// Plans a command outside a transaction. `footprint` is that of its arguments in the caller's database.
pub fn plan(resolved: &Resolved, args: &Args<'_>, footprint: &Footprint, caller: Caller, map: &ShardMap) -> Plan {
    if footprint.is_everywhere {
        return Plan::Each(None, Merge::Same);
    }
    if *footprint == Footprint::default() {
        return plan_without_data(resolved, caller, map);
    }
    let Some(conflict) = footprint.conflict(map.kinds()) else {
        return match map.shard_of(footprint, caller.db) {
            0 if !caller.watches_remotely && !caller.calls_main => Plan::Main,
            _ if resolved.spec.scope == Scope::Script && caller.debugs => Plan::Refused(NOT_DEBUGGED),
            shard => Plan::One(shard),
        };
    };
    match (conflict, resolved.spec.route.dispatch) {
        (Conflict::Slots(db), Dispatch::Divided { .. }) if !caller.follows_slots => Plan::Divided(db),
        (Conflict::Slots(_), _) if resolved.spec.scope == Scope::Script && caller.debugs => Plan::Refused(NOT_DEBUGGED),
        (Conflict::Slots(db), _) if caller.spans_slots => Plan::Across(db),
        (Conflict::WholeDatabase(db), Dispatch::WholeDatabase(merge)) => Plan::Each(Some(db), merge),
        (Conflict::WholeDatabase(db), Dispatch::Cursor(cursor)) => Plan::Scan(db, cursor),
        (Conflict::WholeDatabase(db), Dispatch::Pages) => Plan::Items(db),
        _ => Plan::Refused(conflict.error(&keys_of(resolved, args))),
    }
}

fn plan_without_data(resolved: &Resolved, caller: Caller, map: &ShardMap) -> Plan {
    let is_away = map.kinds().is_detached(caller.db) || caller.watches_remotely;
    let needs_leader = Placement::of(resolved) == Placement::Leader && !resolved.spec.flags.has(Flags::OF_CONNECTION);
    match resolved.spec.route.dispatch {
        Dispatch::AllShards(merge) => Plan::Each(None, merge),
        Dispatch::SelectedShards(merge) if is_away => Plan::Each(Some(caller.db), merge),
        Dispatch::WrittenShards if is_away || caller.has_written_in_calls => Plan::Each(None, Merge::Least),
        Dispatch::Channels | Dispatch::ShardChannel if is_away => Plan::One(0),
        Dispatch::ClusterLeader if caller.calls_main => Plan::One(0),
        _ if needs_leader && caller.calls_main => Plan::One(0),
        _ => Plan::Main,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Command, DETACHED, IN_MAIN, SPREAD, map};
    use commands::groups::table;
    use engine::route::{Data, State};
    use engine::{Group, Keys};

    fn in_db(db: DbId) -> Caller {
        Caller { db, ..Caller::default() }
    }

    fn planned(line: &str, caller: Caller) -> Plan {
        let command = Command::new(line);
        plan(&command.resolved(), &command.args(), &command.footprint(caller.db), caller, &map())
    }

    #[track_caller]
    fn assert_refused(line: &str, caller: Caller, start: &str) {
        let plan = planned(line, caller);
        assert!(matches!(&plan, Plan::Refused(error) if error.reply().starts_with(start)), "{line}: {plan:?}");
    }

    /// Every command and subcommand.
    fn rows() -> impl Iterator<Item = Resolved> {
        table().all().iter().flat_map(|top| {
            let top = Resolved::of(table(), top.name);
            [top].into_iter().chain(top.spec.subcommands.iter().map(move |spec| Resolved { spec, ..top }))
        })
    }

    fn uses_data(resolved: &Resolved) -> bool {
        resolved.spec.flags.has(Flags::READONLY) || resolved.spec.flags.has(Flags::WRITE)
    }

    /// With the default route, such a command would work until an operator spreads its database.
    #[test]
    fn every_command_that_uses_data_without_keys_has_a_route() {
        let (command, map) = (Command::new("name 0 0"), map());
        let is_refused = |resolved: &Resolved| {
            let footprint = Footprint::of(resolved, &command.args(), SPREAD);
            matches!(plan(resolved, &command.args(), &footprint, in_db(SPREAD), &map), Plan::Refused(_))
        };
        let keyless = rows().filter(|resolved| uses_data(resolved) && matches!(resolved.spec.keys, Keys::None));
        let refused: Vec<String> = keyless.filter(is_refused).map(|resolved| resolved.full_name()).collect();
        // RESYNC uses two databases. SWAPDB is refused for two different ones.
        assert_eq!(refused, ["hustdb|resync"], "set `route` in the new row; see engine/src/types/route.rs");
    }

    #[test]
    fn no_row_has_a_route_that_the_router_would_ignore() {
        for resolved in rows() {
            let (spec, route) = (resolved.spec, resolved.spec.route);
            let has_keys = !matches!(spec.keys, Keys::None);
            let fits = match route.dispatch {
                Dispatch::OneShard => true,
                Dispatch::Alone
                | Dispatch::Watch
                | Dispatch::StreamRead
                | Dispatch::GroupRead
                | Dispatch::FirstReady
                | Dispatch::ListMove
                | Dispatch::SetMove => has_keys,
                Dispatch::Divided { .. } => matches!(spec.keys, Keys::Range { first: 1, last: -1, .. } | Keys::InIds),
                Dispatch::WholeDatabase(_) | Dispatch::Cursor(_) | Dispatch::Pages => !has_keys && uses_data(&resolved),
                Dispatch::AllShards(_) if spec.group != Group::Scripting => false,
                Dispatch::AllShards(_)
                | Dispatch::SelectedShards(_)
                | Dispatch::WrittenShards
                | Dispatch::Channels
                | Dispatch::ShardChannel
                | Dispatch::ClusterLeader => !has_keys && !uses_data(&resolved),
            };
            assert!(fits, "{resolved:?}");
            let is_script = matches!(route.state, State::ScriptText { .. } | State::ScriptFlush);
            assert!(!is_script || spec.group == Group::Scripting, "{resolved:?}");
            assert!(spec.group != Group::Blob || route.data == Data::Main, "{resolved:?}");
        }
    }

    #[test]
    fn keys_of_one_slot_go_to_its_shard() {
        assert_eq!(planned("SET a 1", in_db(IN_MAIN)), Plan::Main);
        assert_eq!(planned("SET a 1", in_db(DETACHED)), Plan::One(3));
        assert_eq!(planned("SET a 1", in_db(SPREAD)), Plan::One(2));
        assert_eq!(planned("MGET {b}1 {b}2", in_db(SPREAD)), Plan::One(1));
        assert_eq!(planned("RENAME a b", in_db(DETACHED)), Plan::One(3));
        assert_eq!(planned("CLUSTER COUNTKEYSINSLOT 8191", in_db(SPREAD)), Plan::One(1));
        assert_eq!(planned("CLUSTER GETKEYSINSLOT 8192 1", in_db(SPREAD)), Plan::One(2));
    }

    #[test]
    fn keys_of_several_slots_are_divided_or_refused_even_within_one_shard() {
        for line in ["MGET a b", "MSET a 1 b 2", "DEL b c", "UNLINK a b", "EXISTS a b", "TOUCH a b"] {
            assert_eq!(planned(line, in_db(SPREAD)), Plan::Divided(SPREAD), "{line}");
            assert_refused(line, Caller { follows_slots: true, ..in_db(SPREAD) }, "CROSSSLOT keys");
        }
        for line in ["RENAME b c", "MSETNX b 1 c 2", "WATCH b c", "EVAL return 2 b c"] {
            assert_refused(line, in_db(SPREAD), "CROSSSLOT keys 'b' and 'c'");
            assert_eq!(planned(line, Caller { spans_slots: true, ..in_db(SPREAD) }), Plan::Across(SPREAD));
        }
    }

    #[test]
    fn commands_on_a_whole_database_reach_all_its_shards() {
        let each = |merge| Plan::Each(Some(SPREAD), merge);
        for (line, expected) in [
            ("DBSIZE", each(Merge::Sum)),
            ("FLUSHDB", each(Merge::Same)),
            ("KEYS *", each(Merge::Joined)),
            ("RANDOMKEY", each(Merge::Random)),
            ("MEMORY PREFIXES", each(Merge::Prefixes)),
            ("MEMORY LARGEST 0", Plan::Scan(SPREAD, Cursor::at(2))),
        ] {
            assert_eq!(planned(line, in_db(SPREAD)), expected, "{line}");
            assert_eq!(planned(line, in_db(DETACHED)), Plan::One(3), "{line}");
            assert_eq!(planned(line, in_db(IN_MAIN)), Plan::Main, "{line}");
        }
    }

    #[test]
    fn commands_that_cannot_be_divided_are_refused() {
        assert_eq!(planned("SORT a BY nosort", in_db(SPREAD)), Plan::One(2));
        assert_refused("SORT a BY weight:*", in_db(SPREAD), "CROSSSLOT database 0 is spread");
        assert_refused("MOVE a 5", in_db(IN_MAIN), "CROSSSHARD databases 5 and 1");
        assert_refused("SWAPDB 1 5", in_db(SPREAD), "CROSSSHARD databases 5 and 1");
        assert_eq!(planned("SWAPDB 1 2", in_db(SPREAD)), Plan::Main);
        assert_refused("GEARMAN FIND id a", in_db(SPREAD), "CROSSSHARD database 0 is spread");
        assert_eq!(planned("GEARMAN FIND id a", in_db(DETACHED)), Plan::One(3));
    }

    #[test]
    fn some_commands_ignore_the_selected_database() {
        for caller in [IN_MAIN, DETACHED, SPREAD].map(in_db) {
            assert_eq!(planned("FLUSHALL", caller), Plan::Each(None, Merge::Same));
            assert_eq!(planned("FUNCTION FLUSH", caller), Plan::Each(None, Merge::Same));
            assert_eq!(planned("SCRIPT LOAD return", caller), Plan::Each(None, Merge::Reachable));
            assert_eq!(planned("SCRIPT KILL", caller), Plan::Each(None, Merge::Any));
            assert_eq!(planned("HUSTDB GET a", caller), Plan::One(2));
            for line in ["BLOB GET bucket a", "BLOB BUCKETS", "ACCESSKEY LIST", "SELECT 5", "LOLWUT", "PING"] {
                assert_eq!(planned(line, caller), Plan::Main, "{line}");
            }
        }
    }

    #[test]
    fn channels_stay_in_shard_0_and_waits_follow_the_writes() {
        for line in ["PUBLISH news text", "PUBSUB NUMPAT"] {
            assert_eq!(planned(line, in_db(IN_MAIN)), Plan::Main, "{line}");
            assert_eq!(planned(line, in_db(DETACHED)), Plan::One(0), "{line}");
        }
        assert_eq!(planned("SCRIPT EXISTS digest", in_db(IN_MAIN)), Plan::Main);
        assert_eq!(planned("SCRIPT EXISTS digest", in_db(SPREAD)), Plan::Each(Some(SPREAD), Merge::Least));
        for line in ["WAIT 1 0", "WAITAOF 1 0 0"] {
            assert_eq!(planned(line, in_db(IN_MAIN)), Plan::Main, "{line}");
            for caller in [in_db(SPREAD), Caller { has_written_in_calls: true, ..in_db(IN_MAIN) }] {
                assert_eq!(planned(line, caller), Plan::Each(None, Merge::Least), "{line}");
            }
        }
    }

    #[test]
    fn a_connection_that_cannot_be_forwarded_calls_shard_0() {
        let watching = Caller { watches_remotely: true, ..in_db(IN_MAIN) };
        assert_eq!(planned("GET a", watching), Plan::One(0));
        assert_eq!(planned("PUBLISH news text", watching), Plan::One(0));
        let calling = Caller { calls_main: true, ..in_db(IN_MAIN) };
        for line in ["GET a", "BLOB BUCKETS", "FUNCTION LIST", "CLIENT UNBLOCK 7", "CLUSTER FORGET 2", "CLUSTER BLOBS"]
        {
            assert_eq!(planned(line, calling), Plan::One(0), "{line}");
        }
        for line in ["INFO", "CONFIG SET a b", "CLUSTER MEMBERS", "CLUSTER FAILOVER", "SUBSCRIBE news"] {
            assert_eq!(planned(line, calling), Plan::Main, "{line}");
        }
    }

    #[test]
    fn scripts_are_debugged_only_in_shard_0() {
        let debugging = |db| Caller { debugs: true, ..in_db(db) };
        assert_eq!(planned("EVAL return 0", debugging(IN_MAIN)), Plan::Main);
        assert_eq!(planned("EVAL return 0", debugging(DETACHED)), Plan::Refused(NOT_DEBUGGED));
        assert_eq!(planned("GET a", debugging(DETACHED)), Plan::One(3));
    }
}
