//! Runs one command, from its arguments to its reply and its batch in the journal's buffer.
//!
//! ```text
//! name → row → arity, login → partitions of its keys locked → handler → one journal record → unlocked
//! ```
//!
//! This path has no task switch, no channel and no system call. Deliberately not here: waiting. If a value must be read
//! or a disk synced first, that is returned to the connection, which waits.

use crate::acl;
use crate::call::{Await, Call, Flow};
use crate::error::Error;
use crate::exec;
use crate::footprint::Footprint;
use crate::host::Host;
use crate::nested::{Observer, Origin};
use crate::record_size;
use crate::refuse;
use crate::reserve::{self, LARGE_BYTES};
use crate::room::{NO_MEMORY, ensure_copies_fit};
use crate::runner::{Mode, Runner, Work};
use crate::scripts::run::locks;
use crate::session::{Caching, Session};
use crate::spec::{Flags, Keys, Scope, Spec};
use crate::state::CommandState;
use crate::table::{Row, Table, full_name};
use crate::transaction::Transaction;
use base::ids::PARTITION_COUNT_MAX;
use base::{DbId, PartitionId};
use journal::{Journal, Position};
use keyspace::index::hashed::{HashedKeys, KeyCursor};
use keyspace::partition::waiting::Ready;
use keyspace::shard::key_set::KeySet;
use keyspace::{BeginError, Garbage, Keyspace, Lookups, Spilled};
use smallvec::SmallVec;
use std::fmt::Display;
use std::sync::Arc;
use wire::args::Args;
use wire::reply::{Apart, Reply};
use wire::reply_memory::ReplyMemory;

pub use keyspace::tx::moment::{Moment, Shortage};

/// Bytes of an argument that an error message repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// Where commands run.
#[derive(Clone, Copy)]
pub struct Engine<'e> {
    /// The keys.
    pub keyspace: &'e Keyspace,
    /// Where batches go.
    pub journal: &'e Journal,
    /// Every command there is.
    pub table: &'static Table,
    /// The node.
    pub host: &'e dyn Host,
    /// Learns of commands that run inside others.
    pub observer: &'e dyn Observer,
}

/// Memory that is reused from one command to the next.
#[derive(Default)]
pub struct Scratch {
    pub(crate) effects: Vec<u8>,
    /// Removed values. The connection hands them to the thread that frees them.
    pub garbage: Vec<Garbage>,
    /// Key lookups of commands that only read. The connection hands them to the statistics.
    pub lookups: Lookups,
    /// By how many bytes memory has grown or shrunk, measured when [`Moment::accounts_memory`] is set. The
    /// connection hands it to the node.
    pub grown_bytes: isize,
    /// Keys that changed while clients were waiting for them. The connection serves these clients.
    pub ready: Vec<Ready>,
    /// Large strings that belong to replies but were not copied into them, if the connection can send them separately.
    pub apart: Apart,
    /// The memory of the replies. The connection releases it when it has sent them.
    pub memory: ReplyMemory,
    /// The receive buffer, if the connection can share it. Large values then refer to it instead of being copied.
    pub source: Option<Arc<Vec<u8>>>,
    /// The state of the command that runs next, from its [`Ran::Retry`]. That command takes it.
    pub resumed: Option<Box<CommandState>>,
    /// Whether the command that runs now may end with [`Retry::Yielded`].
    pub may_yield: bool,
    /// Whether EXEC leaves its transaction in `executed`.
    pub keeps_executed: bool,
    /// The transaction that has just run, and the database that was selected before. The connection takes it.
    pub executed: Option<(Box<Transaction>, DbId)>,
}

impl Scratch {
    /// Frees what is kept only to be used again.
    pub fn free_buffers(&mut self) {
        self.effects = Vec::new();
    }
}

/// Whether a command's reply is an error, and which command failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The reply is not an error.
    Answered,
    /// The command itself failed.
    Refused,
    /// A command that its script called failed, and the script returned that error. The [`Observer`] has counted it
    /// already.
    Relayed,
}

impl Verdict {
    /// The verdict that a reply shows by itself.
    pub fn of_reply(reply: &[u8]) -> Verdict {
        if reply.starts_with(b"-") { Verdict::Refused } else { Verdict::Answered }
    }

    /// The verdict on a command that was refused for this.
    pub(crate) fn of(error: &Error) -> Verdict {
        if matches!(error, Error::Relayed(_)) { Verdict::Relayed } else { Verdict::Refused }
    }

    /// Whether the reply is an error.
    pub fn is_error(self) -> bool {
        self != Verdict::Answered
    }
}

