//! Every route of `/v1`, one row each: method, path, action, parameters and statuses.
//!
//! Routing (`routing.rs`), 405 responses and the OpenAPI document are computed from this table.
//!
//! # How to add a route
//!
//! Add a row to [`ROUTES`]. A path belongs to the first row that matches. If the route runs one command, its action is
//! [`Action::Run`], and no other code is needed. Otherwise add a variant to [`Action`], an arm to
//! [`handle`](super::handle), and a handler in a file of this folder.

pub use super::parameters::COMMON_PARAMETERS;
use super::parameters::{
    ATOMIC, BASE64, BLOB, BUCKET, CHANNEL, CHANNELS, FIELD, IF_CHANGED, IF_MATCH, IF_NEW_PATH, IF_SAME, INDEX, JOB,
    JSON_PATH, KEY, MEMBER, PATH_ARGS, PATTERNS, QUEUE, SIDE, START, STOP, SYNC, UPLOAD, VERSION_ID,
};
use super::route::parameter;
pub use super::route::{Action, ArgSource, Location, Parameter, ReplyFormat, Route};
pub use super::statuses::COMMON_STATUSES;
use super::statuses::{CHANGED, DOCUMENTS, DONE, EVENTS, FAILED, OK_BYTES, OK_JSON, RESULT, RESULTS};
use crate::request::Method;

const JSON: Option<&str> = Some("application/json");
const BYTES: Option<&str> = Some("application/octet-stream");

/// Default values for rows.
pub(super) const ROW: Route = Route {
    method: Method::Get,
    path: "",
    action: Action::KvGet,
    summary: "",
    parameters: &[KEY],
    body: None,
    statuses: &[],
    may_wait: false,
};

use ArgSource::{Body, Elements, Is, Pairs, PairsReversed, Path, Query};

