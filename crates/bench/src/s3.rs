//! `s3`: PUT, GET and LIST through the S3 API, compared with MinIO.
//!
//! Both servers get the same signed requests, and sync every object before they respond. Every response is verified.

mod client;

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use self::client::S3Client;
use crate::error::Error;
use crate::procfs;
use crate::report::{Page, SummaryRow, Table};
use crate::server::{Contestant, Launch, Place, S3_KEY_ID, S3_SECRET, Server, Sync, free_port};
use crate::setup::{Setup, progress, settle};
use crate::stats::Spread;

/// The name of each object size, its bytes, and how many such objects are stored.
const SIZES: [(&str, usize, u64); 3] =
    [("4 KiB", 4 << 10, 5000), ("256 KiB", 256 << 10, 1000), ("16 MiB", 16 << 20, 32)];
const OPERATIONS: [&str; 3] = ["PUT", "GET", "LIST"];
/// The most objects in a listing.
const PAGE_COUNT_MAX: u64 = 1000;

/// Flags of `s3`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Connections, each with one request at a time
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Duration of each run of GET and of LIST, in milliseconds
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    read_ms: u64,
}

/// One run of one operation.
#[derive(Clone, Copy, Debug)]
struct Sample {
    requests_per_second: f64,
    /// Server CPU time per request.
    cpu_us: f64,
}

/// When a run ends.
#[derive(Clone, Copy)]
enum Until {
    Requests(u64),
    Elapsed(Duration),
}

/// A running server, and how it is loaded.
struct Target {
    server: Server,
    port: u16,
    connections: u16,
}

impl Target {
    fn start(setup: &Setup, flags: &Flags, place: &Place, contestant: Contestant) -> Result<Target, Error> {
        let (mut launch, mut port) = (Launch::new(contestant, Sync::Always), place.port);
        if contestant == Contestant::Larder {
            port = free_port()?;
            let flags = ["--s3-port", &port.to_string(), "--s3-root-user", S3_KEY_ID, "--s3-root-password", S3_SECRET];
            launch.flags = flags.map(String::from).to_vec();
        }
        Ok(Target { server: Server::start(setup, place, &launch, 0)?, port, connections: flags.connections })
    }

    /// Calls `request` with consecutive numbers, on all connections. The CPU time includes the background work that follows.
    fn measure(
        &self,
        until: Until,
        request: impl Fn(&mut S3Client, u64) -> Result<(), Error> + std::marker::Sync,
    ) -> Result<Sample, Error> {
        let (next, cpu, begun) = (AtomicU64::new(0), procfs::cpu_time(self.server.pid())?, Instant::now());
        let work = || -> Result<u64, Error> {
            let (mut client, mut done) = (S3Client::connect(self.port)?, 0);
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                match until {
                    Until::Requests(count) if count <= number => return Ok(done),
                    Until::Elapsed(time) if 0 < number && time <= begun.elapsed() => return Ok(done),
                    _ => request(&mut client, number)?,
                }
                done += 1;
            }
        };
        let count = thread::scope(|scope| {
            let workers: Vec<_> = (0..self.connections).map(|_| scope.spawn(work)).collect();
            workers
                .into_iter()
                .map(|worker| worker.join().expect("a client does not panic"))
                .sum::<Result<u64, Error>>()
        })? as f64;
        let took = begun.elapsed();
        if matches!(until, Until::Requests(_)) {
            settle();
        }
        let cpu = procfs::cpu_time(self.server.pid())?.saturating_sub(cpu);
        Ok(Sample { requests_per_second: count / took.as_secs_f64(), cpu_us: cpu.as_secs_f64() * 1e6 / count })
    }

    /// Runs the [`OPERATIONS`] in a new bucket with `count` objects.
    fn run(&self, body: &[u8], count: u64, read_time: Duration) -> Result<[Sample; 3], Error> {
        let bucket = format!("/bytes-{}", body.len());
        let path = |number: u64| format!("{bucket}/object-{:06}", number % count);
        let ensure = |is_right: bool, detail: &str| {
            is_right.then_some(()).ok_or_else(|| Error::WrongAnswer { detail: detail.into() })
        };
        S3Client::connect(self.port)?.request("PUT", &bucket, "", b"")?;
        let put = self.measure(Until::Requests(count), |client, number| {
            client.request("PUT", &path(number), "", body).map(drop)
        })?;
        let get = self.measure(Until::Elapsed(read_time), |client, number| {
            ensure(client.request("GET", &path(number), "", b"")? == body, "an object has other bytes")
        })?;
        let list = self.measure(Until::Elapsed(read_time), |client, _| {
            let listed =
                memchr::memmem::find_iter(client.request("GET", &bucket, "list-type=2", b"")?, "<Key>").count();
            ensure(listed as u64 == count.min(PAGE_COUNT_MAX), "a listing has another number of objects")
        })?;
        Ok([put, get, list])
    }
}

