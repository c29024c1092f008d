//! Commands of the primary that are ready to run, and how they run in shard 0.
//!
//! The commands see expired keys, as on a replica of Redis: they ran on the primary while these keys existed.

use super::exact::is_exact;
use super::link::{PrimaryConnection, Stop, WritePermit};
use base::DbId;
use commands::groups::table;
use datadir::replicaof::Upstream;
use engine::nested::Origin;
use engine::run::{Moment, Resolved, Scratch, resolve_internal};
use engine::runner::{Mode, Runner, Work};
use engine::{Flags, Group, Scope, Session};
use journal::Position;
use service::executor::root;
use std::ops::Range;
use std::sync::Arc;
use wire::args::{Args, ArgsQueue, Ranges};

/// Bytes of a name that a message shows.
const SHOWN_BYTES_MAX: usize = 100;

/// A place between two commands of the stream, outside MULTI.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Boundary {
    pub offset: u64,
    pub db: DbId,
}

/// A command that is ready to run.
pub(super) struct Step {
    pub resolved: Resolved,
    pub db: DbId,
    /// Where the stream can continue if this command fails; `None` after the first command of a MULTI.
    pub resume: Option<Boundary>,
    /// The offset at which it begins.
    pub offset: u64,
    /// Whether it may have another result here than on the primary.
    pub is_inexact: bool,
    /// Whether its keys are fetched instead.
    pub is_skipped: bool,
}

/// Commands with their arguments.
#[derive(Default)]
pub(super) struct Batch {
    pub steps: Vec<Step>,
    pub args: ArgsQueue,
}

/// A command that has failed. It has changed nothing, and neither has its MULTI.
pub(super) struct Refusal {
    /// The first command that was not applied.
    pub first: usize,
    pub stop: Stop,
}

impl Batch {
    /// Commands that are not from the stream. They run as one MULTI.
    pub(super) fn of<'c>(
        db: DbId,
        commands: impl Iterator<Item = impl Iterator<Item = &'c [u8]>>,
    ) -> Result<Batch, Stop> {
        let (mut batch, mut queue) = (Batch::default(), ArgsQueue::default());
        for (index, command) in commands.enumerate() {
            queue.push(command);
            batch.push(&queue.args(index), Boundary { offset: 0, db }, None).map_err(Stop::Failed)?;
        }
        Ok(batch)
    }

    /// The commands in `range` that are not skipped.
    pub(super) fn commands(&self, range: Range<usize>) -> Vec<(Resolved, Args<'_>)> {
        range
            .filter(|index| !self.steps[*index].is_skipped)
            .map(|index| (self.steps[index].resolved, self.args.args(index)))
            .collect()
    }

    /// Whether a command may refuse to run because it [must be exact](Session::is_exact).
    pub(super) fn may_be_inexact(&self, index: usize) -> bool {
        let (Step { resolved: Resolved { spec, .. }, is_skipped, .. }, args) =
            (&self.steps[index], self.args.args(index));
        let is_idempotent = |word: &[u8]| word.eq_ignore_ascii_case(b"IDMP") || word.eq_ignore_ascii_case(b"IDMPAUTO");
        !is_skipped
            && match spec.name {
                "xadd" => args.iter().skip(2).any(is_idempotent),
                "xcfgset" | "xidmprecord" => true,
                _ => matches!(spec.group, Group::Json | Group::Bloom),
            }
    }

    /// Adds a command. The error says why it cannot run.
    pub(super) fn push(
        &mut self,
        args: &Args<'_>,
        Boundary { offset, db }: Boundary,
        resume: Option<Boundary>,
    ) -> Result<(), String> {
        self.args.push(args.iter());
        let resolved = resolve_internal(table(), &self.args.args(self.steps.len()));
        let resolved = resolved.map_err(|error| error.reply().to_owned())?;
        ensure_replicable(resolved)?;
        let is_inexact = !is_exact(resolved, args);
        self.steps.push(Step { resolved, db, resume, offset, is_inexact, is_skipped: false });
        Ok(())
    }

    /// Adds a step that makes keys stale, in place of a command that Larder lacks. They must be fetchable, so that it is skipped.
    pub(super) fn push_stale(&mut self, keys: &[Vec<u8>], Boundary { offset, db }: Boundary, resume: Option<Boundary>) {
        self.args.push(std::iter::once(&b"UNLINK"[..]).chain(keys.iter().map(Vec::as_slice)));
        let resolved = Resolved::of(table(), "unlink");
        self.steps.push(Step { resolved, db, resume, offset, is_inexact: true, is_skipped: false });
    }

    /// Runs commands in one transaction, up to the first that fails or its MULTI. `update` changes the stored state in the same
    /// transaction. After a failure it receives the place where the stream can continue. Returns the end of the record.
    /// See [`Session::is_exact`] for `is_exact`.
    pub(super) fn run(
        &self,
        link: &PrimaryConnection<'_>,
        (range, is_exact): (Range<usize>, bool),
        scratch: &mut Scratch,
        update: impl FnOnce(&mut Upstream, Option<Option<Boundary>>),
    ) -> Result<(Position, Option<Refusal>), Stop> {
        let (server, node) = (link.server, &link.server.node);
        let (mut session, mut out, no_args) = (Session::new(0, server.host().users()), Vec::new(), Ranges::new());
        (session.user, session.is_authenticated, session.is_primary) = (Arc::clone(root()), true, true);
        session.is_exact = is_exact;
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
        let mut first = range.start;
        for index in range {
            let (step, args) = (&self.steps[index], self.args.args(index));
            if step.resume.is_some() {
                call.end_undo();
                (resume, first) = (step.resume, index);
            }
            if self.steps.get(index + 1).is_some_and(|next| next.resume.is_none()) {
                call.begin_undo(false);
            }
            call.session.db = step.db;
            if !step.is_skipped && call.step(step.resolved, args, Origin::Queue).is_refused {
                let error = String::from_utf8_lossy(call.reply.since(start));
                failed =
                    Some(Refusal { first, stop: refused(&args, step.db, error.trim_start_matches('-').trim_end()) });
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
        Ok((end, failed))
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
    if let (end, Some(refusal)) = batch.run(link, (0..commands.len(), false), &mut Scratch::default(), update)? {
        return link.settle(end).and(Err(refusal.stop));
    }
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
    if spec.since.starts_with("larder")
        || matches!(spec.group, Group::Queue | Group::Blob)
        || row.spec.name == "cluster"
    {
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
pub(super) fn refused(args: &Args<'_>, db: DbId, why: &str) -> Stop {
    let name = printable(&args.at(0).to_ascii_uppercase());
    let first = args.nth(1).map_or_else(String::new, |first| format!(" {}", printable(first)));
    Stop::Failed(format!(
        "the command {}{first} in database {} cannot be applied: {why}",
        name.trim_matches('\''),
        db.0
    ))
}
