//! The file `SALVAGED`, in which `larder repair` lists what it has discarded, and how the next start treats those values.
//!
//! Deliberately not here: the repair itself (`inspect.rs`).

use env::Disk;
use journal::{Error, Offline};
use keyspace::Keyspace;
use keyspace::index::entry::Stored;
use keyspace::record::fetch;
use std::sync::Arc;
use values::error::ReadError;

/// The file that lists what a repair has discarded. While it exists, versions may have gaps.
pub const SALVAGED_PATH: &str = "SALVAGED";

/// Begins the line of `SALVAGED` for discarded records.
pub(crate) const DISCARDED: &str = "journal: discarded";

/// The same for blocks of key files.
pub(crate) const DISCARDED_KEYS: &str = "key files: discarded";

/// Whether the text of `SALVAGED` says that records were discarded. A restore writes that file, too.
pub(crate) fn has_discarded_records(salvaged: &[u8]) -> bool {
    has_line(salvaged, DISCARDED) || has_discarded_keys(salvaged)
}

/// Whether it says that the damaged blocks of key files were discarded. The next start drops them.
pub(crate) fn has_discarded_keys(salvaged: &[u8]) -> bool {
    has_line(salvaged, DISCARDED_KEYS)
}

fn has_line(text: &[u8], start: &str) -> bool {
    text.split(|byte| *byte == b'\n').any(|line| line.starts_with(start.as_bytes()))
}

/// Whether a read fails as it does where a repair has discarded the record. A discarded range is one gap, so a position inside
/// it has no valid head.
pub(crate) fn is_discarded(error: &ReadError) -> bool {
    matches!(
        error,
        ReadError::NotThere { .. }
            | ReadError::Journal(Error::Corrupt { .. } | Error::PositionUnknown { .. } | Error::SegmentUnknown { .. })
    )
}

/// Removes the keys whose values a repair has discarded. Call it between the checkpoints and the replay.
///
/// # Cost
/// Reads every value that a checkpoint points to.
pub(crate) fn salvage_values(disk: &Arc<dyn Disk>, keyspace: &Keyspace) -> Result<(), Error> {
    let offline = Offline::new(Arc::clone(disk));
    for (id, db) in keyspace.ids().flat_map(|id| (0..keyspace::PHYSICAL_DB_COUNT).map(move |db| (id, db))) {
        let (mut partition, mut failed) = (keyspace.lock(id), Vec::new());
        partition.db(db).each_entry(|entry| {
            let wanted = matches!(entry.stored(), Stored::Spilled).then(|| partition.wanted(db, &entry));
            failed.extend(wanted.and_then(|wanted| Some((fetch::read_offline(&offline, &wanted).err()?, wanted.key))));
        })?;
        for (error, key) in failed {
            if !is_discarded(&error) {
                return Err(error.into());
            }
            tracing::warn!(key = %key.escape_ascii(), db, "removed a key whose value the repair has discarded");
            partition.load(db, &key, journal::ReadMode::Wait).map_err(ReadError::from)?;
            partition.discard_value(db, &key);
        }
    }
    Ok(())
}
