//! Every route of `/v1`, one row each: method, path, action, parameters and statuses.
//!
//! Routing (`routing.rs`), 405 answers and the OpenAPI document are computed from this table.
//!
//! # How to add a route
//!
//! Add a row to [`ROUTES`]. A path belongs to the first row that matches. If the route runs one command, its action is
//! [`Action::Run`], and no other code is needed. Otherwise add a variant to [`Action`], an arm to
//! [`handle`](super::handle), and a handler in a file of this folder.

use super::route::parameter;
pub use super::route::{Action, ArgSource, Location, Parameter, ReplyFormat, Route};
use crate::request::Method;

const KEY: Parameter =
    parameter("key", Location::Path, "string", "The key. Write bytes that a path cannot hold as %XX.");
const FIELD: Parameter =
    parameter("field", Location::Path, "string", "The field. Write bytes that a path cannot hold as %XX.");
const MEMBER: Parameter =
    parameter("member", Location::Path, "string", "The member. Write bytes that a path cannot hold as %XX.");
const INDEX: Parameter =
    parameter("index", Location::Path, "integer", "The position of the element: 0 is the first, -1 the last.");
const START: Parameter = parameter("start", Location::Query, "integer", "The first element to return; by default 0.");
const STOP: Parameter =
    parameter("stop", Location::Query, "integer", "The last element to return; by default -1, which is the last.");
const SIDE: Parameter = parameter("side", Location::Query, "string", "`left` or `right`; by default `left`.");
const QUEUE: Parameter =
    parameter("queue", Location::Path, "string", "The queue. Write bytes that a path cannot hold as %XX.");
const BUCKET: Parameter = parameter("bucket", Location::Path, "string", "The bucket.");
const BLOB: Parameter = parameter(
    "name",
    Location::Path,
    "string",
    "The blob. Slashes are a part of its name; other bytes are written %XX.",
);
const UPLOAD: Parameter = parameter(
    "upload",
    Location::Query,
    "string",
    "An upload that has no name yet: the id that POST with `?upload` returned.",
);
const JOB: Parameter = parameter("id", Location::Path, "string", "The job's id.");
const SYNC: Parameter = parameter(
    "Larder-Sync",
    Location::Header,
    "string",
    "When to answer a write: `disk` when it is on disk, `os` when the operating system has it. By default `os`.",
);
const IF_MATCH: Parameter = parameter(
    "If-Match",
    Location::Header,
    "string",
    "Only if the key has this ETag, which includes its quotes. `*`: only if the key exists.",
);

const JSON: Option<&str> = Some("application/json");
const BYTES: Option<&str> = Some("application/octet-stream");

/// Parameters of all routes.
pub const COMMON_PARAMETERS: &[Parameter] = &[
    parameter("db", Location::Query, "integer", "Number of the database; by default 0."),
    parameter(
        "Larder-Level",
        Location::Header,
        "string",
        "In a cluster, what must be true before the answer: see docs/cluster.md. A single node ignores it.",
    ),
];

/// Statuses that all routes can return.
pub const COMMON_STATUSES: &[(u16, &str)] = &[
    (400, "The request is wrong; `detail` says why."),
    (401, "The user or the password is missing or wrong."),
    (403, "The user may not do this."),
    (404, "It does not exist."),
    (408, "The request came too slowly."),
    (409, "The key has another type, or the server's state does not allow the request."),
    (413, "The body is larger than proto-max-bulk-len; blobs have no such limit."),
    (415, "The body has a Content-Encoding."),
    (503, "The server cannot do this now."),
    (507, "Memory or disk is full."),
];

/// Default values for rows.
const ROW: Route = Route {
    method: Method::Get,
    path: "",
    action: Action::KvGet,
    summary: "",
    parameters: &[KEY],
    body: None,
    statuses: &[],
    may_wait: false,
};

