//! Settings that take effect while the server runs. Each change is passed to the part that it concerns.

use crate::Server;
use crate::allowance::Allowances;
use crate::listener;
use clients::ClientRegistry;
use clients::feed::Bounds;
use config::{ClientClass, MaxmemoryPolicy, OutputLimit, Port, SettingId, Settings};
use env::cgroup;
use keyspace::shard::events::{CommitReport, Interests, Listener, Notice, RecordId};
use net::tls;
use node::{MemoryLimit, MemoryPolicy, Node};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use values::stream::BlockLimits;

const ELECTION_TIMEOUT: SettingId = SettingId::of("cluster-election-timeout");
const PAGE_BYTES: SettingId = SettingId::of("collection-page-bytes");

/// What the process needs apart from its keys and values.
const OVERHEAD_BYTES: u64 = 64 << 20;
/// The same under `ulimit -d`, which also counts unused stacks and the allocator's free memory.
const MAPPED_OVERHEAD_BYTES: u64 = 160 << 20;
/// Of the rest, keys and values take this part by default. The remainder is for fragmentation, buffers and the page cache.
const DERIVED_PERCENT: u64 = 65;
/// They take at most this part, whatever `maxmemory` is.
const RESIDENT_PERCENT_MAX: u64 = 75;
/// Writes are refused if this part cannot be spilled.
const REFUSAL_PERCENT: u64 = 85;

/// The settings of [`configure_replica`] on which the next command may depend. The others follow within a tick.
const REPLICA_SETTINGS: [&str; 4] =
    ["notify-keyspace-events", "import-mode", "stream-node-max-bytes", "stream-node-max-entries"];

/// Settings that take effect while the server runs.
pub fn follow_settings(server: &Arc<Server>) {
    let settings = &server.settings;
    for name in [
        SettingId::of("maxmemory"),
        SettingId::of("maxmemory-policy"),
        SettingId::of("maxmemory-samples"),
        SettingId::of("lfu-log-factor"),
        SettingId::of("lfu-decay-time"),
        PAGE_BYTES,
    ] {
        let (node, weak) = (Arc::clone(&server.node), Arc::downgrade(&server.settings));
        let allowances = Arc::clone(&server.process.allowances);
        settings.on_change(name, move |_| {
            if let Some(settings) = weak.upgrade() {
                set_memory_limit(&node, &settings, &allowances);
            }
            Ok(())
        });
    }
    let (node, weak) = (Arc::clone(&server.node), Arc::downgrade(&server.settings));
    settings.on_change(SettingId::of("sync"), move |_| {
        if let Some(settings) = weak.upgrade() {
            node.journal.set_sync_mode(settings.sync());
        }
        Ok(())
    });
    follow_pushes(server);
    crate::memory::follow_settings(server);
    server.node.keyspace.set_stream_limits(stream_limits(settings));
    for name in ["stream-node-max-bytes", "stream-node-max-entries", "compression", "compression-write-threshold"] {
        let (node, weak) = (Arc::clone(&server.node), Arc::downgrade(&server.settings));
        settings.on_change(SettingId::of(name), move |_| {
            if let Some(settings) = weak.upgrade() {
                node.keyspace.set_stream_limits(stream_limits(&settings));
                node.set_compression(settings.compression());
            }
            Ok(())
        });
    }
    let (free_min, scaled) = (SettingId::of("blob-free-min"), datadir::sizes::blob_free_bytes_min(settings));
    server.node.blobs.store.set_spare_bytes(scaled);
    let (node, initial) = (Arc::clone(&server.node), settings.number(free_min));
    settings.on_change(free_min, move |value| {
        // A client may restore the value that CONFIG GET has shown.
        node.blobs.store.set_spare_bytes(if value.number == initial { scaled } else { value.number as u64 });
        Ok(())
    });
    set_election_timeout(&server.node, settings.number(ELECTION_TIMEOUT));
    let node = Arc::clone(&server.node);
    settings.on_change(ELECTION_TIMEOUT, move |value| {
        set_election_timeout(&node, value.number);
        Ok(())
    });
    for name in REPLICA_SETTINGS {
        let weak = Arc::downgrade(server);
        settings.on_change(SettingId::of(name), move |_| {
            if let Some(main) = weak.upgrade() {
                main.shards().other_servers().iter().for_each(|replica| configure_replica(replica, &main));
            }
            Ok(())
        });
    }
    follow_ports(server);
}

fn set_election_timeout(node: &Node, timeout_ms: i64) {
    if let Some(cluster) = &node.cluster {
        cluster.set_election_timeout(Duration::from_millis(timeout_ms.unsigned_abs()));
    }
}

