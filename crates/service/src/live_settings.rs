//! Settings that take effect while the server runs. Each change is passed to the part that it concerns.

use crate::Server;
use crate::listener;
use crate::memory_limit::{PAGE_BYTES, set_memory_limit};
use clients::ClientRegistry;
use clients::feed::Bounds;
use config::{ClientClass, OutputLimit, Port, SettingId, Settings};
use keyspace::shard::events::{CommitReport, Interests, Listener, Notice, RecordId};
use net::tls;
use node::Node;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use values::stream::BlockLimits;

const ELECTION_TIMEOUT: SettingId = SettingId::of("cluster-election-timeout");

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

    fn to_journal(&self, record: RecordId, interests: Interests, notices: &[Notice]) -> Option<Vec<u8>> {
        self.clients.channels().relay()?.to_journal(record, interests, notices)
    }
}
