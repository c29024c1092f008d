//! Directives of a `redis.conf` that restrict access. If ignoring one would make the server more open than its file
//! says, it is applied or prevents the start.
//!
//! Deliberately not here: directives that are ordinary settings (`redis_conf.rs`), and those that Larder is at least as
//! strict without (`redis_advice.rs`).

use crate::load::{ConfigError, SettingsBuilder};
use crate::redis_conf::{Directive, last};
use crate::renamed_commands::{SETTING as RENAMES, is_command};
use crate::settings::{Source, has_tls_port};
use crate::{Group, SettingId, nearest_name, redis_advice};

const CIPHERS: &str = "the ciphers are fixed (AES-GCM and ChaCha20-Poly1305, with ECDHE), and include 128-bit AES";

/// Directives whose effect depends on settings that flags and variables may still change.
#[derive(Default)]
pub(super) struct Deferred {
    /// `enable-debug-command no` or `local`.
    debug_off: Option<Source>,
    /// `tls-cluster yes` or `tls-replication yes`.
    node_tls: Option<(&'static str, Source)>,
    /// The error for a restriction of TLS that cannot be applied. It counts only if TLS is on.
    tls_error: Option<ConfigError>,
}

fn refused(name: &'static str, source: &Source, reason: impl Into<String>) -> ConfigError {
    ConfigError::ValueRefused { name, source: source.clone(), reason: reason.into() }
}

fn unsupported(name: &'static str, directive: &Directive, reason: &str) -> ConfigError {
    refused(name, &directive.source, format!("is not supported: {reason}; remove the line"))
}

/// Whether an OpenSSL cipher list demands 256-bit keys. No other list is stricter than Larder, whose ciphers all have
/// authenticated encryption and forward secrecy.
fn demands_256_bits(list: &str) -> bool {
    let entries = || list.split([':', ',', ' ']);
    let has_256_bits = |entry: &str| ["AES256", "AES_256", "CHACHA20"].iter().any(|name| entry.contains(name));
    let mut added = entries().filter(|entry| entry.starts_with(char::is_alphabetic)).peekable();
    entries().any(|entry| matches!(entry, "!AES128" | "-AES128")) || (added.peek().is_some() && added.all(has_256_bits))
}

impl SettingsBuilder {
    /// Applies or refuses the restrictions among `directives`.
    pub(super) fn apply_restrictions(&mut self, directives: &[Directive]) -> Result<(), ConfigError> {
        let other_than = |name, value| last(directives, name).filter(|found| !found.text().eq_ignore_ascii_case(value));
        directives.iter().try_for_each(refuse_misspelled)?;
        for directive in directives.iter().filter(|directive| directive.name == RENAMES.row().name) {
            match &directive.values[..] {
                [old, new] if !old.contains(char::is_whitespace) && !new.contains(char::is_whitespace) => {
                    self.take_rename(&old.to_ascii_lowercase(), new, &directive.source)?;
                }
                _ => return Err(refused(RENAMES.row().name, &directive.source, "takes a command and its new name")),
            }
        }
        let source_of = |name, value| other_than(name, value).map(|directive| directive.source.clone());
        if other_than("enable-debug-command", "yes").is_some_and(|directive| directive.text() == "local") {
            self.warnings.push("`enable-debug-command local` disables DEBUG for local clients, too".to_owned());
        }
        let ciphers = ["tls-ciphers", "tls-ciphersuites"].into_iter().find_map(|name| {
            Some(unsupported(name, last(directives, name).filter(|list| demands_256_bits(&list.text()))?, CIPHERS))
        });
        let users = other_than("tls-auth-clients-user", "off").map(|directive| {
            unsupported(
                "tls-auth-clients-user",
                directive,
                "certificates do not select users; clients must log in with a password",
            )
        });
        self.deferred = Deferred {
            tls_error: ciphers.or(users),
            debug_off: source_of("enable-debug-command", "yes"),
            node_tls: ["tls-cluster", "tls-replication"]
                .into_iter()
                .find_map(|name| Some((name, source_of(name, "no")?))),
        };
        Ok(())
    }

    /// Applies one `rename-command`. `old` is in lowercase.
    fn take_rename(&mut self, old: &str, new: &str, source: &Source) -> Result<(), ConfigError> {
        if !is_command(old) {
            self.warnings.push(format!("{source}: not applied: rename-command: there is no command `{old}`"));
        } else if self.replace_rename(old, new, source.clone())? {
            self.warnings.push(format!("{source}: `{old}` is renamed twice; this line applies"));
        }
        Ok(())
    }

    /// Gives a command a new name, or none. Returns whether it had been renamed before.
    fn replace_rename(&mut self, old: &str, new: &str, source: Source) -> Result<bool, ConfigError> {
        let renames = self.entries[RENAMES.index()].value.text.clone();
        let (earlier, others): (Vec<_>, Vec<_>) = renames.lines().partition(|line| line.split(' ').next() == Some(old));
        self.take(RENAMES, &format!("{}\n{old} {new}", others.join("\n")), source)?;
        Ok(!earlier.is_empty())
    }

    /// Applies or refuses the deferred directives, once all settings are known.
    pub(super) fn apply_deferred(&mut self) -> Result<(), ConfigError> {
        let Deferred { debug_off, node_tls, tls_error } = std::mem::take(&mut self.deferred);
        let number = |id: SettingId| self.entries[id.index()].value.number;
        if let Some(error) = tls_error.filter(|_| has_tls_port(number) || number(SettingId::of("cluster-tls")) != 0) {
            return Err(error);
        }
        if let Some((name, source)) = node_tls.filter(|_| self.has_plaintext_cluster()) {
            return Err(refused(name, &source, "does not apply to Larder's cluster; set `cluster-tls` on all nodes"));
        }
        if let Some(source) = debug_off {
            self.replace_rename("debug", "", source)?;
            if let Some((id, _)) = SettingId::find("enable-debug-command") {
                "no".clone_into(&mut self.entries[id.index()].value.text);
            }
        }
        Ok(())
    }
}

/// Refuses an unknown directive that resembles a security setting, such as `requirpass`.
fn refuse_misspelled(directive: &Directive) -> Result<(), ConfigError> {
    let name = directive.name.as_str();
    let is_known = matches!(name, "dir" | "user" | "lua-enable-deprecated-api")
        || SettingId::find(name).is_some()
        || redis_advice::of(name) != redis_advice::UNKNOWN;
    if is_known {
        return Ok(());
    }
    match nearest_name(name).and_then(SettingId::find_own).map(SettingId::row) {
        Some(row) if row.group == Group::Security => {
            Err(refused(row.name, &directive.source, format!("is misspelled as `{}`", directive.shown_name())))
        }
        _ => Ok(()),
    }
}
