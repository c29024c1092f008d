//! Runs commands on copies of their keys, and has each shard apply the effects on its own.
//!
//! ```text
//! lock and fetch, shard by shard ─► Compute on the first shard ─► commit the changes
//!              ▲                       │
//!              └───────────────────────┘ it has used further keys, or large ones (`routing::remote`)
//! ```
//! Scripts lock whole slots. If a further slot is in use, the attempt ends, because waiting for it could deadlock. The next one
//! locks that slot from the start.

use super::Ended;
use super::attempt::{Attempt, Failed};
use super::parts::Source;
use base::slot::{SLOT_COUNT, slot_of};
use base::{Reader, TimeMs, Truncated};
use engine::Scope;
use engine::across::{Draws, has_script, keys_to_copy};
use engine::footprint::{Footprint, keys_of};
use engine::route::Data;
use engine::run::Resolved;
use env::Clock;
use keyspace::shard::events::Notice;
use keyspace::shard::key_set::KeySet;
use keyspace::tx::read_keyed_effect;
use routing::remote::{Fetch, KeyRequest, Runs};
use routing::step::Changes;
use sharding::transactions::{Coordinator, Id, Kind, Network, Outcome, Request, Status};
use std::collections::{BTreeMap, BTreeSet};
use wire::args::Args;

