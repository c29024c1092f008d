//! Before a node serves, it forms a cluster, joins one, or opens the directory of a member.
//!
//! ```text
//! --join HOST, empty directory     ask HOST for membership ─► receive a copy ─► open as a member
//! --cluster-port N, no member yet  write checkpoint ─► first member of a new cluster ─► open as a member
//! a member's directory             open as a member, whatever the flags say
//! none of these                    open as a single node
//! ```
//! From then on the data directory contains the cluster's secret, in [`SECRET_FILE`], which only its owner can read.

use super::address::{Address, PORT_DEFAULT, host_and_port, joined};
use super::copy;
use super::handshake::{Credentials, Identity};
use super::join::{self, JoinRequest};
use super::removal;
use super::runtime::PeerRuntime;
use crate::data_dir;
use crate::listener::{self, Unavailable};
use crate::live_settings::memory_limit;
use crate::open::{directory_refused, open_node};
use crate::stats::process;
use crate::tls::{self, Tls};
use config::exit::Exit;
use config::{SettingId, Settings};
use env::{Entropy, RealEntropy};
use node::Node;
use node::manifest::MANIFEST_PATH;
use replication::{ADDRESS_BYTES_MAX, MEMBERS_PATH, MemberId, Members, VOTE_PATH, Vote};
use socket2::Socket;
use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Runtime;

/// The file with the cluster's secret.
pub(super) const SECRET_FILE: &str = "CLUSTER-SECRET";
const PORT: SettingId = SettingId::of("cluster-port");
const HOST: SettingId = SettingId::of("cluster-host");
const SECRET: SettingId = SettingId::of("cluster-secret");
const JOIN: SettingId = SettingId::of("join");

/// What a member needs beside its data.
pub struct Membership {
    pub(super) credentials: Credentials,
    /// Bound for other nodes, but not listened on yet.
    pub(super) sockets: Vec<(SocketAddr, Socket)>,
    /// The address of this node.
    pub(super) own: Address,
    pub(super) peer_runtime: PeerRuntime,
}

impl Membership {
    /// What this node needs to talk to the others.
    pub fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }
}

/// A node ready to serve.
pub struct OpenedNode {
    /// The node.
    pub node: Node,
    /// `None` for a single node.
    pub membership: Option<Membership>,
}

/// Opens the data directory, as a single node or as a member of a cluster.
///
/// # Errors
/// The exit status. The log says why.
pub fn open(settings: &Settings, runtime: &Runtime, tls: &Arc<Tls>) -> Result<OpenedNode, Exit> {
    let tls = tls::is_between_nodes(settings).then(|| Arc::clone(tls));
    let data_dir = settings.data_dir();
    let refused = |error: &node::OpenError| directory_refused(error, settings);
    data_dir::create(&data_dir).map_err(|error| refused(&error))?;
    if let Some(held) = data_dir::lock_holder(&data_dir) {
        return Err(refused(&node::OpenError::Lock(held)));
    }
    copy::install(&data_dir).map_err(|error| failed(&error))?;
    if removal::is_marked(&data_dir) {
        tracing::error!("{}: {}", data_dir.display(), removal::ADVICE);
        return Err(Exit::Usage);
    }
    let known = known_member(&data_dir);
    let (port, join) = (settings.number(PORT) as u16, settings.text(JOIN));
    if known.is_none() && port == 0 && join.is_empty() {
        let node = open_node(settings, memory_limit(settings)).map_err(|error| refused(&error))?;
        return Ok(OpenedNode { node, membership: None });
    }
    let own = own_address(settings, port, known.as_ref());
    if ADDRESS_BYTES_MAX < own.to_string().len() {
        tracing::error!("`cluster-host` is too long: the address of a member has at most {ADDRESS_BYTES_MAX} bytes");
        return Err(Exit::Usage);
    }
    let sockets = reserve(settings, own.port).map_err(|unavailable| {
        tracing::error!("{unavailable}");
        Exit::AddressUnavailable
    })?;
    if known.is_some() && !join.is_empty() {
        tracing::info!("`join` has no effect: this data directory already belongs to a cluster member");
    }
    if known.is_none() && !join.is_empty() {
        join_cluster(settings, runtime, tls.clone(), &join, &own)?;
    }
    let mut node = open_node(settings, memory_limit(settings)).map_err(|error| refused(&error))?;
    if node.cluster.is_none() {
        tracing::info!("forming a new cluster with this node as its first member");
        node.form_cluster(&own.to_string(), &RealEntropy).map_err(|error| failed(&error))?;
        drop(node);
        node = open_node(settings, memory_limit(settings)).map_err(|error| refused(&error))?;
    }
    let secret = secret(settings, &data_dir).map_err(|error| failed(&error))?;
    // The secret gives access to all data, and more people read the log than may have that.
    let command = join_command(settings, &own.host, own.port, "SECRET");
    tracing::info!("to add a node: {command} (`larder cluster add` prints it with the secret)");
    let peer_runtime = PeerRuntime::start().map_err(|error| failed(&error))?;
    let identity = node.cluster.as_ref().map(|cluster| Identity {
        cluster: cluster.members().cluster,
        member: cluster.me(),
        features: node.features.clone(),
    });
    let membership = Membership { credentials: Credentials::new(&secret, tls, identity), sockets, own, peer_runtime };
    Ok(OpenedNode { node, membership: Some(membership) })
}

