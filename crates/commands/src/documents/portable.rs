//! Decides whether a JSON command of a Redis or Valkey primary has the same result here, whatever the primary's release (ADR 0082).
//!
//! [`is_portable`] judges the arguments, before the command runs. The rest depends on the document, so a handler refuses the command
//! with [`INEXACT`] if its session [must be exact](engine::Session::is_exact). In doubt, a command is not portable.

use engine::error::Error;
use engine::spec::Spec;
use json::{Node, Number, Path, Type, normalize};
use std::collections::BTreeSet;
use wire::args::Args;

/// The refusal of a command that the link must not repeat.
pub(crate) const INEXACT: Error = Error::text("ERR the result may differ from the primary's");

fn is_portable_path(text: &[u8]) -> bool {
    // Servers disagree about escapes, and about a name such as `$a` or `$`.
    let is_plain = !text.contains(&b'\\') && !matches!(text, [b'$', next, ..] if !b".[".contains(next));
    is_plain && Path::parse(text).is_ok_and(|path| path.is_singular())
}

fn is_portable_value(text: &[u8], is_element: bool) -> bool {
    normalize(text).is_ok_and(|value| value.is_portable(is_element))
}

fn is_portable_pair(path: &[u8], value: &[u8]) -> bool {
    is_portable_path(path) && is_portable_value(value, path.ends_with(b"]"))
}

/// Whether the arguments of a JSON command that writes mean the same to every server.
pub fn is_portable(spec: &Spec, args: &Args<'_>) -> bool {
    let rest: Vec<&[u8]> = args.iter().skip(2).collect();
    let is_condition = |word: &&[u8]| word.eq_ignore_ascii_case(b"nx") || word.eq_ignore_ascii_case(b"xx");
    let are_elements = |values: &[&[u8]]| values.iter().all(|value| is_portable_value(value, true));
    match (spec.name.trim_start_matches("json."), &rest[..]) {
        ("set" | "merge", [path, value, options @ ..]) => {
            is_portable_pair(path, value) && options.iter().all(is_condition)
        }
        // Redis selects the values of all triples before it changes any.
        ("mset", _) => {
            let (mut keys, mut triples) = (BTreeSet::new(), (1..args.count()).step_by(3));
            args.count() % 3 == 1
                && triples.all(|at| keys.insert(args.at(at)) && is_portable_pair(args.at(at + 1), args.at(at + 2)))
        }
        ("arrappend", [path, values @ ..]) | ("arrinsert", [path, _, values @ ..]) => {
            is_portable_path(path) && are_elements(values)
        }
        ("arrtrim", [path, ends @ ..]) => is_portable_path(path) && ends.iter().all(|end| !end.starts_with(b"-")),
        ("numincrby" | "nummultby", [path, operand]) => {
            is_portable_pair(path, operand) && Number::parse(operand).is_some_and(Number::is_portable_integer)
        }
        ("del" | "forget" | "clear" | "arrpop", []) | ("strappend", [_]) => true,
        ("del" | "forget" | "clear" | "toggle", [path]) | ("arrpop", [path, ..]) | ("strappend", [path, _]) => {
            is_portable_path(path)
        }
        _ => false,
    }
}

/// Refuses a selection that may differ: Redis takes a negative index before an array for its first element.
pub(super) fn ensure_selection(path: &Path, nodes: &[Node<'_>]) -> Result<(), Error> {
    if nodes.is_empty() && path.has_negative_index() { Err(INEXACT) } else { Ok(()) }
}

/// Refuses to change an array through this element if it is a float. Redis may then change the precision of all elements.
pub(super) fn ensure_no_float(element: Option<Node<'_>>) -> Result<(), Error> {
    let is_element = |node: &Node<'_>| !node.is_root() && node.name().is_empty();
    match element.filter(is_element).and_then(Node::number) {
        Some(Number::Float(_)) => Err(INEXACT),
        _ => Ok(()),
    }
}

/// Refuses to clear a scalar. Valkey also clears strings and booleans.
pub(super) fn ensure_clearable(node: Node<'_>) -> Result<(), Error> {
    if node.is_container() || node.kind() == Type::Null { Ok(()) } else { Err(INEXACT) }
}
