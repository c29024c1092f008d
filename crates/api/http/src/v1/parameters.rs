//! Parameters that several routes share.

use super::route::{Location, Parameter, parameter};

/// Parameters of all routes.
pub const COMMON_PARAMETERS: &[Parameter] = &[
    parameter("db", Location::Query, "integer", "Number of the database; by default 0."),
    parameter(
        "Larder-Level",
        Location::Header,
        "string",
        "The consistency level in a cluster; see docs/cluster.md. A single node ignores it.",
    ),
];

pub(super) const KEY: Parameter = parameter("key", Location::Path, "string", "The key. Percent-encode reserved bytes.");
pub(super) const FIELD: Parameter =
    parameter("field", Location::Path, "string", "The field. Percent-encode reserved bytes.");
pub(super) const MEMBER: Parameter =
    parameter("member", Location::Path, "string", "The member. Percent-encode reserved bytes.");
pub(super) const INDEX: Parameter =
    parameter("index", Location::Path, "integer", "The position of the element: 0 is the first, -1 the last.");
pub(super) const START: Parameter =
    parameter("start", Location::Query, "integer", "The first element to return; by default 0.");
pub(super) const STOP: Parameter =
    parameter("stop", Location::Query, "integer", "The last element to return; by default -1, which is the last.");
pub(super) const SIDE: Parameter =
    parameter("side", Location::Query, "string", "`left` or `right`; by default `left`.");
pub(super) const QUEUE: Parameter =
    parameter("queue", Location::Path, "string", "The queue. Percent-encode reserved bytes.");
pub(super) const BUCKET: Parameter = parameter("bucket", Location::Path, "string", "The bucket.");
pub(super) const BLOB: Parameter = parameter(
    "name",
    Location::Path,
    "string",
    "The blob's name, which may contain slashes. Percent-encode other reserved bytes.",
);
pub(super) const UPLOAD: Parameter =
    parameter("upload", Location::Query, "string", "The ID of a resumable upload, as returned by POST with `?upload`.");
pub(super) const VERSION_ID: Parameter =
    parameter("version-id", Location::Query, "string", "The ID of a version. For a copy, that of the source.");
pub(super) const JOB: Parameter = parameter("id", Location::Path, "string", "The job ID.");
pub(super) const SYNC: Parameter = parameter(
    "Larder-Sync",
    Location::Header,
    "string",
    "When to acknowledge a write: `disk` after fsync, `os` when the operating system has it. By default `os`.",
);
pub(super) const IF_MATCH: Parameter = parameter(
    "If-Match",
    Location::Header,
    "string",
    "Only if the key has this ETag, which includes its quotes. `*`: only if the key exists.",
);
pub(super) const ATOMIC: Parameter =
    parameter("atomic", Location::Query, "boolean", "With `true`, any error undoes all commands.");
pub(super) const BASE64: Parameter = parameter(
    "Upstash-Encoding",
    Location::Header,
    "string",
    "With `base64`, strings in the response are base64-encoded.",
);
pub(super) const CHANNELS: Parameter = parameter("channel", Location::Query, "array", "A channel; may be repeated.");
pub(super) const PATTERNS: Parameter =
    parameter("pattern", Location::Query, "array", "A pattern of channels, such as `news.*`; may be repeated.");
pub(super) const CHANNEL: Parameter =
    parameter("channel", Location::Path, "string", "The channel, or several separated by commas.");
pub(super) const PATH_ARGS: Parameter = parameter(
    "words",
    Location::Path,
    "string",
    "The command and its arguments, separated by slashes. Parameters other than `db` are arguments, too: `?EX=60`.",
);
pub(super) const IF_SAME: Parameter =
    parameter("If-Match", Location::Header, "string", "Returns 412 if the resource no longer has this ETag.");
pub(super) const IF_CHANGED: Parameter =
    parameter("If-None-Match", Location::Header, "string", "Returns 304 if the resource still has this ETag.");
pub(super) const JSON_PATH: Parameter =
    parameter("path", Location::Query, "string", "A JSONPath, such as `$.name`; by default the whole document.");
pub(super) const IF_NEW_PATH: Parameter =
    parameter("If-None-Match", Location::Header, "string", "`*`: only if the path does not exist.");
