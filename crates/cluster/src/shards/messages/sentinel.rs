//! Tells the Sentinel clients of this node about a new leader.
//!
//! Their subscription outlives a failover, so nothing else would make them ask for the master's address again.

use config::SettingId;
use engine::messages::channels::ChannelKind;
use journal::Position;
use placement::NodeId;
use service::Server;

const CHANNEL: &[u8] = b"+switch-master";

/// The last known leader, with its host and port.
#[derive(Default)]
pub(in crate::shards) struct Master(Option<(NodeId, String)>);

impl Master {
    /// Publishes `+switch-master` on this node if another member leads by now.
    pub(in crate::shards) fn follow(&mut self, server: &Server) {
        let Some(leader) = server.leader().filter(|leader| self.0.as_ref().is_none_or(|(last, _)| last != leader))
        else {
            return;
        };
        let Some(view) = server.host().cluster() else { return };
        let Some(address) = view.member(leader).map(|member| format!("{} {}", member.host, member.port)) else {
            return;
        };
        let Some((_, former)) = self.0.replace((leader, address.clone())) else { return };
        let channels = server.clients.channels();
        // An application that subscribes to all channels does not expect this one.
        if channels.subscribers_of(ChannelKind::Channel, CHANNEL) != 0 {
            for name in server.settings.text(const { SettingId::of("sentinel-master-names") }).split_whitespace() {
                channels.publish(
                    ChannelKind::Channel,
                    CHANNEL,
                    format!("{name} {former} {address}").as_bytes(),
                    Position::ZERO,
                );
            }
        }
    }
}
