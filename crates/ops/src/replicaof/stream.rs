//! Applies the primary's stream of commands.
//!
//! ```text
//! read ─► parse, check ─► batch ─► one transaction: its commands and the new offset ─► commit ─► REPLCONF ACK
//! ```
//! A command that Larder lacks, or that may have another result here, is skipped, and its keys are fetched (`stale.rs`, `repair.rs`).
//!
//! Invariants: a MULTI of the primary is never split between two batches, but see `plan.rs` and `apply_earlier`. The stored offset
//! stays before the first command that fails, unless its keys are marked as stale.

use super::batch::{Batch, Boundary, Refusal, Step, refused};
use super::connection::Connection;
use super::exact::is_fetchable;
use super::fetch::{Fetched, find_undecodable, installation};
use super::indexes;
use super::link::{POLL_INTERVAL, PrimaryConnection, Stop};
use super::plan::{Run, Target, divide, join_first};
use super::repair::Repair;
use super::report::Phase;
use super::rewrite::{self, Rewritten};
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use commands::groups::table;
use datadir::replicaof::StreamPosition;
use engine::Group;
use engine::run::Scratch;
use journal::Position;
use keyspace::CATALOG_PARTITION;
use node::manifest::Features;
use search::recorded::Change;
use service::executor::migrate::translate::translated;
use std::convert::Infallible;
use std::ops::Range;
use std::time::Instant;
use wire::args::{Args, Ranges};
use wire::request::{Limits, Login, Parsed, RequestParser};
use wire::value::Value;

/// Bytes that are read from the socket at a time.
const READ_BYTES: usize = 256 << 10;
/// A batch is applied when its commands take this much memory. It locks all partitions meanwhile.
const BATCH_BYTES: usize = 32 << 10;
/// The same with several shards, where each batch takes three commits in a row.
const SHARDED_BATCH_BYTES: usize = 512 << 10;
/// After this many refusals in a batch, each of which costs a commit, the others are guessed.
const REFUSAL_COUNT_MAX: usize = 16;

/// The state of the stream on one connection.
struct Applier<'a> {
    link: &'a PrimaryConnection<'a>,
    id: String,
    batch: Batch,
    /// How many commands of the batch have been applied, and how many come before `complete`.
    applied_count: usize,
    complete_count: usize,
    /// The end of what has been applied, of what may be applied, and of what has been parsed.
    applied: Boundary,
    complete: Boundary,
    parsed: Boundary,
    is_in_multi: bool,
    /// The primary has asked for an acknowledgment.
    wants_ack: bool,
    /// The end of the last record, until it is settled.
    unsettled: Option<Position>,
    timestamped_at: Instant,
    scratch: Scratch,
    repair: Repair<'a>,
    /// How many MULTIs share a transaction over several shards. It is low after one has failed.
    joined_count_max: usize,
    /// Whether a definition of a search index has been skipped, and that is not stored yet.
    has_skipped_index: bool,
}

