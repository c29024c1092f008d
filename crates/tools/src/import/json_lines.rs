//! Reads the JSON Lines that `larder export --format json` writes (`export/lines.rs`, `export/jobs.rs`).
//!
//! People edit such files, so every value is checked: an [`Object`] from here is one that Redis could have.

pub(super) mod queues;

use super::long_line::LongLine;
use base::{TimeMs, base64};
use config::text_file::without_mark;
use queues::{JsonQueue, QueueItem};
use rdb::{
    Object, PART_BYTES, Part, Stream, StreamConsumer, StreamEntry, StreamGroup, StreamId, StreamPending,
    StreamProducers, StreamState,
};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::io::{BufRead, BufReader, Read};

/// What is wrong with a line.
#[derive(Clone, Copy)]
struct Problem {
    /// The object of "has".
    what: &'static str,
    /// The innermost JSON member that has it.
    member: Option<&'static str>,
}

impl Problem {
    fn within(self, member: &'static str) -> Problem {
        Problem { member: self.member.or(Some(member)), ..self }
    }

    fn describe(self, line: u64) -> String {
        let member = self.member.map_or_default(|name| format!(", in `{name}`"));
        format!("has {} in line {line}{member}; correct or remove that line", self.what)
    }
}

impl From<&'static str> for Problem {
    fn from(what: &'static str) -> Problem {
        Problem { what, member: None }
    }
}

const EMPTY: &str = "an empty collection";
const DISORDER: &str = "stream entries that are out of order";

/// One key of the file, or a part of a large collection.
pub(super) struct JsonKey {
    pub db: u64,
    pub name: Vec<u8>,
    pub expires: Option<TimeMs>,
    pub object: Object,
    pub part: Part,
}

/// What a line holds.
pub(super) enum Line {
    Key(JsonKey),
    Queue(JsonQueue),
}

/// Calls `visit` with the keys and jobs of `file`, which `input` reads from its start. `failure` gets a text that says what is wrong.
pub(super) fn each_line<E>(
    input: impl Read,
    file: &File,
    failure: impl Fn(String) -> E,
    mut visit: impl FnMut(Line) -> Result<(), E>,
) -> Result<(), E> {
    let unreadable = |error| failure(format!("cannot be read: {error}"));
    let (mut input, mut offset, mut number) = (BufReader::new(input), 0, 0u64);
    loop {
        number += 1;
        let invalid = |problem: Problem| failure(problem.describe(number));
        let mut line = Vec::new();
        if (&mut input).take(PART_BYTES as u64).read_until(b'\n', &mut line).map_err(unreadable)? == 0 {
            return Ok(());
        }
        if line.ends_with(b"\n") {
            offset += line.len() as u64;
        } else {
            let long = LongLine::read(line.as_slice().chain(&mut input), offset).map_err(unreadable)?;
            let (parts, mut earlier) = (long.parts(), (0, StreamId::default()));
            offset = long.end;
            if 1 < parts.len() && !has_elements(&long.frame).map_err(invalid)? {
                let mut names = BTreeSet::new();
                for (index, elements) in parts.iter().enumerate() {
                    let mut key = key(&long.with(file, elements).map_err(unreadable)?).map_err(invalid)?;
                    key.part = Part { is_first: index == 0, is_last: index + 1 == parts.len() };
                    continue_stream(&mut key.object, &mut earlier).map_err(invalid)?;
                    ensure_new_names(&key.object, &mut names).map_err(invalid)?;
                    visit(Line::Key(key))?;
                }
                continue;
            }
            line = match parts.first().zip(parts.last()) {
                Some((first, last)) => long.with(file, &(first.start..last.end)).map_err(unreadable)?,
                None => long.frame,
            };
        }
        if !without_mark(&line).trim_ascii().is_empty() {
            visit(parse(&line).map_err(invalid)?)?;
        }
    }
}

/// Whether the frame of a long line still has a value, because the array that was cut out is another one.
fn has_elements(frame: &[u8]) -> Result<bool, Problem> {
    match key(frame) {
        Err(Problem { what: EMPTY, .. }) => Ok(false),
        key => Ok(!matches!(key?.object, Object::Stream(stream) if stream.entries.is_empty())),
    }
}

