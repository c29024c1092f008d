//! `larder serve`: starts the server, runs it until it is asked to stop, and stops it cleanly.
//!
//! ```text
//! bind ports, serve metrics ─► open data directory ─► threads ─► accept clients ─► … ─► SIGTERM or SHUTDOWN
//!     ─► not ready ─► transfer the leadership ─► drain connections ─► finish archive ─► write checkpoint ─► close journal
//! ```
//!
//! Shutdown waits for scripts, because they hold partition locks. A script that has written nothing is stopped after a second.
//! One that has written gets a few seconds; then its changes are discarded, and no final checkpoint is written.
//!
//! Connections are handled in the `service` crate, and settings are defined in the `config` crate.

use crate::admin;
use crate::descriptors;
use crate::logging;
use crate::redis_server::{self, PidFile};
use crate::supervisor;
use cluster::Membership;
use cluster::shards::{requests, shutdown};
use config::exit::Exit;
use config::{Loaded, LogLevel, Port, RedisProcess, SettingId, Settings, Source};
use datadir::backup::{as_url, ensure_no_backups_in};
use datadir::data_dir;
use datadir::open::directory_refused;
use datadir::replicaof;
use engine::Scripts;
use engine::acl::Users;
use net::tls::Tls;
use node::{Node, OpenError};
use ops::allowance::Reviewer;
use ops::backup::jobs::Jobs;
use ops::idle_uploads;
use ops::metrics::{MetricsSource, Opening};
use service::catalog;
use service::deleted_users;
use service::listener::{self, Listening, Reserved, Unavailable};
use service::live_settings::follow_settings;
use service::signals::{self, StopSignals};
use service::stats::history;
use service::unix_socket::{BindError, UnixSocket};
use service::users;
use service::{Process, Server};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What is logged when clients are served. Redis logs the same words, and container tools wait for them.
pub const READY: &str = "Ready to accept connections";

/// The same for RabbitMQ.
const READY_FOR_AMQP: &str = "Server startup complete";

/// When the server stops, tasks have this long to end after the connections were closed.
const TASKS_TIME_MAX: Duration = Duration::from_millis(200);

/// Longest wait for the leader to confirm that the end of the log is committed. Each heartbeat carries this
/// confirmation.
const COMMITS_TIME_MAX: Duration = Duration::from_millis(500);
/// How long after the drain a member, or a node with a bucket, still archives. The next start or another member
/// archives what it leaves.
const ARCHIVE_TIME_MAX: Duration = Duration::from_secs(15);
/// The same for the shards other than 0, which come first.
const SHARD_ARCHIVES_TIME_MAX: Duration = Duration::from_secs(12);
/// Shard 0 gets this long even if the last checkpoints of the other shards have taken all the time.
const ARCHIVE_TIME_MIN: Duration = Duration::from_secs(3);

/// When the server stops, scripts that have written have this long to finish. Others are stopped earlier.
const SCRIPTS_GRACE: Duration = Duration::from_secs(5);

/// Runs the server until it is asked to stop.
pub fn serve(loaded: Loaded) -> Exit {
    data_dir::create_private_files();
    let settings = Arc::new(loaded.settings);
    if let Some(exit) = loaded.redis_process.as_ref().and_then(|process| redis_server::relaunch(process, &settings)) {
        return exit;
    }
    let log = logging::start(settings.log_format(), settings.log_level());
    settings.on_change(SettingId::of("log-level"), move |value| {
        log.set_level(LogLevel::of(value));
        Ok(())
    });
    let hides_user_data = SettingId::of("hide-user-data-from-log");
    config::redact::hide_user_data(settings.number(hides_user_data) != 0);
    settings.on_change(hides_user_data, |value| {
        config::redact::hide_user_data(value.number != 0);
        Ok(())
    });
    for warning in loaded.warnings {
        tracing::warn!("{warning}");
    }
    datadir::program::restore_settings(&settings);
    descriptors::limit_clients(&settings);
    config::renamed_commands::apply(&settings);
    if let Err(error) = signals::ignore(&[signals::HANGUP, signals::FILE_TOO_LONG]) {
        tracing::warn!(%error, "cannot ignore signals; SIGHUP or a file that exceeds `ulimit -f` will terminate the server");
    }
    run(settings, loaded.redis_process.as_ref())
}

