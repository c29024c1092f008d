//! Converts between RabbitMQ's regular expressions and key patterns (globs). Each stands for a set of names.
//!
//! Invariant: a result never matches a name that its source does not match. What cannot be converted is left out.
//!
//! Names are not empty, and contain no line feed, because RabbitMQ removes those. So `.` matches every byte.

use base::glob::{Case, glob_matches};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Maximum number of globs for one regular expression.
const GLOBS_MAX: usize = 256;
/// Longest regular expression that is converted.
const REGEX_BYTES_MAX: usize = 4096;

/// A part of a glob.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// One of these bytes, which are sorted.
    OneOf(Vec<u8>),
    /// Any byte.
    Any,
    /// Any bytes, also none.
    Star,
    /// `^`; only while a regular expression is converted.
    Start,
    /// `$`; likewise.
    End,
}

impl Token {
    fn of_bytes(bytes: Vec<u8>) -> Token {
        let is_any = (0..=u8::MAX).all(|byte| byte == b'\n' || bytes.contains(&byte));
        if is_any { Token::Any } else { Token::OneOf(bytes) }
    }

    /// Whether this matches one byte, and does so wherever `other` matches.
    fn covers(&self, other: &Token) -> bool {
        match (self, other) {
            (Token::Any, Token::Any | Token::OneOf(_)) => true,
            (Token::OneOf(own), Token::OneOf(other)) => other.iter().all(|byte| own.contains(byte)),
            _ => false,
        }
    }
}

/// A pattern for names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Glob(Vec<Token>);

impl Glob {
    fn new(mut tokens: Vec<Token>) -> Glob {
        tokens.dedup_by(|one, other| *one == Token::Star && *other == Token::Star);
        match tokens[..] {
            [Token::Any, Token::Star] | [Token::Star, Token::Any] | [Token::Star, Token::Any, Token::Star] => {
                Glob(vec![Token::Star])
            }
            _ => Glob(tokens),
        }
    }

    /// Parses a key pattern. Returns `None` if it has a set that is empty or not closed.
    pub fn parse(mut text: &[u8]) -> Option<Glob> {
        let mut tokens = Vec::new();
        while let Some(first) = text.first() {
            let bytes = match first {
                b'\\' => text.len().min(2),
                b'[' => {
                    let mut at = 1;
                    while *text.get(at)? != b']' {
                        at += if text[at] == b'\\' { 2 } else { 1 };
                    }
                    // In `[a-]`, the bracket is the end of a range.
                    (!text[..at].ends_with(b"-") || text[..at].ends_with(b"\\-")).then_some(at + 1)?
                }
                _ => 1,
            };
            let (token, rest) = text.split_at(bytes);
            let matching: Vec<u8> =
                (0..=u8::MAX).filter(|byte| glob_matches(token, &[*byte], Case::Sensitive)).collect();
            if matching.is_empty() {
                return None;
            }
            tokens.push(if token == b"*" { Token::Star } else { Token::of_bytes(matching) });
            text = rest;
        }
        (!tokens.is_empty()).then(|| Glob::new(tokens))
    }

    /// Whether it matches every name.
    pub fn is_everything(&self) -> bool {
        self.0 == [Token::Star]
    }

    /// For each number of tokens, whether that many can match all of `text`.
    fn progress(&self, text: &[Token]) -> Vec<bool> {
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;
        self.skip_stars(&mut reached);
        for next in text {
            let before = std::mem::replace(&mut reached, vec![false; self.0.len() + 1]);
            for (at, token) in self.0.iter().enumerate().filter(|(at, _)| before[*at]) {
                reached[at] |= *token == Token::Star;
                reached[at + 1] |= token.covers(next);
            }
            self.skip_stars(&mut reached);
        }
        reached
    }

    fn skip_stars(&self, reached: &mut [bool]) {
        for (at, token) in self.0.iter().enumerate() {
            reached[at + 1] |= reached[at] && *token == Token::Star;
        }
    }

    /// Whether it certainly matches every name that `other` matches.
    fn covers(&self, other: &Glob) -> bool {
        self.progress(&other.0)[self.0.len()]
    }

    /// Whether it matches a name.
    pub fn matches(&self, name: &[u8]) -> bool {
        self.covers(&Glob(literal(name)))
    }

