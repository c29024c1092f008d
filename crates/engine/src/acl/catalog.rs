//! Users and cluster settings as rows of the catalog, and the edits that change them.
//!
//! ```text
//! version               a decimal number that each change increments
//! user/NAME             the user's rules; each selector after the first has its own line
//! requirepass           the user `default` as `requirepass` defines it
//! deleted/NAME, missing/NAME, replaced/NAME      Unix time in milliseconds; see `Cause`
//! change/NAME           SHA-256 of the last ACL SETUSER and of its result; only in a cluster
//! setting/NAME          the value of a cluster setting, unless it has never been set; only in a cluster
//! quota/KIND/NAME       the limit of a quota, and " evict" if it has that option
//! policy/NAME           the JSON of a policy for users
//! applied/ROW           SHA-256 of the newest value of ROW in a configuration, then the member that recorded it (u64)
//! ```
//!
//! Deliberately not here: storing and replicating the rows (`service::catalog`).
//!
//! Invariants: no row contains a password. Rows with other names are kept unchanged.

use crate::catalog::deletions::{Cause, DELETIONS_MAX};
use crate::catalog::policies::POLICY_ROW;
use crate::catalog::quotas::{QuotaKind, encode_limit};
use crate::context::call::{Await, Call, Flow};
use crate::context::host::{ClientView, Host};
use crate::context::table::Table;
use crate::context::users::quotas::follow;
use crate::context::users::user::{ChangeError, Defaults, User, may_stay};
use crate::context::users::{Affected, DEFAULT, Users};
use crate::messages::channels::ChannelKind;
use crate::types::error::{Error, refuse};
use base::TimeMs;
use base::number::{parse_i64, parse_u64};
use sha2::{Digest, Sha256};

pub use crate::catalog::edit::{Changes, Edit, Edited, Rows, USER};

/// The name of the row with the version.
pub const VERSION: &[u8] = b"version";
/// The name of the row that `requirepass` sets.
pub const REQUIREPASS: &[u8] = b"requirepass";
/// The prefix of the rows of cluster settings.
pub const SETTING: &[u8] = b"setting/";
const APPLIED: &[u8] = b"applied/";
const DEFAULT_USER: &[u8] = b"user/default";
const LAST_CHANGE: &[u8] = b"change/";
/// The size of all policies for users. Each edit reads the whole catalog.
const POLICIES_BYTES_MAX: usize = 4 << 20;

/// The node that makes an edit.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'n> {
    /// The rows that its configuration defines.
    pub configured: &'n Rows,
    /// Its number, if it belongs to a cluster.
    pub member: Option<u64>,
}

/// Whether the catalog's `requirepass` is this password.
pub fn has_password(table: &'static Table, rows: &Rows, password: &[u8]) -> bool {
    rows.get(REQUIREPASS) == Some(&password_row(table, password).1)
}

/// The version of a catalog; 0 if it is empty.
pub fn version(rows: &Rows) -> u64 {
    rows.get(VERSION).and_then(|digits| parse_u64(digits)).unwrap_or(0)
}

/// The row of a user.
pub fn user_row(name: &[u8], user: &User) -> (Vec<u8>, Vec<u8>) {
    ([USER, name].concat(), user.encode())
}

/// The row of `requirepass`.
pub fn password_row(table: &'static Table, password: &[u8]) -> (Vec<u8>, Vec<u8>) {
    (REQUIREPASS.to_vec(), User::unlimited(table, password).encode())
}

/// The rows for the users that a node has in memory.
pub fn rows_of(users: &Users, password: &[u8]) -> Rows {
    let mut rows: Rows = users.all().iter().map(|(name, user)| user_row(name, user)).collect();
    rows.extend([password_row(users.table(), password)]);
    rows.extend(users.deletions().all().iter().map(|(cause, name, at)| (gone_row(*cause, name), digits(*at))));
    rows
}

