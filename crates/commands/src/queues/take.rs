//! GETJOB gives jobs to a worker, QPEEK only shows them.
//!
//! A job that a worker got is leased: if it is neither acknowledged nor returned in time, the next worker gets it.
//!
//! GETJOB returns fewer jobs than COUNT if more do not fit in memory. An error would not help: the worker would ask again.

use super::finish::hold_key;
use super::{EXPIRED_MAX, OVERDUE_MAX, ROW, is_current};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::host::JobEvent;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Share, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::partition::waiting::WakeWhen;
use keyspace::{Kind, Shortage};
use values::effect::queue::RemovalReason;
use values::queue::{Job, JobNumber, Queue};
use wire::reply::Reply;

/// Options of GETJOB with an operand.
const OPTIONS: &[(&str, u8)] = &[("TIMEOUT", 1), ("COUNT", 1), ("WORKER", 1), ("LEASE", 1)];

/// About the memory for giving out one job, apart from its body and the names: its lease, the effect, and the lists of this file.
const JOB_BYTES: usize = 256;

/// About the memory for returning a lease: its place among the waiting jobs, and its effect. All may return at once, after a restart.
const RETURNED_LEASE_BYTES: usize = 64;

/// A queue may have this many leases however full the process is. Otherwise its workers could not drain it.
const LEASES_MIN: usize = 256;

const NO_MEMORY_FOR_LEASES: Error = Error::at(
    Limit::Memory,
    "OOM the process has no memory left for more leases; acknowledge or return the leased jobs of the queue",
);

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "getjob",
        route: Route::dispatch(Dispatch::FirstReady),
        touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLEKEYS),
        keys: Keys::After { word: "FROM", share: Share::All, from: 1, options: OPTIONS },
        complexity: "O(log(N)) for each job returned, where N is the number of jobs that were taken or delayed",
        summary: "Delivers the next jobs of the first non-empty queue to a worker; blocks until a job is available.",
        syntax: "[NOHANG] [TIMEOUT timeout] [COUNT count] [WITHCOUNTERS] [WORKER worker] [LEASE seconds] [NOACK] \
                 FROM queue [queue ...]",
        handler: take,
        ..ROW
    },
    Spec {
        name: "qpeek",
        arity: Arity::Exactly(3),
        flags: Flags::READONLY,
        complexity: "O(N) for N jobs returned; for the newest ones, N is the number of jobs in line",
        summary: "Returns the next queued jobs without delivering them, or the newest if the count is negative.",
        syntax: "queue count",
        handler: peek,
        ..ROW
    },
];

/// The options of GETJOB.
pub(super) struct Take<'a> {
    timeout_ms: u64,
    may_wait: bool,
    count: usize,
    has_counters: bool,
    worker: &'a [u8],
    lease_ms: Option<u64>,
    /// Each job counts as done when it is given out.
    no_ack: bool,
    /// Where the names of queues begin.
    first: usize,
}

