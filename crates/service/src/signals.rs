//! Ignores the signals whose default action would silently terminate the process.
//!
//! Deliberately not here: the signals that stop a server (`server/src/serve.rs`).

use std::io;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// The terminal that started the server was closed. Redis continues, too.
pub const HANGUP: SignalKind = SignalKind::hangup();
/// A file would grow beyond `ulimit -f`. The write fails instead, and is handled like a full disk.
pub const FILE_TOO_LONG: SignalKind = SignalKind::from_raw(env::OVER_FILE_SIZE_SIGNAL);

/// Makes the process ignore these signals from now on.
pub fn ignore(kinds: &[SignalKind]) -> io::Result<()> {
    // The handler stays when this runtime is dropped.
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    kinds.iter().try_for_each(|kind| signal(*kind).map(drop))
}
