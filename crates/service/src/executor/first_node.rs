//! Commands about a node on a forwarded connection. They run on the *first node*, to which the client connected.
//!
//! ```text
//! leader: earlier replies committed ─► call ─► first node: answer_call ─► answer ─► leader: the reply, in its place
//! ```
//!
//! The session stays on the leader meanwhile, with its watched keys, subscriptions and tracking.
//!
//! Deliberately not here: which commands these are (`engine::placement`), and frames (`cluster/forwarding`).
//!
//! Invariant: the first node runs a command only as a user that it has authenticated itself.

use super::calls::ranges_of;
use super::waits::NoSocket;
use super::{Executor, Mode, OrEnded, Origin, Transport};
use crate::executor::first_node_call::{Answer, Call};
use crate::server::forwarded_client::ForwardedClient;
use crate::socket::End;
use engine::placement::Placement;
use engine::route::State;
use engine::run::{self, Moment, Resolved};
use engine::session::ReplyMode;
use engine::table;
use engine::{Flags, Flow, Group, Scope};
use journal::Position;
use net::future::BoxFuture;
use routing::site::runs_here;
use wire::args::Args;

const MONITOR_PINNED: &str =
    "ERR MONITOR shows the node that you connected to, but this connection watches, subscribes or tracks on the leader";

/// Where a command's reply begins, what earlier replies have revealed, and what follows.
type Replied = (usize, Position, Flow);

impl Executor {
    /// Whether the session has state that cannot move to another node.
    pub(crate) fn has_local_state(&self) -> bool {
        self.session.transaction.is_some()
            || self.watches_remotely()
            || (self.session.debugs.is_some() && !self.server.has_failover())
            || self.server.clients.receives_pushes(&self.client)
    }

    /// Whether the connection is only handed off to this node, and must return for a command that needs what its first node has kept.
    /// Otherwise it gives EXEC the watched keys.
    pub(super) fn must_hand_back(&mut self, resolved: &Resolved) -> bool {
        let transaction = self.session.transaction.as_deref().filter(|transaction| transaction.is_open());
        let Mode::Handoff(handoff) = &mut self.mode else { return false };
        let spec = resolved.spec;
        handoff.must_return = match transaction {
            Some(transaction) if spec.scope == Scope::Queued => {
                let has_local = transaction.commands().any(|(queued, _)| runs_here(&queued));
                !transaction.is_aborted() && (has_local || handoff.only_receives)
            }
            Some(_) => spec.flags.has(Flags::UNQUEUED) && spec.group != Group::Transactions,
            // SYNC needs the connection itself.
            None => {
                let is_local = runs_here(resolved) && !spec.flags.has(Flags::NO_MULTI);
                is_local || handoff.only_receives || spec.group == Group::Transactions
            }
        };
        if spec.scope == Scope::Queued
            && !handoff.must_return
            && let Some((token, transaction)) = handoff.watch.take().zip(self.session.transaction.as_mut())
        {
            transaction.adopt_watches(self.server.take_watched(token, self.request.epoch));
        }
        handoff.must_return
    }

    /// Keeps the credentials with which a request has logged in, until [`Executor::log_out`]. If the client has a first node,
    /// that checks them, too, before it runs a command.
    pub fn remember_credentials(&mut self, user: Vec<u8>, password: Vec<u8>) {
        if self.session.hops != 0 {
            self.request.credentials = Some(Box::new([user, password]));
        }
    }

    /// Tells the first node if the session may have changed, so that its CLIENT LIST and CLIENT KILL know of that.
    #[inline]
    pub(crate) fn report_modes(&mut self, transport: &mut dyn Transport) {
        if std::mem::take(&mut self.connection.has_unreported_modes)
            && let Some(first_node) = transport.first_node()
        {
            first_node.report(&self.state().to_payload());
        }
    }

    fn state(&self) -> ForwardedClient {
        ForwardedClient::new(&self.server, &self.session, &self.client, &[])
    }

