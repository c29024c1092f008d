//! Loads the settings at start. Flags take precedence over environment variables, those over the file, and the file
//! over defaults.
//!
//! The caller passes flags, variables and the file's text, so that every rule can be tested without a process. Only
//! files that these name are read here: included files, and secrets (`secret_file.rs`).
//!
//! The file is either a `redis.conf` (`redis_conf.rs`) or flat TOML: `name = value`, where values are numbers,
//! `true`/`false`, strings, or lists of strings. An unknown key in TOML is an error, because silently ignoring a
//! misspelled setting is dangerous. An unknown `LARDER_` variable is only a warning, because container platforms set
//! such variables for every service (`LARDER_PORT=tcp://10.0.0.1:6379`).

use crate::kind::{Kind, Spelling};
use crate::print::MASK;
use crate::redis_command_line::{PROTECTED_MODE_VARIABLE, RedisCommandLine, RedisProcess};
use crate::redis_conf::{self, RedisDataDir};
use crate::redis_security::Deferred;
use crate::rewrite::toml_line;
use crate::settings::{Entry, HTTP_PORT, Settings, Source, exposed_address, is_tls_only, no_port, port_conflict};
use crate::{SettingId, nearest_name, s3, secret_file, text_file};
use base::number::parse_i64;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use toml::de::{DeArray, DeTable, DeValue};

/// Prefix of Larder's own variables.
const VARIABLE_PREFIX: &str = "LARDER_";
/// The variable that names the configuration file.
pub const FILE_VARIABLE: &str = "LARDER_CONFIG";

/// RabbitMQ's variables that apply if an AMQP port is open, and their settings.
const RABBITMQ_VARIABLES: [(&str, SettingId); 3] = [
    ("RABBITMQ_DEFAULT_USER", SettingId::of("amqp-default-user")),
    ("RABBITMQ_DEFAULT_PASS", SettingId::of("amqp-default-pass")),
    ("RABBITMQ_DEFAULT_VHOST", SettingId::of("amqp-default-vhost")),
];

/// The text of a configuration file.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    /// Where it is.
    pub path: PathBuf,
    /// Its contents.
    pub text: String,
}

/// All sources of settings at start.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// Values from the command line, for settings that have a flag.
    pub flags: Vec<(SettingId, String)>,
    /// Environment variables. Those without the prefix are ignored, except some of RabbitMQ's and MinIO's.
    pub variables: Vec<(String, String)>,
    /// The configuration file, if one was named.
    pub file: Option<ConfigFile>,
    /// The command line, if it has the style of `redis-server`.
    pub redis_command_line: Option<RedisCommandLine>,
}

/// Settings, and warnings to log once logging works.
pub struct Loaded {
    /// The settings.
    pub settings: Settings,
    /// One sentence each. None of them prevents the start.
    pub warnings: Vec<String>,
    /// `Some` if the command line has the style of `redis-server`.
    pub redis_process: Option<RedisProcess>,
}

