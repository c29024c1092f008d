//! The syntax of the setting `users`.

use engine::acl::{Defaults, parse_users_for_log};
use engine::table;
use sha2::{Digest, Sha256};

/// Converts lines of the setting, `name rule …`, to lines of an ACL file.
pub fn as_file(lines: &str) -> String {
    lines.lines().flat_map(|line| ["user ", line, "\n"]).collect()
}

/// Checks the setting `users`: one line for each user, `name rule …`.
pub fn check(text: &str, _current: &str) -> Result<String, String> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let lines = lines.join("\n");
    parse_users_for_log("users", &as_file(&lines), Defaults { table: table(), all_channels: false })?;
    Ok(lines)
}

/// The line of the setting for the values of a `user` directive. A quoted password with white space becomes its hash,
/// because the setting has no quotes.
pub(crate) fn line_of(values: &[String]) -> String {
    let rule = |value: &String| match value.split_at_checked(1) {
        Some((sign @ (">" | "<"), password)) if password.contains(char::is_whitespace) => {
            format!("{}{}", if sign == ">" { '#' } else { '!' }, base::hex::encode(&Sha256::digest(password)))
        }
        _ => value.clone(),
    };
    values.iter().map(rule).collect::<Vec<_>>().join(" ")
}
