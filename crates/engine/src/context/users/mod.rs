//! All users, the log of refusals, and their counters.
//!
//! ```text
//! connection ─► Account ─► rules: replaced as a whole; the connection's next command sees the new ones
//! ```
//!
//! Invariants: the user `default`, with which connections begin, always exists. If an account is removed, or replaced
//! when the ACL file is loaded, its connections keep it. It allows nothing from then on, unless the file has the user.

mod command_rules;
pub(crate) mod foreign;
pub(crate) mod log;
pub mod quotas;
pub(crate) mod selector;
pub(crate) mod user;
pub(crate) mod words;

use super::users::log::{Log, Reason};
use super::users::user::{ChangeError, Defaults, NamedUser, User};
use crate::catalog::deletions::Deletions;
use crate::catalog::policies::PolicyDocuments;
use crate::catalog::quotas::Quotas;
use crate::context::table::Table;
use crate::context::users::quotas::Meter;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The user with which connections begin.
pub const DEFAULT: &[u8] = b"default";

/// Counts the changes of accounts in this process.
static CHANGE_COUNT: AtomicU64 = AtomicU64::new(0);

/// Returns a number that changes after the rules or the passwords of any user have changed. A login that was checked after
/// reading it is valid for as long as it stays the same.
#[inline]
pub fn users_generation() -> u64 {
    CHANGE_COUNT.load(Ordering::Acquire)
}

/// The account that a connection is logged in to.
#[derive(Debug)]
pub struct Account {
    name: Vec<u8>,
    /// Some things are not allowed, so its commands must be checked.
    is_limited: AtomicBool,
    user: RwLock<Arc<User>>,
    is_server: bool,
    meter: Meter,
}

/// The rules that an account had at one moment.
#[derive(Clone, Debug)]
pub(crate) enum Rules {
    Unlimited,
    Limited(Arc<User>),
}

impl Account {
    fn new(name: &[u8], user: User) -> Arc<Self> {
        let is_limited = AtomicBool::new(!user.is_unlimited());
        Arc::new(Account {
            name: name.to_vec(),
            is_limited,
            user: RwLock::new(Arc::new(user)),
            is_server: false,
            meter: Meter::default(),
        })
    }

    /// An account with all permissions, for commands that the server runs on its own authority.
    pub fn of_server(table: &'static Table) -> Arc<Self> {
        let user = RwLock::new(Arc::new(User::unlimited(table, b"")));
        Arc::new(Account {
            name: DEFAULT.to_vec(),
            is_limited: AtomicBool::new(false),
            user,
            is_server: true,
            meter: Meter::default(),
        })
    }

    /// Its permissions for commands, without its passwords. Empty if it may do everything.
    pub fn encode_rules(&self) -> Vec<u8> {
        if !self.is_limited() {
            return Vec::new();
        }
        let mut user = User::clone(&self.user());
        user.set_password(b"");
        user.clear_amqp();
        user.encode()
    }

    /// An account that no later change of the users affects. Returns `None` if the rules are invalid.
    pub fn with_rules(name: &[u8], rules: &[u8], table: &'static Table) -> Option<Arc<Self>> {
        User::decode(rules, table).map(|user| Account::new(name, user))
    }

    /// Whether this is the server's own account, to which no bucket policy applies.
    pub fn is_server(&self) -> bool {
        self.is_server
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether its commands must be checked.
    ///
    /// # Cost
    /// One relaxed load of a flag that changes only with the rules.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    /// Its quotas, and what it uses of them.
    #[inline]
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// Its present rules.
    pub fn user(&self) -> Arc<User> {
        Arc::clone(&self.user.read())
    }

    /// Its present rules, if they must be checked.
    #[inline]
    pub(crate) fn rules(&self) -> Rules {
        if self.is_limited() { Rules::Limited(self.user()) } else { Rules::Unlimited }
    }

    fn set(&self, user: User) -> Arc<User> {
        let mut current = self.user.write();
        self.is_limited.store(!user.is_unlimited(), Ordering::Relaxed);
        let before = std::mem::replace(&mut *current, Arc::new(user));
        CHANGE_COUNT.fetch_add(1, Ordering::Release);
        before
    }

    fn close(&self, table: &'static Table) {
        self.set(User::new(Defaults { table, all_channels: false }));
    }
}

/// The numbers of refusals since the start or the last CONFIG RESETSTAT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeniedCounts {
    /// Failed logins.
    pub auth: u64,
    /// Commands.
    pub command: u64,
    /// Keys.
    pub key: u64,
    /// Channels.
    pub channel: u64,
    /// Databases.
    pub database: u64,
}

