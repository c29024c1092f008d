//! Reads `redis.conf` and `valkey.conf` as the file of `--config`, for users who move from Redis or Valkey.
//!
//! ```text
//! maxmemory 2gb            applied: a setting, under Larder's or Redis's name
//! include common.conf      read at this place
//! dir /var/lib/redis       not applied: a warning names the `larder import` that copies the data there
//! save 900 1               no effect: a warning says what to do instead (`redis_advice.rs`)
//! requirpass secret        ignoring it would leave the server open: an error (`redis_security.rs`)
//! ```
//! Invariant: every directive is applied, refused, or mentioned in a warning. An invalid value is an error, as in the TOML
//! file.
//!
//! Deliberately not here: writing such a file (`redis_rewrite.rs`).
//!
//! Source: `loadServerConfigFromString` of Redis 7 for lines, quotes and paths, which are relative to `dir`.

use crate::load::{ConfigError, ConfigFile, SettingsBuilder};
use crate::redis_advice::{self, UNKNOWN};
use crate::settings::{BIND, Source};
use crate::shell_word;
use crate::{Kind, SettingId, nearest_name, users};
use base::glob::{Case, glob_matches};
use std::path::{Path, PathBuf};
use wire::args::Ranges;

/// Depth of nested files. Redis has no limit: two files that include each other make it read until it is killed.
const INCLUDES_DEEP_MAX: usize = 16;

/// One directive.
#[derive(Clone, Debug)]
pub(super) struct Directive {
    /// In lowercase.
    pub name: String,
    pub values: Vec<String>,
    pub source: Source,
}

impl Directive {
    pub fn text(&self) -> String {
        self.values.join(" ")
    }

    /// The name for messages. A malformed line, such as one that is quoted whole, may have a password in its first word.
    pub fn shown_name(&self) -> String {
        let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
        let start = self.name.split(|char| !is_plain(char)).next().unwrap_or_default();
        let is_whole = start == self.name;
        if is_whole && (!self.values.is_empty() || redis_advice::of(start) != UNKNOWN) {
            self.name.clone()
        } else if !is_whole && (start == "user" || SettingId::find(start).is_some()) {
            format!("{start}… ({})", self.source)
        } else {
            format!("a malformed line ({})", self.source)
        }
    }
}

/// The data directory that a `redis.conf` names.
pub(super) struct RedisDataDir {
    /// The name of the file, for messages.
    file: String,
    dir: String,
    /// The saved data, relative to `dir`.
    saved: String,
}

impl RedisDataDir {
    /// The warning, once Larder's own data directory is known.
    pub(super) fn warning(&self, data_dir: &str) -> String {
        let old = Path::new(&self.dir).join(&self.saved);
        let (old, new) = (shell_word(&std::path::absolute(&old).unwrap_or(old)), shell_word(Path::new(data_dir)));
        format!(
            "{}: `dir {}` is not used; larder stores its data in {new}. To migrate, stop Redis and run `larder \
             import {old} --data-dir {new}`",
            self.file, self.dir
        )
    }
}

/// Whether `file` has the form of a `redis.conf`: its first directive is a name and a value separated only by blanks.
pub(super) fn is_redis_conf(file: &ConfigFile) -> bool {
    let says_something = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let first = file.text.lines().map(str::trim).find(says_something).unwrap_or_default();
    let rest = first.trim_start_matches(|char: char| char.is_ascii_alphanumeric() || "-_.".contains(char));
    let has_name = rest.len() < first.len() && rest.starts_with([' ', '\t']);
    has_name && !rest.trim_start().starts_with('=') && file.path.extension().is_none_or(|name| name != "toml")
}

/// Whether a file that `file` includes has users.
pub(super) fn includes_users(file: &ConfigFile) -> Result<bool, ConfigError> {
    let mut directives = Vec::new();
    read(file, 0, &mut directives)?;
    let is_own = |source: &Source| matches!(source, Source::File { path, .. } if *path == file.path);
    Ok(directives.iter().any(|directive| directive.name == "user" && !is_own(&directive.source)))
}

