//! Sends frames to the other members. Each member has two connections: one for short frames that others wait for, one
//! for frames that append to the log, which stay in order.
//!
//! The calling thread writes a short frame to an idle connection itself. Other frames wait for the connection's task, and are
//! dropped if too many wait: Raft repeats what matters. So a slow member delays nobody, and its memory use is limited.

use crate::future::BoxFuture;
use crate::handshake::Purpose;
use crate::stream::Stream;
use journal::Journal;
use node::Node;
use parking_lot::Mutex;
use replication::{Frame, Member, MemberId, Members};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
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
pub type Dial = Arc<dyn Fn(Member, Purpose) -> BoxFuture<'static, io::Result<Stream>> + Send + Sync>;

/// The outgoing connections for frames to all other members.
pub struct Peers {
    me: MemberId,
    dial: Dial,
    node: Arc<Node>,
    runtime: Handle,
    connections: Mutex<BTreeMap<MemberId, PeerConnections>>,
}

/// The two connections to one member. They close when this is dropped.
struct PeerConnections {
    member: Member,
    urgent: Sender,
    bulk: Sender,
}

/// A frame, and the [`Journal::generation`] that has its entries.
type Queued = (Frame, u64);

/// The sending end of one connection.
struct Sender {
    outlet: Arc<Outlet>,
    /// `None` asks the task to finish a frame that was begun.
    frames: mpsc::Sender<Option<Queued>>,
}

impl Sender {
    fn send(&self, frame: Frame, journal: &Journal) {
        let waiting_count = self.outlet.waiting_count.load(Ordering::Acquire);
        if waiting_count == 0
            && frame.is_short()
            && let Some(mut connection) = self.outlet.connection.try_lock()
            && let Some(connection) = connection.as_mut()
        {
            connection.encode(&frame, journal, journal.generation());
            // After an error, the task tries again and gets one, too.
            if !matches!(connection.poll_send(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(()))) {
                self.queue(None);
            }
        } else if frame.is_urgent() || frame.has_entries() || waiting_count < WAITING_EMPTY_MAX {
            self.queue(Some((frame, journal.generation())));
        }
    }

    fn queue(&self, frame: Option<Queued>) {
        if let Ok(permit) = self.frames.try_reserve() {
            self.outlet.waiting_count.fetch_add(1, Ordering::AcqRel);
            permit.send(frame);
        }
    }
}

impl Peers {
    /// The connections run on `runtime`.
    pub fn new(me: MemberId, dial: Dial, node: Arc<Node>, runtime: Handle) -> Peers {
        Peers { me, dial, node, runtime, connections: Mutex::default() }
    }

    /// Sends a frame, or drops it if the connection is busy.
    pub fn send(&self, frame: Frame) {
        let connections = self.connections.lock();
        let Some(peer) = connections.get(&frame.to) else { return };
        let sender = if frame.is_urgent() { &peer.urgent } else { &peer.bulk };
        sender.send(frame, &self.node.journal);
    }

    /// Connects to exactly these members from now on.
    pub fn follow(&self, members: &Members) {
        let mut connections = self.connections.lock();
        connections.retain(|id, peer| members.get(*id).is_some_and(|member| member.address == peer.member.address));
        for member in members.list().iter().filter(|member| member.id != self.me) {
            connections.entry(member.id).or_insert_with(|| self.connect(member));
        }
    }

    /// Replaces all connections. Frames may be lost meanwhile.
    pub fn reconnect(&self) {
        self.connections.lock().values_mut().for_each(|peer| *peer = self.connect(&peer.member));
    }

    /// Closes all connections.
    pub fn disconnect(&self) {
        self.connections.lock().clear();
    }

    fn connect(&self, member: &Member) -> PeerConnections {
        let open = |purpose| {
            let (sender, frames) = mpsc::channel(WAITING_MAX);
            let (dial, node) = (Arc::clone(&self.dial), Arc::clone(&self.node));
            let outlet = Arc::<Outlet>::default();
            self.runtime.spawn(run(member.clone(), dial, purpose, node, Arc::clone(&outlet), frames));
            Sender { outlet, frames: sender }
        };
        PeerConnections { member: member.clone(), urgent: open(Purpose::Urgent), bulk: open(Purpose::Bulk) }
    }
}

