//! Gives a partition the key files that its root lists. Small files are loaded at once.

use super::{Loaded, restore};
use crate::database::Mark;
use crate::key_file::{
    Checked, ENTRY_BYTES_TYPICAL, FileError, HeldFile, KeyFile, KeyStore, Merge, Totals, can_be_cold,
};
use crate::partition::Partition;
use std::sync::Arc;
use values::hasher::Keyed;

/// A start loads a database of a partition at once if its files have at most this size, and if it fits.
const PROMPT_BYTES_MAX: u64 = 1 << 20;

/// Gives `partition`, which has just been loaded from `root`, its key files. Returns all that the root lists.
///
/// The keys stay cold, unless they are few and fit in `room_bytes`. Files that another seed has sorted are loaded in any case.
///
/// # Errors
/// A file is missing, damaged or of a later release; but see [`KeyStore::on_damage`]. Discard `partition` then.
pub fn load_key_files(
    root: &mut Loaded,
    store: &Arc<KeyStore>,
    partition: &mut Partition,
    mut room_bytes: u64,
) -> Result<Vec<Arc<HeldFile>>, FileError> {
    let (id, mut all) = (partition.id(), Vec::new());
    for list in &root.lists {
        let files = list.hold(store, id);
        all.extend(files.iter().map(|file| Arc::clone(&file.held)));
        if partition.loaded_dbs >> list.db & 1 == 0 || files.is_empty() {
            continue;
        }
        let Some(Checked { files, mut totals, order }) = list.check(store, files)? else { continue };
        let is_searchable = list.is_searchable();
        let bytes: u64 = list.files.iter().map(|file| file.bytes).sum();
        let is_prompt = bytes <= PROMPT_BYTES_MAX && totals.loaded_bytes() < room_bytes;
        let root_keys = partition.db(list.db).resident_keys();
        let is_cold = is_searchable && can_be_cold(list.db) && !is_prompt;
        if is_cold {
            totals.complete_sizes(&order, &files);
        } else {
            room_bytes = room_bytes.saturating_sub(totals.loaded_bytes());
            partition.reserve(list.db, totals.key_count as usize, usize::MAX);
            root.entry_count += load_all(&order, &files, list.db, partition)?;
            partition.pager.headroom().take((totals.key_count * ENTRY_BYTES_TYPICAL) as usize);
        }
        if is_searchable {
            let cold = if is_cold { totals } else { Totals::default() };
            let since = Mark { version: root.header.start_version, start: root.header.start };
            partition.adopt_key_files(list, files.into(), since, cold, &root_keys);
        }
    }
    Ok(all)
}

/// Adds the entries of `files` to the index. Returns their number.
fn load_all(order: &Keyed, files: &[Arc<KeyFile>], db: u8, partition: &mut Partition) -> Result<u64, FileError> {
    let (mut merge, mut count) = (Merge::of_all(order, files)?, 0);
    while let Some(merged) = merge.next_entry()? {
        if let Some(entry) = merged.entry()? {
            let payload = entry.payload().map_err(|_| merged.malformed())?;
            let deadline = entry.fields.filter(|_| entry.meta.location.is_known());
            restore(partition, db, entry.key, payload, &entry.meta, deadline);
            count += 1;
        }
    }
    for file in files {
        file.release();
    }
    Ok(count)
}
