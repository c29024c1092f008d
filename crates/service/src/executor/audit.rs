//! Logs the administrative commands of a client, once their outcome is known.
//!
//! The executor that has the client's session logs them, because only it knows the protocol, and sees one final reply
//! however many shards, waits and attempts a command needs.
//!
//! Deliberately not here: the commands of scripts (`observe.rs`), and the lines ([`crate::audit`]).
//!
//! Invariant: one node logs a command. A callee logs none. Nor does a node that passes the connection or the command to another
//! executor of the same client.

use super::route::reply_bytes;
use super::{Executor, Origin, Progress, Transport, root};
use crate::audit::{AuditedRequest, Author, ChangeOutcome, describe_command};
use crate::socket::End;
use base::number::parse_u64;
use engine::Scope;
use engine::acl::{Account, ROOT_KEY_USER};
use engine::run::{Moment, Resolved};
use engine::transaction::Transaction;
use keyspace::index::hashed::HashedKeys;
use net::future::BoxFuture;
use std::sync::Arc;
use wire::args::Args;

/// The administrative changes of the current command. Dropping it logs them, so a canceled command is logged, too.
pub(super) struct PendingChanges {
    author: Author,
    request: Option<Arc<AuditedRequest>>,
    /// The description of each, and its index in the transaction.
    changes: Vec<(usize, String)>,
    /// For EXEC, the number of queued commands.
    queued_count: Option<usize>,
    /// The command is sent after MULTI.
    is_queued: bool,
    /// One for each change, once the reply is known.
    outcomes: Option<Vec<ChangeOutcome>>,
}

impl PendingChanges {
    /// Notes the encoded reply of the command. Only the first call has an effect.
    #[cold]
    pub(super) fn note_reply(&mut self, reply: &[u8]) {
        if self.outcomes.is_some() {
            return;
        }
        let outcome = match self.queued_count {
            // EXEC logs it.
            None if self.is_queued && reply.starts_with(b"+") => return self.changes.clear(),
            Some(_) if reply == b"*-1\r\n" || reply == b"_\r\n" => ChangeOutcome::Failed("WATCH".to_owned()),
            Some(count) if !reply.starts_with(b"-") => {
                let replies = elements_of(reply).filter(|replies| replies.len() == count).unwrap_or_default();
                let outcome_at =
                    |index: usize| ChangeOutcome::of_reply(replies.get(index).copied().unwrap_or_default());
                self.outcomes = Some(self.changes.iter().map(|(index, _)| outcome_at(*index)).collect());
                return;
            }
            _ => ChangeOutcome::of_reply(reply),
        };
        self.outcomes = Some(vec![outcome; self.changes.len()]);
    }

    /// As [`PendingChanges::note_reply`], for the text of an error.
    #[cold]
    pub(super) fn note_error(&mut self, error: &str) {
        let count = self.changes.len();
        self.outcomes.get_or_insert_with(|| vec![ChangeOutcome::of_error(error.as_bytes()); count]);
    }

    /// Leaves the lines to another node.
    pub(super) fn discard(&mut self) {
        self.changes.clear();
    }
}

impl Drop for PendingChanges {
    fn drop(&mut self) {
        let within = (self.is_queued || self.queued_count.is_some()).then_some("transaction");
        for (at, (_, change)) in self.changes.iter().enumerate() {
            let outcome = self.outcomes.as_ref().map_or(&ChangeOutcome::Unknown, |outcomes| &outcomes[at]);
            self.author.log(change, outcome, within);
            self.request.iter().for_each(|request| request.note_command(outcome));
        }
    }
}

/// The replies after the head of an array. There are more than it announces if a command has several, as SUBSCRIBE does.
fn elements_of(array: &[u8]) -> Option<Vec<&[u8]>> {
    let end = memchr::memchr(b'\n', array)?;
    parse_u64(array[..end].strip_prefix(b"*")?.trim_ascii())?;
    let (mut rest, mut elements) = (&array[end + 1..], Vec::new());
    while !rest.is_empty() {
        elements.push(rest.split_off(..reply_bytes(rest)?)?);
    }
    Some(elements)
}

/// The name under which a user is logged. S3's root key has the server's own user.
fn name_of(user: &Arc<Account>) -> &[u8] {
    if Arc::ptr_eq(user, root()) { ROOT_KEY_USER.as_bytes() } else { user.name() }
}

impl Executor {
    /// Begins an administrative request of `user`, which is `None` if the request is anonymous. `name` is the server's word
    /// for it, and `subjects` are the names that the client has given. None of them may be a secret.
    pub fn audit_request(
        &mut self,
        protocol: &'static str,
        user: Option<&Arc<Account>>,
        name: &str,
        subjects: &[&str],
    ) -> Arc<AuditedRequest> {
        let author = Author::new(&self.server, user.map(name_of), self.client.address(), protocol);
        let request = Arc::new(AuditedRequest::new(author, name, subjects));
        self.connection.audited_request = Arc::downgrade(&request);
        request
    }

