//! Replays hustdb's binlog: sends every record to its server once that server is reachable again.
//!
//! Invariant: a record is removed only when its server has responded and the data has not changed meanwhile, or when it cannot be
//! sent at all, which is logged.

use super::super::NOT_FOUND;
use super::record::{Record, read_stamp};
use super::request::{
    CONNECT_TIME_MAX, CurrentValue, PeerRequest, PeerResponse, RESPONSE_BYTES_MAX, RESPONSE_TIME_MAX, RequestError,
    connect, within,
};
use super::{LOG_DB, LOG_KEY, hosts};
use crate::client::Connection;
use crate::hust_context::HustState;
use base::DbId;
use config::redact::UserData;
use config::{SettingId, Settings};
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use service::Server;
use service::executor::{ErrorCode, Executor, OrEnded, root};
use service::socket::End;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use wire::value::Value;

const PAGE_RECORDS: &[u8] = b"200";
/// Pause between two attempts while a slow script runs.
const SCRIPT_PAUSE: Duration = Duration::from_millis(100);
/// Most open connections.
const PEERS_MAX: usize = 64;
/// Bytes of a record that a log line shows.
const SHOWN_BYTES_MAX: usize = 128;

/// Processes the binlog for as long as the server runs.
pub async fn replay(server: Arc<Server>, shared: Arc<HustState>) {
    loop {
        shared.binlog.record_added.notified().await;
        // In a cluster only the leader does this.
        let replayed = if server.must_forward() { Ok(Replayed::Partly) } else { replay_once(&server, &shared).await };
        if let Err(end) = &replayed {
            tracing::warn!(?end, "hustdb binlog replay was interrupted; retrying");
        }
        if !matches!(replayed, Ok(Replayed::All)) {
            shared.binlog.record_added.notify_one();
        }
        let seconds = server.settings.number(const { SettingId::of("hustdb-binlog-interval") });
        tokio::time::sleep(Duration::from_secs(seconds as u64)).await;
    }
}

/// The result of one round through the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replayed {
    /// All records are processed.
    All,
    /// Some records remain.
    Partly,
}

/// Goes through the log once, as a client of its own.
async fn replay_once(server: &Arc<Server>, shared: &Arc<HustState>) -> Result<Replayed, End> {
    // It is listed as a client without a socket, so that operators see it and can kill it.
    let no_address = SocketAddr::from(([127, 0, 0, 1], 0));
    let Some(client) = server.clients.register(no_address, no_address, &-1, server.settings.clients_max()) else {
        tracing::warn!("hustdb binlog replay is postponed: maxclients reached");
        return Ok(Replayed::Partly);
    };
    client.set_own();
    let id = client.id();
    let executor = Executor::new(Arc::clone(server), client, "hustdb-binlog");
    let replay = Replay {
        executor,
        shared: Arc::clone(shared),
        hosts: hosts(server, shared),
        connected: HashMap::new(),
        silent: HashSet::new(),
        logged: HashSet::new(),
    };
    let replayed = { replay }.run().await;
    server.clients.unregister(id);
    replayed
}

struct Replay {
    executor: Executor,
    shared: Arc<HustState>,
    /// See [`hosts`].
    hosts: Vec<SocketAddr>,
    connected: HashMap<SocketAddr, Connection>,
    /// Servers that are not contacted again in this round.
    silent: HashSet<SocketAddr>,
    /// What was logged in this round.
    logged: HashSet<(SocketAddr, u16)>,
}

