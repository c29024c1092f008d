//! The report of `compare`.

use super::{Cell, Flags, Load, Sample};
use crate::error::Error;
use crate::peer;
use crate::report::{self, Page, Table, number};
use crate::server::{Contestant, Sync};
use crate::setup::Setup;
use crate::stats::Spread;

/// Writes the report.
pub fn write(setup: &Setup, flags: &Flags, cells: &[Cell]) -> Result<(), Error> {
    let peer = peer::title();
    let method = format!(
        "{} connections send commands with random keys; P16 means pipelines of 16. Runs alternate between {peer}, Larder \
         and the echo floor, and each has its core to itself. The echo floor is a tokio server that parses and replies \
         but stores nothing. CPU is user and system time of all threads of the server process, per request. Figures are \
         medians with their range; ratios are taken within a round. Larder writes a checkpoint between runs, and \
         {peer}'s append-only file is not rewritten.",
        flags.connections
    );
    let mut versions = vec![(peer::name(), report::version(&setup.valkey_command))];
    versions.extend(flags.baseline.version());
    let mut page = Page::with_versions(setup, &versions, &flags.page, "Commands", &method);
    for group in cells.chunk_by(|one, next| (one.sync, one.load.value_bytes) == (next.sync, next.load.value_bytes)) {
        let Cell { sync, load: Load { value_bytes, keys, .. }, .. } = group[0];
        let heading = format!("sync {}, values of {value_bytes} bytes", sync.name());
        page.table(&heading, &format!("Random keys out of {keys}. {}", about(sync)), &table(group));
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

fn table(cells: &[Cell]) -> Table {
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
