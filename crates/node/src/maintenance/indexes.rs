//! Builds the search indexes in the background, on every replica, and frees those that were dropped.
//!
//! An index cannot spill. Writes are refused before it exhausts the memory, but that stops neither a build nor a follower with less
//! memory than its leader. So a node that is far above the limit discards its largest index, and tries again when it has more room.
//!
//! Deliberately not here: correctness. A search does the same work if it finds any left.

use crate::maintenance::memory::is_far_over;
use crate::memory::limit::{MemoryLimit, MemoryPolicy};
use crate::node::Node;
use base::{DB_COUNT, TimeMs};
use keyspace::database::IndexState;
use keyspace::tx::search::definitions;
use keyspace::{LIBRARY_PARTITION, Partition};
use parking_lot::MutexGuard;
use search::Definition;
use std::sync::Arc;

/// The microseconds of indexing under one lock.
const STEP_WORK: usize = 300;
/// How often the definitions are compared while no index is being built.
const CHECK_EVERY_NS: u64 = 100_000_000;
/// A turn ends after this time, so that the memory limit is enforced between two.
const TURN_NS: u64 = 10_000_000;
/// A smaller index is not worth discarding.
const DISCARDED_BYTES_MIN: usize = 1 << 20;

/// What the timer knows of the indexes.
#[derive(Default)]
pub(crate) struct Builder {
    /// One bit for each physical database that has ever had a definition.
    dbs: u16,
    due_ns: u64,
    /// The limit and the memory usage after an index was last discarded.
    shortage: Option<(MemoryLimit, u64)>,
}

impl Builder {
    /// Does some work, if it is due. Returns whether more follows.
    pub(crate) fn turn(&mut self, node: &Node) -> bool {
        let now_ns = env::monotonic_ns();
        let starting = node.cluster.as_ref().filter(|cluster| cluster.awaits_indexes());
        if now_ns < self.due_ns && starting.is_none() {
            return false;
        }
        let all = if node.is_being_filled() { Vec::new() } else { self.follow_definitions(node) };
        self.check_memory(node, &all);
        let has_more = !all.is_empty() && build(node, &all, now_ns + TURN_NS);
        self.due_ns = if has_more { 0 } else { now_ns + CHECK_EVERY_NS };
        if let Some(cluster) = starting.filter(|_| !has_more || !is_any_building(node, &all)) {
            cluster.end_wait_for_indexes();
        }
        has_more
    }

    /// Returns the definitions, each with its physical database.
    fn follow_definitions(&mut self, node: &Node) -> Vec<(u8, Arc<Definition>)> {
        let mut library = node.keyspace.lock(LIBRARY_PARTITION);
        if !library.can_be_indexed() {
            return Vec::new();
        }
        self.dbs |= library.defined_dbs();
        let dbs = (0..DB_COUNT as u8).filter(|db| self.dbs >> db & 1 == 1);
        let by_db: Vec<_> =
            dbs.filter_map(|db| Some((db, definitions(&mut library, &node.journal, db).ok()?))).collect();
        drop(library);
        if !by_db.is_empty() {
            each_partition(node, &mut |partition| {
                for (db, definitions) in &by_db {
                    partition.follow_definitions(*db, definitions);
                }
            });
        }
        by_db.iter().flat_map(|(db, definitions)| definitions.iter().map(|one| (*db, Arc::clone(one)))).collect()
    }

    fn check_memory(&mut self, node: &Node, all: &[(u8, Arc<Definition>)]) {
        let limit = node.memory_limit();
        let has_more_room =
            |(earlier, bytes): &mut (MemoryLimit, u64)| *earlier != limit || node.data_bytes() < *bytes / 4 * 3;
        if self.shortage.take_if(has_more_room).is_some() {
            each_partition(node, &mut |partition| {
                for (db, definition) in all {
                    if partition
                        .db(*db)
                        .search_index(definition)
                        .is_some_and(|(_, state)| state == IndexState::Discarded)
                    {
                        partition.reset_index(*db, definition, IndexState::Building(0));
                    }
                }
            });
        }
        let is_full = limit.policy == MemoryPolicy::NoEviction && is_far_over(limit.bytes_max, node.data_bytes());
        let is_exhausted = node.memory.is_refusing() && limit.is_beyond_refusal(node.memory_used_bytes().0 / 11 * 10);
        if all.is_empty() || !(is_full || is_exhausted) {
            return;
        }
        let mut sizes = vec![0; all.len()];
        each_partition(node, &mut |partition| {
            for ((db, definition), bytes) in all.iter().zip(&mut sizes) {
                *bytes += partition.db(*db).search_index(definition).map_or(0, |(index, _)| index.bytes());
            }
        });
        if let Some(((db, definition), bytes @ DISCARDED_BYTES_MIN..)) =
            all.iter().zip(sizes).max_by_key(|(_, bytes)| *bytes)
        {
            tracing::warn!(index = %definition.name().escape_ascii(), bytes, "discarded a search index for lack of memory");
            each_partition(node, &mut |partition| partition.reset_index(*db, definition, IndexState::Discarded));
            node.measure_memory();
            self.shortage = Some((limit, node.data_bytes()));
        }
    }
}

/// Calls `change` with each partition that has all its keys, and frees what that has dropped.
fn each_partition(node: &Node, change: &mut dyn FnMut(&mut Partition)) {
    for id in node.keyspace.ids() {
        let mut partition = node.keyspace.lock(id);
        if partition.can_be_indexed() {
            change(&mut partition);
        }
        let garbage = partition.take_garbage();
        MutexGuard::unlock_fair(partition);
        node.discard(garbage);
    }
}

/// Whether the scan of an index has not ended. Unlike other work, it does end under any load.
fn is_any_building(node: &Node, all: &[(u8, Arc<Definition>)]) -> bool {
    let mut is_building = false;
    each_partition(node, &mut |partition| {
        let mut parts = all.iter().filter_map(|(db, definition)| partition.db(*db).search_index(definition));
        is_building |= parts.any(|(_, state)| matches!(state, IndexState::Building(_)));
    });
    is_building
}

/// Works on one partition after the other until `end_ns`. Returns whether any work is left.
fn build(node: &Node, all: &[(u8, Arc<Definition>)], end_ns: u64) -> bool {
    // Expiry is left to the searches, whose time it depends on.
    const BEGINNING: TimeMs = TimeMs(0);
    for id in node.keyspace.ids() {
        loop {
            let mut partition = node.keyspace.lock(id);
            let mut work = STEP_WORK;
            for (db, definition) in all {
                if partition.can_be_indexed() && 0 < work {
                    // The next search reports a key that cannot be read.
                    _ = partition.catch_up(*db, definition, &node.journal, BEGINNING, &mut work);
                }
            }
            MutexGuard::unlock_fair(partition);
            if 0 < work {
                break;
            }
            if end_ns <= env::monotonic_ns() || node.is_stopping() {
                return true;
            }
        }
    }
    false
}
