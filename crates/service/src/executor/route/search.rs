//! Searches in a spread database: asks every shard, and makes the reply from their answers.
//!
//! Deliberately not here: what they exchange, and how it is merged ([`search::shards`]).

use super::Dispatcher;
use crate::socket::End;
use base::DbId;
use engine::route::Merge;
use engine::run::Resolved;
use search::shards::{self, Merged};
use search::{Context, Cursors, Guard, Owner, Verb};
use wire::args::Args;
use wire::reply::Reply;
use wire::value::Value;

impl Dispatcher<'_> {
    pub(super) async fn search(
        &mut self,
        db: Option<DbId>,
        verb: Verb,
        resolved: &Resolved,
        args: &Args<'_>,
    ) -> Result<Vec<u8>, End> {
        let started_ns = env::monotonic_ns();
        let arguments: Vec<&[u8]> = args.iter().skip(1).collect();
        let mut statistics = Vec::new();
        loop {
            let words = [&[shards::MARKER, &statistics], &arguments[..]].concat();
            let values = match self.call_shards(db, Merge::Search(verb), resolved, args, words).await? {
                Ok((values, _)) => values,
                Err(refusal) => return Ok(refusal),
            };
            let mut out = Vec::new();
            match self.search_reply(verb, args, &values, started_ns, &mut out) {
                Some(sum) => statistics = sum,
                None => return Ok(out),
            }
        }
    }

    /// Writes the reply to the shards' `values`, which can be an error. Or returns the statistics with which they must be asked again.
    pub(super) fn search_reply(
        &self,
        verb: Verb,
        args: &Args<'_>,
        values: &[Value],
        started_ns: u64,
        out: &mut Vec<u8>,
    ) -> Option<Vec<u8>> {
        if let Some(error) = values.iter().find(|value| !matches!(value, Value::Bulk(_))) {
            *out = self.encode(error);
            return None;
        }
        let arguments: Vec<&[u8]> = args.iter().skip(2).collect();
        self.merge_answers(verb, &arguments, values, started_ns, out).unwrap_or_else(|error| {
            *out = self.error_reply(args, &error.into());
            None
        })
    }

    fn merge_answers(
        &self,
        verb: Verb,
        arguments: &[&[u8]],
        values: &[Value],
        started_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<Option<Vec<u8>>, search::Error> {
        let (server, session) = (&self.executor.server, &self.executor.session);
        let replies: Vec<&[u8]> = values.iter().filter_map(Value::as_bytes).collect();
        budget::expect_work(replies.iter().map(|reply| reply.len()).sum(), 10);
        let defaults = server.host().search_defaults();
        let merging_ns = env::monotonic_ns();
        // The shards have applied the query's own limit.
        let is_late =
            || defaults.timeout_ms != 0 && defaults.timeout_ms < (env::monotonic_ns() - merging_ns) / 1_000_000;
        let guard = Guard::new(&is_late);
        let (definition, answer) = match shards::merge(verb, arguments, defaults, &replies, &guard)? {
            Merged::Statistics(sum) => return Ok(Some(sum)),
            Merged::Answer(definition, answer) => (definition, answer),
        };
        let context = Context {
            cursors: Cursors::of_process(),
            owner: Owner { user: session.user.name(), db: session.db },
            now: server.node.moment().now,
            elapsed_us: merging_ns.saturating_sub(started_ns) / 1000,
            random: server.node.random(),
        };
        answer.reply(&definition, &context, &guard, &mut Reply::new(out, session.protocol)).map(|()| None)
    }

    pub(super) fn use_cursor(&self, is_read: bool, args: &Args<'_>) -> Vec<u8> {
        let session = &self.executor.session;
        let arguments: Vec<&[u8]> = args.iter().skip(3).collect();
        let owner = Owner { user: session.user.name(), db: session.db };
        let now = self.executor.server.node.moment().now;
        let mut out = Vec::new();
        match Cursors::of_process().run(is_read, &arguments, owner, now, &mut Reply::new(&mut out, session.protocol)) {
            Ok(()) => out,
            Err(error) => self.error_reply(args, &error.into()),
        }
    }
}
