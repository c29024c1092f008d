//! Links: connections between two nodes on which many requests are open at once.
//!
//! ```text
//! frame   bytes:u64 id:u64 kind:u8 body        little-endian; `bytes` counts the body
//! ```
//! An answer has the ID of its request. Frames that are ready at the same time are sent in one write.
//!
//! Each pair of nodes has two links in each direction, so that a large value does not delay reports.
//!
//! Invariant: a link never repeats a request. If it breaks, the outcome of its open requests is unknown.

use super::super::coordinator::Coordinator;
use super::super::forwarding::dial_member;
use super::super::handshake::Purpose;
use super::{Shards, call, events, reports, steps};
use crate::executor::BoxFuture;
use crate::socket::Stream;
use parking_lot::Mutex;
use placement::NodeId;
use replication::MemberId;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, oneshot};

/// Bytes of one read, and of one write of several frames.
const BUFFER_BYTES: usize = 64 << 10;

/// The kind of a frame. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// The answer to any request.
    Answer = 1,
    /// Commands for a shard (`call`).
    Call = 2,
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
    /// A question of AMQP or gearman for the leader of a database (`brokers`).
    Broker = 12,
    /// A step of a backup (`pins`).
    Pin = 20,
    /// A read of a file that is pinned for a backup.
    PinnedBytes = 21,
    /// Compares the replicas of a shard (`cluster::verify`).
    Compare = 22,
    /// A request about a lease of blob files (`placed::lease`).
    Lease = 16,
    /// A message for a protocol (`protocols`).
    Message = 17,
    /// Asks for the node's health report (`health`).
    Health = 40,
}

impl Kind {
    fn decode(byte: u8) -> Option<Kind> {
        use Kind::{Answer, Broker, Call, Cancel, Events, Report, Step, Unwatch};
        [Answer, Call, Cancel, Unwatch, Report, Step, Events, Broker, Kind::Lease, Kind::Message]
            .into_iter()
            .chain([Kind::Pin, Kind::PinnedBytes, Kind::Compare, Kind::Health])
            .find(|kind| *kind as u8 == byte)
    }

    /// Whether it is sent on the link for bulk data.
    fn is_bulk(self) -> bool {
        !matches!(self, Kind::Report | Kind::Step | Kind::Pin | Kind::Health)
    }
}

struct Frame {
    id: u64,
    kind: u8,
    body: Vec<u8>,
}

/// The sending side of a link. Its queue has at most one round of commands for each client.
struct Link {
    frames: mpsc::UnboundedSender<Frame>,
    /// The requests that await their answer. `None` once the link is broken.
    open: Mutex<Option<HashMap<u64, oneshot::Sender<Vec<u8>>>>>,
    last_id: AtomicU64,
}

/// A link, or the place where it is being connected.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Link>>>>;

/// The links that this node has opened.
#[derive(Default)]
pub(super) struct Links {
    slots: Mutex<BTreeMap<(NodeId, bool), Slot>>,
    /// The number of the last link that another node has opened.
    last_accepted: AtomicU64,
}

/// A request that was sent. Dropping it cancels it.
pub(super) struct Request {
    link: Arc<Link>,
    id: u64,
    answer: oneshot::Receiver<Vec<u8>>,
}

impl Request {
    /// Waits for the answer. It can be called again after it was interrupted, but not after it has returned.
    pub(super) async fn answer(&mut self) -> io::Result<Vec<u8>> {
        (&mut self.answer)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::ConnectionReset, "the connection to the node broke"))
    }

    /// Asks the other node to stop waiting.
    pub(super) fn cancel(&self) {
        self.link.send(self.id, Kind::Cancel, Vec::new());
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if self.link.open.lock().as_mut().is_some_and(|open| open.remove(&self.id).is_some()) {
            self.cancel();
        }
    }
}

impl Link {
    fn send(&self, id: u64, kind: Kind, body: Vec<u8>) {
        drop(self.frames.send(Frame { id, kind: kind as u8, body })); // The reader notices a broken link.
    }

