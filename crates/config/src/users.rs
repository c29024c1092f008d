//! The syntax of the setting `users`.

use commands::acl::{Defaults, parse_users};
use commands::groups::table;

/// Converts lines of the setting, `name rule …`, to lines of an ACL file.
pub fn as_file(lines: &str) -> String {
    lines.lines().flat_map(|line| ["user ", line, "\n"]).collect()
}

/// Checks the setting `users`: one line for each user, `name rule …`.
pub fn check(text: &str, _current: &str) -> Result<String, String> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let lines = lines.join("\n");
    parse_users("users", &as_file(&lines), Defaults { table: table(), all_channels: false })?;
    Ok(lines)
}
