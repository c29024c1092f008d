//! Records a feature in the manifest when the data first uses it.
//!
//! Until that is written, a release without the feature refuses the directory as damaged, not as newer. Nothing is lost by
//! that.

use crate::manifest::{Features, MANIFEST_PATH, Manifest};
use crate::node::Node;

impl Node {
    /// The manifest as it is now.
    pub(crate) fn manifest_now(&self) -> Manifest {
        Manifest { features: self.manifest.features.with(*self.noted_features.lock()), ..self.manifest }
    }

    /// Writes the manifest anew if the data uses a feature that it does not name. If that fails, the next call tries again.
    pub(crate) fn note_features(&self) {
        let noted = self.manifest_now().features;
        if noted.has(Features::QUEUES.with(Features::BLOBS)) {
            return;
        }
        let mut used = noted;
        for id in self.keyspace.ids() {
            let partition = self.keyspace.lock(id);
            if partition.has_queues {
                used = used.with(Features::QUEUES);
            }
            if partition.name_keys(b"").next().is_some() {
                used = used.with(Features::BLOBS);
            }
        }
        if used == noted {
            return;
        }
        let manifest = Manifest { features: used, ..self.manifest };
        match env::write_whole(&*self.disk, MANIFEST_PATH, &manifest.encode()) {
            Ok(()) => *self.noted_features.lock() = used,
            Err(error) => tracing::debug!(%error, "cannot write the manifest; will retry"),
        }
    }
}
