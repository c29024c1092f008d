//! DUMP and RESTORE: values in the format in which Redis and Valkey exchange them.
//!
//! The `rdb` crate has the format; this file converts it from and to values of the keyspace. Expired fields of hashes
//! are neither exported nor imported.
//!
//! Not done, and why: payloads of types that Larder does not have are refused, as Redis refuses payloads it cannot
//! read. `rdb-version-check relaxed` accepts payloads of unknown versions, but only with types that all versions have.
//!
//! Source: behaviour of Valkey 9.1 `cluster.c`.

use base::TimeMs;
use base::number::format_i64;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::modules::ensure_enabled;
use engine::refuse;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::database::has_expired;
use keyspace::index::entry::Stored;
use keyspace::{AccessClock, Event, Kind, STRING_BYTES_MAX, Str, Value};
use rdb::{DumpError, Object, Versions};
use values::bloom_filter::BloomFilter;
use values::hash::Hash;
use values::list::{End, List};
use values::pages::has_met_unreadable;
use values::set::Set;
use values::sorted_set::{Scored, encode_image};

/// Largest memory for a decompressed payload. DUMP itself cannot return larger values, because its reply is one string.
const RESTORED_BYTES_MAX: usize = 1 << 30;

pub(super) const QUEUE: Error = Error::text("ERR a queue cannot be dumped");

const ROW: Spec = Spec {
    name: "dump",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Generic,
    since: "2.6.0",
    complexity: "O(N) for N bytes of value",
    summary: "Returns the value of a key in serialized form.",
    syntax: "key",
    handler: dump,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::All,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    ROW,
    Spec {
        name: "dumppart",
        elements: Elements::Unknown,
        arity: Arity::Exactly(3),
        // It waits for pages by running again.
        flags: Flags::READONLY.and(Flags::NO_MULTI).and(Flags::NOSCRIPT),
        since: "larder 0.2",
        complexity: "O(N) for N bytes returned",
        summary: "Returns the next part of a key's value in serialized form.",
        syntax: "key cursor",
        handler: super::dump_part::dump_part,
        ..ROW
    },
    Spec {
        name: "restore",
        elements: Elements::Unknown,
        touches: Touches::keys(&[KeyUse::OW_UPDATE]),
        arity: Arity::AtLeast(4),
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::DANGEROUS),
        summary: "Creates a key from what DUMP returned.",
        syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]",
        handler: restore,
        ..ROW
    },
];

