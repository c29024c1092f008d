//! Lets a member drain its connections just before it is removed. Afterwards it reaches no leader, and could answer none of them.
//!
//! ```text
//! request   empty
//! answer    empty, when the connections have ended; at once from an earlier release
//! ```

use crate::forwarding::stop::awaits_removal;
use crate::shards::ShardManager;
use crate::shards::shutdown::stop_forwarded_clients;
use net::rpc::Kind;
use replication::MemberId;
use service::{Server, listener};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Added to `drain-timeout` for the way to the member and back.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// A member that is not removed this long after its drain starts again, to open its ports.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(15);

fn drain_timeout(server: &Server) -> Duration {
    Duration::from_secs(server.settings.drain_seconds_max())
}

/// Asks a member to drain, and waits for that. A member that does not answer is removed all the same.
pub(super) async fn announce(server: &Server, member: MemberId) {
    if let Ok(coordinator) = ShardManager::of(server).coordinator() {
        let asked = coordinator.ask(member.0, Kind::Departure, Vec::new());
        drop(timeout(drain_timeout(server) + ANSWER_TIME_MAX, asked).await);
    }
}

/// Drains this member's connections, except one that waits for the removal itself.
pub(crate) async fn answer(server: &Arc<Server>) -> Vec<u8> {
    tracing::info!("this member is about to be removed; draining its connections");
    server.process.set_stopping();
    listener::close(server);
    tokio::select! {
        _ = server.clients.stop_all(drain_timeout(server), |client| !awaits_removal(client)) => {}
        () = stop_forwarded_clients(server) => {}
    }
    let process = Arc::clone(&server.process);
    net::tasks::spawn(async move {
        sleep(REMOVAL_TIME_MAX).await;
        tracing::warn!("this member was not removed after all; it starts again");
        process.restart();
    });
    Vec::new()
}
