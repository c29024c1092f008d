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

mod frames;
mod parked;

pub use self::frames::Body;
pub use self::parked::ParkedAnswer;

use self::frames::{FrameReader, Outgoing, Received};
use crate::stream::Stream;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use placement::NodeId;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A request is slow after it has been open at two ticks. One timer for the connection is cheaper than one for each request.
const TICK: Duration = Duration::from_millis(250);
const SLOW_TICKS: u8 = 2;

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
        /// Ends the wait of the call with this ID, or refuses it if it has not begun. That call is still answered.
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
        /// Lists a client on the leader until it is canceled (`remote_clients`). It is answered if the client must be closed.
        ListClient = 42,
        /// Asks for the next part of a large reply to such a client.
        NextPart = 43,
        /// Counts a request of such a client towards the quotas of its user.
        Meter = 47,
        /// Messages for subscribers, with the feature `failover` (`messages`).
        Messages = 51,
        /// As `Subscriptions`, from a node on which clients track keys.
        TrackingSubscriptions = 52,
        /// Invalidations that another client has redirected to a client of that node.
        Invalidations = 53,
        /// Asks whether the node runs (`client_nodes`). The answer is empty, also from a release that does not know this kind.
        Ping = 60,
        /// The sender stops, so the connections that it has forwarded must end (`forwarding::stop`).
        Stopping = 61,
        /// The receiver is about to be removed (`admin::departure`).
        Departure = 64,
        /// Asks for the node's latest sample of its load (`stats::nodes`). The answer of an earlier release is empty.
        Sample = 80,
    }
}

impl Kind {
    /// Whether it is sent on the connection for bulk data.
    fn is_bulk(self) -> bool {
        !matches!(self, Kind::Report | Kind::Step | Kind::Pin | Kind::Health | Kind::Ticket | Kind::Ping | Kind::Sample)
    }
}

/// A request that awaits its answer.
#[derive(Default)]
struct Open {
    answer: Option<Received>,
    waker: Option<Waker>,
    age_ticks: u8,
}

impl Open {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[derive(Default)]
struct Requests {
    open: HashMap<u64, Open, RandomState>,
    last_id: u64,
    is_broken: bool,
}

/// The sending side of a connection. Its queue has at most one round of commands for each client.
#[derive(Default)]
pub struct Connection {
    frames: Outgoing,
    requests: Mutex<Requests>,
}

#[derive(Default)]
struct Slot {
    connection: Option<Arc<Connection>>,
    /// Held while it is being connected.
    dialing: Arc<tokio::sync::Mutex<()>>,
}

/// The connections that this node has opened.
pub struct Connections {
    slots: Mutex<BTreeMap<(NodeId, bool), Slot>>,
    parking_dir: PathBuf,
}

/// A request that was sent. Dropping it cancels it.
pub struct Request {
    connection: Arc<Connection>,
    id: u64,
    is_answered: bool,
    parked: Option<ParkedAnswer>,
    copy_promise: Option<budget::Promise>,
}

impl Request {
    /// Waits for the answer. It can be called again after it was interrupted, but not after it has returned.
    ///
    /// # Errors
    /// The connection has broken, or the process has no memory for the answer; see [`Request::take_parked`].
    pub async fn answer(&mut self) -> io::Result<Vec<u8>> {
        poll_fn(|ctx| self.poll_answer(ctx, u8::MAX)).await.expect("no request gets that old")
    }

    /// As [`Request::answer`], but returns `None` after 250 to 500 milliseconds. It needs no timer of its own.
    pub async fn prompt_answer(&mut self) -> Option<io::Result<Vec<u8>>> {
        poll_fn(|ctx| self.poll_answer(ctx, SLOW_TICKS)).await
    }

    fn poll_answer(&mut self, ctx: &Context<'_>, age_ticks_max: u8) -> Poll<Option<io::Result<Vec<u8>>>> {
        let requests = &mut *self.connection.requests.lock();
        let open = requests.open.get_mut(&self.id).expect("a request is answered once");
        if let Some(answer) = open.answer.take() {
            requests.open.remove(&self.id);
            self.is_answered = true;
            self.parked = match answer {
                Received::InMemory(body, copy_promise) => {
                    self.copy_promise = copy_promise;
                    return Poll::Ready(Some(Ok(body)));
                }
                Received::Parked(parked) => Some(parked),
                Received::Dropped => None,
            };
            Poll::Ready(Some(Err(io::ErrorKind::OutOfMemory.into())))
        } else if requests.is_broken {
            Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::ConnectionReset, "the connection to the node broke"))))
        } else if age_ticks_max <= open.age_ticks {
            Poll::Ready(None)
        } else {
            open.waker = Some(ctx.waker().clone());
            Poll::Pending
        }
    }

    /// The answer, if it has arrived while the process had no memory for it.
    pub fn take_parked(&mut self) -> Option<ParkedAnswer> {
        self.parked.take()
    }

    /// The memory for one copy of the answer, if that is large. Otherwise it is promised until the request is dropped.
    pub fn take_copy_promise(&mut self) -> Option<budget::Promise> {
        self.copy_promise.take()
    }

    /// Asks the other node to stop waiting.
    pub fn cancel(&self) {
        self.connection.frames.add(self.id, Kind::Cancel, 0, |_| {});
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.is_answered {
            self.connection.requests.lock().open.remove(&self.id);
            self.cancel();
        }
    }
}

