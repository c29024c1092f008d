//! Types of values that Larder does not have, but whose length can be found. The rest of the file is still read.
//!
//! ```text
//! array      28, Redis 8.8     count has_next [next] (index form value)…    form 0 and 3: string, 1: i64, 2: f64
//! limiter    36, Redis 8.12    time
//! path hash  23, Valkey 9.2    count (path count (name value)…)…
//! cron job   64, KeyDB         script start:i64 interval:i64 count key… count argument…
//! ```
//! Source: `rdb.h` of Redis and Valkey, `rdb.cpp` of KeyDB, `parser.c` of librdb.

use super::FileError;
use super::extent::{Walked, counted, two_strings};
use super::source::Source;
use std::io::Read;

const WORD_BYTES: u64 = 8;

/// An RDB value type that Larder does not support, but can skip.
#[derive(Clone, Copy)]
pub(crate) enum Foreign {
    Array,
    RateLimiter,
    PathHash,
    CronJob,
}

impl Foreign {
    /// What `byte` means in a file of `version`.
    pub(crate) fn decode(byte: u8, version: u16) -> Option<Self> {
        match (byte, version) {
            (28, 14..=17) => Some(Foreign::Array),
            (36, 17) => Some(Foreign::RateLimiter),
            (23, 81) => Some(Foreign::PathHash),
            (64, 1..=11) => Some(Foreign::CronJob),
            _ => None,
        }
    }

    /// What it is, to say so.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Foreign::Array => "an array of Redis 8.8",
            Foreign::RateLimiter => "a rate limiter of Redis 8.12",
            Foreign::PathHash => "a path hash of Valkey 9.2",
            Foreign::CronJob => "a cron job of KeyDB",
        }
    }

    /// Skips one.
    pub(crate) fn skip<R: Read>(self, source: &mut Source<R>) -> Walked {
        match self {
            Foreign::Array => array(source),
            Foreign::RateLimiter => source.length().map(drop),
            Foreign::PathHash => counted(source, |source| {
                source.skip_string()?;
                counted(source, two_strings)
            }),
            Foreign::CronJob => {
                source.skip_string()?;
                source.skip(2 * WORD_BYTES)?;
                counted(source, Source::skip_string)?;
                counted(source, Source::skip_string)
            }
        }
    }
}

fn array<R: Read>(source: &mut Source<R>) -> Result<(), FileError> {
    let count = source.length()?;
    if source.length()? == 1 {
        source.length()?;
    }
    for _ in 0..count {
        source.length()?;
        match source.length()? {
            0 | 3 => source.skip_string()?,
            1 | 2 => source.skip(WORD_BYTES)?,
            _ => return Err(source.broken("an array has an element of an unknown form")),
        }
    }
    Ok(())
}
