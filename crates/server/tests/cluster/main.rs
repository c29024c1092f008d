//! Three nodes in one process: the real startup, executor, routing, gate and Raft, on simulated disks.
//!
//! A *round* holds requests at each of their steps, lets one node fail, and checks that the replies and the data have a serial
//! order, and that the other nodes serve the keys again. The threads are real, so two runs differ in their details.
//!
//! | file | contents |
//! |---|---|
//! | `cluster.rs` | starts, crashes and restarts nodes |
//! | `world.rs` | what the nodes of a cluster find outside themselves, through [`net::faults`] |
//! | `links.rs` | holds, drops and releases the messages between two nodes |
//! | `steps.rs` | records the steps of a request, and holds it at one |
//! | `client.rs` | a RESP client |
//! | `operations.rs` | the requests that are tested, each with a model |
//! | `history.rs` | searches for a serial order |
//! | `round.rs` | one round |
//!
//! Not tested here: snapshots and backups. They copy files outside [`env::Disk`].
#![cfg(debug_assertions)]

mod client;
mod cluster;
mod history;
mod links;
mod operations;
mod round;
mod steps;
mod world;

use cluster::{Cluster, Setup};
use net::faults::{Bug, SplitStep};
use operations::{OPERATIONS, WHOLE_OPERATIONS};
use parking_lot::Mutex;
use round::{Clients, Fault, ReceiptCheck, Role, Round};
use std::io::Write;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The client's node and the node that fails. The client's node coordinates, and may lead a shard of its transaction.
const POSITIONS: [(Role, Role); 5] = [
    (Role::Bystander, Role::Bystander),
    (Role::Bystander, Role::FirstLeader),
    (Role::Bystander, Role::SecondLeader),
    (Role::FirstLeader, Role::FirstLeader),
    (Role::SecondLeader, Role::SecondLeader),
];

fn run(cluster_count: usize, rounds: impl IntoIterator<Item = Round>) {
    run_on(Setup::Simulated, cluster_count, rounds);
}

/// Runs rounds on several clusters at a time. That suits rounds with few operations, which mostly wait for elections and leases.
/// A round with all operations keeps two cores busy, so a second cluster would prolong its outage.
fn run_on(setup: Setup, cluster_count: usize, rounds: impl IntoIterator<Item = Round>) {
    let rounds = Arc::new(Mutex::new(Vec::from_iter(rounds)));
    let work = |rounds: Arc<Mutex<Vec<Round>>>| async move {
        let mut kept = None;
        let next = || rounds.lock().pop();
        let mut checks = Vec::new();
        while let Some(round) = next() {
            let mut cluster = match kept.take() {
                Some(cluster) => cluster,
                None => Cluster::start(setup).await,
            };
            checks.push(round.run(&mut cluster).await);
            // Shards never merge.
            if round.split.is_some() {
                cluster.remove().await;
            } else {
                kept = Some(cluster);
            }
        }
        if let Some(cluster) = kept {
            cluster.remove().await;
        }
        checks
    };
    let runtime = tokio::runtime::Runtime::new().expect("the system has threads");
    let checks = runtime.block_on(async {
        (0..cluster_count).map(|_| work(Arc::clone(&rounds))).collect::<JoinSet<_>>().join_all().await.concat()
    });
    assert_most_are_done(&checks);
}

/// A slow round cannot check the receipts. If most rounds are slow, a pass would say nothing about them.
fn assert_most_are_done(checks: &[ReceiptCheck]) {
    let count = |wanted| checks.iter().filter(|check| **check == wanted).count();
    let done_count = count(ReceiptCheck::Done);
    let skipped_count = count(ReceiptCheck::Skipped);
    let counts = format!("{done_count} rounds have checked the receipts, and {skipped_count} were too slow for that");
    assert!(skipped_count <= done_count, "{counts}");
    // The test harness would hide the output of `eprintln!`.
    writeln!(std::io::stderr(), "{counts}").expect("stderr is open");
}

