//! Escapes untrusted text so that it prints on one line, in logs and summaries.
//!
//! Text without control characters is returned unchanged; no quotes are added.

use std::borrow::Cow;

/// Escapes every character that would end the line or control a terminal.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escaped(text, char::is_control)
}

/// Escapes the characters for which `is_escaped` returns true.
pub fn escaped(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 8);
    for char in text.chars() {
        if is_escaped(char) { out.extend(char.escape_default()) } else { out.push(char) }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ends_a_line_or_controls_a_terminal_is_escaped_and_nothing_else() {
        assert!(matches!(one_line("plain 'text' \\ ä"), Cow::Borrowed(_)));
        assert_eq!(one_line("a\r\nb\x1b[2J\u{9b}\0"), "a\\r\\nb\\u{1b}[2J\\u{9b}\\u{0}");
    }
}
