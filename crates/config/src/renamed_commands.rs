//! The setting `rename-command`, which renames or disables commands for clients.
//!
//! Clients that name commands (RESP, scripts) see only the new names. Other protocols run commands by their built-in
//! names, so a request that needs a renamed command is refused as if its user lacked the permission. The server's own
//! work is not affected.
//!
//! Deliberately not here: the lookup of names (`engine::table`).
//!
//! Invariant: no new name is the built-in name of a command, so a name never has two meanings.

use crate::{SettingId, Settings};
use engine::table;
use std::sync::atomic::{AtomicBool, Ordering};

/// The setting: one line for each command, with its name and its new name, if it has one.
pub const SETTING: SettingId = SettingId::of("rename-command");

/// Checks and normalizes the setting. Errors do not show new names, which are secrets.
///
/// # Errors
/// A sentence about the first wrong line.
pub fn check(text: &str, _current: &str) -> Result<String, String> {
    let mut renames: Vec<(String, String)> = Vec::new();
    for line in text.to_ascii_lowercase().lines() {
        let (old, new) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [] => continue,
            [old] | [old, "\"\"" | "''"] => (old, ""),
            [old, new] => (old, new),
            _ => return Err("expected a command and its new name, or \"\" to disable it".to_owned()),
        };
        if !is_command(old) && !is_redis_only(old) {
            return Err(format!("there is no command `{old}`"));
        }
        if renames.iter().any(|(other, _)| other == old) {
            return Err(format!("`{old}` is renamed twice"));
        }
        if !new.is_empty() && (is_command(new) || renames.iter().any(|(_, other)| other == new)) {
            return Err(format!("the new name of `{old}` is the name of another command"));
        }
        renames.push((old.to_owned(), new.to_owned()));
    }
    let lines: Vec<String> = renames.iter().map(|(old, new)| format!("{old} {new}").trim_end().to_owned()).collect();
    Ok(lines.join("\n"))
}

/// Whether `name` is the built-in name of a command.
pub fn is_command(name: &str) -> bool {
    !name.contains('|') && table().number_of_name(name.as_bytes()).is_some()
}

/// Whether hardened Redis configurations disable this command. It is not an error that Larder lacks it.
fn is_redis_only(name: &str) -> bool {
    const NAMES: &str = "bgrewriteaof failover migrate module pfdebug pfselftest replconf replicaof \
        restore-asking sentinel slaveof sync";
    NAMES.split_whitespace().any(|known| known == name)
}

static ARE_ANY: AtomicBool = AtomicBool::new(false);

/// Whether any command is renamed or disabled. If so, even a user with all permissions may be refused.
#[inline]
pub fn are_any() -> bool {
    ARE_ANY.load(Ordering::Relaxed)
}

/// Applies the setting. Call it once, before clients are served.
pub fn apply(settings: &Settings) {
    let text = settings.text(SETTING);
    ARE_ANY.store(!text.is_empty(), Ordering::Relaxed);
    let renames = text.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
    table().rename(renames.filter(|(old, _)| is_command(old)));
}
