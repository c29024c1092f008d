//! Before a node serves, it forms a cluster, joins one, or opens the directory of a member.
//!
//! ```text
//! a member's directory                    open it, whatever the settings say; if it is damaged, as the next line
//! a retired member's directory            `enrollment` replaces the member
//! --cluster-peers or --join, no member    `enrollment` forms a cluster or joins one
//! --cluster-port alone, no member         first member of a new cluster, unless members of an existing one connect
//! none of these                           open as a single node
//! ```
//! Where a new cluster or single node would begin empty, `loading` may give it data first.
//! From then on the data directory contains the cluster's secret, in [`SECRET_FILE`], which only its owner can read.

use super::discovery::{Founder, State};
use super::enrollment::{Applicant, Enrollment, Outcome};
use super::fencing;
use super::formation::Plan;
use super::loading;
use config::exit::Exit;
use config::{SettingId, Settings};
use datadir::data_dir;
use datadir::exclusion::exclusion;
use datadir::incoming;
use datadir::layout::SECRET_FILE;
use datadir::open::{directory_refused, open_node};
use datadir::rescue::{History, Order};
use datadir::retirement::{self, MemberFiles, Retirement};
use env::process;
use env::{Entropy, RealEntropy};
use net::address::{Address, Endpoint, InvalidAddress, PORT_DEFAULT, Seeds, joined};
use net::address_book::AddressBook;
use net::handshake::Credentials;
use net::identity::Identity;
use net::runtime::PeerRuntime;
use net::tls::{self, Tls};
use node::manifest::Features;
use node::{Node, OpenError};
use parking_lot::Mutex;
use replication::{ADDRESS_BYTES_MAX, ClusterId};
use service::listener::{self, Unavailable};
use service::memory_limit::memory_limit;
use service::readiness::{Stage, StageReport};
use service::signals::StopSignals;
use socket2::Socket;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Runtime;

const PORT: SettingId = SettingId::of("cluster-port");
const HOST: SettingId = SettingId::of("cluster-host");
const SECRET: SettingId = SettingId::of("cluster-secret");
const PREVIOUS_SECRET: SettingId = SettingId::of("cluster-previous-secret");
const PEERS: SettingId = SettingId::of("cluster-peers");
const JOIN: SettingId = SettingId::of("join");
const KEEP_BLOBS: SettingId = SettingId::of("keep-blobs");