/// The changes that turn `before` into `after`.
pub fn difference(before: &Rows, after: &Rows) -> Changes {
    let removed = before.keys().filter(|name| !after.contains_key(*name)).map(|name| (name.clone(), None));
    let set = after.iter().filter(|(name, value)| before.get(*name) != Some(value));
    removed.chain(set.map(|(name, value)| (name.clone(), Some(value.clone())))).collect()
}

/// All users in `after`, and the removal of those that are only in `before`.
pub fn replaced_users(before: &Rows, after: &Rows) -> Changes {
    let users = before.keys().chain(after.keys()).filter(|row| row.starts_with(USER));
    users.map(|row| (row.clone(), after.get(row).cloned())).collect()
}

/// Applies changes to rows.
pub fn apply(rows: &mut Rows, changes: &Changes) {
    for (name, value) in changes {
        match value {
            Some(value) => rows.insert(name.clone(), value.clone()),
            None => rows.remove(name),
        };
    }
}

/// Dates the deletions among `changes` no earlier than `now`. The leader calls this, because its clock dates access keys.
pub fn date_deletions(changes: &mut Changes, now: TimeMs) {
    for (row, value) in changes {
        if let (Some((Cause::Deleted | Cause::Missing, _)), Some(value)) = (parse_gone_row(row), value) {
            *value = digits(time(value).max(now));
        }
    }
}

/// The connections whose users these changes disable, or take a password from. Call it before [`enforce`].
pub fn revoked_logins(host: &dyn Host, changes: &Changes) -> Vec<u64> {
    let revoked = changes.iter().filter_map(|(row, value)| {
        let name = row.strip_prefix(USER)?;
        let before = host.users().find(name)?.user();
        decode_or_disable(host.users().table(), value.as_ref()?).revokes_login_of(&before).then(|| name.to_vec())
    });
    affected_clients(host, &Affected { removed: revoked.collect(), ..Affected::default() })
}

/// Applies changes of rows to the users in memory. Returns the connections that must close. `is_first` says that the
/// users did not come from a catalog before, so that a different time of a deletion is no new deletion.
///
/// A user whose rules this release cannot parse is disabled. An unknown command or category is no reason for that.
pub fn enforce(host: &dyn Host, changes: &Changes, is_first: bool) -> Vec<u64> {
    let (users, mut affected) = (host.users(), Affected::default());
    let mut has_deletions = false;
    users.policies().enforce(changes);
    // Before the users change, so that a new user never has the access keys of an earlier one.
    for (row, value) in changes {
        if let Some((cause, name)) = parse_gone_row(row) {
            users.deletions().set(cause, name, value.as_deref().map(time));
            has_deletions |= cause == Cause::Deleted;
            // The user may have been created again since. Connections of the deleted one must not become the new one.
            let is_deleted = cause == Cause::Deleted && value.is_some() && !is_first;
            if let Some(user) = users.find(name).filter(|_| is_deleted).map(|account| account.user())
                && users.remove(name)
            {
                affected.removed.insert(name.to_vec());
                if !changes.contains_key(&[USER, name].concat()) {
                    users.put(name, User::clone(&user), &mut affected);
                }
            }
        }
    }
    for (name, value) in changes.iter().filter_map(|(row, value)| Some((row.strip_prefix(USER)?, value))) {
        match value {
            Some(value) => users.put(name, decode_or_disable(users.table(), value), &mut affected),
            None => affected.removed.extend(users.remove(name).then(|| name.to_vec())),
        }
    }
    let changed_users =
        changes.keys().filter_map(|row| row.strip_prefix(USER).or_else(|| Some(parse_gone_row(row)?.1)));
    for name in changed_users.chain(users.quotas().enforce(changes)) {
        follow(users, name);
    }
    if has_deletions {
        host.purge_access_keys();
    }
    affected_clients(host, &affected)
}

fn decode_or_disable(table: &'static Table, value: &[u8]) -> User {
    User::decode(value, table).unwrap_or_else(|| User::new(Defaults { table, all_channels: false }))
}

fn needs_no_password(table: &'static Table, value: &[u8]) -> bool {
    let user = decode_or_disable(table, value);
    user.is_enabled() && user.is_open()
}

