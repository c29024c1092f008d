//! The requests of one transaction, in their order.
//!
//! Invariant: an intent is aborted only if the primary has not decided, and no longer can.

use super::{Id, Kind, Network, Request, Status};
use keyspace::shard::key_set::KeySet;
use std::collections::{BTreeMap, BTreeSet};

/// How a transaction has ended for its coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every shard has done its work, or will before its keys are used again.
    Committed,
    /// No shard does its work, because this one gave that answer.
    Aborted(u32, Status),
    /// One of the two.
    Unknown,
}

/// Coordinates one attempt at a transaction.
pub struct Coordinator {
    id: Id,
    lease_ms: u64,
    /// The keys of the shards that were not asked to lock yet.
    unlocked: BTreeMap<u32, KeySet>,
    /// The shards that may have a lock.
    locked: BTreeSet<u32>,
}

impl Coordinator {
    /// A transaction on these keys of these shards. Each shard must have one.
    pub fn new(id: Id, keys: BTreeMap<u32, KeySet>, lease_ms: u64) -> Coordinator {
        assert!(!keys.is_empty() && keys.values().all(|keys| !keys.is_empty()), "a transaction locks something");
        Coordinator { id, lease_ms, unlocked: keys, locked: BTreeSet::new() }
    }

    fn request(&mut self, kind: Kind, shard: u32, shards: &[u32], waits: bool) -> (u32, Request) {
        let (keys, lease_ms) = (self.unlocked.remove(&shard).unwrap_or_default(), self.lease_ms);
        self.locked.insert(shard);
        (shard, Request { keys, waits, lease_ms, shards: shards.to_vec(), ..Request::new(kind, self.id) })
    }

    /// Sends requests that precede the decision, and aborts unless all are carried out.
    async fn require(&mut self, network: &mut impl Network, requests: Vec<(u32, Request)>) -> Result<(), Outcome> {
        let asked: Vec<(u32, Kind)> = requests.iter().map(|(shard, request)| (*shard, request.kind)).collect();
        let mut result = Ok(());
        for ((shard, kind), status) in asked.into_iter().zip(network.send(requests).await) {
            if status != Status::Done {
                result = Err(Outcome::Aborted(shard, status));
            } else if kind == Kind::Run {
                self.locked.remove(&shard);
            }
        }
        if result.is_err() {
            self.abort(network).await;
        }
        result
    }

    /// Locks the keys of one shard.
    ///
    /// # Errors
    /// The transaction was aborted.
    pub async fn lock(&mut self, network: &mut impl Network, shard: u32) -> Result<(), Outcome> {
        assert!(self.unlocked.range(..shard).next().is_none(), "shards are locked in ascending order");
        let request = self.request(Kind::Lock, shard, &[], true);
        self.require(network, vec![request]).await
    }

    /// Locks further whole slots of any shards, after [`Coordinator::lock_all`]. A shard without slots checks that its lock has not ended.
    ///
    /// # Errors
    /// The transaction was aborted. The status is `Pending` if one of them is in use.
    pub async fn extend(&mut self, network: &mut impl Network, slots: BTreeMap<u32, KeySet>) -> Result<(), Outcome> {
        assert!(self.unlocked.is_empty(), "no lock is waited for after one was taken out of order");
        let mut requests = Vec::new();
        for (shard, keys) in slots {
            let extends = self.locked.contains(&shard) && !keys.is_empty();
            requests.push((shard, Request { keys, extends, ..self.request(Kind::Lock, shard, &[], false).1 }));
        }
        self.require(network, requests).await
    }

    /// Locks the keys of all remaining shards, one after the other.
    ///
    /// # Errors
    /// The transaction was aborted.
    pub async fn lock_all(&mut self, network: &mut impl Network) -> Result<(), Outcome> {
        while let Some(shard) = self.unlocked.keys().next().copied() {
            self.lock(network, shard).await?;
        }
        Ok(())
    }

    /// Ends a transaction that was not decided. A shard that misses this finds out by itself.
    pub async fn abort(&mut self, network: &mut impl Network) {
        let requests =
            std::mem::take(&mut self.locked).into_iter().map(|shard| (shard, Request::new(Kind::Abort, self.id)));
        network.send(requests.collect()).await;
    }

    /// Has every shard do its work. `writers` are those whose work may change something, in ascending order.
    ///
    /// Shards that are not locked yet are asked at the same time, which fails if a key is in use. The next attempt should then
    /// begin with [`Coordinator::lock_all`].
    pub async fn commit(mut self, network: &mut impl Network, writers: &[u32]) -> Outcome {
        let recorded = if 1 < writers.len() { writers } else { &[] };
        if let Err(aborted) = self.prepare(network, writers).await {
            return aborted;
        }
        let Some((primary, others)) = writers.split_first() else { return Outcome::Committed };
        assert!(
            self.unlocked.keys().all(|shard| shard == primary),
            "every other shard has its lock before the decision"
        );
        assert!(others.is_empty() || self.locked.contains(primary), "the primary is locked before any intent exists");
        let request = self.request(Kind::Run, *primary, recorded, true);
        let status = match network.send(vec![request]).await[0] {
            Status::Unknown if recorded.is_empty() => return Outcome::Unknown,
            Status::Unknown => match self.repeat(network, Kind::Abort, vec![*primary]).await {
                Some(status @ (Status::Committed | Status::Absent)) => status,
                _ => return Outcome::Unknown,
            },
            status => status,
        };
        if matches!(status, Status::Done | Status::Committed) {
            self.repeat(network, Kind::Apply, others.to_vec()).await;
            Outcome::Committed
        } else {
            self.abort(network).await;
            Outcome::Aborted(*primary, status)
        }
    }

    async fn prepare(&mut self, network: &mut impl Network, writers: &[u32]) -> Result<(), Outcome> {
        let all: Vec<u32> = self.locked.iter().chain(self.unlocked.keys()).copied().collect();
        // A shard that only reads unlocks at once, which it may do only after all others are locked.
        if 1 < all.len() && writers.len() < all.len() {
            self.lock_all(network).await?;
        } else if 1 < all.len() && self.locked.is_empty() {
            self.lock(network, all[0]).await?;
        }
        let waits = self.unlocked.len() == 1;
        let request = |shard: u32| {
            if writers.contains(&shard) {
                self.request(Kind::Prepare, shard, writers, waits)
            } else {
                self.request(Kind::Run, shard, &[], waits)
            }
        };
        let requests = all.into_iter().filter(|shard| Some(shard) != writers.first()).map(request).collect();
        self.require(network, requests).await
    }

    /// Sends a request until each of these shards has answered it. Returns the last answer, or `None` if it has given up.
    async fn repeat(&self, network: &mut impl Network, kind: Kind, mut shards: Vec<u32>) -> Option<Status> {
        loop {
            let statuses =
                network.send(shards.iter().map(|shard| (*shard, Request::new(kind, self.id))).collect()).await;
            let mut answers = statuses.iter();
            shards.retain(|_| matches!(answers.next(), Some(Status::Refused | Status::Unknown)));
            match shards.first() {
                None => return statuses.last().copied(),
                Some(shard) if !network.pause(*shard).await => return None,
                Some(_) => {}
            }
        }
    }
}
