//! The statuses that several routes share, each with its description.

/// Statuses that all routes can return.
pub const COMMON_STATUSES: &[(u16, &str)] = &[
    (400, "The request is invalid; `detail` gives the reason."),
    (401, "The credentials are missing or invalid."),
    (403, "Permission denied."),
    (404, "The resource does not exist."),
    (408, "The request timed out."),
    (409, "The key has another type, or the server's state does not allow the request."),
    (413, "The body is larger than proto-max-bulk-len; blobs have no such limit."),
    (415, "The body has a Content-Encoding."),
    (429, "The user has exceeded a quota of connections or requests."),
    (503, "The server is temporarily unavailable."),
    (507, "Memory or disk is full, or a quota would be exceeded."),
];

pub(super) const OK_JSON: &[(u16, &str)] = &[(200, "JSON; bytes that are not text are `{\"base64\": …}`.")];
pub(super) const OK_BYTES: &[(u16, &str)] = &[(200, "The bytes, or JSON if `Accept` asks for it.")];
pub(super) const DONE: &[(u16, &str)] = &[(204, "The request succeeded.")];
pub(super) const FAILED: (u16, &str) = (412, "The precondition failed.");
pub(super) const CHANGED: &[(u16, &str)] = &[(204, "The document was changed. The ETag is its version."), FAILED];
pub(super) const RESULT: &[(u16, &str)] = &[(200, "`{\"result\": …}`; errors are `{\"error\": …}`.")];
pub(super) const RESULTS: &[(u16, &str)] =
    &[(200, "A list of `{\"result\": …}` and `{\"error\": …}`, one for each command.")];

pub(super) const EVENTS: &[(u16, &str)] =
    &[(200, "A stream of server-sent events, with a heartbeat comment after 15 seconds without events.")];
pub(super) const DOCUMENTS: &[(u16, &str)] = &[
    (200, "The API description, with its version as the ETag."),
    (304, "Not modified."),
    (412, "The If-Match precondition failed."),
];