    /// Has the first node run a command, if it is about a node. Returns `None` if this node must run, queue or refuse it.
    ///
    /// # Errors
    /// `HandBack`: the first node must take the whole connection back.
    pub(super) async fn try_on_first_node(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<Replied>, End> {
        let spec = resolved.spec;
        self.connection.has_unreported_modes |= spec.flags.has(Flags::OF_CONNECTION);
        let stays = self.session.queues(spec) || (self.session.only_listens() && !spec.flags.has(Flags::SUBSCRIBER));
        if stays || !Placement::of(resolved).is_first_node() || transport.first_node().is_none() {
            return Ok(None);
        }
        if spec.route.state == State::Monitor {
            if !self.has_local_state() {
                return Err(End::HandBack);
            }
            self.session.begin_reply();
            return Ok(Some((self.out.len(), self.session.revealed, self.refuse(args, MONITOR_PINNED))));
        }
        let answer = Box::pin(self.call_first_node(args, transport)).await?;
        self.refresh_clock(moment);
        let Some(Answer { state, reply, closes }) = answer else { return Ok(None) };
        // The first node has logged it.
        self.command.changes.iter_mut().for_each(|pending| pending.discard());
        self.session.begin_reply();
        let (start, revealed) = (self.out.len(), self.session.revealed);
        if spec.route.state == State::Reset {
            // This ends the transaction and the subscriptions, which are here. RESET never waits.
            drop(self.try_run(resolved, args, moment));
            self.unwatch_remotely();
            self.out.truncate(start);
        }
        if matches!(spec.route.state, State::Login | State::Handshake | State::Reset) {
            state.apply_modes(&mut self.session);
            let logs_in =
                spec.route.state != State::Handshake || args.iter().any(|arg| arg.eq_ignore_ascii_case(b"auth"));
            if logs_in && !reply.starts_with(b"-") {
                state.apply_login(&self.server, &mut self.session);
            }
            self.update_registry();
        }
        self.out.extend_from_slice(&reply);
        self.client.begin_command(resolved.number());
        self.client.end_command(env::monotonic_ns());
        Ok(Some((start, revealed, if closes { Flow::Close } else { Flow::Done })))
    }

    async fn call_first_node(&mut self, args: &Args<'_>, transport: &mut dyn Transport) -> Result<Option<Answer>, End> {
        transport.flush(self).await?;
        // Only RESP has sent its earlier replies by now.
        self.wait_committed().await.map_err(|_| End::Io)?;
        let Some(first_node) = transport.first_node() else { return Ok(None) };
        let credentials = self.request.credentials.as_deref().map(|[user, password]| [&user[..], &password[..]]);
        let call = Call { state: self.state(), credentials, args: args.iter().collect() };
        let answer = self.client.unless_aborted(first_node.call(&call.encode())).await.ok_or(End::Killed)??;
        let answer = Answer::decode(answer).await?;
        // All earlier replies are committed. This node may no longer lead.
        self.begin_turn();
        Ok(answer)
    }

    /// Runs a command that the leader has sent to this first node. Returns `None` if it needs the leader after all.
    pub fn answer_call<'f>(&'f mut self, call: Call<'f>) -> BoxFuture<'f, Result<Option<Answer>, End>> {
        Box::pin(async move {
            self.begin_turn();
            let closes = match self.run_call(call).await {
                Err(End::NotLeader) => return Ok(None),
                ended => ended?.is_some(),
            };
            self.wait_committed().await.map_err(|_| End::Io)?;
            Ok(Some(Answer { state: self.state(), reply: std::mem::take(&mut self.out), closes }))
        })
    }

    /// Leaves the reply in `out`. Returns `Some` if the connection ends after it.
    async fn run_call(&mut self, call: Call<'_>) -> Result<Option<End>, End> {
        if self.origin != Origin::Resp {
            self.log_out();
            if let Some([user, password]) = call.credentials
                && self.call(&[b"AUTH", user, password]).await.or_ended()?.is_err()
            {
                return Ok(None);
            }
            self.begin();
        }
        call.state.apply_modes(&mut self.session);
        // The leader drops the reply if the client does not want it.
        self.session.reply_mode = ReplyMode::On;
        self.update_registry();
        let ranges = ranges_of(&call.args);
        let args = ranges.args(&[]);
        let (resolved, mut moment) = (run::resolve(table(), &args), self.moment());
        self.command.timer = self.server.statistics.timer();
        let progress = self.try_execute(&args, &resolved, &mut moment);
        self.finish_boxed(progress, args, &resolved, &mut moment, &mut NoSocket).await
    }
}