/// Why the settings are invalid.
#[derive(Debug)]
pub enum ConfigError {
    /// The file named by `--config` cannot be read.
    FileUnreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// A variable of Larder that is not UTF-8. Its value is not shown, because it may be a password.
    VariableEncoding {
        /// Its name.
        variable: String,
    },
    /// The file is not valid TOML, or has a value of the wrong type.
    FileSyntax {
        /// The file.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// What is wrong.
        problem: String,
    },
    /// The file has an unknown setting.
    KeyUnknown {
        /// The file.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// As written.
        key: String,
        /// The setting that was probably meant.
        nearest: Option<&'static str>,
    },
    /// A setting has an invalid value.
    ValueRefused {
        /// The setting.
        name: &'static str,
        /// Where the value comes from.
        source: Source,
        /// What is wrong.
        reason: String,
    },
    /// A directive of `redis-server` needs a feature that Larder does not have.
    FeatureMissing {
        /// The directive.
        name: String,
        /// Where it comes from.
        source: Source,
        /// The feature, and an alternative if there is one.
        reason: &'static str,
    },
    /// Two settings name the same port of the same address.
    PortTwice {
        /// The port.
        port: i64,
        /// The settings, with where each value comes from.
        settings: [(&'static str, Source); 2],
    },
    /// Other machines could read the data without a password.
    Exposed {
        /// The first address that they could reach.
        address: std::net::IpAddr,
    },
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::FileUnreadable { path, source } => write!(f, "cannot read {}: {source}", path.display()),
            ConfigError::VariableEncoding { variable } => {
                write!(f, "the variable {variable} is not UTF-8: set it again from a terminal or file that uses UTF-8")
            }
            ConfigError::FileSyntax { path, line, problem } => write!(f, "{}:{line}: {problem}", path.display()),
            ConfigError::KeyUnknown { path, line, key, nearest } => {
                write!(f, "{}:{line}: unknown setting `{key}`", path.display())?;
                nearest.map_or(Ok(()), |name| write!(f, "; did you mean `{name}`?"))
            }
            ConfigError::ValueRefused { name, source, reason } => write!(f, "`{name}` ({source}): {reason}"),
            ConfigError::FeatureMissing { name, source, reason } => write!(f, "`{name}` ({source}): {reason}"),
            ConfigError::PortTwice { port, settings: [(one, one_source), (other, other_source)] } => write!(
                f,
                "`{one}` ({one_source}) and `{other}` ({other_source}) are both {port}; give one of them another port"
            ),
            ConfigError::Exposed { address } => write!(
                f,
                "refusing to serve {address} without a password: other machines can reach it; set a password with \
                 --requirepass (or LARDER_REQUIREPASS), or pass --allow-unprotected if the network is trusted"
            ),
        }
    }
}

impl std::error::Error for ConfigError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            ConfigError::FileUnreadable { source, .. } => Some(source),
            ConfigError::VariableEncoding { .. }
            | ConfigError::FileSyntax { .. }
            | ConfigError::KeyUnknown { .. }
            | ConfigError::ValueRefused { .. }
            | ConfigError::FeatureMissing { .. }
            | ConfigError::PortTwice { .. }
            | ConfigError::Exposed { .. } => None,
        }
    }
}

impl ConfigFile {
    /// Reads the file at `path`.
    pub fn read(path: PathBuf) -> Result<ConfigFile, ConfigError> {
        match text_file::read(&path) {
            Ok(text) => Ok(ConfigFile { path, text }),
            Err(source) => Err(ConfigError::FileUnreadable { path, source }),
        }
    }
}

/// Converts environment variables for [`Inputs`]. `LARDER_CONFIG` may hold a path that is not UTF-8; it is left out
/// then.
///
/// # Errors
/// A variable of Larder that is not UTF-8. Ignoring it could start a server without its password, or in another
/// directory.
pub fn variables_as_text(variables: Vec<(OsString, OsString)>) -> Result<Vec<(String, String)>, ConfigError> {
    let mut texts = Vec::with_capacity(variables.len());
    for (name, text) in variables {
        let name = name.to_string_lossy().into_owned();
        let is_read = name.starts_with(VARIABLE_PREFIX)
            || RABBITMQ_VARIABLES.iter().any(|(known, _)| *known == name)
            || s3::is_minio_variable(&name);
        match text.into_string() {
            Ok(text) => texts.push((name, text)),
            Err(_) if name == FILE_VARIABLE || !is_read => {}
            Err(_) => return Err(ConfigError::VariableEncoding { variable: name }),
        }
    }
    Ok(texts)
}

