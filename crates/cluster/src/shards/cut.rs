//! A consistent cut: the files of all shards at one moment, for a backup or for SYNC.
//!
//! ```text
//! survey ─► each other shard: drain, hold, pin ─► survey ─► this node catches up with shard 0, and pins it ─► release ─► survey
//! ```
//! Commands keep running during a hold, but a reply waits if it reveals a write that was not committed before the hold. All pins
//! happen before any release. So if a write is in the cut, so is every write that was acknowledged before it was sent. Shard 0
//! needs no hold, because it is pinned last. A storage member has the leader of shard 0 pin it.
//!
//! The shards are drained of transactions first, in the order in which those take their locks. So a cut has no intent.
//!
//! A broken hold, a new leader or a split makes the cut begin again.
//!
//! Deliberately not here: the leader's side (`pins.rs`), and the layout of a backup (`datadir::backup`).

use super::ShardManager;
use super::pins::{Ask, IDLE_TIME_MAX};
use crate::member::view::await_applied;
use base::{Reader, Truncated};
use futures_util::future::join_all;
use keyspace::Share;
use net::rpc::Kind;
use placement::NodeId;
use service::Server;
use sharding::reports::put_numbers;
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// How long a cut is attempted.
const CUT_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause between two attempts. It lets the replies through that the last one has held.
const RETRY_AFTER: Duration = Duration::from_millis(200);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

/// The way to the pin of one shard.
#[derive(Clone)]
struct Route {
    shards: Arc<ShardManager>,
    runtime: Handle,
    node: NodeId,
    token: u64,
    shard: u32,
}

/// The files of one shard, which its leader keeps until this is dropped.
pub struct PinnedShard {
    route: Route,
    /// The path and the length of each file.
    pub files: Vec<(String, u64)>,
    renewal: AbortHandle,
}

/// What the leader of shard 0 knows.
struct Survey {
    /// The end of its log.
    index: u64,
    /// The shards other than 0.
    shards: Vec<(u32, Share)>,
}

fn failure(shard: u32, why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("shard {shard}: {why}"))
}

/// Runs `work` in the server's runtime, and blocks until it ends. Unlike `block_on`, this survives the end of that runtime.
pub(super) fn wait<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = mpsc::channel();
    net::tasks::spawn_on(runtime, async move { drop(sender.send(work.await)) });
    result.recv().map_err(|_| io::Error::other("the server is stopping"))
}

impl Route {
    fn to(shards: &Arc<ShardManager>, shard: u32) -> io::Result<Route> {
        let node = shards.leader_of(shard).ok_or_else(|| failure(shard, "it has no leader"))?;
        let runtime = shards.coordinator()?.runtime.clone();
        Ok(Route { shards: Arc::clone(shards), runtime, node, token: shards.next_token(), shard })
    }

    async fn ask(self, ask: Ask, file: usize, offset: u64) -> io::Result<Vec<u8>> {
        let (kind, mut body) = (if ask == Ask::Read { Kind::PinnedBytes } else { Kind::Pin }, Vec::new());
        put_numbers(&mut body, [ask as u64, self.token, self.shard.into(), file as u64, offset]);
        let answer = tokio::time::timeout(ANSWER_TIME_MAX, self.shards.ask(self.node, kind, body)).await;
        match answer.ok().and_then(Result::ok).as_deref() {
            Some([1, result @ ..]) => Ok(result.to_vec()),
            Some([2, why @ ..]) => Err(failure(self.shard, String::from_utf8_lossy(why))),
            _ => Err(failure(self.shard, format!("node {} does not answer", self.node))),
        }
    }

    fn malformed(&self) -> io::Error {
        failure(self.shard, "the answer of its leader is malformed")
    }
}

impl PinnedShard {
    fn new(route: Route) -> PinnedShard {
        let own = route.clone();
        let renewal = net::tasks::spawn_on(&route.runtime, async move {
            loop {
                tokio::time::sleep(IDLE_TIME_MAX / 6).await;
                drop(own.clone().ask(Ask::Renew, 0, 0).await); // The next read notices a lost pin.
            }
        });
        PinnedShard { route, files: Vec::new(), renewal: renewal.abort_handle() }
    }

    /// The number of the shard.
    pub fn shard(&self) -> u32 {
        self.route.shard
    }

    /// Takes the answer to the pin. Returns the share of the shard.
    fn read_pin(&mut self, reader: &mut Reader<'_>) -> Result<Share, Truncated> {
        let share = Share::from_bits(reader.varint()?);
        while !reader.is_empty() {
            let path = str::from_utf8(reader.bytes()?).map_err(|_| Truncated)?;
            if path.split('/').any(|name| matches!(name, "" | "..")) {
                return Err(Truncated);
            }
            self.files.push((path.to_owned(), reader.varint()?));
        }
        Ok(share)
    }

