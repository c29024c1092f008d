//! A reply that waits for another thread's write does not put its own thread to sleep.

use crate::rig::Rig;
use journal::SyncMode;
use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[test]
fn a_reply_yields_while_another_thread_writes_and_then_writes_itself() {
    let rig = Rig::new(SyncMode::Os);
    let node = &rig.node;
    let revealed = rig.connect().call(&["SET", "key", "value"]).revealed;
    let mut settled = pin!(node.settle(node.leader_epoch(), revealed));
    let mut poll = || settled.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    let ((has_locked, is_locked), (unlock, is_unlocked)) = (mpsc::channel(), mpsc::channel::<()>());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // This holds the same lock as a write.
            let suspended = node.journal.suspend();
            has_locked.send(()).expect("the test waits");
            _ = is_unlocked.recv_timeout(Duration::from_mins(1));
            suspended.resume();
        });
        is_locked.recv().expect("the thread runs");
        assert!((0..10).all(|_| poll().is_pending()));
        drop(unlock);
    });
    assert!(node.journal.written() < revealed);
    assert!(matches!(poll(), Poll::Ready(Ok(_))));
    assert!(revealed <= node.journal.written());
}
