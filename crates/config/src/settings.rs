//! The settings of the running process. All threads read them; CONFIG SET changes them.
//!
//! ```text
//! frequent reads       numbers[row]            one relaxed atomic load
//! reads of text        entries                 a short shared lock
//! CONFIG SET           change -> check all -> publish all -> on_change hooks -> (refused: publish the old)
//! ```
//!
//! Deliberately not here: the values at start (`load.rs`), the TOML file (`rewrite.rs`).
//!
//! Invariants: a set of changes is published completely or not at all. Only one change runs at a time. Hooks run
//! without a lock on `entries`: they may read settings, but must not change them.
//!
//! Source: `configSetCommand` and `configGetCommand` of Valkey 9, for the order of checks and the error texts.

use crate::Port;
use crate::kind::{Kind, Spelling, Value};
use crate::{Effect, NAMES, Reload, SettingId, special};
use base::glob::{Case, glob_matches};
use parking_lot::{Mutex, RwLock};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The default.
    Default,
    /// A line of the configuration file, counted from 1.
    File {
        /// The file.
        path: PathBuf,
        /// The line.
        line: usize,
    },
    /// An environment variable.
    Environment(String),
    /// A command-line flag.
    Flag,
    /// CONFIG SET.
    Runtime,
    /// The catalog of the node's cluster.
    Cluster,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("default"),
            Source::File { path, line } => write!(f, "{}:{line}", path.display()),
            Source::Environment(variable) => write!(f, "environment {variable}"),
            Source::Flag => f.write_str("flag"),
            Source::Runtime => f.write_str("CONFIG SET"),
            Source::Cluster => f.write_str("cluster"),
        }
    }
}

/// A value and its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The checked value.
    pub value: Value,
    /// Its origin.
    pub source: Source,
}

/// A setting that CONFIG SET has just changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedSetting {
    /// Its own name, even if it was set by another one.
    pub name: &'static str,
    /// The new value in Larder's spelling.
    pub text: String,
}

/// Why CONFIG SET failed. Nothing was changed. `Display` is the RESP error line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetError {
    /// No setting has this name.
    Unknown {
        /// As it was sent.
        name: String,
    },
    /// The setting does not accept this value.
    Refused {
        /// As it was sent.
        name: String,
        /// A sentence without a final dot.
        reason: String,
    },
}

impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Unknown { name } => {
                write!(f, "ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            }
            SetError::Refused { name, reason } => {
                write!(f, "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
            }
        }
    }
}

impl std::error::Error for SetError {}

/// Called with a new value after it was published. An error reverts the whole change.
type Hook = Arc<dyn Fn(&Value) -> Result<(), String> + Send + Sync>;

/// One change that CONFIG SET requested and that was checked.
struct RequestedChange {
    id: SettingId,
    name: String,
    value: Value,
}

/// The settings of the running process.
pub struct Settings {
    numbers: Box<[AtomicI64]>,
    generation: AtomicU64,
    entries: RwLock<Vec<Entry>>,
    started_with: Vec<Entry>,
    change: Mutex<()>,
    hooks: RwLock<Vec<(SettingId, Hook)>>,
    file: Option<PathBuf>,
    is_development: bool,
}

impl Settings {
    /// Settings that start with `entries`, one for each row. CONFIG REWRITE writes them to `file`.
    pub(super) fn new(entries: Vec<Entry>, file: Option<PathBuf>) -> Settings {
        assert_eq!(entries.len(), SettingId::COUNT, "every row has a value");
        Settings {
            numbers: entries.iter().map(|entry| AtomicI64::new(entry.value.number)).collect(),
            generation: AtomicU64::new(0),
            started_with: entries.clone(),
            entries: RwLock::new(entries),
            change: Mutex::new(()),
            hooks: RwLock::new(Vec::new()),
            file,
            is_development: false,
        }
    }

    /// These settings, for a node of `larder dev`. No flag, variable, file or command has this effect.
    #[must_use]
    pub fn for_development(self) -> Settings {
        Settings { is_development: true, ..self }
    }

    /// Whether `larder dev` has started this node.
    pub fn is_development(&self) -> bool {
        self.is_development
    }

    /// The configuration file given at start.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Increases with every change, so that readers know when to refresh a value that is expensive to parse.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// A setting as a number: its integer, byte count, index of a choice, or 1 and 0 for yes and no.
    ///
    /// # Cost
    /// One relaxed load.
    #[inline]
    pub fn number(&self, id: SettingId) -> i64 {
        self.numbers[id.index()].load(Ordering::Relaxed)
    }

