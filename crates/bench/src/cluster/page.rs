//! The page of `cluster`.

use super::{Duel, Flags, READ_CLIENTS, READ_VALUE_BYTES, Sample, WRITERS};
use crate::error::Error;
use crate::report::{self, Bound, Check, Page, Table, number};
use crate::setup::Setup;
use crate::stats::Spread;
use crate::svg::{Figure, Panel};

/// Writes `cluster.md` and its plot.
pub fn write(setup: &Setup, flags: &Flags, busy: f64, writes: &[Duel], reads: &[Duel]) -> Result<(), Error> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let loads: Vec<Spread> =
        [0, 1].map(|side| Spread::of(writes.iter().flat_map(|duel| duel.values(side, |s| s.load_us)))).to_vec();
    let method = format!(
        "Three nodes of Larder and three members of etcd run on one machine with one disk. Clients write random keys \
         out of {keys} at the leader. A write is acknowledged when a majority of the members has synced it, which is \
         the default in both systems. They alternate in runs of {seconds} s, and ratios are taken within a round. \
         **Members and load share {cores} cores and one disk**, so compare the two systems, but do not expect the same \
         figures from three machines. Before the measurement, the load average was {busy:.1}: if that is more than the \
         number of cores, other programs made every figure worse.\n\n\
         The load generator is one thread of this benchmark. It sends `SET` to Larder, and puts to etcd over gRPC. It \
         encodes gRPC frames itself, because a gRPC library would take CPU time away from etcd. The load \
         used {load_larder} µs of CPU per write to Larder and {load_etcd} µs per put to etcd. CPU is user and system \
         time of all three members, per write. Figures are medians with their range.",
        keys = flags.keys,
        seconds = flags.time(setup).as_secs_f64(),
        load_etcd = loads[0],
        load_larder = loads[1],
    );
    let rival = ("etcd", &*setup.etcd_command);
    let mut page = Page::beside(setup, rival, "cluster", "Clusters: Larder and etcd", &method);
    page.checks(&checks(writes, reads));
    page.figure("", figure(writes));
    for value_bytes in &flags.value_bytes {
        let of_size: Vec<&Duel> = writes.iter().filter(|duel| duel.value_bytes as u64 == *value_bytes).collect();
        let about = "Pipeline: requests in flight per client. One sync: the time to write 128 bytes and to sync them, \
                     the fastest of several attempts before each round.";
        page.table(&format!("Writes of {value_bytes} bytes"), about, &writes_table(&of_size));
    }
    let about = format!(
        "`GET` by {READ_CLIENTS} clients, values of {READ_VALUE_BYTES} bytes. Runs alternate between the leader of \
         three nodes and a standalone node."
    );
    page.table("Reads", &about, &reads_table(reads));
    page.write(setup)
}

fn writes_table(duels: &[&Duel]) -> Table {
    let mut table = Table::new(&[
        "clients",
        "pipeline",
        "server",
        "writes/s",
        "p50 ms",
        "p99 ms",
        "CPU µs/write",
        "writes/s ÷ etcd",
        "CPU ÷ etcd",
        "one sync ms",
    ]);
    for duel in duels {
        for (side, who) in WRITERS.iter().enumerate() {
            let is_rival = side == 0;
            let ratio = |figure| if is_rival { "1".into() } else { duel.ratio(figure).to_string() };
            let sync = Spread::of(duel.sync_us.iter().map(|us| us / 1000.0));
            table.row([
                duel.clients.to_string(),
                duel.pipeline.to_string(),
                who.name().into(),
                duel.spread(side, |s| s.per_s).to_string(),
                number(duel.spread(side, |s| s.p50_us / 1000.0).median),
                number(duel.spread(side, |s| s.p99_us / 1000.0).median),
                duel.spread(side, |s| s.cpu_us).to_string(),
                ratio(|s| s.per_s),
                ratio(|s| s.cpu_us),
                sync.to_string(),
            ]);
        }
    }
    table
}

