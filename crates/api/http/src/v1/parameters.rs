//! Parameters that several routes share.

use super::route::{Location, Parameter, parameter};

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
