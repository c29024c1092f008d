//! The node as commands see it: settings, connections, statistics, checkpoints. Implemented by the server.
//!
//! Deliberately not here: replies and their wording. A host returns facts; commands write the replies.

use crate::Error;
use crate::catalog::edit::{Edit, Edited};
use crate::context::hot_keys::HotKeys;
use crate::context::session::Session;
use crate::context::users::Users;
use crate::messages::bucket_listeners::Listeners;
use crate::messages::channels::{Channels, Receiver, SubscriptionCounts};
use crate::messages::tracking::{Tracking, TrackingView};
use crate::script_cache::Scripts;
use crate::views::cluster::ClusterView;
use crate::views::health::{Finding, QueueFilter};
use crate::views::role::{LinkView, Role, RoleChange};
use base::{BlobFileId, DbId, TimeMs, Waits};
use keyspace::UndoMemory;
use keyspace::shard::stats::KeyspaceStats;
use std::sync::Arc;
use wire::reply::Protocol;

/// What happened to jobs of a queue, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobEvent {
    /// A producer added them.
    Added,
    /// Workers got them.
    Delivered,
    /// Workers have done them.
    Done,
    /// Workers returned them.
    Failed,
}

/// How a command has changed the set of users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersChange {
    /// ACL DELUSER.
    Deleted,
    /// ACL LOAD, or the start of the server.
    Loaded,
    /// The present users have been stored.
    Saved,
}

/// What a command may ask of the node beyond keys.
pub trait Host: UndoMemory + Send + Sync {
    /// All users.
    fn users(&self) -> &Users;

    /// Reads the file that `aclfile` names.
    fn read_users_file(&self) -> std::io::Result<String>;

    /// Replaces that file atomically and durably. The error has already been logged.
    fn write_users_file(&self, text: &[u8]) -> Result<(), UsersFileKept>;

    /// Users may have been deleted. The node stores [`Users::deletions`], and removes the revoked access keys.
    fn users_changed(&self, _change: UsersChange) {}

    /// Has the node remove the access keys of deleted users soon.
    fn purge_access_keys(&self) {}

    /// Whether changes of users go to the catalog. Otherwise they apply only to this node's memory.
    fn has_catalog(&self) -> bool {
        false
    }

    /// Changes the catalog in a transaction that has locked it.
    fn edit_catalog(&self, _tx: &mut keyspace::Tx<'_>, _client: u64, _edit: &Edit) -> Result<Edited, Error> {
        Err(Error::text("ERR this node has no catalog"))
    }

    /// As [`Host::set_settings`], but returns the edit that sets the cluster settings among `pairs`, if there are any.
    fn set_node_settings(&self, pairs: &[(&[u8], &[u8])]) -> Result<Option<Edit>, Error> {
        self.set_settings(pairs).map(|()| None)
    }

    /// Whether this node leads, and the member has not confirmed the newest catalog.
    fn has_old_catalog(&self, _member: u64) -> bool {
        false
    }

    /// Counts what a command did with jobs. Not called for changes that only time brings.
    fn count_jobs(&self, _db: DbId, _queue: &[u8], _event: JobEvent, _count: u64) {}

    /// Counts keys that a quota has evicted.
    fn count_evictions(&self, _count: u64) {}

    /// A random number. It may be guessable.
    fn random(&self) -> u64;

    /// Fills `out` with random bytes that cannot be guessed.
    fn fill_secret(&self, out: &mut [u8]);

    /// The server time in microseconds since the Unix epoch.
    fn wall_us(&self) -> i64;

    /// The value of a setting by its Redis name, e.g. `hash-max-listpack-entries`.
    fn setting(&self, name: &str) -> Option<String>;

    /// Names and values of the settings that match one of the globs, as CONFIG GET answers.
    fn settings_matching(&self, patterns: &[&[u8]]) -> Vec<(String, String)>;

