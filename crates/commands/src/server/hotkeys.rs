//! HOTKEYS: which keys take most of the processor and of the network, measured over a while.
//!
//! Deliberately not here: measuring (`engine::hot_keys`). SLOTS is refused, as Redis refuses it without its cluster: each
//! node here has all slots.
//!
//! Source: behaviour of Redis 8.6 `HOTKEYS`.

use base::number::parse_i64;
use base::slot::SLOT_COUNT;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::hot_keys::{Plan, Ranking, Report};
use engine::route::Route;
use engine::spec::{ADMIN, Arity, ROW, Spec};
use wire::reply::Reply;

const ROW_OF_PART: Spec = Spec { arity: Arity::Exactly(2), flags: ADMIN, since: "8.6.0", handler: help, ..ROW };

/// The row of HOTKEYS.
pub const HOTKEYS: Spec = Spec {
    name: "hotkeys",
    arity: Arity::AtLeast(2),
    since: "8.6.0",
    complexity: "Depends on subcommand.",
    summary: "A container for commands that find the keys which are used most.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "get",
            complexity: "O(K) where K is the number of hot keys returned.",
            summary: "Returns the keys that took most processor time and most bytes since HOTKEYS START.",
            handler: get,
            route: Route::NODE_REPORT,
            ..ROW_OF_PART
        },
        HELP,
        Spec { name: "reset", summary: "Forgets what was measured.", handler: reset, ..ROW_OF_PART },
        Spec {
            name: "start",
            arity: Arity::AtLeast(2),
            summary: "Begins to measure what the commands of each key cost.",
            syntax: "METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio]",
            handler: start,
            ..ROW_OF_PART
        },
        Spec {
            name: "stop",
            summary: "Ends measuring. HOTKEYS GET still returns the result.",
            handler: stop,
            ..ROW_OF_PART
        },
    ],
    ..ROW
};

/// HOTKEYS START measures at most so many things.
const METRICS_COUNT_MAX: i64 = 2;
const SHOWN_COUNT: usize = 10;
const SHOWN_COUNT_MAX: i64 = 64;
const DURATION_SECONDS_MAX: i64 = 1_000_000;

fn now_ms(call: &Call<'_>) -> i64 {
    call.host.wall_us() / 1000
}

fn number(call: &Call<'_>, at: usize, from: i64, to: i64, refusal: &'static str) -> Result<i64, Error> {
    let number = (at < call.arg_count()).then(|| parse_i64(call.arg(at))).flatten();
    number.filter(|number| (from..=to).contains(number)).ok_or(Error::text(refusal))
}

/// Reads METRICS. Returns the plan and the index of the next argument.
fn metrics(call: &Call<'_>) -> Result<(Plan, usize), Error> {
    if call.arg_count() < 4 || !call.is_word(2, "METRICS") {
        return Err(Error::text("ERR METRICS parameter is required"));
    }
    let count = number(call, 3, 1, METRICS_COUNT_MAX, "ERR METRICS count must be > 0 and <= 2")?;
    let end = 4 + count as usize;
    let mut plan = Plan { cpu: false, net: false, count: SHOWN_COUNT, duration_ms: 0, ratio: 1 };
    for at in 4..end.min(call.arg_count()) {
        // Other names are left out, as in Redis: a later release may know them.
        if call.is_word(at, "CPU") && std::mem::replace(&mut plan.cpu, true) {
            return Err(Error::text("ERR METRICS CPU defined more than once!"));
        }
        if call.is_word(at, "NET") && std::mem::replace(&mut plan.net, true) {
            return Err(Error::text("ERR METRICS NET defined more than once!"));
        }
    }
    if call.arg_count() < end {
        return Err(Error::text("ERR METRICS count does not match number of metric types provided"));
    }
    if !plan.cpu && !plan.net {
        return Err(Error::text("ERR METRICS no valid metrics passed. Supported: CPU|NET"));
    }
    Ok((plan, end))
}

fn start(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (mut plan, mut at) = metrics(call)?;
    while at < call.arg_count() {
        if call.is_word(at, "COUNT") {
            let refusal = "ERR COUNT must be between 1 and 64";
            plan.count = number(call, at + 1, 1, SHOWN_COUNT_MAX, refusal)? as usize;
        } else if call.is_word(at, "DURATION") {
            let refusal = "ERR DURATION must be between 0 and 1000000";
            plan.duration_ms = number(call, at + 1, 0, DURATION_SECONDS_MAX, refusal)? as u64 * 1000;
        } else if call.is_word(at, "SAMPLE") {
            plan.ratio = number(call, at + 1, 1, i64::from(i32::MAX), "ERR SAMPLE ratio must be positive")? as u64;
        } else if call.is_word(at, "SLOTS") {
            return Err(Error::text("ERR SLOTS parameter cannot be used in non-cluster mode"));
        } else {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    if !call.host.hot_keys().start(plan, now_ms(call), call.host.cpu_ms()) {
        return Err(Error::text("ERR hotkey tracking session already in progress"));
    }
    call.host.measure_keys();
    call.reply.ok();
    Ok(Flow::Done)
}

fn stop(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.host.hot_keys().stop(now_ms(call)) {
        call.reply.ok();
    } else {
        call.reply.null();
    }
    Ok(Flow::Done)
}

fn reset(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.host.hot_keys().reset(now_ms(call)) {
        return Err(Error::text("ERR hotkey tracking session in progress, stop tracking first"));
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Some(report) = call.host.hot_keys().report(now_ms(call)) else {
        call.reply.null();
        return Ok(Flow::Done);
    };
    let Report { plan, is_active, started_ms, duration_ms, cpu_ms_before, total, by_cpu_us, by_net_bytes } = report;
    let cpu_ms = call.host.cpu_ms();
    let reply = &mut call.reply;
    reply.array(1);
    reply.map(7 + 3 * usize::from(plan.cpu) + 2 * usize::from(plan.net));
    reply.bulk(b"tracking-active");
    reply.integer(i64::from(is_active));
    reply.bulk(b"sample-ratio");
    reply.integer(plan.ratio as i64);
    reply.bulk(b"selected-slots");
    reply.array(1);
    reply.array(2);
    reply.integer(0);
    reply.integer(i64::from(SLOT_COUNT) - 1);
    let stats = [
        ("all-commands-all-slots-us", total.0 as i64),
        ("net-bytes-all-commands-all-slots", total.1 as i64),
        ("collection-start-time-unix-ms", started_ms),
        ("collection-duration-ms", duration_ms),
    ];
    for (name, figure) in stats {
        reply.bulk(name.as_bytes());
        reply.integer(figure);
    }
    if plan.cpu {
        for (name, (now, before)) in
            ["total-cpu-time-user-ms", "total-cpu-time-sys-ms"].into_iter().zip(cpu_ms.into_iter().zip(cpu_ms_before))
        {
            reply.bulk(name.as_bytes());
            reply.integer(now.saturating_sub(before) as i64);
        }
    }
    if plan.net {
        reply.bulk(b"total-net-bytes");
        reply.integer(total.1 as i64);
    }
    if plan.cpu {
        write_ranking(reply, "by-cpu-time-us", by_cpu_us);
    }
    if plan.net {
        write_ranking(reply, "by-net-bytes", by_net_bytes);
    }
    Ok(Flow::Done)
}

fn write_ranking(reply: &mut Reply<'_>, name: &str, ranking: Ranking) {
    reply.bulk(name.as_bytes());
    reply.array(2 * ranking.len());
    for (key, sum) in ranking {
        reply.bulk(&key);
        reply.integer(sum as i64);
    }
}
