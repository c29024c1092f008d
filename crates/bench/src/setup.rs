//! What all measurements share: programs, cores, sizes and directories.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::Args;

use crate::error::Error;
use crate::load::{self, Run};
use crate::procfs;
use crate::report;
use crate::server::{Contestant, Launch, Server, Sync};
use crate::workload::{Expiry, FillScript, Values};

/// Rounds of a full run; figures are their medians.
const ROUNDS: u32 = 5;
/// Rounds with `--quick`.
const ROUNDS_QUICK: u32 = 2;
/// `--quick` divides counts of keys and requests by this.
const QUICK_DIVISOR: u64 = 10;
/// Connections that fill a server.
const FILL_CONNECTIONS: usize = 8;
/// Time for a server to finish its background work (flush, allocator, lazy frees).
const SETTLE: Duration = Duration::from_millis(1500);

/// The default directory of results that the manual does not show.
const UNPUBLISHED_DIR: &str = "target/bench";

/// Flags of every measurement.
#[derive(Args, Clone, Debug)]
pub struct Setup {
    /// The larder program, or anything that takes the flags of `larder serve`
    #[arg(long, default_value = "target/release/larder", value_name = "PROGRAM")]
    pub larder_command: String,
    /// The Valkey or Redis server program
    #[arg(long, visible_alias = "redis-command", default_value = "valkey-server", value_name = "PROGRAM")]
    pub valkey_command: String,
    /// The nginx program, for `http`
    #[arg(long, default_value = "nginx", value_name = "PROGRAM")]
    pub nginx_command: String,
    /// The wrk program, for `http`
    #[arg(long, default_value = "wrk", value_name = "PROGRAM")]
    pub wrk_command: String,
    /// The etcd program, for `cluster`
    #[arg(long, default_value = "etcd", value_name = "PROGRAM")]
    pub etcd_command: String,
    /// The MinIO server program, for `s3`
    #[arg(long, default_value = "minio", value_name = "PROGRAM")]
    pub minio_command: String,
    /// The Kvrocks program, for `disk`
    #[arg(long, default_value = "kvrocks", value_name = "PROGRAM")]
    pub kvrocks_command: String,
    /// The RabbitMQ server without its wrapper, for `queues`
    #[arg(long, default_value = "/usr/lib/rabbitmq/bin/rabbitmq-server", value_name = "PROGRAM")]
    pub rabbitmq_command: String,
    /// The beanstalkd program, for `queues`
    #[arg(long, default_value = "beanstalkd", value_name = "PROGRAM")]
    pub beanstalkd_command: String,
    /// The NATS server program, for `queues`
    #[arg(long, default_value = "nats-server", value_name = "PROGRAM")]
    pub nats_command: String,
    /// Core the servers run on
    #[arg(long, default_value_t = 0, value_name = "CORE")]
    pub server_core: usize,
    /// Core the load comes from
    #[arg(long, default_value_t = 1, value_name = "CORE")]
    pub load_core: usize,
    /// Let the scheduler place servers and load
    #[arg(long)]
    pub no_pin: bool,
    /// A tenth of the keys and requests, two rounds, results under target/bench: for trying things out
    #[arg(long)]
    pub quick: bool,
    /// Rounds per figure [default: 5, with --quick or for `disk` 2]
    #[arg(long, value_name = "COUNT")]
    rounds: Option<u32>,
    /// Where tables and plots go [default: docs/benchmarks, with --quick or for `compare` target/bench]
    #[arg(long, value_name = "DIR")]
    out_dir: Option<PathBuf>,
    /// Where data directories of the servers live while they run; must be on a real disk
    #[arg(long, default_value = "target/bench-data", value_name = "DIR")]
    pub work_dir: PathBuf,
}

impl Setup {
    /// Rounds for each figure.
    pub fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { ROUNDS_QUICK } else { ROUNDS }).max(1)
    }

    /// Returns this setup with another default for `--rounds`.
    pub fn with_default_rounds(&self, rounds: u32) -> Self {
        Self { rounds: self.rounds.or(Some(rounds)), ..self.clone() }
    }

    /// Returns this setup with a default for `--out-dir` that is outside the manual.
    pub fn unpublished(&self) -> Self {
        Self { out_dir: self.out_dir.clone().or_else(|| Some(UNPUBLISHED_DIR.into())), ..self.clone() }
    }

    /// Where tables and plots go.
    pub fn out_dir(&self) -> PathBuf {
        let default = if self.quick { UNPUBLISHED_DIR } else { "docs/benchmarks" };
        self.out_dir.clone().unwrap_or_else(|| default.into())
    }

    /// Unpins the calling thread, and returns this setup with `--no-pin`.
    pub fn unpinned(&self) -> Result<Self, Error> {
        procfs::unpin()?;
        Ok(Self { no_pin: true, ..self.clone() })
    }

    /// `count`, or less of it for a quick run.
    pub fn scaled(&self, count: u64) -> u64 {
        if self.quick { count.div_ceil(QUICK_DIVISOR) } else { count }
    }

    /// Pins the calling thread to the servers' core.
    pub fn pin_to_server_core(&self) -> Result<(), Error> {
        if self.no_pin { procfs::unpin() } else { procfs::pin(self.server_core) }
    }

    /// Pins the calling thread to the load's core.
    pub fn pin_to_load_core(&self) -> Result<(), Error> {
        if self.no_pin { procfs::unpin() } else { procfs::pin(self.load_core) }
    }
}

/// Flags of the measurements that can compare two builds of Larder.
#[derive(Args, Clone, Debug)]
pub struct Baseline {
    /// A second larder program, such as the previous release, that is measured in the same rounds
    #[arg(id = "baseline", long = "baseline", value_name = "PROGRAM")]
    pub program: Option<String>,
    /// The commit that the baseline was built from, for the page
    #[arg(long = "baseline-commit", value_name = "HASH", requires = "baseline")]
    commit: Option<String>,
}

impl Baseline {
    /// How to start it, if there is one.
    pub fn launch(&self, sync: Sync) -> Option<Launch> {
        let program = Some(self.program.clone()?);
        Some(Launch { program, ..Launch::new(Contestant::Baseline, sync) })
    }

    /// Its entry in a page's list of versions.
    pub fn version(&self) -> Option<(&'static str, String)> {
        let version = report::version(self.program.as_ref()?);
        let commit = self.commit.as_ref().map_or_default(|commit| format!(", commit {commit}"));
        Some((Contestant::Baseline.name(), format!("{version}{commit}")))
    }
}

/// Writes the keys `0..keys`, and checks that the server then counts `keys` keys.
pub fn fill(server: &Server, keys: u64, values: Values) -> Result<Run, Error> {
    let mut script = FillScript::new(0, keys, values, Expiry::Never);
    let run = load::run_closed(server.port(), FILL_CONNECTIONS, &mut script)?;
    settle();
    let counted = server.client()?.call_integer("DBSIZE")?;
    if counted == keys as i64 {
        return Ok(run);
    }
    Err(Error::WrongAnswer { detail: format!("{keys} keys were written, DBSIZE says {counted}") })
}

/// Waits until servers have finished their background work.
pub fn settle() {
    thread::sleep(SETTLE);
}

/// Prints one line of progress.
pub fn progress(text: &str) {
    eprintln!("  {text}");
}
