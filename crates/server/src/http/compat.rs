//! The state of the APIs that Larder offers for clients of hustdb, hustcache, hustmq, kalavara and minikeyvalue.

use super::hustcache::store::Store;
use parking_lot::Mutex;

/// What the connections of these APIs share.
#[derive(Default)]
pub struct Seeds {
    /// hustcache's store.
    pub cache: Mutex<Store>,
    /// hustdb's snapshots.
    pub exports: super::hustdb::exports::Exports,
    /// Writes that other hustdb servers have missed.
    pub binlog: super::hustdb::binlog::Binlog,
    /// Clients that may replace the table of hustdb's HA module.
    pub table_ids: super::hustdb::ha::TableIds,
    /// The other servers of the table of hustdb's HA module.
    pub pairing: super::hustdb::ha::CurrentPairing,
    /// Workers that have asked hustmq for messages.
    pub workers: super::hustmq::workers::Workers,
    /// Clients that wait for messages of hustmq's queues.
    pub lines: super::hustmq::line::Lines,
    /// Held while the volumes of kalavara change.
    pub kalavara: tokio::sync::Mutex<()>,
    /// Uploads in parts by clients of minikeyvalue.
    pub minikeyvalue: super::minikeyvalue::parts::Parts,
    /// Tasks that hustmq's clients have others do.
    pub tasks: super::hustmq::tasks::Tasks,
}
