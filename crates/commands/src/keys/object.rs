//! OBJECT: the internal form of a value, and how it has been used.
//!
//! The encodings have the names of Redis's own forms, because tools expect them. A string is `int`, `embstr` up to 44
//! bytes, or `raw`. A hash is `listpack` while it is compact and none of its fields expires, otherwise `hashtable`. A
//! list is `listpack` or `quicklist`, as in Redis. A set is `intset`, `listpack` or `hashtable`. A sorted set is
//! `listpack` while it is compact, otherwise `skiplist`.
//!
//! VERSION and REVISION exist only in Larder: VERSION is what `SET … IFVER` compares, REVISION counts the writes of the
//! key.
//!
//! FREQ answers under every eviction policy. Redis does so only under LFU, where entries count their uses. Under the other
//! policies, it is the key's share of the commands that were sampled lately.
//!
//! OBJECT does not count as a use of the key. A spilled value is read from disk only if its form cannot be determined
//! otherwise.
//!
//! Source: behaviour of Valkey 9.1 `object.c`.

use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::index::entry::Stored;
use keyspace::{FoundKey, Kind, Str, Value};
use std::ops::ControlFlow;
use values::list::{End, List};
use values::set::SetForm;

/// Longest string that Redis keeps in one block with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

const HELP: [&str; 15] = [
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    The form in which the value of <key> lies in memory.",
    "FREQ <key>",
    "    How often <key> is used: 0 to 255, compared with other keys.",
    "IDLETIME <key>",
    "    Seconds since the last use of <key>. Needs a maxmemory-policy other than LFU.",
    "REFCOUNT <key>",
    "    Always 1: values are not shared.",
    "REVISION <key>",
    "    How many batches have written <key> since it came to be.",
    "VERSION <key>",
    "    The version at which <key> was last written, as SET ... IFVER takes it.",
    "HELP",
    "    Print this help.",
];

const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    keys: Keys::Range { first: 2, last: 2, step: 1 },
    scope: Scope::Keys,
    group: Group::Generic,
    since: "2.2.3",
    complexity: "O(1)",
    summary: "",
    syntax: "key",
    handler: help,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "object",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    summary: "Returns facts about the value of a key.",
    syntax: "",
    handler: help,
    subcommands: &[
        Spec {
            name: "encoding",
            touches: Touches::keys(&[KeyUse::RO]),
            summary: "Returns the encoding of a key's value in memory.",
            handler: encoding,
            ..ROW
        },
        Spec {
            name: "freq",
            touches: Touches::keys(&[KeyUse::RO]),
            since: "4.0.0",
            summary: "Returns how often a key is used, as a number from 0 to 255.",
            handler: frequency,
            ..ROW
        },
        Spec {
            name: "help",
            arity: Arity::Exactly(2),
            flags: Flags::LOADING.and(Flags::STALE),
            keys: Keys::None,
            scope: Scope::Nothing,
            since: "6.2.0",
            summary: "Returns what the subcommands do.",
            syntax: "",
            handler: help,
            ..ROW
        },
        Spec {
            name: "idletime",
            touches: Touches::keys(&[KeyUse::RO]),
            summary: "Returns the seconds since a key was last used.",
            handler: idle_time,
            ..ROW
        },
        Spec {
            name: "refcount",
            touches: Touches::keys(&[KeyUse::RO]),
            summary: "Returns the number of references to a key's value, which is 1.",
            handler: reference_count,
            ..ROW
        },
        Spec {
            name: "revision",
            since: "larder 0.1",
            summary: "Returns how many batches have written a key since it was created.",
            handler: revision,
            ..ROW
        },
        Spec {
            name: "version",
            since: "larder 0.1",
            summary: "Returns the version at which a key was last written, for SET ... IFVER.",
            handler: version,
            ..ROW
        },
    ],
    ..ROW
}];

fn help(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.array(HELP.len());
    for line in HELP {
        call.reply.simple(line);
    }
    Ok(Flow::Done)
}

