//! Finds the survivors of a cluster, and sends them requests.
//!
//! The command talks to their cluster ports, with the secret in the data directory. So it needs no leader and no user.

use config::{SettingId, Settings};
use datadir::layout::{SECRET_FILE, dir_of};
use datadir::rescue::{self, Answer, Inventory, Order, REQUEST_TAG, Request};
use datadir::{data_dir, offline};
use net::address::{Address, Endpoint};
use net::handshake::{self, Credentials, Purpose};
use net::tls::{self, Tls};
use node::OpenError;
use replication::{ClusterId, MemberId};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Runtime;

/// Longest wait for an inventory.
const INVENTORY_TIME_MAX: Duration = Duration::from_mins(1);
/// Longest wait for another answer, for which a survivor may read a whole replica.
const ANSWER_TIME_MAX: Duration = Duration::from_mins(30);
/// The failure of a node whose handshake times out.
const SILENT: &str = "it accepts connections but is silent, so it may be frozen";

/// A node that has answered, or the stopped one whose directory the command reads.
#[derive(Clone)]
pub(super) struct Survivor {
    /// `None` if it is stopped.
    pub(super) endpoint: Option<Endpoint>,
    pub(super) inventory: Inventory,
}

impl Survivor {
    pub(super) fn node(&self) -> MemberId {
        self.inventory.node
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.inventory.members.cluster
    }

    /// A sentence if it has a journal of this shard, but cannot tell whose it is.
    pub(super) fn unknown_log(&self, shard: u32) -> Option<String> {
        let node = self.node();
        self.inventory
            .unidentified
            .contains(&shard)
            .then(|| format!("shard {shard}: the log of member {node} is unknown: VOTE or MEMBERS is unreadable"))
    }

    /// Whether both are the same member of the same cluster.
    pub(super) fn is(&self, other: &Inventory) -> bool {
        (self.cluster(), self.node()) == (other.members.cluster, other.node)
    }
}

/// The answers of one round.
#[derive(Default)]
pub(super) struct Survey {
    /// Ordered by their numbers.
    pub(super) survivors: Vec<Survivor>,
    /// A sentence for each node that runs, but has not described itself.
    pub(super) unknown: Vec<String>,
    /// How many of those nodes have not even answered the handshake.
    pub(super) silent_count: usize,
}

/// Asks the nodes that a data directory knows of.
pub(super) struct Surveyor {
    data_dir: PathBuf,
    /// It has logs only if the node is stopped.
    own: Inventory,
    pub(super) is_running: bool,
    /// `None` if there is no secret, as in a backup.
    credentials: Option<Credentials>,
    runtime: Runtime,
}

impl Surveyor {
    pub(super) fn new(settings: &Settings, mut own: Inventory, is_running: bool) -> io::Result<Surveyor> {
        let (data_dir, text) = (settings.data_dir(), |name| settings.text(SettingId::of(name)));
        let secret = match std::fs::read_to_string(data_dir.join(SECRET_FILE)) {
            Ok(stored) => stored.trim().to_owned(),
            Err(_) => text("cluster-secret"),
        };
        let tls = tls::is_between_nodes(settings).then(|| Arc::new(Tls::default()));
        if let Some(Err(error)) = tls.as_ref().map(|tls| tls.load(settings)) {
            // Without other survivors, the rescue needs no certificate.
            eprintln!("larder: {error}");
        }
        let credentials = Credentials::new(&secret, tls)?.with_previous_secret(&text("cluster-previous-secret"));
        own.contacts.extend(Endpoint::parse_list(&text("cluster-peers")).map_err(io::Error::other)?);
        let address = own.members.get(own.node).and_then(|me| me.address.parse::<Address>().ok());
        if let Some(Address { port, .. }) = address.filter(|address| is_running && address.host.is_empty()) {
            own.contacts.push(Endpoint { host: "127.0.0.1".to_owned(), port });
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Surveyor { data_dir, own, is_running, credentials: (!secret.is_empty()).then_some(credentials), runtime })
    }

