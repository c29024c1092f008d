//! The messages of a comparison. The leader sends requests, and the member answers each one.
//!
//! ```text
//! message   length:u32 body
//! request   cluster:16 member:u64, then   1 scheme:u64 partition:u16 start:u64 end:u64 version:u64 entry:u64 digest:u64
//!                                    or   2 report
//! answer    0   or   1 end:u64 (db:u8 hash:u64 version:u64 checksum:u64)*   or   2 reason
//! ```
//! Numbers are little-endian. `member` is the member that the leader expects at this address.

use super::report::Report;
use base::{PartitionId, Reader, Truncated, Version};
use keyspace::checksums::{KeyChecksum, KeyId, combine};
use net::stream::Stream;
use replication::{ClusterId, MemberId};
use std::io;
use std::ops::Range;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Longest message. A list of keys has about 100 KiB.
const BYTES_MAX: u32 = 1 << 20;

/// The leader's summary of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// See [`keyspace::checksums::scheme`].
    pub(super) scheme: u64,
    pub(super) partition: PartitionId,
    pub(super) range: Range<u64>,
    /// The member answers once the partition has this version, or once it has applied `entry`.
    pub(super) version: Version,
    pub(super) entry: u64,
    /// See [`digest`].
    pub(super) digest: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    Compare(Summary),
    Store(Report),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The member has the same digest, or has stored the report.
    Agreed,
    /// The member's keys, ordered by ID, from the start of the range to `end`.
    Keys { end: u64, keys: Vec<KeyChecksum> },
    /// Why the member cannot be compared.
    Refused(String),
}

/// One hash for an ordered list of keys.
pub(super) fn digest(keys: &[KeyChecksum]) -> u64 {
    keys.iter().fold(0, |state, key| combine(&[state, key.id.db.into(), key.id.hash, key.version.0, key.checksum], &[]))
}

pub(super) fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

impl Request {
    pub(super) fn encode(&self, cluster: ClusterId, member: MemberId) -> Vec<u8> {
        let mut out = cluster.0.to_vec();
        put_numbers(&mut out, &[member.0]);
        match self {
            Request::Compare(Summary { scheme, partition, range, version, entry, digest }) => {
                out.push(1);
                put_numbers(&mut out, &[*scheme]);
                out.extend(partition.0.to_le_bytes());
                put_numbers(&mut out, &[range.start, range.end, version.0, *entry, *digest]);
            }
            Request::Store(report) => {
                out.push(2);
                report.encode(&mut out);
            }
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(ClusterId, MemberId, Request), Truncated> {
        let mut reader = Reader::new(bytes);
        let (cluster, member) = (ClusterId(reader.array()?), MemberId(reader.u64()?));
        let request = match reader.u8()? {
            1 => Request::Compare(Summary {
                scheme: reader.u64()?,
                partition: PartitionId(reader.u16()?),
                range: reader.u64()?..reader.u64()?,
                version: Version(reader.u64()?),
                entry: reader.u64()?,
                digest: reader.u64()?,
            }),
            2 => Request::Store(Report::decode(&mut reader)?),
            _ => return Err(Truncated),
        };
        Ok((cluster, member, request))
    }
}

impl Answer {
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Answer::Agreed => vec![0],
            Answer::Keys { end, keys } => {
                let mut out = vec![1];
                put_numbers(&mut out, &[*end]);
                for key in keys {
                    out.push(key.id.db);
                    put_numbers(&mut out, &[key.id.hash, key.version.0, key.checksum]);
                }
                out
            }
            Answer::Refused(reason) => [&[2], reason.as_bytes()].concat(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Answer, Truncated> {
        let mut reader = Reader::new(bytes);
        match reader.u8()? {
            0 => Ok(Answer::Agreed),
            1 => {
                let (end, mut keys) = (reader.u64()?, Vec::new());
                while !reader.is_empty() {
                    let id = KeyId { db: reader.u8()?, hash: reader.u64()? };
                    keys.push(KeyChecksum { id, version: Version(reader.u64()?), checksum: reader.u64()? });
                }
                Ok(Answer::Keys { end, keys })
            }
            2 => Ok(Answer::Refused(String::from_utf8_lossy(reader.rest()).into_owned())),
            _ => Err(Truncated),
        }
    }
}

pub(super) async fn send(stream: &mut Stream, body: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(body.len() as u32).to_le_bytes(), body].concat()).await?;
    stream.flush().await
}

pub(super) async fn receive<T>(stream: &mut Stream, decode: fn(&[u8]) -> Result<T, Truncated>) -> io::Result<T> {
    let bytes = stream.read_u32_le().await?;
    if BYTES_MAX < bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; bytes as usize];
    stream.read_exact(&mut body).await?;
    decode(&body).map_err(|Truncated| io::ErrorKind::InvalidData.into())
}
