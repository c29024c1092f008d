//! Job options, queue settings and queue counters, and their encoding in the journal.
//!
//! ```text
//! options    flags:varint, then the values that the flags name, in this order:
//!            due:time expires:time retry_ms attempts_max backoff_ms:2 result_ms key:bytes hold_ms dead_to:bytes
//!            headers:bytes body_bytes shared_body
//! settings   count:varint, then so many varints, in the order of the fields
//! counters   likewise
//! ```
//!
//! A later release adds flags and fields at the end. A field that is not there has its default.

use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated};

/// Identifies a body that several jobs share; see `Tx::share_body`. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedBodyId(pub u64);

/// The options of one job. Each overrides the queue's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobOptions<'a> {
    /// The job is delayed until then.
    pub due: Option<TimeMs>,
    /// The job is removed then, unless it has finished.
    pub expires: Option<TimeMs>,
    /// The duration of a lease. 0: the job is delivered at most once.
    pub retry_ms: Option<u64>,
    /// The job is dead after this many failed attempts.
    pub attempts_max: Option<u64>,
    /// The backoff after the first failure, and the maximum backoff. It doubles with each failure.
    pub backoff_ms: Option<(u64, u64)>,
    /// How long its result is kept.
    pub result_ms: Option<u64>,
    /// The deduplication key: only one job with this key waits at a time.
    pub key: Option<&'a [u8]>,
    /// How long the key stays reserved after the job is done.
    pub hold_ms: Option<u64>,
    /// The dead-letter queue.
    pub dead_to: Option<&'a [u8]>,
    /// Protocol metadata that is stored with the job.
    pub headers: Option<&'a [u8]>,
    /// The size of its body, if its queue has a byte limit. It is recorded because the body may be stored elsewhere.
    pub body_bytes: Option<u64>,
    /// The body that it shares with other jobs. Its own body is empty then.
    pub shared_body: Option<SharedBodyId>,
}

const DUE: u64 = 1;
const EXPIRES: u64 = 1 << 1;
const RETRY: u64 = 1 << 2;
const ATTEMPTS: u64 = 1 << 3;
const BACKOFF: u64 = 1 << 4;
const RESULT: u64 = 1 << 5;
const KEY: u64 = 1 << 6;
const HOLD: u64 = 1 << 7;
const DEAD_TO: u64 = 1 << 8;
const HEADERS: u64 = 1 << 9;
const BODY_BYTES: u64 = 1 << 10;
const SHARED_BODY: u64 = 1 << 11;
const KNOWN: u64 = (1 << 12) - 1;

impl<'a> JobOptions<'a> {
    /// Whether nothing differs from the settings.
    pub fn is_empty(&self) -> bool {
        *self == JobOptions::default()
    }

