//! The length and checksum of a file: computed, and verified while the file is read or copied.

use super::error::{At, Error};
use base::checksum::Crc64;
use env::Pace;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

const BUFFER_BYTES: usize = 64 << 10;

/// The length and CRC-64/NVME of some bytes. The default is that of no bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    /// The length.
    pub bytes: u64,
    /// The CRC.
    pub crc: u64,
}

/// Whether a file may be longer than its checksum says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The checksum covers the whole file.
    Whole,
    /// The checksum covers the start of a file that is appended to. The rest is ignored.
    Prefix,
}

/// Computes the checksum of what is written to it.
pub struct Summer {
    crc: Crc64,
    bytes: u64,
}

impl Summer {
    /// The checksum of what `fill` writes.
    pub fn sum(fill: impl FnOnce(&mut Summer) -> io::Result<()>) -> io::Result<Checksum> {
        let mut summer = Summer { crc: Crc64::new(), bytes: 0 };
        fill(&mut summer)?;
        Ok(Checksum { bytes: summer.bytes, crc: summer.crc.value() })
    }
}

impl Write for Summer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.crc.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Checksum {
    /// The checksum of `bytes`.
    pub fn of(bytes: &[u8]) -> Checksum {
        let mut crc = Crc64::new();
        crc.update(bytes);
        Checksum { bytes: bytes.len() as u64, crc: crc.value() }
    }

    /// The checksum of a whole file. With a `pace`, reading pauses to leave the disk to clients.
    pub fn of_file(path: &Path, pace: Option<&Pace>) -> Result<Checksum, Error> {
        Checksum::of_reader(File::open(path).required_at(path)?, path, pace, |_| Ok(()))
    }

    /// The checksum of everything in `reader`, which reads `path`. Passes the bytes to `each`.
    pub fn of_reader(
        mut reader: impl Read,
        path: &Path,
        pace: Option<&Pace>,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<Checksum, Error> {
        let (mut buffer, mut crc, mut bytes) = (vec![0; BUFFER_BYTES], Crc64::new(), 0);
        loop {
            let count = match pace {
                Some(pace) => pace.read(|| reader.read(&mut buffer)),
                None => reader.read(&mut buffer),
            };
            let chunk = &buffer[..count.at(path)?];
            if chunk.is_empty() {
                return Ok(Checksum { bytes, crc: crc.value() });
            }
            crc.update(chunk);
            bytes += chunk.len() as u64;
            each(chunk)?;
        }
    }

    /// The checksum of these bytes followed by those of `next`.
    #[must_use]
    pub fn followed_by(self, next: Checksum) -> Checksum {
        Checksum { bytes: self.bytes + next.bytes, crc: Crc64::joined(self.crc, next.crc, next.bytes) }
    }

    /// Verifies that the file exists and has the right length. Does not read it.
    pub fn verify_length(self, path: &Path, extent: Extent) -> Result<(), Error> {
        let found = std::fs::metadata(path).required_at(path)?.len();
        if found < self.bytes || (extent == Extent::Whole && self.bytes < found) {
            return Err(Error::damaged(path, format!("the file has {found} bytes instead of {}", self.bytes)));
        }
        Ok(())
    }

    /// Reads the file and verifies its length and checksum.
    pub fn verify(self, path: &Path, extent: Extent, pace: Option<&Pace>) -> Result<(), Error> {
        self.read(path, extent, pace, |_| Ok(()))
    }

    /// Copies the bytes that the checksum covers, durably, and verifies them. After an error, `to` is not valid.
    pub fn copy(self, from: &Path, extent: Extent, to: &Path) -> Result<(), Error> {
        let mut copy = File::create(to).at(to)?;
        self.read(from, extent, None, |chunk| copy.write_all(chunk).at(to))?;
        copy.sync_all().at(to)
    }

    fn read(
        self,
        path: &Path,
        extent: Extent,
        pace: Option<&Pace>,
        each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.verify_length(path, extent)?;
        let file = File::open(path).required_at(path)?;
        if Checksum::of_reader(file.take(self.bytes), path, pace, each)? != self {
            return Err(Error::damaged(path, "checksum mismatch"));
        }
        Ok(())
    }
}
