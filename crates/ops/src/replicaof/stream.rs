//! Applies the primary's stream of commands.
//!
//! ```text
//! read ─► parse, check ─► batch ─► one transaction: its commands and the new offset ─► commit ─► REPLCONF ACK
//! ```
//! The commands see expired keys, as on a replica of Redis: they ran on the primary while these keys existed.
//!
//! Invariants: a MULTI of the primary is never split between two batches, but see `plan.rs`. No command is skipped: the stored offset
//! stays before the first one that fails.

use super::connection::Connection;
use super::link::{POLL_INTERVAL, PrimaryConnection, Stop, WritePermit};
use super::plan::{Run, Target, divide, join_first};
use super::report::Phase;
use super::rewrite::{self, Rewritten};
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use commands::groups::table;
use datadir::replicaof::{StreamPosition, Upstream};
use engine::nested::Origin;
use engine::run::{Moment, Resolved, Scratch, resolve_internal};
use engine::runner::{Mode, Runner, Work};
use engine::{Flags, Group, Scope, Session};
use journal::Position;
use keyspace::CATALOG_PARTITION;
use service::executor::root;
use service::migrate::translate::translated;
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;
use wire::args::{Args, ArgsQueue, Ranges};
use wire::request::{Limits, Login, Parsed, RequestParser};

/// Bytes that are read from the socket at a time.
const READ_BYTES: usize = 256 << 10;
/// A batch is applied when its commands take this much memory. It locks all partitions meanwhile.
const BATCH_BYTES: usize = 32 << 10;
/// The same with several shards, where each batch takes three commits in a row.
const SHARDED_BATCH_BYTES: usize = 512 << 10;
/// Bytes of a name that a message shows.
const SHOWN_BYTES_MAX: usize = 100;

/// A place between two commands of the stream, outside MULTI.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Boundary {
    offset: u64,
    db: DbId,
}

/// A command that is ready to run.
struct Step {
    resolved: Resolved,
    db: DbId,
    /// Where the stream can continue if this command fails; `None` after the first command of a MULTI.
    resume: Option<Boundary>,
    /// The offset at which it begins.
    offset: u64,
}

/// Commands with their arguments.
#[derive(Default)]
struct Batch {
    steps: Vec<Step>,
    args: ArgsQueue,
}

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
}

