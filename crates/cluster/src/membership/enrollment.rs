//! A node that is not a member looks for its cluster, until it has joined one or may form one.
//!
//! ```text
//! ask all known nodes ─► a leader answers ─► it removes the member that this node was ─► files are set aside ─► join
//!                     └► all `cluster-peers` are empty ─► `formation`
//! ```
//! The node replaces a member if its directory names that member, or if the member's address now reaches this process.
//!
//! Meanwhile the node answers on its cluster port. Members that connect there show it where their cluster is.

use super::discovery::{self, Answers, MemberInfo, Removal, Requester, State, Status};
use super::fencing;
use super::formation::{self, Plan, Step};
use super::join;
use super::removal;
use datadir::retirement::Retirement;
use net::address::{Address, Endpoint, Seeds};
use net::handshake::{self, Credentials, Incoming, Purpose};
use net::port;
use net::repeats::RepeatFilter;
use net::stream::Stream;
use parking_lot::Mutex;
use replication::{ClusterId, Member, MemberId};
use service::listener;
use socket2::Socket;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Pause between two rounds.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Shortest and longest pause after a failed request to join. Each request may cost a member number and a copy of the data.
const JOIN_PAUSE_MIN: Duration = Duration::from_millis(500);
const JOIN_PAUSE_MAX: Duration = Duration::from_mins(1);
/// How long a node that knows no other waits for a member to connect. Members retry five times a second.
const CONTACT_TIME_MAX: Duration = Duration::from_secs(1);
/// Rounds in which the node in `join` refuses the secret before this one gives up. A stopping node looks the same once.
const DENIALS_MAX: u32 = 3;
/// Most addresses that are remembered from incoming connections.
const CONTACTS_MAX: usize = 64;

/// How the search has ended.
pub(crate) enum Outcome {
    /// The directory has a complete copy of the cluster's data, which is yet to be installed.
    Joined,
    /// All peers have agreed to this plan.
    Form(Plan),
    /// All peers are empty, and this node is the first of them, with this entry. It is to load a backup.
    Load(Endpoint),
    /// No cluster exists: either no other node is known, or this is the only peer with data.
    Alone,
}

/// What the cluster port has seen, and what it answers.
struct Listening {
    state: State,
    contacts: BTreeSet<Endpoint>,
    /// The host of a member that has connected without an identity, so that its port is unknown.
    unidentified: Option<String>,
}

/// What a node begins its search with.
pub(crate) struct Applicant {
    pub(crate) state: State,
    /// Its host may be empty.
    pub(crate) address: Address,
    /// The host of `address` is `cluster-host`.
    pub(crate) is_host_configured: bool,
    /// The member that its directory was; the default if it was none.
    pub(crate) former: Retirement,
    pub(crate) plan: Option<Plan>,
    /// `shard-copies`, in case it forms a cluster.
    pub(crate) voter_count: usize,
    /// Whether it loads a backup, if there is one, instead of proposing an empty cluster.
    pub(crate) may_load: bool,
}

/// One search.
pub(crate) struct Enrollment<'a> {
    data_dir: &'a Path,
    credentials: &'a Credentials,
    seeds: &'a Seeds,
    own: Address,
    is_host_configured: bool,
    former: Retirement,
    /// The cluster that the directory has belonged to. The node joins no other.
    cluster: Option<ClusterId>,
    plan: Option<Plan>,
    voter_count: usize,
    may_load: bool,
    listening: Arc<Mutex<Listening>>,
    /// Addresses that members gave in the last round.
    hints: BTreeSet<Endpoint>,
    denial_count: u32,
    join_pause: Duration,
    begun: Instant,
}

/// How a round has ended without a fatal error.
enum Round {
    Done(Outcome),
    /// Something has changed: begin the next round at once.
    Again,
    /// Try again after a pause. The reason is logged unless it is empty.
    Wait(String),
}

