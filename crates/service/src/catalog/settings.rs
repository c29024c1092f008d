//! Cluster settings as rows of the catalog.
//!
//! Deliberately not here: `requirepass`, which is stored as a hash with the users.
//!
//! Invariants: a member that has a catalog gives each setting the value of its row, or else its default. A single node
//! neither writes nor reads these rows.

use crate::Server;
use config::{SetError, SettingId, Settings, Source};
use engine::acl::catalog::{Edit, Rows, SETTING, has_password};
use engine::table;
use std::fmt;

/// The number of members that store the keys.
pub const SHARD_COPIES: SettingId = SettingId::of("shard-copies");
const PASSWORD: SettingId = SettingId::of("requirepass");
/// What CONFIG GET shows for a password of which this node has only the hash.
const HIDDEN_PASSWORD: &str = "(set, not shown)";

/// Why CONFIG SET has changed nothing. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum ConfigSetError {
    /// The password is [`HIDDEN_PASSWORD`], but no password is stored.
    Placeholder,
    /// A name or a value is refused.
    Refused(SetError),
}

impl fmt::Display for ConfigSetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigSetError::Placeholder => write!(
                f,
                "ERR CONFIG SET failed (possibly related to argument 'requirepass') - '{HIDDEN_PASSWORD}' is a \
                 placeholder, not a password"
            ),
            ConfigSetError::Refused(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ConfigSetError {}

fn has_row(id: SettingId) -> bool {
    id.row().is_shared() && !id.row().is_secret()
}

/// The settings that the catalog stores.
pub fn all() -> impl Iterator<Item = SettingId> {
    SettingId::all().filter(|id| has_row(*id))
}

/// The name of a setting's row.
pub fn row_name(id: SettingId) -> Vec<u8> {
    [SETTING, id.row().name.as_bytes()].concat()
}

/// The row with the present value of a setting.
pub(super) fn row(settings: &Settings, id: SettingId) -> (Vec<u8>, Vec<u8>) {
    (row_name(id), settings.text(id).into_bytes())
}

impl Server {
    /// The rows of the cluster settings that were set on this member, by its configuration or by CONFIG SET.
    pub(super) fn own_settings(&self) -> Rows {
        let is_set = |id: &SettingId| !matches!(self.settings.entry(*id).source, Source::Default | Source::Cluster);
        all().filter(|id| self.node.cluster.is_some() && is_set(id)).map(|id| row(&self.settings, id)).collect()
    }

    /// Gives all cluster settings their values in `rows`.
    pub(super) fn enforce_settings(&self, rows: &Rows) {
        for id in all().filter(|_| self.node.cluster.is_some()) {
            self.adopt(id, rows.get(&row_name(id)).map_or(id.row().default.as_bytes(), Vec::as_slice));
        }
    }

    /// Applies `shard-copies` from the rows that an upgrade has stored before it enables the feature. With the default,
    /// the leader would take the keys from some voters as soon as the feature is enabled.
    pub(super) fn prepare_upgrade(&self, rows: &Rows) {
        if let Some(value) = rows.get(&row_name(SHARD_COPIES)) {
            self.adopt(SHARD_COPIES, value);
        }
    }

    fn adopt(&self, id: SettingId, value: &[u8]) {
        let setting = id.row().name;
        match self.settings.adopt(id, value) {
            Ok(false) => {}
            Ok(true) => {
                self.setting_changed(setting);
                tracing::info!(setting, value = self.settings.text(id), "using the cluster's value of a setting");
            }
            Err(error) => tracing::warn!(setting, %error, "cannot use the cluster's value of a setting"),
        }
    }

    /// The value of `requirepass` for CONFIG GET. Sending it back with CONFIG SET keeps the stored password.
    pub(crate) fn shown_password(&self) -> String {
        let own = self.settings.text(PASSWORD);
        let enforced = self.process.catalog().state.lock().enforced.clone();
        match enforced {
            Some(rows) if has_password(table(), &rows, b"") => String::new(),
            Some(rows) if !has_password(table(), &rows, own.as_bytes()) => HIDDEN_PASSWORD.to_owned(),
            _ => own,
        }
    }

    /// Checks all pairs of a CONFIG SET, and applies those that have no row. Returns the edit of the catalog, if the
    /// command needs one.
    pub(crate) fn begin_config_set(&self, pairs: &[(&[u8], &[u8])]) -> Result<Option<Edit>, ConfigSetError> {
        let is_placeholder = |(name, value): &(&[u8], &[u8])| {
            name.eq_ignore_ascii_case(b"requirepass") && *value == HIDDEN_PASSWORD.as_bytes()
        };
        if pairs.iter().any(is_placeholder) && self.shown_password().is_empty() {
            return Err(ConfigSetError::Placeholder);
        }
        let pairs: &[_] = &pairs.iter().copied().filter(|pair| !is_placeholder(pair)).collect::<Vec<_>>();
        if !self.uses_catalog() {
            return self.apply_settings(pairs).map(|()| None).map_err(ConfigSetError::Refused);
        }
        let checked = self.settings.check(pairs).map_err(ConfigSetError::Refused)?;
        let (mut password, mut rows, mut local, mut previous) = (None, Rows::new(), Vec::new(), Vec::new());
        for (pair, (id, value)) in pairs.iter().zip(checked) {
            if has_row(id) && self.node.cluster.is_some() {
                rows.insert(row_name(id), value.text.into_bytes());
                continue;
            }
            if id == PASSWORD {
                password = Some(value.text.into_bytes());
            }
            local.push(*pair);
            previous.push((id.row().name.to_owned(), self.settings.text(id)));
        }
        self.apply_settings(&local).map_err(ConfigSetError::Refused)?;
        Ok((password.is_some() || !rows.is_empty()).then_some(Edit::Settings { password, rows, previous }))
    }

    /// The rows for what CONFIG REWRITE has just written, and the next start will read.
    pub(crate) fn rewritten_rows(&self) -> Rows {
        let is_written = |id: &SettingId| {
            matches!(self.settings.entry(*id).source, Source::Runtime | Source::Cluster)
                && !self.settings.overrides_file(*id)
        };
        let settings = all().filter(|id| self.node.cluster.is_some() && is_written(id));
        let password = engine::acl::catalog::password_row(table(), self.settings.text(PASSWORD).as_bytes());
        settings.map(|id| row(&self.settings, id)).chain(is_written(&PASSWORD).then_some(password)).collect()
    }
}
