//! Commands that the server runs for a client beside its connection: while that does something else, or after it has gone.
//!
//! ```text
//! begin ─► the reply                       most commands
//!     └──► Waits ─► served, or leave       a blocking one, which may be given up
//! ```
//!
//! Deliberately not here: CLIENT PAUSE, and the statistics of commands, which only connections keep.
//!
//! Invariant: before a reply is passed on, the gate is waited for, up to [`Outcome::revealed`].

use crate::renamed_commands;
use crate::serve::Server;
use commands::acl::{Account, ReadableKeys, Users, may_run};
use commands::engine::run::{self, Engine, Ran, Scratch};
use commands::engine::waiting::{Outcome, Waiter};
use commands::groups::table;
use commands::{Await, Flow, Session};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use wire::args::Ranges;
use wire::reply::Protocol;

/// See the module's text.
pub struct Errand {
    server: Arc<Server>,
    session: Session,
    may_lose_leases: bool,
}

/// The result of beginning a command.
pub enum Begun {
    /// Its reply, in RESP3.
    Answered(Outcome),
    /// It waits for a key.
    Waits(Waits),
}

/// A user that may do everything, for what the server does by itself.
pub fn root() -> &'static Arc<Account> {
    static ROOT: OnceLock<Users> = OnceLock::new();
    ROOT.get_or_init(|| Users::new(table(), b"")).default()
}

/// Whether the session's user may run a command. Nobody may if it is renamed or disabled.
pub fn may(session: &Session, words: &[&[u8]]) -> bool {
    let ranges = ranges_of(words);
    let args = ranges.args(&[]);
    run::resolve(table(), &args).is_ok_and(|resolved| may_run(session, resolved, &args))
}

/// The keys that this listing command may show to the session's user.
pub fn readable_keys(session: &Session, words: &[&[u8]]) -> ReadableKeys {
    let ranges = ranges_of(words);
    let args = ranges.args(&[]);
    ReadableKeys::of(
        session,
        run::resolve_internal(table(), &args).expect("the server writes its own commands right"),
        &args,
    )
}

/// Whether the session's user could run a command if its key patterns matched.
pub fn may_with_other_keys(session: &Session, words: &[&[u8]]) -> bool {
    let ranges = ranges_of(words);
    let args = ranges.args(&[]);
    run::resolve(table(), &args).is_ok_and(|resolved| commands::acl::may_run_with_other_keys(session, resolved, &args))
}

fn ranges_of(words: &[&[u8]]) -> Ranges {
    let mut ranges = Ranges::new();
    ranges.begin_own();
    for word in words {
        ranges.add(word);
    }
    ranges
}

impl Errand {
    /// Runs commands as the user of `session`, and in its database.
    pub fn new(server: &Arc<Server>, session: &Session) -> Errand {
        let mut session = session.clone();
        (session.transaction, session.takes_slices, session.protocol) = (None, false, Protocol::Resp3);
        Errand { server: Arc::clone(server), session, may_lose_leases: false }
    }

    /// The replies of [`Errand::begin`] need not wait until the leases of their jobs are written: for leases that end with the
    /// server anyway.
    #[must_use]
    pub fn may_lose_leases(self) -> Errand {
        Errand { may_lose_leases: true, ..self }
    }

    /// Runs a command. `None` if it cannot run here: another node leads, or a value cannot be read back.
    pub async fn begin(&mut self, words: &[&[u8]]) -> Option<Begun> {
        let ranges = ranges_of(words);
        let args = ranges.args(&[]);
        let resolved = match renamed_commands::resolve_composed(&self.session, &args) {
            Ok(resolved) => resolved,
            Err(error) => {
                let reply = format!("-{}\r\n", error.reply()).into_bytes();
                let (revealed, written) = (journal::Position::ZERO, self.session.written);
                return Some(Begun::Answered(Outcome { reply, revealed, written, refused_by: None }));
            }
        };
        let server = Arc::clone(&self.server);
        let (node, mut scratch) = (&server.node, Scratch::default());
        loop {
            if node.is_away() {
                return None;
            }
            let (moment, mut reply) = (node.moment(), Vec::new());
            let (keyspace, journal) = (&node.keyspace, &node.journal);
            let engine = Engine { table: table(), keyspace, journal, host: server.host(), observer: &() };
            let ran = run::run(engine, resolved, &mut self.session, args, &moment, &mut reply, &mut scratch);
            node.discard(std::mem::take(&mut scratch.garbage));
            if !scratch.ready.is_empty() {
                Box::pin(server.serve_waiters(&moment, &mut scratch)).await;
            }
            match ran {
                Ran::Spilled(wanted) => {
                    if let Err(error) = node.fetch(wanted).await {
                        tracing::error!(%error, "a spilled value cannot be read back");
                        return None;
                    }
                }
                Ran::Done { flow: Flow::Await(Await::Keys(waiter)), .. } => {
                    return Some(Begun::Waits(Waits { server, waiter }));
                }
                Ran::Done { revealed, .. } => {
                    let written = self.session.written;
                    let outcome = Outcome { reply, revealed, written, refused_by: None };
                    return Some(Begun::Answered(if self.may_lose_leases {
                        outcome
                    } else {
                        with_own_writes(outcome)
                    }));
                }
                Ran::Elsewhere | Ran::Queued => return None,
            }
        }
    }

    /// As [`Errand::begin`], to the end of a blocking command.
    pub async fn run(&mut self, words: &[&[u8]]) -> Option<Outcome> {
        match self.begin(words).await? {
            Begun::Answered(outcome) => Some(outcome),
            Begun::Waits(waits) => waits.served().await,
        }
    }
}

/// A command that waits for a key. When this is dropped, it no longer does.
pub struct Waits {
    server: Arc<Server>,
    waiter: Arc<Waiter>,
}

impl Waits {
    /// Waits until the command has run. `None` if another node leads meanwhile.
    pub async fn served(&self) -> Option<Outcome> {
        let cluster = self.server.node.cluster.as_ref();
        let elsewhere = async {
            match cluster {
                Some(cluster) => _ = cluster.succeeded(cluster.me()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            outcome = self.waiter.served() => Some(with_own_writes(outcome)),
            () = elsewhere => self.leave().await,
        }
    }

    /// As [`Waits::served`], for a task that is woken anyway when another node leads.
    pub fn poll_served(&self, ctx: &Context<'_>) -> Poll<Outcome> {
        self.waiter.poll_served(ctx)
    }

    /// Gives up, unless the command has run by now.
    pub async fn leave(&self) -> Option<Outcome> {
        self.waiter.leave().await.map(with_own_writes)
    }
}

/// Has the gate wait for the lease of a job, too: a reply that is passed on later does not write it through.
fn with_own_writes(outcome: Outcome) -> Outcome {
    Outcome { revealed: outcome.revealed.max(outcome.written), ..outcome }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.waiter.withdraw(&self.server.node.keyspace);
    }
}