    /// Whether it may match `prefix` followed by a name without matching that name alone.
    pub fn depends_on_prefix(&self, prefix: &[u8]) -> bool {
        let (before, after) = (self.progress(&[]), self.progress(&literal(prefix)));
        before.iter().zip(&after).any(|(before, after)| *after && !before)
    }

    /// As a key pattern. Returns `None` if it needs a byte that an ACL file cannot have in a selector.
    pub fn to_pattern(&self) -> Option<String> {
        let escaped = |bytes: &[u8], special: &[u8]| {
            let mut text = String::new();
            for byte in bytes {
                if !byte.is_ascii_graphic() || b"()".contains(byte) {
                    return None;
                }
                text.extend(special.contains(byte).then_some('\\').into_iter().chain([char::from(*byte)]));
            }
            Some(text)
        };
        let token = |token: &Token| match token {
            Token::OneOf(bytes) if bytes.len() == 1 => escaped(bytes, b"*?[]\\"),
            Token::OneOf(bytes) => {
                let listed = escaped(bytes, b"^-[]\\").map(|text| format!("[{text}]"));
                listed.or_else(|| Some(format!("[^{}]", escaped(&complement(bytes), b"^-[]\\")?)))
            }
            Token::Any => Some("?".to_owned()),
            _ => Some("*".to_owned()),
        };
        self.0.iter().map(token).collect()
    }

    fn to_regex(&self) -> String {
        let escaped = |byte: &u8| match char::from(*byte) {
            letter if letter.is_ascii_graphic() => regex_syntax::escape(&letter.to_string()),
            _ => format!("\\x{byte:02x}"),
        };
        let all = |bytes: &[u8]| bytes.iter().map(escaped).collect::<String>();
        let token = |token: &Token| match token {
            Token::OneOf(bytes) if bytes.len() == 1 => all(bytes),
            Token::OneOf(bytes) if bytes.len() <= 128 => format!("[{}]", all(bytes)),
            Token::OneOf(bytes) => format!("[^{}]", all(&complement(bytes))),
            Token::Any => ".".to_owned(),
            _ => ".*".to_owned(),
        };
        self.0.iter().map(token).collect()
    }
}

fn literal(bytes: &[u8]) -> Vec<Token> {
    bytes.iter().map(|byte| Token::OneOf(vec![*byte])).collect()
}

fn complement(bytes: &[u8]) -> Vec<u8> {
    (0..=u8::MAX).filter(|byte| !bytes.contains(byte)).collect()
}

/// Converts a permission of RabbitMQ, which may match any part of a name. Also returns whether nothing was left out.
pub fn from_regex(regex: &str) -> (Vec<Glob>, bool) {
    // RabbitMQ takes this for `^$`.
    if regex.is_empty() {
        return (Vec::new(), true);
    }
    let parse = || ParserBuilder::new().unicode(false).utf8(false).build().parse(regex).ok();
    let Some(hir) = is_portable(regex).then(parse).flatten() else { return (Vec::new(), false) };
    let (mut globs, mut is_exact) = (Vec::new(), true);
    for tokens in expand(&hir, &mut is_exact) {
        let (head, inner) =
            tokens.strip_prefix(&[Token::Start]).map_or((Some(Token::Star), &tokens[..]), |rest| (None, rest));
        let (tail, inner) = inner.strip_suffix(&[Token::End]).map_or((Some(Token::Star), inner), |rest| (None, rest));
        if inner.contains(&Token::Start) || inner.contains(&Token::End) {
            is_exact = false;
        } else {
            globs.push(Glob::new(head.into_iter().chain(inner.iter().cloned()).chain(tail).collect()));
        }
    }
    globs.retain(|glob| !glob.0.is_empty());
    let globs = without_covered(globs);
    let is_everything = globs.iter().any(Glob::is_everything);
    (globs, is_exact || is_everything)
}