fn dump(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut limit = call.result_limit();
    let (key, now) = (call.arg(1), call.expiry_cutoff());
    call.tx.find(key);
    call.ensure_loadable(key, usize::MAX)?;
    ensure_payload_fits(call, key)?;
    let value = call.tx.peek_value(key)?;
    if let Some(Stored::Boxed(Value::Queue(_))) = value {
        return Err(QUEUE);
    }
    if let Some(Stored::Boxed(Value::Bloom(filter))) = value {
        limit.ensure(filter.shape().bytes() as usize)?;
    }
    let payload = value.and_then(|value| payload(value, now));
    let payload = match (payload, call.host.setting("dump-rdb-version").and_then(|version| version.parse().ok())) {
        (Some(payload), Some(max)) if !has_met_unreadable() => in_version(payload, max, now)?,
        (payload, _) => payload,
    };
    match payload {
        Some(payload) => call.reply.bulk(&payload),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// Rewrites a payload for `dump-rdb-version`. It must lose no data, because MIGRATE then deletes the key.
fn in_version(payload: Vec<u8>, max: u16, now: TimeMs) -> Result<Option<Vec<u8>>, Error> {
    let version = rdb::ReaderVersion { max: Some(max), prefers_lowest: false };
    let Some(converted) = version.convert(payload, now).map_err(|error| refuse!("ERR {error}"))? else {
        return Ok(None);
    };
    match converted.dropped {
        None | Some(rdb::Attribute::ConsumerActiveTime) => Ok(Some(converted.payload)),
        Some(_) => Err(refuse!("ERR the value has attributes that `dump-rdb-version` {max} cannot hold")),
    }
}

/// Whether the process has memory for the [`payload`] of the value at `key`, apart from the pages of a collection.
pub(super) fn ensure_payload_fits(call: &mut Call<'_>, key: &[u8]) -> Result<(), Error> {
    // A spilled value has no size yet.
    let assembled_bytes = match call.tx.peek_value(key)? {
        Some(Stored::Boxed(Value::PagedBytes(string))) => string.length(),
        Some(Stored::Boxed(Value::Bloom(filter))) => filter.shape().bytes() as usize,
        // These count as paged while their elements still move into pages.
        Some(Stored::Boxed(value @ Value::List(list))) if value.is_paged() => list.expanded_bytes(),
        Some(Stored::Boxed(value @ Value::Stream(_))) if value.is_paged() => value.bytes(),
        _ => return call.ensure_copyable(key, usize::MAX, 1),
    };
    // These are copied before or after they are encoded.
    call.ensure_memory(2 * assembled_bytes)
}

/// The payload of a value; `None` for a hash whose fields have all expired.
pub fn payload(value: Stored<'_>, now: TimeMs) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match value {
        Stored::Inline(bytes) => rdb::dump_string(&mut out, bytes),
        Stored::Boxed(Value::Bytes(bytes)) => rdb::dump_string(&mut out, bytes),
        Stored::Boxed(Value::PagedBytes(string)) => {
            let mut bytes = Vec::new();
            string.append_to(0..string.length(), &mut bytes);
            rdb::dump_string(&mut out, &bytes);
        }
        Stored::Int(number) => rdb::dump_string(&mut out, &format_i64(number)),
        Stored::Boxed(Value::Hash(hash)) => {
            let live = || hash.iter().filter(|field| !has_expired(field.expires, now));
            let fields = readable(live)?;
            rdb::dump_hash(&mut out, || fields().map(|field| (field.name, field.value, field.expires)));
        }
        Stored::Boxed(Value::List(list)) => {
            rdb::dump_list(&mut out, |put| {
                list.for_each(|element| put(&element.bytes()));
                if has_met_unreadable() {
                    // The payload is discarded, but a list cannot be empty.
                    put(b"");
                }
            });
        }
        Stored::Boxed(Value::Set(set)) => rdb::dump_set(&mut out, readable(|| set.iter())?),
        Stored::Boxed(Value::SortedSet(set)) => {
            let members = readable(|| set.iter())?;
            rdb::dump_sorted_set(&mut out, || members().map(|scored| (scored.member, scored.score)));
        }
        Stored::Boxed(Value::Stream(stream)) => crate::streams::dump::dump(&mut out, stream),
        Stored::Boxed(Value::Json(text)) => rdb::dump_json(&mut out, text),
        Stored::Boxed(Value::Bloom(filter)) => rdb::dump_bloom(&mut out, &filter.to_filter()),
        Stored::Boxed(Value::Queue(_) | Value::NameBlock(_)) => return None,
        Stored::Spilled => unreachable!("the transaction fetched the value"),
    }
    Some(out)
}

/// Returns `walk` if it yields an element, and meets no unreadable page.
///
/// The encoders walk the value again. A list of small elements would be larger than their payload.
fn readable<I: Iterator, W: Fn() -> I>(walk: W) -> Option<W> {
    (0 < walk().count() && !has_met_unreadable()).then_some(walk)
}

/// The options of RESTORE.
#[derive(Default)]
struct RestoreOptions {
    replace: bool,
    is_absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(call: &Call<'_>) -> Result<RestoreOptions, Error> {
        let mut options = RestoreOptions::default();
        let mut index = 4;
        while index < call.arg_count() {
            let has_value = index + 1 < call.arg_count();
            if call.is_word(index, "REPLACE") {
                options.replace = true;
            } else if call.is_word(index, "ABSTTL") {
                options.is_absolute = true;
            } else if call.is_word(index, "IDLETIME") && has_value && options.frequency.is_none() {
                index += 1;
                options.idle_seconds = Some(idle_seconds(call, index)?);
            } else if call.is_word(index, "FREQ") && has_value && options.idle_seconds.is_none() {
                index += 1;
                options.frequency = Some(frequency(call, index)?);
            } else {
                return Err(Error::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }

    /// When the key expires; `None` if the TTL is 0, which means never.
    fn expires(&self, call: &Call<'_>) -> Result<Option<TimeMs>, Error> {
        let ttl_ms = call.integer(2)?;
        let base = if self.is_absolute { 0 } else { call.now().0 };
        match ttl_ms {
            ..0 => Err(Error::text("ERR Invalid TTL value, must be >= 0")),
            0 => Ok(None),
            _ => Ok(Some(TimeMs(ttl_ms.saturating_add(base)))),
        }
    }

    /// The access clock for the key, if the current policy keeps what was given.
    fn access(&self, clock: &AccessClock) -> Option<u32> {
        match clock.frequency {
            None => self.idle_seconds.map(|seconds| clock.idle_since(seconds)),
            Some(_) => self.frequency.map(|count| clock.with_frequency(count)),
        }
    }
}

fn idle_seconds(call: &Call<'_>, index: usize) -> Result<u64, Error> {
    let seconds = u64::try_from(call.integer(index)?);
    seconds.map_err(|_| Error::text("ERR Invalid IDLETIME value, must be >= 0"))
}

fn frequency(call: &Call<'_>, index: usize) -> Result<u8, Error> {
    let count = u8::try_from(call.integer(index)?);
    count.map_err(|_| Error::text("ERR Invalid FREQ value, must be >= 0 and <= 255"))
}

/// Type and image of a decoded value; `None` for a hash whose fields have all expired at `now`.
///
/// # Errors
/// Redis can store the value, but Larder cannot: a string or document beyond its limits, or a stream entry without fields.
pub fn image_of(object: Object, now: TimeMs) -> Result<Option<(Kind, Vec<u8>)>, Error> {
    const BAD: Error = Error::text("ERR Bad data format");
    match object {
        Object::String(bytes) if bytes.len() <= STRING_BYTES_MAX => Ok(Some((Kind::String, bytes))),
        Object::Hash(fields) => {
            let mut hash = Hash::new();
            for (name, value, expires) in fields.iter().filter(|(_, _, expires)| !has_expired(*expires, now)) {
                hash.set(name, value, *expires);
            }
            let mut image = Vec::new();
            hash.encode(&mut image);
            Ok((!hash.is_empty()).then_some((Kind::Hash, image)))
        }
        Object::List(elements) => {
            let mut list = List::new();
            for element in &elements {
                list.push(End::Back, Str::of(element));
            }
            let mut image = Vec::new();
            list.encode(&mut image);
            Ok((!list.is_empty()).then_some((Kind::List, image)))
        }
        Object::Set(members) => {
            let mut set = Set::new();
            for member in &members {
                set.add(member);
            }
            let mut image = Vec::new();
            set.encode(&mut image);
            Ok(Some((Kind::Set, image)))
        }
        Object::SortedSet(members) => {
            let mut image = Vec::new();
            let scored = members.iter().map(|(member, score)| Scored { member, score: *score });
            encode_image(&mut image, members.len(), scored);
            Ok(Some((Kind::SortedSet, image)))
        }
        Object::Stream(stream) => {
            let mut image = Vec::new();
            crate::streams::dump::restored(&stream).ok_or(BAD)?.encode(&mut image);
            Ok(Some((Kind::Stream, image)))
        }
        Object::Json(text) => Ok(Some((Kind::Json, json::normalize(&text)?.text))),
        Object::Bloom(filter) => {
            let mut image = Vec::new();
            BloomFilter::from_filter(filter).encode(&mut image);
            Ok(Some((Kind::Bloom, image)))
        }
        Object::String(_) => Err(BAD),
    }
}

/// Decodes a payload of a known version, or of any version if the setting allows that.
fn decoded(call: &Call<'_>, payload: &[u8]) -> Result<Object, Error> {
    let is_relaxed = || call.host.setting("rdb-version-check").is_some_and(|check| check == "relaxed");
    let object = match rdb::decode_dump_within(payload, RESTORED_BYTES_MAX, Versions::Known) {
        Err(DumpError::VersionOrChecksum) if call.choose(is_relaxed()) => {
            rdb::decode_dump_within(payload, RESTORED_BYTES_MAX, Versions::Any)
        }
        object => object,
    };
    let mut object = object.map_err(|error| refuse!("ERR {error}"))?;
    match &mut object {
        Object::Stream(stream) if !call.host.has_redis_8() => stream.state.downgrade_to_redis_7(),
        Object::Bloom(filter) => crate::filters::ensure_storable(call.host, &filter.shape)?,
        _ => {}
    }
    Ok(object)
}

fn restore(call: &mut Call<'_>) -> Result<Flow, Error> {
    let options = RestoreOptions::parse(call)?;
    let key = call.arg(1);
    if !options.replace && call.tx.peek(key).is_some() {
        return Err(Error::text("BUSYKEY Target key name already exists."));
    }
    let expires = options.expires(call)?;
    let value = image_of(decoded(call, call.arg(3))?, call.expiry_cutoff())?
        .filter(|_| !expires.is_some_and(|at| call.ends_at_once(at)));
    match value {
        Some((kind, image)) => {
            ensure_enabled(call.host, kind)?;
            call.ensure_room(key.len() + image.len())?;
            call.ensure_memory(2 * image.len())?;
            call.tx.put_image(key, kind, &image, expires);
            restore_access(call, key, &options);
            call.notify(Event::Generic, "restore", key);
        }
        None if call.tx.delete(key) => call.notify(Event::Generic, "del", key),
        None => {}
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn restore_access(call: &mut Call<'_>, key: &[u8], options: &RestoreOptions) {
    if let Some(access) = options.access(call.tx.clock())
        && let Some(found) = call.tx.peek(key)
    {
        call.tx.set_access(found, access);
    }
}
