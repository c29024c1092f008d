//! `pauses`: how background work affects the highest latencies.
//!
//! A paced load runs first on a quiet server, and then during other work: a checkpoint, a merge, growing tables,
//! 100,000 keys that expire in the same millisecond, and another client's huge set that is read whole, deleted or
//! expires. The latency of a request is measured from its scheduled start. Each run also reports whether the work
//! really happened; without it, low latencies would prove nothing.
//!
//! For Valkey, BGSAVE takes the place of the checkpoint, and BGREWRITEAOF that of the merge. Its forked child uses the
//! same core as the server, as Larder's own threads do. The child's memory is not included in the peak.
//!
//! The echo floor under the same load shows the latencies that the machine itself causes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use crate::elements::{self, Collection};
use crate::error::Error;
use crate::load::{self, Run};
use crate::peer;
use crate::procfs;
use crate::report::{self, Page, SummaryRow, Table, mib, number};
use crate::resp::Reply;
use crate::server::{AofRewrite, Contestant, Launch, Place, Server, Sync};
use crate::setup::{self, Setup};
use crate::stats::Spread;
use crate::svg::{Figure, Panel};
use crate::workload::{Expiry, FillScript, Keys, Op, OpScript, Values, unix_ms};

const CONTESTANTS: [Contestant; 2] = [Contestant::Peer, Contestant::Larder];
/// Times every key is overwritten before the run that a merge falls into.
const MERGE_OVERWRITES: u64 = 3;
/// Time between two commands that start such work.
const ORDER_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two checks of the data directory's size.
const WATCH_STEP: Duration = Duration::from_millis(50);
/// The keys of the storm expire this long after they were written, plus a third of the run.
const STORM_LEAD_MS: u64 = 2000;
/// The first index of the storm's keys. It is far above the indexes of the keys that make tables grow.
const STORM_START: u64 = 1 << 38;
const GROWTH_START: u64 = 1 << 37;
const FILL_CONNECTIONS: usize = 8;
/// Members of the set that is read whole, and of the set that is deleted or expires.
const READ_MEMBERS: u64 = 1_000_000;
const GONE_MEMBERS: u64 = 5_000_000;

/// Flags of `pauses`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Requests per second
    #[arg(long, default_value_t = 20_000.0)]
    rate: f64,
    /// Seconds of each run
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Connections
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Keys stored before the load starts
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    /// Keys that expire in the same millisecond
    #[arg(long, default_value_t = 100_000)]
    storm_keys: u64,
}

/// The work during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Quiet,
    Checkpoint,
    Merge,
    Storm,
    Read,
    Delete,
    Expire,
    Growth,
}

/// In the order of a round. Growth comes last because it leaves more keys behind.
const EVENTS: [Event; 8] = [
    Event::Quiet,
    Event::Checkpoint,
    Event::Merge,
    Event::Storm,
    Event::Read,
    Event::Delete,
    Event::Expire,
    Event::Growth,
];

impl Event {
    fn name(self) -> &'static str {
        match self {
            Self::Quiet => "quiet",
            Self::Checkpoint => "checkpoint",
            Self::Merge => "merge",
            Self::Storm => "expiry storm",
            Self::Read => "huge SMEMBERS",
            Self::Delete => "huge DEL",
            Self::Expire => "huge expiry",
            Self::Growth => "table growth",
        }
    }

    /// The command that starts the work, if it does not start by itself.
    fn order(self, contestant: Contestant) -> Option<&'static str> {
        match (self, contestant) {
            (Self::Checkpoint, _) => Some("BGSAVE"),
            (Self::Merge, Contestant::Peer) => Some("BGREWRITEAOF"),
            (Self::Read, _) => Some("SMEMBERS huge"),
            (Self::Delete, _) => Some("DEL huge"),
            (Self::Expire, _) => Some("PEXPIRE huge 1"),
            _ => None,
        }
    }
}

struct Sample {
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
    rss_bytes: u64,
    /// Peak RSS during the run over the larger of RSS before and after it.
    peak_ratio: f64,
    seen: String,
}

/// Samples by contestant, event and round.
type Samples = [[Vec<Sample>; EVENTS.len()]; CONTESTANTS.len()];

