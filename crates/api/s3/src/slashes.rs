//! `s3-strip-leading-slash`: as in MinIO, `/a.jpg` and `a.jpg` name the same object.
//!
//! The names are changed after the signature is verified, and before permissions are checked (`table.rs`).

use s3s::dto::{CopySource, Delete};

/// A part of a request that has keys, or a prefix.
pub trait Slashed {
    /// Removes their leading slashes.
    fn strip_slashes(&mut self);
}

/// A key. One that has only slashes stays as it is.
impl Slashed for String {
    fn strip_slashes(&mut self) {
        self.drain(..self.find(|letter| letter != '/').unwrap_or(0));
    }
}

/// A prefix.
impl Slashed for Option<String> {
    fn strip_slashes(&mut self) {
        *self = self.as_deref().map(|prefix| prefix.trim_start_matches('/').to_owned());
    }
}

impl Slashed for CopySource {
    fn strip_slashes(&mut self) {
        if let CopySource::Bucket { key, .. } = self {
            let mut stripped = String::from(&**key);
            stripped.strip_slashes();
            *key = stripped.into();
        }
    }
}

impl Slashed for Delete {
    fn strip_slashes(&mut self) {
        self.objects.iter_mut().for_each(|object| object.key.strip_slashes());
    }
}
