//! CONFIG REWRITE: writes the changes made by CONFIG SET to the server's TOML file, or to its `redis.conf`
//! (`redis_rewrite.rs`).
//!
//! Only changed values are replaced, and new lines added. Comments, order, blank lines and all other settings stay byte
//! for byte. A value from a flag or variable is not written, because the next start will receive it again.
//!
//! Deliberately not here: creating a file, or writing every setting (`larder config` does that).
//!
//! Source: CONFIG REWRITE of Redis, for its purpose and error texts.

use crate::kind::{Kind, Value};
use crate::load::{ConfigError, ConfigFile, file_lines};
use crate::settings::{BIND, Settings, Source};
use crate::{SettingId, Spelling, redis_conf, redis_rewrite};
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// Why the file was not rewritten. It is unchanged. `Display` is the RESP error line.
#[derive(Debug)]
pub enum RewriteError {
    /// The server has no configuration file.
    NoFile,
    /// The file was edited since the start, and is invalid now.
    Unreadable(ConfigError),
    /// Users changed, and an included file has some, which would remain.
    IncludedUsers,
    /// The system's error.
    Io(std::io::Error),
}

impl fmt::Display for RewriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RewriteError::NoFile => f.write_str("ERR The server is running without a config file"),
            RewriteError::Unreadable(error) => write!(f, "ERR Rewriting config file: {error}"),
            RewriteError::IncludedUsers => {
                f.write_str("ERR Rewriting config file: an included file has `user` lines; change users there")
            }
            RewriteError::Io(error) => write!(f, "ERR Rewriting config file: {error}"),
        }
    }
}

impl std::error::Error for RewriteError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            RewriteError::NoFile | RewriteError::IncludedUsers => None,
            RewriteError::Unreadable(error) => Some(error),
            RewriteError::Io(error) => Some(error),
        }
    }
}

impl Settings {
    /// Writes all changes made by CONFIG SET to the configuration file.
    ///
    /// # Durability
    /// On return the new file is on disk. After a crash there is either the old or the new file, never a mix.
    pub fn rewrite(&self) -> Result<(), RewriteError> {
        let path = self.file().ok_or(RewriteError::NoFile)?;
        let file = ConfigFile::read(path.to_owned()).map_err(RewriteError::Unreadable)?;
        let changes: Vec<(SettingId, Value)> = SettingId::all()
            .map(|id| (id, self.entry(id)))
            .filter(|(_, entry)| matches!(entry.source, Source::Runtime | Source::Cluster))
            .map(|(id, entry)| (id, entry.value))
            .collect();
        let text = if redis_conf::is_redis_conf(&file) {
            let has_users = changes.iter().any(|(id, _)| *id == SettingId::of("users"));
            if has_users && redis_conf::includes_users(&file).map_err(RewriteError::Unreadable)? {
                return Err(RewriteError::IncludedUsers);
            }
            redis_rewrite::rewritten(&file, changes, self.entry(BIND).value)
        } else {
            rewritten(&file, &changes).map_err(RewriteError::Unreadable)?
        };
        replace_file(path, text.as_bytes()).map_err(RewriteError::Io)
    }
}

/// The file's text with `changes`.
fn rewritten(file: &ConfigFile, changes: &[(SettingId, Value)]) -> Result<String, ConfigError> {
    let mut lines = file_lines(file)?;
    let mut text = file.text.clone();
    let is_absent = |(id, _): &&(SettingId, Value)| lines.iter().all(|line| line.id != *id);
    let added: Vec<String> = changes.iter().filter(is_absent).map(|(id, value)| toml_line(*id, value)).collect();
    // From the last to the first, so that the positions of earlier values stay valid.
    lines.sort_by_key(|line| std::cmp::Reverse(line.value_span.start));
    for line in &lines {
        let wanted = changes.iter().find(|(id, _)| *id == line.id).map(|(_, value)| value);
        if let Some(value) = wanted.filter(|value| !is_same(line.id, &line.text, value)) {
            text.replace_range(line.value_span.clone(), &toml_value(line.id, value));
        }
    }
    if !added.is_empty() && !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.extend(added);
    let written = file_lines(&ConfigFile { path: file.path.clone(), text: text.clone() })?;
    for (id, value) in changes {
        assert!(written.iter().any(|line| line.id == *id && is_same(*id, &line.text, value)), "a change reads back");
    }
    Ok(text)
}

