//! `compare`: throughput, latency and server CPU per request of Valkey, Larder and the echo floor.
//!
//! It is a tool for comparing two builds. The manual publishes the figures of `tests.measure.commands` instead, because
//! that module uses Valkey's own load generator.
//!
//! For each sync mode and value size, all servers are started on the same core and filled with the same keys. Each cell
//! (operation, pipeline) is then measured in rounds: valkey, larder, floor, valkey, larder, floor … So a slow minute of
//! the machine affects all of them. Ratios are taken within a round. Only one server is under load at a time; the
//! others are idle. A baseline, if there is one, runs after Larder.
//!
//! Server CPU per request includes every thread of the server process, from just before the first request to just after
//! the last reply. Work that a server does later, such as an fsync each second, counts for the run in which it happens.
//! Two kinds of work would take minutes and are excluded: Valkey's append-only file is not rewritten, and Larder writes
//! a checkpoint between runs.

mod page;

use std::collections::BTreeMap;

use clap::Args;

use crate::cross_check;
use crate::error::Error;
use crate::load;
use crate::peer;
use crate::procfs;
use crate::resp::Reply;
use crate::server::{AofRewrite, Contestant, Launch, Place, Server, Sync};
use crate::setup::{self, Baseline, Setup};
use crate::stats::Spread;
use crate::workload::{Keys, Op, OpScript, Values};

/// Most bytes of all values together, so that all servers, their files and the page cache fit in memory.
const FILL_BYTES_MAX: u64 = 1 << 30;
/// Requests of a run without pipelining; a pipelined one has [`PIPELINED_FACTOR`] times as many.
const REQUESTS: u64 = 100_000;
const PIPELINED_FACTOR: u64 = 8;
/// Values of this size and more cost more per request and get a quarter of the requests.
const LARGE_VALUE_BYTES: usize = 1024;
const LARGE_VALUE_DIVISOR: u64 = 4;
/// Before an operation on one large collection is measured, this many elements for each key are written to it.
const WARM_UP_FACTOR: u64 = 3;
const WARM_UP_PIPELINE: u64 = 16;

/// Flags of `compare`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Sync modes to compare in
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Sync::Everysec])]
    sync: Vec<Sync>,
    /// Operations to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Op::Set, Op::Get, Op::Incr])]
    op: Vec<Op>,
    /// Requests under way per connection
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16], value_parser = clap::value_parser!(u64).range(1..=1024))]
    pipeline: Vec<u64>,
    /// Value sizes in bytes; operations without a value run only with the first
    #[arg(long, value_delimiter = ',', default_values_t = [64, 4096])]
    value_bytes: Vec<usize>,
    /// Connections
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Random keys out of so many (fewer if they would not fit: at most 1 GiB of values)
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Requests per run without pipelining [default: 100000; 8 times that with]
    #[arg(long)]
    requests: Option<u64>,
    /// Name of the report
    #[arg(long, default_value = "compare", value_name = "NAME")]
    page: String,
    /// Measure SET and GET with redis-benchmark as well, to check this load generator
    #[arg(long)]
    cross_check: bool,
    #[command(flatten)]
    baseline: Baseline,
}

impl Flags {
    /// All servers, in the order of a round.
    fn contestants(&self) -> Vec<Contestant> {
        let baseline = self.baseline.program.as_ref().map(|_| Contestant::Baseline);
        [Contestant::Peer, Contestant::Larder].into_iter().chain(baseline).chain([Contestant::Floor]).collect()
    }

    /// The operations that are measured with values of this size.
    fn ops(&self, value_bytes: usize) -> Vec<Op> {
        let is_first = self.value_bytes.first() == Some(&value_bytes);
        self.op.iter().copied().filter(|op| is_first || op.has_value()).collect()
    }

    fn keys(&self, setup: &Setup, value_bytes: usize) -> u64 {
        setup.scaled(self.keys).min(FILL_BYTES_MAX / value_bytes.max(1) as u64).max(1)
    }
}