/// Applies the stream from `position` on, until the link ends.
pub(super) fn follow(
    link: &PrimaryConnection<'_>,
    connection: &mut Connection<'_>,
    position: StreamPosition,
) -> Result<Infallible, Stop> {
    let mut applier = Applier::new(link, position)?;
    applier.write_timestamp()?;
    connection.acknowledge(applier.repair.exact_offset(applier.applied.offset))?;
    link.report(|progress| (progress.phase, progress.error) = (Phase::Connected, None));
    let limits = Limits::standard(Login::Done);
    let (mut parser, mut ranges, mut buffer, mut filled) = (RequestParser::new(), Ranges::new(), Vec::new(), 0);
    loop {
        buffer.resize(filled + READ_BYTES, 0);
        // An idle primary must not delay the next fetch.
        if !applier.repair.is_due() {
            filled += connection.poll(&mut buffer[filled..])?;
        }
        let mut start = 0;
        let batch_bytes = if link.server.shards().is_sharded() { SHARDED_BATCH_BYTES } else { BATCH_BYTES };
        let parsed = loop {
            let (bytes, args) = match parser.parse(&buffer[start..filled], &limits, &mut ranges) {
                Ok(Parsed::Incomplete { .. }) => break Ok(()),
                Ok(Parsed::Empty { bytes }) => (bytes, None),
                Ok(Parsed::Command { bytes }) => (bytes, Some(ranges.args(&buffer[start..]))),
                Err(error) => break Err(Stop::Failed(format!("the primary's stream cannot be read: {error}"))),
            };
            if let Err(stop) = applier.add(args, bytes) {
                break Err(stop);
            }
            start += bytes;
            let is_due = batch_bytes <= applier.batch.args.bytes() || applier.repair.has_reached(applier.parsed.offset);
            if !applier.is_in_multi && is_due {
                applier.apply()?;
                applier.install()?;
            }
        };
        applier.apply()?;
        if parsed.is_ok() {
            applier.repair.fetch(&applier.id)?;
            applier.install()?;
        }
        applier.unsettled.take().map_or(Ok(()), |end| link.settle(end))?;
        parsed?;
        link.list_role()?;
        if std::mem::take(&mut applier.wants_ack) || connection.is_heartbeat_due() {
            connection.acknowledge(applier.repair.exact_offset(applier.applied.offset))?;
        }
        if 0 < start {
            buffer.copy_within(start..filled, 0);
            filled -= start;
            buffer.truncate(filled + READ_BYTES);
            buffer.shrink_to(filled + 2 * READ_BYTES);
        }
    }
}

impl<'a> Applier<'a> {
    fn new(link: &'a PrimaryConnection<'a>, StreamPosition { id, offset, db }: StreamPosition) -> Result<Self, Stop> {
        let start = Boundary { offset, db };
        Ok(Applier {
            link,
            id,
            batch: Batch::default(),
            applied_count: 0,
            complete_count: 0,
            applied: start,
            complete: start,
            parsed: start,
            is_in_multi: false,
            wants_ack: false,
            unsettled: None,
            timestamped_at: Instant::now(),
            scratch: Scratch::default(),
            repair: Repair::new(link)?,
            joined_count_max: usize::MAX,
            has_skipped_index: false,
        })
    }

    /// Takes the next `bytes` of the stream, which are a command or an empty line.
    fn add(&mut self, args: Option<Args<'_>>, bytes: usize) -> Result<(), Stop> {
        if let Some(args) = args {
            self.add_command(&args)?.map_err(|why| refused(&args, self.parsed.db, &why))?;
        }
        self.parsed.offset += bytes as u64;
        if !self.is_in_multi {
            (self.complete, self.complete_count) = (self.parsed, self.batch.steps.len());
        }
        Ok(())
    }

    /// The inner error says why the command cannot be applied.
    fn add_command(&mut self, args: &Args<'_>) -> Result<Result<(), String>, Stop> {
        let is = |name: &str| args.at(0).eq_ignore_ascii_case(name.as_bytes());
        let db_at = |index| Some(DbId(args.nth(index).and_then(parse_u64).filter(|db| *db < DB_COUNT as u64)? as u8));
        if is("swapdb")
            && let (Some(one), Some(other)) = (db_at(1), db_at(2))
            && self.link.upstream()?.has_indexes_of_all_dbs
        {
            self.apply_earlier()?;
            self.has_skipped_index |= !indexes::prepare_swap(self.link, one, other)?;
        }
        if is("select") {
            let Some(db) = db_at(1) else {
                return Ok(Err(format!("Larder has databases 0 to {}", DB_COUNT - 1)));
            };
            self.parsed.db = db;
        } else if is("multi") || is("exec") {
            self.is_in_multi = is("multi");
        } else if is("replconf") {
            self.wants_ack = true;
        } else if let Some(change) = Change::of(args) {
            self.apply_earlier()?;
            self.has_skipped_index |= !indexes::repeat(self.link, self.parsed.db, change, args)?;
        } else if !is("ping") {
            let resume = (self.complete_count == self.batch.steps.len()).then_some(self.complete);
            return Ok(match translated(args) {
                None if table().find(args.at(0)).is_none() || !is_fetchable(args.at(0)) => {
                    let keys = self.repair.keys_of_unknown(args, self.parsed.db, &self.id)?;
                    let verb = if is_fetchable(args.at(0)) { "have" } else { "repeat" };
                    keys.map(|keys| self.batch.push_stale(&keys, self.parsed, resume))
                        .map_err(|why| format!("Larder does not {verb} this command, and cannot fetch its keys: {why}"))
                }
                None => self.batch.push(args, self.parsed, resume),
                Some(commands) if commands.count() == 0 => Ok(()),
                Some(commands) => self.batch.push(&commands.args(0), self.parsed, resume),
            });
        }
        Ok(Ok(()))
    }