impl Connection {
    /// Sends a request whose body of about `bytes` is appended by `put`.
    ///
    /// # Errors
    /// It was not sent.
    pub fn send(self: Arc<Self>, kind: Kind, bytes: usize, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<Request> {
        self.open().inspect(|request| request.connection.frames.add(request.id, kind, bytes, put))
    }

    fn open(self: Arc<Self>) -> io::Result<Request> {
        let mut requests = self.requests.lock();
        if requests.is_broken {
            return Err(io::ErrorKind::NotConnected.into());
        }
        requests.last_id += 1;
        let id = requests.last_id;
        requests.open.insert(id, Open::default());
        drop(requests);
        Ok(Request { connection: self, id, is_answered: false, parked: None, copy_promise: None })
    }

    async fn run(self: Arc<Self>, stream: Stream, parking_dir: PathBuf) {
        let (reader, writer) = tokio::io::split(stream);
        let mut reader = FrameReader::new(reader);
        let mut deliver = |id, received| {
            if let Some(open) = self.requests.lock().open.get_mut(&id) {
                open.answer = Some(received);
                open.wake();
            }
        };
        tokio::select! {
            () = async { while reader.read_answers(&parking_dir, &mut deliver).await.is_ok() {} } => {}
            _ = self.frames.write_to(writer) => {}
            () = self.age_requests() => {}
        }
        self.frames.close();
        let mut requests = self.requests.lock();
        requests.is_broken = true;
        requests.open.values_mut().for_each(Open::wake);
    }

    /// Never returns.
    async fn age_requests(&self) {
        loop {
            tokio::time::sleep(TICK).await;
            for open in self.requests.lock().open.values_mut().filter(|open| open.age_ticks < SLOW_TICKS) {
                open.age_ticks += 1;
                if open.age_ticks == SLOW_TICKS {
                    open.wake();
                }
            }
        }
    }
}

impl Connections {
    /// No connections yet. Answers for which the process has no memory will be parked in `parking_dir`.
    pub fn new(parking_dir: PathBuf) -> Connections {
        Connections { slots: Mutex::default(), parking_dir }
    }

    /// The usable connection for requests of this kind to a node, if there is one.
    pub fn find(&self, node: NodeId, kind: Kind) -> Option<Arc<Connection>> {
        let connection = self.slots.lock().get(&(node, kind.is_bulk()))?.connection.clone();
        connection.filter(|connection| !connection.frames.is_closed())
    }

    /// Sends a request to another node. `dial` is awaited only if there is no usable connection.
    ///
    /// # Errors
    /// It was not sent.
    pub async fn send<F: Future<Output = io::Result<Stream>>>(
        &self,
        node: NodeId,
        kind: Kind,
        body: Body,
        dial: impl FnOnce() -> F,
    ) -> io::Result<Request> {
        let connection = match self.find(node, kind) {
            Some(connection) => connection,
            None => Box::pin(self.connect(node, kind, dial())).await?,
        };
        connection.open().inspect(|request| request.connection.frames.add_owned(request.id, kind, body))
    }

    async fn connect(
        &self,
        node: NodeId,
        kind: Kind,
        dial: impl Future<Output = io::Result<Stream>>,
    ) -> io::Result<Arc<Connection>> {
        let dialing = Arc::clone(&self.slots.lock().entry((node, kind.is_bulk())).or_default().dialing);
        let _dialing = dialing.lock().await;
        if let Some(connection) = self.find(node, kind) {
            return Ok(connection);
        }
        let connection = Arc::<Connection>::default();
        tokio::spawn(Arc::clone(&connection).run(dial.await?, self.parking_dir.clone()));
        self.slots.lock().entry((node, kind.is_bulk())).or_default().connection = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// Sends a frame that has no body and no answer, if there is a connection.
    pub fn notify(&self, node: NodeId, kind: Kind, id: u64) {
        if let Some(connection) = self.find(node, kind) {
            connection.frames.add(id, kind, 0, |_| {});
        }
    }
}

/// Sends the answer to one request.
pub struct Responder {
    /// The ID of the request.
    pub id: u64,
    answers: Arc<Outgoing>,
}

impl Responder {
    /// Sends the answer, unless the connection is broken.
    pub fn send(self, body: Vec<u8>) {
        self.answers.add_owned(self.id, Kind::Answer, body.into());
    }

    /// As [`Responder::send`], for a body of about `bytes` that `put` appends.
    pub fn send_with(self, bytes: usize, put: impl FnOnce(&mut Vec<u8>)) {
        self.answers.add(self.id, Kind::Answer, bytes, put);
    }
}

/// Takes the requests on a connection that another node has opened. Its methods must not wait.
pub trait Handler: Send {
    /// Takes a request.
    fn handle(&mut self, kind: Kind, body: Vec<u8>, responder: Responder);

    /// No further request has arrived together with the last ones.
    fn end_batch(&mut self);
}

/// Serves a connection that another node has opened. A request of an unknown kind gets an empty answer.
pub async fn serve(stream: Stream, handler: &mut dyn Handler) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(stream);
    let mut reader = FrameReader::new(reader);
    let answers = Arc::<Outgoing>::default();
    let receive = async {
        loop {
            let handle = |id, kind, body| {
                let responder = Responder { id, answers: Arc::clone(&answers) };
                match Kind::decode(kind) {
                    Some(kind) => handler.handle(kind, body, responder),
                    None => responder.send(Vec::new()),
                }
            };
            reader.read(handle).await?;
            handler.end_batch();
        }
    };
    let ended = tokio::select! {
        ended = receive => ended,
        ended = answers.write_to(writer) => ended,
    };
    answers.close();
    ended
}
