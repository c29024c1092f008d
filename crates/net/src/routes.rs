//! The route to each other member: direct, or through a *relay*, which is a third member (ADR 0051).
//!
//! Deliberately not here: the choice of a route (`cluster::member::links`), and what a relay does (`relay.rs`).
//!
//! Invariant: when the route to a member changes, all connections on its former route fail at once. TCP would take up to a
//! quarter of an hour to notice that.

use parking_lot::Mutex;
use replication::{Member, MemberId};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

/// The routes of this node.
#[derive(Default)]
pub struct Routes {
    members: Mutex<BTreeMap<MemberId, Route>>,
    suspects: Mutex<BTreeSet<MemberId>>,
}

#[derive(Default)]
struct Route {
    relay: Option<Member>,
    connections: Vec<Weak<Breaker>>,
}

impl Routes {
    /// The relay through which this node reaches a member, if the direct link is broken.
    pub fn relay_of(&self, member: MemberId) -> Option<Member> {
        self.members.lock().get(&member)?.relay.clone()
    }

    /// Changes the route to a member, and breaks the connections on the former one.
    pub fn set(&self, member: MemberId, relay: Option<Member>) {
        let former = self.members.lock().insert(member, Route { relay, connections: Vec::new() });
        former.iter().flat_map(|route| &route.connections).filter_map(Weak::upgrade).for_each(|breaker| breaker.trip());
    }

    /// Returns the present relay of a member, and the breaker for a connection on that route.
    pub(crate) fn enter(&self, member: MemberId) -> (Option<Member>, Arc<Breaker>) {
        let (mut members, breaker) = (self.members.lock(), Arc::<Breaker>::default());
        let Route { relay, connections } = members.entry(member).or_default();
        if connections.len() == connections.capacity() {
            connections.retain(|connection| 0 < connection.strong_count());
            connections.reserve(connections.len());
        }
        connections.push(Arc::downgrade(&breaker));
        (relay.clone(), breaker)
    }

    /// Notes that an attempt to connect to a member has failed, or is slow.
    pub(crate) fn suspect(&self, member: MemberId) {
        self.suspects.lock().insert(member);
    }

    /// The members to which an attempt to connect has failed or been slow since the last call.
    pub fn take_suspects(&self) -> BTreeSet<MemberId> {
        std::mem::take(&mut self.suspects.lock())
    }
}

/// The half of a connection for which a task waits. Each half may have its own task.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    Read,
    Write,
}

/// Makes one connection fail when its route changes.
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    is_tripped: AtomicBool,
    wakers: Mutex<[Option<Waker>; 2]>,
}

impl Breaker {
    fn trip(&self) {
        self.is_tripped.store(true, Ordering::Release);
        let wakers = std::mem::take(&mut *self.wakers.lock());
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    pub(crate) fn is_tripped(&self) -> bool {
        self.is_tripped.load(Ordering::Acquire)
    }

    /// Polls an operation of the connection, or fails if the route has changed.
    pub(crate) fn poll<T>(
        &self,
        half: Half,
        ctx: &mut Context<'_>,
        operation: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if !self.is_tripped() {
            if let ready @ Poll::Ready(_) = operation(ctx) {
                return ready;
            }
            self.wakers.lock()[half as usize].get_or_insert_with(|| ctx.waker().clone()).clone_from(ctx.waker());
            if !self.is_tripped() {
                return Poll::Pending;
            }
        }
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, "the route to the member has changed")))
    }
}