    /// Writes the content of one of its files. Blocks.
    pub fn copy(&self, file: usize, out: &mut impl Write) -> io::Result<()> {
        let ((path, bytes), mut offset) = (&self.files[file], 0);
        while offset < *bytes {
            let chunk = wait(&self.route.runtime, self.route.clone().ask(Ask::Read, file, offset))??;
            if chunk.is_empty() {
                return Err(failure(self.shard(), format!("{path} was truncated")));
            }
            out.write_all(&chunk)?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }
}

impl Drop for PinnedShard {
    fn drop(&mut self) {
        self.renewal.abort();
        // If this fails, the pin expires.
        net::tasks::spawn_on(&self.route.runtime, self.route.clone().ask(Ask::Unpin, 0, 0));
    }
}

/// Sends the same request to all shards at once.
fn ask_all(pinned: &[PinnedShard], ask: Ask, file: usize) -> io::Result<Vec<Vec<u8>>> {
    let Some(first) = pinned.first() else { return Ok(Vec::new()) };
    let asked: Vec<_> = pinned.iter().map(|one| one.route.clone().ask(ask, file, 0)).collect();
    wait(&first.route.runtime, join_all(asked))?.into_iter().collect()
}

/// Fails while a split runs.
fn survey(shards: &Arc<ShardManager>) -> io::Result<Survey> {
    let route = Route::to(shards, 0)?;
    let answer = wait(&route.runtime, route.clone().ask(Ask::Survey, 0, 0))??;
    let read = |reader: &mut Reader<'_>| -> Result<(Survey, u64), Truncated> {
        let (index, pending_count, mut shards) = (reader.varint()?, reader.varint()?, Vec::new());
        while !reader.is_empty() {
            shards.push((reader.varint()? as u32, Share::from_bits(reader.varint()?)));
        }
        Ok((Survey { index, shards }, pending_count))
    };
    match read(&mut Reader::new(&answer)).map_err(|_| route.malformed())? {
        (survey, 0) => Ok(survey),
        _ => Err(splitting()),
    }
}

fn splitting() -> io::Error {
    io::Error::other("a shard is being split")
}

fn attempt<T>(server: &Server, pin_main: &impl Fn() -> io::Result<T>) -> io::Result<(T, Vec<PinnedShard>)> {
    let shards = ShardManager::of(server);
    let expected = survey(shards)?.shards;
    let pinned = expected.iter().map(|(shard, _)| Route::to(shards, *shard).map(PinnedShard::new));
    let mut pinned = pinned.collect::<io::Result<Vec<_>>>()?;
    let drains = server.has_transactions();
    let mut routes: Vec<&Route> = pinned.iter().map(|one| &one.route).filter(|_| drains).collect();
    routes.sort_unstable_by_key(|route| route.shard);
    for route in routes {
        wait(&route.runtime, route.clone().ask(Ask::Drain, 0, 0))??;
    }
    let answers = ask_all(&pinned, Ask::Pin, drains.into())?;
    for ((one, answer), (_, share)) in pinned.iter_mut().zip(answers).zip(&expected) {
        if one.read_pin(&mut Reader::new(&answer)).map_err(|_| one.route.malformed())? != *share {
            return Err(splitting());
        }
    }
    let index = survey(shards)?.index;
    if server.node.has_keys() {
        await_applied(shards.coordinator()?.cluster(), index)
            .ok_or_else(|| failure(0, "this node is too far behind"))?;
    }
    let main = pin_main()?;
    ask_all(&pinned, Ask::Release, 0)?;
    if survey(shards)?.shards == expected { Ok((main, pinned)) } else { Err(splitting()) }
}

/// Pins the files of shard 0 on its leader, for a storage member. Returns when their log is committed. Blocks.
pub fn pin_main_remotely(server: &Server) -> io::Result<PinnedShard> {
    let mut pinned = PinnedShard::new(Route::to(ShardManager::of(server), 0)?);
    let route = pinned.route.clone();
    let ask = |ask| wait(&route.runtime, route.clone().ask(ask, 0, 0))?;
    pinned.read_pin(&mut Reader::new(&ask(Ask::Pin)?)).map_err(|_| route.malformed())?;
    ask(Ask::Release).map(|_| pinned)
}

/// Pins the files of all shards at one moment. `pin_main` pins those of shard 0, and must be quick. Blocks.
///
/// # Errors
/// A shard has no leader, or a split takes too long. The error names the shard.
pub fn cut<T>(server: &Server, pin_main: impl Fn() -> io::Result<T>) -> io::Result<(T, Vec<PinnedShard>)> {
    let (shards, begun) = (ShardManager::of(server), Instant::now());
    let is_whole = server.node.has_keys() && server.node.keyspace.share() == Share::WHOLE;
    if is_whole && !shards.is_sharded() && shards.map().pending.is_empty() {
        return Ok((pin_main()?, Vec::new()));
    }
    let is_hopeless = || {
        let is_down =
            shards.map().active().any(|(shard, _)| shards.leader_of(shard).is_none() && shards.is_down(shard));
        is_down || shards.is_stopping.load(Ordering::Acquire) || CUT_TIME_MAX < begun.elapsed()
    };
    loop {
        match attempt(server, &pin_main) {
            Err(error) if !is_hopeless() => tracing::debug!(%error, "cannot pin all shards; will retry"),
            result => return result.map_err(|error| io::Error::other(format!("cannot copy all shards: {error}"))),
        }
        std::thread::sleep(RETRY_AFTER);
    }
}