/// Measures and writes the section `pauses` and its plot.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    peer::identify(setup)?;
    let mut samples = Samples::default();
    let mut floor_us = Vec::new();
    for _ in 0..setup.rounds() {
        floor_us.push(measure_floor(setup, flags)?);
        for (contestant, samples) in CONTESTANTS.into_iter().zip(&mut samples) {
            measure_round(setup, flags, contestant, samples)?;
        }
    }
    write_page(setup, flags, &samples, Spread::of(floor_us))
}

/// The p99.9 in microseconds of a server that stores nothing.
fn measure_floor(setup: &Setup, flags: &Flags) -> Result<f64, Error> {
    let place = Place::new(setup)?;
    let mut launch = Launch::new(Contestant::Floor, Sync::None);
    launch.floor_value_bytes = flags.value_bytes;
    let server = Server::start(setup, &place, &launch, 0)?;
    let keys = Keys::Random { count: setup.scaled(flags.keys) };
    let mut script = OpScript::new(Op::Mixed, flags.value_bytes, keys, 1, requests(setup, flags));
    let run = load::run_paced(server.port(), flags.connections, flags.rate, &mut script)?;
    setup::progress(&format!("echo floor: p99.9 {:.0} µs", run.latency_us(99.9)));
    Ok(run.latency_us(99.9))
}

fn measure_round(
    setup: &Setup,
    flags: &Flags,
    contestant: Contestant,
    samples: &mut [Vec<Sample>; EVENTS.len()],
) -> Result<(), Error> {
    let place = Place::new(setup)?;
    let mut launch = Launch::new(contestant, Sync::Everysec);
    launch.aof_rewrite = AofRewrite::Off;
    let server = Server::start(setup, &place, &launch, 0)?;
    let keys = setup.scaled(flags.keys);
    setup::fill(&server, keys, Values { bytes: flags.value_bytes, generation: 0 })?;
    for event in EVENTS {
        let sample = measure_event(setup, flags, &server, &place, keys, event)?;
        setup::progress(&format!(
            "{}, {}: p99.9 {:.0} µs, longest {:.0} µs ({})",
            contestant.name(),
            event.name(),
            sample.p999_us,
            sample.max_us,
            sample.seen
        ));
        samples[event as usize].push(sample);
    }
    Ok(())
}

fn measure_event(
    setup: &Setup,
    flags: &Flags,
    server: &Server,
    place: &Place,
    keys: u64,
    event: Event,
) -> Result<Sample, Error> {
    let storm_keys = setup.scaled(flags.storm_keys);
    match event {
        Event::Quiet | Event::Checkpoint | Event::Growth => setup::settle(),
        Event::Merge => prepare_merge(flags, server, keys)?,
        Event::Storm => prepare_storm(setup, flags, server, storm_keys)?,
        Event::Read => prepare_set(server, setup.scaled(READ_MEMBERS))?,
        Event::Delete | Event::Expire => prepare_set(server, setup.scaled(GONE_MEMBERS))?,
    }
    let keys_before = server.client()?.call_integer("DBSIZE")?;
    let rss_before = procfs::memory(server.pid())?.rss_bytes;
    procfs::restart_peak(server.pid())?;
    let (run, watched) = run_watched(setup, flags, server, place, keys, event)?;
    let peak = procfs::rss_peak_bytes(server.pid())?;
    let rss_after = procfs::memory(server.pid())?.rss_bytes;
    let keys_after = server.client()?.call_integer("DBSIZE")?;
    Ok(Sample {
        p50_us: run.latency_us(50.0),
        p99_us: run.latency_us(99.0),
        p999_us: run.latency_us(99.9),
        max_us: run.latency_us(100.0),
        rss_bytes: rss_after,
        peak_ratio: peak as f64 / rss_before.max(rss_after) as f64,
        seen: seen(event, &watched, keys_after - keys_before),
    })
}

/// Overwrites keys, so that most of the data on disk is dead.
fn prepare_merge(flags: &Flags, server: &Server, keys: u64) -> Result<(), Error> {
    for generation in 1..=MERGE_OVERWRITES {
        let values = Values { bytes: flags.value_bytes, generation };
        load::run_closed(server.port(), FILL_CONNECTIONS, &mut FillScript::new(0, keys, values, Expiry::Never))?;
    }
    Ok(())
}

