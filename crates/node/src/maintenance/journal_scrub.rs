//! Reads every segment and every checkpoint once in 30 days, so that damage is found while a replica or a backup has the data.
//!
//! The schedule is that of the blob files (`scrub.rs`): the files whose numbers end in one byte are read in one turn. Dead
//! records are read, too, because a snapshot and a backup copy whole segments.
//!
//! Invariant: all replicas of a process together stay within the rate of `scrub.rs`.
//!
//! Deliberately not here: what happens to a damaged segment (`repair.rs`).

use crate::directory::open::{checkpoint_path, into_open_error, is_key_file};
use crate::maintenance::scrub::{BYTES_PER_SECOND_MAX, DIR_COUNT, TURN_BYTES_MAX};
use crate::node::Node;
use crate::state::rounds::Round;
use base::PartitionId;
use env::{Clock, File, ReadMode};
use journal::{Position, SegmentId};
use keyspace::checkpoint;
use keyspace::key_file::{self, Cause};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

enum Unread {
    Segment(Position),
    Checkpoint(PartitionId),
}

/// The housekeeper's progress.
#[derive(Default)]
pub(crate) struct JournalScrubber {
    /// The last turn whose files were listed.
    listed: Option<u64>,
    unread: VecDeque<Unread>,
    round: Option<Round>,
    /// That of the journal when the files were listed.
    generation: u64,
}

impl JournalScrubber {
    /// Reads what is due, within the rate limit. Returns whether more is left.
    pub(crate) fn turn(&mut self, node: &Node) -> bool {
        self.list(node);
        let (scrub, now_ns) = (&node.journal_scrub, node.clock.monotonic_ns());
        if !self.unread.is_empty() && scrub.paused_until_ns.load(Ordering::Relaxed) <= now_ns {
            let mut bytes = 0;
            while bytes < TURN_BYTES_MAX && !self.unread.is_empty() {
                bytes += self.read_next(node, TURN_BYTES_MAX - bytes);
            }
            node.counters.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
            scrub.paused_until_ns.fetch_max(now_ns, Ordering::Relaxed);
            scrub.paused_until_ns.fetch_add(bytes * (1_000_000_000 / BYTES_PER_SECOND_MAX), Ordering::Relaxed);
        }
        // A requested round ends when its damage was examined, so that a caller then sees the result.
        if self.unread.is_empty() && self.round.is_some() {
            node.repair_turn();
            self.round.take().inspect(|round| scrub.rounds.end(*round));
        }
        !self.unread.is_empty()
    }

    fn list(&mut self, node: &Node) {
        let generation = node.journal.generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            // The positions are of files that a snapshot has replaced.
            (self.unread, self.round) = (VecDeque::new(), None);
        }
        if self.round.is_none()
            && let Some(round) = node.journal_scrub.rounds.next()
        {
            (self.unread, self.round) = (files_of(node, |_| true), Some(round));
        }
        let due = node.due_scrub_turn();
        let listed = self.listed.get_or_insert(due);
        if self.unread.is_empty() && *listed < due {
            *listed += 1;
            self.unread = files_of(node, |number| number % DIR_COUNT == *listed % DIR_COUNT);
        }
    }

    /// Reads a checkpoint, or about `bytes_max` of a segment. Returns the bytes read.
    fn read_next(&mut self, node: &Node, bytes_max: u64) -> u64 {
        match self.unread.pop_front() {
            Some(Unread::Segment(from)) => match node.journal.scan_around_damage(from, bytes_max, &mut |_, _| Ok(())) {
                Ok(scanned) => {
                    scanned.damaged.iter().for_each(|range| node.journal.add_suspect(range.start()));
                    scanned.next.inspect(|next| self.unread.push_front(Unread::Segment(*next)));
                    scanned.bytes
                }
                Err(journal::Error::SegmentUnknown { .. }) => 0,
                Err(error) => {
                    tracing::warn!(%error, "cannot scrub a journal segment");
                    0
                }
            },
            Some(Unread::Checkpoint(id)) => {
                let (path, key_files) = (checkpoint_path(id), node.key_files_of(id));
                if !node.verify_key_files(&key_files) {
                    node.schedule_checkpoint();
                }
                let Ok(file) = node.disk.open(&path) else { return 0 };
                node.verify_checkpoint(&path, &file);
                file.size_bytes().unwrap_or(0) + key_files.iter().map(|file| file.listed.bytes).sum::<u64>()
            }
            None => 0,
        }
    }
}

/// The checkpoints and the segments with the selected numbers.
fn files_of(node: &Node, is_selected: impl Fn(u64) -> bool) -> VecDeque<Unread> {
    let checkpoints = node.keyspace.ids().filter(|id| is_selected(id.0.into())).map(Unread::Checkpoint);
    let segments = node.journal.segments().into_iter().map(|segment| segment.id);
    let start = |segment: SegmentId| Unread::Segment(Position { segment, offset: 0 });
    checkpoints.chain(segments.filter(|id| is_selected(id.0.into())).map(start)).collect()
}

impl Node {
    /// Requests a scrub of all segments, checkpoints and blob files that starts after this call.
    pub fn request_scrub(&self) {
        self.journal_scrub.rounds.request();
        if self.is_main {
            self.blobs.scrub.rounds.request();
        }
        self.tasks.housekeeper.wake();
    }

    /// Whether a requested scrub has not ended yet.
    pub fn is_scrubbing(&self) -> bool {
        self.journal_scrub.rounds.is_pending() || self.blobs.scrub.rounds.is_pending()
    }

    /// Describes the damage of a root or a key file, if it has any. A new checkpoint then replaces it, unless cold keys depend on
    /// it.
    pub(crate) fn verify_checkpoint(&self, path: &str, file: &Arc<dyn File>) -> Option<String> {
        self.damage_of_checkpoint(path, &**file).inspect(|_| self.schedule_checkpoint())
    }

    /// As [`Node::verify_checkpoint`], but leaves it to the caller to write the checkpoint.
    pub(crate) fn damage_of_checkpoint(&self, path: &str, file: &dyn File) -> Option<String> {
        let read = |offset, out: &mut [u8]| file.read_at(offset, out, ReadMode::Wait).map_err(Cause::Io);
        let verified = if is_key_file(path) { key_file::verify(file) } else { checkpoint::verify(read) };
        let damage = into_open_error(verified.err().filter(Cause::is_damage)?, path).to_string();
        if is_key_file(path) {
            self.report_damaged_key_file(path, &damage);
        } else {
            tracing::error!("{damage}; writing a new checkpoint");
            self.counters.damaged.fetch_add(1, Ordering::Relaxed);
        }
        Some(damage)
    }
}
