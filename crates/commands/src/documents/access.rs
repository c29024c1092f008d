//! What the JSON commands share.
//!
//! With JSONPath, a reply has an element for each selected value, which is null if the value has the wrong type. With a legacy
//! path, a read replies for the first value and a write for the last one of the right type. Without one, they fail.
//!
//! Invariant: a command computes all of its splices before it changes the key.

use super::portable;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::modules::ensure_enabled;
use engine::refuse;
use json::{Dialect, Document, Edits, Node, Normalized, Number, Path, Splice, Type};
use keyspace::{Event, Kind};
use std::collections::BTreeSet;
use wire::reply::Reply;

/// A document up to this size is journaled whole. That record is its location, so spilling and checkpoints need not write it again.
const WHOLE_BYTES_MAX: usize = 4 << 10;
/// What a splice takes in the journal, apart from its new bytes.
const SPLICE_FRAME_BYTES: usize = 12;

pub(super) const NO_KEY: Error = Error::text("ERR could not perform this operation on a key that doesn't exist");

/// The dialect of the setting `json-dialect`. It does not apply to the commands of a primary.
pub(super) fn dialect(call: &Call<'_>) -> Dialect {
    if call.host.has_redis_dialect() && !call.session.is_primary { Dialect::Redis } else { Dialect::Larder }
}

pub(super) fn parse_path(call: &Call<'_>, text: &[u8]) -> Result<Path, Error> {
    Ok(Path::parse(text)?.in_dialect(dialect(call)))
}

pub(super) fn parse_value(call: &Call<'_>, text: &[u8]) -> Result<Normalized, Error> {
    Ok(json::normalize(text)?.spelled_in(dialect(call))?)
}

/// The path after the key, in a command with at most `count_max` arguments. The default is the root.
pub(super) fn optional_path<'c>(call: &Call<'c>, count_max: usize) -> Result<&'c [u8], Error> {
    if call.arg_count() <= count_max { Ok(call.args.nth(2).unwrap_or(b".")) } else { Err(Error::Syntax) }
}

/// The error for a legacy path that selects nothing.
pub(super) fn no_path(path: &[u8]) -> Error {
    let dot = if path.starts_with(b".") { "" } else { "." };
    refuse!("ERR Path '${dot}{}' does not exist", String::from_utf8_lossy(path))
}

fn kind_name(kind: Type) -> &'static str {
    match kind {
        Type::Null => "null",
        Type::Boolean => "boolean",
        Type::Number => "number",
        Type::String => "string",
        Type::Array => "array",
        Type::Object => "object",
    }
}

/// As JSON.TYPE spells it.
pub(super) fn type_name(node: Node<'_>, dialect: Dialect) -> &'static str {
    let is_integer =
        |number: Number| number.to_i64().is_some() || (dialect == Dialect::Redis && number.is_redis_integer());
    if node.number().is_some_and(is_integer) { "integer" } else { kind_name(node.kind()) }
}

fn wrong_type(expected: Type, found: Node<'_>) -> Error {
    refuse!(
        "WRONGTYPE wrong type of path value - expected {} but found {}",
        kind_name(expected),
        type_name(found, Dialect::Larder)
    )
}

/// What may be absent for a read with a legacy path. The reply is then null.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MayLack {
    Nothing,
    Key,
    KeyOrPath,
}

/// Replies with what `put` writes for the selected values of type `kind`.
pub(super) fn read_each(
    call: &mut Call<'_>,
    path_text: &[u8],
    kind: Type,
    may_lack: MayLack,
    put: impl Fn(&mut Reply<'_>, Node<'_>) -> Result<(), Error>,
) -> Result<Flow, Error> {
    let (path, reply) = (parse_path(call, path_text)?, &mut call.reply);
    let text = call.tx.document(call.args.at(1))?;
    if text.is_none() && path.is_legacy() && may_lack != MayLack::Nothing {
        reply.null();
        return Ok(Flow::Done);
    }
    let document = Document::new(text.ok_or(NO_KEY)?);
    let nodes = path.select(&document)?;
    match nodes.first() {
        _ if !path.is_legacy() => {
            reply.array(nodes.len());
            for node in nodes {
                if node.kind() == kind {
                    put(reply, node)?;
                } else {
                    reply.null();
                }
            }
        }
        Some(node) if node.kind() == kind => put(reply, *node)?,
        Some(node) => return Err(wrong_type(kind, *node)),
        None if may_lack == MayLack::KeyOrPath => reply.null(),
        None => return Err(no_path(path_text)),
    }
    Ok(Flow::Done)
}

