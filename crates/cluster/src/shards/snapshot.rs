//! Sends the files of a shard to a new replica, or to one that is too far behind for the log.
//!
//! ```text
//! leader ─► shard:u32 member:u64 term:u64 index:u64 ─► accepted or refused ─► files, as in `member/copy.rs`
//! ```
//! For shard 0, the connection has a purpose of its own and omits the first two numbers, and `member/copy.rs` is the receiver.
//!
//! # Invariants
//! - A directory is created only for a learner. A voter that has lost its directory has forgotten its vote, and is replaced.
//! - A replica accepts no files with a shorter log than its own.

use super::ShardManager;
use super::replica::dial_replica;
use super::supervisor::{Claim, remove_dir};
use crate::member::coordinator::{Coordinator, dial_member};
use crate::member::copy::{self, ACCEPTED, REFUSED, with_stall_timeout};
use datadir::incoming::{self, INCOMING};
use datadir::layout::{dir_of, member_in};
use datadir::offline;
use env::{Clock, RealClock, RealDisk, RealEntropy};
use net::handshake::Purpose;
use net::stream::Stream;
use net::tasks::run_blocking;
use node::cluster::Cluster;
use node::cluster::files::write_member_identity;
use replication::{LogEnd, MemberId, Role, VOTE_PATH};
use service::Server;
use sharding::{era_of, node_of};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Pause before a member is sent another snapshot. It needs time to open the last one, and to report that.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Sends a member a snapshot in the background, unless one is on its way.
pub(crate) fn offer(server: &Arc<Server>, to: MemberId) {
    let (server, shards) = (Arc::clone(server), Arc::clone(ShardManager::of(server)));
    let Ok(coordinator) = shards.coordinator() else { return };
    if !shards.receivers.lock().insert((server.shard(), to)) {
        return;
    }
    net::tasks::spawn_on(&coordinator.runtime.clone(), async move {
        if let Err(error) = send(&coordinator, &server, to).await {
            tracing::debug!(shard = server.shard(), member = to.0, %error, "cannot send a snapshot");
        }
        tokio::time::sleep(REPEAT_AFTER).await;
        shards.receivers.lock().remove(&(server.shard(), to));
    });
}

async fn send(coordinator: &Coordinator, server: &Server, to: MemberId) -> io::Result<()> {
    let (node, shard, generation) = (&server.node, server.shard(), server.node.journal.generation());
    let last = node.cluster.as_ref().and_then(Cluster::view).ok_or(io::ErrorKind::Interrupted)?.last;
    let mut stream = match shard {
        0 => dial_member(coordinator.cluster(), to, &coordinator.credentials, Purpose::Copy).await?,
        _ => dial_replica(coordinator, shard, to, Purpose::ShardCopy).await?,
    };
    stream.write_all(&[last.term.to_be_bytes(), last.index.to_be_bytes()].concat()).await?;
    stream.flush().await?;
    if with_stall_timeout(stream.read_u8()).await? != ACCEPTED || node.journal.generation() != generation {
        return Ok(());
    }
    if shard == 0 {
        tracing::info!(member = to.0, "a member is too far behind for the log; sending it a snapshot");
        return copy::send_files(coordinator, &mut stream, to).await;
    }
    let replica = ShardManager::of(server).replica(shard).filter(|replica| Arc::ptr_eq(replica.node(), node));
    replica.ok_or(io::ErrorKind::Interrupted)?;
    let files = tokio::task::block_in_place(|| node.copy_files())?;
    copy::send_copied(node, files, &mut stream, &|_| {}).await
}

/// Receives a snapshot from the leader of a shard. The supervisor opens it.
pub(crate) async fn receive(coordinator: &Arc<Coordinator>, mut stream: Stream) -> io::Result<()> {
    let (shard, member) = (stream.read_u32().await?, MemberId(stream.read_u64().await?));
    let theirs = LogEnd { term: stream.read_u64().await?, index: stream.read_u64().await? };
    let (shards, dir) = (ShardManager::of(&coordinator.server), dir_of(&coordinator.data_dir, shard));
    let (open, stored) = (shards.replica(shard), member_in(&dir));
    let is_wanted = match (&open, stored) {
        (Some(open), _) => open.member() == member && open.cluster().cached_view().last <= theirs,
        // The supervisor deletes an earlier replica, or opens this one.
        (None, stored) => stored.is_none(),
    };
    let is_wanted = is_wanted && node_of(member) == coordinator.cluster().me().0 && !shards.map().is_canceled(shard);
    let Some(claim) = is_wanted.then(|| Claim::new(shards, shard, stored)).flatten() else {
        return stream.write_u8(REFUSED).await;
    };
    if member_in(&dir) != stored {
        return stream.write_u8(REFUSED).await;
    }
    stream.write_u8(ACCEPTED).await?;
    stream.flush().await?;
    let received = async {
        if open.is_none() {
            // A replica whose number is unreadable may have writes that the rescued one lacks.
            if 0 < era_of(member.0) && dir.join(VOTE_PATH).exists() {
                offline::set_aside(&coordinator.data_dir, &dir, shard)?;
            }
            remove_dir(&dir)?;
            std::fs::create_dir_all(&dir)?;
        }
        copy::receive_files(&mut stream, &dir).await?;
        let Some(replica) = open.clone() else { return create(coordinator, &dir, member) };
        shards.remove_replica(shard);
        // It has gone on voting meanwhile.
        match run_blocking(move || replica.close(false)).await {
            Some(own) if own <= theirs => incoming::mark_complete(&dir),
            _ => Err(io::Error::other("this replica's log is ahead of the snapshot")),
        }
    };
    let received = received.await;
    if received.is_err() && open.is_none() {
        remove_dir(&dir)?;
    }
    drop(claim);
    received?;
    stream.write_u8(ACCEPTED).await?;
    stream.flush().await
}

/// Makes the received files those of a new replica.
fn create(coordinator: &Coordinator, dir: &Path, member: MemberId) -> io::Result<()> {
    let members = incoming::received_members(dir)?;
    if members.role(member) != Some(Role::Learner) {
        return Err(io::Error::other("this node has lost the replica"));
    }
    let (partition_count, now) = (coordinator.node.manifest.partition_count, RealClock::new().wall_ms());
    write_member_identity(&RealDisk::open(dir)?, INCOMING, member, &members, partition_count, now, &RealEntropy)?;
    incoming::mark_complete(dir)?;
    dir.ancestors().skip(1).take(2).try_for_each(|parent| env::sync_dir(parent).map(drop))
}
