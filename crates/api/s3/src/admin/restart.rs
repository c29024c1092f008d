//! `mc admin service restart`, which setup scripts run to apply their changes.
//!
//! Every change through this API applies at once, so no script needs a restart. A refusal would end the script. So the response
//! has status 200, with the error that MinIO gives for a node that has not restarted.

use super::request::AdminRequest;
use serde_json::json;

const REASON: &str =
    "not restarted: Larder applies the changes of `mc admin` at once, and only its supervisor restarts it";

/// Reports that the node keeps running.
pub(super) fn decline(request: &AdminRequest<'_>) -> Vec<u8> {
    tracing::warn!("`mc admin service restart` does not restart the server");
    let result = json!({
        "action": "restart",
        "dryRun": request.query.get("dry-run") == Some("true"),
        "results": [{"host": request.host, "err": REASON}],
    });
    result.to_string().into_bytes()
}
