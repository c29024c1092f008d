//! The page of `cluster`.

use super::{Cell, Flags, READ_CLIENTS, READ_VALUE_BYTES, Sample, Side};
use crate::error::Error;
use crate::report::{self, Page, RatioRow, SummaryRow, Table, number};
use crate::server::Contestant;
use crate::setup::Setup;
use crate::stats::Spread;
use crate::svg::{Figure, Panel};

/// Writes the section `cluster` and its plot.
pub fn write(setup: &Setup, flags: &Flags, busy: f64, writes: &[Cell], reads: &[Cell]) -> Result<(), Error> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let load = |side| Spread::of(writes.iter().flat_map(|cell| cell.values(side, |s| s.load_us)));
    let method = format!(
        "Three nodes of Larder and three members of etcd run on one machine with one disk. Clients write random keys \
         out of {keys} at the leader. A write is acknowledged when a majority of the members has synced it, which is \
         the default in both systems. The single node is a Larder without a cluster, with `--sync always`. All \
         alternate in runs of {seconds} s, and ratios are taken within a round. \
         **Members and load share {cores} cores and one disk**, so compare the systems, but do not expect the same \
         figures from three machines. Before the measurement, the load average was {busy:.1}: if that is more than the \
         number of cores, other programs made every figure worse.\n\n\
         The load generator is one thread of this benchmark. It sends `SET` to Larder, and puts to etcd over gRPC. It \
         encodes gRPC frames itself, because a gRPC library would take CPU time away from etcd. The load \
         used {load_larder} µs of CPU per write to Larder and {load_etcd} µs per put to etcd. CPU is user and system \
         time of all three members, per request. Figures are medians with their range.",
        keys = flags.keys,
        seconds = flags.time(setup).as_secs_f64(),
        load_etcd = load(Side::Etcd),
        load_larder = load(Side::Leader),
    );
    let mut versions = vec![("etcd", report::version(&setup.etcd_command))];
    versions.extend(flags.baseline.version());
    let mut page = Page::with_versions(setup, &versions, "cluster", "Replicated writes", &method);
    page.summary_with_p99(&summary(writes, reads));
    page.figure("", figure(writes));
    for of_size in writes.chunk_by(|one, next| one.value_bytes == next.value_bytes) {
        let about = "Pipeline: requests in flight per client. One sync: the time to write 128 bytes and to sync them, \
                     the fastest of several attempts before each round.";
        page.table(&format!("Writes of {} bytes", of_size[0].value_bytes), about, &writes_table(of_size));
    }
    let about = format!(
        "`GET` by {READ_CLIENTS} clients, values of {READ_VALUE_BYTES} bytes, at the default consistency level. The \
         clients connect to the leader, unless a row names a follower."
    );
    page.table("Reads", &about, &reads_table(reads));
    if flags.baseline.program.is_some() {
        let figures: [fn(&Sample) -> f64; 3] = [|s| s.cpu_us, |s| s.per_s, |s| s.p99_us];
        let loads = [
            ("SET", writes, Side::Leader, Side::BaselineLeader),
            ("GET at the leader", reads, Side::Leader, Side::BaselineLeader),
            ("GET through a follower", reads, Side::Follower, Side::BaselineFollower),
        ];
        page.baseline(loads.into_iter().flat_map(|(request, cells, side, to)| {
            cells.iter().map(move |cell| (name(request, cell), figures.map(|figure| cell.ratio(side, to, figure))))
        }));
    }
    page.write(setup)
}

/// Writes the section `cluster-delay`.
pub fn write_delayed(setup: &Setup, flags: &Flags, writes: &[Cell]) -> Result<(), Error> {
    let method = format!(
        "The method is that of [replicated writes](#replicated-writes), but a proxy adds at least {} ms to each round trip \
         between members. It shares their cores, and its CPU time is not counted. Clients connect without a delay.",
        flags.round_trip_ms
    );
    let versions = [("etcd", report::version(&setup.etcd_command))];
    let mut page =
        Page::with_versions(setup, &versions, "cluster-delay", "Replicated writes with network latency", &method);
    for of_size in writes.chunk_by(|one, next| one.value_bytes == next.value_bytes) {
        let heading = format!("Delayed writes of {} bytes", of_size[0].value_bytes);
        page.table(&heading, "Figures are medians with their range.", &writes_table(of_size));
    }
    page.write(setup)
}

fn name(request: &str, cell: &Cell) -> String {
    let clients = if cell.clients == 1 { "one client".into() } else { format!("{} clients", cell.clients) };
    let pipeline = if cell.pipeline == 1 { String::new() } else { format!(", pipeline {}", cell.pipeline) };
    format!("{request}, {} B, {clients}{pipeline}", cell.value_bytes)
}

