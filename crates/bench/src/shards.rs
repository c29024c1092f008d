//! `shards`: the same writes on 3, 6 and 9 nodes, compared with a Valkey or Redis Cluster that keeps as many copies.
//!
//! All nodes share one machine, so throughput cannot grow. The work and the memory of the busiest node show whether it would.

mod cost;
mod nodes;

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use base::slot::slot_of;
use clap::Args;

use self::nodes::{Kind, Nodes, SHARD_COUNT, Shards};
use crate::client::Client;
use crate::error::Error;
use crate::peer;
use crate::report::{Page, SummaryRow, Table};
use crate::resp::{self, Reply};
use crate::setup::{Setup, progress, settle};
use crate::stats::Spread;

/// The numbers of nodes. Ratios are relative to the first.
const SIZES: [usize; 3] = [3, 6, 9];
const KINDS: [(Kind, &str); 3] = [
    (Kind::Redirecting, "Larder, cluster client"),
    (Kind::Routing, "Larder, plain client"),
    (Kind::Peer, "peer, cluster client"),
];
/// A multiple of each number of nodes, so that plain clients load all nodes alike.
const CLIENT_COUNT: u64 = 18;
const VALUE: [u8; 100] = [b'v'; 100];

/// Flags of `shards`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Keys, each of which is written once
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Commands that a client sends before it reads their replies
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    pipeline: u64,
    /// Only compare spread databases with a whole one; this needs no peer
    #[arg(long)]
    cost_only: bool,
}

/// The busiest node of one run.
#[derive(Clone, Copy)]
struct Sample {
    /// Its CPU time, divided by all writes of the cluster.
    cpu_us: f64,
    /// Its memory above that of the idle, empty node.
    mib: f64,
}

/// Selects one figure of a sample.
type Figure = fn(&Sample) -> f64;

/// Writes every `CLIENT_COUNT`th key, beginning with `number`.
fn write_keys(nodes: &Nodes, number: u64, key_count: u64, depth: u64) -> Result<(), Error> {
    let mut connections: BTreeMap<u16, (Client, Vec<u8>, usize)> = BTreeMap::new();
    for port in nodes.ports_of_client(number) {
        connections.insert(port, (Client::connect(port)?, Vec::new(), 0));
    }
    let mut keys = (number..key_count).step_by(CLIENT_COUNT as usize).peekable();
    while keys.peek().is_some() {
        for key in keys.by_ref().take(depth as usize).map(|index| format!("key:{index:012}")) {
            let port = nodes.port_for(number, slot_of(key.as_bytes()));
            let (_, commands, count) = connections.get_mut(&port).expect("each port is connected");
            resp::encode(&[b"SET", key.as_bytes(), &VALUE], commands);
            *count += 1;
        }
        for (client, commands, _) in connections.values_mut() {
            client.send(&std::mem::take(commands))?;
        }
        for (client, _, count) in connections.values_mut() {
            for _ in 0..std::mem::take(count) {
                if let Reply::Error(reply) = client.receive()? {
                    return Err(Error::Refused { reply });
                }
            }
        }
    }
    Ok(())
}

fn measure(setup: &Setup, flags: &Flags, kind: Kind, node_count: usize) -> Result<Sample, Error> {
    let (nodes, key_count) =
        (&Nodes::start(setup, kind, node_count, Shards::Fixed(SHARD_COUNT))?, setup.scaled(flags.keys));
    settle();
    let before = nodes.usage()?;
    thread::scope(|scope| {
        let client = |number| scope.spawn(move || write_keys(nodes, number, key_count, flags.pipeline));
        let clients: Vec<_> = (0..CLIENT_COUNT).map(client).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })?;
    // The replicas of the peer receive the writes after the replies.
    thread::sleep(Duration::from_millis(200));
    let loaded = nodes.usage()?;
    settle();
    let rested = nodes.usage()?;
    if nodes.key_count()? != key_count {
        return Err(Error::WrongAnswer { detail: "the cluster has another number of keys".into() });
    }
    let cpu = before.iter().zip(loaded).map(|(before, after)| after.cpu.saturating_sub(before.cpu)).max();
    let bytes = before.iter().zip(rested).map(|(before, after)| after.bytes.saturating_sub(before.bytes)).max();
    Ok(Sample {
        cpu_us: cpu.unwrap_or_default().as_secs_f64() * 1e6 / key_count as f64,
        mib: bytes.unwrap_or_default() as f64 / f64::from(1 << 20),
    })
}

/// Measures and writes the page.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    cost::run(setup)?;
    if flags.cost_only {
        return Ok(());
    }
    peer::identify(setup)?;
    let mut samples: BTreeMap<(&str, usize), Vec<Sample>> = BTreeMap::new();
    for number in 1..=setup.rounds() {
        for ((kind, name), size) in KINDS.into_iter().flat_map(|kind| SIZES.map(|size| (kind, size))) {
            progress(&format!("round {number} of {}: {name}, {size} nodes", setup.rounds()));
            samples.entry((name, size)).or_default().push(measure(setup, flags, kind, size)?);
        }
    }
    let mut table = Table::new(&["cluster", "nodes", "CPU µs per write", "÷ 3 nodes", "MiB above idle", "÷ 3 nodes"]);
    let mut summary = Vec::new();
    for ((kind, name), size) in KINDS.into_iter().flat_map(|kind| SIZES.map(|size| (kind, size))) {
        let mut cells = vec![name.to_owned(), size.to_string()];
        let figures: [(&str, Figure); 2] = [("CPU time", |one| one.cpu_us), ("memory", |one| one.mib)];
        for (what, figure) in figures {
            let [own, least] =
                [size, SIZES[0]].map(|size| samples[&(name, size)].iter().map(figure).collect::<Vec<_>>());
            let measured = Spread::of_ratios(&own, &least);
            cells.extend([Spread::of(own).to_string(), measured.to_string()]);
            if kind == Kind::Redirecting && size != SIZES[0] {
                let row_name = format!("{what} of the busiest node, {size} nodes ÷ 3 nodes");
                summary.push(SummaryRow { name: row_name, measured });
            }
        }
        table.row(cells);
    }
    let method = format!(
        "{CLIENT_COUNT} clients write {} keys with values of {} bytes, in pipelines of {}. Larder has {SHARD_COUNT} shards with \
         three replicas each, and syncs every write on a majority before it replies. A cluster client sends each command to the \
         leader of its slot; a plain client sends all to one node. A node of the peer is three processes: one primary, and \
         replicas of two others. The peer replicates asynchronously and syncs its append-only file once a second.",
        setup.scaled(flags.keys),
        VALUE.len(),
        flags.pipeline
    );
    let mut page = Page::beside(setup, ("peer", &setup.valkey_command), "shards", "More nodes", &method);
    page.summary(&summary);
    let about = "The CPU time of the busiest node is divided by all writes of the cluster. With 48 replicas, some node has at \
                 least 0.5 of the shards on 6 nodes, and 0.375 on 9.";
    page.table("The busiest node", about, &table);
    page.write(setup)
}