/// Determines the value of every setting.
///
/// # Errors
/// The first error, in the order file, environment, flags.
pub fn load(inputs: Inputs) -> Result<Loaded, ConfigError> {
    let mut builder = SettingsBuilder {
        entries: default_entries(),
        warnings: Vec::new(),
        redis_data_dir: None,
        deferred: Deferred::default(),
    };
    let mut redis_process = None;
    if let Some(line) = &inputs.redis_command_line {
        redis_process = Some(builder.apply_redis_command_line(line, inputs.file.as_ref(), &inputs.variables)?);
    } else {
        match &inputs.file {
            Some(file) if redis_conf::is_redis_conf(file) => builder.apply_redis_conf(file)?,
            Some(file) => builder.apply_file(file)?,
            None => {}
        }
        builder.apply_variables(&inputs.variables)?;
    }
    for (id, text) in &inputs.flags {
        builder.take(*id, text, Source::Flag)?;
    }
    builder.apply_rabbitmq_variables(&inputs.variables)?;
    builder.apply_minio_variables(&inputs.variables)?;
    Ok(Loaded { redis_process, ..builder.finish(inputs.file.map(|file| file.path))? })
}

/// The default value of every setting.
pub(super) fn default_entries() -> Vec<Entry> {
    let entry = |id: SettingId| {
        let row = id.row();
        let value = row.kind.parse(row.default, row.default, Spelling::Larder);
        // A test checks every default. A path fails only if the current directory no longer exists.
        let value = value.unwrap_or_else(|_| crate::Value { text: row.default.to_owned(), number: 0 });
        Entry { value, source: Source::Default }
    };
    SettingId::all().map(entry).collect()
}

/// The settings while they are being loaded.
pub(super) struct SettingsBuilder {
    pub(super) entries: Vec<Entry>,
    pub(super) warnings: Vec<String>,
    /// The data directory that a given `redis.conf` names.
    pub(super) redis_data_dir: Option<RedisDataDir>,
    /// Directives of a `redis.conf` that are applied when all settings are known.
    pub(super) deferred: Deferred,
}

impl SettingsBuilder {
    pub(super) fn take(&mut self, id: SettingId, text: &str, source: Source) -> Result<(), ConfigError> {
        let row = id.row();
        if row.is_secret() && text == MASK {
            let reason = format!(
                "`{MASK}` is the placeholder that `larder config` prints; specify the real value, or remove the setting"
            );
            return Err(ConfigError::ValueRefused { name: row.name, source, reason });
        }
        let current = &self.entries[id.index()].value.text;
        match row.kind.parse(text, current, Spelling::Larder) {
            Ok(value) if row.is_fixed() && value != self.entries[id.index()].value => {
                let reason = format!("is always `{}` in larder", self.entries[id.index()].value.text);
                Err(ConfigError::ValueRefused { name: row.name, source, reason })
            }
            Ok(value) => {
                self.entries[id.index()] = Entry { value, source };
                Ok(())
            }
            Err(mut reason) => {
                // CONFIG SET returns Redis's text. Here the error can include an example.
                let is_size = matches!(row.kind, Kind::Bytes { .. } | Kind::BytesOrPercent);
                if is_size && !text.as_bytes().last().is_some_and(u8::is_ascii_digit) {
                    reason.push_str(", such as 512mb or 20gb");
                }
                Err(ConfigError::ValueRefused { name: row.name, source, reason })
            }
        }
    }

    pub(super) fn apply_file(&mut self, file: &ConfigFile) -> Result<(), ConfigError> {
        for line in file_lines(file)? {
            let source = Source::File { path: file.path.clone(), line: line.number };
            if !line.id.row().is_real() {
                self.warnings.push(format!("{source}: `{}` has no effect in larder", line.id.row().name));
            }
            self.take(line.id, &line.text, source)?;
        }
        Ok(())
    }

    pub(super) fn apply_variables(&mut self, variables: &[(String, String)]) -> Result<(), ConfigError> {
        for (variable, text) in variables {
            self.apply_variable(variable, text)?;
        }
        secret_file::read_all(variables)?.into_iter().try_for_each(|(id, text, source)| self.take(id, &text, source))
    }