    /// The normalised text of a setting.
    pub fn text(&self, id: SettingId) -> String {
        self.entries.read()[id.index()].value.text.clone()
    }

    /// The value of a setting, and its origin.
    pub fn entry(&self, id: SettingId) -> Entry {
        self.entries.read()[id.index()].clone()
    }

    /// Every parameter that matches one of `patterns`, for CONFIG GET. No name appears twice. Patterns are answered in
    /// order, the matches of each in alphabetical order. A pattern without `*`, `?` or `[` is a name, and is returned
    /// as it was sent.
    pub fn get_matching<P: AsRef<[u8]>>(&self, patterns: &[P]) -> Vec<(String, String)> {
        let mut found: Vec<(String, String)> = Vec::new();
        let entries = self.entries.read();
        for (name, id, spelling) in patterns.iter().flat_map(|pattern| names_matching(pattern.as_ref())) {
            // The new names of commands are secret even from users who may run CONFIG.
            if id != crate::renamed_commands::SETTING && found.iter().all(|(other, _)| *other != name) {
                found.push((name, id.row().kind.spelled(&entries[id.index()].value, spelling)));
            }
        }
        found
    }

    /// Changes all of these settings, or none, for CONFIG SET.
    ///
    /// # Errors
    /// The first change that is not possible. Nothing was changed.
    pub fn set<N: AsRef<[u8]>, V: AsRef<[u8]>>(&self, pairs: &[(N, V)]) -> Result<Vec<ChangedSetting>, SetError> {
        let _one_at_a_time = self.change.lock();
        let mut requested = self.requested_changes(pairs)?;
        self.check_exposure(&requested)?;
        requested.extend(self.closing_default_http_port(&requested));
        self.apply(requested, &Source::Runtime)
    }

    /// Checks the arguments of CONFIG SET, and returns the row and the value of each pair. Changes nothing.
    ///
    /// # Errors
    /// The first change that is not possible.
    pub fn check<N: AsRef<[u8]>, V: AsRef<[u8]>>(&self, pairs: &[(N, V)]) -> Result<Vec<(SettingId, Value)>, SetError> {
        Ok(self.requested_changes(pairs)?.into_iter().map(|change| (change.id, change.value)).collect())
    }

    /// Gives a setting its cluster's value. Returns whether that is a change.
    ///
    /// # Errors
    /// This release does not accept the value. Nothing was changed.
    pub fn adopt(&self, id: SettingId, text: &[u8]) -> Result<bool, SetError> {
        let _one_at_a_time = self.change.lock();
        let requested = self.requested_changes(&[(id.row().name, text)])?;
        if requested.iter().all(|change| change.value == self.entry(id).value) {
            return Ok(false);
        }
        self.apply(requested, &Source::Cluster).map(|_| true)
    }

    /// Whether a flag or a variable has set it, so that its line in the file has no effect.
    pub fn overrides_file(&self, id: SettingId) -> bool {
        matches!(self.started_with[id.index()].source, Source::Flag | Source::Environment(_))
    }

    /// Reverts all changes made by CONFIG SET.
    ///
    /// # Errors
    /// A hook refuses its old value. Nothing was changed.
    pub fn reset(&self) -> Result<Vec<ChangedSetting>, SetError> {
        let _one_at_a_time = self.change.lock();
        let changed = SettingId::all().filter(|id| self.entry(*id).source == Source::Runtime);
        let requested: Vec<RequestedChange> = changed
            .map(|id| RequestedChange {
                id,
                name: id.row().name.to_owned(),
                value: self.started_with[id.index()].value.clone(),
            })
            .collect();
        let ids: Vec<SettingId> = requested.iter().map(|change| change.id).collect();
        let changes = self.apply(requested, &Source::Runtime)?;
        for id in ids {
            self.publish(id, self.started_with[id.index()].clone());
        }
        Ok(changes)
    }

    /// Calls `hook` when a setting changes. A setting that is fixed at start becomes changeable by this.
    ///
    /// The hook runs after the new value was published. If it fails, the whole change is reverted, and hooks that had
    /// succeeded are called again with the old value. A hook must not change settings.
    pub fn on_change(&self, id: SettingId, hook: impl Fn(&Value) -> Result<(), String> + Send + Sync + 'static) {
        self.hooks.write().push((id, Arc::new(hook)));
    }