impl<'a> Take<'a> {
    /// One job for this worker, for so long if it may run again.
    pub(super) fn one(worker: &'a [u8], lease_ms: Option<u64>) -> Take<'a> {
        Take { timeout_ms: 0, may_wait: true, count: 1, has_counters: false, worker, lease_ms, no_ack: false, first: 0 }
    }

    fn parse(call: &Call<'a>) -> Result<Take<'a>, Error> {
        let mut take = Take::one(b"", None);
        let mut at = 1;
        while at + 1 < call.arg_count() {
            if call.is_word(at, "FROM") {
                take.first = at + 1;
                return Ok(take);
            } else if call.is_word(at, "NOHANG") {
                take.may_wait = false;
            } else if call.is_word(at, "WITHCOUNTERS") {
                take.has_counters = true;
            } else if call.is_word(at, "NOACK") {
                take.no_ack = true;
            } else {
                if call.is_word(at, "TIMEOUT") {
                    take.timeout_ms = call.block_ms(at + 1)?;
                } else if call.is_word(at, "COUNT") {
                    let count = call.integer(at + 1)?;
                    let count = usize::try_from(count).ok().filter(|count| *count != 0);
                    take.count = count.ok_or(Error::text("ERR COUNT must be greater than zero"))?;
                } else if call.is_word(at, "WORKER") {
                    take.worker = super::worker_at(call, at + 1)?;
                } else if call.is_word(at, "LEASE") {
                    take.lease_ms = Some(call.seconds_ms(at + 1, "LEASE")?).filter(|ms| *ms != 0);
                    if take.lease_ms.is_none() {
                        return Err(Error::text("ERR LEASE must be greater than zero; NOACK needs no answer"));
                    }
                } else {
                    return Err(Error::Syntax);
                }
                at += 1;
            }
            at += 1;
        }
        Err(Error::Syntax)
    }
}

/// A job that is given out.
struct Taken {
    number: JobNumber,
    attempts: u64,
    /// The key that stays taken after the job is done, and how long.
    held: Option<(Vec<u8>, u64)>,
    /// When the lease ends; `None` if the job is done by being given out.
    until: Option<TimeMs>,
}

fn take(call: &mut Call<'_>) -> Result<Flow, Error> {
    let take = Take::parse(call)?;
    for index in take.first..call.arg_count() {
        let key = call.arg(index);
        // A blocked GETJOB must change nothing when it runs again. The timer makes these changes, and wakes it.
        if !call.has_waited() {
            call.tx.queue_catch_up(key, OVERDUE_MAX)?;
        }
        if take_from(call, key, &take)? {
            return Ok(Flow::Done);
        }
    }
    if !take.may_wait {
        call.reply.null_array();
        return Ok(Flow::Done);
    }
    let wanted = WakeWhen::has(Kind::Queue);
    let wait = Wait { wanted, timeout_ms: take.timeout_ms, replaced: &[] };
    Ok(call.wait_for_keys(take.first..call.arg_count(), &wait))
}

/// How many of `count` jobs of a queue may be leased. A leased job takes more memory than a waiting one, and cannot spill.
///
/// # Errors
/// None of them may, or only some, and the command may not do less.
pub(super) fn leasable_count(call: &mut Call<'_>, key: &[u8], count: usize) -> Result<usize, Error> {
    if !call.checks_process_memory() {
        return Ok(count);
    }
    let is_short = call.refuse_growth == Some(Shortage::KeyMemory);
    let Some(queue) = call.tx.queue(key)?.filter(|queue| !queue.settings().is_delivery_paused()) else {
        return Ok(count);
    };
    let free_count = LEASES_MIN.saturating_sub(queue.leased_count());
    let returned_bytes = queue.leased_count() * RETURNED_LEASE_BYTES;
    // A shortage begins at the margin of the process, which is too late for the return of many leases.
    let must_measure = is_short || budget::UNMEASURED_BYTES_MAX < returned_bytes;
    if !must_measure
        || count.min(queue.len()) <= free_count
        || budget::has_room_to_grow(budget::UNMEASURED_BYTES_MAX + returned_bytes, 0)
    {
        Ok(count)
    } else if 0 < free_count && call.may_do_less() {
        Ok(free_count)
    } else {
        Err(NO_MEMORY_FOR_LEASES)
    }
}

/// Gives out the next jobs of a queue. Returns whether there were any.
pub(super) fn take_from(call: &mut Call<'_>, key: &[u8], take: &Take<'_>) -> Result<bool, Error> {
    let allowed_count = if take.no_ack { take.count } else { leasable_count(call, key, take.count)? };
    let (now, may_do_less, limit) = (call.now(), call.may_do_less(), call.result_limit());
    let Some(queue) = call.tx.queue(key)?.filter(|queue| !queue.settings().is_delivery_paused()) else {
        return Ok(false);
    };
    let job_bytes = JOB_BYTES + 2 * key.len() + take.worker.len();
    let wanted_count = allowed_count.min(queue.len());
    let count_max =
        fitting_count(wanted_count, may_do_less, |count, factor| Ok(budget::has_room(factor * count * job_bytes)))?;
    limit.ensure_memory(count_max * job_bytes)?;
    let mut taken = Vec::new();
    let mut expired_count = 0;
    for job in queue.waiting_jobs().filter_map(|number| queue.job(number)) {
        if !is_current(job.options.expires, now) {
            expired_count += 1;
            if expired_count == EXPIRED_MAX {
                break;
            }
            continue;
        }
        // LEASE does not turn "at most once" into "at least once".
        let own_ms = job.options.retry_ms.unwrap_or(queue.settings().retry_ms);
        let retry_ms = if own_ms == 0 || take.no_ack { 0 } else { take.lease_ms.unwrap_or(own_ms) };
        let until = (retry_ms != 0).then(|| TimeMs(now.0.saturating_add_unsigned(retry_ms)));
        let held = job.options.key.zip(job.options.hold_ms).filter(|_| until.is_none());
        let held = held.map(|(name, hold_ms)| (name.to_vec(), hold_ms));
        taken.push(Taken { number: job.number, attempts: job.attempts() + 1, held, until });
        if taken.len() == count_max {
            break;
        }
    }
    if taken.is_empty() {
        return Ok(false);
    }
    if call.ends_probe() {
        return Ok(true);
    }
    let mut numbers: Vec<JobNumber> = taken.iter().map(|job| job.number).collect();
    let count = fitting_count(numbers.len(), may_do_less, |count, factor| {
        let (body_bytes, memory_bytes) = body_sizes(call, key, &numbers[..count])?;
        Ok(call.reply.fits_receiver(factor * (count * job_bytes + body_bytes))
            && budget::has_room(factor * (count * job_bytes + memory_bytes)))
    })?;
    numbers.truncate(count);
    taken.truncate(count);
    call.draft_reply();
    write_jobs(call, key, &numbers, take.has_counters)?;
    call.confirm_reply()?;
    // If a loss of power undoes the lease, the job runs again, as it may at any time. A job that may not run again, and
    // counters, must not be shown before they are safe.
    if !take.has_counters && taken.iter().all(|job| job.until.is_some()) {
        call.reveals = Some(call.tx.jobs_end(key, &numbers));
    }
    call.count_jobs(key, JobEvent::Delivered, taken.len());
    // Most jobs of a queue have the same lease, and then this is one effect.
    for group in taken.chunk_by(|one, other| one.until == other.until) {
        let jobs: Vec<(JobNumber, u64)> = group.iter().map(|job| (job.number, job.attempts)).collect();
        call.tx.queue_lease(key, true, take.worker, group[0].until, &jobs);
        if group[0].until.is_none() {
            for (number, (name, hold_ms)) in group.iter().filter_map(|job| Some((job.number, job.held.as_ref()?))) {
                hold_key(call, key, name, number, *hold_ms)?;
            }
            let numbers: Vec<JobNumber> = group.iter().map(|job| job.number).collect();
            call.count_jobs(key, JobEvent::Done, numbers.len());
            call.tx.queue_remove(key, RemovalReason::Done, &numbers);
        }
    }
    Ok(true)
}

/// The size of the bodies of these jobs, and the memory for reading them and for their copies in a reply.
fn body_sizes(call: &mut Call<'_>, key: &[u8], numbers: &[JobNumber]) -> Result<(usize, usize), Error> {
    let (bytes, spilled_bytes) = call.tx.queue_body_bytes(key, numbers)?;
    Ok((bytes, spilled_bytes + bytes * call.reply.copy_count()))
}

/// Returns `count` if that many jobs fit. Otherwise returns fewer, but at least one, and leaves half of the memory to other workers.
/// `fits` gets a count, and the factor for its memory.
fn fitting_count(
    mut count: usize,
    may_do_less: bool,
    mut fits: impl FnMut(usize, usize) -> Result<bool, Error>,
) -> Result<usize, Error> {
    let mut factor = 1;
    while 1 < count && may_do_less && !fits(count, factor)? {
        (count, factor) = (count / 2, 2);
    }
    Ok(count)
}

/// Writes jobs that are there.
fn write_jobs(call: &mut Call<'_>, key: &[u8], numbers: &[JobNumber], has_counters: bool) -> Result<(), Error> {
    let Some((queue, bodies)) = call.tx.queue_with_bodies(key, numbers)? else { unreachable!("it has these jobs") };
    call.reply.array(numbers.len());
    for job in numbers.iter().filter_map(|number| queue.job(*number)) {
        write_job(&mut call.reply, key, &job, bodies.of(&job), has_counters);
    }
    Ok(())
}

fn write_job(reply: &mut Reply<'_>, key: &[u8], job: &Job<'_>, body: &[u8], has_counters: bool) {
    reply.array(if has_counters { 7 } else { 3 });
    reply.bulk(key);
    reply.bulk(&job.number.id(key));
    reply.bulk(body);
    if has_counters {
        reply.bulk(b"nacks");
        reply.integer(job.nacks() as i64);
        reply.bulk(b"additional-deliveries");
        reply.integer(job.attempts().saturating_sub(job.nacks()) as i64);
    }
}

fn peek(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, count, now) = (call.arg(1), call.integer(2)?, call.now());
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let Some(queue) = call.tx.queue(key)? else {
        call.reply.array(0);
        return Ok(Flow::Done);
    };
    let current = |queue: &Queue| -> Vec<JobNumber> {
        let jobs = queue.waiting_jobs().filter_map(|number| queue.job(number));
        let current = jobs.filter(|job| is_current(job.options.expires, now)).map(|job| job.number);
        if count < 0 { current.collect() } else { current.take(wanted).collect() }
    };
    let mut numbers = current(queue);
    if count < 0 {
        numbers.reverse();
        numbers.truncate(wanted);
    }
    let (_, bytes) = body_sizes(call, key, &numbers)?;
    call.ensure_memory(bytes)?;
    write_jobs(call, key, &numbers, false)?;
    Ok(Flow::Done)
}
