//! What spreading gains and costs: many clients use a whole database on three nodes, and spread ones on more.

use std::thread;
use std::time::{Duration, Instant};

use base::slot::slot_of;
use hdrhistogram::Histogram;

use super::nodes::{Kind, Nodes, Shards};
use crate::error::Error;
use crate::load::{Script, Until, run_closed};
use crate::report::{Page, SummaryRow, Table};
use crate::resp;
use crate::setup::{Setup, progress};
use crate::stats::Spread;

const CLIENT_COUNT: usize = 1800;
/// The clients whose latency is measured.
const FEW_CLIENT_COUNT: usize = 50;
const KEY_COUNT: u64 = 100_000;
const VALUE: [u8; 64] = [b'v'; 64];
/// Each command, and the length of its pipelines.
const LOADS: [(&str, u64); 4] = [("SET", 1), ("SET", 16), ("GET", 1), ("GET", 16)];
const RUN_TIME: Duration = Duration::from_secs(3);

/// A cluster that is measured.
struct Layout {
    name: &'static str,
    kind: Kind,
    node_count: usize,
    shards: Shards,
    /// Whether the summary compares its busiest node with that of the first layout.
    is_in_summary: bool,
}

const fn spread(name: &'static str, node_count: usize) -> Layout {
    Layout { name, kind: Kind::Routing, node_count, shards: Shards::Default, is_in_summary: true }
}

const LAYOUTS: [Layout; 5] = [
    Layout { shards: Shards::Whole, is_in_summary: false, ..spread("whole, 3 nodes", 3) },
    spread("spread, 3 nodes", 3),
    Layout { is_in_summary: false, ..spread("spread, 6 nodes", 6) },
    spread("spread, 9 nodes", 9),
    Layout { kind: Kind::Redirecting, ..spread("spread, 9 nodes, cluster clients", 9) },
];
const IDLE_SHARD_COUNT: u16 = 64;
/// The threads that the splits have needed end within this time.
const IDLE_TIME: Duration = Duration::from_secs(12);

/// The figures of one cluster in one round.
struct Sample {
    /// For each load, the CPU µs of the busiest node per request.
    busiest_us: [f64; LOADS.len()],
    /// The busiest node divided by the mean, in the first load.
    imbalance: f64,
    /// The median and p99 of few clients.
    latency_ms: [f64; 2],
}

struct RandomKeys<'k> {
    keys: &'k [Vec<u8>],
    load: (&'static str, u64),
    random: u64,
}

