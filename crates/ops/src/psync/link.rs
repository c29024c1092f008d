//! What one replica gets.
//!
//! ```text
//! full sync   empty lines ─► +FULLRESYNC id offset ─► the RDB file ─┬─► the backlog
//! partial     +CONTINUE id ─────────────────────────────────────────┘
//! ```
//! Deliberately not here: the socket (`service::executor`).
//!
//! Invariant: nothing leaves before the gate has passed its records, in the leadership in which the feed began.

use super::backlog::{Limits, Verdict};
use super::{Feed, Feeds};
use crate::snapshot::{Dialect, Snapshot};
use clients::feed::Bounds;
use config::{ClientClass, SettingId};
use engine::role::ReplicaRequest;
use env::{Entropy, RealEntropy};
use journal::Position;
use keyspace::shard::tracer::Tracer;
use net::future::BoxFuture;
use service::Server;
use service::hooks::{LinkEnd, ReplicaLink};
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Read};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const DEPOSED: &str = "this node no longer leads";
const SHARDED: &str = "a replica cannot follow a spread or detached database; use `larder export`";
/// The most bytes that are copied at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// An idle link looks for acknowledgements, and for a reason to end, at this interval.
const TICK: Duration = Duration::from_millis(250);
/// After sending less than a chunk, the link pauses, so that one wake-up and one system call serve many writes.
const PAUSE: Duration = Duration::from_millis(5);

/// A replica's place in its feed.
struct Attachment {
    feed: Arc<Feed>,
    client: u64,
    /// The offset at which it has joined, and the end of the journal then.
    begun: (u64, Position),
}

impl Attachment {
    /// Waits until what was read for the replica may leave.
    async fn pass_gate(&self, server: &Server, revealed: Position) -> Result<(), LinkEnd> {
        let (node, feed) = (&server.node, &self.feed);
        // A split is planned before it changes a key. The first check is also for an idle link, which does not wait.
        ensure_whole(server)?;
        let has_passed = revealed == Position::ZERO || node.settle(feed.epoch, revealed).await.is_ok();
        if has_passed && node.leader_epoch() == feed.epoch && !node.must_forward() {
            return Ok(());
        }
        feed.backlog.lock().end(DEPOSED);
        Err(LinkEnd::new(DEPOSED))
    }

    async fn stream(&self, server: &Server, out: &mut Vec<u8>) -> Result<(), LinkEnd> {
        let Attachment { feed, client, .. } = self;
        let read = poll_fn(|ctx| {
            feed.backlog.lock().read(*client, out, CHUNK_BYTES, ctx.waker()).map_or(Poll::Pending, Poll::Ready)
        });
        let revealed = timeout(TICK, read).await.ok();
        if revealed.is_none() {
            if server.process.is_stopping() {
                return Err(LinkEnd::new("the server stops"));
            }
            feed.backlog.lock().keep_alive();
        }
        self.pass_gate(server, revealed.unwrap_or(Position::ZERO)).await
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.feed.backlog.lock().detach(self.client);
    }
}

enum Phase {
    /// It continues, and has yet to be told so.
    Continuing,
    Exporting(BoxFuture<'static, io::Result<(Snapshot, File)>>),
    Sending {
        _snapshot: Snapshot,
        file: Arc<File>,
    },
    Streaming {
        must_pause: bool,
    },
}

/// The link to one replica.
pub(crate) struct Link {
    server: Arc<Server>,
    /// It is set when the snapshot's files are pinned.
    attachment: Arc<OnceLock<Attachment>>,
    verdict: Verdict,
    phase: Phase,
}

fn limits_of(server: &Server) -> Limits {
    let limit = server.settings.output_limit(ClientClass::Replica);
    Limits {
        kept_bytes: server.settings.number(const { SettingId::of("repl-backlog-size") }).unsigned_abs(),
        bounds: Bounds::of_limit(limit.hard_bytes, limit.soft_bytes, limit.soft_seconds),
    }
}

fn ensure_whole(server: &Server) -> Result<(), LinkEnd> {
    if server.shards().is_or_becomes_sharded() { Err(LinkEnd::new(SHARDED)) } else { Ok(()) }
}

fn new_id() -> io::Result<String> {
    let random = || RealEntropy.random_u64();
    Ok(format!("{:016x}{:016x}{:08x}", random()?, random()?, random()? as u32))
}

impl Link {
    /// Opens the link for the connection `client`, which comes from `address`.
    pub(crate) fn open(
        server: Arc<Server>,
        request: &ReplicaRequest,
        (client, address): (u64, String),
    ) -> Result<Link, LinkEnd> {
        ensure_whole(&server)?;
        if server.process.site.is_standby() {
            return Err(LinkEnd::new("a replica cannot follow a standby"));
        }
        let dialect = Dialect::of_replica(&server.settings, request.profile);
        let (feeds, verdict) = (Arc::clone(Feeds::of(&server)), Verdict::default());
        let continued = feeds.find(dialect, server.node.leader_epoch()).and_then(|feed| {
            let offset = request.offset.filter(|_| feed.id.as_bytes() == request.id)?;
            feed.backlog.lock().attach(client, &address, Some(offset), &verdict)?;
            Some(Attachment { feed, client, begun: (offset, Position::ZERO) })
        });
        tracing::info!(
            replica = address,
            "a Redis replica {}",
            if continued.is_some() { "continues" } else { "needs a full sync" }
        );
        if let Some(attachment) = continued {
            return Ok(Link { server, attachment: Arc::new(attachment.into()), verdict, phase: Phase::Continuing });
        }
        let attachment = Arc::new(OnceLock::new());
        let (own, slot, own_verdict) = (Arc::clone(&server), Arc::clone(&attachment), Arc::clone(&verdict));
        let pin = move || {
            let (node, id, limits) = (&own.node, new_id()?, limits_of(&own));
            let (files, attached) = node.copy_files_and_trace(&(Arc::clone(&feeds) as Arc<dyn Tracer>), || {
                let feed = feeds.find_or_begin(dialect, node.leader_epoch(), id, limits);
                let offset = feed.backlog.lock().attach(client, &address, None, &own_verdict)?;
                Some(Attachment { feed, client, begun: (offset, node.journal.effects_end()) })
            })?;
            let is_set = attached.is_some_and(|attached| slot.set(attached).is_ok());
            if is_set { Ok(files) } else { Err(io::Error::other("the stream has ended")) }
        };
        let phase = Phase::Exporting(Box::pin(Snapshot::write(Arc::clone(&server), dialect, pin)));
        Ok(Link { server, attachment, verdict, phase })
    }

