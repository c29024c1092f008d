//! What the server did in the last ten minutes: a sample every few seconds, for INFO HISTORY.
//!
//! The console draws it, so its charts are filled as soon as it opens. One line is one sample:
//!
//! ```text
//! sample_1798055964871:commands=712.4,p50=3.072,p99=49.152,forwarded=0.0,memory=1012736,disk=32768,clients=3
//!        Unix time, ms  in a second    microseconds of the commands since the sample before; nothing if there were none
//! ```
//! `forwarded` is the commands a second that other nodes have run for the clients of this one.
//!
//! Deliberately not here: anything that a monitoring system needs. That has the counters in the metrics, and keeps them.

use crate::{Process, Server};
use clients::distribution::{BUCKET_COUNT, percentile_ns};
use clients::statistics::Counter;
use engine::host::Host;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(5);
/// Samples that are kept: ten minutes.
const SAMPLES_MAX: usize = 120;

/// The most recent samples of the server's load, for INFO HISTORY.
#[derive(Default)]
pub struct History(Mutex<Samples>);

impl Process {
    pub(super) fn history(&self) -> &History {
        self.extension(History::default)
    }
}

#[derive(Default)]
struct Samples {
    lines: VecDeque<String>,
    last: Option<Counted>,
}

/// Run times of all commands since the start, by bucket.
struct Counted {
    at_ns: u64,
    buckets: Vec<u64>,
    forwarded_count: u64,
}

impl History {
    /// Takes a sample.
    pub(crate) fn add(&self, host: &Server) {
        let mut buckets = vec![0; BUCKET_COUNT];
        let totals = host.statistics.ever();
        for command in totals.commands.iter().flatten() {
            buckets.iter_mut().zip(&command.buckets).for_each(|(sum, count)| *sum += count);
        }
        let now = Counted { at_ns: env::monotonic_ns(), buckets, forwarded_count: totals.counter(Counter::Forwarded) };
        let used_bytes = host.node.keyspace.stats(host.node.moment().now).used_bytes;
        let (used_bytes, _) = host.shards().memory_bytes(&host.node, used_bytes);
        let disk_bytes: u64 = host.shards().segment_sizes(&host.node).iter().sum();
        let mut samples = self.0.lock();
        if let Some(before) = samples.last.replace(now) {
            let rates = rates(&before, samples.last.as_ref().expect("it was just set"));
            let (at_ms, clients) = (host.wall_us() / 1000, host.clients.totals().connected);
            let line = format!("sample_{at_ms}:{rates}memory={used_bytes},disk={disk_bytes},clients={clients}\r\n");
            if samples.lines.len() == SAMPLES_MAX {
                samples.lines.pop_front();
            }
            samples.lines.push_back(line);
        }
    }

    /// The figures of the last sample, without its time.
    pub(super) fn latest(&self) -> Option<String> {
        Some(self.0.lock().lines.back()?.split_once(':')?.1.trim_end().to_owned())
    }

    /// Appends all samples, the oldest first.
    pub fn write(&self, out: &mut String) {
        self.0.lock().lines.iter().for_each(|line| out.push_str(line));
    }
}

/// How many commands there were in a second, and how long they took.
fn rates(before: &Counted, now: &Counted) -> String {
    let counts: Vec<u64> = now.buckets.iter().zip(&before.buckets).map(|(now, before)| now - before).collect();
    let (calls, seconds) = (counts.iter().sum::<u64>(), (now.at_ns - before.at_ns) as f64 / 1e9);
    let mut text = format!("commands={:.1},", calls as f64 / seconds);
    if 0 < calls {
        let us = |percent| percentile_ns(&counts, percent) as f64 / 1000.0;
        // Writing to a string cannot fail.
        let _ = write!(text, "p50={:.3},p99={:.3},", us(50.0), us(99.0));
    }
    _ = write!(text, "forwarded={:.1},", (now.forwarded_count - before.forwarded_count) as f64 / seconds);
    text
}

/// Takes samples for as long as the server runs.
pub async fn record(server: Arc<Server>) {
    net::tasks::spawn(super::nodes::fetch_on_demand(Arc::clone(&server)));
    loop {
        server.process.history().add(&server);
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clients::distribution::bucket_of;

    #[test]
    fn rates_are_those_between_two_samples() {
        let counted = |seconds: u64, calls: u64| {
            let mut buckets = vec![0; BUCKET_COUNT];
            buckets[bucket_of(2_000)] = calls;
            Counted { at_ns: seconds * 1_000_000_000, buckets, forwarded_count: calls / 2 }
        };
        assert_eq!(rates(&counted(1, 10), &counted(6, 110)), "commands=20.0,p50=2.048,p99=2.048,forwarded=10.0,");
        assert_eq!(rates(&counted(1, 10), &counted(6, 10)), "commands=0.0,forwarded=0.0,");
    }
}
