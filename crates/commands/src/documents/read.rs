//! Commands that read JSON documents.

use super::access::{
    MayLack, dialect, fetch_all, no_path, optional_path, parse_path, put_number, read_each, type_name,
};
use super::format::{Expansion, ensure_resp3, is_format};
use crate::repetition::RepetitionGuard;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::loadable::ResultLimit;
use json::{Document, Layout, Node, Number, Path, RESULT_BYTES_MAX, Type, unquote};
use keyspace::Stop;
use std::borrow::Cow;
use std::collections::BTreeSet;
use wire::reply::{Protocol, Reply};

/// The text of the first selected value, or of an array of all.
fn selected<'a>(
    document: &'a Document<'a>,
    path: &Path,
    is_first_only: bool,
    limit: ResultLimit<'_>,
) -> Result<Option<Cow<'a, [u8]>>, Error> {
    let nodes = path.select(document)?;
    if is_first_only {
        return Ok(nodes.first().map(|node| node.text().into()));
    }
    let mut parts: Vec<&[u8]> = vec![b"["];
    parts.extend(nodes.iter().flat_map(|node| [b",", node.text()]).skip(1));
    parts.push(b"]");
    limit.ensure_memory(parts.iter().map(|part| part.len()).sum())?;
    Ok(Some(parts.concat().into()))
}

/// An object with a member for each path. If one path is JSONPath, all members are arrays.
fn selected_by_path(
    document: &Document<'_>,
    paths: &[(&[u8], Path)],
    mut limit: ResultLimit<'_>,
) -> Result<Vec<u8>, Error> {
    let (mut out, mut seen, is_legacy) = (Vec::new(), BTreeSet::new(), paths.iter().all(|(_, path)| path.is_legacy()));
    for (text, path) in paths.iter().filter(|(text, _)| seen.insert(*text)) {
        out.push(if out.is_empty() { b'{' } else { b',' });
        out.extend(json::quote(&String::from_utf8_lossy(text)));
        out.push(b':');
        let member = selected(document, path, is_legacy, limit)?.ok_or_else(|| no_path(text))?;
        limit.ensure_growth(out.len() + member.len())?;
        out.extend_from_slice(&member);
        if RESULT_BYTES_MAX < out.len() {
            return Err(json::Error::TooCostly.into());
        }
    }
    out.push(b'}');
    Ok(out)
}

/// Replies with an array of the selected values for each path.
fn put_expanded(
    reply: &mut Reply<'_>,
    document: &Document<'_>,
    paths: &[(&[u8], Path)],
    expansion: Expansion,
) -> Result<Flow, Error> {
    let mut left_bytes = RESULT_BYTES_MAX;
    reply.array(paths.len());
    for (_, path) in paths {
        let nodes = path.select(document)?;
        reply.array(nodes.len());
        for node in nodes {
            left_bytes = left_bytes.checked_sub(node.text().len()).ok_or(json::Error::TooCostly)?;
            expansion.put(reply, node);
        }
    }
    Ok(Flow::Done)
}

/// JSON.GET
pub(super) fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    /// A parsed path is many times larger than its text.
    const PATHS_BYTES_MAX: usize = 1 << 20;
    let (mut layout, mut paths, mut paths_bytes) = (Layout::default(), Vec::new(), 0);
    let (mut args, mut expansion) = (call.args.iter().skip(2).peekable(), None);
    while let Some(arg) = args.next() {
        let options = [("INDENT", &mut layout.indent), ("NEWLINE", &mut layout.newline), ("SPACE", &mut layout.space)];
        match options.into_iter().find(|(name, _)| arg.eq_ignore_ascii_case(name.as_bytes())) {
            Some((_, option)) => *option = args.next().ok_or(Error::Syntax)?,
            None if arg.eq_ignore_ascii_case(b"NOESCAPE") => {}
            None if arg.eq_ignore_ascii_case(b"FORMAT") && args.peek().is_some_and(|word| is_format(word)) => {
                expansion = Expansion::parse(args.next().unwrap_or_default(), b"STRING")?;
                // Redis ignores the option in RESP2 if it follows a path.
                match ensure_resp3(&call.reply) {
                    Err(_) if !paths.is_empty() => expansion = None,
                    checked => checked?,
                }
            }
            None if PATHS_BYTES_MAX < paths_bytes => return Err(json::Error::TooCostly.into()),
            None => {
                paths_bytes += arg.len();
                paths.push((arg, parse_path(call, arg)?));
            }
        }
    }
    let limit = call.result_limit();
    let Some(document) = call.tx.document(call.args.at(1))?.map(Document::new) else {
        call.reply.null();
        return Ok(Flow::Done);
    };
    if let Some(expansion) = expansion {
        if paths.is_empty() {
            paths.push((b"$", Path::parse(b"$")?));
        }
        return put_expanded(&mut call.reply, &document, &paths, expansion);
    }
    let text = match &paths[..] {
        [] => document.root().text().into(),
        [(text, path)] => selected(&document, path, path.is_legacy(), limit)?.ok_or_else(|| no_path(text))?,
        paths => selected_by_path(&document, paths, limit)?.into(),
    };
    // A result above the limit has its own error.
    limit.ensure_memory(Some(layout.printed_bytes(&text)).filter(|bytes| *bytes <= RESULT_BYTES_MAX).unwrap_or(0))?;
    call.reply.bulk(&layout.print(&text)?);
    Ok(Flow::Done)
}

