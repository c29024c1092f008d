//! Which requests any node of a cluster can serve with calls. Without the feature `failover`, database 0 must be detached or spread.
//!
//! Deliberately not here: the decision itself (`api/http/src/placement.rs`); reads on followers (`direct_reads.rs`).

use crate::hustdb::parameters::Parameters;
use api_http::extension::Calls;
use api_http::request::{Method, Request};
use base::DbId;
use config::Port;
use service::Server;

/// Implements [`Extension::calls_for`](api_http::extension::Extension::calls_for).
pub fn calls_for(server: &Server, port: Port, request: &Request<'_>) -> Option<Calls> {
    let is_multipart = || {
        request.query == "uploads" || ["uploadId", "partNumber"].iter().any(|name| request.parameter(name).is_some())
    };
    // If the members store only their share, the leader knows to which one a read is redirected.
    let is_direct_read = || matches!(request.method, Method::Get | Method::Head) && server.direct_reads().is_some();
    match port {
        // The leader has the lock for the list of volumes, and the parts of multipart uploads.
        Port::Kalavara => None,
        Port::Minikeyvalue if is_multipart() => None,
        Port::KalavaraVolume | Port::Minikeyvalue | Port::MinikeyvalueVolume => {
            (server.has_failover() && !is_direct_read()).then_some(Calls::Blob)
        }
        _ => (is_stateless(port, request) && (server.has_failover() || server.is_routed(DbId(0))))
            .then_some(Calls::Routed),
    }
}

/// Whether a request uses only database 0, and nothing that the leader of shard 0 keeps in memory.
fn is_stateless(port: Port, request: &Request<'_>) -> bool {
    let path = request.path;
    match port {
        Port::Json => true,
        Port::HustdbHa => hustdb_is_stateless(path.trim_start_matches('/'), request),
        Port::HustmqHa => hustmq_is_stateless(path.trim_start_matches('/')),
        _ => {
            path.strip_prefix("/hustdb/").is_some_and(|name| hustdb_is_stateless(name, request))
                || path.strip_prefix("/hustmq/").is_some_and(hustmq_is_stateless)
        }
    }
}

/// Whether an endpoint of hustdb needs nothing that the leader of shard 0 keeps in memory: the cache, exports, tokens, and
/// the task that replays the binlog.
fn hustdb_is_stateless(name: &str, request: &Request<'_>) -> bool {
    let is_stateful = matches!(
        name,
        "binlog" | "export" | "task_status" | "task_info" | "info" | "get_table" | "set_table" | "sync_status"
    );
    !is_stateful && !name.starts_with("cache/") && !Parameters(request.query).flag("async", false)
}

/// As [`hustdb_is_stateless`]. The leader keeps hustmq's tasks and the list of its workers.
fn hustmq_is_stateless(name: &str) -> bool {
    name != "worker" && !name.starts_with("do_")
}
