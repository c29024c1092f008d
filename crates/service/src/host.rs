//! The node as commands see it: implements `Host` with the server's settings, connections, statistics and data.
//!
//! Deliberately not here: INFO's text (`stats/info.rs`), and counters and connections (`clients`).

use crate::Server;
use crate::hooks::{Hooks, InvitationError};
use crate::server::node_counts::NodeCounts;
use crate::stats::info;
use crate::users;
use base::{DbId, TimeMs};
use clients::distribution::cumulative_us;
use config::{SetError, SettingId, replace_file};
use engine::Error;
use engine::Scripts;
use engine::acl::Users;
use engine::acl::catalog::{Edit, Edited, Rows, version};
use engine::cluster::ClusterView;
use engine::health::{Finding, QueueFilter};
use engine::host::{
    Clients, CommandLog, Host, JobEvent, Latency, LatencyEvent, LatencyHistogram, LogKind, Memory, Upload, UsersChange,
    UsersFileKept,
};
use engine::hot_keys::HotKeys;
use engine::messages::bucket_listeners::Listeners;
use engine::messages::channels::{Channels, Receiver};
use engine::messages::tracking::Tracking;
use engine::role::{LinkView, Role, RoleChange};
use env::process;
use env::{Entropy, RealEntropy};
use keyspace::shard::stats::KeyspaceStats;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Server {
    /// Returns `None` in a tool that runs commands without serving clients.
    pub(crate) fn try_hooks(&self) -> Option<&Hooks> {
        self.process.hooks.get()
    }

    /// Applies a changed setting that has no hook.
    pub(crate) fn setting_changed(&self, name: &str) {
        if matches!(name, "lua-enable-insecure-api" | "redis-version") {
            self.main().scripts.renew();
            self.shards().other_servers().iter().for_each(|server| server.scripts.renew());
        }
    }

    /// Changes settings of this node, all or none.
    pub(crate) fn apply_settings(&self, pairs: &[(&[u8], &[u8])]) -> Result<(), SetError> {
        let changed = self.settings.set(pairs)?;
        if let Some(password) = changed.iter().find(|setting| setting.name == "requirepass")
            && !self.main().uses_catalog()
        {
            self.process.users.set_default_password(password.text.as_bytes());
            self.process.catalog().own_password.lock().clone_from(&password.text);
        }
        for setting in changed {
            self.setting_changed(setting.name);
            let is_secret = config::SettingId::find(setting.name).is_some_and(|(id, _)| id.row().is_secret());
            let shown = if is_secret { config::redact::REDACTED } else { &setting.text };
            tracing::debug!(setting = setting.name, value = %config::redact::UserData(shown), "changed by CONFIG SET");
        }
        Ok(())
    }

    /// Records that the users, these settings or both have been written to the configuration.
    fn note_saved(&self, has_users: bool, settings: Rows) {
        if has_users && !self.follows_catalog() {
            self.process.user_record.update(&self.process.users, UsersChange::Saved);
        }
        let read = || users::configured_rows(&self.settings, users::allows_all_channels(&self.settings)).ok();
        self.main().note_written(has_users.then(read).flatten(), settings);
    }

    /// The counters since the last reset.
    pub fn node_counts(&self, figures: &KeyspaceStats) -> NodeCounts {
        let (now, before) = (self.counts_since_start(figures), *self.baseline.lock());
        // The counts of other shards move to shard 0.
        NodeCounts {
            expired_keys: now.expired_keys.saturating_sub(before.expired_keys),
            expired_fields: now.expired_fields.saturating_sub(before.expired_fields),
            evicted: now.evicted.saturating_sub(before.evicted),
            spilled: now.spilled.saturating_sub(before.spilled),
            fetched: now.fetched.saturating_sub(before.fetched),
        }
    }

    fn counts_since_start(&self, figures: &KeyspaceStats) -> NodeCounts {
        let own = NodeCounts::of(&self.node, figures);
        let (key_count, field_count) = if self.shard() == 0 { self.shards().expired_counts() } else { (0, 0) };
        NodeCounts {
            expired_keys: own.expired_keys + key_count,
            expired_fields: own.expired_fields + field_count,
            ..own
        }
    }
}

impl keyspace::UndoMemory for Server {
    fn has_room_for_undo(&self, bytes: usize, capacity_bytes: usize) -> bool {
        crate::memory::has_room_for_undo(self, bytes as u64, capacity_bytes as u64)
    }
}

impl Host for Server {
    fn users(&self) -> &Users {
        &self.process.users
    }

