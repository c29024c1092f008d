//! Decides which requests are administrative changes, whose author the server logs (`service::audit`).
//!
//! Invariant: bodies are not logged, because they may contain passwords.

use super::{Answer, only_reads};
use crate::context::RequestContext;
use crate::problem::status_of;
use service::audit::AuditedRequest;
use service::executor::CallError;
use std::sync::Arc;

/// The resources that applications change, as they do over AMQP. A change of any other one is administrative.
const TOPOLOGY: [&str; 3] = ["bindings", "exchanges", "queues"];
/// The resources whose requests change more than their commands show.
const COMPOSITE: [&str; 2] = ["definitions", "vhosts"];
/// The other administrative resources. The name of an unknown one is the client's text.
const KNOWN: [&str; 7] =
    ["connections", "permissions", "policies", "topic-permissions", "user-limits", "users", "vhost-limits"];

/// An administrative request that has not been answered.
pub struct Audit {
    request: Arc<AuditedRequest>,
    is_composite: bool,
}

impl Audit {
    /// Returns `None` if the request is not administrative. `segments` are those of its path.
    pub fn begin(http: &mut RequestContext<'_>, segments: &[&str]) -> Option<Audit> {
        let (resource, names) = segments.split_first()?;
        if only_reads(http.request) || TOPOLOGY.contains(resource) {
            return None;
        }
        let is_composite = COMPOSITE.contains(resource);
        let (resource, subjects) =
            if is_composite || KNOWN.contains(resource) { (*resource, names) } else { ("", segments) };
        let name = format!("{} /api/{resource}", http.request.method.name());
        let user = Arc::clone(&http.executor.session().user);
        Some(Audit { request: http.executor.audit_request("amqp-http", Some(&user), &name, subjects), is_composite })
    }

    /// Logs the request if that is needed.
    pub fn end(self, answered: &Result<Answer, CallError>) {
        let status = match answered {
            Ok(answer) => Some(answer.status),
            Err(CallError::Reply(error)) => Some(status_of(error)),
            // Another node gets the request.
            Err(CallError::Ended(end)) if end.moves_connection() => return,
            Err(CallError::Ended(_)) => None,
        };
        if self.is_composite { self.request.log(status) } else { self.request.finish(status) }
    }
}