fn gone_row(cause: Cause, name: &[u8]) -> Vec<u8> {
    [cause.keyword().as_bytes(), b"/", name].concat()
}

fn parse_gone_row(row: &[u8]) -> Option<(Cause, &[u8])> {
    let name = |cause: Cause| row.strip_prefix(cause.keyword().as_bytes())?.strip_prefix(b"/");
    Cause::ALL.into_iter().find_map(|cause| Some((cause, name(cause)?)))
}

fn digits(time: TimeMs) -> Vec<u8> {
    time.0.to_string().into_bytes()
}

fn time(digits: &[u8]) -> TimeMs {
    TimeMs(parse_i64(digits).unwrap_or(0))
}

/// The names and values of the users among `rows`.
fn users_in(rows: &Rows) -> impl Iterator<Item = (&[u8], &Vec<u8>)> {
    rows.iter().filter_map(|(row, value)| Some((row.strip_prefix(USER)?, value)))
}

/// SHA-256 of a list of byte strings.
fn digest<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> Vec<u8> {
    let add = |sum: Sha256, part: &[u8]| sum.chain_update((part.len() as u64).to_le_bytes()).chain_update(part);
    parts.into_iter().fold(Sha256::new(), add).finalize().to_vec()
}

/// Collects the changes of one edit.
struct Editor<'r> {
    table: &'static Table,
    rows: &'r Rows,
    member: Option<u64>,
    changes: Changes,
    now: TimeMs,
}

