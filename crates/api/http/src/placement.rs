//! Which node of a cluster serves a request: the leader, or the node that the client connected to.
//!
//! A request that is only about a node does not depend on the leader. In a request with several commands, the leader sends
//! those about a node to the first node (`service::executor`).
//!
//! Neither does a request that only runs commands: the first node serves it with calls ([`calls_for`]). Without the feature
//! `failover`, that applies only to detached and spread databases, and to blobs.

use crate::context::{RequestContext, has_v1};
use crate::extension::{Calls, Extension};
use crate::rabbitmq::is_health_check;
use crate::request::{Method, Request};
use crate::v1::routes::{Action, ArgSource};
use crate::v1::routing::{self, Match};
use crate::v1::{self, body};
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use config::Port;
use engine::level::Level;
use engine::placement::Placement;
use engine::table;
use service::Server;
use wire::args::ArgsQueue;
use wire::http::{BodyLength, Head};

/// Largest body that is examined before the request is routed.
const BODY_BYTES_MAX: usize = 4 << 10;

/// Whether a request is only about the node that the client connected to. Returns `None` if that depends on a body that has
/// not arrived yet.
pub fn is_about_node(port: Port, head: &Head<'_>, request: &Request<'_>, after_head: &[u8]) -> Option<bool> {
    let path = request.path;
    if matches!(path, "/" | "/status.html") || is_health_check(port, path) {
        return Some(true);
    }
    if !has_v1(port) {
        return Some(false);
    }
    let Match::Found(found) = routing::find(request.method, path) else { return Some(path.starts_with("/console/")) };
    Some(match (&found.route().action, head.body) {
        (Action::Document | Action::Reference | Action::Run([ArgSource::Is("HEALTH")], _), _) => true,
        (Action::PathCommand, _) => names_node_command(found.capture(path, 0).split(|byte| *byte == b'/')),
        (Action::Command, BodyLength::Bytes(bytes)) if bytes <= BODY_BYTES_MAX as u64 && !head.expects_continue => {
            body::command(after_head.get(..bytes as usize)?).is_ok_and(|queue| names_node_command(queue.args(0).iter()))
        }
        (Action::Batch, BodyLength::Bytes(bytes)) if bytes <= BODY_BYTES_MAX as u64 && !head.expects_continue => {
            body::batch(after_head.get(..bytes as usize)?)
                .is_ok_and(|(queue, mode)| mode == body::BatchMode::Pipeline && has_only_reports(&queue))
        }
        _ => false,
    })
}

/// Whether a request is for the console's files, the health report or a health check. They reveal no write, so their responses need not wait for
/// the leader to confirm its quorum.
#[inline]
pub fn needs_no_commit(port: Port, path: &str) -> bool {
    ((matches!(path, "/" | "/v1/health") || path.starts_with("/console/")) && has_v1(port))
        || is_health_check(port, path)
}

/// Whether a batch only reads statistics of a node. Other commands could ask for the leader midway.
fn has_only_reports(commands: &ArgsQueue) -> bool {
    (0..commands.count()).map(|index| commands.args(index)).all(|args| {
        let name = args.nth(0).unwrap_or_default();
        ["cluster", "health", "info", "latency", "slowlog", "time"]
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
            && Placement::of_names(table(), name, args.nth(1)) == Some(Placement::NodeReport)
    })
}

fn names_node_command<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> bool {
    let name = args.next().unwrap_or_default();
    Placement::of_names(table(), name, args.next()).is_some_and(Placement::is_first_node)
}

/// Whether the leader must serve a request that is not about a node. Only the leader hears from all members, so it serves
/// `/v1/cluster`. Without a leader, any member serves that and `/v1/allowed`. Any member also serves reads at level ONE, and tries to
/// serve reads on a volume port.
pub fn needs_leader(server: &Server, extension: &dyn Extension, port: Port, request: &Request<'_>) -> bool {
    let is_at_one = || request.header("larder-level").and_then(Level::named) == Some(Level::One);
    match request.path {
        "/v1/cluster" => server.has_leader(),
        "/v1/allowed" => server.has_quorum(),
        _ if !has_v1(port) && extension.reads_on_follower(server, port, request) => false,
        path => !(is_at_one() && server.is_readable() && v1::only_reads(request.method, path)),
    }
}

/// Whether a follower has the leader count a request towards the quotas of its user: unless it is about the node, reads the node's
/// own replica, or transfers a blob in `/v1`.
pub fn counts_on_leader(
    ctx: &RequestContext<'_>,
    extension: &dyn Extension,
    head: &Head<'_>,
    after_head: &[u8],
) -> bool {
    let (server, port, request) = (ctx.executor.server(), ctx.port, ctx.request);
    server.must_forward()
        && is_about_node(port, head, request, after_head) != Some(true)
        && needs_leader(server, extension, port, request)
        && !(has_v1(port) && calls_for(server, extension, port, request) == Some(Calls::Blob))
}

/// Whether the first node can serve a request with calls, and why.
pub fn calls_for(server: &Server, extension: &dyn Extension, port: Port, request: &Request<'_>) -> Option<Calls> {
    if !server.has_calls() {
        return None;
    }
    if !(has_v1(port) && request.path.starts_with("/v1")) {
        return extension.calls_for(server, port, request).filter(|_| port != Port::AmqpHttp);
    }
    let Match::Found(found) = routing::find(request.method, request.path) else {
        // It is refused, or it is a CORS preflight.
        return server.has_failover().then_some(Calls::Routed);
    };
    let has_s3 = || [Port::S3, Port::S3Tls].iter().any(|port| server.settings.number(port.setting()) != 0);
    match &found.route().action {
        // The leader notices if two connections send the same part of a resumable upload.
        Action::BlobPut if request.parameter("upload").is_some() => None,
        Action::BlobPut => Some(Calls::Blob),
        Action::BlobGet if request.method == Method::Get => Some(Calls::Blob),
        // The leader of shard 0 hears from all members, and asks the brokers of the other shards.
        Action::Cluster | Action::Topology | Action::MessagePublish => None,
        // The link names the S3 port of the node that signs it.
        Action::BlobShare if !has_s3() => None,
        _ if server.has_failover() => Some(Calls::Routed),
        action => calls_before_upgrade(server, action, request),
    }
}

/// Continues [`calls_for`] in a cluster without the feature `failover`.
fn calls_before_upgrade(server: &Server, action: &Action, request: &Request<'_>) -> Option<Calls> {
    let db = request.parameter("db").map_or(Some(0), |text| parse_u64(&text.ok()?));
    let is_routed = server.is_routed(DbId(db.filter(|db| *db < DB_COUNT as u64)? as u8));
    match action {
        Action::BlobGet
        | Action::BlobPost
        | Action::BlobDelete
        | Action::BlobList
        | Action::Run([ArgSource::Is("BLOB"), ..], _) => Some(Calls::Optional),
        // The leader of shard 0 has the access keys, and the subscribers, to which the other shards relay their events.
        Action::Subscribe | Action::SubscribeHosted | Action::Changes | Action::BlobShare => None,
        _ if is_routed => Some(Calls::Routed),
        Action::KvGet
        | Action::KvPut
        | Action::KvDelete
        | Action::JsonGet
        | Action::JsonWrite
        | Action::Keys
        | Action::Search
        | Action::ListPush
        | Action::JobAdd
        | Action::JobFail
        | Action::Run(..) => Some(Calls::Optional),
        _ => None,
    }
}
