//! Lends a connection that has state to the leader, for a command that its own node cannot run (ADR 0072).
//!
//! ```text
//! loan   phase:u8 watch:u8 token command*
//! ```
//! An open transaction goes along, and the leader returns the connection after its EXEC. Otherwise it returns it after one command.
//! Subscriptions and tracking stay on the client's node, where their pushes wait. So the leader refuses commands on the connection.

use super::Connection;
use crate::executor::Executor;
use base::codec::put_varint;
use base::{Reader, Truncated};
use engine::flags_of;
use engine::run::resolve_internal;
use engine::table;
use engine::transaction::Transaction;
use routing::call::{Call, spelling};
use routing::site::runs_here;
use std::sync::Arc;
use wire::args::Ranges;

// The phases of the transaction. These numbers and the next ones are sent between nodes: never reuse one.
const CLOSED: u8 = 0;
const OPEN: u8 = 1;
const ABORTED: u8 = 2;

const NO_WATCH: u8 = 0;
/// The leader has the watched keys under the token.
const WATCHED: u8 = 1;
/// They were watched on another node.
const WATCH_LOST: u8 = 2;

/// Whether the leader could continue a connection with this state.
pub(super) fn may_lend(executor: &Executor) -> bool {
    let mut queued = executor.session.transaction.iter().flat_map(|transaction| transaction.commands());
    !executor.session.only_listens()
        && !queued.any(|(resolved, _)| runs_here(&resolved))
        && executor.watches_remotely() == executor.main_watch_token().is_some()
}

/// What the leader needs of a session.
pub(super) fn loan_of(executor: &Executor) -> Arc<[u8]> {
    let Some(transaction) = executor.session.transaction.as_deref().filter(|transaction| transaction.is_open()) else {
        return Arc::new([CLOSED]);
    };
    let token = executor.main_watch_token();
    let watch = match token {
        _ if transaction.watched_count() != 0 => WATCH_LOST,
        Some(_) => WATCHED,
        None => NO_WATCH,
    };
    let mut loan = vec![if transaction.is_aborted() { ABORTED } else { OPEN }, watch];
    put_varint(&mut loan, token.unwrap_or(0));
    for (resolved, args) in transaction.commands() {
        Call::put_command(&mut loan, spelling(&resolved, &args), args.iter().skip(1));
    }
    loan.into()
}

impl Connection {
    /// Continues the transaction of a connection that is lent to this node.
    pub(super) fn accept_loan(&mut self) -> Result<(), Truncated> {
        let Executor { server, session, .. } = &mut self.executor;
        let Some(loan) = session.loan.as_mut().map(std::mem::take) else { return Ok(()) };
        let mut reader = Reader::new(&loan);
        let phase = reader.u8()?;
        if phase == CLOSED {
            return Ok(());
        }
        let (watch, token) = (reader.u8()?, reader.varint()?);
        if watch == WATCHED {
            session.transaction = server.take_watched(token, server.leader_epoch());
        }
        let is_lost = watch != NO_WATCH && session.transaction.is_none();
        let mut transaction = session.transaction.take();
        Transaction::open(&mut transaction);
        let (mut transaction, mut ranges) = (transaction.ok_or(Truncated)?, Ranges::new());
        // The client's node has checked the permissions, and EXEC does so again.
        while !reader.is_empty() {
            let command = Call::read_command(&mut reader, &mut ranges)?;
            let args = ranges.args(command);
            let resolved = resolve_internal(table(), &args).map_err(|_| Truncated)?;
            transaction.queue(resolved, &args, flags_of(server.scripts(), &server.node.keyspace, resolved.spec, &args));
        }
        if phase == ABORTED {
            transaction.abort();
        }
        transaction.has_lost_watch = is_lost;
        session.transaction = Some(transaction);
        Ok(())
    }

    /// Updates the session when the leader has returned the connection.
    pub(super) fn end_loan(&mut self) {
        let executor = &mut self.executor;
        if executor.is_in_transaction() {
            executor.session.transaction = None;
            executor.client.set_transaction(None);
            executor.unwatch_remotely();
        }
        // The leader has not tracked what it has read.
        executor.session.forget_caching();
        executor.server.clients.tracking().invalidate_all_of(executor.session.id);
    }
}