    fn requested_changes<N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(N, V)],
    ) -> Result<Vec<RequestedChange>, SetError> {
        let mut found: Vec<(SettingId, Spelling, String)> = Vec::with_capacity(pairs.len());
        // Earlier releases showed the default of `io-threads` as 1, and clients may send that back.
        let is_former_default = |(name, value): &(N, V)| {
            name.as_ref().eq_ignore_ascii_case(b"io-threads")
                && value.as_ref() == b"1"
                && self.number(const { SettingId::of("io-threads") }) == 0
        };
        let pairs = pairs.iter().filter(|pair| !is_former_default(pair));
        for (name, value) in pairs.clone() {
            let name = String::from_utf8_lossy(name.as_ref()).into_owned();
            let (id, spelling) = SettingId::find(&name).ok_or_else(|| SetError::Unknown { name: name.clone() })?;
            self.check_changeable(id, spelling, &name, value.as_ref())?;
            if found.iter().any(|(other, ..)| *other == id) {
                return Err(refused(&name, "duplicate parameter"));
            }
            found.push((id, spelling, name));
        }
        let change = |((id, spelling, name), (_, value)): ((SettingId, Spelling, String), &(N, V))| {
            let value = self.parse(id, spelling, value.as_ref()).map_err(|reason| refused(&name, &reason))?;
            Ok(RequestedChange { id, name, value })
        };
        found.into_iter().zip(pairs).map(change).collect()
    }

    /// A fixed setting may be set to its present value, so that clients can send back what CONFIG GET returned.
    fn check_changeable(&self, id: SettingId, spelling: Spelling, name: &str, text: &[u8]) -> Result<(), SetError> {
        let row = id.row();
        let is_hooked = || self.hooks.read().iter().any(|(other, _)| *other == id);
        let is_same = || row.kind.spelled(&self.entry(id).value, spelling).as_bytes() == text;
        match row.reload {
            Reload::Live | Reload::Shared => Ok(()),
            Reload::Start if is_hooked() || is_same() => Ok(()),
            Reload::Start => Err(refused(name, "can't set immutable config")),
            Reload::Protected if spelling == Spelling::Larder && is_same() => Ok(()),
            Reload::Protected => Err(refused(name, "can't set protected config")),
        }
    }

    fn parse(&self, id: SettingId, spelling: Spelling, text: &[u8]) -> Result<Value, String> {
        let text = std::str::from_utf8(text).map_err(|_| "argument must be valid UTF-8".to_owned())?;
        id.row().kind.parse(text, &self.text(id), spelling)
    }

    fn check_exposure(&self, requested: &[RequestedChange]) -> Result<(), SetError> {
        let requested_value = |id: SettingId| requested.iter().find(|change| change.id == id);
        let Some(change) = requested_value(REQUIREPASS).or_else(|| requested_value(BIND)) else { return Ok(()) };
        let text_of =
            |id: SettingId| requested_value(id).map_or_else(|| self.text(id), |change| change.value.text.clone());
        let allowed = self.number(ALLOW_UNPROTECTED) == 1;
        match exposed_address(&text_of(BIND), &text_of(REQUIREPASS), allowed) {
            None => Ok(()),
            Some(address) => Err(refused(&change.name, &format!("without a password nothing may listen on {address}"))),
        }
    }

    /// The change that closes the default HTTP port, if the requested changes make the server TLS-only.
    fn closing_default_http_port(&self, requested: &[RequestedChange]) -> Option<RequestedChange> {
        let requested_number = |id| requested.iter().find(|change| change.id == id).map(|change| change.value.number);
        let is_named = requested_number(HTTP_PORT).is_some() || self.entry(HTTP_PORT).source != Source::Default;
        let closes = !is_named
            && self.number(HTTP_PORT) != 0
            && is_tls_only(|id| requested_number(id).unwrap_or_else(|| self.number(id)));
        closes.then(|| RequestedChange { id: HTTP_PORT, name: HTTP_PORT.row().name.to_owned(), value: no_port() })
    }

    fn apply(&self, requested: Vec<RequestedChange>, source: &Source) -> Result<Vec<ChangedSetting>, SetError> {
        let before: Vec<Entry> = requested.iter().map(|change| self.entry(change.id)).collect();
        for change in &requested {
            self.publish(change.id, Entry { value: change.value.clone(), source: source.clone() });
        }
        let is_file =
            |change: &RequestedChange| matches!(change.id.row().kind, Kind::File) && !change.value.text.is_empty();
        let changed = |index: &usize| before[*index].value != requested[*index].value || is_file(&requested[*index]);
        let changed: Vec<usize> = (0..requested.len()).filter(changed).collect();
        for (done, index) in changed.iter().enumerate() {
            if let Err(reason) = self.call_hooks(requested[*index].id, &requested[*index].value) {
                self.revert(&requested, &before, &changed[..done]);
                return Err(refused(&requested[*index].name, &reason));
            }
        }
        let report = |index: &usize| ChangedSetting {
            name: requested[*index].id.row().name,
            text: requested[*index].value.text.clone(),
        };
        Ok(changed.iter().map(report).collect())
    }

    fn revert(&self, requested: &[RequestedChange], before: &[Entry], hooked: &[usize]) {
        for (change, entry) in requested.iter().zip(before) {
            self.publish(change.id, entry.clone());
        }
        for index in hooked {
            if let Err(reason) = self.call_hooks(requested[*index].id, &before[*index].value) {
                tracing::warn!(
                    setting = requested[*index].name,
                    reason,
                    "cannot restore the previous value of a setting"
                );
            }
        }
    }

    fn publish(&self, id: SettingId, entry: Entry) {
        let mut entries = self.entries.write();
        self.numbers[id.index()].store(entry.value.number, Ordering::Relaxed);
        entries[id.index()] = entry;
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Records a value that changed without CONFIG SET, so that CONFIG REWRITE writes it.
    pub fn note(&self, id: SettingId, text: String) {
        let _one_at_a_time = self.change.lock();
        if self.text(id) != text {
            self.publish(id, Entry { value: Value { text, number: 0 }, source: Source::Runtime });
        }
    }

    /// Turns off a port that is open only by default. Returns false, and changes nothing, if the port was configured.
    pub fn close_default_port(&self, port: SettingId) -> bool {
        let _one_at_a_time = self.change.lock();
        let is_default = self.entry(port).source == Source::Default;
        if is_default {
            self.publish(port, Entry { value: no_port(), source: Source::Default });
        }
        is_default
    }

    /// The first address that other machines can reach without a password, unless that is allowed.
    pub fn exposed_address(&self) -> Option<IpAddr> {
        exposed_address(&self.text(BIND), "", self.number(ALLOW_UNPROTECTED) == 1)
    }

    fn call_hooks(&self, id: SettingId, value: &Value) -> Result<(), String> {
        let of_id = |(other, hook): &(SettingId, Hook)| (*other == id).then(|| Arc::clone(hook));
        let hooks: Vec<Hook> = self.hooks.read().iter().filter_map(of_id).collect();
        hooks.iter().try_for_each(|hook| hook(value))
    }
}