    /// Asks all nodes that this directory or any survivor knows of.
    pub(super) fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        if !self.is_running {
            survey.survivors.push(Survivor { endpoint: None, inventory: self.own.clone() });
        }
        let (mut asked, mut next) = (BTreeSet::new(), self.own.contacts.clone());
        while !next.is_empty() {
            next.retain(|endpoint| asked.insert(endpoint.clone()));
            for (endpoint, answer) in self.ask_each(std::mem::take(&mut next), &Request::Inventory) {
                match answer {
                    Some(Answer::Inventory(Some(inventory))) if self.is_related(&inventory) => {
                        next.extend(inventory.contacts.iter().cloned());
                        if !survey.survivors.iter().any(|known| known.is(&inventory)) {
                            survey.survivors.push(Survivor { endpoint: Some(endpoint), inventory });
                        }
                    }
                    Some(Answer::Failed(why)) => {
                        survey.silent_count += usize::from(why == SILENT);
                        survey.unknown.push(format!("{endpoint} runs, but its logs are unknown: {why}"));
                    }
                    _ => {}
                }
            }
        }
        survey.survivors.sort_by_key(Survivor::node);
        survey
    }

    /// Whether the node of this directory is among the survivors. A rescue may have given it a new identity.
    pub(super) fn has_found_itself(&self, survey: &Survey) -> bool {
        Inventory::without_logs(&self.data_dir).is_some_and(|own| survey.survivors.iter().any(|one| one.is(&own)))
    }

    /// Whether a node is in this directory's cluster, or only rescues separate them.
    fn is_related(&self, other: &Inventory) -> bool {
        let mut own = self.own.history.formers.iter().map(|former| former.cluster).chain([self.own.members.cluster]);
        own.any(|cluster| cluster == other.members.cluster || other.history.former(cluster).is_some())
    }

    /// Asks several nodes at once. The answer of a node that cannot be reached is `None`.
    pub(super) fn ask_each(&self, endpoints: Vec<Endpoint>, request: &Request) -> Vec<(Endpoint, Option<Answer>)> {
        let Some(credentials) = &self.credentials else { return Vec::new() };
        let spawn = |at: &Endpoint| self.runtime.spawn(exchange(at.clone(), credentials.clone(), request.clone()));
        let tasks: Vec<_> = endpoints.iter().map(spawn).collect();
        endpoints.into_iter().zip(tasks).map(|(at, task)| (at, self.runtime.block_on(task).ok().flatten())).collect()
    }

    /// Has one survivor carry out a request. The error is a sentence.
    pub(super) fn ask(&self, survivor: &Survivor, request: &Request) -> Result<Answer, String> {
        let answer = match &survivor.endpoint {
            Some(endpoint) => self.ask_each(vec![endpoint.clone()], request).pop().and_then(|(_, answer)| answer),
            None => Some(self.answer_here(request).unwrap_or_else(|error| Answer::Failed(error.to_string()))),
        };
        match answer {
            None => Err(format!("member {} no longer answers", survivor.node())),
            Some(Answer::Failed(why)) => Err(format!("member {}: {why}", survivor.node())),
            Some(answer) => Ok(answer),
        }
    }

    /// Carries out a request in the directory of the stopped node.
    pub(super) fn answer_here(&self, request: &Request) -> Result<Answer, OpenError> {
        let data_dir = &self.data_dir;
        match request {
            Request::Inventory => Ok(Answer::Inventory(Some(self.own.clone()))),
            Request::NeededFiles => rescue::needed_files(data_dir).map(Answer::Files),
            Request::StoredFiles => rescue::stored_files(data_dir).map(Answer::Files),
            Request::RescueShard(shard) => {
                datadir::backup::adopt(data_dir)?;
                let (_lock, dir) = (data_dir::lock(data_dir)?, dir_of(data_dir, *shard));
                offline::rescue(&dir, *shard, self.own.node.0)?;
                datadir::backup::raise_versions(&dir).map(|()| Answer::Done)
            }
            Request::Continue(order) => {
                datadir::backup::adopt(data_dir)?;
                data_dir::lock(data_dir).and_then(|_lock| order.store(data_dir))?;
                Order::carry_out(data_dir).map(|()| Answer::Done)
            }
        }
    }
}

async fn exchange(at: Endpoint, credentials: Credentials, request: Request) -> Option<Answer> {
    let mut stream = match handshake::dial(&at.host, at.port, &credentials, Purpose::Discovery).await {
        Ok(stream) => stream,
        Err(error) if handshake::is_handshake_timeout(&error) => return Some(Answer::Failed(SILENT.to_owned())),
        Err(error) => {
            use io::ErrorKind::{InvalidData, PermissionDenied, Unsupported};
            let is_running = matches!(error.kind(), PermissionDenied | InvalidData | Unsupported);
            return is_running.then(|| Answer::Failed(error.to_string()));
        }
    };
    let time_max = if request == Request::Inventory { INVENTORY_TIME_MAX } else { ANSWER_TIME_MAX };
    let answer = async {
        stream.write_u8(REQUEST_TAG).await?;
        rescue::send(&mut stream, &request).await?;
        rescue::receive(&mut stream).await
    };
    Some(match tokio::time::timeout(time_max, answer).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => Answer::Failed(format!("it is stopping, or runs another release ({error})")),
        Err(_) => Answer::Failed("it does not answer in time".to_owned()),
    })
}
