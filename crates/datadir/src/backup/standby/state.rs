//! The file `STANDBY`: lines of text, and their CRC-32C.
//!
//! ```text
//! 1 PHASE HISTORY TIME FIRST
//! SHARD STREAM BEGUN AFTER NEXT DONE SHARE      for each shard
//! CRC
//! ```
//! Invariant: no record is applied before `TIME` covers it, and no place is stored before the records up to it are durable.

use crate::backup::error::{At, Error};
use crate::backup::write_atomically;
use base::checksum::crc32c;
use keyspace::Share;
use node::OpenError;
use std::fmt::Write;
use std::path::Path;
use std::{fs, io};

/// The file in the data directory.
pub const STATE_PATH: &str = "STANDBY";
const FORMAT: u32 = 1;

/// What a directory with this file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It applies the archive.
    Following,
    /// It has applied its last cut. Its versions may not be raised yet.
    Promoting,
    /// It is no standby any more.
    Promoted,
    /// It was empty, and is to join the cluster of a standby. It has no data of a former primary.
    Joining,
}

const PHASES: [(Phase, &str); 4] = [
    (Phase::Following, "following"),
    (Phase::Promoting, "promoting"),
    (Phase::Promoted, "promoted"),
    (Phase::Joining, "joining"),
];

/// How far the chain of one shard is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The shard.
    pub shard: u32,
    /// The stream of the chain.
    pub stream: u128,
    /// The second that the chain is named after.
    pub begun: i64,
    /// The backup has the batches up to this position.
    pub after: u64,
    /// Where the first chunk starts that is not wholly applied.
    pub next: u64,
    /// How many of its batches are.
    pub done_count: usize,
    /// The share with which the shard is split off. [`Share::NONE`] if the backup has the shard.
    pub share: Share,
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// What the directory is.
    pub phase: Phase,
    /// The stream of the primary's shard 0.
    pub history: u128,
    /// The last cut that was begun.
    pub time_ms: i64,
    /// The backup may have writes up to this time, so no earlier cut is consistent.
    pub first_ms: i64,
    /// One for each shard, ascending.
    pub places: Vec<Place>,
}

impl State {
    /// That of an empty directory.
    pub const JOINING: State = State { phase: Phase::Joining, history: 0, time_ms: 0, first_ms: 0, places: Vec::new() };

    /// Whether only the archive may change the data.
    pub fn is_standby(&self) -> bool {
        matches!(self.phase, Phase::Following | Phase::Promoting)
    }

    /// Reads the file, if the directory has it.
    pub fn read(data_dir: &Path) -> Result<Option<State>, Error> {
        let path = data_dir.join(STATE_PATH);
        match fs::read(&path) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            read => State::decode(&read.at(&path)?, &path).map(Some),
        }
    }

    /// Replaces the file, atomically and durably.
    pub fn write(&self, data_dir: &Path) -> Result<(), Error> {
        write_atomically(data_dir, STATE_PATH, self.encode().as_bytes())
    }

    fn encode(&self) -> String {
        let State { phase, history, time_ms, first_ms, places } = self;
        let (_, phase) = PHASES.iter().find(|(known, _)| known == phase).expect("all phases are listed");
        let mut text = format!("{FORMAT} {phase} {history:032x} {time_ms} {first_ms}\n");
        for Place { shard, stream, begun, after, next, done_count, share } in places {
            // Writing to a string cannot fail.
            _ = writeln!(text, "{shard} {stream:032x} {begun} {after} {next} {done_count} {}", share.bits());
        }
        format!("{text}{:08x}\n", crc32c(text.as_bytes()))
    }

    fn decode(bytes: &[u8], path: &Path) -> Result<State, Error> {
        let (covered, crc) = bytes.split_at(bytes.len().saturating_sub(9));
        let text = str::from_utf8(covered).ok().filter(|_| crc == format!("{:08x}\n", crc32c(covered)).as_bytes());
        let text = text.ok_or_else(|| Error::damaged(path, "checksum mismatch"))?;
        match text.split(' ').next().and_then(|format| format.parse().ok()) {
            Some(format) if format != FORMAT => {
                Err(OpenError::Format { file: path.display().to_string(), format }.into())
            }
            _ => State::parse(text).ok_or_else(|| Error::damaged(path, "the file is malformed")),
        }
    }

    fn parse(text: &str) -> Option<State> {
        let mut lines = text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let [_, phase, history, time_ms, first_ms] = lines.next()?[..] else { return None };
        let place = |words: Vec<&str>| {
            let [shard, stream, begun, after, next, done_count, share] = words[..] else { return None };
            Some(Place {
                shard: shard.parse().ok()?,
                stream: u128::from_str_radix(stream, 16).ok()?,
                begun: begun.parse().ok()?,
                after: after.parse().ok()?,
                next: next.parse().ok()?,
                done_count: done_count.parse().ok()?,
                share: Share::from_bits(share.parse().ok()?),
            })
        };
        Some(State {
            phase: PHASES.iter().find(|(_, name)| *name == phase)?.0,
            history: u128::from_str_radix(history, 16).ok()?,
            time_ms: time_ms.parse().ok()?,
            first_ms: first_ms.parse().ok()?,
            places: lines.map(place).collect::<Option<_>>()?,
        })
    }
}

/// Whether `data_dir` is that of a standby.
pub fn is_standby(data_dir: &Path) -> Result<bool, OpenError> {
    let state = State::read(data_dir).map_err(|error| match error {
        Error::Damaged(what) => OpenError::Corrupt { file: STATE_PATH.to_owned(), offset: 0, what },
        error => error.into_open_error(data_dir),
    });
    Ok(state?.is_some_and(|state| state.is_standby()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_reads_back_and_every_flipped_bit_and_truncation_is_damage() {
        let places = vec![Place {
            shard: 3,
            stream: u128::MAX,
            begun: 4,
            after: 5,
            next: 6,
            done_count: 7,
            share: Share::WHOLE,
        }];
        let state = State { phase: Phase::Promoting, history: 1, time_ms: 2, first_ms: i64::MIN, places };
        let (bytes, decode) = (state.encode().into_bytes(), |bytes: &[u8]| State::decode(bytes, Path::new("file")));
        assert_eq!(decode(&bytes).unwrap(), state);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&flipped), Err(Error::Damaged(_))), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|length| matches!(decode(&bytes[..length]), Err(Error::Damaged(_)))));
    }
}
