//! Simulates gossip, the replica planner and the placement of blobs on 100 nodes in three zones, in virtual time.
//!
//! `LARDER_SEEDS=20 cargo test -p sim --test cluster -- --nocapture` runs more seeds than one, and prints the figures.

mod network;
mod world;

use gossip::Liveness;
use placement::NodeId;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use world::{Bug, Outcome, REPAIR_SECONDS, World, ensure, zone_of};

/// Measurements by name.
type Figures = Vec<(&'static str, f64)>;
type Scenario = fn(u64, Option<Bug>) -> Outcome<Figures>;

/// Runs a scenario for each seed, and prints the least, median and greatest value of each figure.
fn run(name: &str, scenario: Scenario) {
    let count = std::env::var("LARDER_SEEDS").map_or(1, |text| text.parse().expect("LARDER_SEEDS is a number"));
    let run = |seed| scenario(seed, None).unwrap_or_else(|error| panic!("{name}, seed {seed}: {error}"));
    let runs: Vec<Figures> = (0..count).map(run).collect();
    for (index, (figure, _)) in runs[0].iter().enumerate() {
        let mut values: Vec<f64> = runs.iter().map(|figures| figures[index].1).collect();
        values.sort_by(f64::total_cmp);
        let (least, median, greatest) = (values[0], values[values.len() / 2], values[values.len() - 1]);
        println!("{name}: {figure}: {median:.2} ({least:.2} to {greatest:.2})");
    }
}

/// A cluster in which gossip and the planner have converged, and the seconds that gossip needed.
fn start(seed: u64, node_count: NodeId, bug: Option<Bug>) -> Outcome<(World, u64)> {
    let mut world = World::new(seed, node_count, bug);
    let seconds = converge(&mut world, 10)?;
    settle(&mut world)?;
    (world.replica_moves, world.blob_moves) = (0, 0);
    Ok((world, seconds))
}

fn converge(world: &mut World, seconds_max: u64) -> Outcome<u64> {
    world.run_until(seconds_max, "all nodes know the true states", |world| world.network.has_converged())
}

fn settle(world: &mut World) -> Outcome<u64> {
    world.run_until(200, "the moves end", World::is_settled)
}

/// The largest load of an online node as a multiple of the mean, for replicas and for blobs.
fn fullest(world: &World) -> (f64, f64) {
    let online_count = world.network.nodes().filter(|node| world.network.is_online(*node)).count();
    let ratio = |items: &mut dyn Iterator<Item = (&Vec<NodeId>, u64)>| {
        let mut loads = BTreeMap::<NodeId, u64>::new();
        for (nodes, bytes) in items {
            for node in nodes.iter().filter(|node| world.network.is_online(**node)) {
                *loads.entry(*node).or_default() += bytes;
            }
        }
        (loads.values().max().unwrap_or(&0) * online_count as u64) as f64 / loads.values().sum::<u64>() as f64
    };
    let replicas = ratio(&mut world.groups.iter().map(|group| (&group.voters, group.bytes)));
    (replicas, ratio(&mut world.blobs.iter().map(|(_, holders)| (holders, 1))))
}

/// The numbers of replicas and of blob copies on some nodes.
fn count_on(world: &World, matches: impl Fn(NodeId) -> bool) -> (usize, usize) {
    let replicas = world.groups.iter().flat_map(|group| &group.voters).filter(|node| matches(**node));
    let copies = world.blobs.iter().flat_map(|(_, holders)| holders).filter(|node| matches(**node));
    (replicas.count(), copies.count())
}

/// Checks that every group and blob has three copies online, in this many zones.
fn check_copies(world: &World, zone_count: usize) -> Outcome {
    let is_whole = |nodes: &Vec<NodeId>| {
        let online = || nodes.iter().copied().filter(|node| world.network.is_online(*node));
        online().count() == 3 && online().map(zone_of).collect::<BTreeSet<_>>().len() == zone_count
    };
    let are_whole = world.groups.iter().all(|group| is_whole(&group.voters) && group.voters.len() == 3);
    ensure(are_whole, "a group lacks a voter or a zone")?;
    ensure(world.blobs.iter().all(|(_, holders)| is_whole(holders)), "a blob lacks a copy or a zone")
}

/// Runs `action`. Returns its result, and the packets and bytes that each online node has sent per second.
fn traffic<T>(world: &mut World, action: impl FnOnce(&mut World) -> Outcome<T>) -> Outcome<(T, f64, f64)> {
    (world.network.packet_count, world.network.packet_bytes) = (0, 0);
    let begun = world.now;
    let result = action(world)?;
    let online_count = world.network.nodes().filter(|node| world.network.is_online(*node)).count();
    let node_seconds = (world.now - begun) as f64 * online_count as f64;
    Ok((result, world.network.packet_count as f64 / node_seconds, world.network.packet_bytes as f64 / node_seconds))
}

fn growth(seed: u64, bug: Option<Bug>) -> Outcome<Figures> {
    let (mut world, start_seconds) = start(seed, 88, bug)?;
    world.grow(100);
    let join_seconds = converge(&mut world, 10)?;
    let seconds = join_seconds + settle(&mut world)?;
    check_copies(&world, 3)?;
    let (replicas, copies) = count_on(&world, |node| 88 < node);
    let (moves, blob_moves) = (world.replica_moves as f64 / replicas as f64, world.blob_moves as f64 / copies as f64);
    ensure(moves <= 1.5 && blob_moves <= 1.01, "too much has moved")?;
    let (fullest_replicas, fullest_blobs) = fullest(&world);
    ensure(fullest_replicas <= 1.2 && fullest_blobs <= 1.35, "a node is overloaded")?;
    let ((), packets, bytes) = traffic(&mut world, |world| (0..20).try_for_each(|_| world.run_second()))?;
    ensure(world.is_settled() && packets <= 15.0, "the cluster does not come to rest")?;
    Ok(vec![
        ("seconds until 88 new nodes know each other", start_seconds as f64),
        ("seconds until all know 12 more", join_seconds as f64),
        ("seconds until the moves end", seconds as f64),
        ("replica moves / replicas on the new nodes", moves),
        ("blob moves / copies on the new nodes", blob_moves),
        ("fullest node / mean, replicas", fullest_replicas),
        ("fullest node / mean, blobs", fullest_blobs),
        ("packets per node and second, idle", packets),
        ("bytes per node and second, idle", bytes),
    ])
}

/// Stops nodes for good. They must be dead everywhere in `seconds_max`, and their copies then be restored.
fn lose(world: &mut World, nodes: &[NodeId], seconds_max: u64, zone_count: usize) -> Outcome<Figures> {
    let (replicas, copies) = count_on(world, |node| nodes.contains(&node));
    world.network.stopped.extend(nodes);
    let (dead_seconds, packets, _) = traffic(world, |world| converge(world, seconds_max))?;
    let seconds = dead_seconds + settle(world)?;
    check_copies(world, zone_count)?;
    let (moves, blob_moves) = (world.replica_moves as f64 / replicas as f64, world.blob_moves as f64 / copies as f64);
    Ok(vec![
        ("seconds until DEAD at all nodes", dead_seconds as f64),
        ("packets per node and second until then", packets),
        ("seconds until all copies are restored", seconds as f64),
        ("replica moves / replicas lost", moves),
        ("blob moves / copies lost", blob_moves),
        ("fullest node / mean, replicas", fullest(world).0),
    ])
}

/// The node that plans dies.
fn dead_node(seed: u64, bug: Option<Bug>) -> Outcome<Figures> {
    let (mut world, _) = start(seed, 100, bug)?;
    let planner = world.planner();
    lose(&mut world, &[planner], 15, 3)
}

/// The zone with 34 nodes is lost, and returns after its copies have been restored.
fn lost_zone(seed: u64, bug: Option<Bug>) -> Outcome<Figures> {
    let (mut world, _) = start(seed, 100, bug)?;
    let zone: Vec<NodeId> = world.network.nodes().filter(|node| zone_of(*node) == 1).collect();
    let mut figures = lose(&mut world, &zone, 20, 2)?;
    for node in zone {
        world.network.restart(node);
    }
    let alive_seconds = converge(&mut world, 10)?;
    let seconds = alive_seconds + settle(&mut world)?;
    check_copies(&world, 3)?;
    figures.push(("seconds from its return until ALIVE at all nodes", alive_seconds as f64));
    figures.push(("seconds from its return until the moves end", seconds as f64));
    Ok(figures)
}

/// One node keeps failing for less than the repair delay: it is unplugged, pauses, or restarts.
fn flapping(seed: u64, bug: Option<Bug>) -> Outcome<Figures> {
    let (mut world, _) = start(seed, 100, bug)?;
    let flapper = world.planner() % 100 + 1;
    let mut outage_seconds = 0;
    for round in 0..4 {
        let fault = if round % 2 == 0 { &mut world.network.unplugged } else { &mut world.network.stopped };
        fault.insert(flapper);
        let seconds = world.random.random_range(if round < 2 { 15..REPAIR_SECONDS - 5 } else { 5..15 });
        outage_seconds += seconds;
        run_without_moves(&mut world, seconds, Some(flapper))?;
        if round == 3 {
            world.network.restart(flapper);
        }
        world.network.unplugged.clear();
        world.network.stopped.clear();
        run_without_moves(&mut world, 4, Some(flapper))?;
    }
    converge(&mut world, 10)?;
    Ok(vec![("seconds of outage", outage_seconds as f64), ("moves", (world.replica_moves + world.blob_moves) as f64)])
}

/// The node that plans cannot reach another one, for longer than the repair delay.
fn cut(seed: u64, bug: Option<Bug>) -> Outcome<Figures> {
    let (mut world, _) = start(seed, 100, bug)?;
    world.network.cut = Some([world.planner(), world.planner() % 100 + 1]);
    run_without_moves(&mut world, REPAIR_SECONDS + 15, None)?;
    Ok(vec![("moves", (world.replica_moves + world.blob_moves) as f64)])
}

fn run_without_moves(world: &mut World, seconds: u64, flapper: Option<NodeId>) -> Outcome {
    for _ in 0..seconds {
        world.run_second()?;
        ensure(world.replica_moves + world.blob_moves == 0, "something has moved")?;
        let network = &world.network;
        let mut opinions =
            network.nodes().filter(|node| Some(*node) != flapper).flat_map(|node| network.opinions_of(node));
        let is_true = |(node, liveness)| Some(node) == flapper || !matches!(liveness, Liveness::Dead(_));
        ensure(opinions.all(is_true), "a healthy node is declared dead")?;
    }
    Ok(())
}

#[test]
fn gossip_and_the_planner_converge_when_nodes_join() {
    run("growth", growth);
}

#[test]
fn the_replicas_of_a_dead_node_are_replaced() {
    run("dead node", dead_node);
}

#[test]
fn groups_keep_their_quorum_and_blobs_stay_readable_when_a_zone_is_lost() {
    run("lost zone", lost_zone);
}

#[test]
fn a_flapping_node_moves_nothing() {
    run("flapping", flapping);
}

#[test]
fn a_cut_between_two_nodes_moves_nothing() {
    run("cut", cut);
}

#[test]
fn planted_bugs_are_found() {
    let bugs: [(Bug, Scenario, &str); 6] = [
        (Bug::ReplicasIgnoreZones, lost_zone, "a group has lost its quorum"),
        (Bug::BlobsIgnoreZones, lost_zone, "a blob is unreadable"),
        (Bug::NoRepairDelay, flapping, "something has moved"),
        (Bug::GossipIsIgnored, cut, "something has moved"),
        (Bug::EarlyRemoval, dead_node, "a group has too few voters"),
        (Bug::CopiesAreOverlooked, growth, "a node receives two replicas"),
    ];
    for (bug, scenario, error) in bugs {
        assert_eq!(scenario(0, Some(bug)), Err(error.to_owned()), "{bug:?}");
    }
}