impl Editor<'_> {
    fn set(&mut self, row: &[u8], value: Option<&Vec<u8>>) {
        if self.rows.get(row) == value {
            self.changes.remove(row);
        } else {
            self.changes.insert(row.to_vec(), value.cloned());
        }
    }

    /// Removes a user, if it exists, and records when.
    fn remove_user(&mut self, name: &[u8], cause: Cause) {
        let (rows, row) = (self.rows, [USER, name].concat());
        if name == DEFAULT || !rows.contains_key(&row) {
            return;
        }
        self.set(&row, None);
        self.set(&[LAST_CHANGE, name].concat(), None);
        if cause == Cause::Deleted {
            for kind in QuotaKind::OF_USER {
                self.set(&kind.row(name), None);
            }
        }
        let earlier = rows.get(&gone_row(cause, name));
        if cause == Cause::Missing && earlier.is_some() {
            // This user has taken the name of a missing one, whose keys must stay suspended.
            self.set(&gone_row(Cause::Replaced, name), earlier);
        }
        // Later than every key of this user, even if the clock has not advanced.
        let times = Cause::ALL.into_iter().filter_map(|cause| rows.get(&gone_row(cause, name)));
        let at = times.map(|at| TimeMs(time(at).0.saturating_add(1))).fold(self.now, TimeMs::max);
        self.set(&gone_row(cause, name), Some(&digits(at)));
    }

    /// Sets a user from a file. If the file did not have it `before`, a missing user is back.
    fn load_user(&mut self, name: &[u8], value: &Vec<u8>, before: Option<&Rows>) {
        let row = [USER, name].concat();
        self.set(&row, Some(value));
        if before.is_none_or(|before| !before.contains_key(&row)) {
            self.set(&gone_row(Cause::Missing, name), None);
        }
    }

    fn set_user(&mut self, name: &[u8], rules: &[Vec<u8>], all_channels: bool, once: bool) -> Result<(), String> {
        let (row, last_change) = ([USER, name].concat(), [LAST_CHANGE, name].concat());
        let defaults = Defaults { table: self.table, all_channels };
        let digest = |result: &[u8]| digest(rules.iter().map(Vec::as_slice).chain([result]));
        let stored = self.rows.get(&row);
        if once && stored.is_some_and(|stored| self.rows.get(&last_change) == Some(&digest(stored))) {
            return Ok(());
        }
        let before = stored.map_or_else(|| User::new(defaults), |stored| decode_or_disable(self.table, stored));
        let after = before.changed(rules, defaults).map_err(|error| rule_refusal(error).reply().to_string())?;
        let value = after.encode();
        // A rule with white space is read back as several. None of them may pass for a rule of a later release.
        let is_split = after.selectors().any(|selector| selector.commands.has_white_space());
        let has_unknown = |user: &User| user.selectors().any(|selector| selector.commands.unknown_rule().is_some());
        if User::decode(&value, self.table)
            .is_none_or(|user| user.encode() != value || (is_split && has_unknown(&user)))
        {
            return Err("ERR these rules cannot be stored; remove the white space inside them".to_owned());
        }
        if once && stored != Some(&value) {
            self.set(&last_change, Some(&digest(&value)));
        }
        self.set(&row, Some(&value));
        Ok(())
    }

    fn set_policy(&mut self, name: &[u8], text: Option<&Vec<u8>>) -> Result<(), String> {
        let row = [POLICY_ROW, name].concat();
        if let Some(text) = text {
            let others = self.rows.iter().filter(|(other, _)| other.starts_with(POLICY_ROW) && **other != row);
            if POLICIES_BYTES_MAX < others.map(|(_, other)| other.len()).sum::<usize>() + text.len() {
                return Err(format!("ERR the policies of users can have at most {POLICIES_BYTES_MAX} bytes together"));
            }
        } else if let Some((user, _)) =
            users_in(self.rows).find(|(_, value)| decode_or_disable(self.table, value).policies().has(name))
        {
            return Err(format!("ERR the policy is attached to the user '{}'", user.escape_ascii()));
        }
        self.set(&row, text);
        Ok(())
    }

    /// Repeating the present password keeps the other passwords of `default`. Repeating an empty one removes none.
    fn set_password(&mut self, password: &[u8]) {
        let (row, value) = password_row(self.table, password);
        let mut user = self.default_user();
        let is_in_force = password.is_empty() || (!user.is_open() && user.may_log_in(password));
        if self.rows.get(&row) != Some(&value) || !is_in_force {
            user.set_password(password);
            self.set(DEFAULT_USER, Some(&user.encode()));
            self.set(&row, Some(&value));
        }
    }

    fn default_user(&self) -> User {
        decode_or_disable(self.table, self.rows.get(DEFAULT_USER).map_or(&[][..], Vec::as_slice))
    }

    /// Whether `row` has changed in this node's configuration, and no other member has recorded the new value. If so,
    /// records that this one applies it. So a node that reads a shared file late does not undo later commands.
    fn claim_change(&mut self, row: &[u8], before: &Rows, now: &Rows) -> bool {
        let (before, now) = (before.get(row), now.get(row));
        let Some(member) = self.member.filter(|_| before != now) else { return before != now };
        self.record(row, now, member) == member
    }

    /// Records that a member's configuration has this value. Returns the member that recorded the value first.
    fn record(&mut self, row: &[u8], value: Option<&Vec<u8>>, member: u64) -> u64 {
        let (applied, sum) = ([APPLIED, row].concat(), digest(value.map(Vec::as_slice)));
        let first = self.rows.get(&applied).and_then(|recorded| recorded.strip_prefix(&sum[..])?.try_into().ok());
        if first.is_none() {
            self.set(&applied, Some(&[&sum[..], &member.to_be_bytes()].concat()));
        }
        first.map_or(member, u64::from_be_bytes)
    }

    /// Records the contents of a file that a command has read or written. Rows that are unchanged for this member are
    /// included, because another member may have read an earlier version of the file.
    fn record_file(&mut self, contents: &Changes) {
        let (Some(member), rows) = (self.member, self.rows) else { return };
        let has_users = contents.keys().any(|row| row.starts_with(USER));
        let recorded = rows.keys().filter_map(|row| row.strip_prefix(APPLIED));
        for row in recorded.filter(|row| has_users && row.starts_with(USER) && !contents.contains_key(*row)) {
            self.record(row, None, member);
        }
        for (row, value) in contents {
            self.record(row, value.as_ref(), member);
        }
    }

    fn configure(&mut self, before: Option<&Rows>, now: &Rows) {
        let rows = self.rows;
        for (name, value) in users_in(now).filter(|(name, _)| *name != DEFAULT) {
            let row = [USER, name].concat();
            let was_deleted = rows.contains_key(&gone_row(Cause::Deleted, name));
            let applies = match before {
                // A member cannot tell whether its file was changed before or after the deletion.
                Some(_) if self.member.is_some() && was_deleted && !rows.contains_key(&row) => false,
                Some(before) => self.claim_change(&row, before, now),
                None => !was_deleted,
            };
            if applies {
                self.load_user(name, value, before);
            }
        }
        if let Some(before) = before {
            for (name, _) in users_in(before).filter(|(name, _)| *name != DEFAULT) {
                let row = [USER, name].concat();
                if !now.contains_key(&row) && self.claim_change(&row, before, now) {
                    self.remove_user(name, Cause::Missing);
                }
            }
        }
        for (row, value) in now.iter().filter(|(row, _)| row.starts_with(SETTING)) {
            if before.is_none_or(|before| self.claim_change(row, before, now)) || !rows.contains_key(row) {
                self.set(row, Some(value));
            }
        }
        self.configure_default(before, now);
    }

    fn configure_default(&mut self, before: Option<&Rows>, now: &Rows) {
        let (listed, password) = (now.get(DEFAULT_USER), now.get(REQUIREPASS));
        let Some(default) = listed.or(password) else { return };
        let is_protected = !needs_no_password(self.table, default);
        let [has_new_rules, has_new_password] = [DEFAULT_USER, REQUIREPASS]
            .map(|row| before.map_or(is_protected, |before| self.claim_change(row, before, now)));
        // A node that was started with a password must not serve without one.
        let is_exposed =
            is_protected && self.rows.get(DEFAULT_USER).is_some_and(|value| needs_no_password(self.table, value));
        if has_new_rules || is_exposed || (has_new_password && listed.is_none()) {
            self.set(DEFAULT_USER, Some(default));
            self.set(REQUIREPASS, password);
        } else if let Some(password) =
            password.filter(|value| has_new_password && !needs_no_password(self.table, value))
            && is_protected
        {
            // ACL SAVE lists `default`, which must not prevent a change of its password. As in Redis, `nopass` does.
            let mut user = self.default_user();
            user.copy_passwords(&decode_or_disable(self.table, password));
            self.set(DEFAULT_USER, Some(&user.encode()));
            self.set(REQUIREPASS, Some(password));
        }
    }

    fn forget_oldest_deletions(&mut self) {
        let is_added = |(row, value): (&Vec<u8>, &Option<Vec<u8>>)| value.is_some() && parse_gone_row(row).is_some();
        if !self.changes.iter().any(is_added) {
            return;
        }
        let is_old = |row: &Vec<u8>| parse_gone_row(row).is_some() && !self.changes.contains_key(row);
        let mut old: Vec<_> =
            self.rows.iter().filter(|(row, _)| is_old(row)).map(|(row, at)| (time(at), row)).collect();
        old.sort_unstable();
        old.truncate(old.len().saturating_sub(DELETIONS_MAX));
        for (_, row) in old {
            self.set(row, None);
            if let Some((_, name)) = parse_gone_row(row) {
                self.set(&[APPLIED, USER, name].concat(), None);
            }
        }
    }
}

