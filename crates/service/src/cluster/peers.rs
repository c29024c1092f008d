//! Sends frames to the other members. Each member has two connections: one for short frames that others wait for, one
//! for frames that append to the log, which stay in order.
//!
//! A frame that cannot be sent at once is dropped: Raft repeats what matters. So a slow member delays nobody, and its
//! memory use is limited.

use super::handshake::Purpose;
use crate::executor::BoxFuture;
use crate::socket::Stream;
use journal::Journal;
use node::Node;
use parking_lot::Mutex;
use replication::{Frame, Member, MemberId, Members};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Frames that can wait for one connection. Raft sends at most 64 frames with entries ahead.
const WAITING_MAX: usize = 128;
/// If this many frames wait for the bulk connection, frames without entries are dropped, so that they never displace others.
const WAITING_EMPTY_MAX: usize = 32;
/// Pause between two attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A member that cannot be reached for longer is logged.
const SILENT_TIME_MAX: Duration = Duration::from_secs(2);
/// Memory that a connection keeps for its next frame.
const BUFFER_KEPT_BYTES_MAX: usize = 1 << 20;

/// Opens the urgent or the bulk connection to a member.
pub(super) type Dial = Arc<dyn Fn(Member, Purpose) -> BoxFuture<'static, io::Result<Stream>> + Send + Sync>;

/// The outgoing connections for frames to all other members.
pub(super) struct Peers {
    me: MemberId,
    dial: Dial,
    node: Arc<Node>,
    runtime: Handle,
    connections: Mutex<BTreeMap<MemberId, PeerConnections>>,
}

/// The two connections to one member. They close when this is dropped.
struct PeerConnections {
    address: String,
    urgent: mpsc::Sender<Frame>,
    bulk: mpsc::Sender<Frame>,
}

impl Peers {
    /// The connections run on `runtime`.
    pub(super) fn new(me: MemberId, dial: Dial, node: Arc<Node>, runtime: Handle) -> Peers {
        Peers { me, dial, node, runtime, connections: Mutex::default() }
    }

    /// Sends a frame, or drops it if the connection is busy.
    pub(super) fn send(&self, frame: Frame) {
        let connections = self.connections.lock();
        let Some(peer) = connections.get(&frame.to) else { return };
        let sender = if frame.is_urgent() { &peer.urgent } else { &peer.bulk };
        if frame.is_urgent() || frame.has_entries() || WAITING_MAX - sender.capacity() < WAITING_EMPTY_MAX {
            drop(sender.try_send(frame));
        }
    }

    /// Connects to exactly these members from now on.
    pub(super) fn follow(&self, members: &Members) {
        let mut connections = self.connections.lock();
        connections.retain(|id, peer| members.get(*id).is_some_and(|member| member.address == peer.address));
        for member in members.list().iter().filter(|member| member.id != self.me) {
            connections.entry(member.id).or_insert_with(|| self.connect(member));
        }
    }

    /// Closes all connections.
    pub(super) fn disconnect(&self) {
        self.connections.lock().clear();
    }

    fn connect(&self, member: &Member) -> PeerConnections {
        let open = |purpose| {
            let (sender, frames) = mpsc::channel(WAITING_MAX);
            let (dial, node) = (Arc::clone(&self.dial), Arc::clone(&self.node));
            self.runtime.spawn(run(member.clone(), dial, purpose, node, frames));
            sender
        };
        PeerConnections { address: member.address.clone(), urgent: open(Purpose::Urgent), bulk: open(Purpose::Bulk) }
    }
}

async fn run(member: Member, dial: Dial, purpose: Purpose, node: Arc<Node>, mut frames: mpsc::Receiver<Frame>) {
    // The other connection to this member fails for the same reasons.
    let is_logged = purpose == Purpose::Urgent;
    let address = &member.address;
    let (mut down_since, mut was_logged) = (None, false);
    loop {
        let begun = Instant::now();
        match dial(member.clone(), purpose).await {
            Ok(mut stream) => {
                down_since = None;
                if std::mem::take(&mut was_logged) {
                    tracing::info!(%address, "reconnected to a member");
                }
                match send_all(&mut stream, &node.journal, &mut frames).await {
                    Ok(()) => return,
                    Err(error) => tracing::debug!(%address, %error, "lost the connection to a member"),
                }
            }
            Err(error) => {
                let since = *down_since.get_or_insert(begun);
                // One that joins is not there yet, and one that restarts is there soon.
                if is_logged && SILENT_TIME_MAX < since.elapsed() && !std::mem::replace(&mut was_logged, true) {
                    tracing::warn!(%address, %error, "a member cannot be reached");
                }
            }
        }
        // Frames that waited during the reconnect are outdated.
        while frames.try_recv().is_ok() {}
        if frames.is_closed() {
            return;
        }
        if let Some(cluster) = node.cluster.as_ref().filter(|_| purpose == Purpose::Bulk) {
            cluster.report_unreachable(member.id);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Sends frames until the sender is dropped (`Ok`).
async fn send_all(stream: &mut Stream, journal: &Journal, frames: &mut mpsc::Receiver<Frame>) -> io::Result<()> {
    let mut out = Vec::new();
    loop {
        let frame = tokio::select! {
            biased;
            frame = frames.recv() => frame,
            // The peer sends nothing, so this is the end of the connection. An idle one must be reopened, too, because it
            // tells the peer that this process speaks for its member.
            read = stream.read_u8() => return read.and(Err(io::ErrorKind::InvalidData.into())),
        };
        let Some(frame) = frame else { return Ok(()) };
        out.clear();
        out.extend_from_slice(&[0; 4]);
        // Entries are read from the journal. Many entries take long, so another thread serves the other connections
        // meanwhile. For a few, waking that thread would take longer than reading them.
        let mut write = || frame.write(journal, &mut out);
        let written = if frame.is_short() { write() } else { tokio::task::block_in_place(write) };
        if let Err(error) = written {
            // Compaction has removed them, or they are damaged. `replacement` looks for damage.
            tracing::debug!(%error, "dropped a frame: its entries cannot be read");
            continue;
        }
        let Ok(bytes) = u32::try_from(out.len() - 4) else { continue };
        out[..4].copy_from_slice(&bytes.to_le_bytes());
        stream.write_all(&out).await?;
        stream.flush().await?;
        if BUFFER_KEPT_BYTES_MAX < out.capacity() {
            out = Vec::new();
        }
    }
}
