//! Revokes the access keys of deleted users, so that a new user with the same name does not inherit them.
//!
//! ```text
//! ACL DELUSER, ACL LOAD, a start without the user ─► file USERS ─► ACCESSKEY PURGE, once this node leads
//!
//! USERS    stored NAME          a user of the ACL file or the configuration, when that was last read or written
//!          deleted MS NAME      a deleted user, and the Unix time of the deletion
//! ```
//!
//! The file belongs to the node, as its users do. A user that was never stored does not count as deleted when a restart
//! forgets it, unless the server is a single node with stored users.
//!
//! Deliberately not here: which keys a deletion revokes (`commands::acl::Deletions`).

use crate::Server;
use crate::blob_io::blob_info::{bytes, elements, number};
use crate::executor::{CallError, Executor};
use base::number::parse_i64;
use base::{DbId, TimeMs};
use commands::acl::Users;
use config::{SettingId, Settings, replace_file};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use wire::value::Value;

const FILE_NAME: &str = "USERS";
/// Pause before the next attempt to remove revoked keys, while another node leads or the disk is full.
const RETRY_AFTER: Duration = Duration::from_secs(1);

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
    /// Writes the deletions of `users` durably. With `are_stored`, the present users are those that a restart would load.
    ///
    /// A failure is only logged: the keys are revoked in memory, and are about to be removed.
    pub fn update(&self, users: &Users, are_stored: bool) {
        let mut state = self.state.lock();
        let Some(path) = state.path.clone() else { return };
        if are_stored {
            state.stored = users.all().into_iter().map(|(name, _)| name).filter(|name| name != b"default").collect();
        }
        let deletions = users.deletions().all();
        let stored = state.stored.iter().map(|name| [b"stored ", &name[..], b"\n"].concat());
        let deleted =
            deletions.iter().map(|(name, at)| [format!("deleted {} ", at.0).as_bytes(), name, b"\n"].concat());
        let text: Vec<u8> = stored.chain(deleted).flatten().collect();
        if text != state.written {
            match write(&path, &text) {
                Ok(()) => state.written = text,
                Err(error) => tracing::error!(%error, path = %path.display(), "cannot record deleted users"),
            }
        }
        if !deletions.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Reads the file. Users that were stored and are now missing count as deleted at `now`.
    fn load(&self, path: PathBuf, users: &Users, now: TimeMs) -> Result<(), String> {
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        };
        let mut missing = Vec::new();
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate().filter(|(_, line)| !line.is_empty()) {
            let damaged = || format!("{}:{}: this line is damaged; correct or remove it", path.display(), index + 1);
            match line.split(|byte| *byte == b' ').collect::<Vec<_>>()[..] {
                [b"stored", name] => missing.extend(users.find(name).is_none().then_some(name)),
                [b"deleted", at, name] => users.deletions().record(name, TimeMs(parse_i64(at).ok_or_else(damaged)?)),
                _ => return Err(damaged()),
            }
        }
        for name in missing {
            record_missing(users, name, now);
        }
        *self.state.lock() = State { path: Some(path), stored: BTreeSet::new(), written: text };
        Ok(())
    }
}

fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    std::fs::File::options().append(true).create(true).open(path)?;
    replace_file(path, text)
}

fn record_missing(users: &Users, name: &[u8], now: TimeMs) {
    tracing::warn!(user = %name.escape_ascii(), "this user is no longer configured; its access keys are revoked");
    users.deletions().record(name, now);
}

/// Revokes the keys of users that were removed while the server was stopped, and starts removing revoked keys. Call it
/// before clients connect.
///
/// # Errors
/// A sentence that names the file, if it cannot be read.
pub async fn begin(server: &Arc<Server>) -> Result<(), String> {
    let (host, now) = (server.host(), server.node.moment().now);
    let record = server.user_record();
    record.load(server.settings.data_dir().join(FILE_NAME), host.users(), now)?;
    // Earlier releases kept no record, and a backup has none. A member of a cluster must not decide this: its users
    // may be out of date.
    if server.node.cluster.is_none() && has_stored_users(&server.settings) {
        let keys = run(server, b"LIST").await.map_err(|error| format!("cannot read the access keys: {error}"))?;
        for key in elements(&keys).iter().map(elements) {
            if let [_, user, created] = key
                && host.users().find(&bytes(user)).is_none()
            {
                record_missing(host.users(), &bytes(user), now.max(TimeMs(number(created))));
            }
        }
    }
    record.update(host.users(), true);
    tokio::spawn(purge(Arc::clone(server)));
    Ok(())
}

fn has_stored_users(settings: &Settings) -> bool {
    [SettingId::of("aclfile"), SettingId::of("users")].into_iter().any(|id| !settings.text(id).is_empty())
}

/// Removes revoked keys after each deletion, so that other nodes and backups lose them, too.
async fn purge(server: Arc<Server>) {
    loop {
        server.user_record().changed.notified().await;
        while run(&server, b"PURGE").await.is_err() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// Runs a subcommand of ACCESSKEY.
async fn run(server: &Arc<Server>, subcommand: &[u8]) -> Result<Value, CallError> {
    Executor::maintenance(server, DbId(0)).query(&[b"ACCESSKEY", subcommand]).await
}
