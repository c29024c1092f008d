//! What a call and its answer carry for a transaction over several shards, and what an intent stores.
//!
//! ```text
//! step      request time number payload          after the head of its call
//! receipt   0:u8 statuses time number payload    the last reply of the answer, unless that is an error
//! work      db flags client user rules changes commands
//! changes   time effects notice*
//! notice    class name key | 0 channel message | 1 shard_channel message
//! ```
//! Numbers are varints, and strings have their length in front. If bit 3 of `flags` is set, the last command is `ECHO choices`. A
//! release that knows no choices runs it, and its coordinator ignores the further reply. If bit 4 is set, too, the choices end
//! with `record_bytes:u32`, little-endian, which no command reads.
//!
//! | request | its payload | that of the receipt | the number |
//! |---|---|---|---|
//! | `Lock` | a [`Fetch`](crate::remote::Fetch) | a [`Fetched`](crate::remote::Fetched) | the bytes copied so far |
//! | `Compute` | a [`Rerun`](crate::remote::Rerun) | changes, or a `Fetch` if the status is `Pending` | the receipt has the commands that were shown |
//! | `Prepare`, `Run`, `Apply` | changes, if any | the error of the consistency level, if any | may be [`AS_WORKER`] or [`IF_WORKER`]; the receipt then has 1 if elements were taken |
//! | `Read`, `Validate` | | | changes with the keys |
//!
//! If the call has [`Call::reply_bytes_max`], the payload of the receipt of `Prepare` is the size of the replies that `Apply` will have.

use crate::call::Call;
use base::codec::{put_bytes, put_varint, put_varint_signed};
use base::{DbId, Reader, TimeMs, Truncated};
use keyspace::Event;
use keyspace::shard::events::{KeyEvent, Message, Notice};
use keyspace::tx::read_keyed_effect;
use parking_lot::Mutex;
use sharding::transactions::{Request, Status};
use std::collections::BTreeSet;
use wire::args::Ranges;

/// The names of events and the texts of refusals are far fewer and shorter than this.
const INTERNED_MAX: usize = 1024;
/// The flag of work whose last command carries the choices.
const HAS_CHOICES: u8 = 1 << 3;
/// The flag of work that has [`Work::record_bytes`].
const HAS_RECORD_BYTES: u8 = 1 << 4;
/// The flag of [`Work::is_primary`]. It needs the feature `wide-transactions`.
const IS_PRIMARY: u8 = 1 << 5;

/// The number of a step that a quota judges as part of a worker's transaction. Earlier releases ignore it.
pub const AS_WORKER: u64 = u64::MAX;
/// The same for the deciding step, if no other shard has taken an element. It fails unless it takes one.
pub const IF_WORKER: u64 = u64::MAX - 1;

/// One step of a transaction.
#[derive(Clone, Debug)]
pub struct Step {
    /// What the shard is asked to do.
    pub request: Request,
    /// The sender's time. Each node raises its clock to the times that it receives, so a restore up to any time has every step
    /// that a restored one depends on.
    pub time: TimeMs,
    /// The bytes that the transaction has copied so far, or how a quota judges it.
    pub number: u64,
    /// Keys, copies or changes, by the kind of the request.
    pub payload: Vec<u8>,
}

/// The result of a step.
pub struct Receipt {
    /// One for each ID of the request.
    pub statuses: Vec<Status>,
    /// The shard's time after the step was committed.
    pub time: TimeMs,
    /// The bytes copied so far, or the state of the keys that were read.
    pub number: u64,
    /// Copies, changes, keys or an error, by the kind of the request.
    pub payload: Vec<u8>,
}

/// What a shard does for a transaction, with all that the result depends on besides the keys.
#[derive(Default)]
pub struct Work<'w> {
    /// The database.
    pub db: DbId,
    /// RESP3, CLIENT NO-TOUCH, and CLIENT IMPORT-SOURCE.
    pub flags: [bool; 3],
    /// It comes from the Redis primary that the cluster follows.
    pub is_primary: bool,
    /// The ID of the client's connection.
    pub client: u64,
    /// The name of its user.
    pub user: &'w [u8],
    /// The user's permissions; empty for all.
    pub rules: &'w [u8],
    /// Encoded [`Changes`], which are applied first.
    pub changes: &'w [u8],
    /// The commands, as in a call.
    pub commands: &'w [u8],
    /// What the commands have chosen in their trial, such as the members that SPOP takes.
    pub choices: &'w [u8],
    /// About the size of the record that will apply it, if that is large.
    pub record_bytes: Option<u32>,
}