fn reads_table(duels: &[Duel]) -> Table {
    let mut table = Table::new(&[
        "pipeline",
        "server",
        "thousand/s",
        "p50 µs",
        "p99 µs",
        "CPU µs/read",
        "thousand/s ÷ alone",
        "CPU ÷ alone",
    ]);
    for duel in duels {
        for (side, who) in ["alone", "leader"].into_iter().enumerate() {
            let ratio = |figure| if side == 0 { "1".into() } else { duel.ratio(figure).to_string() };
            table.row([
                duel.pipeline.to_string(),
                who.into(),
                duel.spread(side, |s| s.per_s / 1000.0).to_string(),
                number(duel.spread(side, |s| s.p50_us).median),
                number(duel.spread(side, |s| s.p99_us).median),
                duel.spread(side, |s| s.cpu_us).to_string(),
                ratio(|s| s.per_s),
                ratio(|s| s.cpu_us),
            ]);
        }
    }
    table
}

fn figure(duels: &[Duel]) -> Figure {
    let mut kinds: Vec<(u64, usize)> = duels.iter().map(|duel| (duel.pipeline, duel.value_bytes)).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let panels = kinds.iter().map(|kind| {
        let of_kind: Vec<&Duel> = duels.iter().filter(|duel| (duel.pipeline, duel.value_bytes) == *kind).collect();
        let bars =
            [0, 1].map(|side| of_kind.iter().map(|duel| Some(duel.spread(side, |s| s.per_s / 1000.0))).collect());
        Panel {
            title: format!("Writes of {} B, {} in flight per client", kind.1, kind.0),
            y_label: "thousand/s, more is better".into(),
            groups: of_kind.iter().map(|duel| format!("{} clients", duel.clients)).collect(),
            bars: bars.to_vec(),
        }
    });
    Figure {
        title: "Writes synced on two of three members".into(),
        series: WRITERS.map(report::series_of).to_vec(),
        panels: panels.collect(),
        columns: 1,
    }
}

/// What is asked of Larder. Of many figures, the worst one is held against the bound.
fn checks(writes: &[Duel], reads: &[Duel]) -> Vec<Check> {
    let per_s: fn(&Sample) -> f64 = |sample| sample.per_s;
    let cpu: fn(&Sample) -> f64 = |sample| sample.cpu_us;
    let all: Vec<&Duel> = writes.iter().collect();
    let pipelined: Vec<&Duel> = writes.iter().filter(|duel| 1 < duel.pipeline).collect();
    let slowest = |claim, duels: &[&Duel], bound| worst(claim, duels, per_s, Bound::AtLeast(bound));
    let mut checks: Vec<Check> = [
        slowest("writes/s ÷ etcd", &all, 1.0),
        slowest("writes/s ÷ etcd, pipelined", &pipelined, 10.0),
        worst("CPU per write ÷ etcd", &all, cpu, Bound::AtMost(0.1)),
    ]
    .into_iter()
    .flatten()
    .collect();
    for duel in writes.iter().filter(|duel| (duel.clients, duel.pipeline) == (1, 1)) {
        let limits: Vec<f64> = duel.sync_us.iter().zip(&duel.ping_us).map(|(sync, ping)| 2.0 * sync + ping).collect();
        checks.push(Check {
            claim: format!("p50 of one client, {} B ÷ (two syncs + one round trip)", duel.value_bytes),
            measured: Spread::of_ratios(&duel.values(1, |sample| sample.p50_us), &limits),
            bound: Bound::AtMost(1.0),
        });
    }
    for duel in reads {
        let claim = format!("reads at the leader, pipeline {}: CPU ÷ a node alone", duel.pipeline);
        checks.push(Check { claim, measured: duel.ratio(cpu), bound: Bound::AtMost(1.1) });
    }
    checks
}

/// The ratio that is furthest on the wrong side, with its place.
fn worst(claim: &str, duels: &[&Duel], figure: fn(&Sample) -> f64, bound: Bound) -> Option<Check> {
    let ratio = |duel: &&&Duel| duel.ratio(figure).median;
    let by_ratio = |one: &&&Duel, two: &&&Duel| ratio(one).total_cmp(&ratio(two));
    let duel = match bound {
        Bound::AtLeast(_) => duels.iter().min_by(by_ratio)?,
        Bound::AtMost(_) => duels.iter().max_by(by_ratio)?,
    };
    let place = format!("clients {}, pipeline {}, {} B", duel.clients, duel.pipeline, duel.value_bytes);
    Some(Check { claim: format!("{claim}; the worst is {place}"), measured: duel.ratio(figure), bound })
}
