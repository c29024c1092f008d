//! The section that `disk` writes: its method, summary and figures.

use super::cache::DROP_INTERVAL;
use super::script::{CONNECTIONS, Op, RANGE_COUNT, ZIPF_EXPONENT};
use super::{Flags, Row, SMALL_VALUE_BYTES, Sample};
use crate::error::Error;
use crate::report::{self, Page, SummaryRow, Table, mib, number};
use crate::setup::Setup;
use crate::stats::Spread;
use crate::workload::KEY_BYTES;

/// Writes the section.
pub(super) fn write(setup: &Setup, flags: &Flags, rows: &[Row]) -> Result<(), Error> {
    let mut facts = Vec::new();
    if !flags.larder_only {
        facts.push(("kvrocks", report::version(&setup.kvrocks_command)));
    }
    for (contestant, name) in flags.contestants().iter().zip(["larder's settings", "kvrocks's settings"]) {
        let settings = flags.settings(*contestant).join(" ");
        facts.push((name, if settings.is_empty() { "the defaults".into() } else { format!("`{settings}`") }));
    }
    let (name, title) =
        if flags.small_keys { ("small-keys", "Many small keys") } else { ("disk", "Commands on data on disk") };
    let mut page = Page::with_versions(setup, &facts, name, title, &method(setup, flags));
    let mut summary: Vec<_> = rows.iter().filter_map(throughput_summary).collect();
    if flags.small_keys {
        summary.extend(space_summary(rows));
    } else {
        summary.extend(rows.iter().filter_map(|row| written_summary(flags, row)));
    }
    page.summary(&summary);
    let mut table =
        Table::new(&["load", "server", "thousand/s", "CPU µs", "p99 ms", "bytes read", "bytes written", "disk MiB"]);
    for row in rows {
        for (contestant, samples) in flags.contestants().iter().zip(&row.samples) {
            let spread = |figure: fn(&Sample) -> f64| Spread::of(samples.iter().map(figure));
            table.row([
                row.load.to_string(),
                contestant.name().into(),
                spread(|sample| sample.throughput / 1000.0).to_string(),
                number(spread(|sample| sample.cpu_us).median),
                number(spread(|sample| sample.p99_ms).median),
                format!("{:.0}", mean(samples, |sample| sample.read_bytes)),
                format!("{:.0}", mean(samples, |sample| sample.written_bytes)),
                mib(samples.iter().map(|sample| sample.disk_bytes).max().unwrap_or(0)),
            ]);
        }
    }
    let about = "CPU time and bytes are per request, and count until the server is idle again. Bytes are means, here and \
                 in the summary, because compaction comes in bursts. Disk space is the largest after a run.";
    page.table("Figures", about, &table);
    page.write(setup)
}

fn mean(samples: &[Sample], figure: fn(&Sample) -> f64) -> f64 {
    samples.iter().map(figure).sum::<f64>() / samples.len() as f64
}

fn method(setup: &Setup, flags: &Flags) -> String {
    let Flags { memory_mib, collections, element_bytes, string_bytes, .. } = flags;
    let limit = if flags.no_cgroup {
        format!("is configured for {memory_mib} MiB, and its page cache is dropped every {DROP_INTERVAL:?}")
    } else {
        format!("runs in a cgroup of {memory_mib} MiB, which includes its page cache")
    };
    let (data, ranges) = if flags.small_keys {
        let data = format!(
            "in strings of {KEY_BYTES} + {SMALL_VALUE_BYTES} bytes that do not compress, a third of them with a TTL"
        );
        (data, String::new())
    } else {
        let data = format!(
            "of one type: strings of {string_bytes} bytes, or {collections} collections with elements of {element_bytes} \
             bytes. The data compresses by half"
        );
        (data, format!(" XRANGE reads {RANGE_COUNT} entries from a random position."))
    };
    format!(
        "Each server {limit}. It holds {} MiB {data}. The servers alternate in runs of {:?}, with sync `{}`, and \
         {CONNECTIONS} connections without pipelining unless a row says otherwise. The Zipfian exponent is \
         {ZIPF_EXPONENT}.{ranges} Every reply is checked.",
        mib(flags.data_bytes(setup)),
        flags.run_time(setup),
        flags.sync.name()
    )
}

/// The `figure` of Larder ÷ that of Kvrocks, in each round.
fn ratio(row: &Row, figure: fn(&Sample) -> f64) -> Option<Spread> {
    let [larder, kvrocks] = &row.samples[..] else { return None };
    Some(Spread::of(larder.iter().zip(kvrocks).map(|(ours, theirs)| figure(ours) / figure(theirs))))
}

fn throughput_summary(row: &Row) -> Option<SummaryRow> {
    Some(SummaryRow {
        name: format!("{}: throughput ÷ Kvrocks", row.load),
        measured: ratio(row, |sample| sample.throughput)?,
    })
}

/// Later loads add keys, and the faster server gets more of them.
fn space_summary(rows: &[Row]) -> Option<SummaryRow> {
    let measured = ratio(rows.iter().rfind(|row| row.load.op == Op::Set)?, |sample| sample.disk_bytes as f64)?;
    Some(SummaryRow { name: "disk space after the overwrites ÷ Kvrocks".into(), measured })
}

fn written_summary(flags: &Flags, row: &Row) -> Option<SummaryRow> {
    let (what, divisor) = match row.load.op {
        Op::Set | Op::Hset => ("KiB written per request", 1024.0),
        // The pages of the member, of its old score and of its new score.
        Op::Zadd => ("KiB written for each of its three pages", 3.0 * 1024.0),
        // Every second request appends.
        Op::RpushLpop | Op::XaddXrange => ("bytes written ÷ appended", flags.element_bytes as f64 / 2.0),
        Op::SetNew | Op::Get | Op::Hget | Op::Sismember | Op::Zscore | Op::Zrank => return None,
    };
    let measured = Spread::of([mean(&row.samples[0], |sample| sample.written_bytes) / divisor]);
    Some(SummaryRow { name: format!("{}: {what}", row.load), measured })
}
