//! Counts calls, durations, refusals, errors and connections, and logs slow and large commands.
//!
//! ```text
//! thread 0 → shard 0   thread 1 → shard 1   …   further threads → the last shard, shared
//! ```
//!
//! Each thread has its own shard, so counting is a load and a store, without locks or contended cache lines. Reading
//! adds up the shards. CONFIG RESETSTAT stores the current sums, and INFO subtracts them: counters never go back, so a
//! reset cannot collide with counting, and Prometheus sees the full numbers.
//!
//! Deliberately not here: counters of the node (expiry, eviction, merge) and of each connection (`client.rs`).
//!
//! Invariant: every shard but the last is written by one thread only.

mod counters;
pub mod flows;
pub mod queues;

use self::counters::{CommandShard, Shard};
pub use self::counters::{CommandTotals, Counter, Totals};
use self::queues::QueueCounts;
use crate::Client;
use crate::distribution::bucket_of;
use crate::failures::Failures;
use crate::latency_monitor::LatencyMonitor;
use crate::slow_log::{Measurement, SlowLog};
use base::{Wait, Waits};
use config::Settings;
use engine::host::LogKind;
use engine::run::{Resolved, Verdict};
use engine::table;
use engine::{Flags, Scope};
use keyspace::Lookups;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use wire::args::Args;

/// Number of shards, including the shared one.
const SHARD_COUNT: usize = 64;
/// Number of error codes that are counted separately. Further ones are counted together.
const ERROR_CODES_MAX: usize = 128;
/// The name under which those are counted.
const ERROR_CODES_OVERFLOW: &str = "ERRORSTATS_OVERFLOW";
/// Longest error code that is counted separately.
const ERROR_CODE_BYTES_MAX: usize = 32;
/// Error codes of commands that were refused before they ran.
const REJECTIONS: [&str; 6] = ["NOAUTH", "NOPERM", "OOM", "MISCONF", "LOADING", "QUOTA"];

/// Those of COMMANDLOG, and [`LogKind::Held`].
const LOG_COUNT: usize = LogKind::ALL.len() + 1;
const _: () = assert!(LogKind::Held as usize == LOG_COUNT - 1, "each kind has its place");

/// Start time of a command; by default none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timer {
    started_ns: u64,
}

impl Timer {
    /// Nanoseconds between this timer's start and that of a later one.
    pub fn until(self, later: Timer) -> u64 {
        later.started_ns.saturating_sub(self.started_ns)
    }

    /// The same timer without the time between two others.
    #[must_use]
    pub fn without(self, from: Timer, to: Timer) -> Timer {
        Timer { started_ns: self.started_ns + from.until(to) }
    }

    /// Its start time, as [`env::monotonic_ns`] gives it.
    pub fn read_ns(self) -> Option<u64> {
        Some(self.started_ns).filter(|ns| 0 < *ns)
    }
}

/// A command that has run, for [`Statistics::finish`].
pub struct Finished<'a> {
    /// Its row.
    pub resolved: &'a Resolved,
    /// Its arguments.
    pub args: &'a Args<'a>,
    /// The client that sent it.
    pub client: &'a Client,
    /// Its reply, or the part that is written so far.
    pub reply: &'a [u8],
    /// Bytes of the reply that are in other buffers.
    pub apart_bytes: usize,
    /// Whether the reply is an error, and which command failed.
    pub verdict: Verdict,
    /// Whether it waits for a key. Then it is counted for its client, and logged, only when it has finished.
    pub waits: bool,
}

/// The server's counters, slow logs and latency monitor.
pub struct Statistics {
    shards: [OnceLock<Shard>; SHARD_COUNT],
    errors: Mutex<BTreeMap<String, u64>>,
    baseline: Mutex<Totals>,
    logs: [SlowLog; LOG_COUNT],
    spikes: LatencyMonitor,
    /// What happened to jobs.
    pub queues: QueueCounts,
    /// Recent failures of requests.
    pub failures: Arc<Failures>,
    settings: Arc<Settings>,
    started_ns: u64,
}

