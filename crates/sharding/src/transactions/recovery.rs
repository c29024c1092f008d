//! Ends the transactions that their coordinators have left, and deletes old records.
//!
//! Invariant: a record is deleted only after every other shard of its transaction has answered that it has no intent.

use super::{Id, Kind, Network, Request, Status, read_shards};
use base::Reader;
use std::collections::BTreeMap;

/// What is due in one shard.
pub struct Recovery {
    pub(super) shard: u32,
    /// The transactions with old locks, and their primaries if they have intents.
    pub(super) holders: Vec<(Id, Option<u32>)>,
    pub(super) records: BTreeMap<Id, Vec<u8>>,
}

impl Recovery {
    /// Does it once. Returns the committed transactions that another shard has lost, as in a rescue: the ID, that shard, and the
    /// label.
    pub async fn run(mut self, network: &mut impl Network) -> Vec<(Id, u32, Vec<u8>)> {
        let (own, mut questions) = (self.shard, BTreeMap::<u32, Vec<Id>>::new());
        let expired = self.holders.iter().filter(|(_, primary)| primary.is_none());
        let expired = expired.map(|(id, _)| (own, Request::new(Kind::Expire, *id))).collect();
        network.send(expired).await;
        for (id, primary) in self.holders.iter().filter_map(|(id, primary)| Some((*id, (*primary)?))) {
            questions.entry(primary).or_default().push(id);
        }
        for (id, value) in &mut self.records {
            let mut reader = Reader::new(value);
            for shard in read_shards(&mut reader).into_iter().flatten().filter(|shard| *shard != own) {
                questions.entry(shard).or_default().push(*id);
            }
            *value = reader.rest().to_vec();
        }
        let asked: Vec<(u32, Id)> =
            questions.iter().flat_map(|(shard, ids)| ids.iter().map(|id| (*shard, *id))).collect();
        let ask = |(shard, ids)| (shard, Request { kind: Kind::Ask, ids, ..Request::default() });
        let statuses = network.send(questions.into_iter().map(ask).collect()).await;
        let (mut requests, mut kept, mut lost) = (Vec::new(), Vec::new(), Vec::new());
        for ((shard, id), status) in asked.into_iter().zip(statuses) {
            match (self.records.get(&id), status) {
                (None, Status::Committed) => requests.push((own, Request::new(Kind::Apply, id))),
                (None, Status::Absent | Status::Forgotten) => requests.push((own, Request::new(Kind::Abort, id))),
                (Some(label), Status::Absent) => lost.push((id, shard, label.clone())),
                (Some(_), Status::Committed | Status::Forgotten) => {}
                _ => kept.push(id),
            }
        }
        for id in kept {
            self.records.remove(&id);
        }
        lost.retain(|(id, ..)| self.records.contains_key(id));
        if !self.records.is_empty() {
            let ids = self.records.into_keys().collect();
            requests.push((own, Request { kind: Kind::Forget, ids, ..Request::default() }));
        }
        network.send(requests).await;
        lost
    }
}