/// What a member needs beside its data.
pub struct Membership {
    pub(crate) credentials: Credentials,
    pub(crate) identity: Arc<Identity>,
    /// Bound for other nodes. Nothing accepts their connections yet.
    pub(crate) sockets: Vec<(SocketAddr, Socket)>,
    pub(crate) seeds: Seeds,
    pub(crate) peer_runtime: PeerRuntime,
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

/// Opens the data directory, as a single node or as a member of a cluster. A node may wait for its cluster indefinitely.
///
/// # Errors
/// The exit status, which is `Success` if a signal has ended the wait. The log says why.
pub fn open(
    settings: &Settings,
    runtime: &Runtime,
    tls: &Arc<Tls>,
    signals: &mut StopSignals,
    stage: &StageReport,
) -> Result<OpenedNode, Exit> {
    let data_dir = settings.data_dir();
    let seeds = seeds(settings)?;
    data_dir::create(&data_dir).map_err(|error| directory_refused(&error, settings))?;
    if let Some(held) = data_dir::lock_holder(&data_dir) {
        return Err(directory_refused(&OpenError::Lock(held), settings));
    }
    Order::carry_out(&data_dir).map_err(|error| directory_refused(&error, settings))?;
    incoming::install(&data_dir).map_err(|error| failed(&error))?;
    if let Some(reason) = exclusion(&data_dir) {
        return Err(usage(&format!("{}: {reason}", data_dir.display())));
    }
    loading::prepare(settings)?;
    let retired = Retirement::read(&data_dir).map_err(|error| failed(&error))?;
    let is_empty = retired.is_none() && MemberFiles::read(&data_dir).is_none() && !data_dir::holds_data(&data_dir);
    if is_empty && settings.number(PORT) == 0 && seeds.is_empty() && loading::is_wanted(settings) {
        let address = own_address(settings, &seeds, None).to_string();
        stage.during(Stage::Loading, || loading::load(settings, &address, signals))?;
    }
    let files = MemberFiles::read(&data_dir);
    let retired = follow_rescue(settings, &seeds, files.as_ref(), retired)?;
    let plan = Plan::read(&data_dir).map_err(|error| failed(&error))?;
    if plan.is_some() && seeds.peers.is_empty() {
        return Err(usage(&format!(
            "{} has begun to form a cluster; set `cluster-peers` again, or empty it",
            data_dir.display()
        )));
    }
    if files.is_none() && retired.is_none() && settings.number(PORT) == 0 && seeds.is_empty() {
        let node = open_node(settings, memory_limit(settings)).map_err(|error| directory_refused(&error, settings))?;
        return Ok(OpenedNode { node, membership: None });
    }
    let recorded = retired.as_ref().and_then(|retired| retired.address.clone()).or_else(|| files.as_ref()?.address());
    let own = own_address(settings, &seeds, recorded.as_ref());
    if ADDRESS_BYTES_MAX < own.to_string().len() {
        return Err(usage(&format!(
            "`cluster-host` is too long: the address of a member has at most {ADDRESS_BYTES_MAX} bytes"
        )));
    }
    let sockets = reserve(settings, own.port).map_err(|unavailable| {
        tracing::error!("{unavailable}");
        Exit::AddressUnavailable
    })?;
    let has_secret = !settings.text(SECRET).is_empty() || data_dir.join(SECRET_FILE).exists();
    let is_new = files.is_none() && retired.is_none();
    if is_new {
        check_new_node(&data_dir, &seeds, has_secret)?;
    }
    let tls = tls::is_between_nodes(settings).then(|| Arc::clone(tls));
    let credentials = secret(settings, &data_dir).and_then(|secret| Credentials::new(&secret, tls));
    let credentials =
        credentials.map_err(|error| failed(&error))?.with_previous_secret(&settings.text(PREVIOUS_SECRET));
    let mut startup = Startup { settings, runtime, signals, stage, data_dir, seeds, own, sockets, credentials };
    let node = match retired {
        Some(retired) => startup.replace(retired)?.ok_or(Exit::DataCorrupt)?,
        None if plan.is_some() || is_new => startup.open_new(plan, has_secret, loading::is_wanted(settings))?,
        None => startup.open_member()?,
    };
    startup.finish(node)
}

/// If `keep-blobs` names another cluster than that of the directory, returns the directory as a former member of that
/// one. It then joins with its blob files. Otherwise returns `retired`.
fn follow_rescue(
    settings: &Settings,
    seeds: &Seeds,
    files: Option<&MemberFiles>,
    retired: Option<Retirement>,
) -> Result<Option<Retirement>, Exit> {
    let text = settings.text(KEEP_BLOBS);
    if text.is_empty() {
        return Ok(retired);
    }
    let cluster = base::hex::decode_array(text.as_bytes()).map(ClusterId);
    let cluster =
        cluster.ok_or_else(|| usage(&"`keep-blobs` takes the cluster ID that `larder cluster rescue` has printed"))?;
    let own = retired.clone().or_else(|| Some(files?.retirement("")));
    let Some(own) = own.filter(|own| own.cluster != Some(cluster)) else { return Ok(retired) };
    let history = own.cluster.map_or_default(|current| History::read(&settings.data_dir(), current));
    if history.former(cluster).is_some_and(|former| former.is_left_together) {
        // The setting remains from an earlier rescue.
        return Ok(retired);
    }
    if seeds.is_empty() {
        return Err(usage(&"`keep-blobs` needs `join` or `cluster-peers`"));
    }
    let reason = format!("`keep-blobs` names the cluster {text}, to which this node does not belong");
    Ok(Some(Retirement { reason, cluster: Some(cluster), member: None, contacts: BTreeSet::new(), ..own }))
}

/// The start of a node that is a member, or is to become one.
struct Startup<'a> {
    settings: &'a Settings,
    runtime: &'a Runtime,
    signals: &'a mut StopSignals,
    stage: &'a StageReport,
    data_dir: PathBuf,
    seeds: Seeds,
    own: Address,
    sockets: Vec<(SocketAddr, Socket)>,
    credentials: Credentials,
}

