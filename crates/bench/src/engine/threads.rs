//! `threads`: how the engine's throughput grows with a second thread, without a load generator.
//!
//! Two threads on separate nodes share only the machine, so they show how much it can give.

use std::hint::spin_loop;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use journal::{Position, SyncMode};

use super::AHEAD_OPS;
use super::node::{EngineNode, Hands};
use crate::error::Error;
use crate::report::{Page, SummaryRow, Table};
use crate::setup::Setup;
use crate::stats::Spread;
use crate::workload::{Op, Random, key};

const KEY_COUNT: u64 = 1_000_000;
const VALUE: [u8; 64] = [b'v'; 64];
/// Pipelines that share a write to the page cache, as the ready connections of a worker do.
const TURN_PIPELINES: usize = 25;
const TURN_OPS: usize = TURN_PIPELINES * AHEAD_OPS;
/// A round consists of short runs that alternate, so that a change of the machine's speed affects all arrangements alike.
const ROUND_RUNS: u64 = 10;
/// Turns of each thread in one run.
const RUN_TURNS: u64 = 200;
const SWAP_TIME: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    op: Op,
    key_count: u64,
}

const LOADS: [Load; 3] = [
    Load { name: "SET", op: Op::Set, key_count: KEY_COUNT },
    Load { name: "GET", op: Op::Get, key_count: KEY_COUNT },
    Load { name: "GET of one key", op: Op::Get, key_count: 1 },
];

/// The result of one round of a load.
struct Round {
    /// Thousands of requests per second: of one thread, of two on one node, and of two on separate nodes.
    rates: [f64; 3],
    /// The time of the writes to the page cache for each request of the single thread.
    write_ns: f64,
}

/// Measures and writes the section `threads`.
pub fn run(setup: &Setup) -> Result<(), Error> {
    let engines = [start_filled(setup)?, start_filled(setup)?];
    let (mut summary, mut write_ns) = (Vec::new(), Vec::new());
    let mut rates =
        Table::new(&["request", "one thread, thousand/s", "two threads ÷ one", "two separate nodes ÷ one thread"]);
    for load in LOADS {
        let rounds = (0..setup.rounds()).map(|_| round(setup, load, &engines)).collect::<Result<Vec<_>, _>>()?;
        let [one, two, separate] = [0, 1, 2].map(|at| rounds.iter().map(|round| round.rates[at]).collect::<Vec<_>>());
        rates.row([
            load.name.into(),
            Spread::of(one.iter().copied()).to_string(),
            Spread::of_ratios(&two, &one).to_string(),
            Spread::of_ratios(&separate, &one).to_string(),
        ]);
        if load.key_count > 1 {
            let name = format!("{}: throughput of two threads on one node ÷ on separate nodes", load.name);
            let measured = Spread::of_ratios(&two, &separate);
            summary.push(SummaryRow { name, measured });
        }
        write_ns.extend(rounds.iter().filter(|_| load.op.writes()).map(|round| round.write_ns));
    }
    let swap_ns = (0..setup.rounds()).map(|_| swap_ns(setup)).collect::<Result<Vec<_>, _>>()?;
    let mut limits = Table::new(&["step", "ns per SET", "estimated limit, thousand SETs/s"]);
    for (step, times) in [("reserving a position", swap_ns), ("writing to the page cache", write_ns)] {
        let rates = Spread::of(times.iter().map(|ns| 1e6 / ns));
        limits.row([step.into(), Spread::of(times).to_string(), rates.to_string()]);
    }
    let method = format!(
        "One or two threads, each on its own core, use [the engine alone](#the-engine-alone). They run pipelines of \
         {AHEAD_OPS} on random keys out of {KEY_COUNT}, with values of {} bytes. {TURN_OPS} SETs share a write to the page \
         cache. Two threads on separate nodes show the limit of the machine.",
        VALUE.len()
    );
    let mut page = Page::with_versions(setup, &[], "threads", "The engine on two cores", &method);
    page.summary(&summary);
    page.table("Throughput", "Readers of one key take turns at the lock of its partition.", &rates);
    let about = "Two steps of a SET are done by one worker of a shard at a time. They overlap, so the slower one limits the \
                 shard, however many cores there are. A reservation is timed as a compare-and-swap of a word that the other \
                 core has changed last. The limits are **estimates, not measurements**: they leave out the network, the disk, \
                 and contention that grows with more cores.";
    page.table("More cores", about, &limits);
    page.write(setup)
}

