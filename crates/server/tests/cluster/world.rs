//! What the nodes of a cluster find outside themselves: their disks, their links, and the test that traces their requests.
//!
//! All clusters of the process share one [`Injector`], which finds the world of a node by its directory or its host.

use crate::links::Links;
use crate::steps::Steps;
use config::{LogFormat, LogLevel};
use env::Disk;
use net::faults::{Bug, Injector, Step};
use net::future::BoxFuture;
use net::handshake::Purpose;
use parking_lot::Mutex;
use sim::SimDisk;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, Weak};

static WORLDS: Worlds = Worlds(Mutex::new(Vec::new()));
/// The failed assertions of all nodes. A task that panics would otherwise just end.
static NODE_PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The surroundings of one cluster.
pub struct World {
    pub data_dirs: Vec<PathBuf>,
    /// The disks that nodes find at their next start. A node without one uses its directory.
    pub disks: Mutex<Vec<SimDisk>>,
    pub links: Links,
    pub steps: Steps,
    /// The bug that all nodes have.
    pub bug: Mutex<Option<Bug>>,
}

impl World {
    /// A world for nodes with these directories and these addresses.
    pub fn new(data_dirs: Vec<PathBuf>, addresses: Vec<SocketAddr>) -> Arc<World> {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            net::faults::install(&WORLDS);
            record_node_panics();
            if std::env::var_os("LARDER_TEST_LOG").is_some() {
                server::logging::start(LogFormat::Text, LogLevel::Info);
            }
        });
        let links = Links::new(addresses);
        let world = Arc::new(World {
            data_dirs,
            disks: Mutex::default(),
            links,
            steps: Steps::default(),
            bug: Mutex::default(),
        });
        WORLDS.0.lock().push(Arc::downgrade(&world));
        world
    }
}

fn record_node_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !panic.location().is_some_and(|location| location.file().contains("/tests/")) {
            NODE_PANICS.lock().push(panic.to_string());
        }
        print(panic);
    }));
}

/// The panics of all nodes so far.
pub fn node_panics() -> Vec<String> {
    NODE_PANICS.lock().clone()
}

struct Worlds(Mutex<Vec<Weak<World>>>);

impl Worlds {
    /// The world in which `node_in` finds a node, and that node.
    fn find(&self, node_in: impl Fn(&World) -> Option<usize>) -> Option<(Arc<World>, usize)> {
        self.0.lock().iter().filter_map(Weak::upgrade).find_map(|world| node_in(&world).map(|node| (world, node)))
    }

    fn find_dir(&self, dir: &Path) -> Option<(Arc<World>, usize)> {
        self.find(|world| world.data_dirs.iter().position(|data_dir| dir.starts_with(data_dir)))
    }
}

impl Injector for Worlds {
    fn disk(&self, dir: &Path) -> Option<Arc<dyn Disk>> {
        let (world, node) = self.find_dir(dir)?;
        let disk = world.disks.lock().get(node)?.clone();
        match dir.strip_prefix(&world.data_dirs[node]).ok()?.to_str()? {
            "" => Some(Arc::new(disk)),
            replica => Some(disk.subdirectory(replica)),
        }
    }

    fn route(&self, source: &str, target: &str, purpose: Purpose) -> io::Result<SocketAddr> {
        let (world, source) = self.find(|world| world.links.node_on(source)).ok_or(io::ErrorKind::NotConnected)?;
        // Nodes also try the host from which they were dialed, which is that of the proxies.
        let target = world.links.node_on(target).ok_or(io::ErrorKind::HostUnreachable)?;
        world.links.route(source, target, purpose)
    }

    fn reach(&self, data_dir: &Path, client: u64, shard: u32, step: Step) -> BoxFuture<'static, ()> {
        match self.find_dir(data_dir) {
            Some((world, node)) => world.steps.reach(node, client, shard, step),
            None => Box::pin(async {}),
        }
    }

    fn bug(&self, data_dir: &Path) -> Option<Bug> {
        *self.find_dir(data_dir)?.0.bug.lock()
    }
}
