//! The file `ACCESS`, in which a clean stop leaves the idle times and frequencies of the keys for the next start.
//!
//! ```text
//! section   crc:u32 format:u8=1 db:u8 partition:u16 hash_seed:u64 version:u64 count:u64 row:u64*
//! ```
//! The checksum covers the rest of its section. [`SavedAccess`] has the rows.
//!
//! The file is only a hint. It is not synced, and a start ignores it from the first section on that is damaged or unknown.
//!
//! Deliberately not here: other checkpoints. They would write 8 bytes for every key, however few have changed.

use crate::node::Node;
use base::checksum::crc32c_of;
use base::{PartitionId, Reader, Truncated, Version};
use env::{File, ReadMode};
use keyspace::database::SavedAccess;
use keyspace::key_file::can_be_cold;
use std::io;

const ACCESS_PATH: &str = "ACCESS";
const FORMAT: u8 = 1;
const HEAD_BYTES: usize = 32;
const ROW_BYTES: u64 = 8;
/// The file leaves at least this much of the disk for the next start.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// The rows of cold keys take at most this part of the spill threshold. That is room for all, unless it was lowered.
const MEMORY_DIVISOR: u64 = 4;

fn read_exactly(file: &dyn File, offset: u64, out: &mut [u8]) -> Result<(), Truncated> {
    let count = file.read_at(offset, out, ReadMode::Wait).map_err(|_| Truncated)?;
    if count == out.len() { Ok(()) } else { Err(Truncated) }
}

impl Node {
    /// Writes the file, if any key needs it. Call it after the final checkpoint.
    pub(crate) fn save_access(&self) {
        if self.is_loaded()
            && let Err(error) = self.write_access_file()
        {
            tracing::info!(%error, "cannot save the idle times of all keys");
        }
    }

    fn write_access_file(&self) -> io::Result<()> {
        let mut created = None;
        let mut offset = 0;
        for id in self.keyspace.held_ids() {
            let dbs = self.keyspace.lock(id).used_dbs();
            for db in dbs.filter(|db| can_be_cold(*db)) {
                let Some(saved) = self.keyspace.lock(id).save_access(db) else { continue };
                let rows = saved.rows.as_flattened();
                if self.disk.free_bytes()? < rows.len() as u64 + FREE_BYTES_MIN {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                let file = match &mut created {
                    Some(file) => file,
                    none => none.insert(self.disk.create_new(ACCESS_PATH)?),
                };
                let numbers = [self.hash_seed, saved.version.0, saved.rows.len() as u64].map(u64::to_le_bytes);
                let fields = [&[FORMAT, db][..], &id.0.to_le_bytes(), numbers.as_flattened()].concat();
                let crc = crc32c_of(&[&fields, rows]);
                file.write_at(offset, &[&crc.to_le_bytes()[..], &fields].concat())?;
                file.write_at(offset + HEAD_BYTES as u64, rows)?;
                offset += (HEAD_BYTES + rows.len()) as u64;
            }
        }
        Ok(())
    }

    /// Applies the file and removes it, because later key files have newer clocks. Call it once the checkpoints are loaded.
    pub(crate) fn restore_access(&self) {
        let Ok(file) = self.disk.open(ACCESS_PATH) else { return };
        if self.read_access_file(&*file).is_err() {
            tracing::info!("cannot restore the idle times of all keys");
        }
        if let Err(error) = self.disk.remove(ACCESS_PATH) {
            tracing::warn!(%error, "cannot remove {ACCESS_PATH}");
        }
    }

    fn read_access_file(&self, file: &dyn File) -> Result<(), Truncated> {
        let file_bytes = file.size_bytes().map_err(|_| Truncated)?;
        let mut room_bytes = match self.memory_limit().spill_bytes() {
            0 => u64::MAX,
            bytes => bytes / MEMORY_DIVISOR,
        };
        let mut offset = 0;
        while offset < file_bytes {
            let mut head = [0; HEAD_BYTES];
            read_exactly(file, offset, &mut head)?;
            let mut reader = Reader::new(&head);
            let crc = reader.u32()?;
            let fields = reader.rest();
            let [format, db] = reader.array()?;
            let id = PartitionId(reader.u16()?);
            let hash_seed = reader.u64()?;
            let version = Version(reader.u64()?);
            let count = reader.u64()?;
            let is_known = format == FORMAT && hash_seed == self.hash_seed && id.0 < self.keyspace.partition_count();
            if !is_known || (file_bytes - offset) / ROW_BYTES < count {
                return Err(Truncated);
            }
            let rows_offset = offset + HEAD_BYTES as u64;
            offset = rows_offset + count * ROW_BYTES;
            if room_bytes < count * ROW_BYTES {
                continue;
            }
            let mut rows = vec![[0; ROW_BYTES as usize]; count as usize];
            read_exactly(file, rows_offset, rows.as_flattened_mut())?;
            if crc != crc32c_of(&[fields, rows.as_flattened()]) {
                return Err(Truncated);
            }
            room_bytes -= self.keyspace.lock(id).restore_access(db, SavedAccess { version, rows }) as u64;
        }
        Ok(())
    }
}
