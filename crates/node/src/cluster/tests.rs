//! The only member of a cluster, with its threads, on a simulated disk. Deliberately not here: several members
//! (`replication/tests`, `tests/crash/cluster_rounds.py`).

use super::{ClusterHooks, applier};
use crate::MemoryLimit;
use crate::MemoryPolicy;
use crate::Options;
use crate::node::member::actions;
use crate::node::{Node, needed};
use base::DbId;
use env::{Disk, RealClock, RealEntropy};
use journal::{SEGMENT_BYTES_MIN, SyncMode};
use keyspace::database::PieceLimits;
use keyspace::record::fetch;
use keyspace::{Begin, Spilled, Tx};
use replication::{Change, Frame, LogFault, Member, MemberId, Members, Role};
use sim::{Fault, SimDisk};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Nobody else is there.
struct NoPeers;

impl ClusterHooks for NoPeers {
    fn send(&self, _: Frame) {}
    fn members_changed(&self, _: &Members) {}
    fn offer_snapshot(&self, _: MemberId) {}
    fn begin_serving(&self) {}
    fn has_long_script(&self) -> bool {
        false
    }
    fn end_scripts(&self, _: bool) {}
    fn end_serving(&self) {}
    fn removed(&self) {}
    fn retired(&self, _: LogFault) {}
    fn delete_log(&self, _: Members) {}
}

fn open(disk: &SimDisk) -> Arc<Node> {
    open_as(disk, None)
}

fn open_as(disk: &SimDisk, shard: Option<crate::ShardOptions<'_>>) -> Arc<Node> {
    open_limited(disk, shard, 0)
}

fn open_limited(disk: &SimDisk, shard: Option<crate::ShardOptions<'_>>, bytes_max: u64) -> Arc<Node> {
    let options = Options {
        partition_count: 4,
        segment_bytes: SEGMENT_BYTES_MIN,
        sync: SyncMode::Os,
        memory: MemoryLimit { bytes_max, policy: MemoryPolicy::Spill, samples: 5, ..MemoryLimit::NONE },
        checkpoint_bytes: 1 << 30,
        pieces: PieceLimits::STANDARD,
        fatal: Box::new(|error| panic!("{error}")),
    };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Node::open_as(disk, Arc::new(RealClock::new()), &RealEntropy, options, &(), shard)
        .map(Arc::new)
        .expect("a sound directory")
}

/// The first member of a new cluster, once it leads.
fn leader() -> Arc<Node> {
    leader_on(&SimDisk::new())
}

fn leader_on(disk: &SimDisk) -> Arc<Node> {
    open(disk).form_cluster("", &RealEntropy).expect("the disk has room");
    lead(open(disk))
}

fn lead(node: Arc<Node>) -> Arc<Node> {
    node.start_cluster(Arc::new(NoPeers));
    while !node.cluster.as_ref().expect("it is a member").serves() {
        std::thread::yield_now();
    }
    node
}

#[test]
fn features_that_this_release_lacks_are_neither_accepted_nor_enabled() {
    let disk = SimDisk::new();
    let (node, unknown) = (open(&disk), crate::directory::manifest::Features::from_bits(1 << 4));
    let before = node.manifest_now();
    assert!(node.accept_features(unknown).is_err() && node.enable_features(unknown).is_err());
    assert!(!node.features.is_enabled(unknown));
    drop(node);
    assert_eq!(open(&disk).manifest, before);
}

#[test]
fn a_single_node_enables_features_only_after_its_manifest_has_them() {
    let disk = SimDisk::new();
    let (node, all) = (open(&disk), crate::directory::manifest::Features::NEGOTIATED);
    disk.inject(Fault::Descriptors);
    assert!(node.upgrade_at_start().is_err());
    assert_eq!(node.features.pending(), all);
    disk.heal(Fault::Descriptors);
    node.upgrade_at_start().expect("the disk works again");
    assert!(node.features.is_enabled(all));
    drop(node);
    assert!(open(&disk).manifest.features.has(all));
}

