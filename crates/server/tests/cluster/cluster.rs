//! Starts, crashes and restarts the nodes of a cluster. Each runs [`server::serve::run`] on a thread of its own.
//!
//! The cluster is formed, and its database 0 spread, in real directories. Then their files move to simulated disks. The directories
//! stay, because a node lists them to find its replicas.
//!
//! Invariant: a node is cut off before its disk is copied for a crash. So nobody learns of a write that the copy lacks.

use crate::client::Client;
use crate::links::State;
use crate::world::World;
use config::exit::Exit;
use config::{Inputs, SettingId, Settings};
use env::Disk;
use node::manifest::Features;
use replication::{FEATURES_PATH, encode_features};
use sim::{Cut, Loss, SimDisk};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use wire::value::Value;

pub const NODE_COUNT: usize = 3;
pub const PARTITION_COUNT: u16 = 16;
/// Longest wait for anything that must happen.
pub const WAIT_MAX: Duration = Duration::from_mins(1);
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);
const DISK_BYTES: u64 = 64 << 30;

/// Waits until `find` finds something.
pub async fn wait_until<T, F: Future<Output = Option<T>>>(what: &str, mut find: impl FnMut() -> F) -> T {
    let found = async {
        loop {
            match find().await {
                Some(found) => return found,
                None => sleep(POLL_INTERVAL * 4).await,
            }
        }
    };
    timeout(WAIT_MAX, found).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// Opens connections to one run of a node.
#[derive(Clone)]
pub struct Dialer {
    socket: PathBuf,
    has_crashed: watch::Receiver<bool>,
}

impl Dialer {
    /// A client of the database `db`.
    pub async fn connect(&self, db: u8) -> io::Result<Client> {
        let mut client = Client::connect(&self.socket, self.has_crashed.clone()).await?;
        client.call(&["SELECT", &db.to_string()]).await?;
        Ok(client)
    }

    /// As [`Dialer::connect`], when the node has started.
    pub async fn client(&self, db: u8) -> Client {
        wait_until("a node accepts clients", || async { self.connect(db).await.ok() }).await
    }
}

/// One run of a node.
struct Run {
    settings: Arc<Settings>,
    thread: JoinHandle<Exit>,
    has_crashed: watch::Sender<bool>,
    /// What the crash has left on its disk.
    remains: Option<SimDisk>,
}

/// The kinds of clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    Simulated,
    /// It lacks the feature `failover`, so it forwards the clients of a whole database.
    Forwarding,
    /// Its files stay in their directories, because a split copies them outside [`Disk`]. A node cannot restart, because
    /// the process keeps their locks. So a crash only cuts it off.
    RealDisks,
}

/// Three nodes, whose database 0 is spread over two shards.
pub struct Cluster {
    pub world: Arc<World>,
    pub setup: Setup,
    root: PathBuf,
    addresses: Vec<SocketAddr>,
    runs: BTreeMap<usize, Run>,
    /// The keys that the rounds have tried.
    pub key_count: u64,
}

/// An address on the loopback interface that no other node uses.
fn free_address() -> SocketAddr {
    static HOST_COUNT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, 64 | high & 63, low, HOST_COUNT.fetch_add(1, Ordering::Relaxed));
    TcpListener::bind((host, 0)).and_then(|listener| listener.local_addr()).expect("a loopback address is free")
}

/// Adds the files and the directories below `root/dir` to two lists.
fn list(root: &Path, dir: &Path, files: &mut Vec<String>, dirs: &mut Vec<String>) -> io::Result<()> {
    for entry in std::fs::read_dir(root.join(dir))? {
        let path = dir.join(entry?.file_name());
        if root.join(&path).is_dir() {
            dirs.push(path.display().to_string());
            list(root, &path, files, dirs)?;
        } else {
            files.push(path.display().to_string());
        }
    }
    Ok(())
}

