//! A blocked command: the keys that it waits for, and the reply that another thread leaves for it.
//!
//! To let a command of another type wait, call [`Call::wait_for_keys`] where its handler finds nothing.
//!
//! Deliberately not here: serving the waiters (`waiting.rs`).
//!
//! Invariant: a waiter is claimed before it is served.

use crate::context::call::{Await, Call, Flow};
use crate::context::session::Session;
use crate::types::error::Error;
use base::DbId;
use base::number::{parse_f64, parse_i64};
use journal::Position;
use keyspace::partition::waiting::{Offer, Ready, WakeWhen};
use keyspace::{Keyspace, Tx};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

const TIMEOUT_OUT_OF_RANGE: Error = Error::text("ERR timeout is out of range");

/// The node to which a client is connected, as another node that runs the client's commands sees it.
#[derive(Debug, Default)]
pub struct ClientNode {
    is_silent: AtomicBool,
}

impl ClientNode {
    /// Whether it does not answer. Its clients may have left without notice, so their waiters are not served.
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::SeqCst)
    }

    /// Sets [`ClientNode::is_silent`], and returns whether that has changed. If the silence has ended, the caller must [`serve`](crate::waiting::serve)
    /// all queues.
    pub fn set_silent(&self, is_silent: bool) -> bool {
        self.is_silent.swap(is_silent, Ordering::SeqCst) != is_silent
    }
}

/// Two nodes are equal only if they are the same one.
impl PartialEq for ClientNode {
    fn eq(&self, other: &ClientNode) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ClientNode {}

/// A command that waits for keys.
pub struct Waiter {
    order: u64,
    db: DbId,
    keys: Vec<Vec<u8>>,
    wanted: WakeWhen,
    timeout_ms: u64,
    /// The command, in RESP.
    pub(crate) request: Vec<u8>,
    pub(crate) session: Session,
    state: Mutex<WaiterState>,
}

struct WaiterState {
    phase: WaiterPhase,
    /// A key became ready while the waiter was being served for another.
    is_ready_again: bool,
    /// See [`Waiter::retry_after`].
    retry_ms: Option<u64>,
    waker: Option<Waker>,
}

enum WaiterPhase {
    Waiting,
    /// A thread is running its command.
    Claimed,
    Served(Outcome),
    /// Its connection no longer waits.
    Left,
}

/// The result that a waiter was served with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The reply.
    pub reply: Vec<u8>,
    /// The reply may be sent once the journal holds everything up to here as safely as promised.
    pub revealed: Position,
    /// End of the last batch that the connection wrote.
    pub written: Position,
    /// The number of the row that runs, if the reply is an error, for statistics.
    pub refused_by: Option<u16>,
}

impl std::fmt::Debug for Waiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let keys: Vec<String> = self.keys.iter().map(|key| key.escape_ascii().to_string()).collect();
        f.debug_struct("Waiter").field("keys", &keys).field("timeout_ms", &self.timeout_ms).finish_non_exhaustive()
    }
}

