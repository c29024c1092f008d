//! Before a member is removed, the other members copy its files, and a storage member takes over its vote.
//!
//! A member is leaving only while its removal is being requested. If the operator gives up, files move back.

use placement::NodeId;
use std::time::Duration;
use tokio::time::Instant;

/// How long one request waits, and how long the member counts as leaving after it.
pub(crate) const WAIT_TIME_MAX: Duration = Duration::from_secs(10);
const LEAVING_TIME: Duration = Duration::from_mins(1);

impl super::Placer {
    /// Notes a request for the removal of a member.
    pub(crate) fn mark_leaving(&self, member: NodeId) {
        self.leaving.lock().insert(member, Instant::now() + WAIT_TIME_MAX + LEAVING_TIME);
    }

    /// Whether the removal of a member is being requested.
    pub(crate) fn is_leaving(&self, member: NodeId) -> bool {
        self.leaving.lock().contains_key(&member)
    }
}