#[test]
#[should_panic(expected = "1 rounds have checked the receipts, and 2 were too slow")]
fn a_test_fails_if_most_of_its_rounds_skip_the_receipts() {
    use ReceiptCheck::{Done, NotApplicable, Skipped};
    assert_most_are_done(&[Done, NotApplicable, Skipped]);
    assert_most_are_done(&[Done, NotApplicable, NotApplicable, Skipped, Skipped]);
}

fn at_each_step(fault: Fault, (entry, victim): (Role, Role)) -> Round {
    Round { operations: OPERATIONS, clients: Clients::OneAtEachStep, fault, entry, victim, split: None, bug: None }
}

#[test]
fn any_node_may_crash_at_any_step() {
    run(1, POSITIONS.map(|position| at_each_step(Fault::Crash, position)));
}

#[test]
fn any_node_may_pause_at_any_step() {
    run(1, POSITIONS.map(|position| at_each_step(Fault::Pause, position)));
}

#[test]
fn the_link_to_a_leader_may_break_at_any_step() {
    run(
        1,
        [Role::FirstLeader, Role::SecondLeader].map(|victim| at_each_step(Fault::BreakLink, (Role::Bystander, victim))),
    );
}

#[test]
fn a_link_may_break_at_any_step_repeatedly_or_at_one_end() {
    let rounds = [Fault::BreakLinkAgain, Fault::ResetLink].into_iter().flat_map(|fault| {
        let spread =
            [Role::FirstLeader, Role::SecondLeader].map(|victim| at_each_step(fault, (Role::Bystander, victim)));
        spread.into_iter().chain([in_whole_database(fault, Role::Bystander)])
    });
    run(1, rounds);
}

#[test]
fn a_leader_may_stop_at_any_step_and_each_client_of_another_node_learns_the_outcome() {
    run(1, [Role::FirstLeader, Role::SecondLeader].map(|victim| at_each_step(Fault::Stop, (Role::Bystander, victim))));
}

#[test]
fn the_node_of_a_client_may_stop_at_any_step_and_answers_what_it_runs() {
    let stopped = |entry| at_each_step(Fault::Drain, (entry, entry));
    let in_whole_database = |entry| Round { operations: WHOLE_OPERATIONS, ..stopped(entry) };
    let spread = [Role::Bystander, Role::FirstLeader].map(stopped);
    run(1, spread.into_iter().chain([Role::Bystander, Role::MainLeader].map(in_whole_database)));
}

#[test]
fn a_client_may_disconnect_at_any_step_and_write_again() {
    run(1, [Role::Bystander, Role::FirstLeader].map(|entry| at_each_step(Fault::Disconnect, (entry, entry))));
}

#[test]
fn the_node_of_a_client_may_freeze_at_any_step_while_the_client_writes_elsewhere() {
    let frozen = |entry| at_each_step(Fault::Freeze, (entry, entry));
    let in_whole_database = Round { operations: WHOLE_OPERATIONS, ..frozen(Role::Bystander) };
    run(1, [frozen(Role::Bystander), frozen(Role::FirstLeader), in_whole_database]);
}

/// Each operation has rounds of its own. The uncommitted rows of one transaction would make the steps of all others wait.
#[test]
fn a_leader_may_lose_its_last_writes_at_any_step() {
    let rounds = OPERATIONS.chunks(1).flat_map(|operations| {
        [Role::FirstLeader, Role::SecondLeader]
            .map(|victim| Round { operations, ..at_each_step(Fault::LoseWrites, (Role::Bystander, victim)) })
    });
    run(4, rounds);
}

#[test]
fn a_node_may_fail_while_many_of_its_clients_wait_for_the_same_keys() {
    let crowded = |fault| Round { clients: Clients::Crowd, ..at_each_step(fault, (Role::Bystander, Role::Bystander)) };
    run(1, [Fault::Crash, Fault::Pause].map(crowded));
}