impl<'a> Enrollment<'a> {
    pub(crate) fn new(
        data_dir: &'a Path,
        credentials: &'a Credentials,
        seeds: &'a Seeds,
        applicant: Applicant,
    ) -> Self {
        let Applicant { state, address: own, is_host_configured, former, plan, voter_count, may_load } = applicant;
        let listening = Arc::new(Mutex::new(Listening { state, contacts: BTreeSet::new(), unidentified: None }));
        let (hints, begun) = (BTreeSet::new(), Instant::now());
        Enrollment {
            data_dir,
            credentials,
            seeds,
            own,
            is_host_configured,
            cluster: former.cluster,
            former,
            plan,
            voter_count,
            may_load,
            listening,
            hints,
            denial_count: 0,
            join_pause: JOIN_PAUSE_MIN,
            begun,
        }
    }

    /// Answers on the cluster port until the result is dropped. The sockets keep listening after that.
    pub(crate) fn listen(&self, sockets: &[(SocketAddr, Socket)]) -> io::Result<JoinSet<()>> {
        let mut tasks = JoinSet::new();
        for (_, socket) in sockets {
            let (listening, credentials) = (Arc::clone(&self.listening), self.credentials.clone());
            let data_dir = self.data_dir.to_owned();
            let handle = move |stream, source, incoming| {
                note_connection(&listening, &credentials, &data_dir, stream, source, incoming);
                Ok(())
            };
            tasks.spawn(port::accept(listener::listen_on(socket.try_clone()?)?, self.credentials.clone(), handle));
        }
        Ok(tasks)
    }

