//! A semaphore that one user cannot exhaust.
//!
//! Invariants: a user's further slots must be a [fair share](budget::is_fair_share). A free slot goes to the waiting user that
//! has the fewest. The requests of one user are served in order.

use budget::is_fair_share;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::oneshot;

/// A number of slots.
pub struct FairSlots(Mutex<State>);

struct State {
    free_count: usize,
    users: BTreeMap<Vec<u8>, User>,
}

#[derive(Default)]
struct User {
    held_count: usize,
    waiting: VecDeque<oneshot::Sender<Slot>>,
}

/// One slot. Dropping it frees the slot.
pub struct Slot {
    slots: &'static FairSlots,
    /// `None` if the request was cancelled before it got the slot.
    user: Option<Vec<u8>>,
}

impl FairSlots {
    /// `count` free slots.
    pub const fn new(count: usize) -> FairSlots {
        FairSlots(Mutex::new(State { free_count: count, users: BTreeMap::new() }))
    }

    /// Waits for a slot. Requests without a user share the empty name.
    pub async fn acquire(&'static self, user: &[u8]) -> Slot {
        let (sender, receiver) = oneshot::channel();
        {
            let state = &mut *self.0.lock();
            state.users.entry(user.to_vec()).or_default().waiting.push_back(sender);
            self.grant(state);
        }
        receiver.await.expect("a waiting request is removed only to get its slot")
    }

    fn grant(&'static self, State { free_count, users }: &mut State) {
        while 0 < *free_count
            && let Some((name, user)) =
                users.iter_mut().filter(|(_, user)| !user.waiting.is_empty()).min_by_key(|(_, user)| user.held_count)
            && (user.held_count == 0 || is_fair_share(user.held_count + 1, *free_count - 1))
            && let Some(sender) = user.waiting.pop_front()
        {
            match sender.send(Slot { slots: self, user: Some(name.clone()) }) {
                Ok(()) => (user.held_count, *free_count) = (user.held_count + 1, *free_count - 1),
                Err(mut unused) => unused.user = None,
            }
        }
        users.retain(|_, user| 0 < user.held_count || !user.waiting.is_empty());
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Some(user) = &self.user else { return };
        let state = &mut *self.slots.0.lock();
        state.users.get_mut(user).expect("a user stays while it has a slot").held_count -= 1;
        state.free_count += 1;
        self.slots.grant(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    fn poll(request: Pin<&mut impl Future<Output = Slot>>) -> Option<Slot> {
        match request.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(slot) => Some(slot),
            Poll::Pending => None,
        }
    }

    #[test]
    fn each_user_leaves_slots_for_the_next_and_cancelled_requests_take_none() {
        static SLOTS: FairSlots = FairSlots::new(8);
        let take_all = |user: &[u8]| std::iter::from_fn(|| poll(pin!(SLOTS.acquire(user)))).collect::<Vec<_>>();
        let mut held = [b"a", b"b", b"c"].map(|user| take_all(user));
        assert_eq!(held.each_ref().map(Vec::len), [6, 1, 1]);

        let (mut earlier, mut later) = (Box::pin(SLOTS.acquire(b"a")), Box::pin(SLOTS.acquire(b"d")));
        assert!(poll(earlier.as_mut()).is_none() && poll(later.as_mut()).is_none());
        held[0].pop();
        assert!(poll(earlier.as_mut()).is_none() && poll(later.as_mut()).is_some());

        drop((held, earlier));
        assert_eq!(take_all(b"a").len(), 6);
    }
}
