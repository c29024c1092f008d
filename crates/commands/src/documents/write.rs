//! Commands that set and remove JSON values of any type.

use super::access::{NO_KEY, dialect, fetch_all, optional_path, parse_path, parse_value, store, store_splices};
use super::portable::{INEXACT, ensure_clearable, ensure_no_float, ensure_selection};
use base::number::parse_u64;
use engine::call::{Call, Flow};
use engine::error::Error;
use json::{Dialect, Document, Edits, Normalized, Path, Splice, Type, outermost};
use keyspace::{Event, Kind};
use std::collections::BTreeMap;

const NOT_ROOT: Error = Error::text("ERR new objects must be created at the root");

/// What happens to a value that exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Replace,
    Merge,
}

/// The options of JSON.SET and JSON.MERGE.
#[derive(Clone, Copy, Default)]
struct Conditions {
    /// XX or NX: whether the path must exist.
    exists: Option<bool>,
    /// IFVER. An absent key has version 0.
    version: Option<u64>,
    /// See `portable.rs`.
    is_exact: bool,
}

impl Conditions {
    fn parse(call: &Call<'_>) -> Result<Conditions, Error> {
        let (mut conditions, mut args) = (
            Conditions { is_exact: call.session.is_exact, ..Conditions::default() },
            call.args.iter().skip(4).map(<[u8]>::to_ascii_uppercase),
        );
        while let Some(option) = args.next() {
            match &option[..] {
                b"NX" | b"XX" if conditions.exists.is_none() => conditions.exists = Some(option == b"XX"),
                b"IFVER" => {
                    conditions.version = Some(parse_u64(&args.next().ok_or(Error::Syntax)?).ok_or(Error::NotInteger)?);
                }
                // Redis rounds arrays of floats to this type. Larder keeps their digits.
                b"FPHA" if matches!(args.next().as_deref(), Some(b"BF16" | b"FP16" | b"FP32" | b"FP64")) => {}
                b"FORMAT" => match args.next().as_deref() {
                    Some(b"JSON" | b"STRING") => {}
                    _ => return Err(Error::text("ERR wrong format; a value must be JSON text")),
                },
                _ => return Err(Error::Syntax),
            }
        }
        Ok(conditions)
    }

    fn allow(self, exists: bool) -> bool {
        self.exists.is_none_or(|wanted| wanted == exists)
    }
}

/// The splices that put `value` at `path`. There are none if a condition fails, or if the path has no parent.
fn placed(
    document: &Document<'_>,
    path: &Path,
    value: &Normalized,
    mode: Mode,
    conditions: Conditions,
) -> Result<Vec<Splice>, Error> {
    let (nodes, mut edits) = (path.select(document)?, Edits::new(document));
    if conditions.is_exact {
        ensure_selection(path, &nodes)?;
        ensure_no_float(nodes.first().copied())?;
    }
    if !conditions.allow(!nodes.is_empty()) {
        return Ok(Vec::new());
    }
    if nodes.is_empty() {
        edits.create(path, value)?;
    }
    for node in outermost(nodes) {
        match mode {
            Mode::Replace => edits.replace(node, value)?,
            Mode::Merge => edits.merge(node, value)?,
        }
    }
    Ok(edits.finish()?)
}

/// Returns whether it has written.
fn try_put(call: &mut Call<'_>, mode: Mode, event: &'static str) -> Result<bool, Error> {
    let (key, conditions) = (call.arg(1), Conditions::parse(call)?);
    let (path, value) = (parse_path(call, call.arg(2))?, parse_value(call, call.arg(3))?);
    let version = match call.tx.find(key).map(|found| call.tx.entry(found)) {
        Some(entry) if entry.kind() != Kind::Json => return Err(Error::WrongType),
        entry => entry.map(|entry| entry.version().0),
    };
    if let Some(wanted) = conditions.version
        && !call.meets_version(wanted == version.unwrap_or(0))?
    {
        return Ok(false);
    }
    // A spilled document is not read only to be replaced.
    if version.is_none() || path.is_root() && mode == Mode::Replace {
        if !conditions.allow(version.is_some()) {
            return Ok(false);
        }
        return if path.is_root() { store(call, key, &value.text, event).map(|()| true) } else { Err(NOT_ROOT) };
    }
    let splices = placed(&Document::new(call.tx.document(key)?.ok_or(NO_KEY)?), &path, &value, mode, conditions)?;
    store_splices(call, key, &splices, event).map(|()| !splices.is_empty())
}

fn put(call: &mut Call<'_>, mode: Mode, event: &'static str) -> Result<Flow, Error> {
    if try_put(call, mode, event)? {
        call.reply.ok();
    } else {
        call.reply.null();
    }
    Ok(Flow::Done)
}

