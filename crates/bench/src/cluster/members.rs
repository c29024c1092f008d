//! The servers of one contestant: three members of a cluster, or a single server.
//!
//! Larder's members join one by one, and etcd's members start together, as both manuals say.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use super::delay;
use crate::client;
use crate::error::Error;
use crate::procfs;
use crate::resp::Reply;
use crate::server::{Contestant, Launch, Place, Server, Sync, free_port};
use crate::setup::Setup;

/// Members of each cluster.
pub const MEMBERS: usize = 3;
/// How long a cluster may take until all members vote and one of them leads.
const WAIT_MAX: Duration = Duration::from_mins(1);
const WAIT_STEP: Duration = Duration::from_millis(50);

/// The running servers of one contestant. Dropping it kills them.
pub struct Members {
    servers: Vec<(Server, Place)>,
    contestant: Contestant,
}

impl Members {
    /// Starts a Larder without a cluster that syncs every write before its reply.
    pub fn single(setup: &Setup) -> Result<Self, Error> {
        let place = Place::new(setup)?;
        let server = Server::start(setup, &place, &Launch::new(Contestant::Larder, Sync::Always), 0)?;
        Ok(Self { servers: vec![(server, place)], contestant: Contestant::Larder })
    }

    /// Starts three nodes of Larder. Returns when all of them vote.
    pub fn larder(setup: &Setup, launch: &Launch, round_trip: Duration) -> Result<Self, Error> {
        let mut servers: Vec<(Server, Place)> = Vec::new();
        let mut join = Vec::new();
        for _ in 0..MEMBERS {
            let (place, cluster_port) = (Place::new(setup)?, free_port()?);
            let host = delay::host_for(cluster_port, round_trip)?;
            let mut launch = launch.clone();
            launch.flags =
                ["--cluster-host", host, "--cluster-port", &cluster_port.to_string()].map(String::from).to_vec();
            launch.flags.extend(join.clone());
            servers.push((Server::start(setup, &place, &launch, 0)?, place));
            if let [(_, first)] = &servers[..] {
                let secret = fs::read_to_string(first.data_dir().join("CLUSTER-SECRET"));
                let secret = secret.map_err(Error::io("read the cluster's secret"))?.trim().to_owned();
                let first = format!("{host}:{cluster_port}");
                join = ["--join", &first, "--cluster-secret", &secret].map(String::from).to_vec();
            }
        }
        Self { servers, contestant: launch.contestant }.await_leader()
    }

    /// Starts three members of etcd. Returns when one of them leads.
    pub fn etcd(setup: &Setup, round_trip: Duration) -> Result<Self, Error> {
        let places = (0..MEMBERS).map(|_| Place::new(setup)).collect::<Result<Vec<Place>, Error>>()?;
        let ports = places.iter().map(|_| free_port()).collect::<Result<Vec<u16>, Error>>()?;
        let urls = ports.iter().map(|port| Ok(format!("http://{}:{port}", delay::host_for(*port, round_trip)?)));
        let urls = urls.collect::<Result<Vec<String>, Error>>()?;
        let all: Vec<String> = urls.iter().enumerate().map(|(index, url)| format!("member{index}={url}")).collect();
        let mut servers = Vec::new();
        for (index, (place, url)) in places.into_iter().zip(&urls).enumerate() {
            let mut launch = Launch::new(Contestant::Etcd, Sync::Always);
            let (name, all) = (format!("member{index}"), all.join(","));
            let own = format!("http://127.0.0.1:{}", ports[index]);
            launch.flags = ["--name", &name, "--listen-peer-urls", &own, "--initial-advertise-peer-urls", url]
                .into_iter()
                .chain(["--initial-cluster", &all])
                .map(String::from)
                .collect();
            servers.push((Server::spawn(setup, &place, &launch)?, place));
        }
        for (server, _) in &mut servers {
            server.wait_ready(0)?;
        }
        Self { servers, contestant: Contestant::Etcd }.await_leader()
    }

    fn await_leader(self) -> Result<Self, Error> {
        let start = Instant::now();
        while self.leader()?.is_none() || !self.all_vote()? {
            if WAIT_MAX < start.elapsed() {
                let log = self.servers[0].1.log();
                return Err(Error::ServerNotReady { server: self.contestant.name(), log });
            }
            thread::sleep(WAIT_STEP);
        }
        Ok(self)
    }

    /// etcd begins with all its members. Larder's members vote as soon as they have caught up, and WAIT
    /// counts only members that vote.
    fn all_vote(&self) -> Result<bool, Error> {
        if self.contestant == Contestant::Etcd {
            return Ok(true);
        }
        let mut client = self.servers[0].0.client()?;
        client.call("SET key value")?;
        client.call("DEL key")?;
        Ok(client.call_integer("WAIT 2 1000")? == MEMBERS as i64 - 1)
    }

    /// The member that leads now. A server without a cluster leads, too.
    pub fn leader(&self) -> Result<Option<&Server>, Error> {
        for (server, _) in &self.servers {
            if leads(server)? {
                return Ok(Some(server));
            }
        }
        Ok(None)
    }

    /// A member that does not lead, if another one does.
    pub fn follower(&self) -> Result<Option<&Server>, Error> {
        let Some(leader) = self.leader()? else { return Ok(None) };
        Ok(self.servers.iter().map(|(server, _)| server).find(|server| server.pid() != leader.pid()))
    }

    /// CPU time of all members so far.
    pub fn cpu_time(&self) -> Result<Duration, Error> {
        self.servers.iter().map(|(server, _)| procfs::cpu_time(server.pid())).sum()
    }
}

fn leads(server: &Server) -> Result<bool, Error> {
    if server.contestant() == Contestant::Etcd {
        return Ok(client::http_get(server.port(), "/metrics")?.contains("\netcd_server_is_leader 1\n"));
    }
    match server.client()?.call("INFO replication")? {
        Reply::Bulk(Some(text)) => Ok(String::from_utf8_lossy(&text).contains("role:master\r\n")),
        reply => Err(Error::WrongAnswer { detail: format!("INFO answered {reply:?}") }),
    }
}
