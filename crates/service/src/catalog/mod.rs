//! The catalog: the users of a single node, or the users and settings of a cluster, as versioned rows in the journal
//! (ADR 0036).
//!
//! ```text
//! command at any node ─► edit ─► changes of version N ─► leader: journal, commit ─► all ALIVE members ─► reply
//! ```
//!
//! A single node has no catalog until a command changes a user. A cluster has one once the feature `catalog` is enabled.
//!
//! Deliberately not here: what rows mean (`engine::acl::catalog`), and the messages (`cluster::member::catalog`).
//!
//! Invariants:
//! - A leader enforces the rows in its journal. A follower enforces the newest committed rows that it knows.
//! - Changes of the configuration are enforced from the start, before they are committed.
//! - The partition of the catalog is locked before `State`.

mod error;
pub mod file;
pub mod new_rules;
pub mod settings;

pub use self::error::StartError;
pub use crate::server::catalog_error::CatalogError;

pub use crate::hooks::Caller;

use crate::role::{ROLE_ROW, row_value};
use crate::users;
use crate::{Process, Server};
use base::{DbId, TimeMs};
use config::SettingId;
use config::redact::UserData;
use engine::Host;
use engine::acl::catalog::{
    self as rows, Changes, Edit, Edited, Origin, REQUIREPASS, Rows, SETTING, USER, VERSION, version,
};
use engine::role::Role;
use engine::run::Shortage;
use engine::table;
use keyspace::{Begin, BeginError, CATALOG_PARTITION, Needs, Partition, Share, Tx};
use node::manifest::Features;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two looks at this node's journal.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Pause before a failed write is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How long a member without a copy of the catalog waits for one before it logs a warning.
const FIRST_COPY_WARN_AFTER: Duration = Duration::from_secs(3);
/// A configured row that says whether the users were read with `acl-pubsub-default allchannels`: 1 or 0.
const ALL_CHANNELS: &[u8] = b"all-channels";
/// How long ACL SAVE and CONFIG REWRITE wait for the cluster to record what they have written.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(3);
/// The client ID of changes that no client has asked for.
pub const NO_CLIENT: u64 = 0;

/// A node's copy of the catalog.
#[derive(Default)]
pub struct CatalogState {
    state: Mutex<State>,
    /// The `requirepass` of the users in memory, until there is a catalog. CONFIG SET changes the setting earlier.
    pub(crate) own_password: Mutex<String>,
    /// Held while this node makes an edit.
    editing: tokio::sync::Mutex<()>,
    /// The version that each member has confirmed to this node.
    pub confirmed: Mutex<BTreeMap<u64, u64>>,
    /// When a transaction last waited in vain for the members (`new_rules.rs`).
    unanswered_at: Mutex<Option<std::time::Instant>>,
}

impl Process {
    /// This node's copy of the catalog.
    pub fn catalog(&self) -> &CatalogState {
        self.extension(CatalogState::default)
    }
}

#[derive(Default)]
struct State {
    has_begun: bool,
    /// The newest rows that this node knows to be committed.
    committed: Arc<Rows>,
    /// As `committed`, except on a leader, which includes its uncommitted changes.
    current: Arc<Rows>,
    /// The rows that the users in memory follow: `current` with `pending`. `None` until there is a catalog.
    enforced: Option<Arc<Rows>>,
    /// What this node's configuration defines.
    configured: Rows,
    /// The change of the configuration since the last start, until it is committed.
    pending: Option<Edit>,
    /// The file is older than this state.
    is_unsaved: bool,
    /// What commands have written to a member's configuration, until the catalog records it.
    unrecorded: Changes,
    /// This node has compared its rows with a leader's, and has not been without a leader since.
    is_in_contact: bool,
    /// Clients that wait for their own edit.
    editors: BTreeMap<u64, Login>,
}

impl State {
    /// Whether `rows` may have changes that took effect elsewhere while this node still accepted logins without them.
    fn catches_up_with(&self, rows: &Rows) -> bool {
        !self.is_in_contact || version(&self.current) + 1 < version(rows)
    }
}