impl Startup<'_> {
    fn open_node(&self) -> Result<Node, Exit> {
        open_node(self.settings, memory_limit(self.settings)).map_err(|error| directory_refused(&error, self.settings))
    }

    /// Opens a member's directory. If it is damaged and the cluster has other voters, the member is replaced.
    fn open_member(&mut self) -> Result<Node, Exit> {
        let error = match open_node(self.settings, memory_limit(self.settings)) {
            // A crash has interrupted the formation of a cluster.
            Ok(node) if node.cluster.is_none() => return self.form(node, None),
            Ok(node) => return Ok(node),
            Err(error) => error,
        };
        if let Some(files) = MemberFiles::read(&self.data_dir).filter(|files| files.retires_for(&error))
            && let Some(node) = self.replace(files.retirement(&error.to_string()))?
        {
            return Ok(node);
        }
        Err(directory_refused(&error, self.settings))
    }

    /// Rejoins under a new number. Returns `None` if no other node is known.
    fn replace(&mut self, former: Retirement) -> Result<Option<Node>, Exit> {
        tracing::error!(
            "{}; this node rejoins its cluster as a new member, once the others have removed the old one",
            former.reason
        );
        match self.enroll(State::Joining, former, None, false)? {
            Outcome::Joined => self.open_node().map(Some),
            Outcome::Form(_) | Outcome::Load(_) | Outcome::Alone => {
                tracing::error!("no other member of the cluster is known; `cluster-peers` or `join` can name one");
                Ok(None)
            }
        }
    }

    /// Makes a directory that has never been a member's into one. If `may_load`, a cluster begins with a backup if there is one.
    fn open_new(&mut self, plan: Option<Plan>, has_secret: bool, may_load: bool) -> Result<Node, Exit> {
        let has_data = plan.is_none() && data_dir::holds_data(&self.data_dir);
        let state = if has_data {
            State::Standalone
        } else if self.seeds.peers.is_empty() || retirement::has_leftovers(&self.data_dir) {
            State::Joining
        } else {
            State::Empty(self.founder(plan.as_ref()))
        };
        let former = Retirement { reason: "the data directory was empty".to_owned(), ..Retirement::default() };
        // With a known secret, this may be a wiped first node, whose cluster still exists.
        let may_have_cluster = !self.seeds.is_empty() || has_secret && !has_data;
        match if may_have_cluster { self.enroll(state, former, plan, may_load)? } else { Outcome::Alone } {
            Outcome::Joined => self.open_node(),
            Outcome::Load(entry) => {
                let host = if self.settings.text(HOST).is_empty() { entry.host } else { self.own.host.clone() };
                self.load(&Address { host, ..self.own.clone() }, has_secret)
            }
            Outcome::Alone if may_load && !has_data && self.seeds.is_empty() => {
                loading::ensure_nothing_to_restore(self.settings)?;
                self.load(&self.own.clone(), has_secret)
            }
            Outcome::Form(plan) => {
                plan.write_members(&self.data_dir).map_err(|error| failed(&error))?;
                self.form(self.open_node()?, Some(&plan))
            }
            Outcome::Alone if !has_data && !self.seeds.is_empty() => Err(usage(
                &"no other node is named, and this one cannot form a cluster: `join` must name another node, and \
                 `cluster-peers` needs a data directory without blobs or set-aside files",
            )),
            Outcome::Alone => {
                let node = self.form(self.open_node()?, None)?;
                if let Some(cluster) = node.cluster.as_ref().filter(|_| !has_data) {
                    fencing::mark_founded(&self.data_dir, cluster.members().cluster).map_err(|error| failed(&error))?;
                }
                Ok(node)
            }
        }
    }

    /// Begins a cluster with a backup, or else without data.
    fn load(&mut self, address: &Address, has_secret: bool) -> Result<Node, Exit> {
        if !self.stage.during(Stage::Loading, || loading::load(self.settings, &address.to_string(), self.signals))? {
            return self.open_new(None, has_secret, false);
        }
        self.own.clone_from(address);
        self.open_member()
    }

    fn founder(&self, plan: Option<&Plan>) -> Founder {
        let peers: Vec<_> = self.seeds.peers.iter().map(Endpoint::to_string).collect();
        let (partitions, features) = (self.settings.partition_count(), Features::NEGOTIATED.names().join(","));
        // Only the first peer loads, so the others must not rely on a setting that it lacks.
        let places = [(" standby-of", self.settings.standby_of()), (" restore-from", self.settings.restore_from())];
        let loads: String = places.into_iter().filter_map(|(name, place)| place.map(|_| name)).collect();
        Founder {
            settings: format!("cluster-peers={} partitions={partitions} features={features}{loads}", peers.join(",")),
            address: Address { host: self.settings.text(HOST), ..self.own.clone() },
            plan: plan.map(|plan| plan.members.clone()),
        }
    }

    /// Makes `node` a first member of a new cluster: the one in `plan`, or else the only one.
    fn form(&self, mut node: Node, plan: Option<&Plan>) -> Result<Node, Exit> {
        if node.cluster.is_none() {
            let formed = if let Some(Plan { me, members }) = plan {
                tracing::info!(member = me.0, "forming a new cluster with all nodes in `cluster-peers`");
                node.become_first_member(members, *me)
            } else {
                tracing::info!("forming a new cluster with this node as its first member");
                node.form_cluster(&self.own.to_string(), &RealEntropy)
            };
            formed.map_err(|error| failed(&error))?;
            drop(node);
            node = self.open_node()?;
        }
        Plan::remove(&self.data_dir).map_err(|error| failed(&error))?;
        Ok(node)
    }

    /// Looks for the cluster. If the node has joined one, its copy of the data is installed.
    fn enroll(
        &mut self,
        state: State,
        former: Retirement,
        plan: Option<Plan>,
        may_load: bool,
    ) -> Result<Outcome, Exit> {
        let _lock = data_dir::lock(&self.data_dir).map_err(|error| directory_refused(&error, self.settings))?;
        let is_host_configured = !self.settings.text(HOST).is_empty();
        let voter_count = crate::replicas::shard_copies(self.settings);
        let applicant =
            Applicant { state, address: self.own.clone(), is_host_configured, former, plan, voter_count, may_load };
        let enrollment = Enrollment::new(&self.data_dir, &self.credentials, &self.seeds, applicant);
        let enrolling = async {
            let _listeners = enrollment.listen(&self.sockets).map_err(|error| failed(&error))?;
            self.signals.register().map_err(|error| failed(&error))?;
            tokio::select! {
                () = self.signals.received() => Err(Exit::Success),
                outcome = enrollment.run() => outcome.map_err(|error| match error.kind() {
                    io::ErrorKind::InvalidInput => usage(&error),
                    _ => failed(&error),
                }),
            }
        };
        let outcome = self.stage.during(Stage::Enrolling, || self.runtime.block_on(enrolling))?;
        incoming::install(&self.data_dir).map_err(|error| failed(&error))?;
        Ok(outcome)
    }

    fn finish(self, node: Node) -> Result<OpenedNode, Exit> {
        let Startup { settings, seeds, sockets, credentials, .. } = self;
        let cluster = node.cluster.as_ref().expect("the directory is a member's by now");
        if !node.has_keys() {
            crate::member::copy::enter_placement(&node).map_err(|error| failed(&error))?;
        }
        let recorded = cluster.members().get(cluster.me()).and_then(|me| me.address.parse::<Address>().ok());
        let own = own_address(settings, &seeds, recorded.as_ref());
        let host = recorded.as_ref().filter(|_| own.host.is_empty()).map_or(&own.host, |recorded| &recorded.host);
        // The secret gives access to all data, and more people read the log than may have that.
        let command = join_command(settings, host, own.port, "SECRET");
        tracing::info!("to add a node: {command} (`larder cluster add` prints it with the secret)");
        let identity = Arc::new(Identity {
            cluster: cluster.members().cluster,
            member: cluster.me(),
            features: node.features.clone(),
            created: node.manifest.created,
            address: Mutex::new(own),
            book: AddressBook::default(),
            routes: net::routes::Routes::default(),
        });
        let credentials = credentials.with_identity(Some(Arc::clone(&identity)));
        let peer_runtime = PeerRuntime::start().map_err(|error| failed(&error))?;
        Ok(OpenedNode { node, membership: Some(Membership { credentials, identity, sockets, seeds, peer_runtime }) })
    }
}

