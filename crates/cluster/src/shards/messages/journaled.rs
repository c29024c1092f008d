//! Journaled messages: the messages and keyspace events of a record, stored in it as a receipt, with the nodes that are to get them.
//!
//! ```text
//! receipt   CallId::NOTICES (node group)*
//! ```
//! So a new leader sends a node exactly what the former one would have sent, and nothing from before a subscription.

use super::packet::Group;
use base::codec::put_varint;
use base::{Reader, Truncated};
use engine::receipts::CallId;
use journal::{Position, Record};
use keyspace::record::batch::batches;
use keyspace::shard::events::RecordId;
use net::tasks::run_blocking;
use placement::NodeId;
use service::Server;
use std::collections::BTreeMap;
use std::sync::Arc;
use values::effect::read_receipts;

/// A receipt omits its items if they have more bytes.
const RECEIPT_BYTES_MAX: usize = 1 << 20;
/// The same while the disk is full, so that events do not use up the room that is kept for deletions.
const FULL_DISK_RECEIPT_BYTES_MAX: usize = 256;
/// A node that has missed more has a gap.
const MISSED_BYTES_MAX: usize = 64 << 20;

/// The receipt of a record with these items for each node.
pub(super) fn encode(record: RecordId, items: &BTreeMap<NodeId, Vec<u8>>, is_disk_full: bool) -> Vec<u8> {
    let bytes_max = if is_disk_full { FULL_DISK_RECEIPT_BYTES_MAX } else { RECEIPT_BYTES_MAX };
    let fits = items.values().map(Vec::len).sum::<usize>() <= bytes_max;
    let mut out = Vec::new();
    CallId::NOTICES.put(&mut out);
    for (node, items) in items {
        put_varint(&mut out, *node);
        if fits { Group::Journaled(record).put(&mut out, items) } else { Group::Omitted(record).put(&mut out, &[]) }
    }
    out
}

/// The groups for `node` in the entries after `horizon` whose terms are before `term`. `None` if they cannot all be read.
pub(super) async fn missed(server: &Server, node: NodeId, horizon: u64, term: u64) -> Option<Vec<u8>> {
    let recent = server.node.cluster.as_ref()?.recent(horizon, 0..=term.checked_sub(1)?).await?;
    if horizon < recent.after {
        tracing::warn!(node, horizon, after = recent.after, "the log entries with a node's messages are gone");
        return None;
    }
    let replica = Arc::clone(&server.node);
    run_blocking(move || {
        let mut groups = Vec::new();
        for entry in &recent.entries {
            let read = entry.each_record(&replica.journal, Position::ZERO, &mut |_, record| {
                add_groups(&mut groups, node, record)
                    .map_err(|_| "the journaled messages of a record are malformed".into())
            });
            let read = read.inspect_err(
                |error| tracing::warn!(%error, node, index = entry.index, "cannot read a node's messages from the log"),
            );
            read.ok().filter(|()| groups.len() <= MISSED_BYTES_MAX)?;
        }
        Some(groups)
    })
    .await
}

fn add_groups(groups: &mut Vec<u8>, node: NodeId, record: &Record<'_>) -> Result<(), Truncated> {
    for receipt in batches(&record.head, record.body)?.iter().flat_map(|batch| read_receipts(batch.effects)) {
        let mut reader = Reader::new(receipt);
        let has_messages = CallId::read(&mut reader)? == CallId::NOTICES;
        while has_messages && !reader.is_empty() {
            let target = reader.varint()?;
            let (group, items) = Group::read(&mut reader)?;
            if target == node {
                group.put(groups, items);
            }
        }
    }
    Ok(())
}
