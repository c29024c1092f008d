//! What protocols with requests, such as HTTP and S3, need to know and decide about routing.

use crate::executor::Executor;
use base::DbId;
use base::slot::slot_of;
use engine::Session;
use keyspace::Share;
use std::sync::Arc;

impl Executor {
    /// Sets whether commands for shard 0 are sent to its leader as calls, too. The connection is then never forwarded.
    #[inline]
    pub fn set_calls_leader(&mut self, calls: bool) {
        self.calls_leader = calls;
        self.calls_main = false;
    }

    /// Decides whether the next command is sent as a call if it is for shard 0.
    #[inline]
    pub(in crate::executor) fn look_for_leader(&mut self) {
        if self.stays || self.calls_leader {
            // No command overtakes the collected ones, even if this node leads by now.
            self.calls_main = (self.server.must_forward() || self.has_ordered()) && !self.session.monitors;
        }
    }

    /// Whether the last command was sent as a call, or would have been if it was for shard 0.
    #[inline]
    pub(crate) fn has_called_main(&self) -> bool {
        self.calls_main
    }

    /// Another executor for this request, if commands for shard 0 may be sent as calls. Concurrent commands share their commits.
    pub fn for_concurrent_call(&self) -> Option<Executor> {
        if !(self.stays || (self.calls_leader && self.server.must_forward())) {
            return None;
        }
        let (server, id) = (Arc::clone(&self.server), self.session.id);
        let (client, mut session) =
            (server.clients.unregistered_at(id, self.client.address()), Session::new(id, server.host().users()));
        session.s3_request.clone_from(&self.session.s3_request);
        session.is_secure = self.session.is_secure;
        let mut executor = Executor::with(server, client, session, self.origin);
        executor.calls_leader = true;
        executor.is_abandoned = self.is_abandoned;
        executor.set_stays(self.stays);
        Some(executor)
    }

    /// The reply for the last command, if it has ended because the outcome of a call is unknown.
    pub fn uncertain_reply(&self) -> Option<engine::Error> {
        self.routing.as_ref().filter(|routing| routing.is_uncertain).map(|_| super::calls::UNCERTAIN)
    }

    /// Whether commands may run on other nodes.
    pub fn makes_calls(&self) -> bool {
        self.routes() || ((self.stays || self.calls_leader) && self.server.must_forward())
    }

    /// Limits this request's commands on a whole spread database to one of its shards, counted by slot from 0. Returns false if
    /// there is no such shard.
    pub fn limit_to_shard(&mut self, db: DbId, index: usize) -> bool {
        let share = self.server.shards().map().of_database(db).nth(index).map(|(_, share)| share);
        if let Some(share) = share.filter(|share| share.is_spread) {
            self.routing.get_or_insert_default().limit = Some(share);
        }
        share.is_some()
    }

    pub(super) fn limit(&self) -> Option<Share> {
        self.routing.as_ref().and_then(|routing| routing.limit)
    }

    /// Whether a key is in the shard to which this request is limited. `None` stands for the first slot.
    pub fn is_within_limit(&self, key: Option<&[u8]>) -> bool {
        self.limit().is_none_or(|share| share.has_slot(key.map_or(0, slot_of)))
    }
}
