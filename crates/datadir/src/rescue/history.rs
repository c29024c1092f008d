//! The file `RESCUED`: the clusters that a directory belonged to before its rescues.
//!
//! A rescue changes the cluster's ID and its members. With this file, a later survey still finds the nodes that were left
//! behind, and can tell them from those of an unrelated cluster.

use super::codec::{fields, read_file, write_file};
use net::address::Endpoint;
use node::OpenError;
use replication::{ClusterId, LogEnd};
use std::path::Path;

const HISTORY_FILE: &str = "RESCUED";

/// A cluster that a rescue has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Former {
    /// Its ID.
    pub cluster: ClusterId,
    /// The end of the log with which shard 0 continued; `None` if that log was damaged.
    pub end: Option<LogEnd>,
    /// Where its members were.
    pub contacts: Vec<Endpoint>,
    /// The survivors left it together, without a change of their settings.
    pub is_left_together: bool,
}

fields!(Former: cluster, end, contacts, is_left_together);

/// The former clusters of a directory, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// One for each rescue.
    pub formers: Vec<Former>,
}

fields!(History: formers);

impl History {
    /// Reads the clusters before `current`. A damaged file counts as empty, because it must not prevent a start or a rescue.
    pub fn read(data_dir: &Path, current: ClusterId) -> History {
        let stored: History = read_file(data_dir, HISTORY_FILE).ok().flatten().unwrap_or_default();
        // A rescue may have been interrupted, or undone by joining the former cluster again.
        History { formers: stored.formers.into_iter().take_while(|former| former.cluster != current).collect() }
    }

    /// The former cluster with this ID.
    pub fn former(&self, cluster: ClusterId) -> Option<&Former> {
        self.formers.iter().find(|former| former.cluster == cluster)
    }

    pub(super) fn write(&self, data_dir: &Path) -> Result<(), OpenError> {
        write_file(data_dir, HISTORY_FILE, self)
    }
}