/// The number of this thread. The first thread that calls this is 0.
#[inline]
fn thread_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static NUMBER: Cell<usize> = Cell::new(NEXT.fetch_add(1, Ordering::Relaxed)));
    NUMBER.get()
}

/// Whether a thread is the only writer of its shard.
#[derive(Clone, Copy)]
enum Writer {
    Alone,
    Shared,
}

impl Writer {
    #[inline]
    fn add(self, counter: &AtomicU64, more: u64) {
        match self {
            Writer::Alone => counter.store(counter.load(Ordering::Relaxed) + more, Ordering::Relaxed),
            Writer::Shared => drop(counter.fetch_add(more, Ordering::Relaxed)),
        }
    }
}

impl Statistics {
    /// Statistics without any counts. Thresholds are read from `settings` while commands run.
    pub fn new(settings: &Arc<Settings>) -> Self {
        Statistics {
            shards: std::array::from_fn(|_| OnceLock::new()),
            errors: Mutex::new(BTreeMap::new()),
            baseline: Mutex::new(Totals::zero()),
            logs: std::array::from_fn(|_| SlowLog::default()),
            spikes: LatencyMonitor::default(),
            queues: QueueCounts::default(),
            failures: Arc::default(),
            settings: Arc::clone(settings),
            started_ns: env::monotonic_ns(),
        }
    }

    #[inline]
    fn shard(&self) -> (&Shard, Writer) {
        let number = thread_number();
        let writer = if number < SHARD_COUNT - 1 { Writer::Alone } else { Writer::Shared };
        (self.shards[number.min(SHARD_COUNT - 1)].get_or_init(Shard::new), writer)
    }

    /// Adds `more` to a counter.
    #[inline]
    pub fn count(&self, counter: Counter, more: u64) {
        let (shard, writer) = self.shard();
        writer.add(&shard.counters[counter as usize], more);
    }

    /// Counts the key lookups of commands that only read.
    #[inline]
    pub fn count_lookups(&self, lookups: Lookups) {
        if lookups != Lookups::default() {
            let (shard, writer) = self.shard();
            writer.add(&shard.counters[Counter::Hits as usize], lookups.hits);
            writer.add(&shard.counters[Counter::Misses as usize], lookups.misses);
        }
    }

    /// A timer for a command that begins now.
    #[inline]
    pub fn timer(&self) -> Timer {
        Timer { started_ns: env::monotonic_ns() }
    }

    /// Counts a finished command. Returns a timer for the next command of the same pipeline, so that each command reads
    /// the clock only once. The clock is the most expensive part here.
    ///
    /// # Cost
    /// A few uncontended loads and stores. A lock only for errors, and for commands that are logged.
    #[inline]
    pub fn finish(&self, timer: Timer, finished: &Finished<'_>) -> Timer {
        let now_ns = env::monotonic_ns();
        let duration_ns = now_ns.saturating_sub(timer.started_ns);
        if finished.waits {
            finished.client.wait_in_command(now_ns);
        } else {
            finished.client.end_command(now_ns);
        }
        let (shard, writer) = self.shard();
        let command = shard.command(finished.resolved.number());
        if finished.verdict.is_error() && self.finish_error(command, writer, finished) {
            return Timer { started_ns: now_ns };
        }
        writer.add(&command.duration_ns, duration_ns);
        writer.add(&command.buckets[bucket_of(duration_ns)], 1);
        self.finish_logs(duration_ns, finished);
        Timer { started_ns: now_ns }
    }

    /// Counts an error. Returns whether the command was refused before it ran.
    #[cold]
    fn finish_error(&self, command: &CommandShard, writer: Writer, finished: &Finished<'_>) -> bool {
        if finished.verdict == Verdict::Relayed {
            writer.add(&command.failed, 1);
            return false;
        }
        // A script can reply with any error, and commands without keys only report the state of the cluster.
        if !matches!(finished.resolved.spec.scope, Scope::Script | Scope::Nothing) {
            self.failures.note_reply(finished.reply);
        }
        self.count_failure(command, writer, finished.reply)
    }