    /// Appends the encoded options.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let flags = [
            (DUE, self.due.is_some()),
            (EXPIRES, self.expires.is_some()),
            (RETRY, self.retry_ms.is_some()),
            (ATTEMPTS, self.attempts_max.is_some()),
            (BACKOFF, self.backoff_ms.is_some()),
            (RESULT, self.result_ms.is_some()),
            (KEY, self.key.is_some()),
            (HOLD, self.hold_ms.is_some()),
            (DEAD_TO, self.dead_to.is_some()),
            (HEADERS, self.headers.is_some()),
            (BODY_BYTES, self.body_bytes.is_some()),
            (SHARED_BODY, self.shared_body.is_some()),
        ];
        put_varint(out, flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum());
        let times = [self.due, self.expires].into_iter().flatten().map(|at| at.0.max(0) as u64);
        times.chain(self.retry_ms).chain(self.attempts_max).for_each(|value| put_varint(out, value));
        if let Some((first_ms, max_ms)) = self.backoff_ms {
            put_varint(out, first_ms);
            put_varint(out, max_ms);
        }
        self.result_ms.into_iter().for_each(|value| put_varint(out, value));
        self.key.into_iter().for_each(|key| put_bytes(out, key));
        self.hold_ms.into_iter().for_each(|value| put_varint(out, value));
        self.dead_to.into_iter().for_each(|queue| put_bytes(out, queue));
        self.headers.into_iter().for_each(|headers| put_bytes(out, headers));
        self.body_bytes.into_iter().for_each(|value| put_varint(out, value));
        self.shared_body.into_iter().for_each(|id| put_varint(out, id.0));
    }

    /// Reads what [`JobOptions::encode`] wrote.
    ///
    /// # Errors
    /// The options are malformed, or a later release wrote them.
    pub fn decode(reader: &mut Reader<'a>) -> Result<JobOptions<'a>, Truncated> {
        let flags = reader.varint()?;
        if flags & !KNOWN != 0 {
            return Err(Truncated);
        }
        let mut number = |flag| if flags & flag == 0 { Ok(None) } else { reader.varint().map(Some) };
        let (due, expires) = (time_of(number(DUE)?)?, time_of(number(EXPIRES)?)?);
        let (retry_ms, attempts_max) = (number(RETRY)?, number(ATTEMPTS)?);
        let backoff_ms = number(BACKOFF)?.map(|first_ms| Ok((first_ms, reader.varint()?))).transpose()?;
        let result_ms = if flags & RESULT == 0 { None } else { Some(reader.varint()?) };
        let key = if flags & KEY == 0 { None } else { Some(reader.bytes()?) };
        let hold_ms = if flags & HOLD == 0 { None } else { Some(reader.varint()?) };
        let dead_to = if flags & DEAD_TO == 0 { None } else { Some(reader.bytes()?) };
        let headers = if flags & HEADERS == 0 { None } else { Some(reader.bytes()?) };
        let body_bytes = if flags & BODY_BYTES == 0 { None } else { Some(reader.varint()?) };
        let shared_body = if flags & SHARED_BODY == 0 { None } else { Some(SharedBodyId(reader.varint()?)) };
        Ok(JobOptions {
            due,
            expires,
            retry_ms,
            attempts_max,
            backoff_ms,
            result_ms,
            key,
            hold_ms,
            dead_to,
            headers,
            body_bytes,
            shared_body,
        })
    }
}

fn time_of(ms: Option<u64>) -> Result<Option<TimeMs>, Truncated> {
    ms.map(|ms| i64::try_from(ms).map(TimeMs).map_err(|_| Truncated)).transpose()
}

/// A queue's limits, and the defaults for its jobs' options. 0 means "none" in every field but `retry_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// See [`JobOptions::retry_ms`].
    pub retry_ms: u64,
    /// How long a job may wait before it is removed.
    pub ttl_ms: u64,
    /// Maximum number of waiting jobs.
    pub length_max: u64,
    /// See [`JobOptions::attempts_max`].
    pub attempts_max: u64,
    /// See [`JobOptions::backoff_ms`].
    pub backoff_ms: u64,
    /// The maximum backoff.
    pub backoff_max_ms: u64,
    /// See [`JobOptions::result_ms`].
    pub result_ms: u64,
    /// 1: no jobs are accepted. 2: none are delivered. 3: both.
    pub paused: u64,
    /// 1: a requeued job goes before all others, whatever its priority. Set it only when the queue is created, because
    /// waiting jobs are not reordered.
    pub is_late_first: u64,
}

/// As Disque's default.
const RETRY_MS: u64 = 300_000;

impl Default for Settings {
    fn default() -> Self {
        Settings {
            retry_ms: RETRY_MS,
            ttl_ms: 0,
            length_max: 0,
            attempts_max: 0,
            backoff_ms: 0,
            backoff_max_ms: 0,
            result_ms: 0,
            paused: 0,
            is_late_first: 0,
        }
    }
}

impl Settings {
    /// The bit of `paused` that stops the queue from accepting jobs.
    pub const PAUSED_IN: u64 = 1;
    /// The bit of `paused` that stops deliveries.
    pub const PAUSED_OUT: u64 = 2;

    /// Whether no jobs are accepted.
    pub fn refuses_jobs(&self) -> bool {
        self.paused & Settings::PAUSED_IN != 0
    }

    /// Whether deliveries are paused.
    pub fn is_delivery_paused(&self) -> bool {
        self.paused & Settings::PAUSED_OUT != 0
    }

