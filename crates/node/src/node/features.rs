//! The features of a data directory, and the writes of `MANIFEST` and `FEATURES` that record them.
//!
//! Queues and blobs are added to the manifest shortly after their first use. Until then, a release without the feature
//! refuses the directory as damaged, not as newer. No data is lost by that.
//!
//! A [negotiated](Features::NEGOTIATED) feature changes what other nodes must understand, so it takes two steps:
//!
//! ```text
//! accepted   MANIFEST has the feature: a release without it no longer opens this directory
//! enabled    every member has accepted it, and the cluster has committed that: FEATURES has the feature
//! ```
//! A single node and the first member of a new cluster take both steps at once.
//!
//! To add a feature, append a row to the table in [`crate::directory::manifest`], and use the new format only if
//! `node.features.is_enabled(Features::NAME)`. Members apply the commit at different times, so a node must *read* the new
//! format regardless.
//!
//! Invariants: a feature is accepted durably before it is enabled. Neither step is ever undone.

use crate::directory::manifest::{Features, MANIFEST_PATH, Manifest};
use crate::node::Node;
use replication::{FEATURES_PATH, encode_features};
use std::io;
use values::headroom::Formats;

pub use crate::directory::open::read_enabled;
pub use crate::state::features::EnabledFeatures;

impl Node {
    /// The current manifest, with the features that were added since the node opened.
    pub(crate) fn manifest_now(&self) -> Manifest {
        Manifest { features: self.manifest.features.with(*self.recorded_features.lock()), ..self.manifest }
    }

    /// Adds `features` to the manifest, unless it has them.
    fn add_to_manifest(&self, features: Features) -> io::Result<()> {
        // Held during the write, so that two writers do not drop each other's bits.
        let mut recorded = self.recorded_features.lock();
        let before = self.manifest.features.with(*recorded);
        if !before.has(features) {
            let manifest = Manifest { features: before.with(features), ..self.manifest };
            env::write_whole(&*self.disk, MANIFEST_PATH, &manifest.encode())?;
            *recorded = manifest.features;
        }
        Ok(())
    }

    /// Adds queues and blobs to the manifest if the data uses them. If the write fails, the next call retries it.
    pub(crate) fn record_used_features(&self) {
        if self.manifest_now().features.has(Features::QUEUES.with(Features::BLOBS)) {
            return;
        }
        let mut used = Features::NONE;
        for id in self.keyspace.ids() {
            let partition = self.keyspace.lock(id);
            if partition.has_queues {
                used = used.with(Features::QUEUES);
            }
            if partition.blobs.name_keys(b"").any(|key| key != keyspace::record::names::BLOB_COPIES_KEY) {
                used = used.with(Features::BLOBS);
            }
        }
        if let Err(error) = self.add_to_manifest(used) {
            tracing::debug!(%error, "cannot write the manifest; will retry");
        }
    }

    /// Accepts negotiated features: from now on, a release without them refuses this directory.
    ///
    /// # Durability
    /// The manifest is synced on return.
    ///
    /// # Errors
    /// This release lacks one of them, or the manifest cannot be written.
    pub fn accept_features(&self, features: Features) -> io::Result<()> {
        if !Features::NEGOTIATED.has(features) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the cluster needs a later release of Larder"));
        }
        self.add_to_manifest(features)
    }

    /// The features that a new Raft group starts with, if this node is one of its first members.
    ///
    /// A new cluster starts upgraded. A new shard has only the features of its cluster, because members that still run an
    /// earlier release must be able to open its files.
    pub(crate) fn founding_features(&self) -> Features {
        if self.is_main { Features::NEGOTIATED } else { self.features.all() }
    }

    /// Enables features durably. A member does this only when the cluster has committed them.
    pub(crate) fn enable_features(&self, features: Features) -> io::Result<()> {
        let features = self.features.all().with(features);
        self.accept_features(features)?;
        if self.cluster.is_some() {
            env::write_whole(&*self.disk, FEATURES_PATH, &encode_features(features.bits()))?;
        }
        self.features.set(features);
        self.follow_pages_feature();
        Ok(())
    }

    /// Sets which new records are compressed. None is until the feature `pages` is enabled.
    pub fn set_compression(&self, compression: journal::Compression) {
        *self.compression.lock() = compression;
        self.follow_pages_feature();
    }

    /// Whether this directory may get the formats of `feature`. Shard 0 enables the features of all replicas, and each needs them in
    /// its own manifest first.
    pub(crate) fn may_use(&self, feature: Features) -> bool {
        self.features.is_enabled(feature) && self.add_to_manifest(feature).is_ok()
    }

    /// Begins to page, to compress and to evict keys once that is enabled. The timer calls this, too, for the replicas of other shards.
    pub(crate) fn follow_pages_feature(&self) {
        let (headroom, page_bytes_max) = (&self.keyspace.headroom, self.configured_memory_limit().page_bytes_max);
        let before = headroom.formats();
        if before.page_bytes_max.is_some() || self.may_use(Features::PAGES) {
            let has_large_values = before.has_large_values || self.may_use(Features::LARGE_VALUES);
            headroom.set_formats(Formats { page_bytes_max: Some(page_bytes_max), has_large_values });
            self.journal.set_compression(*self.compression.lock());
        }
        if !self.key_store().is_enabled() && self.may_use(Features::KEY_FILES) {
            self.key_store().enable();
        }
    }

    /// Brings the manifest up to date. Call this before serving.
    ///
    /// A single node enables all features of this release. A member accepts the features of its cluster. Its manifest lacks
    /// them if it was restored from older files and has then received a snapshot.
    ///
    /// # Errors
    /// The manifest cannot be written. The node can still serve.
    pub fn upgrade_at_start(&self) -> io::Result<()> {
        match self.cluster {
            None => self.enable_features(Features::NEGOTIATED),
            Some(_) => self.accept_features(self.features.all()),
        }
    }
}
