//! `GET /v1/cluster`: the rows of CLUSTER MEMBERS, with what CLUSTER BLOBS and CLUSTER GROUPS say about each member.
//!
//! The response is a list, so the figures of the whole cluster are in the leader's row.

use super::reply::{Bytes, put_json};
use crate::context::RequestContext;
use serde_json::{Value as Json, json};
use service::executor::{CallError, OrEnded, may};
use wire::value::Value;

/// Serves the route.
pub async fn get(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    // Only the leader knows about the blob files.
    let report =
        if ctx.executor.server().must_forward() { Value::Null } else { optional_report(ctx, b"BLOBS").await? };
    ctx.arguments.begin(b"CLUSTER").add(b"MEMBERS");
    let reply = ctx.execute().await?;
    let members = Value::of_reply(&ctx.executor.replies()[reply]);
    let groups = optional_report(ctx, b"GROUPS").await?;
    let rows = Value::Array(members.elements().iter().map(|member| extended(member, &report, &groups)).collect());
    put_json(ctx.response.header("content-type", "application/json").body(), &rows, Bytes::Marked);
    Ok(())
}

/// The reply to a subcommand of CLUSTER. It is null if that fails, or if the user may not run it.
async fn optional_report(ctx: &mut RequestContext<'_>, subcommand: &[u8]) -> Result<Value, CallError> {
    if !may(ctx.executor.session(), &[b"CLUSTER", subcommand]) {
        return Ok(Value::Null);
    }
    ctx.arguments.begin(b"CLUSTER").add(subcommand);
    let reply = ctx.execute().await.or_ended()?;
    Ok(reply.map_or(Value::Null, |reply| Value::of_reply(&ctx.executor.replies()[reply])))
}

fn extended(member: &Value, report: &Value, groups: &Value) -> Value {
    let Value::Map(fields) = member else { return member.clone() };
    let entry = |list: &str, key: &str| {
        let entries = report.field(list).map_or(&[][..], Value::elements);
        let found = entries.iter().find(|entry| entry.field(key) == member.field("member"));
        found.map_or(Value::Null, |entry| without(entry, &[key]))
    };
    let is_leader = member.field("role").and_then(Value::as_bytes) == Some(b"leader");
    let has_replica = |shard: &&Value| {
        let replicas = shard.field("replicas").map_or(&[][..], Value::elements);
        replicas.iter().any(|replica| replica.field("member") == member.field("member"))
    };
    let shards = groups.field("shards").map(|shards| shards.elements().iter().filter(has_replica).cloned().collect());
    let added = [
        ("shards", shards.map_or(Value::Null, Value::Array)),
        ("storage", entry("members", "member")),
        ("move", entry("moves", "to")),
        ("blobs", if is_leader { without(report, &["members", "moves"]) } else { Value::Null }),
    ];
    Value::Map(fields.iter().cloned().chain(added.map(|(name, value)| (Value::Bulk(name.into()), value))).collect())
}

/// A map without these fields, or null if `map` is not a map.
fn without(map: &Value, names: &[&str]) -> Value {
    let Value::Map(fields) = map else { return Value::Null };
    let is_kept = |key: &Value| !names.iter().any(|name| key.as_bytes() == Some(name.as_bytes()));
    Value::Map(fields.iter().filter(|(key, _)| is_kept(key)).cloned().collect())
}

/// The OpenAPI schema of the response.
pub fn schema() -> Json {
    let optional = |kind: &str, text: &str| json!({ "type": [kind, "null"], "description": text });
    let object =
        |text: &str, fields: Json| json!({ "type": ["object", "null"], "description": text, "properties": fields });
    let storage = json!({
        "state": { "type": "string", "description": "up, full, leaving, away or down." },
        "zone": optional("string", "The setting cluster-zone."),
        "weight": optional("integer", "The member's share of the blob files."),
        "capacity-bytes": optional("integer", "The size of its data file system."),
        "used-bytes": optional("integer", "The used part of that file system."),
    });
    let current_move = json!({
        "files": { "type": "integer" },
        "files-done": { "type": "integer" },
        "bytes-done": { "type": "integer" },
        "seconds-left": optional("integer", "An estimate; null until a file has been copied."),
    });
    let replica_move = json!({
        "description": { "type": "string", "description": "Why the keys move, and the present step." },
        "to": optional("integer", "The member that is receiving a snapshot."),
        "bytes": optional("integer", "The size of that snapshot."),
        "bytes-done": optional("integer", "How much of it has been sent."),
        "seconds-left": optional("integer", "An estimate."),
    });
    let blobs = json!({
        "state": { "type": "string", "description": "balanced, scanning, moving or degraded." },
        "copies": { "type": "string", "description": "The number of copies of each file, or all." },
        "files": optional("integer", "Files at the last scan. The counts are null if every member stores every file."),
        "under-replicated": optional("integer", "Files with too few reachable copies."),
        "unavailable": optional("integer", "Files without a reachable copy."),
        "misplaced": optional("integer", "Files that are yet to be moved."),
        "error": optional("string", "Why the last attempt to move files failed."),
        "replica-move": object("The move of the keys to or from a member; null if there is none.", replica_move),
    });
    let replica = json!({
        "member": { "type": "integer" },
        "role": { "type": "string", "description": "voter or learner." },
        "running": { "type": "boolean" },
    });
    let shard = json!({
        "shard": { "type": "integer" },
        "kind": { "type": "string", "description": "main, detached or spread." },
        "databases": { "type": "array", "items": { "type": "integer" } },
        "first-slot": { "type": "integer" },
        "last-slot": { "type": "integer" },
        "splitting-from": optional("integer", "The shard from which it is being split off."),
        "leader": optional("integer", "The member that leads it."),
        "replicas": { "type": "array", "items": { "type": "object", "properties": replica } },
        "keys": optional("integer", "Its keys, as of its leader's last report."),
        "used-memory": { "type": "integer", "description": "The memory of one replica, in bytes." },
        "activity": optional("string", "The split or move in progress, or why it waits."),
    });
    let member = json!({
        "member": { "type": "integer" },
        "role": { "type": "string", "description": "leader, follower, joining or storage." },
        "state": { "type": "string" },
        "host": { "type": "string" },
        "port": { "type": "integer" },
        "http-port": { "type": "integer" },
        "cluster-port": { "type": "integer" },
        "entries-behind": optional("integer", "The replication lag."),
        "lacks-blobs": { "type": ["boolean", "null"] },
        "old-catalog": optional("boolean", "Whether it may still have old users and cluster settings."),
        "silent-ms": optional("integer", "The time since its last message."),
        "shards": {
            "type": ["array", "null"],
            "description": "The shards of which the member has a replica.",
            "items": { "type": "object", "properties": shard },
        },
        "storage": object("The member's disk.", storage),
        "move": object("The blob files that the member is receiving; null if there are none.", current_move),
        "blobs": object("The blob files of the whole cluster; null except for the leader.", blobs),
    });
    json!({ "type": "array", "items": { "type": "object", "required": ["member", "role", "state"], "properties": member } })
}
