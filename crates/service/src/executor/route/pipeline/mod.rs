//! Collects the commands of a pipeline, so that each shard gets its part in one call. Those commands then share one commit.
//!
//! ```text
//! GET a   PING   MULTI INCR b EXEC   MULTI INCR c          what has arrived
//! item    held   item                held  held            a held reply is made here, and waits for those before it
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `collect.rs` | decides which commands may wait here |
//! | `to_main.rs` | sends the items of a whole database to the leader of shard 0 |
//! | `to_shards.rs` | sends the items of a detached or spread database to their shards |
//!
//! # Invariants
//! - The user, the database and the modes of the session do not change while commands are collected.
//! - All items have one [`Target`]. Only a pipeline for shard 0 has transactions and held replies.

mod collect;
mod to_main;
mod to_shards;

pub(super) use self::collect::is_quick;
pub(in crate::executor) use self::collect::shares_call;

use super::Dispatcher;
use crate::executor::calls::ranges_of;
use crate::socket::End;
use bytes::Bytes;
use engine::Error;
use engine::footprint::{Footprint, Kinds};
use engine::run::Resolved;
use routing::call::Call;
use std::ops::Range;

/// The memory of a larger pipeline is not kept.
const KEPT_BYTES_MAX: usize = 8 << 10;

/// Where the items of a pipeline run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Target {
    /// In shard 0, in their order.
    #[default]
    Main,
    /// In other shards. Those for one slot keep their order.
    Shards,
}

/// Commands that have no reply yet.
#[derive(Default)]
pub(in crate::executor) struct Pipeline {
    target: Target,
    /// Those of all items, as a call has them.
    commands: Vec<u8>,
    items: Vec<Item>,
    held: Vec<u8>,
    /// Where the held replies of the open transaction begin, if all of them are held.
    transaction_start: Option<usize>,
    /// The databases that were not in shard 0 when the first item was collected.
    kinds: Kinds,
    traits: Traits,
    /// The last call to shard 0, whose memory is reused.
    spare_call: Option<Box<Call>>,
}

/// A command or a transaction.
struct Item {
    /// The command, or EXEC.
    resolved: Resolved,
    /// Empty for [`Target::Main`].
    footprint: Footprint,
    /// Its place in [`Pipeline::commands`].
    bytes: Range<usize>,
    command_count: usize,
    /// The end of the held replies that precede its own.
    held_end: usize,
    /// Set while its reply waits for an earlier one of another shard.
    reply: Option<Bytes>,
    straying: Straying,
    /// Its reply has exceeded a share of this node's memory, so no other shard is called together with it. Or it waits in a file.
    is_large: bool,
}

/// Whether a script uses keys outside its slot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Straying {
    /// That has not mattered yet.
    Unknown,
    No,
    Possible,
    /// Its shard has found that it does.
    Found,
}

/// What the items for shard 0 have among them.
#[derive(Clone, Copy, Default)]
struct Traits {
    writes: bool,
    publishes: bool,
    is_slow: bool,
    has_transactions: bool,
}

impl Pipeline {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.held.is_empty()
    }

    /// Whether commands or replies wait for a call to shard 0.
    #[inline]
    pub(in crate::executor) fn waits_for_main(&self) -> bool {
        self.target == Target::Main && !self.is_empty()
    }

    /// Adds an item, whose commands `put` appends.
    #[inline]
    fn add(&mut self, resolved: Resolved, footprint: Footprint, command_count: usize, put: impl FnOnce(&mut Vec<u8>)) {
        let start = self.commands.len();
        put(&mut self.commands);
        self.items.push(Item {
            resolved,
            footprint,
            bytes: start..self.commands.len(),
            command_count,
            held_end: self.held.len(),
            reply: None,
            straying: Straying::Unknown,
            is_large: false,
        });
    }

    /// The held replies before the item with this index, or after the last item.
    fn held_before(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |previous| self.items[previous].held_end);
        &self.held[start..self.items.get(index).map_or(self.held.len(), |item| item.held_end)]
    }

    /// An empty pipeline, with the memory of this one.
    fn emptied(self) -> Pipeline {
        let Pipeline { mut commands, mut items, mut held, spare_call, .. } = self;
        if KEPT_BYTES_MAX < commands.capacity() + held.capacity() || KEPT_BYTES_MAX < size_of_val(&items[..]) {
            return Pipeline::default();
        }
        commands.clear();
        items.clear();
        held.clear();
        Pipeline { commands, items, held, spare_call, ..Pipeline::default() }
    }
}

impl Dispatcher<'_> {
    fn pipeline(&mut self) -> &mut Pipeline {
        &mut self.executor.routing.get_or_insert_default().pipeline
    }

    /// Runs the collected commands, and appends their replies. Once these exceed `bytes_max`, the remaining commands for shard 0
    /// are dropped.
    pub(in crate::executor) async fn run_pipeline(&mut self, bytes_max: usize) -> Result<(), End> {
        let mut pipeline = std::mem::take(self.pipeline());
        assert!(
            pipeline.target == Target::Main || pipeline.held.is_empty(),
            "only a pipeline for shard 0 holds replies"
        );
        match pipeline.target {
            Target::Main => self.send_to_main(&mut pipeline, bytes_max).await?,
            Target::Shards => Box::pin(self.send_to_shards(&mut pipeline)).await?,
        }
        self.executor.out.extend_from_slice(pipeline.held_before(pipeline.items.len()));
        *self.pipeline() = pipeline.emptied();
        Ok(())
    }

    /// Counts an error for an item, and returns it as the reply to each of its commands.
    fn refusal_of(&self, item: &Item, error: &Error) -> Vec<u8> {
        let name = ranges_of(&[item.resolved.row.spec.name.as_bytes()]);
        self.error_reply(&name.args(&[]), error).repeat(item.command_count)
    }
}