    fn count_jobs(&self, db: DbId, queue: &[u8], event: JobEvent, count: u64) {
        self.statistics.queues.count(db, queue, event, count);
    }

    fn read_users_file(&self) -> std::io::Result<String> {
        let has_password = self.settings.password().is_some_and(|password| !password.is_empty());
        let text = users::read(&self.settings.text(SettingId::of("aclfile"))).map_err(std::io::Error::other);
        text.inspect(|text| users::warn_if_default_is_missing(&self.settings, text, has_password))
    }

    fn write_users_file(&self, text: &[u8]) -> Result<(), UsersFileKept> {
        // All writers use the same temporary file.
        static WRITING: Mutex<()> = Mutex::new(());
        let _one_at_a_time = WRITING.lock();
        let path = self.settings.text(SettingId::of("aclfile"));
        replace_file(path.as_ref(), text).map_err(|error| {
            tracing::warn!(%error, path, "cannot save the users");
            UsersFileKept
        })?;
        self.note_saved(true, Rows::new());
        Ok(())
    }

    fn users_changed(&self, change: UsersChange) {
        self.process.user_record.update(&self.process.users, change);
    }

    fn purge_access_keys(&self) {
        self.process.user_record.purge_soon();
    }

    fn has_catalog(&self) -> bool {
        self.main().uses_catalog()
    }

    fn edit_catalog(&self, tx: &mut keyspace::Tx<'_>, client: u64, edit: &Edit) -> Result<Edited, Error> {
        if self.shard() != 0 {
            return Err(Error::text("ERR users and cluster settings can be changed only in shard 0"));
        }
        self.edit_in_transaction(tx, client, edit).map_err(|error| engine::refuse!("{error}"))
    }

    fn set_node_settings(&self, pairs: &[(&[u8], &[u8])]) -> Result<Option<Edit>, Error> {
        self.main().begin_config_set(pairs).map_err(|error| engine::refuse!("{error}"))
    }

    fn has_old_catalog(&self, member: u64) -> bool {
        let is_follower =
            self.main().node.cluster.as_ref().is_some_and(|cluster| cluster.serves() && cluster.me().0 != member);
        let confirmed = self.process.catalog().confirmed.lock().get(&member).copied().unwrap_or(0);
        is_follower && confirmed < version(&self.committed_rows())
    }

    fn fill_secret(&self, out: &mut [u8]) {
        RealEntropy.fill(out).expect("the kernel has random bytes");
    }

    fn scripts(&self) -> &Arc<Scripts> {
        &self.scripts
    }

    fn log_of_script(&self, level: u8, text: &str) {
        match level {
            0 => tracing::debug!(target: "script", "{text}"),
            1 | 2 => tracing::info!(target: "script", "{text}"),
            _ => tracing::warn!(target: "script", "{text}"),
        }
    }

    fn random(&self) -> u64 {
        self.node.random()
    }

    fn wall_us(&self) -> i64 {
        // The server time has whole milliseconds. The system clock adds the microseconds if it agrees.
        let system_us = clients::wall_us();
        let time_us = self.node.clock.report().estimate().0.saturating_mul(1_000);
        system_us.clamp(time_us, time_us.saturating_add(999))
    }

    fn setting(&self, name: &str) -> Option<String> {
        self.settings.get_matching(&[name]).pop().map(|(_, value)| value)
    }