    fn fields(&mut self) -> [&mut u64; 9] {
        [
            &mut self.retry_ms,
            &mut self.ttl_ms,
            &mut self.length_max,
            &mut self.attempts_max,
            &mut self.backoff_ms,
            &mut self.backoff_max_ms,
            &mut self.result_ms,
            &mut self.paused,
            &mut self.is_late_first,
        ]
    }

    /// Appends the settings.
    pub fn encode(mut self, out: &mut Vec<u8>) {
        put_fields(out, self.fields());
    }

    /// Reads what [`Settings::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are not settings, or a later release wrote them.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Settings, Truncated> {
        let mut settings = Settings::default();
        read_fields(reader, settings.fields())?;
        Ok(settings)
    }
}

/// A queue's counters since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Jobs added.
    pub added: u64,
    /// Deliveries to workers, including redeliveries.
    pub delivered: u64,
    /// Jobs that a worker completed.
    pub acknowledged: u64,
    /// Jobs that died.
    pub buried: u64,
}

impl Counters {
    fn fields(&mut self) -> [&mut u64; 4] {
        let Counters { added, delivered, acknowledged, buried } = self;
        [added, delivered, acknowledged, buried]
    }

    /// Appends the counters.
    pub fn encode(mut self, out: &mut Vec<u8>) {
        put_fields(out, self.fields());
    }

    /// Reads what [`Counters::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are not counters, or a later release wrote them.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Counters, Truncated> {
        let mut counters = Counters::default();
        read_fields(reader, counters.fields())?;
        Ok(counters)
    }
}

fn put_fields<const N: usize>(out: &mut Vec<u8>, fields: [&mut u64; N]) {
    put_varint(out, N as u64);
    for field in fields {
        put_varint(out, *field);
    }
}

fn read_fields<const N: usize>(reader: &mut Reader<'_>, fields: [&mut u64; N]) -> Result<(), Truncated> {
    let count = usize::try_from(reader.varint()?).map_err(|_| Truncated)?;
    if N < count {
        return Err(Truncated);
    }
    for field in fields.into_iter().take(count) {
        *field = reader.varint()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> JobOptions<'static> {
        JobOptions {
            due: Some(TimeMs(5)),
            expires: Some(TimeMs(1 << 40)),
            retry_ms: Some(0),
            attempts_max: Some(3),
            backoff_ms: Some((1000, 60_000)),
            result_ms: Some(7),
            key: Some(b"k"),
            hold_ms: Some(9),
            dead_to: Some(b"d"),
            headers: Some(b"h"),
            body_bytes: Some(300),
            shared_body: Some(SharedBodyId(1 << 40)),
        }
    }

    #[test]
    fn terms_read_back_and_every_cut_is_refused() {
        let one_each = [
            JobOptions::default(),
            full(),
            JobOptions { key: Some(b""), ..JobOptions::default() },
            JobOptions { backoff_ms: Some((1, 2)), hold_ms: Some(3), ..JobOptions::default() },
        ];
        for options in one_each {
            let mut bytes = Vec::new();
            options.encode(&mut bytes);
            let mut reader = Reader::new(&bytes);
            assert_eq!(JobOptions::decode(&mut reader), Ok(options));
            assert!(reader.is_empty());
            for cut in 0..bytes.len() {
                assert_eq!(JobOptions::decode(&mut Reader::new(&bytes[..cut])), Err(Truncated));
            }
        }
    }

    #[test]
    fn settings_of_an_earlier_release_get_defaults_and_those_of_a_later_one_are_refused() {
        let settings = Settings { retry_ms: 1, paused: 3, ..Settings::default() };
        let mut bytes = Vec::new();
        settings.encode(&mut bytes);
        assert_eq!(Settings::decode(&mut Reader::new(&bytes)), Ok(settings));
        let earlier = Settings { retry_ms: 9, ..Settings::default() };
        assert_eq!(Settings::decode(&mut Reader::new(&[1, 9])), Ok(earlier));
        bytes[0] += 1;
        bytes.push(0);
        assert_eq!(Settings::decode(&mut Reader::new(&bytes)), Err(Truncated));
    }
}