    /// Applies the commands that must precede a change of search definitions. The change commutes with writes, so it can run
    /// before the rest of its MULTI. But a flush removes definitions and SWAPDB moves them, so a MULTI with one is split here.
    fn apply_earlier(&mut self) -> Result<(), Stop> {
        let begun = &self.batch.steps[self.complete_count..];
        if begun.iter().any(|step| matches!(step.resolved.spec.name, "flushall" | "flushdb" | "swapdb")) {
            (self.complete, self.complete_count) = (self.parsed, self.batch.steps.len());
        }
        self.apply()
    }

    /// Applies the complete commands, and stores the offset after them in the same record.
    fn apply(&mut self) -> Result<(), Stop> {
        if self.applied == self.complete {
            return Ok(());
        }
        let (link, range) = (self.link, self.applied_count..self.complete_count);
        link.wait_for_capacity((self.complete.offset - self.applied.offset) as usize)?;
        if POLL_INTERVAL <= self.timestamped_at.elapsed() || self.has_skipped_index {
            self.write_timestamp()?;
        }
        self.apply_or_mark(range)?;
        (self.applied, self.applied_count) = (self.complete, self.complete_count);
        if self.applied_count == self.batch.steps.len() {
            (self.batch, self.applied_count, self.complete_count) = (Batch::default(), 0, 0);
        }
        Ok(())
    }

    /// Where the stream continues with a command of the batch. That may be inside a MULTI, whose EXEC is then ignored.
    fn position_of(&self, index: usize) -> StreamPosition {
        let step = self.batch.steps[..self.complete_count].get(index);
        let inside = |step: &Step| Boundary { offset: step.offset, db: step.db };
        let Boundary { offset, db } = step.map_or(self.complete, |step| step.resume.unwrap_or_else(|| inside(step)));
        StreamPosition { id: self.id.clone(), offset, db }
    }

    /// Applies commands, and marks the keys of those whose result may differ from the primary's.
    fn apply_or_mark(&mut self, mut range: Range<usize>) -> Result<(), Stop> {
        // Until a cluster is upgraded, it cannot store marks.
        let is_exact = self.link.server.node.features.is_enabled(Features::REDIS_8) && !self.repair.gives_up()?;
        let mut refusal_count = 0;
        loop {
            let may_skip = is_exact && self.screen(range.clone())?;
            let may_refuse = is_exact && (may_skip || refusal_count < REFUSAL_COUNT_MAX);
            let Some(Refusal { first, stop }) = self.try_apply(range.clone(), may_refuse)? else { return Ok(()) };
            let end = (first + 1..range.end).find(|index| self.batch.steps[*index].resume.is_some());
            let multi = first..end.unwrap_or(range.end);
            // With several shards, it is not known which command has refused.
            let suspects: Vec<_> =
                multi.clone().filter(|index| is_exact && self.batch.may_be_inexact(*index)).collect();
            if suspects.is_empty() {
                return self.fail(stop);
            }
            for index in suspects {
                self.batch.steps[index].is_inexact = true;
            }
            (range.start, refusal_count) = (first, refusal_count + 1);
            if refusal_count == REFUSAL_COUNT_MAX {
                self.guess_refusals(multi.end..range.end, may_skip)?;
            }
            if !may_skip && !self.screen(multi.clone())? {
                // The keys cannot be fetched, so the commands are repeated as well as possible.
                if let Some(refusal) = self.try_apply(multi.clone(), false)? {
                    return self.fail(refusal.stop);
                }
                range.start = multi.end;
            }
        }
    }