/// What commands have done to copies.
pub struct Changes<'c> {
    /// The time that they saw.
    pub time: TimeMs,
    /// Each effect with its key.
    pub effects: Vec<(&'c [u8], &'c [u8])>,
    /// The events and messages.
    pub notices: Vec<Notice>,
}

/// Returns a constant text of another node as a constant.
pub fn intern(text: &[u8]) -> Result<&'static str, Truncated> {
    static KNOWN: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let (text, mut known) = (str::from_utf8(text).map_err(|_| Truncated)?, KNOWN.lock());
    if !known.contains(text) && known.len().max(text.len()) < INTERNED_MAX {
        known.insert(text.to_owned().leak());
    }
    known.get(text).copied().ok_or(Truncated)
}

/// The class of events with this number.
fn event_of(class: u64) -> Option<Event> {
    // A match, so that no new class can be left out.
    let next = |event: &Event| match event {
        Event::Generic => Some(Event::String),
        Event::String => Some(Event::List),
        Event::List => Some(Event::Set),
        Event::Set => Some(Event::Hash),
        Event::Hash => Some(Event::SortedSet),
        Event::SortedSet => Some(Event::Expired),
        Event::Expired => Some(Event::Stream),
        Event::Stream => Some(Event::Miss),
        Event::Miss => Some(Event::Module),
        // Work on copies sends neither `Evicted` nor `New`.
        Event::Module | Event::Evicted | Event::New => None,
    };
    std::iter::successors(Some(Event::Generic), next).find(|event| *event as u64 == class)
}

/// Reads strings until the end.
pub fn read_strings(bytes: &[u8]) -> Result<Vec<&[u8]>, Truncated> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| (!reader.is_empty()).then(|| reader.bytes())).collect()
}

impl Step {
    /// Appends it to the head of a call.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.request.put(out);
        put_varint_signed(out, self.time.0);
        put_varint(out, self.number);
        put_bytes(out, &self.payload);
    }

    /// Reads what [`Step::put`] wrote.
    pub fn read(reader: &mut Reader<'_>) -> Result<Step, Truncated> {
        let (request, time) = (Request::read(reader)?, TimeMs(reader.varint_signed()?));
        Ok(Step { request, time, number: reader.varint()?, payload: reader.bytes()?.to_vec() })
    }
}

impl Receipt {
    /// A receipt with only a status.
    pub fn new(status: Status) -> Receipt {
        Receipt { statuses: vec![status], time: TimeMs(0), number: 0, payload: Vec::new() }
    }

    /// Appends it to the replies of an answer.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.push(0);
        put_varint(out, self.statuses.len() as u64);
        out.extend(self.statuses.iter().map(|status| *status as u8));
        put_varint_signed(out, self.time.0);
        put_varint(out, self.number);
        out.extend_from_slice(&self.payload);
    }

    /// Reads the receipt of a request with `id_count` IDs.
    pub fn decode(bytes: &[u8], id_count: usize) -> Option<Receipt> {
        let mut reader = Reader::new(bytes.strip_prefix(&[0])?);
        let statuses = reader.bytes().ok().filter(|statuses| statuses.len() == id_count)?;
        let statuses = statuses.iter().map(|number| Status::decode(*number)).collect::<Option<_>>()?;
        let (time, number) = (TimeMs(reader.varint_signed().ok()?), reader.varint().ok()?);
        Some(Receipt { statuses, time, number, payload: reader.rest().to_vec() })
    }
}

