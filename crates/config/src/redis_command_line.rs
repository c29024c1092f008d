//! The command line of `redis-server`: an optional `redis.conf`, followed by directives as flags.
//!
//! ```text
//! redis-server /etc/redis.conf --save 60 1 --save "" --dir /data --http-port 0
//! ```
//! The flags are appended to the file's directives, as in Redis, and Larder's own flags may be among them. This is
//! stricter than `--config` alone: a directive that needs a missing feature prevents the start.
//!
//! Deliberately not here: what single directives mean (`redis_conf.rs`), and deciding that a command line has this
//! style (the `server` crate).
//!
//! Invariant: a default never exposes a port without a password that Redis would not have opened.
//!
//! Source: `main` of Redis 7 for the grouping of arguments.

use crate::load::{ConfigError, ConfigFile, SettingsBuilder};
use crate::redis_conf::{self, Directive, last};
use crate::settings::{BIND, Entry, HTTP_PORT, PORTS, REQUIREPASS, Source, exposed_address, no_port};
use crate::{Kind, SettingId, Spelling, nearest_name, redis_advice, special};
use base::DB_COUNT;
use std::net::IpAddr;
use std::path::PathBuf;

/// The default of `protected-mode`. The container image sets it to `no`, as the images of Redis and Valkey do.
pub(super) const PROTECTED_MODE_VARIABLE: &str = "LARDER_DEFAULT_PROTECTED_MODE";

/// Ports that are open by default, but that `redis-server` does not have.
const EXTRA_PORTS: [SettingId; 2] = [HTTP_PORT, SettingId::of("admin-port")];
const ALLOW_UNPROTECTED: SettingId = SettingId::of("allow-unprotected");

/// A parsed command line.
#[derive(Clone, Debug, Default)]
pub struct RedisCommandLine {
    /// The configuration file that it names.
    pub file: Option<PathBuf>,
    flags: Vec<Directive>,
}

/// What a command line in the style of `redis-server` asks of the process.
#[derive(Clone, Debug, Default)]
pub struct RedisProcess {
    /// `daemonize yes`.
    pub daemonize: bool,
    /// `logfile`.
    pub log_file: Option<PathBuf>,
    /// `pidfile`.
    pub pid_file: Option<PathBuf>,
}

impl RedisCommandLine {
    /// Whether `argument` is a flag that only `redis-server` has.
    pub fn is_redis_flag(argument: &str) -> bool {
        let Some(flag) = argument.strip_prefix("--") else { return false };
        let name = flag.split([' ', '=']).next().unwrap_or(flag).to_ascii_lowercase();
        is_directive(&name) && !SettingId::find_own(&name).is_some_and(|id| id.row().is_real())
    }

    /// Parses the arguments after the program's name.
    ///
    /// # Errors
    /// The text names the unknown or incomplete flag. It shows no value, because that may be a password.
    pub fn parse(arguments: &[String]) -> Result<RedisCommandLine, String> {
        let mut arguments = arguments.iter().peekable();
        let file = arguments.next_if(|first| !first.starts_with("--"));
        let file = file.map(|path| PathBuf::from(if path == "-" { "/dev/stdin" } else { path }));
        let mut line = RedisCommandLine { file, flags: Vec::new() };
        while let Some(argument) = arguments.next() {
            let flag = argument.strip_prefix("--").ok_or("only one configuration file may precede the flags")?;
            let (name, attached) = flag.split_at(flag.find([' ', '=']).unwrap_or(flag.len()));
            let name = name.to_ascii_lowercase();
            if name != "config" && !is_directive(&name) {
                let hint = nearest_name(&name).map_or_default(|name| format!("; did you mean --{name}?"));
                return Err(format!("unknown option --{name}{hint}"));
            }
            let mut values = match attached.strip_prefix('=') {
                Some(value) => vec![value.to_owned()],
                None => redis_conf::words(attached).map_err(|problem| format!("--{name} has {problem}"))?,
            };
            let default = implied_value(&name);
            if values.is_empty() && default.is_none() {
                // The first value may begin with dashes.
                values.push(arguments.next().ok_or_else(|| format!("--{name} needs a value"))?.clone());
            }
            values.extend(std::iter::from_fn(|| arguments.next_if(|next| !next.starts_with("--")).cloned()));
            if values.is_empty() {
                values.extend(default.map(str::to_owned));
            }
            line.add(name, values)?;
        }
        Ok(line)
    }