/// Applies the stream from `position` on, until the link ends.
pub(super) fn follow(
    link: &PrimaryConnection<'_>,
    connection: &mut Connection<'_>,
    position: StreamPosition,
) -> Result<Infallible, Stop> {
    let mut applier = Applier::new(link, position);
    applier.write_timestamp()?;
    connection.acknowledge(applier.applied.offset)?;
    link.report(|progress| (progress.phase, progress.error) = (Phase::Connected, None));
    let limits = Limits::standard(Login::Done);
    let (mut parser, mut ranges, mut buffer, mut filled) = (RequestParser::new(), Ranges::new(), Vec::new(), 0);
    loop {
        buffer.resize(filled + READ_BYTES, 0);
        filled += connection.poll(&mut buffer[filled..])?;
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
            if !applier.is_in_multi && batch_bytes <= applier.batch.args.bytes() {
                applier.apply()?;
            }
        };
        applier.apply()?;
        applier.unsettled.take().map_or(Ok(()), |end| link.settle(end))?;
        parsed?;
        link.list_role()?;
        if std::mem::take(&mut applier.wants_ack) || connection.is_heartbeat_due() {
            connection.acknowledge(applier.applied.offset)?;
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
    fn new(link: &'a PrimaryConnection<'a>, StreamPosition { id, offset, db }: StreamPosition) -> Self {
        let start = Boundary { offset, db };
        Applier {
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
        }
    }

    /// Takes the next `bytes` of the stream, which are a command or an empty line.
    fn add(&mut self, args: Option<Args<'_>>, bytes: usize) -> Result<(), Stop> {
        if let Some(args) = args {
            self.add_command(&args).map_err(|why| refused(&args, self.parsed.db, &why))?;
        }
        self.parsed.offset += bytes as u64;
        if !self.is_in_multi {
            (self.complete, self.complete_count) = (self.parsed, self.batch.steps.len());
        }
        Ok(())
    }

    fn add_command(&mut self, args: &Args<'_>) -> Result<(), String> {
        let is = |name: &str| args.at(0).eq_ignore_ascii_case(name.as_bytes());
        if is("select") {
            let number = args.nth(1).and_then(parse_u64).filter(|number| *number < DB_COUNT as u64);
            let beyond = || format!("Larder has databases 0 to {}", DB_COUNT - 1);
            self.parsed.db = DbId(number.ok_or_else(beyond)? as u8);
        } else if is("multi") || is("exec") {
            self.is_in_multi = is("multi");
        } else if is("replconf") {
            self.wants_ack = true;
        } else if !is("ping") {
            let resume = (self.complete_count == self.batch.steps.len()).then_some(self.complete);
            match translated(args) {
                None => self.batch.push(args, self.parsed, resume)?,
                Some(commands) if commands.count() == 0 => {}
                Some(commands) => self.batch.push(&commands.args(0), self.parsed, resume)?,
            }
        }
        Ok(())
    }

    /// Applies the complete commands, and stores the offset after them in the same record.
    fn apply(&mut self) -> Result<(), Stop> {
        if self.applied == self.complete {
            return Ok(());
        }
        let (link, range) = (self.link, self.applied_count..self.complete_count);
        link.wait_for_capacity((self.complete.offset - self.applied.offset) as usize)?;
        if POLL_INTERVAL <= self.timestamped_at.elapsed() {
            self.write_timestamp()?;
        }
        if link.server.shards().is_sharded() && !range.is_empty() {
            self.apply_in_shards(range)?;
        } else {
            self.apply_in_main(range)?;
        }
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

    fn apply_in_main(&mut self, range: Range<usize>) -> Result<(), Stop> {
        let (start, end) = (self.position_of(range.start), self.position_of(range.end));
        self.unsettled = Some(self.batch.run(self.link, range, &mut self.scratch, |upstream, failed| {
            upstream.position = Some(match failed {
                None => end,
                Some(None) => start,
                Some(Some(Boundary { offset, db })) => StreamPosition { offset, db, ..start },
            });
        })?);
        Ok(())
    }

    fn apply_in_shards(&mut self, range: Range<usize>) -> Result<(), Stop> {
        let kinds = self.link.server.database_kinds();
        let runs = divide(range.map(|index| {
            let step = &self.batch.steps[index];
            (index, Target::of(&step.resolved, &self.batch.args.args(index), step.db, kinds), step.resume.is_none())
        }));
        let (mut rest, mut joins) = (&runs[..], true);
        while !rest.is_empty() {
            let (run, count) = join_first(if joins { rest } else { &rest[..1] });
            match self.apply_run(&run)? {
                Ok(()) => rest = &rest[count..],
                // The runs before the one that fails must be applied.
                Err(_) if 1 < count => joins = false,
                Err(error) => {
                    let first = run.indices.start;
                    return Err(refused(&self.batch.args.args(first), self.batch.steps[first].db, &error));
                }
            }
        }
        Ok(())
    }

    /// After the inner error, the stored position is still that of the first command.
    fn apply_run(&mut self, Run { target, indices }: &Run) -> Result<Result<(), String>, Stop> {
        let (link, end) = (self.link, self.position_of(indices.end));
        let (step, args) = (&self.batch.steps[indices.start], self.batch.args.args(indices.start));
        let rewritten = match *target {
            Target::Any | Target::Main => return self.apply_in_main(indices.clone()).map(Ok),
            Target::Everywhere => {
                link.run_in_other_shards(step.resolved, args)?;
                return self.apply_in_main(indices.clone()).map(Ok);
            }
            Target::Shards(db) | Target::Copies(db) | Target::Flush(db) => {
                return link.write_to_shards(db, (&self.batch.commands(indices.clone()), &[]), Some(end));
            }
            Target::ListMove(db) => rewrite::list_move(link, db, &args)?.map(|one| vec![one]),
            Target::SetMove(db) => Ok(vec![rewrite::set_move(db, &args)]),
            Target::Databases => rewrite::transfer(link, step.db, &step.resolved, &args)?,
        };
        rewritten.map_or_else(|error| Ok(Err(error)), |rewritten| self.apply_rewritten(&rewritten, end))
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
                self.unsettled = Some(batch.run(link, all, &mut self.scratch, |upstream, failed| {
                    upstream.position = position.filter(|_| failed.is_none()).or(upstream.position.take());
                })?);
            } else if let Err(error) = link.write_to_shards(*db, (&batch.commands(all), &[]), position)? {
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
        self.link.store(&mut write.tx, |upstream| (upstream.position, upstream.may_replace) = (Some(position), true));
        self.unsettled = Some(write.commit());
        self.timestamped_at = Instant::now();
        Ok(())
    }
}

impl Batch {
    /// Commands that are not from the stream. They run as one MULTI.
    fn of<'c>(db: DbId, commands: impl Iterator<Item = impl Iterator<Item = &'c [u8]>>) -> Result<Batch, Stop> {
        let (mut batch, mut queue) = (Batch::default(), ArgsQueue::default());
        for (index, command) in commands.enumerate() {
            queue.push(command);
            batch.push(&queue.args(index), Boundary { offset: 0, db }, None).map_err(Stop::Failed)?;
        }
        Ok(batch)
    }

    fn commands(&self, range: Range<usize>) -> Vec<(Resolved, Args<'_>)> {
        range.map(|index| (self.steps[index].resolved, self.args.args(index))).collect()
    }

    /// Adds a command. The error says why it cannot run.
    fn push(
        &mut self,
        args: &Args<'_>,
        Boundary { offset, db }: Boundary,
        resume: Option<Boundary>,
    ) -> Result<(), String> {
        table().find(args.at(0)).ok_or("Larder does not have this command")?;
        self.args.push(args.iter());
        let resolved = resolve_internal(table(), &self.args.args(self.steps.len()));
        let resolved = resolved.map_err(|error| error.reply().to_owned())?;
        ensure_replicable(resolved)?;
        self.steps.push(Step { resolved, db, resume, offset });
        Ok(())
    }

    /// Runs commands in one transaction, up to the first that fails or its MULTI. `update` changes the stored state in the same
    /// transaction. After a failure it receives the place where the stream can continue. Returns the end of the record.
    fn run(
        &self,
        link: &PrimaryConnection<'_>,
        range: Range<usize>,
        scratch: &mut Scratch,
        update: impl FnOnce(&mut Upstream, Option<Option<Boundary>>),
    ) -> Result<Position, Stop> {
        let (server, node) = (link.server, &link.server.node);
        let (mut session, mut out, no_args) = (Session::new(0, server.host().users()), Vec::new(), Ranges::new());
        (session.user, session.is_authenticated, session.is_primary) = (Arc::clone(root()), true, true);
        let ids: Vec<_> = node.keyspace.ids().collect();
        let work = Work {
            mode: Mode::Replicated,
            partitions: &ids,
            flags: Flags::WRITE,
            args: no_args.args(&[]),
            has_steps: true,
        };
        let moment = Moment { refuse_growth: None, accounts_memory: false, ..node.moment() };
        let begun = Runner::begin(server.engine(&()), &mut session, work, &moment, &mut out, scratch);
        let mut runner = begun.map_err(|_| Stop::Canceled)?;
        let call = &mut runner.call;
        let permit = WritePermit::take(server, &call.tx).ok_or(Stop::Canceled)?;
        link.ensure_current()?;
        call.tx.see_expired();
        let (start, mut failed, mut resume) = (call.reply.mark(), None, None);
        for index in range {
            let (step, args) = (&self.steps[index], self.args.args(index));
            if step.resume.is_some() {
                call.end_undo();
                resume = step.resume;
            }
            if self.steps.get(index + 1).is_some_and(|next| next.resume.is_none()) {
                call.begin_undo(false);
            }
            call.session.db = step.db;
            if call.step(step.resolved, args, Origin::Queue).is_refused {
                let error = String::from_utf8_lossy(call.reply.since(start));
                failed = Some(refused(&args, step.db, error.trim_start_matches('-').trim_end()));
                call.abort();
                break;
            }
            call.reply.rewind(start);
        }
        call.end_undo();
        link.store(&mut call.tx, |upstream| update(upstream, failed.as_ref().map(|_| resume)));
        let end = runner.finish(false).revealed;
        drop((runner, permit));
        node.discard(std::mem::take(&mut scratch.garbage));
        node.serve_blocked(std::mem::take(&mut scratch.ready));
        match failed {
            None => Ok(end),
            Some(stop) => link.settle(end).and(Err(stop)),
        }
    }
}

/// Runs commands on all shards that are not from the stream. Shard 0 comes first, and changes the stored state with them unless one fails.
pub(super) fn run_own(
    link: &PrimaryConnection<'_>,
    commands: &[&[&[u8]]],
    update: impl FnOnce(&mut Upstream),
) -> Result<(), Stop> {
    let batch = Batch::of(DbId(0), commands.iter().map(|command| command.iter().copied()))?;
    let update = |upstream: &mut Upstream, failed: Option<Option<Boundary>>| {
        if failed.is_none() {
            update(upstream);
        }
    };
    batch.run(link, 0..commands.len(), &mut Scratch::default(), update)?;
    link.await_members();
    batch
        .commands(0..commands.len())
        .into_iter()
        .try_for_each(|(resolved, args)| link.run_in_other_shards(resolved, args))
}

/// Refuses commands that a primary has no reason to send, and those that may have another result here.
fn ensure_replicable(Resolved { row, spec }: Resolved) -> Result<(), &'static str> {
    if spec.scope == Scope::Script {
        return Err("Larder follows only the effects of scripts; set `lua-replicate-commands yes` on the primary");
    }
    if spec.since.starts_with("larder") || matches!(spec.group, Group::Queue | Group::Blob) {
        return Err("Larder's command of this name is not Redis's");
    }
    // Redis 6 also sends SCRIPT LOAD and SCRIPT FLUSH.
    let is_sent = spec.flags.has(Flags::WRITE) || spec.flags.has(Flags::MAY_REPLICATE) || row.spec.name == "script";
    if is_sent { Ok(()) } else { Err("it is not a command that changes data") }
}

/// A name in quotes, shortened and escaped for a message.
pub(super) fn printable(name: &[u8]) -> String {
    let rest = if SHOWN_BYTES_MAX < name.len() { "..." } else { "" };
    format!("'{}{rest}'", name[..name.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}

/// The error for a command that cannot be applied. It shows the first argument, which is usually the key.
fn refused(args: &Args<'_>, db: DbId, why: &str) -> Stop {
    let name = printable(&args.at(0).to_ascii_uppercase());
    let first = args.nth(1).map_or_else(String::new, |first| format!(" {}", printable(first)));
    Stop::Failed(format!(
        "the command {}{first} in database {} cannot be applied: {why}",
        name.trim_matches('\''),
        db.0
    ))
}