impl Edit {
    /// The changes that this edit makes to `rows`.
    ///
    /// # Errors
    /// An error reply.
    pub fn changes(
        &self,
        table: &'static Table,
        rows: &Rows,
        origin: Origin<'_>,
        now: TimeMs,
    ) -> Result<Changes, String> {
        let Origin { configured, member } = origin;
        let mut editor = Editor { table, rows, member, changes: Changes::new(), now };
        match self {
            Edit::SetUser { name, rules, all_channels, ignores_repeat } => {
                editor.set_user(name, rules, *all_channels, *ignores_repeat)?;
            }
            Edit::DeleteUsers(names) => names.iter().for_each(|name| editor.remove_user(name, Cause::Deleted)),
            Edit::Load(loaded) => {
                editor.record_file(&replaced_users(configured, loaded));
                users_in(loaded).for_each(|(name, value)| editor.load_user(name, value, Some(configured)));
                let removed = users_in(rows).filter(|(name, _)| !loaded.contains_key(&[USER, name].concat()));
                removed.for_each(|(name, _)| editor.remove_user(name, Cause::Deleted));
                if let Some(default) = rows.get(REQUIREPASS).filter(|_| !loaded.contains_key(DEFAULT_USER)) {
                    editor.set(DEFAULT_USER, Some(default));
                }
            }
            Edit::Settings { password, rows: settings, .. } => {
                if let Some(password) = password {
                    editor.set_password(password);
                }
                for (row, value) in settings {
                    editor.set(row, Some(value));
                }
            }
            Edit::Quota { row, limit } => {
                editor.set(row, limit.map(|(limit, evicts)| encode_limit(limit, evicts)).as_ref());
            }
            Edit::Policy { name, text } => editor.set_policy(name, text.as_ref())?,
            Edit::Saved(contents) => editor.record_file(contents),
            Edit::Configure { before, now } => editor.configure(before.as_ref(), now),
        }
        editor.forget_oldest_deletions();
        Ok(editor.changes)
    }

