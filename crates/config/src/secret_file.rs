//! Reads secrets from the files that `LARDER_*_FILE` variables name, as the official Docker images do.
//!
//! Invariants: an error never shows the contents of a file. No setting is named like a secret followed by `-file`.

use crate::load::ConfigError;
use crate::settings::Source;
use crate::{SettingId, text_file};
use std::fs::File;
use std::io::Read;

/// Follows the variable of a secret setting.
pub(super) const SUFFIX: &str = "_FILE";
/// Largest file. The limit keeps a device or a data file from being read into memory.
const BYTES_MAX: u64 = 16 << 20;

/// The secret setting whose file `variable` names.
pub(super) fn setting_of(variable: &str) -> Option<SettingId> {
    let plain = variable.strip_suffix(SUFFIX)?;
    SettingId::all().find(|id| id.row().is_secret() && id.row().variable() == plain)
}

/// Reads all secrets that `variables` name by file. An empty variable counts as unset.
///
/// # Errors
/// Both variables of a setting are set, or a file is unreadable or empty.
pub(super) fn read_all(variables: &[(String, String)]) -> Result<Vec<(SettingId, String, Source)>, ConfigError> {
    let set = || variables.iter().filter(|(_, text)| !text.is_empty());
    let mut secrets = Vec::new();
    for (variable, path) in set() {
        let Some(id) = setting_of(variable) else { continue };
        let (source, plain) = (Source::Environment(variable.clone()), id.row().variable());
        let secret = if set().any(|(name, _)| *name == plain) {
            Err(format!("{plain} is also set; remove one of the two variables"))
        } else {
            read(path)
        };
        match secret {
            Ok(secret) => secrets.push((id, secret, source)),
            Err(reason) => return Err(ConfigError::ValueRefused { name: id.row().name, source, reason }),
        }
    }
    Ok(secrets)
}

/// The text of the file, without its trailing line ends.
pub(super) fn read(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {path}: {error}"))?;
    if BYTES_MAX < bytes.len() as u64 {
        return Err(format!("{path} is larger than {} MiB", BYTES_MAX >> 20));
    }
    let text = text_file::decode(&bytes).map_err(|problem| format!("cannot read {path}: {problem}"))?;
    if text.trim().is_empty() {
        return Err(format!("{path} is empty"));
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_variable_has_two_meanings() {
        for id in SettingId::all() {
            assert_eq!(setting_of(&id.row().variable()), None, "{}", id.row().name);
        }
        assert_eq!(setting_of("LARDER_REQUIREPASS_FILE"), Some(SettingId::of("requirepass")));
        assert_eq!(setting_of("LARDER_PORT_FILE"), None);
    }
}