    /// Searches for as long as it takes.
    ///
    /// # Errors
    /// `InvalidInput`: the node was started in the wrong way. Others: it can never join, or its directory cannot be written.
    pub(crate) async fn run(mut self) -> io::Result<Outcome> {
        let logged = RepeatFilter::default();
        loop {
            match self.round().await? {
                Round::Done(outcome) => return Ok(outcome),
                Round::Again => continue,
                Round::Wait(reason) if !reason.is_empty() && logged.is_new(&reason) => {
                    tracing::info!("waiting for the cluster: {reason}");
                }
                Round::Wait(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn round(&mut self) -> io::Result<Round> {
        let mut endpoints = std::mem::take(&mut self.hints);
        endpoints.extend(self.seeds.all().chain(&self.former.contacts).cloned());
        if self.seeds.join.is_none() || self.cluster.is_some() {
            endpoints.extend(self.listening.lock().contacts.iter().cloned());
        }
        let answers = discovery::survey(endpoints, self.credentials).await;
        let mut members: Vec<_> =
            answers.iter().filter_map(|(at, answer)| Some((at, answer.as_ref().ok()?.member()?))).collect();
        // Another cluster with the same secret may have had a member at this IP address.
        let is_listed = |endpoint: &Endpoint| self.seeds.peers.contains(endpoint);
        let is_named = |(at, info): &(&Endpoint, &MemberInfo)| {
            is_listed(at) || info.members.list().iter().filter_map(Endpoint::of).any(|at| is_listed(&at))
        };
        if self.cluster.is_none() && !self.seeds.peers.is_empty() && !members.iter().any(is_named) {
            members.clear();
        }
        if let Some(plan) = &self.plan
            && members.iter().any(|(_, info)| info.members.cluster == plan.members.cluster)
        {
            return Ok(Round::Done(Outcome::Form(plan.clone())));
        }
        if !members.is_empty() {
            return self.approach(&answers, members).await;
        }
        if let Some((endpoint, _)) = answers.iter().find(|(_, answer)| is_denied(answer)) {
            return self.approach_old_release(endpoint).await;
        }
        self.denial_count = 0;
        if let [only] = &self.seeds.peers[..]
            && has_several_addresses(only).await
        {
            let why = format!("`cluster-peers` must list each node, but {} has several addresses", only.host);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        self.without_members(&answers)
    }

    /// No member has answered.
    fn without_members(&mut self, answers: &Answers) -> io::Result<Round> {
        let (may_form, unidentified) = {
            let listening = self.listening.lock();
            (listening.state != State::Joining, listening.unidentified.clone())
        };
        if may_form && !self.seeds.peers.is_empty() {
            return Ok(
                match formation::decide(&self.seeds.peers, answers, self.credentials.instance, self.voter_count)? {
                    Step::Wait(reason) => Round::Wait(reason),
                    Step::Agree(plan) if self.may_load && plan.me == MemberId(1) && self.plan.is_none() => {
                        Round::Done(Outcome::Load(self.seeds.peers[0].clone()))
                    }
                    Step::Agree(plan) => {
                        plan.write(self.data_dir)?;
                        self.publish_plan(Some(plan));
                        Round::Again
                    }
                    Step::Form => self.plan.clone().map_or(Round::Again, |plan| Round::Done(Outcome::Form(plan))),
                    Step::FormAlone => Round::Done(Outcome::Alone),
                },
            );
        }
        let mut others = answers.iter().filter(|(_, answer)| !discovery::is_own(answer, self.credentials)).peekable();
        if others.peek().is_none() {
            return match unidentified {
                Some(host) => Err(io::Error::new(io::ErrorKind::InvalidInput, fencing::second_cluster_advice(&host))),
                None if self.begun.elapsed() < CONTACT_TIME_MAX => Ok(Round::Wait(String::new())),
                None => Ok(Round::Done(Outcome::Alone)),
            };
        }
        let mut reasons = Vec::new();
        for (endpoint, answer) in others {
            match answer {
                Err(error) if error.kind() == io::ErrorKind::InvalidData && self.is_first_join(endpoint) => {
                    return Err(cannot_join(endpoint, error));
                }
                Err(error) => reasons.push(format!("no answer from {endpoint} ({error})")),
                Ok(_) => reasons.push(format!("{endpoint} is not a member")),
            }
        }
        Ok(Round::Wait(reasons.join(", ")))
    }

    fn publish_plan(&mut self, plan: Option<Plan>) {
        if let State::Empty(founder) = &mut self.listening.lock().state {
            founder.plan = plan.as_ref().map(|plan| plan.members.clone());
        }
        self.plan = plan;
    }

    /// Whether `endpoint` is the setting `join` of a new node. An operator is probably watching, so mistakes are fatal.
    fn is_first_join(&self, endpoint: &Endpoint) -> bool {
        self.seeds.join.as_ref() == Some(endpoint) && self.cluster.is_none()
    }

    /// Members have answered: takes the next step towards joining their cluster.
    async fn approach(&mut self, answers: &Answers, mut members: Vec<(&Endpoint, &MemberInfo)>) -> io::Result<Round> {
        let (first, first_info) = members[0];
        if self.listening.lock().state == State::Standalone {
            let why = format!(
                "{first} is a member of a cluster, but {} has the data of a single node; to join, specify an empty \
                 directory with --data-dir",
                self.data_dir.display()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        if self.plan.is_some() && self.seeds.peers.iter().any(|peer| answers[peer].is_err()) {
            return Ok(Round::Wait(format!(
                "{first} is a member of another cluster than the one that the peers agreed on"
            )));
        }
        let seeded = members.iter().find(|(endpoint, _)| self.seeds.all().any(|seed| seed == *endpoint));
        let cluster = self.cluster.unwrap_or(seeded.map_or(first_info, |(_, info)| info).members.cluster);
        let is_listed = |endpoint: &Endpoint| self.seeds.peers.contains(endpoint) && self.cluster.is_none();
        if let Some((other, _)) = members.iter().find(|(at, info)| info.members.cluster != cluster && is_listed(at)) {
            return Ok(Round::Wait(format!(
                "the nodes in `cluster-peers` belong to different clusters, such as {other}"
            )));
        }
        members.retain(|(_, info)| info.members.cluster == cluster);
        if members.is_empty() {
            return Ok(Round::Wait(format!(
                "{first} belongs to another cluster; if that one was rescued, join it with `--keep-blobs {}`. Do not \
                 empty this node, which may have the only copies of blob files",
                base::hex::encode(&first_info.members.cluster.0)
            )));
        }
        self.hints =
            members.iter().flat_map(|(_, info)| &info.endpoints).map(|(_, endpoint)| endpoint.clone()).collect();
        if self.hints.iter().any(|hint| !answers.contains_key(hint)) {
            // The recorded addresses must be tried, because one of them may reach this process.
            self.hints.extend(answers.keys().filter(|known| answers[known].is_ok()).cloned());
            return Ok(Round::Again);
        }
        let Some(own) = self.own_address(answers) else {
            return Ok(Round::Wait(
                "no entry of `cluster-peers` reaches this node; if it is not listed, set `cluster-host`".into(),
            ));
        };
        // A seed first: the leader may learn its own host from it.
        members.sort_by_key(|(endpoint, _)| self.seeds.all().all(|seed| seed != *endpoint));
        let leader = members.iter().find(|(_, info)| info.leader == Some(info.me));
        let (endpoint, info) =
            match leader.or_else(|| members.iter().find(|(_, info)| is_led_by_old_release(info, answers))) {
                Some(found) => *found,
                None if self.may_load => {
                    return Ok(Round::Wait(
                        "it has no leader at the moment, or is a standby that is not promoted".to_owned(),
                    ));
                }
                None => return Ok(Round::Wait("it has no leader at the moment".to_owned())),
            };
        if self.former.cluster.replace(cluster).is_some_and(|earlier| earlier != cluster) {
            // A survivor was rescued while this node waited.
            self.former.member = None;
        }
        self.former.contacts.clone_from(&self.hints);
        let is_predecessor = |member: &&Member| {
            let reaches_this_node = |at: Endpoint| {
                at == own.endpoint()
                    || answers.get(&at).is_some_and(|answer| discovery::is_own(answer, self.credentials))
            };
            self.former.member == Some(member.id) || Endpoint::of(member).is_some_and(reaches_this_node)
        };
        if let Some(predecessor) = info.members.list().iter().find(is_predecessor) {
            return Ok(self.remove(endpoint, info, predecessor.id).await);
        }
        if self.former.member.is_some_and(|member| !info.members.was_removed(member)) {
            return Ok(Round::Wait(format!("{endpoint} does not know this node's former member")));
        }
        self.join(endpoint, &own).await
    }

    /// The address to join with. `None` while it is unknown whether an entry of `cluster-peers` is this node's.
    fn own_address(&self, answers: &Answers) -> Option<Address> {
        let mut entries =
            self.seeds.peers.iter().filter(|entry| entry.port == self.own.port && !self.is_host_configured);
        match entries.clone().find(|entry| discovery::is_own(&answers[entry], self.credentials)) {
            Some(entry) => Some(Address { host: entry.host.clone(), ..self.own.clone() }),
            // Only the address can tell which member a wiped node was.
            None if self.former.member.is_none() && entries.any(|entry| is_unreachable(&answers[entry])) => None,
            // The directory has the name of another node, so it is a copy of that node's.
            None if self.seeds.peers.contains(&self.own.endpoint()) && !self.is_host_configured => {
                answers[&self.own.endpoint()].is_ok().then(|| Address { host: String::new(), ..self.own.clone() })
            }
            None => Some(self.own.clone()),
        }
    }

    async fn remove(&mut self, leader: &Endpoint, info: &MemberInfo, member: MemberId) -> Round {
        if info.leader != Some(info.me) {
            return Round::Wait(manual_removal(member));
        }
        let removed = async {
            // From now on, the directory must not be opened as that member, even if its damage is repaired. And no
            // member will connect to this node, so without seeds only the marker leads it to its cluster after a crash.
            if self.former.member.is_some() || self.seeds.is_empty() {
                self.former.write(self.data_dir)?;
            }
            let stream = handshake::dial(&leader.host, leader.port, self.credentials, Purpose::Discovery).await?;
            let (cluster, instance) = (info.members.cluster, self.credentials.instance);
            discovery::remove(stream, Removal { cluster, member, instance, requester: Requester::Successor }).await
        };
        match removed.await {
            Ok(()) => {
                self.former.member.get_or_insert(member);
                tracing::warn!(member = member.0, "this node replaces a member whose data was lost or damaged");
                Round::Again
            }
            Err(error) => Round::Wait(format!("this node replaces member {member}, which is not removed yet: {error}")),
        }
    }

    /// The node at `endpoint` has closed the connection: it runs an old release, or has another secret.
    async fn approach_old_release(&mut self, endpoint: &Endpoint) -> io::Result<Round> {
        if let Err(error) = handshake::dial(&endpoint.host, endpoint.port, self.credentials, Purpose::Removal).await {
            self.denial_count += 1;
            if DENIALS_MAX <= self.denial_count && self.is_first_join(endpoint) {
                return Err(cannot_join(endpoint, &error));
            }
            return Ok(Round::Wait(format!("no answer from {endpoint} ({error})")));
        }
        // The secret is right. An old release refuses every request for its status; an interrupted handshake fails once.
        if !is_denied(&discovery::status(endpoint, self.credentials).await) {
            return Ok(Round::Wait(String::new()));
        }
        if self.plan.is_some() || self.listening.lock().state == State::Standalone {
            return Ok(Round::Wait(format!(
                "{endpoint} is a member of a cluster; to join it, empty the data directory"
            )));
        }
        match (self.former.cluster, self.former.member) {
            (Some(cluster), Some(member))
                if !removal::is_known_at(endpoint, self.credentials, cluster, member).await =>
            {
                self.former.write(self.data_dir)?;
                Ok(Round::Wait(manual_removal(member)))
            }
            (_, None) if datadir::data_dir::holds_data(self.data_dir) => Ok(Round::Wait(
                "remove this node's member with `larder cluster remove`, and empty its data directory".into(),
            )),
            _ => self.join(endpoint, &self.own.clone()).await,
        }
    }

    async fn join(&mut self, endpoint: &Endpoint, own: &Address) -> io::Result<Round> {
        self.listening.lock().state = State::Joining;
        if let Some(kept) = self.former.set_aside(self.data_dir)? {
            tracing::warn!(dir = %kept.display(), "the former journal is set aside; delete it when you no longer need it");
        }
        Plan::remove(self.data_dir)?;
        self.plan = None;
        match join::join(self.data_dir, self.credentials, endpoint, own).await {
            Ok(()) => Ok(Round::Done(Outcome::Joined)),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(cannot_join(endpoint, &error)),
            Err(error) => {
                let pause = self.join_pause;
                tracing::warn!("cannot join through {endpoint}: {error}; trying again in {pause:?}");
                tokio::time::sleep(pause).await;
                self.join_pause = JOIN_PAUSE_MAX.min(pause * 2);
                Ok(Round::Again)
            }
        }
    }
}

/// Answers a request for this node's status, and remembers members that take this node for one of them.
fn note_connection(
    listening: &Mutex<Listening>,
    credentials: &Credentials,
    data_dir: &Path,
    stream: Stream,
    source: SocketAddr,
    incoming: Incoming,
) {
    let (mut listening, host) = (listening.lock(), source.ip().to_canonical().to_string());
    match incoming {
        Incoming { purpose: Purpose::Discovery, .. } => {
            let status = Status::new(credentials, listening.state.clone());
            net::tasks::spawn(discovery::serve_status(stream, status, data_dir.to_owned()));
        }
        Incoming { purpose, .. } if !purpose.has_frames() || CONTACTS_MAX <= listening.contacts.len() => {}
        Incoming { peer: Some(peer), .. } => listening.contacts.extend(peer.endpoints(&host)),
        Incoming { peer: None, .. } => listening.unidentified = Some(host),
    }
}

/// Whether the member follows a leader that refuses requests for its status, as an old release does.
fn is_led_by_old_release(info: &MemberInfo, answers: &Answers) -> bool {
    let mut endpoints = info.endpoints.iter().filter(|(member, _)| Some(*member) == info.leader);
    endpoints.any(|(_, endpoint)| answers.get(endpoint).is_some_and(is_denied))
}

/// Whether a name has several IPv4 or several IPv6 addresses. If it stands for all nodes, each would form its own cluster.
async fn has_several_addresses(endpoint: &Endpoint) -> bool {
    let resolved = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port)).await;
    let addresses: BTreeSet<_> = resolved.into_iter().flatten().collect();
    let ipv4_count = addresses.iter().filter(|address| address.is_ipv4()).count();
    1 < ipv4_count.max(addresses.len() - ipv4_count)
}

fn is_denied(answer: &io::Result<Status>) -> bool {
    answer.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

fn is_unreachable(answer: &io::Result<Status>) -> bool {
    answer.is_err() && !is_denied(answer)
}

fn manual_removal(member: MemberId) -> String {
    format!(
        "this node replaces member {member}, but the leader runs an old release; run `larder cluster remove {member}`"
    )
}

fn cannot_join(endpoint: &Endpoint, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot join the cluster of {endpoint}: {error}"))
}