/// Checks a part of a stream against the count and the last ID of the earlier entries, and adds its own.
fn continue_stream(part: &mut Object, (count, last_id): &mut (u64, StreamId)) -> Result<(), Problem> {
    let Object::Stream(Stream { entries, state }) = part else { return Ok(()) };
    let (_, last) = entries.first().zip(entries.last()).filter(|(first, _)| *last_id < first.id).ok_or(DISORDER)?;
    (*count, *last_id) = (*count + entries.len() as u64, last.id);
    state.entries_added = state.entries_added.max(*count);
    Ok(())
}

fn key(line: &[u8]) -> Result<JsonKey, Problem> {
    match parse(line)? {
        Line::Key(key) => Ok(key),
        Line::Queue(_) => Err("an array in a job".into()),
    }
}

fn parse(line: &[u8]) -> Result<Line, Problem> {
    let members: BTreeMap<String, &RawValue> =
        serde_json::from_slice(without_mark(line)).map_err(|_| "no complete JSON object")?;
    if members.keys().any(|name| !["db", "key", "type", "value", "state", "expires_ms"].contains(&name.as_str())) {
        return Err("a JSON member other than `db`, `key`, `type`, `value`, `state` and `expires_ms`".into());
    }
    let raw = |name: &str| members.get(name).map_or("null", |raw| raw.get());
    let json = |name: &'static str| {
        serde_json::from_str::<Value>(raw(name))
            .map_err(|_| Problem::from("a value that is not valid JSON").within(name))
    };
    let kind = json("type")?;
    let place = || -> Result<_, Problem> {
        let db = count(&json("db")?).map_err(|problem| problem.within("db"))?;
        let name = text(&json("key")?).map_err(|problem| problem.within("key"))?;
        let expires = nullable(&json("expires_ms")?, time).map_err(|problem| problem.within("expires_ms"))?;
        Ok((db, name, expires))
    };
    let in_value = |problem: Problem| problem.within("value");
    let object = match kind.as_str() {
        Some("string") => text(&json("value")?).map(Object::String),
        Some("list") => each(&json("value")?, text).and_then(nonempty).map(Object::List),
        Some("set") => set(&json("value")?),
        Some("json") => text(&json("value")?).map(Object::Json),
        Some("bloom") => filter(&json("value")?),
        Some("hash") => hash(&json("value")?),
        Some("zset") => sorted_set(raw("value")),
        Some("stream") => stream(&json("value")?, &json("state")?).map(Object::Stream),
        Some(kind @ ("queue" | "job" | "cron")) => {
            let (db, name, expires) = place()?;
            let item = QueueItem::parse(kind, &name, &json("value")?)?;
            return Ok(Line::Queue(JsonQueue { db, name, expires, item }));
        }
        _ => {
            return Err(
                "a `type` other than string, list, set, hash, zset, stream, json, bloom, queue, job and cron".into()
            );
        }
    };
    let (object, (db, name, expires)) = (object.map_err(in_value)?, place()?);
    Ok(Line::Key(JsonKey { db, name, expires, object, part: Part::WHOLE }))
}

/// Parses the member `name` of an object.
fn member<'v, T>(
    object: &'v Value,
    name: &'static str,
    parse: impl FnOnce(&'v Value) -> Result<T, Problem>,
) -> Result<T, Problem> {
    parse(&object[name]).map_err(|problem| problem.within(name))
}

/// As [`member`], for one that may be absent or null.
fn optional<T>(
    object: &Value,
    name: &'static str,
    parse: fn(&Value) -> Result<T, Problem>,
) -> Result<Option<T>, Problem> {
    member(object, name, |value| nullable(value, parse))
}

fn text(value: &Value) -> Result<Vec<u8>, Problem> {
    match (value.as_str(), value["base64"].as_str()) {
        (Some(text), _) => Ok(text.as_bytes().to_vec()),
        (_, Some(encoded)) => base64::decode(encoded.as_bytes()).ok_or("invalid base64".into()),
        _ => Err("a missing or invalid string".into()),
    }
}

