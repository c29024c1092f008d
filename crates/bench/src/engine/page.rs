//! The page and the plot of `engine`.

use std::time::Duration;

use super::synced::{SYNCED_VALUE_BYTES, Synced};
use super::{AHEAD_OPS, Flags, OPERATIONS, Operation, Size, TURN_OPS};
use crate::error::Error;
use crate::report::{self, Page, SummaryRow, Table, number};
use crate::server::Contestant;
use crate::setup::Setup;
use crate::stats::Spread;
use crate::svg::{Figure, Panel};
use crate::workload::KEY_BYTES;

/// Published for one synced put of 128 B, which is hardly more than its sync.
pub const PUBLISHED_SYNCED_PUT: Duration = Duration::from_micros(3700);
/// Devices that puts are synced to: this one, and one as slow as that of the published figure.
pub const DEVICES: [&str; 2] = ["as it is", "syncs of 3.7 ms"];

impl Operation {
    /// The published figure of the other store.
    fn published_ns(self, value_bytes: usize) -> Option<f64> {
        match (self, value_bytes) {
            (Self::GetOne, 128) => Some(134.0),
            (Self::GetOne, 32768) => Some(7400.0),
            (Self::PutOne, 128) => Some(23_000.0),
            _ => None,
        }
    }
}

/// Writes the section `engine` and its plot.
pub fn write(setup: &Setup, flags: &Flags, sizes: &[Size], synced: &[Synced; 2]) -> Result<(), Error> {
    let method = format!(
        "The engine runs in the process of the benchmark, without sockets, parsing and replies: a node of 64 \
         partitions with its threads, and a journal on a real disk. One thread runs one operation after the other, on \
         a single key or on random keys of {KEY_BYTES} bytes. Values are compared after every round. *get* copies the \
         value into a buffer. With *{AHEAD_OPS} ahead*, {AHEAD_OPS} keys are prefetched together, as for a pipeline. \
         *put* is a transaction with its journal record; {TURN_OPS} puts share one write to the page cache, as on a \
         busy connection, or each has its own. *get, spilled* reads the value back from the page cache first. \
         Checkpoints and compaction do not run. A synced put has {SYNCED_VALUE_BYTES} bytes, and each writer waits \
         until its put is on the disk before the next one."
    );
    let mut page = Page::with_versions(setup, &[], "engine", "The engine alone", &method);
    page.summary(&summary_rows(flags, sizes, synced));
    page.figure("", figure(flags, sizes, synced));
    page.table(
        "Get and put",
        &format!(
            "Nanoseconds per operation: the median over groups of {TURN_OPS} operations, and the mean, which includes \
             pauses of the machine. Both are medians over the rounds with their range. *Published* are the figures of \
             the raft and bitcask store whose JSON API Larder also speaks: with mmap, on an Apple M1, for one key."
        ),
        &sizes_table(sizes),
    );
    page.table(
        "Synced puts",
        "That store publishes one synced put in 3.7 ms. How much writers gain by sharing a sync depends on how long a \
         sync takes. So there are two measurements: with the disk as it is, and with syncs that are made to last 3.7 \
         ms. On this disk, a sync ends before two cores have woken 64 tasks and run their puts.",
        &synced_table(flags, synced),
    );
    page.write(setup)
}

fn sizes_table(sizes: &[Size]) -> Table {
    let mut table = Table::new(&["operation", "value bytes", "keys", "ns, median turn", "ns, mean", "published ns"]);
    for operation in OPERATIONS {
        for size in sizes {
            table.row([
                operation.name(),
                size.value_bytes.to_string(),
                size.keys.to_string(),
                size.median_ns(operation).to_string(),
                size.spread(operation, |round| round.mean_ns).to_string(),
                operation.published_ns(size.value_bytes).map_or("-".into(), number),
            ]);
        }
    }
    table
}

fn synced_table(flags: &Flags, synced: &[Synced; 2]) -> Table {
    let mut table = Table::new(&["device", "writers", "puts/s", "ms per put of a writer", "÷ 1 writer"]);
    for (device, synced) in DEVICES.iter().zip(synced) {
        for (writers, figures) in [(1, &synced.one), (flags.writers, &synced.many)] {
            table.row([
                (*device).to_string(),
                writers.to_string(),
                Spread::of(figures.iter().copied()).to_string(),
                Spread::of(figures.iter().map(|per_s| 1000.0 * writers as f64 / per_s)).to_string(),
                Spread::of_ratios(figures, &synced.one).to_string(),
            ]);
        }
    }
    table
}

/// The operations for which the other store publishes a figure, and the gain from sharing a sync.
fn summary_rows(flags: &Flags, sizes: &[Size], synced: &[Synced; 2]) -> Vec<SummaryRow> {
    let mut summary = Vec::new();
    for size in sizes {
        for operation in OPERATIONS {
            if operation.published_ns(size.value_bytes).is_some() {
                summary.push(SummaryRow {
                    name: format!("{} of {} B, ns", operation.name(), size.value_bytes),
                    measured: size.median_ns(operation),
                });
            }
        }
    }
    summary.extend(DEVICES.iter().zip(synced).map(|(device, synced)| SummaryRow {
        name: format!("synced puts of {} writers ÷ those of one, device {device}", flags.writers),
        measured: Spread::of_ratios(&synced.many, &synced.one),
    }));
    summary
}

/// A panel for each value size, because their scales differ, and one for synced puts.
fn figure(flags: &Flags, sizes: &[Size], synced: &[Synced; 2]) -> Figure {
    let mut panels: Vec<Panel> = sizes
        .iter()
        .map(|size| Panel {
            title: format!("Values of {} B", size.value_bytes),
            y_label: "ns, less is better".into(),
            groups: OPERATIONS.map(|operation| operation.name().replace(", ", "\n")).to_vec(),
            bars: vec![OPERATIONS.map(|operation| Some(size.median_ns(operation))).to_vec()],
        })
        .collect();
    let [here, _] = synced;
    let bars = [&here.one, &here.many].map(|figures| Some(Spread::of(figures.iter().copied())));
    panels.push(Panel {
        title: format!("Synced puts of {SYNCED_VALUE_BYTES} B, device as it is"),
        y_label: "per second, more is better".into(),
        groups: vec!["1 writer".into(), format!("{} writers", flags.writers)],
        bars: vec![bars.to_vec()],
    });
    Figure { title: "The engine alone".into(), series: vec![report::series_of(Contestant::Larder)], panels, columns: 2 }
}
