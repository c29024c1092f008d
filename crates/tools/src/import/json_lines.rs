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

/// What is wrong with a line, as the object of "has".
type Problem = &'static str;

const EMPTY: Problem = "an empty collection";
const DISORDER: Problem = "stream entries that are out of order";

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
        let invalid =
            |problem: Problem| failure(format!("has {problem} in line {number}; correct or remove that line"));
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
        Err(EMPTY) => Ok(false),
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
        Line::Queue(_) => Err("an array in a job"),
    }
}

fn parse(line: &[u8]) -> Result<Line, Problem> {
    let members: BTreeMap<String, &RawValue> =
        serde_json::from_slice(without_mark(line)).map_err(|_| "no complete JSON object")?;
    if members.keys().any(|name| !["db", "key", "type", "value", "state", "expires_ms"].contains(&name.as_str())) {
        return Err("a JSON member other than `db`, `key`, `type`, `value`, `state` and `expires_ms`");
    }
    let raw = |name: &str| members.get(name).map_or("null", |raw| raw.get());
    let member = |name: &str| serde_json::from_str::<Value>(raw(name)).map_err(|_| "a value that is not valid JSON");
    let object = match member("type")?.as_str() {
        Some("string") => Object::String(text(&member("value")?)?),
        Some("list") => Object::List(nonempty(each(&member("value")?, text)?)?),
        Some("set") => {
            let members = nonempty(each(&member("value")?, text)?)?;
            ensure_unique(members.iter())?;
            Object::Set(members)
        }
        Some("json") => Object::Json(text(&member("value")?)?),
        Some("bloom") => filter(&member("value")?)?,
        Some("hash") => hash(&member("value")?)?,
        Some("zset") => sorted_set(raw("value"))?,
        Some("stream") => Object::Stream(stream(&member("value")?, &member("state")?)?),
        Some(kind @ ("queue" | "job" | "cron")) => {
            let (db, name) = (count(&member("db")?)?, text(&member("key")?)?);
            let item = QueueItem::parse(kind, &name, &member("value")?)?;
            return Ok(Line::Queue(JsonQueue { db, name, expires: optional(&member("expires_ms")?, time)?, item }));
        }
        _ => return Err("a `type` other than string, list, set, hash, zset, stream, json, bloom, queue, job and cron"),
    };
    let (db, name) = (count(&member("db")?)?, text(&member("key")?)?);
    Ok(Line::Key(JsonKey { db, name, expires: optional(&member("expires_ms")?, time)?, object, part: Part::WHOLE }))
}

fn text(value: &Value) -> Result<Vec<u8>, Problem> {
    match (value.as_str(), value["base64"].as_str()) {
        (Some(text), _) => Ok(text.as_bytes().to_vec()),
        (_, Some(encoded)) => base64::decode(encoded.as_bytes()).ok_or("invalid base64"),
        _ => Err("a missing or invalid string"),
    }
}

fn count(value: &Value) -> Result<u64, Problem> {
    value.as_u64().ok_or("a missing or invalid number")
}

fn time(value: &Value) -> Result<TimeMs, Problem> {
    value.as_i64().filter(|ms| 0 <= *ms).map(TimeMs).ok_or("a missing or invalid time")
}

fn optional<T>(value: &Value, parse: fn(&Value) -> Result<T, Problem>) -> Result<Option<T>, Problem> {
    if value.is_null() { Ok(None) } else { parse(value).map(Some) }
}

fn items(value: &Value) -> Result<&[Value], Problem> {
    value.as_array().map(Vec::as_slice).ok_or("a missing or invalid array")
}

fn each<T>(value: &Value, parse: impl FnMut(&Value) -> Result<T, Problem>) -> Result<Vec<T>, Problem> {
    items(value)?.iter().map(parse).collect()
}

fn pair(value: &Value) -> Result<&[Value; 2], Problem> {
    items(value)?.try_into().map_err(|_| "an array that is not a pair")
}

fn nonempty<T>(items: Vec<T>) -> Result<Vec<T>, Problem> {
    if items.is_empty() { Err(EMPTY) } else { Ok(items) }
}

fn ensure_unique<T: Ord>(mut names: impl Iterator<Item = T>) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    if names.all(|name| seen.insert(name)) { Ok(()) } else { Err("a duplicate element") }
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
    if are_new { Ok(()) } else { Err("a duplicate element") }
}

