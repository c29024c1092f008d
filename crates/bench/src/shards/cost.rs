//! What spreading costs: ordinary clients write to a whole database on three nodes, and to spread ones.

use std::thread;
use std::time::{Duration, Instant};

use super::VALUE;
use super::nodes::{Kind, Nodes, SHARD_COUNT, Shards};
use crate::error::Error;
use crate::load::{Script, Until, run_closed};
use crate::report::{Bound, Check, Page, Table};
use crate::resp;
use crate::setup::{Setup, progress};
use crate::stats::Spread;

const CLIENT_COUNT: usize = 50;
const KEY_COUNT: u64 = 100_000;
const PIPELINES: [u64; 2] = [1, 16];
const RUN_TIME: Duration = Duration::from_secs(3);
/// The baseline is first.
const CLUSTERS: [(&str, usize, Shards); 4] = [
    ("whole, 3 nodes", 3, Shards::Whole),
    ("default shards, 3 nodes", 3, Shards::Default),
    ("16 shards, 3 nodes", 3, Shards::Fixed(SHARD_COUNT)),
    ("default shards, 9 nodes", 9, Shards::Default),
];
const IDLE_SHARD_COUNT: u16 = 64;
/// The threads that the splits have needed end within this time.
const IDLE_TIME: Duration = Duration::from_secs(12);

struct RandomSets {
    random: u64,
    depth: u64,
}

impl Script for RandomSets {
    fn next_batch(&mut self, _: usize, out: &mut Vec<u8>) -> u64 {
        for _ in 0..self.depth {
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            resp::encode(&[b"SET", format!("key:{:012}", (self.random >> 32) % KEY_COUNT).as_bytes(), &VALUE], out);
        }
        self.depth
    }

    fn on_reply(&mut self, _: usize, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

/// The CPU seconds that each node takes during `work`.
fn cpu_during(nodes: &Nodes, work: impl FnOnce() -> Result<(), Error>) -> Result<Vec<f64>, Error> {
    let before = nodes.usage()?;
    work()?;
    Ok(before
        .iter()
        .zip(nodes.usage()?)
        .map(|(before, after)| after.cpu.saturating_sub(before.cpu).as_secs_f64())
        .collect())
}

fn largest(figures: impl IntoIterator<Item = f64>) -> f64 {
    figures.into_iter().fold(0.0, f64::max)
}

/// Returns thousands of writes per second, and the CPU µs per write of all nodes and of the busiest one.
fn write(nodes: &Nodes, node_count: usize, depth: u64) -> Result<[f64; 3], Error> {
    let (end, mut count) = (Instant::now() + RUN_TIME, 0.0);
    let run = move |node: usize| {
        let mut script = Until { script: RandomSets { random: node as u64, depth }, end };
        run_closed(nodes.port_for(node as u64, 0), (CLIENT_COUNT + node) / node_count, &mut script)
    };
    let cpu = cpu_during(nodes, || {
        thread::scope(|scope| {
            for load in (0..node_count).map(|node| scope.spawn(move || run(node))).collect::<Vec<_>>() {
                count += load.join().expect("a client does not panic")?.requests as f64;
            }
            Ok(())
        })
    })?;
    Ok([count / RUN_TIME.as_secs_f64() / 1e3, cpu.iter().sum::<f64>() * 1e6 / count, largest(cpu) * 1e6 / count])
}

fn idle_checks(setup: &Setup) -> Result<[Check; 3], Error> {
    let nodes = Nodes::start(setup, Kind::Routing, 3, Shards::Fixed(IDLE_SHARD_COUNT))?;
    thread::sleep(IDLE_TIME);
    let cpu = cpu_during(&nodes, || {
        thread::sleep(IDLE_TIME);
        Ok(())
    })?;
    let (threads, mib): (Vec<f64>, Vec<f64>) =
        nodes.threads_and_disk_bytes().map(|(threads, bytes)| (threads as f64, (bytes >> 20) as f64)).unzip();
    let percent = cpu.iter().map(|seconds| 100.0 * seconds / IDLE_TIME.as_secs_f64()).collect();
    let figures = [("threads", threads, 40.0), ("percent of a core", percent, 3.0), ("MiB of disk", mib, 400.0)];
    Ok(figures.map(|(what, of_nodes, bound)| Check {
        claim: format!("{what} of an idle, empty node with {IDLE_SHARD_COUNT} shards"),
        measured: Spread::of(of_nodes),
        bound: Bound::AtMost(bound),
    }))
}

/// Measures and writes its section.
pub(super) fn run(setup: &Setup) -> Result<(), Error> {
    let mut samples = PIPELINES.map(|_| CLUSTERS.map(|_| Vec::new()));
    for round in 1..=setup.rounds() {
        for (index, (name, node_count, shards)) in CLUSTERS.into_iter().enumerate() {
            progress(&format!("round {round} of {}: {name}", setup.rounds()));
            let nodes = Nodes::start(setup, Kind::Routing, node_count, shards)?;
            for (depth, samples) in PIPELINES.into_iter().zip(&mut samples) {
                samples[index].push(write(&nodes, node_count, depth)?);
            }
        }
    }
    let mut table = Table::new(&["database", "pipeline", "thousand/s", "CPU µs, all nodes", "CPU µs, busiest node"]);
    let mut checks = Vec::new();
    for (depth, samples) in PIPELINES.into_iter().zip(samples) {
        let figures = |cluster: usize, at: usize| samples[cluster].iter().map(|sample| sample[at]).collect::<Vec<_>>();
        for (index, (name, ..)) in CLUSTERS.into_iter().enumerate() {
            let cells = (0..3).map(|at| Spread::of(figures(index, at)).to_string());
            table.row([name.to_owned(), depth.to_string()].into_iter().chain(cells).collect::<Vec<_>>());
        }
        for (what, cluster, at, bound) in [("all nodes", 2, 1, 1.5), ("the busiest node", 3, 2, 0.5)] {
            checks.push(Check {
                claim: format!("CPU time of {what}, pipeline {depth}: {} ÷ whole", CLUSTERS[cluster].0),
                measured: Spread::of_ratios(&figures(cluster, at), &figures(0, at)),
                bound: Bound::AtMost(bound),
            });
        }
    }
    checks.extend(idle_checks(setup)?);
    let method = format!(
        "{CLIENT_COUNT} plain clients, divided among all nodes, set {KEY_COUNT} random keys to values of {} bytes for {RUN_TIME:?}. \
         Every write is synced on a majority. All nodes share one machine, so throughput cannot grow with them.",
        VALUE.len()
    );
    let mut page = Page::with_versions(setup, &[], "shards-cost", "More shards", &method);
    page.checks(&checks);
    page.table("Whole and spread databases", "CPU time is divided by all writes of the cluster.", &table);
    page.write(setup)
}
