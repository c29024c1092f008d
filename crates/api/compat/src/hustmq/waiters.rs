//! Long polling for `evget`: clients wait for messages without taking them. One client is woken per message, in FIFO
//! order.
//!
//! ```text
//! evget ─► wait queue          one task per wait queue: HUSTMQ WAIT ─► count ─► wake that many ─► short pause ─► …
//! ```
//!
//! A woken client fetches its message with a second request. The pause gives it time to do so; otherwise the same
//! message would wake the next client.
//!
//! Callers take the messages and enforce timeouts.
//!
//! Invariant: a client waits only for queues that its user may read.

use crate::hust_context::HustState;
use base::number::parse_i64;
use engine::Session;
use engine::acl::Account;
use parking_lot::Mutex;
use service::Server;
use service::executor::{CallError, ErrorCode, Executor, may};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use wire::value::Value;

/// Time for clients that were woken to fetch their messages: hustmq's `autost_interval`.
pub const PAUSE: Duration = Duration::from_millis(200);

/// The waiting clients of each queue.
#[derive(Default)]
pub struct WaitQueues(Mutex<HashMap<Vec<u8>, VecDeque<Waiter>>>);

struct Waiter {
    turn: oneshot::Sender<()>,
    /// The line waits as the user of its first client.
    session: Session,
}

/// The command that waits for messages, at most so many milliseconds.
fn wait_args<'w>(queue: &'w [u8], limit_ms: &'w [u8]) -> [&'w [u8]; 5] {
    [b"HUSTMQ", b"WAIT", queue, b"-1", limit_ms]
}

impl WaitQueues {
    /// Joins the line of a queue. The result is ready when it is this client's turn, and an error if its user may no longer
    /// read the queue. `None` if the user may not.
    pub fn join(
        shared: &Arc<HustState>,
        server: &Arc<Server>,
        session: &Session,
        queue: &[u8],
    ) -> Option<oneshot::Receiver<()>> {
        if !may(session, &wait_args(queue, b"1")) {
            return None;
        }
        let (sender, turn) = oneshot::channel();
        let waiting = Waiter { turn: sender, session: session.clone() };
        let mut queues = shared.wait_queues.0.lock();
        if let Some(waiters) = queues.get_mut(queue) {
            waiters.push_back(waiting);
        } else {
            queues.insert(queue.to_vec(), VecDeque::from([waiting]));
            service::tasks::spawn(serve(Arc::clone(server), Arc::clone(shared), queue.to_vec()));
        }
        Some(turn)
    }

    /// The session of the first client that waits. If none does, the line ends.
    fn first(&self, queue: &[u8]) -> Option<Session> {
        let mut queues = self.0.lock();
        let waiters = queues.get_mut(queue)?;
        waiters.retain(|client| !client.turn.is_closed());
        let first = waiters.front().map(|client| client.session.clone());
        if first.is_none() {
            queues.remove(queue);
        }
        first
    }

    /// Sends the clients of a user away.
    fn refuse(&self, queue: &[u8], user: &Arc<Account>) {
        if let Some(waiters) = self.0.lock().get_mut(queue) {
            waiters.retain(|client| !Arc::ptr_eq(&client.session.user, user));
        }
    }

    /// Wakes up to `count` clients. Returns whether any still wait.
    fn wake(&self, queue: &[u8], count: usize) -> bool {
        let mut queues = self.0.lock();
        let Some(waiters) = queues.get_mut(queue) else { return false };
        let mut woken = 0;
        while woken < count
            && let Some(client) = waiters.pop_front()
        {
            // One that has gone takes no turn.
            woken += usize::from(client.turn.send(()).is_ok());
        }
        waiters.retain(|client| !client.turn.is_closed());
        let waits = !waiters.is_empty();
        if !waits {
            queues.remove(queue);
        }
        waits
    }
}

async fn serve(server: Arc<Server>, shared: Arc<HustState>, queue: Vec<u8>) {
    /// After this time without a message, clients that have gone are forgotten.
    const ROUND_MS: &[u8] = b"10000";
    let queues = &shared.wait_queues;
    while let Some(session) = queues.first(&queue) {
        let mut executor = Executor::for_session(&server, &session);
        executor.set_resident(true);
        let count = match executor.query(&wait_args(&queue, ROUND_MS)).await {
            Ok(reply) => reply.elements().get(1).and_then(Value::as_bytes).and_then(parse_i64).unwrap_or(0),
            // The clients wait on, until their own timeout.
            Err(CallError::Reply(error)) if error.code() == ErrorCode::ClusterDown => 0,
            Err(CallError::Reply(_)) => {
                queues.refuse(&queue, &session.user);
                continue;
            }
            // Another node leads. Its clients are disconnected.
            Err(CallError::Ended(_)) => i64::MAX,
        };
        if !queues.wake(&queue, usize::try_from(count).unwrap_or(usize::MAX)) {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
