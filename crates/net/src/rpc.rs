//! Requests between two nodes. Many of them are open at once on one connection.
//!
//! ```text
//! frame   bytes:u64 id:u64 kind:u8 body        little-endian; `bytes` counts the body
//! ```
//! An answer has the ID of its request. Frames that are ready at the same time are sent in one write.
//!
//! Each pair of nodes has two connections in each direction, so that a large value does not delay reports.
//!
//! Invariant: a connection never repeats a request. If it breaks, the outcome of its open requests is unknown.

use crate::stream::Stream;
use parking_lot::Mutex;
use placement::NodeId;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, oneshot};

/// Bytes of one read, and of one write of several frames.
const BUFFER_BYTES: usize = 64 << 10;

crate::tags! {
    /// The kind of a frame. The numbers are sent between nodes: never reuse one.
    pub enum Kind {
        /// The answer to any request.
        Answer = 1,
        /// Commands for a shard (`call`).
        Call = 2,
        /// A call with a ticket (`tickets`).
        TicketedCall = 8,
        /// A question about such calls.
        Ticket = 9,
        /// Ends the wait of the blocking call with this ID. That call is still answered.
        Cancel = 3,
        /// Forgets the watch whose token is the ID. It has no answer.
        Unwatch = 4,
        /// The state of the sender's replicas (`reports`).
        Report = 5,
        /// A request of the controller (`steps`).
        Step = 6,
        /// Messages for subscribers (`events`).
        Events = 7,
        /// The subscription counts of the sender (`subscriptions`).
        Subscriptions = 50,
        /// A question of AMQP or gearman for the leader of a database (`brokers`).
        Broker = 12,
        /// A step of a backup (`pins`).
        Pin = 20,
        /// A read of a file that is pinned for a backup.
        PinnedBytes = 21,
        /// Compares the replicas of a shard (`cluster::verify`).
        Compare = 22,
        /// A request about a lease of blob files (`cluster::blobs::lease`).
        Lease = 16,
        /// A message for a protocol (`protocols`).
        Message = 17,
        /// Asks for the node's health report (`health`).
        Health = 40,
        /// Ends the wait of a client of that node (`unblock`).
        Unblock = 41,
    }
}

impl Kind {
    /// Whether it is sent on the connection for bulk data.
    fn is_bulk(self) -> bool {
        !matches!(self, Kind::Report | Kind::Step | Kind::Pin | Kind::Health | Kind::Ticket)
    }
}

struct Frame {
    id: u64,
    kind: u8,
    body: Vec<u8>,
}

/// The sending side of a connection. Its queue has at most one round of commands for each client.
struct Connection {
    frames: mpsc::UnboundedSender<Frame>,
    /// The requests that await their answer. `None` once the connection is broken.
    open: Mutex<Option<HashMap<u64, oneshot::Sender<Vec<u8>>>>>,
    last_id: AtomicU64,
}

/// A connection, or the place where it is being connected.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Connection>>>>;

/// The connections that this node has opened.
#[derive(Default)]
pub struct Connections {
    slots: Mutex<BTreeMap<(NodeId, bool), Slot>>,
}

/// A request that was sent. Dropping it cancels it.
pub struct Request {
    connection: Arc<Connection>,
    id: u64,
    answer: oneshot::Receiver<Vec<u8>>,
}

impl Request {
    /// Waits for the answer. It can be called again after it was interrupted, but not after it has returned.
    pub async fn answer(&mut self) -> io::Result<Vec<u8>> {
        (&mut self.answer)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::ConnectionReset, "the connection to the node broke"))
    }

    /// Asks the other node to stop waiting.
    pub fn cancel(&self) {
        self.connection.send(self.id, Kind::Cancel, Vec::new());
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if self.connection.open.lock().as_mut().is_some_and(|open| open.remove(&self.id).is_some()) {
            self.cancel();
        }
    }
}

impl Connection {
    fn send(&self, id: u64, kind: Kind, body: Vec<u8>) {
        drop(self.frames.send(Frame { id, kind: kind as u8, body })); // The reader notices a broken connection.
    }

