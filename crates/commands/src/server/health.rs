//! HEALTH: the findings of the health checks, limited to what the user may see.
//!
//! | part of the reply | needs the permission for |
//! |---|---|
//! | findings about a queue | QSCAN in its database, and reading its key |
//! | `blobs` | BLOB BUCKETS, and reading the blob |
//! | `detail` | INFO |
//! | `members` | CLUSTER MEMBERS |
//!
//! Deliberately not here: the checks (`ops::health`).

use base::{DB_COUNT, DbId};
use engine::acl::{ReadableKeys, may_run};
use engine::call::{Call, Flow};
use engine::cluster::ClusterView;
use engine::error::Error;
use engine::health::{Finding, Severity};
use engine::route::Route;
use engine::run::resolve_internal;
use engine::spec::{Flags, ROW, Spec};
use wire::args::ArgsQueue;
use wire::reply::Reply;

/// The row of HEALTH.
pub(super) const HEALTH: Spec = Spec {
    name: "health",
    flags: ROW.flags.and(Flags::NOSCRIPT).and(Flags::RUNS_WHEN_BUSY),
    since: "larder 0.1",
    complexity: "O(N) for N members, shards and queues with findings",
    summary: "Returns the problems that this node knows of, and what to do about each. It needs no quorum.",
    handler: health,
    route: Route::NODE_REPORT,
    ..ROW
};

fn command(words: &[&str]) -> ArgsQueue {
    let mut queue = ArgsQueue::default();
    queue.push(words.iter().map(|word| word.as_bytes()));
    queue
}

fn may(call: &Call<'_>, words: &[&str]) -> bool {
    let command = command(words);
    let args = command.args(0);
    resolve_internal(call.table, &args).is_ok_and(|resolved| may_run(call.session, resolved, &args))
}

/// The queues that QSCAN would show in each database.
fn readable_queues(call: &Call<'_>) -> Result<[ReadableKeys; DB_COUNT], Error> {
    let command = command(&["QSCAN"]);
    let args = command.args(0);
    let resolved = resolve_internal(call.table, &args)?;
    Ok(std::array::from_fn(|db| ReadableKeys::in_database(call.session, resolved, &args, DbId(db as u8))))
}

/// The blobs that the user may read, as `bucket/name`.
fn readable_blobs(call: &Call<'_>) -> Result<ReadableKeys, Error> {
    let command = command(&["BLOB", "BUCKETS"]);
    let args = command.args(0);
    Ok(ReadableKeys::of(call.session, resolve_internal(call.table, &args)?, &args))
}

fn health(call: &mut Call<'_>) -> Result<Flow, Error> {
    let readable = readable_queues(call)?;
    let mut findings = call.host.health(&|db, name| {
        let readable = readable.get(usize::from(db.0));
        readable.is_some_and(|keys| name.map_or(*keys == ReadableKeys::All, |name| keys.contains(name)))
    });
    for finding in findings.iter_mut().filter(|finding| !finding.blobs.is_empty()) {
        let readable = readable_blobs(call)?;
        finding.blobs.retain(|(bucket, name)| readable.contains(&[bucket, &b"/"[..], name].concat()));
    }
    let (has_details, has_members) = (may(call, &["INFO"]), may(call, &["CLUSTER", "MEMBERS"]));
    let worst = findings.iter().map(|finding| finding.severity).max().filter(|worst| Severity::Notice < *worst);
    let cluster = call.host.cluster().map(|view| view.for_client(call.session.is_secure));
    let reply = &mut call.reply;
    reply.map(4);
    put_text(reply, "status", Some(worst.map_or("ok", Severity::name)));
    put_number(reply, "member", cluster.as_ref().map(|cluster| cluster.me));
    reply.bulk(b"findings");
    reply.array(findings.len());
    for finding in &findings {
        put_finding(reply, finding, has_details);
    }
    reply.bulk(b"members");
    match cluster.filter(|_| has_members) {
        Some(cluster) => put_members(reply, &cluster),
        None => reply.null(),
    }
    Ok(Flow::Done)
}

fn put_finding(reply: &mut Reply<'_>, finding: &Finding, has_details: bool) {
    reply.map(9);
    put_text(reply, "code", Some(finding.code));
    put_text(reply, "severity", Some(finding.severity.name()));
    put_number(reply, "member", finding.member);
    put_text(reply, "summary", Some(&finding.summary));
    put_text(reply, "advice", Some(finding.advice));
    put_text(reply, "detail", finding.detail.as_deref().filter(|_| has_details));
    reply.bulk(b"queues");
    reply.array(finding.queues.len());
    for (db, name) in &finding.queues {
        reply.map(2);
        put_number(reply, "db", Some(db.0.into()));
        reply.bulk(b"name");
        reply.bulk(name);
    }
    reply.bulk(b"blobs");
    reply.array(finding.blobs.len());
    for (bucket, name) in &finding.blobs {
        reply.map(2);
        for part in [&b"bucket"[..], bucket, b"name", name] {
            reply.bulk(part);
        }
    }
    put_text(reply, "cause", finding.cause);
}

/// Unlike CLUSTER MEMBERS, this never asks the leader.
fn put_members(reply: &mut Reply<'_>, cluster: &ClusterView) {
    reply.array(cluster.members.len());
    for member in &cluster.members {
        reply.map(5);
        put_number(reply, "member", Some(member.id));
        put_text(reply, "role", Some(cluster.role_of(member)));
        put_text(reply, "state", Some(member.state.name()));
        put_text(reply, "host", Some(&member.host));
        put_number(reply, "port", Some(member.shown_port().into()));
    }
}

fn put_text(reply: &mut Reply<'_>, name: &str, text: Option<&str>) {
    reply.bulk(name.as_bytes());
    match text {
        Some(text) => reply.bulk(text.as_bytes()),
        None => reply.null(),
    }
}

fn put_number(reply: &mut Reply<'_>, name: &str, number: Option<u64>) {
    reply.bulk(name.as_bytes());
    match number {
        Some(number) => reply.integer(number as i64),
        None => reply.null(),
    }
}
