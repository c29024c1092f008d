//! `cluster`: the cost of replication. Three nodes of Larder are compared with three members of etcd and with a single
//! node that syncs every write. Then reads at the leader are compared with reads through a follower and at a single node.
//!
//! All servers run all the time and are measured in turn: etcd, larder, single node, etcd ... The speed of a disk changes
//! from minute to minute, so each round begins with the time of one sync. Ratios are taken within a round.
//!
//! Members and load share all cores. If three members were pinned to one core, they would wait for that core, not for the
//! disk. The load takes CPU time away from the members, so the page states how much it used.

mod delay;
mod etcd;
mod members;
mod page;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::fs::{FallocateFlags, fallocate};

use self::etcd::{PIPELINE_MAX, Puts, VALUE_BYTES_MAX};
use self::members::Members;
use crate::error::Error;
use crate::load::{self, Run, Script, Until};
use crate::procfs;
use crate::server::{Contestant, Launch, Server, Sync};
use crate::setup::{self, Baseline, Setup};
use crate::stats::Spread;
use crate::workload::{Keys, Op, OpScript, Values};
use crate::wrk;

/// Clients that read, and the size of the values that they read.
const READ_CLIENTS: usize = 50;
const READ_VALUE_BYTES: usize = 64;
/// Time for the work that is left after the last reply: followers apply writes, and etcd writes its database. This work
/// counts as CPU time of the run.
const REST: Duration = Duration::from_millis(150);
/// If the leader changes in so many runs of one measurement, the measurement fails.
const ATTEMPTS_MAX: usize = 5;
/// So many syncs are timed, each after a write of so many bytes. The fastest one counts: on a busy machine, most of the time
/// of the others is waiting for a core, so a limit that rests on them would be too easy to keep.
const SYNCS: u64 = 64;
const SYNC_BYTES: usize = 128;

/// Flags of `cluster`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Clients that write, each with a connection of its own
    #[arg(long, value_delimiter = ',', default_values_t = [1, 50])]
    clients: Vec<usize>,
    /// Requests in flight per client
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16], value_parser = clap::value_parser!(u64).range(1..=PIPELINE_MAX))]
    pipeline: Vec<u64>,
    /// Value sizes in bytes, at most 1024
    #[arg(long, value_delimiter = ',', default_values_t = [64], value_parser = clap::value_parser!(u64).range(1..=VALUE_BYTES_MAX as u64))]
    value_bytes: Vec<u64>,
    /// Seconds of each run
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Random keys out of so many
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Add this round-trip time between the members, and write the section `cluster-delay`
    #[arg(long, default_value_t = 0)]
    round_trip_ms: u64,
    #[command(flatten)]
    baseline: Baseline,
}

impl Flags {
    fn round_trip(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms)
    }

    fn time(&self, setup: &Setup) -> Duration {
        Duration::from_secs_f64(self.seconds) / if setup.quick { 10 } else { 1 }
    }
}

/// What one run showed.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// Requests per second.
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
    /// CPU of all members per request.
    cpu_us: f64,
    /// CPU of the load per request.
    load_us: f64,
}

/// Where a load is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    /// The leader of etcd.
    Etcd,
    /// A Larder without a cluster, with `--sync always`.
    Single,
    /// The leader of three Larder nodes.
    Leader,
    /// One of their followers.
    Follower,
    /// The leader of three nodes of the baseline.
    BaselineLeader,
    /// One of their followers.
    BaselineFollower,
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Single => "single node",
            Self::Leader => "larder",
            Self::Follower => "larder, follower",
            Self::BaselineLeader => "baseline",
            Self::BaselineFollower => "baseline, follower",
        }
    }

    /// The member that gets the load, if the cluster has a leader.
    fn server(self, members: &Members) -> Result<Option<&Server>, Error> {
        if matches!(self, Self::Follower | Self::BaselineFollower) { members.follower() } else { members.leader() }
    }
}