/// Gives a replica of a shard other than 0 the present settings of `main`, except for the memory limit.
pub fn configure_replica(replica: &Server, main: &Server) {
    let (settings, node) = (&main.settings, &replica.node);
    if node.journal.sync_mode() != settings.sync() {
        node.journal.set_sync_mode(settings.sync());
    }
    node.keyspace
        .set_interests(Interests::of_letters(&settings.text(const { SettingId::of("notify-keyspace-events") })));
    set_election_timeout(node, settings.number(ELECTION_TIMEOUT));
    replica.follow_role();
    node.keyspace.set_stream_limits(stream_limits(settings));
    node.set_compression(settings.compression());
    node.expiry_enabled.store(main.node.expiry_enabled.load(Ordering::Relaxed), Ordering::Relaxed);
}

/// Why a setting about ports or TLS was refused. Clients receive Redis's text, and the log has the cause.
#[derive(Debug)]
enum PortError {
    CannotListen,
    CannotBind,
    InvalidTls,
}

impl fmt::Display for PortError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PortError::CannotListen => f.write_str("Unable to listen on this port"),
            PortError::CannotBind => f.write_str("Failed to bind to specified addresses."),
            PortError::InvalidTls => f.write_str("Unable to update TLS configuration. Check server logs."),
        }
    }
}

impl std::error::Error for PortError {}

/// Settings about ports and TLS.
fn follow_ports(server: &Arc<Server>) {
    /// Calls `act` whenever a setting changes, while the server exists.
    fn follow(
        server: &Arc<Server>,
        id: SettingId,
        act: impl Fn(&Arc<Server>) -> Result<(), PortError> + Send + Sync + 'static,
    ) {
        let weak = Arc::downgrade(server);
        server.settings.on_change(id, move |_| {
            weak.upgrade().map_or(Ok(()), |server| act(&server)).map_err(|error| error.to_string())
        });
    }
    fn listen(server: &Arc<Server>, ports: &[Port], refusal: PortError) -> Result<(), PortError> {
        listener::listen(server, ports).map_err(|refused| {
            tracing::warn!("{refused}");
            refusal
        })
    }
    fn open(server: &Arc<Server>, port: Port) -> Result<(), PortError> {
        listen(server, &[port], PortError::CannotListen)
    }
    fn load_tls(server: &Arc<Server>) -> Result<(), PortError> {
        server.process.tls.load(&server.settings).map_err(|error| {
            tracing::warn!("{error}");
            PortError::InvalidTls
        })
    }
    for port in Port::ALL {
        follow(server, port.setting(), move |server| {
            if port.is_tls() {
                load_tls(server)?;
            }
            open(server, port)
        });
    }
    follow(server, SettingId::of("bind"), |server| listen(server, &Port::ALL, PortError::CannotBind));
    let asked = [SettingId::of("tls-auth-clients"), SettingId::of("tls-protocols")];
    for id in tls::FILES.into_iter().chain(asked) {
        follow(server, id, load_tls);
    }
}

/// Settings about pushes.
fn follow_pushes(server: &Arc<Server>) {
    let settings = &server.settings;
    let events = SettingId::of("notify-keyspace-events");
    server.node.keyspace.set_interests(Interests::of_letters(&settings.text(events)));
    server.node.keyspace.set_listener(Arc::new(EventPublisher { clients: Arc::clone(&server.clients) }));
    let node = Arc::clone(&server.node);
    settings.on_change(events, move |value| {
        node.keyspace.set_interests(Interests::of_letters(&value.text));
        Ok(())
    });
    let weak = Arc::downgrade(server);
    server.clients.tracking().set_switch(move |reports| match weak.upgrade() {
        // Clients of other nodes may track keys, too. So `Server::follow_trackers` switches the reports off.
        Some(server) if server.is_cluster_member() && reports => server.note_tracked(),
        Some(server) if !server.is_cluster_member() => server.node.keyspace.report_changes(reports),
        _ => {}
    });
    let keys_max = SettingId::of("tracking-table-max-keys");
    set_tracked_keys(&server.clients, settings.number(keys_max));
    let clients = Arc::clone(&server.clients);
    settings.on_change(keys_max, move |value| {
        set_tracked_keys(&clients, value.number);
        Ok(())
    });
    set_feed_limits(&server.clients, settings);
    let (clients, weak) = (Arc::clone(&server.clients), Arc::downgrade(settings));
    settings.on_change(SettingId::of("client-output-buffer-limit"), move |_| {
        if let Some(settings) = weak.upgrade() {
            set_feed_limits(&clients, &settings);
        }
        Ok(())
    });
}

/// Sets how many keys can be tracked; 0 is no limit.
fn set_tracked_keys(clients: &ClientRegistry, keys_max: i64) {
    let keys_max = usize::try_from(keys_max).ok().filter(|max| *max > 0);
    clients.tracking().set_keys_max(keys_max.unwrap_or(usize::MAX));
}

fn set_feed_limits(clients: &ClientRegistry, settings: &Settings) {
    let bounds = |class| {
        let OutputLimit { hard_bytes, soft_bytes, soft_seconds } = settings.output_limit(class);
        Bounds::of_limit(hard_bytes, soft_bytes, soft_seconds)
    };
    clients.limits().normal.set(bounds(ClientClass::Normal));
    clients.limits().pubsub.set(bounds(ClientClass::Pubsub));
}