/// Every route.
pub static ROUTES: &[Route] = &[
    Route {
        path: "/v1/kv/{key}",
        summary: "Returns the bytes of a string, with their version as ETag.",
        parameters: &[
            KEY,
            IF_MATCH,
            parameter("If-None-Match", Location::Header, "string", "Returns 304 if the key still has this ETag."),
            parameter("Range", Location::Header, "string", "One range of bytes, such as `bytes=0-99`."),
            parameter(
                "If-Range",
                Location::Header,
                "string",
                "Returns the range if the key has this ETag, and otherwise the whole value.",
            ),
        ],
        statuses: &[
            (200, "The bytes, or JSON if `Accept` asks for it."),
            (206, "The requested range."),
            (304, "Not modified."),
            (412, "The If-Match precondition failed."),
            (416, "The range starts beyond the end of the value."),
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
                "The time to live (TTL): in seconds, or with a unit (`500ms`, `30s`, `5m`, `1h`, `1d`).",
            ),
            IF_MATCH,
            parameter("If-None-Match", Location::Header, "string", "`*`: only if the key does not exist."),
            SYNC,
        ],
        body: BYTES,
        statuses: &[
            (204, "The value was set. The ETag is its version."),
            (412, "The If-Match or If-None-Match precondition failed."),
        ],
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/kv/{key}",
        action: Action::KvDelete,
        summary: "Removes a key of any type.",
        parameters: &[KEY, IF_MATCH, SYNC],
        statuses: &[(204, "The key was deleted."), (412, "The If-Match precondition failed.")],
        ..ROW
    },
    Route {
        path: "/v1/keys",
        action: Action::Keys,
        summary: "Returns a page of keys and the cursor for the next page. On the last page, the cursor is \"0\".",
        parameters: &[
            parameter("prefix", Location::Query, "string", "Only keys that begin with this text."),
            parameter(
                "cursor",
                Location::Query,
                "string",
                "The cursor from the previous response. Omit it for the first page.",
            ),
            parameter("count", Location::Query, "integer", "About how many keys to examine; by default 100."),
        ],
        statuses: &[(200, "`{\"cursor\": …, \"keys\": […]}`.")],
        ..ROW
    },
    Route {
        path: "/v1/health",
        action: Action::Run(&[Is("HEALTH")], ReplyFormat::Json),
        summary: "Returns the problems that this node knows of, and what to do about each. It needs no quorum.",
        parameters: &[],
        statuses: &[(
            200,
            "`{\"status\": …, \"member\": …, \"findings\": […], \"members\": […]}`, also if there are problems.",
        )],
        ..ROW
    },
    Route {
        path: "/v1/cluster",
        action: Action::Cluster,
        summary: "Returns the members of the cluster with their roles, states (ALIVE, SUSPECT, DEAD), addresses and blob storage.",
        parameters: &[],
        statuses: &[
            (200, "A list of members. `storage`, `move` and `blobs` need a leader and permission for CLUSTER BLOBS."),
            (400, "This node does not belong to a cluster."),
        ],
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/json/{key}",
        action: Action::JsonGet,
        summary: "Returns a JSON document or a part of it, with the key's version as ETag.",
        parameters: &[KEY, JSON_PATH, IF_SAME, IF_CHANGED],
        statuses: &[(200, "The value; an array if the path can select several."), (304, "Not modified."), FAILED],
        ..ROW
    },
    Route {
        method: Method::Put,
        path: "/v1/json/{key}",
        action: Action::JsonWrite,
        summary: "Sets a JSON document or a part of it.",
        parameters: &[KEY, JSON_PATH, IF_MATCH, IF_NEW_PATH, SYNC],
        body: JSON,
        statuses: CHANGED,
        ..ROW
    },
    Route {
        method: Method::Patch,
        path: "/v1/json/{key}",
        action: Action::JsonWrite,
        summary: "Applies a JSON Merge Patch (RFC 7396) to a document or a part of it.",
        parameters: &[KEY, JSON_PATH, IF_MATCH, SYNC],
        body: Some("application/merge-patch+json"),
        statuses: CHANGED,
        ..ROW
    },
    Route {
        path: "/v1/search",
        action: Action::Run(&[Is("FT._LIST")], ReplyFormat::Json),
        summary: "Returns the names of the search indexes.",
        parameters: &[],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        path: "/v1/search/{name}",
        action: Action::Search,
        summary: "Returns a page of the documents that match a query, and how many match.",
        parameters: &[
            parameter("name", Location::Path, "string", "The index, or an alias. Percent-encode reserved bytes."),
            parameter("query", Location::Query, "string", "A query of FT.SEARCH; by default `*`, which matches all."),
            parameter("offset", Location::Query, "integer", "How many results to skip; by default 0."),
            parameter("limit", Location::Query, "integer", "The most results to return; by default 10."),
            parameter("sort", Location::Query, "string", "The field to sort by. By default, the best match is first."),
            parameter("order", Location::Query, "string", "With `sort`: `asc` or `desc`; by default `asc`."),
            parameter("content", Location::Query, "boolean", "With `false`, the results have no fields."),
            parameter("dialect", Location::Query, "integer", "From 1 to 4; by default `search-default-dialect`."),
        ],
        statuses: &[(200, "`{\"total\": …, \"results\": [{\"key\": …, \"score\": …, \"fields\": {…}}, …]}`.")],
        may_wait: true,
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
        summary: "Checks whether a member is in a set.",
        parameters: &[KEY, MEMBER],
        statuses: &[(204, "The member is in the set.")],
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
        summary: "Removes an element from one end and returns it. With `wait`, blocks until there is one.",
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
        summary: "Returns the statistics of a queue.",
        parameters: &[QUEUE],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/queues/{queue}/jobs",
        action: Action::JobAdd,
        summary: "Adds a job. The request body is the payload.",
        parameters: &[
            QUEUE,
            parameter(
                "delay",
                Location::Query,
                "string",
                "The delay before the job is queued, such as `10s`; by default none.",
            ),
            parameter("retry", Location::Query, "string", "The lease time (visibility timeout); by default `5m`."),
            parameter(
                "ttl",
                Location::Query,
                "string",
                "The time after which the job is removed, even if it is unfinished; by default never.",
            ),
            parameter("result", Location::Query, "string", "How long the result is kept; by default it is not kept."),
            parameter(
                "priority",
                Location::Query,
                "integer",
                "0 to 255. Jobs with a higher priority are delivered first.",
            ),
            parameter(
                "attempts",
                Location::Query,
                "integer",
                "The number of failed attempts after which the job is dead; by default unlimited.",
            ),
            parameter(
                "backoff",
                Location::Query,
                "string",
                "The first delay of the exponential backoff after a failure, such as `10s`; by default none.",
            ),
            parameter("backoff-max", Location::Query, "string", "The maximum backoff delay."),
            parameter("deadto", Location::Query, "string", "The dead-letter queue."),
            parameter("properties", Location::Query, "string", "AMQP properties and headers, as JSON."),
            parameter(
                "key",
                Location::Query,
                "string",
                "A deduplication key. The job is not added while a job with the same key is waiting.",
            ),
            parameter(
                "for",
                Location::Query,
                "string",
                "Extends deduplication to the time while the job runs, and to this long after it finishes.",
            ),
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
        summary: "Leases the next job to a worker. A job that is not acknowledged before its lease expires is delivered again.",
        parameters: &[
            QUEUE,
            parameter(
                "wait",
                Location::Query,
                "string",
                "How long to wait for a job (long polling), such as `30s`. By default, the request does not wait.",
            ),
            parameter(
                "count",
                Location::Query,
                "integer",
                "The maximum number of jobs. With this parameter, the response is a list.",
            ),
            parameter("worker", Location::Query, "string", "The worker's name, which is shown in the job's details."),
            parameter("lease", Location::Query, "string", "The lease time; by default the job's `retry`."),
            SYNC,
        ],
        statuses: &[(200, "`{\"queue\": …, \"id\": …, \"body\": …}`, or a list of them.")],
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/queues/{queue}/stream",
        action: Action::JobStream,
        summary: "Delivers jobs to a worker as server-sent events: `{\"queue\": …, \"id\": …, \"body\": …}`. An event's id lists the jobs that the worker has.",
        parameters: &[
            QUEUE,
            parameter(
                "worker",
                Location::Query,
                "string",
                "The worker's name, which identifies its jobs after a reconnect.",
            ),
            parameter(
                "prefetch",
                Location::Query,
                "integer",
                "The maximum number of unacknowledged jobs; by default 1.",
            ),
            parameter("lease", Location::Query, "string", "The lease time; by default the job's `retry`."),
            parameter(
                "Last-Event-ID",
                Location::Header,
                "string",
                "The last event ID that the worker received. Its leased jobs that are not in this list are sent again. \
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
        summary: "Stores a blob of any size, or a part of an upload. `Larder-Meta-*` headers are stored as metadata.",
        parameters: &[
            BUCKET,
            BLOB,
            parameter("If-Match", Location::Header, "string", "Only if the blob has this ETag."),
            parameter("If-None-Match", Location::Header, "string", "`*`: only if there is no such blob."),
            parameter("Larder-Copy-From", Location::Header, "string", "Copies this `bucket/name` instead of a body."),
            VERSION_ID,
            UPLOAD,
            parameter("offset", Location::Query, "integer", "The offset of the body in the upload; by default 0."),
            SYNC,
        ],
        body: BYTES,
        statuses: &[(204, "The data was stored. A complete blob has an ETag."), (412, "The precondition failed.")],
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
                "Returns the range if the blob has this ETag, and otherwise the whole blob.",
            ),
            VERSION_ID,
            UPLOAD,
        ],
        statuses: &[
            (200, "The bytes."),
            (206, "The requested range."),
            (204, "With `upload`: `Upload-Offset` has the number of bytes received."),
            (304, "Not modified."),
            (412, "The If-Match precondition failed."),
            (416, "The range starts beyond the end of the value."),
        ],
        ..ROW
    },
    Route {
        path: "/v1/blobs/{bucket}",
        action: Action::BlobList,
        summary: "Returns a page of the blobs in a bucket, by name.",
        parameters: &[
            BUCKET,
            parameter("prefix", Location::Query, "string", "Only names with this prefix."),
            parameter(
                "delimiter",
                Location::Query,
                "string",
                "Groups names that are equal up to the next delimiter into one prefix (a folder).",
            ),
            parameter(
                "after",
                Location::Query,
                "string",
                "Only names after this one. Use `next` from the previous page.",
            ),
            parameter(
                "count",
                Location::Query,
                "integer",
                "The page size; by default 1000, which is also the maximum.",
            ),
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
        summary: "Starts or completes a resumable upload.",
        parameters: &[
            BUCKET,
            BLOB,
            parameter(
                "upload",
                Location::Query,
                "string",
                "The ID of the upload to complete. Without an ID, a new upload starts.",
            ),
            parameter("size", Location::Query, "integer", "Only if the upload has this many bytes."),
            parameter("crc64", Location::Query, "string", "Only if the upload has this CRC-64/NVME, in hexadecimal."),
            parameter("If-Match", Location::Header, "string", "Only if the blob has this ETag."),
            parameter("If-None-Match", Location::Header, "string", "`*`: only if there is no such blob."),
            SYNC,
        ],
        statuses: &[
            (201, "`{\"upload\": id}`."),
            (204, "The upload was completed. The response has the blob's ETag."),
            (412, "The precondition failed."),
        ],
        ..ROW
    },
    Route {
        method: Method::Delete,
        path: "/v1/blobs/{bucket}/{name}",
        action: Action::BlobDelete,
        summary: "Removes a blob or a version, or aborts a resumable upload.",
        parameters: &[
            BUCKET,
            BLOB,
            parameter("If-Match", Location::Header, "string", "Only if the blob has this ETag."),
            parameter("If-None-Match", Location::Header, "string", "Only if the blob does not have this ETag."),
            VERSION_ID,
            UPLOAD,
            SYNC,
        ],
        statuses: &[(204, "The blob or the upload was removed."), (412, "The If-Match precondition failed.")],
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
    super::share::SHARE,
    super::broker::TOPOLOGY,
    super::broker::PUBLISH,
    super::broker::ENVELOPE,
    Route {
        path: "/v1/jobs/{id}",
        action: Action::Run(&[Is("SHOW"), Path(0)], ReplyFormat::Json),
        summary: "Returns the details of a job.",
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
        summary: "Acknowledges a job. The body is its result.",
        parameters: &[JOB, SYNC],
        body: BYTES,
        statuses: DONE,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/jobs/{id}/nack",
        action: Action::JobFail,
        summary: "Reports that a job failed, so that it is retried. The body is the error message.",
        parameters: &[
            JOB,
            parameter(
                "delay",
                Location::Query,
                "string",
                "The delay before the retry, such as `10s`; by default the job's backoff.",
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
        summary: "Extends the lease of a job. Returns the lease time in seconds.",
        parameters: &[JOB, SYNC],
        statuses: OK_JSON,
        ..ROW
    },
    Route {
        path: "/v1/jobs/{id}/result",
        action: Action::JobResult,
        summary: "Returns the outcome and the result of a job.",
        parameters: &[
            JOB,
            parameter(
                "wait",
                Location::Query,
                "string",
                "How long to wait for the job to finish, such as `30s`. By default, the request does not wait.",
            ),
        ],
        statuses: &[(200, "`{\"outcome\": \"done\", \"result\": …}`.")],
        may_wait: true,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/command",
        action: Action::Command,
        summary: "Runs any command. The body is an array of its name and arguments.",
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
        summary: "Checks whether the user has permission for each command, without running any.",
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
        parameters: &[SYNC, BASE64, ATOMIC],
        body: JSON,
        statuses: RESULTS,
        may_wait: true,
    },
    Route {
        method: Method::Post,
        path: "/v1/batch",
        action: Action::Batch,
        summary: "Runs the commands in `{\"commands\": [[…], …], \"rollback\": true}` as one transaction that any error undoes. With `atomic` instead, an error leaves the other commands applied. With neither, they run one by one.",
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
        summary: "Sends the messages of channels in the format of hosted Redis services: `message,channel,payload`.",
        parameters: &[CHANNEL],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        method: Method::Post,
        path: "/v1/psubscribe/{pattern}",
        action: Action::SubscribeHosted,
        summary: "Sends the messages of channels that match a pattern: `pmessage,pattern,channel,payload`.",
        parameters: &[parameter("pattern", Location::Path, "string", "The pattern, or several separated by commas.")],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/changes",
        action: Action::Changes,
        summary: "Sends keyspace notifications as server-sent events: `{\"key\": …, \"event\": …}`. `notify-keyspace-events` selects them.",
        parameters: &[parameter("prefix", Location::Query, "string", "Only keys that begin with this text.")],
        statuses: EVENTS,
        may_wait: true,
        ..ROW
    },
    Route {
        path: "/v1/openapi.json",
        action: Action::Document,
        summary: "Returns the OpenAPI 3.1 document.",
        parameters: &[IF_SAME, IF_CHANGED],
        statuses: DOCUMENTS,
        ..ROW
    },
    Route {
        path: "/v1/docs",
        action: Action::Reference,
        summary: "Returns the API reference as an HTML page.",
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
        summary: "Runs the command in the path. The body is the last argument.",
        parameters: &[PATH_ARGS, SYNC, BASE64],
        body: BYTES,
        statuses: RESULT,
        may_wait: true,
    },
    Route {
        method: Method::Put,
        path: "/v1/{words}",
        action: Action::PathCommand,
        summary: "Runs the command in the path, as POST does.",
        parameters: &[PATH_ARGS, SYNC, BASE64],
        body: BYTES,
        statuses: RESULT,
        may_wait: true,
    },
];