/// Runs a node until it is asked to stop. The caller has set up the log and the limits of the process.
pub fn run(settings: Arc<Settings>, redis_process: Option<&RedisProcess>) -> Exit {
    let is_redis_style = redis_process.is_some();
    let users = match users::load(&settings) {
        Ok(users) => users,
        Err(problem) => {
            tracing::error!("{problem}");
            return Exit::Usage;
        }
    };
    let has_backups = || ensure_no_backups_in(&settings.data_dir()).err().map(|error| error.to_string());
    if let Some(problem) = data_dir::foreign_data_warning(&settings.data_dir()).or_else(has_backups) {
        tracing::error!("{problem}");
        return Exit::Usage;
    }
    let mut backups = match Jobs::new(&settings) {
        Ok(backups) => backups,
        Err(error) => {
            tracing::error!("{error}");
            return error.exit();
        }
    };
    let tls = Arc::new(Tls::default());
    if let Err(error) = tls.load(&settings) {
        tracing::error!("{error}");
        return Exit::Usage;
    }
    crate::allocator::limit_free_memory(env::cgroup::memory_bytes_max());
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let worker_count = settings.number(const { SettingId::of("io-threads") }) as usize;
    if 0 < worker_count {
        builder.worker_threads(worker_count);
    }
    // A single worker wakes no other when it yields, so all its replies can wait for the other ready connections.
    let is_single = || std::thread::available_parallelism().is_ok_and(|count| count.get() == 1);
    if !(worker_count == 1 || worker_count == 0 && is_single()) {
        builder.on_thread_unpark(node::gate::worker_has_woken);
    }
    let threads = builder
        .enable_all()
        .thread_stack_size(engine::THREAD_STACK_BYTES)
        // Idle threads take turns, so periodic work keeps as many alive as it has jobs in this time.
        .thread_keep_alive(std::time::Duration::from_millis(600))
        .on_thread_park(crate::allocator::release_if_requested)
        .on_thread_start(|| env::take_slices(env::Slices::Short))
        .build();
    let runtime = match threads {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start");
            return Exit::Failed;
        }
    };
    tracing::info!(count = runtime.metrics().num_workers(), "worker threads started");
    let opening = Arc::new(Opening::default());
    // Bind the ports first, so that a port conflict leaves no empty data directory behind.
    let reserved = match runtime.block_on(async { reserve_ports(&settings, &opening, &tls, is_redis_style) }) {
        Ok(reserved) => reserved,
        Err(refused) => return addresses_refused(&refused, &settings),
    };
    let mut signals = StopSignals::default();
    let had_data = data_dir::holds_data(&settings.data_dir());
    let (node, membership) = match cluster::open(&settings, &runtime, &tls, &mut signals, &opening.stage) {
        Ok(cluster::OpenedNode { node, membership }) => (Arc::new(node), membership),
        Err(exit) => return exit,
    };
    if !settings.is_development() {
        crate::dev::unmark(&settings.data_dir());
    }
    data_dir::restrict_journal(&settings.data_dir());
    ops::snapshot::remove_leftover(&settings.data_dir());
    // The data directory exists and is locked by now. Both files may be in it.
    let _pid_file = redis_process.and_then(PidFile::write);
    let unix_socket = bind_unix_socket(&settings, is_redis_style);
    if !node.keyspace.is_standby() {
        backups.prepare(&node, &settings);
    }
    // The expiry timer starts now, and must leave the keys of a replica or an import alone.
    node.keyspace.set_keeps_expired(replicaof::follows_primary(&node) || settings.import_mode() != 0);
    let reviewer = Reviewer::open(&node, &settings, had_data);
    let running = Arc::clone(&node).start();
    let inputs = Inputs {
        reserved,
        unix_socket,
        is_redis_style,
        membership,
        reviewer,
        signals: &mut signals,
        backups: &mut backups,
    };
    let Stopped { exit, checkpoint, scripts, restarts } =
        runtime.block_on(serve_node(Arc::clone(&node), Arc::clone(&settings), users, tls, &opening, inputs));
    runtime.shutdown_timeout(TASKS_TIME_MAX);
    let closed = Instant::now();
    let have_scripts_ended = wait_for_scripts(&scripts);
    let archive_time = match as_url(&settings.archive()) {
        Some(_) => ARCHIVE_TIME_MAX.saturating_sub(closed.elapsed()),
        None => Duration::MAX,
    };
    // A script that still runs holds locks, which a backup would wait for.
    backups.finish(if have_scripts_ended { archive_time } else { SCRIPTS_GRACE });
    if !have_scripts_ended {
        tracing::warn!(
            "a script that has written data did not finish; its changes are discarded, and no final checkpoint is \
             written"
        );
        if let Err(error) = node.journal.sync() {
            tracing::error!(%error, "cannot sync the journal");
        }
        return exit;
    }
    if let Err(error) = running.stop(checkpoint) {
        tracing::error!(%error, "cannot write the final checkpoint; no data is lost, but the next startup will take longer");
    }
    node.record_clean_stop();
    if node.journal.written() < node.journal.content_end() {
        tracing::error!(
            "the disk is full, so the last writes are discarded; none of them was acknowledged to a client"
        );
    }
    if restarts && !signals.was_received() {
        datadir::program::restart(Some(&settings));
        return Exit::Failed;
    }
    exit
}

