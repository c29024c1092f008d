//! The settings of the server, each defined in one place.
//!
//! A setting is one row of a table (`table.rs`; `compat.rs` has the parameters that exist only for Redis clients).
//! Command-line flags, environment variables, the TOML file, `larder config`, CONFIG GET/SET/REWRITE and
//! `docs/configuration.md` are computed from the rows.
//!
//! ```text
//! flag > environment > file > default     (load.rs, once)      -> Settings
//! CONFIG SET, CONFIG REWRITE              (settings.rs, rewrite.rs, while running)
//! ```
//!
//! Deliberately not here: what a setting does. Code that needs a setting reads it from `Settings`, registers a function
//! with `Settings::on_change`, or watches `Settings::generation`.
//!
//! Invariants: every value in `Settings` has passed its row's check. A refused change changes nothing. A name means the
//! same row in any spelling.

mod choices;
mod compat;
pub mod exit;
pub mod flags;
mod kind;
mod load;
pub mod one_line;
mod port;
mod print;
mod readers;
pub mod redact;
mod redis_advice;
mod redis_command_line;
mod redis_conf;
mod redis_rewrite;
mod redis_security;
pub mod renamed_commands;
mod rewrite;
pub mod s3;
mod secret_file;
mod settings;
mod shell;
mod special;
pub mod stderr;
mod table;
pub mod text_file;
pub mod users;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use base::size;
pub use kind::{Choice, Kind, Spelling, Value};
pub use load::{ConfigError, ConfigFile, FILE_VARIABLE, Inputs, Loaded, load, variables_as_text};
pub use port::Port;
pub use print::{effective_toml, reference_markdown, sample_toml, values_of};
pub use readers::{ClientClass, LogFormat, LogLevel, MaxmemoryPolicy, OutputLimit, TlsAuthClients};
pub use redis_command_line::{RedisCommandLine, RedisProcess};
pub use rewrite::{RewriteError, replace_file};
pub use settings::{ChangedSetting, Entry, PORTS, SetError, Settings, Source};
pub use shell::shell_word;

/// One setting. Its flag, variable and TOML key are computed from `name`.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Lowercase with dashes. Also the flag, the TOML key and a CONFIG parameter.
    pub name: &'static str,
    /// Other CONFIG parameters for the same setting: its present and former names in Redis.
    pub also: &'static [&'static str],
    /// The type of its value.
    pub kind: Kind,
    /// The default value.
    pub default: &'static str,
    /// When it can be changed.
    pub reload: Reload,
    /// Whether it does anything.
    pub effect: Effect,
    /// Where help and documentation list it.
    pub group: Group,
    /// One sentence for help and documentation, without a final dot.
    pub summary: &'static str,
}

/// When a setting can change, and on which nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reload {
    /// At any time by CONFIG SET, on the node that receives the command.
    Live,
    /// At any time by CONFIG SET, on all nodes: it is a *cluster setting*. All others are *node settings*.
    Shared,
    /// Only at start, unless running code has registered with `on_change`.
    Start,
    /// Only at start. CONFIG SET answers "protected", as Redis does for names of files and directories.
    Protected,
}

/// Whether a setting does anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It does what its summary says.
    Real,
    /// As `Real`, but its value is a secret, which only CONFIG GET shows.
    Secret,
    /// Accepted and returned, so that clients of Redis keep working. It changes nothing.
    Accepted,
    /// As `Accepted`, but CONFIG GET finds it only by its full name, not by a pattern.
    Hidden,
}

/// The chapter of help and documentation, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Addresses, connections and their limits.
    Network,
    /// Where data is stored, and how safely.
    Storage,
    /// Memory and what happens at its limit.
    Memory,
    /// Passwords and exposure.
    Security,
    /// Logs, metrics and the slow log.
    Observability,
    /// Following a Redis or Valkey primary.
    Replication,
    /// Several nodes that keep the same data.
    Cluster,
    /// Parameters of Redis without an effect here.
    Compatibility,
}

impl Group {
    /// Every group, in order.
    pub const ALL: [Group; 8] = [
        Group::Network,
        Group::Storage,
        Group::Memory,
        Group::Security,
        Group::Observability,
        Group::Replication,
        Group::Cluster,
        Group::Compatibility,
    ];

    /// The heading in help and documentation.
    pub fn title(self) -> &'static str {
        match self {
            Group::Network => "Network",
            Group::Storage => "Storage",
            Group::Memory => "Memory",
            Group::Security => "Security",
            Group::Observability => "Observability",
            Group::Replication => "Replication from Redis",
            Group::Cluster => "Cluster",
            Group::Compatibility => "Accepted for compatibility",
        }
    }
}

