//! The patterns of a policy: `*` matches any bytes, `?` one character, and `${aws:username}` or `${aws:userid}` the name of the user.
//!
//! `base::glob` does not fit: in a policy, brackets and backslashes are ordinary characters.

use crate::blobs::document::Invalid;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Byte(u8),
    Any,
    One,
    UserName,
    /// As in MinIO, the ID of a user is its name.
    UserId,
}

/// Which characters of a pattern are special.
#[derive(Clone, Copy)]
pub(super) struct Syntax {
    pub(super) has_wildcards: bool,
    pub(super) has_variables: bool,
}

/// A parsed pattern.
#[derive(Debug)]
pub(super) struct Pattern(Vec<Token>);

impl Pattern {
    pub(super) fn parse(text: &str, syntax: Syntax) -> Result<Pattern, Invalid> {
        let (mut tokens, mut rest) = (Vec::new(), text.as_bytes());
        while let Some((&byte, after)) = rest.split_first() {
            rest = after;
            tokens.push(match byte {
                b'*' if syntax.has_wildcards => Token::Any,
                b'?' if syntax.has_wildcards => Token::One,
                b'$' if syntax.has_variables && rest.starts_with(b"{") => {
                    let end = rest.iter().position(|byte| *byte == b'}').map_or(rest.len(), |at| at + 1);
                    let (variable, after) = rest.split_at(end);
                    rest = after;
                    match variable {
                        [b'{', escaped @ (b'*' | b'?' | b'$'), b'}'] => Token::Byte(*escaped),
                        _ if variable.eq_ignore_ascii_case(b"{aws:username}") => Token::UserName,
                        _ if variable.eq_ignore_ascii_case(b"{aws:userid}") => Token::UserId,
                        _ => return Err(format!("{text:?} has a variable other than aws:username and aws:userid")),
                    }
                }
                _ => Token::Byte(byte),
            });
        }
        Ok(Pattern(tokens))
    }

    /// Whether the pattern matches all of `text`. Without a user, a pattern with the user's name matches nothing.
    pub(super) fn matches(&self, text: &[u8], user: Option<&[u8]>) -> bool {
        matches(&self.0, text, user)
    }

    /// Whether the pattern, as a resource, can match this bucket or one of its objects.
    pub(super) fn is_about(&self, bucket: &[u8]) -> bool {
        let end = self.0.iter().position(|token| *token == Token::Byte(b'/')).unwrap_or(self.0.len());
        matches(&self.0[..end], bucket, Some(bucket))
    }

    pub(super) fn has_user_id(&self) -> bool {
        self.0.contains(&Token::UserId)
    }

    /// Whether the pattern, as a resource, can match an object.
    pub(super) fn may_match_objects(&self) -> bool {
        self.0.iter().any(|token| matches!(token, Token::Any | Token::Byte(b'/')))
    }
}

/// Takes at most `tokens × text` steps, because only the last `*` is ever retried.
fn matches(tokens: &[Token], text: &[u8], user: Option<&[u8]>) -> bool {
    let (mut token_at, mut text_at, mut retry) = (0, 0, None);
    loop {
        let rest = &text[text_at..];
        let matched_bytes = match tokens.get(token_at) {
            None if rest.is_empty() => return true,
            None => None,
            Some(Token::Any) if token_at + 1 == tokens.len() => return true,
            Some(Token::Any) => {
                retry = Some((token_at + 1, text_at));
                Some(0)
            }
            Some(Token::Byte(byte)) => (rest.first() == Some(byte)).then_some(1),
            Some(Token::One) => character_bytes(rest),
            Some(Token::UserName | Token::UserId) => user.filter(|name| rest.starts_with(name)).map(<[u8]>::len),
        };
        if let Some(bytes) = matched_bytes {
            (token_at, text_at) = (token_at + 1, text_at + bytes);
            continue;
        }
        let Some((after_any, from)) = retry else { return false };
        let Some(skipped) = character_bytes(&text[from..]) else { return false };
        (token_at, text_at) = (after_any, from + skipped);
        retry = Some((token_at, text_at));
    }
}

/// The length of the first character. A byte that is not UTF-8 counts as a character.
fn character_bytes(text: &[u8]) -> Option<usize> {
    let valid = text[..text.len().min(4)].utf8_chunks().next()?.valid();
    Some(valid.chars().next().map_or(1, char::len_utf8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_variables_match() {
        for (pattern, text, expected) in [
            ("a/*", "a/", true),
            ("a/*", "a", false),
            ("*.jpg", "a.jpg/b.jpg", true),
            ("*.jpg", "a.jpgx", false),
            ("a*b*c", "abbbc", true),
            ("a?c", "aüc", true),
            ("a??c", "aüc", false),
            ("[a]\\", "[a]\\", true),
            ("${*}", "*", true),
            ("${*}", "a", false),
            ("home/${aws:username}/*", "home/a*/x", true),
            ("home/${aws:username}/*", "home/ann/x", false),
        ] {
            let parsed = Pattern::parse(pattern, Syntax { has_wildcards: true, has_variables: true }).expect("valid");
            assert_eq!(parsed.matches(text.as_bytes(), Some(b"a*")), expected, "{pattern} {text}");
        }
    }
}