/// The result of running a command.
#[derive(Debug)]
pub enum Ran {
    /// Its reply is written.
    Done {
        /// What follows.
        flow: Flow,
        /// The reply may be sent once the journal holds everything up to here as safely as promised.
        revealed: Position,
        /// Whether it wrote a batch, which ends at `revealed`.
        wrote: bool,
        /// Whether the reply is an error.
        verdict: Verdict,
    },
    /// It was queued for EXEC, and the reply says so.
    Queued,
    /// Nothing was changed, and the command must run again, with this state in [`Scratch::resumed`].
    Retry(Retry, Option<Box<CommandState>>),
}

/// Why a command must run again.
#[derive(Debug)]
pub enum Retry {
    /// These values must be read first.
    Fetch(Vec<Spilled>),
    /// A damaged value must be repaired first.
    Repair,
    /// It needs all partitions. It can run at once.
    LockAll,
    /// It must wait long for a partition, or was [held back](Observer::holds_back). It can try again, unless its client has given up.
    Yielded,
    /// Its large bodies must be written to files first.
    Stage,
    /// A transaction over several shards has locked some of these keys. The command needs this kind of pass.
    AwaitLocks(KeySet, keyspace::shard::locks::Mode),
    /// Its script has used a key outside its slots, so it must run as a transaction over several slots.
    Strayed,
    /// Another node of the cluster leads, or none does now.
    NotLeader,
    /// The keys belong to another shard.
    OtherShard,
}

impl Ran {
    pub(crate) fn refused() -> Ran {
        Ran::Done { flow: Flow::Done, revealed: Position::ZERO, wrote: false, verdict: Verdict::Refused }
    }
}

/// A command that was found in the table, with a valid number of arguments.
#[derive(Clone, Copy)]
pub struct Resolved {
    /// The top-level row and its number, for statistics.
    pub row: Row,
    /// The row that runs: the subcommand's, if there is one.
    pub spec: &'static Spec,
}

impl std::fmt::Debug for Resolved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Resolved({})", self.full_name())
    }
}

impl Resolved {
    /// The row of a command that is known to exist, for callers that pass the right number of arguments.
    ///
    /// # Panics
    /// If there is no such command.
    pub fn of(table: &'static Table, name: &str) -> Resolved {
        let row = table.find(name.as_bytes()).expect("who knows a command by its name knows that it is there");
        Resolved { row, spec: row.spec }
    }

    /// The name of the row that runs: `get`, `client|list`.
    pub fn full_name(&self) -> String {
        full_name(self.row.spec, self.spec)
    }

    /// Whether a command with the same name and these arguments has this row, too.
    #[inline]
    pub fn fits(&self, args: &Args<'_>) -> bool {
        self.row.spec.subcommands.is_empty() && self.spec.arity.allows(args.count())
    }

    /// The number of the row that runs, for statistics.
    #[inline]
    pub fn number(&self) -> u16 {
        self.row.number_of(self.spec)
    }
}

/// Finds the row of a client's command and checks that the number of arguments fits it.
///
/// # Errors
/// Redis's texts for unknown commands and subcommands and for wrong numbers of arguments.
#[inline]
pub fn resolve(table: &'static Table, args: &Args<'_>) -> Result<Resolved, Error> {
    resolve_row(table.find_for_client(args.at(0)), args)
}

/// As [`resolve`], regardless of `rename-command`: for the server's own commands, and for one that is running already.
///
/// # Errors
/// As [`resolve`].
pub fn resolve_internal(table: &'static Table, args: &Args<'_>) -> Result<Resolved, Error> {
    resolve_row(table.find(args.at(0)), args)
}

#[inline]
fn resolve_row(row: Option<Row>, args: &Args<'_>) -> Result<Resolved, Error> {
    let Some(row) = row else { return Err(unknown_command(args)) };
    let mut spec = row.spec;
    if !spec.subcommands.is_empty() && args.count() > 1 {
        spec = spec.subcommand(args.at(1)).ok_or_else(|| unknown_subcommand(args))?;
    }
    if !spec.arity.allows(args.count()) {
        return Err(wrong_arity(row.spec, spec));
    }
    Ok(Resolved { row, spec })
}

fn quoted(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(QUOTED_BYTES_MAX)]).into_owned()
}

/// Why a command that is not in the table is refused.
#[cold]
pub fn unknown_command(args: &Args<'_>) -> Error {
    let mut shown = String::new();
    for arg in args.iter().skip(1) {
        if shown.len() >= QUOTED_BYTES_MAX {
            break;
        }
        let arg = quoted(&arg[..arg.len().min(QUOTED_BYTES_MAX - shown.len())]);
        shown.extend(["'", &arg, "' "]);
    }
    refuse!("ERR unknown command '{}', with args beginning with: {shown}", quoted(args.at(0)))
}

