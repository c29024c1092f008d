//! Splits Rust source into the tokens of its code, without comments, literals and items that only tests compile.
//!
//! Deliberately not a parser: the rules of `tidy` need only names, `::` and brackets.

/// The attribute of an item that only tests compile.
const TEST_ONLY: &[&str] = &["#", "[", "cfg", "(", "test", ")", "]"];

/// Returns the words and the punctuation of `text`. Punctuation is one character a token, except `::`.
pub fn of_code(text: &str) -> Vec<&str> {
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let skipped = comment_bytes(rest).or_else(|| literal_bytes(rest));
        let bytes = skipped.unwrap_or_else(|| match first {
            ':' if rest.starts_with("::") => 2,
            _ if is_in_word(first) => rest.find(|c| !is_in_word(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        });
        if skipped.is_none() {
            tokens.push(&rest[..bytes]);
        }
        rest = rest[bytes..].trim_start();
    }
    without_tests(&tokens)
}

/// Whether a token is a name, a keyword or a number.
pub fn is_word(token: &str) -> bool {
    token.starts_with(is_in_word)
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The length of the comment at the start of `text`.
fn comment_bytes(text: &str) -> Option<usize> {
    let end = [("//", "\n"), ("/*", "*/")].into_iter().find(|(start, _)| text.starts_with(start))?.1;
    Some(text.find(end).map_or(text.len(), |at| at + end.len()))
}

/// The length of the string or character at the start of `text`. A lifetime is neither.
fn literal_bytes(text: &str) -> Option<usize> {
    if let Some(raw) = ["r", "br", "cr"].into_iter().find_map(|prefix| text.strip_prefix(prefix)) {
        let quoted = raw.trim_start_matches('#');
        let (body, end) = (quoted.strip_prefix('"')?, format!("\"{}", &raw[..raw.len() - quoted.len()]));
        return Some(text.len() - body.len() + body.find(&end)? + end.len());
    }
    let mut chars = text.char_indices();
    let (_, quote) = chars.next().filter(|(_, c)| matches!(c, '"' | '\''))?;
    if quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'') {
        return None;
    }
    loop {
        match chars.next()? {
            (_, '\\') => _ = chars.next(),
            (at, c) if c == quote => return Some(at + 1),
            _ => {}
        }
    }
}

fn without_tests<'t>(mut tokens: &[&'t str]) -> Vec<&'t str> {
    let mut kept = Vec::new();
    while let Some((first, rest)) = tokens.split_first() {
        if tokens.starts_with(TEST_ONLY) {
            tokens = after_item(tokens);
        } else {
            kept.push(*first);
            tokens = rest;
        }
    }
    kept
}

/// What follows the item, statement or field at the start of `tokens`.
fn after_item<'s, 't>(tokens: &'s [&'t str]) -> &'s [&'t str] {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match (*token, depth) {
            (";", 0) | ("}", 1) => return &tokens[at + 1..],
            (")" | "]" | "}", 0) => return &tokens[at..],
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(text: &str) -> String {
        of_code(text).join(" ")
    }

    #[test]
    fn comments_and_literals_are_dropped_and_lifetimes_are_not() {
        assert_eq!(code("a::b // c::d\n/* e */ rest"), "a :: b rest");
        assert_eq!(code(r##"f("//\"", r#"a"b"#, br"\", '"', '\'', 'é') g"##), "f ( , , , , , ) g");
        assert_eq!(code("f<'a, 'b>(x: &'a T)"), "f < ' a , ' b > ( x : & ' a T )");
    }

    #[test]
    fn items_for_tests_are_dropped_and_the_code_after_them_is_not() {
        assert_eq!(code("#[cfg(test)]\nmod tests;\na"), "a");
        assert_eq!(code("#[cfg(test)]\npub(super) fn f(x: [u8; 2]) { { g(); } }\na"), "a");
        assert_eq!(code("struct S { #[cfg(test)] x: u8 } a"), "struct S { } a");
    }
}
