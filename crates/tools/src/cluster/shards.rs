//! The parts of `larder cluster` that are about shards: they show CLUSTER GROUPS, and detach and spread databases.

use super::blobs::size;
use super::status::{Database, Groups, Replica, Shard, or_dash, query, query_optional};
use super::{ATTEMPTS_MAX, RETRY, is_leaderless, open};
use crate::remote::{ConnectOptions, Connection, Failure};
use config::Loaded;
use std::fmt::Write as _;

/// CLUSTER GROUPS. `None` if the cluster has one shard, and no other is wanted or tried.
pub(super) fn read(connection: &mut Connection) -> Result<Option<Groups>, Failure> {
    let groups: Option<Groups> = query_optional(connection, "GROUPS")?;
    Ok(groups.filter(|groups| 1 < groups.shards.len() || !groups.databases.is_empty()))
}

fn is_active(shard: &Shard) -> bool {
    shard.parent.is_none()
}

/// The databases of a shard, with runs as ranges: `0-2,5`.
fn databases(shard: &Shard) -> String {
    let run = |run: &[u64]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    let runs: Vec<String> = shard.databases.chunk_by(|one, next| one + 1 == *next).map(run).collect();
    if runs.is_empty() { "-".to_owned() } else { runs.join(",") }
}

fn replicas(shard: &Shard) -> String {
    let replica = |replica: &Replica| {
        let note = match (replica.role.as_str(), replica.is_running) {
            ("learner", _) => "(new)",
            (_, false) => "(down)",
            _ => "",
        };
        replica.member.to_string() + note
    };
    shard.replicas.iter().map(replica).collect::<Vec<_>>().join(" ")
}

fn table(groups: &Groups) -> String {
    let shards = &groups.shards;
    let width = shards.iter().map(|shard| databases(shard).len()).fold("database".len(), usize::max) + 2;
    let line = |[number, kind, dbs, slots, keys, memory, leader, replicas]: [&str; 8]| {
        format!("{number:<7}{kind:<10}{dbs:<width$}{slots:<12}{keys:>11}{memory:>12}  {leader:<8}{replicas}\n")
    };
    let mut text = line(["shard", "kind", "database", "slots", "keys", "memory", "leader", "replicas"]);
    for shard in shards {
        let (number, keys, leader) = (shard.number.to_string(), or_dash(shard.key_count), or_dash(shard.leader));
        let slots =
            if shard.kind == "spread" { format!("{}-{}", shard.first_slot, shard.last_slot) } else { "all".to_owned() };
        let (kind, memory) = (if is_active(shard) { &shard.kind } else { "splitting" }, size(shard.used_bytes));
        text += &line([&number, kind, &databases(shard), &slots, &keys, &memory, &leader, &replicas(shard)]);
    }
    text
}

/// One line: how many shards there are, and whether they have settled.
pub(super) fn state(groups: &Groups) -> String {
    let (active, pending): (Vec<&Shard>, Vec<&Shard>) = groups.shards.iter().partition(|one| is_active(one));
    let mut text = format!("Shards: {}, {}", active.len(), if groups.is_settled { "settled" } else { "not settled" });
    let moving_count = active.iter().filter(|shard| shard.activity.is_some()).count();
    let leaderless_count = active.iter().filter(|shard| shard.leader.is_none()).count();
    for (count, name) in
        [(pending.len(), "splitting"), (moving_count, "changing"), (leaderless_count, "without a leader")]
    {
        if count != 0 {
            let _ = write!(text, ", {count} {name}");
        }
    }
    text + ".\n"
}

/// Describes the trial of a database, if it has one.
fn trial(database: &Database) -> Option<String> {
    let (db, seconds, error) = (database.number, database.trial_seconds, or_dash(database.last_refusal.as_ref()));
    let verb = if database.trial.as_ref()? == "detached" { "detach" } else { "spread" };
    let result = match database.refused_count {
        None => "its leader has not reported a count yet.".to_owned(),
        Some(0) => {
            format!("no command would have been refused in {seconds} s. To proceed, run `larder cluster {verb} {db}`.")
        }
        Some(count) => {
            format!("{count} of the commands in {seconds} s would have been refused. The last error:\n  {error}")
        }
    };
    let ordering = database.reordered_count.filter(|count| 0 < *count).map(|count| {
        format!(
            "  {count} pipelines wrote to several slots. They would still run, but in order only within each slot.\n"
        )
    });
    Some(format!("Trial to {verb} database {db}: {result}\n{}", ordering.unwrap_or_default()))
}

