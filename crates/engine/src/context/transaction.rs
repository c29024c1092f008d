//! What a connection collects between WATCH or MULTI and EXEC: queued commands and watched keys.
//!
//! ```text
//! (none) ── WATCH ──► watching ── MULTI ──► open ── a command is refused ──► aborted
//!                        ▲  none ── MULTI ──►│                                  │
//!                     UNWATCH         EXEC, DISCARD, RESET ◄────────────────────┘
//! ```
//!
//! Deliberately not here: running the commands (`exec.rs`). Commands that write know nothing of watched keys: EXEC
//! looks at the keys again and compares. Only a key that was absent has a witness, because it could appear and
//! disappear in between.
//!
//! Invariant: an aborted transaction holds no commands.

use crate::context::table::Resolved;
use crate::types::attributes::{Flags, Group};
use crate::types::error::Error;
use crate::types::route::{Placement, State};
use base::number::parse_i64;
use base::{DB_COUNT, DbId};
use keyspace::partition::watching::Witness;
use keyspace::{KeyState, Tx};
use std::collections::HashMap;
use wire::args::{Args, ArgsQueue};

/// The phase of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionPhase {
    /// Before MULTI: there are only watched keys.
    Watching,
    /// Commands are queued.
    Open,
    /// A command was refused, or the commands did not fit into memory. EXEC will be refused.
    Aborted,
}

/// What is known of a watched key.
#[derive(Clone, Debug)]
pub(crate) struct Watched {
    /// Its state when it was watched.
    state: KeyState,
    /// Notices if the key appears. Only keys that were absent have one.
    witness: Option<Witness>,
}

impl Watched {
    /// Whether the key has changed since it was watched, even if it is the same again. The key is in the selected
    /// database.
    pub(crate) fn has_changed(&self, tx: &mut Tx<'_>, key: &[u8]) -> bool {
        tx.key_state(key) != self.state || self.witness.as_ref().is_some_and(Witness::has_seen)
    }
}

/// The MULTI state of one connection: its queued commands and its watched keys.
#[derive(Clone, Debug)]
pub struct Transaction {
    phase: TransactionPhase,
    /// Why it was aborted, if no earlier reply has said so.
    abort_cause: Option<Error>,
    commands: Vec<Resolved>,
    args: ArgsQueue,
    /// The flags of all queued commands together.
    flags: Flags,
    /// The database that the last queued SELECT names.
    selected: Option<DbId>,
    watched: HashMap<(DbId, Vec<u8>), Watched>,
    watched_bytes: usize,
    /// ATOMIC is queued.
    is_atomic: bool,
    /// Keys were watched on a node that no longer leads, so they count as changed.
    pub has_lost_watch: bool,
}

impl Transaction {
    fn new(phase: TransactionPhase) -> Self {
        Transaction {
            phase,
            abort_cause: None,
            commands: Vec::new(),
            args: ArgsQueue::default(),
            flags: Flags::NONE,
            selected: None,
            watched: HashMap::new(),
            watched_bytes: 0,
            is_atomic: false,
            has_lost_watch: false,
        }
    }

    /// An open transaction without commands.
    pub fn empty() -> Transaction {
        Transaction::new(TransactionPhase::Open)
    }

    /// MULTI.
    pub fn open(transaction: &mut Option<Box<Transaction>>) {
        transaction.get_or_insert_with(|| Box::new(Transaction::new(TransactionPhase::Watching))).phase =
            TransactionPhase::Open;
    }

    /// WATCH: remembers the state of `key`, unless it is watched already.
    pub(crate) fn watch(transaction: &mut Option<Box<Transaction>>, tx: &mut Tx<'_>, key: &[u8]) {
        let transaction = transaction.get_or_insert_with(|| Box::new(Transaction::new(TransactionPhase::Watching)));
        transaction.watched.entry((tx.db(), key.to_vec())).or_insert_with(|| {
            // The key is also in the table of witnesses.
            transaction.watched_bytes += 2 * (key.len() + size_of::<((DbId, Vec<u8>), Watched)>());
            let state = tx.key_state(key);
            Watched { state, witness: state.is_absent().then(|| tx.witness(key)) }
        });
    }

    /// Watches the keys of another transaction instead of its own. `None` means that they are lost.
    pub fn adopt_watches(&mut self, other: Option<Box<Transaction>>) {
        match other {
            Some(other) => (self.watched, self.watched_bytes) = (other.watched, other.watched_bytes),
            None => self.has_lost_watch = true,
        }
    }

    /// Whether MULTI was called.
    pub fn is_open(&self) -> bool {
        self.phase != TransactionPhase::Watching
    }

    /// Whether a command was refused since MULTI.
    pub fn is_aborted(&self) -> bool {
        self.phase == TransactionPhase::Aborted
    }