impl Attempt<'_> {
    /// `script_slots` has the slots that scripts have needed in earlier attempts, and gets those of this one.
    pub(super) async fn run_on_copies(
        &mut self,
        commands: &[(Resolved, Args<'_>)],
        script_slots: &mut BTreeSet<u16>,
    ) -> Result<Ended, Failed> {
        let (mut keys, mut copied) = (BTreeSet::new(), BTreeSet::new());
        for (resolved, args) in commands.iter().filter(|command| self.is_computed(command)) {
            keys.extend(keys_of(resolved, args));
            copied.extend(keys_to_copy(resolved, args, self.is_wide));
        }
        if has_script(commands) {
            script_slots.extend(keys.iter().map(|key| slot_of(key)));
            if script_slots.is_empty() {
                // A shard takes part only with a lock.
                script_slots.insert(self.dispatcher.executor.server.node.random() as u16 % SLOT_COUNT);
            }
            for slot in &*script_slots {
                self.add_slot(*slot);
            }
        }
        for key in &keys {
            self.add_key(key);
        }
        let mut runs = Runs::new(self.is_wide, self.dispatcher.executor.server.host().copy_bytes_max().unwrap_or(0));
        let requests = keys.difference(&copied).map(|key| KeyRequest { key, ..KeyRequest::default() }).collect();
        self.add_fetch(&runs, &Fetch { copied: copied.into_iter().collect(), requests, ..Fetch::default() });
        // Shard 0 gets its commands with its lock.
        let add_early =
            |command| (self.has_main() && !self.is_computed(command)).then(|| self.add(command, &Footprint::default()));
        let early: Vec<_> = commands.iter().map(add_early).collect();
        self.add_atomic(commands);
        let mut coordinator = self.begin();
        self.locks_with_work = true;
        coordinator.lock_all(self).await.map_err(|outcome| self.failure(outcome))?;
        let replies = match self.compute(&mut coordinator, commands, &mut runs, script_slots).await {
            Ok(replies) => replies,
            Err(failed) => {
                coordinator.abort(self).await;
                return Err(failed);
            }
        };
        let source = |((command, reply), early): ((_, Option<_>), _)| {
            reply.map(Source::Known).or(early).unwrap_or_else(|| self.add(command, &Footprint::default()))
        };
        let sources = commands.iter().zip(replies).zip(early).map(source).collect();
        self.add_atomic(commands);
        self.commit(coordinator).await?;
        Ok(self.collect(sources))
    }

    /// Whether a command runs on the copies. The others run when the transaction commits.
    fn is_computed(&self, (resolved, args): &(Resolved, Args<'_>)) -> bool {
        let spec = resolved.spec;
        (spec.scope == Scope::Script && self.is_wide)
            || (spec.route.data != Data::Main && !keys_of(resolved, args).is_empty())
    }

    /// Makes the parts of a fetch the work of their shards. Returns whether these must be asked in turn.
    fn add_fetch(&mut self, runs: &Runs, fetch: &Fetch<'_>) -> bool {
        let (payloads, is_in_turn) =
            runs.divide(fetch, self.copied_bytes, |key| self.map.locate(self.db, slot_of(key)));
        for (shard, payload) in payloads {
            self.part(shard).payload = payload;
        }
        is_in_turn
    }

    /// Moves what the shards have answered to `runs`.
    fn take_fetched(&mut self, runs: &mut Runs) -> Result<(), Failed> {
        let outputs = self.parts.values().map(|part| &part.output[..]);
        runs.add_fetched(outputs).map_err(|_| Failed::Unavailable(self.first_key_shard()))?;
        self.clear_work();
        Ok(())
    }

    /// Draws a time that is not before any lock of the transaction.
    fn draw(&self) -> Draws {
        let server = &self.dispatcher.executor.server;
        let time_us = server.host().wall_us().max(server.node.clock.wall_ms().0 * 1000);
        Draws { time_us, seed: server.node.random() }
    }

    /// Fetches what a run has lacked. For a script, it also locks the slots that are not among `script_slots`.
    async fn fetch(
        &mut self,
        coordinator: &mut Coordinator,
        runs: &mut Runs,
        lacked: Fetch<'_>,
        mut script_slots: Option<&mut BTreeSet<u16>>,
    ) -> Result<(), Failed> {
        let offered = runs.prepare(&lacked).map_err(|error| Failed::Final(Ended::Refused(error)))?;
        let offers = offered.iter().map(|key| KeyRequest { key, ..KeyRequest::default() });
        let fetch = Fetch { requests: lacked.requests.into_iter().chain(offers).collect(), ..lacked };
        let is_in_turn = self.add_fetch(runs, &fetch);
        let mut further = BTreeMap::<u32, KeySet>::new();
        for slot in fetch.keys().map(slot_of) {
            let slots = further.entry(self.map.locate(self.db, slot)).or_default();
            if script_slots.as_mut().is_some_and(|locked| locked.insert(slot)) {
                slots.add_slot(slot);
                runs.note_lock(slot);
            }
        }
        let copied_bytes = self.copied_bytes;
        while let Some(first) = further.pop_first() {
            let mut slots = if is_in_turn { BTreeMap::new() } else { std::mem::take(&mut further) };
            slots.extend([first]);
            coordinator.extend(self, slots).await.map_err(|outcome| self.failure(outcome))?;
        }
        self.take_fetched(runs)?;
        if copied_bytes < self.copied_bytes {
            runs.note_copy();
        }
        Ok(())
    }

    /// Returns the replies to the commands that run on copies, and leaves their changes as the work of the shards.
    async fn compute(
        &mut self,
        coordinator: &mut Coordinator,
        commands: &[(Resolved, Args<'_>)],
        runs: &mut Runs,
        script_slots: &mut BTreeSet<u16>,
    ) -> Result<Vec<Option<Vec<u8>>>, Failed> {
        let first = self.first_key_shard();
        self.take_fetched(runs)?;
        loop {
            runs.redraw_if_due(self.draw());
            let begun = tokio::time::Instant::now();
            let mut places = Vec::new();
            for command @ (resolved, args) in commands {
                let row = (resolved.row.spec.name, resolved.spec.flags);
                places.push(self.is_computed(command).then(|| self.add_command(first, row, args.iter().skip(1))));
            }
            self.add_atomic(commands);
            self.part(first).payload = runs.begin();
            let status = self.send(vec![(first, Request::new(Kind::Compute, Id::default()))]).await[0];
            let replies = places.into_iter().map(|place| self.take_reply(place?)).collect();
            let output = std::mem::take(&mut self.part(first).output);
            runs.end(begun.elapsed(), self.part(first).number);
            self.clear_work();
            let lacked = match status {
                Status::Done => {
                    self.add_changes(Changes::decode(&output, self.db).map_err(|_| Failed::Unavailable(first))?);
                    return Ok(replies);
                }
                Status::Pending => Fetch::decode(&output, self.is_wide).map_err(|_| Failed::Unavailable(first))?,
                _ => return Err(self.failure(Outcome::Aborted(first, status))),
            };
            self.fetch(coordinator, runs, lacked, has_script(commands).then_some(&mut *script_slots)).await?;
        }
    }

    /// Adds effects that were made without any key, and locks their keys.
    pub(super) fn add_effects(&mut self, effects: &[u8]) -> Result<(), Truncated> {
        let (mut reader, mut keyed) = (Reader::new(effects), Vec::new());
        while !reader.is_empty() {
            let (key, effect) = read_keyed_effect(&mut reader)?;
            self.add_key(key);
            keyed.push((key, effect));
        }
        self.add_changes(Changes { time: TimeMs(0), effects: keyed, notices: Vec::new() });
        Ok(())
    }

    fn add_changes(&mut self, Changes { time, effects, notices }: Changes<'_>) {
        let mut changed = BTreeMap::<u32, (Vec<u8>, Vec<Notice>)>::new();
        for (key, effect) in effects {
            changed.entry(self.map.locate(self.db, slot_of(key))).or_default().0.extend_from_slice(effect);
        }
        let first = changed.keys().next().copied().unwrap_or(self.first_key_shard());
        for notice in notices {
            let shard =
                if let Notice::Event(event) = &notice { self.map.locate(self.db, slot_of(&event.key)) } else { first };
            changed.entry(shard).or_default().1.push(notice);
        }
        for (shard, (effects, notices)) in changed {
            let part = self.part(shard);
            (part.payload, part.writes) = (Changes::encode(time, &effects, &notices), true);
        }
    }
}
