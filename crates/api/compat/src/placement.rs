//! Which requests any node of a cluster can serve with calls, if database 0 is detached or spread.
//!
//! Deliberately not here: the decision itself (`api/http/src/placement.rs`); reads on followers (`direct_reads.rs`).

use crate::hustdb::parameters::Parameters;
use api_http::request::Request;
use config::Port;

/// Whether a request uses only database 0, and nothing that the leader of shard 0 keeps in memory.
pub fn is_stateless(port: Port, request: &Request<'_>) -> bool {
    let path = request.path;
    match port {
        Port::Json => true,
        Port::HustdbHa => hustdb_is_stateless(path.trim_start_matches('/'), request),
        Port::HustmqHa => hustmq_is_stateless(path.trim_start_matches('/')),
        Port::Kalavara | Port::KalavaraVolume | Port::Minikeyvalue | Port::MinikeyvalueVolume => false,
        _ => {
            path.strip_prefix("/hustdb/").is_some_and(|name| hustdb_is_stateless(name, request))
                || path.strip_prefix("/hustmq/").is_some_and(hustmq_is_stateless)
        }
    }
}

/// Whether an endpoint of hustdb needs nothing that the leader of shard 0 keeps in memory: the cache, exports and tokens.
fn hustdb_is_stateless(name: &str, request: &Request<'_>) -> bool {
    let is_stateful =
        matches!(name, "export" | "task_status" | "task_info" | "info" | "get_table" | "set_table" | "sync_status");
    !is_stateful && !name.starts_with("cache/") && !Parameters(request.query).flag("async", false)
}

/// As [`hustdb_is_stateless`]. The leader keeps hustmq's tasks and the list of its workers.
fn hustmq_is_stateless(name: &str) -> bool {
    name != "worker" && !name.starts_with("do_")
}
