//! Detects a source that is one shard of a Redis Cluster, and so has only a part of the keys.
//!
//! Source: the reply to CLUSTER NODES of Redis 6 to 8 and Valkey 7 to 9.

use std::fmt;

/// Slots of a Redis Cluster.
const SLOT_COUNT: u64 = 16_384;
/// The fields of a line that precede its slots.
const SLOTS_AT: usize = 8;

/// The source has only some of the slots.
#[derive(Debug)]
pub struct MissingSlots {
    /// The slots that it has.
    count: u64,
}

impl fmt::Display for MissingSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the source is a node of a Redis Cluster and has only {} of {SLOT_COUNT} slots, so it lacks keys. Move all \
             slots to one master with `redis-cli --cluster reshard`, or stop the writers and import the RDB file of each \
             master with `larder import --merge`",
            self.count
        )
    }
}

impl std::error::Error for MissingSlots {}

/// Checks that the node that has replied to CLUSTER NODES with `nodes`, or its master, has the keys of all slots.
pub fn ensure_all_slots(nodes: &str) -> Result<(), MissingSlots> {
    let lines: Vec<Vec<&str>> = nodes.lines().map(|line| line.split_whitespace().collect()).collect();
    let master = lines.iter().find_map(|line| match line[..] {
        [id, _, flags, master, ..] if flags.split(',').any(|flag| flag == "myself") => {
            Some(if master == "-" { id } else { master })
        }
        _ => None,
    });
    let Some(line) = lines.iter().find(|line| master.is_some() && line.first().copied() == master) else {
        return Ok(());
    };
    let size = |range: &&str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(u64::from(last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?) + 1)
    };
    let slots = line.get(SLOTS_AT..).unwrap_or_default();
    let leaving_count = slots.iter().filter(|slot| slot.contains("->-")).count() as u64;
    let count = slots.iter().filter_map(size).sum::<u64>().saturating_sub(leaving_count);
    if SLOT_COUNT <= count {
        return Ok(());
    }
    Err(MissingSlots { count })
}