/// JSON.GETVER
pub(super) fn getver(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, path) = (call.arg(1), parse_path(call, optional_path(call, 3)?)?);
    let version = call.tx.peek(key).map_or(0, |found| call.tx.entry(found).version().0);
    let limit = call.result_limit();
    let document = call.tx.document(key)?.map(Document::new);
    match document.as_ref().map_or(Ok(None), |document| selected(document, &path, path.is_singular(), limit))? {
        Some(text) => {
            call.reply.array(2);
            call.reply.bulk(&text);
            call.reply.integer(version as i64);
        }
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// JSON.MGET
pub(super) fn mget(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (args, last) = (call.args, call.arg_count() - 1);
    let (keys, path) = (|| (1..last).map(|index| args.at(index)), parse_path(call, args.at(last))?);
    fetch_all(call, keys())?;
    let limit = call.result_limit();
    call.reply.array(last - 1);
    let (mut guard, mut excess) = (RepetitionGuard::new(&call.reply), 0);
    for key in keys() {
        guard.check(&call.reply, keys())?;
        let document = match call.tx.document(key) {
            Err(Stop::WrongType) => None,
            text => text?.map(|text| Document::following(text, excess)),
        };
        match document.as_ref().map_or(Ok(None), |document| selected(document, &path, path.is_legacy(), limit))? {
            Some(text) => call.reply.bulk(&text),
            None => call.reply.null(),
        }
        excess = document.as_ref().map_or(excess, Document::excess_work);
    }
    Ok(Flow::Done)
}

/// Replies with what `put` writes for values of any type. Returns false, without a reply, if a legacy path selects nothing.
fn describe(
    reply: &mut Reply<'_>,
    text: &[u8],
    path: &Path,
    put: impl Fn(&mut Reply<'_>, Node<'_>),
) -> Result<bool, Error> {
    let document = Document::new(text);
    let mut nodes = path.select(&document)?;
    if path.is_legacy() {
        nodes.truncate(1);
    } else {
        reply.array(nodes.len());
    }
    for node in &nodes {
        put(reply, *node);
    }
    Ok(!path.is_legacy() || !nodes.is_empty())
}

/// JSON.TYPE
pub(super) fn type_of(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (dialect, path, reply) = (dialect(call), parse_path(call, optional_path(call, 3)?)?, &mut call.reply);
    if reply.protocol() == Protocol::Resp3 {
        reply.array(1);
    }
    let put = |text| describe(reply, text, &path, |reply, node| reply.bulk(type_name(node, dialect).as_bytes()));
    if !call.tx.document(call.args.at(1))?.map_or(Ok(false), put)? {
        reply.null();
    }
    Ok(Flow::Done)
}

/// JSON.RESP
pub(super) fn resp(call: &mut Call<'_>) -> Result<Flow, Error> {
    let path = optional_path(call, 3)?;
    let parsed = parse_path(call, path);
    match call.tx.document(call.args.at(1))? {
        Some(text) if describe(&mut call.reply, text, &parsed?, put_resp)? => {}
        Some(_) => return Err(no_path(path)),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

fn put_resp(reply: &mut Reply<'_>, node: Node<'_>) {
    match node.kind() {
        Type::Null => reply.null(),
        Type::Boolean => reply.simple_bytes(node.text()),
        Type::Number => put_number(reply, node.number().unwrap_or(Number::Integer(0))),
        Type::String => reply.bulk(&unquote(node.text())),
        Type::Array => {
            reply.array(1 + node.children().count());
            reply.simple("[");
            node.children().for_each(|element| put_resp(reply, element));
        }
        Type::Object => {
            reply.array(1 + 2 * node.children().count());
            reply.simple("{");
            for member in node.children() {
                reply.bulk(&unquote(member.name()));
                put_resp(reply, member);
            }
        }
    }
}

/// JSON.DEBUG MEMORY
pub(super) fn memory(call: &mut Call<'_>) -> Result<Flow, Error> {
    let path_text = call.args.nth(3).unwrap_or(b".");
    let (path, reply) = (parse_path(call, path_text)?, &mut call.reply);
    match call.tx.document(call.args.at(2))? {
        Some(text) if describe(reply, text, &path, |reply, node| reply.count(node.text().len()))? => {}
        Some(_) => return Err(no_path(path_text)),
        None if path.is_legacy() => reply.integer(0),
        None => reply.array(0),
    }
    Ok(Flow::Done)
}

fn put_length(reply: &mut Reply<'_>, node: Node<'_>) -> Result<(), Error> {
    reply.count(if node.is_container() { node.children().count() } else { unquote(node.text()).len() });
    Ok(())
}

/// The path, or the root. As in Redis, further arguments are ignored.
fn first_path<'c>(call: &Call<'c>) -> &'c [u8] {
    call.args.nth(2).unwrap_or(b".")
}

/// JSON.STRLEN
pub(super) fn strlen(call: &mut Call<'_>) -> Result<Flow, Error> {
    read_each(call, first_path(call), Type::String, MayLack::Key, put_length)
}

/// JSON.ARRLEN
pub(super) fn arrlen(call: &mut Call<'_>) -> Result<Flow, Error> {
    read_each(call, first_path(call), Type::Array, MayLack::Key, put_length)
}

/// JSON.OBJLEN
pub(super) fn objlen(call: &mut Call<'_>) -> Result<Flow, Error> {
    read_each(call, first_path(call), Type::Object, MayLack::KeyOrPath, put_length)
}

/// JSON.OBJKEYS
pub(super) fn objkeys(call: &mut Call<'_>) -> Result<Flow, Error> {
    read_each(call, first_path(call), Type::Object, MayLack::KeyOrPath, |reply, object| {
        reply.array(object.children().count());
        object.children().for_each(|member| reply.bulk(&unquote(member.name())));
        Ok(())
    })
}
