//! Transfers: how RENAME, MOVE and COPY give a key the pages of another one (ADR 0067), and how a flush keeps a queue.
//!
//! ```text
//! source ── TransferOut ─► a string in the database of transfers ── TransferIn ─► target
//!
//! string   kind:u8 0:u8 image              on a node that has not paged the source
//!          kind:u8 1:u8 head:bytes slot*   as in a checkpoint
//! ```
//! A checkpoint writes that database last. So if it has the source as it was after a transfer, it has the string, too, and a replay
//! can still fill the target. The string is local to the node, and is dropped without a record.
//!
//! Invariant: the string and the segments of its pages stay until a cycle of checkpoints that began later is installed.

use super::{Applied, Fact, Garbage, Partition, Stamp};
use crate::index::entry::{Payload, Stored};
use base::codec::put_bytes;
use base::{Reader, SharedBytes, TimeMs, Truncated, Version};
use values::databases::TRANSFERS_DB;
use values::hasher::hash_bytes;
use values::location::Location;
use values::pages::{Rebuild, Snapshot};
use values::value::{Kind, Value, read_kind};

impl Partition {
    /// Stores the value of `source`, which must not be spilled, as the transfer `name`.
    pub(super) fn transfer_out(&mut self, name: &[u8], db: u8, source: &[u8], stamp: &Stamp) -> Applied {
        self.finish_paging_of(db, source, stamp.time);
        self.evict_pages_of(db, source, stamp.time);
        let Some(place) = self.find(db, source) else { return Applied::default() };
        let entry = self.dbs[usize::from(db)].index().entry(place);
        let kind = entry.kind();
        let mut content = vec![kind as u8];
        match entry.stored() {
            Stored::Spilled => return Applied::default(),
            Stored::Boxed(value) if value.is_paged() => {
                let (maps, mut head) = (value.maps(), Vec::new());
                value.put_head(&mut head);
                content.push(1);
                put_bytes(&mut content, &head);
                Snapshot::of(&maps).put_piece(usize::MAX, &mut content);
                self.transfer_pins.extend(maps.iter().map(|map| (stamp.version, map.pin())));
            }
            stored => {
                content.push(0);
                stored.encode_image(&mut content);
            }
        }
        self.keep_fact(|| Fact::Transferred(kind));
        content.shrink_to_fit();
        self.pager.headroom().take(content.len());
        let payload = Payload::Boxed { value: Box::new(Value::Bytes(SharedBytes::from(content))), image_bytes: 0 };
        self.put(TRANSFERS_DB, name, payload, None, &Stamp { location: Location::NONE, ..*stamp })
    }

    /// The string of a transfer, if it exists and is not spilled.
    pub(crate) fn transfer_content(&self, name: &[u8]) -> Option<SharedBytes> {
        match self.index(TRANSFERS_DB).entry(self.find(TRANSFERS_DB, name)?).stored() {
            Stored::Boxed(Value::Bytes(content)) => Some(content.clone()),
            Stored::Inline(content) => Some(SharedBytes::from(content.to_vec())),
            _ => None,
        }
    }

    /// Spills the string of a transfer, if the headroom is used up. A flush would otherwise have all its queues in memory twice.
    pub(crate) fn release_transfer(&mut self, name: &[u8]) {
        if self.pager.headroom().is_used_up() {
            self.spill_now(TRANSFERS_DB, name);
        }
    }

    /// Takes the queue at `key` out of the table that was just flushed, if it has this image.
    fn take_flushed_queue(&mut self, key: &[u8], image: &[u8]) -> Option<Box<Value>> {
        // The table of its annotations may have been flushed after it.
        self.garbage.iter_mut().rev().take(2).find_map(|garbage| {
            let Garbage::Flushed(flushed) = garbage else { return None };
            let hash = hash_bytes(key);
            let (place, entry) =
                flushed.0.index().find_entry(hash, key).filter(|(_, entry)| entry.kind() == Kind::Queue)?;
            let mut own_image = Vec::with_capacity(image.len());
            entry.stored().encode_image(&mut own_image);
            if own_image == image { flushed.0.take(hash, place) } else { None }
        })
    }

    /// Gives `key` the value in `incoming`. Without one, as after a repair, the key is deleted.
    pub(super) fn transfer_in(
        &mut self,
        db: u8,
        key: &[u8],
        expires: Option<TimeMs>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        let Some(content) = self.incoming.take() else { return Ok(self.delete(db, key, stamp)) };
        let (mut reader, stamp) = (Reader::new(&content), &Stamp { location: Location::NONE, ..*stamp });
        let kind = read_kind(&mut reader)?;
        if reader.u8()? == 0 {
            let image = reader.rest();
            return match (kind == Kind::Queue).then(|| self.take_flushed_queue(key, image)).flatten() {
                Some(value) => Ok(self.put(db, key, Payload::Boxed { value, image_bytes: 0 }, expires, stamp)),
                None => self.put_image(db, key, kind, image, expires, stamp),
            };
        }
        let (head, mut pages) = (reader.bytes()?, Rebuild::new(&self.pager));
        pages.add(reader.rest())?;
        Ok(self.put_paged(db, key, Value::from_head(kind, head, pages)?, expires, stamp))
    }

    /// The bytes of the transfers that are kept, in memory or not.
    pub fn transfer_bytes(&self) -> usize {
        let index = self.index(TRANSFERS_DB);
        index.value_bytes() + index.spilled_bytes()
    }

    /// Drops the transfers up to a version. Call it when all installed checkpoints began after the partition had that version.
    pub fn drop_transfers(&mut self, through: Version) {
        let mut names = Vec::new();
        self.index(TRANSFERS_DB).each(|entry| names.extend((entry.version() <= through).then(|| entry.key().to_vec())));
        let stamp = Stamp { version: self.version, time: TimeMs(i64::MIN), location: Location::NONE, access: 0 };
        for name in names {
            self.delete(TRANSFERS_DB, &name, &stamp);
        }
        self.transfer_pins.retain(|(version, _)| through < *version);
    }

    /// Calls `each` with the segments that transfers and excerpts need, although no key may point into them.
    pub fn each_pinned(&self, each: impl FnMut(u32)) {
        self.pager.each_pinned(each);
    }
}