/// Waits for scripts to finish, up to `SCRIPTS_GRACE`. The node's threads cannot stop while a script holds locks.
fn wait_for_scripts(scripts: &Scripts) -> bool {
    const LOOK_EVERY: Duration = Duration::from_millis(10);
    let begun = Instant::now();
    while !scripts.running().is_empty() || 0 < scripts.debugged_count() {
        if SCRIPTS_GRACE < begun.elapsed() {
            return false;
        }
        std::thread::sleep(LOOK_EVERY);
    }
    true
}

/// How the server stopped.
struct Stopped {
    exit: Exit,
    /// Whether to write a last checkpoint.
    checkpoint: bool,
    /// The scripts. Some may still run.
    scripts: Arc<Scripts>,
    /// Start again, because this member is being replaced.
    restarts: bool,
}

/// The ports, signals and jobs that a server takes over from its startup.
struct Inputs<'i> {
    reserved: Vec<Reserved>,
    unix_socket: Result<Option<UnixSocket>, BindError>,
    /// The command line has the style of `redis-server`.
    is_redis_style: bool,
    membership: Option<Membership>,
    reviewer: Reviewer,
    signals: &'i mut StopSignals,
    backups: &'i mut Jobs,
}

async fn serve_node(
    node: Arc<Node>,
    settings: Arc<Settings>,
    users: Users,
    tls: Arc<Tls>,
    opening: &Opening,
    Inputs { reserved, unix_socket, is_redis_style, membership, reviewer, signals, backups }: Inputs<'_>,
) -> Stopped {
    let credentials = membership.as_ref().map(Membership::credentials);
    let server = Server::new(Process::new(settings, users, tls, credentials), Arc::clone(&node));
    cluster::set_hooks(&server, Arc::new(ops::operations::Ops));
    let scripts = Arc::clone(server.scripts());
    let failed = |exit, checkpoint| Stopped { exit, checkpoint, scripts: Arc::clone(&scripts), restarts: false };
    let unix_socket = match unix_socket {
        Ok(unix_socket) => unix_socket,
        Err(problem) => {
            tracing::error!("{problem}");
            return failed(Exit::AddressUnavailable, false);
        }
    };
    // A cluster member loads them when it becomes the leader.
    if membership.is_none() && !server.read_libraries() {
        return failed(Exit::DataCorrupt, false);
    }
    // Before clients connect: from then on, a signal must cause a clean shutdown.
    if signals.register().is_err() {
        return failed(Exit::Failed, true);
    }
    if let Err(problem) = ops::replicaof::restore(&server) {
        tracing::error!("{problem}");
        return failed(Exit::DataCorrupt, false);
    }
    let is_standby = server.process.site.is_standby();
    if let Some(Err(problem)) = (node.cluster.is_none() && !is_standby).then(|| ops::replicaof::apply_setting(&server))
    {
        tracing::error!("{problem}");
        return failed(Exit::Usage, false);
    }
    if let Err(problem) = requests::check_settings(&server.settings, node.cluster.is_some()) {
        tracing::error!("{problem}");
        return failed(Exit::Usage, false);
    }
    reviewer.prepare(&server);
    follow_settings(&server);
    ops::replicaof::follow_import_mode(&server);
    server.serve_removed_keys();
    if let Err(problem) = catalog::begin(&server).await {
        tracing::error!("{problem}");
        return failed(Exit::DataCorrupt, false);
    }
    if let Err(problem) = deleted_users::begin(&server) {
        tracing::error!("{problem}");
        return failed(Exit::DataCorrupt, false);
    }
    ops::backup::fence::check_at_start(&server).await;
    // The catalog has brought the quotas.
    reviewer.prepare(&server);
    users::warn_at_startup(&server);
    if let Err(problem) = register_protocols(&server).await {
        tracing::error!("{problem}");
        return failed(Exit::Usage, true);
    }
    let begun = membership.map(|membership| cluster::start(&server, membership)).transpose();
    if begun.is_ok() {
        tokio::select! {
            () = catalog::await_first_copy(&server) => {}
            exit = wait_for_stop(&server, signals) => {
                return Stopped { exit, checkpoint: false, scripts, restarts: server.process.wants_restart() };
            }
        }
    }
    reviewer.start(&server);
    ops::health::start(&server);
    // This node keeps sending heartbeats until the end of this function.
    let (_lines, ports) = match begun.and_then(|lines| Ok((lines, listen(&server, reserved, is_redis_style)?))) {
        Ok(opened) => opened,
        Err(refused) => {
            tracing::error!("{refused}");
            return failed(Exit::AddressUnavailable, true);
        }
    };
    let accept_unix = match unix_socket.as_ref().map(|socket| socket.listen(&server)).transpose() {
        Ok(task) => task,
        Err(error) => {
            tracing::error!(%error, "cannot listen on the Unix socket");
            return failed(Exit::AddressUnavailable, true);
        }
    };
    if let Err(error) = ops::standby::start(&server) {
        tracing::error!("{error}");
        return failed(error.exit(), false);
    }
    if !is_standby {
        start_primary_jobs(&server, backups);
    }
    net::tasks::spawn_needed(listener::sweep(Arc::clone(&server)));
    net::tasks::spawn_needed(service::memory::follow_data(Arc::clone(&server), crate::allocator::release_free_memory));
    net::tasks::spawn_needed(history::record(Arc::clone(&server)));
    net::tasks::spawn_needed(descriptors::follow_replicas(Arc::clone(&server)));
    if node.cluster.is_none() {
        server.notify_leader();
    }
    net::tasks::spawn(ops::quotas::follow(Arc::downgrade(&server)));
    net::tasks::spawn_needed(Arc::clone(&server.process.tls).follow(Arc::clone(&server.settings)));
    opening.done(Arc::new(ops::node_metrics::NodeMetrics::new(&server)));
    // Last, so that a client with a reply also finds the server ready, and its metrics and INFO complete.
    listener::open(&server, ports);
    accept_unix.map(net::tasks::spawn_needed);
    tracing::info!("{READY}");
    if server.process.ports().iter().any(|(port, _)| matches!(port, Port::Amqp | Port::AmqpTls)) {
        tracing::info!("{READY_FOR_AMQP}");
    }
    supervisor::notify(supervisor::State::Ready);
    let exit = tokio::select! {
        exit = wait_for_stop(&server, signals) => exit,
        () = server.process.site.await_promotion(), if is_standby => {
            backups.prepare_promoted(&server);
            start_primary_jobs(&server, backups);
            wait_for_stop(&server, signals).await
        }
    };
    server.process.set_stopping();
    ops::standby::stop(&server);
    // After this notification, systemd kills a process that has not exited in time.
    if !server.process.wants_restart() {
        supervisor::notify(supervisor::State::Stopping);
    }
    drain(&server).await;
    let drained = Instant::now();
    let left_of = |time: Duration| time.saturating_sub(drained.elapsed());
    if let Some(cluster) = &node.cluster {
        cluster.await_commits(COMMITS_TIME_MAX).await;
        backups.finish_shards(left_of(SHARD_ARCHIVES_TIME_MAX));
        shutdown::close_replicas(&server, server.process.wants_checkpoint()).await;
        // While blob files can still be read from the other members. No task runs on this thread.
        backups.finish(left_of(ARCHIVE_TIME_MAX).max(ARCHIVE_TIME_MIN));
        // The last checkpoint needs a committed log, and is written after the connections to the other members have ended.
        cluster.end_log();
        cluster.await_commits(COMMITS_TIME_MAX).await;
    }
    Stopped { exit, checkpoint: server.process.wants_checkpoint(), scripts, restarts: server.process.wants_restart() }
}