    /// Whether `user` may run the command that makes this edit.
    pub fn is_permitted(&self, table: &'static Table, user: &User) -> bool {
        let command = match self {
            Edit::SetUser { .. } => "acl|setuser",
            Edit::DeleteUsers(_) => "acl|deluser",
            Edit::Load(_) => "acl|load",
            Edit::Settings { .. } => "config|set",
            Edit::Quota { limit: Some(_), .. } => "quota|set",
            Edit::Quota { limit: None, .. } => "quota|del",
            Edit::Policy { text: Some(_), .. } => "userpolicy|set",
            Edit::Policy { text: None, .. } => "userpolicy|del",
            Edit::Saved(_) | Edit::Configure { .. } => return true,
        };
        let number = table.number_of_name(command.as_bytes());
        number.is_some_and(|number| user.allows_command(number))
    }
}

pub(crate) fn shown(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

pub(crate) fn rule_refusal(error: ChangeError) -> Error {
    match error {
        ChangeError::Unmatched(rule) => {
            refuse!("ERR Unmatched parenthesis in acl selector starting at '{}'.", shown(&rule))
        }
        ChangeError::Rule(rule, error) => {
            refuse!("ERR Error in ACL SETUSER modifier '{}': {}", shown(&rule), error.text())
        }
    }
}

/// Changes the catalog, and replies. The command's row must have [`Scope::Each`](crate::types::attributes::Scope::Each), so that EXEC locks the catalog.
pub fn submit(call: &mut Call<'_>, edit: Edit) -> Result<Flow, Error> {
    if call.may_wait {
        return Ok(Flow::Await(Await::Catalog(Box::new(edit))));
    }
    let edited = call.host.edit_catalog(&mut call.tx, call.session.id, &edit)?;
    edited.write(&edit, &mut call.reply);
    Ok(if edited.closes { Flow::Close } else { Flow::Done })
}

/// The connections that must close after a change of users.
pub(crate) fn affected_clients(host: &dyn Host, affected: &Affected) -> Vec<u64> {
    if affected.removed.is_empty() && affected.fewer_channels.is_empty() {
        return Vec::new();
    }
    let must_go = |view: &ClientView| affected.removed.contains(&view.user) || has_lost_channel(host, affected, view);
    host.clients().views().into_iter().filter(must_go).map(|view| view.id).collect()
}

fn has_lost_channel(host: &dyn Host, affected: &Affected, view: &ClientView) -> bool {
    let Some(left) = affected.fewer_channels.get(&view.user) else { return false };
    [ChannelKind::Channel, ChannelKind::Shard, ChannelKind::Pattern].into_iter().any(|kind| {
        let names = host.channels().names_of(view.id, kind);
        names.iter().any(|name| !may_stay(left, name, kind == ChannelKind::Pattern))
    })
}