/// A disk with the directories of `data_dir`. It is `remains`, or else has the files of `data_dir`, too.
fn simulate(data_dir: &Path, remains: Option<SimDisk>) -> io::Result<SimDisk> {
    let mut files = Vec::new();
    let mut dirs = Vec::new();
    list(data_dir, Path::new(""), &mut files, &mut dirs)?;
    let read = |path: String| std::fs::read(data_dir.join(&path)).map(|bytes| (path, bytes));
    let disk = match remains {
        Some(disk) => disk,
        None => SimDisk::holding(files.into_iter().map(read).collect::<io::Result<_>>()?),
    };
    disk.set_capacity_bytes(DISK_BYTES);
    dirs.iter().try_for_each(|dir| disk.create_dir(dir))?;
    Ok(disk)
}

impl Cluster {
    pub async fn start(setup: Setup) -> Cluster {
        commands::groups::table();
        // It stays after a failure, because a node whose directory is deleted ends the process.
        let root = tempfile::tempdir().expect("there is a temporary directory").keep();
        let addresses: Vec<SocketAddr> = (0..NODE_COUNT).map(|_| free_address()).collect();
        let data_dirs = (0..NODE_COUNT).map(|node| root.join(node.to_string())).collect();
        let world = World::new(data_dirs, addresses.clone());
        let mut cluster = Cluster { world, setup, root, addresses, runs: BTreeMap::new(), key_count: 0 };
        (0..NODE_COUNT).for_each(|node| cluster.start_node(node));
        let dialer = cluster.dialer(0);
        wait_until("database 0 may be spread", || async {
            let reply = dialer.client(0).await.call(&["CLUSTER", "SPREAD", "0", "SHARDS", "2", "FORCE"]).await;
            matches!(reply, Ok(Value::Simple(_))).then_some(())
        })
        .await;
        cluster.await_settled().await;
        dialer.client(0).await.must(&["BLOB", "CREATE", crate::operations::BUCKET]).await;
        if setup == Setup::RealDisks {
            return cluster;
        }
        cluster.stop_all().await;
        if setup == Setup::Forwarding {
            let features = encode_features(Features::NEGOTIATED.bits() & (Features::FAILOVER.bits() - 1));
            for dir in &cluster.world.data_dirs {
                std::fs::write(dir.join(FEATURES_PATH), &features).expect("a directory of the test");
            }
        }
        let disks = cluster.world.data_dirs.iter().map(|dir| simulate(dir, None).expect("a directory of the test"));
        cluster.world.disks.lock().extend(disks);
        (0..NODE_COUNT).for_each(|node| cluster.start_node(node));
        cluster
    }

    fn socket(&self, node: usize) -> PathBuf {
        self.root.join(format!("{node}.sock"))
    }

    /// Starts a node on what its disk has kept.
    pub fn start_node(&mut self, node: usize) {
        self.world.links.set_around(node, State::Open);
        let peers: Vec<String> = self.addresses.iter().map(SocketAddr::to_string).collect();
        let flags = [
            ("data-dir", self.world.data_dirs[node].display().to_string()),
            ("bind", self.addresses[node].ip().to_string()),
            ("cluster-port", self.addresses[node].port().to_string()),
            ("cluster-peers", peers.join(",")),
            ("cluster-secret", "the secret of a test cluster".to_owned()),
            ("unixsocket", self.socket(node).display().to_string()),
            ("port", "0".to_owned()),
            ("http-port", "0".to_owned()),
            ("admin-port", "0".to_owned()),
            ("io-threads", "2".to_owned()),
            ("partitions", PARTITION_COUNT.to_string()),
            ("segment-bytes", "1mb".to_owned()),
        ];
        let flags = flags.into_iter().map(|(name, value)| (SettingId::of(name), value)).collect();
        let loaded = config::load(Inputs { flags, ..Inputs::default() }).expect("the settings are valid");
        let settings = Arc::new(loaded.settings);
        server::descriptors::limit_clients(&settings);
        let own = Arc::clone(&settings);
        let thread = std::thread::spawn(move || server::serve::run(own, None));
        self.runs.insert(node, Run { settings, thread, has_crashed: watch::Sender::new(false), remains: None });
    }

    pub fn dialer(&self, node: usize) -> Dialer {
        Dialer { socket: self.socket(node), has_crashed: self.runs[&node].has_crashed.subscribe() }
    }

    /// Waits until every node finds all replicas running, and the two shards of database 0 led by different nodes.
    pub async fn await_settled(&self) {
        self.await_leaders(|leaders| matches!(leaders, [_, first, second] if first != second)).await;
    }