    fn attachment(&self) -> &Attachment {
        self.attachment.get().expect("the files are pinned before they are exported")
    }

    async fn fill(&mut self, out: &mut Vec<u8>) -> Result<(), LinkEnd> {
        match &mut self.phase {
            Phase::Continuing => {
                out.extend_from_slice(format!("+CONTINUE {}\r\n", self.attachment().feed.id).as_bytes());
                self.phase = Phase::Streaming { must_pause: false };
            }
            Phase::Exporting(written) => match timeout(4 * TICK, written).await {
                Ok(written) => self.announce(written.map_err(snapshot_failure)?, out).await?,
                Err(_) => out.push(b'\n'),
            },
            Phase::Sending { file, .. } => {
                let file = Arc::clone(file);
                let read = move || {
                    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                    (&*file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map(|_| chunk)
                };
                let read = net::tasks::spawn_blocking(read).await.map_err(io::Error::other);
                *out = read.and_then(|read| read).map_err(snapshot_failure)?;
                if out.is_empty() {
                    self.phase = Phase::Streaming { must_pause: false };
                }
            }
            Phase::Streaming { must_pause } => {
                if *must_pause {
                    sleep(PAUSE).await;
                }
                self.attachment().stream(&self.server, out).await?;
                self.phase = Phase::Streaming { must_pause: out.len() < CHUNK_BYTES };
            }
        }
        Ok(())
    }

    async fn announce(&mut self, (snapshot, file): (Snapshot, File), out: &mut Vec<u8>) -> Result<(), LinkEnd> {
        let attachment @ Attachment { feed, begun: (offset, revealed), .. } = self.attachment();
        attachment.pass_gate(&self.server, *revealed).await?;
        feed.is_partial.fetch_or(snapshot.is_partial(), Relaxed);
        let bytes = file.metadata().map_err(snapshot_failure)?.len();
        out.extend_from_slice(format!("+FULLRESYNC {} {offset}\r\n${bytes}\r\n", feed.id).as_bytes());
        self.phase = Phase::Sending { _snapshot: snapshot, file: Arc::new(file) };
        Ok(())
    }
}

fn snapshot_failure(error: io::Error) -> LinkEnd {
    LinkEnd::new(format!("cannot write the snapshot: {error}"))
}

impl ReplicaLink for Link {
    fn next<'f>(&'f mut self, out: &'f mut Vec<u8>) -> BoxFuture<'f, Result<(), LinkEnd>> {
        Box::pin(self.fill(out))
    }

    fn has_begun(&self) -> bool {
        !matches!(self.phase, Phase::Continuing | Phase::Exporting(_))
    }

    fn cut_off(&self) -> BoxFuture<'static, LinkEnd> {
        let verdict = Arc::clone(&self.verdict);
        Box::pin(async move {
            let why = verdict.subscribe().wait_for(Option::is_some).await.ok().and_then(|why| *why);
            LinkEnd::new(why.expect("the sender is held here"))
        })
    }

    fn acknowledge(&self, offset: u64) {
        if let Some(Attachment { feed, client, .. }) = self.attachment.get() {
            let limits = limits_of(&self.server);
            let mut backlog = feed.backlog.lock();
            backlog.limits = limits;
            backlog.acknowledge(*client, offset);
        }
    }
}