impl Replay {
    async fn run(&mut self) -> Result<Replayed, End> {
        let session = self.executor.session();
        (session.user, session.is_authenticated) = (Arc::clone(root()), true);
        session.ignores_database_quota = true;
        self.executor.update_registry();
        let (mut cursor, mut replayed) = (b"0".to_vec(), Replayed::All);
        loop {
            let page = self.call(LOG_DB, &[b"HSCAN", LOG_KEY, &cursor, b"COUNT", PAGE_RECORDS]).await?;
            let Value::Array(page) = &page else { return Ok(log_unreadable(&page)) };
            let [Value::Bulk(next), Value::Array(records)] = &page[..] else { return Err(End::Io) };
            for pair in records.as_chunks::<2>().0 {
                let [Value::Bulk(record), Value::Bulk(stamp)] = pair else { return Err(End::Io) };
                if !self.replay_one(record, stamp).await? {
                    replayed = Replayed::Partly;
                }
            }
            if next[..] == *b"0" {
                return Ok(replayed);
            }
            cursor.clone_from(next);
        }
    }

    /// Runs a command in this database. While a slow script prevents that, this waits.
    async fn call(&mut self, db: DbId, args: &[&[u8]]) -> Result<Value, End> {
        loop {
            self.executor.session().db = db;
            match self.executor.query(args).await.or_ended()? {
                Ok(value) => return Ok(value),
                Err(error) if error.code() == ErrorCode::Busy => tokio::time::sleep(SCRIPT_PAUSE).await,
                // Its callers keep the record unless they get the value that they expect.
                Err(error) => return Ok(Value::Error(error.message().to_vec())),
            }
        }
    }

    /// Sends the current value for a record, and removes the record when the server has responded. Returns whether it
    /// was removed.
    async fn replay_one(&mut self, text: &[u8], stamp: &[u8]) -> Result<bool, End> {
        let is_gone = self.send_one(text, stamp).await? && self.remove(text, stamp).await?;
        if !is_gone {
            self.call(LOG_DB, &[b"UNWATCH"]).await?;
        }
        Ok(is_gone)
    }

