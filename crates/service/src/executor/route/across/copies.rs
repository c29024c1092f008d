//! Runs commands on copies of their keys, and has each shard apply the effects on its own.
//!
//! ```text
//! lock and copy, shard by shard ─► Compute on the first shard ─► commit the changes
//!              ▲                      │
//!              └──────────────────────┘ a script has used further keys
//! ```
//! Scripts lock whole slots. If a further slot is in use, the attempt ends, because waiting for it could deadlock. The next one
//! locks that slot from the start.

use super::Ended;
use super::attempt::{Attempt, Failed};
use super::parts::Source;
use base::codec::put_bytes;
use base::slot::{SLOT_COUNT, slot_of};
use base::{Reader, TimeMs, Truncated};
use engine::across::has_script;
use engine::footprint::{Footprint, keys_of};
use engine::route::Data;
use engine::run::Resolved;
use engine::{Scope, refuse};
use keyspace::events::Notice;
use keyspace::key_set::KeySet;
use keyspace::tx::read_keyed_effect;
use routing::step::{Changes, read_strings};
use sharding::transactions::{Coordinator, Id, Kind, Network, Outcome, Request, Status};
use std::collections::{BTreeMap, BTreeSet};
use wire::args::Args;

/// How often a script runs. Each run finds the undeclared keys whose names the keys of the earlier runs have.
const RUNS_MAX: usize = 32;

impl Attempt<'_> {
    /// `script_slots` has the slots that scripts have needed in earlier attempts, and gets those of this one.
    pub(super) async fn run_on_copies(
        &mut self,
        commands: &[(Resolved, Args<'_>)],
        script_slots: &mut BTreeSet<u16>,
    ) -> Result<Ended, Failed> {
        let computed = commands.iter().filter(|command| self.is_computed(command));
        let keys: BTreeSet<&[u8]> = computed.flat_map(|(resolved, args)| keys_of(resolved, args)).collect();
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
        for key in keys {
            let shard = self.add_key(key);
            put_bytes(&mut self.part(shard).payload, key);
        }
        // Shard 0 gets its commands with its lock.
        let add_early =
            |command| (self.has_main() && !self.is_computed(command)).then(|| self.add(command, &Footprint::default()));
        let early: Vec<_> = commands.iter().map(add_early).collect();
        self.add_atomic(commands);
        let mut coordinator = self.begin();
        self.locks_with_work = true;
        coordinator.lock_all(self).await.map_err(|outcome| self.failure(outcome))?;
        let replies = match self.compute(&mut coordinator, commands, script_slots).await {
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

    /// Copies the keys that a script has missed, and locks those of their slots that are not among `script_slots`.
    async fn copy_missing(
        &mut self,
        coordinator: &mut Coordinator,
        keys: Vec<&[u8]>,
        script_slots: &mut BTreeSet<u16>,
    ) -> Result<(), Failed> {
        let mut further = BTreeMap::<u32, KeySet>::new();
        for key in keys {
            let slot = slot_of(key);
            let shard = self.map.locate(self.db, slot);
            put_bytes(&mut self.part(shard).payload, key);
            let slots = further.entry(shard).or_default();
            if script_slots.insert(slot) {
                slots.add_slot(slot);
            }
        }
        for (shard, slots) in further {
            coordinator.extend(self, shard, slots).await.map_err(|outcome| self.failure(outcome))?;
        }
        Ok(())
    }

    /// Returns the replies to the commands that run on copies, and leaves their changes as the work of the shards.
    async fn compute(
        &mut self,
        coordinator: &mut Coordinator,
        commands: &[(Resolved, Args<'_>)],
        script_slots: &mut BTreeSet<u16>,
    ) -> Result<Vec<Option<Vec<u8>>>, Failed> {
        let (first, mut copies) = (self.first_key_shard(), Vec::new());
        for _ in 0..RUNS_MAX {
            self.parts.values().for_each(|part| copies.extend_from_slice(&part.output));
            self.clear_work();
            let mut places = Vec::new();
            for command @ (resolved, args) in commands {
                let row = (resolved.row.spec.name, resolved.spec.flags);
                places.push(self.is_computed(command).then(|| self.add_command(first, row, args.iter().skip(1))));
            }
            self.add_atomic(commands);
            self.part(first).payload = copies;
            let status = self.send(vec![(first, Request::new(Kind::Compute, Id::default()))]).await[0];
            let replies = places.into_iter().map(|place| self.take_reply(place?)).collect();
            let output = std::mem::take(&mut self.part(first).output);
            copies = std::mem::take(&mut self.part(first).payload);
            self.clear_work();
            let missing = match status {
                Status::Done => {
                    self.add_changes(Changes::decode(&output, self.db).map_err(|_| Failed::Unavailable(first))?);
                    return Ok(replies);
                }
                Status::Pending => read_strings(&output).map_err(|_| Failed::Unavailable(first))?,
                _ => return Err(self.failure(Outcome::Aborted(first, status))),
            };
            self.copy_missing(coordinator, missing, script_slots).await?;
        }
        Err(Failed::Final(Ended::Refused(refuse!(
            Slot: "CROSSSLOT after {RUNS_MAX} runs, a script that uses several slots still uses new undeclared keys. Declare them, \
             or use a detached database"
        ))))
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