/// What has become of the login of a client that waits for an edit.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Login {
    #[default]
    Valid,
    /// This node may have accepted it after it was revoked. If the edit is stored, this node was not behind.
    Doubtful,
    /// The connection must close.
    Ended,
}

/// Keeps a client's connection open while it waits for an edit that may remove its user.
pub struct EditorGuard<'h>(&'h Server, u64);

impl<'h> EditorGuard<'h> {
    /// Begins the wait of a client.
    pub fn new(host: &'h Server, client: u64) -> Self {
        host.process.catalog().state.lock().editors.entry(client).or_default();
        EditorGuard(host, client)
    }

    /// Ends the wait for an edit that was stored. Returns whether the caller must close the connection.
    pub fn finish(self) -> bool {
        self.0.process.catalog().state.lock().editors.remove(&self.1) == Some(Login::Ended)
    }
}

impl Drop for EditorGuard<'_> {
    fn drop(&mut self) {
        if self.0.process.catalog().state.lock().editors.remove(&self.1).is_some_and(|login| login != Login::Valid) {
            self.0.clients().kill(self.1);
        }
    }
}

impl Server {
    /// Whether changes of users go to the catalog.
    pub fn uses_catalog(&self) -> bool {
        let state = self.process.catalog().state.lock();
        state.enforced.is_some() || (state.has_begun && self.node.features.is_enabled(Features::CATALOG))
    }

    /// Whether the users in memory come from the catalog.
    pub fn follows_catalog(&self) -> bool {
        self.process.catalog().state.lock().enforced.is_some()
    }

    /// The newest rows that this node knows to be committed.
    pub fn committed_rows(&self) -> Arc<Rows> {
        Arc::clone(&self.process.catalog().state.lock().committed)
    }

    /// The rows for the users and settings in memory, from which a new catalog is made.
    pub fn own_rows(&self) -> Rows {
        let mut rows = rows::rows_of(&self.process.users, self.process.catalog().own_password.lock().as_bytes());
        rows.extend(self.own_settings());
        rows
    }

