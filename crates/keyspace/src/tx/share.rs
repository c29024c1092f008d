//! Changes the share of a shard (`crate::shard::share`). Every partition must be locked.

use super::Tx;
use crate::shard::share::{SHARE_ROW, SPLIT_ROW, Selection, Share};
use base::DbId;
use base::number::format_i64;
use values::effect;

impl Tx<'_> {
    /// Serves only `share` from now on, without storing it.
    pub fn restrict_share(&mut self, share: Share) {
        self.ensure_all();
        self.keyspace.set_share(self.catalog_partition(), share);
    }

    /// Undoes [`Tx::restrict_share`]. Commands that are blocked in `db` may have missed a change, so they are tried again.
    pub fn restore_share(&mut self, db: DbId) {
        self.ensure_all();
        self.keyspace.restore_share(self.catalog_partition());
        (0..self.parts.len()).for_each(|part| self.signal_all(part, db));
    }

    /// Stores a share, and serves it from now on.
    pub fn store_share(&mut self, share: Share) {
        self.set_catalog_row(SHARE_ROW, Some(format_i64(share.bits() as i64).as_bytes()));
        self.restrict_share(share);
    }

    /// Stores the outcome of a split.
    pub fn store_split(&mut self, child: u32, is_done: bool) {
        let number = if is_done { i64::from(child) } else { -i64::from(child) };
        self.set_catalog_row(SPLIT_ROW, Some(format_i64(number).as_bytes()));
    }

    /// Deletes what a split has copied to the new shard. Clients are not notified, because the keys still exist.
    pub fn delete_moved(&mut self, selection: &Selection) {
        self.ensure_all();
        for part in 0..self.parts.len() {
            for db in selection.moved(self.parts[part].guard.id()) {
                if 0 < self.parts[part].guard.db(db).entry_count() {
                    self.change_unannotated(part, |out| effect::put_flush(out, db));
                }
            }
            // The bodies of the jobs are gone, too.
            self.parts[part].guard.job_bodies.clear();
        }
    }
}