/// The result of one run of one server.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Requests per second.
    pub throughput: f64,
    /// Server CPU per request.
    pub cpu_us: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    /// Part of the run in which the server used its core; well below 1 means that something else was the limit.
    busy: f64,
}

/// What is sent in one run.
#[derive(Clone, Copy, Debug)]
struct Load {
    op: Op,
    value_bytes: usize,
    pipeline: u64,
    keys: u64,
    requests: u64,
}

impl Load {
    fn new(setup: &Setup, flags: &Flags, op: Op, value_bytes: usize, pipeline: u64) -> Self {
        let factor = if 1 < pipeline { PIPELINED_FACTOR } else { 1 };
        let divisor = if LARGE_VALUE_BYTES <= value_bytes { LARGE_VALUE_DIVISOR } else { 1 };
        let requests = setup.scaled(flags.requests.unwrap_or(REQUESTS) * factor / divisor).max(1);
        Self { op, value_bytes, pipeline, keys: flags.keys(setup, value_bytes), requests }
    }

    fn name(&self) -> String {
        format!("{} P{}", self.op.name(), self.pipeline)
    }
}

/// One cell of the comparison: what was measured, and the samples of each server by round.
struct Cell {
    sync: Sync,
    load: Load,
    samples: BTreeMap<Contestant, Vec<Sample>>,
    cross_checks: BTreeMap<Contestant, Vec<cross_check::Sample>>,
}

impl Cell {
    fn values(&self, contestant: Contestant, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.samples[&contestant].iter().map(figure).collect()
    }

    fn spread(&self, contestant: Contestant, figure: fn(&Sample) -> f64) -> Spread {
        Spread::of(self.values(contestant, figure))
    }

    fn ratio(&self, contestant: Contestant, to: Contestant, figure: fn(&Sample) -> f64) -> Spread {
        Spread::of_ratios(&self.values(contestant, figure), &self.values(to, figure))
    }
}

/// Measures and writes the report, by default to `target/bench`.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    peer::identify(setup)?;
    let mut cells = Vec::new();
    for sync in &flags.sync {
        for value_bytes in flags.value_bytes.iter().filter(|bytes| !flags.ops(**bytes).is_empty()) {
            eprintln!("sync {}, values of {value_bytes} bytes", sync.name());
            cells.extend(measure_group(setup, flags, *sync, *value_bytes)?);
        }
    }
    page::write(&setup.unpublished(), flags, &cells)
}

fn measure_group(setup: &Setup, flags: &Flags, sync: Sync, value_bytes: usize) -> Result<Vec<Cell>, Error> {
    let contestants = flags.contestants();
    let places = contestants.iter().map(|_| Place::new(setup)).collect::<Result<Vec<Place>, Error>>()?;
    let mut servers = Vec::new();
    for (contestant, place) in contestants.into_iter().zip(&places) {
        let baseline = flags.baseline.launch(sync).filter(|launch| launch.contestant == contestant);
        let mut launch = baseline.unwrap_or_else(|| Launch::new(contestant, sync));
        launch.aof_rewrite = AofRewrite::Off;
        launch.floor_value_bytes = value_bytes;
        servers.push(start_filled(setup, flags, place, &launch, value_bytes)?);
    }
    let mut cells = Vec::new();
    for op in flags.ops(value_bytes) {
        let pipelined = Load::new(setup, flags, op, value_bytes, WARM_UP_PIPELINE);
        // Every run draws the same keys, so one run creates all counters.
        let requests = if op == Op::Incr { pipelined.requests } else { WARM_UP_FACTOR * pipelined.keys };
        for server in servers.iter().filter(|_| !op.uses_up()) {
            warm_up(flags, server, &pipelined, requests)?;
        }
        for pipeline in &flags.pipeline {
            let load = Load::new(setup, flags, op, value_bytes, *pipeline);
            cells.push(measure_cell(setup, flags, &servers, sync, load)?);
        }
    }
    Ok(cells)
}