/// Bytes that do not compress.
fn body_of(bytes: usize) -> Vec<u8> {
    let states =
        std::iter::successors(Some(1u64), |state| Some(state.wrapping_mul(6364136223846793005).wrapping_add(1)));
    states.take(bytes).map(|state| (state >> 56) as u8).collect()
}

/// One sample for each size and operation, from a new server.
fn round(setup: &Setup, flags: &Flags, contestant: Contestant) -> Result<Vec<Sample>, Error> {
    let place = Place::new(setup)?;
    let target = Target::start(setup, flags, &place, contestant)?;
    settle();
    let (mut samples, read_time) = (Vec::new(), Duration::from_millis(setup.scaled(flags.read_ms)));
    for (_, bytes, count) in SIZES {
        samples.extend(target.run(&body_of(bytes), setup.scaled(count), read_time)?);
    }
    target.server.stop()?;
    Ok(samples)
}

/// Measures and writes the page.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    let (mut minio, mut larder) = (Vec::new(), Vec::new());
    for number in 1..=setup.rounds() {
        progress(&format!("round {number} of {}", setup.rounds()));
        minio.push(round(setup, flags, Contestant::Minio)?);
        larder.push(round(setup, flags, Contestant::Larder)?);
    }
    let mut table = Table::new(&["request", "minio requests/s", "larder requests/s", "minio CPU µs", "larder CPU µs"]);
    let mut summary = Vec::new();
    let names = SIZES.iter().flat_map(|(size, ..)| OPERATIONS.map(|operation| format!("{operation}, {size}")));
    for (at, name) in names.enumerate() {
        let column = |figure: fn(&Sample) -> f64| {
            [&minio, &larder].map(|rounds| rounds.iter().map(|round| figure(&round[at])).collect::<Vec<f64>>())
        };
        let (speeds, cpus) = (column(|sample| sample.requests_per_second), column(|sample| sample.cpu_us));
        let measured = Spread::of_ratios(&cpus[1], &cpus[0]);
        summary.push(SummaryRow { name: format!("CPU time ÷ MinIO's: {name}"), measured });
        let cells = speeds.into_iter().chain(cpus).map(|figures| Spread::of(figures).to_string());
        table.row(std::iter::once(name).chain(cells));
    }
    let counts = SIZES.map(|(size, _, count)| format!("{} objects of {size}", setup.scaled(count))).join(", ");
    let method = format!(
        "{} connections store {counts}, each size in its own bucket. They then read the objects in turn, and list the first \
         page of the bucket (at most {PAGE_COUNT_MAX} objects), for {} ms each. Requests have a version 4 signature and an \
         unsigned payload. MinIO has one drive and its default settings, and Larder runs with `--sync always`, so both sync \
         an object before they respond. The CPU time of PUT includes the background work that follows it.",
        flags.connections,
        setup.scaled(flags.read_ms)
    );
    let mut page = Page::beside(setup, ("minio", &setup.minio_command), "s3", "The S3 API", &method);
    page.summary(&summary);
    page.table("Requests", "CPU is the server's CPU time per request.", &table);
    page.write(setup)
}
