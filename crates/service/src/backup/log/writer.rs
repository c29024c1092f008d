//! Writes the log archive while the server runs.
//!
//! ```text
//! find the tip ─► note the time ─► confirm the leadership ─► blob files ─► chunk ─► tip ─► let the node remove files
//! ```
//! The leader archives. The other members only read the tip, and keep everything after it: any of them may lead next. A
//! follower archives when it stops, and when the tip has not moved for several rounds.
//!
//! Invariant: the node removes no segment and no blob file that the archive does not have.

use super::chunk::{Chunk, Head};
use super::reader::{EntryReader, await_applied, features_of, other_history, read_journal};
use super::{Backup, Chain, POSITION_PATH, read_chunk, stream_of};
use crate::Server;
use crate::backup::blob_archive::{Named, Retained, store_all};
use crate::backup::error::{At, Error};
use crate::backup::jobs::{Archiving, archive_interval};
use crate::backup::storage::Storage;
use crate::backup::time::end_of;
use crate::backup::write::{Written, write_to};
use journal::Position;
use std::time::Instant;
use tokio::runtime::Handle;

/// A follower archives if the tip has not moved for so many intervals.
const STALLED_INTERVALS: u32 = 3;

/// How far a round goes.
#[derive(Clone, Copy)]
struct Horizon {
    /// Everything up to this position is committed.
    position: u64,
    /// All writes that were acknowledged up to this time are before it. Only a single node or a leader knows that.
    until_ms: Option<i64>,
}

/// The writer of a log archive.
pub struct LogArchive<'s> {
    server: &'s Server,
    storage: Storage,
    runtime: Handle,
    /// On a member: reads the entries after the tip.
    reader: Option<EntryReader>,
    retained: Retained,
    /// The time of the tip, and since when it has been that.
    seen: Option<(i64, Instant)>,
}

impl Archiving for LogArchive<'_> {
    fn round(&mut self, is_last: bool) -> Result<Option<i64>, Error> {
        let (server, stream) = (self.server, stream_of(&self.server.node));
        let newest = Chain::list(&self.storage)?.into_iter().rfind(|chain| chain.stream == stream);
        let mut chain = newest.map(|chain| chain.load(&self.storage)).transpose()?;
        // After the tip was read, so that a leader has everything up to the tip.
        let horizon = self.horizon(is_last)?;
        if horizon.until_ms.is_some() {
            chain = Some(self.lead(chain, horizon, is_last)?);
        } else if let Some(chain) = &mut chain {
            match self.follow(chain, horizon, is_last) {
                // The leader continues the archive, or starts a new one.
                Err(Error::Damaged(_)) => self.reader = None,
                followed => followed?,
            }
        } else if self.seen.is_some() || server.node.cluster.as_ref().is_some_and(|cluster| cluster.leader().is_none())
        {
            // The archive may be back later, as after a file system was mounted again.
            return Ok(None);
        } else {
            // An archive that begins now needs nothing earlier.
            server.node.keep_segments_from(server.node.journal.durable().segment);
        }
        let until_ms = chain.map(|chain| chain.tip.until_ms);
        self.retained.release(&server.node, until_ms.unwrap_or(server.now().0)).at(&server.settings.data_dir())?;
        Ok(until_ms.map(|until_ms| (until_ms + 1).div_euclid(1000) - 1))
    }
}