    fn apply_variable(&mut self, variable: &str, text: &str) -> Result<(), ConfigError> {
        let Some(tail) = variable.strip_prefix(VARIABLE_PREFIX) else { return Ok(()) };
        let is_meant = |id: &SettingId| id.row().is_real() && id.row().variable() == variable;
        match SettingId::all().find(is_meant) {
            Some(id) if text.starts_with("tcp://") && !id.row().is_secret() => {
                self.warnings.push(format!("{variable}={text} was set by the container platform and is ignored"));
                Ok(())
            }
            Some(id) => self.take(id, text, Source::Environment(variable.to_owned())),
            None if [FILE_VARIABLE, PROTECTED_MODE_VARIABLE].contains(&variable) => Ok(()),
            None if secret_file::setting_of(variable).is_some() => Ok(()),
            None => {
                self.warnings.push(format!("the variable {variable} does not match any setting{}", advice(tail)));
                Ok(())
            }
        }
    }

    /// Applies RabbitMQ's variables if an AMQP port is open. Larder's own settings take precedence.
    fn apply_rabbitmq_variables(&mut self, variables: &[(String, String)]) -> Result<(), ConfigError> {
        if ["amqp-port", "amqp-tls-port"].iter().all(|port| self.entries[SettingId::of(port).index()].value.number == 0)
        {
            return Ok(());
        }
        for (variable, id) in RABBITMQ_VARIABLES {
            if self.entries[id.index()].source != Source::Default {
                continue;
            }
            let find = |wanted: &str| variables.iter().find(|(name, text)| name == wanted && !text.is_empty());
            if let Some((_, text)) = find(variable) {
                self.take(id, text, Source::Environment(variable.to_owned()))?;
            } else if let Some((name, _)) = find(&format!("{variable}{}", secret_file::SUFFIX)) {
                // RabbitMQ's image refuses these, too. Ignoring one would leave the server open.
                let reason = format!("this variable is not supported; set {variable} or {}", id.row().variable());
                return Err(ConfigError::ValueRefused {
                    name: id.row().name,
                    source: Source::Environment(name.clone()),
                    reason,
                });
            }
        }
        Ok(())
    }

    /// Closes the default HTTP port of a TLS-only server, and warns if its nodes exchange data without TLS.
    fn apply_tls_only(&mut self) {
        if !is_tls_only(|id| self.entries[id.index()].value.number) {
            return;
        }
        let http_port = &mut self.entries[HTTP_PORT.index()];
        if http_port.source == Source::Default {
            http_port.value = no_port();
        }
        if self.has_plaintext_cluster() {
            self.warnings
                .push("clients must use TLS, but traffic between nodes is not encrypted; set `cluster-tls`".to_owned());
        }
    }

    /// Closes the default HTTP port if `port` is off in favor of a Unix socket, whose permissions it would bypass.
    fn apply_socket_only(&mut self) {
        let value = |name| &self.entries[SettingId::of(name).index()].value;
        let is_socket_only = value("port").number == 0 && !value("unixsocket").text.is_empty();
        if is_socket_only && self.entries[HTTP_PORT.index()].source == Source::Default {
            self.entries[HTTP_PORT.index()].value = no_port();
        }
    }

    /// Whether the settings make this node a member of a cluster without TLS.
    pub(super) fn has_plaintext_cluster(&self) -> bool {
        let value = |name| &self.entries[SettingId::of(name).index()].value;
        let has_peers = ["cluster-peers", "join"].into_iter().any(|name| !value(name).text.is_empty());
        (value("cluster-port").number != 0 || has_peers) && value("cluster-tls").number == 0
    }

    fn finish(mut self, file: Option<PathBuf>) -> Result<Loaded, ConfigError> {
        self.apply_tls_only();
        self.apply_socket_only();
        self.apply_deferred()?;
        let data_dir = &self.entries[const { SettingId::of("data-dir") }.index()].value.text;
        if let Some(redis_data_dir) = self.redis_data_dir.take() {
            self.warnings.insert(0, redis_data_dir.warning(data_dir));
        }
        let value = |name: &str| SettingId::find(name).map(|(id, _)| &self.entries[id.index()].value);
        let text = |name: &str| value(name).map_or("", |value| value.text.as_str());
        // Whether named users protect the server is checked when they are loaded.
        let names_users = !text("aclfile").is_empty() || !text("users").is_empty();
        let allowed = names_users || text("allow-unprotected") == "yes";
        if let Some(address) = exposed_address(text("bind"), text("requirepass"), allowed) {
            return Err(ConfigError::Exposed { address });
        }
        if let Some((port, ids)) = port_conflict(&self.entries) {
            let settings = ids.map(|id| (id.row().name, self.entries[id.index()].source.clone()));
            return Err(ConfigError::PortTwice { port, settings });
        }
        Ok(Loaded { settings: Settings::new(self.entries, file), warnings: self.warnings, redis_process: None })
    }
}