/// The names that match a pattern of CONFIG GET, each with its row and spelling.
fn names_matching(pattern: &[u8]) -> Vec<(String, SettingId, Spelling)> {
    if !pattern.iter().any(|byte| b"*?[".contains(byte)) {
        let name = String::from_utf8_lossy(pattern).into_owned();
        return SettingId::find(&name).map(|(id, spelling)| (name, id, spelling)).into_iter().collect();
    }
    NAMES
        .iter()
        .filter(|(_, (id, _))| id.row().effect != Effect::Hidden)
        .filter(|(name, _)| glob_matches(pattern, name.as_bytes(), Case::Insensitive))
        .map(|(name, (id, spelling))| ((*name).to_owned(), *id, *spelling))
        .collect()
}

fn refused(name: &str, reason: &str) -> SetError {
    SetError::Refused { name: name.to_owned(), reason: reason.to_owned() }
}

/// The first address that other machines could reach without a password; `None` if there is none, or if it is allowed.
pub(super) fn exposed_address(bind: &str, password: &str, allowed: bool) -> Option<IpAddr> {
    if allowed || !password.is_empty() {
        return None;
    }
    special::bind_addresses(bind).into_iter().find(|address| !address.is_loopback())
}

/// The only plaintext data port, other than `port`, that is open by default.
pub(super) const HTTP_PORT: SettingId = SettingId::of("http-port");

