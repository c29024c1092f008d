//! The nodes of a sharded cluster: starts them, and knows which one serves a slot.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use base::slot::{SLOT_COUNT, slot_of};

use crate::error::Error;
use crate::procfs;
use crate::resp::Reply;
use crate::server::{AofRewrite, Contestant, Launch, Place, Server, Sync, free_port};
use crate::setup::Setup;

/// Shards of Larder, whatever the number of nodes. Cluster clients know the leaders of at most so many.
pub const SHARD_COUNT: u16 = 16;
const COPY_COUNT: usize = 3;
const WAIT_MAX: Duration = Duration::from_mins(3);
const WAIT_STEP: Duration = Duration::from_millis(100);

/// The program, and how its clients find their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Larder with `cluster-enabled`.
    Redirecting,
    /// Larder with plain clients.
    Routing,
    /// Valkey or Redis Cluster.
    Peer,
}

/// How Larder's database is divided.
#[derive(Clone, Copy)]
pub enum Shards {
    Whole,
    Default,
    Fixed(u16),
}

/// What one node has used so far.
pub struct Usage {
    /// CPU time.
    pub cpu: Duration,
    /// Anonymous memory.
    pub bytes: u64,
}

/// A running cluster. Dropping it kills all servers.
pub struct Nodes {
    kind: Kind,
    /// The processes of each node. The first one takes writes.
    processes: Vec<Vec<(Server, Place)>>,
    /// The port of each slot's leader. Empty for plain clients.
    ports: Vec<u16>,
}

/// Repeats a command until it succeeds and `accept` returns true for its reply.
fn repeat(server: &Server, command: &str, accept: impl Fn(&Reply) -> bool) -> Result<(), Error> {
    let begun = Instant::now();
    loop {
        match server.client().and_then(|mut client| client.call(command)) {
            Ok(reply) if !matches!(reply, Reply::Error(_)) && accept(&reply) => return Ok(()),
            result if WAIT_MAX < begun.elapsed() => {
                return Err(Error::WrongAnswer { detail: format!("{command} answered {result:?}") });
            }
            _ => thread::sleep(WAIT_STEP),
        }
    }
}

fn text_of(reply: &Reply) -> String {
    if let Reply::Bulk(Some(text)) = reply { String::from_utf8_lossy(text).into_owned() } else { String::new() }
}

impl Nodes {
    /// Returns when all replicas and leaders are in place.
    pub fn start(setup: &Setup, kind: Kind, count: usize, shards: Shards) -> Result<Nodes, Error> {
        let mut nodes = Nodes { kind, processes: Vec::new(), ports: Vec::new() };
        if kind == Kind::Peer { nodes.start_peer(setup, count) } else { nodes.start_larder(setup, count, shards) }?;
        Ok(nodes)
    }

    fn first(&self, node: usize) -> &Server {
        &self.processes[node % self.processes.len()][0].0
    }

    fn start_larder(&mut self, setup: &Setup, count: usize, shards: Shards) -> Result<(), Error> {
        let mut common = vec![format!("--cluster-enabled={}", if self.kind == Kind::Routing { "no" } else { "yes" })];
        for _ in 0..count {
            let (place, cluster_port) = (Place::new(setup)?, free_port()?.to_string());
            let mut launch = Launch::new(Contestant::Larder, Sync::Everysec);
            launch.flags = [vec!["--cluster-port".into(), cluster_port.clone()], common.clone()].concat();
            let server = Server::start(setup, &place, &launch, 0)?;
            if self.processes.is_empty() {
                let secret = fs::read_to_string(place.data_dir().join("CLUSTER-SECRET"));
                let (secret, first) =
                    (secret.map_err(Error::io("read the secret"))?, format!("127.0.0.1:{cluster_port}"));
                common.extend(["--join", &first, "--cluster-secret", secret.trim()].map(String::from));
            }
            self.processes.push(vec![(server, place)]);
        }
        match shards {
            Shards::Whole => repeat(self.first(0), "WAIT 2 100", |reply| matches!(reply, Reply::Integer(2)))?,
            Shards::Default => repeat(self.first(0), "CLUSTER SPREAD 0", |_| true)?,
            Shards::Fixed(count) => repeat(self.first(0), &format!("CLUSTER SPREAD 0 SHARDS {count}"), |_| true)?,
        }
        let mut wait = std::process::Command::new(&setup.larder_command);
        wait.args(["cluster", "wait", "--port", &self.first(0).port().to_string()]);
        let output = wait.output().map_err(Error::io("run `larder cluster wait`"))?;
        if !output.status.success() {
            return Err(Error::Refused { reply: String::from_utf8_lossy(&output.stderr).into_owned() });
        }
        let width = SLOT_COUNT / SHARD_COUNT;
        for shard in (0..SHARD_COUNT).filter(|_| self.kind == Kind::Redirecting) {
            let key =
                (0..u32::MAX).map(|number| number.to_string()).find(|key| slot_of(key.as_bytes()) / width == shard);
            let port = match self.first(0).client()?.call(&format!("GET {}", key.unwrap_or_default()))? {
                Reply::Error(reply) => {
                    reply.rsplit(':').next().and_then(|port| port.parse().ok()).ok_or(Error::Refused { reply })?
                }
                _ => self.first(0).port(),
            };
            self.ports.extend(std::iter::repeat_n(port, width.into()));
        }
        Ok(())
    }

