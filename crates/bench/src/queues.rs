//! `queues`: jobs go through Larder and other servers with queues. Each job is added, taken and acknowledged. A job is on
//! disk when a server confirms it. NATS 2.9 cannot do that, so it is compared with Larder at `--sync everysec`.
//!
//! ```text
//! producers ─► so many jobs in flight each ─► server ─► so many jobs at a time ─► as many consumers
//! ```
//!
//! The servers take turns, each time with an empty data directory. Producers stop after some time; the run ends when all
//! jobs are done. Ratios are taken within a round, because the speed of a disk changes from minute to minute.
//!
//! BullMQ is a library of Node, so its load comes from `tests/node/load.js`.

mod amqp;
mod beanstalkd;
mod broker;
mod kept;
mod larder;
mod nats;
mod page;
mod wire;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;

use self::broker::{Broker, Running};
use crate::cluster::sync_us;
use crate::error::Error;
use crate::peer;
use crate::procfs;
use crate::setup::{self, Setup};
use crate::stats::Spread;

/// A run fails if no job is confirmed, or none is done, for this long.
const STALL_MAX: Duration = Duration::from_mins(1);
/// How long a read waits before it looks whether the run is over.
const PATIENCE: Duration = Duration::from_millis(200);
/// Latencies up to a minute, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

/// A connection that adds jobs.
pub trait Producer: Send {
    /// Sends jobs with this body.
    fn send(&mut self, count: usize, body: &[u8]) -> Result<(), Error>;

    /// Waits for confirmations, not for long. Returns how many came.
    fn confirmed(&mut self) -> Result<usize, Error>;
}

/// A connection that takes jobs and acknowledges them.
pub trait Consumer: Send {
    /// Waits for jobs, not for long. Returns how many are done.
    fn take(&mut self) -> Result<usize, Error>;
}

/// Flags of `queues`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Producers, and as many consumers
    #[arg(long, value_delimiter = ',', default_values_t = [1, 32])]
    connections: Vec<usize>,
    /// Jobs in flight for each of them
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100])]
    in_flight: Vec<usize>,
    /// Bytes of a job
    #[arg(long, value_delimiter = ',', default_values_t = [256, 1024])]
    body_bytes: Vec<usize>,
    /// Seconds for which jobs are added in each run
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Which servers, beside Larder
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Broker::RabbitmqClassic, Broker::RabbitmqQuorum, Broker::Beanstalkd, Broker::Bullmq, Broker::Nats])]
    peers: Vec<Broker>,
    /// File to which the samples are added; the page shows all in it
    #[arg(long, value_name = "FILE")]
    samples: Option<PathBuf>,
}

impl Flags {
    /// All servers, in the order of a round.
    fn brokers(&self) -> Vec<Broker> {
        let mut brokers = vec![Broker::Larder];
        for peer in &self.peers {
            if !brokers.contains(&peer.equal()) {
                brokers.push(peer.equal());
            }
            brokers.push(*peer);
        }
        brokers
    }

    fn loads(&self) -> Vec<Load> {
        let mut loads = Vec::new();
        for body_bytes in &self.body_bytes {
            for connections in &self.connections {
                for in_flight in &self.in_flight {
                    loads.push(Load { connections: *connections, in_flight: *in_flight, body_bytes: *body_bytes });
                }
            }
        }
        loads
    }

    fn time(&self, setup: &Setup) -> Duration {
        Duration::from_secs_f64(self.seconds) / if setup.quick { 4 } else { 1 }
    }
}

/// What a run asks of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Load {
    connections: usize,
    in_flight: usize,
    body_bytes: usize,
}

/// What one run showed.
#[derive(Clone, Copy, Debug)]
struct Sample {
    jobs_per_s: f64,
    /// CPU of the server for each job.
    cpu_us: f64,
    /// Half of the jobs were confirmed after this time.
    p50_ms: f64,
}

/// The runs of all servers under one load: by server, then by round.
struct Compared {
    load: Load,
    samples: Vec<Vec<Sample>>,
}

impl Compared {
    fn values(&self, broker: usize, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.samples[broker].iter().map(figure).collect()
    }

    fn spread(&self, broker: usize, figure: fn(&Sample) -> f64) -> Spread {
        Spread::of(self.values(broker, figure))
    }

    /// One server's figure divided by another's.
    fn ratio(&self, broker: usize, other: usize, figure: fn(&Sample) -> f64) -> Spread {
        Spread::of_ratios(&self.values(broker, figure), &self.values(other, figure))
    }
}