    fn origin<'s>(&self, state: &'s State) -> Origin<'s> {
        Origin { configured: &state.configured, member: self.node.cluster.as_ref().map(|cluster| cluster.me().0) }
    }

    fn time(&self) -> TimeMs {
        self.node.moment().now.max(TimeMs(self.wall_us() / 1_000))
    }

    /// The changes that `edit` makes to `rows`.
    pub fn changes_of(&self, edit: &Edit, rows: &Rows) -> Result<Changes, CatalogError> {
        let role = self.process.site.role();
        // The new primary would not have the change.
        if role.refusal().is_some() && !matches!(edit, Edit::Saved(_) | Edit::Configure { .. }) {
            return Err(CatalogError::NotPrimary(role));
        }
        let now = self.time();
        edit.changes(table(), rows, self.origin(&self.process.catalog().state.lock()), now)
            .map_err(CatalogError::Invalid)
    }

    /// Checks the caller against the users in memory, which may be newer than those that admitted its command.
    pub fn recheck(&self, caller: Option<&Caller>, edit: &Edit) -> Result<(), CatalogError> {
        let Some(caller) = caller else { return Ok(()) };
        let state = self.process.catalog().state.lock();
        let is_valid = state.editors.get(&caller.id).is_none_or(|login| *login == Login::Valid);
        if is_valid && !caller.client.was_killed() && edit.is_permitted(table(), &caller.account.user()) {
            return Ok(());
        }
        Err(CatalogError::CallerRevoked)
    }

    /// Records whether this node has the rows of the present leader.
    pub fn set_in_contact(&self, is_in_contact: bool) {
        self.process.catalog().state.lock().is_in_contact = is_in_contact;
    }

    /// Makes the users and settings in memory follow `current`. A node that `catches_up` also closes the connections of
    /// users that were disabled or lost a password, because they may have logged in after that.
    fn enforce(&self, state: &mut State, current: Arc<Rows>, catches_up: bool) {
        let mut wanted = Arc::clone(&current);
        if let Some(pending) = &state.pending {
            let changes = pending.changes(table(), &current, self.origin(state), self.time()).unwrap_or_default();
            rows::apply(Arc::make_mut(&mut wanted), &changes);
        }
        let is_first = state.enforced.is_none();
        state.is_unsaved |= is_first;
        let before = state.enforced.take().unwrap_or_else(|| Arc::new(self.own_rows()));
        let changes = rows::difference(&before, &wanted);
        let doubtful = if catches_up && !is_first { rows::revoked_logins(self, &changes) } else { Vec::new() };
        let ended = rows::enforce(self, &changes, is_first).into_iter().map(|client| (client, Login::Ended));
        for (client, login) in ended.chain(doubtful.into_iter().map(|client| (client, Login::Doubtful))) {
            match state.editors.get_mut(&client) {
                Some(known) => *known = login.max(*known),
                None => _ = self.clients().kill(client),
            }
        }
        self.enforce_settings(&wanted);
        self.process.role.follow_row(wanted.get(ROLE_ROW).map(Vec::as_slice));
        self.follow_demotion(&wanted);
        self.shards().other_servers().iter().for_each(|replica| replica.follow_role());
        (state.current, state.enforced) = (current, Some(wanted));
    }

    /// Takes committed rows from the journal or from another node, unless this node has newer ones.
    pub fn accept_rows(&self, committed: Arc<Rows>) {
        let mut state = self.process.catalog().state.lock();
        if version(&state.committed) < version(&committed) {
            self.shards().follow_catalog(&committed);
            state.committed = committed;
            state.is_unsaved |= self.node.cluster.is_some();
        }
        // A former leader drops the changes that were not committed.
        let follows = self.node.must_forward() && !self.node.leader_epoch().leads();
        let is_outdated = follows || version(&state.current) <= version(&state.committed);
        if is_outdated && !state.committed.is_empty() && state.current != state.committed {
            let committed = Arc::clone(&state.committed);
            let catches_up = state.catches_up_with(&committed);
            self.enforce(&mut state, committed, catches_up);
        }
        // A failure is retried by `maintain`.
        drop(self.save(&mut state));
    }

    /// Writes the file if it is out of date.
    fn save(&self, state: &mut State) -> std::io::Result<()> {
        if !state.is_unsaved || state.enforced.is_none() {
            return Ok(());
        }
        let configured = match &state.pending {
            Some(Edit::Configure { before: Some(before), .. }) => before,
            Some(_) => return Ok(()),
            None => &state.configured,
        };
        let none = Rows::new();
        let committed = if self.node.cluster.is_some() { &*state.committed } else { &none };
        file::write(&self.settings.data_dir(), self.cluster_id(), configured, committed)?;
        state.is_unsaved = false;
        Ok(())
    }

    fn cluster_id(&self) -> [u8; 16] {
        self.node.cluster.as_ref().map_or([0; 16], |cluster| cluster.members().cluster.0)
    }

    /// Records what a command has written to the configuration, which other members may read at their next start.
    pub(crate) fn note_written(&self, users: Option<Rows>, settings: Rows) {
        if self.node.cluster.is_some() && self.uses_catalog() {
            let mut state = self.process.catalog().state.lock();
            let written = users.as_ref().map(|users| rows::replaced_users(&state.configured, users));
            state.unrecorded.extend(written.unwrap_or_default());
            state.unrecorded.extend(settings.iter().map(|(row, value)| (row.clone(), Some(value.clone()))));
        }
        self.note_configured(users, settings);
    }

    /// Records what a command has written to the configuration, or read from it. The next start then finds no change.
    fn note_configured(&self, users: Option<Rows>, settings: Rows) {
        let mut state = self.process.catalog().state.lock();
        if let Some(users) = users {
            state.configured.retain(|row, _| !row.starts_with(USER) && row != users::AMQP_USER_ROW);
            state.configured.extend(users.into_iter().filter(|(row, _)| row != REQUIREPASS));
            state.configured.insert(ALL_CHANNELS.to_vec(), vec![u8::from(users::allows_all_channels(&self.settings))]);
        }
        state.configured.extend(settings);
        state.is_unsaved = true;
        drop(self.save(&mut state));
    }

    fn stored_version(&self, partition: &Partition) -> Result<u64, CatalogError> {
        let digits =
            keyspace::tx::catalog::row(partition, &self.node.journal, VERSION).map_err(CatalogError::Unreadable)?;
        Ok(digits.and_then(|digits| base::number::parse_u64(&digits)).unwrap_or(0))
    }

    fn stored_rows(&self, partition: &Partition) -> Result<Rows, CatalogError> {
        let is_of_catalog = |name: &[u8]| !name.starts_with(datadir::replicaof::NAME) && !sharding::is_own_row(name);
        keyspace::tx::catalog::rows(partition, &self.node.journal, is_of_catalog).map_err(CatalogError::Unreadable)
    }

    /// Enforces the rows in the journal. A member calls this before it serves as the leader.
    pub fn enforce_stored_rows(&self) {
        let partition = self.node.keyspace.lock(CATALOG_PARTITION);
        match self.stored_rows(&partition) {
            Ok(rows) if rows.is_empty() => {}
            Ok(rows) if !self.uses_catalog() => self.prepare_upgrade(&rows),
            Ok(rows) => {
                let mut state = self.process.catalog().state.lock();
                let catches_up = state.catches_up_with(&rows);
                self.enforce(&mut state, Arc::new(rows), catches_up);
            }
            Err(error) => tracing::error!(%error, "cannot read the catalog"),
        }
    }

    /// Stores the changes that `edit` returns for the present rows. If there is no catalog yet, it begins with this node's
    /// users. Returns the new rows and the changes.
    fn write_rows(
        &self,
        tx: &mut Tx<'_>,
        edit: impl FnOnce(&Rows) -> Result<Changes, CatalogError>,
    ) -> Result<(Arc<Rows>, Changes), CatalogError> {
        if self.node.keyspace.is_standby() {
            return Err(CatalogError::NotPrimary(engine::role::SiteRole::Standby));
        }
        let stored = self.stored_rows(tx.catalog_partition())?;
        let mut rows = if stored.is_empty() { self.own_rows() } else { stored.clone() };
        let mut changes = edit(&rows)?;
        rows::date_deletions(&mut changes, self.time());
        rows::apply(&mut rows, &changes);
        if rows != stored {
            rows.insert(VERSION.to_vec(), (version(&stored) + 1).to_string().into_bytes());
            let written = rows::difference(&stored, &rows);
            let bytes: usize =
                written.iter().map(|(row, value)| row.len() + value.as_ref().map_or(0, Vec::len) + 16).sum();
            // The memory limit does not apply, and the reserve of a full disk is used: revoking a user must be possible.
            if !u32::try_from(bytes + 1024).is_ok_and(|bytes| self.node.journal.has_reserve(bytes)) {
                return Err(CatalogError::NoRoom(Shortage::of_journal(&self.node.journal)));
            }
            for (row, value) in &written {
                tx.set_catalog_row(row, value.as_deref());
            }
        }
        let rows = Arc::new(rows);
        // During an upgrade, the rows are written before the feature is enabled.
        if self.uses_catalog() {
            self.enforce(&mut self.process.catalog().state.lock(), Arc::clone(&rows), false);
        } else {
            self.prepare_upgrade(&rows);
        }
        Ok((rows, changes))
    }

    /// Has this replica of a shard other than 0 keep expired keys, if the role or `import-mode` needs that.
    pub(crate) fn follow_role(&self) {
        let follows = self.process.role.get() != Role::Primary;
        self.node.keyspace.set_keeps_expired(follows || self.settings.import_mode() != 0);
        self.follow_site_role();
    }

    /// Puts the role into the catalog, if other shards need it there. The other members receive it soon after the commit.
    pub fn list_role(&self, tx: &mut Tx<'_>, role: Role) -> Result<(), CatalogError> {
        let changes = || Changes::from([(ROLE_ROW.to_vec(), Some(row_value(role).to_vec()))]);
        if self.must_list(role) { self.write_rows(tx, |_| Ok(changes())).map(drop) } else { Ok(()) }
    }

    /// Whether [`Server::list_role`] would change the catalog.
    pub fn must_list(&self, role: Role) -> bool {
        match self.process.role.listed() {
            Some(listed) => listed != role,
            None => role != Role::Primary && self.shards().is_or_becomes_sharded(),
        }
    }

    /// Waits until the rows in the leader's journal are committed, and all ALIVE members enforce them.
    pub async fn spread_catalog(self: &Arc<Self>) -> Result<(), CatalogError> {
        self.admin().submit_catalog(self, None, &Edit::Saved(Changes::new())).await.map(drop)
    }

    /// Makes an edit inside MULTI. The other members receive it soon after the commit.
    pub(crate) fn edit_in_transaction(
        &self,
        tx: &mut Tx<'_>,
        client: u64,
        edit: &Edit,
    ) -> Result<Edited, CatalogError> {
        let editor = EditorGuard::new(self, client);
        let written = self.write_rows(tx, |rows| {
            let changes = self.changes_of(edit, rows)?;
            for rule in self.new_rules(rows, &changes) {
                rule.ensure_readable_in_transaction(self)?;
            }
            Ok(changes)
        });
        self.conclude(edit, written.is_ok());
        Ok(Edited::of(&written?.1, editor.finish()))
    }

    /// Brings this node's configuration in line with the outcome of an edit.
    fn conclude(&self, edit: &Edit, is_stored: bool) {
        match edit {
            Edit::Load(loaded) if is_stored => self.note_configured(Some(loaded.clone()), Rows::new()),
            Edit::Settings { password, previous, .. } if !is_stored => {
                if !password
                    .as_ref()
                    .is_some_and(|password| rows::has_password(table(), &self.committed_rows(), password))
                    && let Err(error) = self.settings.set(previous)
                {
                    tracing::warn!(%error, "cannot restore the settings after a failed CONFIG SET");
                }
            }
            _ => {}
        }
    }

    /// As `write_rows` in a transaction of its own. Returns when that is durable and committed.
    pub async fn commit_rows(
        &self,
        edit: impl FnOnce(&Rows) -> Result<Changes, CatalogError>,
    ) -> Result<(Arc<Rows>, Changes), CatalogError> {
        let node = &self.node;
        let epoch = node.leader_epoch();
        let (written, revealed) = {
            let (moment, mut spare, mut garbage) = (node.moment(), Vec::new(), Vec::new());
            let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
            let ids = [CATALOG_PARTITION];
            let begun = Tx::begin_command(&node.keyspace, &node.journal, &ids, || Needs::Leader, begin, &mut spare);
            let mut tx = begun.map_err(|barred| match barred {
                BeginError::NotLeader if node.keyspace.is_standby() => {
                    CatalogError::NotPrimary(engine::role::SiteRole::Standby)
                }
                BeginError::NotLeader => CatalogError::NotLeader,
                BeginError::Busy => CatalogError::Busy,
            })?;
            let written = self.write_rows(&mut tx, edit);
            (written, tx.commit(&mut garbage).revealed)
        };
        let (rows, changes) = written?;
        node.settle(epoch, revealed).await.map_err(CatalogError::Uncommitted)?;
        if node.cluster.is_none() {
            node.durable(revealed).await.map_err(CatalogError::Unsynced)?;
        }
        if self.uses_catalog() {
            self.accept_rows(Arc::clone(&rows));
        }
        Ok((rows, changes))
    }

    /// Takes the rows that a standby has applied, if they are new. They must be durable.
    pub fn accept_applied_rows(&self) -> Result<(), CatalogError> {
        let partition = self.node.keyspace.lock(CATALOG_PARTITION);
        if version(&self.committed_rows()) < self.stored_version(&partition)? && self.uses_catalog() {
            self.accept_rows(Arc::new(self.stored_rows(&partition)?));
        }
        Ok(())
    }

    /// Takes the rows in this node's journal, if they are committed and differ from what it enforces.
    async fn follow_journal(&self) -> Result<(), CatalogError> {
        let Some(cluster) = &self.node.cluster else { return Ok(()) };
        let (rows, epoch, revealed) = {
            let Some(partition) = self.node.keyspace.lock_within(CATALOG_PARTITION, Duration::from_millis(1)) else {
                return Ok(());
            };
            let epoch = self.node.leader_epoch();
            // A follower's journal may lag by any amount, so its first copy comes from another member.
            if !(epoch.leads() || (cluster.is_readable() && self.follows_catalog())) {
                return Ok(());
            }
            let (stored, state) = (self.stored_version(&partition)?, self.process.catalog().state.lock());
            if stored <= version(&state.committed) && version(&state.current) == version(&state.committed) {
                return Ok(());
            }
            (self.stored_rows(&partition)?, epoch, partition.revealed)
        };
        if !epoch.leads() || self.node.settle(epoch, revealed).await.is_ok() {
            self.accept_rows(Arc::new(rows));
        }
        Ok(())
    }
}

