//! Rewrites the key files of a database without their damaged parts, after `larder repair` has allowed that.
//!
//! A damaged block may have had a newer entry or a marker for any key in its range. So that range is dropped from all older files, too.

use super::error::{Cause, FileError};
use super::{KeyFile, Merge, Totals, Writer};
use crate::index::Copies;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What a load does if a key file is damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// It fails, if it notices that.
    #[default]
    Refuse,
    /// It leaves out the files of that database.
    Skip,
    /// It writes what is left of them as a new file.
    Salvage,
}

/// Turns damage into `None`.
pub(super) fn intact<T>(read: Result<T, FileError>) -> Result<Option<T>, FileError> {
    match read {
        Err(FileError { cause: Cause::Refused(super::Refusal::Damaged(_)), .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Writes the entries of `files` that no damaged block may have replaced. Returns the new file, unless none is left, and its totals.
pub(super) fn salvage(files: &[Arc<KeyFile>]) -> Result<(Option<Arc<KeyFile>>, Totals), FileError> {
    let damaged = files.iter().map(|file| file.damaged_ranks()).collect::<Result<Vec<_>, _>>()?;
    let bounds = damaged.iter().flatten().flat_map(|ranks| [*ranks.start(), ranks.end().wrapping_add(1)]);
    let starts: Vec<u64> = bounds.chain([0]).collect::<BTreeSet<_>>().into_iter().collect();
    let (name, mut totals) = (&files[0].held.name, Totals::default());
    let unwritten = |error| FileError { path: super::DIR.to_owned(), cause: Cause::Io(error) };
    let mut writer = Writer::create(&name.store, name.partition).map_err(unwritten)?;
    for (index, start) in starts.iter().enumerate() {
        let newest = damaged.iter().rposition(|damaged| damaged.iter().any(|ranks| ranks.contains(start)));
        let ranks = *start..=starts.get(index + 1).map_or(u64::MAX, |next| next - 1);
        let mut merge = Merge::of_ranks(&files[newest.map_or(0, |index| index + 1)..], ranks)?;
        while let Some(merged) = merge.next_entry()? {
            let Some(entry) = merged.entry()? else { continue };
            let mut copy = Copies::default();
            copy.push(entry.key, entry.payload().map_err(|_| merged.malformed())?, &entry.meta);
            copy.iter().for_each(|copy| totals.add(&copy, entry.fields.is_some()));
            writer.add(merged.hash, merged.bytes, entry.due()).map_err(unwritten)?;
        }
    }
    let file = (0 < totals.key_count).then(|| writer.finish()).transpose().map_err(unwritten)?;
    Ok((file, totals))
}