    /// Changes settings, all or none.
    fn set_settings(&self, pairs: &[(&[u8], &[u8])]) -> Result<(), Error>;

    /// Writes the settings back to the configuration file.
    fn rewrite_settings(&self) -> Result<(), Error>;

    /// Resets the counters that INFO shows (CONFIG RESETSTAT).
    fn reset_statistics(&self, stats: &KeyspaceStats);

    /// Appends INFO's sections to `out`; an empty list means the default ones. `is_secure` is whether the client uses TLS.
    fn info(&self, sections: &[&[u8]], stats: &KeyspaceStats, is_secure: bool, out: &mut Vec<u8>);

    /// The scripts.
    fn scripts(&self) -> &Arc<Scripts>;

    /// Logs a message of a script; `level` is 0 (debug) to 3 (warning).
    fn log_of_script(&self, level: u8, text: &str);

    /// The connections.
    fn clients(&self) -> &dyn Clients;

    /// Which connection has subscribed to which channels.
    fn channels(&self) -> &Channels;

    /// The receiver of messages for a connection; `None` when the connection is closing.
    fn receiver(&self, id: u64) -> Option<Arc<dyn Receiver>>;

    /// Tells the other nodes of a script that was loaded, or with `None` of SCRIPT FLUSH. Returns whether the reply must wait for that.
    fn share_script(&self, _text: Option<&[u8]>) -> bool {
        false
    }

    /// The clients that listen to the events of buckets.
    fn bucket_listeners(&self) -> Option<&Arc<Listeners>> {
        None
    }

    /// Which connections track which keys.
    fn tracking(&self) -> &Tracking;

    /// Which keys are used most.
    fn hot_keys(&self) -> &HotKeys;

    /// Has commands measured for [`Host::hot_keys`] until that wants no more.
    fn measure_keys(&self);

    /// Processor time that the process has taken, in milliseconds: its own, and the kernel's for it.
    fn cpu_ms(&self) -> [u64; 2];

    /// One of the logs of remarkable commands.
    fn command_log(&self, kind: LogKind) -> &dyn CommandLog;

    /// Latency spikes and distributions.
    fn latency(&self) -> &dyn Latency;

    /// Asks for a background checkpoint of every partition. If one is requested or running already, this does nothing
    /// and returns false.
    fn request_checkpoint(&self) -> bool;

    /// Asks for a checkpoint that starts from now on. If one is running, another follows it.
    fn schedule_checkpoint(&self);

    /// Has every replica on this node free the disk space of deleted values, in the background.
    fn request_compaction(&self) {}

    /// Has every replica on this node verify its files, in the background.
    fn request_scrub(&self) {}

    /// Whether other nodes have copies of the values, from which damaged ones can be repaired.
    fn has_replicas(&self) -> bool {
        false
    }

    /// When the last checkpoint of every partition finished.
    fn last_checkpoint(&self) -> TimeMs;

    /// What takes memory.
    fn memory(&self, stats: &KeyspaceStats) -> Memory;

    /// Whether expired keys are removed on time, or only treated as absent (DEBUG SET-ACTIVE-EXPIRE).
    fn set_expiry(&self, enabled: bool);

    /// Has a background thread remove expired keys now.
    fn expire_now(&self);

    /// Reserves a finished upload, until [`Host::settle_upload`].
    /// `None` if there is none with this id, or it is not finished.
    fn take_upload(&self, _id: &[u8]) -> Option<Upload> {
        None
    }

    /// Leaves the files of a reserved upload to the transaction that names them, or else offers them again.
    fn settle_upload(&self, _id: &[u8], _is_named: bool) {}

    /// The size of the upload that [`Host::take_upload`] would return; 0 if there is none.
    fn upload_bytes(&self, _id: &[u8]) -> u64 {
        0
    }

    /// Whether the feature `amqp-storage` is enabled.
    fn has_amqp_storage(&self) -> bool {
        true
    }

