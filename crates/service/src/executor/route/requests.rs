//! What protocols with requests, such as HTTP and S3, need to know and decide about routing.

use crate::executor::Executor;
use base::DbId;
use base::slot::slot_of;
use engine::Session;
use keyspace::Share;
use std::sync::Arc;

impl Executor {
    /// Another executor for this request, if commands for shard 0 may be sent as calls. Concurrent commands share their commits.
    pub fn for_concurrent_call(&self) -> Option<Executor> {
        if !(self.is_resident() || (self.mode.may_call_main() && self.server.must_forward())) {
            return None;
        }
        let (server, id) = (Arc::clone(&self.server), self.session.id);
        let (client, mut session) =
            (server.clients.unregistered_at(id, self.client.address()), Session::new(id, server.host().users()));
        session.s3_request.clone_from(&self.session.s3_request);
        session.protocol_name = self.session.protocol_name;
        session.is_secure = self.session.is_secure;
        let mut executor = Executor::with(server, client, session, self.origin);
        executor.set_calls_leader(true);
        executor.connection.is_abandoned = self.connection.is_abandoned;
        executor.set_resident(self.is_resident());
        Some(executor)
    }

    /// The reply for the last command, if it has ended because the outcome of a call is unknown.
    pub fn uncertain_reply(&self) -> Option<engine::Error> {
        self.routing.as_ref().filter(|routing| routing.is_uncertain).map(|_| super::calls::UNCERTAIN)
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
