//! `disk`: ten times as much data as memory, with a limited page cache, compared with Kvrocks.
//!
//! ```text
//! for each type: start and fill both servers ─► for each load: warm up, then alternate between the servers
//! ```
//! A sample ends when its server is idle again. So it includes the compaction that its requests have started, and that
//! work does not slow the other server.

mod cache;
mod page;
mod script;

use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};

use self::cache::Cgroup;
use self::script::{Data, Fill, Kind, Load, Requests};
use crate::error::Error;
use crate::load::{self, Until};
use crate::procfs;
use crate::report::{mib, number};
use crate::server::{Contestant, Launch, Place, Server, Sync};
use crate::setup::{self, Setup};
use crate::workload::KEY_BYTES;

/// Fewer rounds than usual, because there are 22 loads.
const ROUNDS: u32 = 2;
/// The size of the data ÷ the memory.
const DATA_FACTOR: u64 = 10;
/// The size of a value with `--small-keys`.
const SMALL_VALUE_BYTES: u64 = 100;
/// A warm-up takes this part of a run's time.
const WARM_UP_DIVISOR: u32 = 4;
/// A server is idle if it writes nothing in this time, and uses less than a tenth of a core.
const IDLE_TIME: Duration = Duration::from_millis(200);
/// The same time for larder after writes. It compacts when it has been quiet for three seconds.
const IDLE_TIME_AFTER_WRITES: Duration = Duration::from_secs(4);
const IDLE_WAIT_MAX: Duration = Duration::from_mins(2);

/// Flags of `disk`.
#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_field_names, reason = "the fields name the flags")]
pub struct Flags {
    /// MiB of memory for each server, including its page cache
    #[arg(long, default_value_t = 128, value_parser = value_parser!(u64).range(96..))]
    memory_mib: u64,
    /// MiB of elements of each type [default: ten times the memory]
    #[arg(long)]
    data_mib: Option<u64>,
    /// larder's --maxmemory in MiB [default: larder derives it from the cgroup]
    #[arg(long)]
    maxmemory_mib: Option<u64>,
    /// Seconds of each run
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Types to measure
    #[arg(long, value_delimiter = ',', default_value = "string,hash,set,zset,list,stream")]
    types: Vec<Kind>,
    /// Measure many small keys instead: 16 + 100 bytes that do not compress, a third of them with a TTL
    #[arg(long, conflicts_with = "types")]
    small_keys: bool,
    /// Collections that share the elements of a type
    #[arg(long, default_value_t = 128, value_parser = value_parser!(u64).range(1..))]
    collections: u64,
    /// Bytes of each element of a collection
    #[arg(long, default_value_t = 800, value_parser = value_parser!(u64).range(64..))]
    element_bytes: u64,
    /// Bytes of each string
    #[arg(long, default_value_t = 4096, value_parser = value_parser!(u64).range(64..))]
    string_bytes: u64,
    /// When writes reach the disk; Kvrocks has no `everysec`, and then runs as with `os`
    #[arg(long, default_value = "os")]
    sync: Sync,
    /// Do not run Kvrocks
    #[arg(long)]
    larder_only: bool,
    /// Drop the page cache of the data files instead of limiting it
    #[arg(long)]
    no_cgroup: bool,
    /// Further flags of larder, separated by spaces
    #[arg(long, default_value = "", allow_hyphen_values = true, value_name = "FLAGS")]
    larder_flags: String,
    /// Further flags of Kvrocks, separated by spaces
    #[arg(long, default_value = "", allow_hyphen_values = true, value_name = "FLAGS")]
    kvrocks_flags: String,
}

impl Flags {
    fn data_bytes(&self, setup: &Setup) -> u64 {
        setup.scaled(self.data_mib.unwrap_or(self.memory_mib * DATA_FACTOR) << 20)
    }

    fn run_time(&self, setup: &Setup) -> Duration {
        Duration::from_millis(setup.scaled(self.seconds * 1000))
    }

