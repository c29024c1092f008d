//! CONFIG REWRITE of a `redis.conf`: replaces the lines of changed settings, under the names used there. Comments,
//! order and all other lines stay.
//!
//! Included files are never changed, because other servers may share them. A setting that may be in one of them is
//! written at the end of the main file, where it takes precedence. `user` lines accumulate instead of overriding each
//! other, so changes to users are refused if an included file defines any.

use crate::kind::{Kind, Spelling, Value};
use crate::load::ConfigFile;
use crate::settings::{BIND, REQUIREPASS};
use crate::{SettingId, redis_conf};

/// The text of `file` with `changes`. A new password is written together with the addresses of `bind`, because a file
/// with a password but without `bind` means all interfaces.
pub(super) fn rewritten(file: &ConfigFile, mut changes: Vec<(SettingId, Value)>, bind: Value) -> String {
    let has = |wanted: SettingId| changes.iter().any(|(id, _)| *id == wanted);
    if has(REQUIREPASS) && !has(BIND) {
        changes.push((BIND, bind));
    }
    let names = |line: &str| redis_conf::name_in(line).map(|name| (id_of(&name), name));
    let has_includes = file.text.lines().filter_map(names).any(|(_, name)| name == "include");
    let (mut text, mut written) = (String::with_capacity(file.text.len()), Vec::new());
    for line in file.text.split_inclusive('\n') {
        let change =
            names(line).and_then(|(id, name)| Some((changes.iter().find(|(other, _)| Some(*other) == id)?, name)));
        match change {
            None => text.push_str(line),
            Some(((id, value), name)) if !has_includes && !written.contains(id) => {
                text.push_str(&lines(*id, &name, value));
                written.push(*id);
            }
            // A setting that had several lines has one now.
            Some(_) => {}
        }
    }
    let added = changes.iter().filter(|(id, _)| !written.contains(id));
    let added: String = added.map(|(id, value)| lines(*id, id.row().name, value)).collect();
    if !added.is_empty() && !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text + &added
}

fn id_of(name: &str) -> Option<SettingId> {
    let name = if name == "user" { "users" } else { name };
    SettingId::find(name).map(|(id, _)| id).filter(|id| id.row().name != "data-dir")
}

/// The line for a value, under `name`.
fn lines(id: SettingId, name: &str, value: &Value) -> String {
    let kind = &id.row().kind;
    if matches!(kind, Kind::Lines(_)) {
        return value.text.lines().map(|line| format!("user{}\n", words(line))).collect::<Vec<_>>().concat();
    }
    let spelling = SettingId::find(name).map_or(Spelling::Larder, |(_, spelling)| spelling);
    let text = kind.spelled(value, spelling);
    let is_plain = |char: char| char.is_ascii_graphic() && !"\"'\\#".contains(char);
    let is_list = matches!(kind, Kind::Words(_)) && !text.is_empty();
    if is_list || (!text.is_empty() && text.chars().all(is_plain)) {
        return format!("{name} {text}\n");
    }
    format!("{name} {}\n", quoted(&text))
}

/// The words of a user's rules, each after a blank. Only quotes and backslashes need quoting: a `#` begins a password.
fn words(line: &str) -> String {
    let word = |word: &str| if word.contains(['"', '\'', '\\']) { quoted(word) } else { word.to_owned() };
    line.split_whitespace().map(|text| format!(" {}", word(text))).collect::<Vec<_>>().concat()
}

fn quoted(text: &str) -> String {
    let mut out = Vec::new();
    wire::inline::put_quoted(text.as_bytes(), &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Inputs, load};

    fn after(text: &str, pairs: &[(&str, &str)]) -> String {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("redis.conf");
        std::fs::write(&path, text).unwrap();
        let loaded =
            || load(Inputs { file: ConfigFile::read(path.clone()).ok(), ..Inputs::default() }).unwrap().settings;
        let settings = loaded();
        settings.set(pairs).unwrap();
        settings.rewrite().unwrap();
        assert_eq!(loaded().get_matching(&["*"]), settings.get_matching(&["*"]), "it reads back");
        std::fs::read_to_string(&path).unwrap()
    }

    #[test]
    fn rules_with_quotes_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("redis.conf");
        std::fs::write(&path, "port 0\n").unwrap();
        let loaded =
            || load(Inputs { file: ConfigFile::read(path.clone()).ok(), ..Inputs::default() }).unwrap().settings;
        let (settings, users) = (loaded(), "bob on nopass ~it's:* ~\"a\" ~b\\ +get");
        settings.note(SettingId::of("users"), users.to_owned());
        settings.rewrite().unwrap();
        assert_eq!(loaded().text(SettingId::of("users")), users);
    }

    #[test]
    fn users_that_an_included_file_has_too_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("redis.conf");
        let included = directory.path().join("users.conf");
        std::fs::write(&included, "user bob on nopass ~* +get\n").unwrap();
        std::fs::write(&path, format!("port 0\ninclude {}\n", included.display())).unwrap();
        let before = std::fs::read_to_string(&path).unwrap();
        let settings =
            load(Inputs { file: ConfigFile::read(path.clone()).ok(), ..Inputs::default() }).unwrap().settings;
        settings.note(SettingId::of("users"), "alice on nopass ~* +get".to_owned());
        let refused = settings.rewrite().unwrap_err().to_string();
        assert!(refused.contains("an included file has `user` lines"), "{refused}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), before);
    }

    #[test]
    fn changed_lines_are_written_anew_and_the_rest_stays() {
        let text = "# Mine.\nport 0\nappendfsync everysec\n\nsave 900 1\nclient-output-buffer-limit normal 1 0 0\n\
                    client-output-buffer-limit pubsub 2 0 0\nuser a off\nuser b off\ntimeout 0";
        let found =
            after(text, &[("sync", "os"), ("timeout", "9"), ("requirepass", "käse \"€\""), ("maxmemory", "1gb")]);
        let expected = text.replace("everysec", "no").replace("timeout 0", "timeout 9");
        let password = "requirepass \"k\\xc3\\xa4se \\\"\\xe2\\x82\\xac\\\"\"";
        assert_eq!(found, format!("{expected}\nmaxmemory 1073741824\n{password}\nbind 127.0.0.1\n"));
        let found = after(text, &[("client-output-buffer-limit", "normal 3 0 0")]);
        assert_eq!(found.matches("client-output-buffer-limit").count(), 1, "{found}");
        assert_eq!(after(text, &[]), text);
    }
}
