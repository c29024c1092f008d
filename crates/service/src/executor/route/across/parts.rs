//! Has each shard run the commands for its own keys, and puts the replies together.

use super::Ended;
use super::attempt::{Attempt, Failed, Place};
use crate::executor::calls::ranges_of;
use crate::executor::route::replies::decode;
use base::slot::{SLOT_COUNT, slot_of};
use engine::footprint::{Footprint, names_all_keys};
use engine::route::{Dispatch, Merge, State};
use engine::run::{Resolved, resolve_internal};
use engine::table;
use engine::transaction::{is_atomic_command, selected_by};
use engine::{Flags, refuse};
use routing::division::Division;
use routing::merge::merge_replies;
use search::{Verb, shards};
use wire::args::Args;
use wire::value::Value;

/// Where the reply to a command comes from.
pub(super) enum Source<'s> {
    Known(Vec<u8>),
    One(Place),
    /// With the positions of the keys that each shard has got.
    Divided(Box<Division<'s>>, Vec<(Place, Vec<usize>)>),
    Each(Merge, Vec<Place>),
    Search(Verb, Args<'s>, Vec<Place>),
    /// A command for a cursor of a search. This node has the cursor, and uses it after the commit, so that no attempt skips results.
    Cursor {
        is_read: bool,
        args: Args<'s>,
    },
}

impl Source<'_> {
    fn ensure_no_error(&self) -> Result<(), Failed> {
        match self {
            Source::Known(reply) if reply.starts_with(b"-") => {
                Err(Failed::Final(Ended::Refused(refuse!("{}", String::from_utf8_lossy(&reply[1..]).trim_end()))))
            }
            _ => Ok(()),
        }
    }
}

impl Attempt<'_> {
    pub(super) async fn run_parts(
        &mut self,
        commands: &[(Resolved, Args<'_>)],
        is_first: bool,
    ) -> Result<Ended, Failed> {
        let footprints: Vec<_> =
            commands.iter().map(|(resolved, args)| Footprint::of(resolved, args, self.db)).collect();
        let is_spread = self.map.kinds().is_spread(self.db);
        let is_whole_db = footprints.iter().any(|footprint| {
            if is_spread { footprint.is_whole_db || footprint.is_everywhere } else { footprint.names_no_keys() }
        });
        if is_whole_db {
            (0..SLOT_COUNT).for_each(|slot| _ = self.add_slot(slot));
        }
        for ((resolved, args), footprint) in commands.iter().zip(&footprints) {
            match footprint.slots {
                None => {}
                Some(_) if names_all_keys(resolved.spec) => {
                    resolved.spec.keys.each_name(args, |key| _ = self.add_key(key));
                }
                Some((low, high)) if low == high => _ = self.add_slot(low),
                Some(_) => resolved.spec.keys.each_name(args, |key| _ = self.add_slot(slot_of(key))),
            }
        }
        let sources: Vec<_> =
            commands.iter().zip(&footprints).map(|(command, footprint)| self.add(command, footprint)).collect();
        if self.add_atomic(commands) {
            sources.iter().try_for_each(Source::ensure_no_error)?;
        }
        if is_first && !is_whole_db && self.only_reads() {
            self.read_snapshot().await?;
        } else {
            let mut coordinator = self.begin();
            if !is_first {
                coordinator.lock_all(self).await.map_err(|outcome| self.failure(outcome))?;
            } else if self.has_main() {
                coordinator.lock(self, 0).await.map_err(|outcome| self.failure(outcome))?;
            }
            self.commit(coordinator).await?;
        }
        Ok(self.collect(sources))
    }

    /// Adds a command to the work of its shards.
    pub(super) fn add<'s>(&mut self, (resolved, args): &(Resolved, Args<'s>), footprint: &Footprint) -> Source<'s> {
        let (spec, row) = (resolved.spec, (resolved.row.spec.name, resolved.spec.flags));
        if is_atomic_command(resolved) || (spec.route.state == State::Select && selected_by(args).is_some()) {
            return Source::Known(b"+OK\r\n".to_vec());
        }
        if footprint.dbs != 0 && !self.map.kinds().is_spread(self.db) {
            return Source::One(self.add_command(self.map.locate(self.db, 0), row, args.iter().skip(1)));
        }
        let merge = match spec.route.dispatch {
            Dispatch::WholeDatabase(merge) => Some(merge),
            _ => footprint.is_everywhere.then_some(Merge::Same),
        };
        match merge {
            Some(Merge::Cursor { is_read }) => return Source::Cursor { is_read, args: *args },
            Some(Merge::Search(verb)) => {
                let words: Vec<_> =
                    [shards::MARKER, shards::OWN_STATISTICS].into_iter().chain(args.iter().skip(1)).collect();
                return Source::Search(verb, *args, self.add_to_each(row, &words));
            }
            Some(merge) => return Source::Each(merge, self.add_to_each(row, &args.iter().skip(1).collect::<Vec<_>>())),
            None => {}
        }
        if !footprint.has_several_slots() {
            let shard = footprint.slots.map_or(self.first_shard(), |(slot, _)| self.map.locate(self.db, slot));
            return Source::One(self.add_command(shard, row, args.iter().skip(1)));
        }
        match Division::new(spec, *args) {
            Ok(mut division) => {
                let parts = division.take_parts(&self.map, self.db).into_iter();
                let places = parts
                    .map(|(shard, keys)| (self.add_command(shard, row, division.args_of(&keys).into_iter()), keys));
                let places = places.collect();
                Source::Divided(Box::new(division), places)
            }
            Err(malformed) => match resolve_internal(table(), &ranges_of(&malformed).args(&[])) {
                Ok(_) => Source::One(self.add_command(self.first_key_shard(), row, malformed.into_iter().skip(1))),
                Err(error) => Source::Known(self.dispatcher.error_reply(args, &error)),
            },
        }
    }

    fn add_to_each(&mut self, row: (&str, Flags), words: &[&[u8]]) -> Vec<Place> {
        let shards: Vec<u32> = self.key_shards().collect();
        shards.into_iter().map(|shard| self.add_command(shard, row, words.iter().copied())).collect()
    }

    fn take_values(&mut self, places: Vec<Place>) -> Option<Vec<Value>> {
        places.into_iter().map(|place| decode(&self.take_reply(place)?).ok()).collect()
    }

    /// The replies of a committed transaction.
    pub(super) fn collect(&mut self, sources: Vec<Source<'_>>) -> Ended {
        Ended::Committed(sources.into_iter().map(|source| self.reply_from(source)).collect())
    }

    fn reply_from(&mut self, source: Source<'_>) -> Option<Vec<u8>> {
        let value = match source {
            Source::Known(reply) => return Some(reply),
            Source::One(place) => return self.take_reply(place),
            Source::Divided(mut division, places) => {
                for (place, keys) in places {
                    division.add_reply(keys, decode(&self.take_reply(place)?).ok()?);
                }
                division.into_reply()
            }
            Source::Each(merge, places) => {
                merge_replies(merge, self.take_values(places)?, self.dispatcher.executor.server.node.random())
            }
            Source::Search(verb, args, places) => {
                let (values, mut reply) = (self.take_values(places)?, Vec::new());
                let statistics = self.dispatcher.search_reply(verb, &args, &values, env::monotonic_ns(), &mut reply);
                return statistics.is_none().then_some(reply);
            }
            Source::Cursor { is_read, args } => return Some(self.dispatcher.use_cursor(is_read, &args)),
        };
        Some(self.dispatcher.encode(&value))
    }
}