    /// Logs the commands of this executor with the author of the other one's [request](Executor::audit_request).
    #[must_use]
    pub fn audited_as(mut self, other: &Executor) -> Executor {
        self.connection.audited_request.clone_from(&other.connection.audited_request);
        self
    }

    /// Whether the command must run in [`Executor::finish_audited`].
    #[inline(always)]
    pub(super) fn is_audited(&self, resolved: &Resolved, args: &Args<'_>) -> bool {
        (resolved.spec.is_audited(args) || (resolved.spec.scope == Scope::Queued && self.has_queued_change()))
            && self.has_author()
    }

    fn open_transaction(&self) -> Option<&Transaction> {
        self.session.transaction.as_deref().filter(|transaction| transaction.is_open())
    }

    #[inline(never)]
    fn has_queued_change(&self) -> bool {
        self.open_transaction().is_some_and(|open| open.commands().any(|(queued, args)| queued.spec.is_audited(&args)))
    }

    /// Whether its commands are those of a client whose session is on this node.
    #[cold]
    fn has_author(&self) -> bool {
        match self.origin {
            Origin::Resp | Origin::Protocol => true,
            Origin::Detached => self.session.id != 0 || self.connection.audited_request.strong_count() != 0,
            Origin::Maintenance | Origin::Call => false,
        }
    }

    /// The user that has sent the current command. The S3 API runs some commands as the server.
    fn sender(&self) -> Option<&[u8]> {
        match &self.session.s3_request {
            Some(request) => request.user.as_ref().map(name_of),
            None => self.session.is_authenticated.then(|| name_of(&self.session.user)),
        }
    }

    fn pending_changes(&self, resolved: &Resolved, args: &Args<'_>) -> PendingChanges {
        let request = self.connection.audited_request.upgrade();
        let author = match &request {
            Some(request) => request.author.clone(),
            None => Author::new(&self.server, self.sender(), self.client.address(), self.session.protocol_name),
        };
        let transaction = self.open_transaction().filter(|_| resolved.spec.scope == Scope::Queued);
        let changes = match transaction {
            Some(transaction) => {
                let queued = transaction.commands().enumerate();
                let audited = queued.filter(|(_, (resolved, args))| resolved.spec.is_audited(args));
                audited.map(|(index, (resolved, args))| (index, describe_command(&resolved, &args))).collect()
            }
            None => vec![(0, describe_command(resolved, args))],
        };
        let queued_count = transaction.and_then(Transaction::queued_count);
        let is_queued = self.session.queues(resolved.spec);
        PendingChanges { author, request, changes, queued_count, is_queued, outcomes: None }
    }

    /// Runs a command to its end, as [`Executor::finish`] does, and logs its changes.
    #[cold]
    pub(super) fn finish_audited<'f>(
        &'f mut self,
        args: Args<'f>,
        resolved: &'f Result<Resolved, engine::Error>,
        moment: &'f mut Moment,
        transport: &'f mut dyn Transport,
    ) -> BoxFuture<'f, Result<Option<End>, End>> {
        Box::pin(async move {
            let row = resolved.as_ref().expect("only a known command is audited");
            if self.has_pipelined() {
                self.run_pipelined(transport).await?;
                self.refresh_clock(moment);
            }
            self.command.changes = Some(Box::new(self.pending_changes(row, &args)));
            // The reply of a collected command would come later, among those of others.
            let (start, collects) = (self.out.len(), std::mem::take(&mut self.request.collects));
            let progress = self.try_execute_known(&args, HashedKeys::default(), row, moment);
            self.request.collects = collects;
            if matches!(progress, Progress::Finished) {
                self.note_audited_reply(start);
            }
            let ended = self.finish(progress, args, resolved, moment, transport).await;
            let Some(mut pending) = self.command.changes.take() else { return ended };
            match &ended {
                Err(end) if end.moves_connection() && pending.outcomes.is_none() => pending.discard(),
                // SHUTDOWN has no reply.
                Ok(Some(End::Closed)) if pending.outcomes.as_deref() == Some(&[ChangeOutcome::Unknown]) => {
                    pending.outcomes = Some(vec![ChangeOutcome::Done]);
                }
                _ => {}
            }
            // CONFIG SET of `requirepass` may log the client in.
            if pending.author.user.is_none() && pending.request.is_none() {
                pending.author.user = self.sender().map(<[u8]>::to_vec);
            }
            ended
        })
    }

    /// Notes the reply that begins at `start`, if the current command is audited.
    #[inline]
    pub(super) fn note_audited_reply(&mut self, start: usize) {
        if let Some(pending) = &mut self.command.changes {
            pending.note_reply(self.out.get(start..).unwrap_or_default());
        }
    }
}
