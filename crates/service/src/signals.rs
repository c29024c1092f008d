//! Receives the signals that stop a server, and ignores others whose default action would silently terminate the process.

use std::io;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The terminal that started the server was closed. Redis continues, too.
pub const HANGUP: SignalKind = SignalKind::hangup();
/// A file would grow beyond `ulimit -f`. The write fails instead, and is handled like a full disk.
pub const FILE_TOO_LONG: SignalKind = SignalKind::from_raw(env::OVER_FILE_SIZE_SIGNAL);

/// SIGTERM and SIGINT. Until they are registered, they end the process at once.
#[derive(Default)]
pub struct StopSignals {
    signals: Option<[Signal; 2]>,
    was_received: bool,
}

impl StopSignals {
    /// Catches the signals from now on. Must be called inside the runtime. Further calls have no effect.
    pub fn register(&mut self) -> io::Result<()> {
        if self.signals.is_none() {
            self.signals = Some([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]);
        }
        Ok(())
    }

    /// Waits for one of the signals, and logs it.
    pub async fn received(&mut self) {
        let Some([term, int]) = &mut self.signals else { return std::future::pending().await };
        tokio::select! {
            _ = term.recv() => tracing::info!("stopping on SIGTERM"),
            _ = int.recv() => tracing::info!("stopping on SIGINT"),
        }
        self.was_received = true;
    }

    /// Whether a signal has arrived at any time. Must be called outside a runtime.
    pub fn was_received(&mut self) -> bool {
        if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
            // A runtime notices a signal only while it waits.
            let _ = runtime.block_on(async { tokio::time::timeout(Duration::from_millis(1), self.received()).await });
        }
        self.was_received
    }
}

/// Makes the process ignore these signals from now on.
pub fn ignore(kinds: &[SignalKind]) -> io::Result<()> {
    // The handler stays when this runtime is dropped.
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    kinds.iter().try_for_each(|kind| signal(*kind).map(drop))
}
