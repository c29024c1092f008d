//! Hands a connection that has state off to the leader, for a command that its own node cannot receive or run (ADR 0072).
//!
//! ```text
//! handoff  phase:u8 watch:u8 token command*
//! return   phase:u8 command*
//! ```
//! An open transaction goes along, and the leader returns the connection after its EXEC. Otherwise it returns it after one command.
//!
//! Subscriptions and tracking stay on the client's node, where their pushes wait. If a command or a transaction needs them, the leader
//! only receives it, and returns the connection before it runs. The client's node then holds it briefly, even beyond its limit.

use super::Connection;
use crate::Server;
use crate::executor::{Executor, Handoff, Mode};
use base::codec::put_varint;
use base::{Reader, Truncated};
use engine::flags_of;
use engine::run::resolve_internal;
use engine::table;
use engine::transaction::Transaction;
use routing::call::{Call, spelling};
use std::sync::Arc;
use wire::args::Ranges;

// The phases of the transaction. These numbers and the next ones are sent between nodes: never reuse one.
const CLOSED: u8 = 0;
const OPEN: u8 = 1;
const ABORTED: u8 = 2;
/// There is none, and the client is a subscriber in RESP2.
const LISTENING: u8 = 3;

const NO_WATCH: u8 = 0;
/// The leader has the watched keys under the token.
const WATCHED: u8 = 1;
/// They were watched on another node.
const WATCH_LOST: u8 = 2;
/// Other shards have some of them.
const WATCHED_ELSEWHERE: u8 = 3;

fn phase_of(transaction: &Transaction) -> u8 {
    if transaction.is_aborted() { ABORTED } else { OPEN }
}

fn put_commands(out: &mut Vec<u8>, transaction: &Transaction, first: usize) {
    for (resolved, args) in transaction.commands().skip(first) {
        Call::put_command(out, spelling(&resolved, &args), args.iter().skip(1));
    }
}

/// Queues the commands of another node. That has checked the permissions, and EXEC does so again.
fn queue_commands(
    server: &Server,
    transaction: &mut Transaction,
    phase: u8,
    mut reader: Reader<'_>,
) -> Result<(), Truncated> {
    let mut ranges = Ranges::new();
    while !reader.is_empty() {
        let command = Call::read_command(&mut reader, &mut ranges)?;
        let args = ranges.args(command);
        let resolved = resolve_internal(table(), &args).map_err(|_| Truncated)?;
        transaction.queue(resolved, &args, flags_of(server.scripts(), &server.node.keyspace, resolved.spec, &args));
    }
    if phase == ABORTED {
        transaction.abort();
    }
    Ok(())
}

/// What the leader needs of a session.
pub(super) fn handoff_of(executor: &Executor) -> Arc<[u8]> {
    let Some(transaction) = executor.session.transaction.as_deref().filter(|transaction| transaction.is_open()) else {
        return Arc::new([if executor.session.only_listens() { LISTENING } else { CLOSED }]);
    };
    let token = executor.main_watch_token();
    let watch = match token {
        _ if transaction.watched_count() != 0 || transaction.has_lost_watch => WATCH_LOST,
        Some(_) => WATCHED,
        None if executor.watches_remotely() => WATCHED_ELSEWHERE,
        None => NO_WATCH,
    };
    let mut handoff = vec![phase_of(transaction), watch];
    put_varint(&mut handoff, token.unwrap_or(0));
    put_commands(&mut handoff, transaction, 0);
    handoff.into()
}

impl Connection {
    /// Continues the transaction of a connection that is handed off to this node.
    pub(super) fn accept_handoff(&mut self) -> Result<(), Truncated> {
        let Executor { server, session, mode, .. } = &mut self.executor;
        let Some(bytes) = session.handoff.take() else { return Ok(()) };
        let mut reader = Reader::new(&bytes);
        let phase = reader.u8()?;
        if matches!(phase, CLOSED | LISTENING) {
            *mode = Mode::Handoff(Box::new(Handoff { only_receives: phase == LISTENING, ..Handoff::default() }));
            return Ok(());
        }
        let (watch, token) = (reader.u8()?, reader.varint()?);
        let transaction = session.transaction.insert(Box::new(Transaction::empty()));
        queue_commands(server, transaction, phase, reader)?;
        transaction.has_lost_watch = watch == WATCH_LOST;
        *mode = Mode::Handoff(Box::new(Handoff {
            only_receives: watch == WATCHED_ELSEWHERE,
            command_count: transaction.commands().len(),
            watch: (watch == WATCHED).then_some(token),
            must_return: false,
        }));
        Ok(())
    }

    /// What the first node needs to run the current command, if it must.
    pub(super) fn return_handoff(&mut self) -> Option<Arc<[u8]>> {
        let command_count = match &self.executor.mode {
            Mode::Handoff(handoff) if handoff.must_return => handoff.command_count,
            _ => return None,
        };
        self.executor.mode = Mode::Local;
        let Some(transaction) = self.executor.session.transaction.take() else { return Some(Arc::new([CLOSED])) };
        let mut returned = vec![phase_of(&transaction)];
        put_commands(&mut returned, &transaction, command_count);
        Some(returned.into())
    }

    /// Updates the session when the leader has handed the connection back. `returned` is the result of [`Connection::return_handoff`].
    pub(super) fn end_handoff(&mut self, returned: Option<&[u8]>) -> Result<(), Truncated> {
        let executor = &mut self.executor;
        if let Some(returned) = returned {
            executor.bounces_count = 0;
            let mut reader = Reader::new(returned);
            return match (reader.u8()?, &mut executor.session.transaction) {
                (CLOSED, _) | (_, None) => Ok(()),
                (phase, Some(transaction)) => queue_commands(&executor.server, transaction, phase, reader),
            };
        }
        if executor.is_in_transaction() {
            executor.session.transaction = None;
            executor.client.set_transaction(None);
            executor.unwatch_remotely();
        }
        // The leader has not tracked what it has read.
        executor.session.forget_caching();
        executor.server.clients.tracking().invalidate_all_of(executor.session.id);
        Ok(())
    }
}