fn in_whole_database(fault: Fault, entry: Role) -> Round {
    Round { operations: WHOLE_OPERATIONS, ..at_each_step(fault, (entry, Role::MainLeader)) }
}

#[test]
fn the_leader_of_a_whole_database_may_fail_at_any_step_and_its_successor_too() {
    let faults = [Fault::Pause, Fault::Reelect, Fault::BreakLink, Fault::CrashTwice, Fault::CrashTwice];
    run(2, faults.map(|fault| in_whole_database(fault, Role::Bystander)));
}

#[test]
fn a_leader_may_be_deposed_at_any_step_of_its_own_clients() {
    run(1, [Fault::Pause, Fault::Depose].map(|fault| in_whole_database(fault, Role::MainLeader)));
}

#[test]
fn a_leader_or_its_link_may_fail_at_any_step_while_a_database_is_detached() {
    let faults = [
        (SplitStep::Copy, Fault::Crash),
        (SplitStep::Decide, Fault::LoseWrites),
        (SplitStep::Decide, Fault::ResetLink),
        (SplitStep::Activate, Fault::Crash),
        (SplitStep::Activate, Fault::BreakLink),
    ];
    let round = |(step, fault)| Round { split: Some(step), ..in_whole_database(fault, Role::Bystander) };
    let deposed = Round { entry: Role::MainLeader, ..round((SplitStep::Activate, Fault::Pause)) };
    run_on(Setup::RealDisks, 1, faults.map(round).into_iter().chain([deposed]));
}

/// A split is not decided while a transaction across shards is held, so its later steps have only the operations in one shard.
#[test]
fn a_leader_or_its_link_may_fail_at_any_step_while_a_shard_is_split() {
    let in_one_shard = &OPERATIONS[..3];
    let faults = [
        (SplitStep::Copy, Fault::Crash, OPERATIONS),
        (SplitStep::Copy, Fault::BreakLink, OPERATIONS),
        (SplitStep::Decide, Fault::Pause, in_one_shard),
        (SplitStep::Activate, Fault::LoseWrites, in_one_shard),
        (SplitStep::Activate, Fault::ResetLink, in_one_shard),
    ];
    let round = |(step, fault, operations)| Round {
        operations,
        split: Some(step),
        ..at_each_step(fault, (Role::Bystander, Role::FirstLeader))
    };
    run_on(Setup::RealDisks, 1, faults.map(round));
}

#[test]
fn the_leader_of_forwarded_clients_may_fail_at_any_step() {
    let round = |fault| Round { operations: &WHOLE_OPERATIONS[..1], ..in_whole_database(fault, Role::Bystander) };
    run_on(Setup::Forwarding, 1, [Fault::LoseWrites, Fault::Stop, Fault::Disconnect].map(round));
}

/// Other tests run each of these rounds without its bug.
#[test]
fn a_round_detects_each_planted_bug() {
    let bugs = [
        (Bug::AdmitsInAnyTerm, Fault::Reelect, Role::Bystander),
        (Bug::ReleasesLostWrites, Fault::Depose, Role::MainLeader),
        (Bug::RepeatsSurvivingWrites, Fault::Pause, Role::MainLeader),
        (Bug::RepeatsEarlierReads, Fault::Pause, Role::MainLeader),
        (Bug::LeavesFenceOpen, Fault::ResetLink, Role::Bystander),
        (Bug::AdmitsResolvedCall, Fault::ResetLink, Role::Bystander),
        (Bug::MissesReceipts, Fault::ResetLink, Role::Bystander),
        (Bug::WritesNoReceipt, Fault::ResetLink, Role::Bystander),
    ];
    run(1, bugs.map(|(bug, fault, entry)| Round { bug: Some(bug), ..in_whole_database(fault, entry) }));
}
