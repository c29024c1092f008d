//! Remote procedure calls between clients (`do_get` and `do_post`). Tasks exist only in this node's memory.
//!
//! ```text
//! caller  do_get?queue=q  ─► unclaimed ─► claimed ─► answered
//! worker  do_post ──────────────┘            │           ▲
//! worker  do_post?token=t ───────────────────┴───────────┘
//! ```
//!
//! A task is removed when its caller stops waiting. Tasks are claimed in the order in which they came.
//!
//! Deliberately not here: HTTP, time limits, and which user may do what: workers say which names they want.

use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::sync::{oneshot, watch};

/// Tasks, and waiting workers, that there may be.
pub const SLOTS: usize = 1024;
/// Largest task and largest result.
pub const CONTENT_BYTES_MAX: usize = 8 << 20;

/// What a worker gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// Identifies the response.
    pub token: u64,
    /// Its name.
    pub queue: Vec<u8>,
    /// What to do.
    pub arguments: Vec<u8>,
}

struct Unclaimed {
    task: Task,
    caller: Caller,
}

struct Caller {
    /// The name of its task.
    queue: Vec<u8>,
    result: oneshot::Sender<Vec<u8>>,
    claimed: watch::Sender<bool>,
}

type Wants = Box<dyn Fn(&[u8]) -> bool + Send>;

struct Worker {
    /// Whether it wants tasks of a name.
    wants: Wants,
    sender: oneshot::Sender<Task>,
}

#[derive(Default)]
struct State {
    token_last: u64,
    unclaimed: VecDeque<Unclaimed>,
    claimed: HashMap<u64, Caller>,
    workers: VecDeque<Worker>,
}

/// The pending `do_get` tasks and the workers that wait for one.
#[derive(Default)]
pub struct Tasks(Mutex<State>);

/// A task that was added.
pub struct PendingTask<'t> {
    tasks: &'t Tasks,
    token: u64,
    /// The response.
    pub result: oneshot::Receiver<Vec<u8>>,
    /// Whether a worker has it.
    pub claimed: watch::Receiver<bool>,
}

impl Drop for PendingTask<'_> {
    fn drop(&mut self) {
        let mut state = self.tasks.0.lock();
        state.unclaimed.retain(|unclaimed| unclaimed.task.token != self.token);
        state.claimed.remove(&self.token);
    }
}

/// How many slots are in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Tasks that no worker has.
    pub unclaimed: usize,
    /// Tasks that a worker has.
    pub claimed: usize,
    /// Workers that wait.
    pub workers: usize,
}

impl State {
    fn remove_disconnected(&mut self) {
        self.workers.retain(|worker| !worker.sender.is_closed());
    }

    /// Gives a task to the first worker that wants it.
    fn offer(&mut self, mut task: Task, caller: Caller) -> Option<Unclaimed> {
        self.remove_disconnected();
        while let Some(at) = self.workers.iter().position(|worker| (worker.wants)(&task.queue)) {
            let worker = self.workers.remove(at).expect("it was found there");
            let token = task.token;
            match worker.sender.send(task) {
                Ok(()) => {
                    caller.claimed.send_replace(true);
                    self.claimed.insert(token, caller);
                    return None;
                }
                Err(back) => task = back,
            }
        }
        Some(Unclaimed { task, caller })
    }
}

impl Tasks {
    /// Adds a task. `None` if no slot is free.
    pub fn call(&self, queue: &[u8], arguments: &[u8]) -> Option<PendingTask<'_>> {
        let mut state = self.0.lock();
        if SLOTS <= state.unclaimed.len() + state.claimed.len() {
            return None;
        }
        let now_us = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        state.token_last = now_us.max(state.token_last + 1);
        let token = state.token_last;
        let ((sender, result_receiver), (claim, claimed)) = (oneshot::channel(), watch::channel(false));
        let task = Task { token, queue: queue.to_vec(), arguments: arguments.to_vec() };
        let unclaimed = state.offer(task, Caller { queue: queue.to_vec(), result: sender, claimed: claim });
        state.unclaimed.extend(unclaimed);
        Some(PendingTask { tasks: self, token, result: result_receiver, claimed })
    }

    /// Claims a task whose name is wanted. If there is none, the result is ready when one comes. `None` if no slot is free.
    pub fn claim(&self, wants: impl Fn(&[u8]) -> bool + Send + 'static) -> Option<oneshot::Receiver<Task>> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.0.lock();
        if let Some(at) = state.unclaimed.iter().position(|unclaimed| wants(&unclaimed.task.queue)) {
            let Unclaimed { task, caller } = state.unclaimed.remove(at).expect("it was found there");
            caller.claimed.send_replace(true);
            state.claimed.insert(task.token, caller);
            // The receiver is still here.
            let _ = sender.send(task);
            return Some(receiver);
        }
        state.remove_disconnected();
        if SLOTS <= state.workers.len() {
            return None;
        }
        state.workers.push_back(Worker { wants: Box::new(wants), sender });
        Some(receiver)
    }

    /// Completes a task, if the worker may do those of its name. Returns whether its caller still waits.
    pub fn complete(&self, token: u64, result: &[u8], may: impl Fn(&[u8]) -> bool) -> bool {
        let mut state = self.0.lock();
        if !state.claimed.get(&token).is_some_and(|caller| may(&caller.queue)) {
            return false;
        }
        let caller = state.claimed.remove(&token);
        caller.is_some_and(|caller| caller.result.send(result.to_vec()).is_ok())
    }

    /// How many slots are in use.
    pub fn counts(&self) -> Counts {
        let mut state = self.0.lock();
        state.remove_disconnected();
        Counts { unclaimed: state.unclaimed.len(), claimed: state.claimed.len(), workers: state.workers.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(unclaimed: usize, claimed: usize, workers: usize) -> Counts {
        Counts { unclaimed, claimed, workers }
    }

    #[test]
    fn tasks_are_claimed_in_their_order_and_answered_once() {
        let tasks = Tasks::default();
        let (mut one, other) = (tasks.call(b"a", b"1").expect("room"), tasks.call(b"b", b"2").expect("room"));
        assert_eq!(tasks.counts(), counts(2, 0, 0));
        let claimed = |wants: fn(&[u8]) -> bool| tasks.claim(wants).expect("room").try_recv().ok();
        assert_eq!(
            claimed(|name| name == b"b").map(|task| (task.token, task.arguments)),
            Some((other.token, b"2".to_vec()))
        );
        assert_eq!(claimed(|_| true).map(|task| task.token), Some(one.token));
        assert!(*one.claimed.borrow());
        assert!(!tasks.complete(one.token, b"forged", |name| name == b"b"));
        assert!(tasks.complete(one.token, b"done", |_| true) && !tasks.complete(one.token, b"again", |_| true));
        assert_eq!(one.result.try_recv(), Ok(b"done".to_vec()));
        drop(other);
        assert_eq!(tasks.counts(), counts(0, 0, 0));
    }

    #[test]
    fn a_worker_that_waits_gets_the_next_task_and_one_that_has_gone_gets_none() {
        let tasks = Tasks::default();
        drop(tasks.claim(|_| true));
        let (mut picky, mut any) =
            (tasks.claim(|name| name == b"x").expect("room"), tasks.claim(|_| true).expect("room"));
        assert_eq!(tasks.counts(), counts(0, 0, 2));
        let _called = tasks.call(b"a", b"1").expect("room");
        assert!(picky.try_recv().is_err() && any.try_recv().is_ok());
        assert_eq!(tasks.counts(), counts(0, 1, 1));
    }
}
