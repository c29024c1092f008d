//! Rewrites the parts of a PCRE expression that the `regex` crates lack, or understand differently.
//!
//! Deliberately not here: checking the expression. What is invalid stays invalid.

use std::fmt::Write;

/// An expression with the same meaning for the `regex` crates.
pub(crate) fn translate(pcre: &str) -> String {
    // Without this flag, they refuse Unicode properties. With it, they cannot name single bytes.
    let has_properties = pcre.contains(r"\p") || pcre.contains(r"\P");
    let (mut out, mut rest, mut is_in_class) = (String::from(if has_properties { "(?u)" } else { "" }), pcre, false);
    let put_literal = |out: &mut String, literal: char| match literal {
        _ if literal.is_ascii() || has_properties => out.push_str(&regex::escape(literal.encode_utf8(&mut [0; 4]))),
        _ => literal.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| _ = write!(out, r"\x{byte:02x}")),
    };
    while let Some(next) = take(&mut rest) {
        match next {
            '\\' => match take(&mut rest) {
                Some('Q') => {
                    let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                    quoted.chars().for_each(|literal| put_literal(&mut out, literal));
                    rest = after;
                }
                Some('h') => out.push_str(r"[ \t\xa0]"),
                Some('H') => out.push_str(r"[^ \t\xa0]"),
                Some(literal @ ('<' | '>')) => out.push(literal),
                escaped => out.extend(['\\'].into_iter().chain(escaped)),
            },
            '[' if !is_in_class => {
                is_in_class = true;
                out.push('[');
                // A bracket that comes first does not end the class.
                for (prefix, written) in [('^', "^"), (']', r"\]")] {
                    if let Some(after) = rest.strip_prefix(prefix) {
                        out.push_str(written);
                        rest = after;
                    }
                }
            }
            '[' => match rest.strip_prefix(':').and_then(|inside| inside.split_once(":]")) {
                Some((name, after)) if name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'^') => {
                    _ = write!(out, "[:{name}:]");
                    rest = after;
                }
                _ => out.push_str(r"\["),
            },
            ']' => {
                is_in_class = false;
                out.push(']');
            }
            '-' if is_in_class && out.ends_with('-') => out.push_str(r"\-"),
            _ if is_in_class && (matches!(next, '&' | '~') || !next.is_ascii()) => put_literal(&mut out, next),
            _ => out.push(next),
        }
    }
    out
}

fn take(rest: &mut &str) -> Option<char> {
    let first = rest.chars().next()?;
    *rest = &rest[first.len_utf8()..];
    Some(first)
}

#[cfg(test)]
mod tests {
    use crate::pattern::Pattern;

    #[test]
    fn a_permission_matches_what_pcre_does() {
        for (expression, matching, other) in [
            (r"^\Qtmp.(\E.*", "tmp.(a", "tmpx(a"),
            (r"^(?!b)\Qü.", "ü.", "üx"),
            ("^[^a&&b]$", "c", "a"),
            ("^[^[x]]$", "q]", "q"),
            ("^[]a[]$", "[", "b"),
            ("^[[:digit:]~~]+$", "1~", "d"),
            ("^[a-z_-]+$", "a-_", "A"),
            (r"^a\h$", "a ", "ab"),
            (r"^\<a", "<a", "a"),
            (r"^\\h", r"\h", " "),
            ("^[ü]+$", "ü", "u"),
            (r"^\p{L}+$", "abc", "a1"),
        ] {
            let pattern = Pattern::of_permission(expression).unwrap();
            assert_eq!([matching, other].map(|name| pattern.is_match(name.as_bytes())), [true, false], "{expression}");
        }
        assert!(Pattern::of_permission("[a").is_err() && Pattern::of_permission("a\\").is_err());
    }
}
