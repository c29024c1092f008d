//! The cluster port: accepts connections from other nodes, and receives Raft frames.
//!
//! Deliberately not here: what a connection is for (`cluster::dispatch`).

use crate::handshake::{self, Credentials, Incoming};
use crate::repeats::RepeatFilter;
use crate::stream::Stream;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinHandle};

/// Longest frame. An entry has what one segment has at most, and the last record of a segment may be one of the largest.
const FRAME_BYTES_MAX: u32 = u32::MAX / 2;
const _: () = assert!(journal::SEGMENT_BYTES_MAX + journal::BODY_BYTES_MAX < FRAME_BYTES_MAX - (1 << 20));
/// Memory that is allocated for a frame before its bytes arrive.
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// Connections to one address that may be in their handshake at a time.
pub const PENDING_HANDSHAKES_MAX: usize = 64;
/// Pause after a failed accept, when the process has no free descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Connections that have not proved yet that they know the secret, by their age.
///
/// There are at most [`PENDING_HANDSHAKES_MAX`]: beyond that the oldest one ends. So they cannot use up the process's descriptors, and a
/// member, which proves itself at once, still gets in.
#[derive(Default)]
struct PendingHandshakes(VecDeque<AbortHandle>);

impl PendingHandshakes {
    fn admit(&mut self, task: &JoinHandle<()>) {
        self.0.retain(|one| !one.is_finished());
        if self.0.len() == PENDING_HANDSHAKES_MAX
            && let Some(oldest) = self.0.pop_front()
        {
            oldest.abort();
        }
        self.0.push_back(task.abort_handle());
    }
}

/// Accepts connections forever, and calls `handle` for each node that knows the secret. `handle` must not wait.
pub async fn accept(
    listener: TcpListener,
    credentials: Credentials,
    handle: impl Fn(Stream, SocketAddr, Incoming) -> io::Result<()> + Send + Sync + 'static,
) {
    let shared = Arc::new((credentials, handle, RepeatFilter::default()));
    let mut handshakes = PendingHandshakes::default();
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the cluster port");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let shared = Arc::clone(&shared);
        handshakes.admit(&tokio::spawn(async move {
            let (credentials, handle, refusals) = &*shared;
            let Some(mut stream) = credentials.accept_tls(stream, peer).await else { return };
            let incoming = handshake::accept(&mut stream, credentials).await;
            if let Err(error) = incoming.and_then(|incoming| handle(stream, peer, incoming))
                && error.kind() == io::ErrorKind::PermissionDenied
                && refusals.is_new(&format!("{} {error}", peer.ip()))
            {
                tracing::warn!(%peer, "refused a connection on the cluster port: {error}");
            }
        }));
    }
}

/// Passes frames to `deliver`, until that returns false or the other node disconnects.
pub async fn receive_frames(stream: Stream, deliver: impl Fn(Bytes) -> bool) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let bytes = stream.read_u32_le().await?;
        if FRAME_BYTES_MAX < bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut frame = Vec::with_capacity((bytes as usize).min(AHEAD_BYTES_MAX));
        let read = (&mut stream).take(u64::from(bytes)).read_to_end(&mut frame).await?;
        if read < bytes as usize || !deliver(Bytes::from(frame)) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_pending_handshake_is_aborted_at_the_limit() {
        let mut handshakes = PendingHandshakes::default();
        let known = tokio::spawn(async {});
        handshakes.admit(&known);
        known.await.unwrap();
        let mut waiting = VecDeque::new();
        for _ in 0..=PENDING_HANDSHAKES_MAX {
            waiting.push_back(tokio::spawn(std::future::pending()));
            handshakes.admit(waiting.back().unwrap());
        }
        assert!(waiting.pop_front().unwrap().await.unwrap_err().is_cancelled());
        tokio::task::yield_now().await;
        assert!(waiting.iter().all(|one| !one.is_finished()));
    }
}
