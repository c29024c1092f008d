//! Regular expressions of the management API.
//!
//! RabbitMQ uses PCRE. Most patterns are matched in linear time; only look-around and backreferences need backtracking.

use crate::refusal::Refusal;
use fancy_regex::BytesMode;

/// Memory that one pattern may need.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// After this many backtracking steps, a name counts as not matching.
const BACKTRACKS_MAX: usize = 100_000;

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
        fancy_regex::RegexBuilder::new(text)
            .bytes_mode(BytesMode::Ascii)
            .case_insensitive(ignores_case)
            .delegate_size_limit(PATTERN_BYTES_MAX)
            .backtrack_limit(BACKTRACKS_MAX)
            .build()
            .map(|regex| Pattern::Backtracking(Box::new(regex)))
            .map_err(|error| Refusal::precondition_failed(format_args!("invalid pattern: {error}")))
    }

    /// Whether a part of the name matches.
    pub fn is_match(&self, name: &[u8]) -> bool {
        match self {
            Pattern::Linear(regex) => regex.is_match(name),
            Pattern::Backtracking(regex) => regex.is_match(name).unwrap_or(false),
        }
    }
}
