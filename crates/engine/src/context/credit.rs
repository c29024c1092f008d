//! Flow control for AMQP TAKE.
//!
//! Each AMQP consumer has its own blocked command, which runs on the thread of a publisher. The limits that several
//! consumers share are therefore atomic counters, which the command reads from its session.

use crate::context::users::Account;
use crate::context::users::user::User;
use base::TimeMs;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The remainder of a shared limit. It is negative if the limit is exceeded.
#[derive(Debug, Default)]
pub struct Allowance(AtomicI64);

impl Allowance {
    /// The remainder.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Replaces the remainder.
    pub fn set(&self, amount: i64) {
        self.0.store(amount, Ordering::SeqCst);
    }

    /// Adds to the remainder.
    pub fn add(&self, amount: i64) {
        self.0.fetch_add(amount, Ordering::SeqCst);
    }

    /// Subtracts as much of `wanted` as remains. Returns that amount.
    pub fn reserve(&self, wanted: usize) -> usize {
        let granted = |left: i64| left.clamp(0, wanted as i64);
        let (Ok(before) | Err(before)) =
            self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| Some(left - granted(left)));
        granted(before) as usize
    }
}

/// What one consumer may receive, apart from its own prefetch limit.
#[derive(Default)]
pub struct Credit {
    /// The unacknowledged messages that its channel may still receive.
    pub messages: Arc<Allowance>,
    /// The bytes that its connection may still buffer.
    pub bytes: Arc<Allowance>,
    since_ms: AtomicI64,
    is_outranked: AtomicBool,
    needs_cut: AtomicBool,
    is_alternating: AtomicBool,
    /// The consumer's account, and its rules at the time of the last check.
    checked: Mutex<Option<(Arc<Account>, Arc<User>)>>,
}

impl std::fmt::Debug for Credit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credit").field("messages", &self.messages).field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Credit {
    /// The credit of a consumer that cannot receive messages yet.
    pub fn new(messages: &Arc<Allowance>, bytes: &Arc<Allowance>) -> Credit {
        Credit { messages: Arc::clone(messages), bytes: Arc::clone(bytes), ..Credit::default() }
    }

    /// A credit for basic.get, which no limit applies to.
    pub fn unlimited() -> Credit {
        let unlimited = || Arc::new(Allowance(AtomicI64::new(i64::MAX)));
        Credit { messages: unlimited(), bytes: unlimited(), ..Credit::default() }
    }

    /// Makes the credit valid until the rules of `account` change. The command may run with the server's permissions, so that its own
    /// check does not notice that.
    pub fn tie_to_rules(&self, account: &Arc<Account>) {
        *self.checked.lock() = Some((Arc::clone(account), account.user()));
    }

    /// Whether the consumer may receive nothing at the moment, whatever its prefetch limit.
    pub fn is_withheld(&self) -> bool {
        let have_changed = |(account, rules): &(Arc<Account>, Arc<User>)| !Arc::ptr_eq(&account.user(), rules);
        self.bytes.get() <= 0 || self.is_outranked() || self.checked.lock().as_ref().is_some_and(have_changed)
    }

    /// Records that a message has come to the front that has expired, or that expires earlier than the one before it.
    pub fn request_cut(&self) {
        self.needs_cut.store(true, Ordering::SeqCst);
    }

    /// Whether [`Credit::request_cut`] was called since the last call.
    pub fn take_cut_request(&self) -> bool {
        self.needs_cut.swap(false, Ordering::SeqCst)
    }

    /// Whether the priorities of its queue take turns, instead of the highest going first.
    pub fn is_alternating(&self) -> bool {
        self.is_alternating.load(Ordering::Relaxed)
    }

    /// Sets [`Credit::is_alternating`], before the command begins.
    pub fn set_alternating(&self, is_alternating: bool) {
        self.is_alternating.store(is_alternating, Ordering::Relaxed);
    }

    /// Whether a consumer with a higher priority can receive messages, so that this one must not.
    pub fn is_outranked(&self) -> bool {
        self.is_outranked.load(Ordering::SeqCst)
    }

    /// Sets [`Credit::is_outranked`]. Returns whether it has changed.
    pub fn set_outranked(&self, is_outranked: bool) -> bool {
        self.is_outranked.swap(is_outranked, Ordering::SeqCst) != is_outranked
    }

    /// The time since which the consumer has been able to receive messages. `None` if it is not able now.
    pub fn available_since(&self) -> Option<TimeMs> {
        Some(self.since_ms.load(Ordering::SeqCst)).filter(|ms| *ms != 0).map(TimeMs)
    }

    /// Records that the consumer can receive messages. An earlier time is kept.
    pub fn set_available(&self, now: TimeMs) {
        _ = self.since_ms.compare_exchange(0, now.0, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Records that the consumer cannot receive messages.
    pub fn set_unavailable(&self) {
        self.since_ms.store(0, Ordering::SeqCst);
    }
}