    /// Larder comes first.
    fn contestants(&self) -> &'static [Contestant] {
        if self.larder_only { &[Contestant::Larder] } else { &[Contestant::Larder, Contestant::Kvrocks] }
    }

    /// The flags that fit a server into the memory, followed by those of the command line.
    fn settings(&self, contestant: Contestant) -> Vec<String> {
        let text = if contestant == Contestant::Kvrocks {
            // Each column family has its own write buffers, and a sorted set uses three. Archived logs only serve replicas.
            format!(
                "--rocksdb.block_cache_size {} --rocksdb.block_size 4096 --rocksdb.write_buffer_size {} \
                 --rocksdb.max_write_buffer_number 2 --rocksdb.max_total_wal_size {} --rocksdb.compression lz4 \
                 --rocksdb.compression_start_level 0 --rocksdb.wal_ttl_seconds 0 --rocksdb.wal_size_limit_mb 0 \
                 --rocksdb.rate_limiter_auto_tuned no {}",
                self.memory_mib / 4,
                self.memory_mib / 16,
                self.memory_mib,
                self.kvrocks_flags
            )
        } else {
            let limit_mib = self.maxmemory_mib.or(self.no_cgroup.then_some(self.memory_mib / 2));
            limit_mib.map_or_default(|limit| format!("--maxmemory {limit}mb ")) + &self.larder_flags
        };
        text.split_whitespace().map(String::from).collect()
    }
}

/// One run of one server. CPU time, and bytes read and written, are per request.
struct Sample {
    throughput: f64,
    cpu_us: f64,
    p99_ms: f64,
    read_bytes: f64,
    written_bytes: f64,
    disk_bytes: u64,
}

/// The samples of a load, by contestant and round.
struct Row {
    load: Load,
    samples: Vec<Vec<Sample>>,
}

/// A server with its resources. The fields are dropped in this order, because only an empty cgroup can be removed.
struct Subject {
    server: Server,
    place: Place,
    cgroup: Option<Cgroup>,
}

impl Subject {
    /// Starts a server and fills it.
    fn start(setup: &Setup, flags: &Flags, contestant: Contestant, data: Data) -> Result<Self, Error> {
        let name = contestant.name();
        let cgroup = (!flags.no_cgroup).then(|| Cgroup::create(name, flags.memory_mib << 20)).transpose()?;
        let launch = Launch {
            flags: flags.settings(contestant),
            cgroup: cgroup.as_ref().map(|cgroup| cgroup.dir.clone()),
            ..Launch::new(contestant, flags.sync)
        };
        let place = Place::new(setup)?;
        let mut server = Server::start(setup, &place, &launch, 0)?;
        let run = load::run_closed(server.port(), 1, &mut Fill::new(data)).map_err(|error| server.explain(error))?;
        wait_idle(&server, true)?;
        let disk_mib = mib(procfs::disk_bytes(&place.data_dir()));
        setup::progress(&format!("{:?}, {name}: filled in {:.1?}, {disk_mib} MiB on disk", data.kind, run.elapsed));
        Ok(Self { server, place, cgroup })
    }

    fn sample(&mut self, data: Data, load: Load, seed: u64, time: Duration) -> Result<Sample, Error> {
        let (pid, port, dir) = (self.server.pid(), self.server.port(), self.place.data_dir());
        let (cpu_before, io_before) = (procfs::cpu_time(pid)?, procfs::io(pid)?);
        let work = || {
            let mut script = Until { script: Requests::new(data, load, seed), end: Instant::now() + time };
            load::run_closed(port, load.connections, &mut script)
        };
        let run = if self.cgroup.is_some() { work() } else { cache::drop_during(&dir, work) };
        let run = run.map_err(|error| self.server.explain(error))?;
        wait_idle(&self.server, io_before.written_bytes < procfs::io(pid)?.written_bytes)?;
        let (io, requests) = (procfs::io(pid)?, run.requests as f64);
        Ok(Sample {
            throughput: run.throughput(),
            cpu_us: procfs::cpu_time(pid)?.saturating_sub(cpu_before).as_secs_f64() * 1e6 / requests,
            p99_ms: run.latency_us(99.0) / 1000.0,
            read_bytes: (io.read_bytes - io_before.read_bytes) as f64 / requests,
            written_bytes: (io.written_bytes - io_before.written_bytes) as f64 / requests,
            disk_bytes: procfs::disk_bytes(&dir),
        })
    }
}

