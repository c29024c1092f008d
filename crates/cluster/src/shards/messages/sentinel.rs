//! Tells the Sentinel clients of this node about a new leader.
//!
//! Their subscription outlives a failover, so nothing else would make them ask for the master's address again.

use config::SettingId;
use engine::messages::channels::ChannelKind;
use placement::NodeId;
use service::Server;

const CHANNEL: &[u8] = b"+switch-master";
/// Whether a client uses TLS.
const TRANSPORTS: [bool; 2] = [false, true];

/// The last known leader, with its host and port for each transport.
#[derive(Default)]
pub(in crate::shards) struct Master(Option<(NodeId, [String; 2])>);

impl Master {
    /// Publishes `+switch-master` on this node if another member leads by now.
    pub(in crate::shards) fn follow(&mut self, server: &Server) {
        let Some(leader) = server.leader().filter(|leader| self.0.as_ref().is_none_or(|(last, _)| last != leader))
        else {
            return;
        };
        let Some(view) = server.host().cluster() else { return };
        let address_for = |is_secure| {
            let view = view.clone().for_client(is_secure);
            view.member(leader).map(|member| format!("{} {}", member.host, member.port))
        };
        let [Some(plain), Some(secure)] = TRANSPORTS.map(address_for) else { return };
        let addresses = [plain, secure];
        let Some((_, formers)) = self.0.replace((leader, addresses.clone())) else { return };
        let channels = server.clients.channels();
        // An application that subscribes to all channels does not expect this one.
        if channels.subscribers_of(ChannelKind::Channel, CHANNEL) != 0 {
            for name in server.settings.text(const { SettingId::of("sentinel-master-names") }).split_whitespace() {
                for ((is_secure, former), address) in TRANSPORTS.into_iter().zip(&formers).zip(&addresses) {
                    channels.publish_to_transport(is_secure, CHANNEL, format!("{name} {former} {address}").as_bytes());
                }
            }
        }
    }
}