/// Has the catalog record what commands have written to the configuration. The caller holds `editing`.
async fn commit_unrecorded(server: &Arc<Server>) -> Result<(), CatalogError> {
    let written = server.process.catalog().state.lock().unrecorded.clone();
    if !written.is_empty() {
        server.admin().submit_catalog(server, None, &Edit::Saved(written.clone())).await?;
        server.process.catalog().state.lock().unrecorded.retain(|row, value| written.get(row) != Some(value));
    }
    Ok(())
}

/// Commits all that this node's configuration has for the catalog. [`maintain`] retries after a failure.
async fn commit_configuration(server: Arc<Server>) {
    let _one_at_a_time = server.process.catalog().editing.lock().await;
    let committed = async {
        commit_pending(&server).await?;
        commit_unrecorded(&server).await
    };
    if let Err(error) = committed.await {
        tracing::debug!(%error, "cannot commit the configured users; will retry");
    }
}

/// Commits the change of the configuration, if there is one. The caller holds `editing`.
async fn commit_pending(server: &Arc<Server>) -> Result<(), CatalogError> {
    let Some(pending) = server.process.catalog().state.lock().pending.clone() else { return Ok(()) };
    let current = Arc::clone(&server.process.catalog().state.lock().current);
    if !server.follows_catalog() || !server.changes_of(&pending, &current)?.is_empty() || has_changed(&pending) {
        server.admin().submit_catalog(server, None, &pending).await?;
    }
    let mut state = server.process.catalog().state.lock();
    (state.pending, state.is_unsaved) = (None, true);
    let current = Arc::clone(&state.current);
    server.enforce(&mut state, current, false);
    warn_of_overridden(&state);
    drop(server.save(&mut state));
    Ok(())
}