    /// Whether buckets may have policies, lifecycle rules and notifications, which the feature `catalog` covers.
    fn has_bucket_configs(&self) -> bool {
        true
    }

    /// The memory that one command may take in order to read pages.
    fn spare_memory_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Whether the feature `json-bloom` is enabled.
    fn has_json_bloom(&self) -> bool {
        true
    }

    /// Whether the feature `search` is enabled.
    fn has_search(&self) -> bool {
        true
    }

    /// The settings for searches.
    fn search_defaults(&self) -> search::Defaults {
        search::Defaults::STANDARD
    }

    /// Whether the feature `redis-8` is enabled.
    fn has_redis_8(&self) -> bool {
        true
    }

    /// Whether the feature `blob-versions` is enabled.
    fn has_blob_versions(&self) -> bool {
        true
    }

    /// Whether the feature `user-policies` is enabled.
    fn has_user_policies(&self) -> bool {
        true
    }

    /// Whether the feature `service-accounts` is enabled.
    fn has_service_accounts(&self) -> bool {
        true
    }

    /// Whether `json-dialect` is `redis`.
    fn has_redis_dialect(&self) -> bool {
        self.setting("json-dialect").is_some_and(|dialect| dialect == "redis")
    }

    /// Whether the feature `shared-bodies` is enabled.
    fn has_shared_bodies(&self) -> bool {
        true
    }

    /// Whether the feature `blob-placement` is enabled.
    fn has_blob_placement(&self) -> bool {
        true
    }

    /// Whether the data follows a Redis primary. While it does, the keyspace keeps expired keys.
    fn role(&self) -> Role {
        Role::Primary
    }

    /// The role of the site. Unless it is the primary, the keyspace keeps expired keys.
    fn site_role(&self) -> crate::views::role::SiteRole {
        crate::views::role::SiteRole::Primary
    }

    /// Changes the role in a transaction that has locked all partitions. Returns the text of the reply.
    fn change_role(&self, _tx: &mut keyspace::Tx<'_>, _change: RoleChange<'_>) -> Result<&'static str, Error> {
        Err(Error::text("ERR this node cannot follow a primary"))
    }

    /// This node's link to a Redis primary. In a cluster, only the leader has one.
    fn replication_link(&self) -> Option<LinkView> {
        None
    }

    /// The shards of the cluster; `None` for a single node.
    fn shards(&self) -> Option<crate::views::shards::ShardsView> {
        None
    }

    /// Whether a database is to be detached or spread, or has been.
    fn leaves_main_shard(&self, _db: DbId) -> bool {
        false
    }

    /// Counts a command that would get `error` if the trial of `db` were real.
    fn count_refusal(&self, _db: DbId, _error: &crate::Error) {}

    /// Counts a pipeline whose writes would not keep their order if its database were spread.
    fn count_reordered(&self, _db: DbId) {}

    /// The setting `cross-slot-copy-bytes`. `None` until the feature `transactions` is enabled.
    fn copy_bytes_max(&self) -> Option<u64> {
        None
    }

    /// Whether the feature `wide-transactions` is enabled.
    fn has_wide_transactions(&self) -> bool {
        false
    }

    /// The cluster that this node belongs to; `None` for a single node.
    fn cluster(&self) -> Option<ClusterView> {
        None
    }

    /// The problems that this node knows of, the most severe first. It does not wait, and locks no partition.
    fn health(&self, _is_visible: QueueFilter<'_>) -> Vec<Finding> {
        Vec::new()
    }

    /// The command that starts a new member of the cluster. It contains the cluster's secret.
    fn invitation(&self) -> Result<String, Error> {
        Err(Error::text("ERR this node does not belong to a cluster"))
    }
}

/// The bytes of a blob that has no name yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// Its files and their lengths, in order.
    pub blob_files: Vec<(BlobFileId, u64)>,
    /// CRC-64 of all of it.
    pub crc64: u64,
}

/// The ACL file could not be replaced. The old one is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsersFileKept;

