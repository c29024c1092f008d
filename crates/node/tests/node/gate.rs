//! When a reply yields at the gate.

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

/// A yield would wake another worker, which costs as much as the request.
#[test]
fn only_the_first_reply_of_a_woken_worker_passes_without_a_yield() {
    let rig = Rig::new(SyncMode::Os);
    let (node, mut client) = (&rig.node, rig.connect());
    for command in [&["SET", "key", "value"][..], &["GET", "key"]] {
        node::gate::worker_has_woken();
        for yields in [false, true] {
            let revealed = client.call(command).revealed;
            let mut settled = pin!(node.settle(node.leader_epoch(), revealed));
            let mut poll = || settled.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(!yields || poll().is_pending(), "{command:?}");
            assert!(matches!(poll(), Poll::Ready(Ok(_))), "{command:?}");
            assert!(revealed <= node.journal.written());
        }
    }
}