async fn run(
    member: Member,
    dial: Dial,
    purpose: Purpose,
    node: Arc<Node>,
    outlet: Arc<Outlet>,
    mut frames: mpsc::Receiver<Option<Queued>>,
) {
    // The other connection to this member fails for the same reasons.
    let is_logged = purpose == Purpose::Urgent;
    let address = &member.address;
    let (mut down_since, mut was_logged) = (None, false);
    loop {
        let begun = Instant::now();
        match dial(member.clone(), purpose).await {
            Ok(stream) => {
                down_since = None;
                if std::mem::take(&mut was_logged) {
                    tracing::info!(%address, "reconnected to a member");
                }
                *outlet.connection.lock() = Some(Connection { stream, out: Vec::new(), sent_bytes: 0 });
                let sent = send_all(&outlet, &node.journal, &mut frames).await;
                *outlet.connection.lock() = None;
                match sent {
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
        while frames.try_recv().is_ok() {
            outlet.waiting_count.fetch_sub(1, Ordering::AcqRel);
        }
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
async fn send_all(outlet: &Outlet, journal: &Journal, frames: &mut mpsc::Receiver<Option<Queued>>) -> io::Result<()> {
    loop {
        let frame = tokio::select! {
            biased;
            frame = frames.recv() => frame,
            // An idle connection must be reopened, too, because it tells the peer that this process speaks for its member.
            error = poll_fn(|ctx| outlet.with(|connection| connection.poll_closed(ctx))) => return Err(error),
        };
        let Some(frame) = frame else { return Ok(()) };
        if let Some((frame, generation)) = frame {
            // Entries are read from the journal. Many entries take long, so another thread serves the other connections
            // meanwhile. For a few, waking that thread would take longer than reading them.
            let encode = || outlet.with(|connection| connection.encode(&frame, journal, generation));
            if frame.is_short() { encode() } else { tokio::task::block_in_place(encode) }
        }
        let sent = poll_fn(|ctx| outlet.with(|connection| connection.poll_send(ctx))).await;
        outlet.waiting_count.fetch_sub(1, Ordering::AcqRel);
        sent?;
    }
}

/// What the threads that send frames share with a connection's task.
#[derive(Default)]
struct Outlet {
    connection: Mutex<Option<Connection>>,
    /// Frames that the task has yet to finish. No other frame may overtake them.
    waiting_count: AtomicUsize,
}

impl Outlet {
    fn with<R>(&self, work: impl FnOnce(&mut Connection) -> R) -> R {
        work(self.connection.lock().as_mut().expect("only its task closes a connection"))
    }
}

struct Connection {
    stream: Stream,
    /// The frame that is being sent.
    out: Vec<u8>,
    sent_bytes: usize,
}

impl Connection {
    /// Makes a frame the one to send. One that cannot be encoded is dropped.
    fn encode(&mut self, frame: &Frame, journal: &Journal, generation: u64) {
        let start = self.out.len();
        self.out.extend_from_slice(&[0; 4]);
        // Compaction may have removed them, or they are damaged. `replacement` looks for damage.
        let written = frame.write(journal, &mut self.out);
        let written =
            written.inspect_err(|error| tracing::debug!(%error, "dropped a frame: its entries cannot be read"));
        let written = written.ok().filter(|()| journal.generation() == generation);
        match written.and_then(|()| u32::try_from(self.out.len() - start - 4).ok()) {
            Some(bytes) => self.out[start..start + 4].copy_from_slice(&bytes.to_le_bytes()),
            None => self.out.truncate(start),
        }
    }

    fn poll_send(&mut self, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent_bytes < self.out.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(ctx, &self.out[self.sent_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.sent_bytes += bytes,
            }
        }
        self.sent_bytes = 0;
        self.out.clear();
        if BUFFER_KEPT_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
        Pin::new(&mut self.stream).poll_flush(ctx)
    }

    /// The peer sends nothing, so any result of a read is the end of the connection.
    fn poll_closed(&mut self, ctx: &mut Context<'_>) -> Poll<io::Error> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(ctx, &mut ReadBuf::new(&mut [0])));
        Poll::Ready(read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()))
    }
}