#[test]
fn a_new_shard_has_only_the_features_that_its_cluster_has_enabled() {
    use crate::directory::manifest::Features;
    let (main, disk) = (open(&SimDisk::new()), SimDisk::new());
    main.enable_features(Features::SHARDS).expect("the disk has room");
    let shard = open_as(&disk, Some(crate::ShardOptions { main: &main, selection: None }));
    shard.form_cluster("", &RealEntropy).expect("the disk has room");
    drop(shard);
    let reopened = open(&disk);
    assert_eq!(reopened.manifest.features, Features::CLUSTER.with(Features::SHARDS));
    assert_eq!(reopened.features.all(), Features::SHARDS);
}

fn put(node: &Node, key: &[u8]) {
    let moment = node.moment();
    let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: false };
    let mut spare = Vec::new();
    let mut tx = Tx::begin(&node.keyspace, &node.journal, &[node.keyspace.partition_of(key)], begin, &mut spare);
    tx.put_string(key, b"value", None);
    tx.commit(&mut Vec::new());
}

/// The keys of each partition, as text. It leaves out the partition's version, which a new leader raises.
fn keys_of(node: &Node) -> Vec<String> {
    let mut fetch = |wanted: &Spilled| Ok(fetch::read_or_stop(&node.journal, wanted));
    let dumps = node.keyspace.ids().map(|id| node.keyspace.lock(id).dump(&mut fetch).expect("the files are intact"));
    dumps.map(|dump| dump.split_once('\n').expect("the first line has the version").1.to_owned()).collect()
}

#[test]
fn a_member_that_restarts_loads_the_cold_keys_of_many_entries_together() {
    const KEY_COUNT: u64 = 40_000;
    const LIMIT_BYTES: u64 = 600 << 10;
    let disk = SimDisk::new();
    let node = leader_on(&disk);
    let cluster = node.cluster.as_ref().expect("it is a member");
    let write = |step: usize| {
        for numbers in (0..KEY_COUNT).step_by(step).collect::<Vec<_>>().chunks(50) {
            for number in numbers {
                put(&node, format!("key:{number}").as_bytes());
            }
            cluster.propose();
            while cluster.committed_end() < node.journal.effects_end() {
                std::thread::yield_now();
            }
        }
    };
    write(1);
    node.checkpoint_all(false).expect("the disk has room");
    write(2);
    let live = keys_of(&node);
    cluster.stop();
    node.journal.close().expect("the disk syncs");
    let found = lead(open_limited(&SimDisk::holding(disk.content()), None, LIMIT_BYTES));
    let counters = &found.key_store().counters;
    let [loaded_count, read_count] = [&counters.loaded, &counters.block_reads].map(|count| count.load(Relaxed));
    assert!(KEY_COUNT / 2 <= loaded_count && read_count < KEY_COUNT / 8, "{read_count} reads for {loaded_count} keys");
    assert!(found.measure_memory() <= LIMIT_BYTES);
    assert!(keys_of(&found) == live);
    found.cluster.as_ref().expect("it is a member").stop();
}

#[test]
fn a_backup_holds_the_reply_to_a_write_that_is_journaled_but_in_no_entry() {
    let node = leader();
    let (cluster, epoch) = (node.cluster.as_ref().expect("it is a member"), node.leader_epoch());
    let (end, held) = {
        // Nothing is proposed meanwhile.
        let _driver = cluster.active.lock();
        put(&node, b"key");
        (node.journal.effects_end(), cluster.hold_replies())
    };
    while cluster.committed_end() < end || !cluster.passes(epoch, held) {
        std::thread::yield_now();
    }
    assert!(!cluster.passes(epoch, end));
    cluster.release_replies(held);
    while !cluster.passes(epoch, end) {
        std::thread::yield_now();
    }
    cluster.stop();
}

#[test]
fn a_checkpoint_during_step_down_does_not_begin_at_the_start_of_the_epoch() {
    let node = leader();
    let cluster = node.cluster.as_ref().expect("it is a member");
    let begun = cluster.applied_end();
    put(&node, b"key");
    let end = node.journal.effects_end();
    assert!(begun < end);
    std::thread::scope(|scope| {
        // As a slow script does.
        let held = node.keyspace.lock(base::PartitionId(3));
        let closing = scope.spawn(|| actions::close(&node));
        while cluster.serves() {
            std::thread::yield_now();
        }
        assert_eq!(cluster.applied_end(), end);
        drop(held);
        closing.join().expect("it does not panic");
    });
    cluster.stop();
}