fn filter(value: &Value) -> Result<Object, Problem> {
    let (header, bits) = (text(&value["header"])?, text(&value["bits"])?);
    let shape = bloom::Shape::decode(&header).ok().filter(|shape| shape.bytes() == bits.len() as u64);
    Ok(Object::Bloom(bloom::Filter { shape: shape.ok_or("an invalid Bloom filter")?, bits }))
}

fn hash(value: &Value) -> Result<Object, Problem> {
    let fields = nonempty(each(value, |field| match items(field)? {
        [name, value] => Ok((text(name)?, text(value)?, None)),
        [name, value, expires] => Ok((text(name)?, text(value)?, Some(time(expires)?))),
        _ => Err("an invalid hash field"),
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
    value.as_str().and_then(|text| text.split_once('-')).and_then(parse).ok_or("an invalid stream ID")
}

/// Files of earlier releases have no `state`.
fn stream(value: &Value, state: &Value) -> Result<Stream, Problem> {
    let entries = each(&value["entries"], |entry| {
        let [entry_id, fields] = pair(entry)?;
        let fields = each(fields, |field| pair(field).and_then(|[name, value]| Ok((text(name)?, text(value)?))))?;
        let (names, values): (Vec<_>, Vec<_>) = nonempty(fields)?.into_iter().unzip();
        Ok(StreamEntry { id: id(entry_id)?, names: names.into(), values })
    })?;
    let ids = || std::iter::once(StreamId::default()).chain(entries.iter().map(|entry| entry.id));
    if !ids().is_sorted_by(|one, next| one < next) {
        return Err(DISORDER);
    }
    let groups = items(&value["groups"])?.iter().enumerate().map(|(at, named)| group(named, &state["groups"][at]));
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    ensure_unique(groups.iter().map(|group| &group.name))?;
    // New entries must follow everything that a group has read.
    let read = groups.iter().map(|group| group.last_id).max();
    let max_deleted_id = optional(&state["max_deleted_id"], id)?.unwrap_or_default();
    let last_id = ids().chain(optional(&state["last_id"], id)?.or(read)).fold(max_deleted_id, Ord::max);
    let entries_added = optional(&state["entries_added"], count)?.unwrap_or(0).max(entries.len() as u64);
    let producers = optional(&state["producers"], producers)?;
    Ok(Stream { entries, state: StreamState { last_id, max_deleted_id, entries_added, groups, producers } })
}

fn producers(value: &Value) -> Result<StreamProducers, Problem> {
    let message = |value: &Value| pair(value).and_then(|[message, entry]| Ok((text(message)?, id(entry)?)));
    let producer = |value: &Value| pair(value).and_then(|[name, messages]| Ok((text(name)?, each(messages, message)?)));
    Ok(StreamProducers {
        seconds: count(&value["duration"])?,
        count_max: count(&value["maxsize"])?,
        added_count: count(&value["added"])?,
        duplicate_count: count(&value["duplicates"])?,
        messages: each(&value["messages"], producer)?,
    })
}

fn group(named: &Value, state: &Value) -> Result<StreamGroup, Problem> {
    let [name, last_id] = pair(named)?;
    let consumers = if state.is_null() { Vec::new() } else { each(&state["consumers"], consumer)? };
    ensure_unique(consumers.iter().map(|consumer| &consumer.name))?;
    ensure_unique(consumers.iter().flat_map(|consumer| &consumer.pending).map(|pending| pending.id))?;
    let entries_read = optional(&state["entries_read"], count)?.filter(|read| i64::try_from(*read).is_ok());
    Ok(StreamGroup { name: text(name)?, last_id: id(last_id)?, entries_read, consumers })
}

fn consumer(value: &Value) -> Result<StreamConsumer, Problem> {
    let mut pending = each(&value["pending"], |pending| match items(pending)? {
        [entry, at, deliveries] => {
            Ok(StreamPending { id: id(entry)?, delivered_at: time(at)?, delivery_count: count(deliveries)? })
        }
        _ => Err("an invalid pending entry"),
    })?;
    pending.sort_by_key(|pending| pending.id);
    let (seen_at, active_at) = (time(&value["seen_ms"])?, optional(&value["active_ms"], time)?);
    Ok(StreamConsumer { name: text(&value["name"])?, seen_at, active_at, pending })
}
