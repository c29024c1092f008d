//! `larder-bench`: measures Larder, Valkey and an echo floor side by side and writes tables and plots.
//!
//! - `setup`, `server`, `peer`: who is measured and how it is started; `procfs`: what the kernel knows of it
//! - `load`, `connection`, `workload`, `resp`, `client`, `cross_check`, `wrk`: where the load comes from
//! - `floor`: the server that stores nothing
//! - `compare`, `memory`, `elements`, `restart`, `spill`, `pauses`, `http`: one measurement each, of a server
//! - `disk`: more data than memory with a limited page cache, compared with Kvrocks
//! - `cluster`: three nodes beside three members of etcd
//! - `shards`: the same writes on 3, 6 and 9 nodes, compared with a Valkey Cluster
//! - `blobs`: a large file, beside nginx
//! - `s3`: requests of the S3 API, compared with MinIO
//! - `queues`: jobs, beside RabbitMQ and beanstalkd
//! - `engine`, `threads`: the engine without a server, in this process
//! - `stats`, `report`, `section`, `svg`: from samples to pages; `chart`: from pages to the chart in README
//!
//! Deliberately shares no code with the server, `engine` aside: a bench that used the server's own parser could not see
//! its faults.
//! Measurements run on one machine over loopback, where no network hides what a server costs.
#![allow(clippy::disallowed_methods, reason = "the bench is made of clocks, sockets, files and processes")]

mod blobs;
mod chart;
mod client;
mod cluster;
mod compare;
mod connection;
mod cross_check;
mod disk;
mod elements;
mod engine;
mod error;
mod floor;
mod http;
mod load;
mod memory;
mod pauses;
mod peer;
mod procfs;
mod queues;
mod report;
mod resp;
mod restart;
mod s3;
mod section;
mod server;
mod setup;
mod shards;
mod spill;
mod stats;
mod svg;
mod workload;
mod wrk;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, FromArgMatches, Parser, Subcommand};

use crate::error::Error;
use crate::setup::Setup;

/// The flags of the two sections that no command writes by default.
const SMALL_KEYS: &[&str] = &["--small-keys", "--seconds", "12"];
const CLUSTER_DELAY: &[&str] = &["--round-trip-ms", "1", "--pipeline", "1"];

/// The server's, since `engine` measures what the server runs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures Larder against Valkey on this machine and writes docs/benchmarks.
///
/// Build the server first (cargo build --release -p server) and let nothing else run: servers are pinned to one core,
/// the load to another. Every measurement writes its section of a Markdown page, and its plots; it names the machine, the versions and
/// the command that repeats it.
#[derive(Parser)]
#[command(name = "larder-bench", version, after_help = "Run it from the root of the repository.")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Every measurement that the manual shows, one after the other, and then the chart
    All {
        #[command(flatten)]
        setup: Setup,
    },
    /// Throughput, latency and server CPU per request, compared with Valkey or another build; writes to target/bench
    Compare {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: compare::Flags,
    },
    /// Memory per key, with values resident and spilled
    Memory {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: memory::Flags,
    },
    /// Memory per element of large collections
    Elements {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: elements::Flags,
    },
    /// Time from starting a server until it answers with all its keys
    Restart {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: restart::Flags,
    },
    /// Tail latency of a paced load during checkpoint, merge, table growth and mass expiry
    Pauses {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: pauses::Flags,
    },
    /// Much more data than memory, every value verified
    Spill {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: spill::Flags,
    },
    /// Ten times as much data as memory with a limited page cache, compared with Kvrocks
    Disk {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: disk::Flags,
    },
    /// Get and put of the engine alone, in this process, and synced puts by one writer and by many
    Engine {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: engine::Flags,
    },
    /// SET and GET of the engine alone, by one thread and by two
    Threads {
        #[command(flatten)]
        setup: Setup,
    },
    /// Requests over HTTP beside nginx answering a constant, and hustdb's API for five value sizes
    Http {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: http::Flags,
    },
    /// Writes that are synced on a majority of three nodes, compared with etcd and a single node; reads at each role
    Cluster {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: cluster::Flags,
    },
    /// The work and the memory of the busiest node, for the same writes on 3, 6 and 9 nodes
    Shards {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: shards::Flags,
    },
    /// A large file up and down over HTTP, beside nginx
    Blobs {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: blobs::Flags,
    },
    /// PUT, GET and LIST through the S3 API, compared with MinIO
    S3 {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: s3::Flags,
    },
    /// Jobs that are added, taken and acknowledged, beside RabbitMQ and beanstalkd, each synced to disk
    Queues {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        flags: queues::Flags,
    },
    /// Draw the chart of README from the measurements of commands, cluster, queues and s3; measures nothing
    Chart {
        /// Where the pages are, and where the chart goes
        #[arg(long, default_value = "docs/benchmarks", value_name = "DIR")]
        out_dir: PathBuf,
    },
    /// Serve as the echo floor: parse, answer, store nothing
    Floor {
        /// Port of the loopback address
        #[arg(long)]
        port: u16,
        /// Bytes of each GET reply
        #[arg(long, default_value_t = 64)]
        value_bytes: usize,
    },
}