fn start_filled(
    setup: &Setup,
    flags: &Flags,
    place: &Place,
    launch: &Launch,
    value_bytes: usize,
) -> Result<Server, Error> {
    let server = Server::start(setup, place, launch, 0)?;
    if launch.contestant.stores() {
        let keys = flags.keys(setup, value_bytes);
        setup::progress(&format!("filling {} with {keys} keys", launch.contestant.name()));
        setup::fill(&server, keys, Values { bytes: value_bytes, generation: 0 })?;
        checkpoint(&server)?;
    }
    Ok(server)
}

/// Fills the collection that an operation uses, so that its first round is like the others. If the operation removes
/// elements, this happens before each round.
fn warm_up(flags: &Flags, server: &Server, load: &Load, requests: u64) -> Result<(), Error> {
    let Some(filler) = load.op.filler().filter(|_| server.contestant().stores()) else { return Ok(()) };
    setup::progress(&format!("filling {} by {}", server.contestant().name(), filler.name()));
    let random = Keys::Random { count: load.keys };
    let mut script = OpScript::new(filler, load.value_bytes, random, WARM_UP_PIPELINE, requests);
    load::run_closed(server.port(), flags.connections, &mut script)?;
    checkpoint(server)
}

fn measure_cell(setup: &Setup, flags: &Flags, servers: &[Server], sync: Sync, load: Load) -> Result<Cell, Error> {
    let mut cell = Cell { sync, load, samples: BTreeMap::new(), cross_checks: BTreeMap::new() };
    let Load { op, value_bytes, pipeline, keys, requests } = load;
    for _ in 0..setup.rounds() {
        for server in servers {
            if op.uses_up() {
                let runs = if flags.cross_check { 2 } else { 1 };
                warm_up(flags, server, &load, runs * requests)?;
            }
            cell.samples.entry(server.contestant()).or_default().push(measure(flags, server, &load)?);
            if flags.cross_check && server.contestant().stores() {
                let check = cross_check::run(server, op, flags.connections, pipeline, value_bytes, keys, requests)?;
                checkpoint(server)?;
                if let Some(check) = check {
                    cell.cross_checks.entry(server.contestant()).or_default().push(check);
                }
            }
        }
    }
    let cpu = |who: &Contestant| format!("{} {:.2}", who.name(), cell.spread(*who, |s| s.cpu_us).median);
    let line: Vec<String> = cell.samples.keys().map(cpu).collect();
    setup::progress(&format!("{}: µs of server CPU per request: {}", load.name(), line.join(", ")));
    Ok(cell)
}

/// Makes Larder write a checkpoint now. Otherwise it would write one while another server is measured, or in the middle
/// of its own next run. Valkey's append-only file is not rewritten either.
fn checkpoint(server: &Server) -> Result<(), Error> {
    if !matches!(server.contestant(), Contestant::Larder | Contestant::Baseline) {
        return Ok(());
    }
    match server.client()?.call("SAVE")? {
        Reply::Error(reply) => Err(Error::Refused { reply }),
        _ => Ok(()),
    }
}

/// Measures one run. If it changed data, a checkpoint follows.
fn measure(flags: &Flags, server: &Server, load: &Load) -> Result<Sample, Error> {
    let keys = Keys::Random { count: load.keys };
    let mut script = OpScript::new(load.op, load.value_bytes, keys, load.pipeline, load.requests);
    let cpu_before = procfs::cpu_time(server.pid())?;
    let run = load::run_closed(server.port(), flags.connections, &mut script)?;
    let cpu = procfs::cpu_time(server.pid())?.saturating_sub(cpu_before).as_secs_f64();
    assert_eq!(run.requests, load.requests, "every request has its reply");
    if load.op.writes() {
        checkpoint(server)?;
    }
    Ok(Sample {
        throughput: run.throughput(),
        cpu_us: cpu * 1e6 / load.requests as f64,
        p50_us: run.latency_us(50.0),
        p99_us: run.latency_us(99.0),
        p999_us: run.latency_us(99.9),
        busy: cpu / run.elapsed.as_secs_f64(),
    })
}