    fn start(stream: Stream) -> Arc<Link> {
        let (frames, queued) = mpsc::unbounded_channel();
        let link = Arc::new(Link { frames, open: Mutex::new(Some(HashMap::new())), last_id: AtomicU64::new(0) });
        let own = Arc::clone(&link);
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
        link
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

impl Shards {
    async fn link(&self, node: NodeId, kind: Kind) -> io::Result<Arc<Link>> {
        let slot = Arc::clone(self.links.slots.lock().entry((node, kind.is_bulk())).or_default());
        let mut slot = slot.lock().await;
        if let Some(link) = slot.as_ref().filter(|link| link.open.lock().is_some()) {
            return Ok(Arc::clone(link));
        }
        let coordinator = self.coordinator()?;
        let dialed = dial_member(coordinator.cluster(), MemberId(node), &coordinator.credentials, Purpose::Requests);
        Ok(Arc::clone(slot.insert(Link::start(Box::pin(dialed).await?))))
    }

    /// Sends a request to another node.
    ///
    /// # Errors
    /// It was not sent.
    pub(super) async fn send(&self, node: NodeId, kind: Kind, body: Vec<u8>) -> io::Result<Request> {
        let link = self.link(node, kind).await?;
        let (id, (sender, answer)) = (link.last_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        link.open.lock().as_mut().ok_or(io::ErrorKind::NotConnected)?.insert(id, sender);
        link.send(id, kind, body);
        Ok(Request { link, id, answer })
    }

    /// Has any node, which may be this one, answer a request other than a call.
    pub(super) async fn ask(&self, node: NodeId, kind: Kind, body: Vec<u8>) -> io::Result<Vec<u8>> {
        let coordinator = self.coordinator()?;
        if node == coordinator.cluster().me().0 {
            return answer(coordinator, kind, body).await;
        }
        self.send(node, kind, body).await?.answer().await
    }

    /// Has a node forget a watch. If the link is broken, it has done so already.
    pub(super) fn send_unwatch(&self, node: NodeId, token: u64) {
        let Some(slot) = self.links.slots.lock().get(&(node, Kind::Unwatch.is_bulk())).cloned() else { return };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                slot.lock().await.iter().for_each(|link| link.send(token, Kind::Unwatch, Vec::new()));
            });
        }
    }
}

fn answer(coordinator: Arc<Coordinator>, kind: Kind, body: Vec<u8>) -> BoxFuture<'static, io::Result<Vec<u8>>> {
    Box::pin(async move {
        let malformed = |_| io::Error::from(io::ErrorKind::InvalidData);
        match kind {
            Kind::Report => reports::receive(&coordinator.server, &body).map(|()| Vec::new()).map_err(malformed),
            Kind::Events => events::receive(&coordinator.server, &body).map_err(malformed),
            Kind::Lease => super::super::placed::lessor::answer(&coordinator, &body).await.map_err(malformed),
            Kind::Message => Ok(super::protocols::deliver(&coordinator.server, &body).await),
            Kind::Health => Ok(crate::health::answer(&coordinator.server)),
            Kind::Step => steps::answer(&coordinator, &body).await.map_err(malformed),
            Kind::Broker => Ok(super::brokers::answer(&coordinator, &body).await),
            Kind::Pin | Kind::PinnedBytes => super::pins::answer(&coordinator, &body).await.map_err(malformed),
            Kind::Compare => super::super::verify::answer(&coordinator.server, &body).await.map_err(malformed),
            Kind::Answer | Kind::Call | Kind::Cancel | Kind::Unwatch => Err(io::ErrorKind::InvalidData.into()),
        }
    })
}

/// Answers the requests on a link that another node has opened. A request that is malformed or unknown gets an empty answer.
pub(in crate::cluster) async fn serve(coordinator: &Arc<Coordinator>, stream: Stream) -> io::Result<()> {
    let shards = coordinator.server.shards();
    let number = shards.links.last_accepted.fetch_add(1, Ordering::Relaxed) + 1;
    let ((reader, writer), (answers, queued)) = (tokio::io::split(stream), mpsc::unbounded_channel());
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    // A call stops waiting when its sender is dropped.
    let running: Arc<Mutex<HashMap<u64, oneshot::Sender<()>>>> = Arc::default();
    let receive = async {
        loop {
            let Frame { id, kind, body } = read_frame(&mut reader).await?;
            let (coordinator, answers) = (Arc::clone(coordinator), answers.clone());
            let reply = move |body| drop(answers.send(Frame { id, kind: Kind::Answer as u8, body }));
            match Kind::decode(kind) {
                Some(Kind::Call) => {
                    let ((cancel, canceled), running) = (oneshot::channel(), Arc::clone(&running));
                    running.lock().insert(id, cancel);
                    tokio::spawn(async move {
                        let answer = call::answer_remote(&coordinator.server, body, number, canceled).await;
                        running.lock().remove(&id);
                        reply(answer);
                    });
                }
                Some(Kind::Cancel) => drop(running.lock().remove(&id)),
                Some(Kind::Unwatch) => drop(shards.watches.lock().remove(&id)),
                Some(kind) => {
                    drop(tokio::spawn(async move { reply(answer(coordinator, kind, body).await.unwrap_or_default()) }));
                }
                None => reply(Vec::new()),
            }
        }
    };
    let ended: io::Result<()> = tokio::select! {
        ended = receive => ended,
        ended = write_frames(writer, queued) => ended,
    };
    running.lock().clear();
    shards.watches.lock().retain(|_, watched| watched.link != number);
    ended
}
