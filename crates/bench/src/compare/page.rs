//! The page of `compare`, and its targets.

use super::workers::{self, Scaling};
use super::{Cell, Flags, Load, Sample};
use crate::error::Error;
use crate::peer;
use crate::report::{self, Bound, Check, Page, Table, Target, number};
use crate::server::{Contestant, Sync};
use crate::setup::Setup;
use crate::stats::Spread;
use crate::svg::{Figure, Panel};
use crate::workload::Op;

/// With more bars than this, a panel takes the whole width of its plot.
const BARS_PER_HALF_WIDTH_MAX: usize = 10;

/// Writes the page and a plot per sync mode.
pub fn write(setup: &Setup, flags: &Flags, cells: &[Cell], scalings: &[Scaling]) -> Result<(), Error> {
    let peer = peer::title();
    let method = format!(
        "{} connections send commands with random keys; P16 means pipelines of 16. Runs alternate between {peer}, Larder \
         and the echo floor, and each has its core to itself. The echo floor is a tokio server that parses and replies \
         but stores nothing. CPU is user and system time of all threads of the server process, per request. Figures are \
         medians with their range; ratios are taken within a round. Larder writes a checkpoint between runs, and \
         {peer}'s append-only file is not rewritten. [Pauses](latency.md#pauses) shows what checkpoints and rewrites cost.",
        flags.connections
    );
    let mut versions = vec![(peer::name(), report::version(&setup.valkey_command))];
    versions.extend(flags.baseline.version());
    let title = match flags.page.as_str() {
        "sync" => "Other sync modes",
        "types" => "Other data types",
        _ => "SET, GET and INCR",
    };
    let mut page = Page::with_versions(setup, &versions, &flags.page, title, &method);
    page.targets(&cells.iter().flat_map(targets).collect::<Vec<_>>());
    for sync in &flags.sync {
        let of_sync: Vec<&Cell> = cells.iter().filter(|cell| cell.sync == *sync).collect();
        page.figure(sync.name(), figure(format!("{title}, sync {}", sync.name()), &flags.contestants(), &of_sync));
        for group in of_sync.chunk_by(|one, next| one.load.value_bytes == next.load.value_bytes) {
            let Load { value_bytes, keys, .. } = group[0].load;
            let heading = format!("sync {}, values of {value_bytes} bytes", sync.name());
            page.table(&heading, &format!("Random keys out of {keys}. {}", about(*sync)), &table(group));
        }
    }
    if !scalings.is_empty() {
        let about = format!(
            "Values of {} bytes, sync `everysec`. Runs alternate between two Larder servers with `io-threads` \
             set to 1 and 2. Neither is pinned, so on a machine with two cores, the second worker shares a core with the \
             load generator.",
            workers::VALUE_BYTES
        );
        page.table("Two worker threads", &about, &workers::table(scalings));
    }
    if flags.baseline.program.is_some() {
        let figures: [fn(&Sample) -> f64; 3] = [|s| s.cpu_us, |s| s.throughput, |s| s.p99_us];
        let ratios = |cell: &Cell| figures.map(|figure| cell.ratio(Contestant::Larder, Contestant::Baseline, figure));
        page.baseline(cells.iter().map(|cell| (long_name(cell), ratios(cell))));
    }
    if flags.cross_check {
        page.table("Cross-check", "The same with `redis-benchmark` as the client.", &cross_check_table(cells));
    }
    page.write(setup)
}

fn long_name(cell: &Cell) -> String {
    let size = if cell.load.op.has_value() { format!(" of {} B", cell.load.value_bytes) } else { String::new() };
    format!("{}{size}, sync {}", cell.load.name(), cell.sync.name())
}

fn about(sync: Sync) -> String {
    let peer = peer::title();
    match sync {
        Sync::None => format!("{peer} without any persistence; Larder journals nevertheless, as with `os`."),
        Sync::Os => format!("Larder `--sync os`, {peer} `appendonly yes`, `appendfsync no`."),
        Sync::Everysec => format!("Larder `--sync everysec`, {peer} `appendonly yes`, `appendfsync everysec`."),
        Sync::Always => format!("Larder `--sync always`, {peer} `appendonly yes`, `appendfsync always`."),
    }
}