    /// A command was refused, so nothing of this transaction will run.
    pub fn abort(&mut self) {
        if self.is_open() {
            self.phase = TransactionPhase::Aborted;
            self.args.clear();
            self.commands = Vec::new();
        }
    }

    /// Returns to the state before MULTI, and keeps watching the keys.
    pub fn unqueue(&mut self) {
        let (watched, watched_bytes) = (std::mem::take(&mut self.watched), self.watched_bytes);
        *self = Transaction { watched, watched_bytes, ..Transaction::new(TransactionPhase::Watching) };
    }

    /// As [`Transaction::abort`], for a cause that only the reply to EXEC can report.
    pub fn abort_for(&mut self, cause: Error) {
        self.abort();
        self.abort_cause = Some(cause);
    }

    /// The cause that was given to [`Transaction::abort_for`].
    pub fn abort_cause(&self) -> Option<&Error> {
        self.abort_cause.as_ref()
    }

    /// Queues a command with these flags. If the transaction is aborted, nothing is stored.
    pub fn queue(&mut self, resolved: Resolved, args: &Args<'_>, flags: Flags) {
        assert!(self.is_open(), "commands are queued after MULTI");
        if self.phase == TransactionPhase::Open {
            self.commands.push(resolved);
            self.args.push(args.iter());
            self.flags = self.flags | flags;
            if resolved.spec.group == Group::Connection && resolved.spec.name == "select" {
                self.selected = selected_by(args).or(self.selected);
            }
            self.is_atomic |= is_atomic_command(&resolved);
        }
    }

    /// Whether every error of a command aborts it.
    pub fn is_atomic(&self) -> bool {
        self.is_atomic
    }

    /// The queued commands.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = (Resolved, Args<'_>)> {
        self.commands.iter().enumerate().map(|(index, resolved)| (*resolved, self.args.args(index)))
    }

    /// Whether another shard than 0 can run it.
    ///
    /// # Errors
    /// A command acts on the client's node or connection.
    pub fn ensure_movable(&self) -> Result<(), Error> {
        let Some(resolved) = self.commands.iter().find(|resolved| is_local(resolved)) else { return Ok(()) };
        Err(crate::types::error::refuse!(
            Slot: "CROSSSHARD '{}' acts on this node or connection, but the transaction runs on the leader of a shard. Send it outside MULTI",
            resolved.full_name()
        ))
    }

    /// The watched keys.
    pub(crate) fn watched(&self) -> impl Iterator<Item = (DbId, &[u8], &Watched)> {
        self.watched.iter().map(|((db, key), watched)| (*db, &key[..], watched))
    }

    /// The watched keys, with their databases.
    pub fn watched_keys(&self) -> impl Iterator<Item = (DbId, &[u8])> {
        self.watched.keys().map(|(db, key)| (*db, &key[..]))
    }

    /// The database in which the next queued command will run; `None` for the one selected now.
    pub fn selected(&self) -> Option<DbId> {
        self.selected
    }

    /// The flags of all queued commands together.
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// How many commands are queued; `None` before MULTI.
    pub fn queued_count(&self) -> Option<usize> {
        self.is_open().then_some(self.commands.len())
    }

    /// How many keys are watched.
    pub fn watched_count(&self) -> usize {
        self.watched.len()
    }

    /// Bytes of memory that the queued commands take.
    pub fn queued_bytes(&self) -> usize {
        self.args.bytes() + self.commands.len() * size_of::<Resolved>()
    }

    /// The memory that it needs: EXEC copies the arguments of writes into their keys and into the journal.
    pub fn needed_bytes(&self) -> usize {
        self.watched_bytes + self.queued_bytes() * if self.flags.has(Flags::DENYOOM) { 3 } else { 1 }
    }

    /// UNWATCH.
    pub(crate) fn unwatch(transaction: &mut Option<Box<Transaction>>) {
        match transaction {
            Some(open) if open.is_open() => open.watched.clear(),
            _ => *transaction = None,
        }
    }
}

/// Whether a queued command acts on the client's node or connection.
pub fn is_local(resolved: &Resolved) -> bool {
    match resolved.spec.route.state {
        State::Clients | State::Tracking => true,
        State::Select | State::Unwatch => false,
        _ if is_atomic_command(resolved) => false,
        _ => resolved.spec.flags.has(Flags::OF_CONNECTION) || Placement::of(resolved) == Placement::NodeChange,
    }
}

/// Whether this is the command ATOMIC.
#[inline]
pub fn is_atomic_command(resolved: &Resolved) -> bool {
    resolved.spec.group == Group::Transactions && resolved.spec.name == "atomic"
}

/// The database that a SELECT names.
pub fn selected_by(args: &Args<'_>) -> Option<DbId> {
    let number = args.nth(1).and_then(parse_i64).and_then(|number| u8::try_from(number).ok());
    number.filter(|number| usize::from(*number) < DB_COUNT).map(DbId)
}
