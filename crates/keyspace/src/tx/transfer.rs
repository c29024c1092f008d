//! Gives a key the pages of another one; see `partition/transfer.rs`.

use super::Tx;
use base::DbId;
use values::effect::{TransferId, put_transfer_in, put_transfer_out};

impl Tx<'_> {
    /// Gives `target` in `target_db` the value and the expiry of `source`. Returns false, and changes nothing, unless that value is
    /// paged and the keyspace allows transfers.
    ///
    /// # Cost
    /// Proportional to the directory of the pages. Those that have changed are written.
    pub fn transfer(&mut self, source: &[u8], target: &[u8], target_db: DbId) -> bool {
        let Some(found) = self.peek(source).filter(|_| self.is_paged(source) && self.keyspace.allows_transfers())
        else {
            return false;
        };
        let (from, expires) = (usize::from(found.part), self.entry(found).expires());
        let name = self.transfer_out(from, found.db, source);
        let id = self.prepare_transfer_in(from, self.part_of(target), &name);
        let selected = std::mem::replace(&mut self.db, target_db);
        self.change(target, |out, db| put_transfer_in(out, db, target, expires, id));
        self.db = selected;
        true
    }

    /// Stores the value of `source`, which must not be spilled, as a transfer of its partition. Returns the transfer's name.
    pub(super) fn transfer_out(&mut self, from: usize, db: u8, source: &[u8]) -> Vec<u8> {
        let part = &self.parts[from];
        let name = [&part.guard.version().next().0.to_be_bytes()[..], &part.effect_count.to_be_bytes()].concat();
        self.change_unannotated(from, |out| put_transfer_out(out, &name, db, source));
        name
    }

    /// Passes a transfer that was just stored to the partition `to`, whose next effect must be its `TransferIn`.
    pub(super) fn prepare_transfer_in<'n>(&mut self, from: usize, to: usize, name: &'n [u8]) -> TransferId<'n> {
        let content = self.parts[from].guard.transfer_content(name);
        self.parts[from].guard.release_transfer(name);
        self.parts[to].guard.incoming = Some(content.expect("it was just stored"));
        TransferId { partition: self.parts[from].id, name }
    }
}