/// Measures and writes the section `queues`.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    if flags.peers.contains(&Broker::Bullmq) {
        peer::identify(setup)?;
    }
    let (brokers, busy) = (flags.brokers(), procfs::load_average()?);
    let compared = flags.loads().into_iter().map(|load| Compared { load, samples: vec![Vec::new(); brokers.len()] });
    let mut compared: Vec<Compared> = compared.collect();
    let mut syncs_us = match &flags.samples {
        Some(path) => kept::read(path, &brokers, &mut compared)?,
        None => Vec::new(),
    };
    for round in 1..=setup.rounds() {
        let mut lines = String::new();
        for (index, broker) in brokers.iter().enumerate() {
            eprintln!("round {round}: {}", broker.name());
            let server = Running::start(setup, *broker)?;
            for one in &mut compared {
                let sync_us = sync_us(&setup.work_dir)?;
                let sample = measure(&server, *broker, one.load, flags.time(setup))?;
                let Load { connections, in_flight, body_bytes } = one.load;
                setup::progress(&format!(
                    "{connections} × {in_flight}, {body_bytes} bytes: {:.0} jobs/s, {:.0} µs",
                    sample.jobs_per_s, sample.cpu_us
                ));
                lines += &kept::line(one.load, *broker, &sample, sync_us);
                one.samples[index].push(sample);
                syncs_us.push(sync_us);
            }
        }
        if let Some(path) = &flags.samples {
            kept::add(path, &lines)?;
        }
    }
    page::write(setup, flags, busy, &compared, &Spread::of(syncs_us))
}

/// What the threads of a run share.
#[derive(Default)]
struct Progress {
    added: AtomicUsize,
    done: AtomicUsize,
    /// No more jobs will be added.
    is_all: AtomicBool,
    /// When the last job was done, in nanoseconds since the start.
    ended_ns: AtomicU64,
    /// See [`STALL_MAX`].
    stall_max: Duration,
}

impl Progress {
    /// Fails if the run has waited for too long since `since`.
    fn check_stall(&self, since: Instant) -> Result<(), Error> {
        if since.elapsed() < self.stall_max {
            return Ok(());
        }
        Err(Error::Stalled { added: self.added.load(Ordering::Relaxed), done: self.done.load(Ordering::Relaxed) })
    }
}

fn measure(server: &Running, broker: Broker, load: Load, time: Duration) -> Result<Sample, Error> {
    if broker == Broker::Bullmq {
        return measure_bullmq(server, load, time);
    }
    let connected = |_| broker.consumer(server.port(), load.in_flight);
    let mut consumers = (0..load.connections).map(connected).collect::<Result<Vec<_>, Error>>()?;
    let connected = |_| broker.producer(server.port());
    let mut producers = (0..load.connections).map(connected).collect::<Result<Vec<_>, Error>>()?;
    let progress = Progress { stall_max: STALL_MAX, ..Progress::default() };
    let (cpu_before, start) = (server.cpu_time()?, Instant::now());
    let (progress, body) = (&progress, vec![b'x'; load.body_bytes]);
    let latencies = thread::scope(|scope| {
        let consuming: Vec<_> = consumers
            .iter_mut()
            .map(|consumer| scope.spawn(move || consume(&mut **consumer, start, progress)))
            .collect();
        let producing = producers.iter_mut().map(|producer| {
            let body = &body;
            scope.spawn(move || produce(&mut **producer, load.in_flight, body, start + time, progress))
        });
        let producing: Vec<_> = producing.collect();
        let mut latencies = latencies();
        let mut ended = Ok(());
        for thread in producing {
            match thread.join().expect("a producer does not panic") {
                Ok(more) => latencies.add(more).expect("all have the same range"),
                Err(error) => ended = Err(error),
            }
        }
        progress.is_all.store(true, Ordering::Release);
        for thread in consuming {
            ended = ended.and(thread.join().expect("a consumer does not panic"));
        }
        ended.map(|()| latencies)
    })?;
    let elapsed = progress.ended_ns.load(Ordering::Relaxed) as f64 / 1e9;
    let jobs = progress.done.load(Ordering::Relaxed) as f64;
    Ok(Sample {
        jobs_per_s: jobs / elapsed,
        cpu_us: server.cpu_time()?.saturating_sub(cpu_before).as_secs_f64() * 1e6 / jobs,
        p50_ms: latencies.value_at_quantile(0.5) as f64 / 1000.0,
    })
}

