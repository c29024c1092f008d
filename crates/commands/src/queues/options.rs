//! Writes the options of jobs, cron jobs and queues without loss, for JSCAN and QSTAT. `larder export` reads them.
//!
//! The structures are taken apart field by field, so that a new option does not compile until it has a place here.

use base::Reader;
use values::queue::{JobOptions, Queue, Repeat, Settings};
use wire::reply::Reply;

/// Writes a map of the options that are set. The job's map has its times, and its body whether or not that is shared.
pub(super) fn write_of_job(reply: &mut Reply<'_>, options: &JobOptions<'_>) {
    let JobOptions {
        due: _,
        expires: _,
        retry_ms,
        attempts_max,
        backoff_ms,
        result_ms,
        key,
        hold_ms,
        dead_to,
        headers,
        body_bytes,
        shared_body: _,
    } = *options;
    let numbers = [
        ("retry-ms", retry_ms),
        ("max-attempts", attempts_max),
        ("backoff-ms", backoff_ms.map(|(first_ms, _)| first_ms)),
        ("max-backoff-ms", backoff_ms.map(|(_, max_ms)| max_ms)),
        ("result-ms", result_ms),
        ("key-for-ms", hold_ms),
        ("body-bytes", body_bytes),
    ];
    let texts = [("key", key), ("deadto", dead_to), ("properties", headers)];
    let numbers: Vec<_> = numbers.into_iter().filter_map(|(name, number)| Some((name, number? as i64))).collect();
    let texts: Vec<_> = texts.into_iter().filter_map(|(name, text)| Some((name, text?))).collect();
    reply.map(numbers.len() + texts.len());
    write_fields(reply, &numbers, &texts);
}

/// Writes a map of the settings and cron jobs of a queue. QSTAT has a field of its own for what is paused.
pub(super) fn write_of_queue(reply: &mut Reply<'_>, queue: &Queue) {
    let Settings {
        retry_ms,
        ttl_ms,
        length_max,
        attempts_max,
        backoff_ms,
        backoff_max_ms,
        result_ms,
        paused: _,
        is_late_first,
    } = *queue.settings();
    let numbers = [
        ("retry-ms", retry_ms),
        ("max-attempts", attempts_max),
        ("backoff-ms", backoff_ms),
        ("max-backoff-ms", backoff_max_ms),
        ("result-ms", result_ms),
        ("ttl-ms", ttl_ms),
        ("maxlen", length_max),
        ("requeue-first", is_late_first),
    ];
    reply.map(numbers.len() + 2);
    let numbers = numbers.map(|(name, number)| (name, number as i64));
    write_fields(reply, &numbers, &[("deadto", queue.default_dead_to())]);
    reply.bulk(b"cron-jobs");
    reply.array(queue.repeats().len());
    for (name, repeat) in queue.repeats() {
        write_of_repeat(reply, name, repeat);
    }
}

fn write_of_repeat(reply: &mut Reply<'_>, name: &[u8], repeat: &Repeat) {
    let Repeat { next, line, zone, priority, options, body } = repeat;
    let options = JobOptions::decode(&mut Reader::new(options)).expect("they were checked when they came");
    let ttl_ms = options.expires.map_or(0, |ttl| ttl.0);
    let numbers = [("next", next.0), ("priority", i64::from(*priority)), ("ttl-ms", ttl_ms)];
    let texts = [("name", name), ("cron", &line[..]), ("zone", &zone[..]), ("job", &body[..])];
    reply.map(numbers.len() + texts.len() + 1);
    write_fields(reply, &numbers, &texts);
    reply.bulk(b"own");
    write_of_job(reply, &options);
}

fn write_fields(reply: &mut Reply<'_>, numbers: &[(&str, i64)], texts: &[(&str, &[u8])]) {
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(*number);
    }
    for (name, text) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(text);
    }
}