/// Writes keys that all expire in the same millisecond of the next run.
fn prepare_storm(setup: &Setup, flags: &Flags, server: &Server, storm_keys: u64) -> Result<(), Error> {
    let at_ms = unix_ms() + STORM_LEAD_MS + seconds(setup, flags) * 1000 / 3;
    let values = Values { bytes: flags.value_bytes, generation: 0 };
    let range = STORM_START..STORM_START + storm_keys;
    let mut script = FillScript::new(range.start, range.end, values, Expiry::AtMs(at_ms));
    load::run_closed(server.port(), FILL_CONNECTIONS, &mut script).map(drop)
}

/// Makes the huge set one of so many members.
fn prepare_set(server: &Server, members: u64) -> Result<(), Error> {
    elements::fill(server, Collection::Set, "huge", members)?;
    setup::settle();
    Ok(())
}

fn seconds(setup: &Setup, flags: &Flags) -> u64 {
    if setup.quick { flags.seconds.div_ceil(3) } else { flags.seconds }
}

fn requests(setup: &Setup, flags: &Flags) -> u64 {
    (flags.rate * seconds(setup, flags) as f64) as u64
}

/// What was observed beside the load.
struct Watched {
    orders_taken: u32,
    disk_bytes_start: u64,
    disk_bytes_max: u64,
    disk_bytes_end: u64,
}

/// Runs the paced load, with a second thread that starts the work and watches the disk.
fn run_watched(
    setup: &Setup,
    flags: &Flags,
    server: &Server,
    place: &Place,
    keys: u64,
    event: Event,
) -> Result<(Run, Watched), Error> {
    let requests = requests(setup, flags);
    let random = Keys::Random { count: keys };
    let mut script = match event {
        Event::Quiet | Event::Checkpoint | Event::Storm | Event::Read | Event::Delete | Event::Expire => {
            OpScript::new(Op::Mixed, flags.value_bytes, random, 1, requests)
        }
        Event::Merge => OpScript::write_heavy(flags.value_bytes, random, requests),
        Event::Growth => {
            let fresh = Keys::FreshWrites { count: keys, fresh: GROWTH_START };
            OpScript::write_heavy(flags.value_bytes, fresh, requests)
        }
    };
    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        let watcher = scope.spawn(|| watch(server, place, event, &finished));
        let run = load::run_paced(server.port(), flags.connections, flags.rate, &mut script);
        finished.store(true, Ordering::Release);
        let watched = watcher.join().expect("panic is abort in release, and a test should see it");
        Ok((run?, watched?))
    })
}

fn watch(server: &Server, place: &Place, event: Event, finished: &AtomicBool) -> Result<Watched, Error> {
    // The load uses the same core. Reading a huge reply must not change the load's latencies.
    procfs::step_back()?;
    let dir = place.data_dir();
    let disk_bytes_start = procfs::disk_bytes(&dir);
    let mut watched =
        Watched { orders_taken: 0, disk_bytes_start, disk_bytes_max: disk_bytes_start, disk_bytes_end: 0 };
    let mut client = server.client()?;
    let mut ordered_at: Option<Instant> = None;
    while !finished.load(Ordering::Acquire) {
        thread::sleep(WATCH_STEP);
        if let Some(order) = event.order(server.contestant())
            && ordered_at.is_none_or(|at| ORDER_INTERVAL <= at.elapsed())
        {
            // An error means that the last checkpoint is still being written; 0 means that the set is gone.
            let is_taken = !matches!(client.call(order)?, Reply::Error(_) | Reply::Integer(0));
            watched.orders_taken += u32::from(is_taken);
            ordered_at = Some(Instant::now());
        }
        watched.disk_bytes_max = watched.disk_bytes_max.max(procfs::disk_bytes(&dir));
    }
    watched.disk_bytes_end = procfs::disk_bytes(&dir);
    Ok(watched)
}