/// Users whose connections may have to close.
#[derive(Debug, Default)]
pub(crate) struct Affected {
    /// These were removed.
    pub removed: BTreeSet<Vec<u8>>,
    /// These may use only these channels from now on.
    pub fewer_channels: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

impl Affected {
    fn add(&mut self, name: &[u8], before: &User, after: &User) {
        if let Some(left) = after.channels_left(before) {
            self.fewer_channels.insert(name.to_vec(), left);
        }
    }
}

/// The registry of all users, with the log and the counters of ACL denials.
#[derive(Debug)]
pub struct Users {
    table: &'static Table,
    accounts: RwLock<BTreeMap<Vec<u8>, Arc<Account>>>,
    default: Arc<Account>,
    deletions: Deletions,
    quotas: Quotas,
    policies: PolicyDocuments,
    log: Mutex<Log>,
    denied: [AtomicU64; Reason::COUNT],
}

impl Users {
    /// Only the default user. It may do everything and has this password. If it is empty, every password is accepted.
    pub fn new(table: &'static Table, password: &[u8]) -> Self {
        let default = Account::new(DEFAULT, User::unlimited(table, password));
        let accounts = BTreeMap::from([(DEFAULT.to_vec(), Arc::clone(&default))]);
        Users {
            table,
            accounts: RwLock::new(accounts),
            default,
            deletions: Deletions::default(),
            quotas: Quotas::default(),
            policies: PolicyDocuments::default(),
            log: Mutex::default(),
            denied: Default::default(),
        }
    }

    /// The commands that rules can name.
    pub fn table(&self) -> &'static Table {
        self.table
    }

    /// The stored policies of users.
    pub fn policies(&self) -> &PolicyDocuments {
        &self.policies
    }

    /// The account with which connections begin.
    pub fn default(&self) -> &Arc<Account> {
        &self.default
    }

    /// Whether new connections need no password.
    pub fn default_is_open(&self) -> bool {
        let user = self.default.user();
        user.is_enabled() && user.is_open()
    }

    /// Sets the default user's password. If it is empty, every password is accepted.
    pub fn set_default_password(&self, password: &[u8]) {
        let _one_change_at_a_time = self.accounts.write();
        let mut user = (*self.default.user()).clone();
        user.set_password(password);
        self.default.set(user);
    }

    /// The account with this name.
    pub fn find(&self, name: &[u8]) -> Option<Arc<Account>> {
        self.accounts.read().get(name).cloned()
    }