/// Whether a regular expression has only syntax that means the same in PCRE, which RabbitMQ uses, and in the parser here.
fn is_portable(regex: &str) -> bool {
    let (mut bytes, mut is_in_set, mut last) = (regex.bytes(), false, 0);
    while let Some(byte) = bytes.next() {
        let is_known = match byte {
            b'\\' => bytes.next().is_some_and(|next| {
                next == b'd' || (next == b'w' && !is_in_set) || (next.is_ascii_punctuation() && !b"<>".contains(&next))
            }),
            // Nested sets, a bracket as a member, and operations on sets.
            b'[' => !std::mem::replace(&mut is_in_set, true),
            b']' => std::mem::take(&mut is_in_set) && !b"[^".contains(&last),
            b'&' | b'-' | b'~' if is_in_set => last != byte,
            _ if is_in_set => byte.is_ascii(),
            // Possessive quantifiers, flags, and counted repetitions.
            b'+' => !b"*+?".contains(&last),
            b'?' if last == b'(' => bytes.next() == Some(b':'),
            b'{' => false,
            _ => byte.is_ascii(),
        };
        if !is_known {
            return false;
        }
        last = byte;
    }
    regex.len() <= REGEX_BYTES_MAX
}

/// The alternatives of an expression. Clears `is_exact` if some are missing.
fn expand(hir: &Hir, is_exact: &mut bool) -> Vec<Vec<Token>> {
    let mut all = match hir.kind() {
        HirKind::Empty => vec![Vec::new()],
        HirKind::Literal(bytes) => vec![literal(&bytes.0)],
        HirKind::Class(class) => {
            let class = match class {
                Class::Bytes(class) => Some(class.clone()),
                Class::Unicode(class) => class.to_byte_class(),
            };
            *is_exact &= class.is_some();
            let ranges = class.iter().flat_map(regex_syntax::hir::ClassBytes::iter);
            let bytes: Vec<u8> = ranges.flat_map(|range| range.start()..=range.end()).collect();
            if bytes.is_empty() { Vec::new() } else { vec![vec![Token::of_bytes(bytes)]] }
        }
        HirKind::Look(Look::Start) => vec![vec![Token::Start]],
        HirKind::Look(Look::End) => vec![vec![Token::End]],
        HirKind::Capture(capture) => expand(&capture.sub, is_exact),
        HirKind::Alternation(parts) => parts.iter().flat_map(|part| expand(part, is_exact)).collect(),
        HirKind::Concat(parts) => parts.iter().fold(vec![Vec::new()], |heads, part| {
            let tails = expand(part, is_exact);
            *is_exact &= heads.len() * tails.len() <= GLOBS_MAX;
            let joined = heads.iter().flat_map(|head| tails.iter().map(move |tail| [&head[..], tail].concat()));
            joined.take(GLOBS_MAX).collect()
        }),
        HirKind::Repetition(repetition) if repetition.min <= 1 && repetition.max != Some(0) => {
            let mut once = expand(&repetition.sub, is_exact);
            if repetition.max.is_none() && once == [[Token::Any]] {
                return vec![if repetition.min == 0 { vec![Token::Star] } else { vec![Token::Any, Token::Star] }];
            }
            // Only `.` can be repeated in a glob.
            *is_exact &= repetition.max == Some(1);
            once.extend((repetition.min == 0).then(Vec::new));
            once
        }
        HirKind::Look(_) | HirKind::Repetition(_) => {
            *is_exact = false;
            Vec::new()
        }
    };
    *is_exact &= all.len() <= GLOBS_MAX;
    all.truncate(GLOBS_MAX);
    all
}

/// A regular expression for the names that match one of `globs`.
pub fn to_regex(globs: &[Glob]) -> String {
    if globs.iter().any(Glob::is_everything) {
        return ".*".to_owned();
    }
    match &globs.iter().map(Glob::to_regex).collect::<Vec<_>>()[..] {
        [] => "^$".to_owned(),
        [one] => format!("^{one}$"),
        several => format!("^({})$", several.join("|")),
    }
}

/// Whether `globs` certainly match every name that `others` match.
pub fn cover(globs: &[Glob], others: &[Glob]) -> bool {
    others.iter().all(|other| globs.iter().any(|glob| glob.covers(other)))
}

/// The globs of each list that the other list covers.
pub fn intersection(left: &[Glob], right: &[Glob]) -> Vec<Glob> {
    let is_in_both = |glob: &&Glob| [left, right].iter().all(|list| cover(list, std::slice::from_ref(glob)));
    without_covered(left.iter().chain(right).filter(is_in_both).cloned().collect())
}

fn without_covered(globs: Vec<Glob>) -> Vec<Glob> {
    let mut kept: Vec<Glob> = Vec::new();
    for glob in globs {
        if !cover(&kept, std::slice::from_ref(&glob)) {
            kept.retain(|other| !glob.covers(other));
            kept.push(glob);
        }
    }
    kept
}
