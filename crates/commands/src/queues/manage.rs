//! Settings of a queue, and changes to many of its jobs at once.

use super::ROW;
use super::add::other_queue;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use values::effect::queue::{Moved, RemovalReason};
use values::queue::{Failure, JobNumber, JobState, Settings};
use wire::args::Args;

/// What QSET sets, each with an operand.
const SETTINGS: &[(&str, u8)] =
    &[("RETRY", 1), ("TTL", 1), ("MAXLEN", 1), ("ATTEMPTS", 1), ("BACKOFF", 1), ("MAXBACKOFF", 1), ("RESULT", 1)];

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "pause",
        touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
        arity: Arity::AtLeast(3),
        summary: "Pauses the input of a queue, its output, or both; returns the new state.",
        syntax: "queue <in | out | all | none | state>",
        handler: pause,
        ..ROW
    },
    Spec {
        name: "qpurge",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        flags: Flags::WRITE,
        complexity: "O(N) for N jobs",
        summary: "Removes all jobs that no worker holds, including dead jobs; returns the number of jobs removed.",
        syntax: "queue [PRIORITY priority]",
        handler: purge,
        ..ROW
    },
    Spec {
        name: "qrevive",
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        flags: Flags::WRITE,
        complexity: "O(N) for N jobs that were taken or delayed",
        summary: "Requeues dead jobs, oldest first; returns their number.",
        syntax: "queue [COUNT count]",
        handler: revive,
        ..ROW
    },
    Spec {
        name: "qset",
        touches: Touches::varying(use_of_set),
        arity: Arity::AtLeast(4),
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST).and(Flags::MOVABLEKEYS),
        keys: Keys::OneAndBehind { words: &["DEADTO"], from: 2, options: SETTINGS },
        summary: "Sets the default job options of a queue. 0 or an empty name unsets an option, but RETRY 0 delivers jobs at most once.",
        syntax: "queue [RETRY seconds] [TTL seconds] [MAXLEN count] [ATTEMPTS count] [BACKOFF seconds] \
                 [MAXBACKOFF seconds] [RESULT seconds] [DEADTO dead-queue]",
        handler: set,
        ..ROW
    },
];

/// A user who chooses the dead-letter queue can read the jobs there. So that needs permission to read them.
fn use_of_set(args: &Args<'_>) -> KeyUse {
    let moves_jobs = args.iter().skip(2).step_by(2).any(|name| name.eq_ignore_ascii_case(b"DEADTO"));
    if moves_jobs { KeyUse::RW_ACCESS_UPDATE } else { KeyUse::RW_UPDATE }
}

fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let mut settings = call.tx.queue(key)?.map_or_else(Settings::default, |queue| *queue.settings());
    if !call.arg_count().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let mut dead_to = None;
    for at in (2..call.arg_count()).step_by(2) {
        let times = [
            ("RETRY", &mut settings.retry_ms),
            ("TTL", &mut settings.ttl_ms),
            ("BACKOFF", &mut settings.backoff_ms),
            ("MAXBACKOFF", &mut settings.backoff_max_ms),
            ("RESULT", &mut settings.result_ms),
        ];
        if let Some((name, field)) = times.into_iter().find(|(name, _)| call.is_word(at, name)) {
            *field = call.seconds_ms(at + 1, name)?;
        } else if call.is_word(at, "MAXLEN") {
            settings.length_max = call.count_of(at + 1, "MAXLEN")?;
        } else if call.is_word(at, "DEADTO") {
            dead_to = Some(other_queue(call, at + 1)?);
        } else if call.is_word(at, "ATTEMPTS") {
            settings.attempts_max = call.count_of(at + 1, "ATTEMPTS")?;
        } else {
            return Err(refuse!("ERR a queue has no setting {}", String::from_utf8_lossy(call.arg(at))));
        }
    }
    call.tx.queue_set(key, &settings);
    if let Some(dead_to) = dead_to {
        call.tx.queue_set_dead_to(key, dead_to);
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn pause(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let mut settings = call.tx.queue(key)?.map_or_else(Settings::default, |queue| *queue.settings());
    let before = settings.paused;
    for at in 2..call.arg_count() {
        const BOTH: u64 = Settings::PAUSED_IN | Settings::PAUSED_OUT;
        let states = [("IN", Settings::PAUSED_IN), ("OUT", Settings::PAUSED_OUT), ("ALL", BOTH), ("NONE", 0)];
        match states.into_iter().find(|(name, _)| call.is_word(at, name)) {
            Some((_, 0)) => settings.paused = 0,
            Some((_, state)) => settings.paused |= state,
            // Every node of a cluster has the same queue, so that there is nobody to broadcast to.
            None if call.is_word(at, "STATE") || call.is_word(at, "BCAST") => {}
            None => return Err(Error::Syntax),
        }
    }
    if settings.paused != before {
        call.tx.queue_set(key, &settings);
    }
    call.reply.bulk(pause_name(&settings));
    Ok(Flow::Done)
}

/// What is paused, as PAUSE and QSTAT say it.
pub(super) fn pause_name(settings: &Settings) -> &'static [u8] {
    match (settings.refuses_jobs(), settings.is_delivery_paused()) {
        (false, false) => b"none",
        (true, false) => b"in",
        (false, true) => b"out",
        (true, true) => b"all",
    }
}

fn purge(call: &mut Call<'_>) -> Result<Flow, Error> {
    let priority = match call.arg_count() {
        2 => None,
        4 if call.is_word(2, "PRIORITY") => Some(call.count_of(3, "PRIORITY")?),
        _ => return Err(Error::Syntax),
    };
    let key = call.arg(1);
    let mut count = 0;
    if let Some(queue) = call.tx.queue(key)? {
        let is_wanted = |one: u8| priority.is_none_or(|priority| priority == u64::from(one));
        let jobs = queue.jobs(None).filter(|job| is_wanted(job.priority));
        let free = jobs.filter(|job| !matches!(job.state, JobState::Leased(_)));
        let numbers: Vec<JobNumber> = free.map(|job| job.number).collect();
        if !numbers.is_empty() {
            count = call.tx.queue_remove(key, RemovalReason::Deleted, &numbers);
        }
    }
    call.reply.integer(count as i64);
    Ok(Flow::Done)
}

fn revive(call: &mut Call<'_>) -> Result<Flow, Error> {
    let count_max = match call.arg_count() {
        2 => usize::MAX,
        4 if call.is_word(2, "COUNT") => usize::try_from(call.count_of(3, "COUNT")?).unwrap_or(usize::MAX),
        _ => return Err(Error::Syntax),
    };
    let key = call.arg(1);
    let failure = Failure { attempts: 0, nacks: 0, error: b"" };
    let dead: Vec<Moved<'_>> = match call.tx.queue(key)? {
        Some(queue) => queue.dead().take(count_max).map(|number| (number, JobState::Waiting, failure)).collect(),
        None => Vec::new(),
    };
    if !dead.is_empty() {
        call.tx.queue_move(key, &dead);
    }
    call.reply.count(dead.len());
    Ok(Flow::Done)
}
