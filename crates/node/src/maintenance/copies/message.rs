//! The requests for good copies, and their answers.
//!
//! ```text
//! request   1 kind:u8 partition:u16 version:u64 term:u64                            a batch
//!           2 partition:u16 db:u8 key:bytes version:u64 is_past:u8 [range]          a value; with a range, a page
//!           3                                                                       new log entries
//!           4                                                                       0 if the member is stalled
//!           5                                                                       0 if it has applied its log
//!           6 index:u64 bytes:u32                                                   0 if it cannot allocate that after this entry
//! answer    0 version:u64 body | 1 | 2 | 3                                          a copy, or changed, damaged, unable
//! ```
//! Little-endian. A node answers a request that it does not know with 3.

use crate::state::repairs::NoCopy;
use base::codec::put_bytes;
use base::{PartitionId, Reader, Truncated, Version};
use journal::{RecordHead, RecordKind};
use values::pages::PageRange;

/// Identifies a batch on every member. Versions are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchId {
    pub kind: RecordKind,
    pub partition: PartitionId,
    pub version: Version,
    pub term: u64,
}

impl BatchId {
    pub fn of(head: &RecordHead) -> BatchId {
        BatchId { kind: head.kind, partition: head.partition, version: head.version, term: head.term }
    }
}

/// A value at one version, or a page of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub partition: PartitionId,
    pub db: u8,
    pub key: Vec<u8>,
    pub version: Version,
    pub moment: Moment,
    pub page: Option<PageRange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Batch(BatchId),
    Part(Box<Part>),
    AdvanceLog,
    IsStalled,
    HasApplied,
    Allocate { index: u64, bytes: u32 },
}

/// The body of a batch, an image or a page, and the version of its key: 0 if that is unknown.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Copied {
    pub version: Version,
    pub body: Vec<u8>,
}

impl Request {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Request::Batch(id) => {
                out.extend([1, id.kind as u8]);
                out.extend(id.partition.0.to_le_bytes());
                out.extend(id.version.0.to_le_bytes());
                out.extend(id.term.to_le_bytes());
            }
            Request::Part(part) => {
                out.push(2);
                out.extend(part.partition.0.to_le_bytes());
                out.push(part.db);
                put_bytes(&mut out, &part.key);
                out.extend(part.version.0.to_le_bytes());
                out.push(u8::from(part.moment == Moment::Past));
                if let Some(range) = &part.page {
                    range.encode(&mut out);
                }
            }
            Request::AdvanceLog => out.push(3),
            Request::IsStalled => out.push(4),
            Request::HasApplied => out.push(5),
            Request::Allocate { index, bytes } => {
                out.push(6);
                out.extend(index.to_le_bytes());
                out.extend(bytes.to_le_bytes());
            }
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Request, Truncated> {
        let reader = &mut Reader::new(bytes);
        match reader.u8()? {
            1 => Ok(Request::Batch(BatchId {
                kind: RecordKind::decode(reader.u8()?).ok_or(Truncated)?,
                partition: PartitionId(reader.u16()?),
                version: Version(reader.u64()?),
                term: reader.u64()?,
            })),
            2 => Ok(Request::Part(Box::new(Part {
                partition: PartitionId(reader.u16()?),
                db: reader.u8()?,
                key: reader.bytes()?.to_vec(),
                version: Version(reader.u64()?),
                moment: if reader.u8()? == 1 { Moment::Past } else { Moment::Present },
                page: if reader.is_empty() { None } else { Some(PageRange::decode(reader)?) },
            }))),
            3 => Ok(Request::AdvanceLog),
            4 => Ok(Request::IsStalled),
            5 => Ok(Request::HasApplied),
            6 => Ok(Request::Allocate { index: reader.u64()?, bytes: reader.u32()? }),
            _ => Err(Truncated),
        }
    }
}

pub(super) fn encode_answer(answer: Result<Copied, NoCopy>) -> Vec<u8> {
    match answer {
        Ok(Copied { version, body }) => [&[0][..], &version.0.to_le_bytes(), &body].concat(),
        Err(NoCopy::Changed | NoCopy::Unreachable | NoCopy::DiskFull) => vec![1],
        Err(NoCopy::Damaged) => vec![2],
        Err(NoCopy::Unable) => vec![3],
    }
}

pub(super) fn decode_answer(mut bytes: Vec<u8>) -> Result<Copied, NoCopy> {
    let mut reader = Reader::new(&bytes);
    match (reader.u8(), reader.u64()) {
        (Ok(0), Ok(version)) => {
            bytes.drain(..=size_of::<u64>());
            Ok(Copied { version: Version(version), body: bytes })
        }
        (Ok(1), _) => Err(NoCopy::Changed),
        (Ok(2), _) => Err(NoCopy::Damaged),
        _ => Err(NoCopy::Unable),
    }
}

/// Which state of a key is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// That of a replica which keeps applying its log.
    Present,
    /// One that the applier needs in order to continue. The other replicas have changed it since, and look in their checkpoints.
    Past,
}
