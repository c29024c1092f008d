//! Decides the ports and the settings of each node.
//!
//! Invariant: every port is bound, without listening, for as long as the plan exists. The system then gives it to no other
//! process that asks for a free port, but the node can listen on it.

use super::args::{DevRequest, PORTS, is_withheld};
use super::directory::Directory;
use super::error::Error;
use config::{Inputs, Port, SettingId, Settings};
use env::{Entropy, RealEntropy};
use service::listener::{self, Unavailable};
use socket2::Socket;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const CLUSTER_PORT: SettingId = SettingId::of("cluster-port");
const DATA_DIR: SettingId = SettingId::of("data-dir");
/// The defaults that differ from those of `serve`, besides the ports.
const DEFAULTS: [(SettingId, &str); 1] = [(SettingId::of("log-level"), "warn")];

/// What all nodes are started with.
pub(super) struct Plan {
    /// The address to which clients connect.
    pub host: IpAddr,
    pub nodes: Vec<NodePlan>,
    reserved: Vec<Socket>,
}

/// What one node is started with.
#[derive(Clone)]
pub(super) struct NodePlan {
    pub settings: BTreeMap<SettingId, String>,
    /// Counted from 0.
    index: u16,
}

impl NodePlan {
    /// The number that `larder cluster status` shows. A kept directory may have another one than its position.
    pub fn number(&self) -> u64 {
        let member = datadir::layout::member_in(self.settings[&DATA_DIR].as_ref());
        member.map_or(u64::from(self.index) + 1, |member| member.0)
    }

    /// The number of a port. `None` if it is off.
    pub fn port(&self, port: Port) -> Option<u16> {
        self.settings.get(&port.setting())?.parse().ok().filter(|number| *number != 0)
    }
}

/// The settings of the request, with every port off that it does not name.
fn settings_of(request: &DevRequest) -> BTreeMap<SettingId, String> {
    let ports = config::PORTS.map(|(port, _)| (port, "0"));
    let defaults = DEFAULTS.into_iter().chain(ports).map(|(id, text)| (id, text.to_owned()));
    defaults.chain(request.flags.iter().cloned()).collect()
}

fn load(settings: &BTreeMap<SettingId, String>) -> Result<Settings, Error> {
    let inputs = Inputs { flags: settings.clone().into_iter().collect(), ..Inputs::default() };
    config::load(inputs).map(|loaded| loaded.settings).map_err(Error::Settings)
}

/// Checks the flags, before anything is created. Returns the address to which clients connect.
pub(super) fn check(request: &DevRequest) -> Result<IpAddr, Error> {
    if let Some((id, _)) = request.flags.iter().find(|(id, _)| is_withheld(id.row())) {
        return Err(Error::Flag(id.row().name));
    }
    let first = load(&settings_of(request))?.bind_addresses().into_iter().next();
    Ok(first.filter(|address| !address.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into()))
}

impl Plan {
    /// Reserves the ports of all nodes.
    pub fn new(request: &DevRequest, host: IpAddr, directory: &Directory) -> Result<Plan, Error> {
        let mut plan = Plan { host, nodes: Vec::new(), reserved: Vec::new() };
        for index in 0..directory.node_count() {
            let mut settings = settings_of(request);
            for (id, _) in config::PORTS {
                if let Some(wanted) = wanted_port(request, id, index)? {
                    settings.insert(id, plan.reserve(id, wanted)?.to_string());
                }
            }
            settings.insert(DATA_DIR, directory.of_node(index).to_string_lossy().into_owned());
            plan.nodes.push(NodePlan { settings, index });
        }
        if 1 < plan.nodes.len() {
            plan.form_cluster()?;
        }
        plan.nodes.iter().try_for_each(|node| load(&node.settings).map(drop))?;
        Ok(plan)
    }

    /// Binds a port, or a free one for 0. Returns its number.
    fn reserve(&mut self, id: SettingId, port: u16) -> Result<u16, Error> {
        let address = SocketAddr::new(self.host, port);
        let refused = |error| Error::Port(Unavailable { setting: id.row().name, address, error });
        let socket = listener::bind(address).map_err(refused)?;
        let bound = socket.local_addr().map_err(refused)?.as_socket().expect("it is a TCP socket");
        self.reserved.push(socket);
        Ok(bound.port())
    }

    /// The ports between the nodes and their secret are new at each start. Members learn new addresses from `cluster-peers`.
    fn form_cluster(&mut self) -> Result<(), Error> {
        let mut ports: Vec<u16> =
            (0..self.nodes.len()).map(|_| self.reserve(CLUSTER_PORT, 0)).collect::<Result<_, _>>()?;
        // A new cluster numbers its members in the order of their addresses.
        ports.sort_unstable();
        let peers: Vec<String> = ports.iter().map(|port| SocketAddr::new(self.host, *port).to_string()).collect();
        let mut secret = [0; 16];
        RealEntropy.fill(&mut secret).map_err(Error::io("generate the cluster's secret"))?;
        for (node, port) in self.nodes.iter_mut().zip(ports) {
            node.settings.extend([
                (CLUSTER_PORT, port.to_string()),
                (SettingId::of("cluster-peers"), peers.join(",")),
                (SettingId::of("cluster-secret"), base::hex::encode(&secret)),
            ]);
        }
        Ok(())
    }
}

/// The port of the setting `id` on the node `index`: `None` if it is off, and 0 for any free one.
fn wanted_port(request: &DevRequest, id: SettingId, index: u16) -> Result<Option<u16>, Error> {
    let out_of_range = || Error::PortRange(id.row().name);
    let named = request.flags.iter().rfind(|(other, _)| *other == id).and_then(|(_, text)| text.parse().ok());
    let usual = PORTS.iter().find(|(port, ..)| port.setting() == id).map(|(_, number, _)| *number);
    match (named, usual) {
        (Some(0), _) if id == Port::Resp.setting() => Err(out_of_range()),
        (Some(0), _) | (None, None) => Ok(None),
        (None, Some(_)) if request.has_free_ports => Ok(Some(0)),
        (Some(first), _) | (None, Some(first)) => first.checked_add(index).map(Some).ok_or_else(out_of_range),
    }
}
