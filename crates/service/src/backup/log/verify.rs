//! The part of `larder check` that reads log archives: every chunk, every blob file, and the links between chunks.

use super::Chain;
use super::restore::Catalog;
use crate::backup::blob_archive::{self, Named};
use crate::backup::error::{At, Error};
use crate::backup::time::name_of;
use crate::backup::verify::Report;

impl Catalog<'_> {
    /// Verifies the log archives in a directory.
    pub fn check(&self, report: &mut Report) -> Result<(), Error> {
        for chain in &self.chains {
            let dir = self.storage.locate(&chain.dir);
            report.note(chain.damage.clone().map_or(Ok(()), |damage| Err(Error::Damaged(damage))))?;
            self.check_chunks(chain, report)?;
            let is_open = self.chains.iter().all(|other| other.stream != chain.stream || other.begun <= chain.begun);
            if is_open && self.backups.iter().all(|backup| chain.position_of(backup).is_none()) {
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
                let path = storage.locate(&format!("{}/{id}", chain.blobs_dir(*start)));
                match report.note(path.metadata().required_at(&path))? {
                    Some(found) if found.len() == 0 => report.notices.push(blob_archive::lost_notice(&path)),
                    Some(_) => drop(report.note(blob_archive::verify(id, &path, &path))?),
                    None => {}
                }
            }
        }
        Ok(())
    }
}
