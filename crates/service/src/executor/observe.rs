//! Shows commands to MONITOR, counts and logs commands that run inside others, and logs mass deletions and the administrative
//! commands of scripts.

use super::Executor;
use crate::Server;
use crate::audit::{Author, ChangeOutcome, describe_command};
use base::{DbId, TimeMs};
use clients::Client;
use clients::monitor::{MonitoredCommand, SAMPLE_INTERVAL};
use clients::statistics::{Finished, Timer};
use config::redact::UserData;
use engine::hot_keys::{Cost, uses_keys};
use engine::nested::{Deleted, Inner, Observer, Origin, ScriptChange};
use engine::run::Resolved;
use engine::{Flags, Session};
use std::cell::Cell;
use std::sync::Arc;
use wire::args::Args;

impl Executor {
    /// Shows a command to MONITOR before it runs, so that a blocking one appears when it begins. Commands that are
    /// refused before AUTH or queued for EXEC are not shown.
    #[cold]
    pub(super) fn show(&self, resolved: Resolved, args: &Args<'_>) {
        let may_run = self.session.is_authenticated || resolved.spec.flags.has(Flags::NO_AUTH);
        if may_run && !self.session.queues(resolved.spec) {
            let Session { db, .. } = self.session;
            let shown = MonitoredCommand { time_us: clients::wall_us(), db, source: self.client.address(), args };
            show(&self.server, resolved, &shown);
        }
    }
}

/// Shows a command to all monitors. Administrative commands are not shown.
fn show(server: &Server, resolved: Resolved, shown: &MonitoredCommand<'_>) {
    let flags = resolved.spec.flags;
    if !server.clients.monitors().any() || flags.has(Flags::ADMIN) || flags.has(Flags::SKIP_MONITOR) {
        return;
    }
    server.clients.monitors().show(shown);
}

/// Tells HOTKEYS and OBJECT FREQ of the keys of a command that has run, if they want to know.
#[cold]
pub(super) fn record_keys(server: &Server, resolved: &Resolved, args: &Args<'_>, db: DbId, cost: Cost) {
    let (monitors, hot) = (server.clients.monitors(), server.host().hot_keys());
    if monitors.measures() && !hot.note(resolved, args, cost, server.now().0) {
        monitors.measure(false);
    }
    // A client that asks for the use of all keys must not take all samples.
    if uses_keys(resolved) && monitors.take_sample() {
        hot.sample(resolved, args, db);
        let clients = Arc::clone(&server.clients);
        net::tasks::spawn(async move {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            clients.monitors().want_sample();
        });
    }
}

/// Counts, logs and shows commands that run inside another one.
pub(crate) struct NestedObserver<'a> {
    pub(crate) server: &'a Server,
    pub(crate) client: &'a Client,
    /// Started when the current command could begin.
    pub(crate) timer: Cell<Timer>,
    pub(crate) admission: Admission,
}

/// What a write compares once it has its locks. It matters only for a command that may yield.
#[derive(Clone, Copy, Default)]
pub(crate) struct Admission {
    /// The number of pauses that had begun when the executor last looked for one.
    pub(super) pause_count: u64,
    /// Whether CLIENT KILL drops the commands that have not run. Other protocols than RESP clean up with further commands.
    pub(super) ends_with_kill: bool,
}

impl Admission {
    /// Whether the client was killed since, or a pause has begun.
    #[inline]
    pub(super) fn is_revoked(self, server: &Server, client: &Client) -> bool {
        self.pause_count != server.clients.pause_count() || (self.ends_with_kill && client.was_aborted())
    }
}

impl<'a> NestedObserver<'a> {
    /// For commands that begin now, and cannot yield.
    pub(crate) fn new(server: &'a Server, client: &'a Client) -> NestedObserver<'a> {
        NestedObserver { server, client, timer: Cell::new(server.statistics.timer()), admission: Admission::default() }
    }
}

impl Observer for NestedObserver<'_> {
    fn holds_back(&self) -> bool {
        self.admission.is_revoked(self.server, self.client)
    }

    fn allows_second_attempt(&self) -> bool {
        !self.server.clients.monitors().any()
    }

    fn begins(&self) {
        self.timer.set(self.server.statistics.timer());
    }

    fn ran(&self, inner: &Inner<'_>) {
        let Inner { resolved, args, db, reply, verdict, origin, .. } = inner;
        let (client, verdict) = (self.client, *verdict);
        let finished = Finished { resolved, args, client, reply, apart_bytes: 0, verdict, waits: false };
        let begun = self.timer.replace(self.server.statistics.finish(self.timer.get(), &finished));
        if self.server.clients.monitors().is_watched() {
            if *origin == Origin::Queue {
                let net_bytes = (args.iter().map(<[u8]>::len).sum::<usize>() + reply.len()) as u64;
                record_keys(
                    self.server,
                    resolved,
                    args,
                    *db,
                    Cost { run_ns: begun.until(self.timer.get()), net_bytes },
                );
            }
            let source = match origin {
                Origin::Client | Origin::Queue => self.client.address(),
                Origin::Script => "lua",
            };
            show(self.server, *resolved, &MonitoredCommand { time_us: clients::wall_us(), db: *db, source, args });
        }
    }

    fn deleted(&self, what: &Deleted, user: &[u8], time: TimeMs) {
        let what = match what {
            Deleted::All => "FLUSHALL deleted the keys of all databases".to_owned(),
            Deleted::Database(db) => format!("FLUSHDB deleted the keys of database {}", db.0),
            Deleted::Bucket(name) => format!("the bucket {} was deleted", UserData(name.escape_ascii())),
        };
        // The log's own timestamps are later, and come from the system clock.
        let before = jiff::Timestamp::from_millisecond(time.0 - 1).unwrap_or_default();
        let shard = self.server.shards().is_sharded().then(|| self.server.shard());
        let rule = if shard.is_some() { "; if several shards log this, use the earliest time" } else { "" };
        // Tests delete everything all the time.
        if self.server.settings.is_development() {
            return;
        }
        tracing::warn!(
            user = %UserData(user.escape_ascii()),
            client = self.client.address(),
            shard,
            "{what}; `larder restore --until {before:.3}` recovers the state before that from an archive{rule}"
        );
    }

    fn audited(&self, change: &ScriptChange) {
        let author = Author::new(self.server, Some(&change.user), self.client.address(), change.protocol_name);
        let outcome = ChangeOutcome::of_script(&change.end);
        author.log(&describe_command(&change.resolved, &change.command.args(0)), &outcome, Some("script"));
    }

    fn refused(&self, args: &Args<'_>, error: &str) {
        self.server.statistics.refused(args, error);
    }
}