/// The state, then a line for each split, move and trial.
pub(super) fn progress(groups: &Groups) -> String {
    let mut text = state(groups);
    for shard in &groups.shards {
        let number = shard.number;
        if let Some(activity) = &shard.activity {
            let _ = writeln!(text, "Shard {number}: {activity}.");
        } else if shard.leader.is_none() && is_active(shard) {
            let _ = writeln!(
                text,
                "Shard {number} has no leader: a majority of its replicas must run and reach each other."
            );
        }
    }
    text.extend(groups.databases.iter().filter_map(trial));
    text
}

/// One line: how many nodes may fail. Empty if the node runs a release that does not report it.
fn tolerance(groups: &Groups) -> String {
    let Some((count, sets)) = groups.tolerated_failure_count.zip(groups.replica_set_count) else {
        return String::new();
    };
    format!("Node failures that every shard tolerates now: {count}. Distinct replica sets: {sets}.\n")
}

/// The part of `larder cluster status` about shards.
pub(super) fn summary(groups: &Groups) -> String {
    format!("\n{}\n{}{}", table(groups), progress(groups), tolerance(groups))
}

/// `larder cluster shards`. It needs no leader.
pub(super) fn list(server: &ConnectOptions, loaded: &Loaded) -> Result<String, Failure> {
    let groups = query(&mut open(server, loaded)?, "GROUPS")?;
    Ok(format!("{}\n{}{}", table(&groups), progress(&groups), tolerance(&groups)))
}

/// `larder cluster detach` and `spread`. `words` are the arguments of CLUSTER. A repetition changes nothing, so an election is
/// waited for.
pub(super) fn request(server: &ConnectOptions, loaded: &Loaded, words: &[String]) -> Result<String, Failure> {
    let command: Vec<&[u8]> = [b"CLUSTER".as_slice()].into_iter().chain(words.iter().map(String::as_bytes)).collect();
    let is_transient = |failure: &Failure| {
        is_leaderless(failure) || matches!(failure, Failure::Refused(why) if why.starts_with("TRYAGAIN"))
    };
    for attempt in 1.. {
        match open(server, loaded).and_then(|mut connection| connection.execute(&command)) {
            Ok(_) => break,
            Err(failure) if is_transient(&failure) && attempt < ATTEMPTS_MAX => std::thread::sleep(RETRY),
            Err(failure) => return Err(failure),
        }
    }
    if !matches!(words.last().map(String::as_str), Some("TRY" | "CANCEL")) {
        await_goal(server, loaded, words);
    }
    let (db, done) = (&words[1], if words[0] == "DETACH" { "detached" } else { "spread" });
    Ok(match words.last().map(String::as_str) {
        Some("TRY") => format!(
            "The trial of database {db} has begun. Let its applications run. `larder cluster status` shows how many commands \
             would be refused if it were {done}.\n"
        ),
        Some("CANCEL") => {
            format!("Database {db} has no trial and no further splits now. It keeps the shards that it has.\n")
        }
        _ => format!(
            "Database {db} is being {done}. `larder cluster shards` shows the progress, and `larder cluster wait` returns when \
             it is finished.\n"
        ),
    })
}

/// Waits a little until this node has heard of a goal. Before that, `larder cluster wait` would find nothing to wait for.
fn await_goal(server: &ConnectOptions, loaded: &Loaded, words: &[String]) {
    let Ok(mut connection) = open(server, loaded) else { return };
    let goal = if words[0] == "DETACH" { "detached" } else { "spread" };
    let is_it = |database: &Database| database.number.to_string() == words[1] && database.goal.as_deref() == Some(goal);
    for _ in 0..50 {
        match read(&mut connection) {
            Ok(groups) if !groups.as_ref().is_some_and(|groups| groups.databases.iter().any(is_it)) => {
                std::thread::sleep(RETRY / 20);
            }
            _ => return,
        }
    }
}

/// Says that a removal takes time, if the member has replicas to move. The removal itself reports any error.
pub(super) fn announce_removal(server: &ConnectOptions, loaded: &Loaded, member: &str) {
    let Ok(Some(groups)) = open(server, loaded).and_then(|mut connection| read(&mut connection)) else { return };
    let has_replica = |shard: &&Shard| shard.replicas.iter().any(|replica| replica.member.to_string() == member);
    let count = groups.shards.iter().skip(1).filter(has_replica).count();
    if count != 0 {
        eprintln!("waiting: the replicas of member {member} must move first; it has {count}");
    }
}
