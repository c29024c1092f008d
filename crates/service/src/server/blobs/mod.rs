//! What the blob I/O of this node needs to know about the other members. [`crate::blob_io`] uses it.

pub mod blob_info;
pub mod remote;
pub mod volume;