fn has_changed(pending: &Edit) -> bool {
    !matches!(pending, Edit::Configure { before: Some(before), now } if before == now)
}

/// Makes an edit for a client. Returns when all ALIVE members enforce it.
pub(crate) async fn edit(server: &Arc<Server>, caller: &Caller, edit: &Edit) -> Result<Edited, CatalogError> {
    if matches!(edit, Edit::Saved(_)) {
        // The file is written, so the command succeeds even without a leader.
        drop(tokio::time::timeout(RECORD_WAIT_MAX, net::tasks::spawn(commit_configuration(Arc::clone(server)))).await);
        return Ok(Edited::default());
    }
    let edited = async {
        let editor = EditorGuard::new(server, caller.id);
        let _one_at_a_time = server.process.catalog().editing.lock().await;
        commit_pending(server).await?;
        commit_unrecorded(server).await?;
        let mut edited = server.admin().submit_catalog(server, Some(caller), edit).await?;
        edited.closes |= editor.finish();
        Ok(edited)
    };
    let edited: Result<Edited, CatalogError> = edited.await;
    server.conclude(edit, edited.is_ok());
    edited
}

/// In a cluster, a node that is started without a password, or without a source of users, removes nothing.
fn keep_omitted(server: &Server, before: &Rows, now: &mut Rows) {
    let is_set = |name| !server.settings.text(SettingId::of(name)).is_empty();
    let (has_users, has_password) = (is_set("aclfile") || is_set("users"), is_set("requirepass"));
    let has_amqp_user = is_set("amqp-default-user") || is_set("amqp-default-pass");
    for (row, value) in before {
        let is_omitted = match &row[..] {
            REQUIREPASS => !has_password && now.get(row) != Some(value),
            _ if now.contains_key(row) || row.starts_with(SETTING) => false,
            b"user/default" => !has_password,
            _ if row == users::AMQP_USER_ROW || before.get(users::AMQP_USER_ROW) == Some(row) => !has_amqp_user,
            _ => !has_users,
        };
        if is_omitted {
            let row_name = row.escape_ascii();
            tracing::warn!("this node's configuration no longer has `{row_name}`; the cluster keeps it");
            now.insert(row.clone(), value.clone());
        }
    }
}

