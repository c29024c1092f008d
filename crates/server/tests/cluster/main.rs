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
//! Not tested here: splits, snapshots and backups. They copy files outside [`env::Disk`].
#![cfg(debug_assertions)]

mod client;
mod cluster;
mod history;
mod links;
mod operations;
mod round;
mod steps;
mod world;

use cluster::Cluster;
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

/// Runs rounds on several clusters at a time, because a round mostly waits for elections and leases.
fn run(cluster_count: usize, rounds: impl IntoIterator<Item = Round>) {
    let rounds = Arc::new(Mutex::new(Vec::from_iter(rounds)));
    let work = |rounds: Arc<Mutex<Vec<Round>>>| async move {
        let mut cluster = Cluster::start().await;
        let next = || rounds.lock().pop();
        let mut checks = Vec::new();
        while let Some(round) = next() {
            checks.push(round.run(&mut cluster).await);
        }
        cluster.remove().await;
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
    Round { operations: OPERATIONS, clients: Clients::OneAtEachStep, fault, entry, victim }
}

#[test]
fn any_node_may_crash_at_any_step() {
    run(2, POSITIONS.map(|position| at_each_step(Fault::Crash, position)));
}

#[test]
fn any_node_may_pause_at_any_step() {
    run(2, POSITIONS.map(|position| at_each_step(Fault::Pause, position)));
}

#[test]
fn the_link_to_a_leader_may_break_at_any_step() {
    run(
        1,
        [Role::FirstLeader, Role::SecondLeader].map(|victim| at_each_step(Fault::BreakLink, (Role::Bystander, victim))),
    );
}

#[test]
fn a_leader_may_stop_at_any_step_and_each_client_of_another_node_learns_the_outcome() {
    run(1, [Role::FirstLeader, Role::SecondLeader].map(|victim| at_each_step(Fault::Stop, (Role::Bystander, victim))));
}

#[test]
fn a_client_may_disconnect_at_any_step_and_write_again() {
    run(1, [Role::Bystander, Role::FirstLeader].map(|entry| at_each_step(Fault::Disconnect, (entry, entry))));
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
    let faults = [Fault::Pause, Fault::BreakLink, Fault::CrashTwice, Fault::CrashTwice];
    run(2, faults.map(|fault| in_whole_database(fault, Role::Bystander)));
}

#[test]
fn a_leader_may_be_deposed_at_any_step_of_its_own_clients() {
    run(1, [Fault::Pause, Fault::Depose].map(|fault| in_whole_database(fault, Role::MainLeader)));
}