/// Memory use. Values are bytes unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Memory {
    /// Keys, values and their tables.
    pub used_bytes: u64,
    /// The most `used_bytes` ever was.
    pub peak_bytes: u64,
    /// Resident memory of the process.
    pub process_bytes: u64,
    /// Buffers of connections.
    pub clients_bytes: u64,
    /// Bytes of `used_bytes` that are tables, per database that has keys.
    pub tables: Vec<(DbId, u64)>,
    /// Keys in all databases.
    pub key_count: u64,
    /// The limit of `used_bytes`; 0 is none.
    pub limit_bytes: u64,
    /// The limit in force, which may be derived from the memory that the process may use; 0 for none.
    pub effective_limit_bytes: u64,
}

impl Memory {
    /// Bytes that hold neither keys nor values.
    pub fn overhead_bytes(&self) -> u64 {
        self.clients_bytes + self.table_bytes()
    }

    /// Bytes of all tables.
    pub fn table_bytes(&self) -> u64 {
        self.tables.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Bytes of keys and values.
    pub fn dataset_bytes(&self) -> u64 {
        self.used_bytes.saturating_sub(self.table_bytes())
    }

    /// Resident memory of the process in proportion to what is used.
    pub fn process_ratio(&self) -> f64 {
        self.process_bytes as f64 / self.used_bytes.max(1) as f64
    }
}

/// One connection at a moment, as CLIENT LIST shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientView {
    /// Its number.
    pub id: u64,
    /// `address:port` of the client.
    pub address: String,
    /// `address:port` it connected to.
    pub local_address: String,
    /// Its file descriptor.
    pub fd: i32,
    /// The name of the user it is logged in as.
    pub user: Vec<u8>,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: Vec<u8>,
    /// CLIENT SETINFO LIB-VER.
    pub lib_version: Vec<u8>,
    /// Whole seconds since it was accepted.
    pub age_seconds: u64,
    /// Whole seconds since its last command.
    pub idle_seconds: u64,
    /// Redis's letters for its modes; `N` for none.
    pub flags: String,
    /// What it has subscribed to.
    pub subscriptions: SubscriptionCounts,
    /// How it tracks keys, if it does.
    pub tracking: Option<TrackingView>,
    /// Redis's letters for what it can do.
    pub capabilities: String,
    /// The selected database.
    pub db: DbId,
    /// RESP2 or RESP3.
    pub protocol: Protocol,
    /// Bytes received and not run yet.
    pub query_bytes: usize,
    /// Room for more of them.
    pub query_free_bytes: usize,
    /// Bytes of replies not sent yet.
    pub output_bytes: usize,
    /// Memory that the connection uses in total.
    pub memory_bytes: usize,
    /// Commands queued since MULTI; `None` outside of it.
    pub queued_count: Option<usize>,
    /// Bytes that these take.
    pub queued_bytes: usize,
    /// Keys it watches.
    pub watched_count: usize,
    /// Number of its last command (see `Table::by_number`), if it has sent one.
    pub command: Option<u16>,
    /// Bytes ever received.
    pub received_bytes: u64,
    /// Bytes ever sent.
    pub sent_bytes: u64,
    /// Commands ever run.
    pub command_count: u64,
}

/// What CLIENT PAUSE holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseMode {
    /// Commands that may write.
    Write,
    /// Everything.
    All,
}

/// How a blocked command answers when CLIENT UNBLOCK ends its wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblock {
    /// As if its time limit had passed.
    Timeout,
    /// An error.
    Error,
}

/// One connection, as the thread that serves its blocked command sees it.
pub trait Connection: Send + Sync {
    /// Whether the server has closed it. Its task may not have noticed yet.
    fn was_killed(&self) -> bool;
}

/// The connections of a node.
pub trait Clients: Send + Sync {
    /// One of them.
    fn view(&self, id: u64) -> Option<ClientView>;