/// Reads what this node's configuration defines. A member reads the users with its cluster's `acl-pubsub-default`, and
/// updates `before` so that a change of that setting alone is no change of a user.
fn read_configuration(server: &Server, stored: &Rows, before: Option<&mut Rows>) -> Result<Rows, users::LoadError> {
    let (own, row) = (server.own_settings(), settings::row_name(SettingId::of("acl-pubsub-default")));
    let before = before.filter(|_| server.node.cluster.is_some() && !stored.is_empty());
    let is_changed = own.contains_key(&row) && before.as_ref().is_some_and(|before| before.get(&row) != own.get(&row));
    let shared = stored.get(&row).filter(|_| !is_changed);
    let all_channels =
        shared.map_or_else(|| users::allows_all_channels(&server.settings), |value| value == b"allchannels");
    let mut now = users::configured_rows(&server.settings, all_channels)?;
    if let Some(before) = before.filter(|before| before.get(ALL_CHANNELS) == Some(&vec![u8::from(!all_channels)])) {
        for (row, earlier) in users::configured_rows(&server.settings, !all_channels)? {
            if let Some(value) = now.get(&row).filter(|_| before.get(&row) == Some(&earlier)) {
                before.insert(row, value.clone());
            }
        }
    }
    now.insert(ALL_CHANNELS.to_vec(), vec![u8::from(all_channels)]);
    now.extend(own);
    Ok(now)
}

