//! Idempotent producers: XADD with IDMP or IDMPAUTO adds a message only once. Also XCFGSET and XIDMPRECORD.
//!
//! A stream remembers a message for its [`Window`]. No timer runs: a message that is too old is ignored, and a later one removes it.
//!
//! Source: behaviour of Redis 8.8.

use crate::documents::INEXACT;
use crate::streams::entries::WRITE;
use crate::streams::ids::parse_id;
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::refuse;
use engine::spec::{Arity, Flags, Spec};
use engine::touches::{KeyUse, Touches};
use std::borrow::Cow;
use twox_hash::XxHash3_128;
use values::stream::{MessageName, ProducerState, Producers, Stream, StreamId, Window};
use wire::args::Args;

const SECONDS_MAX: i64 = 86_400;
const COUNT_MAX: i64 = 10_000;
/// The old messages that a new one removes. More than one, so that a stream shrinks after a burst.
const REMOVED_COUNT_MAX: usize = 8;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "xcfgset",
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        arity: Arity::AtLeast(2),
        since: "8.6.0",
        summary: "Sets how long a stream remembers the messages of idempotent producers. A change forgets all of them.",
        syntax: "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
        handler: configure,
        ..WRITE
    },
    Spec {
        name: "xidmprecord",
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        arity: Arity::Exactly(5),
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        since: "8.6.2",
        summary: "Remembers that an entry of a stream is the message of an idempotent producer.",
        syntax: "key producer message id",
        handler: record,
        ..WRITE
    },
];

/// The option IDMP or IDMPAUTO.
#[derive(Clone, Copy)]
pub(super) struct Idempotence<'a> {
    producer: &'a [u8],
    /// `None` if the fields identify the message.
    message: Option<&'a [u8]>,
}

impl<'a> Idempotence<'a> {
    /// The option at argument `index` if there is one, and the number of its arguments.
    pub fn at(call: &Call<'a>, index: usize) -> Result<Option<(Idempotence<'a>, usize)>, Error> {
        let (name, count) = match call.arg_count() - index {
            3.. if call.is_word(index, "IDMP") => ("IDMP", 3),
            2.. if call.is_word(index, "IDMPAUTO") => ("IDMPAUTO", 2),
            _ => return Ok(None),
        };
        let option = Idempotence { producer: call.arg(index + 1), message: (count == 3).then(|| call.arg(index + 2)) };
        match option {
            Idempotence { producer: [], .. } => {
                Err(refuse!("ERR syntax error, {name} requires a non-empty producer ID"))
            }
            Idempotence { message: Some([]), .. } => {
                Err(Error::text("ERR syntax error, IDMP requires a non-empty idempotent ID"))
            }
            _ => Ok(Some((option, count))),
        }
    }

    /// The message that an entry with these fields is. Returns `None` if the option is to be ignored.
    pub fn message(self, call: &mut Call<'_>, fields: Args<'_>) -> Result<Option<Message<'a>>, Error> {
        let id = || self.message.map_or_else(|| Cow::Owned(hash_of(fields).into()), Cow::Borrowed);
        Ok(is_enabled(call)?.then(|| Message { producer: self.producer, id: id() }))
    }
}

/// Redis's hash of an entry, so that a message is recognized after a migration. The order of the fields does not matter.
fn hash_of(fields: Args<'_>) -> [u8; 16] {
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    for at in (0..fields.count()).step_by(2) {
        let mut hasher = XxHash3_128::new();
        for part in [fields.at(at), &(fields.at(at).len() as u64).to_le_bytes(), fields.at(at + 1)] {
            hasher.write(part);
        }
        let hash = hasher.finish_128();
        for (index, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[index] = sums[index].wrapping_add(half);
            xors[index] ^= half;
        }
    }
    let [low, high] = [0, 1].map(|index| u128::from(sums[index] ^ xors[1 - index].rotate_left(1)));
    (high << 64 | low).to_le_bytes()
}

/// Until a cluster is upgraded, clients are refused, and a replica copies only the entries.
fn is_enabled(call: &mut Call<'_>) -> Result<bool, Error> {
    const LATER: &str = "ERR idempotent producers are available after `larder cluster upgrade`";
    // The window of the first producer comes from the primary's settings.
    if call.session.is_exact && call.tx.stream(call.args.at(1))?.and_then(Stream::producers).is_none() {
        return Err(INEXACT);
    }
    let is_enabled = call.host.has_redis_8();
    if is_enabled || call.session.is_primary { Ok(is_enabled) } else { Err(Error::at(Limit::Feature, LATER)) }
}

/// Whether a message that became this entry is no longer recognized.
pub(super) fn is_outside(window: Window, entry: StreamId, now: TimeMs) -> bool {
    entry.ms.saturating_add(window.seconds.saturating_mul(1000)) <= now.0.max(0) as u64
}

/// The state of a stream's producers. A stream that has none yet takes its window from the settings.
fn state_of(call: &mut Call<'_>) -> Result<ProducerState, Error> {
    if let Some(producers) = call.tx.stream(call.args.at(1))?.and_then(Stream::producers) {
        return Ok(producers.state());
    }
    let setting = |name| call.host.setting(name).and_then(|text| text.parse().ok()).unwrap_or(rdb::WINDOW_DEFAULT);
    let window = Window { seconds: setting("stream-idmp-duration"), count_max: setting("stream-idmp-maxsize") };
    Ok(ProducerState { window, added_count: 0, duplicate_count: 0 })
}