    /// Sends the current value for a record. The value is watched before it is read. Returns whether nothing remains to
    /// be sent.
    async fn send_one(&mut self, text: &[u8], stamp: &[u8]) -> Result<bool, End> {
        let record = UserData(shown(text)).to_string();
        let (Some(about), Some((left, version))) = (Record::read(text), read_stamp(stamp)) else {
            tracing::warn!(record, "discarding a malformed record in hustdb:binlog");
            return Ok(true);
        };
        let server = Arc::clone(self.executor.server());
        let now = server.now();
        let timeout = server.settings.number(const { SettingId::of("hustdb-binlog-timeout") });
        if left.0.saturating_add(timeout * 1_000) < now.0 {
            tracing::warn!(record, timeout, "discarding a hustdb binlog record older than hustdb-binlog-timeout");
            return Ok(true);
        }
        if !self.hosts.is_empty() && !self.hosts.contains(&about.host) {
            if self.logged.insert((about.host, 0)) {
                tracing::warn!(
                    record,
                    "skipping hustdb binlog records for a server that is not in hustdb-binlog-hosts"
                );
            }
            return Ok(false);
        }
        if self.silent.contains(&about.host) {
            return Ok(false);
        }
        // Pairs and tables are in either database.
        for db in [DbId(0), DbId(1)] {
            self.call(db, &[b"WATCH", about.storage_key()]).await?;
        }
        let state = match CurrentValue::read(self.call(DbId(0), &about.read_command()).await?) {
            Ok(state) => state,
            Err(error) => {
                tracing::warn!(record, error, "cannot read the value for a hustdb binlog record");
                return Ok(false);
            }
        };
        let Some(peer_request) = PeerRequest::each(&about, version, &state, now) else {
            tracing::warn!(
                record,
                "discarding a hustdb binlog record: hustdb cannot store an empty value or a non-integer score"
            );
            return Ok(true);
        };
        // The other server must not receive anything that could still be lost here.
        self.executor.wait_committed().await.map_err(|_| End::Io)?;
        for peer_request in peer_request {
            if !self.send(about.host, &peer_request, &record, &server.settings).await {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends a request. Returns whether it need not be sent again.
    async fn send(&mut self, host: SocketAddr, peer_request: &PeerRequest, record: &str, settings: &Settings) -> bool {
        let is_listed = self.hosts.contains(&host);
        let login =
            if is_listed { settings.text(const { SettingId::of("hustdb-binlog-auth") }) } else { String::new() };
        let request = match peer_request.request(host, &login) {
            Ok(request) => request,
            Err(error) => {
                tracing::warn!(record, %error, "discarding a hustdb binlog record that cannot be encoded as an HTTP request");
                return true;
            }
        };
        let result = self.exchange(host, request).await;
        let known_silent = &self.shared.binlog.silent;
        if result.is_ok() && known_silent.lock().remove(&host) {
            tracing::info!(%host, "hustdb binlog peer is reachable again");
        }
        match result {
            Ok(PeerResponse { status: 200, .. }) => true,
            // There was nothing to remove.
            Ok(PeerResponse { status: NOT_FOUND | 412, .. }) if peer_request.removes => true,
            Ok(PeerResponse { status: status @ (400 | 401 | 412..=414 | 431), requires_auth: false }) => {
                tracing::warn!(record, status, "discarding a hustdb binlog record that the peer rejected");
                true
            }
            Ok(PeerResponse { status, requires_auth }) => {
                if self.logged.insert((host, status)) {
                    let hint = if requires_auth {
                        "set hustdb-binlog-auth, and list the server in hustdb-binlog-hosts"
                    } else {
                        "the record will be retried"
                    };
                    tracing::warn!(record, status, hint, "the peer did not accept a hustdb binlog record");
                }
                if 500 <= status {
                    self.silent.insert(host);
                }
                false
            }
            Err(error) => {
                if known_silent.lock().insert(host) {
                    tracing::warn!(%host, %error, "hustdb binlog peer is unreachable; its records will be retried");
                }
                self.silent.insert(host);
                false
            }
        }
    }

    /// Removes a record, unless it or a watched key has changed. Returns whether it was removed.
    async fn remove(&mut self, record: &[u8], stamp: &[u8]) -> Result<bool, End> {
        self.call(LOG_DB, &[b"WATCH", LOG_KEY]).await?;
        let current = self.call(LOG_DB, &[b"HGET", LOG_KEY, record]).await?;
        let is_same = matches!(&current, Value::Bulk(current) if current[..] == *stamp);
        if !is_same || self.shared.binlog.in_flight.lock().contains_key(record) {
            return Ok(false);
        }
        self.call(LOG_DB, &[b"MULTI"]).await?;
        self.call(LOG_DB, &[b"HDEL", LOG_KEY, record]).await?;
        Ok(matches!(self.call(LOG_DB, &[b"EXEC"]).await?, Value::Array(_)))
    }

    /// Sends a request and waits for the response, over an existing connection or a new one.
    async fn exchange(
        &mut self,
        host: SocketAddr,
        request: Request<Full<Bytes>>,
    ) -> Result<PeerResponse, RequestError> {
        let mut kept = self.connected.remove(&host);
        let mut connection = if let Some(connection) = kept.take_if(Connection::is_reusable) {
            connection
        } else {
            if PEERS_MAX <= self.connected.len() {
                self.connected.clear();
            }
            within(CONNECT_TIME_MAX, connect(host)).await?
        };
        let response =
            within(RESPONSE_TIME_MAX, async { Ok(connection.send(request, RESPONSE_BYTES_MAX).await?) }).await?;
        self.connected.insert(host, connection);
        Ok(PeerResponse { status: response.status, requires_auth: response.header("www-authenticate").is_some() })
    }
}

fn log_unreadable(reply: &Value) -> Replayed {
    let error = if let Value::Error(error) = reply { shown(error) } else { String::new() };
    tracing::warn!(error, "cannot read hustdb:binlog in database 2 as a hash; replay skipped");
    Replayed::Partly
}

/// Makes bytes of unknown content safe for a log line.
pub(super) fn shown(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string()
}
