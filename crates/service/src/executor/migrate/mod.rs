//! MIGRATE: moves keys to another server, without holding locks while it waits for the network.
//!
//! ```text
//! read value, TTL and version ─► RESTORE on the target ─► DELIFVER here ─► done
//!        ▲                                                    │ the key has changed
//!        └────────────────────────────────────────────────────┘
//! ```
//! If a key keeps changing, the last attempts run while all other clients are paused, as they always are in Redis.
//!
//! Deliberately not here: the syntax and the permission check (`commands::keys::migrate`).
//!
//! Invariants: a key is deleted only at the version that the target has acknowledged. Only committed values are sent.
//! One migration runs at a time, so a key that disappears meanwhile was not moved to the target by another one.

mod error;
pub mod slots;
mod target;
pub mod translate;

use self::error::MigrateError;
use self::target::{Target, Verdict};
use crate::Server;
use crate::executor::{DuringPause, ErrorReply, Executor};
use base::DbId;
use engine::host::Clients;
use engine::migration::Migration;
use env::{Entropy, RealEntropy};
use journal::Position;
use std::collections::VecDeque;
use std::sync::Arc;
use wire::value::Value;

/// Attempts for a key while other clients run.
const ATTEMPTS_UNPAUSED: u8 = 2;
/// All attempts for a key. Commands that began before the pause may still change it.
const ATTEMPTS_MAX: u8 = 6;
/// Keys that are sent before their replies are read.
const BATCH_KEYS_MAX: usize = 100;
/// A batch ends with the value that exceeds this.
const BATCH_BYTES: usize = 4 << 20;

static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// A key that has not been moved yet.
struct Remaining {
    key: Vec<u8>,
    /// How many times the target has acknowledged a value of it.
    sent_count: u8,
}

/// A consistent view of a key.
struct Dumped {
    payload: Vec<u8>,
    /// 0 if it does not expire.
    ttl_ms: i64,
    version: i64,
}

/// Pauses all clients until it is dropped.
struct PauseGuard(Arc<Server>);

impl Drop for PauseGuard {
    fn drop(&mut self) {
        self.0.clients.set_debug_pause(false);
    }
}

/// One running MIGRATE.
struct Mover<'m> {
    request: &'m Migration,
    source: &'m mut Executor,
    target: Target,
    remaining: VecDeque<Remaining>,
    pause: Option<PauseGuard>,
    /// Whether any key still existed.
    has_found_key: bool,
    /// The first error that concerns only one key. The other keys are still moved.
    first_error: Option<MigrateError>,
}

/// Moves keys of database `db`. Returns the status or error for the client, and the end of the last deletion.
pub(crate) async fn run(
    server: Arc<Server>,
    db: DbId,
    request: Migration,
) -> (Result<&'static str, MigrateError>, Position) {
    let mut source = Executor::maintenance(&server, db);
    let moved = async {
        let mut target = Target::connect(&server, &request).await?;
        if request.replace && request.db == i64::from(db.0) {
            refuse_own_database(&server, &mut target, &request).await?;
        }
        let _one_at_a_time = ONE_AT_A_TIME.lock().await;
        let remaining = request.keys.iter().map(|key| Remaining { key: key.clone(), sent_count: 0 }).collect();
        let (request, source) = (&request, &mut source);
        let mut mover =
            Mover { request, source, target, remaining, pause: None, has_found_key: false, first_error: None };
        while !mover.remaining.is_empty() {
            mover.move_batch().await?;
        }
        mover.first_error.map_or(Ok(if mover.has_found_key { "OK" } else { "NOKEY" }), Err)
    };
    let result = moved.await;
    match source.wait_committed().await {
        Ok(()) => (result, source.session.written),
        Err(_) => (Err(MigrateError::LeaderChanged), Position::ZERO),
    }
}

/// Refuses a target that is this server, or a member of its cluster. REPLACE would overwrite newer values there.
async fn refuse_own_database(server: &Server, target: &mut Target, request: &Migration) -> Result<(), MigrateError> {
    let name = format!("migrate-{:016x}", RealEntropy.random_u64().map_err(MigrateError::NoEntropy)?);
    // A target that refuses these commands is treated as another server. EXISTS makes a follower forward the connection.
    drop(target.call(&[b"CLIENT", b"SETNAME", name.as_bytes()]).await?);
    drop(target.call(&[b"EXISTS", &request.keys[0]]).await?);
    if server.clients.views().iter().any(|client| client.name == name.as_bytes()) {
        return Err(MigrateError::OwnDatabase);
    }
    Ok(())
}