/// Logs the configured users and settings that have no effect.
fn warn_of_overridden(state: &State) {
    for (row, configured) in &state.configured {
        match (row.strip_prefix(USER), row.strip_prefix(SETTING), state.current.get(row)) {
            (Some(name), _, None) => {
                let user = name.escape_ascii();
                tracing::warn!(user = %UserData(&user), "a configured user is not among the stored users; ACL LOAD or ACL SETUSER adds it");
            }
            (_, Some(name), Some(value)) if value != configured => {
                let (setting, value) = (name.escape_ascii(), value.escape_ascii());
                tracing::warn!(%setting, %value, "the cluster's value overrides the configured one; CONFIG SET changes it");
            }
            _ => {}
        }
    }
}

/// Enforces the stored catalog, together with what has changed in the configuration. Call it before clients connect.
pub async fn begin(server: &Arc<Server>) -> Result<(), StartError> {
    *server.process.catalog().own_password.lock() = server.settings.password().unwrap_or_default();
    let saved = file::read(&server.settings.data_dir()).map_err(StartError::File)?;
    let mut before = saved.as_ref().map(|saved| saved.configured.clone());
    let stored = match &server.node.cluster {
        None => server.stored_rows(&server.node.keyspace.lock(CATALOG_PARTITION)).map_err(StartError::Journal)?,
        Some(_) => {
            saved.filter(|saved| saved.cluster == server.cluster_id()).map_or_else(Rows::new, |saved| saved.committed)
        }
    };
    let mut now = read_configuration(server, &stored, before.as_mut()).map_err(StartError::Configuration)?;
    if server.node.cluster.as_ref().is_some_and(|cluster| 1 < cluster.members().list().len()) {
        // The configuration of a new member is no change.
        before.get_or_insert_with(|| now.clone());
    }
    if let Some(before) = before.as_ref().filter(|_| server.node.cluster.is_some()) {
        keep_omitted(server, before, &mut now);
    }
    {
        let mut state = server.process.catalog().state.lock();
        let is_enabled = server.node.features.is_enabled(Features::CATALOG);
        let may_exist = !stored.is_empty() || (server.node.cluster.is_some() && is_enabled);
        state.pending = may_exist.then(|| Edit::Configure { before, now: now.clone() });
        (state.has_begun, state.configured) = (true, now);
        if !stored.is_empty() {
            if server.node.cluster.is_some() {
                server.shards().follow_catalog(&stored);
            }
            state.committed = Arc::new(stored);
            let committed = Arc::clone(&state.committed);
            server.enforce(&mut state, committed, false);
        }
    }
    if server.node.cluster.is_none()
        && !server.process.site.is_standby()
        && let Err(error) = commit_pending(server).await
    {
        tracing::warn!(%error, "cannot store the changed users of the configuration; will retry");
    }
    net::tasks::spawn(follow(Arc::clone(server)));
    net::tasks::spawn_needed(maintain(Arc::clone(server)));
    Ok(())
}

