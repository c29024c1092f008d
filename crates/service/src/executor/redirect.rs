//! Redirects cluster-aware clients to the leader of shard 0. The commands of other clients are sent to it.
//!
//! ```text
//! cluster-enabled yes      -MOVED slot host:port     for commands with keys
//! CLIENT CAPA redirect     -REDIRECT host:port       for commands that read or write data
//! ```
//! The keys of a command may be in several slots, because shard 0 holds all slots of its databases. The reply has the
//! slot of the first key. `route.rs` handles the commands for other shards, including their `MOVED`.

use super::{Executor, Origin};
use crate::readiness;
use base::slot::slot_of;
use engine::Flags;
use engine::cluster::ClusterView;
use engine::run::Resolved;
use wire::args::Args;

impl Executor {
    /// The cluster, with the ports at which this client can reach the members.
    pub(super) fn cluster_view(&self) -> Option<ClusterView> {
        Some(self.server.host().cluster()?.for_client(self.session.is_secure))
    }

    /// The reply that sends the client to the leader. `None` if the client must be passed on instead.
    pub(super) fn redirect(&self, resolved: &Resolved, args: &Args<'_>) -> Option<engine::Error> {
        if self.origin != Origin::Resp {
            return None; // Other protocols know neither.
        }
        let mut key = None;
        resolved.spec.keys.each(args, |index| key = key.or(Some(index)));
        let flags = resolved.spec.flags;
        let is_data = key.is_some() || flags.has(Flags::WRITE) || flags.has(Flags::READONLY);
        let moved = key
            .filter(|_| readiness::has_cluster_mode(&self.server.settings))
            .map(|key| slot_of(resolved.spec.keys.name_at(args, key)));
        if moved.is_none() && !(self.session.redirects && is_data) {
            return None;
        }
        let view = self.cluster_view()?;
        let leader = view.leading().filter(|leader| leader.port != 0)?;
        let (host, port) = (&leader.host, leader.port);
        Some(match moved {
            Some(slot) => engine::refuse!("MOVED {slot} {host}:{port}"),
            None => engine::refuse!("REDIRECT {host}:{port}"),
        })
    }
}