impl Setting {
    /// The environment variable: `LARDER_` and the name in uppercase with underscores.
    pub fn variable(&self) -> String {
        format!("LARDER_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    /// Whether its value must not be shown.
    pub fn is_secret(&self) -> bool {
        self.effect == Effect::Secret
    }

    /// Whether all nodes of a cluster have the same value.
    pub fn is_shared(&self) -> bool {
        self.reload == Reload::Shared
    }

    /// Whether it has an effect. Only then it has a flag and an environment variable.
    pub fn is_real(&self) -> bool {
        matches!(self.effect, Effect::Real | Effect::Secret)
    }

    /// Whether it can never change: a parameter without effect that Redis would not change either.
    pub fn is_fixed(&self) -> bool {
        !self.is_real() && self.reload != Reload::Live
    }
}

/// The index of a row: real settings first, then those for compatibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingId(usize);

impl SettingId {
    /// The number of rows.
    pub const COUNT: usize = table::SETTINGS.len() + compat::ACCEPTED.len();

    /// The row of the real setting called `name`. Use it for constants: an unknown name does not compile.
    ///
    /// # Panics
    /// If there is no such row.
    pub const fn of(name: &str) -> SettingId {
        let mut index = 0;
        while index < table::SETTINGS.len() {
            if const_str_equal(table::SETTINGS[index].name, name) {
                return SettingId(index);
            }
            index += 1;
        }
        panic!("no row of the settings table has this name");
    }

    /// The row with any of its names, in any letter case, and whether that name is Larder's or Redis's.
    pub fn find(name: &str) -> Option<(SettingId, Spelling)> {
        NAMES.get(name.to_ascii_lowercase().as_str()).copied()
    }

    /// The row with the name that flags, variables and the TOML file use.
    pub fn find_own(name: &str) -> Option<SettingId> {
        Self::find(name).map(|(id, _)| id).filter(|id| id.row().name == name)
    }

    /// The row itself.
    pub fn row(self) -> &'static Setting {
        table::SETTINGS.get(self.0).unwrap_or_else(|| &compat::ACCEPTED[self.0 - table::SETTINGS.len()])
    }

    /// Every row, in table order.
    pub fn all() -> impl Iterator<Item = SettingId> {
        (0..Self::COUNT).map(SettingId)
    }

    /// The row as an array index, below `COUNT`.
    pub fn index(self) -> usize {
        self.0
    }
}

/// Every CONFIG parameter name in alphabetical order, including Redis's and former names.
static NAMES: LazyLock<BTreeMap<&'static str, (SettingId, Spelling)>> = LazyLock::new(|| {
    let mut names = BTreeMap::new();
    for id in SettingId::all() {
        let row = id.row();
        let others = row.also.iter().map(|name| (*name, Spelling::Redis));
        for (name, spelling) in others.chain([(row.name, Spelling::Larder)]) {
            let taken = names.insert(name, (id, spelling));
            assert!(taken.is_none(), "a name must belong to one row");
        }
    }
    names
});

/// The TOML key that is most similar to a misspelled one, if it is similar enough.
pub fn nearest_name(wrong: &str) -> Option<&'static str> {
    if let Some((id, _)) = SettingId::find(&wrong.replace('_', "-")) {
        return Some(id.row().name);
    }
    SettingId::all()
        .map(|id| id.row().name)
        .map(|name| (edit_distance(wrong, name), name))
        .min()
        .filter(|(distance, name)| distance * 3 <= name.len())
        .map(|(_, name)| name)
}

/// Levenshtein distance in characters. Both texts are short.
fn edit_distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, l) in left.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, r) in right.iter().enumerate() {
            let replaced = diagonal + usize::from(l != *r);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[right.len()]
}

const fn const_str_equal(left: &str, right: &str) -> bool {
    let (left, right) = (left.as_bytes(), right.as_bytes());
    if left.len() != right.len() {
        return false;
    }
    let mut index = 0;
    while index < left.len() {
        if left[index] != right[index] {
            return false;
        }
        index += 1;
    }
    true
}

#[cfg(test)]
commands::install_table_at_start!();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_leads_to_one_row_and_every_default_passes_its_own_check() {
        assert!(SettingId::COUNT < NAMES.len());
        for id in SettingId::all() {
            let row = id.row();
            assert!(row.name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_".contains(&b)));
            let value = row.kind.parse(row.default, row.default, Spelling::Larder);
            assert!(value.is_ok(), "{}: {value:?}", row.name);
            assert_eq!(row.is_real(), row.group != Group::Compatibility, "{}", row.name);
        }
    }

    #[test]
    fn defaults_that_other_crates_also_state_agree() {
        let default = |name: &str| SettingId::find(name).unwrap().0.row().default;
        assert_eq!(default("partitions"), base::ids::PARTITION_COUNT_DEFAULT.to_string());
        assert_eq!(default("databases"), base::ids::DB_COUNT.to_string());
    }

    #[test]
    fn redis_names_and_letter_case_do_not_matter() {
        assert_eq!(SettingId::find("AppendFsync"), Some((SettingId::of("sync"), Spelling::Redis)));
        assert_eq!(SettingId::find("sync"), Some((SettingId::of("sync"), Spelling::Larder)));
        assert_eq!(SettingId::find("no-such"), None);
        assert_eq!(SettingId::find_own("appendfsync"), None);
    }

    #[test]
    fn a_mistyped_name_finds_its_neighbour_and_nonsense_finds_none() {
        assert_eq!(nearest_name("maxmemroy"), Some("maxmemory"));
        assert_eq!(nearest_name("data_dir"), Some("data-dir"));
        assert_eq!(nearest_name("appendfsync"), Some("sync"));
        assert_eq!(nearest_name("colour-of-the-door"), None);
    }
}
