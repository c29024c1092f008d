//! The cost of a second worker thread: the same pipelined load on a Larder with one worker and on one with two.
//!
//! Neither server is pinned, so the number of workers is their only difference.

use super::{Cell, Flags, Load, Sample, measure, start_filled};
use crate::error::Error;
use crate::report::{Table, number};
use crate::server::{Contestant, Launch, Place, Sync};
use crate::setup::Setup;
use crate::stats::Spread;
use crate::workload::Op;

const WORKER_COUNTS: [usize; 2] = [1, 2];
/// The loads that are repeated: small values, where locks and shared cache lines weigh most.
pub const VALUE_BYTES: usize = 64;
const PIPELINE: u64 = 16;

/// One load, and the samples for each of [`WORKER_COUNTS`] by round.
pub struct Scaling {
    load: Load,
    samples: [Vec<Sample>; WORKER_COUNTS.len()],
}

/// Repeats the pipelined GET and SET among `cells`, if there are any.
pub fn measure_all(setup: &Setup, flags: &Flags, cells: &[Cell]) -> Result<Vec<Scaling>, Error> {
    let is_repeated = |load: &Load| {
        matches!(load.op, Op::Get | Op::Set) && (load.value_bytes, load.pipeline) == (VALUE_BYTES, PIPELINE)
    };
    let loads = cells.iter().filter(|cell| cell.sync == Sync::Everysec).map(|cell| cell.load).filter(is_repeated);
    let mut scalings: Vec<Scaling> = loads.map(|load| Scaling { load, samples: Default::default() }).collect();
    if scalings.is_empty() {
        return Ok(scalings);
    }
    eprintln!("one and two worker threads");
    let places = [Place::new(setup)?, Place::new(setup)?];
    let mut servers = Vec::new();
    for (count, place) in WORKER_COUNTS.into_iter().zip(&places) {
        let launch = Launch { workers: Some(count), ..Launch::new(Contestant::Larder, Sync::Everysec) };
        servers.push(start_filled(setup, flags, place, &launch, VALUE_BYTES)?);
    }
    for scaling in &mut scalings {
        for _ in 0..setup.rounds() {
            for (server, samples) in servers.iter().zip(&mut scaling.samples) {
                samples.push(measure(flags, server, &scaling.load)?);
            }
        }
    }
    Ok(scalings)
}

/// A row for each load and number of workers.
pub fn table(scalings: &[Scaling]) -> Table {
    let mut table =
        Table::new(&["request", "workers", "thousand/s", "p99 µs", "CPU µs/request", "busy", "CPU ÷ one worker"]);
    for scaling in scalings {
        let values = |at: usize, figure: fn(&Sample) -> f64| scaling.samples[at].iter().map(figure).collect::<Vec<_>>();
        for (at, count) in WORKER_COUNTS.into_iter().enumerate() {
            table.row([
                scaling.load.name(),
                count.to_string(),
                Spread::of(values(at, |s| s.throughput / 1000.0)).to_string(),
                number(Spread::of(values(at, |s| s.p99_us)).median),
                Spread::of(values(at, |s| s.cpu_us)).to_string(),
                number(Spread::of(values(at, |s| s.busy)).median),
                Spread::of_ratios(&values(at, |s| s.cpu_us), &values(0, |s| s.cpu_us)).to_string(),
            ]);
        }
    }
    table
}