/// What an unknown variable was probably meant to be, as the end of a warning. `tail` is its name without the prefix.
fn advice(tail: &str) -> String {
    let nearest = |tail: &str| nearest_name(&tail.to_ascii_lowercase().replace('_', "-")).and_then(SettingId::find_own);
    match (tail.strip_suffix(secret_file::SUFFIX).and_then(nearest), nearest(tail)) {
        (Some(id), _) if id.row().is_secret() => {
            format!("; did you mean {}{}?", id.row().variable(), secret_file::SUFFIX)
        }
        (_, Some(id)) => format!("; did you mean {}?", id.row().variable()),
        (Some(id), None) => format!("; only secrets can be read from files, so use {}", id.row().variable()),
        (None, None) => String::new(),
    }
}

/// One `name = value` of the file.
#[derive(Debug)]
pub(super) struct FileLine {
    pub id: SettingId,
    /// Counted from 1.
    pub number: usize,
    /// The value in the form that a flag would have.
    pub text: String,
    /// The position of the value in the file, in bytes.
    pub value_span: std::ops::Range<usize>,
}

/// The correct TOML for a line in the form of `redis.conf`, or for a value without quotes. Passwords are not shown.
fn suggested_toml(line: &str) -> Option<String> {
    let line = line.trim();
    let (name, rest) = line.split_at(line.find(|c: char| c.is_whitespace() || c == '=')?);
    let rest = rest.trim_start();
    let text = rest.trim_start_matches('=').trim();
    let is_toml = rest.starts_with('=') && (parse_i64(text.as_bytes()).is_some() || text == "true" || text == "false");
    if is_toml || text.is_empty() || text.contains(['"', '\'']) {
        return None;
    }
    let (id, _) = SettingId::find(name)?;
    if id.row().is_secret() {
        return Some(format!("{} = \"…\"", id.row().name));
    }
    let value = id.row().kind.parse(text, "", Spelling::Larder).ok()?;
    Some(toml_line(id, &value).trim_end().to_owned())
}

/// Every setting of the file, in order.
pub(super) fn file_lines(file: &ConfigFile) -> Result<Vec<FileLine>, ConfigError> {
    let line_of = |offset: usize| 1 + file.text[..offset].bytes().filter(|byte| *byte == b'\n').count();
    let syntax = |offset: usize, problem: String| {
        let line = line_of(offset.min(file.text.len()));
        ConfigError::FileSyntax { path: file.path.clone(), line, problem }
    };
    let table = DeTable::parse(&file.text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let line = file.text.lines().nth(line_of(offset.min(file.text.len())) - 1).unwrap_or("");
        let hint = suggested_toml(line).map_or(String::new(), |toml| format!("; write `{toml}`"));
        syntax(offset, format!("{}{hint}", error.message()))
    })?;
    let mut lines = Vec::new();
    for (key, value) in table.get_ref() {
        let number = line_of(key.span().start);
        let Some(id) = SettingId::find_own(key.get_ref()) else {
            let (path, key) = (file.path.clone(), key.get_ref().clone().into_owned());
            let nearest = nearest_name(&key);
            return Err(ConfigError::KeyUnknown { path, line: number, key, nearest });
        };
        let text = value_text(value.get_ref(), id.row().kind.separator()).ok_or_else(|| {
            syntax(value.span().start, format!("`{}` needs text, a number, true or false", id.row().name))
        })?;
        lines.push(FileLine { id, number, text, value_span: value.span() });
    }
    lines.sort_by_key(|line| line.number);
    Ok(lines)
}

