//! What a client of a whole database needs of the leader of shard 0, while its session stays on another node (ADR 0072).
//!
//! With its first command for the leader, it is either redirected there, or becomes the leader's
//! [remote client](crate::shards::remote_clients). A remote client is no longer redirected, and reads from the leader, so that it sees its own writes at
//! any consistency level.

use super::Dispatcher;
use crate::executor::{Executor, Origin};
use crate::readiness::has_cluster_mode;
use crate::socket::End;
use engine::acl::Account;
use engine::footprint::Footprint;
use engine::placement::Placement;
use engine::route::State;
use engine::run::Resolved;
use engine::{Error, Flags, Group, Scope};
use keyspace::Needs;
use placement::NodeId;
use routing::call::Outcome;
use routing::remote_client::Profile;
use std::sync::Arc;
use tokio::task::AbortHandle;
use wire::args::Args;

/// Keeps a client in the leader's list.
pub(super) struct Listing {
    node: NodeId,
    task: AbortHandle,
    in_use: Arc<tokio::sync::Mutex<()>>,
    user: Arc<Account>,
    is_outdated: bool,
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Executor {
    /// Whether a command begins a debugging session, for which the leader needs the connection itself.
    pub(super) fn begins_debugging(&self, resolved: &Resolved) -> bool {
        self.session.debugs.is_some()
            && self.uses_whole_database()
            && resolved.spec.scope == Scope::Script
            && matches!(resolved.spec.route.state, State::ScriptText { .. })
    }

    /// The token under which the leader of shard 0 has all keys that this client watches.
    pub(crate) fn main_watch_token(&self) -> Option<u64> {
        let shards = &self.routing.as_ref()?.watch.as_ref()?.shards;
        shards.get(&0).filter(|_| shards.len() == 1).map(|watch| watch.token)
    }

    /// Removes this client from the leader's list, until its next call.
    pub(crate) fn end_listing(&mut self) {
        self.routing.iter_mut().for_each(|routing| routing.listing = None);
    }

    #[inline]
    fn listing(&self) -> Option<&Listing> {
        self.routing.as_ref()?.listing.as_ref()
    }

    /// Whether the leader of shard 0 lists this client.
    #[inline]
    pub(super) fn is_listed_by_leader(&self) -> bool {
        self.listing().is_some_and(|listing| !listing.task.is_finished())
    }

    /// Whether the leader lists this client with a name, a database or subscriptions that may have changed.
    #[inline]
    pub(crate) fn has_outdated_listing(&self) -> bool {
        self.listing().is_some_and(|listing| listing.is_outdated)
    }

    /// Has the present leader list this client as it is now. If that fails, calls work without it.
    pub(crate) async fn update_listing(&mut self) {
        let is_wanted = self.connection.is_listed && self.uses_whole_database() && self.session.is_authenticated;
        let leader = self.server.leader().filter(|leader| is_wanted && Some(*leader) != self.server.member());
        let is_current = |listing: &Listing| {
            Some(listing.node) == leader && !listing.is_outdated && Arc::ptr_eq(&listing.user, &self.session.user)
        };
        if self.is_listed_by_leader() && self.listing().is_some_and(is_current) {
            return;
        }
        let (mut listing, since_ns) = (None, env::monotonic_ns());
        if let Some(node) = leader.filter(|_| self.server.has_quorum()) {
            let in_use = Arc::default();
            let profile = Profile {
                address: self.client.address(),
                local_address: self.client.local_address(),
                subscriptions: self.server.clients.channels().counts(self.session.id),
                is_resp: self.origin == Origin::Resp,
            };
            let task = self
                .server
                .router()
                .list_client(node, self.session.id, profile.encode(&self.session), Arc::clone(&in_use))
                .await;
            listing = task.map(|task| Listing {
                node,
                task,
                in_use,
                user: Arc::clone(&self.session.user),
                is_outdated: false,
            });
        }
        self.routing.get_or_insert_default().listing = listing;
        self.note_hold(since_ns);
    }
}

impl Dispatcher<'_> {
    /// As [`Executor::update_listing`]. It counts as a wait of the current command, because connecting to a leader can take seconds.
    pub(super) async fn update_listing(&mut self) {
        self.waiting_since_ns();
        self.executor.update_listing().await;
        self.executor.note_gate_wait(self.transport).await;
    }

