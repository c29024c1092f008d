//! The quotas of users and virtual hosts, with the reply codes of RabbitMQ's limits.
//!
//! Deliberately not here: `database-bytes`. Its error closes the channel like any other. Blocking the connection would also
//! stop the acknowledgements that make room.

use crate::broker::Vhost;
use crate::refusal::Refusal;
use engine::Session;
use engine::quotas::QuotaKind;
use service::Server;

/// The reason in `connection.blocked` while a user publishes too fast.
pub(crate) const THROTTLED: &[u8] = b"user-requests quota";

/// Counts a new connection for its user.
pub(crate) fn admit_connection(session: &mut Session) -> Result<(), Refusal> {
    session.slot.take(&session.user).map_err(|quota| {
        quota.count_refusal();
        let (user, limit) = (String::from_utf8_lossy(&quota.name), quota.limit());
        Refusal::not_allowed(format_args!(
            "connection refused for user '{user}': user connection limit ({limit}) is reached"
        ))
    })
}

/// Counts a published message. Returns whether it must wait instead.
#[inline]
pub(crate) fn throttles(session: &Session) -> bool {
    let meter = session.user.meter();
    meter.has_quota() && meter.admit_request(env::monotonic_ns()).is_err()
}

/// Refuses a new queue in a full virtual host. The caller holds the lock for topology changes.
pub(crate) fn admit_queue(server: &Server, vhost: &Vhost, queue: &[u8]) -> Result<(), Refusal> {
    let quota = server.host().users().quotas().find(QuotaKind::VhostQueues, vhost.name.as_bytes());
    let Some(quota) = quota.filter(|quota| quota.limit() <= queue_count(vhost)) else { return Ok(()) };
    quota.count_refusal();
    let (queue, vhost, limit) = (String::from_utf8_lossy(queue), &vhost.name, quota.limit());
    Err(Refusal::precondition_failed(format_args!(
        "cannot declare queue '{queue}': queue limit in vhost '{vhost}' ({limit}) is reached"
    )))
}

/// The declared queues of a virtual host.
pub(crate) fn queue_count(vhost: &Vhost) -> u64 {
    vhost.topology.lock().queues.len() as u64
}
