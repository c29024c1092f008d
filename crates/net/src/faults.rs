//! The places at which a test can interfere with the nodes of a cluster that run in its own process: their disks, the connections
//! between them, the named steps of a request, and planted bugs.
//!
//! This module and its callers are compiled only with debug assertions, so a release has none of it. The tests are in
//! `crates/server/tests/cluster`.
//!
//! Deliberately not here: the faults themselves. Without an [`Injector`], nothing changes.

use crate::future::BoxFuture;
use crate::handshake::{Credentials, Purpose};
use env::Disk;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};

static INJECTOR: OnceLock<&'static dyn Injector> = OnceLock::new();

tokio::task_local! {
    /// The frames that the connection being opened will carry.
    static FRAMES: Purpose;
}

/// Stands for the client in the steps that have none: [`Step::Resolve`] and [`Step::Split`].
pub const NO_CLIENT: u64 = u64::MAX;

/// A point in the life of a client's request, or of a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The client's node is about to forward its connection to the leader.
    Forward,
    /// The client's node is about to send a call, which is described.
    Send(String),
    /// A call of another node has arrived, and its ticket is not checked yet.
    Admit,
    /// A call has arrived, and has not run.
    Receive(String),
    /// The call or the forwarded command has run, and is about to wait at the gate.
    EnterGate,
    /// It has passed the gate, and is about to be answered.
    LeaveGate,
    /// The leader has read the receipts of a call, and is about to send them.
    Resolve,
    /// The leader is about to take a step of a split.
    Split(SplitStep),
}

/// What the leader of a shard does next in a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitStep {
    /// It copies the latest writes to the new shard, and still serves the keys.
    Copy,
    /// It holds the commands, and writes that the keys have left.
    Decide,
    /// That is committed, and it lets the new shard serve.
    Activate,
}

/// A deliberate bug that a test must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// No receipt has the ID of its call.
    WritesNoReceipt,
    /// The leader begins too late in its log to search for receipts.
    MissesReceipts,
    /// A running call may write after it was resolved.
    LeavesFenceOpen,
    /// A call is admitted after it was resolved.
    AdmitsResolvedCall,
    /// A call is admitted in a later term than that of its ticket.
    AdmitsInAnyTerm,
    /// A deposed leader sends the replies to writes that are lost.
    ReleasesLostWrites,
    /// A deposed leader repeats writes that have survived.
    RepeatsSurvivingWrites,
    /// A deposed leader repeats the reads before a write that has survived.
    RepeatsEarlierReads,
}

/// What a test does to its nodes. A node is known by its data directory, or by its host.
pub trait Injector: Sync {
    /// The disk that replaces a directory, if any.
    fn disk(&self, dir: &Path) -> Option<Arc<dyn Disk>>;

    /// Where the member on the host `source` connects in order to reach the host `target`.
    fn route(&self, source: &str, target: &str, purpose: Purpose) -> io::Result<SocketAddr>;

    /// The request of a client has reached a step in a shard. It continues when the future is ready.
    fn reach(&self, data_dir: &Path, client: u64, shard: u32, step: Step) -> BoxFuture<'static, ()>;

    /// The bug that is planted in a node, if any.
    fn bug(&self, data_dir: &Path) -> Option<Bug>;
}

/// Lets `injector` act on all nodes of this process. Only the first call has an effect.
pub fn install(injector: &'static dyn Injector) {
    INJECTOR.get_or_init(|| injector);
}

/// The injector, if a test has installed one.
pub fn injector() -> Option<&'static dyn Injector> {
    INJECTOR.get().copied()
}

/// Shows the connections that `dial` opens as ones for `frames`. All shards share theirs, whether the frames are urgent or not.
pub async fn carrying<T>(frames: Purpose, dial: impl Future<Output = T>) -> T {
    FRAMES.scope(frames, dial).await
}

/// The host and the port to which a connection is really opened.
pub(crate) fn route(host: &str, port: u16, credentials: &Credentials, purpose: Purpose) -> io::Result<(String, u16)> {
    let Some((injector, identity)) = injector().zip(credentials.identity.as_ref()) else {
        return Ok((host.to_owned(), port));
    };
    let source = identity.address.lock().host.clone();
    let address = injector.route(&source, host, FRAMES.try_get().unwrap_or(purpose))?;
    Ok((address.ip().to_string(), address.port()))
}