fn count(value: &Value) -> Result<u64, Problem> {
    value.as_u64().ok_or("a missing or invalid number".into())
}

fn time(value: &Value) -> Result<TimeMs, Problem> {
    value.as_i64().filter(|ms| 0 <= *ms).map(TimeMs).ok_or("a missing or invalid time".into())
}

fn nullable<T>(value: &Value, parse: fn(&Value) -> Result<T, Problem>) -> Result<Option<T>, Problem> {
    if value.is_null() { Ok(None) } else { parse(value).map(Some) }
}

fn items(value: &Value) -> Result<&[Value], Problem> {
    value.as_array().map(Vec::as_slice).ok_or("a missing or invalid array".into())
}

fn each<T>(value: &Value, parse: impl FnMut(&Value) -> Result<T, Problem>) -> Result<Vec<T>, Problem> {
    items(value)?.iter().map(parse).collect()
}

fn pair(value: &Value) -> Result<&[Value; 2], Problem> {
    items(value)?.try_into().map_err(|_| "an array that is not a pair".into())
}

fn nonempty<T>(items: Vec<T>) -> Result<Vec<T>, Problem> {
    if items.is_empty() { Err(EMPTY.into()) } else { Ok(items) }
}

fn ensure_unique<T: Ord>(mut names: impl Iterator<Item = T>) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    if names.all(|name| seen.insert(name)) { Ok(()) } else { Err("a duplicate element".into()) }
}

/// Refuses a part that repeats one of the first names of its collection. `earlier` has their hashes.
fn ensure_new_names(part: &Object, earlier: &mut BTreeSet<u64>) -> Result<(), Problem> {
    const COUNT_MAX: usize = 1 << 20;
    let mut is_new = |name: &[u8]| {
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        let hash = hasher.finish();
        if earlier.len() < COUNT_MAX { earlier.insert(hash) } else { !earlier.contains(&hash) }
    };
    let are_new = match part {
        Object::Hash(fields) => fields.iter().all(|(name, ..)| is_new(name)),
        Object::Set(members) => members.iter().all(|name| is_new(name)),
        Object::SortedSet(members) => members.iter().all(|(name, _)| is_new(name)),
        _ => true,
    };
    if are_new { Ok(()) } else { Err("a duplicate element".into()) }
}

fn filter(value: &Value) -> Result<Object, Problem> {
    let (header, bits) = (member(value, "header", text)?, member(value, "bits", text)?);
    let shape = bloom::Shape::decode(&header).ok().filter(|shape| shape.bytes() == bits.len() as u64);
    Ok(Object::Bloom(bloom::Filter { shape: shape.ok_or("an invalid Bloom filter")?, bits }))
}

fn set(value: &Value) -> Result<Object, Problem> {
    let members = nonempty(each(value, text)?)?;
    ensure_unique(members.iter())?;
    Ok(Object::Set(members))
}

fn hash(value: &Value) -> Result<Object, Problem> {
    let fields = nonempty(each(value, |field| match items(field)? {
        [name, value] => Ok((text(name)?, text(value)?, None)),
        [name, value, expires] => Ok((text(name)?, text(value)?, Some(time(expires)?))),
        _ => Err("an invalid hash field".into()),
    })?)?;
    ensure_unique(fields.iter().map(|(name, ..)| name))?;
    Ok(Object::Hash(fields))
}

fn sorted_set(json: &str) -> Result<Object, Problem> {
    // The JSON library may round a number differently in its last bit, so scores are parsed from their text.
    let pairs: Vec<(Value, &RawValue)> = serde_json::from_str(json).map_err(|_| "an invalid sorted set")?;
    let scored = pairs.iter().map(|(member, score)| {
        let score = score.get().trim_matches('"').parse::<f64>().ok().filter(|score| !score.is_nan());
        Ok((text(member)?, score.ok_or("an invalid score")?))
    });
    let mut members = nonempty(scored.collect::<Result<Vec<_>, Problem>>()?)?;
    ensure_unique(members.iter().map(|(member, _)| member))?;
    // Adding 0 makes -0 equal to 0.
    members.sort_by(|one, other| (one.1 + 0.0).total_cmp(&(other.1 + 0.0)).then_with(|| one.0.cmp(&other.0)));
    Ok(Object::SortedSet(members))
}

