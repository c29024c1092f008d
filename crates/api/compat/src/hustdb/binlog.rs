//! hustdb's binlog: writes that another hustdb server has missed. They are sent to it once it is reachable again.
//!
//! ```text
//! GET binlog?host=…&method=…  ─►  hash `hustdb:binlog` of database 2:   "host letter table key" ─► "1700000000000-17-3"
//!                                      │ each record, every `hustdb-binlog-interval`
//!                                      ▼
//! current value  ─►  POST /hustdb/put?key=…&ver=…&ttl=…&is_dup=true  ─►  host
//! ```
//!
//! Some clients send each write to two servers, as hustdb's HA module does. If one server does not respond, the client
//! leaves a record on the other one. A record names a pair or an element, not its value. When the record is processed,
//! the current value is sent with its version, and the other server keeps whichever is newer. An uppercase letter means a
//! missed write: if the value is gone by now, the version that it had is removed there, too. A lowercase letter means a
//! missed removal: it is sent first, then the current value, because versions restart after a removal.
//!
//! The log is an ordinary hash. It is as durable as other data, and a user who may not write its key cannot leave
//! records.
//!
//! Deliberately not here: TLS to other servers; and noticing that a server has missed a write, which is the client's
//! part.
//!
//! Invariant: a record is removed only when its server has responded and the data has not changed since. If a record
//! cannot be sent at all, it is removed and logged.
//!
//! Source: hustdb's published API and source (`binlog_scan`); `docs/adr/0022-hustdbs-binlog.md`.

mod record;
mod replay;
mod request;

use self::record::RecordType;
pub use self::record::{Record, read_stamp};
pub use self::replay::replay;
use self::request::CurrentValue;
use super::parameters::Parameters;
use super::{BAD_REQUEST, NOT_FOUND};
use crate::hust_context::{HustContext, HustState};
use api_http::request::Method;
use base::{DbId, TimeMs};
use config::SettingId;
use parking_lot::Mutex;
use service::Server;
use service::executor::CallError;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;
use wire::value::{Decoded, Value};

/// The database of the log. hustdb's listings do not include it.
pub(super) const LOG_DB: DbId = DbId(2);
pub(super) const LOG_KEY: &[u8] = b"hustdb:binlog";
/// Longest `host`.
const HOST_BYTES_MAX: usize = 32;
/// Longest name of a pair or an element. Records are read `PAGE_RECORDS` at a time.
const NAME_BYTES_MAX: usize = 64 << 10;

/// What requests and the replaying task share.
pub struct Binlog {
    /// Distinguishes records of the same millisecond.
    number: AtomicU64,
    /// Notified when a record was left.
    record_added: Notify,
    /// Records of changes that are being made, and how many there are of each.
    in_flight: Mutex<HashMap<Vec<u8>, usize>>,
    /// Servers whose silence has been logged.
    silent: Mutex<HashSet<SocketAddr>>,
}

impl Default for Binlog {
    fn default() -> Self {
        let record_added = Notify::new();
        // There may be records from before the start.
        record_added.notify_one();
        Binlog { number: AtomicU64::new(0), record_added, in_flight: Mutex::default(), silent: Mutex::default() }
    }
}

impl Binlog {
    /// A stamp for a record that is left now, for a value with this version.
    pub(in crate::hustdb) fn stamp(&self, now: TimeMs, version: i64) -> String {
        format!("{}-{}-{version}", now.0, self.number.fetch_add(1, Ordering::Relaxed))
    }
}

/// A change that is being made, and whose record was written first. The record stays until this is dropped.
pub struct RecordGuard {
    shared: Arc<HustState>,
    record: Vec<u8>,
}

impl RecordGuard {
    fn begin(shared: Arc<HustState>, record: Vec<u8>) -> RecordGuard {
        *shared.binlog.in_flight.lock().entry(record.clone()).or_default() += 1;
        RecordGuard { shared, record }
    }
}

impl Drop for RecordGuard {
    fn drop(&mut self) {
        let binlog = &self.shared.binlog;
        let mut in_flight = binlog.in_flight.lock();
        if let Some(count) = in_flight.get_mut(&self.record) {
            *count -= 1;
            if *count == 0 {
                in_flight.remove(&self.record);
            }
        }
        drop(in_flight);
        binlog.record_added.notify_one();
    }
}

/// Parses `host`: an address with a port, not a name. If any hosts are listed ([`hosts`]), it must be one of them.
///
/// # Errors
/// 400: it is not such an address.
pub fn read_host(text: &[u8], listed: &[SocketAddr]) -> Result<SocketAddr, u16> {
    let host = str::from_utf8(text).ok().filter(|text| text.len() <= HOST_BYTES_MAX);
    let address = host.and_then(|text| text.parse::<SocketAddr>().ok()).filter(|address| address.port() != 0);
    address.filter(|address| listed.is_empty() || listed.contains(address)).ok_or(BAD_REQUEST)
}

