//! Chooses the exit status for an error of a data directory.

use config::exit::Exit;
use node::OpenError;

/// The exit status that says why a data directory could not be opened.
pub fn exit_of(error: &OpenError) -> Exit {
    match error {
        OpenError::Lock(env::LockError::Held { .. }) => Exit::DataDirLocked,
        OpenError::Lock(env::LockError::Io { .. })
        | OpenError::Io { .. }
        | OpenError::NoData { .. }
        | OpenError::NoKeys => Exit::DataDirUnusable,
        OpenError::Corrupt { .. } | OpenError::DamagedBackup { .. } | OpenError::HasPeers { .. } => Exit::DataCorrupt,
        OpenError::Format { .. } | OpenError::Features { .. } => Exit::DataDirVersion,
        OpenError::Journal(error) => exit_of_journal(error),
    }
}

/// The exit status that says why a journal has failed.
pub(crate) fn exit_of_journal(error: &journal::Error) -> Exit {
    match error {
        journal::Error::Corrupt { damage: journal::Damage::Unknown, .. } | journal::Error::FormatUnknown { .. } => {
            Exit::DataDirVersion
        }
        journal::Error::Corrupt { .. } | journal::Error::Visitor { .. } => Exit::DataCorrupt,
        journal::Error::SyncFailed { .. } | journal::Error::WriteFailed { .. } => Exit::SyncFailed,
        journal::Error::ThreadEnded { .. } => Exit::Failed,
        _ => Exit::DataDirUnusable,
    }
}
