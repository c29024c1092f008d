//! What the steps `Lock` and `Compute` carry for work on copies.
//!
//! ```text
//! fetch      key*                                    | time allowance room result_max shard_count request*
//! request    key kept_bytes effects commands
//! fetched    refusal names copies                    | (key results)*
//! rerun      (refusal names copies)*                 | time_us seed is_outdated:u8 shown_count (key results)*
//! command    context:u8 count name argument*
//! result     command base_bytes limit:u8 reply changes taken_count grown_bytes
//! ```
//! Numbers are varints. Strings have their length in front, and so has each command. Without the feature `wide-transactions`, a
//! payload has only the part before the bar. With it, that part is a string, and the rest follows.

use crate::step::read_strings;
use base::codec::{put_bytes, put_varint, put_varint_signed};
use base::{Reader, TimeMs, Truncated};
use engine::Limit;
use engine::across::Draws;

/// The keys that a shard is asked for. A run that lacks keys returns the same for all shards together.
#[derive(Default)]
pub struct Fetch<'f> {
    /// The keys that must be copied.
    pub copied: Vec<&'f [u8]>,
    /// The keys that may stay remote.
    pub requests: Vec<KeyRequest<'f>>,
    /// The time that the runs see, once one has begun.
    pub time: Option<TimeMs>,
    /// A key of at most this size is copied.
    pub allowance_bytes: u64,
    /// The shard runs no further command once its results have this size.
    pub room_bytes: u64,
    /// A command with a larger result is refused.
    pub result_bytes_max: u64,
    /// So many shards are asked at the same time. They share what is left of `cross-slot-copy-bytes`.
    pub shard_count: u64,
}

/// Commands on a key that is not copied.
#[derive(Clone, Copy, Default)]
pub struct KeyRequest<'r> {
    /// The key.
    pub key: &'r [u8],
    /// How much of its earlier results the run has used. The new ones follow these.
    pub kept_bytes: usize,
    /// The effects of those results, unless they were rolled back.
    pub effects: &'r [u8],
    /// The commands.
    pub commands: &'r [u8],
}

/// Keys, each with its encoded results.
type Results<'r> = Vec<(&'r [u8], &'r [u8])>;

/// A shard's answer to a [`Fetch`].
#[derive(Default)]
pub struct Fetched<'f> {
    /// `refusal names copies`, or nothing.
    pub copies: &'f [u8],
    /// The keys that stay remote, each with its new results.
    pub results: Results<'f>,
}

/// All that a run depends on besides its commands.
pub struct Rerun<'r> {
    /// The copies of all shards, and all results.
    pub known: Fetched<'r>,
    /// `None` without the feature `wide-transactions`.
    pub draws: Option<Draws>,
    /// Whether a key may have been written after the time of the draws.
    pub is_time_outdated: bool,
    /// How many commands the earlier runs have shown to monitors and statistics.
    pub shown_count: u64,
}

/// What a command has done to a remote key.
pub(super) struct CommandResult<'r> {
    pub(super) command: &'r [u8],
    /// The size of the effects that preceded it. After a rollback, the same command finds fewer.
    pub(super) base_bytes: usize,
    pub(super) limit: Option<Limit>,
    pub(super) reply: &'r [u8],
    /// Encoded [`Changes`](crate::step::Changes).
    pub(super) changes: &'r [u8],
    pub(super) taken_count: u64,
    pub(super) grown_bytes: i64,
}

/// Begins a payload with the part that every release knows.
fn begin(plain: &[u8], is_wide: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(plain.len() + 32);
    if is_wide {
        put_bytes(&mut out, plain);
    } else {
        out.extend_from_slice(plain);
    }
    out
}

/// Returns that part, and a reader for the rest if there may be one.
fn split(payload: &[u8], is_wide: bool) -> Result<(&[u8], Option<Reader<'_>>), Truncated> {
    if !is_wide || payload.is_empty() {
        return Ok((payload, None));
    }
    let mut reader = Reader::new(payload);
    Ok((reader.bytes()?, Some(reader)))
}