/// Replies with what `answer` writes about the key, or with null if there is none.
fn about(
    call: &mut Call<'_>,
    answer: impl FnOnce(&mut Call<'_>, FoundKey) -> Result<(), Error>,
) -> Result<Flow, Error> {
    match call.tx.peek(call.arg(2)) {
        Some(found) => answer(call, found)?,
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

fn encoding(call: &mut Call<'_>) -> Result<Flow, Error> {
    about(call, |call, found| {
        let entry = call.tx.entry(found);
        let name = match (entry.kind(), entry.stored()) {
            (Kind::String, Stored::Int(_)) => "int",
            (Kind::String, Stored::Inline(_) | Stored::Spilled) if entry.value_bytes() <= EMBEDDED_BYTES_MAX => {
                "embstr"
            }
            (Kind::String | Kind::Json | Kind::Bloom, _) => "raw",
            (Kind::Hash, _) => hash_encoding(call)?,
            (Kind::List, _) => list_encoding(call)?,
            (Kind::Set, _) => set_encoding(call)?,
            (Kind::SortedSet, _) => sorted_set_encoding(call)?,
            (Kind::Stream, _) => "stream",
            (Kind::Queue, _) => "queue",
            (Kind::NameBlock, _) => unreachable!("clients see no key of this type"),
        };
        call.reply.bulk(name.as_bytes());
        Ok(())
    })
}

fn hash_encoding(call: &mut Call<'_>) -> Result<&'static str, Error> {
    let key = call.arg(2);
    Ok(match call.tx.peek_value(key)? {
        Some(Stored::Boxed(Value::Hash(hash))) if hash.is_compact() && !hash.has_expiries() => "listpack",
        _ => "hashtable",
    })
}

/// In Redis a list is a `listpack` while it fits one, according to `list-max-listpack-size`: a number of elements if
/// positive, otherwise -1 to -5 for 4 KiB to 64 KiB.
fn list_encoding(call: &mut Call<'_>) -> Result<&'static str, Error> {
    let limit = call.host.setting("list-max-listpack-size").and_then(|text| text.parse().ok()).unwrap_or(-2i64);
    let (count_max, bytes_max) = match limit {
        ..0 => (usize::MAX, (4 << 10) << (limit.unsigned_abs().clamp(1, 5) - 1)),
        _ => (limit.max(1) as usize, 8 << 10),
    };
    let fits = |list: &List| {
        let mut bytes = PACKED_FRAME_BYTES;
        let is_beyond = |element: Str<'_>| {
            bytes += packed_bytes(element);
            if bytes <= bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        list.len() <= count_max && list.walk(End::Front, 0..list.len(), is_beyond).is_none()
    };
    let key = call.arg(2);
    Ok(match call.tx.peek_value(key)? {
        Some(Stored::Boxed(Value::List(list))) if fits(list) => "listpack",
        _ => "quicklist",
    })
}

/// Bytes of a listpack without its elements.
const PACKED_FRAME_BYTES: usize = 7;

/// Bytes of an element in a listpack.
fn packed_bytes(element: Str<'_>) -> usize {
    let bytes = match element {
        Str::Int(0..=127) => 1,
        Str::Int(-4_096..=4_095) => 2,
        Str::Int(-0x8000..=0x7fff) => 3,
        Str::Int(-0x80_0000..=0x7f_ffff) => 4,
        Str::Int(-0x8000_0000..=0x7fff_ffff) => 5,
        Str::Int(_) => 9,
        Str::Bytes(bytes) => match bytes.len() {
            short @ ..64 => 1 + short,
            middling @ ..4_096 => 2 + middling,
            long => 5 + long,
        },
    };
    // The length follows the element, seven bits in each byte.
    bytes + bytes.bit_width().div_ceil(7) as usize
}

fn set_encoding(call: &mut Call<'_>) -> Result<&'static str, Error> {
    let key = call.arg(2);
    Ok(match call.tx.peek_value(key)? {
        Some(Stored::Boxed(Value::Set(set))) => match set.form() {
            SetForm::Ints => "intset",
            SetForm::Packed => "listpack",
            SetForm::Large => "hashtable",
        },
        _ => unreachable!("the key was found to be a set"),
    })
}

fn sorted_set_encoding(call: &mut Call<'_>) -> Result<&'static str, Error> {
    let key = call.arg(2);
    Ok(match call.tx.peek_value(key)? {
        Some(Stored::Boxed(Value::SortedSet(set))) if set.is_compact() => "listpack",
        _ => "skiplist",
    })
}

fn frequency(call: &mut Call<'_>) -> Result<Flow, Error> {
    about(call, |call, found| {
        let clock = call.tx.clock();
        let count = match clock.frequency {
            Some(_) => clock.frequency_of(call.tx.entry(found).access()),
            None => call.host.hot_keys().share(call.tx.db(), call.arg(2)),
        };
        call.reply.integer(i64::from(count));
        Ok(())
    })
}

fn idle_time(call: &mut Call<'_>) -> Result<Flow, Error> {
    about(call, |call, found| {
        let clock = call.tx.clock();
        if clock.frequency.is_some() {
            return Err(Error::text(
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
        let seconds = clock.idle_seconds(call.tx.entry(found).access());
        call.reply.integer(seconds as i64);
        Ok(())
    })
}

fn reference_count(call: &mut Call<'_>) -> Result<Flow, Error> {
    about(call, |call, _| {
        call.reply.integer(1);
        Ok(())
    })
}

fn revision(call: &mut Call<'_>) -> Result<Flow, Error> {
    about(call, |call, found| {
        let revision = call.tx.entry(found).revision();
        assert!(0 < revision, "a key that is there was written at least once");
        call.reply.integer(i64::from(revision));
        Ok(())
    })
}

fn version(call: &mut Call<'_>) -> Result<Flow, Error> {
    about(call, |call, found| {
        let version = call.tx.entry(found).version();
        assert!(0 < version.0, "0 is what an absent key has");
        call.reply.integer(version.0 as i64);
        Ok(())
    })
}