    fn settings_matching(&self, patterns: &[&[u8]]) -> Vec<(String, String)> {
        let mut found = self.settings.get_matching(patterns);
        // REPLICAOF changes the primary, but not the setting.
        let is_primary = |name: &str| name.eq_ignore_ascii_case("replicaof") || name.eq_ignore_ascii_case("slaveof");
        for (_, value) in found.iter_mut().filter(|(name, _)| is_primary(name)) {
            *value = self.try_hooks().map_or_else(String::new, |hooks| hooks.operations.primary(self.main()));
        }
        for (_, value) in found.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("requirepass")) {
            *value = self.shown_password();
        }
        found
    }

    fn set_settings(&self, pairs: &[(&[u8], &[u8])]) -> Result<(), Error> {
        self.apply_settings(pairs).map_err(|error| engine::refuse!("{error}"))
    }

    fn rewrite_settings(&self) -> Result<(), Error> {
        let stores_users = self.settings.text(SettingId::of("aclfile")).is_empty();
        if stores_users && let Some(changed) = users::changed_setting(&self.process.users, &self.settings) {
            self.settings.note(SettingId::of("users"), changed);
        }
        self.settings.rewrite().map_err(|error| engine::refuse!("{error}"))?;
        let reads_users = stores_users && !self.settings.overrides_file(SettingId::of("users"));
        self.note_saved(reads_users, self.rewritten_rows());
        Ok(())
    }

    fn reset_statistics(&self, figures: &KeyspaceStats) {
        *self.baseline.lock() = self.counts_since_start(figures);
        self.statistics.reset();
        self.scripts.reset_statistics();
        self.process.users.reset_counts();
    }

    fn info(&self, sections: &[&[u8]], figures: &KeyspaceStats, is_secure: bool, out: &mut Vec<u8>) {
        info::write(self, sections, figures, is_secure, out);
    }

    fn clients(&self) -> &dyn Clients {
        &*self.clients
    }

    fn bucket_listeners(&self) -> Option<&Arc<Listeners>> {
        Some(&self.process.bucket_listeners)
    }

    fn channels(&self) -> &Channels {
        self.clients.channels()
    }

    fn receiver(&self, id: u64) -> Option<Arc<dyn Receiver>> {
        self.clients.receiver(id).or_else(|| self.shards().redirect_targets.lock().get(&id)?.upgrade())
    }

    fn share_script(&self, text: Option<&[u8]>) -> bool {
        let shares = self.shard() == 0 && self.has_failover();
        if shares {
            self.router().share_script(text);
        }
        shares
    }

    fn tracking(&self) -> &Tracking {
        self.clients.tracking()
    }

    fn hot_keys(&self) -> &HotKeys {
        &self.process.hot_keys
    }

    fn measure_keys(&self) {
        self.clients.monitors().measure(true);
    }

    fn cpu_ms(&self) -> [u64; 2] {
        let used = process::cpu_seconds();
        [used.user, used.system].map(|seconds| (seconds * 1000.0) as u64)
    }

    fn command_log(&self, kind: LogKind) -> &dyn CommandLog {
        self.statistics.log(kind)
    }

    fn latency(&self) -> &dyn Latency {
        self
    }

    fn request_checkpoint(&self) -> bool {
        let is_begun = self.node.request_checkpoint();
        if is_begun {
            self.shards().local_nodes(&self.node)[1..].iter().for_each(|node| node.schedule_checkpoint());
        }
        is_begun
    }

    fn schedule_checkpoint(&self) {
        self.shards().local_nodes(&self.node).iter().for_each(|node| node.schedule_checkpoint());
    }

    fn request_compaction(&self) {
        self.shards().local_nodes(&self.node).iter().for_each(|node| node.request_compaction());
    }

    fn request_scrub(&self) {
        self.shards().local_nodes(&self.node).iter().for_each(|node| node.request_scrub());
    }

    fn has_replicas(&self) -> bool {
        self.node.has_replicas()
    }

    fn last_checkpoint(&self) -> TimeMs {
        self.shards().checkpoint_finished(&self.node)
    }

    fn memory(&self, figures: &KeyspaceStats) -> Memory {
        self.node.note_used_bytes(figures.used_bytes);
        let (used_bytes, peak_bytes) = self.shards().memory_bytes(&self.node, figures.used_bytes);
        let dbs = self.try_hooks().map_or(figures.dbs, |hooks| hooks.router.held_databases(self.shard(), figures));
        let filled = dbs.iter().enumerate().filter(|(_, figures)| 0 < figures.key_count);
        Memory {
            used_bytes,
            peak_bytes,
            process_bytes: process::resident_bytes(),
            clients_bytes: self.clients.totals().memory_bytes as u64,
            tables: filled.map(|(number, figures)| (DbId(number as u8), figures.table_bytes)).collect(),
            key_count: dbs.iter().map(|db| db.key_count).sum(),
            limit_bytes: self.settings.memory_bytes_max(),
            effective_limit_bytes: crate::memory_limit::memory_limit(&self.settings).bytes_max,
        }
    }

    fn set_expiry(&self, enabled: bool) {
        self.node.expiry_enabled.store(enabled, Ordering::Relaxed);
    }

    fn expire_now(&self) {
        self.node.wake();
    }

    fn upload_bytes(&self, id: &[u8]) -> u64 {
        self.node.blobs.uploads.bytes_of(id)
    }

    fn take_upload(&self, id: &[u8]) -> Option<Upload> {
        self.node.blobs.uploads.reserve(id, |files| Upload {
            blob_files: files.iter().map(|file| (file.id(), file.bytes())).collect(),
            crc64: crate::blob_io::crc64_of(files),
        })
    }

    fn settle_upload(&self, id: &[u8], is_named: bool) {
        self.node.blobs.uploads.settle(id, is_named);
    }

    fn has_amqp_storage(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::AMQP_STORAGE)
    }

    fn has_bucket_configs(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::CATALOG)
    }

    fn spare_memory_bytes(&self) -> u64 {
        crate::memory::page_read_bytes_max(self)
    }

    fn has_blob_versions(&self) -> bool {
        self.main().node.features.is_enabled(node::manifest::Features::BLOB_VERSIONS)
    }

    fn has_user_policies(&self) -> bool {
        self.main().node.features.is_enabled(node::manifest::Features::USER_POLICIES)
    }

    fn has_service_accounts(&self) -> bool {
        self.main().node.features.is_enabled(node::manifest::Features::SERVICE_ACCOUNTS)
    }

    fn has_search(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::SEARCH)
    }

    fn search_defaults(&self) -> search::Defaults {
        const IDS: [SettingId; 3] = [
            SettingId::of("search-default-dialect"),
            SettingId::of("search-timeout"),
            SettingId::of("search-max-search-results"),
        ];
        let [dialect, timeout_ms, count_max] = IDS.map(|id| self.settings.number(id).unsigned_abs());
        search::Defaults { dialect: dialect as u8, timeout_ms, result_count_max: count_max as usize }
    }

    fn has_redis_8(&self) -> bool {
        self.main().node.features.is_enabled(node::manifest::Features::REDIS_8)
    }

    fn has_redis_dialect(&self) -> bool {
        self.settings.json_dialect() != 0
    }

    fn has_json_bloom(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::JSON_BLOOM)
    }

    fn has_shared_bodies(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::SHARED_BODIES)
    }

    fn has_blob_placement(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::BLOB_PLACEMENT)
    }

    fn role(&self) -> Role {
        self.process.role.get()
    }

    fn site_role(&self) -> engine::role::SiteRole {
        self.process.site.role()
    }

    fn change_role(&self, tx: &mut keyspace::Tx<'_>, change: RoleChange<'_>) -> Result<&'static str, Error> {
        self.try_hooks()
            .filter(|_| self.shard() == 0)
            .ok_or(Error::text("ERR REPLICAOF cannot run here"))?
            .operations
            .change_role(self, tx, change)
    }

    fn replication_link(&self) -> Option<LinkView> {
        self.try_hooks()?.operations.replication_link(self.main())
    }

    fn shards(&self) -> Option<engine::shards::ShardsView> {
        self.try_hooks()?.router.view()
    }

    fn leaves_main_shard(&self, db: DbId) -> bool {
        self.shards().map().goals.contains_key(&db)
    }

    fn count_evictions(&self, count: u64) {
        self.node.counters.evicted.fetch_add(count, std::sync::atomic::Ordering::Relaxed);
    }

    fn count_refusal(&self, db: DbId, error: &Error) {
        self.try_hooks().inspect(|hooks| hooks.router.count_refusal(db, error));
    }

    fn count_reordered(&self, db: DbId) {
        self.try_hooks().inspect(|hooks| hooks.router.count_reordered(db));
    }

    fn copy_bytes_max(&self) -> Option<u64> {
        self.has_transactions()
            .then(|| self.settings.number(const { config::SettingId::of("cross-slot-copy-bytes") }) as u64)
    }

    fn has_wide_transactions(&self) -> bool {
        Server::has_wide_transactions(self)
    }

    fn cluster(&self) -> Option<ClusterView> {
        self.try_hooks()?.admin.view(self.main())
    }

    fn health(&self, is_visible: QueueFilter<'_>) -> Vec<Finding> {
        self.try_hooks().map_or_else(Vec::new, |hooks| hooks.operations.findings(self.main(), is_visible))
    }

    fn invitation(&self) -> Result<String, Error> {
        let hooks = self.try_hooks().ok_or(InvitationError::NoCluster);
        hooks.and_then(|hooks| hooks.admin.invitation(self.main())).map_err(|error| engine::refuse!("ERR {error}"))
    }
}