fn ratio_text(cell: &Cell, side: Side, to: Side, figure: fn(&Sample) -> f64) -> String {
    if side == to { "1".into() } else { cell.ratio(side, to, figure).to_string() }
}

fn writes_table(cells: &[Cell]) -> Table {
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
        "CPU ÷ single node",
        "one sync ms",
    ]);
    for cell in cells {
        for side in cell.samples.keys().copied() {
            table.row([
                cell.clients.to_string(),
                cell.pipeline.to_string(),
                side.name().into(),
                cell.spread(side, |s| s.per_s).to_string(),
                number(cell.spread(side, |s| s.p50_us / 1000.0).median),
                number(cell.spread(side, |s| s.p99_us / 1000.0).median),
                cell.spread(side, |s| s.cpu_us).to_string(),
                ratio_text(cell, side, Side::Etcd, |s| s.per_s),
                ratio_text(cell, side, Side::Etcd, |s| s.cpu_us),
                ratio_text(cell, side, Side::Single, |s| s.cpu_us),
                Spread::of(cell.sync_us.iter().map(|us| us / 1000.0)).to_string(),
            ]);
        }
    }
    table
}

fn reads_table(cells: &[Cell]) -> Table {
    let mut table = Table::new(&[
        "pipeline",
        "server",
        "thousand/s",
        "p50 µs",
        "p99 µs",
        "CPU µs/read",
        "thousand/s ÷ single node",
        "CPU ÷ single node",
    ]);
    for cell in cells {
        for side in cell.samples.keys().copied() {
            table.row([
                cell.pipeline.to_string(),
                side.name().into(),
                cell.spread(side, |s| s.per_s / 1000.0).to_string(),
                number(cell.spread(side, |s| s.p50_us).median),
                number(cell.spread(side, |s| s.p99_us).median),
                cell.spread(side, |s| s.cpu_us).to_string(),
                ratio_text(cell, side, Side::Single, |s| s.per_s),
                ratio_text(cell, side, Side::Single, |s| s.cpu_us),
            ]);
        }
    }
    table
}

fn figure(cells: &[Cell]) -> Figure {
    let mut kinds: Vec<(u64, usize)> = cells.iter().map(|cell| (cell.pipeline, cell.value_bytes)).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let panels = kinds.iter().map(|kind| {
        let of_kind: Vec<&Cell> = cells.iter().filter(|cell| (cell.pipeline, cell.value_bytes) == *kind).collect();
        let bars = |side| of_kind.iter().map(|cell| Some(cell.spread(side, |s| s.per_s / 1000.0))).collect();
        Panel {
            title: format!("Writes of {} B, {} in flight per client", kind.1, kind.0),
            y_label: "thousand/s, more is better".into(),
            groups: of_kind.iter().map(|cell| format!("clients: {}", cell.clients)).collect(),
            bars: vec![bars(Side::Etcd), bars(Side::Leader)],
        }
    });
    Figure {
        title: "Writes synced on two of three members".into(),
        series: [Contestant::Etcd, Contestant::Larder].map(report::series_of).to_vec(),
        panels: panels.collect(),
        columns: if cells.len() <= 3 * kinds.len() { 2 } else { 1 },
    }
}

/// The main ratios: of CPU time to a single node, and of throughput to etcd.
fn summary(writes: &[Cell], reads: &[Cell]) -> Vec<RatioRow> {
    let row = |cell: &Cell, request: &str, what: &str, to: Side, figure: fn(&Sample) -> f64| RatioRow {
        ratio: SummaryRow {
            name: format!("{}: {what}", name(request, cell)),
            measured: cell.ratio(Side::Leader, to, figure),
        },
        p99_us: [Side::Leader, to].map(|side| cell.spread(side, |s| s.p99_us)),
    };
    let cpu = |cell: &Cell, request: &str| row(cell, request, "CPU ÷ single node", Side::Single, |s| s.cpu_us);
    let rate = |cell: &Cell| row(cell, "SET", "writes/s ÷ etcd", Side::Etcd, |s| s.per_s);
    let mut rows = Vec::new();
    for cell in writes {
        match (cell.clients, cell.pipeline) {
            (1, 1) => rows.extend([cpu(cell, "SET"), rate(cell)]),
            (50, 1) => rows.push(cpu(cell, "SET")),
            (_, 1) => {}
            _ => rows.push(rate(cell)),
        }
    }
    rows.extend(reads.iter().map(|cell| cpu(cell, "GET at the leader")));
    rows
}
