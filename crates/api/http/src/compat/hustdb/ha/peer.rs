//! What the servers of the table ask each other, under `/hustdb/ha/` on the port that has hustdb's paths.
//!
//! | path | what it does |
//! |---|---|
//! | `hello` | how things stand here |
//! | `apply` | makes writes that the leader has made |
//! | `pull` | returns writes that the leader may lack; from then on it leads |
//! | `synced` | both masters have the same |
//! | `lead` | this server leads from now on |
//! | `pass/…` | answers a client of another server |
//! | `mq/…` | answers a client of hustmq's HA module from this server's queues |
//!
//! They run with the rights of the user who asks. Only a user who may change settings may ask about a pair.
//!
//! Invariant: a write of an earlier term or an earlier connection is refused, so none comes late and replaces a newer one.

use super::super::parameters::Parameters;
use super::super::{NOT_FOUND, unauthorized};
use super::join::{Standing, command, pulled, pulled_item};
use super::pairing::{Pair, Role};
use super::two::Hops;
use super::{Endpoint, answer_for};
use crate::apis::{Admitted, Api, Visit};
use crate::compat::hustmq;
use crate::request::Method;
use base::DbId;
use commands::engine::run::resolve;
use commands::engine::spec::Flags;
use commands::groups::table;
use service::executor::{CallError, OrEnded, may};
use std::sync::Arc;
use std::time::Duration;
use wire::args::Ranges;
use wire::reply::Protocol;
use wire::request::RequestParser;

/// Largest body: one write, or several small ones.
const BODY_BYTES_MAX: usize = 256 << 20;
/// Longest time that the writes under way here may take before another master leads.
const WRITES_TIME_MAX: Duration = Duration::from_secs(3);

/// What another server asks.
#[derive(Clone, Copy, Debug)]
pub enum PeerPath {
    /// About the two masters that `pair` names.
    Pair(&'static str),
    /// For a client.
    Pass(&'static Endpoint, Hops),
    /// For a client of hustmq.
    Queue(&'static hustmq::ha::Endpoint),
}

const PATHS: [&str; 5] = ["apply", "hello", "lead", "pull", "synced"];

/// Decides whether to accept a request. `name` is the path behind `/hustdb/ha/`.
pub fn admit(name: &str, visit: &mut Visit<'_>) -> Admitted {
    let found = match name.split_once('/') {
        Some(("pass", name)) => {
            Hops::read(name).and_then(|(hops, name)| Some(PeerPath::Pass(super::find(name)?, hops)))
        }
        Some(("mq", name)) => hustmq::ha::find(name).map(PeerPath::Queue),
        _ => PATHS.iter().find(|path| **path == name).map(|path| PeerPath::Pair(path)),
    };
    let Some(found) = found else {
        visit.answer.status(NOT_FOUND);
        return Admitted::No;
    };
    if matches!(found, PeerPath::Pair(_)) {
        if visit.request.method != Method::Post {
            visit.answer.status(405);
            return Admitted::No;
        }
        if !may(visit.executor.session(), &[b"CONFIG", b"SET", b"hustdb-ha-table", b""]) {
            unauthorized(visit.answer);
            return Admitted::No;
        }
    }
    let session = visit.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Admitted::Yes { api: Api::HustdbPeer(found), body_bytes_max: BODY_BYTES_MAX, may_wait: false }
}

/// Answers a request.
///
/// # Errors
/// The connection must end.
pub async fn answer(path: PeerPath, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let name = match path {
        PeerPath::Pass(endpoint, hops) => return answer_for(endpoint, hops, visit).await,
        PeerPath::Queue(endpoint) => return hustmq::ha::answer_here(endpoint, visit).await,
        PeerPath::Pair(name) => name,
    };
    let parameters = Parameters(visit.request.query);
    let pairing = visit.compat.pairing.get();
    let pair = pairing.as_ref().and_then(|pairing| pairing.pair_named(parameters.raw("pair")?));
    let Some(pair) = pair else {
        visit.answer.status(NOT_FOUND);
        return Ok(());
    };
    let term = parameters.number("term", 0) as u64;
    let body = visit.arguments.body();
    let told = match name {
        "hello" => Some(Standing::of(pair).await.text().into_bytes()),
        "apply" => return apply(pair, term, visit).await,
        "pull" => match follow(pair, term).await {
            false => None,
            true if parameters.flag("one", false) => pulled_item(pair, body).await,
            true => pulled(pair, body).await,
        },
        "synced" => {
            let name = String::from_utf8_lossy(parameters.raw("name").unwrap_or_default());
            pair.remember("knows", &name).await;
            Some(Vec::new())
        }
        _ => {
            pair.hear_of(term).await;
            pair.take_over().await;
            Some(Vec::new())
        }
    };
    match told {
        Some(told) => *visit.answer.body() = told,
        None => _ = visit.answer.status(409),
    }
    Ok(())
}

/// Follows the master that asks. If this server leads, the writes under way are finished first. Returns false if the term of the
/// other one is not the latest, or these writes take too long.
async fn follow(pair: &Pair, term: u64) -> bool {
    if pair.leads() {
        if term <= pair.role.read().await.term {
            return false;
        }
        let Ok(_writes) = tokio::time::timeout(WRITES_TIME_MAX, pair.writing.write()).await else { return false };
        return pair.hear_of(term).await == term;
    }
    pair.hear_of(term).await == term
}

/// Runs the leader's writes. The answer has the status of each.
async fn apply(pair: &Arc<Pair>, term: u64, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let line = Parameters(visit.request.query).number("line", 0) as u64;
    if !pair.leads() {
        pair.hear_of(term).await;
    }
    if pair.role.read().await.line < line {
        // Waits for writes of the connection before this one.
        let mut role = pair.role.write().await;
        if role.term == term {
            *role = Role { term, line: line.max(role.line) };
        }
    }
    let role = pair.role.read().await;
    if pair.leads() || role.term != term || role.line != line {
        visit.answer.status(409);
        pair.look.notify_one();
        return Ok(());
    }
    let (mut parser, mut ranges, mut start) = (RequestParser::new(), Ranges::new(), 0);
    while let Some(bytes) = command(&mut parser, &mut ranges, &visit.arguments.body()[start..]) {
        let args = ranges.args(&visit.arguments.body()[start..start + bytes]);
        let writes = |resolved: commands::engine::run::Resolved| {
            resolved.row.spec.name == "hustdb" && resolved.spec.flags.has(Flags::WRITE)
        };
        if !resolve(table(), &args).is_ok_and(writes) {
            visit.answer.status(400);
            return Ok(());
        }
        let reply = visit.executor.execute(args, visit.socket).await.or_ended()?;
        let outcome = reply.ok().and_then(|reply| super::super::Outcome::read(visit.executor.replies(), reply));
        let status = outcome.map_or(500, |outcome| outcome.status);
        let out = visit.answer.body();
        if !out.is_empty() {
            out.push(b' ');
        }
        out.extend_from_slice(itoa::Buffer::new().format(status).as_bytes());
        start += bytes;
    }
    Ok(())
}
