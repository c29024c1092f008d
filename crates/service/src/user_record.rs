//! The file `USERS`, which records deleted users until their access keys are removed (`deleted_users.rs`).
//!
//! ```text
//! stored NAME          a user of the ACL file or the configuration, when that was last read or written
//! deleted MS NAME      a deleted user, and the Unix time of the deletion
//! missing MS NAME      a stored user that a start did not find; forgotten once it is loaded again
//! replaced MS NAME     a missing user whose name was then stored for a new user
//! ```
//!
//! The file belongs to the node. Once there is a catalog, that has the deletions, and the file is no longer used.

use base::TimeMs;
use base::number::parse_i64;
use config::replace_file;
use engine::acl::{Cause, Users};
use engine::host::UsersChange;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use tokio::sync::Notify;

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
    pub(crate) changed: Notify,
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
    pub(crate) fn load(&self, path: PathBuf, users: &Users, now: TimeMs) -> Result<(), RecordError> {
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
