//! Regular expressions of policies, permissions and listings.
//!
//! RabbitMQ uses PCRE. Most patterns are matched in linear time; only look-around and backreferences need backtracking.

use crate::refusal::Refusal;
use fancy_regex::{BytesMode, Expr};
use std::time::{Duration, Instant};

/// Memory that one pattern may need.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// After this many backtracking steps, a name counts as not matching.
const BACKTRACKS_MAX: usize = 100_000;
/// The most parts, and the deepest nesting, of a backtracking pattern once its repetitions and subroutine calls are expanded.
const PARTS_MAX: usize = 20_000;
const DEPTH_MAX: usize = 256;
/// How often the compiler expands a group within itself.
const RECURSIONS_MAX: usize = 19;
/// The time that a request may spend on backtracking: this much once, and [`NAME_TIME`] for each name.
const REQUEST_TIME: Duration = Duration::from_millis(100);
/// A tenth of the time of [`BACKTRACKS_MAX`] steps, and enough for a pattern that reads a name again from each of its bytes.
const NAME_TIME: Duration = Duration::from_micros(500);
/// An ordinary look-ahead takes a small part of this.
pub(crate) const MATCH_TIME: Duration = Duration::from_micros(50);
/// One match counts as at most this long, so that a thread that was descheduled does not fail its request.
const MATCH_TIME_MAX: Duration = Duration::from_millis(20);

/// A compiled regular expression, which matches bytes.
#[derive(Clone, Debug)]
pub enum Pattern {
    /// It matches in linear time.
    Linear(regex::bytes::Regex),
    /// It needs backtracking.
    Backtracking(Box<fancy_regex::Regex>),
}

impl Pattern {
    /// Compiles a regular expression.
    ///
    /// # Errors
    /// It is invalid or too large.
    pub fn new(text: &str, ignores_case: bool) -> Result<Pattern, Refusal> {
        let mut linear = regex::bytes::RegexBuilder::new(text);
        if let Ok(regex) = linear.unicode(false).case_insensitive(ignores_case).size_limit(PATTERN_BYTES_MAX).build() {
            return Ok(Pattern::Linear(regex));
        }
        Pattern::backtracking(text, ignores_case)
    }

    /// As [`Pattern::new`], for a permission. The linear engine takes a possessive quantifier for two ordinary ones, which match
    /// more names.
    ///
    /// # Errors
    /// It is invalid or too large.
    pub fn of_permission(text: &str) -> Result<Pattern, Refusal> {
        let text = &crate::pcre::translate(text);
        let may_be_possessive = ["*+", "++", "?+"].iter().any(|quantifier| text.contains(quantifier))
            || text.as_bytes().windows(3).any(|three| matches!(three, [b'0'..=b'9' | b',', b'}', b'+']));
        if may_be_possessive { Pattern::backtracking(text, false) } else { Pattern::new(text, false) }
    }

    fn backtracking(text: &str, ignores_case: bool) -> Result<Pattern, Refusal> {
        let invalid = |error| Refusal::precondition_failed(format_args!("invalid pattern: {error}"));
        // Any match may begin anywhere, so a leading `.*` only multiplies the work.
        let text = text.strip_prefix(".*").filter(|rest| !rest.starts_with(['+', '?', '*', '{'])).unwrap_or(text);
        // No flags, as in `BytesMode::Ascii`.
        if !Expansion::fits(&Expr::parse_tree_with_flags(text, 0).map_err(invalid)?.expr) {
            return Err(Refusal::precondition_failed("invalid pattern: it is too large or nested too deeply"));
        }
        fancy_regex::RegexBuilder::new(text)
            .bytes_mode(BytesMode::Ascii)
            .case_insensitive(ignores_case)
            .delegate_size_limit(PATTERN_BYTES_MAX)
            .backtrack_limit(BACKTRACKS_MAX)
            .build()
            .map(|regex| Pattern::Backtracking(Box::new(regex)))
            .map_err(invalid)
    }

    /// Whether a part of the name matches.
    pub fn is_match(&self, name: &[u8]) -> bool {
        match self {
            Pattern::Linear(regex) => regex.is_match(name),
            Pattern::Backtracking(regex) => regex.is_match(name).unwrap_or(false),
        }
    }
}

/// The time that one request has left for backtracking.
pub struct MatchBudget(Duration);

impl Default for MatchBudget {
    fn default() -> MatchBudget {
        MatchBudget(REQUEST_TIME)
    }
}

impl MatchBudget {
    /// As [`Pattern::is_match`].
    ///
    /// # Errors
    /// The budget is used up.
    pub fn is_match(&mut self, pattern: &Pattern, name: &[u8]) -> Result<bool, Refusal> {
        if matches!(pattern, Pattern::Linear(_)) {
            return Ok(pattern.is_match(name));
        }
        let begun = Instant::now();
        let is_match = pattern.is_match(name);
        self.0 = (self.0 + NAME_TIME).checked_sub(begun.elapsed().min(MATCH_TIME_MAX)).ok_or_else(|| {
            Refusal::precondition_failed(
                "invalid pattern: it backtracks too much; anchor it with ^, and avoid nested repetitions",
            )
        })?;
        Ok(is_match)
    }
}

/// Measures what the compiler of backtracking patterns would expand. It has no limit of its own for the stack or the memory that
/// this takes.
struct Expansion<'e> {
    /// The whole pattern, followed by its groups.
    groups: Vec<&'e Expr>,
    /// The groups whose calls are being expanded.
    calls: Vec<usize>,
    parts: usize,
}

impl<'e> Expansion<'e> {
    fn fits(pattern: &'e Expr) -> bool {
        let (mut groups, mut unvisited) = (vec![pattern], vec![pattern]);
        while let Some(part) = unvisited.pop() {
            groups.extend(matches!(part, Expr::Group(_)).then_some(part));
            let first = unvisited.len();
            unvisited.extend(part.children_iter());
            unvisited[first..].reverse();
        }
        Expansion { groups, calls: Vec::new(), parts: 0 }.add(pattern, 1, 0)
    }

    /// Counts `copies` of a part. Returns false once a limit is exceeded.
    fn add(&mut self, part: &Expr, copies: usize, depth: usize) -> bool {
        self.parts = self.parts.saturating_add(copies);
        if PARTS_MAX < self.parts || DEPTH_MAX < depth {
            return false;
        }
        match part {
            Expr::SubroutineCall(group) => {
                let is_expanded = self.calls.iter().filter(|call| *call == group).count() < RECURSIONS_MAX;
                let Some(called) = self.groups.get(*group).copied().filter(|_| is_expanded) else { return true };
                self.calls.push(*group);
                let fits = self.add(called, copies, depth + 1);
                self.calls.pop();
                fits
            }
            Expr::Repeat { child, lo, hi, .. } => {
                let count = if *hi == usize::MAX { *lo } else { *hi.max(lo) };
                self.add(child, copies.saturating_mul(count.max(1)), depth + 1)
            }
            _ => part.children_iter().all(|child| self.add(child, copies, depth + 1)),
        }
    }
}
