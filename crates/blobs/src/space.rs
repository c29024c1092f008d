//! Disk space reservations of uploads. An upload of known length is rejected at its start if the disk has no room for
//! it.
//!
//! Space that running uploads have reserved but not yet written counts as used. Deliberately not here: preallocating
//! files. Some file systems can only do that by writing zeros, which would double the work.

use env::Disk;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes reserved at a time for an upload of unknown length, which includes every copy on another member. Slow uploads
/// keep their reservations for long, so a large step would refuse others while the disk has room.
const STEP_BYTES: u64 = 1 << 20;

/// The space that running uploads have reserved.
#[derive(Default)]
pub(crate) struct Space {
    reserved_bytes: AtomicU64,
    /// Left free for everything else, above all the journal.
    pub(crate) spare_bytes: AtomicU64,
}

/// The bytes that one upload has reserved and not yet written.
#[derive(Default)]
pub(crate) struct Reservation {
    bytes: u64,
}

impl Space {
    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// `StorageFull`: the disk has no room for them in addition to the existing reservations.
    pub(crate) fn reserve(&self, disk: &dyn Disk, reservation: &mut Reservation, bytes: u64) -> io::Result<()> {
        let before = self.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        let taken = before.saturating_add(bytes).saturating_add(self.spare_bytes.load(Ordering::Relaxed));
        match disk.free_bytes() {
            Ok(free) if taken <= free => {
                reservation.bytes += bytes;
                Ok(())
            }
            refused => {
                self.reserved_bytes.fetch_sub(bytes, Ordering::Relaxed);
                Err(refused.err().unwrap_or_else(|| io::ErrorKind::StorageFull.into()))
            }
        }
    }

    /// Deducts `bytes` from the upload's reservation, which is extended first if necessary.
    pub(crate) fn spend(&self, disk: &dyn Disk, reservation: &mut Reservation, bytes: u64) -> io::Result<()> {
        if reservation.bytes < bytes {
            self.reserve(disk, reservation, STEP_BYTES.max(bytes))?;
        }
        reservation.bytes -= bytes;
        self.reserved_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// The bytes that can still be reserved.
    pub(crate) fn room_bytes(&self, disk: &dyn Disk) -> io::Result<u64> {
        let taken =
            self.reserved_bytes.load(Ordering::Relaxed).saturating_add(self.spare_bytes.load(Ordering::Relaxed));
        Ok(disk.free_bytes()?.saturating_sub(taken))
    }

    /// Releases the unused rest of a reservation.
    pub(crate) fn release(&self, reservation: &mut Reservation) {
        self.reserved_bytes.fetch_sub(std::mem::take(&mut reservation.bytes), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim::SimDisk;

    #[test]
    fn what_is_promised_to_one_upload_is_not_promised_to_another() {
        let (disk, space) = (SimDisk::new(), Space::default());
        disk.set_capacity_bytes(100 << 20);
        space.spare_bytes.store(10 << 20, Ordering::Relaxed);
        let (mut one, mut other) = (Reservation::default(), Reservation::default());
        space.reserve(&disk, &mut one, 60 << 20).unwrap();
        let refused = space.reserve(&disk, &mut other, 31 << 20).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        space.reserve(&disk, &mut other, 30 << 20).unwrap();
        space.spend(&disk, &mut one, 60 << 20).unwrap();
        space.release(&mut other);
        assert_eq!(space.reserved_bytes.load(Ordering::Relaxed), 0);
        // Without a known length, an upload asks for more as it goes.
        space.spend(&disk, &mut other, 5).unwrap();
        assert_eq!(space.reserved_bytes.load(Ordering::Relaxed), STEP_BYTES - 5);
        space.spend(&disk, &mut one, 90 << 20).unwrap_err();
    }

    #[test]
    fn uploads_of_unknown_length_reserve_little_more_than_they_write() {
        let (disk, space) = (SimDisk::new(), Space::default());
        disk.set_capacity_bytes(1 << 30);
        for _ in 0..25 {
            space.spend(&disk, &mut Reservation::default(), 256 << 10).unwrap();
        }
        assert!(1000 << 20 < space.room_bytes(&disk).unwrap());
    }
}