    /// The account with this name, if it is enabled and has this password.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
        self.find(name).filter(|account| account.user().may_log_in(password))
    }

    /// Every user, sorted by name.
    pub fn all(&self) -> Vec<(Vec<u8>, Arc<User>)> {
        self.accounts.read().iter().map(|(name, account)| (name.clone(), account.user())).collect()
    }

    /// Checks that this release could read the users back from its configuration.
    ///
    /// # Errors
    /// A sentence that names a rule of a later release.
    pub fn ensure_savable(&self) -> Result<(), String> {
        for (name, user) in self.all() {
            if let Some(rule) = user.selectors().find_map(|selector| selector.commands.unknown_rule()) {
                return Err(format!(
                    "the user '{}' has the rule '{rule}', which needs a later release; upgrade this node first",
                    name.escape_ascii()
                ));
            }
        }
        Ok(())
    }

    /// Applies all of these rules to a user, or none. Creates the user if necessary.
    pub(crate) fn change<R: AsRef<[u8]>>(
        &self,
        name: &[u8],
        rules: &[R],
        defaults: Defaults,
    ) -> Result<Affected, ChangeError> {
        let mut accounts = self.accounts.write();
        let mut affected = Affected::default();
        if let Some(account) = accounts.get(name) {
            let before = account.user();
            let after = before.changed(rules, defaults)?;
            affected.add(name, &before, &after);
            account.set(after);
        } else {
            let user = User::new(defaults).changed(rules, defaults)?;
            accounts.insert(name.to_vec(), Account::new(name, user));
        }
        Ok(affected)
    }

    /// Creates a user, or replaces its rules.
    pub(crate) fn put(&self, name: &[u8], user: User, affected: &mut Affected) {
        let mut accounts = self.accounts.write();
        if let Some(account) = accounts.get(name) {
            affected.add(name, &account.user(), &user);
            account.set(user);
        } else {
            accounts.insert(name.to_vec(), Account::new(name, user));
        }
    }

    /// Removes a user, except the default one. Returns whether there was one.
    pub(crate) fn remove(&self, name: &[u8]) -> bool {
        if name == DEFAULT {
            return false;
        }
        let removed = self.accounts.write().remove(name);
        if let Some(account) = &removed {
            account.close(self.table);
        }
        removed.is_some()
    }

    /// Replaces all users. If the default user is not among the new ones, it is created with this password.
    pub(crate) fn replace(&self, users: Vec<NamedUser>, default_password: &[u8]) -> Affected {
        let mut accounts = self.accounts.write();
        let mut affected = Affected::default();
        let mut before = std::mem::take(&mut *accounts);
        before.remove(DEFAULT);
        if users.iter().all(|(name, _)| name != DEFAULT) {
            self.default.set(User::unlimited(self.table, default_password));
        }
        accounts.insert(DEFAULT.to_vec(), Arc::clone(&self.default));
        for (name, user) in users {
            let kept = if name == DEFAULT { Some(Arc::clone(&self.default)) } else { before.remove(&name) };
            let account = match kept {
                Some(account) => {
                    affected.add(&name, &account.user(), &user);
                    account.set(user);
                    account
                }
                None => Account::new(&name, user),
            };
            accounts.insert(name, account);
        }
        for (name, account) in before {
            account.close(self.table);
            affected.removed.insert(name);
        }
        affected
    }

    /// As `replace`, before any client is connected.
    pub fn begin_with(&self, users: Vec<NamedUser>, default_password: &[u8]) {
        self.replace(users, default_password);
    }

    /// The quotas, which follow the catalog as the users do.
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// When users were deleted.
    pub fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    /// The log of refusals.
    pub fn log(&self) -> &Mutex<Log> {
        &self.log
    }

    /// Counts a refusal.
    pub(crate) fn count(&self, reason: Reason) {
        self.denied[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// The numbers of refusals.
    pub fn counts(&self) -> DeniedCounts {
        let of = |reason: Reason| self.denied[reason as usize].load(Ordering::Relaxed);
        DeniedCounts {
            auth: of(Reason::Auth),
            command: of(Reason::Command),
            key: of(Reason::Key),
            channel: of(Reason::Channel),
            database: of(Reason::Database),
        }
    }

    /// Resets these numbers (CONFIG RESETSTAT).
    pub fn reset_counts(&self) {
        self.denied.iter().for_each(|count| count.store(0, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::few_rows::table;

    fn none() -> Defaults {
        Defaults { table: table(), all_channels: false }
    }

    #[test]
    fn rules_reach_who_is_logged_in_and_nobody_keeps_what_was_taken() {
        let users = Users::new(table(), b"");
        users.change(b"bob", &["on", ">pw", "~*", "&*", "+@all"], none()).expect("rules");
        let bob = users.log_in(b"bob", b"pw").expect("his password");
        assert!(!bob.is_limited() && users.log_in(b"bob", b"other").is_none());
        users.change(b"bob", &["-get"], none()).expect("a rule");
        assert!(bob.is_limited());
        assert!(users.change(b"bob", &["+get", "nonsense"], none()).is_err());
        assert!(users.remove(b"bob") && !users.remove(b"bob"));
        assert!(bob.is_limited() && !bob.user().is_enabled());
        assert!(users.log_in(b"bob", b"pw").is_none());
    }

    #[test]
    fn the_default_user_is_always_there() {
        let users = Users::new(table(), b"secret");
        assert!(!users.default_is_open() && users.log_in(DEFAULT, b"secret").is_some());
        assert!(!users.remove(DEFAULT));
        users.set_default_password(b"");
        assert!(users.default_is_open());
        users.change(DEFAULT, &["off"], none()).expect("a rule");
        assert!(!users.default_is_open());
    }

    #[test]
    fn a_load_keeps_accounts_and_closes_those_it_does_not_name() {
        let users = Users::new(table(), b"");
        for name in ["alice", "bob"] {
            users.change(name.as_bytes(), &["on", "nopass", "+@all", "&a"], none()).expect("rules");
        }
        let [alice, bob] = ["alice", "bob"].map(|name| users.find(name.as_bytes()).expect("a user"));
        let loaded = crate::acl::parse_users("f", "user alice on nopass +@all &b", none()).expect("a file");
        let affected = users.replace(loaded, b"pw");
        assert_eq!(affected.removed, BTreeSet::from([b"bob".to_vec()]));
        assert_eq!(affected.fewer_channels, BTreeMap::from([(b"alice".to_vec(), vec![b"b".to_vec()])]));
        assert!(Arc::ptr_eq(&alice, &users.find(b"alice").expect("still there")));
        assert!(!bob.user().is_enabled() && users.find(b"bob").is_none());
        assert!(users.log_in(DEFAULT, b"pw").is_some() && users.log_in(DEFAULT, b"").is_none());
    }
}
