//! INFO: the server's figures, in Redis's sections and under Redis's names.
//!
//! A field appears only if it is true for Larder. What Larder does in another way (forks, copy on write) is left out or
//! 0; figures that Redis lacks have names of their own. RDB saves and AOF rewrites mean checkpoints, the AOF means the
//! journal, and a change is a batch that changed something.
//!
//! Deliberately not here: counting. Each part of the server counts for itself.
//!
//! Source: `genRedisInfoString` of Valkey 9.1 for names and order.

use crate::Server;
use clients::distribution::percentile_ns;
use clients::rates::Flow;
use clients::statistics::{Counter, Totals};
use engine::cluster::{ClusterView, MemberView};
use engine::handlers::hello::{SERVER_NAME, VERSION, redis_version};
use engine::host::{Host, Memory, PauseMode};
use engine::messages::channels::ChannelKind;
use engine::modules::{MODULE_VERSION, MODULES};
use engine::role::Role;
use engine::scripts::libraries::LibrarySet;
use engine::table;
use env::process;
use keyspace::shard::stats::{DbStats, KeyspaceStats};
use std::fmt::Write;
use std::time::{Duration, Instant};

/// One section.
struct Section {
    name: &'static str,
    /// Whether INFO without arguments shows it.
    is_default: bool,
    write: fn(&InfoContext<'_>, &mut String),
}

/// The sections, in the order in which they appear.
static SECTIONS: [Section; 15] = [
    Section { name: "Server", is_default: true, write: server },
    Section { name: "Clients", is_default: true, write: clients },
    Section { name: "Memory", is_default: true, write: memory },
    Section { name: "Persistence", is_default: true, write: persistence },
    Section { name: "Stats", is_default: true, write: stats },
    Section { name: "Replication", is_default: true, write: replication },
    Section { name: "CPU", is_default: true, write: cpu },
    Section { name: "Modules", is_default: true, write: modules },
    Section { name: "Commandstats", is_default: false, write: commandstats },
    Section { name: "Errorstats", is_default: true, write: errorstats },
    Section { name: "Latencystats", is_default: false, write: latencystats },
    Section { name: "Cluster", is_default: true, write: cluster },
    Section { name: "Keyspace", is_default: true, write: keyspace },
    Section { name: HISTORY, is_default: false, write: |ctx, out| ctx.host.process.history().write(out) },
    Section { name: NODES, is_default: false, write: |ctx, out| super::nodes::write(ctx.host, out) },
];

/// The samples of the last minutes, see `history.rs`. `all` leaves it out, because it is as long as the others together.
const HISTORY: &str = "History";
/// The load of each member, see `nodes.rs`. `all` leaves it out, because it makes this node ask the others.
const NODES: &str = "Nodes";

impl Section {
    fn is_wanted(&self, asked: &[&[u8]]) -> bool {
        let is = |word: &str| asked.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
        let is_default = asked.is_empty() || is("default");
        let is_all = (is("all") || is("everything")) && ![HISTORY, NODES].contains(&self.name);
        (is_default && self.is_default) || is_all || is(self.name)
    }
}

/// Figures that several sections use.
struct InfoContext<'h> {
    host: &'h Server,
    figures: &'h KeyspaceStats,
    totals: Totals,
    /// The client uses TLS.
    is_secure: bool,
}

/// Appends the requested sections.
pub fn write(host: &Server, asked: &[&[u8]], figures: &KeyspaceStats, is_secure: bool, out: &mut Vec<u8>) {
    let ctx = InfoContext { host, figures, totals: host.statistics.since_reset(), is_secure };
    let mut text = String::new();
    for section in SECTIONS.iter().filter(|section| section.is_wanted(asked)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        let _ = write!(text, "# {}\r\n", section.name);
        (section.write)(&ctx, &mut text);
    }
    out.extend_from_slice(text.as_bytes());
}

/// Writes `name:value` lines.
macro_rules! fields {
    ($out:expr, $($name:literal: $value:expr,)*) => {
        $(write_field($out, $name, &$value);)*
    };
}

#[inline(never)]
fn write_field(out: &mut String, name: &str, value: &dyn std::fmt::Display) {
    let _ = write!(out, "{name}:{value}\r\n"); // Writing to a string cannot fail.
}

