//! `threads`: how the engine's throughput grows with a second thread, without a load generator.
//!
//! Two threads on separate nodes share only the machine, so they show how much it can give.

use std::thread;
use std::time::{Duration, Instant};

use journal::{Position, SyncMode};

use super::AHEAD_OPS;
use super::node::{EngineNode, Hands};
use crate::error::Error;
use crate::report::{Bound, Check, Page, Table, number};
use crate::setup::Setup;
use crate::stats::Spread;
use crate::workload::{Op, Random, key};

const KEY_COUNT: u64 = 1_000_000;
const VALUE: [u8; 64] = [b'v'; 64];
/// Pipelines that share a write to the page cache, as the ready connections of a worker do.
const TURN_PIPELINES: usize = 25;
const TURN_OPS: usize = TURN_PIPELINES * AHEAD_OPS;
/// Turns of each thread in one run.
const RUN_TURNS: u64 = 2500;
const SPEEDUP_MIN: f64 = 1.8;
const ESTIMATED_CORES: f64 = 32.0;

/// Measures and writes the section `threads`.
pub fn run(setup: &Setup) -> Result<(), Error> {
    let (first, second) = (start_filled(setup)?, start_filled(setup)?);
    let mut checks = Vec::new();
    let estimate = format!("estimate for {ESTIMATED_CORES} cores, thousand/s");
    let mut table = Table::new(&[
        "request",
        "one thread, thousand/s",
        "two separate nodes ÷ one thread",
        "serial fraction",
        &estimate,
    ]);
    for op in [Op::Set, Op::Get] {
        let (mut one, mut two, mut separate) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..setup.rounds() {
            one.push(thousand_per_s(setup, op, &[&first])?);
            two.push(thousand_per_s(setup, op, &[&first, &first])?);
            separate.push(thousand_per_s(setup, op, &[&first, &second])?);
        }
        let (rate, measured) = (Spread::of(one.iter().copied()), Spread::of_ratios(&two, &one));
        let serial = (2.0 / measured.median - 1.0).clamp(0.0, 1.0);
        table.row([
            op.name().into(),
            rate.to_string(),
            Spread::of_ratios(&separate, &one).to_string(),
            number(serial),
            number(rate.median / (serial + (1.0 - serial) / ESTIMATED_CORES)),
        ]);
        let claim = format!("{}: throughput of two threads ÷ one", op.name());
        checks.push(Check { claim, measured, bound: Bound::AtLeast(SPEEDUP_MIN) });
    }
    let method = format!(
        "One or two threads, each on its own core, use [the engine alone](#the-engine-alone). They run pipelines of \
         {AHEAD_OPS} on random keys out of {KEY_COUNT}, with values of {} bytes. {TURN_OPS} SETs share a write to the page \
         cache. Two threads on separate nodes show the limit of the machine.",
        VALUE.len()
    );
    let mut page = Page::with_versions(setup, &[], "threads", "The engine on two cores", &method);
    page.checks(&checks);
    let about = "The last column is **an estimate, not a measurement**: Amdahl's law for one shard, with the serial \
                 fraction 2 ÷ speedup − 1. It leaves out the network and the disk, and contention that grows with more cores.";
    page.table("More cores", about, &table);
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

/// Runs a thread on each of `engines`, and returns their total throughput.
fn thousand_per_s(setup: &Setup, op: Op, engines: &[&EngineNode]) -> Result<f64, Error> {
    let start = Instant::now();
    thread::scope(|scope| {
        let pins = [Setup::pin_to_server_core, Setup::pin_to_load_core];
        let threads: Vec<_> = std::iter::zip(engines, pins)
            .map(|(engine, pin)| scope.spawn(move || pin(setup).and_then(|()| work(setup, op, engine))))
            .collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a measurement does not panic"))
    })?;
    let seconds = start.elapsed().as_secs_f64();
    engines.iter().filter(|_| op.writes()).try_for_each(|engine| engine.checkpoint())?;
    Ok((engines.len() * TURN_OPS) as f64 * setup.scaled(RUN_TURNS) as f64 / seconds / 1000.0)
}

fn work(setup: &Setup, op: Op, engine: &EngineNode) -> Result<(), Error> {
    let (mut hands, mut out, key_count) = (Hands::default(), Vec::new(), setup.scaled(KEY_COUNT));
    let mut random = Random::new(engine.moment().clock.random);
    for _ in 0..setup.scaled(RUN_TURNS) {
        let mut end = Position::ZERO;
        for _ in 0..TURN_PIPELINES {
            let (moment, keys) = (engine.moment(), [(); AHEAD_OPS].map(|()| key(random.below(key_count))));
            engine.look_ahead(keys.iter(), &mut hands);
            for key in &keys {
                if op.writes() {
                    end = engine.put(key, &VALUE, &moment, &mut hands);
                } else {
                    engine.get(key, &moment, &mut hands, &mut out);
                    assert_eq!(out, VALUE, "every key has this value");
                }
            }
        }
        engine.write_through(end)?;
    }
    Ok(())
}