/// The runs of all sides under one load.
struct Cell {
    clients: usize,
    pipeline: u64,
    value_bytes: usize,
    /// The fastest of [`SYNCS`] syncs before each round.
    sync_us: Vec<f64>,
    samples: BTreeMap<Side, Vec<Sample>>,
}

impl Cell {
    fn new(clients: usize, pipeline: u64, value_bytes: usize) -> Self {
        Self { clients, pipeline, value_bytes, sync_us: vec![], samples: BTreeMap::new() }
    }

    fn values(&self, side: Side, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.samples[&side].iter().map(figure).collect()
    }

    fn spread(&self, side: Side, figure: fn(&Sample) -> f64) -> Spread {
        Spread::of(self.values(side, figure))
    }

    fn ratio(&self, side: Side, to: Side, figure: fn(&Sample) -> f64) -> Spread {
        Spread::of_ratios(&self.values(side, figure), &self.values(to, figure))
    }

    fn report(&self) {
        let rate = |side: &Side| format!("{} {:.0}/s", side.name(), self.spread(*side, |s| s.per_s).median);
        let rates: Vec<String> = self.samples.keys().map(rate).collect();
        setup::progress(&format!("{} clients × {}: {}", self.clients, self.pipeline, rates.join("; ")));
    }
}

/// Measures and writes the section `cluster` and its plot.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    let etcd = Command::new(&setup.etcd_command).arg("--version").output();
    etcd.map_err(|source| wrk::unavailable(source, &setup.etcd_command, "etcd-server"))?;
    let setup = &setup.unpinned()?;
    let busy = procfs::load_average()?;
    let mut writes = Vec::new();
    for value_bytes in flags.value_bytes.iter().map(|bytes| *bytes as usize) {
        eprintln!("values of {value_bytes} bytes");
        writes.extend(measure_writes(setup, flags, value_bytes)?);
    }
    if 0 < flags.round_trip_ms {
        return page::write_delayed(setup, flags, &writes);
    }
    eprintln!("reads");
    let reads = measure_reads(setup, flags)?;
    page::write(setup, flags, busy, &writes, &reads)
}

/// Starts a single node, a cluster, and the baseline's cluster if there is a baseline.
fn start_larders(setup: &Setup, flags: &Flags) -> Result<Vec<(Side, Members)>, Error> {
    // Members of a cluster always sync before they acknowledge, so they have the default setting.
    let cluster = Members::larder(setup, &Launch::new(Contestant::Larder, Sync::Everysec), flags.round_trip())?;
    let mut sides = vec![(Side::Single, Members::single(setup)?), (Side::Leader, cluster)];
    if let Some(launch) = flags.baseline.launch(Sync::Everysec) {
        sides.push((Side::BaselineLeader, Members::larder(setup, &launch, flags.round_trip())?));
    }
    Ok(sides)
}

fn measure_writes(setup: &Setup, flags: &Flags, value_bytes: usize) -> Result<Vec<Cell>, Error> {
    let mut sides = vec![(Side::Etcd, Members::etcd(setup, flags.round_trip())?)];
    sides.extend(start_larders(setup, flags)?);
    let time = flags.time(setup);
    let write = |side: Side, members: &Members, clients: usize, pipeline: u64| {
        if side == Side::Etcd {
            measure(side, members, clients, || until(time, Puts::new(clients, value_bytes, flags.keys, pipeline)))
        } else {
            measure(side, members, clients, || until(time, commands(Op::Set, value_bytes, flags.keys, pipeline)))
        }
    };
    for (side, members) in &sides {
        write(*side, members, READ_CLIENTS, PIPELINE_MAX)?;
    }
    let mut cells = Vec::new();
    for pipeline in &flags.pipeline {
        for clients in &flags.clients {
            let mut cell = Cell::new(*clients, *pipeline, value_bytes);
            for _ in 0..setup.rounds() {
                cell.sync_us.push(sync_us(&setup.work_dir)?);
                for (side, members) in &sides {
                    cell.samples.entry(*side).or_default().push(write(*side, members, *clients, *pipeline)?);
                }
            }
            cell.report();
            cells.push(cell);
        }
    }
    Ok(cells)
}