    fn start_peer(&mut self, setup: &Setup, count: usize) -> Result<(), Error> {
        let mut meet = String::new();
        for node in 0..count {
            let mut processes = Vec::new();
            for _ in 0..COPY_COUNT {
                let (place, bus_port) = (Place::new(setup)?, free_port()?.to_string());
                let mut launch = Launch::new(Contestant::Peer, Sync::Everysec);
                let flags =
                    ["--cluster-enabled", "yes", "--cluster-port", &bus_port, "--repl-diskless-sync-delay", "0"];
                (launch.flags, launch.aof_rewrite) = (flags.map(String::from).to_vec(), AofRewrite::Off);
                let server = Server::start(setup, &place, &launch, 0)?;
                if meet.is_empty() {
                    meet = format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", server.port());
                } else {
                    repeat(&server, &meet, |_| true)?;
                }
                processes.push((server, place));
            }
            let (first, end) = (self.ports.len(), usize::from(SLOT_COUNT) * (node + 1) / count);
            repeat(&processes[0].0, &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1), |_| true)?;
            self.ports.resize(end, processes[0].0.port());
            self.processes.push(processes);
        }
        let replicas = || (0..count).flat_map(|node| (1..COPY_COUNT).map(move |copy| (node, copy)));
        for (node, copy) in replicas() {
            let primary = text_of(&self.first(node + copy).client()?.call("CLUSTER MYID")?);
            repeat(&self.processes[node][copy].0, &format!("CLUSTER REPLICATE {primary}"), |_| true)?;
        }
        for (node, copy) in replicas() {
            repeat(&self.processes[node][copy].0, "INFO replication", |reply| {
                text_of(reply).contains("master_link_status:up")
            })?;
            repeat(self.first(node), "CLUSTER INFO", |reply| text_of(reply).contains("cluster_state:ok"))?;
        }
        Ok(())
    }

    /// The ports to which a client connects.
    pub fn ports_of_client(&self, client: u64) -> Vec<u16> {
        match self.kind {
            Kind::Routing => vec![self.port_for(client, 0)],
            _ => (0..self.processes.len()).map(|node| self.first(node).port()).collect(),
        }
    }

    /// The port of a node.
    pub fn port_of(&self, node: usize) -> u16 {
        self.first(node).port()
    }

    /// The port to which a client sends a command for this slot.
    pub fn port_for(&self, client: u64, slot: u16) -> u16 {
        self.ports.get(usize::from(slot)).copied().unwrap_or_else(|| self.first(client as usize).port())
    }

    /// The keys of the whole cluster.
    pub fn key_count(&self) -> Result<u64, Error> {
        // A node that redirects counts only its own slots.
        let asked = if self.kind == Kind::Routing { 1 } else { self.processes.len() };
        (0..asked).map(|node| Ok(self.first(node).client()?.call_integer("DBSIZE")? as u64)).sum()
    }

    /// The number of threads and the disk space of each process.
    pub fn threads_and_disk_bytes(&self) -> impl Iterator<Item = (usize, u64)> {
        let figures = |(server, place): &(Server, Place)| {
            (procfs::thread_count(server.pid()), procfs::disk_bytes(&place.data_dir()))
        };
        self.processes.iter().flatten().map(figures)
    }

    /// The usage of each node, summed over its processes.
    pub fn usage(&self) -> Result<Vec<Usage>, Error> {
        let of_node = |processes: &Vec<(Server, Place)>| {
            let pids = || processes.iter().map(|(server, _)| server.pid());
            let bytes = pids().map(|pid| Ok(procfs::memory(pid)?.anonymous_bytes)).sum::<Result<_, Error>>()?;
            Ok(Usage { cpu: pids().map(procfs::cpu_time).sum::<Result<_, _>>()?, bytes })
        };
        self.processes.iter().map(of_node).collect()
    }
}