fn seeds(settings: &Settings) -> Result<Seeds, Exit> {
    let invalid = |name: &'static str| move |error: InvalidAddress| usage(&format!("`{name}`: {error}"));
    let peers = Endpoint::parse_list(&settings.text(PEERS)).map_err(invalid("cluster-peers"))?;
    let join = Some(settings.text(JOIN)).filter(|join| !join.is_empty());
    let join = join.map(|join| join.parse()).transpose().map_err(invalid("join"))?;
    if join.is_some() && !peers.is_empty() {
        return Err(usage(&"set either `cluster-peers` or `join`, not both"));
    }
    Ok(Seeds { peers, join })
}

/// Checks the settings of a node that has never been a member.
fn check_new_node(data_dir: &Path, seeds: &Seeds, has_secret: bool) -> Result<(), Exit> {
    let problem = match &seeds.join {
        Some(_) if data_dir::holds_data(data_dir) => format!(
            "`join`: {} already contains data, and a joining node receives the cluster's data; specify an empty \
             directory with --data-dir",
            data_dir.display()
        ),
        Some(Endpoint { host, .. }) if !has_secret => format!(
            "`join` needs the cluster's secret in `cluster-secret`: `larder cluster add` on {host} prints the whole command"
        ),
        None if !has_secret && !seeds.is_empty() => {
            "`cluster-peers` needs the same `cluster-secret` on every node; `openssl rand -hex 16` generates one"
                .to_owned()
        }
        _ => return Ok(()),
    };
    Err(usage(&problem))
}