impl<'f> Fetch<'f> {
    /// All keys that it names.
    pub fn keys(&self) -> impl Iterator<Item = &'f [u8]> {
        self.copied.iter().copied().chain(self.requests.iter().map(|request| request.key))
    }

    /// The payload.
    pub fn encode(&self, is_wide: bool) -> Vec<u8> {
        assert!(is_wide || self.requests.is_empty(), "earlier releases copy every key");
        let mut names = Vec::new();
        self.copied.iter().for_each(|key| put_bytes(&mut names, key));
        let mut out = begin(&names, is_wide);
        if is_wide {
            put_varint_signed(&mut out, self.time.map_or(-1, |time| time.0));
            put_varint(&mut out, self.allowance_bytes);
            put_varint(&mut out, self.room_bytes);
            put_varint(&mut out, self.result_bytes_max);
            put_varint(&mut out, self.shard_count);
        }
        for request in &self.requests {
            put_bytes(&mut out, request.key);
            put_varint(&mut out, request.kept_bytes as u64);
            put_bytes(&mut out, request.effects);
            put_bytes(&mut out, request.commands);
        }
        out
    }

    /// Reads what [`Fetch::encode`] returned. No bytes ask for no key.
    pub fn decode(payload: &'f [u8], is_wide: bool) -> Result<Fetch<'f>, Truncated> {
        let (names, rest) = split(payload, is_wide)?;
        let mut fetch = Fetch { copied: read_strings(names)?, ..Fetch::default() };
        let Some(mut reader) = rest else { return Ok(fetch) };
        fetch.time = Some(TimeMs(reader.varint_signed()?)).filter(|time| 0 <= time.0);
        fetch.allowance_bytes = reader.varint()?;
        fetch.room_bytes = reader.varint()?;
        fetch.result_bytes_max = reader.varint()?;
        fetch.shard_count = reader.varint()?;
        while !reader.is_empty() {
            fetch.requests.push(KeyRequest {
                key: reader.bytes()?,
                kept_bytes: reader.varint()? as usize,
                effects: reader.bytes()?,
                commands: reader.bytes()?,
            });
        }
        Ok(fetch)
    }
}

fn put_results(results: &[(&[u8], &[u8])], out: &mut Vec<u8>) {
    for (key, results) in results {
        put_bytes(out, key);
        put_bytes(out, results);
    }
}

fn read_results(bytes: &[u8]) -> Result<Results<'_>, Truncated> {
    Ok(read_strings(bytes)?.as_chunks().0.iter().map(|[key, results]| (*key, *results)).collect())
}

impl<'f> Fetched<'f> {
    pub(super) fn encode(&self, is_wide: bool) -> Vec<u8> {
        let mut out = begin(self.copies, is_wide);
        put_results(&self.results, &mut out);
        out
    }

    /// Reads the payload of the receipt of a `Lock`.
    pub fn decode(payload: &'f [u8], is_wide: bool) -> Result<Fetched<'f>, Truncated> {
        let (copies, rest) = split(payload, is_wide)?;
        Ok(Fetched { copies, results: read_results(rest.map_or(&[], |reader| reader.rest()))? })
    }
}

impl<'r> Rerun<'r> {
    /// The payload.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = begin(self.known.copies, self.draws.is_some());
        if let Some(draws) = self.draws {
            put_varint_signed(&mut out, draws.time_us);
            put_varint(&mut out, draws.seed);
            out.push(self.is_time_outdated.into());
            put_varint(&mut out, self.shown_count);
            put_results(&self.known.results, &mut out);
        }
        out
    }

    /// Reads what [`Rerun::encode`] returned.
    pub fn decode(payload: &'r [u8], is_wide: bool) -> Result<Rerun<'r>, Truncated> {
        let (copies, rest) = split(payload, is_wide)?;
        let known = Fetched { copies, results: Vec::new() };
        let mut rerun = Rerun { known, draws: None, is_time_outdated: false, shown_count: 0 };
        if let Some(mut reader) = rest {
            rerun.draws = Some(Draws { time_us: reader.varint_signed()?, seed: reader.varint()? });
            rerun.is_time_outdated = reader.u8()? != 0;
            rerun.shown_count = reader.varint()?;
            rerun.known.results = read_results(reader.rest())?;
        }
        Ok(rerun)
    }
}

impl<'r> CommandResult<'r> {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.command);
        put_varint(out, self.base_bytes as u64);
        out.push(self.limit.map_or(u8::MAX, |limit| limit as u8));
        put_bytes(out, self.reply);
        put_bytes(out, self.changes);
        put_varint(out, self.taken_count);
        put_varint_signed(out, self.grown_bytes);
    }

    pub(super) fn read(reader: &mut Reader<'r>) -> Result<CommandResult<'r>, Truncated> {
        Ok(CommandResult {
            command: reader.bytes()?,
            base_bytes: reader.varint()? as usize,
            limit: Limit::of_number(reader.u8()?),
            reply: reader.bytes()?,
            changes: reader.bytes()?,
            taken_count: reader.varint()?,
            grown_bytes: reader.varint_signed()?,
        })
    }
}
