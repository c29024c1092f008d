//! Decides which nodes get the messages, events and invalidations of a replica, and when a publisher may get its reply.
//!
//! A reply waits until all nodes have the message. A node that takes longer than a second is *stalled*: replies no longer wait
//! for it until it is less than a second behind, and all nodes learn that. If this leader fails before it has caught up, the next one has it close its subscribers.

use super::journaled;
use super::packet::{Group, put_changes, put_message, unsubscribed_item};
use super::stream::{Siblings, Stream, Tenure};
use crate::shards::ShardManager;
use crate::shards::subscriptions::REPLY_DELAY_MAX;
use base::DbId;
use clients::ClientRegistry;
use engine::messages::channels::each_message;
use futures_util::future::join_all;
use journal::Position;
use keyspace::shard::events::{CommitReport, Interests, Notice, RecordId};
use parking_lot::Mutex;
use placement::NodeId;
use service::Server;
use service::readiness::has_cluster_mode;
use service::shards::LEADER_WAIT_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// A commit index becomes the horizon after this long, because a record is appended just before its messages are added.
const HORIZON_DELAY: Duration = Duration::from_secs(1);
/// Most bytes of scripts that a node gets after its start.
const SCRIPTS_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
struct State {
    tenure: Tenure,
    /// The next horizon, and when it was the commit index.
    next: Option<(u64, Instant)>,
    /// The nodes that have lost messages of the previous leader, until their streams know that.
    gaps: Vec<NodeId>,
    /// The nodes that may have restarted while this one did not lead.
    without_scripts: BTreeSet<NodeId>,
    streams: BTreeMap<NodeId, (Arc<Stream>, AbortHandle)>,
}

/// The streams of one replica.
pub(in crate::shards) struct Outbox {
    server: Weak<Server>,
    runtime: Handle,
    state: Mutex<State>,
}

/// The items of some notices for each node that has subscribers.
fn items_by_node(
    server: &Server,
    interests: Interests,
    notices: &[Notice],
    has_record: bool,
) -> BTreeMap<NodeId, Vec<u8>> {
    let channels = server.clients.channels();
    let me = server.main().member();
    let mut items = BTreeMap::<NodeId, Vec<u8>>::new();
    each_message(interests, notices, |kind, channel, message, event_db| {
        let master =
            me.filter(|_| event_db == Some(DbId(0)) && server.shard() != 0 && has_cluster_mode(&server.settings));
        let own = me.filter(|_| channels.receiver_count(kind, channel) != 0);
        for node in channels.remote().nodes_of(kind, channel).into_iter().chain(own) {
            put_message(items.entry(node).or_default(), kind, master, channel, message);
        }
    });
    if let Some(&Notice::Unsubscribed { client, token }) =
        notices.iter().find(|notice| matches!(notice, Notice::Unsubscribed { .. }))
        && let node = ClientRegistry::member_of(client).0
        // Without a record, the transaction may be repeated after a failover, and then fail.
        && (has_record || items.contains_key(&node))
    {
        items.entry(node).or_default().splice(..0, unsubscribed_item(client, token));
    }
    items
}

impl Outbox {
    pub(in crate::shards) fn new(server: &Arc<Server>) -> Arc<Outbox> {
        Arc::new(Outbox { server: Arc::downgrade(server), runtime: Handle::current(), state: Mutex::default() })
    }

    /// Calls `work` with the state in the present or last tenure. The first call in a tenure precedes its first journaled message.
    fn with_state<R>(&self, server: &Server, work: impl FnOnce(&mut State) -> R) -> R {
        let state = &mut *self.state.lock();
        let epoch = server.leader_epoch().last_led();
        if state.tenure.epoch != epoch {
            let horizon = server.node.cluster.as_ref().map_or(0, node::cluster::Cluster::commit_index);
            state.tenure = Tenure { epoch, term: server.node.journal.term(), horizon };
            state.next = None;
            state.streams.values().for_each(|(stream, _)| stream.touch(state.tenure, false));
        }
        work(state)
    }