/// Whether `port` is off and a TLS port is on. Such a server opens only the plaintext data ports that its settings name.
pub(super) fn is_tls_only(number: impl Fn(SettingId) -> i64) -> bool {
    number(Port::Resp.setting()) == 0 && has_tls_port(number)
}

/// Whether a TLS port is on.
pub(super) fn has_tls_port(number: impl Fn(SettingId) -> i64) -> bool {
    Port::ALL.iter().any(|port| port.is_tls() && number(port.setting()) != 0)
}

/// The value of a port that is off.
pub(super) fn no_port() -> Value {
    Value { text: "0".to_owned(), number: 0 }
}

/// The settings of all ports, each with the setting of its addresses.
pub const PORTS: [(SettingId, SettingId); 19] = [
    (SettingId::of("port"), BIND),
    (SettingId::of("tls-port"), BIND),
    (SettingId::of("http-port"), BIND),
    (SettingId::of("http-tls-port"), BIND),
    (SettingId::of("hustdb-port"), BIND),
    (SettingId::of("json-port"), BIND),
    (SettingId::of("gearman-port"), BIND),
    (SettingId::of("amqp-port"), BIND),
    (SettingId::of("amqp-tls-port"), BIND),
    (SettingId::of("amqp-http-port"), BIND),
    (SettingId::of("hustmq-ha-port"), BIND),
    (SettingId::of("kalavara-port"), BIND),
    (SettingId::of("kalavara-volume-port"), BIND),
    (SettingId::of("minikeyvalue-port"), BIND),
    (SettingId::of("s3-port"), BIND),
    (SettingId::of("s3-tls-port"), BIND),
    (SettingId::of("hustdb-ha-port"), BIND),
    (SettingId::of("cluster-port"), BIND),
    (SettingId::of("admin-port"), SettingId::of("admin-bind")),
];

/// A port that two settings use on the same address, and these settings.
pub(super) fn port_conflict(entries: &[Entry]) -> Option<(i64, [SettingId; 2])> {
    let number = |port: SettingId| entries[port.index()].value.number;
    let addresses = |bind: SettingId| special::bind_addresses(&entries[bind.index()].value.text);
    let meet = |one: &IpAddr, other: &IpAddr| {
        let is_all = one.is_unspecified() || other.is_unspecified();
        one == other || (is_all && one.is_ipv4() == other.is_ipv4())
    };
    let clash = |one: (SettingId, SettingId), other: (SettingId, SettingId)| {
        number(one.0) == number(other.0)
            && addresses(one.1).iter().any(|address| addresses(other.1).iter().any(|second| meet(address, second)))
    };
    for (at, one) in PORTS.iter().enumerate().filter(|(_, (port, _))| number(*port) != 0) {
        if let Some(other) = PORTS[at + 1..].iter().find(|other| clash(*one, **other)) {
            return Some((number(one.0), [one.0, other.0]));
        }
    }
    None
}

