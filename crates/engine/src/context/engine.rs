//! What the caller of a command provides, and what it gets back.
//!
//! Deliberately not here: running the command (`run.rs`).

use crate::context::call::Flow;
use crate::context::host::Host;
use crate::context::observer::Observer;
use crate::context::state::CommandState;
use crate::context::table::Table;
use crate::context::transaction::Transaction;
use crate::types::outcome::{Retry, Verdict};
use base::DbId;
use journal::{Journal, Position};
use keyspace::partition::waiting::Ready;
use keyspace::{Garbage, Keyspace, Lookups};
use std::sync::Arc;
use wire::reply::Apart;
use wire::reply_memory::ReplyMemory;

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
    /// By how many bytes memory has grown or shrunk, measured when [`Moment::accounts_memory`](keyspace::tx::moment::Moment::accounts_memory) is set. The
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

impl Ran {
    pub(crate) fn refused() -> Ran {
        Ran::Done { flow: Flow::Done, revealed: Position::ZERO, wrote: false, verdict: Verdict::Refused }
    }
}