    pub(super) fn outdate_listing(&mut self) {
        if let Some(listing) = self.executor.routing.as_mut().and_then(|routing| routing.listing.as_mut()) {
            listing.is_outdated = true;
        }
    }

    /// Whether all data of a command is in shard 0.
    #[inline]
    pub(super) fn is_for_main(&self, footprint: impl FnOnce() -> Footprint) -> bool {
        let kinds = self.executor.server.shards().kinds();
        kinds.detached == 0 || {
            let footprint = footprint();
            footprint.dbs & kinds.detached == 0 && !footprint.is_everywhere
        }
    }

    /// Whether this follower serves a read from its own replica.
    #[inline]
    pub(super) fn reads_here(&self, resolved: &Resolved, args: &Args<'_>) -> bool {
        self.executor.session.needs(resolved.spec.flags) == Needs::AnyNode
            && self.executor.command.waited_ms == 0
            && self.executor.session.caching.is_none()
            && self.executor.session.debugs.is_none()
            && self.executor.session.transaction.is_none()
            && !self.executor.is_listed_by_leader()
            && !self.executor.routing.as_ref().is_some_and(|routing| routing.pipeline.waits_for_main())
            && self.executor.server.is_readable()
            && self.is_for_main(|| Footprint::of(resolved, args, self.executor.session.db))
    }

    /// Whether a command for the leader may get MOVED or REDIRECT.
    #[inline]
    pub(super) fn may_be_redirected(&self) -> bool {
        self.executor.origin == Origin::Resp
            && self.executor.session.transaction.is_none()
            && !self.executor.watches_remotely()
            && (self.executor.session.redirects || has_cluster_mode(&self.executor.server.settings))
            && self.executor.command.waited_ms == 0
            && !(self.executor.is_listed_by_leader()
                && self.executor.listing().map(|listing| listing.node) == self.executor.server.leader())
    }

    /// Prepares a command of a client whose node does not lead. Returns the reply if the client must go to the leader itself.
    pub(super) async fn approach_leader(&mut self, resolved: &Resolved, args: &Args<'_>) -> Result<Option<Error>, End> {
        if Placement::of(resolved) == Placement::Leader && self.executor.follows_leader() {
            if self.may_be_redirected() && self.is_for_main(|| Footprint::of(resolved, args, self.executor.session.db))
            {
                match self.executor.wait_for_leader(resolved, args, self.transport).await {
                    Ok(None) | Err(End::NotLeader) => {}
                    refused => return refused,
                }
            }
            self.update_listing().await;
        }
        if resolved.spec.flags.has(Flags::OF_CONNECTION) && resolved.spec.group != Group::Transactions {
            self.outdate_listing();
        }
        Ok(None)
    }

    /// Passes the further parts of a reply on, after the first one was appended.
    pub(super) async fn receive_parts(&mut self, node: NodeId) -> Result<(), End> {
        let _in_use = self.executor.listing().map(|listing| Arc::clone(&listing.in_use).try_lock_owned());
        loop {
            self.executor.scratch.memory.count(self.executor.out.len());
            self.flush().await?;
            let asked = self.executor.server.router().next_part(node, self.executor.session.id);
            let answer = self.executor.client.unless_aborted(asked).await.ok_or(End::Killed)?;
            let Some(answer) = answer.filter(|answer| matches!(answer.outcome, Outcome::Ran | Outcome::Continues))
            else {
                self.executor.note_interrupted(&"the leader has failed in the middle of a reply");
                return Err(End::Io);
            };
            self.executor.out.extend_from_slice(&answer.replies);
            if answer.outcome == Outcome::Ran {
                return Ok(());
            }
        }
    }
}
