//! Regular expressions in filters. They never backtrack, so the work of a match is known before it begins.
//!
//! A pattern that does not compile with Unicode classes, because it is too large or has `\b`, works on bytes.

use super::query::Matching;
use crate::error::Error;
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind};

const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 256 << 10;
const NESTING_MAX: u32 = 32;
/// The work of compiling a pattern.
const COMPILE_WORK: usize = COMPILED_BYTES_MAX;
/// The work of folding the case of a class, which can span all of Unicode.
const FOLD_WORK: usize = 2 << 20;

pub(super) struct Pattern {
    pub regex: Regex,
    /// The most work for each byte of a subject.
    pub work_per_byte: usize,
}

impl Pattern {
    pub fn compile(source: &[u8], matching: Matching) -> Result<Pattern, Error> {
        let source = std::str::from_utf8(source).ok().filter(|source| source.len() <= PATTERN_BYTES_MAX);
        let source = source.ok_or(Error::Pattern)?;
        let anchored = if matching == Matching::Whole { &format!("^(?:{source})$") } else { source };
        let compile = |is_unicode| {
            let parsed =
                ParserBuilder::new().unicode(is_unicode).utf8(false).nest_limit(NESTING_MAX).build().parse(source);
            let work_per_byte = state_count(&parsed.ok()?);
            let regex =
                RegexBuilder::new(anchored).unicode(is_unicode).crlf(true).size_limit(COMPILED_BYTES_MAX).build();
            Some(Pattern { regex: regex.ok()?, work_per_byte })
        };
        compile(true).or_else(|| compile(false)).ok_or(Error::Pattern)
    }
}

/// The most work that compiling `source` takes.
pub(super) fn compile_work(source: &[u8]) -> usize {
    let has_flag = |rest: &[u8]| rest.iter().take_while(|byte| byte.is_ascii_alphabetic()).any(|byte| *byte == b'i');
    let ignores_case = source.split(|byte| *byte == b'(').filter_map(|group| group.strip_prefix(b"?")).any(has_flag);
    let classes = source.windows(2).filter(|pair| matches!(pair, [b'[', _] | [b'\\', b'p' | b'P']));
    COMPILE_WORK + if ignores_case { classes.count() * FOLD_WORK } else { 0 }
}

/// About how many states can be active at once.
fn state_count(pattern: &Hir) -> usize {
    let inner = pattern.kind().subs().iter().map(state_count).fold(0, usize::saturating_add).max(1);
    match pattern.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(counts) => inner.saturating_mul(counts.max.unwrap_or(counts.min).max(1) as usize),
        _ => inner,
    }
}