fn seen(event: Event, watched: &Watched, keys_gained: i64) -> String {
    let disk = format!(
        "disk {} MiB, at most {}, then {}",
        mib(watched.disk_bytes_start),
        mib(watched.disk_bytes_max),
        mib(watched.disk_bytes_end)
    );
    match event {
        Event::Quiet => "nothing".into(),
        Event::Checkpoint => format!("{} BGSAVE taken", watched.orders_taken),
        Event::Read => format!("{} read", watched.orders_taken),
        Event::Delete => format!("{} deleted", watched.orders_taken),
        Event::Expire => format!("{} expired", watched.orders_taken),
        Event::Merge => disk,
        Event::Storm => format!("{} keys expired", -keys_gained),
        Event::Growth => format!("{keys_gained} new keys"),
    }
}

fn write_page(setup: &Setup, flags: &Flags, samples: &Samples, floor_us: Spread) -> Result<(), Error> {
    let peer = peer::title();
    let method = format!(
        "{} requests per second for {} s over {} connections: half SET and half GET (during compaction, labelled \
         merge, and during growth, half MSET of ten keys), with values of {} bytes, {} keys and sync `everysec`. A \
         huge set has {} members; one that is deleted or expires has {}. The latency of a request is measured from its \
         scheduled start. *Peak* is the largest RSS during the run, divided by the larger of RSS before and after. For \
         {peer} it does not include the forked child, which also uses the server's core. The echo floor, which stores \
         nothing, has a p99.9 of {floor_us} µs under the same load: this part comes from the machine.",
        flags.rate,
        seconds(setup, flags),
        flags.connections,
        flags.value_bytes,
        setup.scaled(flags.keys),
        setup.scaled(READ_MEMBERS),
        setup.scaled(GONE_MEMBERS)
    );
    let figures = |who: usize, event: Event, figure: fn(&Sample) -> f64| {
        samples[who][event as usize].iter().map(figure).collect::<Vec<f64>>()
    };
    let to_quiet = |who: usize, event: Event| {
        Spread::of_ratios(&figures(who, event, |s| s.p999_us), &figures(who, Event::Quiet, |s| s.p999_us))
    };
    let mut page = Page::new(setup, "pauses", "Pauses", &method);
    let summary = EVENTS.into_iter().skip(1).flat_map(|event| {
        let row_name = |what: &str| format!("larder, {}: {what}", event.name());
        let peak = Spread::of(figures(1, event, |s| s.peak_ratio));
        [
            SummaryRow { name: row_name("p99.9 ÷ quiet"), measured: to_quiet(1, event) },
            SummaryRow { name: row_name("peak memory"), measured: peak },
        ]
    });
    page.summary(&summary.collect::<Vec<_>>());
    page.figure("", figure(|who, event| Spread::of(figures(who, event, |s| s.p999_us / 1000.0))));
    let mut table = Table::new(&[
        "during",
        "server",
        "p50 µs",
        "p99 µs",
        "p99.9 µs",
        "longest µs",
        "p99.9 ÷ quiet",
        "RSS MiB",
        "peak",
        "seen",
    ]);
    for event in EVENTS {
        for (who, contestant) in CONTESTANTS.into_iter().enumerate() {
            let last = samples[who][event as usize].last().expect("there is at least one round");
            let median = |figure| number(Spread::of(figures(who, event, figure)).median);
            table.row([
                event.name().into(),
                contestant.name().into(),
                median(|s| s.p50_us),
                median(|s| s.p99_us),
                Spread::of(figures(who, event, |s| s.p999_us)).to_string(),
                median(|s| s.max_us),
                to_quiet(who, event).to_string(),
                mib(last.rss_bytes),
                median(|s| s.peak_ratio),
                last.seen.clone(),
            ]);
        }
    }
    page.table("Figures", "The columns *seen* and *RSS* are from the last round.", &table);
    page.write(setup)
}

fn figure(p999_ms: impl Fn(usize, Event) -> Spread) -> Figure {
    let bars = [0, 1].map(|who| EVENTS.map(|event| Some(p999_ms(who, event))).to_vec());
    Figure {
        title: "Pauses".into(),
        series: CONTESTANTS.map(report::series_of).to_vec(),
        panels: vec![Panel {
            title: "p99.9 latency of a paced load".into(),
            y_label: "ms, less is better".into(),
            groups: EVENTS.map(|event| event.name().into()).to_vec(),
            bars: bars.to_vec(),
        }],
        columns: 1,
    }
}