/// Starts the work that changes data or backups without a client. A standby does none of it.
fn start_primary_jobs(server: &Arc<Server>, backups: &mut Jobs) {
    backups.start(server);
    ops::replicaof::start(server);
    net::tasks::spawn(idle_uploads::follow(Arc::downgrade(server)));
    net::tasks::spawn(ops::lifecycle::follow(Arc::downgrade(server)));
}

/// Answers the requests that have begun, and closes all connections (ADR 0087).
async fn drain(server: &Arc<Server>) {
    listener::close(server);
    server.scripts().stop();
    if server.is_cluster_member() {
        // The clients of other nodes continue with another leader, and so do this node's remaining requests.
        shutdown::transfer_leadership(server).await;
    }
    ops::replicaof::stop(server);
    let timeout = Duration::from_secs(server.settings.drain_seconds_max());
    tokio::select! {
        count = server.clients.close_all(timeout) => if 0 < count {
            tracing::info!(count, "connections were still busy after drain-timeout");
        },
        () = shutdown::stop_forwarded_clients(server), if server.is_cluster_member() => {}
    }
    server.unregister_protocols();
}

/// Creates every protocol besides RESP, and starts its background tasks.
///
/// # Errors
/// A protocol's settings are invalid.
async fn register_protocols(server: &Arc<Server>) -> Result<(), String> {
    let broker = api_amqp::Broker::new(server);
    let http = api_http::Http::new(Arc::clone(&broker), api_compat::Compat::start(server)?);
    let http = http.map_err(|unusable| unusable.to_string())?;
    server.register(Arc::clone(&http) as _);
    server.register(broker);
    server.register(Arc::new(api_gearman::Gearman::default()));
    server.register(api_s3::S3Protocol::new(server));
    cluster::shards::set_protocols(server, register_brokers);
    if !server.is_cluster_member() && server.process.site.role().refusal().is_none() {
        http.import_definitions().await;
    }
    Ok(())
}