impl Latency for Server {
    fn history(&self, event: &[u8]) -> Vec<(i64, u64)> {
        self.statistics.spikes().history(event)
    }

    fn events(&self) -> Vec<LatencyEvent> {
        self.statistics.spikes().events()
    }

    fn reset(&self, event: Option<&[u8]>) -> usize {
        self.statistics.spikes().reset(event)
    }

    fn histogram(&self, number: u16) -> Option<LatencyHistogram> {
        let totals = self.statistics.command_since_reset(number)?;
        let call_count = totals.calls();
        (0 < call_count).then(|| LatencyHistogram { call_count, cumulative: cumulative_us(&totals.buckets) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Process;
    use clients::statistics::Finished;
    use commands::groups::table;
    use config::{Inputs, load};
    use engine::Session;
    use engine::run::{Engine, Scratch, Verdict, resolve, run};
    use engine::spec::{Arity, Flags};
    use env::{RealClock, RealDisk};
    use node::Node;
    use node::{MemoryLimit, MemoryPolicy, Options};
    use wire::args::Ranges;
    use wire::request::{Limits, Login, RequestParser};

    fn host(dir: &std::path::Path) -> Arc<Server> {
        let memory = MemoryLimit { bytes_max: 0, policy: MemoryPolicy::Spill, samples: 5, ..MemoryLimit::NONE };
        let options = Options {
            partition_count: 4,
            segment_bytes: 1 << 20,
            sync: journal::SyncMode::Os,
            memory,
            checkpoint_bytes: 1 << 20,
            pieces: keyspace::database::PieceLimits::STANDARD,
            fatal: Box::new(|error| panic!("{error}")),
        };
        let disk = Arc::new(RealDisk::open(dir).expect("a temporary folder"));
        let node = Node::open(disk, Arc::new(RealClock::new()), &RealEntropy, options, &()).expect("an empty folder");
        let settings = Arc::new(load(Inputs::default()).expect("defaults are sound").settings);
        Server::new(Process::new(settings, Users::new(table(), b""), Arc::default(), None), Arc::new(node))
    }

    fn command(host: &Server, session: &mut Session, line: &str) -> String {
        let (line, mut ranges) = (format!("{line}\r\n"), Ranges::new());
        RequestParser::new().parse(line.as_bytes(), &Limits::standard(Login::Done), &mut ranges).expect("a command");
        let args = ranges.args(line.as_bytes());
        let engine =
            Engine { table: table(), keyspace: &host.node.keyspace, journal: &host.node.journal, host, observer: &() };
        let (mut out, mut scratch) = (Vec::new(), Scratch::default());
        let resolved = resolve(table(), &args).expect("a command there is");
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let client = host.clients.register(address, address, &std::io::stdin(), usize::MAX).expect("there is room");
        let timer = host.statistics.timer();
        run(engine, resolved, session, args, &host.node.moment(), &mut out, &mut scratch);
        let verdict = Verdict::of_reply(&out);
        let (resolved, args, client, reply) = (&resolved, &args, &*client, &out[..]);
        let finished = Finished { resolved, args, client, reply, apart_bytes: 0, verdict, waits: false };
        host.statistics.finish(timer, &finished);
        host.statistics.count_lookups(scratch.lookups);
        String::from_utf8_lossy(&out).into_owned()
    }

    fn info(host: &Server, section: &str) -> String {
        let mut out = Vec::new();
        host.info(&[section.as_bytes()], &host.node.keyspace.stats(host.node.moment().now), false, &mut out);
        String::from_utf8(out).expect("INFO is text")
    }

    #[test]
    fn info_tells_what_the_node_holds_and_what_was_read_until_a_reset() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let (host, mut session) = (host(dir.path()), Session::new(1, &Users::new(table(), b"")));
        for line in ["set a 1", "set b 2 ex 100", "get a", "get nokey", "select 3", "set c 3"] {
            command(&host, &mut session, line);
        }
        let keyspace = info(&host, "keyspace");
        assert!(keyspace.contains("db0:keys=2,expires=1,"), "{keyspace}");
        assert!(keyspace.contains("db3:keys=1,expires=0,"), "{keyspace}");
        assert!(info(&host, "stats").contains("keyspace_hits:1\r\nkeyspace_misses:1\r\n"));
        command(&host, &mut session, "config resetstat");
        assert!(info(&host, "stats").contains("keyspace_hits:0\r\nkeyspace_misses:0\r\n"));
        let memory = host.memory(&host.node.keyspace.stats(host.node.moment().now));
        assert_eq!((memory.key_count, memory.tables.len()), (3, 2));
        assert!(memory.table_bytes() < memory.used_bytes);
    }

    /// A command that locked a partition which its own transaction holds would wait for itself.
    #[test]
    fn every_command_answers_in_a_transaction_that_holds_keys() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let (host, mut session) = (host(dir.path()), Session::new(1, &Users::new(table(), b"")));
        for number in 0..table().number_count() {
            let number = number as u16;
            let spec = table().by_number(number);
            let name = table().full_name(number).replace('|', " ");
            let (Arity::Exactly(count) | Arity::AtLeast(count) | Arity::Between(count, _)) = spec.arity;
            let filler = " k".repeat(usize::from(count).saturating_sub(name.split(' ').count()));
            let is_queued = !spec.flags.has(Flags::UNQUEUED) && !spec.flags.has(Flags::NO_MULTI);
            if !is_queued || !spec.subcommands.is_empty() || ["reset", "quit"].contains(&name.as_str()) {
                continue;
            }
            for line in ["multi", "set k v", &format!("{name}{filler}"), "set other v", "exec"] {
                command(&host, &mut session, line);
            }
            session = Session::new(1, &Users::new(table(), b""));
        }
        for line in ["multi", "flushall", "set k v", "info", "exec"] {
            let reply = command(&host, &mut session, line);
            assert!(line != "exec" || reply.contains("db0:keys=1,"), "its own changes are counted: {reply}");
        }
    }

    #[test]
    fn changes_are_counted_until_a_checkpoint_has_them() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let (host, mut session) = (host(dir.path()), Session::new(1, &Users::new(table(), b"")));
        let changes = |count: u64| format!("rdb_changes_since_last_save:{count}\r\n");
        for line in ["set a 1", "get a", "setbit b 0 1", "setbit b 0 1", "mset a 2", "del nokey"] {
            command(&host, &mut session, line);
        }
        assert!(info(&host, "persistence").contains(&changes(3)));
        host.node.checkpoint_all(false).expect("a checkpoint");
        assert!(info(&host, "persistence").contains(&changes(0)));
        command(&host, &mut session, "del a");
        assert!(info(&host, "persistence").contains(&changes(1)));
    }

