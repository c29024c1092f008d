//! Implements [`Router`], through which `service` reaches the leaders of shards.

use super::messages::redirect;
use super::{ShardManager, protocols, to_shard, unblock};
use crate::forwarding;
use base::{DB_COUNT, DbId};
use config::Port;
use engine::host::Unblock;
use engine::messages::channels::Receiver;
use engine::shards::ShardsView;
use engine::waiting::ClientNode;
use keyspace::shard::stats::{DbStats, KeyspaceStats};
use net::future::BoxFuture;
use net::rpc::Kind;
use placement::NodeId;
use routing::call::{Answer, Call, Failure};
use routing::ticket::Question;
use service::Server;
use service::executor::Executor;
use service::forwarding::{ForwardResult, Forwarder};
use service::hooks::{ReachError, Router};
use service::protocol::Leader;
use service::server::forwarded_client::ForwardedClient;
use service::shards::databases::Topic;
use service::socket::Socket;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::task::AbortHandle;

impl Router for ShardManager {
    fn call<'f>(
        &'f self,
        call: &'f Call,
        cancel: BoxFuture<'f, ()>,
    ) -> BoxFuture<'f, Result<(NodeId, Answer), Failure>> {
        Box::pin(ShardManager::call(self, call, cancel))
    }

    fn unwatch(&self, node: NodeId, token: u64) {
        ShardManager::unwatch(self, node, token);
    }

    fn monitor_node(&self, node: NodeId) -> Arc<ClientNode> {
        ShardManager::monitor_node(self, node)
    }

    fn unblock(&self, client: u64, how: Unblock) -> BoxFuture<'_, bool> {
        Box::pin(unblock::send(self, client, how))
    }

    fn await_messages(&self, shard: u32) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            if let Some(replica) = self.replica(shard) {
                return replica.relay.await_sent().await;
            }
            let Some((relay, server)) = self.main_relay.get().zip(self.main()).filter(|_| shard == 0) else {
                return true;
            };
            self.subscriptions.await_confirmed(&server).await;
            relay.await_sent().await
        })
    }

    fn list_client(
        &self,
        node: NodeId,
        client: u64,
        profile: Vec<u8>,
        in_use: Arc<tokio::sync::Mutex<()>>,
    ) -> BoxFuture<'_, Option<AbortHandle>> {
        Box::pin(ShardManager::list_client(self, node, client, profile, in_use))
    }

    fn meter(&self, usage: Vec<u8>) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(ShardManager::meter(self, usage))
    }

    fn next_part(&self, node: NodeId, client: u64) -> BoxFuture<'_, Option<Answer>> {
        Box::pin(ShardManager::next_part(self, node, client))
    }

    fn remote_receiver(&self, client: u64) -> BoxFuture<'_, Option<Arc<dyn Receiver>>> {
        Box::pin(async move { redirect::open(self.main()?, client).await })
    }

    fn share_script(&self, text: Option<&[u8]>) {
        if let Some(relay) = self.main_relay.get() {
            relay.outbox.add_script(text);
        }
    }

    fn leader_of(&self, shard: u32) -> Option<NodeId> {
        ShardManager::leader_of(self, shard)
    }

    fn ask_for_sample(&self, node: NodeId) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move { self.ask(node, Kind::Sample, Vec::new()).await.ok() })
    }

    fn is_majority(&self, shard: u32, follower_count: usize) -> bool {
        self.reports.read().led(shard).is_some_and(|led| {
            let lacking_count = led.lead.members.list.len().saturating_sub(follower_count + 1);
            2 * lacking_count < led.lead.members.nodes(true).len()
        })
    }

    fn is_down(&self, shard: u32) -> bool {
        ShardManager::is_down(self, shard)
    }

    fn reach_leader<'f>(
        &self,
        main: &'f Arc<Server>,
        db: DbId,
        login: &'f ForwardedClient,
    ) -> BoxFuture<'f, Result<Leader, ReachError>> {
        Box::pin(super::proxies::reach_leader(main, db, login))
    }

    fn open_proxies<'f>(&self, server: &'f Server) -> BoxFuture<'f, Option<BTreeSet<u64>>> {
        Box::pin(super::poll::open_proxies(server))
    }

    fn has_restarted<'f>(&self, server: &'f Server) -> BoxFuture<'f, bool> {
        Box::pin(super::poll::has_restarted(server))
    }

    fn ask_about_ticket(&self, shard: u32, question: Question) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let answer = self.ask_while_leading(self.leader_of(shard)?, shard, question).await;
            answer.filter(|answer| !answer.is_empty())
        })
    }

    fn ask_leader<'f>(&'f self, db: DbId, topic: Topic, body: &'f [u8]) -> BoxFuture<'f, Result<Vec<u8>, ReachError>> {
        Box::pin(ShardManager::ask_leader(self, db, topic, body))
    }

    fn tell_leader<'f>(&'f self, port: Port, message: &'f [u8]) -> BoxFuture<'f, ()> {
        Box::pin(protocols::send(self, port, message))
    }

    fn view(&self) -> Option<ShardsView> {
        ShardManager::view(self)
    }

    fn held_databases(&self, own: u32, figures: &KeyspaceStats) -> [DbStats; DB_COUNT] {
        ShardManager::held_databases(self, own, figures)
    }

    fn whole_databases(&self, own: Option<u32>, figures: &KeyspaceStats) -> [(DbStats, Vec<u32>); DB_COUNT] {
        ShardManager::whole_databases(self, own, figures)
    }

    fn count_refusal(&self, db: DbId, error: &engine::Error) {
        self.trials.count(db, error);
    }

    fn count_reordered(&self, db: DbId) {
        self.trials.count_reordered(db);
    }
}

/// Forwards connections to the leader of shard 0, or of their database.
pub(crate) struct ToLeader;

impl Forwarder for ToLeader {
    fn forward<'f>(
        &self,
        executor: &'f mut Executor,
        socket: &'f mut Socket,
        port: Port,
        input: &'f mut Vec<u8>,
    ) -> BoxFuture<'f, ForwardResult> {
        Box::pin(forwarding::forward(executor, socket, port, input))
    }

    fn forward_to_shard<'f>(
        &self,
        executor: &'f mut Executor,
        socket: Socket,
        target: (Port, DbId),
        input: Vec<u8>,
    ) -> BoxFuture<'f, Result<(), Box<(Socket, ReachError)>>> {
        Box::pin(to_shard::forward_to_shard(executor, socket, target, input))
    }
}