fn start_filled(setup: &Setup) -> Result<EngineNode, Error> {
    let engine = EngineNode::start(setup, SyncMode::Os, Duration::ZERO)?;
    let (moment, mut hands, key_count) = (engine.moment(), Hands::default(), setup.scaled(KEY_COUNT));
    // The second write of a key moves it to a larger block.
    for index in (0..key_count).chain(0..key_count) {
        engine.put(&key(index), &VALUE, &moment, &mut hands);
    }
    engine.checkpoint()?;
    Ok(engine)
}

fn round(setup: &Setup, load: Load, [first, second]: &[EngineNode; 2]) -> Result<Round, Error> {
    let arrangements: [&[&EngineNode]; 3] = [&[first], &[first, first], &[first, second]];
    let (mut times, mut write_time) = ([Duration::ZERO; 3], Duration::ZERO);
    let run_count = setup.scaled(ROUND_RUNS);
    for _ in 0..run_count {
        for (engines, time) in std::iter::zip(arrangements, &mut times) {
            let start = Instant::now();
            let write_times = on_own_cores(setup, engines, |engine| work(setup, load, engine))?;
            *time += start.elapsed();
            if let [alone] = write_times[..] {
                write_time += alone;
            }
        }
    }
    [first, second].into_iter().filter(|_| load.op.writes()).try_for_each(EngineNode::checkpoint)?;
    let thread_ops = (run_count * RUN_TURNS) as f64 * TURN_OPS as f64;
    let rate = |at: usize| arrangements[at].len() as f64 * thread_ops / times[at].as_secs_f64() / 1000.0;
    Ok(Round { rates: [0, 1, 2].map(rate), write_ns: write_time.as_nanos() as f64 / thread_ops })
}

/// Runs `job` for each of one or two inputs at the same time.
fn on_own_cores<I: Sync, O: Send>(
    setup: &Setup,
    inputs: &[I],
    job: impl Fn(&I) -> Result<O, Error> + Sync,
) -> Result<Vec<O>, Error> {
    thread::scope(|scope| {
        let (pins, job) = ([Setup::pin_to_server_core, Setup::pin_to_load_core], &job);
        let threads: Vec<_> = std::iter::zip(inputs, pins)
            .map(|(input, pin)| scope.spawn(move || pin(setup).and_then(|()| job(input))))
            .collect();
        threads.into_iter().map(|thread| thread.join().expect("a measurement does not panic")).collect()
    })
}

/// Returns how long it has waited for writes to the page cache.
fn work(setup: &Setup, load: Load, engine: &EngineNode) -> Result<Duration, Error> {
    let (mut hands, mut out, key_count) = (Hands::default(), Vec::new(), setup.scaled(load.key_count));
    let (mut random, mut write_time) = (Random::new(engine.moment().clock.random), Duration::ZERO);
    for _ in 0..RUN_TURNS {
        let mut end = Position::ZERO;
        for _ in 0..TURN_PIPELINES {
            let (moment, keys) = (engine.moment(), [(); AHEAD_OPS].map(|()| key(random.below(key_count))));
            engine.look_ahead(keys.iter(), &mut hands);
            for key in &keys {
                if load.op.writes() {
                    end = engine.put(key, &VALUE, &moment, &mut hands);
                } else {
                    engine.get(key, &moment, &mut hands, &mut out);
                    assert_eq!(out, VALUE, "every key has this value");
                }
            }
        }
        let start = Instant::now();
        // A worker stays awake, too, but it also serves other connections.
        while !engine.try_write_through(end)? {
            spin_loop();
        }
        write_time += start.elapsed();
    }
    Ok(write_time)
}

/// The time of a compare-and-swap while two threads take turns at one word.
fn swap_ns(setup: &Setup) -> Result<f64, Error> {
    let (word, start) = (AtomicU64::new(0), Instant::now());
    on_own_cores(setup, &[0, 1], |first| {
        let mut turn = *first;
        while start.elapsed() < SWAP_TIME {
            for _ in 0..1000 {
                if word.compare_exchange(turn, turn + 1, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                    turn += 2;
                }
            }
        }
        Ok(())
    })?;
    Ok(start.elapsed().as_nanos() as f64 / word.into_inner().max(1) as f64)
}
