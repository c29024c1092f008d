//! Splits a line of rules into words, and joins the words of a selector in parentheses.

/// Words that are separated by white space.
pub(crate) fn words_of(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

/// Joins the parts of each selector, from its opening to its closing parenthesis, into one rule.
///
/// # Errors
/// The rule that opens a parenthesis which is never closed.
pub(crate) fn join_parentheses<R: AsRef<[u8]>>(rules: &[R]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut joined: Vec<Vec<u8>> = Vec::new();
    let mut opened_by: Option<&[u8]> = None;
    for rule in rules.iter().map(AsRef::as_ref) {
        if let (Some(_), Some(open)) = (opened_by, joined.last_mut()) {
            open.push(b' ');
            open.extend_from_slice(rule);
        } else {
            joined.push(rule.to_vec());
            opened_by = rule.starts_with(b"(").then_some(rule);
        }
        if rule.ends_with(b")") {
            opened_by = None;
        }
    }
    match opened_by {
        None => Ok(joined),
        Some(rule) => Err(rule.to_vec()),
    }
}
