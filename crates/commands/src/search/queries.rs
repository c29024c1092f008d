//! The commands that read an index.
//!
//! Invariant: an answer is completed under all locks, so it shows one moment. The reply is made from it without them.

use super::access::{Deadline, LONG_WORK_NS, STEP_WORK, arguments_from, catch_up, find, not_found};
use engine::{Call, Error, Flow};
use search::{Answer, Command, Context, Cursors, Definition, Guard, Owner, Search, Summary, Verb, shards};
use std::collections::BTreeSet;
use std::sync::Arc;

/// If its results keep changing, a search keeps its locks after so many stages without them.
const UNLOCKED_STAGES_MAX: usize = 2;

/// What a command keeps between its attempts.
struct Progress {
    definition: Arc<Definition>,
    command: Command,
    search: Option<Search>,
    /// The search only counts, because it is for a shard that does not know the statistics of the others yet.
    only_counts: bool,
    deadline: Deadline,
    unlocked_count: usize,
}

impl Progress {
    /// `statistics` are those of a request to one shard among several.
    fn new(
        call: &Call<'_>,
        verb: Verb,
        definition: Arc<Definition>,
        arguments: &[&[u8]],
        statistics: Option<&[u8]>,
    ) -> Result<Progress, Error> {
        let defaults = call.host.search_defaults();
        let command = Command::parse(verb, &definition, arguments, defaults)?;
        let mut deadline = Deadline { started_us: call.host.wall_us(), timeout_ms: defaults.timeout_ms };
        let mut search = None;
        let mut only_counts = false;
        if let Command::Query(request) = &command {
            deadline.timeout_ms = request.timeout_ms;
            only_counts = statistics.is_some_and(<[u8]>::is_empty) && request.needs_statistics();
            search = Some(match statistics {
                Some(encoded) => Search::of_shard(Arc::clone(request), shards::decode_statistics(request, encoded)?),
                None => Search::new(Arc::clone(request)),
            });
        }
        Ok(Progress { definition, command, search, only_counts, deadline, unlocked_count: 0 })
    }

    /// Returns whether the answer is complete.
    fn advance(&mut self, call: &mut Call<'_>, guard: &Guard<'_>) -> Result<bool, Error> {
        if matches!(self.command, Command::Info) {
            // It reports an index that is not current.
            _ = call.tx.index_parts(&self.definition).catch_up(STEP_WORK);
            return Ok(true);
        }
        if !catch_up(call, &self.definition, self.deadline)? {
            return Ok(false);
        }
        let Some(search) = &mut self.search else { return Ok(true) };
        let is_brief = call.may_wait && call.tx.has_locked_all() && self.unlocked_count < UNLOCKED_STAGES_MAX;
        if !is_brief && call.may_wait {
            budget::expect_work(1, LONG_WORK_NS);
        }
        let parts = &mut call.tx.index_parts(&self.definition);
        Ok(if self.only_counts {
            search.count(parts, guard, is_brief)
        } else {
            search.advance(parts, guard, is_brief)
        }?)
    }

    fn into_answer(self, call: &mut Call<'_>) -> Answer {
        let mut parts = call.tx.index_parts(&self.definition);
        match self.command {
            Command::Info => {
                let mut summary = Summary::default();
                parts.each(&mut |index, is_built| summary.add(index, is_built));
                Answer::Summary(summary)
            }
            Command::TagValues(field) => {
                let mut tags = BTreeSet::new();
                parts.each(&mut |index, _| index.add_tags(field, &mut tags));
                Answer::Tags(tags)
            }
            Command::Query(request) => Answer::Found(request, self.search.expect("a query has a search").into_found()),
        }
    }
}

pub(super) fn run(call: &mut Call<'_>, verb: Verb) -> Result<Flow, Error> {
    let all = arguments_from(call, 1);
    let (statistics, name, arguments) = match &all[..] {
        [shards::MARKER, statistics, name, arguments @ ..] => (Some(*statistics), *name, arguments),
        all => (None, all[0], &all[1..]),
    };
    // The steps of a transaction share their state, but none of them is repeated.
    let earlier = if call.may_wait { call.state().take_kept::<Progress>() } else { None };
    let is_locked = call.tx.has_locked_all();
    let mut progress = match earlier {
        Some(progress) if !is_locked => progress,
        earlier => {
            let definition = find(call, name)?.ok_or_else(|| not_found(name))?;
            match earlier.filter(|progress| Arc::ptr_eq(&progress.definition, &definition)) {
                Some(progress) => progress,
                None => Box::new(Progress::new(call, verb, definition, arguments, statistics)?),
            }
        }
    };
    let (host, deadline) = (call.host, progress.deadline);
    let is_late = || deadline.has_passed(host);
    let guard = Guard::new(&is_late);
    if !progress.advance(call, &guard)? || !is_locked {
        progress.unlocked_count += usize::from(!is_locked);
        call.state().keep(*progress);
        return Err(if is_locked { call.retry_without_locks() } else { call.retry_with_all_locks() });
    }
    let definition = Arc::clone(&progress.definition);
    if let Some(search) = progress.search.take_if(|_| progress.only_counts) {
        call.reply.bulk(&shards::encode_statistics(&definition, &search.into_statistics()));
        return Ok(Flow::Done);
    }
    let answer = progress.into_answer(call);
    if call.may_wait {
        call.tx.unlock();
    }
    if statistics.is_some() {
        call.reply.bulk(&shards::encode_answer(&definition, answer));
        return Ok(Flow::Done);
    }
    let context = Context {
        cursors: Cursors::of_process(),
        owner: Owner { user: call.session.user.name(), db: call.tx.db() },
        now: call.tx.now(),
        elapsed_us: host.wall_us().abs_diff(deadline.started_us),
        random: host.random(),
    };
    answer.reply(&definition, &context, &guard, &mut call.reply)?;
    Ok(Flow::Done)
}

pub(super) fn use_cursor(call: &mut Call<'_>, is_read: bool) -> Result<Flow, Error> {
    let arguments = arguments_from(call, 3);
    let owner = Owner { user: call.session.user.name(), db: call.tx.db() };
    Cursors::of_process().run(is_read, &arguments, owner, call.tx.now(), &mut call.reply)?;
    Ok(Flow::Done)
}

fn explanation(call: &mut Call<'_>) -> Result<String, Error> {
    let definition = find(call, call.arg(1))?.ok_or_else(|| not_found(call.arg(1)))?;
    match Command::parse(Verb::Search, &definition, &arguments_from(call, 2), call.host.search_defaults())? {
        Command::Query(request) => Ok(request.explain()),
        Command::Info | Command::TagValues(_) => unreachable!("a search has a query"),
    }
}

pub(super) fn explain(call: &mut Call<'_>) -> Result<Flow, Error> {
    let text = explanation(call)?;
    call.reply.bulk(text.as_bytes());
    Ok(Flow::Done)
}

pub(super) fn explain_in_lines(call: &mut Call<'_>) -> Result<Flow, Error> {
    let text = explanation(call)?;
    call.reply.array(text.lines().count());
    text.lines().for_each(|line| call.reply.simple(line));
    Ok(Flow::Done)
}
