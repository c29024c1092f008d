//! Commands that a cluster node records when slots have moved to another node or are emptied: they delete the slots'
//! keys.
//!
//! ```text
//! TRIMSLOTS RANGES count first last …      SFLUSH first last … [ASYNC|SYNC]      (Redis 8)
//! ```
//! Deliberately not here: slots themselves, which have no meaning in Larder.

use base::DbId;
use base::number::parse_u64;
use base::slot::slot_of;
use node::Node;
use std::ops::RangeInclusive;
use wire::args::Args;

/// The slots whose keys `args` deletes; `None` for any other command.
pub(super) fn emptied(args: &Args<'_>) -> Option<Vec<RangeInclusive<u64>>> {
    let skipped = match args.at(0) {
        name if name.eq_ignore_ascii_case(b"trimslots") => 3,
        name if name.eq_ignore_ascii_case(b"sflush") => 1,
        _ => return None,
    };
    let numbers: Vec<u64> = args.iter().skip(skipped).map_while(parse_u64).collect();
    let (pairs, _) = numbers.as_chunks::<2>();
    Some(pairs.iter().map(|[first, last]| *first..=*last).collect())
}

/// All keys of `db` in these slots.
///
/// # Cost
/// Looks at each key of the database.
///
/// # Errors
/// A key file cannot be read.
pub(super) fn keys_in(
    node: &Node,
    db: DbId,
    slots: &[RangeInclusive<u64>],
) -> Result<Vec<Vec<u8>>, values::error::ReadError> {
    let mut keys = Vec::new();
    for id in node.keyspace.ids() {
        let partition = node.keyspace.lock(id);
        partition.db(partition.physical(db)).each_entry(|entry| {
            let slot = u64::from(slot_of(entry.key()));
            if slots.iter().any(|range| range.contains(&slot)) {
                keys.push(entry.key().to_vec());
            }
        })?;
    }
    Ok(keys)
}