    /// The stream to a node. Its first use starts its task.
    fn stream<'s>(self: &Arc<Self>, server: &Arc<Server>, state: &'s mut State, node: NodeId) -> &'s Stream {
        let start = || {
            let stream = Arc::<Stream>::default();
            stream.touch(state.tenure, false);
            let own = Arc::clone(&stream);
            let server = Arc::clone(server);
            let outbox = Arc::clone(self);
            let task = net::tasks::spawn_on(&self.runtime, async move {
                tokio::select! {
                    () = own.run(&server, node, &*outbox) => {}
                    () = server.await_closed() => {}
                }
            });
            (stream, task.abort_handle())
        };
        &state.streams.entry(node).or_insert_with(start).0
    }

    /// See [`Listener::to_journal`](keyspace::shard::events::Listener::to_journal).
    pub(in crate::shards) fn to_journal(
        &self,
        server: &Server,
        record: RecordId,
        interests: Interests,
        notices: &[Notice],
    ) -> Option<Vec<u8>> {
        let items = Some(items_by_node(server, interests, notices, true)).filter(|items| !items.is_empty())?;
        self.with_state(server, |_| ());
        Some(journaled::encode(record, &items, server.node.journal.refusal().is_some()))
    }

    /// Adds what a transaction reports. One lock covers all streams, so all nodes get messages in the same order.
    pub(in crate::shards) fn add(self: &Arc<Self>, server: &Arc<Server>, report: &CommitReport<'_>) {
        let items = items_by_node(server, report.interests, report.notices, report.record.is_some());
        let has_changes = report.interests.wants_changes() && (report.flushes || !report.changes.is_empty());
        let mut trackers =
            if has_changes { ShardManager::of(server).subscriptions.tracking_nodes() } else { Vec::new() };
        // Shard 0 has already told the clients of this node.
        trackers.extend(server.main().member().filter(|_| has_changes && server.shard() != 0));
        if items.is_empty() && trackers.is_empty() {
            return;
        }
        let message = report.notices.iter().find_map(|notice| match notice {
            Notice::Message(message) => Some(message),
            Notice::Event(_) | Notice::Unsubscribed { .. } => None,
        });
        let group = match (report.record, message) {
            (Some(record), _) => Group::Journaled(record),
            (None, Some(message)) if message.number != 0 => {
                Group::Numbered { client: report.origin, number: message.number }
            }
            (None, _) => Group::Plain,
        };
        let mut changes = Vec::new();
        if !trackers.is_empty() {
            put_changes(&mut changes, report);
        }
        // A whole database behaves as one server: what a write causes precedes every reply that follows the write's own.
        let is_whole = server.shard() == 0;
        self.with_state(server, |state| {
            let tenure = state.tenure;
            for (node, items) in &items {
                self.stream(server, state, *node).add(
                    tenure,
                    (group, items),
                    report.revealed,
                    is_whole || message.is_some(),
                );
            }
            for node in trackers {
                let is_own = ClientRegistry::member_of(report.origin).0 == node;
                self.stream(server, state, node).add(
                    tenure,
                    (Group::Plain, &changes),
                    report.revealed,
                    is_whole || is_own,
                );
            }
        });
    }

    /// See [`engine::Host::share_script`].
    pub(in crate::shards) fn add_script(&self, text: Option<&[u8]>) {
        let Some(server) = self.server.upgrade() else { return };
        let group = text.map_or((Group::ScriptFlush, &[][..]), |text| (Group::Script, text));
        self.with_state(&server, |state| {
            for (_, (stream, _)) in state.streams.iter().filter(|(node, _)| Some(**node) != server.member()) {
                stream.add(state.tenure, group, Position::ZERO, true);
            }
        });
    }

    /// Sends the scripts to a node that may have restarted, once this one leads.
    pub(in crate::shards) fn add_scripts_for(self: &Arc<Self>, node: NodeId) {
        let Some(server) = self.server.upgrade().filter(|server| server.leader_epoch().leads()) else {
            self.state.lock().without_scripts.insert(node);
            return;
        };
        // They are read under the lock, so none follows the SCRIPT FLUSH that has removed it.
        self.with_state(&server, |state| {
            let tenure = state.tenure;
            for script in server.scripts().recent(SCRIPTS_BYTES_MAX) {
                self.stream(&server, state, node).add(tenure, (Group::Script, &script.body), Position::ZERO, false);
            }
        });
    }

    /// Follows the members and the commit index. Call it several times a second.
    pub(in crate::shards) fn follow(self: &Arc<Self>, members: &[NodeId]) {
        let Some(server) = self.server.upgrade() else { return };
        for (_, (stream, task)) in self.state.lock().streams.extract_if(.., |node, _| !members.contains(node)) {
            task.abort();
            stream.progress.send_modify(|progress| progress.done = u64::MAX);
        }
        let Some(cluster) = server.node.cluster.as_ref().filter(|cluster| cluster.serves()) else { return };
        let restarted = std::mem::take(&mut self.state.lock().without_scripts);
        members.iter().filter(|node| restarted.contains(node)).for_each(|node| self.add_scripts_for(*node));
        self.with_state(&server, |state| {
            let gaps = std::mem::take(&mut state.gaps);
            let tenure = state.tenure;
            for node in members {
                let stream = self.stream(&server, state, *node);
                if !gaps.is_empty() {
                    stream.touch(tenure, gaps.contains(node));
                }
            }
            if let Some((index, _)) = state.next.take_if(|(_, at)| HORIZON_DELAY <= at.elapsed()) {
                state.tenure.horizon = index;
                state.streams.values().for_each(|(stream, _)| stream.touch(state.tenure, false));
            }
            if state.next.is_none() && state.tenure.horizon < cluster.commit_index() {
                state.next = Some((cluster.commit_index(), Instant::now()));
            }
        });
    }

    /// Has a packet sent to some nodes, if this node leads.
    pub(in crate::shards) fn touch(&self, is_meant: impl Fn(NodeId) -> bool, has_gap: bool) {
        let Some(server) = self.server.upgrade().filter(|server| server.leader_epoch().leads()) else { return };
        self.with_state(&server, |state| {
            let streams = state.streams.iter().filter(|(node, _)| is_meant(**node));
            streams.for_each(|(_, (stream, _))| stream.touch(state.tenure, has_gap));
        });
    }

    /// Waits until the responsive nodes have the messages so far. Returns false if this node is cut off.
    pub(in crate::shards) async fn await_sent(&self) -> bool {
        let pending = |(stream, _): &(Arc<Stream>, AbortHandle)| {
            let progress = *stream.progress.borrow();
            (progress.done < progress.added).then(|| (Arc::clone(stream), progress.added))
        };
        let streams: Vec<_> = self.state.lock().streams.values().filter_map(pending).collect();
        let sent = join_all(streams.iter().map(|(stream, wanted)| self.await_stream(stream, *wanted)));
        timeout(LEADER_WAIT_MAX, sent).await.is_ok()
    }

    async fn await_stream(&self, stream: &Stream, wanted: u64) {
        let mut progress = stream.progress.subscribe();
        let ended = progress.wait_for(|progress| wanted <= progress.done || progress.is_skipped());
        drop(timeout(REPLY_DELAY_MAX, ended).await); // The progress tells what has happened.
        let seen = *progress.borrow();
        if wanted <= seen.done {
            return;
        }
        // Only a leader may cease to wait. Otherwise the fault may be this node's, and no other would learn who lacks the message.
        if !seen.is_stalled() && !self.is_confirmed_leader().await {
            return drop(progress.wait_for(|progress| wanted <= progress.done).await);
        }
        stream.progress.send_modify(|progress| {
            progress.excused = progress.excused.max(wanted);
            progress.is_prompt &= wanted <= progress.done;
        });
        if !seen.is_stalled() {
            drop(timeout(REPLY_DELAY_MAX, self.announce_and_wait()).await); // A majority has just answered.
        }
    }

    /// Waits until the stalled nodes that are reachable have caught up, and all nodes know that. Gives up after a second.
    pub(in crate::shards) async fn await_caught_up(&self) {
        let mut streams: Vec<_> =
            self.state.lock().streams.values().map(|(stream, _)| stream.progress.subscribe()).collect();
        streams.retain(|progress| progress.borrow().excused != 0);
        if streams.is_empty() || !self.server.upgrade().is_some_and(|server| server.leader_epoch().leads()) {
            return;
        }
        let caught_up = async {
            for mut progress in streams {
                drop(progress.wait_for(|progress| progress.is_failing || !progress.is_stalled()).await);
            }
            self.announce_and_wait().await;
        };
        drop(timeout(REPLY_DELAY_MAX, caught_up).await); // A node that stays behind closes its subscribers' connections.
    }

    async fn is_confirmed_leader(&self) -> bool {
        let Some(server) = self.server.upgrade() else { return false };
        let Some(cluster) = &server.node.cluster else { return false };
        cluster.confirm_leadership().await.is_ok()
    }

    /// Waits until the nodes that answer know which ones are stalled.
    async fn announce_and_wait(&self) {
        let mut waits = Vec::new();
        {
            let state = self.state.lock();
            for (stream, _) in state.streams.values() {
                stream.add(state.tenure, (Group::Plain, &[]), Position::ZERO, true);
                waits.push((stream.progress.subscribe(), stream.progress.borrow().added));
            }
        }
        for (mut progress, wanted) in waits {
            drop(progress.wait_for(|progress| wanted <= progress.done || progress.is_skipped()).await);
        }
    }
}

impl Siblings for Outbox {
    fn stalled(&self) -> Vec<NodeId> {
        let state = self.state.lock();
        state
            .streams
            .iter()
            .filter(|(_, (stream, _))| stream.progress.borrow().is_stalled())
            .map(|(node, _)| *node)
            .collect()
    }

    fn announce(&self) {
        self.touch(|_| true, false);
    }

    fn note_gaps(&self, nodes: &[NodeId]) {
        if !nodes.is_empty() {
            self.state.lock().gaps.extend(nodes);
        }
    }
}