fn is_same(id: SettingId, text: &str, value: &Value) -> bool {
    id.row().kind.parse(text, &value.text, Spelling::Larder).as_ref() == Ok(value)
}

/// `name = value` and a line end.
pub(super) fn toml_line(id: SettingId, value: &Value) -> String {
    format!("{} = {}\n", id.row().name, toml_value(id, value))
}

/// A value as TOML writes it.
pub(super) fn toml_value(id: SettingId, value: &Value) -> String {
    match id.row().kind {
        Kind::Flag => (value.number == 1).to_string(),
        Kind::Integer { .. } | Kind::PowerOfTwo { .. } => value.text.clone(),
        Kind::Lines(_) => toml::Value::from(value.text.lines().collect::<Vec<_>>()).to_string(),
        _ => toml::Value::String(id.row().kind.human_readable(value)).to_string(),
    }
}

/// Replaces a file atomically: writes the new contents, with the old permissions, to a file beside it, syncs, renames,
/// and syncs the directory.
pub fn replace_file(path: &Path, text: &[u8]) -> std::io::Result<()> {
    let path = path.canonicalize()?;
    let mut beside = path.clone().into_os_string();
    beside.push(".new");
    let mut file = File::create(&beside)?;
    file.set_permissions(std::fs::metadata(&path)?.permissions())?;
    file.write_all(text)?;
    file.sync_all()?;
    std::fs::rename(&beside, &path)?;
    path.parent().map_or(Ok(()), |directory| env::sync_dir(directory).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Inputs, load};

    fn started_with(text: &str) -> (tempfile::TempDir, Settings) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("larder.toml");
        std::fs::write(&path, text).unwrap();
        let file = Some(ConfigFile::read(path).unwrap());
        let settings = load(Inputs { file, ..Inputs::default() }).unwrap().settings;
        (directory, settings)
    }

    fn contents(settings: &Settings) -> String {
        std::fs::read_to_string(settings.file().unwrap()).unwrap()
    }

    const FILE: &str =
        "# The pantry.\nmaxmemory = \"1gb\"   # generous\n\nbind = [\n  \"127.0.0.1\", # here\n]\ntimeout=0x10";

    #[test]
    fn comments_order_and_untouched_lines_survive() {
        let (_directory, settings) = started_with(FILE);
        settings.set(&[("maxmemory", "2gb"), ("timeout", "16"), ("requirepass", "a\"b\\c"), ("hz", "50")]).unwrap();
        settings.rewrite().unwrap();
        let expected = FILE.replace("\"1gb\"", "\"2gb\"") + "\nrequirepass = 'a\"b\\c'\nhz = 50\n";
        assert_eq!(contents(&settings), expected);
        settings.rewrite().unwrap();
        assert_eq!(contents(&settings), expected, "a second time changes nothing");
        let file = ConfigFile::read(settings.file().unwrap().to_owned()).unwrap();
        let again = load(Inputs { file: Some(file), ..Inputs::default() }).unwrap().settings;
        assert_eq!(again.get_matching(&["*"]), settings.get_matching(&["*"]));
    }

    #[test]
    fn nothing_is_written_when_nothing_was_changed() {
        let (_directory, settings) = started_with(FILE);
        settings.rewrite().unwrap();
        assert_eq!(contents(&settings), FILE);
    }

    #[test]
    fn a_file_that_became_unreadable_is_left_alone() {
        let (_directory, settings) = started_with(FILE);
        std::fs::write(settings.file().unwrap(), "colour = 1\n").unwrap();
        settings.set(&[("maxmemory", "2gb")]).unwrap();
        let refusal = settings.rewrite().unwrap_err().to_string();
        assert!(refusal.starts_with("ERR Rewriting config file: "), "{refusal}");
        assert_eq!(contents(&settings), "colour = 1\n");
    }

    #[test]
    fn without_a_file_the_refusal_is_that_of_redis() {
        let settings = crate::load::tests::defaults();
        assert_eq!(settings.rewrite().unwrap_err().to_string(), "ERR The server is running without a config file");
    }
}
