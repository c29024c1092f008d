//! The state that exists once in a process: settings, users, clients, statistics, the shard map, and how to stop.
//!
//! Deliberately not here: the data. Each replica of a shard has a [`Server`](crate::Server), and all of them share one
//! [`Process`].

use crate::allowance::Allowances;
use crate::hooks::Hooks;
use crate::role::SharedRole;
use crate::server::job_status::JobStatus;
use crate::server::site::Site;
use crate::shards::Shards;
use crate::user_record::UserRecord;
use clients::ClientRegistry;
use clients::rates::Rates;
use clients::statistics::Statistics;
use config::Settings;
use engine::acl::Users;
use engine::hot_keys::HotKeys;
use engine::messages::bucket_listeners::Listeners;
use env::{Entropy, RealEntropy};
use net::handshake::Credentials;
use net::tls::Tls;
use parking_lot::Mutex;
use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Most types that [`Process::extension`] can hold.
const EXTENSIONS_MAX: usize = 32;

/// The state that all replicas and all connections of a process share.
pub struct Process {
    /// The configuration.
    pub settings: Arc<Settings>,
    /// The open connections.
    pub clients: Arc<ClientRegistry>,
    /// Counters.
    pub statistics: Arc<Statistics>,
    /// The users.
    pub users: Users,
    /// Certificates and keys.
    pub tls: Arc<Tls>,
    /// What this node needs to connect to the other members; `None` for a single node.
    pub credentials: Option<Credentials>,
    /// The shard map, and the replicas of this node.
    pub shards: Arc<Shards>,
    /// Whether the data follows a Redis primary.
    pub role: Arc<SharedRole>,
    /// Whether this is a primary or a standby.
    pub site: Site,
    /// Scheduled backups. Their time is that of the newest backup.
    pub scheduled_backups: Arc<Mutex<JobStatus>>,
    /// The room above `maxmemory` and the quotas after an upgrade.
    pub allowances: Arc<Mutex<Allowances>>,
    pub(crate) user_record: UserRecord,
    pub(crate) hot_keys: HotKeys,
    pub(crate) bucket_listeners: Arc<Listeners>,
    pub(crate) run_id: String,
    pub(crate) rates: Rates,
    /// Empty in a tool that runs commands without serving clients.
    pub(crate) hooks: OnceLock<Hooks>,
    extensions: [OnceLock<Box<dyn Any + Send + Sync>>; EXTENSIONS_MAX],
    stopping: Notify,
    stop_checkpoint: Mutex<Option<bool>>,
    restarts: AtomicBool,
    is_stopping: AtomicBool,
}

impl Process {
    /// The state of a process that has no clients yet.
    pub fn new(settings: Arc<Settings>, users: Users, tls: Arc<Tls>, credentials: Option<Credentials>) -> Arc<Process> {
        let (clients, mut run_id) = (Arc::new(ClientRegistry::new()), [0; 20]);
        clients.monitors().want_sample();
        RealEntropy.fill(&mut run_id).expect("the kernel has random bytes");
        Arc::new(Process {
            statistics: Arc::new(Statistics::new(&settings)),
            settings,
            clients,
            users,
            tls,
            credentials,
            shards: Arc::default(),
            role: Arc::default(),
            site: Site::default(),
            scheduled_backups: Arc::default(),
            allowances: Arc::default(),
            user_record: UserRecord::default(),
            hot_keys: HotKeys::default(),
            bucket_listeners: Arc::default(),
            run_id: base::hex::encode(&run_id),
            rates: Rates::default(),
            hooks: OnceLock::new(),
            extensions: Default::default(),
            stopping: Notify::new(),
            stop_checkpoint: Mutex::new(None),
            restarts: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Connects the process to the crates above this one. Call it once, before anything is served.
    pub fn set_hooks(&self, hooks: Hooks) {
        assert!(self.hooks.set(hooks).is_ok(), "the hooks are set once");
    }

    /// The one value of a type that a layer or a crate above this one keeps for the process. The first call creates it with `create`,
    /// which must not ask for another extension. Later calls take no lock.
    pub fn extension<T: Send + Sync + 'static>(&self, create: impl Fn() -> T) -> &Arc<T> {
        let mut values = self.extensions.iter().map(|slot| slot.get_or_init(|| Box::new(Arc::new(create()))));
        values.find_map(|value| value.downcast_ref()).expect("there is a slot for each type")
    }

    /// Stops the server and starts the program again, unless [`Process::stop`] is called before or after this.
    pub fn restart(&self) {
        let mut checkpoint = self.stop_checkpoint.lock();
        if checkpoint.is_none() {
            *checkpoint = Some(false);
            self.restarts.store(true, Ordering::Release);
        }
        self.stopping.notify_one();
    }

    /// Stops the server, with a last checkpoint or without.
    pub fn stop(&self, checkpoint: bool) {
        self.stop_checkpoint.lock().get_or_insert(checkpoint);
        self.restarts.store(false, Ordering::Release);
        self.stopping.notify_one();
    }

    /// Waits until another task calls [`Process::stop`].
    pub async fn stopped(&self) {
        self.stopping.notified().await;
    }

    /// Notes that the server has begun to stop, so that it is no longer ready.
    pub fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// Whether the server has begun to stop.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Whether to write a last checkpoint.
    pub fn wants_checkpoint(&self) -> bool {
        self.stop_checkpoint.lock().unwrap_or(true)
    }

    /// Whether to start again after the stop.
    pub fn wants_restart(&self) -> bool {
        self.restarts.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_of_extension_is_created_once() {
        let settings = Arc::new(config::load(config::Inputs::default()).unwrap().settings);
        let process = Process::new(settings, Users::new(commands::groups::table(), b""), Arc::default(), None);
        assert_eq!((**process.extension(|| 1_u8), **process.extension(|| "a")), (1, "a"));
        assert_eq!((**process.extension(|| "b"), **process.extension(|| 2_u8)), ("a", 1));
    }
}