fn main() -> ExitCode {
    match run(Cli::parse().task) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("larder-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<(), Error> {
    match task {
        Task::All { setup } => run_all(&setup),
        Task::Compare { setup, flags } => compare::run(&setup, &flags),
        Task::Memory { setup, flags } => memory::run(&setup, &flags),
        Task::Elements { setup, flags } => elements::run(&setup, &flags),
        Task::Restart { setup, flags } => restart::run(&setup, &flags),
        Task::Pauses { setup, flags } => pauses::run(&setup, &flags),
        Task::Spill { setup, flags } => spill::run(&setup, &flags),
        Task::Disk { setup, flags } => disk::run(&setup, &flags),
        Task::Engine { setup, flags } => engine::run(&setup, &flags),
        Task::Threads { setup } => engine::threads::run(&setup),
        Task::Http { setup, flags } => http::run(&setup, &flags),
        Task::Cluster { setup, flags } => cluster::run(&setup, &flags),
        Task::Shards { setup, flags } => shards::run(&setup, &flags),
        Task::Blobs { setup, flags } => blobs::run(&setup, &flags),
        Task::S3 { setup, flags } => s3::run(&setup, &flags),
        Task::Queues { setup, flags } => queues::run(&setup, &flags),
        Task::Chart { out_dir } => chart::run(&out_dir),
        Task::Floor { port, value_bytes } => floor::serve(port, value_bytes),
    }
}

fn run_all(setup: &Setup) -> Result<(), Error> {
    memory::run(setup, &flags(&[]))?;
    elements::run(setup, &flags(&[]))?;
    restart::run(setup, &flags(&[]))?;
    pauses::run(setup, &flags(&[]))?;
    spill::run(setup, &flags(&[]))?;
    disk::run(setup, &flags(&[]))?;
    disk::run(setup, &flags(SMALL_KEYS))?;
    engine::run(setup, &flags(&[]))?;
    engine::threads::run(setup)?;
    http::run(setup, &flags(&[]))?;
    s3::run(setup, &flags(&[]))?;
    // The remaining sections are published for servers that can use all cores.
    let setup = &setup.unpinned()?;
    blobs::run(setup, &flags(&[]))?;
    cluster::run(setup, &flags(&[]))?;
    cluster::run(setup, &flags(CLUSTER_DELAY))?;
    shards::run(setup, &flags(&[]))?;
    queues::run(setup, &flags(&[]))?;
    match chart::run(&setup.out_dir()) {
        // A new directory lacks the section of `tests.measure.commands`.
        Err(missing @ Error::NoPage { .. }) => {
            eprintln!("the chart is not drawn: {missing}");
            Ok(())
        }
        drawn => drawn,
    }
}

/// Parses the flags of one measurement.
fn flags<F: Args + FromArgMatches>(args: &[&str]) -> F {
    let matches = F::augment_args(clap::Command::new("flags").no_binary_name(true)).get_matches_from(args);
    F::from_arg_matches(&matches).expect("every flag has a default or is optional")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_measurement_has_defaults() {
        let _: (compare::Flags, memory::Flags) = (flags(&[]), flags(&[]));
        let _: (restart::Flags, pauses::Flags, spill::Flags) = (flags(&[]), flags(&[]), flags(&[]));
        let _: (engine::Flags, elements::Flags, http::Flags) = (flags(&[]), flags(&[]), flags(&[]));
        let _: (cluster::Flags, queues::Flags, s3::Flags) = (flags(&[]), flags(&[]), flags(&[]));
        let _: (shards::Flags, disk::Flags) = (flags(&[]), flags(&[]));
        let _: (disk::Flags, cluster::Flags) = (flags(SMALL_KEYS), flags(CLUSTER_DELAY));
    }

    #[test]
    fn compare_writes_outside_the_manual_by_default() {
        let out_dir = |args| flags::<Setup>(args).unpublished().out_dir();
        assert_eq!(out_dir(&[]), PathBuf::from("target/bench"));
        assert_eq!(out_dir(&["--out-dir", "results"]), PathBuf::from("results"));
    }
}