#[cold]
fn unknown_subcommand(args: &Args<'_>) -> Error {
    let parent = quoted(args.at(0)).to_ascii_uppercase();
    refuse!("ERR unknown subcommand '{}'. Try {parent} HELP.", quoted(args.at(1)))
}

#[cold]
fn wrong_arity(top: &Spec, spec: &Spec) -> Error {
    if std::ptr::eq(top, spec) {
        refuse!("ERR wrong number of arguments for '{}' command", top.name)
    } else {
        refuse!("ERR wrong number of arguments for '{}|{}' command", top.name, spec.name)
    }
}

/// Runs a command that `resolve` found. The reply, error replies included, is appended to `out`.
///
/// # Cost
/// A lock per partition it touches, the handler, and at most one append to the journal's buffer.
#[inline]
pub fn run(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &mut Session,
    args: Args<'_>,
    moment: &Moment,
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Ran {
    run_hashed(engine, resolved, session, args, HashedKeys::default(), moment, out, scratch)
}

/// As [`run`], for a command whose keys the connection has hashed already.
#[expect(clippy::too_many_arguments, reason = "`hashed` borrows the input, so it cannot be a part of `scratch`")]
pub fn run_hashed(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &mut Session,
    args: Args<'_>,
    hashed: HashedKeys<'_>,
    moment: &Moment,
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Ran {
    let spec = resolved.spec;
    if !session.is_authenticated {
        acl::log_in_by_config_set(engine.host, session, resolved, &args);
    }
    if let Err(error) = acl::permit(engine.host, session, resolved, &args) {
        scratch.resumed = None;
        return not_permitted(session, spec, error, out);
    }
    if session.transaction.is_some()
        && let Some(ran) = exec::in_transaction(engine, resolved, session, &args, moment, out, scratch)
    {
        return ran;
    }
    let (protocol, is_large) = (session.protocol, LARGE_BYTES < args.source_bytes());
    if let Err(error) = admit(engine, resolved, session, &args, moment, is_large.then_some(&scratch.memory)) {
        return refused(session, &error, out, scratch);
    }
    let ids = match partitions(engine.keyspace, spec, &args, &hashed.cursor()) {
        Some(_) if scratch.resumed.as_ref().is_some_and(|state| state.locks_all) => engine.keyspace.ids().collect(),
        Some(ids) => ids,
        None if spec.scope == Scope::Script => {
            locks(engine, session, spec, &args, scratch.resumed.get_or_insert_default())
        }
        // The receipt of a message needs a partition.
        None if session.receipts.is_some() && spec.flags.has(Flags::PUBSUB) => SmallVec::from_slice(&[PartitionId(0)]),
        None => SmallVec::new(),
    };
    let source = if is_large { scratch.source.clone() } else { None };
    let work = Work { mode: Mode::Client, partitions: &ids, flags: spec.flags, args, has_steps: false };
    let failed = match &mut Runner::begin_hashed(engine, session, work, hashed, moment, out, scratch) {
        Ok(runner) => return run_locked(runner, resolved, ids.is_empty(), source),
        Err(error) => *error,
    };
    if failed == BeginError::NotLeader {
        return Ran::Retry(Retry::NotLeader, None);
    }
    if has_yielded(engine, scratch) {
        return Ran::Retry(Retry::Yielded, None);
    }
    Reply::new(out, protocol).error(busy(engine).reply());
    Ran::refused()
}

/// The checks of a command that need no lock. `large` has the connection's memory if the arguments are large.
#[inline]
fn admit(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &Session,
    args: &Args<'_>,
    moment: &Moment,
    large: Option<&ReplyMemory>,
) -> Result<(), Error> {
    let spec = resolved.spec;
    allowed(spec.flags, session, moment)?;
    ensure_heard(resolved, session)?;
    if let Some(memory) = large {
        record_size::ensure_args_fit(spec, args, 0)?;
        ensure_copies_fit(memory, spec, args)?;
        reserve::ensure_growth_fits(engine.journal, spec, args)?;
    }
    if moment.refuse_growth.is_some() && spec.flags.has(Flags::WRITE) {
        reserve::ensure_change_fits(engine.journal, spec, args)?;
    }
    Ok(())
}

/// Replies with an error to a command that has not begun.
#[cold]
pub(crate) fn refused(session: &Session, error: &Error, out: &mut Vec<u8>, scratch: &mut Scratch) -> Ran {
    scratch.resumed = None;
    Reply::new(out, session.protocol).error(error.reply());
    Ran::refused()
}

#[inline(always)]
fn run_locked(runner: &mut Runner<'_>, resolved: Resolved, is_unlocked: bool, source: Option<Arc<Vec<u8>>>) -> Ran {
    let (call, spec) = (&mut runner.call, resolved.spec);
    if call.tx.keyspace().checks_share()
        && let Err(retry) = call.admit_command(&resolved)
    {
        return Ran::Retry(retry, None);
    }
    let start = call.reply.mark();
    call.follow_session();
    if call.state.as_ref().is_some_and(|state| state.reads_in_place) {
        call.tx.read_in_place();
    }
    call.tx.report_misses(spec.flags.has(Flags::READONLY));
    if let Some(waiter) = call.session.waiter.as_ref().filter(|waiter| !waiter.is_met(&mut call.tx)) {
        let flow = Flow::Await(Await::Keys(Arc::clone(waiter)));
        return Ran::Done { flow, revealed: runner.finish(false).revealed, wrote: false, verdict: Verdict::Answered };
    }
    if let Some(source) = source {
        call.tx.lend(source);
    }
    let mut outcome = call.check_and_handle(resolved, Origin::Client);
    if is_unlocked && has_lost_keys(call, resolved) {
        call.reply.rewind(start);
        return Ran::Retry(Retry::OtherShard, None);
    }
    if call.is_undoable() {
        outcome = conclude(call, outcome);
    }
    if call.session.caching.is_some() {
        remember(call.host, call.session, spec, &call.args);
    }
    let (flow, verdict) = match outcome {
        Ok(flow) if !call.reply.is_refused() => (flow, Verdict::Answered),
        Err(Error::Spilled) if !call.tx.has_changes() => {
            call.reply.rewind(start);
            return runner.retry();
        }
        failed => {
            let error = failed.err().unwrap_or(NO_MEMORY);
            call.reply.rewind(start);
            call.note_damage(&error);
            if call.has_strayed() || call.awaits_repair(|| true) {
                return runner.retry();
            }
            call.reply.error(error.reply());
            (Flow::Done, Verdict::of(&error))
        }
    };
    if call.session.caching.is_some() && resolved.row.spec.name != "client" && !matches!(flow, Flow::Begun(_)) {
        call.session.forget_caching();
    }
    call.leave_receipt(&flow);
    let committed = runner.finish(spec.flags.0 & (Flags::READONLY | Flags::RUNS_OTHERS).0 != 0);
    let revealed = runner.call.reveals.unwrap_or(committed.revealed);
    Ran::Done { flow, revealed, wrote: committed.wrote, verdict }
}

/// Ends a command whose changes can be undone: a script, or a write under a quota.
#[inline(never)]
fn conclude(call: &mut Call<'_>, outcome: Result<Flow, Error>) -> Result<Flow, Error> {
    let has_failed_step = call.is_aborting();
    match &outcome {
        _ if call.tx.take_damage() => call.note_failure(None, &Error::Unreadable, Origin::Client),
        Err(error) => call.note_failure(None, error, Origin::Client),
        Ok(_) => {}
    }
    let relay = |cause: Error| if has_failed_step { Error::Relayed(cause.reply().into()) } else { cause };
    call.check_or_abort().map_err(relay).and(outcome)
}

/// Whether a command that locks one partition after another has missed keys, because a split took them meanwhile.
fn has_lost_keys(call: &Call<'_>, resolved: Resolved) -> bool {
    let keyspace = call.tx.keyspace();
    keyspace.checks_share()
        && resolved.spec.scope == Scope::Each
        && !Footprint::of(&resolved, &call.args, call.session.db)
            .is_within(keyspace.share(), call.session.expected_share)
}

/// Refuses a command that the session's user may not run. EXEC will then run nothing of an open transaction.
#[cold]
fn not_permitted(session: &mut Session, spec: &Spec, error: Error, out: &mut Vec<u8>) -> Ran {
    let is_open = session.transaction.as_ref().is_some_and(|transaction| transaction.is_open());
    let error = if is_open && spec.scope == Scope::Queued {
        session.transaction = None;
        refuse!("EXECABORT Transaction discarded because of: {}", error.reply())
    } else {
        session.refused();
        error
    };
    Reply::new(out, session.protocol).error(error.reply());
    Ran::refused()
}

/// The error reply when spilled values cannot be read from disk, because of `reason`. The command has changed nothing,
/// and an open transaction is aborted.
#[cold]
pub fn unfetched(session: &mut Session, resolved: Resolved, reason: &dyn Display) -> Error {
    session.turn_away(resolved.spec, refuse!(Damage: "ERR a value could not be read back from the journal: {reason}"))
}

/// Whether a command that has met [`BeginError::Busy`] runs again, because no slow script is in its way now.
#[cold]
pub(crate) fn has_yielded(engine: Engine<'_>, scratch: &Scratch) -> bool {
    scratch.may_yield && !engine.host.scripts().is_busy()
}

/// The error reply when a command would have to wait for a slow script.
#[cold]
pub(crate) fn busy(engine: Engine<'_>) -> Error {
    engine.host.scripts().busy_error().unwrap_or(Error::text("BUSY A script was running. Try again."))
}

#[inline]
pub(crate) fn allowed(flags: Flags, session: &Session, moment: &Moment) -> Result<(), Error> {
    if !session.is_authenticated && !flags.has(Flags::NO_AUTH) {
        return Err(Error::text("NOAUTH Authentication required."));
    }
    if session.monitors && (flags.has(Flags::READONLY) || flags.has(Flags::WRITE)) {
        return Err(Error::text("ERR Replica can't interact with the keyspace"));
    }
    match moment.refuse_growth {
        Some(shortage) if flags.has(Flags::DENYOOM) => Err(shortage.into()),
        _ => Ok(()),
    }
}

/// Refuses commands whose replies a RESP2 subscriber could not tell from messages.
#[inline]
fn ensure_heard(resolved: Resolved, session: &Session) -> Result<(), Error> {
    if session.only_listens() && !resolved.spec.flags.has(Flags::SUBSCRIBER) {
        return Err(only_listens(resolved));
    }
    Ok(())
}

/// Whether the connection asks to be notified when the keys that this command reads change.
pub(crate) fn is_remembered(session: &Session, spec: &Spec) -> bool {
    let reads = spec.flags.has(Flags::READONLY) && !spec.flags.has(Flags::RUNS_OTHERS);
    reads && session.caching.is_some_and(Caching::caches)
}

/// Remembers the keys that a command has read, while their partitions are still locked. Commands that run other
/// commands are left out: those remember their own keys.
#[cold]
pub fn remember(host: &dyn Host, session: &Session, spec: &Spec, args: &Args<'_>) {
    if !is_remembered(session, spec) {
        return;
    }
    let mut keys: SmallVec<[&[u8]; 4]> = SmallVec::new();
    spec.keys.each_name(args, |key| keys.push(key));
    if !keys.is_empty() {
        host.tracking().remember(session.id, keys.into_iter());
    }
}

#[cold]
fn only_listens(resolved: Resolved) -> Error {
    refuse!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        resolved.full_name()
    )
}

/// Partitions, in ascending order. Those of most commands need no allocation.
pub type PartitionIds = SmallVec<[PartitionId; 12]>;

/// The partitions to lock; `None` if there are none.
#[inline(always)]
pub(crate) fn partitions(
    keyspace: &Keyspace,
    spec: &Spec,
    args: &Args<'_>,
    hashed: &KeyCursor<'_>,
) -> Option<PartitionIds> {
    match (spec.scope, &spec.keys) {
        (Scope::Keys, Keys::Range { first: 1, last: 1, .. }) => {
            Some(SmallVec::from_slice(&[keyspace.partition_of_slot(hashed.slot_of(args.at(1)))]))
        }
        (Scope::Keys, keys) => Some(partitions_of_keys(keyspace, keys, args, hashed)),
        (Scope::Whole, _) => Some(keyspace.ids().collect()),
        (Scope::Nothing | Scope::Each | Scope::Queued | Scope::Script, _) => None,
    }
}

fn partitions_of_keys(keyspace: &Keyspace, keys: &Keys, args: &Args<'_>, hashed: &KeyCursor<'_>) -> PartitionIds {
    // A bit for each partition sorts them, and removes duplicates.
    let mut words = [0u64; PARTITION_COUNT_MAX as usize / 64];
    keys.each_name(args, |key| {
        let index = keyspace.partition_of_slot(hashed.slot_of(key)).index();
        words[index / 64] |= 1 << (index % 64);
    });
    let mut ids = SmallVec::new();
    for (first, mut word) in (0..keyspace.partition_count()).step_by(64).zip(words) {
        while word != 0 {
            ids.push(PartitionId(first + word.trailing_zeros() as u16));
            word &= word - 1;
        }
    }
    ids
}