fn stream_limits(settings: &Settings) -> BlockLimits {
    BlockLimits { entry_count_max: settings.stream_block_entries_max(), bytes_max: settings.stream_block_bytes_max() }
}

/// The memory that the process has for keys, values and commands; 0 if that is unknown.
pub(crate) fn usable_bytes() -> u64 {
    static BYTES: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| {
        let less = |bytes: u64, overhead_bytes: u64| bytes - overhead_bytes.min(bytes / 2);
        let mapped_bytes = cgroup::mapped_bytes_max().map_or(u64::MAX, |bytes| less(bytes, MAPPED_OVERHEAD_BYTES));
        less(cgroup::memory_bytes_max(), OVERHEAD_BYTES).min(mapped_bytes)
    });
    *BYTES
}

/// The memory of keys and values that is safe under `ulimit -d`. Small, medium and large values have different pools of memory, and
/// that limit counts the peak of each, even after its values have spilled. So each gets a quarter.
fn mappable_bytes() -> u64 {
    let quarter = |bytes: u64| (bytes.saturating_sub(MAPPED_OVERHEAD_BYTES) / 4).max(bytes / 16);
    cgroup::mapped_bytes_max().map_or(u64::MAX, quarter)
}

/// The memory that one command may take beyond the limit.
pub(crate) fn spare_bytes(settings: &Settings) -> u64 {
    match usable_bytes() {
        0 => u64::MAX,
        usable => usable.saturating_sub(memory_limit(settings).bytes_max).max(usable / 4),
    }
}

/// Gives `node` the memory limit of the settings, with its allowance.
pub fn set_memory_limit(node: &Node, settings: &Settings, allowances: &Mutex<Allowances>) {
    // The lock keeps an older limit from replacing a newer one.
    let allowances = allowances.lock();
    node.set_memory_limit(allowances.raise(memory_limit(settings)));
}

/// The memory limit in `settings`. Whatever they say, values spill before the process runs out of memory.
pub fn memory_limit(settings: &Settings) -> MemoryLimit {
    static MAPPABLE_BYTES: std::sync::LazyLock<u64> = std::sync::LazyLock::new(mappable_bytes);
    let policy = match settings.maxmemory_policy() {
        MaxmemoryPolicy::Spill => MemoryPolicy::Spill,
        MaxmemoryPolicy::NoEviction => MemoryPolicy::NoEviction,
        MaxmemoryPolicy::AllkeysLru => MemoryPolicy::AllKeysLru,
        MaxmemoryPolicy::VolatileLru => MemoryPolicy::VolatileLru,
        MaxmemoryPolicy::AllkeysLfu => MemoryPolicy::AllKeysLfu,
        MaxmemoryPolicy::VolatileLfu => MemoryPolicy::VolatileLfu,
        MaxmemoryPolicy::AllkeysRandom => MemoryPolicy::AllKeysRandom,
        MaxmemoryPolicy::VolatileRandom => MemoryPolicy::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl => MemoryPolicy::VolatileTtl,
    };
    let part = |percent| usable_bytes() / 100 * percent;
    let bytes_max = match settings.memory_bytes_max() {
        0 if policy == MemoryPolicy::Spill => part(DERIVED_PERCENT),
        configured => configured,
    };
    // If the process has memory for `maxmemory`, Redis's policies act first.
    let acts_first = policy != MemoryPolicy::Spill && bytes_max <= usable_bytes();
    MemoryLimit {
        bytes_max,
        resident_bytes_max: bytes_max.clamp(part(DERIVED_PERCENT), part(RESIDENT_PERCENT_MAX)).min(*MAPPABLE_BYTES),
        refusal_bytes: part(REFUSAL_PERCENT).max(if acts_first { bytes_max } else { 0 }),
        page_bytes_max: settings.number(PAGE_BYTES) as u32,
        policy,
        samples: settings.eviction_samples() as u32,
        lfu_log_factor: settings.lfu_log_factor(),
        lfu_decay_minutes: settings.lfu_decay_minutes(),
    }
}

/// Passes keyspace events on to subscribers and trackers.
struct EventPublisher {
    clients: Arc<ClientRegistry>,
}

impl Listener for EventPublisher {
    fn on_commit(&self, report: &CommitReport<'_>) {
        let channels = self.clients.channels();
        match channels.relay().filter(|relay| relay.journals_notices()) {
            Some(relay) => relay.on_commit(report),
            None => channels.announce(report),
        }
        if report.interests.wants_changes() {
            self.clients.tracking().invalidate(report);
        }
    }

    fn journals_notices(&self) -> bool {
        self.clients.channels().relay().is_some_and(Listener::journals_notices)
    }

    fn note(&self, record: RecordId, interests: Interests, notices: &[Notice]) -> Option<Vec<u8>> {
        self.clients.channels().relay()?.note(record, interests, notices)
    }
}