/// JSON.SET
pub(super) fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    put(call, Mode::Replace, "json.set")
}

/// JSON.MERGE
pub(super) fn merge(call: &mut Call<'_>) -> Result<Flow, Error> {
    put(call, Mode::Merge, "json.merge")
}

/// JSON.MSET. It works on copies, because a later triple sees the earlier ones, and may still fail.
pub(super) fn mset(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.arg_count() % 3 != 1 {
        return Err(Error::text("ERR wrong number of arguments for 'json.mset' command"));
    }
    let (args, mut copies, mut bytes) = (call.args, BTreeMap::<&[u8], Vec<u8>>::new(), 0);
    fetch_all(call, args.iter().skip(1).step_by(3))?;
    let (mut excess, conditions) = (0, Conditions { is_exact: call.session.is_exact, ..Conditions::default() });
    for at in (1..args.count()).step_by(3) {
        let (key, path, value) = (args.at(at), parse_path(call, args.at(at + 1))?, parse_value(call, args.at(at + 2))?);
        let original = call.tx.document(key)?;
        let new = match copies.get(key).map(Vec::as_slice).or(original) {
            _ if path.is_root() => value.text,
            Some(old) => {
                let document = Document::following(old, excess);
                let mut splices = placed(&document, &path, &value, Mode::Replace, conditions);
                // An earlier triple may have removed the value. Redis then skips this one.
                if splices.is_err() && path.select(&document)?.is_empty() {
                    let original = Document::following(original.unwrap_or(old), document.excess_work());
                    splices = if path.select(&original)?.is_empty() { splices } else { Ok(Vec::new()) };
                }
                let splices = splices?;
                excess = document.excess_work();
                json::apply(old, &splices)
            }
            None => return Err(NOT_ROOT),
        };
        // Every copy counts, which also limits the time of the command.
        bytes += key.len() + new.len() + size_of::<Splice>();
        call.ensure_room(bytes)?;
        copies.insert(key, new);
    }
    for key in args.iter().skip(1).step_by(3) {
        let Some(new) = copies.remove(key) else { continue };
        let Some(old) = call.tx.document(key)?.map(Document::new) else {
            store(call, key, &new, "json.mset")?;
            continue;
        };
        let mut edits = Edits::new(&old);
        edits.overwrite(old.root(), new)?;
        let splices = edits.finish()?;
        store_splices(call, key, &splices, "json.mset")?;
    }
    call.reply.ok();
    Ok(Flow::Done)
}

/// JSON.DEL and JSON.FORGET
pub(super) fn del(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, path) = (call.arg(1), parse_path(call, optional_path(call, 3)?)?);
    let (dialect, is_exact) = (dialect(call), call.session.is_exact);
    let Some(text) = call.tx.document(key)? else {
        call.reply.count(0);
        return Ok(Flow::Done);
    };
    let document = Document::new(text);
    let (nodes, mut edits) = (outermost(path.select(&document)?), Edits::new(&document));
    if is_exact {
        ensure_selection(&path, &nodes)?;
    }
    let count = nodes.len();
    edits.remove(nodes.into_iter().filter(|node| !node.is_root()));
    let splices = edits.finish()?;
    // Only the brackets are left.
    let is_emptied = matches!(&splices[..], [(removed, _)] if removed.len() + 2 == text.len());
    if is_emptied && is_exact {
        return Err(INEXACT);
    } else if path.is_root() || (is_emptied && dialect == Dialect::Redis) {
        call.tx.delete(key);
        call.notify(Event::Module, "json.del", key);
    } else {
        store_splices(call, key, &splices, "json.del")?;
    }
    call.reply.count(count);
    Ok(Flow::Done)
}

/// JSON.CLEAR
pub(super) fn clear(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, path) = (call.arg(1), parse_path(call, optional_path(call, 3)?)?);
    let document = Document::new(call.tx.document(key)?.ok_or(NO_KEY)?);
    let (nodes, mut edits) = (path.select(&document)?, Edits::new(&document));
    if call.session.is_exact {
        ensure_selection(&path, &nodes)?;
        nodes.iter().copied().try_for_each(ensure_clearable)?;
    }
    for node in nodes {
        let cleared = match node.kind() {
            Type::Array if !node.is_empty() => "[]",
            Type::Object if !node.is_empty() => "{}",
            _ if node.number().is_some_and(|number| number.to_f64() != 0.0) => "0",
            _ => continue,
        };
        edits.overwrite(node, cleared.into())?;
    }
    let splices = edits.finish()?;
    store_splices(call, key, &splices, "json.clear")?;
    call.reply.count(splices.len());
    Ok(Flow::Done)
}
