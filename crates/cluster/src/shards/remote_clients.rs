//! Has the leader of shard 0 list and meter a client of this node, and fetches the parts of its large replies.
//!
//! Deliberately not here: the leader's part (`service::shards::remote_clients`).

use super::ShardManager;
use engine::host::Clients;
use net::rpc::{Kind, Request};
use placement::NodeId;
use replication::MemberId;
use routing::call::Answer;
use service::shards::LEADER_WAIT_MAX;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Ends a listing when it is dropped, even if its request was answered.
struct Listed(Request);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl ShardManager {
    /// See [`Router::list_client`](service::hooks::Router::list_client).
    pub(super) async fn list_client(
        &self,
        node: NodeId,
        client: u64,
        profile: Vec<u8>,
        in_use: Arc<tokio::sync::Mutex<()>>,
    ) -> Option<AbortHandle> {
        let coordinator = self.coordinator().ok()?;
        let mut listed =
            Listed(self.send_while_leading(&coordinator, (0, node), Kind::ListClient, profile.into()).await?);
        let task = net::tasks::spawn(async move {
            let replaced = async {
                coordinator.cluster().await_new_leader(MemberId(node)).await;
                // A large reply of the former leader may still be on its way.
                sleep(CHECK_INTERVAL).await;
                drop(in_use.lock().await);
            };
            tokio::select! {
                answer = listed.0.answer() => if answer.is_ok_and(|answer| answer == [1]) {
                    coordinator.server.clients.kill(client);
                },
                () = replaced => {}
            }
            drop(listed);
        });
        Some(task.abort_handle())
    }

    /// See [`Router::meter`](service::hooks::Router::meter).
    pub(super) async fn meter(&self, usage: Vec<u8>) -> Option<Vec<u8>> {
        let coordinator = self.coordinator().ok()?;
        let leader = coordinator.cluster().leader().filter(|_| coordinator.server.has_quorum())?;
        tokio::select! {
            answer = timeout(LEADER_WAIT_MAX / 2, coordinator.ask(leader.0, Kind::Meter, usage)) => answer.ok()?.ok(),
            _ = coordinator.cluster().await_new_leader(leader) => None,
        }
    }

    /// See [`Router::next_part`](service::hooks::Router::next_part).
    pub(super) async fn next_part(&self, node: NodeId, client: u64) -> Option<Answer> {
        let coordinator = self.coordinator().ok()?;
        let failed = async {
            let mut without = Duration::ZERO;
            while without < LEADER_WAIT_MAX / 2 {
                sleep(CHECK_INTERVAL).await;
                let leads = coordinator.server.has_quorum() && self.leader_of(0) == Some(node);
                without = if leads { Duration::ZERO } else { without + CHECK_INTERVAL };
            }
        };
        tokio::select! {
            answer = coordinator.ask(node, Kind::NextPart, client.to_le_bytes().to_vec()) => Answer::decode(answer.ok()?, 0).ok(),
            () = failed => None,
        }
    }
}
