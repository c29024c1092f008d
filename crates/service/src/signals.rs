//! Receives the signals that stop a server, and ignores others whose default action would silently terminate the process.

use std::io;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The terminal that started the server was closed. Redis continues, too.
pub const HANGUP: SignalKind = SignalKind::hangup();
/// A file would grow beyond `ulimit -f`. The write fails instead, and is handled like a full disk.
pub const FILE_TOO_LONG: SignalKind = SignalKind::from_raw(env::OVER_FILE_SIZE_SIGNAL);

/// SIGTERM and SIGINT. Until they are registered, they end the process at once.
#[derive(Default)]
pub struct StopSignals(Option<[Signal; 2]>);

impl StopSignals {
    /// Catches the signals from now on. Must be called inside the runtime. Further calls have no effect.
    pub fn register(&mut self) -> io::Result<()> {
        if self.0.is_none() {
            self.0 = Some([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]);
        }
        Ok(())
    }

    /// Waits for one of the signals, and logs it.
    pub async fn received(&mut self) {
        let Some([term, int]) = &mut self.0 else { return std::future::pending().await };
        tokio::select! {
            _ = term.recv() => tracing::info!("stopping on SIGTERM"),
            _ = int.recv() => tracing::info!("stopping on SIGINT"),
        }
    }
}

/// Makes the process ignore these signals from now on.
pub fn ignore(kinds: &[SignalKind]) -> io::Result<()> {
    // The handler stays when this runtime is dropped.
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    kinds.iter().try_for_each(|kind| signal(*kind).map(drop))
}
