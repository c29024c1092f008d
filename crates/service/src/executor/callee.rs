//! Runs a call: commands that a client's node has sent to this replica of a shard.
//!
//! Invariants: the commands run as the client's user, with the permissions that this node knows. No reply is returned before it
//! has passed this shard's gate.

use super::route::accept_scripts;
use super::{Executor, Origin, Progress, Transport, root};
use crate::Server;
use crate::shards::Watched;
use crate::socket::End;
use base::Reader;
use engine::Session;
use engine::elements::add_reads;
use engine::receipts::Receipts;
use engine::run::resolve_internal;
use engine::session::S3Request;
use engine::table;
use keyspace::read_ahead::ReadAhead;
use net::future::BoxFuture;
use placement::NodeId;
use routing::call::{Answer, Call, Outcome, S3Context, Watch};
use std::sync::Arc;
use std::task::{Context, Poll};
use wire::args::Ranges;
use wire::reply::Protocol;

/// Once the replies have this many bytes, the remaining commands are left for another call.
const REPLIES_BYTES_MAX: usize = 256 << 10;
const UNKNOWN_USER: &str = "NOPERM the user of this connection is not known on the node that has the keys";

/// The connection on which a call has arrived. The default stands for the calls of this node.
#[derive(Clone, Copy, Default)]
pub struct Link {
    /// Other connections of this process have other numbers.
    pub number: u64,
    /// The node at its other end, if that has named itself.
    pub node: Option<NodeId>,
}

/// Ends a wait when the caller cancels its call.
struct Cancellation<'c>(Option<BoxFuture<'c, ()>>);

impl Transport for Cancellation<'_> {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        self.0.take_if(|canceled| canceled.as_mut().poll(ctx).is_ready());
        if self.0.is_none() { Poll::Ready(End::Closed) } else { Poll::Pending }
    }
}

/// Runs a call that has arrived on `link`. It stops waiting for keys or locks when `cancel` is ready.
pub fn run_call<'c>(
    server: Arc<Server>,
    call: &'c Call,
    link: Link,
    receipts: Option<Box<Receipts>>,
    cancel: BoxFuture<'c, ()>,
) -> BoxFuture<'c, Answer> {
    Box::pin(async move {
        assert!(server.shard() == call.shard, "a call runs in the shard that it names");
        #[cfg(debug_assertions)]
        server.reach(call.client, call.shard, || net::faults::Step::Receive(call.describe())).await;
        let users = server.host().users();
        let user = if call.user.is_empty() { Some(Arc::clone(root())) } else { users.find(call.user.trim_ascii()) };
        let (session, client) =
            (Session::new(call.client, users), server.clients.unregistered_at(call.client, &call.address));
        let mut executor = Executor::with(server, client, session, Origin::Call);
        let Some(user) = user else {
            executor.reply_error(UNKNOWN_USER);
            return Answer {
                outcome: Outcome::Ran,
                db: call.db,
                version: None,
                ends: vec![executor.out.len()],
                replies: executor.out,
                term: None,
            };
        };
        executor.client.memory().set_user(Some(user.name()));
        executor.client.memory().set_exempt(call.user.is_empty());
        (executor.session.user, executor.session.is_authenticated) = (user, true);
        (executor.session.receipts, executor.waited_ms) = (receipts, call.waited_ms);
        if call.shard == 0 {
            executor.session.caller_address = Some(call.address.as_str().into());
        }
        executor.session.s3_request = call.s3_request.clone().map(|S3Context { operation, id, user }| {
            let user = user.and_then(|name| {
                if name.is_empty() {
                    Some(Arc::clone(root()))
                } else {
                    executor.server.host().users().find(name.trim_ascii())
                }
            });
            Box::new(S3Request { user, operation, id })
        });
        executor.serve_call(call, link, Cancellation(Some(cancel))).await
    })
}