/// Creates the protocols of a replica of a shard other than 0.
fn register_brokers(server: &Arc<Server>) {
    let broker = api_amqp::Broker::new(server);
    server.register(Arc::new(api_http::rabbitmq::ShardManagement(Arc::clone(&broker))));
    server.register(broker);
    server.register(Arc::new(api_gearman::Gearman::default()));
}

/// If another process uses the data directory, that is reported instead of the port conflicts: it explains more.
fn addresses_refused(refused: &[Unavailable], settings: &Settings) -> Exit {
    if let Some(held) = data_dir::lock_holder(&settings.data_dir()) {
        return directory_refused(&OpenError::Lock(held), settings);
    }
    for refused in refused {
        tracing::error!("{refused}");
    }
    Exit::AddressUnavailable
}

/// Binds all client ports, and serves the admin port. The error has every port that is unavailable.
fn reserve_ports(
    settings: &Settings,
    opening: &Arc<Opening>,
    tls: &Arc<Tls>,
    is_redis_style: bool,
) -> Result<Vec<Reserved>, Vec<Unavailable>> {
    let (mut reserved, mut refused) = (Vec::new(), Vec::new());
    for port in Port::ALL {
        match listener::reserve(settings, &[port], |_, _| true) {
            Ok(bound) => reserved.extend(bound),
            Err(unavailable) => refused.push(unavailable),
        }
    }
    refused.extend(listen_admin(settings, opening, tls).err());
    refused.retain(|unavailable| !(is_redis_style && continues_without(unavailable, settings)));
    if refused.is_empty() { Ok(reserved) } else { Err(refused) }
}