impl<'s> LogArchive<'s> {
    /// A writer that has done nothing yet. `runtime` is that of the server.
    pub fn new(server: &'s Server, storage: Storage, runtime: Handle) -> LogArchive<'s> {
        LogArchive { server, storage, runtime, reader: None, retained: Retained::default(), seen: None }
    }

    fn horizon(&self, is_last: bool) -> Result<Horizon, Error> {
        let (node, now_ms) = (&self.server.node, self.server.now().0);
        let Some(cluster) = &node.cluster else {
            let position = crate::backup::sync_journal(node)?.to_raw();
            let until_ms = if is_last { end_of(now_ms.div_euclid(1000)) } else { now_ms - 1 };
            return Ok(Horizon { position, until_ms: Some(until_ms) });
        };
        let leads = cluster.serves() && self.runtime.block_on(cluster.confirm_leadership()).is_ok();
        let Some(view) = cluster.view() else { return Ok(Horizon { position: 0, until_ms: None }) };
        if await_applied(cluster, view.last.index).is_none() {
            return Ok(Horizon { position: view.applied, until_ms: None });
        }
        Ok(Horizon { position: view.last.index, until_ms: leads.then_some(now_ms - 1) })
    }

    /// Continues the chain, or starts a new one. Makes sure that it has a backup to start from.
    fn lead(&mut self, chain: Option<Chain>, horizon: Horizon, is_last: bool) -> Result<Chain, Error> {
        if let Some(mut chain) = chain {
            let has_tip = chain.tip.end.position <= horizon.position;
            match if has_tip { self.append(&mut chain, horizon) } else { Err(other_history()) } {
                Err(Error::Damaged(problem)) => tracing::warn!(
                    %problem,
                    "the archive cannot be continued, so point-in-time recovery has a gap; starting a new archive"
                ),
                appended => return appended.and_then(|()| self.ensure_base(&chain)).map(|()| chain),
            }
        }
        self.reader = None;
        let (written, base) = self.write_base()?;
        let mut chain = Chain::new(base.stream, written.second);
        chain.tip = Head { until_ms: written.second * 1000 - 1, ..base };
        self.storage.replace(&chain.tip_path(), chain.tip.encode_end())?;
        self.append(&mut chain, self.horizon(is_last)?)?;
        Ok(chain)
    }

    fn ensure_base(&self, chain: &Chain) -> Result<(), Error> {
        if Backup::all(&self.storage)?.iter().all(|backup| chain.position_of(backup).is_none()) {
            tracing::warn!("point-in-time recovery has no backup to start from; writing one");
            self.write_base()?;
        }
        Ok(())
    }

    fn write_base(&self) -> Result<(Written, Head), Error> {
        let written = write_to(self.server, &self.storage)?;
        let path = format!("{}/{POSITION_PATH}", crate::backup::time::name_of(written.second));
        let head = read_chunk(&self.storage, &path)?.head;
        if head.end.position == 0 {
            return Err(Error::Refused("the leader has changed during the first backup".to_owned()));
        }
        tracing::info!(backup = %written.dir.display(), "wrote a backup to start the archive from");
        Ok((written, head))
    }

    fn follow(&mut self, chain: &mut Chain, horizon: Horizon, is_last: bool) -> Result<(), Error> {
        let unmoved = self.seen.filter(|(until_ms, _)| *until_ms == chain.tip.until_ms);
        let (_, since) = *self.seen.insert(unmoved.unwrap_or((chain.tip.until_ms, Instant::now())));
        let patience = archive_interval(&self.server.settings) * STALLED_INTERVALS;
        if is_last || patience < since.elapsed() {
            self.append(chain, horizon)
        } else {
            self.advance(chain, horizon).map(drop)
        }
    }

    /// Moves on to the tip, and lets the node remove the segments before it. Returns false if this member is behind the tip.
    fn advance(&mut self, chain: &Chain, horizon: Horizon) -> Result<bool, Error> {
        let (node, tip) = (&self.server.node, chain.tip.end);
        chain.damage.clone().map_or(Ok(()), |damage| Err(Error::Damaged(damage)))?;
        if node.cluster.is_none() {
            node.keep_segments_from(Position::from_raw(tip.position).segment);
            return Ok(true);
        }
        // A reader that has a gap before the tip may still have everything after it.
        let moved = self.reader.take().and_then(|mut reader| {
            reader.skip_to(&node.journal, horizon.position, tip).ok().map(|is_at_tip| (reader, is_at_tip))
        });
        let (reader, is_at_tip) = match moved {
            Some(moved) => moved,
            None => (EntryReader::after(&node.journal, tip)?, true),
        };
        if let Some(segment) = reader.needed {
            node.keep_segments_from(segment);
        }
        self.reader = Some(reader);
        Ok(is_at_tip)
    }

    /// Archives the batches between the tip and `horizon`.
    fn append(&mut self, chain: &mut Chain, horizon: Horizon) -> Result<(), Error> {
        let (node, data_dir) = (&self.server.node, self.server.settings.data_dir());
        let before = chain.tip;
        loop {
            if !self.advance(chain, horizon)? {
                return Ok(());
            }
            let (mut chunk, mut named, mut reader) = (Chunk::after(chain.tip), Named::default(), self.reader.clone());
            match &mut reader {
                Some(reader) => reader.read(&node.journal, horizon.position, &mut chunk, &mut named)?,
                None => read_journal(node, &data_dir, Position::from_raw(horizon.position), &mut chunk, &mut named)?,
            }
            let start = chunk.head.start;
            if chunk.head.end.position == start {
                break;
            }
            chunk.head.features = features_of(node, &data_dir)?;
            store_all(self.server, &named.kept, &self.storage, &chain.blobs_dir(start))?;
            if self.storage.create(&chain.chunk_path(start), chunk.encode())? {
                (chain.tip, self.reader) = (chunk.head, reader);
            } else {
                // Another member was faster.
                chain.tip = chain.chunk(&self.storage, start)?.head;
            }
            chain.starts.push(start);
        }
        chain.tip.until_ms = chain.tip.until_ms.max(horizon.until_ms.unwrap_or(i64::MIN));
        if chain.tip == before { Ok(()) } else { self.storage.replace(&chain.tip_path(), chain.tip.encode_end()) }
    }
}