impl SettingsBuilder {
    /// Applies `file`, and collects the directives that have no effect.
    pub(super) fn apply_redis_conf(&mut self, file: &ConfigFile) -> Result<(), ConfigError> {
        let mut directives = Vec::new();
        read(file, 0, &mut directives)?;
        self.apply_directives(&file.path.display().to_string(), &directives)
    }

    /// Applies `directives`. Warnings name `origin` as their source.
    pub(super) fn apply_directives(&mut self, origin: &str, directives: &[Directive]) -> Result<(), ConfigError> {
        let dir = last(directives, "dir").map(Directive::text);
        let mut unapplied = Vec::new();
        for directive in directives {
            if !self.apply_directive(directive, dir.as_deref())? {
                unapplied.push((directive.shown_name(), advice(directive)));
            }
        }
        self.apply_users(directives)?;
        self.apply_restrictions(directives)?;
        self.apply_bind(directives)?;
        self.redis_data_dir =
            dir.map(|dir| RedisDataDir { file: origin.to_owned(), saved: saved(directives, &dir), dir });
        self.warnings.extend(redis_advice::warnings(origin, &unapplied));
        Ok(())
    }

    /// Returns whether the directive was applied or has a warning of its own.
    fn apply_directive(&mut self, directive: &Directive, dir: Option<&str>) -> Result<bool, ConfigError> {
        let (name, source) = (directive.name.as_str(), &directive.source);
        let text = directive.text();
        match (name, text.as_str()) {
            ("dir" | "user" | "rename-command" | "enable-debug-command", _) => return Ok(true),
            ("protected-mode", "yes" | "no") => {
                let value = if text == "no" { "yes" } else { "no" };
                self.take(const { SettingId::of("allow-unprotected") }, value, source.clone())?;
                return Ok(true);
            }
            // Each would make this node a member of Larder's own cluster, or let it answer as one.
            ("cluster-port", port) if port != "0" => return Ok(false),
            ("cluster-enabled", "yes") => return Ok(false),
            // Larder always works like this.
            ("appendonly", "yes") | ("daemonize" | "supervised" | "cluster-enabled", "no") => {
                return Ok(true);
            }
            // Valkey's word for Larder's `text`, and the name of another setting.
            ("log-format", "legacy") => return Ok(true),
            ("log-format", "logfmt") => return Ok(false),
            ("maxmemory-policy", "allkeys-lrm" | "volatile-lrm") => {
                let nearest = text.replace("lrm", "lru");
                self.warnings.push(format!("{source}: `maxmemory-policy {text}` is applied as `{nearest}`"));
                self.take(const { SettingId::of("maxmemory-policy") }, &nearest, source.clone())?;
                return Ok(true);
            }
            // Earlier releases ignored any value.
            ("io-threads", count) if !matches!(base::number::parse_u64(count.as_bytes()), Some(..=256)) => {
                self.warnings.push(format!("{source}: `io-threads` is ignored, because it is not a number up to 256"));
                return Ok(true);
            }
            ("socket-mark-id", "0") => return Ok(true),
            _ => {}
        }
        // Its name in Valkey 9.1 for a while.
        let name = if name == "lua-enable-deprecated-api" { "lua-enable-insecure-api" } else { name };
        let Some((id, _)) = SettingId::find(name).filter(|(id, _)| id.row().is_real()) else {
            return Ok(name == "databases" && text == default_of("databases"));
        };
        let kind = &id.row().kind;
        if !matches!(kind, Kind::Words(_) | Kind::Lines(_)) && directive.values.len() != 1 {
            let hint = match source {
                Source::Flag if text.starts_with("--") => "; is a variable empty?",
                Source::Flag => "",
                _ => "; a comment needs a line of its own",
            };
            let reason = format!("takes one value{hint}");
            return Err(ConfigError::ValueRefused { name: id.row().name, source: source.clone(), reason });
        }
        let text = match (kind, dir) {
            (Kind::File | Kind::Location, Some(dir)) if !text.is_empty() && !text.contains("://") => {
                Path::new(dir).join(text).display().to_string()
            }
            _ => text,
        };
        self.take(id, &text, source.clone())?;
        Ok(true)
    }