    #[test]
    fn every_line_of_info_is_a_heading_a_field_or_empty() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let all = info(&host(dir.path()), "everything");
        for line in all.strip_suffix("\r\n").expect("lines end").split("\r\n") {
            assert!(line.is_empty() || line.starts_with("# ") || line.contains(':'), "{line:?}");
        }
        let mut names: Vec<&str> = all.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name).collect();
        // As in Redis, each module has a line with this name.
        names.retain(|name| *name != "module");
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count, "no field is there twice");
    }

    #[test]
    fn a_password_is_asked_for_once_there_is_one() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let (host, mut session) = (host(dir.path()), Session::new(1, &Users::new(table(), b"")));
        assert!(host.users().default_is_open());
        assert_eq!(command(&host, &mut session, "auth default anything"), "+OK\r\n");
        assert_eq!(command(&host, &mut session, "config set requirepass hush"), "+OK\r\n");
        assert_eq!(command(&host, &mut session, "get a"), "$-1\r\n", "who is logged in stays so");
        let mut other = Session::new(2, host.users());
        assert_eq!(command(&host, &mut other, "get a"), "-NOAUTH Authentication required.\r\n");
        assert!(command(&host, &mut other, "auth hus").starts_with("-WRONGPASS"));
        assert!(command(&host, &mut other, "auth somebody hush").starts_with("-WRONGPASS"));
        assert_eq!(command(&host, &mut other, "auth hush"), "+OK\r\n");
        assert_eq!(command(&host, &mut other, "get a"), "$-1\r\n");
        assert!(info(&host, "stats").contains("acl_access_denied_auth:2\r\n"));
        assert!(command(&host, &mut session, "config set a b").starts_with("-ERR Unknown option"));
    }

    #[test]
    fn calls_show_in_histograms_and_statistics() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let (host, mut session) = (host(dir.path()), Session::new(1, &Users::new(table(), b"")));
        let number = table().number_of_name(b"get").expect("there is GET");
        assert_eq!(host.histogram(number), None);
        for _ in 0..3 {
            command(&host, &mut session, "get a");
        }
        let histogram = host.histogram(number).expect("it was called");
        assert_eq!((histogram.call_count, histogram.cumulative.last().map(|(_, calls)| *calls)), (3, Some(3)));
        assert!(info(&host, "commandstats").contains("cmdstat_get:calls=3,usec="));
        assert!(info(&host, "latencystats").contains("latency_percentiles_usec_get:p50="));
        assert!(info(&host, "stats").contains("total_commands_processed:3\r\n"));
    }
}