fn measure_reads(setup: &Setup, flags: &Flags) -> Result<Vec<Cell>, Error> {
    let larders = start_larders(setup, flags)?;
    let mut sides = Vec::new();
    for (side, members) in &larders {
        let leader = members.leader()?.ok_or_else(leaderless)?;
        setup::fill(leader, flags.keys, Values { bytes: READ_VALUE_BYTES, generation: 0 })?;
        sides.push((*side, members));
        match side {
            Side::Leader => sides.push((Side::Follower, members)),
            Side::BaselineLeader => sides.push((Side::BaselineFollower, members)),
            _ => {}
        }
    }
    let mut cells = Vec::new();
    for pipeline in &flags.pipeline {
        let mut cell = Cell::new(READ_CLIENTS, *pipeline, READ_VALUE_BYTES);
        for _ in 0..setup.rounds() {
            for (side, members) in &sides {
                let get = || until(flags.time(setup), commands(Op::Get, READ_VALUE_BYTES, flags.keys, *pipeline));
                cell.samples.entry(*side).or_default().push(measure(*side, members, READ_CLIENTS, get)?);
            }
        }
        cell.report();
        cells.push(cell);
    }
    Ok(cells)
}

fn commands(op: Op, value_bytes: usize, keys: u64, pipeline: u64) -> OpScript {
    OpScript::new(op, value_bytes, Keys::Random { count: keys }, pipeline, u64::MAX)
}

fn until<S>(time: Duration, script: S) -> Until<S> {
    Until { script, end: Instant::now() + time }
}

/// Loads one member. If the leader changes meanwhile, the run is repeated.
fn measure<S: Script>(side: Side, members: &Members, clients: usize, script: impl Fn() -> S) -> Result<Sample, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let (Some(leader), Some(server)) = (members.leader()?, side.server(members)?) else {
            thread::sleep(REST);
            continue;
        };
        let (cpu_before, load_before) = (members.cpu_time()?, own_cpu_time()?);
        let run = load::run_closed(server.port(), clients, &mut script());
        let load = own_cpu_time()?.saturating_sub(load_before);
        thread::sleep(REST);
        let cpu = members.cpu_time()?.saturating_sub(cpu_before);
        if members.leader()?.is_some_and(|now| now.pid() == leader.pid()) {
            return Ok(sample(&run?, cpu, load));
        }
        setup::progress("the leader has changed: once more");
    }
    Err(leaderless())
}

fn sample(run: &Run, cpu: Duration, load: Duration) -> Sample {
    let per_request = |time: Duration| time.as_secs_f64() * 1e6 / run.requests as f64;
    Sample {
        per_s: run.throughput(),
        p50_us: run.latency_us(50.0),
        p99_us: run.latency_us(99.0),
        cpu_us: per_request(cpu),
        load_us: per_request(load),
    }
}

fn leaderless() -> Error {
    Error::WrongAnswer { detail: "no member of the cluster led for long enough".into() }
}

fn own_cpu_time() -> Result<Duration, Error> {
    procfs::cpu_time(std::process::id())
}

/// Time to write a few bytes to allocated space and to sync them, as a journal does: the fastest of [`SYNCS`] attempts.
pub fn sync_us(dir: &Path) -> Result<f64, Error> {
    let file: File = tempfile::tempfile_in(dir).map_err(Error::io("create a file to sync"))?;
    fallocate(&file, FallocateFlags::empty(), 0, SYNCS * SYNC_BYTES as u64)
        .map_err(|error| Error::Io { op: "allocate a file to sync", source: error.into() })?;
    let one_sync = |index| {
        let start = Instant::now();
        file.write_all_at(&[1; SYNC_BYTES], index * SYNC_BYTES as u64)?;
        file.sync_data()?;
        Ok(start.elapsed().as_secs_f64() * 1e6)
    };
    let times = (0..SYNCS).map(one_sync).collect::<Result<Vec<f64>, std::io::Error>>();
    Ok(Spread::of(times.map_err(Error::io("sync a file"))?).min)
}