    /// Joins all `user` directives into the single setting `users`.
    fn apply_users(&mut self, directives: &[Directive]) -> Result<(), ConfigError> {
        let lines: Vec<&Directive> = directives.iter().filter(|directive| directive.name == "user").collect();
        let Some(last) = lines.last() else { return Ok(()) };
        // Each by itself first, so that an error names its line.
        for line in &lines {
            self.take(const { SettingId::of("users") }, &users::line_of(&line.values), line.source.clone())?;
        }
        let text = lines.iter().map(|line| users::line_of(&line.values)).collect::<Vec<_>>().join("\n");
        self.take(const { SettingId::of("users") }, &text, last.source.clone())
    }

    /// Without `bind`, Redis listens on all interfaces, but refuses other machines unless a password or a setting
    /// allows them.
    fn apply_bind(&mut self, directives: &[Directive]) -> Result<(), ConfigError> {
        let has_password = last(directives, "requirepass").filter(|directive| !directive.text().is_empty());
        let is_open = last(directives, "protected-mode").filter(|directive| directive.text() == "no");
        match has_password.or(is_open).filter(|_| last(directives, "bind").is_none()) {
            Some(directive) => self.take(BIND, "*", directive.source.clone()),
            None => Ok(()),
        }
    }
}

fn default_of(name: &str) -> &'static str {
    SettingId::find(name).map_or("", |(id, _)| id.row().default)
}

pub(super) fn last<'d>(directives: &'d [Directive], name: &str) -> Option<&'d Directive> {
    directives.iter().rev().find(|directive| directive.name == name)
}

/// The data that the server has saved: the append-only file if there is one, because it is newer than any snapshot.
fn saved(directives: &[Directive], dir: &str) -> String {
    let text = |name: &str| last(directives, name).map(Directive::text).filter(|text| !text.is_empty());
    if text("appendonly").as_deref() != Some("yes") {
        return text("dbfilename").unwrap_or_else(|| default_of("dbfilename").to_owned());
    }
    // Before Redis 7 it was a single file, and no directive named a directory for it.
    let usual = default_of("appenddirname");
    if text("appenddirname").is_none() && Path::new(dir).join(usual).is_dir() {
        return usual.to_owned();
    }
    let names = ["appenddirname", "appendfilename"].into_iter().find_map(text);
    names.unwrap_or_else(|| default_of("appenddirname").to_owned())
}

/// The remedy for a directive that has no effect.
fn advice(directive: &Directive) -> String {
    match redis_advice::of(&directive.name) {
        UNKNOWN => match nearest_name(&directive.name) {
            Some(name) => format!("{UNKNOWN}; did you mean `{name}`?"),
            None => UNKNOWN.to_owned(),
        },
        advice => advice.to_owned(),
    }
}

/// Appends the directives of `file`, and of the files that it includes, to `found`.
pub(super) fn read(file: &ConfigFile, depth: usize, found: &mut Vec<Directive>) -> Result<(), ConfigError> {
    for (index, line) in file.text.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with('#')) {
        let syntax = |problem: &str| ConfigError::FileSyntax {
            path: file.path.clone(),
            line: index + 1,
            problem: problem.to_owned(),
        };
        let mut words = words(line).map_err(syntax)?.into_iter();
        let Some(name) = words.next() else { continue };
        let (name, values) = (name.to_ascii_lowercase(), words.collect::<Vec<_>>());
        if name != "include" {
            found.push(Directive { name, values, source: Source::File { path: file.path.clone(), line: index + 1 } });
            continue;
        }
        if depth == INCLUDES_DEEP_MAX {
            return Err(syntax("files that include each other"));
        }
        include(&values, depth, found)?;
    }
    Ok(())
}

/// Appends the directives of the files that an `include` names to `found`.
pub(super) fn include(patterns: &[String], depth: usize, found: &mut Vec<Directive>) -> Result<(), ConfigError> {
    for pattern in patterns {
        let path = last(found, "dir").map_or_else(|| pattern.into(), |dir| Path::new(&dir.text()).join(pattern));
        for path in matching(path) {
            read(&ConfigFile::read(path)?, depth + 1, found)?;
        }
    }
    Ok(())
}

/// The directive in a line, in lower case; `None` if there is none.
pub(super) fn name_in(line: &str) -> Option<String> {
    let line = line.trim_start();
    let name = words(line).ok().filter(|_| !line.starts_with('#'))?.into_iter().next()?;
    Some(name.to_ascii_lowercase())
}

