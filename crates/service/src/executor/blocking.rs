//! Blocking commands that wait while their connection does something else, and that can be cancelled.
//!
//! ```text
//! start_blocking ─► Started::Done
//!               └─► Started::Waiting ─► completed, or cancel
//! ```
//!
//! Deliberately not here: the command's own timeout. A [`Pending`] command waits until it is served or cancelled.

use super::calls::ranges_of;
use super::resolve::resolve_composed;
use super::waits::NoSocket;
use super::{CommitToken, ErrorReply, Executor};
use crate::Server;
use crate::socket::End;
use engine::waiting::{Outcome, Waiter};
use engine::{Await, Flow};
use net::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The result of a command that was started with [`Executor::start_blocking`].
#[must_use]
pub struct Completed {
    /// The reply in RESP3, or the error.
    pub reply: Result<Vec<u8>, ErrorReply>,
    /// What must be durable before the reply is passed on.
    pub token: CommitToken,
}

/// How far a blocking command has come.
#[must_use]
pub enum Started {
    /// It did not have to wait.
    Done(Completed),
    /// It waits for a key.
    Waiting(Pending),
}

/// A command that waits for a key. Dropping it ends the wait.
pub struct Pending {
    server: Arc<Server>,
    waiter: Arc<Waiter>,
}

impl Executor {
    /// Runs a command that the server has put together, until it completes or begins to wait for a key.
    ///
    /// # Errors
    /// The connection must end, or another node leads.
    pub fn start_blocking<'f>(&'f mut self, args: &'f [&[u8]]) -> BoxFuture<'f, Result<Started, End>> {
        Box::pin(async move {
            self.begin();
            let ranges = ranges_of(args);
            let args = ranges.args(&[]);
            let (resolved, mut moment) = (resolve_composed(&self.session, &args), self.moment());
            self.command.timer = self.server.statistics.timer();
            let progress = self.try_execute(&args, &resolved, &mut moment);
            match self.run_to_flow(progress, &args, &resolved, &mut moment, &mut NoSocket).await? {
                None => {}
                Some((_, _, Flow::Await(Await::Keys(waiter)))) => {
                    return Ok(Started::Waiting(Pending { server: Arc::clone(&self.server), waiter }));
                }
                Some((_, _, flow)) => assert!(matches!(flow, Flow::Done), "such a command waits only for keys"),
            }
            let reply = std::mem::take(&mut self.out);
            let reply = ErrorReply::check(&reply).map(|()| reply);
            Ok(Started::Done(Completed { reply, token: self.commit_token() }))
        })
    }
}

impl Pending {
    /// Waits until the command has run. Returns `None` if another node leads meanwhile.
    pub async fn completed(&self) -> Option<Completed> {
        tokio::select! {
            biased;
            outcome = self.waiter.served() => Some(self.complete(outcome)),
            () = self.server.await_leadership_loss() => self.cancel().await,
        }
    }

    /// As [`Pending::completed`], for a task that is woken anyway when another node leads.
    pub fn poll_completed(&self, ctx: &Context<'_>) -> Poll<Completed> {
        self.waiter.poll_served(ctx).map(|outcome| self.complete(outcome))
    }

    /// Ends the wait. Returns the result if the command has run by now.
    pub async fn cancel(&self) -> Option<Completed> {
        self.waiter.leave().await.map(|outcome| self.complete(outcome))
    }

    fn complete(&self, Outcome { reply, revealed, written, refused_by }: Outcome) -> Completed {
        if let Some(number) = refused_by {
            self.server.statistics.failed_late(number, &reply);
        }
        Completed { reply: ErrorReply::check(&reply).map(|()| reply), token: CommitToken::new(revealed, written) }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.waiter.withdraw(&self.server.node.keyspace);
    }
}
