//! Implements the traits through which `service` reaches the blob files of other members.

use super::remote::RemoteBlobFile;
use super::{Placer, direct, lease};
use base::BlobFileId;
use blobs::{ReadError, Unnamed};
use net::future::BoxFuture;
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::remote::{FileLease, RemoteBlobs, RemoteFile};
use service::blob_io::volume::{MemberVolume, VolumeApi};
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl RemoteBlobs for Placer {
    fn may_serve(&self, patience: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Ok(coordinator) = self.coordinator() else { return false };
            lease::may_serve(&coordinator.server, patience).await
        })
    }

    fn has_other_members(&self) -> bool {
        self.coordinator().is_ok_and(|coordinator| coordinator.node.has_other_members())
    }

    fn has_listeners(&self) -> bool {
        self.leases.has_listeners.load(Ordering::Relaxed)
    }

    fn room_of_leader(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async move { lease::room_of_leader(&self.coordinator().ok()?.server).await })
    }

    fn lease(&self, ids: Vec<BlobFileId>) -> BoxFuture<'_, io::Result<FileLease>> {
        Box::pin(async move { Ok(self.lease_files(ids).await? as FileLease) })
    }

    fn reserve(&self, id: BlobFileId, bytes: u64) -> BoxFuture<'_, io::Result<FileLease>> {
        Box::pin(async move { Ok(Placer::reserve(self, id, bytes).await? as FileLease) })
    }

    fn ensure_room(&self, bytes: u64) -> io::Result<()> {
        Placer::ensure_room(self, bytes)
    }

    fn offer<'f>(&'f self, offer: &'f [u8], files: Vec<Unnamed>) -> BoxFuture<'f, bool> {
        Box::pin(self.offer_to_leader(offer, files))
    }

    fn end_offer(&self, offer: &[u8]) {
        Placer::end_offer(self, offer);
    }

    fn link(&self, source: BlobFileId) -> BoxFuture<'_, Result<Unnamed, ReadError>> {
        Box::pin(Placer::link(self, source))
    }

    fn link_on_leader<'f>(
        &'f self,
        sources: &'f [(BlobFileId, u64)],
    ) -> BoxFuture<'f, Result<Vec<Unnamed>, ReadError>> {
        Box::pin(Placer::link_on_leader(self, sources))
    }

    fn open(&self, id: BlobFileId) -> io::Result<Box<dyn RemoteFile>> {
        Ok(Box::new(self.remote(id)?))
    }

    fn find_volume<'f>(&'f self, api: VolumeApi, blob: &'f BlobInfo) -> BoxFuture<'f, Option<MemberVolume>> {
        Box::pin(direct::find_volume(self, api, blob))
    }

    fn open_as<'f>(
        &'f self,
        address: &'f str,
        credentials: Option<[&'f [u8]; 2]>,
        bucket: &'f [u8],
        name: &'f [u8],
    ) -> BoxFuture<'f, Option<(BlobInfo, blobs::Pins)>> {
        Box::pin(direct::open(self, address, credentials, bucket, name))
    }
}

impl RemoteFile for RemoteBlobFile {
    fn read(&mut self, blocks: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>, ReadError>> {
        Box::pin(RemoteBlobFile::read(self, blocks))
    }

    fn read_all(self: Box<Self>, each: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> Result<u64, ReadError> {
        RemoteBlobFile::read_all(*self, each)
    }
}