/// Turns off an unavailable HTTP or admin port that is only a default, so that several servers that stand in for
/// `redis-server` can run on one machine. Returns whether it did.
fn continues_without(unavailable: &Unavailable, settings: &Settings) -> bool {
    let is_closed = matches!(unavailable.setting, "http-port" | "admin-port")
        && settings.close_default_port(SettingId::of(unavailable.setting));
    if is_closed {
        tracing::warn!("{unavailable}; continuing without this port");
    }
    is_closed
}

/// Listens on the reserved ports. Two servers that start together can both reserve the default HTTP port.
fn listen(server: &Server, reserved: Vec<Reserved>, is_redis_style: bool) -> Result<Vec<Listening>, Unavailable> {
    let (optional, required) = reserved.into_iter().partition(|one| is_redis_style && one.port() == Port::Http);
    let mut ports = match listener::listen_on_reserved(optional) {
        Err(unavailable) if !continues_without(&unavailable, &server.settings) => return Err(unavailable),
        ports => ports.unwrap_or_default(),
    };
    ports.extend(listener::listen_on_reserved(required)?);
    Ok(ports)
}

/// Creates the Unix socket. A file of `--config` may name the socket of a Redis that still runs, or a directory that only
/// Redis may write to, so a failure is then a warning if clients can use TCP.
fn bind_unix_socket(settings: &Settings, is_redis_style: bool) -> Result<Option<UnixSocket>, BindError> {
    let is_from_file = matches!(settings.entry(SettingId::of("unixsocket")).source, Source::File { .. });
    let has_tcp = [Port::Resp, Port::Tls, Port::Http].iter().any(|port| settings.number(port.setting()) != 0);
    UnixSocket::bind(settings).or_else(|problem| {
        if is_redis_style || !is_from_file || !has_tcp {
            return Err(problem);
        }
        tracing::warn!("{problem}; continuing without it");
        Ok(None)
    })
}

/// Serves the admin port. It answers before the data directory is open, so that monitoring sees a live process.
fn listen_admin(settings: &Settings, opening: &Arc<Opening>, tls: &Arc<Tls>) -> Result<(), Unavailable> {
    if settings.admin_port() != 0 {
        let refused = |(address, error)| Unavailable { setting: "admin-port", address, error };
        let bound = admin::bind(&settings.admin_addresses(), settings.admin_port()).map_err(refused)?;
        for (address, listener) in bound {
            tracing::info!(%address, "listening for metrics and health");
            let tls = settings.admin_tls().then(|| Arc::clone(tls));
            net::tasks::spawn_needed(admin::serve(listener, Arc::clone(opening) as Arc<dyn MetricsSource>, tls));
        }
    }
    Ok(())
}

async fn wait_for_stop(server: &Server, signals: &mut StopSignals) -> Exit {
    tokio::select! {
        () = signals.received() => {}
        () = server.process.stopped() => tracing::info!("stopping on SHUTDOWN"),
    }
    Exit::Success
}
