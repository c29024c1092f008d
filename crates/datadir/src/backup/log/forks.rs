//! The notes of a cluster with several shards that has found the writes of its snapshot in its archive.
//!
//! ```text
//! TARGET/log/forks/STREAM.SINCE              the time of the last such finding
//! CHAIN/START.COVERED.ARCHIVED.backlog       empty; the chunk START was archived long after its writes
//! ```
//! Times are milliseconds in decimal digits. Each shard has its own chain, so a cluster and its snapshot may each continue some of
//! them after `SINCE`. A recovery then stops at `SINCE`, or where the shortest chain ends.
//!
//! The snapshot may also bring writes from before `SINCE`, which it has accepted while it did not archive. Their times do not tell
//! them from those of the original, so the recovery also stops before each backlog that was archived after `SINCE`. Every crash
//! leaves a backlog, too. So without a note, a recovery leaves one out only if the chain had its target time before.
//!
//! Invariant: a note applies until all chains reach beyond its finding. Its writer cannot continue the chain in which it has
//! found other writes. So the other cluster has then continued all chains, and has compared each with its own journal.

use super::{Chain, LOG_DIR};
use crate::backup::error::Error;
use crate::backup::storage::Storage;
use std::cmp::Reverse;

/// One note.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The stream of shard 0.
    pub stream: u128,
    /// The last time at which the chain agreed with the journal, or else the start of the process.
    pub since_ms: i64,
    /// When the cluster found the other writes, or left the history.
    pub found_ms: i64,
}

fn forks_dir() -> String {
    format!("{LOG_DIR}/forks")
}

impl Fork {
    /// Writes the note.
    pub fn write(self, storage: &Storage) -> Result<(), Error> {
        let path = format!("{}/{:032x}.{}", forks_dir(), self.stream, self.since_ms);
        storage.replace(&path, self.found_ms.to_string().into_bytes())
    }

    /// The notes of all streams, newest first.
    pub(super) fn all(storage: &Storage) -> Result<Vec<Fork>, Error> {
        let parse = |name: &str| {
            let (stream, since) = name.split_once('.')?;
            Some((u128::from_str_radix(stream, 16).ok()?, since.parse().ok()?))
        };
        let mut forks = Vec::new();
        for name in storage.list(&forks_dir())? {
            let Some((stream, since_ms)) = parse(&name) else { continue };
            let path = format!("{}/{name}", forks_dir());
            let found_ms = String::from_utf8_lossy(&storage.read(&path)?).parse();
            let found_ms = found_ms.map_err(|_| Error::damaged(&storage.locate(&path), "the file is malformed"))?;
            forks.push(Fork { stream, since_ms, found_ms });
        }
        forks.sort_by_key(|fork| Reverse(fork.found_ms));
        Ok(forks)
    }
}

/// As [`mixed_after`], with the notes in `storage`.
pub(in crate::backup) fn read_mixed_after(
    storage: &Storage,
    stream: u128,
    reach_ms: i64,
) -> Result<Option<i64>, Error> {
    Ok(mixed_after(&Fork::all(storage)?, stream, reach_ms))
}

/// A chunk with writes from before the start of its archiver, or from a time that its chain had already covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Where the chunk starts.
    pub start: u64,
    /// The time up to which the chain was complete without it.
    pub covered_ms: i64,
    /// When it was archived.
    pub archived_ms: i64,
}

impl Backlog {
    /// Writes the note.
    pub fn write(self, storage: &Storage, chain: &Chain) -> Result<(), Error> {
        storage.replace(&self.path_in(chain), Vec::new())
    }

    pub(super) fn path_in(self, chain: &Chain) -> String {
        format!("{}/{:016x}.{}.{}.backlog", chain.dir, self.start, self.covered_ms, self.archived_ms)
    }

    /// Parses the name of a file in the directory of a chain.
    pub(super) fn parse(name: &str) -> Option<Backlog> {
        let (start, times) = name.strip_suffix(".backlog")?.split_once('.')?;
        let (covered, archived) = times.split_once('.')?;
        let start = u64::from_str_radix(start, 16).ok()?;
        Some(Backlog { start, covered_ms: covered.parse().ok()?, archived_ms: archived.parse().ok()? })
    }
}

/// Moves `after_ms` back, so that no shard lacks writes up to then if the `backlogs` that were archived later are left out.
pub(super) fn before_backlogs(mut backlogs: Vec<Backlog>, after_ms: i64) -> i64 {
    backlogs.sort_by_key(|backlog| Reverse(backlog.archived_ms));
    let move_back = |after: i64, backlog: &Backlog| {
        if after <= backlog.archived_ms { after.min(backlog.covered_ms) } else { after }
    };
    backlogs.iter().fold(after_ms, move_back)
}

/// The time after which the chains of `stream`, which all reach `reach_ms`, may have the writes of two clusters. `forks` are
/// the newest first.
pub(super) fn mixed_after(forks: &[Fork], stream: u128, reach_ms: i64) -> Option<i64> {
    let mut after = None;
    for fork in forks.iter().filter(|fork| fork.stream == stream) {
        // What a chain has after an applying note proves nothing about the earlier notes.
        if after.unwrap_or(i64::MAX).min(reach_ms) <= fork.found_ms {
            after = Some(after.unwrap_or(i64::MAX).min(fork.since_ms));
        }
    }
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_applies_until_all_chains_reach_beyond_it_and_the_notes_that_overlap_it() {
        let forks = [(50, 70), (40, 60), (10, 20)].map(|(since_ms, found_ms)| Fork { stream: 1, since_ms, found_ms });
        assert_eq!(mixed_after(&forks, 1, 71), None);
        assert_eq!(mixed_after(&forks, 1, 65), Some(40));
        assert_eq!(mixed_after(&forks, 1, 15), Some(10));
        assert_eq!(mixed_after(&forks, 2, 15), None);
    }

    #[test]
    fn only_the_backlogs_that_were_archived_after_the_limit_move_it() {
        let backlogs = [(10, 20), (40, 55), (50, 70)]
            .map(|(covered_ms, archived_ms)| Backlog { start: 1, covered_ms, archived_ms })
            .to_vec();
        assert_eq!(before_backlogs(backlogs.clone(), 71), 71);
        assert_eq!(before_backlogs(backlogs, 60), 40);
    }
}
