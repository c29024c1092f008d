//! The format of a blob file.
//!
//! ```text
//! file     data | crc32c:u32 for each block of 64 KiB | footer
//! footer   "LARDERPC" format:u32 block_bytes:u32 data_bytes:u64 data_crc64:u64 crc_of_table:u32 crc_of_footer:u32
//! ```
//!
//! Little-endian. The footer's checksum covers the footer bytes before it. The data comes first, so that a file can be
//! written before its length is known. The file does not contain its id, so that a copy can be a hard link.

use base::checksum::crc32c;
use base::{Reader, Truncated};

/// Bytes that share a checksum.
pub const BLOCK_BYTES: usize = 64 << 10;
/// Maximum data in one blob file: the largest part that S3 allows. It bounds the checksum table in memory.
pub const BLOB_FILE_BYTES_MAX: u64 = 5 << 30;
/// Length of the footer.
pub(crate) const FOOTER_BYTES: usize = 40;
const FORMAT: u32 = 1;
const MAGIC: [u8; 8] = *b"LARDERPC";

const _: () = assert!(BLOB_FILE_BYTES_MAX.is_multiple_of(BLOCK_BYTES as u64), "only a body's last block is short");

/// What a footer says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) data_bytes: u64,
    pub(crate) data_crc64: u64,
    pub(crate) table_crc: u32,
}

/// Number of blocks of so many bytes.
pub(crate) fn block_count(data_bytes: u64) -> u64 {
    data_bytes.div_ceil(BLOCK_BYTES as u64)
}

/// Length of the table for so many bytes.
pub(crate) fn table_bytes(data_bytes: u64) -> u64 {
    block_count(data_bytes) * size_of::<u32>() as u64
}

impl Footer {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT.to_le_bytes());
        out.extend_from_slice(&(BLOCK_BYTES as u32).to_le_bytes());
        out.extend_from_slice(&self.data_bytes.to_le_bytes());
        out.extend_from_slice(&self.data_crc64.to_le_bytes());
        out.extend_from_slice(&self.table_crc.to_le_bytes());
        let crc = crc32c(&out[start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(out.len() - start, FOOTER_BYTES, "the layout above is the layout written");
    }

    /// Reads the end of a file. The error says what is wrong.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Footer, &'static str> {
        if bytes.len() != FOOTER_BYTES || !bytes.starts_with(&MAGIC) {
            return Err("it does not end as a piece does");
        }
        let (covered, crc) = bytes.split_at(FOOTER_BYTES - 4);
        if crc != crc32c(covered).to_le_bytes() {
            return Err("the checksum of its footer does not match");
        }
        let read = || -> Result<(u32, u32, Footer), Truncated> {
            let mut reader = Reader::new(&covered[MAGIC.len()..]);
            let (format, block_bytes, data_bytes) = (reader.u32()?, reader.u32()?, reader.u64()?);
            Ok((format, block_bytes, Footer { data_bytes, data_crc64: reader.u64()?, table_crc: reader.u32()? }))
        };
        match read() {
            Ok((FORMAT, block_bytes, footer)) if block_bytes as usize == BLOCK_BYTES => Ok(footer),
            _ => Err("a later release of Larder wrote it"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_footer_reads_back_and_every_flipped_bit_is_refused() {
        let footer = Footer { data_bytes: 1 << 33, data_crc64: 5, table_crc: 9 };
        let mut bytes = Vec::new();
        footer.encode(&mut bytes);
        assert_eq!(Footer::decode(&bytes), Ok(footer));
        for bit in 0..bytes.len() * 8 {
            let mut bent = bytes.clone();
            bent[bit / 8] ^= 1 << (bit % 8);
            assert!(Footer::decode(&bent).is_err(), "bit {bit}");
        }
    }
}
