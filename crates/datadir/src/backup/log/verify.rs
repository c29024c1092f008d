//! The part of `larder check` that reads log archives: every chunk, every blob file, and the links between chunks.

use super::Chain;
use super::markers;
use super::restore::LogInventory;
use crate::backup::blob_archive::{self, Named};
use crate::backup::error::{At, Error};
use crate::backup::staging::Staging;
use crate::backup::storage::Storage;
use crate::backup::time::name_of;
use crate::backup::verify::Report;
use base::BlobFileId;

impl LogInventory<'_> {
    /// Verifies the log archives.
    pub fn check(&self, report: &mut Report) -> Result<(), Error> {
        if let Some(newest) = self.backups.last() {
            report.problems.extend(markers::problem(self.storage, newest)?);
        }
        for chain in &self.chains {
            let dir = self.storage.locate(&chain.dir);
            report.note(chain.damage.clone().map_or(Ok(()), |damage| Err(Error::Damaged(damage))))?;
            self.check_chunks(chain, report)?;
            let is_open = self.chains.iter().all(|other| other.stream != chain.stream || other.begun <= chain.begun);
            if is_open
                && chain.origin.is_none()
                && self.backups.iter().all(|backup| chain.position_of(backup).is_none())
            {
                let advice = "put that back, or remove the archive";
                report.problems.push(format!("{}: the archive has no base backup; {advice}", dir.display()));
            }
            let until = name_of((chain.tip.until_ms + 1) / 1000 - 1);
            report.facts.push(format!("{}: archive of {} chunks until {until}", dir.display(), chain.starts.len()));
        }
        self.shards.values().try_for_each(|shard| shard.check(report))
    }

    fn check_chunks(&self, chain: &Chain, report: &mut Report) -> Result<(), Error> {
        let storage = self.storage;
        for (index, start) in chain.starts.iter().enumerate() {
            let Some(chunk) = report.note(chain.chunk(storage, *start))? else { continue };
            let end = chunk.head.end.position;
            if end < chain.starts.get(index + 1).copied().unwrap_or(chain.tip.end.position) {
                report.note::<()>(Err(Error::missing(&storage.locate(&chain.chunk_path(end)))))?;
            }
            let mut named = Named::default();
            chunk.batches().for_each(|batch| named.note(&batch.head, batch.body));
            for id in named.kept {
                let checked = check_blob(storage, id, &format!("{}/{id}", chain.blobs_dir(*start)));
                let notice = report.note(checked)?.flatten();
                report.notices.extend(notice);
            }
        }
        Ok(())
    }
}

/// Verifies an archived blob file. Returns a notice if the server had lost it.
fn check_blob(storage: &Storage, id: BlobFileId, path: &str) -> Result<Option<String>, Error> {
    let source = storage.locate(path);
    let staging = matches!(storage, Storage::Bucket(_)).then(Staging::outside).transpose()?;
    let file = staging.as_ref().map_or_else(|| source.clone(), |staging| staging.0.join(id.to_string()));
    if staging.is_some() {
        storage.download(path, &file)?;
    }
    if file.metadata().required_at(&source)?.len() == 0 {
        return Ok(Some(blob_archive::lost_notice(&source)));
    }
    blob_archive::verify(id, &file, &source).map(|()| None)
}
