//! Completion, hints and help at the prompt. All come from the command table of this program, not from the server.

use super::input::split;
use commands::groups::table;
use engine::spec::Spec;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use std::borrow::Cow;
use std::collections::BTreeSet;

const OVERVIEW: &str = "\
HELP COMMAND describes a command, and HELP @GROUP those of a group. Tab completes, and Ctrl-R searches the history.
Ctrl-C ends a subscription or a blocked command. CLEAR clears the screen. QUIT or Ctrl-D leaves.
";

/// The editor's helper.
pub(super) struct Assistant;

/// The arguments that may follow. Unlike a plain string, the arrow key does not insert them.
pub(super) struct Syntax(String);

/// The row that `words` begin with, and the number of words in its name.
fn row_of(words: &[&[u8]]) -> Option<(&'static Spec, usize)> {
    let top = table().find(words.first()?)?.spec;
    Some(words.get(1).and_then(|name| top.subcommand(name)).map_or((top, 1), |sub| (sub, 2)))
}

/// The words that may follow `words`, in uppercase.
fn candidates(words: &[&[u8]]) -> BTreeSet<String> {
    let upper = |spec: &Spec| spec.name.to_ascii_uppercase();
    match row_of(words) {
        None if words.is_empty() || (words.len() == 1 && words[0].eq_ignore_ascii_case(b"help")) => {
            table().all().iter().copied().map(upper).collect()
        }
        None => BTreeSet::new(),
        Some((spec, _)) if words.len() == 1 && !spec.subcommands.is_empty() => {
            spec.subcommands.iter().map(upper).collect()
        }
        Some((spec, _)) => {
            let is_token = |word: &&str| word.contains(char::is_uppercase) && !word.contains(char::is_lowercase);
            spec.syntax.split([' ', '[', ']', '<', '>', '|']).filter(is_token).map(str::to_owned).collect()
        }
    }
}

/// The syntax after the required arguments among `words`.
fn remaining_syntax(words: &[&[u8]]) -> Option<&'static str> {
    let (spec, name_count) = row_of(words)?;
    let mut rest = spec.syntax;
    for _ in name_count..words.len() {
        if !rest.starts_with(['[', '<']) {
            rest = rest.split_once(' ')?.1;
        }
    }
    Some(rest).filter(|rest| !rest.is_empty())
}

/// The text of HELP with these arguments.
pub(super) fn help(words: &[&[u8]]) -> String {
    let describe = |parent: &str, spec: &Spec| {
        let usage = format!("{parent} {} {}", spec.name.to_ascii_uppercase(), spec.syntax);
        format!("{}\n    {}\n", usage.trim(), spec.summary)
    };
    let Some(first) = words.first() else {
        let groups: BTreeSet<&str> = table().all().iter().map(|spec| spec.group.name()).collect();
        return format!("{OVERVIEW}Groups: @{}\n", Vec::from_iter(groups).join(" @"));
    };
    let name = String::from_utf8_lossy(first).to_ascii_uppercase();
    let text: String = match (name.strip_prefix('@'), row_of(words)) {
        (Some(group), _) => {
            let members = table().all().iter().filter(|spec| spec.group.name().eq_ignore_ascii_case(group));
            members.map(|spec| describe("", spec)).collect()
        }
        (None, Some((spec, _))) if !spec.subcommands.is_empty() => {
            spec.subcommands.iter().map(|sub| describe(&name, sub)).collect()
        }
        (None, Some((spec, name_count))) => describe(if name_count == 2 { &name } else { "" }, spec),
        (None, None) => String::new(),
    };
    if text.is_empty() { "There is no such command or group. HELP lists the groups.\n".to_owned() } else { text }
}

impl Completer for Assistant {
    type Candidate = String;

    fn complete(&self, line: &str, position: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let start = line[..position].rfind(' ').map_or(0, |space| space + 1);
        let Ok(before) = split(&line.as_bytes()[..start]) else { return Ok((start, Vec::new())) };
        let typed = &line[start..position];
        let (prefix, is_lowercase) = (typed.to_ascii_uppercase(), typed.contains(char::is_lowercase));
        let all = candidates(&before.args(b"").iter().collect::<Vec<_>>());
        let found = all.into_iter().filter(|word| word.starts_with(&prefix));
        Ok((start, found.map(|word| if is_lowercase { word.to_ascii_lowercase() } else { word }).collect()))
    }
}

impl Hinter for Assistant {
    type Hint = Syntax;

    fn hint(&self, line: &str, position: usize, _: &Context<'_>) -> Option<Syntax> {
        let ranges = split(line.as_bytes()).ok().filter(|_| position == line.len())?;
        let rest = remaining_syntax(&ranges.args(b"").iter().collect::<Vec<_>>())?;
        Some(Syntax(format!("{}{rest}", if line.ends_with(' ') { "" } else { " " })))
    }
}

impl Hint for Syntax {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Highlighter for Assistant {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        format!("\x1b[2m{hint}\x1b[0m").into()
    }
}

impl Validator for Assistant {}

impl Helper for Assistant {}