    /// Takes all changes of documents for inexact, and the commands that create filters and streams. Those that exist may be large,
    /// which matters only if they would be fetched.
    fn guess_refusals(&mut self, range: Range<usize>, may_fetch: bool) -> Result<(), Stop> {
        for index in range {
            if self.batch.may_be_inexact(index) {
                let (step, key) = (&mut self.batch.steps[index], self.batch.args.args(index).at(1));
                step.is_inexact |= !may_fetch
                    || step.resolved.spec.group == Group::Json
                    || matches!(self.link.query(step.db, &[b"EXISTS", key])?, Ok(Value::Integer(0)));
            }
        }
        Ok(())
    }

    fn fail(&mut self, stop: Stop) -> Result<(), Stop> {
        self.unsettled.take().map_or(Ok(()), |end| self.link.settle(end)).and(Err(stop))
    }

    /// Marks the keys that commands make stale. Returns whether stale keys can be fetched; those commands are then skipped.
    fn screen(&mut self, range: Range<usize>) -> Result<bool, Stop> {
        let (marks, offset, mut affected) = (&mut self.repair.marks, self.applied.offset, Vec::new());
        for index in range {
            let (step, args) = (&self.batch.steps[index], self.batch.args.args(index));
            let command = (&step.resolved, &args, step.db);
            if !step.is_skipped && (step.is_inexact || marks.affect(command, offset)) {
                marks.mark(command, offset);
                affected.push(index);
            }
        }
        let may_skip = self.repair.store_marks(&self.id)?;
        for index in affected {
            self.batch.steps[index].is_skipped = may_skip;
        }
        Ok(may_skip)
    }

    fn try_apply(&mut self, range: Range<usize>, is_exact: bool) -> Result<Option<Refusal>, Stop> {
        if self.link.server.shards().is_sharded() && !range.is_empty() {
            self.apply_in_shards(range, is_exact)
        } else {
            self.apply_in_main(range, is_exact)
        }
    }

    fn apply_in_main(&mut self, range: Range<usize>, is_exact: bool) -> Result<Option<Refusal>, Stop> {
        let (start, end) = (self.position_of(range.start), self.position_of(range.end));
        let (record_end, refusal) =
            self.batch.run(self.link, (range, is_exact), &mut self.scratch, |upstream, failed| {
                upstream.position = Some(match failed {
                    None => end,
                    Some(None) => start,
                    Some(Some(Boundary { offset, db })) => StreamPosition { offset, db, ..start },
                });
            })?;
        self.unsettled = Some(record_end);
        Ok(refusal)
    }

    fn apply_in_shards(&mut self, range: Range<usize>, is_exact: bool) -> Result<Option<Refusal>, Stop> {
        let kinds = self.link.server.database_kinds();
        let runs = divide(range.map(|index| {
            let (step, args) = (&self.batch.steps[index], self.batch.args.args(index));
            let target = if step.is_skipped { Target::Any } else { Target::of(&step.resolved, &args, step.db, kinds) };
            (index, target, step.resume.is_none())
        }));
        let mut rest = &runs[..];
        while !rest.is_empty() {
            let (run, count) = join_first(&rest[..rest.len().min(self.joined_count_max)]);
            match self.apply_run(&run, is_exact)? {
                None => (rest, self.joined_count_max) = (&rest[count..], self.joined_count_max.saturating_mul(2)),
                // The runs before the one that fails must be applied.
                Some(Refusal { first, .. }) if 1 < count && !matches!(run.target, Target::Any | Target::Main) => {
                    assert!(first == run.indices.start, "a transaction over shards is applied whole or not at all");
                    self.joined_count_max = count.div_ceil(4);
                }
                refusal => return Ok(refusal),
            }
        }
        Ok(None)
    }

