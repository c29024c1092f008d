//! Direct reads: a member sends a blob from its own disk, and the leader only says which files the blob has.

use super::Pins;
use super::blob_info::BlobInfo;
use super::volume::{MemberVolume, VolumeApi};
use crate::Server;

/// Direct reads on a member that stores only its share of the blob files.
#[derive(Clone, Copy)]
pub struct DirectReads<'s>(&'s Server);

impl Server {
    /// Returns `None` on a single node, and if every member stores every file.
    pub fn direct_reads(&self) -> Option<DirectReads<'_>> {
        self.node.blobs.store.is_placed().then_some(DirectReads(self))
    }
}

impl DirectReads<'_> {
    /// Chooses a random member that has all files of a blob, and a volume port. Only the leader finds one.
    pub async fn find_volume(self, api: VolumeApi, blob: &BlobInfo) -> Option<MemberVolume> {
        self.0.remote_blobs().find_volume(api, blob).await
    }

    /// Has the leader run BLOB OPEN as the user with this name and password, or as an anonymous client, and pins the files.
    /// `address` is that of the client.
    ///
    /// Returns `None` if the leader refuses or does not answer, if the blob is small, or if this member lacks a file.
    pub async fn open(
        self,
        address: &str,
        credentials: Option<[&[u8]; 2]>,
        bucket: &[u8],
        name: &[u8],
    ) -> Option<(BlobInfo, Pins)> {
        let (blob, local) = self.0.remote_blobs().open_as(address, credentials, bucket, name).await?;
        Some((blob, Pins { _local: local, _lease: None, is_remote: false }))
    }
}