/// The servers that records may name: those of the setting, or else those of the HA module's table. An empty list allows all.
pub fn hosts(server: &Server, shared: &HustState) -> Vec<SocketAddr> {
    let text = server.settings.text(const { SettingId::of("hustdb-binlog-hosts") });
    let listed: Vec<SocketAddr> = text.split_whitespace().filter_map(|part| part.parse().ok()).collect();
    if listed.is_empty() { shared.pairing.hosts() } else { listed }
}

/// Handles `binlog`, which leaves a record.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let parameters = Parameters(ctx.request.query);
    let key = match parameters.decoded("key") {
        Ok(Some(key)) => key,
        // Unlike elsewhere, a key in the query comes before one in the body.
        Ok(None) if ctx.request.method == Method::Post => ctx.arguments.body().to_vec(),
        Ok(None) => Vec::new(),
        Err(status) => {
            ctx.response.status(status);
            return Ok(());
        }
    };
    let (Some(host), Some(_), false) = (parameters.raw("host"), parameters.raw("method"), key.is_empty()) else {
        ctx.response.status(NOT_FOUND);
        return Ok(());
    };
    let number = parameters.number("method", 0);
    let record = read_host(host, &hosts(ctx.executor.server(), ctx.shared)).and_then(|host| {
        let kind = RecordType::of_method(number).ok_or(BAD_REQUEST)?;
        let table = if kind == RecordType::Pair { None } else { Some(parameters.name("tb")?.ok_or(BAD_REQUEST)?) };
        let removed = number % 2 == 0;
        Ok(Record { host, kind, removed, table: table.unwrap_or_default(), key: &key })
    });
    match record {
        Ok(record) if key.len() <= NAME_BYTES_MAX => add_record(ctx, &record, false).await.map(drop),
        Ok(_) => {
            ctx.response.status(BAD_REQUEST);
            Ok(())
        }
        Err(status) => {
            ctx.response.status(status);
            Ok(())
        }
    }
}

/// Leaves a record in the log. If the record is for a write of a value that does not exist and is not about to exist,
/// nothing is left. The record stays at least until the returned guard is dropped. Returns `None` if no record was
/// left; if that was an error, it has been answered.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn add_record(
    ctx: &mut HustContext<'_>,
    record: &Record<'_>,
    is_ahead: bool,
) -> Result<Option<RecordGuard>, CallError> {
    super::shards::ensure_binlog(ctx.executor.server())?;
    // A user who may not read the value may not have it sent, either.
    ctx.arguments.begin(b"HUSTDB");
    for part in &record.read_command()[1..] {
        ctx.arguments.add(part);
    }
    let reply = ctx.execute().await?;
    let version = match read_reply(&ctx.executor.replies()[reply]) {
        Ok(CurrentValue { exists: true, version, .. }) => version + i64::from(is_ahead),
        Ok(_) if is_ahead => 1,
        Ok(_) if record.removed => 0,
        Ok(_) => return Ok(None),
        Err(_) => {
            ctx.response.status(500);
            return Ok(None);
        }
    };
    let stamp = ctx.shared.binlog.stamp(ctx.executor.server().now(), version);
    let in_flight = RecordGuard::begin(Arc::clone(ctx.shared), record.encode());
    ctx.arguments.begin(b"HSET").add(LOG_KEY).add(&in_flight.record).add(stamp.as_bytes());
    ctx.executor.session().db = LOG_DB;
    let reply = ctx.execute().await;
    ctx.executor.session().db = DbId(0);
    reply?;
    Ok(Some(in_flight))
}

fn read_reply(reply: &[u8]) -> Result<CurrentValue, String> {
    match Value::decode(reply) {
        Ok(Decoded::Value { value, .. }) => CurrentValue::read(value),
        _ => Err("no reply".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 8085))
    }

    #[test]
    fn hosts_are_addresses_with_a_port_and_those_that_are_listed() {
        assert_eq!(read_host(b"10.0.0.1:8085", &[]), Ok(host()));
        let long = "[0000:0000:0000:0000:0000:0000:0000:0001]:80";
        for invalid in ["10.0.0.1", "10.0.0.1:0", "10.0.0.1:65536", "localhost:80", "", long] {
            assert_eq!(read_host(invalid.as_bytes(), &[]), Err(BAD_REQUEST), "{invalid}");
        }
        assert_eq!(read_host(b"10.0.0.1:8086", &[host()]), Err(BAD_REQUEST));
        assert_eq!(read_host(b"10.0.0.1:8085", &[host()]), Ok(host()));
    }
}