    fn apply_run(&mut self, Run { target, indices }: &Run, is_exact: bool) -> Result<Option<Refusal>, Stop> {
        let (link, end, first) = (self.link, self.position_of(indices.end), indices.start);
        let (step, args) = (&self.batch.steps[first], self.batch.args.args(first));
        let rewritten = match *target {
            Target::Any | Target::Main => return self.apply_in_main(indices.clone(), is_exact),
            Target::Everywhere => {
                link.run_in_other_shards(step.resolved, args)?;
                return self.apply_in_main(indices.clone(), is_exact);
            }
            Target::Shards(db) | Target::Copies(db) | Target::Flush(db) => {
                let commands = self.batch.commands(indices.clone());
                let written = link.write_to_shards(db, (&commands, &[]), Some(end), is_exact)?;
                return Ok(written.err().map(|error| Refusal { first, stop: refused(&args, db, &error) }));
            }
            Target::ListMove(db) => rewrite::list_move(link, db, &args)?.map(|one| vec![one]),
            Target::SetMove(db) => Ok(vec![rewrite::set_move(db, &args)]),
            Target::Databases => rewrite::transfer(link, step.db, &step.resolved, &args)?,
        };
        let applied =
            rewritten.map_or_else(|error| Ok(Err(error)), |rewritten| self.apply_rewritten(&rewritten, end))?;
        let stop = |error: String| refused(&self.batch.args.args(first), self.batch.steps[first].db, &error);
        Ok(applied.err().map(|error| Refusal { first, stop: stop(error) }))
    }

    /// Installs the fetched values, if the stream has been applied up to their offset.
    fn install(&mut self) -> Result<(), Stop> {
        let Some(Fetched { values, memory: _memory, .. }) = self.repair.take_values(self.applied.offset)? else {
            return Ok(());
        };
        let (count, mut transactions) = (values.len(), Vec::<Rewritten>::new());
        for (name, payload, expires) in values {
            match (&mut installation(&name, payload, expires)?[..], transactions.last_mut()) {
                ([(db, commands)], Some(last)) if last.0 == *db => last.1.append(commands),
                (own, _) => transactions.extend(own.iter_mut().map(std::mem::take)),
            }
        }
        if 0 < count {
            let position = StreamPosition { id: self.id.clone(), offset: self.applied.offset, db: self.applied.db };
            let applied = self.apply_rewritten(&transactions, position);
            if matches!(applied, Ok(Err(_)) | Err(Stop::Failed(_)))
                && let Some(stop) = find_undecodable(&transactions)
            {
                return Err(stop);
            }
            if let Err(error) = applied? {
                let keys = self.repair.marks.sample();
                return Err(Stop::Failed(format!(
                    "one of the stale keys {keys} cannot be stored: {error}. A full sync can load larger values: run REPLICAOF with REPLACE"
                )));
            }
            self.wants_ack = true;
            self.repair.finish(count)?;
        }
        Ok(())
    }

    /// The last transaction stores `end`.
    fn apply_rewritten(&mut self, transactions: &[Rewritten], end: StreamPosition) -> Result<Result<(), String>, Stop> {
        let (link, nothing) = (self.link, [(DbId(0), Vec::new())]);
        let transactions = if transactions.is_empty() { &nothing } else { transactions };
        for (index, (db, commands)) in transactions.iter().enumerate() {
            let batch = Batch::of(*db, commands.iter().map(|command| command.iter().map(Vec::as_slice)))?;
            let (all, position) = (0..commands.len(), (index + 1 == transactions.len()).then(|| end.clone()));
            if commands.is_empty() || !link.server.database_kinds().is_detached(*db) {
                link.wait_for_capacity(batch.args.bytes())?;
                let (record_end, refusal) = batch.run(link, (all, false), &mut self.scratch, |upstream, failed| {
                    upstream.position = position.filter(|_| failed.is_none()).or(upstream.position.take());
                })?;
                self.unsettled = Some(record_end);
                refusal.map_or(Ok(()), |refusal| self.fail(refusal.stop))?;
            } else if let Err(error) = link.write_to_shards(*db, (&batch.commands(all), &[]), position, false)? {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Stores the position in a record with the present time. Records that see expired keys have no time, and
    /// point-in-time recovery needs one.
    fn write_timestamp(&mut self) -> Result<(), Stop> {
        let position = StreamPosition { id: self.id.clone(), offset: self.applied.offset, db: self.applied.db };
        let mut spare = Vec::new();
        let mut write = self.link.write(Some(CATALOG_PARTITION), &mut spare)?;
        // The keys are now a copy of this primary's, so a later full sync may replace them.
        self.link.store(&mut write.tx, |upstream| {
            (upstream.position, upstream.may_replace) = (Some(position), true);
            upstream.has_skipped_index |= std::mem::take(&mut self.has_skipped_index);
        });
        self.unsettled = Some(write.commit());
        self.timestamped_at = Instant::now();
        Ok(())
    }
}
