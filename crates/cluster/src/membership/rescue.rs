//! A running survivor answers `larder cluster rescue`.
//!
//! Deliberately not here: the messages and the changes to the directory ([`datadir::rescue`]), and the plan (`tools`).
//!
//! Invariant: a replica that has a leader is never rescued, because a lost node may have returned since the survey.

use crate::member::coordinator::Coordinator;
use crate::shards::ShardManager;
use datadir::rescue::{self, Answer, Inventory, OpenLog, Order, Request};
use net::stream::Stream;
use node::cluster::Cluster;
use replication::Role;
use std::error::Error;
use std::fmt;
use std::io;
use std::path::Path;
use tokio::task::block_in_place;

type Outcome = Result<Answer, Box<dyn Error + Send + Sync>>;

/// Why this node refuses a request. `Display` is sent to the tool.
#[derive(Debug)]
enum Refusal {
    Unreadable,
    Rejoining,
    OtherCluster,
    Leaving,
    NoReplica(u32),
    HasLeader(u32),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Unreadable => f.write_str("its member files cannot be read"),
            Refusal::Rejoining => f.write_str("it waits to rejoin its cluster"),
            Refusal::OtherCluster => f.write_str("it belongs to another cluster"),
            Refusal::Leaving => f.write_str("it is already leaving its cluster"),
            Refusal::NoReplica(shard) => write!(f, "it has no replica of shard {shard}"),
            Refusal::HasLeader(shard) => write!(f, "shard {shard} has a leader again"),
        }
    }
}

impl Error for Refusal {}

/// Answers one request to a member.
pub(super) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let request = rescue::receive(&mut stream).await?;
    let outcome = block_in_place(|| answer(coordinator, &request));
    let restarts = matches!(request, Request::Continue(_)) && outcome.is_ok();
    let sent = reply(&mut stream, outcome).await;
    if restarts {
        // Every connection and task of a member is bound to the ID of its cluster.
        tracing::warn!("restarting as a member of the rescued cluster");
        coordinator.server.process.restart();
    }
    sent
}

/// Answers one request to a node that waits to join. It may still have the longest log of a shard.
pub(super) async fn serve_rejoining(data_dir: &Path, mut stream: Stream) -> io::Result<()> {
    let request = rescue::receive(&mut stream).await?;
    let outcome = block_in_place(|| match request {
        Request::Inventory => {
            let inventory = Inventory::read(data_dir, |_| None);
            if inventory.is_none() && rescue::has_journals(data_dir) {
                return Err(Refusal::Unreadable.into());
            }
            Ok(Answer::Inventory(inventory.map(|inventory| Inventory { is_rejoining: true, ..inventory })))
        }
        Request::StoredFiles => Ok(Answer::Files(rescue::stored_files(data_dir)?)),
        _ => Err(Refusal::Rejoining.into()),
    });
    reply(&mut stream, outcome).await
}

async fn reply(stream: &mut Stream, outcome: Outcome) -> io::Result<()> {
    rescue::send(stream, &outcome.unwrap_or_else(|error| Answer::Failed(error.to_string()))).await
}

fn answer(coordinator: &Coordinator, request: &Request) -> Outcome {
    Ok(match request {
        Request::Inventory => Answer::Inventory(Some(inventory(coordinator)?)),
        Request::NeededFiles => Answer::Files(rescue::needed_files(&coordinator.data_dir)?),
        Request::StoredFiles => Answer::Files(rescue::stored_files(&coordinator.data_dir)?),
        Request::RescueShard(shard) => {
            check_leaderless(coordinator, *shard)?;
            crate::shards::rescue::rescue(coordinator, *shard)?;
            Answer::Done
        }
        Request::Continue(order) => return accept(coordinator, order),
    })
}

fn inventory(coordinator: &Coordinator) -> Result<Inventory, Refusal> {
    let shards = ShardManager::of(&coordinator.server);
    let log_of =
        |cluster: &Cluster| cluster.view().map(|view| OpenLog { end: view.last, has_leader: view.leader.is_some() });
    let open =
        |shard| if shard == 0 { log_of(coordinator.cluster()) } else { log_of(shards.replica(shard)?.cluster()) };
    let mut inventory = Inventory::read(&coordinator.data_dir, open).ok_or(Refusal::Unreadable)?;
    inventory.shards = shards.map().active().map(|(shard, _)| shard).collect();
    inventory.contacts.extend(coordinator.identity.book.learned());
    inventory.contacts.extend(coordinator.seeds.all().cloned());
    Ok(inventory)
}

fn check_leaderless(coordinator: &Coordinator, shard: u32) -> Result<(), Refusal> {
    match inventory(coordinator)?.log(shard) {
        None => Err(Refusal::NoReplica(shard)),
        Some(log) if log.has_leader => Err(Refusal::HasLeader(shard)),
        Some(_) => Ok(()),
    }
}

/// Stores an order for the next start.
fn accept(coordinator: &Coordinator, order: &Order) -> Outcome {
    let identity = &coordinator.identity;
    if order.history.former(identity.cluster).is_none() {
        return Err(Refusal::OtherCluster.into());
    }
    if order.is_listed && order.members.role(identity.member) == Some(Role::Voter) {
        check_leaderless(coordinator, 0)?;
    }
    // Of two commands at the same time, only one succeeds.
    if !coordinator.begin_leaving() {
        return Err(Refusal::Leaving.into());
    }
    if let Err(error) = order.store(&coordinator.data_dir) {
        coordinator.is_leaving.store(false, std::sync::atomic::Ordering::Release);
        return Err(error.into());
    }
    coordinator.cluster().withdraw();
    Ok(Answer::Done)
}