impl Executor {
    async fn serve_call(mut self, call: &Call, link: Link, mut cancellation: Cancellation<'_>) -> Answer {
        let (server, session) = (Arc::clone(&self.server), &mut self.session);
        (session.db, session.level, session.readonly) = (call.db, call.level, call.reads_anywhere);
        (session.no_touch, session.imports, session.expected_share) =
            (call.no_touch, call.imports, call.expected_share);
        session.protocol = if call.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        // The client's earlier writes end before this position, also those at level ONE. WAIT counts the copies of that.
        let written = server.node.journal.effects_end();
        (session.written, self.ignores_memory_limit) = (written, call.ignores_memory_limit);
        session.ignores_database_quota = call.ignores_quota || call.ignores_memory_limit;
        if call.is_tracked {
            server.note_tracked();
        }
        let commands = match accept_scripts(&server, call) {
            Ok(commands) => commands,
            Err(names) => {
                return Answer { outcome: Outcome::NoScript, db: call.db, replies: names, ..Answer::default() };
            }
        };
        if let Watch::Continue(token) = call.watch {
            let is_current =
                |watched: &Watched| watched.epoch == self.epoch && watched.server.as_ptr() == Arc::as_ptr(&server);
            let Some(watched) = server.shards().watches.lock().remove(&token).filter(is_current) else {
                return Answer { outcome: Outcome::WatchLost, db: call.db, ..Answer::default() };
            };
            self.session.transaction = Some(watched.transaction);
        }
        let (mut ends, first_term) = (Vec::new(), server.node.journal.term());
        self.session.probes = call.probes;
        let mut outcome = match &call.step {
            Some(step) => Box::pin(self.serve_step((step, commands), link.node, &mut ends, &mut cancellation)).await,
            None => self.run_commands(call, commands, &mut ends, &mut cancellation).await,
        };
        if let (Watch::Begin(token) | Watch::Continue(token), Some(transaction)) =
            (call.watch, self.session.transaction.take())
            && !transaction.is_open()
        {
            let watched =
                Watched { transaction, server: Arc::downgrade(&server), epoch: self.epoch, link: link.number };
            server.shards().watches.lock().insert(token, watched);
        }
        if !ends.is_empty() && self.wait_committed().await.is_err() {
            outcome = Outcome::Unknown;
        }
        if outcome == Outcome::Unknown {
            ends.clear();
        }
        self.out.truncate(ends.last().copied().unwrap_or(0));
        let version = (self.session.written != written).then_some(self.session.written_version);
        // If the term changes during the call, a write counts as the earlier term's, and a WAIT as the later one's.
        let term = call.wants_term.then(|| if version.is_some() { first_term } else { server.node.journal.term() });
        Answer { outcome, db: self.session.db, version, ends, replies: self.out, term }
    }

    async fn run_commands(
        &mut self,
        call: &Call,
        commands: &[u8],
        ends: &mut Vec<usize>,
        transport: &mut dyn Transport,
    ) -> Outcome {
        let (mut reader, mut ranges, mut moment) = (Reader::new(commands), Ranges::new(), self.moment());
        let mut has_read_ahead = false;
        while !reader.is_empty() && (call.is_transaction || self.out.len() < REPLIES_BYTES_MAX) {
            let Ok(command) = Call::read_command(&mut reader, &mut ranges) else { return Outcome::Unknown };
            let args = ranges.args(command);
            let resolved = resolve_internal(table(), &args);
            let may_write = resolved.as_ref().is_ok_and(|resolved| resolved.spec.flags.is_held());
            if may_write && self.session.receipts.as_deref().is_some_and(Receipts::is_crowded) {
                break;
            }
            let progress = self.try_execute(&args, &resolved, &mut moment);
            if !matches!(progress, Progress::Finished) {
                if progress.needs_disk() && !std::mem::replace(&mut has_read_ahead, true) {
                    self.read_ahead(reader.clone());
                }
                match self.finish_boxed(progress, args, &resolved, &mut moment, transport).await {
                    Ok(None) => {}
                    Err(End::Forwarded) => return Outcome::Refused,
                    Err(End::Closed) => return Outcome::Canceled,
                    Ok(Some(_)) | Err(_) => return Outcome::Unknown,
                }
            }
            ends.push(self.out.len());
            match &mut self.session.receipts {
                Some(receipts) if call.is_transaction => receipts.skip_replies(self.out.len()),
                Some(receipts) => receipts.add_reply(self.out.len()),
                None => {}
            }
            // If MULTI was refused, the following commands would run one by one.
            if call.is_transaction
                && !self.session.transaction.as_ref().is_some_and(|transaction| transaction.is_open())
            {
                break;
            }
        }
        Outcome::Ran
    }

    /// Starts the disk reads for the remaining commands of a call.
    fn read_ahead(&self, mut commands: Reader<'_>) {
        let (mut reads, mut ranges) = (ReadAhead::new(&self.server.node.keyspace), Ranges::new());
        while let Ok(command) = Call::read_command(&mut commands, &mut ranges) {
            let args = ranges.args(command);
            if let Ok(resolved) = resolve_internal(table(), &args) {
                add_reads(&mut reads, self.session.db, resolved.spec, &args);
            }
        }
        reads.start(&self.server.node.journal);
    }
}
