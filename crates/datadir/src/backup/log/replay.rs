//! Appends the batches of a chain to the copy of a backup.

use super::Chain;
use super::splits::{self, Child, Origin, Parent, Steps};
use crate::backup::appender::Appender;
use crate::backup::blob_archive::{self, Named};
use crate::backup::destination::Destination;
use crate::backup::error::{At, Error};
use crate::backup::restore::Restored;
use crate::backup::storage::Storage;
use base::{BlobFileId, TimeMs};
use node::OpenError;
use node::manifest::Features;
use replication::LogEnd;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// What the replayed batches need.
#[derive(Default)]
pub(super) struct Found {
    named: Named,
    /// The start of the chunk that named each blob file.
    chunks: BTreeMap<BlobFileId, u64>,
    pub(super) features: Features,
    /// The shards that were split off.
    pub(super) children: Vec<Child>,
    /// Only the rows of the catalog.
    pub(super) steps: Steps,
}

/// Continues a copy of a backup with the batches of a chain.
pub(super) struct Replay<'r> {
    pub(super) storage: &'r Storage,
    pub(super) chain: &'r Chain,
    /// The chain is used after the first position, and up to the second.
    pub(super) after: u64,
    pub(super) end: u64,
    /// For a member: the end of its log.
    pub(super) log_end: Option<LogEnd>,
    pub(super) partition_count: u16,
    /// How the shards have begun that the backup lacks.
    pub(super) origins: &'r BTreeMap<u32, Origin>,
    /// `None` if the backup has this shard.
    pub(super) child: Option<&'r Child>,
    pub(super) found: Found,
}

impl Replay<'_> {
    /// Appends the batches to the directory `relative`, up to the first one that is later than `time`.
    pub(super) fn append_to(
        &mut self,
        time: TimeMs,
        destination: &mut Destination,
        relative: &Path,
    ) -> Result<(), Error> {
        let appended = self.append(time, destination, relative);
        destination.add_segments(relative).and(appended)
    }

    fn append(&mut self, time: TimeMs, destination: &mut Destination, relative: &Path) -> Result<(), Error> {
        let (chain, after, dir) = (self.chain, self.after, destination.dir.join(relative));
        if self.end <= after {
            return Ok(());
        }
        let mut out = Appender::open(&dir, self.log_end)?;
        let mut start = chain.starts.iter().copied().rfind(|start| *start <= after).unwrap_or(after);
        // A chunk is read only if it can have a batch up to `time`, so later damage does not matter.
        'chunks: while start < self.end {
            let chunk = chain.chunk(self.storage, start)?;
            if let Some(features) = chunk.head.features.unknown() {
                return Err(OpenError::Features { features }.into());
            }
            self.found.features = self.found.features.with(chunk.head.features);
            for batch in chunk.batches().filter(|batch| after < batch.position) {
                let (head, body) = (&batch.head, batch.body);
                if time < head.time {
                    break 'chunks;
                }
                self.child.map_or(Ok(()), |child| child.ensure_later(head, body))?;
                if let Some(shard) = splits::decided_child(head, body) {
                    let log_end = out.close().map_err(OpenError::from)?;
                    let known = self.origins.get(&shard).zip(log_end);
                    let (origin, log_end) = known.ok_or_else(|| splits::refusal(head.time))?;
                    let parent = Parent { relative, log_end, partition_count: self.partition_count };
                    self.found.children.push(Child::create(destination, &parent, (shard, origin.share), (head, body))?);
                    out = Appender::open(&dir, Some(log_end))?;
                }
                for row in splits::listed_shards(head, body) {
                    self.found.steps.note_row(row, head.time);
                }
                out.push(*head, body).map_err(OpenError::from)?;
                let mut named = Named::default();
                named.note(head, body);
                self.found.chunks.extend(named.kept.iter().map(|id| (*id, start)));
                self.found.named.kept.extend(named.kept);
                self.found.named.dropped.extend(named.dropped);
            }
            if time.0 <= chunk.head.until_ms && after <= chunk.head.end.position {
                break;
            }
            start = chunk.head.end.position;
        }
        out.close().map_err(OpenError::from)?;
        Ok(())
    }

    pub(super) fn add_blobs(&self, destination: &mut Destination, restored: &mut Restored) -> Result<(), Error> {
        for id in self.found.named.missing_in(&destination.dir) {
            let [home, ..] = blobs::places(id);
            let (from, to) =
                (format!("{}/{id}", self.chain.blobs_dir(self.found.chunks[&id])), destination.add_file(home)?);
            self.storage.download(&from, &to)?;
            if 0 < fs::metadata(&to).at(&to)?.len() {
                blob_archive::verify(id, &to, &self.storage.locate(&from))?;
                continue;
            }
            fs::remove_file(&to).at(&to)?;
            // For a single node, the final check names the blob.
            if self.log_end.is_some() {
                restored.lost_blobs.push(format!("the blob file {id} was lost before it could be archived"));
            }
        }
        Ok(())
    }
}