    fn count_failure(&self, command: &CommandShard, writer: Writer, reply: &[u8]) -> bool {
        let code = error_code(reply.strip_prefix(b"-").unwrap_or(reply));
        let is_rejection = REJECTIONS.contains(&code.as_str());
        writer.add(if is_rejection { &command.rejected } else { &command.failed }, 1);
        self.count_error(code);
        is_rejection
    }

    /// A blocking command failed after it had waited. It was counted when it began to wait.
    #[cold]
    pub fn failed_late(&self, number: u16, reply: &[u8]) {
        let (shard, writer) = self.shard();
        self.failures.note_reply(reply);
        self.count_failure(shard.command(number), writer, reply);
    }

    /// A command was refused before it ran: it is unknown, or has the wrong number of arguments.
    #[cold]
    pub fn refused(&self, args: &Args<'_>, error: &str) {
        if let Some(row) = args.nth(0).and_then(|name| table().find(name)) {
            let spec = args.nth(1).and_then(|name| row.spec.subcommand(name)).unwrap_or(row.spec);
            let (shard, writer) = self.shard();
            writer.add(&shard.command(row.number_of(spec)).rejected, 1);
        }
        self.failures.note_reply(error.as_bytes());
        self.count_error(error_code(error.as_bytes()));
    }

    fn count_error(&self, code: String) {
        self.count(Counter::Errors, 1);
        let mut errors = self.errors.lock();
        let is_known = errors.contains_key(&code) || errors.len() < ERROR_CODES_MAX;
        *errors.entry(if is_known { code } else { ERROR_CODES_OVERFLOW.to_owned() }).or_default() += 1;
    }

    /// A blocking command has finished after it waited. It had run for `ran_ns` before.
    #[cold]
    pub fn finish_waiting(&self, ran_ns: u64, finished: &Finished<'_>) {
        finished.client.end_command(env::monotonic_ns());
        self.finish_logs(ran_ns, finished);
    }

    #[inline]
    fn finish_logs(&self, duration_ns: u64, finished: &Finished<'_>) {
        // EXEC is not logged: the commands that it runs are.
        if finished.resolved.spec.flags.has(Flags::SKIP_LOGS) || finished.waits {
            return;
        }
        let duration_us = duration_ns / 1000;
        if reaches_threshold(self.settings.slowlog_from_us(), duration_us) {
            self.record(LogKind::Slow, duration_us, finished);
        }
        let request_from_bytes = self.settings.large_request_from_bytes();
        // The arguments are at most as large as the buffer that holds them, so they seldom need to be added up.
        if reaches_threshold(request_from_bytes, finished.args.within_bytes() as u64) {
            let request_bytes = finished.args.iter().map(<[u8]>::len).sum::<usize>() as u64;
            if reaches_threshold(request_from_bytes, request_bytes) {
                self.record(LogKind::LargeRequest, request_bytes, finished);
            }
        }
        let reply_bytes = (finished.reply.len() + finished.apart_bytes) as u64;
        if reaches_threshold(self.settings.large_reply_from_bytes(), reply_bytes) {
            self.record(LogKind::LargeReply, reply_bytes, finished);
        }
        let spike_from_ms = self.settings.latency_from_ms();
        if spike_from_ms != 0 && spike_from_ms <= duration_us / 1000 {
            self.record_spike(duration_us / 1000, finished);
        }
    }