fn id(value: &Value) -> Result<StreamId, Problem> {
    let parse = |(ms, seq): (&str, &str)| Some(StreamId { ms: ms.parse().ok()?, seq: seq.parse().ok()? });
    value.as_str().and_then(|text| text.split_once('-')).and_then(parse).ok_or("an invalid stream ID".into())
}

/// Files of earlier releases have no `state`.
fn stream(value: &Value, state: &Value) -> Result<Stream, Problem> {
    let entry = |entry: &Value| {
        let [entry_id, fields] = pair(entry)?;
        let fields = each(fields, |field| pair(field).and_then(|[name, value]| Ok((text(name)?, text(value)?))))?;
        let (names, values): (Vec<_>, Vec<_>) = nonempty(fields)?.into_iter().unzip();
        Ok(StreamEntry { id: id(entry_id)?, names: names.into(), values })
    };
    let entries = member(value, "entries", |list| each(list, entry))?;
    let ids = || std::iter::once(StreamId::default()).chain(entries.iter().map(|entry| entry.id));
    if !ids().is_sorted_by(|one, next| one < next) {
        return Err(DISORDER.into());
    }
    let groups =
        member(value, "groups", items)?.iter().enumerate().map(|(at, named)| group(named, &state["groups"][at]));
    let groups = groups.collect::<Result<Vec<_>, _>>().map_err(|problem| problem.within("groups"))?;
    ensure_unique(groups.iter().map(|group| &group.name))?;
    // New entries must follow everything that a group has read.
    let read = groups.iter().map(|group| group.last_id).max();
    let max_deleted_id = optional(state, "max_deleted_id", id)?.unwrap_or_default();
    let last_id = ids().chain(optional(state, "last_id", id)?.or(read)).fold(max_deleted_id, Ord::max);
    let entries_added = optional(state, "entries_added", count)?.unwrap_or(0).max(entries.len() as u64);
    let producers = optional(state, "producers", producers)?;
    Ok(Stream { entries, state: StreamState { last_id, max_deleted_id, entries_added, groups, producers } })
}

fn producers(value: &Value) -> Result<StreamProducers, Problem> {
    let message = |value: &Value| pair(value).and_then(|[message, entry]| Ok((text(message)?, id(entry)?)));
    let producer = |value: &Value| pair(value).and_then(|[name, messages]| Ok((text(name)?, each(messages, message)?)));
    Ok(StreamProducers {
        seconds: member(value, "duration", count)?,
        count_max: member(value, "maxsize", count)?,
        added_count: member(value, "added", count)?,
        duplicate_count: member(value, "duplicates", count)?,
        messages: member(value, "messages", |list| each(list, producer))?,
    })
}

fn group(named: &Value, state: &Value) -> Result<StreamGroup, Problem> {
    let [name, last_id] = pair(named)?;
    let consumers = if state.is_null() { Vec::new() } else { member(state, "consumers", |list| each(list, consumer))? };
    ensure_unique(consumers.iter().map(|consumer| &consumer.name))?;
    ensure_unique(consumers.iter().flat_map(|consumer| &consumer.pending).map(|pending| pending.id))?;
    let entries_read = optional(state, "entries_read", count)?.filter(|read| i64::try_from(*read).is_ok());
    Ok(StreamGroup { name: text(name)?, last_id: id(last_id)?, entries_read, consumers })
}

fn consumer(value: &Value) -> Result<StreamConsumer, Problem> {
    let entry = |pending: &Value| match items(pending)? {
        [entry, at, deliveries] => {
            Ok(StreamPending { id: id(entry)?, delivered_at: time(at)?, delivery_count: count(deliveries)? })
        }
        _ => Err("an invalid pending entry".into()),
    };
    let mut pending = member(value, "pending", |list| each(list, entry))?;
    pending.sort_by_key(|pending| pending.id);
    let (seen_at, active_at) = (member(value, "seen_ms", time)?, optional(value, "active_ms", time)?);
    Ok(StreamConsumer { name: member(value, "name", text)?, seen_at, active_at, pending })
}