/// A byte count in Redis's form for people.
fn human(bytes: u64) -> String {
    const UNITS: [(u32, char); 5] = [(50, 'P'), (40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')];
    match UNITS.into_iter().find(|(shift, _)| 1 << shift <= bytes) {
        Some((shift, letter)) => format!("{:.2}{letter}", bytes as f64 / (1u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}

fn flag(is_set: bool) -> u8 {
    u8::from(is_set)
}

fn server(ctx: &InfoContext<'_>, out: &mut String) {
    let host = ctx.host;
    let uptime_seconds = host.statistics.uptime_seconds() as u64;
    let executable = std::env::current_exe().map_or_default(|path| path.display().to_string());
    let is_supervised = std::env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty());
    fields! { out,
        "redis_version": redis_version(host),
        "server_name": SERVER_NAME,
        "larder_version": VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_mode": if has_cluster_mode(host) { "cluster" } else { "standalone" },
        "os": process::os_name(),
        "arch_bits": usize::BITS,
        "multiplexing_api": "epoll",
        "process_id": std::process::id(),
        "process_supervised": if is_supervised { "systemd" } else { "no" },
        "run_id": host.process.run_id,
        "tcp_port": if host.settings.port() == 0 { host.settings.tls_port() } else { host.settings.port() },
        "server_time_usec": host.wall_us(),
        "uptime_in_seconds": uptime_seconds,
        "uptime_in_days": uptime_seconds / (24 * 3600),
        "hz": host.setting("hz").unwrap_or_default(),
        "configured_hz": host.setting("hz").unwrap_or_default(),
        "lru_clock": (host.wall_us() / 1_000_000) & ((1 << keyspace::index::entry::ACCESS_BITS) - 1),
        "executable": executable,
        "config_file": host.settings.file().map_or_default(|path| path.display().to_string()),
        "io_threads_active": 0,
        "availability_zone": host.setting("availability-zone").unwrap_or_default(),
        "partitions": host.node.keyspace.partition_count(),
    }
}

fn clients(ctx: &InfoContext<'_>, out: &mut String) {
    let (waited_count, or_gone_count) = ctx.host.shards().waited_key_counts(ctx.host.shard());
    let (clients, pause) = (ctx.host.clients.totals(), ctx.host.clients.pause_now());
    let actions = pause.map_or("none", |pause| match pause.mode {
        PauseMode::Write => "write",
        PauseMode::All => "all",
    });
    fields! { out,
        "connected_clients": clients.connected,
        "cluster_connections": 0,
        "maxclients": ctx.host.settings.clients_max(),
        "client_recent_max_input_buffer": clients.query_bytes_max,
        "client_recent_max_output_buffer": clients.output_bytes_max,
        "blocked_clients": clients.blocked,
        "tracking_clients": ctx.host.clients.tracking().totals().client_count,
        "pubsub_clients": ctx.host.clients.channels().subscriber_count(),
        "watching_clients": clients.watching,
        "clients_in_timeout_table": 0,
        "total_watched_keys": clients.watched_count,
        "total_blocking_keys": ctx.figures.waited_key_count + waited_count,
        "total_blocking_keys_on_nokey": ctx.figures.waited_or_gone_count + or_gone_count,
        "locking_transactions": ctx.host.locking_count(),
        "partial_transactions": ctx.host.shards().partial_count.load(std::sync::atomic::Ordering::Relaxed),
        "paused_reason": if pause.is_some() { "client_pause" } else { "none" },
        "paused_actions": actions,
        "paused_timeout_milliseconds": pause.map_or(0, |pause| pause.left_ms()),
    }
}

fn memory(ctx: &InfoContext<'_>, out: &mut String) {
    let memory = ctx.host.memory(ctx.figures);
    let system_bytes = process::system_memory_bytes();
    let scripts = ctx.host.script_stats();
    let libraries =
        |count: fn(&engine::scripts::libraries::LibrarySet) -> usize| ctx.host.scripts.libraries().read(count);
    let policy = ctx.host.setting("maxmemory-policy").unwrap_or_default();
    let nodes = ctx.host.shards().local_nodes(&ctx.host.node);
    let Memory { used_bytes, peak_bytes, process_bytes, clients_bytes, limit_bytes, effective_limit_bytes, .. } =
        memory;
    fields! { out,
        "used_memory": used_bytes,
        "used_memory_human": human(used_bytes),
        "used_memory_rss": process_bytes,
        "used_memory_rss_human": human(process_bytes),
        "used_memory_peak": peak_bytes,
        "used_memory_peak_human": human(peak_bytes),
        "used_memory_peak_perc": format!("{:.2}%", 100.0 * used_bytes as f64 / peak_bytes.max(1) as f64),
        "used_memory_overhead": memory.overhead_bytes(),
        "used_memory_startup": 0,
        "used_memory_dataset": memory.dataset_bytes(),
        "used_memory_dataset_perc":
            format!("{:.2}%", 100.0 * memory.dataset_bytes() as f64 / used_bytes.max(1) as f64),
        // Memory that the allocator holds but does not use is unknown. It counts as used.
        "allocator_allocated": used_bytes,
        "allocator_active": process_bytes,
        "allocator_resident": process_bytes,
        "allocator_muzzy": 0,
        "total_system_memory": system_bytes,
        "total_system_memory_human": human(system_bytes),
        "used_memory_vm_eval": scripts.lua_bytes,
        "used_memory_lua": scripts.lua_bytes,
        "used_memory_lua_human": human(scripts.lua_bytes as u64),
        "used_memory_scripts_eval": scripts.bytes,
        "number_of_cached_scripts": scripts.count,
        "used_memory_scripts": scripts.bytes,
        "used_memory_vm_functions": scripts.functions_lua_bytes,
        "used_memory_vm_total": scripts.lua_bytes + scripts.functions_lua_bytes,
        "used_memory_functions": libraries(LibrarySet::bytes),
        "number_of_functions": libraries(LibrarySet::function_count),
        "number_of_libraries": libraries(|catalog| catalog.libraries().len()),
        "maxmemory": limit_bytes,
        "maxmemory_human": human(limit_bytes),
        // Job queues read this to learn whether keys may be evicted. Spilling loses no keys.
        "maxmemory_policy": if policy == "spill" { "noeviction" } else { &policy },
        "larder_maxmemory_policy": policy,
        "larder_maxmemory": effective_limit_bytes,
        "larder_spill_threshold": crate::memory_limit::memory_limit(&ctx.host.settings).spill_bytes(),
        "larder_used_memory_with_spilled": nodes.iter().map(|node| node.data_bytes()).sum::<u64>(),
        "larder_cold_keys": nodes.iter().map(|node| node.keyspace.accounted().cold_count).sum::<usize>(),
        "larder_key_filter_memory": nodes.iter().map(|node| node.keyspace.accounted().summary_bytes).sum::<usize>(),
        "allocator_frag_ratio": format!("{:.2}", memory.process_ratio()),
        "allocator_frag_bytes": process_bytes as i64 - used_bytes as i64,
        "allocator_rss_ratio": "1.00",
        "allocator_rss_bytes": 0,
        "mem_fragmentation_ratio": format!("{:.2}", memory.process_ratio()),
        "mem_fragmentation_bytes": process_bytes as i64 - used_bytes as i64,
        "mem_not_counted_for_evict": 0,
        "mem_replication_backlog": 0,
        "mem_total_replication_buffers": 0,
        "mem_clients_slaves": 0,
        "mem_clients_normal": clients_bytes,
        "mem_cluster_links": 0,
        "mem_allocator": "mimalloc",
        "mem_overhead_db_hashtable_rehashing": 0,
        "active_defrag_running": 0,
        "lazyfree_pending_objects": nodes.iter().map(|node| node.pending_discard_count()).sum::<usize>(),
    }
    for part in crate::memory::parts(ctx.host) {
        let limit = part.bytes_max.map_or_else(String::new, |bytes| format!(",limit={bytes}"));
        let refused = part.refused_count.map_or_else(String::new, |count| format!(",refused={count}"));
        _ = write!(out, "larder_memory_{}:used={}{limit}{refused}\r\n", part.name, part.bytes);
    }
}

fn persistence(ctx: &InfoContext<'_>, out: &mut String) {
    let node = &ctx.host.node;
    let nodes = ctx.host.shards().local_nodes(node);
    let is_running = nodes.iter().any(|node| node.is_checkpointing());
    let status = if nodes.iter().any(|node| node.checkpoint_failed()) { "err" } else { "ok" };
    let seconds = |duration: Option<Duration>| duration.map_or(-1, |duration| duration.as_secs() as i64);
    let took = seconds(nodes.iter().filter_map(|node| node.checkpoint_took()).max());
    let runs_for = seconds(nodes.iter().filter_map(|node| node.checkpoint_runs_for()).max());
    let segments = ctx.host.shards().segment_sizes(node);
    let load = |counter: &std::sync::atomic::AtomicU64| counter.load(std::sync::atomic::Ordering::Relaxed);
    let total = |counter: fn(&node::node::Counters) -> &std::sync::atomic::AtomicU64| -> u64 {
        nodes.iter().map(|node| load(counter(&node.counters))).sum()
    };
    let damage: Vec<_> = nodes.iter().map(|node| node.damage()).collect();
    let (archive, backup) = (ctx.host.archive_status(), ctx.host.process.scheduled_backups.lock().clone());
    let recovery = ctx.host.try_hooks().map_or_default(|hooks| hooks.operations.recovery_times(ctx.host));
    fields! { out,
        "loading": flag(ctx.host.role() == Role::Loading),
        "async_loading": 0,
        "current_save_keys_processed": 0,
        "current_save_keys_total": 0,
        "rdb_changes_since_last_save": ctx.host.shards().batches_since_checkpoint(node, &ctx.figures.versions),
        "rdb_bgsave_in_progress": flag(is_running),
        "rdb_last_save_time": ctx.host.shards().checkpoint_finished(node).0 / 1000,
        "rdb_last_bgsave_status": status,
        "rdb_last_bgsave_time_sec": took,
        "rdb_current_bgsave_time_sec": runs_for,
        "rdb_last_cow_size": 0,
        "rdb_saves": load(&node.counters.checkpoints),
        "aof_enabled": 1,
        "aof_rewrite_in_progress": flag(is_running),
        "aof_rewrite_scheduled": 0,
        "aof_last_rewrite_time_sec": took,
        "aof_current_rewrite_time_sec": runs_for,
        "aof_last_bgrewrite_status": status,
        "aof_last_write_status": if nodes.iter().any(|node| node.journal.refusal().is_some()) { "err" } else { "ok" },
        "aof_last_cow_size": 0,
        "module_fork_in_progress": 0,
        "module_fork_last_cow_size": 0,
        "aof_current_size": segments.iter().sum::<u64>(),
        "disk_free_bytes": node.disk_free_bytes().unwrap_or_default(),
        "journal_segments": segments.len(),
        "journal_segments_removed": load(&node.counters.segments_removed),
        "journal_tail_bytes": nodes.iter().map(|node| node.tail_bytes()).sum::<u64>(),
        "journal_merged_bytes": load(&node.counters.merged_bytes),
        "journal_replayed_records": nodes.iter().map(|node| node.recovered.records).sum::<u64>(),
        "journal_replayed_bytes": nodes.iter().map(|node| node.recovered.bytes).sum::<u64>(),
        "is_compacting": if nodes.iter().any(|node| node.is_compacting()) { "yes" } else { "no" },
        "compaction_segments_done": nodes.iter().map(|node| node.compaction_progress().0).sum::<u64>(),
        "compaction_segments_total": nodes.iter().map(|node| node.compaction_progress().1).sum::<u64>(),
        "is_scrubbing": if nodes.iter().any(|node| node.is_scrubbing()) { "yes" } else { "no" },
        "scrubbed_bytes": total(|counters| &counters.scrubbed_bytes) + load(&node.blobs.scrub.read_bytes),
        "damage_found": total(|counters| &counters.damaged),
        "damage_repaired": total(|counters| &counters.repaired),
        "damaged_segments": damage.iter().map(|damage| damage.segment_count).sum::<usize>(),
        "damaged_values": damage.iter().map(|damage| damage.lost_count).sum::<usize>(),
        "archive_status": archive.state(),
        "archive_from_time": recovery.archive_from,
        "archive_until_time": archive.time,
        "archive_failures": archive.failure_count,
        "archive_last_error": archive.error.as_deref().unwrap_or_default(),
        "backup_schedule_status": backup.state(),
        "backup_last_time": backup.time,
        "backup_newest_time": recovery.newest_backup,
        "backup_failures": backup.failure_count,
        "backup_last_error": backup.error.as_deref().unwrap_or_default(),
    }
}

fn stats(ctx: &InfoContext<'_>, out: &mut String) {
    let (host, totals) = (ctx.host, &ctx.totals);
    let (clients, node) = (host.clients.totals(), host.node_counts(ctx.figures));
    let tracking = host.clients.tracking().totals();
    let denied = host.process.users.counts();
    let now = Flow { commands: totals.calls(), received: clients.received_bytes, sent: clients.sent_bytes };
    let rates = host.process.rates.at(Instant::now(), now);
    fields! { out,
        "total_connections_received": totals.counter(Counter::Connections),
        "total_commands_processed": totals.calls(),
        "larder_commands_forwarded": totals.counter(Counter::Forwarded),
        "instantaneous_ops_per_sec": rates.commands.round(),
        "total_net_input_bytes": clients.received_bytes,
        "total_net_output_bytes": clients.sent_bytes,
        "total_net_repl_input_bytes": 0,
        "total_net_repl_output_bytes": 0,
        "instantaneous_input_kbps": format!("{:.2}", rates.received / 1024.0),
        "instantaneous_output_kbps": format!("{:.2}", rates.sent / 1024.0),
        "rejected_connections": totals.counter(Counter::ConnectionsRejected),
        "sync_full": 0,
        "sync_partial_ok": 0,
        "sync_partial_err": 0,
        "expired_keys": node.expired_keys,
        "expired_fields": node.expired_fields,
        "expired_subkeys": node.expired_fields,
        "expired_stale_perc": "0.00",
        "expired_time_cap_reached_count": 0,
        "evicted_keys": node.evicted,
        "evicted_scripts": ctx.host.script_stats().evicted_count,
        "spilled_values": node.spilled,
        "fetched_values": node.fetched,
        "evicted_clients": ctx.host.clients.memory().evicted_count(),
        "total_eviction_exceeded_time": 0,
        "current_eviction_exceeded_time": 0,
        "keyspace_hits": totals.counter(Counter::Hits),
        "keyspace_misses": totals.counter(Counter::Misses),
        "pubsub_channels": ctx.host.clients.channels().name_count(ChannelKind::Channel),
        "pubsub_patterns": ctx.host.clients.channels().name_count(ChannelKind::Pattern),
        "pubsubshard_channels": ctx.host.clients.channels().name_count(ChannelKind::Shard),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": 0,
        "slave_expires_tracked_keys": 0,
        "active_defrag_hits": 0,
        "active_defrag_misses": 0,
        "active_defrag_key_hits": 0,
        "active_defrag_key_misses": 0,
        "tracking_total_keys": tracking.key_count,
        "tracking_total_items": tracking.item_count,
        "tracking_total_prefixes": tracking.prefix_count,
        "unexpected_error_replies": 0,
        "log_lines_dropped": config::stderr::dropped_count(),
        "io_threaded_reads_processed": 0,
        "io_threaded_writes_processed": 0,
        "total_error_replies": totals.counter(Counter::Errors),
        "client_query_buffer_limit_disconnections": totals.counter(Counter::QueryLimitReached),
        "client_output_buffer_limit_disconnections": totals.counter(Counter::OutputLimitReached),
        "acl_access_denied_auth": denied.auth,
        "acl_access_denied_cmd": denied.command,
        "acl_access_denied_key": denied.key,
        "acl_access_denied_channel": denied.channel,
        "acl_access_denied_db": denied.database,
    }
}

/// Offsets are entries of the cluster's log.
fn replication(ctx: &InfoContext<'_>, out: &mut String) {
    let (main, operations) = (ctx.host.main(), ctx.host.try_hooks().map(|hooks| &hooks.operations));
    let node_id = u128::from_be_bytes(main.node.manifest.node_id);
    let view = ctx.host.cluster().map(|view| view.for_client(ctx.is_secure));
    let link = operations.map_or_default(|operations| operations.link_info(main));
    let site_role = main.process.site.role();
    match &view {
        // Proxies send writes to the server that says `role:master`.
        _ if site_role.refusal().is_some() => {
            let is_up = main.process.site.is_standby() && main.process.site.progress.lock().problem.is_none();
            fields! { out,
                "role": "slave",
                "master_host": "",
                "master_port": 0,
                "master_link_status": if is_up { "up" } else { "down" },
                "slave_priority": 0,
                "slave_read_only": 1,
                "connected_slaves": 0,
            }
        }
        _ if link.position.is_some() => out.push_str(&link.role_fields),
        Some(view) if !view.leads() => replica(main, view, out),
        Some(view) => leader(view, out),
        None => {
            fields! { out, "role": "master", "connected_slaves": 0, }
        }
    }
    let (id, offset) = link.position.unwrap_or_else(|| match &view {
        Some(view) => (view.name_of(0), view.last),
        None => (format!("{node_id:032x}{:08}", 0), 0),
    });
    fields! { out,
        "master_failover_state": "no-failover",
        "master_replid": id,
        "master_replid2": "0".repeat(40),
        "master_repl_offset": offset,
        "second_repl_offset": -1,
        "repl_backlog_active": 0,
        "repl_backlog_size": 0,
        "repl_backlog_first_byte_offset": 0,
        "repl_backlog_histlen": 0,
    }
    out.push_str(&link.own_fields);
    fields! { out, "site_role": site_role.name(), }
    if let Some(lag_ms) = main.standby_lag_ms() {
        let progress = main.process.site.progress.lock().clone();
        fields! { out,
            "standby_time_ms": progress.time_ms,
            "standby_lag_ms": lag_ms,
            "standby_error": progress.problem.as_ref().map_or("", |problem| problem.text()),
        }
    }
    shard_replicas(ctx, out);
}

/// A line for each replica of this node, in a cluster with several shards. The other fields describe shard 0.
fn shard_replicas(ctx: &InfoContext<'_>, out: &mut String) {
    let Some(view) = Host::shards(ctx.host).filter(|view| 1 < view.shards.len()) else { return };
    for shard in &view.shards {
        let role = match shard.replicas.iter().find(|replica| replica.node == view.me) {
            None => continue,
            Some(_) if shard.leader == Some(view.me) => "leader",
            Some(replica) if replica.votes => "follower",
            Some(_) => "learner",
        };
        let (number, leader, term) = (shard.number, shard.leader.unwrap_or(0), shard.term);
        let _ = write!(out, "shard{number}:role={role},leader={leader},term={term}\r\n");
    }
}

fn leader(view: &ClusterView, out: &mut String) {
    fields! { out, "role": "master", "connected_slaves": view.replicas().count(), }
    for (index, member) in view.replicas().enumerate() {
        let state = if member.is_heard() { "online" } else { "offline" };
        let MemberView { host, port, stored, .. } = member;
        let lag = member.silent_ms.unwrap_or(0) / 1000;
        let _ = write!(out, "slave{index}:ip={host},port={port},state={state},offset={stored},lag={lag}\r\n");
    }
}

fn replica(server: &Server, view: &ClusterView, out: &mut String) {
    let (votes, cluster) = (view.member(view.me).is_some_and(|me| me.votes), server.node.cluster.as_ref());
    // A member that does not vote remembers a leader that is gone.
    let is_up = view.leader.is_some() && (votes || cluster.is_some_and(crate::readiness::has_quorum));
    let (host, port) = view.leading().map_or(("", 0), |leader| (leader.host.as_str(), leader.port));
    let silent_ms = view.leading().and_then(|leader| leader.silent_ms);
    if view.member(view.me).is_some_and(|me| me.is_storage) {
        fields! { out, "storage_member": 1, }
    }
    fields! { out,
        "role": "slave",
        "master_host": host,
        "master_port": port,
        "master_link_status": if is_up { "up" } else { "down" },
        "master_last_io_seconds_ago": silent_ms.map_or(-1, |silent_ms| silent_ms as i64 / 1000),
        "master_sync_in_progress": flag(cluster.is_some_and(crate::readiness::is_joining)),
        "slave_read_repl_offset": view.last,
        "slave_repl_offset": view.last,
        "slave_priority": if votes { 100 } else { 0 },
        "slave_read_only": 1,
        "replica_announced": 1,
        "connected_slaves": 0,
    }
}

fn modules(_: &InfoContext<'_>, out: &mut String) {
    for (name, _) in MODULES {
        let _ =
            write!(out, "module:name={name},ver={MODULE_VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n");
    }
}

fn cpu(ctx: &InfoContext<'_>, out: &mut String) {
    let cpu = process::cpu_seconds();
    let seconds = |seconds: f64| format!("{seconds:.6}");
    fields! { out,
        "used_cpu_sys": seconds(cpu.system),
        "used_cpu_user": seconds(cpu.user),
        "used_cpu_sys_children": seconds(cpu.system_children),
        "used_cpu_user_children": seconds(cpu.user_children),
        // There is no main thread. This is the run time of commands on all threads.
        "used_active_time_main_thread": seconds(ctx.host.statistics.ever().duration_ns() as f64 / 1e9),
    }
}

fn commandstats(ctx: &InfoContext<'_>, out: &mut String) {
    for (number, command) in ctx.totals.called() {
        let (calls, duration_us) = (command.calls(), command.duration_ns / 1000);
        let _ = write!(
            out,
            "cmdstat_{}:calls={calls},usec={duration_us},usec_per_call={:.2},rejected_calls={},failed_calls={}\r\n",
            table().full_name(number),
            duration_us as f64 / calls.max(1) as f64,
            command.rejected,
            command.failed,
        );
    }
}

fn errorstats(ctx: &InfoContext<'_>, out: &mut String) {
    for (code, count) in &ctx.totals.errors {
        let _ = write!(out, "errorstat_{}:count={count}\r\n", code.replace([':', '\r', '\n'], "_"));
    }
}

fn latencystats(ctx: &InfoContext<'_>, out: &mut String) {
    if ctx.host.setting("latency-tracking").is_some_and(|tracking| tracking == "no") {
        return;
    }
    let percentiles = ctx.host.setting("latency-tracking-info-percentiles").unwrap_or_default();
    for (number, command) in ctx.totals.called().filter(|(_, command)| 0 < command.calls()) {
        let value = |text: &str| {
            let percent = text.parse().unwrap_or(100.0);
            format!("p{text}={:.3}", percentile_ns(&command.buckets, percent) as f64 / 1000.0)
        };
        let values: Vec<String> = percentiles.split_ascii_whitespace().map(value).collect();
        let _ = write!(out, "latency_percentiles_usec_{}:{}\r\n", table().full_name(number), values.join(","));
    }
}

/// Clients of Redis Cluster read this. On a single node it is false, whatever the settings say.
fn has_cluster_mode(host: &Server) -> bool {
    host.cluster().is_some_and(|view| view.has_cluster_mode)
}

fn cluster(ctx: &InfoContext<'_>, out: &mut String) {
    fields! { out, "cluster_enabled": flag(has_cluster_mode(ctx.host)), }
    if let Some(view) = Host::shards(ctx.host).filter(|view| 1 < view.shards.len()) {
        let active = || view.shards.iter().filter(|shard| shard.parent.is_none());
        fields! { out,
            "cluster_shards": active().count(),
            "cluster_shards_without_leader": active().filter(|shard| shard.leader.is_none()).count(),
            "cluster_shards_settled": flag(view.is_settled),
        }
    }
}

/// Whole databases, wherever their shards are. `missing_shards` names those without a leader, whose counts are old or absent.
fn keyspace(ctx: &InfoContext<'_>, out: &mut String) {
    let (host, is_shown) = (ctx.host, |(db, missing): &(DbStats, Vec<u32>)| 0 < db.key_count || !missing.is_empty());
    let dbs = match host.try_hooks() {
        Some(hooks) => hooks.router.whole_databases(host.node.has_keys().then_some(host.shard()), ctx.figures),
        None => ctx.figures.dbs.map(|figures| (figures, Vec::new())),
    };
    for (number, (db, missing)) in dbs.iter().enumerate().filter(|(_, found)| is_shown(found)) {
        let (keys, expires, fields) = (db.key_count, db.expiring_count, db.expiring_fields_count);
        let ttl_ms = db.average_left_ms();
        let _ =
            write!(out, "db{number}:keys={keys},expires={expires},avg_ttl={ttl_ms},keys_with_volatile_items={fields}");
        for (index, shard) in missing.iter().enumerate() {
            let _ = write!(out, "{}{shard}", if index == 0 { ",missing_shards=" } else { "+" });
        }
        out.push_str("\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(asked: &[&[u8]]) -> Vec<&'static str> {
        SECTIONS.iter().filter(|section| section.is_wanted(asked)).map(|section| section.name).collect()
    }

    #[test]
    fn sections_are_chosen_by_name_default_or_all() {
        assert_eq!(wanted(&[]), wanted(&[b"DEFAULT"]));
        assert!(!wanted(&[]).contains(&"Commandstats"));
        assert_eq!(wanted(&[b"all"]).len(), SECTIONS.len() - 2);
        assert_eq!(wanted(&[b"history"]), [HISTORY]);
        assert_eq!(wanted(&[b"cpu", b"commandSTATS", b"sentinel"]), ["CPU", "Commandstats"]);
        assert_eq!(wanted(&[b"sentinel"]).len(), 0);
    }

    #[test]
    fn human_readable_sizes_have_two_decimals_and_a_unit() {
        assert_eq!([0, 1023, 1024, 1_572_864, 5 << 30].map(human), ["0B", "1023B", "1.00K", "1.50M", "5.00G"]);
    }
}
