//! Users as text: rules with selectors in parentheses, and files with one line for each user.
//!
//! ```text
//! user alice on #<sha256> ~cache:* resetchannels -@all +@read (%W~log:* -@all +append)
//! ```
//!
//! Deliberately not here: reading and writing files. The format is Redis's, without comments, so that its files can be
//! read.

use crate::context::users::user::{ChangeError, Defaults, NamedUser, User};
use crate::context::users::words::words_of;
use std::collections::HashSet;

/// Whether this is a valid user name.
pub(crate) fn is_name(name: &[u8]) -> bool {
    !name.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0 || *byte == 0x0b)
}

/// Parses users, one in each line: `user name rule …`. Errors call the text `source`.
///
/// # Errors
/// All errors, each with its line number, counted from 1.
pub fn parse_users(source: &str, text: &str, defaults: Defaults) -> Result<Vec<NamedUser>, String> {
    parse_lines(source, text, defaults, |_| true)
}

/// As [`parse_users`], but its errors show a wrong rule only if that cannot be a password.
///
/// # Errors
/// The same.
pub fn parse_users_for_log(source: &str, text: &str, defaults: Defaults) -> Result<Vec<NamedUser>, String> {
    parse_lines(source, text, defaults, |rule| {
        matches!(rule, [b'+' | b'-' | b'~' | b'%' | b'&', ..] | [b'd', b'b', b'=', ..])
    })
}

/// Whether an error may show a rule.
type MayShow = fn(&[u8]) -> bool;

fn parse_lines(source: &str, text: &str, defaults: Defaults, may_show: MayShow) -> Result<Vec<NamedUser>, String> {
    let (mut users, mut problems): (Vec<NamedUser>, Vec<String>) = (Vec::new(), Vec::new());
    let mut names = HashSet::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() {
            continue;
        }
        match parse_line(line, &mut names, defaults, may_show) {
            Ok(user) => users.push(user),
            Err(problem) => problems.push(format!("{source}:{}: {problem}", index + 1)),
        }
    }
    if problems.is_empty() { Ok(users) } else { Err(problems.join(". ")) }
}

fn parse_line<'t>(
    line: &'t str,
    names: &mut HashSet<&'t [u8]>,
    defaults: Defaults,
    may_show: MayShow,
) -> Result<NamedUser, String> {
    let mut words = words_of(line.as_bytes());
    let (Some(b"user"), Some(name)) = (words.next(), words.next()) else {
        return Err("should start with user keyword followed by the username".to_owned());
    };
    let shown = String::from_utf8_lossy(name);
    if !is_name(name) {
        return Err(format!("username '{shown}' contains invalid characters"));
    }
    if !names.insert(name) {
        return Err(format!("Duplicate user '{shown}' found"));
    }
    let rules: Vec<&[u8]> = words.collect();
    match User::new(defaults).changed(&rules, defaults) {
        Ok(user) => Ok((name.to_vec(), user)),
        Err(ChangeError::Unmatched(_)) => Err("Unmatched parenthesis in selector definition".to_owned()),
        Err(ChangeError::Rule(rule, error)) if !may_show(&rule) => {
            // A selector is joined from several words.
            let is_first_word = |word: &&[u8]| words_of(&rule).next() == Some(*word);
            let place =
                rules.iter().position(is_first_word).map_or("a rule".to_owned(), |at| format!("rule {}", at + 1));
            Err(format!(
                "{place} of user '{shown}' is wrong: {}. It is not shown, because it may be a password. \
                 Check its spelling; a password must begin with '>'",
                error.text()
            ))
        }
        Err(ChangeError::Rule(rule, error)) => {
            Err(format!("Error in applying operation '{}': {}", String::from_utf8_lossy(&rule), error.text()))
        }
    }
}

/// Writes users in the format of [`parse_users`].
pub fn print_users<'u>(users: impl Iterator<Item = (&'u [u8], &'u User)>) -> Vec<u8> {
    let lines = users.map(|(name, user)| [b"user ", name, b" ", &user.describe(), b"\n"].concat());
    lines.collect::<Vec<_>>().concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::users::words::join_parentheses;
    use crate::few_rows::table;

    fn none() -> Defaults {
        Defaults { table: table(), all_channels: false }
    }

    fn joined(text: &str) -> Result<Vec<String>, String> {
        let text_of = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        let rules: Vec<&str> = text.split(' ').collect();
        join_parentheses(&rules).map(|rules| rules.into_iter().map(text_of).collect()).map_err(text_of)
    }

    #[test]
    fn a_selector_may_be_spread_over_several_arguments() {
        assert_eq!(joined("on (+get ~a) off"), Ok(vec!["on".into(), "(+get ~a)".into(), "off".into()]));
        assert_eq!(joined("( ~a )"), Ok(vec!["( ~a )".into()]));
        assert_eq!(joined("(~a)"), Ok(vec!["(~a)".into()]));
        assert_eq!(joined("() on"), Ok(vec!["()".into(), "on".into()]));
        assert_eq!(joined("(a (b (c ) )"), Ok(vec!["(a (b (c )".into(), ")".into()]));
        assert_eq!(joined("on (a (b"), Err("(a".into()));
        assert_eq!(joined("("), Err("(".into()));
    }

    #[test]
    fn what_was_written_is_read() {
        let text = "user default on nopass ~* &* +@all\r\n\n  user bob off ~a resetchannels -@all +get (%R~b resetchannels -@all)\n";
        let users = parse_users("users.acl", text, none()).expect("a good file");
        let printed = print_users(users.iter().map(|(name, user)| (&name[..], user)));
        assert_eq!(parse_users("users.acl", std::str::from_utf8(&printed).expect("text"), none()), Ok(users));
    }

    /// Comparing each name with all others would take a minute.
    #[test]
    fn a_file_of_very_many_users_is_read_in_no_time() {
        let line = |number: usize| {
            format!("user tenant:{number:06} on nopass ~t{number}:* resetchannels -@all +@read +@write\n")
        };
        let text: String = (0..40_000).map(line).collect();
        let begun = std::time::Instant::now();
        assert_eq!(parse_users("users.acl", &text, none()).map(|users| users.len()), Ok(40_000));
        assert!(begun.elapsed().as_secs() < 20, "{:?}", begun.elapsed());
    }

    #[test]
    fn every_bad_line_is_named() {
        let text = "user a on\nbob on\nuser a off\nuser c +nosuch\nuser d (+get";
        let problems = parse_users("f", text, none()).expect_err("a bad file");
        assert_eq!(
            problems,
            "f:2: should start with user keyword followed by the username. \
             f:3: Duplicate user 'a' found. \
             f:4: Error in applying operation '+nosuch': Unknown command or category name in ACL. \
             f:5: Unmatched parenthesis in selector definition"
        );
    }
}