fn wait_idle(server: &Server, has_written: bool) -> Result<(), Error> {
    let (pid, start) = (server.pid(), Instant::now());
    let may_compact = has_written && server.contestant() != Contestant::Kvrocks;
    let (idle_time, mut idle_since) = (if may_compact { IDLE_TIME_AFTER_WRITES } else { IDLE_TIME }, start);
    while start.elapsed() < IDLE_WAIT_MAX {
        let (cpu, written_bytes) = (procfs::cpu_time(pid)?, procfs::io(pid)?.written_bytes);
        thread::sleep(IDLE_TIME);
        if cpu + IDLE_TIME / 10 <= procfs::cpu_time(pid)? || procfs::io(pid)?.written_bytes != written_bytes {
            idle_since = Instant::now();
        } else if idle_time <= idle_since.elapsed() {
            return Ok(());
        }
    }
    setup::progress(&format!("{} is still busy, which distorts the next run", server.contestant().name()));
    Ok(())
}

/// Measures each type, and writes the section `disk` or `small-keys`.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    let (setup, mut flags) = (setup.with_default_rounds(ROUNDS), flags.clone());
    if !flags.larder_only {
        let version = std::process::Command::new(&setup.kvrocks_command).arg("--version").output();
        version.map_err(Error::io("run Kvrocks (install it from conda-forge, or pass --kvrocks-command)"))?;
    }
    if !flags.no_cgroup
        && let Err(error) = Cgroup::create("probe", flags.memory_mib << 20)
    {
        setup::progress(&format!("{error}; dropping the page cache instead"));
        flags.no_cgroup = true;
    }
    let mut rows = Vec::new();
    for kind in if flags.small_keys { &[Kind::SmallKey][..] } else { &flags.types } {
        rows.extend(measure(&setup, &flags, *kind)?);
    }
    page::write(&setup, &flags, &rows)
}

fn measure(setup: &Setup, flags: &Flags, kind: Kind) -> Result<Vec<Row>, Error> {
    let (key_bytes, element_bytes) = match kind {
        Kind::SmallKey => (KEY_BYTES as u64, SMALL_VALUE_BYTES),
        Kind::String => (0, flags.string_bytes),
        _ => (0, flags.element_bytes),
    };
    let length = flags.data_bytes(setup).div_ceil((key_bytes + element_bytes) * flags.collections).max(1);
    let data = Data { kind, collections: flags.collections, length, element_bytes: element_bytes as usize };
    let subjects = flags.contestants().iter().map(|contestant| Subject::start(setup, flags, *contestant, data));
    let mut subjects = subjects.collect::<Result<Vec<_>, _>>()?;
    // Both servers get the same requests. Each run has a new seed, or it would find the previous run's keys in the cache.
    let (mut rows, mut seed, time) = (Vec::new(), 0, flags.run_time(setup));
    for load in data.loads() {
        let mut row = Row { load, samples: Vec::new() };
        seed += 1;
        for subject in &mut subjects {
            subject.sample(data, load, seed, time / WARM_UP_DIVISOR)?;
            row.samples.push(Vec::new());
        }
        for _ in 0..setup.rounds() {
            seed += 1;
            for (subject, samples) in subjects.iter_mut().zip(&mut row.samples) {
                let sample = subject.sample(data, load, seed, time)?;
                let figures =
                    [sample.throughput, sample.cpu_us, sample.p99_ms, sample.read_bytes, sample.written_bytes];
                let [rate, cpu, p99, read, written] = figures.map(number);
                let name = subject.server.contestant().name();
                setup::progress(&format!(
                    "{load}, {name}: {rate}/s, CPU {cpu} µs, p99 {p99} ms, {read} bytes read, {written} written"
                ));
                samples.push(sample);
            }
        }
        rows.push(row);
    }
    Ok(rows)
}
