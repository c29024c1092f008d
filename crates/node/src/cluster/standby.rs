//! A node of a standby: it serves reads as a leader does, but only the records of its primary change it (ADR 0088).
//!
//! Its partitions stay closed, as on a follower. So no task of the node can begin a transaction that writes.
//!
//! Invariant: each partition has the version that it had on the primary. So a record that comes twice is recognized.
//!
//! Deliberately not here: the archive, and how far it is applied (`ops::standby`).

use super::applier::retry_during_fault;
use crate::directory::manifest::Features;
use crate::node::Node;
use crate::node::member::actions;
use base::Version;
use env::Clock;
use journal::{Position, ReadMode, RecordHead, RecordKind};
use keyspace::record::batch::{self, Batch};
use keyspace::record::fetch;
use keyspace::replay::{ImportError, RESTART_GAP_STEP, import_record};
use keyspace::{Garbage, Spilled};
use std::io;
use values::error::ReadError;

/// Bytes of records after which memory is measured. While there are pages, each small effect can read one.
const MEASURE_EVERY_BYTES: usize = 1 << 20;
const PAGED_MEASURE_EVERY_BYTES: usize = MEASURE_EVERY_BYTES / 16;

/// Applies records to a node of a standby, within its memory limit.
pub struct Importer<'n> {
    node: &'n Node,
    garbage: Vec<Garbage>,
    unmeasured_bytes: usize,
    /// Where the last record ends in the journal.
    pub end: Position,
}

impl<'n> Importer<'n> {
    /// One that has applied nothing yet.
    pub fn new(node: &'n Node) -> Importer<'n> {
        assert!(node.keyspace.is_standby(), "only a standby takes the versions of another site");
        Importer { node, garbage: Vec::new(), unmeasured_bytes: 0, end: node.journal.effects_end() }
    }

    /// Journals and applies a record. Returns false if the node has it already.
    ///
    /// # Durability
    /// None yet.
    ///
    /// # Errors
    /// Nothing was changed, or the node has stopped.
    pub fn import(&mut self, head: RecordHead, body: &[u8]) -> Result<bool, journal::Error> {
        let node = self.node;
        let mut fetch = |wanted: &Spilled| {
            let read = || fetch::read(&node.journal, wanted, ReadMode::Wait);
            let read = retry_during_fault(node, ReadError::is_temporary, read);
            read.map(|image| image.expect("a read that waits does not give up"))
        };
        self.end = match import_record(&node.keyspace, &node.journal, (head, body), &mut fetch, &mut self.garbage) {
            Ok(end) => end,
            Err(ImportError::Known) => return Ok(false),
            Err(ImportError::Journal(error)) => return Err(error),
            Err(ImportError::Refused(error)) => {
                return Err(journal::Error::Visitor { at: self.end, source: error.into() });
            }
            Err(ImportError::Torn(at, error)) => {
                return Err(node.journal.stop(journal::Error::Visitor { at, source: error.into() }));
            }
        };
        node.clock.raise(head.time);
        node.discard(std::mem::take(&mut self.garbage));
        self.unmeasured_bytes += body.len();
        if self.unmeasured_bytes
            >= if node.has_resident_pages() { PAGED_MEASURE_EVERY_BYTES } else { MEASURE_EVERY_BYTES }
        {
            self.unmeasured_bytes = 0;
            node.measure_memory();
            if node.throttles_writes() {
                node.spill_excess();
            }
        }
        Ok(true)
    }

    /// Raises the version of every partition to `least` or slightly more. Keys and jobs do not change.
    ///
    /// # Errors
    /// As [`Importer::import`].
    pub fn raise_versions(&mut self, least: Version) -> Result<(), journal::Error> {
        let keyspace = &self.node.keyspace;
        let raised = |partition| {
            let version = keyspace.lock(partition).version().0;
            let gap = least.0.saturating_sub(version).max(1).next_multiple_of(RESTART_GAP_STEP);
            Batch { partition, version: Version(version + gap), effects: b"" }
        };
        let batches: Vec<Batch<'_>> = keyspace.ids().map(raised).collect();
        let Batch { partition, version, .. } = batches[0];
        let (kind, body) = match batches.len() {
            1 => (RecordKind::Batch, Vec::new()),
            _ => (RecordKind::MultiBatch, batch::encode_several(batches.into_iter())),
        };
        self.import(RecordHead { kind, partition, version, time: self.node.clock.wall_ms(), term: 0 }, &body).map(drop)
    }
}

impl Node {
    /// Makes this the node of a standby. Call it before [`Node::start`].
    pub fn begin_standby(&self) {
        self.keyspace.set_standby(true);
        self.keyspace.set_read_only(true);
        self.keyspace.ids().for_each(|id| self.keyspace.lock(id).is_closed = true);
    }

    /// Opens the partitions of a standby. A member must serve already.
    pub fn end_standby(&self) {
        // No witness has noticed the imported records.
        self.keyspace.ids().for_each(|id| self.keyspace.lock(id).waiting.watching.see_all());
        if self.cluster.is_some() {
            return actions::serve_after_standby(self);
        }
        if self.keyspace.ids().any(|id| self.keyspace.lock(id).has_annotations()) {
            self.keyspace.follow_annotations();
        }
        self.keyspace.ids().for_each(|id| self.keyspace.lock(id).is_closed = false);
        self.keyspace.set_standby(false);
    }

    /// Enables the negotiated features that the primary uses.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn adopt_features(&self, features: Features) -> io::Result<()> {
        let wanted = Features::from_bits(features.bits() & Features::NEGOTIATED.bits());
        if self.features.is_enabled(wanted) { Ok(()) } else { self.enable_features(wanted) }
    }
}
