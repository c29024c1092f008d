//! Which node of a cluster serves a request: the leader, or the node that the client connected to.
//!
//! A request that is only about a node does not depend on the leader. In a request with several commands, the leader sends
//! those about a node to the first node (`service::executor`).

use crate::apis::has_v1;
use crate::compat::direct_reads;
use crate::request::Request;
use crate::v1::routes::Action;
use crate::v1::routing::{self, Match};
use crate::v1::{self, body};
use commands::engine::level::Level;
use commands::engine::placement::Placement;
use commands::groups::table;
use config::Port;
use service::Server;
use wire::http::{BodyLength, Head};

/// Largest body that is examined before the request is routed.
const BODY_BYTES_MAX: usize = 4 << 10;

/// Whether a request is only about the node that the client connected to. Returns `None` if that depends on a body that has
/// not arrived yet.
pub fn is_about_node(port: Port, head: &Head<'_>, request: &Request<'_>, after_head: &[u8]) -> Option<bool> {
    let path = request.path;
    if matches!(path, "/" | "/status.html") {
        return Some(true);
    }
    if !has_v1(port) {
        return Some(false);
    }
    let Match::Found(found) = routing::find(request.method, path) else { return Some(path.starts_with("/console/")) };
    Some(match (&found.route().action, head.body) {
        (Action::Document | Action::Reference, _) => true,
        (Action::PathCommand, _) => names_node_command(found.capture(path, 0).split(|byte| *byte == b'/')),
        (Action::Command, BodyLength::Bytes(bytes)) if bytes <= BODY_BYTES_MAX as u64 && !head.expects_continue => {
            body::command(after_head.get(..bytes as usize)?).is_ok_and(|queue| names_node_command(queue.args(0).iter()))
        }
        _ => false,
    })
}

fn names_node_command<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> bool {
    let name = args.next().unwrap_or_default();
    Placement::of_names(table(), name, args.next()).is_some_and(Placement::is_first_node)
}

/// Whether the leader must serve a request that is not about a node. Only the leader hears from all members, so it serves
/// `/v1/cluster`. Without a leader, any member does. Any member also serves reads at level ONE, and tries to
/// serve reads on a volume port.
pub fn needs_leader(server: &Server, port: Port, request: &Request<'_>) -> bool {
    let is_at_one = || request.header("larder-level").and_then(Level::named) == Some(Level::One);
    match request.path {
        "/v1/cluster" => server.has_leader(),
        _ if direct_reads::applies(server, port, request) => false,
        path => !(is_at_one() && server.is_readable() && v1::only_reads(request.method, path)),
    }
}