#[test]
fn a_withdrawn_member_reports_its_log_end_and_acknowledges_nothing_more() {
    let node = leader();
    let cluster = node.cluster.as_ref().expect("it is a member");
    let before = cluster.view().expect("it takes part").last;
    assert!(cluster.withdraw().is_some_and(|last| before <= last));
    put(&node, b"key");
    cluster.propose();
    assert_eq!((cluster.view(), cluster.withdraw()), (None, None));
    cluster.stop();
}

/// If it stopped, members that run out of file descriptors at the same time would take the majority with them.
#[test]
fn a_member_without_file_descriptors_waits_for_them() {
    let disk = SimDisk::new();
    let node = leader_on(&disk);
    let cluster = node.cluster.as_ref().expect("it is a member");
    disk.inject(Fault::Descriptors);
    let moved = Member { id: cluster.me(), role: Role::Voter, address: "elsewhere".to_owned() };
    cluster.change(Change::Set(moved.clone())).expect("it leads");
    let mut tries = 0;
    let read = applier::retry_during_fault(&node, env::is_out_of_descriptors, || {
        tries += 1;
        if tries == 3 {
            disk.heal(Fault::Descriptors);
        }
        disk.open("MEMBERS").map(drop)
    });
    assert!(read.is_ok() && tries == 3, "{read:?} after {tries}");
    while cluster.members().get(cluster.me()) != Some(&moved) {
        std::thread::yield_now();
    }
    let refused = applier::retry_during_fault(&node, env::is_out_of_descriptors, || disk.open("none").map(drop));
    assert!(refused.is_err(), "only descriptors are waited for");
    cluster.stop();
}

#[test]
fn a_member_that_stops_while_nobody_leads_does_not_wait_for_a_leader() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let disk = SimDisk::new();
    open(&disk).form_cluster("", &RealEntropy).expect("the disk has room");
    // It does not take part yet.
    let node = open(&disk);
    let cluster = node.cluster.as_ref().expect("it is a member");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let begun = std::time::Instant::now();
    assert_eq!(runtime.block_on(cluster.transfer_leadership(None, TIMEOUT)), Ok(()));
    assert!(begun.elapsed() < TIMEOUT);
}

#[test]
fn a_needed_thread_that_ends_calls_the_fatal_hook() {
    let node = open(&SimDisk::new());
    let end = |may_end| std::thread::spawn(needed(&node, "driver", may_end, |_| crate::pool::Next::Never)).join();
    end(|_| true).expect("it may end");
    let fatal = end(Node::is_stopping).expect_err("the hook panics");
    assert_eq!(fatal.downcast_ref::<String>().expect("a message"), "the driver thread has ended unexpectedly");
}

#[test]
fn a_vote_is_stored_while_no_file_can_be_created() {
    let disk = SimDisk::new();
    open(&disk).form_cluster("", &RealEntropy).expect("the disk has room");
    let stored = || crate::directory::open::read_member(&disk).expect("it is a member").vote;
    let mut file = crate::node::member::vote_file::VoteFile::open(&disk);
    for (id, is_refused) in [(2, true), (3, false), (4, true)] {
        let vote = replication::Vote::new(stored().cluster, MemberId(id));
        if is_refused {
            disk.inject(Fault::Descriptors);
        }
        file.save(&disk, vote).expect("the file is open");
        disk.heal(Fault::Descriptors);
        assert_eq!(stored().member, MemberId(id));
    }
}

/// A command takes the end of its turn as proof that the damage cannot be repaired.
#[test]
fn a_turn_of_repair_waits_for_the_round_that_has_taken_its_suspect() {
    let node = open(&SimDisk::new());
    let (ended, has_ended) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let round = node.repairs.begin_round();
        scope.spawn(|| {
            node.repair_turn();
            ended.send(()).expect("the test waits");
        });
        assert!(has_ended.recv_timeout(Duration::from_millis(200)).is_err(), "the round is still running");
        drop(round);
        has_ended.recv().expect("the turn ends after the round");
    });
}