/// Two waiters are equal only if they are the same one.
impl PartialEq for Waiter {
    fn eq(&self, other: &Waiter) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Waiter {
    /// Longest wait in milliseconds; 0 is for ever.
    pub fn timeout_ms(&self) -> u64 {
        self.timeout_ms
    }

    /// The command in RESP, as it runs again. The `$` of XREAD is replaced by an ID.
    pub fn request(&self) -> &[u8] {
        &self.request
    }

    /// Whether a shard with this share has its keys.
    pub fn is_within(&self, share: keyspace::Share) -> bool {
        share.has_db(self.db) && self.keys.iter().all(|key| share.has_slot(base::slot::slot_of(key)))
    }

    /// Asks for the command to run again after this many milliseconds, even if none of its keys changes.
    pub fn retry_after(&self, retry_ms: u64) {
        self.state.lock().retry_ms = Some(retry_ms);
    }

    /// After how many milliseconds the command wants to run again, if time alone can give it a result.
    pub fn retry_ms(&self) -> Option<u64> {
        self.state.lock().retry_ms
    }

    /// Its keys, in the form in which [`serve`](crate::waiting::serve) takes them.
    pub fn ready_keys(&self, keyspace: &Keyspace) -> impl Iterator<Item = Ready> {
        self.keys.iter().map(|key| Ready { partition: keyspace.partition_of(key), db: self.db, key: key.clone() })
    }

    /// Waits until it is served.
    pub async fn served(&self) -> Outcome {
        std::future::poll_fn(|ctx| self.poll_served(ctx)).await
    }

    /// Whether it is served by now. Otherwise the task is woken when it is.
    pub fn poll_served(&self, ctx: &Context<'_>) -> Poll<Outcome> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut state.phase, WaiterPhase::Left) {
            WaiterPhase::Served(outcome) => Poll::Ready(outcome),
            other => {
                state.phase = other;
                state.waker = Some(ctx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Stops waiting. Returns the result if the waiter was served before.
    pub async fn leave(&self) -> Option<Outcome> {
        std::future::poll_fn(|ctx| {
            let mut state = self.state.lock();
            match std::mem::replace(&mut state.phase, WaiterPhase::Left) {
                WaiterPhase::Served(outcome) => Poll::Ready(Some(outcome)),
                WaiterPhase::Waiting | WaiterPhase::Left => Poll::Ready(None),
                WaiterPhase::Claimed => {
                    state.phase = WaiterPhase::Claimed;
                    state.waker = Some(ctx.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Removes the waiter from all queues. It is not served any more, unless that has already begun.
    pub fn withdraw(&self, keyspace: &Keyspace) {
        let mut state = self.state.lock();
        if matches!(state.phase, WaiterPhase::Waiting) {
            state.phase = WaiterPhase::Left;
        }
        drop(state);
        self.unqueue(keyspace);
    }

    pub(crate) fn unqueue(&self, keyspace: &Keyspace) {
        for key in &self.keys {
            keyspace.lock(keyspace.partition_of(key)).waiting.remove(self.db, key, self.order, &self.wanted);
        }
    }

    /// Claims the waiter for this thread, which then runs its command. Returns false if its connection no longer waits,
    /// if its node is silent, or if another thread has claimed it. That thread will then try once more.
    pub(crate) fn claim(&self) -> bool {
        if self.session.connection.as_ref().and_then(Weak::upgrade).is_some_and(|connection| connection.was_killed()) {
            return false;
        }
        if self.session.client_node.as_deref().is_some_and(ClientNode::is_silent) {
            return false;
        }
        let mut state = self.state.lock();
        match state.phase {
            WaiterPhase::Waiting => {
                state.phase = WaiterPhase::Claimed;
                true
            }
            WaiterPhase::Claimed => {
                state.is_ready_again = true;
                false
            }
            WaiterPhase::Served(_) | WaiterPhase::Left => false,
        }
    }

    /// Gives up a claim after the command found nothing. Returns false if a key became ready in between: then the claim
    /// stands.
    pub(crate) fn unclaim(&self) -> bool {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_ready_again) {
            return false;
        }
        state.phase = WaiterPhase::Waiting;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        true
    }

    pub(crate) fn serve(&self, outcome: Outcome) {
        let mut state = self.state.lock();
        assert!(matches!(state.phase, WaiterPhase::Claimed), "a waiter is claimed before it is served");
        state.phase = WaiterPhase::Served(outcome);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Whether any of its keys has what its command waits for.
    pub(crate) fn is_met(&self, tx: &mut Tx<'_>) -> bool {
        self.keys.iter().any(|key| {
            let found = tx.peek(key);
            self.wanted.is_met_by(&found.map_or_else(Offer::default, |found| Offer::of(&tx.entry(found))))
        })
    }
}

/// What a command that found nothing waits for.
#[derive(Clone, Copy, Debug)]
pub struct Wait<'w> {
    /// What one of its keys must become.
    pub wanted: WakeWhen,
    /// Longest wait in milliseconds; 0 is for ever.
    pub timeout_ms: u64,
    /// Arguments to replace when the command runs again, by index, because their meaning would change (`$` of XREAD).
    pub replaced: &'w [(usize, &'w [u8])],
}

impl Call<'_> {
    /// Waits until one of the keys at these arguments may have what the command asked for; then the command runs again.
    /// The handler must return this value, must not have written a reply, and must not have changed anything if it is
    /// already a second attempt. Where waiting is impossible, the reply is the null array.
    pub fn wait_for_keys(&mut self, keys: impl Iterator<Item = usize>, wait: &Wait<'_>) -> Flow {
        let args = self.args;
        self.wait_for_names(keys.map(|index| args.at(index).to_vec()), wait)
    }

    /// As [`Call::wait_for_keys`], for keys by their names.
    pub fn wait_for_names(&mut self, keys: impl Iterator<Item = Vec<u8>>, wait: &Wait<'_>) -> Flow {
        if !self.may_wait {
            if self.session.probes {
                self.reply.integer(wait.timeout_ms as i64);
            } else {
                self.reply.null_array();
            }
            return Flow::Done;
        }
        if let Some(waiter) = &self.session.waiter {
            return Flow::Await(Await::Keys(Arc::clone(waiter)));
        }
        let waiter = Arc::new(Waiter {
            order: self.tx.next_arrival(),
            db: self.tx.db(),
            keys: keys.collect(),
            wanted: wait.wanted,
            timeout_ms: wait.timeout_ms,
            request: self.request(wait.replaced),
            session: Session { transaction: None, ..self.session.clone() },
            state: Mutex::new(WaiterState {
                phase: WaiterPhase::Waiting,
                is_ready_again: false,
                retry_ms: None,
                waker: None,
            }),
        });
        for key in &waiter.keys {
            self.tx.wait(key, waiter.order, wait.wanted, Arc::<Waiter>::clone(&waiter));
        }
        Flow::Await(Await::Keys(waiter))
    }

    /// The command in RESP, with some arguments replaced.
    fn request(&self, replaced: &[(usize, &[u8])]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", self.args.count()).into_bytes();
        for (index, arg) in self.args.iter().enumerate() {
            let arg = replaced.iter().find(|(at, _)| *at == index).map_or(arg, |(_, arg)| *arg);
            request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            request.extend_from_slice(arg);
            request.extend_from_slice(b"\r\n");
        }
        request
    }

    /// Parses argument `index` as a time limit in seconds and returns milliseconds; 0 is for ever.
    ///
    /// # Errors
    /// Redis's texts for invalid time limits.
    pub fn timeout_ms(&self, index: usize) -> Result<u64, Error> {
        let seconds = parse_f64(self.arg(index)).ok_or(Error::text("ERR timeout is not a float or out of range"))?;
        let ms = (seconds * 1000.0).ceil();
        if i64::MAX as f64 <= ms { Err(TIMEOUT_OUT_OF_RANGE) } else { self.within_time(ms as i64) }
    }

    /// Parses argument `index` as a time limit in milliseconds; 0 is for ever.
    ///
    /// # Errors
    /// Redis's texts for invalid time limits.
    pub fn block_ms(&self, index: usize) -> Result<u64, Error> {
        let ms = parse_i64(self.arg(index));
        self.within_time(ms.ok_or(Error::text("ERR timeout is not an integer or out of range"))?)
    }

    fn within_time(&self, ms: i64) -> Result<u64, Error> {
        if i64::MAX - self.now().0 < ms {
            return Err(TIMEOUT_OUT_OF_RANGE);
        }
        u64::try_from(ms).map_err(|_| Error::text("ERR timeout is negative"))
    }

    /// Whether the command ran before, found nothing and has waited since.
    pub fn has_waited(&self) -> bool {
        self.session.waiter.is_some()
    }
}