impl<'w> Work<'w> {
    /// The form that an intent stores.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.db.0, self.flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag))];
        out[1] |= if self.is_primary { IS_PRIMARY } else { 0 };
        let mut echo = Vec::new();
        if let Some(bytes) = self.record_bytes {
            out[1] |= HAS_CHOICES | HAS_RECORD_BYTES;
            Call::put_command(&mut echo, "echo", [&[self.choices, &bytes.to_le_bytes()].concat()[..]].into_iter());
        } else if !self.choices.is_empty() {
            out[1] |= HAS_CHOICES;
            Call::put_command(&mut echo, "echo", [self.choices].into_iter());
        }
        put_varint(&mut out, self.client);
        for bytes in [self.user, self.rules, self.changes] {
            put_bytes(&mut out, bytes);
        }
        put_varint(&mut out, (self.commands.len() + echo.len()) as u64);
        out.extend_from_slice(self.commands);
        out.append(&mut echo);
        out
    }

    /// Reads what [`Work::encode`] returned.
    pub fn decode(bytes: &'w [u8]) -> Result<Work<'w>, Truncated> {
        let mut reader = Reader::new(bytes);
        let (db, bits, client) = (super::call::read_db(&mut reader)?, reader.u8()?, reader.varint()?);
        let [user, rules, changes, commands] = read_strings(reader.rest())?[..] else {
            return Err(Truncated);
        };
        let flags = std::array::from_fn(|bit| bits >> bit & 1 == 1);
        let (commands, choices) = if bits & HAS_CHOICES == 0 { (commands, &[][..]) } else { split_choices(commands)? };
        let (choices, record_bytes) = match choices.split_last_chunk() {
            Some((choices, bytes)) if bits & HAS_RECORD_BYTES != 0 => (choices, Some(u32::from_le_bytes(*bytes))),
            _ => (choices, None),
        };
        Ok(Work {
            db,
            flags,
            is_primary: bits & IS_PRIMARY != 0,
            client,
            user,
            rules,
            changes,
            commands,
            choices,
            record_bytes,
        })
    }
}

/// Returns all commands but the last, and the argument of that.
fn split_choices(commands: &[u8]) -> Result<(&[u8], &[u8]), Truncated> {
    let (mut reader, mut ranges) = (Reader::new(commands), Ranges::new());
    loop {
        let command = Call::read_command(&mut reader, &mut ranges)?;
        if reader.is_empty() {
            let choices_bytes = ranges.args(command).nth(1).ok_or(Truncated)?.len();
            return Ok((&commands[..commands.len() - command.len()], &command[command.len() - choices_bytes..]));
        }
    }
}

impl<'c> Changes<'c> {
    /// Encodes effects and notices that were made at `time`.
    pub fn encode(time: TimeMs, effects: &[u8], notices: &[Notice]) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint_signed(&mut out, time.0);
        put_bytes(&mut out, effects);
        for notice in notices {
            let (class, name, subject) = match notice {
                // Applying the effects reports the first, and only a whole database has the second.
                Notice::Event(KeyEvent { event: Event::New, .. }) | Notice::Unsubscribed { .. } => continue,
                Notice::Event(event) => (event.event as u64, event.name.as_bytes(), &event.key),
                Notice::Message(message) => (message.is_shard.into(), &*message.channel, &message.message),
            };
            put_varint(&mut out, class);
            put_bytes(&mut out, name);
            put_bytes(&mut out, subject);
        }
        out
    }

    /// No bytes are no changes.
    pub fn decode(bytes: &'c [u8], db: DbId) -> Result<Changes<'c>, Truncated> {
        let mut changes = Changes { time: TimeMs(0), effects: Vec::new(), notices: Vec::new() };
        if bytes.is_empty() {
            return Ok(changes);
        }
        let mut reader = Reader::new(bytes);
        changes.time = TimeMs(reader.varint_signed()?);
        let mut effects = Reader::new(reader.bytes()?);
        while !effects.is_empty() {
            changes.effects.push(read_keyed_effect(&mut effects)?);
        }
        while !reader.is_empty() {
            let (class, name, subject) = (reader.varint()?, reader.bytes()?, reader.bytes()?.into());
            changes.notices.push(match event_of(class) {
                Some(event) => Notice::Event(KeyEvent { event, name: intern(name)?, db, key: subject }),
                None if class <= 1 => {
                    Notice::Message(Message { is_shard: class == 1, channel: name.into(), message: subject, number: 0 })
                }
                None => return Err(Truncated),
            });
        }
        Ok(changes)
    }
}
