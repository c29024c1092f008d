//! The parts of forwarding that only a cluster without the feature `failover` uses (ADR 0072).
//!
//! | file | contents |
//! |---|---|
//! | `shared.rs` | the connection that carries the links of all RESP clients |
//! | `amqp.rs` | the start of a forwarded AMQP connection |
//!
//! When upgrades from releases without that feature end, delete this folder and the use of [`serve_shared`], and replace
//! [`open`] with `Opening::send_to`.

mod amqp;
mod shared;

pub(crate) use self::shared::serve as serve_shared;

use super::Opening;
use net::handshake::Credentials;
use net::stream::Stream;
use node::cluster::Cluster;
use replication::MemberId;
use service::server::forwarded_client::ClientProtocol;
use std::io;

/// Opens the link of a client to the leader, and sends the client's state.
pub(super) async fn open(
    opening: &Opening<'_>,
    cluster: &Cluster,
    leader: MemberId,
    credentials: &Credentials,
) -> io::Result<Stream> {
    if opening.has_frames
        && opening.protocol == ClientProtocol::Resp
        && !opening.server.has_failover()
        && let Some(channel) = shared::open(opening.server, cluster, leader, credentials).await?
    {
        return opening.send_on(channel).await;
    }
    let mut upstream = opening.send_to(cluster, leader, credentials).await?;
    if opening.protocol == ClientProtocol::Amqp {
        amqp::skip_start(&mut upstream).await?;
    }
    Ok(upstream)
}