const OK_JSON: &[(u16, &str)] = &[(200, "JSON; bytes that are not text are `{\"base64\": …}`.")];
const OK_BYTES: &[(u16, &str)] = &[(200, "The bytes, or JSON if `Accept` asks for it.")];
const DONE: &[(u16, &str)] = &[(204, "It is done.")];
const RESULT: &[(u16, &str)] = &[(200, "`{\"result\": …}`; errors are `{\"error\": …}`.")];
const RESULTS: &[(u16, &str)] = &[(200, "A list of `{\"result\": …}` and `{\"error\": …}`, one for each command.")];

const BASE64: Parameter =
    parameter("Upstash-Encoding", Location::Header, "string", "`base64` answers with strings in base64.");
const EVENTS: &[(u16, &str)] = &[(200, "An endless stream, with a comment after 15 seconds without events.")];
const DOCUMENTS: &[(u16, &str)] = &[
    (200, "The description, with its version as ETag."),
    (304, "It has not changed."),
    (412, "If-Match does not hold."),
];
const CHANNELS: Parameter = parameter("channel", Location::Query, "array", "A channel; may be repeated.");
const PATTERNS: Parameter =
    parameter("pattern", Location::Query, "array", "A pattern of channels, such as `news.*`; may be repeated.");
const CHANNEL: Parameter =
    parameter("channel", Location::Path, "string", "The channel, or several separated by commas.");
const PATH_ARGS: Parameter = parameter(
    "words",
    Location::Path,
    "string",
    "The command and its arguments, separated by slashes. Parameters other than `db` are arguments, too: `?EX=60`.",
);
const IF_SAME: Parameter =
    parameter("If-Match", Location::Header, "string", "Answers 412 if it no longer has this ETag.");
const IF_CHANGED: Parameter =
    parameter("If-None-Match", Location::Header, "string", "Answers 304 if it still has this ETag.");

use ArgSource::{Body, Elements, Is, Pairs, PairsReversed, Path, Query};

