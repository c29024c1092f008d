//! What every other crate uses: slots, partitions, versions, times, and the small codecs and checksums of the disk
//! formats.
//!
//! Deliberately not here: anything that allocates much, blocks, reads a clock or knows commands.

pub mod base64;
pub mod checksum;
pub mod codec;
pub mod decimal;
pub mod glob;
pub mod hex;
pub mod ids;
pub mod json;
pub mod media_type;
pub mod name;
pub mod number;
pub mod prefetch;
pub mod shared;
pub mod size;
pub mod slot;
pub mod waits;

pub use codec::{Reader, Truncated};
pub use ids::{BlobFileId, DB_COUNT, DbId, PartitionId, TimeMs, Version};
pub use shared::SharedBytes;
pub use slot::{SLOT_COUNT, slot_of};
pub use waits::{Wait, Waits};