/// The result of a change for each selected value.
pub(super) struct Results<T> {
    /// `None` for a value of the wrong type.
    pub all: Vec<Option<T>>,
    pub is_legacy: bool,
}

impl<T> Results<T> {
    /// The only result that a legacy path replies with.
    pub fn legacy(&self) -> Option<&T> {
        self.all.iter().flatten().next_back().filter(|_| self.is_legacy)
    }

    pub fn reply(&self, call: &mut Call<'_>, put: impl Fn(&mut Reply<'_>, &T)) -> Result<Flow, Error> {
        if let Some(last) = self.legacy() {
            put(&mut call.reply, last);
            return Ok(Flow::Done);
        }
        call.reply.array(self.all.len());
        for result in &self.all {
            match result {
                Some(result) => put(&mut call.reply, result),
                None => call.reply.null(),
            }
        }
        Ok(Flow::Done)
    }
}

/// Calls `change` once for each selected value of type `kind`, and stores the document.
pub(super) fn change_each<T>(
    call: &mut Call<'_>,
    path_text: &[u8],
    kind: Type,
    event: &'static str,
    change: impl Fn(&mut Edits<'_>, Node<'_>) -> Result<T, Error>,
) -> Result<Results<T>, Error> {
    let (key, path) = (call.arg(1), parse_path(call, path_text)?);
    let limit = call.result_limit();
    let text = call.tx.document(key)?.ok_or(NO_KEY)?;
    // The results can be copies of what is removed.
    limit.ensure_memory(text.len())?;
    let document = Document::new(text);
    let (mut nodes, mut edits, mut seen) = (path.select(&document)?, Edits::new(&document), BTreeSet::new());
    if call.session.is_exact {
        portable::ensure_selection(&path, &nodes)?;
    }
    if !nodes.is_sorted_by(|one, next| one.start() < next.start()) {
        nodes.retain(|node| seen.insert(node.start()));
    }
    if path.is_legacy() && nodes.iter().all(|node| node.kind() != kind) {
        return Err(nodes.first().map_or_else(|| no_path(path_text), |node| wrong_type(kind, *node)));
    }
    let all = nodes.iter().map(|node| (node.kind() == kind).then(|| change(&mut edits, *node)).transpose());
    let all = all.collect::<Result<_, _>>()?;
    let splices = edits.finish()?;
    store_splices(call, key, &splices, event)?;
    Ok(Results { all, is_legacy: path.is_legacy() })
}

/// Creates or replaces a document. The key keeps its expiry.
pub(super) fn store(call: &mut Call<'_>, key: &[u8], text: &[u8], event: &'static str) -> Result<(), Error> {
    ensure_enabled(call.host, Kind::Json)?;
    let expires = call.tx.peek(key).and_then(|found| call.tx.entry(found).expires());
    call.tx.put_image(key, Kind::Json, text, expires);
    call.notify(Event::Module, event, key);
    Ok(())
}

/// Changes a document, unless there are no splices.
pub(super) fn store_splices(
    call: &mut Call<'_>,
    key: &[u8],
    splices: &[Splice],
    event: &'static str,
) -> Result<(), Error> {
    if splices.is_empty() {
        return Ok(());
    }
    let effect_bytes = key.len() + splices.iter().map(|(_, new)| new.len() + SPLICE_FRAME_BYTES).sum::<usize>();
    call.ensure_room(effect_bytes)?;
    let old = call.tx.document(key)?.ok_or(NO_KEY)?;
    let old_bytes = old.len();
    if old_bytes <= WHOLE_BYTES_MAX {
        let text = json::apply(old, splices);
        return store(call, key, &text, event);
    }
    // The new text is made beside the old one.
    call.ensure_memory(old_bytes + 2 * effect_bytes)?;
    call.tx.splice_document(key, old_bytes, splices);
    call.notify(Event::Module, event, key);
    Ok(())
}

/// Reads the spilled documents among `keys`, or requests all of them at once.
pub(super) fn fetch_all<'k>(call: &mut Call<'_>, keys: impl Iterator<Item = &'k [u8]>) -> Result<(), Error> {
    let mut fetched = Ok(());
    for key in keys {
        if call.tx.peek(key).is_some_and(|found| call.tx.entry(found).kind() == Kind::Json) {
            fetched = fetched.and(call.tx.peek_value(key).map(drop));
        }
    }
    Ok(fetched?)
}

/// Replies with an integer if it fits, and otherwise with a double.
pub(super) fn put_number(reply: &mut Reply<'_>, number: Number) {
    match number.to_i64() {
        Some(integer) => reply.integer(integer),
        None => reply.double(number.to_f64()),
    }
}