/// The command that starts a new member. Words in capitals are for the user to replace. If `host` is empty, it has the name
/// of this machine.
pub(crate) fn join_command(settings: &Settings, host: &str, port: u16, secret: &str) -> String {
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

fn usage(problem: &dyn std::fmt::Display) -> Exit {
    tracing::error!("{problem}");
    Exit::Usage
}

/// This node's address as far as the settings tell it. `own_address` finds a host that is missing.
fn own_address(settings: &Settings, seeds: &Seeds, recorded: Option<&Address>) -> Address {
    let port = match settings.number(PORT) as u16 {
        0 => recorded.map_or(PORT_DEFAULT, |recorded| recorded.port),
        port => port,
    };
    let listed = recorded
        .map(Address::endpoint)
        .filter(|recorded| recorded.port == port && recorded.is_named() && seeds.peers.contains(recorded));
    let bound = settings.bind_addresses().into_iter().find(|address| !address.is_unspecified());
    let host = match settings.text(HOST) {
        named if !named.is_empty() => named,
        _ => listed.map(|listed| listed.host).or(bound.map(|bound| bound.to_string())).unwrap_or_default(),
    };
    let (resp, tls) = announced_ports(settings);
    Address { host, port, resp, http: settings.number(SettingId::of("http-port")) as u16, tls }
}

/// The ports at which clients of the Redis protocol are told to reach this node, without and with TLS.
pub(super) fn announced_ports(settings: &Settings) -> (u16, u16) {
    match settings.number(const { SettingId::of("cluster-announce-port") }) as u16 {
        0 => (settings.port(), settings.tls_port()),
        port => (port, if settings.tls_port() == 0 { 0 } else { port }),
    }
}

/// Binds the port for other nodes, before anything is created or requested.
fn reserve(settings: &Settings, port: u16) -> Result<Vec<(SocketAddr, Socket)>, Unavailable> {
    let wanted: Vec<_> = settings.bind_addresses().into_iter().map(|address| SocketAddr::new(address, port)).collect();
    let refused = |(address, error)| Unavailable { setting: "cluster-port", address, error };
    listener::bind_each(&wanted, |_| true, listener::bind).map_err(refused)
}

/// The secret in the settings or in the directory. If there is none, a new one is made.
fn secret(settings: &Settings, data_dir: &Path) -> io::Result<String> {
    let named = settings.text(SECRET);
    let path = data_dir.join(SECRET_FILE);
    let kept = match fs::read_to_string(&path) {
        Ok(kept) => kept.trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound || !named.is_empty() => String::new(),
        Err(error) => {
            return Err(io::Error::other(format!("cannot read {}: {error}; set `cluster-secret`", path.display())));
        }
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