/// Every route.
pub static ROUTES: &[Route] = &[
    Route {
        path: "/v1/kv/{key}",
        summary: "Returns the bytes of a string, with their version as ETag.",
        parameters: &[
            KEY,
            IF_MATCH,
            parameter("If-None-Match", Location::Header, "string", "Answers 304 if the key still has this ETag."),
            parameter("Range", Location::Header, "string", "One range of bytes, such as `bytes=0-99`."),
            parameter(
                "If-Range",
                Location::Header,
                "string",
                "The range only if the key has this ETag, otherwise the whole value.",
            ),
        ],
        statuses: &[
            (200, "The bytes, or JSON if `Accept` asks for it."),
            (206, "The range."),
            (304, "It has not changed."),
            (412, "If-Match does not hold."),
            (416, "The range begins after the end."),
        ],
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/kv/{key}",
        action: Action::KvPut,
        summary: "Sets a string to the bytes of the body and stores its Content-Type. Replaces a value of any type.",
        parameters: &[
            KEY,
            parameter(
                "ttl",
                Location::Query,
                "string",
                "When it expires: in seconds, or with a unit (`500ms`, `30s`, `5m`, `1h`, `1d`).",
            ),
            IF_MATCH,
            parameter("If-None-Match", Location::Header, "string", "`*`: only if the key does not exist."),
            SYNC,
        ],
        body: BYTES,
        statuses: &[(204, "It is set; ETag is its version."), (412, "If-Match or If-None-Match does not hold.")],
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/kv/{key}",
        action: Action::KvDelete,
        summary: "Removes a key of any type.",
        parameters: &[KEY, IF_MATCH, SYNC],
        statuses: &[(204, "The key does not exist any more."), (412, "If-Match does not hold.")],
        ..ROW
    },
    Route {
        path: "/v1/keys",
        action: Action::Keys,
        summary: "Returns some of the keys, and the cursor for the next request. After the last keys, the cursor is \"0\".",
        parameters: &[
            parameter("prefix", Location::Query, "string", "Only keys that begin with this text."),
            parameter(
                "cursor",
                Location::Query,
                "string",
                "The cursor of the previous answer; without it, the first keys.",
            ),
            parameter("count", Location::Query, "integer", "About how many keys to examine; by default 100."),
        ],
        statuses: &[(200, "`{\"cursor\": …, \"keys\": […]}`.")],
        ..ROW
    },
    Route {
        path: "/v1/cluster",
        action: Action::Run(&[Is("CLUSTER"), Is("MEMBERS")], ReplyFormat::Json),
        summary: "Returns the members of the cluster with their roles, states (ALIVE, SUSPECT, DEAD) and addresses.",
        parameters: &[],
        statuses: &[(200, "A list of members."), (400, "This node does not belong to a cluster.")],
        ..ROW
    },
    Route {
        path: "/v1/hashes/{key}",
        action: Action::Run(&[Is("HGETALL"), Path(0)], ReplyFormat::Json),
        summary: "Returns all fields of a hash and their values.",
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/hashes/{key}",
        action: Action::Run(&[Is("HSET"), Path(0), Pairs], ReplyFormat::Json),
        summary: "Sets the fields in the body, a JSON object. Returns how many are new.",
        parameters: &[KEY, SYNC],
        body: JSON,
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        path: "/v1/hashes/{key}/{field}",
        action: Action::Run(&[Is("HGET"), Path(0), Path(1)], ReplyFormat::Bytes),
        summary: "Returns the value of a field.",
        parameters: &[KEY, FIELD],
        statuses: OK_BYTES,
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/hashes/{key}/{field}",
        action: Action::Run(&[Is("HSET"), Path(0), Path(1), Body], ReplyFormat::Done),
        summary: "Sets a field to the bytes of the body.",
        parameters: &[KEY, FIELD, SYNC],
        body: BYTES,
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/hashes/{key}/{field}",
        action: Action::Run(&[Is("HDEL"), Path(0), Path(1)], ReplyFormat::Found),
        summary: "Removes a field.",
        parameters: &[KEY, FIELD, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        path: "/v1/sets/{key}",
        action: Action::Run(&[Is("SMEMBERS"), Path(0)], ReplyFormat::Json),
        summary: "Returns all members of a set.",
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/sets/{key}",
        action: Action::Run(&[Is("SADD"), Path(0), Elements], ReplyFormat::Json),
        summary: "Adds the elements of the body, a JSON array. Returns how many are new.",
        parameters: &[KEY, SYNC],
        body: JSON,
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        path: "/v1/sets/{key}/{member}",
        action: Action::Run(&[Is("SISMEMBER"), Path(0), Path(1)], ReplyFormat::Found),
        summary: "Says whether a member is in a set.",
        parameters: &[KEY, MEMBER],
        statuses: &[(204, "It is in the set.")],
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/sets/{key}/{member}",
        action: Action::Run(&[Is("SADD"), Path(0), Path(1)], ReplyFormat::Done),
        summary: "Adds a member.",
        parameters: &[KEY, MEMBER, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/sets/{key}/{member}",
        action: Action::Run(&[Is("SREM"), Path(0), Path(1)], ReplyFormat::Found),
        summary: "Removes a member.",
        parameters: &[KEY, MEMBER, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        path: "/v1/zsets/{key}",
        action: Action::Run(
            &[Is("ZRANGE"), Path(0), Query("start", "0"), Query("stop", "-1"), Is("WITHSCORES")],
            ReplyFormat::Json,
        ),
        summary: "Returns members of a sorted set with their scores, by rank.",
        parameters: &[KEY, START, STOP],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/zsets/{key}",
        action: Action::Run(&[Is("ZADD"), Path(0), PairsReversed], ReplyFormat::Json),
        summary: "Sets the scores in the body, a JSON object of members and scores. Returns how many members are new.",
        parameters: &[KEY, SYNC],
        body: JSON,
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        path: "/v1/zsets/{key}/{member}",
        action: Action::Run(&[Is("ZSCORE"), Path(0), Path(1)], ReplyFormat::Json),
        summary: "Returns the score of a member.",
        parameters: &[KEY, MEMBER],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/zsets/{key}/{member}",
        action: Action::Run(&[Is("ZADD"), Path(0), Body, Path(1)], ReplyFormat::Done),
        summary: "Sets the score of a member to the number in the body.",
        parameters: &[KEY, MEMBER, SYNC],
        body: Some("text/plain"),
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/zsets/{key}/{member}",
        action: Action::Run(&[Is("ZREM"), Path(0), Path(1)], ReplyFormat::Found),
        summary: "Removes a member.",
        parameters: &[KEY, MEMBER, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        path: "/v1/lists/{key}",
        action: Action::Run(&[Is("LRANGE"), Path(0), Query("start", "0"), Query("stop", "-1")], ReplyFormat::Json),
        summary: "Returns elements of a list.",
        parameters: &[KEY, START, STOP],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/lists/{key}",
        action: Action::ListPush,
        summary: "Adds the elements of the body, a JSON array, at one end. Returns the new length.",
        parameters: &[
            KEY,
            parameter("side", Location::Query, "string", "`left` or `right`; by default `right`."),
            SYNC,
        ],
        body: JSON,
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/lists/{key}/pop",
        action: Action::ListPop,
        summary: "Removes an element from one end and returns it. With `wait`, waits for one.",
        parameters: &[
            KEY,
            SIDE,
            parameter(
                "wait",
                Location::Query,
                "string",
                "How long to wait for an element, such as `30s`. By default, the request does not wait.",
            ),
            SYNC,
        ],
        statuses: OK_BYTES,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/lists/{key}/{index}",
        action: Action::Run(&[Is("LINDEX"), Path(0), Path(1)], ReplyFormat::Bytes),
        summary: "Returns an element of a list.",
        parameters: &[KEY, INDEX],
        statuses: OK_BYTES,
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/lists/{key}/{index}",
        action: Action::Run(&[Is("LSET"), Path(0), Path(1), Body], ReplyFormat::Done),
        summary: "Sets an existing element to the bytes of the body.",
        parameters: &[KEY, INDEX, SYNC],
        body: BYTES,
        statuses: DONE,
        ..ROW
    },
    Route {
        path: "/v1/queues/{queue}",
        action: Action::Run(&[Is("QSTAT"), Path(0)], ReplyFormat::Json),
        summary: "Returns what a queue holds and has done.",
        parameters: &[QUEUE],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/queues/{queue}/jobs",
        action: Action::JobAdd,
        summary: "Adds a job: the bytes of the body.",
        parameters: &[
            QUEUE,
            parameter("delay", Location::Query, "string", "When it joins the line: `10s`; at once unless said."),
            parameter("retry", Location::Query, "string", "How long a worker may take, `5m` unless said."),
            parameter("ttl", Location::Query, "string", "When it is removed, done or not; never unless said."),
            parameter("result", Location::Query, "string", "How long its result is kept; not at all unless said."),
            parameter("priority", Location::Query, "integer", "0 to 255: higher ones go first."),
            parameter("attempts", Location::Query, "integer", "After so many failures it is dead; never unless said."),
            parameter(
                "backoff",
                Location::Query,
                "string",
                "The pause after a failure: `10s`. It doubles each time; none unless said.",
            ),
            parameter("backoff-max", Location::Query, "string", "The longest such pause."),
            parameter("deadto", Location::Query, "string", "The queue that gets the job when it is dead."),
            parameter("key", Location::Query, "string", "Adds nothing while a job with the same key waits."),
            parameter("for", Location::Query, "string", "Nor while it runs, nor for so long after it is done."),
            SYNC,
        ],
        body: BYTES,
        statuses: &[(201, "`{\"id\": …}`.")],
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/queues/{queue}/take",
        action: Action::JobTake,
        summary: "Gives a worker the next job, and waits for one if told to. Who does not acknowledge it in time loses it.",
        parameters: &[
            QUEUE,
            parameter("wait", Location::Query, "string", "How long to wait for a job: `30s`; not at all unless said."),
            parameter("count", Location::Query, "integer", "How many at most; then the answer is a list."),
            parameter("worker", Location::Query, "string", "The worker's name, for those who look at the job."),
            parameter("lease", Location::Query, "string", "How long it may take; as the job says unless said."),
            SYNC,
        ],
        statuses: &[(200, "`{\"queue\": …, \"id\": …, \"body\": …}`, or a list of them.")],
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/queues/{queue}/stream",
        action: Action::JobStream,
        summary: "Gives a worker jobs as server-sent events: `{\"queue\": …, \"id\": …, \"body\": …}`. An event's id lists the jobs that the worker has.",
        parameters: &[
            QUEUE,
            parameter("worker", Location::Query, "string", "The worker's name, by which it gets its jobs again."),
            parameter("prefetch", Location::Query, "integer", "How many it may have at a time; 1 unless said."),
            parameter("lease", Location::Query, "string", "How long a job may take; as the job says unless said."),
            parameter(
                "Last-Event-ID",
                Location::Header,
                "string",
                "The last id that the worker has seen: jobs that it has and that are not in this list are sent again. \
                 Browsers send it.",
            ),
        ],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/blobs",
        action: Action::Run(&[Is("BLOB"), Is("BUCKETS")], ReplyFormat::Json),
        summary: "Returns the names of the buckets in which the user may read blobs.",
        parameters: &[],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/blobs/{bucket}",
        action: Action::Run(&[Is("BLOB"), Is("CREATE"), Path(0)], ReplyFormat::Done),
        summary: "Creates a bucket.",
        parameters: &[BUCKET, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/blobs/{bucket}/{name}",
        action: Action::BlobPut,
        summary: "Stores a blob of any size, or a part of an upload. Headers `Larder-Meta-*` are kept with a blob.",
        parameters: &[
            BUCKET,
            BLOB,
            parameter("If-Match", Location::Header, "string", "Only if the blob has this ETag."),
            parameter("If-None-Match", Location::Header, "string", "`*`: only if there is no such blob."),
            parameter(
                "Larder-Copy-From",
                Location::Header,
                "string",
                "Copies this blob, `bucket/name`, instead of taking a body.",
            ),
            UPLOAD,
            parameter("offset", Location::Query, "integer", "Where in the upload the body begins; by default 0."),
            SYNC,
        ],
        body: BYTES,
        statuses: &[(204, "It is stored; its ETag."), (412, "The condition does not hold.")],
        ..ROW
    },
    Route {
        path: "/v1/blobs/{bucket}/{name}",
        action: Action::BlobGet,
        summary: "Returns a blob.",
        parameters: &[
            BUCKET,
            BLOB,
            IF_SAME,
            IF_CHANGED,
            parameter("Range", Location::Header, "string", "One range of bytes, such as `bytes=0-99`."),
            parameter(
                "If-Range",
                Location::Header,
                "string",
                "The range only if the blob has this ETag, otherwise all of it.",
            ),
            UPLOAD,
        ],
        statuses: &[
            (200, "The bytes."),
            (206, "The range."),
            (204, "With `upload`: how much has arrived, as `Upload-Offset`."),
            (304, "It has not changed."),
            (412, "If-Match does not hold."),
            (416, "The range begins after the end."),
        ],
        ..ROW
    },
    Route {
        path: "/v1/blobs/{bucket}",
        action: Action::BlobList,
        summary: "Returns a page of the blobs in a bucket, by name.",
        parameters: &[
            BUCKET,
            parameter("prefix", Location::Query, "string", "Only names that begin so."),
            parameter(
                "delimiter",
                Location::Query,
                "string",
                "Names that are alike up to the next one count as one: a folder.",
            ),
            parameter("after", Location::Query, "string", "Only names behind this one: `next` of the page before."),
            parameter("count", Location::Query, "integer", "How many at most; by default 1000, which is the most."),
        ],
        statuses: &[(
            200,
            "`{\"blobs\": [{\"name\": …, \"size\": …, \"etag\": …, \"time\": …}], \"prefixes\": […], \"next\": …}`.",
        )],
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/blobs/{bucket}/{name}",
        action: Action::BlobPost,
        summary: "Begins an upload that has no name yet, or names one.",
        parameters: &[
            BUCKET,
            BLOB,
            parameter(
                "upload",
                Location::Query,
                "string",
                "The id of an upload that is complete, to name it. Without it, a new upload begins.",
            ),
            parameter("If-Match", Location::Header, "string", "Only if the blob has this ETag."),
            parameter("If-None-Match", Location::Header, "string", "`*`: only if there is no such blob."),
            SYNC,
        ],
        statuses: &[
            (201, "`{\"upload\": id}`."),
            (204, "It has its name; its ETag."),
            (412, "The condition does not hold."),
        ],
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/blobs/{bucket}/{name}",
        action: Action::BlobDelete,
        summary: "Removes a blob, or an upload that has no name yet.",
        parameters: &[
            BUCKET,
            BLOB,
            parameter("If-Match", Location::Header, "string", "Only if the blob has this ETag."),
            parameter("If-None-Match", Location::Header, "string", "Only if the blob does not have this ETag."),
            UPLOAD,
            SYNC,
        ],
        statuses: &[(204, "It is removed."), (412, "If-Match does not hold.")],
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/blobs/{bucket}",
        action: Action::Run(&[Is("BLOB"), Is("DROP"), Path(0)], ReplyFormat::Found),
        summary: "Removes an empty bucket.",
        parameters: &[BUCKET, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        path: "/v1/jobs/{id}",
        action: Action::Run(&[Is("SHOW"), Path(0)], ReplyFormat::Json),
        summary: "Returns a job with everything that is known about it.",
        parameters: &[JOB],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/jobs/{id}",
        action: Action::Run(&[Is("DELJOB"), Path(0)], ReplyFormat::Found),
        summary: "Removes a job, whatever its state.",
        parameters: &[JOB, SYNC],
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/jobs/{id}/ack",
        action: Action::Run(&[Is("ACKJOB"), Path(0), Is("RESULT"), Body], ReplyFormat::Found),
        summary: "Says that a job is done. The body is its result.",
        parameters: &[JOB, SYNC],
        body: BYTES,
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/jobs/{id}/nack",
        action: Action::JobFail,
        summary: "Says that a worker has failed: the next one gets the job. The body says why.",
        parameters: &[
            JOB,
            parameter(
                "delay",
                Location::Query,
                "string",
                "When it joins the line again: `10s`; as the job says unless said.",
            ),
            SYNC,
        ],
        body: BYTES,
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/jobs/{id}/working",
        action: Action::Run(&[Is("WORKING"), Path(0)], ReplyFormat::Json),
        summary: "Says that a worker needs more time; returns how many seconds it has.",
        parameters: &[JOB, SYNC],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        path: "/v1/jobs/{id}/result",
        action: Action::JobResult,
        summary: "Returns how a job ended, and waits for that if told to.",
        parameters: &[
            JOB,
            parameter("wait", Location::Query, "string", "How long to wait: `30s`; not at all unless said."),
        ],
        statuses: &[(200, "`{\"outcome\": \"done\", \"result\": …}`.")],
        may_wait: true,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/command",
        action: Action::Command,
        summary: "Runs any command. The body is an array of its words.",
        parameters: &[SYNC, BASE64],
        body: JSON,
        statuses: RESULT,
        may_wait: true,
    },
    Route {
        method: Method::Post,
        path: "/v1",
        action: Action::Command,
        summary: "As `/v1/command`, for clients of hosted Redis services.",
        parameters: &[SYNC, BASE64],
        body: JSON,
        statuses: RESULT,
        may_wait: true,
    },
    Route {
        method: Method::Post,
        path: "/v1/pipeline",
        action: Action::Pipeline,
        summary: "Runs commands one after the other. The body is an array of commands.",
        parameters: &[SYNC, BASE64],
        body: JSON,
        statuses: RESULTS,
        may_wait: true,
    },
    Route {
        method: Method::Post,
        path: "/v1/allowed",
        action: Action::Allowed,
        summary: "Says whether the user may run each of these commands, and runs none of them.",
        parameters: &[],
        body: JSON,
        statuses: &[(200, "A list of `true` and `false`, one for each command.")],
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/multi-exec",
        action: Action::MultiExec,
        summary: "Runs commands as one transaction. The body is an array of commands.",
        parameters: &[SYNC, BASE64],
        body: JSON,
        statuses: RESULTS,
        may_wait: true,
    },
    Route {
        method: Method::Post,
        path: "/v1/batch",
        action: Action::Batch,
        summary: "Runs the commands in `{\"commands\": [[…], …], \"atomic\": true}` as one transaction, or without `atomic` one by one.",
        parameters: &[SYNC],
        body: JSON,
        statuses: &[(200, "`{\"results\": […]}`: a `{\"result\": …}` or `{\"error\": …}` for each command.")],
        may_wait: true,
    },
    Route {
        path: "/v1/subscribe",
        action: Action::Subscribe,
        summary: "Sends the messages of channels and patterns as server-sent events. Without parameters, sends all messages.",
        parameters: &[CHANNELS, PATTERNS],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/subscribe/{channel}",
        action: Action::Subscribe,
        summary: "Sends the messages of channels as server-sent events: `{\"channel\": …, \"message\": …}`.",
        parameters: &[CHANNEL, CHANNELS, PATTERNS],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/subscribe/{channel}",
        action: Action::SubscribeHosted,
        summary: "The same in the format of hosted Redis services: `message,channel,payload`.",
        parameters: &[CHANNEL],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/psubscribe/{pattern}",
        action: Action::SubscribeHosted,
        summary: "The same for channels that match a pattern: `pmessage,pattern,channel,payload`.",
        parameters: &[parameter("pattern", Location::Path, "string", "The pattern, or several separated by commas.")],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/changes",
        action: Action::Changes,
        summary: "Sends changes of keys as server-sent events: `{\"key\": …, \"event\": …}`. `notify-keyspace-events` selects them.",
        parameters: &[parameter("prefix", Location::Query, "string", "Only keys that begin with this text.")],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/openapi.json",
        action: Action::Document,
        summary: "Returns this description: OpenAPI 3.1.",
        parameters: &[IF_SAME, IF_CHANGED],
        statuses: DOCUMENTS,
        ..ROW
    },
    Route {
        path: "/v1/docs",
        action: Action::Reference,
        summary: "Returns this description as a page.",
        parameters: &[IF_SAME, IF_CHANGED],
        statuses: DOCUMENTS,
        ..ROW
    },
    // These come last, so that all other paths take precedence over command names.
    Route {
        path: "/v1/{words}",
        action: Action::PathCommand,
        summary: "Runs the command in the path.",
        parameters: &[PATH_ARGS, SYNC, BASE64],
        statuses: RESULT,
        may_wait: true,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/{words}",
        action: Action::PathCommand,
        summary: "The same. The body is the last argument.",
        parameters: &[PATH_ARGS, SYNC, BASE64],
        body: BYTES,
        statuses: RESULT,
        may_wait: true,
    },
    Route {
        method: Method::Put,
        path: "/v1/{words}",
        action: Action::PathCommand,
        summary: "The same as POST.",
        parameters: &[PATH_ARGS, SYNC, BASE64],
        body: BYTES,
        statuses: RESULT,
        may_wait: true,
    },
];