    fn start(stream: Stream) -> Arc<Connection> {
        let (frames, queued) = mpsc::unbounded_channel();
        let connection =
            Arc::new(Connection { frames, open: Mutex::new(Some(HashMap::new())), last_id: AtomicU64::new(0) });
        let own = Arc::clone(&connection);
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(stream);
            let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
            let receive = async {
                while let Ok(Frame { id, body, .. }) = read_frame(&mut reader).await {
                    if let Some(waiter) = own.open.lock().as_mut().and_then(|open| open.remove(&id)) {
                        drop(waiter.send(body));
                    }
                }
            };
            tokio::select! {
                () = receive => {}
                _ = write_frames(writer, queued) => {}
            }
            own.open.lock().take();
        });
        connection
    }
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let (bytes, id, kind) = (reader.read_u64_le().await?, reader.read_u64_le().await?, reader.read_u8().await?);
    let mut body = vec![0; bytes.min(BUFFER_BYTES as u64) as usize];
    reader.read_exact(&mut body).await?;
    let rest = bytes - body.len() as u64;
    if 0 < rest && (reader.take(rest).read_to_end(&mut body).await? as u64) < rest {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Frame { id, kind, body })
}

async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<Frame>,
) -> io::Result<()> {
    let mut out = Vec::new();
    while let Some(first) = frames.recv().await {
        // Other tasks that are ready may have frames, too.
        tokio::task::yield_now().await;
        let mut next = Some(first);
        while let Some(Frame { id, kind, body }) = next {
            out.extend((body.len() as u64).to_le_bytes());
            out.extend(id.to_le_bytes());
            out.push(kind);
            if BUFFER_BYTES < out.len() + body.len() {
                writer.write_all(&out).await?;
                writer.write_all(&body).await?;
                out.clear();
            } else {
                out.extend_from_slice(&body);
            }
            next = frames.try_recv().ok();
        }
        writer.write_all(&out).await?;
        writer.flush().await?;
        out.clear();
    }
    Ok(())
}

impl Connections {
    /// Sends a request to another node. `dial` is awaited only if there is no usable connection.
    ///
    /// # Errors
    /// It was not sent.
    pub async fn send<F: Future<Output = io::Result<Stream>>>(
        &self,
        node: NodeId,
        kind: Kind,
        body: Vec<u8>,
        dial: impl FnOnce() -> F,
    ) -> io::Result<Request> {
        let slot = Arc::clone(self.slots.lock().entry((node, kind.is_bulk())).or_default());
        let connection = {
            let mut slot = slot.lock().await;
            match slot.as_ref().filter(|connection| connection.open.lock().is_some()) {
                Some(connection) => Arc::clone(connection),
                None => Arc::clone(slot.insert(Connection::start(Box::pin(dial()).await?))),
            }
        };
        let (id, (sender, answer)) = (connection.last_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        connection.open.lock().as_mut().ok_or(io::ErrorKind::NotConnected)?.insert(id, sender);
        connection.send(id, kind, body);
        Ok(Request { connection, id, answer })
    }

    /// Sends a frame that has no body and no answer, if there is a connection.
    pub fn notify(&self, node: NodeId, kind: Kind, id: u64) {
        let Some(slot) = self.slots.lock().get(&(node, kind.is_bulk())).cloned() else { return };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                slot.lock().await.iter().for_each(|connection| connection.send(id, kind, Vec::new()));
            });
        }
    }
}

/// Sends the answer to one request.
pub struct Responder {
    /// The ID of the request.
    pub id: u64,
    answers: mpsc::UnboundedSender<Frame>,
}

impl Responder {
    /// Sends the answer, unless the connection is broken.
    pub fn send(self, body: Vec<u8>) {
        drop(self.answers.send(Frame { id: self.id, kind: Kind::Answer as u8, body }));
    }
}

/// Passes the requests on a connection that another node has opened to `handle`, which must not wait. A request of an unknown
/// kind gets an empty answer.
pub async fn serve(stream: Stream, mut handle: impl FnMut(Kind, Vec<u8>, Responder)) -> io::Result<()> {
    let ((reader, writer), (answers, queued)) = (tokio::io::split(stream), mpsc::unbounded_channel());
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    let receive = async {
        loop {
            let Frame { id, kind, body } = read_frame(&mut reader).await?;
            let responder = Responder { id, answers: answers.clone() };
            match Kind::decode(kind) {
                Some(kind) => handle(kind, body, responder),
                None => responder.send(Vec::new()),
            }
        }
    };
    tokio::select! {
        ended = receive => ended,
        ended = write_frames(writer, queued) => ended,
    }
}