fn value_text(value: &DeValue<'_>, separator: &str) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.clone().into_owned()),
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).ok().map(|number| number.to_string())
        }
        DeValue::Boolean(yes) => Some(if *yes { "yes" } else { "no" }.to_owned()),
        DeValue::Array(items) => array_text(items, separator),
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

fn array_text(items: &DeArray<'_>, separator: &str) -> Option<String> {
    let words: Option<Vec<&str>> = items.iter().map(|item| item.get_ref().as_str()).collect();
    words.map(|words| words.join(separator))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The default settings.
    pub fn defaults() -> Settings {
        load(Inputs::default()).unwrap().settings
    }

    /// Settings with these flags.
    pub fn with_flags(flags: &[(&str, &str)]) -> Settings {
        let flags = flags.iter().map(|(name, text)| (SettingId::find_own(name).unwrap(), (*text).to_owned()));
        load(Inputs { flags: flags.collect(), ..Inputs::default() }).unwrap().settings
    }

    fn from_file(text: &str) -> Result<Loaded, ConfigError> {
        let file = Some(ConfigFile { path: PathBuf::from("larder.toml"), text: text.to_owned() });
        load(Inputs { file, ..Inputs::default() })
    }

    fn refusal(text: &str) -> String {
        from_file(text).err().map_or_default(|error| error.to_string())
    }

    #[test]
    fn flags_beat_variables_beat_the_file_beats_defaults() {
        let text = "port = 1\nmaxclients = 1\ntimeout = 1\n".to_owned();
        let variable = |name: &str| (name.to_owned(), "2".to_owned());
        let settings = load(Inputs {
            redis_command_line: None,
            flags: vec![(SettingId::of("port"), "3".to_owned())],
            variables: vec![variable("LARDER_PORT"), variable("LARDER_MAXCLIENTS"), variable("OTHER")],
            file: Some(ConfigFile { path: PathBuf::from("larder.toml"), text }),
        })
        .unwrap()
        .settings;
        let values = (settings.port(), settings.clients_max(), settings.idle_seconds_max());
        assert_eq!(values, (3, 2, 1));
        let source = |name: &str| settings.entry(SettingId::find_own(name).unwrap()).source.to_string();
        let sources = ["port", "maxclients", "timeout", "sync"].map(source);
        assert_eq!(sources, ["flag", "environment LARDER_MAXCLIENTS", "larder.toml:3", "default"]);
    }

    #[test]
    fn the_file_takes_every_natural_form_of_a_value() {
        let text = "bind = [\"127.0.0.1\", \"::1\"]\nmaxmemory = \"1gb\" # comment\nsegment-bytes = 0x100_0000\n\
                    allow-unprotected = true\nslowlog-log-slower-than = -1\n";
        let settings = from_file(text).unwrap().settings;
        assert_eq!(settings.bind_addresses().len(), 2);
        assert_eq!((settings.memory_bytes_max(), settings.segment_bytes()), (1 << 30, 1 << 24));
        assert_eq!((settings.number(SettingId::of("allow-unprotected")), settings.slowlog_from_us()), (1, -1));
    }

    #[test]
    fn what_is_wrong_in_the_file_is_named_with_its_line() {
        let cases = [
            ("port = 1\nmaxmemroy = 1\n", "larder.toml:2: unknown setting `maxmemroy`; did you mean `maxmemory`?"),
            ("appendfsync = \"always\"", "larder.toml:1: unknown setting `appendfsync`; did you mean `sync`?"),
            ("[door]\ncolour = 1", "larder.toml:1: unknown setting `door`"),
            ("\nport = 1.5", "larder.toml:2: `port` needs text, a number, true or false"),
            ("port = \"x\"", "`port` (larder.toml:1): argument couldn't be parsed into an integer"),
            ("databases = 4", "`databases` (larder.toml:1): is always `16` in larder"),
            (
                "maxmemory = \"1gib\"",
                "`maxmemory` (larder.toml:1): argument must be a memory value, such as 512mb or 20gb",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(refusal(text), expected);
        }
        assert!(refusal("port = 1\nport = 2").starts_with("larder.toml:2: "));
        assert!(refusal("port = ").starts_with("larder.toml:1: "));
        let hints = [
            ("# mine\n\nmaxmemory 1gb\n", Some("maxmemory = \"1gb\"")),
            ("maxmemory = 1gb", Some("maxmemory = \"1gb\"")),
            ("maxmemory=1gb", Some("maxmemory = \"1gb\"")),
            ("port 7", Some("port = 7")),
            ("appendfsync no", Some("sync = \"os\"")),
            ("requirepass hunter2", Some("requirepass = \"…\"")),
            ("requirepass = hunter2", Some("requirepass = \"…\"")),
            ("port 007", None),
            ("port = ", None),
            ("port = 1\nport = 2", None),
            ("bind = \"x", None),
            ("logfile \"\"", None),
            ("colour blue", None),
        ];
        for (text, hint) in hints {
            let refusal = refusal(text);
            assert_eq!(refusal.split_once("; write `").map(|(_, hint)| hint), hint.map(|h| format!("{h}`")).as_deref());
            assert!(refusal.starts_with("larder.toml:") && !refusal.contains("hunter2"), "{refusal}");
        }
    }

    #[test]
    fn a_port_that_two_doors_would_share_is_refused_with_both_names() {
        let cases = [
            (
                "port = 8080",
                "`port` (larder.toml:1) and `http-port` (default) are both 8080; give one of them another port",
            ),
            (
                "admin-port = 6379",
                "`port` (default) and `admin-port` (larder.toml:1) are both 6379; give one of them another port",
            ),
            (
                "port = 7\nadmin-port = 7\nbind = \"127.0.0.1 ::1\"\nadmin-bind = \"::1\"",
                "`port` (larder.toml:1) and `admin-port` (larder.toml:2) are both 7; give one of them another port",
            ),
            (
                "hustdb-port = 7\nadmin-port = 7\nadmin-bind = \"*\"",
                "`hustdb-port` (larder.toml:1) and `admin-port` (larder.toml:2) are both 7; give one of them another port",
            ),
            ("port = 7\nadmin-port = 7\nadmin-bind = \"::1\"", ""),
            ("port = 0\nhttp-port = 0\nadmin-port = 0", ""),
        ];
        for (text, expected) in cases {
            assert_eq!(refusal(text), expected);
        }
    }

    #[test]
    fn what_does_nothing_is_said_aloud() {
        let loaded = from_file("hz = 100\n").unwrap();
        assert_eq!(loaded.warnings, ["larder.toml:1: `hz` has no effect in larder"]);
        let variables = [("LARDER_PORT", "tcp://10.0.0.1:6379"), ("LARDER_MAX_MEMORY", "1gb"), ("LARDER_CONFIG", "x")];
        let variables = variables.map(|(name, text)| (name.to_owned(), text.to_owned())).to_vec();
        let loaded = load(Inputs { variables, ..Inputs::default() }).unwrap();
        assert_eq!(loaded.settings.port(), 6379);
        assert!(loaded.warnings[0].starts_with("LARDER_PORT=tcp://10.0.0.1:6379 was set by the container"));
        assert!(loaded.warnings[1].ends_with("does not match any setting; did you mean LARDER_MAXMEMORY?"));
        assert_eq!(loaded.warnings.len(), 2);
    }

    #[test]
    fn serving_others_without_a_password_is_refused_with_both_remedies() {
        let words = refusal("bind = \"*\"");
        for part in ["0.0.0.0", "--requirepass", "--allow-unprotected"] {
            assert!(words.contains(part), "{words}");
        }
        assert!(from_file("bind = \"*\"\nrequirepass = \"x\"").is_ok());
        assert!(from_file("bind = \"*\"\nallow-unprotected = true").is_ok());
    }
}