/// Waits until a member has the users of its cluster, so that it never accepts those of its own configuration.
/// A restored node also waits for the map of its shards.
pub async fn await_first_copy(server: &Server) {
    let lacks_map = || server.node.keyspace.share() != Share::WHOLE && server.committed_rows().is_empty();
    // A single node may have no catalog, and its standby creates none. A leader has enforced the rows that it has.
    let is_standby = || server.process.site.is_standby() && !server.must_forward();
    let lacks_users = || !(server.follows_catalog() || is_standby());
    let received = async || {
        while server.node.cluster.is_some() && server.uses_catalog() && (lacks_users() || lacks_map()) {
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };
    if tokio::time::timeout(FIRST_COPY_WARN_AFTER, received()).await.is_err() {
        tracing::warn!("this node accepts no clients until another member has sent it the cluster's users");
        received().await;
    }
}

/// Follows a member's journal.
async fn follow(server: Arc<Server>) {
    while server.node.cluster.is_some() {
        if server.uses_catalog()
            && let Err(error) = server.follow_journal().await
        {
            tracing::error!(%error, "cannot read the catalog");
            tokio::time::sleep(RETRY_AFTER).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates a new cluster's catalog, commits changes of the configuration, and repeats failed writes of the file.
async fn maintain(server: Arc<Server>) {
    server.process.site.await_promotion().await;
    loop {
        let is_pending = server.process.catalog().state.lock().pending.is_some();
        let leads = server.node.cluster.as_ref().is_some_and(node::cluster::Cluster::serves);
        let is_unrecorded = !server.process.catalog().state.lock().unrecorded.is_empty();
        if (is_pending || is_unrecorded) && (leads || server.follows_catalog()) {
            commit_configuration(Arc::clone(&server)).await;
        }
        if let Err(error) = server.save(&mut server.process.catalog().state.lock()) {
            tracing::debug!(%error, "cannot write the file CATALOG; will retry");
        }
        let awaits_copy = is_pending && !server.follows_catalog();
        tokio::time::sleep(if awaits_copy { POLL_INTERVAL / 5 } else { RETRY_AFTER }).await;
    }
}
