//! Revokes the access keys of deleted users, so that a new user with the same name does not inherit them.
//!
//! ```text
//! ACL DELUSER, ACL LOAD ─► file USERS ─► ACCESSKEY PURGE, once this node leads
//!
//! USERS    stored NAME          a user of the ACL file or the configuration, when that was last read or written
//!          deleted MS NAME      a deleted user, and the Unix time of the deletion
//!          missing MS NAME      a stored user that a start did not find; forgotten once it is loaded again
//!          replaced MS NAME     a missing user whose name was then stored for a new user
//! ```
//!
//! The file belongs to the node. Once there is a catalog, that has the deletions, and the file is no longer used.
//!
//! Invariant: a start never removes keys. It suspends those of missing users, and records nothing about users that were
//! never stored.
//!
//! Deliberately not here: which keys a deletion revokes (`engine::acl::Deletions`).

use crate::Server;
use crate::executor::Executor;
use base::number::parse_i64;
use base::{DbId, TimeMs};
use config::redact::UserData;
use config::replace_file;
use engine::acl::{Cause, ROOT_KEY_USER, Users};
use engine::host::UsersChange;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use wire::value::Value;

const FILE_NAME: &str = "USERS";
/// Pause before the next attempt to run a command, for example while another node leads or the disk is full.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Why the file `USERS` at a path cannot be used.
#[derive(Debug)]
pub enum RecordError {
    /// The system refuses to read it.
    Unreadable(PathBuf, io::Error),
    /// The line with this number is malformed. The first line is 1.
    DamagedLine(PathBuf, usize),
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordError::Unreadable(path, source) => write!(f, "cannot read {}: {source}", path.display()),
            RecordError::DamagedLine(path, line) => {
                write!(f, "{}:{line}: this line is damaged; correct or remove it", path.display())
            }
        }
    }
}

impl std::error::Error for RecordError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            RecordError::Unreadable(_, source) => Some(source),
            RecordError::DamagedLine(..) => None,
        }
    }
}

/// The file `USERS` of a data directory.
#[derive(Default)]
pub struct UserRecord {
    state: Mutex<State>,
    /// Notified when there may be revoked keys.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// `None` until the server has read the file.
    path: Option<PathBuf>,
    stored: BTreeSet<Vec<u8>>,
    /// The contents of the file.
    written: Vec<u8>,
}

impl UserRecord {
    /// Writes the deletions of `users` durably.
    ///
    /// A failure is only logged: the keys are revoked in memory, and are about to be removed.
    pub fn update(&self, users: &Users, change: UsersChange) {
        let mut state = self.state.lock();
        let Some(path) = state.path.clone() else { return };
        if change != UsersChange::Deleted {
            state.stored = users.all().into_iter().map(|(name, _)| name).filter(|name| name != b"default").collect();
            for name in &state.stored {
                // If a missing user is loaded, it is back. If its name is saved, ACL SETUSER has created another user.
                if let Some(since) = users.deletions().take_missing(name)
                    && change == UsersChange::Saved
                {
                    users.deletions().record(Cause::Replaced, name, since);
                }
            }
        }
        let deletions = users.deletions().all();
        let stored = state.stored.iter().map(|name| [b"stored ", &name[..], b"\n"].concat());
        let deleted = deletions
            .iter()
            .map(|(cause, name, at)| [format!("{} {} ", cause.keyword(), at.0).as_bytes(), name, b"\n"].concat());
        let text: Vec<u8> = stored.chain(deleted).flatten().collect();
        if text != state.written {
            match write(&path, &text) {
                Ok(()) => state.written = text,
                Err(error) => tracing::error!(%error, path = %path.display(), "cannot record deleted users"),
            }
        }
        if deletions.iter().any(|(cause, ..)| *cause == Cause::Deleted) {
            self.changed.notify_one();
        }
    }

    /// Has the revoked keys removed.
    pub(crate) fn purge_soon(&self) {
        self.changed.notify_one();
    }

    /// Reads the file. Stored users that are absent count as missing since `now`.
    fn load(&self, path: PathBuf, users: &Users, now: TimeMs) -> Result<(), RecordError> {
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| RecordError::Unreadable(path.clone(), error))?,
        };
        let mut missing = Vec::new();
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate().filter(|(_, line)| !line.is_empty()) {
            let damaged = || RecordError::DamagedLine(path.clone(), index + 1);
            match line.split(|byte| *byte == b' ').collect::<Vec<_>>()[..] {
                [b"stored", name] => missing.extend(users.find(name).is_none().then_some(name)),
                [cause, at, name] => {
                    let cause = Cause::ALL.into_iter().find(|known| known.keyword().as_bytes() == cause);
                    let (cause, at) = cause.zip(parse_i64(at)).ok_or_else(damaged)?;
                    users.deletions().record(cause, name, TimeMs(at));
                }
                _ => return Err(damaged()),
            }
        }
        for name in missing {
            users.deletions().record(Cause::Missing, name, now);
        }
        *self.state.lock() = State { path: Some(path), stored: BTreeSet::new(), written: text };
        Ok(())
    }
}

fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    std::fs::File::options().append(true).create(true).open(path)?;
    replace_file(path, text)
}

/// Suspends the keys of stored users that are missing, and starts removing revoked keys. Call it before clients connect.
pub fn begin(server: &Arc<Server>) -> Result<(), RecordError> {
    let (host, now) = (server.host(), server.node.clock.report().estimate());
    let record = &server.process.user_record;
    if !server.follows_catalog() {
        record.load(server.settings.data_dir().join(FILE_NAME), host.users(), now)?;
        record.update(host.users(), UsersChange::Loaded);
    }
    net::tasks::spawn(warn_of_suspended_keys(Arc::clone(server)));
    net::tasks::spawn_needed(purge(Arc::clone(server)));
    Ok(())
}

async fn warn_of_suspended_keys(server: Arc<Server>) {
    // A follower reads its own copy, once it has caught up.
    let keys = run(&server, &[b"LEVEL", b"ONE", b"ACCESSKEY", b"LIST"]).await;
    let users = server.host().users();
    for key in keys.elements() {
        let [id, user, created] = key.elements() else { continue };
        let (id, user) = (id.to_bytes(), user.to_bytes());
        let problem = if users.find(&user).is_none() && user != ROOT_KEY_USER.as_bytes() {
            "its user does not exist; restore the user"
        } else if users.deletions().is_of_earlier_user(&user, TimeMs(created.integer())) {
            "it belongs to an earlier user with this name; list that user in the configuration again"
        } else {
            continue;
        };
        let (id, user) = (id.escape_ascii(), user.escape_ascii());
        tracing::warn!(user = %UserData(&user), "an access key is suspended: {problem}, or remove the key with `ACCESSKEY DEL {id}`");
    }
}

/// Removes revoked keys after each deletion, so that other nodes and backups lose them, too.
async fn purge(server: Arc<Server>) {
    loop {
        server.process.user_record.changed.notified().await;
        run(&server, &[b"ACCESSKEY", b"PURGE"]).await;
    }
}

/// Runs a command, and repeats it until it succeeds.
async fn run(server: &Arc<Server>, args: &[&[u8]]) -> Value {
    loop {
        if let Ok(reply) = Executor::maintenance(server, DbId(0)).query(args).await {
            return reply;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