/// A message for the stream of a command.
pub(super) struct Message<'a> {
    producer: &'a [u8],
    id: Cow<'a, [u8]>,
}

impl Message<'_> {
    fn name(&self) -> MessageName<'_> {
        MessageName { producer: self.producer, message: &self.id }
    }

    fn entry(&self, call: &mut Call<'_>) -> Result<Option<StreamId>, Error> {
        let (now, producers) = (call.now(), call.tx.stream(call.args.at(1))?.and_then(Stream::producers));
        let entry_in = |producers: &Producers| {
            producers.entry_of(self.name()).filter(|entry| !is_outside(producers.state().window, *entry, now))
        };
        Ok(producers.and_then(entry_in))
    }

    /// If the stream remembers the message, counts a duplicate and returns its entry.
    pub fn recognize(&self, call: &mut Call<'_>) -> Result<Option<StreamId>, Error> {
        let Some(entry) = self.entry(call)? else { return Ok(None) };
        let mut state = state_of(call)?;
        state.duplicate_count = state.duplicate_count.saturating_add(1);
        call.tx.stream_set_producers(call.args.at(1), state);
        Ok(Some(entry))
    }

    /// Remembers the message in a stream that exists, and removes messages that have left the window.
    pub fn remember(&self, call: &mut Call<'_>, entry: StreamId) -> Result<(), Error> {
        let (key, mut state) = (call.arg(1), state_of(call)?);
        state.added_count = state.added_count.saturating_add(1);
        call.tx.stream_set_producers(key, state);
        call.tx.stream_set_message(key, self.name(), Some(entry));
        // The commands of a primary run without the present time.
        let now = if call.session.is_primary { TimeMs(entry.ms.min(i64::MAX as u64) as i64) } else { call.now() };
        for _ in 0..REMOVED_COUNT_MAX {
            let Some(producers) = call.tx.stream(key)?.and_then(Stream::producers) else { break };
            let is_full = state.window.count_max < producers.count_of(self.producer) as u64;
            let oldest = producers.oldest().next().filter(|(_, oldest)| is_outside(state.window, *oldest, now));
            let producer = if is_full { Some(self.producer) } else { oldest.map(|(producer, _)| producer) };
            let Some((name, _)) = producer.and_then(|producer| producers.messages_of(producer).next()) else { break };
            let (producer, message) = (name.producer.to_vec(), name.message.to_vec());
            call.tx.stream_set_message(key, MessageName { producer: &producer, message: &message }, None);
        }
        Ok(())
    }
}

fn configure(call: &mut Call<'_>) -> Result<Flow, Error> {
    const OPTIONS: [(&str, i64, &str); 2] =
        [("IDMP-DURATION", SECONDS_MAX, "seconds"), ("IDMP-MAXSIZE", COUNT_MAX, "entries")];
    call.tx.stream(call.args.at(1))?.ok_or(Error::NoSuchKey)?;
    let mut values = [None; 2];
    for index in (2..call.arg_count()).step_by(2) {
        let option = OPTIONS.iter().position(|(name, ..)| call.is_word(index, name));
        let option = option.filter(|_| index + 1 < call.arg_count()).ok_or(Error::Syntax)?;
        let (name, max, unit) = OPTIONS[option];
        if values[option].is_some() {
            return Err(refuse!("ERR {name} specified multiple times"));
        }
        let value = Some(call.integer(index + 1)?).filter(|value| (1..=max).contains(value));
        values[option] = Some(value.ok_or_else(|| refuse!("ERR {name} must be between 1 and {max} {unit}"))? as u64);
    }
    if values == [None; 2] {
        return Err(Error::text("ERR At least one parameter must be specified"));
    }
    let (mut state, [seconds, count_max]) = (state_of(call)?, values);
    state.window.seconds = seconds.unwrap_or(state.window.seconds);
    state.window.count_max = count_max.unwrap_or(state.window.count_max);
    if is_enabled(call)? {
        call.tx.stream_set_producers(call.args.at(1), state);
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn record(call: &mut Call<'_>) -> Result<Flow, Error> {
    let message = Message { producer: call.arg(2), id: call.arg(3).into() };
    let entry = parse_id(call.arg(4), 0)?;
    let has_entry = call.tx.stream(call.args.at(1))?.ok_or(Error::NoSuchKey)?.contains(entry);
    match message.name() {
        MessageName { producer: [], .. } => return Err(Error::text("ERR producer ID must be non-empty")),
        MessageName { message: [], .. } => return Err(Error::text("ERR idempotent ID must be non-empty")),
        _ => {}
    }
    // A primary has checked the command against its own window.
    let is_checked = call.session.is_primary || call.session.imports;
    match message.entry(call)? {
        Some(known) if known == entry => {}
        _ if !has_entry && !is_checked => return Err(Error::text("ERR No such message in stream")),
        Some(_) if !is_checked => {
            return Err(Error::text("ERR IID already exists for this producer with a different stream ID"));
        }
        _ if is_enabled(call)? => message.remember(call, entry)?,
        _ => {}
    }
    call.reply.ok();
    Ok(Flow::Done)
}