fn table(cells: &[&Cell]) -> Table {
    let mut table = Table::new(&[
        "request",
        "server",
        "thousand/s",
        "p50 µs",
        "p99 µs",
        "p99.9 µs",
        "CPU µs/request",
        "busy",
        &format!("CPU ÷ {}", peer::name()),
        &format!("thousand/s ÷ {}", peer::name()),
        "CPU ÷ floor",
    ]);
    for cell in cells {
        for who in cell.samples.keys().copied() {
            let median = |figure| number(cell.spread(who, figure).median);
            table.row([
                cell.load.name(),
                who.name().into(),
                cell.spread(who, |s| s.throughput / 1000.0).to_string(),
                median(|s| s.p50_us),
                median(|s| s.p99_us),
                median(|s| s.p999_us),
                cell.spread(who, |s| s.cpu_us).to_string(),
                median(|s| s.busy),
                cell.ratio(who, Contestant::Peer, |s| s.cpu_us).to_string(),
                cell.ratio(who, Contestant::Peer, |s| s.throughput).to_string(),
                cell.ratio(who, Contestant::Floor, |s| s.cpu_us).to_string(),
            ]);
        }
    }
    table
}

fn cross_check_table(cells: &[Cell]) -> Table {
    let mut table = Table::new(&["request", "server", "thousand/s", "CPU µs/request"]);
    for cell in cells {
        for (who, samples) in &cell.cross_checks {
            table.row([
                long_name(cell),
                who.name().into(),
                Spread::of(samples.iter().map(|s| s.throughput / 1000.0)).to_string(),
                Spread::of(samples.iter().map(|s| s.cpu_us)).to_string(),
            ]);
        }
    }
    table
}

/// CPU and throughput, with a row of panels for each pipeline depth and value size, because their scales differ.
fn figure(title: String, contestants: &[Contestant], cells: &[&Cell]) -> Figure {
    let row_of = |cell: &Cell| (cell.load.pipeline, cell.load.value_bytes);
    let mut rows: Vec<(u64, usize)> = cells.iter().copied().map(row_of).collect();
    rows.sort_unstable();
    rows.dedup();
    let panels = rows.iter().flat_map(|row @ (pipeline, value_bytes)| {
        let of_row: Vec<&Cell> = cells.iter().copied().filter(|cell| row_of(cell) == *row).collect();
        let panel = |title: &str, y_label: &str, figure: fn(&Sample) -> f64| Panel {
            title: format!("{title}, pipeline {pipeline}, {value_bytes} B"),
            y_label: y_label.into(),
            groups: of_row.iter().map(|cell| cell.load.op.name().to_string()).collect(),
            bars: contestants
                .iter()
                .map(|who| of_row.iter().map(|cell| Some(cell.spread(*who, figure))).collect())
                .collect(),
        };
        [
            panel("Server CPU per request", "µs, less is better", |s| s.cpu_us),
            panel("Throughput", "thousand/s, more is better", |s| s.throughput / 1000.0),
        ]
    });
    let bars_count = cells.len() * contestants.len();
    Figure {
        title,
        series: contestants.iter().copied().map(report::series_of).collect(),
        panels: panels.collect(),
        columns: if bars_count <= BARS_PER_HALF_WIDTH_MAX * rows.len() { 2 } else { 1 },
    }
}

/// The promises for this cell.
fn targets(cell: &Cell) -> Vec<Target> {
    let target = |what: &str, to: Contestant, figure: fn(&Sample) -> f64, bound| {
        let claim = format!("{}: {what} ÷ {}", long_name(cell), to.name());
        let check = Check { claim, measured: cell.ratio(Contestant::Larder, to, figure), bound };
        Target { check, p99_us: [Contestant::Larder, to].map(|who| cell.spread(who, |s| s.p99_us)) }
    };
    let cpu_at_most = |to, bound| target("CPU", to, |s| s.cpu_us, Bound::AtMost(bound));
    let cpu = |bound| cpu_at_most(Contestant::Peer, bound);
    let Load { op, value_bytes, pipeline, .. } = cell.load;
    match (cell.sync, op, value_bytes, pipeline) {
        (Sync::Everysec, Op::Get | Op::Incr, 64, 16) => vec![cpu(0.7)],
        (Sync::Everysec, Op::Set, 64, 16) => vec![cpu(0.55)],
        (Sync::Everysec, Op::Set, 4096, 16) => vec![cpu(0.6)],
        (Sync::Everysec, Op::Get | Op::Set, 64, 1) => vec![cpu(0.9), cpu_at_most(Contestant::Floor, 1.3)],
        (Sync::Everysec, _, 64, 16) => vec![cpu(0.8)],
        (Sync::Everysec, _, 64, 1) => vec![cpu(1.0)],
        (Sync::Everysec, Op::Get | Op::Set, 4096, _) | (Sync::Always, Op::Get | Op::Set, _, _) => {
            vec![target("throughput", Contestant::Peer, |s| s.throughput, Bound::AtLeast(1.0))]
        }
        _ => vec![],
    }
}