    fn add(&mut self, name: String, mut values: Vec<String>) -> Result<(), String> {
        match (name.as_str(), &values[..]) {
            ("config", [path]) if self.file.is_none() => {
                self.file = Some(path.into());
                return Ok(());
            }
            ("config", _) => return Err("specify only one configuration file".to_owned()),
            ("dir", [_, _, ..]) => return Err("--dir takes one value".to_owned()),
            ("rename-command", [both]) => {
                values = redis_conf::words(both).map_err(|problem| format!("--{name} has {problem}"))?;
            }
            _ => {}
        }
        // Larder's own list flags accumulate. For the directives of Redis, the last one applies.
        let is_list = |id: SettingId| matches!(id.row().kind, Kind::Words(_));
        let accumulates = !is_published(&name) && SettingId::find_own(&name).is_some_and(is_list);
        match self.flags.iter_mut().find(|earlier| accumulates && earlier.name == name) {
            Some(earlier) => earlier.values.append(&mut values),
            None => self.flags.push(Directive { name, values, source: Source::Flag }),
        }
        Ok(())
    }
}

fn is_published(name: &str) -> bool {
    include_str!("redis_directives.txt").split_whitespace().any(|known| known == name)
}

fn is_directive(name: &str) -> bool {
    is_published(name) || SettingId::find(name).is_some()
}

/// The value of a flag that may be given without one.
fn implied_value(name: &str) -> Option<&'static str> {
    let is_switch = |id: SettingId| id.row().is_real() && matches!(id.row().kind, Kind::Flag);
    match name {
        "save" | "sentinel" => Some(""),
        _ => SettingId::find_own(name).is_some_and(is_switch).then_some("yes"),
    }
}

/// The feature that a directive needs and Larder lacks.
fn missing_feature(directive: &Directive, is_member: bool) -> Option<&'static str> {
    let text = directive.text();
    let exceeds = |most: usize| text.parse::<usize>().is_ok_and(|number| most < number);
    match directive.name.as_str() {
        "loadmodule" => Some("modules are not supported"),
        "sentinel" => Some("Sentinel mode is not supported; a Larder cluster answers Sentinel clients itself"),
        "cluster-enabled" if text == "yes" && !is_member => {
            Some("Redis Cluster nodes are not supported; form a Larder cluster with --cluster-peers (docs/cluster.md)")
        }
        "databases" if exceeds(DB_COUNT) => Some("more than 16 databases are not supported"),
        "min-replicas-to-write" | "min-slaves-to-write" if exceeds(0) => {
            Some("Redis replicas of Larder are not supported; a Larder cluster commits each write on a majority")
        }
        "preload-file" if !text.is_empty() => Some("loading a file at startup is not supported; use `larder import`"),
        _ => None,
    }
}

/// Checks the value of a yes-or-no directive, and converts it to lowercase.
fn normalize_switch(directive: &mut Directive) -> Result<(), ConfigError> {
    let row = SettingId::find(&directive.name).map(|(id, _)| id.row());
    // Valkey's `rdbcompression` also takes the name of an algorithm.
    if let Some(row) = row.filter(|row| matches!(row.kind, Kind::Flag) && row.name != "rdbcompression") {
        let refused = |reason| ConfigError::ValueRefused { name: row.name, source: directive.source.clone(), reason };
        directive.values = vec![row.kind.parse(&directive.text(), "", Spelling::Larder).map_err(refused)?.text];
    }
    Ok(())
}

/// Removes the directives about the process from `directives`, and returns what they say.
fn take_process(directives: &mut Vec<Directive>) -> RedisProcess {
    let text = |name| last(directives, name).map(Directive::text).filter(|text| !text.is_empty());
    let path = |name| text(name).map(|path| PathBuf::from(text("dir").unwrap_or_default()).join(path));
    let process = RedisProcess {
        daemonize: text("daemonize").is_some_and(|text| text == "yes"),
        log_file: path("logfile"),
        pid_file: path("pidfile"),
    };
    directives.retain(|directive| !matches!(directive.name.as_str(), "daemonize" | "logfile" | "pidfile"));
    process
}

impl SettingsBuilder {
    /// Applies the file, the variables and the flags, in ascending order of precedence.
    pub(super) fn apply_redis_command_line(
        &mut self,
        line: &RedisCommandLine,
        file: Option<&ConfigFile>,
        variables: &[(String, String)],
    ) -> Result<RedisProcess, ConfigError> {
        let mut directives = Vec::new();
        match file {
            Some(file) if redis_conf::is_redis_conf(file) => redis_conf::read(file, 0, &mut directives)?,
            Some(file) => self.apply_file(file)?,
            None => {}
        }
        for flag in &line.flags {
            match flag.name.as_str() {
                "include" => redis_conf::include(&flag.values, 0, &mut directives)?,
                _ => directives.push(flag.clone()),
            }
        }
        directives.iter_mut().try_for_each(normalize_switch)?;
        let process = take_process(&mut directives);
        let origin =
            file.map_or_else(|| "command line".to_owned(), |file| format!("{} and flags", file.path.display()));
        let bind_before = self.entries[BIND.index()].clone();
        self.apply_directives(&origin, &directives)?;
        if bind_before.source != Source::Default && last(&directives, "bind").is_none() {
            self.entries[BIND.index()] = bind_before;
        }
        if let Some(dir) = last(&line.flags, "dir") {
            self.redis_data_dir = None;
            self.take(const { SettingId::of("data-dir") }, &dir.text(), Source::Flag)?;
        }
        self.apply_variables_below_flags(&directives, variables)?;
        self.refuse_missing_features(&directives)?;
        self.apply_protected_mode(&directives, variables)?;
        self.close_conflicting_defaults();
        Ok(process)
    }

