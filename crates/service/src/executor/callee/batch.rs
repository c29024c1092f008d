//! Runs the calls that another node has sent together for one shard, in one task.
//!
//! ```text
//! each call in turn ─► passes the gate ─► answered at once
//!                   ├► needs a commit  ─► answered after the commit that all of them share
//!                   └► must wait for anything else ─► a task of its own
//! ```
//! Invariant: only empty buffers pass from one call to the next.

use super::caller::Caller;
use super::{Callee, Link};
use crate::Server;
use keyspace::Keyspace;
use keyspace::index::hashed::KeyHash;
use keyspace::prefetch::{Depth, LookAhead};
use net::future::BoxFuture;
use net::rpc::Responder;
use routing::call::Call;
use routing::ticket::Ticket;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use wire::args::Ranges;

/// So many keys are enough for their cache misses to overlap.
const PREFETCHED_KEYS_MIN: usize = 16;
/// Further keys of one call would push the first ones out of the cache.
const PREFETCHED_KEYS_MAX: usize = 128;

/// A call of another node.
pub struct Arrived {
    /// The call.
    pub call: Call,
    /// Its ticket, if it leaves receipts.
    pub ticket: Option<Ticket>,
    /// Takes its answer.
    pub responder: Responder,
    /// Ready when the caller has canceled it.
    pub cancel: BoxFuture<'static, ()>,
}

type Running = Box<Callee<'static>>;

/// The memory that a call leaves to the next one.
#[derive(Default)]
struct Buffers {
    out: Vec<u8>,
    ends: Vec<usize>,
    ranges: Ranges,
}

/// Runs calls that have arrived on `link`, and answers them.
pub fn run_batch(server: Arc<Server>, link: Link, calls: Vec<Arrived>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Some(node) = link.node {
            server.clients.channels().remote().note_return(node, env::monotonic_ns);
        }
        let mut buffers = Buffers::default();
        let mut uncommitted = Vec::new();
        let (mut calls, mut ahead, mut prefetched_count) = (calls.into_iter(), LookAhead::default(), 0);
        loop {
            if prefetched_count == 0 {
                prefetched_count = prefetch(&server.node.keyspace, calls.as_slice(), &mut ahead);
            }
            let Some(Arrived { call, ticket, responder, cancel }) = calls.next() else { break };
            prefetched_count -= 1;
            let caller = Caller::remote(responder, ticket.is_some(), cancel);
            let mut callee = Box::new(Callee::new(Arc::clone(&server), &call, link, caller));
            Buffers { out: callee.executor.out, ends: callee.caller.ends, ranges: callee.ranges } =
                std::mem::take(&mut buffers);
            let mut running = Box::pin(run(callee, call, ticket));
            let Poll::Ready(mut callee) = poll_fn(|ctx| Poll::Ready(running.as_mut().poll(ctx))).await else {
                net::tasks::spawn(async move { answer(running.await, &mut Buffers::default()).await });
                continue;
            };
            buffers.ranges = std::mem::take(&mut callee.ranges);
            if may_wait_after_commit(&callee) {
                net::tasks::spawn(async move { answer(callee, &mut Buffers::default()).await });
            } else if callee.executor.passes_gate() {
                answer(callee, &mut buffers).await;
            } else {
                uncommitted.push(callee);
            }
        }
        for callee in uncommitted {
            answer(callee, &mut buffers).await;
        }
    })
}

/// Prefetches the keys of the first calls, and returns the number of those calls.
fn prefetch(keyspace: &Keyspace, calls: &[Arrived], ahead: &mut LookAhead) -> usize {
    let Some(db) = calls.first().map(|first| first.call.db) else { return 0 };
    let (mut call_count, mut key_count) = (0, 0);
    for Arrived { call, .. } in calls.iter().take_while(|next| next.call.db == db) {
        // The first argument of a quick command is nearly always a key, and a wrong guess does no harm.
        for key in call.first_arguments().take(if call.is_quick { PREFETCHED_KEYS_MAX } else { 0 }) {
            ahead.note(keyspace, KeyHash::of(key), Depth::Entry);
            key_count += 1;
        }
        call_count += 1;
        if PREFETCHED_KEYS_MIN <= key_count {
            break;
        }
    }
    ahead.fetch(keyspace, db);
    call_count
}

fn may_wait_after_commit(callee: &Callee<'_>) -> bool {
    // A test may hold it at the gate.
    #[cfg(debug_assertions)]
    if net::faults::injector().is_some() {
        return true;
    }
    callee.executor.session.has_unsent_messages || callee.caller.is_large(&callee.executor)
}

async fn run(mut callee: Running, call: Call, ticket: Option<Ticket>) -> Running {
    #[cfg(debug_assertions)]
    if ticket.is_some() {
        callee.executor.server.reach(call.client, call.shard, || net::faults::Step::Admit).await;
    }
    let server = ticket.map(|_| Arc::clone(&callee.executor.server));
    match server.as_ref().zip(ticket).map(|(server, ticket)| server.admit_call(ticket)) {
        Some(None) => callee.caller.send_horizon(&callee.executor),
        admitted => {
            let (_admission, receipts) = admitted.flatten().unzip();
            callee.run(&call, receipts).await;
        }
    }
    callee
}

async fn answer(mut callee: Running, buffers: &mut Buffers) {
    callee.pass_gate().await;
    let Callee { executor, caller, .. } = &mut *callee;
    if caller.is_large(executor) {
        return Box::pin(caller.send_large(executor)).await;
    }
    let answer = caller.take_answer(executor);
    caller.send(executor, &answer);
    buffers.out = answer.replies;
    buffers.out.clear();
    buffers.ends = answer.ends;
    buffers.ends.clear();
}