/// The payload for an older server, or for Redis instead of Valkey. `None` if that would lose an expiry time.
fn downgraded(payload: &[u8]) -> Option<Vec<u8>> {
    let version = match rdb::payload_version(payload).ok()? {
        11 | 13 | 14 => 10,
        80 => 12,
        _ => return None,
    };
    let older = rdb::downgrade(payload, version, base::TimeMs(0)).ok()??;
    (older.dropped != Some(rdb::Attribute::FieldExpiry)).then_some(older.payload)
}

impl Mover<'_> {
    /// Sends some of the remaining keys, and deletes those that have not changed.
    async fn move_batch(&mut self) -> Result<(), MigrateError> {
        self.pause_if(self.remaining.front().is_some_and(|next| ATTEMPTS_UNPAUSED <= next.sent_count));
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX
            && bytes < BATCH_BYTES
            && let Some(next) = self.remaining.pop_front()
        {
            let dumped = self.dump(&next.key).await?;
            bytes += dumped.as_ref().map_or(0, |dumped| dumped.payload.len());
            if dumped.is_some() || 0 < next.sent_count {
                batch.push((next, dumped));
            }
        }
        self.has_found_key |= !batch.is_empty();
        self.source.wait_committed().await.map_err(|_| MigrateError::LeaderChanged)?;
        for (key, dumped) in &batch {
            match dumped {
                Some(dumped) => self.send_restore(key, dumped.ttl_ms, &dumped.payload).await?,
                // It was deleted here after the target had received it.
                None => self.target.send(&[b"DEL", &key.key]).await?,
            }
        }
        let mut verdicts = Vec::with_capacity(batch.len());
        for _ in &batch {
            verdicts.push(self.target.receive().await?);
        }
        for ((key, dumped), verdict) in batch.into_iter().zip(verdicts) {
            let verdict = match dumped {
                Some(dumped) => self.conclude(key, dumped, verdict).await?,
                None => verdict,
            };
            self.first_error = self.first_error.take().or(verdict.err());
        }
        Ok(())
    }

    fn pause_if(&mut self, pauses: bool) {
        self.source.connection.during_pause = if pauses { DuringPause::Runs } else { DuringPause::Waits };
        self.pause = pauses.then(|| {
            self.source.server.clients.set_debug_pause(true);
            PauseGuard(Arc::clone(&self.source.server))
        });
    }

    async fn dump(&mut self, key: &[u8]) -> Result<Option<Dumped>, MigrateError> {
        let commands: [&[&[u8]]; 4] = [&[b"MULTI"], &[b"DUMP", key], &[b"PTTL", key], &[b"OBJECT", b"VERSION", key]];
        for command in commands {
            self.source.call(command).await?;
        }
        let Value::Array(replies) = self.source.query(&[b"EXEC"]).await? else { return Ok(None) };
        match <[Value; 3]>::try_from(replies) {
            Ok([Value::Bulk(payload), Value::Integer(ttl_ms), Value::Integer(version)]) => {
                Ok(Some(Dumped { payload, ttl_ms: if ttl_ms < 0 { 0 } else { ttl_ms.max(1) }, version }))
            }
            Ok([Value::Error(error), ..]) => Err(MigrateError::Local(ErrorReply::new(error))),
            _ => Ok(None),
        }
    }

    async fn send_restore(&mut self, key: &Remaining, ttl_ms: i64, payload: &[u8]) -> Result<(), MigrateError> {
        let ttl_ms = ttl_ms.to_string();
        let args = [&b"RESTORE"[..], &key.key, ttl_ms.as_bytes(), payload, b"REPLACE"];
        let replaces = self.request.replace || 0 < key.sent_count;
        self.target.send(&args[..4 + usize::from(replaces)]).await
    }

    /// Acts on the target's reply for one key: deletes the key, or queues it for another attempt.
    async fn conclude(
        &mut self,
        mut key: Remaining,
        dumped: Dumped,
        mut verdict: Verdict,
    ) -> Result<Verdict, MigrateError> {
        if verdict.as_ref().is_err_and(MigrateError::is_unknown_version)
            && let Some(payload) = downgraded(&dumped.payload)
        {
            self.send_restore(&key, dumped.ttl_ms, &payload).await?;
            verdict = self.target.receive().await?;
        }
        if verdict.is_err() || self.request.copy {
            return Ok(verdict);
        }
        let version = dumped.version.to_string();
        if self.source.query(&[b"DELIFVER", &key.key, version.as_bytes()]).await?.integer() == 0 {
            key.sent_count += 1;
            if key.sent_count == ATTEMPTS_MAX {
                return Ok(Err(MigrateError::KeepsChanging));
            }
            self.remaining.push_back(key);
        }
        Ok(Ok(()))
    }
}