/// Splits a line into words, with the quoting rules of Redis.
pub(super) fn words(line: &str) -> Result<Vec<String>, &'static str> {
    let mut words = Ranges::new();
    wire::inline::split(line.as_bytes(), &mut words).map_err(|_| "quotes that do not match")?;
    let texts = words.args(b"").iter().map(|word| String::from_utf8(word.to_vec()));
    texts.collect::<Result<_, _>>().map_err(|_| "a value that is not UTF-8")
}

/// The files that an `include` names: one file, or all that match a pattern, sorted.
fn matching(path: PathBuf) -> Vec<PathBuf> {
    let pattern = path.file_name().unwrap_or_default().as_encoded_bytes().to_vec();
    if !pattern.iter().any(|byte| b"*?[".contains(byte)) {
        return vec![path];
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_meant = |name: &std::ffi::OsStr| glob_matches(&pattern, name.as_encoded_bytes(), Case::Sensitive);
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> =
        entries.filter(|entry| is_meant(&entry.file_name())).map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Inputs, Loaded, load};

    fn loaded(text: &str) -> Result<Loaded, String> {
        let file = ConfigFile { path: "/etc/redis.conf".into(), text: text.to_owned() };
        load(Inputs { file: Some(file), ..Inputs::default() }).map_err(|error| error.to_string())
    }

    fn text(loaded: &Loaded, name: &str) -> String {
        loaded.settings.text(SettingId::of(name))
    }

    #[test]
    fn directives_are_settings_under_their_names_here() {
        let loaded = loaded(
            "# mine\r\nBIND 127.0.0.1 -::1\r\nport 7000\r\nmaxmemory 2gb\r\nappendfsync no\r\nloglevel warning\r\n\
             requirepass \"a \\x62\"\r\nclient-output-buffer-limit replica 1mb 0 0\r\nclient-output-buffer-limit pubsub 2mb 0 0\r\n\
             user default on >pw ~* +@all\r\nuser bob off\r\nlua-time-limit 7\r\ndir /srv\r\ntls-cert-file tls.crt\r\nlog-format legacy\r\n\
             protected-mode no\r\n",
        )
        .unwrap();
        let cases = [
            ("bind", "127.0.0.1 -::1"),
            ("port", "7000"),
            ("maxmemory", "2147483648"),
            ("sync", "os"),
            ("log-level", "warn"),
            ("requirepass", "a b"),
            ("client-output-buffer-limit", "normal 0 0 0 slave 1048576 0 0 pubsub 2097152 0 0"),
            ("users", "default on >pw ~* +@all\nbob off"),
            ("busy-reply-threshold", "7"),
            ("tls-cert-file", "/srv/tls.crt"),
            ("log-format", "text"),
            ("allow-unprotected", "yes"),
        ];
        for (name, value) in cases {
            assert_eq!(text(&loaded, name), value, "{name}");
        }
        assert!(!text(&loaded, "data-dir").starts_with("/srv"));
    }

    #[test]
    fn every_directive_of_a_file_is_in_force_or_told_once() {
        let names =
            "save 900 1\nsave 300 10\nhz 10\nlogfile x\ndaemonize yes\nport 1\nlodmodule x\nft.timeout 5\ndatabases 16";
        let loaded = loaded(names).unwrap();
        let messages = loaded.warnings.join("\n");
        for name in ["save", "hz", "logfile", "daemonize", "lodmodule", "ft.timeout"] {
            assert_eq!(messages.matches(&format!("not applied: {name}: ")).count(), 1, "{name} in {messages}");
        }
        assert!(!messages.contains("databases") && messages.contains("unknown directive"), "{messages}");
    }

    #[test]
    fn an_error_in_a_users_rules_names_its_line() {
        let messages = loaded("port 1\nuser ann on +@all\nuser bob +nosuch(\nuser eve off").map(|_| ()).unwrap_err();
        assert!(messages.contains("/etc/redis.conf:3"), "{messages}");
    }

    #[test]
    fn the_last_word_about_protection_counts() {
        let open = |more: &str| text(&loaded(&format!("port 1\n{more}")).unwrap(), "allow-unprotected");
        assert_eq!(open("protected-mode no\nprotected-mode yes"), "no");
        assert_eq!(open("protected-mode yes\nprotected-mode no"), "yes");
    }

    #[test]
    fn a_member_of_a_redis_cluster_starts_alone() {
        let loaded = loaded("port 1\ncluster-enabled yes\ncluster-port 17000\nrepl-backlog-ttl 10").unwrap();
        assert_eq!((text(&loaded, "cluster-enabled"), text(&loaded, "cluster-port")), ("no".into(), "0".into()));
        let messages = loaded.warnings.join("\n");
        assert!(
            messages.contains("cluster-enabled, cluster-port: ") && messages.contains("repl-backlog-ttl: "),
            "{messages}"
        );
    }

    #[test]
    fn the_old_data_is_named_with_the_import_that_takes_it_over() {
        let messages = |text: &str| loaded(text).unwrap().warnings.join("\n");
        let ends = [
            ("dir /var/lib/redis", "`larder import /var/lib/redis/dump.rdb --data-dir "),
            ("dir /r\ndbfilename a.rdb\nappendonly no", "`larder import /r/a.rdb --data-dir "),
            ("dir /r\nappendonly yes\nappendfilename a.aof", "`larder import /r/a.aof --data-dir "),
            ("dir /r\nappendonly yes\nappendfilename a.aof\nappenddirname d", "`larder import /r/d --data-dir "),
        ];
        for (text, command) in ends {
            assert!(messages(text).contains(command), "{}", messages(text));
        }
        assert!(!messages("port 1").contains("import"));
    }

    #[test]
    fn without_bind_others_are_served_where_redis_would_serve_them() {
        let bind = |more: &str| text(&loaded(&format!("port 1\n{more}")).unwrap(), "bind");
        assert_eq!((bind("requirepass x").as_str(), bind("protected-mode no").as_str()), ("*", "*"));
        assert_eq!((bind("").as_str(), bind("requirepass \"\"").as_str()), ("127.0.0.1", "127.0.0.1"));
        assert_eq!(bind("bind 127.0.0.1\nrequirepass x"), "127.0.0.1");
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        let cases = [
            ("port 1\nmaxmemory lots", "`maxmemory` (/etc/redis.conf:2): argument must be a memory value"),
            ("port 1 # mine", "`port` (/etc/redis.conf:1): takes one value; a comment needs a line of its own"),
            ("port 1\n\nrequirepass \"x", "/etc/redis.conf:3: quotes that do not match"),
            ("port 1\ninclude /no/such.conf", "cannot read /no/such.conf"),
        ];
        for (text, words) in cases {
            let problem = loaded(text).err().unwrap();
            assert!(problem.starts_with(words), "{problem}");
        }
    }

    #[test]
    fn files_that_are_included_are_read_where_they_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        put("10.conf", "port 10\ntimeout 10");
        put("20.conf", "port 20");
        put("other", "port 30");
        let name = dir.path().display();
        let loaded = loaded(&format!("port 1\ntimeout 1\ninclude {name}/*.conf\ntimeout 2")).unwrap();
        assert_eq!((loaded.settings.port(), loaded.settings.idle_seconds_max()), (20, 2));
        put("loop", &format!("port 1\ninclude {name}/loop"));
        let file = ConfigFile::read(dir.path().join("loop")).unwrap();
        let problem = load(Inputs { file: Some(file), ..Inputs::default() }).err().unwrap().to_string();
        assert!(problem.ends_with("loop:2: files that include each other"), "{problem}");
    }

    #[test]
    fn toml_is_never_taken_for_it() {
        let is_redis = |path: &str, text: &str| is_redis_conf(&ConfigFile { path: path.into(), text: text.to_owned() });
        assert!(is_redis("redis.conf", "# a comment\n\n  port 7") && is_redis("x", "bind 127.0.0.1"));
        for text in ["port = 7", "port=7", "port", "", "# port 7", "[door]", "\"port\" = 7", "a.b = 1"] {
            assert!(!is_redis("larder.conf", text), "{text}");
        }
        assert!(!is_redis("larder.toml", "port 7"));
    }
}