    #[cold]
    fn record(&self, kind: LogKind, measure: u64, finished: &Finished<'_>) {
        let entries_max = match kind {
            LogKind::Slow | LogKind::Held => self.settings.slowlog_count_max(),
            LogKind::LargeRequest => self.settings.large_request_count_max(),
            LogKind::LargeReply => self.settings.large_reply_count_max(),
        };
        let waits = match kind {
            LogKind::Slow => env::waits_since(env::monotonic_ns().saturating_sub(measure * 1000 + 999)),
            _ => Waits::default(),
        };
        let measurement = Measurement { measure, time_seconds: crate::wall_us() / 1_000_000, waits };
        self.logs[kind as usize].record(measurement, finished.args, finished.client, entries_max);
    }

    /// The replies of a connection were held back for so long, for a sync or for other members of the cluster. They are
    /// logged under the name of their last command, because its arguments are gone by now.
    #[cold]
    pub fn record_commit_wait(&self, wait: Wait, held_ns: u64, client: &Client) {
        if !reaches_threshold(self.settings.slowlog_from_us(), held_ns / 1000) {
            return;
        }
        let name = client.command().map_or_default(|number| table().full_name(number).into_bytes());
        let waits = Waits::of(wait, held_ns);
        let measurement = Measurement { measure: held_ns / 1000, time_seconds: crate::wall_us() / 1_000_000, waits };
        self.logs[LogKind::Held as usize].record_args(
            measurement,
            vec![name],
            client,
            self.settings.slowlog_count_max(),
        );
    }

    #[cold]
    fn record_spike(&self, duration_ms: u64, finished: &Finished<'_>) {
        let is_fast = finished.resolved.spec.flags.has(Flags::FAST);
        let event = if is_fast { "fast-command" } else { "command" };
        self.spikes.add(event, crate::wall_us() / 1_000_000, duration_ms);
    }

    /// Latency spikes.
    pub fn spikes(&self) -> &LatencyMonitor {
        &self.spikes
    }

    /// One of the logs of slow and large commands.
    pub fn log(&self, kind: LogKind) -> &SlowLog {
        &self.logs[kind as usize]
    }

    /// Seconds since the server started.
    pub fn uptime_seconds(&self) -> f64 {
        env::monotonic_ns().saturating_sub(self.started_ns) as f64 / 1e9
    }

    /// All counts since the start.
    pub fn ever(&self) -> Totals {
        let mut totals = Totals::zero();
        self.shards.iter().filter_map(OnceLock::get).for_each(|shard| totals.add(shard));
        totals.errors.clone_from(&self.errors.lock());
        totals
    }

    /// All counts since the last reset.
    pub fn since_reset(&self) -> Totals {
        let baseline = self.baseline.lock();
        let mut totals = self.ever();
        totals.subtract(&baseline);
        totals
    }

    /// The counts of one command since the last reset; `None` if it was never called.
    pub fn command_since_reset(&self, number: u16) -> Option<CommandTotals> {
        let index = usize::from(number);
        let baseline = self.baseline.lock();
        let shards = self.shards.iter().filter_map(OnceLock::get);
        let mut totals: Option<CommandTotals> = None;
        for shard in shards.filter_map(|shard| shard.commands[index].get()) {
            totals.get_or_insert_with(CommandTotals::zero).add(shard);
        }
        if let (Some(totals), Some(before)) = (&mut totals, &baseline.commands[index]) {
            totals.subtract(before);
        }
        totals
    }

    /// Resets the counters that INFO shows.
    pub fn reset(&self) {
        let mut baseline = self.baseline.lock();
        // Makes room for new error codes.
        self.errors.lock().clear();
        *baseline = self.ever();
    }
}

/// Whether a value reaches a log's threshold. A negative threshold disables the log.
#[inline]
fn reaches_threshold(threshold: i64, measure: u64) -> bool {
    // As an unsigned number, a negative threshold is larger than any value.
    threshold.cast_unsigned() <= measure
}