/// The same by a program of Node, which writes `{"jobs":1,"seconds":1,"p50_ms":1}`.
fn measure_bullmq(server: &Running, load: Load, time: Duration) -> Result<Sample, Error> {
    let numbers =
        [usize::from(server.port()), load.connections, load.in_flight, load.body_bytes].map(|n| n.to_string());
    let cpu_before = server.cpu_time()?;
    let mut program = Command::new("node");
    program.arg("tests/node/load.js").args(numbers).arg(time.as_secs_f64().to_string());
    let output = program.output().map_err(Error::io("start node"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let number = |name: &str| {
        let (_, rest) = text.split_once(&format!("\"{name}\":"))?;
        rest.split([',', '}']).next()?.parse::<f64>().ok()
    };
    let (Some(jobs), Some(seconds), Some(p50_ms)) = (number("jobs"), number("seconds"), number("p50_ms")) else {
        let told = String::from_utf8_lossy(&output.stderr);
        let detail = format!("tests/node/load.js, whose packages `npm ci --prefix tests/node` installs, said: {told}");
        return Err(Error::WrongAnswer { detail });
    };
    let cpu = server.cpu_time()?.saturating_sub(cpu_before);
    Ok(Sample { jobs_per_s: jobs / seconds, cpu_us: cpu.as_secs_f64() * 1e6 / jobs, p50_ms })
}

fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are valid")
}

/// Keeps `in_flight` jobs unconfirmed until `end`, and then waits for the rest.
fn produce(
    producer: &mut dyn Producer,
    in_flight: usize,
    body: &[u8],
    end: Instant,
    progress: &Progress,
) -> Result<Histogram<u64>, Error> {
    let mut latencies = latencies();
    // When jobs were sent, and how many of them are not confirmed.
    let mut sent: VecDeque<(Instant, usize)> = VecDeque::new();
    let mut free = in_flight;
    loop {
        if free != 0 && Instant::now() < end {
            progress.added.fetch_add(free, Ordering::Relaxed);
            sent.push_back((Instant::now(), free));
            producer.send(std::mem::take(&mut free), body)?;
        }
        let Some(&(oldest, _)) = sent.front() else { return Ok(latencies) };
        let mut count = producer.confirmed()?;
        if count == 0 {
            progress.check_stall(oldest)?;
        }
        free += count;
        while count != 0 {
            let (at, left) = sent.front_mut().expect("only what was sent is confirmed");
            let now = count.min(*left);
            latencies.saturating_record_n(at.elapsed().as_micros() as u64, now as u64);
            (*left, count) = (*left - now, count - now);
            if *left == 0 {
                sent.pop_front();
            }
        }
    }
}

/// Takes jobs until all are done.
fn consume(consumer: &mut dyn Consumer, start: Instant, progress: &Progress) -> Result<(), Error> {
    loop {
        let count = consumer.take()?;
        let done = progress.done.fetch_add(count, Ordering::Relaxed) + count;
        if count != 0 {
            progress.ended_ns.fetch_max(start.elapsed().as_nanos() as u64, Ordering::Relaxed);
        }
        if progress.is_all.load(Ordering::Acquire) && progress.added.load(Ordering::Relaxed) <= done {
            return Ok(());
        }
        if count == 0 {
            progress.check_stall(start + Duration::from_nanos(progress.ended_ns.load(Ordering::Relaxed)))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Confirms and delivers nothing, and closes the connection after so many waits.
    struct Silent(u32);

    impl Consumer for Silent {
        fn take(&mut self) -> Result<usize, Error> {
            self.0 = self.0.checked_sub(1).ok_or(Error::Closed)?;
            Ok(0)
        }
    }

    impl Producer for Silent {
        fn send(&mut self, _: usize, _: &[u8]) -> Result<(), Error> {
            Ok(())
        }

        fn confirmed(&mut self) -> Result<usize, Error> {
            self.take()
        }
    }

    #[test]
    fn a_run_without_progress_fails() {
        let (progress, start) = (Progress::default(), Instant::now());
        let produced = produce(&mut Silent(10), 3, b"", start + STALL_MAX, &progress).map(drop);
        for result in [produced, consume(&mut Silent(10), start, &progress)] {
            assert!(matches!(result, Err(Error::Stalled { added: 3, done: 0 })), "{result:?}");
        }
    }
}