    /// Waits until every node finds all replicas running, and such leaders of the shards.
    pub async fn await_leaders(&self, are_right: impl Fn(&[i64]) -> bool) {
        let is_settled = |groups: &Value| {
            let shards = groups.field("shards").map_or(&[][..], Value::elements);
            let leaders: Vec<_> = shards.iter().map(|shard| shard.field("leader").map_or(0, Value::integer)).collect();
            groups.field("settled") == Some(&Value::Boolean(true)) && !leaders.contains(&0) && are_right(&leaders)
        };
        for node in 0..NODE_COUNT {
            wait_until("the shards have settled", || async {
                let mut client = self.dialer(node).client(0).await;
                client.call(&["HELLO", "3"]).await.ok()?;
                client.call(&["CLUSTER", "GROUPS"]).await.ok().filter(is_settled)
            })
            .await;
        }
    }

    /// Lets a node lead shard 0.
    pub async fn make_leader(&self, node: usize) {
        wait_until("shard 0 has its leader", || async {
            let mut client = self.dialer(node).client(0).await;
            client.call(&["CLUSTER", "FAILOVER"]).await.ok()?;
            let role = client.call(&["ROLE"]).await.ok()?;
            (role.elements().first()?.as_bytes() == Some(b"master")).then_some(())
        })
        .await;
    }

    /// Changes the election timeout of each node directly, which needs no leader.
    pub fn set_election_timeout(&self, timeout: Duration) {
        for run in self.runs.values() {
            let changed = run.settings.set(&[("cluster-election-timeout", timeout.as_millis().to_string())]);
            changed.expect("the timeout is valid");
        }
    }

    /// Lets the next stop of a node wait for its requests, however busy the machine is.
    pub fn prolong_drain(&self, node: usize) {
        let changed = self.runs[&node].settings.set(&[("drain-timeout", (WAIT_MAX / 2).as_secs().to_string())]);
        changed.expect("the timeout is valid");
    }

    /// Cuts the power of a node.
    pub fn crash(&mut self, node: usize) {
        let run = self.runs.get_mut(&node).expect("the node runs");
        run.has_crashed.send_replace(true);
        self.world.links.set_around(node, State::Dropped);
        let disk = self.world.disks.lock().get(node).cloned();
        run.remains = disk.map(|disk| disk.crash(Cut { ops: disk.trace_count(), bytes: 0 }, Loss::Unsynced));
    }

    /// Lets a node return after a crash.
    pub async fn revive(&mut self, node: usize) {
        if self.setup == Setup::RealDisks {
            self.runs[&node].has_crashed.send_replace(false);
            self.world.links.set_around(node, State::Open);
        } else {
            self.stop(node).await;
            self.start_node(node);
        }
    }

    /// Stops a node as SIGTERM does, or ends the threads of one that has crashed.
    pub async fn stop(&mut self, node: usize) {
        let run = self.runs.remove(&node).expect("the node runs");
        let (_never, has_crashed) = watch::channel(false);
        let mut client = Client::connect(&self.socket(node), has_crashed).await.expect("the node accepts clients");
        client.call(&["SHUTDOWN", "NOSAVE"]).await.expect_err("SHUTDOWN has no reply");
        wait_until("a node has stopped", || async { run.thread.is_finished().then_some(()) }).await;
        assert_eq!(run.thread.join().expect("the node has not panicked"), Exit::Success);
        // A process would have taken its sockets and the locks of its directories with it.
        self.world.links.set_around(node, State::Dropped);
        if let Some(disk) = self.world.disks.lock().get_mut(node) {
            let remains = run.remains.unwrap_or_else(|| SimDisk::holding(disk.content()));
            *disk = simulate(&self.world.data_dirs[node], Some(remains)).expect("a directory of the test");
        }
    }

    async fn stop_all(&mut self) {
        for node in 0..NODE_COUNT {
            self.stop(node).await;
        }
    }

    /// Stops the nodes, and deletes their directories.
    pub async fn remove(mut self) {
        self.stop_all().await;
        std::fs::remove_dir_all(&self.root).expect("a directory of the test");
    }
}