/// The code at the start of an error reply.
fn error_code(error: &[u8]) -> String {
    let end = error.iter().position(u8::is_ascii_whitespace).unwrap_or(error.len());
    String::from_utf8_lossy(&error[..end.min(ERROR_CODE_BYTES_MAX)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientRegistry;
    use config::{Inputs, load};
    use engine::host::CommandLog;
    use engine::run::resolve;
    use std::net::SocketAddr;
    use wire::args::Ranges;
    use wire::request::{Limits, Login, RequestParser};

    struct Fixture {
        settings: Arc<Settings>,
        statistics: Statistics,
        client: Arc<Client>,
    }

    fn fixture() -> Fixture {
        let settings = Arc::new(load(Inputs::default()).expect("defaults are sound").settings);
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = ClientRegistry::new().register(address, address, &std::io::stdin(), 1).expect("there is room");
        Fixture { statistics: Statistics::new(&settings), settings, client }
    }

    impl Fixture {
        /// Counts a command, typed in one line, with this reply.
        fn run(&self, line: &str, reply: &str) {
            self.run_with_verdict(line, reply, Verdict::of_reply(reply.as_bytes()));
        }

        fn run_with_verdict(&self, line: &str, reply: &str, verdict: Verdict) {
            with_args(line, |args| {
                let resolved = resolve(table(), args).expect("a command there is");
                let timer = self.statistics.timer();
                let (client, reply) = (&*self.client, reply.as_bytes());
                let resolved = &resolved;
                let finished = Finished { resolved, args, client, reply, apart_bytes: 0, verdict, waits: false };
                self.statistics.finish(timer, &finished);
            });
        }

        fn of(&self, name: &str) -> CommandTotals {
            let number = table().number_of_name(name.as_bytes()).expect("a command there is");
            self.statistics.since_reset().commands[usize::from(number)].clone().expect("it was called")
        }
    }

    fn with_args(line: &str, act: impl FnOnce(&Args<'_>)) {
        let (line, mut ranges) = (format!("{line}\r\n"), Ranges::new());
        RequestParser::new().parse(line.as_bytes(), &Limits::standard(Login::Done), &mut ranges).expect("a command");
        act(&ranges.args(line.as_bytes()));
    }

    #[test]
    fn calls_failures_and_rejections_are_told_apart() {
        let fixture = fixture();
        fixture.run("get key", "$1\r\nx\r\n");
        fixture.run("get key", "-WRONGTYPE of another kind\r\n");
        fixture.run("set key x", "-OOM command not allowed\r\n");
        fixture.run("client id", ":1\r\n");
        with_args("get", |args| fixture.statistics.refused(args, "ERR wrong number"));
        fixture.run_with_verdict("eval script 0", "-OOM of a command in it", Verdict::Relayed);
        let (get, set) = (fixture.of("get"), fixture.of("set"));
        assert_eq!(
            fixture.statistics.command_since_reset(table().number_of_name(b"get").expect("a row")),
            Some(get.clone())
        );
        assert_eq!((get.calls(), get.failed, get.rejected), (2, 1, 1));
        assert_eq!((set.calls(), set.failed, set.rejected), (0, 0, 1));
        assert_eq!(fixture.of("client|id").calls(), 1);
        let eval = fixture.of("eval");
        assert_eq!((eval.calls(), eval.failed, eval.rejected), (1, 1, 0));
        let totals = fixture.statistics.since_reset();
        assert_eq!((totals.calls(), totals.counter(Counter::Errors)), (4, 3));
        assert_eq!(totals.errors.keys().collect::<Vec<_>>(), ["ERR", "OOM", "WRONGTYPE"]);
    }

    #[test]
    fn a_reset_starts_info_anew_and_leaves_what_was_ever_counted() {
        let fixture = fixture();
        fixture.statistics.count(Counter::Connections, 2);
        fixture.run("ping", "+PONG\r\n");
        fixture.run("get key", "-ERR\r\n");
        fixture.statistics.reset();
        fixture.run("ping", "+PONG\r\n");
        let (since, ever) = (fixture.statistics.since_reset(), fixture.statistics.ever());
        assert_eq!((since.calls(), since.counter(Counter::Connections), since.errors.len()), (1, 0, 0));
        assert_eq!((ever.calls(), ever.counter(Counter::Connections)), (3, 2));
        assert_eq!(since.called().map(|(number, _)| table().full_name(number)).collect::<Vec<_>>(), ["ping"]);
    }

    #[test]
    fn threads_count_together_more_of_them_than_there_are_shards() {
        let fixture = fixture();
        std::thread::scope(|scope| {
            for _ in 0..SHARD_COUNT + 8 {
                scope.spawn(|| (0..100).for_each(|_| fixture.statistics.count(Counter::Hits, 1)));
            }
        });
        assert_eq!(fixture.statistics.ever().counter(Counter::Hits), 100 * (SHARD_COUNT as u64 + 8));
    }

    #[test]
    fn error_codes_beyond_a_bound_are_counted_together() {
        let fixture = fixture();
        for number in 0..ERROR_CODES_MAX + 5 {
            with_args("nosuch", |args| fixture.statistics.refused(args, &format!("CODE{number} text")));
        }
        let errors = fixture.statistics.since_reset().errors;
        assert_eq!((errors.len(), errors[ERROR_CODES_OVERFLOW]), (ERROR_CODES_MAX + 1, 5));
    }

    #[test]
    fn a_body_that_comes_last_is_measured_with_the_name_and_the_key_behind_it() {
        let fixture = fixture();
        drop(fixture.settings.set(&[("commandlog-request-larger-than", "9")]).expect("it can be set"));
        let mut ranges = Ranges::new();
        ranges.begin_placed();
        for (offset, bytes) in [(4, 3), (7, 2), (0, 4)] {
            ranges.place(offset, bytes);
        }
        let args = &ranges.args(b"bodysetk1");
        assert_eq!(args.iter().collect::<Vec<_>>(), [&b"set"[..], b"k1", b"body"]);
        let resolved = &resolve(table(), args).expect("a command there is");
        let (client, reply, verdict) = (&*fixture.client, &b"+OK\r\n"[..], Verdict::Answered);
        let finished = Finished { resolved, args, client, reply, apart_bytes: 0, verdict, waits: false };
        fixture.statistics.finish(fixture.statistics.timer(), &finished);
        assert_eq!(fixture.statistics.log(LogKind::LargeRequest).count(), 1);
    }

    #[test]
    fn thresholds_decide_what_is_logged() {
        let fixture = fixture();
        let set = |name: &str, value: &str| drop(fixture.settings.set(&[(name, value)]).expect("it can be set"));
        let counts = || LogKind::ALL.map(|kind| fixture.statistics.log(kind).count());
        fixture.run("echo hello", "$5\r\nhello\r\n");
        assert_eq!(counts(), [0, 0, 0]);
        set("slowlog-log-slower-than", "0");
        set("commandlog-request-larger-than", "9");
        set("commandlog-reply-larger-than", "11");
        fixture.run("echo hello", "$5\r\nhello\r\n");
        fixture.run("echo hell", "$4\r\nhell\r\n");
        assert_eq!(counts(), [2, 1, 1]);
        with_args("blpop list 0", |args| {
            let resolved = resolve(table(), args).expect("a command there is");
            let (resolved, client, reply) = (&resolved, &*fixture.client, &b""[..]);
            let waits =
                Finished { resolved, args, client, reply, apart_bytes: 0, verdict: Verdict::Answered, waits: true };
            fixture.statistics.finish(fixture.statistics.timer(), &waits);
            assert_eq!(counts(), [2, 1, 1], "it is not done yet");
            fixture.statistics.finish_waiting(1_000, &Finished { waits: false, ..waits });
        });
        assert_eq!(counts(), [3, 2, 1]);
        set("slowlog-log-slower-than", "-1");
        fixture.run("ping", "+PONG\r\n");
        assert_eq!(counts(), [3, 2, 1]);
    }
}
