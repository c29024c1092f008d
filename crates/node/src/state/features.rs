//! The features that a node may use. All its replicas share them.

use crate::directory::manifest::Features;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The negotiated features that a node may use. Clones share their state.
#[derive(Clone, Debug)]
pub struct EnabledFeatures(Arc<AtomicU64>);

impl EnabledFeatures {
    /// Starts with `features` enabled.
    pub fn new(features: Features) -> EnabledFeatures {
        EnabledFeatures(Arc::new(AtomicU64::new(features.bits())))
    }

    /// Replaces them.
    pub(crate) fn set(&self, features: Features) {
        self.0.store(features.bits(), Ordering::Release);
    }

    /// All enabled features.
    #[inline]
    pub fn all(&self) -> Features {
        Features::from_bits(self.0.load(Ordering::Acquire))
    }

    /// Whether `feature` may be used. Costs one atomic load.
    #[inline]
    pub fn is_enabled(&self, feature: Features) -> bool {
        self.all().has(feature)
    }

    /// The features of this release that are not enabled yet.
    pub fn pending(&self) -> Features {
        Features::NEGOTIATED.without(self.all())
    }
}
