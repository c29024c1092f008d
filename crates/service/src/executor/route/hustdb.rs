//! hustdb's listings in a spread database: HUSTDB ITEMS goes from shard to shard.
//!
//! Invariant: items are in the order of their partitions, as in a database that is not spread.

use super::Dispatcher;
use super::calls::{Attempt, Retries};
use super::replies::decode;
use crate::socket::End;
use base::DbId;
use base::number::parse_u64;
use base::slot::SLOT_COUNT;
use engine::bounds::PAGE_BYTES_MAX;
use engine::run::Resolved;
use routing::call::Call;
use routing::merge::{HUSTDB_DONE, into_elements};
use wire::args::Args;
use wire::value::Value;

/// The positions of two arguments of HUSTDB ITEMS.
const OFFSET_AT: usize = 3;
const COUNT_AT: usize = 4;

fn bytes_of(item: &Value) -> usize {
    item.elements().iter().take(2).filter_map(Value::as_bytes).map(<[u8]>::len).sum()
}

impl Dispatcher<'_> {
    /// Runs HUSTDB ITEMS on one shard after the other, until the page is full.
    pub(super) async fn list_items(&mut self, db: DbId, resolved: &Resolved, args: &Args<'_>) -> Result<Vec<u8>, End> {
        let (mut words, mut retries) =
            (args.iter().map(<[u8]>::to_vec).collect::<Vec<_>>(), Retries::new(self.executor));
        let (mut slot, end) = self.executor.limit().map_or((0, SLOT_COUNT), |share| (share.first, share.end));
        let (mut page, mut bytes) = (vec![HUSTDB_DONE], 0);
        while slot < end && bytes < PAGE_BYTES_MAX {
            let map = self.executor.server.shards().map();
            let shard = map.locate(db, slot);
            let share = map.share_of(shard).ok_or(End::Io)?;
            let call = self.call_with(shard, resolved, words[1..].iter().map(Vec::as_slice));
            let call = Call { expected_share: Some(share), ..call };
            let Attempt::Replied(reply) = self.attempt(&call, resolved.spec.flags).await? else {
                if let Err(error) = retries.wait(self.executor, shard).await? {
                    return Ok(self.error_reply(args, &error));
                }
                continue;
            };
            // The merged reply asks for its own memory.
            self.copy_promises.clear();
            // A shard ends its reply with the number of items that are still to be skipped.
            let mut items = into_elements(decode(&reply)?);
            let Some(offset) = items.pop().filter(|_| items.first() == Some(&HUSTDB_DONE)) else { return Ok(reply) };
            let count = parse_u64(&words[COUNT_AT]).unwrap_or(0).saturating_sub(items.len() as u64 - 1);
            bytes += items.iter().map(bytes_of).sum::<usize>();
            page.extend(items.into_iter().skip(1));
            words[OFFSET_AT] = offset.integer().to_string().into_bytes();
            words[COUNT_AT] = count.to_string().into_bytes();
            slot = if count == 0 { end } else { share.end };
        }
        Ok(self.encode(&Value::Array(page)))
    }
}