impl Script for RandomKeys<'_> {
    fn next_batch(&mut self, _: usize, out: &mut Vec<u8>) -> u64 {
        let (command, depth) = self.load;
        for _ in 0..depth {
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let words = [command.as_bytes(), &self.keys[(self.random >> 32) as usize % self.keys.len()], &VALUE];
            resp::encode(if command == "SET" { &words } else { &words[..2] }, out);
        }
        depth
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

/// The port of each node that gets commands, with its keys.
fn keys_by_node(nodes: &Nodes, node_count: usize) -> Vec<(u16, Vec<Vec<u8>>)> {
    let of_node = |node: usize| {
        let port = nodes.port_of(node);
        let keys = (0..KEY_COUNT).map(|number| format!("key:{number:012}").into_bytes());
        (port, keys.filter(|key| nodes.port_for(node as u64, slot_of(key)) == port).collect::<Vec<_>>())
    };
    (0..node_count).map(of_node).filter(|(_, keys)| !keys.is_empty()).collect()
}

/// Runs a load. Returns the CPU µs of each node per request, and the latencies in nanoseconds.
fn run_load(
    nodes: &Nodes,
    keys: &[(u16, Vec<Vec<u8>>)],
    load: (&'static str, u64),
    client_count: usize,
) -> Result<(Vec<f64>, Histogram<u64>), Error> {
    let end = Instant::now() + RUN_TIME;
    let run = move |node: usize| {
        let script = RandomKeys { keys: &keys[node].1, load, random: node as u64 };
        run_closed(keys[node].0, (client_count + node) / keys.len(), &mut Until { script, end })
    };
    let mut runs = Vec::new();
    let cpu = cpu_during(nodes, || {
        thread::scope(|scope| {
            for load in (0..keys.len()).map(|node| scope.spawn(move || run(node))).collect::<Vec<_>>() {
                runs.push(load.join().expect("a client does not panic")?);
            }
            Ok(())
        })
    })?;
    let count: u64 = runs.iter().map(|run| run.requests).sum();
    let latency_ns = runs.into_iter().map(|run| run.latency_ns).sum();
    Ok((cpu.iter().map(|seconds| seconds * 1e6 / count as f64).collect(), latency_ns))
}

fn measure(setup: &Setup, layout: &Layout) -> Result<Sample, Error> {
    let nodes = Nodes::start(setup, layout.kind, layout.node_count, layout.shards)?;
    let keys = keys_by_node(&nodes, layout.node_count);
    // This creates the keys.
    run_load(&nodes, &keys, ("SET", 256), FEW_CLIENT_COUNT)?;
    let (_, latency_ns) = run_load(&nodes, &keys, LOADS[0], FEW_CLIENT_COUNT)?;
    let mut cpu_us = Vec::new();
    for load in LOADS {
        cpu_us.push(run_load(&nodes, &keys, load, CLIENT_COUNT)?.0);
    }
    let busiest_us = std::array::from_fn(|load| largest(cpu_us[load].iter().copied()));
    Ok(Sample {
        busiest_us,
        imbalance: busiest_us[0] * layout.node_count as f64 / cpu_us[0].iter().sum::<f64>(),
        latency_ms: [50.0, 99.0].map(|percent| latency_ns.value_at_percentile(percent) as f64 / 1e6),
    })
}

fn idle_summary(setup: &Setup) -> Result<[SummaryRow; 3], Error> {
    let nodes = Nodes::start(setup, Kind::Routing, 3, Shards::Fixed(IDLE_SHARD_COUNT))?;
    thread::sleep(IDLE_TIME);
    let cpu = cpu_during(&nodes, || {
        thread::sleep(IDLE_TIME);
        Ok(())
    })?;
    let (threads, mib): (Vec<f64>, Vec<f64>) =
        nodes.threads_and_disk_bytes().map(|(threads, bytes)| (threads as f64, (bytes >> 20) as f64)).unzip();
    let percent = cpu.iter().map(|seconds| 100.0 * seconds / IDLE_TIME.as_secs_f64()).collect();
    let figures = [("threads", threads), ("percent of a core", percent), ("MiB of disk", mib)];
    Ok(figures.map(|(what, of_nodes)| SummaryRow {
        name: format!("{what} of an idle, empty node with {IDLE_SHARD_COUNT} shards"),
        measured: Spread::of(of_nodes),
    }))
}

/// Measures and writes its section.
pub(super) fn run(setup: &Setup) -> Result<(), Error> {
    let mut samples = LAYOUTS.map(|_| Vec::new());
    for round in 1..=setup.rounds() {
        for (layout, samples) in LAYOUTS.iter().zip(&mut samples) {
            progress(&format!("round {round} of {}: {}", setup.rounds(), layout.name));
            samples.push(measure(setup, layout)?);
        }
    }
    let mut cpu =
        Table::new(&["database", "SET", "SET, pipelines of 16", "GET", "GET, pipelines of 16", "SET ÷ mean node"]);
    let mut latency = Table::new(&["database", "p50 ms", "p99 ms"]);
    let mut summary = Vec::new();
    let busiest = |samples: &[Sample], load: usize| samples.iter().map(|one| one.busiest_us[load]).collect::<Vec<_>>();
    for (layout, own) in LAYOUTS.iter().zip(&samples) {
        let row = |spreads: Vec<Spread>| -> Vec<String> {
            [layout.name.to_owned()].into_iter().chain(spreads.iter().map(Spread::to_string)).collect()
        };
        let imbalance = Spread::of(own.iter().map(|one| one.imbalance).collect::<Vec<_>>());
        cpu.row(row((0..LOADS.len()).map(|load| Spread::of(busiest(own, load))).chain([imbalance]).collect()));
        latency.row(row((0..2)
            .map(|at| Spread::of(own.iter().map(|one| one.latency_ms[at]).collect::<Vec<_>>()))
            .collect()));
        for (load, (command, depth)) in LOADS.into_iter().enumerate() {
            summary.extend(layout.is_in_summary.then(|| SummaryRow {
                name: format!("{command}, pipeline {depth}: {} ÷ whole", layout.name),
                measured: Spread::of_ratios(&busiest(own, load), &busiest(&samples[0], load)),
            }));
        }
    }
    summary.extend(idle_summary(setup)?);
    let method = format!(
        "{CLIENT_COUNT} connections, divided among all nodes, use {KEY_COUNT} random keys with values of {} bytes for {RUN_TIME:?}. \
         A cluster client sends each node only the keys of the shards that it leads. Every write is synced on a majority. All nodes \
         share one machine, so throughput cannot grow with them. The CPU time of the busiest node shows whether it would.",
        VALUE.len()
    );
    let mut page = Page::with_versions(setup, &[], "shards-cost", "More shards", &method);
    page.summary(&summary);
    page.table(
        "Whole and spread databases",
        "The CPU µs of the busiest node are divided by all requests of the cluster.",
        &cpu,
    );
    page.table("Few clients", &format!("This is the latency of SET with {FEW_CLIENT_COUNT} connections."), &latency);
    page.write(setup)
}
