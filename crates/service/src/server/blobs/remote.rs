//! What blob I/O needs from the other members. `cluster` implements these traits.

use super::blob_info::BlobInfo;
use super::volume::{MemberVolume, VolumeApi};
use base::BlobFileId;
use blobs::{ReadError, Unnamed};
use net::future::BoxFuture;
use std::any::Any;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Has the leader protect some blob files until it is dropped.
pub type FileLease = Arc<dyn Any + Send + Sync>;

/// The blob files of a cluster. On a single node, only `ensure_room` and `end_offer` are called, and do nothing.
pub trait RemoteBlobs: Send + Sync {
    /// Whether this member may serve a blob request itself. It waits up to `patience` for a leader that answers.
    fn may_serve(&self, patience: Duration) -> BoxFuture<'_, bool>;

    /// Whether this node is a member of a cluster that has others.
    fn has_other_members(&self) -> bool;

    /// Whether the leader had clients that listen to bucket events at the last [`RemoteBlobs::may_serve`].
    fn has_listeners(&self) -> bool;

    /// The bytes that uploads may still take on the leader's disk. `None` if no leader answers.
    fn room_of_leader(&self) -> BoxFuture<'_, Option<u64>>;

    /// Has the leader keep these files, even if their blob is deleted.
    fn lease(&self, ids: Vec<BlobFileId>) -> BoxFuture<'_, io::Result<FileLease>>;

    /// Has the leader reserve the ID of a file that this member is about to write.
    ///
    /// # Errors
    /// `StorageFull` if too few members have room for `bytes`. `NotConnected` if no leader agrees.
    fn reserve(&self, id: BlobFileId, bytes: u64) -> BoxFuture<'_, io::Result<FileLease>>;

    /// On the leader, fails with `StorageFull` if too few members have room for `bytes`.
    fn ensure_room(&self, bytes: u64) -> io::Result<()>;

    /// Makes leased files available to a command on the leader. Returns false if it no longer protects all of them.
    fn offer<'f>(&'f self, offer: &'f [u8], files: Vec<Unnamed>) -> BoxFuture<'f, bool>;

    /// Ends the leases of an offer. The leader then deletes its files, unless a command has taken them.
    fn end_offer(&self, offer: &[u8]);

    /// On the leader, copies a file without moving its bytes: each of its holders links it.
    fn link(&self, source: BlobFileId) -> BoxFuture<'_, Result<Unnamed, ReadError>>;

    /// On another member, has the leader copy files.
    fn link_on_leader<'f>(&'f self, sources: &'f [(BlobFileId, u64)])
    -> BoxFuture<'f, Result<Vec<Unnamed>, ReadError>>;

    /// Prepares to read a file from other members.
    fn open(&self, id: BlobFileId) -> io::Result<Box<dyn RemoteFile>>;

    /// Implements [`DirectReads::find_volume`](crate::blob_io::direct::DirectReads::find_volume).
    fn find_volume<'f>(&'f self, api: VolumeApi, blob: &'f BlobInfo) -> BoxFuture<'f, Option<MemberVolume>>;

    /// Implements [`DirectReads::open`](crate::blob_io::direct::DirectReads::open).
    fn open_as<'f>(
        &'f self,
        address: &'f str,
        credentials: Option<[&'f [u8]; 2]>,
        bucket: &'f [u8],
        name: &'f [u8],
    ) -> BoxFuture<'f, Option<(BlobInfo, blobs::Pins)>>;
}

/// A blob file on other members.
pub trait RemoteFile: Send + Sync {
    /// Reads whole blocks, from the first of `blocks` on. It may return fewer than that, and returns none after the end.
    fn read(&mut self, blocks: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>, ReadError>>;

    /// Passes all data to `each`, and returns their CRC-64. Blocks this thread.
    fn read_all(self: Box<Self>, each: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> Result<u64, ReadError>;
}