/// The command that starts a new member. Words in capitals are for the user to replace. If `host` is empty, it has the name
/// of this machine.
pub(super) fn join_command(settings: &Settings, host: &str, port: u16, secret: &str) -> String {
    let host = if host.is_empty() { process::host_name() } else { host.to_owned() };
    let mut command = format!("larder serve --join {} --cluster-secret {secret}", joined(&host, port));
    if settings.bind_addresses().iter().any(|address| !address.is_loopback()) {
        command.push_str(" --bind '*'");
        if settings.password().is_some() {
            command.push_str(" --requirepass PASSWORD");
        } else if settings.number(SettingId::of("allow-unprotected")) == 1 {
            command.push_str(" --allow-unprotected");
        }
    }
    if tls::is_between_nodes(settings) {
        command.push_str(" --cluster-tls --tls-cert-file CERT --tls-key-file KEY --tls-ca-cert-file CA");
    }
    command
}

fn failed(error: &dyn std::fmt::Display) -> Exit {
    tracing::error!("{error}");
    Exit::Failed
}

/// This node's address as its own directory records it.
fn known_member(data_dir: &Path) -> Option<Address> {
    let (members, vote) = (fs::read(data_dir.join(MEMBERS_PATH)).ok()?, fs::read(data_dir.join(VOTE_PATH)).ok()?);
    let (members, me): (Members, MemberId) = (Members::decode(&members).ok()?, Vote::decode(&vote).ok()?.member);
    // A member that was removed still has its old address.
    let address = members.get(me).and_then(|member| member.address.parse().ok());
    Some(address.unwrap_or(Address { host: String::new(), port: PORT_DEFAULT, resp: 0, http: 0 }))
}

fn own_address(settings: &Settings, port: u16, known: Option<&Address>) -> Address {
    let port = match (port, known) {
        (0, Some(known)) => known.port,
        (0, None) => PORT_DEFAULT,
        (port, _) => port,
    };
    let named = settings.text(HOST);
    let bound = settings.bind_addresses().into_iter().find(|address| !address.is_unspecified());
    let host = match (named.is_empty(), bound, known) {
        (false, ..) => named,
        (true, Some(bound), _) => bound.to_string(),
        (true, None, Some(known)) => known.host.clone(),
        (true, None, None) => String::new(),
    };
    let client_port = |name| settings.number(name) as u16;
    Address { host, port, resp: client_port(SettingId::of("port")), http: client_port(SettingId::of("http-port")) }
}

/// Binds the port for other nodes, before anything is created or requested.
fn reserve(settings: &Settings, port: u16) -> Result<Vec<(SocketAddr, Socket)>, Unavailable> {
    let wanted: Vec<_> = settings.bind_addresses().into_iter().map(|address| SocketAddr::new(address, port)).collect();
    let refused = |(address, error)| Unavailable { setting: "cluster-port", address, error };
    listener::bind_each(&wanted, |_| true, listener::bind).map_err(refused)
}

fn join_cluster(
    settings: &Settings,
    runtime: &Runtime,
    tls: Option<Arc<Tls>>,
    join: &str,
    own: &Address,
) -> Result<(), Exit> {
    let usage = |text: String| {
        tracing::error!("{text}");
        Exit::Usage
    };
    let data_dir = &settings.data_dir();
    let (host, port) = host_and_port(join).map_err(|error| usage(format!("`join`: {error}")))?;
    if data_dir.join(MANIFEST_PATH).exists() {
        return Err(usage(format!(
            "`join`: {} already contains data, and a joining node receives the cluster's data; specify an \
             empty directory with --data-dir",
            data_dir.display()
        )));
    }
    let secret = settings.text(SECRET);
    if secret.is_empty() {
        return Err(usage(format!(
            "`join` needs the cluster's secret in `cluster-secret`: `larder cluster add` on {host} prints the whole command"
        )));
    }
    save_secret(data_dir, &secret).map_err(|error| failed(&error))?;
    let request = JoinRequest { host: Some(own.host.clone()).filter(|host| !host.is_empty()), ports: own };
    let credentials = Credentials::new(&secret, tls, None);
    let joining = join::join(data_dir, &credentials, (&host, port), &request);
    runtime.block_on(joining).map_err(|error| {
        tracing::error!("cannot join the cluster of {}: {error}", joined(&host, port));
        Exit::Failed
    })?;
    copy::install(data_dir).map_err(|error| failed(&error)).map(drop)
}

/// The secret in the settings or in the directory. If there is none, a new one is made.
fn secret(settings: &Settings, data_dir: &Path) -> io::Result<String> {
    let named = settings.text(SECRET);
    let kept = match fs::read_to_string(data_dir.join(SECRET_FILE)) {
        Ok(kept) => kept.trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    let secret = match (named.is_empty(), kept.is_empty()) {
        (false, _) => named,
        (true, false) => return Ok(kept),
        (true, true) => {
            let mut random = [0; 16];
            RealEntropy.fill(&mut random)?;
            format!("{:032x}", u128::from_le_bytes(random))
        }
    };
    if secret != kept {
        save_secret(data_dir, &secret)?;
    }
    Ok(secret)
}

fn save_secret(data_dir: &Path, secret: &str) -> io::Result<()> {
    let path = data_dir.join(SECRET_FILE);
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    writeln!(file, "{secret}")?;
    file.sync_all()
}
