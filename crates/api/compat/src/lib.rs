//! The APIs that Larder offers for clients of the systems that it replaces.
//!
//! | module | API |
//! |---|---|
//! | [`hustdb`] | hustdb, over the command HUSTDB |
//! | [`hustcache`] | hustcache, over a store of its own in memory |
//! | [`hustmq`] | hustmq |
//! | [`endpoints`] | finds the endpoints of these three |
//! | [`kalavara`], [`minikeyvalue`] | the blob stores kalavara and minikeyvalue, on ports of their own |
//! | [`direct_reads`] | spreads their reads over the members of a cluster |
//! | [`json_store`] | the JSON store, on its own port |

pub mod direct_reads;
pub mod endpoints;
pub mod hustcache;
pub mod hustdb;
pub mod hustmq;
pub mod json_store;
pub mod kalavara;
pub mod minikeyvalue;

use self::hustcache::store::Store;
use parking_lot::Mutex;

/// The state that all connections of the compatibility APIs share.
#[derive(Default)]
pub struct CompatState {
    /// hustcache's store.
    pub cache: Mutex<Store>,
    /// hustdb's snapshots.
    pub exports: hustdb::exports::Exports,
    /// Writes that other hustdb servers have missed.
    pub binlog: hustdb::binlog::Binlog,
    /// Clients that may replace the table of hustdb's HA module.
    pub table_ids: hustdb::ha::TableIds,
    /// The other servers of the table of hustdb's HA module.
    pub pairing: hustdb::ha::CurrentPairing,
    /// Workers that have asked hustmq for messages.
    pub workers: hustmq::workers::Workers,
    /// Clients that wait for messages of hustmq's queues.
    pub wait_queues: hustmq::waiters::WaitQueues,
    /// Held while the volumes of kalavara change.
    pub kalavara: tokio::sync::Mutex<()>,
    /// Multipart uploads by clients of minikeyvalue.
    pub minikeyvalue: minikeyvalue::multipart::MultipartUploads,
    /// hustmq's `do_get` tasks.
    pub tasks: hustmq::tasks::Tasks,
}