    /// An explicit `bind` also takes precedence if it is in the file, because the container image sets the variable.
    fn apply_variables_below_flags(
        &mut self,
        directives: &[Directive],
        variables: &[(String, String)],
    ) -> Result<(), ConfigError> {
        let has_bind = last(directives, "bind").is_some();
        let stays =
            |id: &SettingId| if *id == BIND { has_bind } else { self.entries[id.index()].source == Source::Flag };
        let kept: Vec<(SettingId, Entry)> =
            SettingId::all().filter(stays).map(|id| (id, self.entries[id.index()].clone())).collect();
        self.apply_variables(variables)?;
        for (id, entry) in kept {
            self.entries[id.index()] = entry;
        }
        Ok(())
    }

    fn refuse_missing_features(&mut self, directives: &[Directive]) -> Result<(), ConfigError> {
        let has = |name| !self.entries[SettingId::of(name).index()].value.text.is_empty();
        let is_member = has("cluster-peers") || has("join");
        let is_last = |directive: &&Directive| {
            last(directives, &directive.name).is_some_and(|last| std::ptr::eq(last, *directive))
        };
        for directive in directives.iter().filter(is_last) {
            if let Some(reason) = missing_feature(directive, is_member) {
                let (name, source) = (directive.name.clone(), directive.source.clone());
                return Err(ConfigError::FeatureMissing { name, source, reason });
            }
            if is_member && matches!(directive.name.as_str(), "cluster-enabled" | "cluster-port") {
                self.take(SettingId::of(&directive.name), &directive.text(), directive.source.clone())?;
                let advice = redis_advice::of(&directive.name);
                self.warnings.retain(|warning| !warning.ends_with(advice));
            }
        }
        Ok(())
    }

    /// Decides whom a server without a password serves.
    fn apply_protected_mode(
        &mut self,
        directives: &[Directive],
        variables: &[(String, String)],
    ) -> Result<(), ConfigError> {
        let text = |id: SettingId| self.entries[id.index()].value.text.clone();
        let (bind, has_users) =
            (text(BIND), ["aclfile", "users"].iter().any(|name| !text(SettingId::of(name)).is_empty()));
        let Some(address) = exposed_address(&bind, &text(REQUIREPASS), false) else { return Ok(()) };
        let is_off = variables.iter().any(|(name, text)| name == PROTECTED_MODE_VARIABLE && text == "no");
        if is_off && self.entries[ALLOW_UNPROTECTED.index()].source == Source::Default {
            self.take(ALLOW_UNPROTECTED, "yes", Source::Environment(PROTECTED_MODE_VARIABLE.to_owned()))?;
        }
        if self.entries[ALLOW_UNPROTECTED.index()].value.number != 0 {
            if !has_users {
                self.warnings.push(format!("protected mode is off: clients that reach {address} need no password"));
            }
            self.close_default_port(HTTP_PORT, "`requirepass` is not set");
        } else if !has_users && special::bind_addresses(&bind).iter().any(IpAddr::is_unspecified) {
            // Redis would accept connections from other machines, but refuse all of their commands.
            let source = last(directives, "bind").map_or(Source::Flag, |directive| directive.source.clone());
            self.take(BIND, "127.0.0.1 -::1", source)?;
            self.warnings.push(
                "protected mode: without a password, only this machine is served; set --requirepass, or \
                 --protected-mode no if the network is trusted"
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn close_conflicting_defaults(&mut self) {
        for port in EXTRA_PORTS {
            let number = |id: SettingId| self.entries[id.index()].value.number;
            if PORTS.iter().any(|(other, _)| *other != port && number(*other) == number(port)) {
                self.close_default_port(port, "another setting has the same port");
            }
        }
    }

    /// Turns a port off unless it was configured.
    fn close_default_port(&mut self, port: SettingId, reason: &str) {
        let (entry, name) = (&mut self.entries[port.index()], port.row().name);
        if entry.source == Source::Default && entry.value.number != 0 {
            entry.value = no_port();
            self.warnings.push(format!("the default `{name}` stays closed, because {reason}; --{name} opens it"));
        }
    }
}