/// Rows that the functions above need.
pub(super) const BIND: SettingId = SettingId::of("bind");
pub(super) const REQUIREPASS: SettingId = SettingId::of("requirepass");
const ALLOW_UNPROTECTED: SettingId = SettingId::of("allow-unprotected");

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::load::tests::defaults;
    use journal::SyncMode;

    const NOTHING: [(&str, &str); 0] = [];

    fn get(settings: &Settings, name: &str) -> String {
        settings.get_matching(&[name]).remove(0).1
    }

    #[test]
    fn what_config_get_answers_config_set_takes_back_unchanged() {
        let settings = defaults();
        let before = settings.get_matching(&["*"]);
        assert!(100 < before.len());
        for (name, value) in before.iter().filter(|(name, _)| !["dir", "data-dir", "dbfilename"].contains(&&**name)) {
            assert_eq!(settings.set(&[(name, value)]), Ok(Vec::new()), "{name} {value}");
        }
        assert_eq!(settings.get_matching(&["*"]), before);
    }

    #[test]
    fn patterns_find_old_names_and_never_hidden_ones() {
        let settings = defaults();
        let names =
            |patterns: &[&str]| settings.get_matching(patterns).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(names(&["*of", "REPLICAOF", "slaveof"]), ["replicaof", "slaveof", "standby-of", "REPLICAOF"]);
        assert!(names(&["*"]).iter().all(|name| name != "key-load-delay"));
        assert_eq!(names(&["key-load-delay", "no-such"]), ["key-load-delay"]);
    }

    #[test]
    fn both_names_of_a_setting_answer_in_their_own_words() {
        let settings = defaults();
        assert_eq!(settings.set(&[("appendfsync", "no")]).unwrap()[0].name, "sync");
        assert_eq!((get(&settings, "sync").as_str(), get(&settings, "appendfsync").as_str()), ("os", "no"));
        assert_eq!(settings.sync(), SyncMode::Os);
        settings.set(&[("hash-max-ziplist-entries", "7")]).unwrap();
        assert_eq!(get(&settings, "hash-max-listpack-entries"), "7");
        let refusal = settings.set(&[("loglevel", "loud")]).unwrap_err().to_string();
        assert!(refusal.ends_with("following: debug, verbose, notice, warning, error, nothing"), "{refusal}");
    }

    #[test]
    fn refusals_are_worded_as_redis_words_them_and_change_nothing() {
        let settings = defaults();
        let failed = |name: &str, reason: &str| {
            format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
        };
        let unknown = "ERR Unknown option or number of arguments for CONFIG SET - 'nope'".to_owned();
        let percent = failed("maxmemory-clients", "percentage argument must be less or equal to 100");
        let cases: [(&[(&str, &str)], String); 5] = [
            (&[("maxmemory", "1"), ("nope", "1")], unknown),
            (&[("maxmemory", "1"), ("maxmemory-clients", "200%")], percent),
            (&[("maxmemory", "1"), ("MAXMEMORY", "2")], failed("MAXMEMORY", "duplicate parameter")),
            (&[("maxmemory", "1"), ("daemonize", "yes")], failed("daemonize", "can't set immutable config")),
            (&[("maxmemory", "1"), ("dir", "/tmp")], failed("dir", "can't set protected config")),
        ];
        for (pairs, refusal) in cases {
            assert_eq!(settings.set(pairs).unwrap_err().to_string(), refusal);
            assert_eq!(settings.memory_bytes_max(), 0);
        }
        assert_eq!(settings.generation(), 0);
        assert_eq!(settings.set(&NOTHING), Ok(Vec::new()));
    }

    #[test]
    fn a_hook_makes_a_start_setting_live_and_its_refusal_takes_everything_back() {
        let settings = defaults();
        assert!(settings.set(&[("admin-port", "7000")]).is_err());
        let timeouts = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&timeouts);
        settings.on_change(SettingId::of("timeout"), move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });
        settings.on_change(SettingId::of("admin-port"), |value| match value.number {
            1 => Err("Unable to listen on this port".to_owned()),
            _ => Ok(()),
        });
        let refusal = settings.set(&[("timeout", "5"), ("admin-port", "1"), ("maxmemory", "1mb")]).unwrap_err();
        assert!(refusal.to_string().ends_with("argument 'admin-port') - Unable to listen on this port"));
        assert_eq!(
            (settings.idle_seconds_max(), settings.text(SettingId::of("admin-port")), settings.memory_bytes_max()),
            (0, "9121".to_owned(), 0)
        );
        assert_eq!(timeouts.load(Ordering::Relaxed), 2, "agreed, then told of the old value");
        assert_eq!(settings.set(&[("admin-port", "7000")]).unwrap()[0].text, "7000");
    }

    #[test]
    fn reset_takes_back_what_config_set_changed() {
        let settings = defaults();
        settings.set(&[("maxmemory", "1mb"), ("appendfsync", "always")]).unwrap();
        assert_eq!(settings.reset().unwrap().len(), 2);
        assert_eq!((settings.memory_bytes_max(), settings.sync()), (0, SyncMode::EverySec));
        assert_eq!(settings.entry(SettingId::of("maxmemory")).source, Source::Default);
    }

    #[test]
    fn a_password_may_not_be_taken_away_from_a_server_others_can_reach() {
        assert_eq!(exposed_address("127.0.0.1 ::1 localhost", "", false), None);
        assert_eq!(exposed_address("127.0.0.1 10.0.0.1", "", false), Some("10.0.0.1".parse().unwrap()));
        assert_eq!(exposed_address("*", "secret", false), None);
        assert_eq!(exposed_address("*", "", true), None);
        let settings = crate::load::tests::with_flags(&[("bind", "*"), ("requirepass", "secret")]);
        assert!(settings.set(&[("requirepass", "")]).is_err());
        assert_eq!(settings.password().as_deref(), Some("secret"));
    }
}