    /// All of them, oldest first.
    fn views(&self) -> Vec<ClientView>;

    /// Closes a connection. Returns whether there was one.
    fn kill(&self, id: u64) -> bool;

    /// Holds commands back for `timeout_ms`. If a pause is in force, the longer time and the wider mode apply.
    fn pause(&self, mode: PauseMode, timeout_ms: i64);

    /// Ends a pause.
    fn unpause(&self);

    /// Ends the wait of a blocked connection. Returns whether it was blocked.
    fn unblock(&self, id: u64, how: Unblock) -> bool;

    /// Shows other connections this connection's new name, database and modes.
    fn update(&self, session: &Session);
}

/// What a log of remarkable commands measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// Microseconds they ran.
    Slow,
    /// Bytes of their arguments.
    LargeRequest,
    /// Bytes of their replies.
    LargeReply,
    /// Microseconds their replies were held back, for a sync or for other members. SLOWLOG WHY shows them.
    Held,
}

impl LogKind {
    /// Those that COMMANDLOG shows, in the order of the variants.
    pub const ALL: [LogKind; 3] = [LogKind::Slow, LogKind::LargeRequest, LogKind::LargeReply];

    /// As COMMANDLOG spells it.
    pub fn name(self) -> &'static str {
        match self {
            LogKind::Slow => "slow",
            LogKind::LargeRequest => "large-request",
            LogKind::LargeReply => "large-reply",
            LogKind::Held => "held",
        }
    }
}

/// One remarkable command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its number, never used twice in its log.
    pub id: u64,
    /// When the command finished, in seconds since the Unix epoch.
    pub time_seconds: i64,
    /// Microseconds or bytes, as the log's kind says.
    pub measure: u64,
    /// Its arguments, shortened as Redis shortens them.
    pub args: Vec<Vec<u8>>,
    /// What it waited for.
    pub waits: Waits,
    /// `address:port` of the client.
    pub address: String,
    /// The client's name.
    pub name: Vec<u8>,
}

/// A bounded log of remarkable commands.
pub trait CommandLog: Send + Sync {
    /// The newest `count` entries, newest first; all when `None`.
    fn entries(&self, count: Option<usize>) -> Vec<LogEntry>;

    /// How many entries there are.
    fn count(&self) -> usize;

    /// Forgets them all.
    fn clear(&self);
}

/// A class of latency spikes and its figures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyEvent {
    /// What was slow: `command`, `expire-cycle` …
    pub name: &'static str,
    /// When it was last slow, in seconds since the Unix epoch.
    pub time_seconds: i64,
    /// How long it took that time.
    pub last_ms: u64,
    /// The longest it ever took.
    pub max_ms: u64,
    /// The sum of all samples that are kept.
    pub sum_ms: u64,
    /// The number of samples that are kept.
    pub count: u64,
}

/// How long calls of one command took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// Calls in all.
    pub call_count: u64,
    /// `(microseconds, calls that took no longer)`, ascending. Only powers of two at which the count changes.
    pub cumulative: Vec<(u64, u64)>,
}

/// Latency figures for the LATENCY command.
pub trait Latency: Send + Sync {
    /// The samples of an event, oldest first: seconds since the Unix epoch and milliseconds.
    fn history(&self, event: &[u8]) -> Vec<(i64, u64)>;

    /// All events that have happened.
    fn events(&self) -> Vec<LatencyEvent>;

    /// Forgets an event, or all of them. Returns how many there were.
    fn reset(&self, event: Option<&[u8]>) -> usize;

    /// How long the calls of the command with this number took; `None` when there was none.
    fn histogram(&self, number: u16) -> Option<LatencyHistogram>;
}

/// The files with the bodies of one command or transaction.
pub trait StagedBodies: Send {
    /// The files with the bytes of this very argument. `None` if there are none, or if they can no longer be named.
    fn find(&self, body: &[u8]) -> Option<Upload>;
}
