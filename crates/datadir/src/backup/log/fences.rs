//! The fence with which a promoted standby ends the history of its former primary (ADR 0088).
//!
//! ```text
//! TARGET/log/fences/STREAM        the ID of the standby. Every member of the primary looks for it in each round
//! TARGET/log/fences/STREAM.end    the last millisecond that the standby has applied, in decimal digits
//! ```
//! Invariant: a fence is created only if there is none. So only one of several standbys is promoted without force.

use super::LOG_DIR;
use crate::backup::error::Error;
use crate::backup::storage::Storage;
use std::collections::BTreeMap;

const END_SUFFIX: &str = ".end";

fn fences_dir() -> String {
    format!("{LOG_DIR}/fences")
}

fn fence_path(history: u128) -> String {
    format!("{}/{history:032x}", fences_dir())
}

/// Whether a standby of this history was promoted, or is being promoted.
pub fn exists(storage: &Storage, history: u128) -> Result<bool, Error> {
    storage.exists(&fence_path(history))
}

/// Writes the fence for the standby with the ID `standby`. Returns false if another standby has written it.
pub fn write(storage: &Storage, history: u128, standby: u128) -> Result<bool, Error> {
    let (path, text) = (fence_path(history), format!("{standby:032x}\n").into_bytes());
    Ok(storage.create(&path, text.clone())? || storage.read(&path)? == text)
}

/// Records where the history ends.
pub fn write_end(storage: &Storage, history: u128, end_ms: i64) -> Result<(), Error> {
    storage.replace(&format!("{}{END_SUFFIX}", fence_path(history)), format!("{end_ms}\n").into_bytes())
}

/// The last millisecond of each history that has ended.
pub(super) fn ends(storage: &Storage) -> Result<BTreeMap<u128, i64>, Error> {
    let mut ends = BTreeMap::new();
    for name in storage.list(&fences_dir())? {
        let history = name.strip_suffix(END_SUFFIX).and_then(|digits| u128::from_str_radix(digits, 16).ok());
        let Some(history) = history else { continue };
        let path = format!("{}/{name}", fences_dir());
        let end_ms = String::from_utf8_lossy(&storage.read(&path)?).trim().parse();
        ends.insert(history, end_ms.map_err(|_| Error::damaged(&storage.locate(&path), "the file is malformed"))?);
    }
    Ok(ends)
}
