//! Raises the versions of a single node after an unclean stop, so that no version and no job ID is used twice.
//!
//! A power failure loses writes whose versions clients have seen. Recovery cannot tell it from `kill -9`, so both count.
//!
//! ```text
//! clean stop   journal closed ─► `STOPPED` written, with the journal's end
//! start        `STOPPED` has that end: it is removed, durably
//!              otherwise: a record with an empty batch for each partition adds the `restart_gap`, and is synced
//! ```
//! Keys and jobs do not change. The journal's end makes the file void if an earlier release or a tool has appended since.
//!
//! Invariant: no reply reveals a new version before the raise is durable. So if the raise itself is lost, the same raise suffices.
//!
//! Deliberately not here: members, whose elections raise the versions, and restores, which lose any number of writes.

use crate::clock::version_clock::restart_gap;
use crate::directory::open::{self, OpenError};
use crate::node::Node;
use base::Version;
use env::Clock;
use journal::{Position, RecordHead, RecordKind, Reserve};
use keyspace::record::batch::{self, Batch};

/// The file that a single node leaves at a clean stop.
pub const STOPPED_PATH: &str = "STOPPED";
/// No raise goes beyond this version, so that endless restarts leave versions for writes, within the 14 digits that Lua prints.
const RAISED_VERSION_MAX: u64 = 90_000_000_000_000;

fn stopped_text(end: Position) -> Vec<u8> {
    format!("{end}\n").into_bytes()
}

impl Node {
    /// Raises the versions, unless the directory is a member's or a standby's, or was stopped cleanly. Call it once, before any write, unless
    /// the directory is new.
    ///
    /// # Durability
    /// The raise is durable on return, unless the disk is full. Then the gate holds the replies to writes until it is.
    ///
    /// # Errors
    /// The journal has stopped.
    pub fn raise_after_unclean_stop(&mut self) -> Result<(), OpenError> {
        // This includes a node that is about to form a cluster, whose first members must have equal versions.
        let is_member = open::shared_hash_seed(&*self.disk).is_some();
        if is_member || self.take_clean_stop() || self.keyspace.is_standby() {
            return Ok(());
        }
        let highest = self.keyspace.ids().map(|id| self.keyspace.lock(id).version()).max().unwrap_or(Version(0));
        let now = self.clock.report().system;
        let gap = restart_gap(highest, self.recovered.time_last, now);
        let raised = |partition| {
            let version = Version(self.keyspace.lock(partition).version().0 + gap);
            Batch { partition, version, effects: b"" }
        };
        let batches: Vec<Batch<'_>> = self.keyspace.ids().map(raised).collect();
        if RAISED_VERSION_MAX < highest.0 + gap {
            tracing::warn!("the versions are too high to be raised, so those of lost writes may be used again");
            return Ok(());
        }
        let Batch { partition, version, .. } = batches[0];
        let (kind, body) = match batches.len() {
            1 => (RecordKind::Batch, Vec::new()),
            _ => (RecordKind::MultiBatch, batch::encode_several(batches.iter().copied())),
        };
        let head = RecordHead { kind, partition, version, time: self.clock.wall_ms().max(now), term: 0 };
        // The raise is the last step of the recovery.
        self.recovered.tail = self.journal.append(&head, &body, Reserve::Applied)?.end;
        // A replay of the record would make reads wait for it, also on a full disk.
        for batch in batches {
            self.keyspace.lock(batch.partition).set_version(batch.version);
        }
        match self.journal.sync() {
            Ok(()) | Err(journal::Error::Full(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the versions were raised, and a power failure could still undo that.
    #[inline]
    pub(crate) fn has_unsynced_raise(&self) -> bool {
        self.journal.durable() < self.recovered.tail && self.cluster.is_none()
    }

    /// Removes `STOPPED`. Returns whether the last stop was clean, and the next start cannot take this run for clean, too.
    fn take_clean_stop(&self) -> bool {
        let text = open::read_file(&*self.disk, STOPPED_PATH).ok().flatten();
        let removed = self.disk.remove(STOPPED_PATH).and_then(|()| self.disk.sync_dir(""));
        removed.is_ok() && text == Some(stopped_text(self.recovered.tail))
    }

    /// Records that a single node has lost no write. Call it after [`Running::stop`](crate::Running::stop).
    pub fn record_clean_stop(&self) {
        let end = self.journal.tail();
        if self.cluster.is_some() || !self.journal.is_stopped() || self.journal.durable() < end {
            return;
        }
        // The file needs no sync: if it is missing or incomplete, the next start only raises the versions.
        let written = self.disk.create_new(STOPPED_PATH).and_then(|file| file.write_at(0, &stopped_text(end)));
        if let Err(error) = written {
            tracing::debug!(%error, "cannot record the clean stop");
        }
    }
}
