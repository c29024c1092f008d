//! A user: its passwords, whether it is enabled, its selectors, what it has from RabbitMQ, and its policies for S3.
//!
//! Invariant: [`User::changed`] applies all of several rules or none.

use super::selector::{Selector, is_in_channels};
use super::words::{join_parentheses, words_of};
use crate::catalog::amqp::{AMQP_RULE_PREFIX, AmqpGrants};
use crate::catalog::policies::{AttachedPolicies, S3_RULE_PREFIX};
use crate::context::table::{Resolved, Table};
use crate::context::touches::KeyUse;
use crate::formats::vhosts::{VHOST_PREFIX, pattern_in_vhost};
use sha2::{Digest, Sha256};
use wire::args::Args;

/// Bytes of a stored password.
const HASH_BYTES: usize = 32;

/// Bytes of the salt of RabbitMQ's password hashes.
const SALT_BYTES: usize = 4;

/// A stored password: the SHA-256 of the salt, if there is one, followed by the password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hash {
    salt: Option<[u8; SALT_BYTES]>,
    digest: [u8; HASH_BYTES],
}

impl Hash {
    /// Whether this is the hash of `password`. The comparison takes constant time.
    fn matches(&self, password: &[u8]) -> bool {
        let salt = self.salt.as_ref().map_or(&[][..], |salt| &salt[..]);
        let given = Sha256::new().chain_update(salt).chain_update(password).finalize();
        let difference =
            self.digest.iter().zip(given).fold(0, |difference, (known, given)| difference | (known ^ given));
        std::hint::black_box(difference) == 0
    }

    /// `DIGEST` or `SALT:DIGEST`, in hexadecimal digits.
    fn describe(&self) -> String {
        let digest = base::hex::encode(&self.digest);
        match &self.salt {
            Some(salt) => format!("{}:{digest}", base::hex::encode(salt)),
            None => digest,
        }
    }
}

/// Defaults for what rules do not mention.
#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    /// The commands that rules can name.
    pub table: &'static Table,
    /// New selectors allow every channel (`acl-pubsub-default allchannels`).
    pub all_channels: bool,
}

/// Why a rule was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// No command or category has this name.
    CommandUnknown,
    /// It is not a valid rule.
    Syntax,
    /// It allows a pattern of keys, but all keys are allowed already.
    KeysAfterAll,
    /// It allows a channel, but all channels are allowed already.
    ChannelsAfterAll,
    /// It removes a password that the user does not have.
    PasswordAbsent,
    /// A hash is not 64 lower-case hexadecimal digits.
    HashMalformed,
    /// `+config|get|argument`.
    ArgumentOfSubcommand,
    /// The number of a database is out of range.
    DbOutOfRange,
}

impl RuleError {
    /// Redis's text for it.
    pub fn text(self) -> &'static str {
        match self {
            RuleError::CommandUnknown => "Unknown command or category name in ACL",
            RuleError::Syntax => "Syntax error",
            RuleError::KeysAfterAll => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                 effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            RuleError::ChannelsAfterAll => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
                 effect. Try 'resetchannels' to start with an empty list of channels"
            }
            RuleError::PasswordAbsent => "The password you are trying to remove from the user does not exist",
            RuleError::HashMalformed => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            RuleError::ArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            RuleError::DbOutOfRange => "The provided database ID is out of range",
        }
    }
}

/// Why a list of rules was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This parenthesis is never closed.
    Unmatched(Vec<u8>),
    /// This rule is invalid.
    Rule(Vec<u8>, RuleError),
}

/// The ACL rules of one user: whether it is enabled, its passwords and its selectors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    is_enabled: bool,
    /// Every password is accepted.
    is_open: bool,
    passwords: Vec<Hash>,
    root: Selector,
    /// The selectors in parentheses.
    more: Vec<Selector>,
    amqp: AmqpGrants,
    policies: AttachedPolicies,
}

impl User {
    /// A disabled user without permissions.
    pub fn new(defaults: Defaults) -> Self {
        let root = Selector::new(defaults);
        User {
            is_enabled: false,
            is_open: false,
            passwords: Vec::new(),
            root,
            more: Vec::new(),
            amqp: AmqpGrants::default(),
            policies: AttachedPolicies::default(),
        }
    }

    /// A user that may do everything and has this password. If it is empty, every password is accepted.
    pub fn unlimited(table: &'static Table, password: &[u8]) -> Self {
        let mut root = Selector::new(Defaults { table, all_channels: true });
        root.commands.set_all(true);
        for rule in [&b"allkeys"[..], b"allchannels", b"alldbs"] {
            root.apply(rule).expect("these rules need nothing");
        }
        let mut user = User { is_enabled: true, root, ..User::new(Defaults { table, all_channels: true }) };
        user.set_password(password);
        user
    }

    /// Sets the only password. If it is empty, every password is accepted.
    pub fn set_password(&mut self, password: &[u8]) {
        self.is_open = password.is_empty();
        self.passwords = if password.is_empty() { Vec::new() } else { vec![hash(password)] };
    }

    /// Replaces the passwords with those of another user.
    pub(crate) fn copy_passwords(&mut self, source: &User) {
        self.is_open = source.is_open;
        self.passwords.clone_from(&source.passwords);
    }

    /// Whether this user refuses a login that `before` accepted.
    pub(crate) fn revokes_login_of(&self, before: &User) -> bool {
        let keeps_passwords = !before.is_open && before.passwords.iter().all(|hash| self.passwords.contains(hash));
        before.is_enabled && !(self.is_enabled && (self.is_open || keeps_passwords))
    }

    /// Whether any selector allows the command with this number.
    pub(crate) fn allows_command(&self, number: u16) -> bool {
        self.selectors().any(|one| one.commands.allow(number, None))
    }

    /// Whether everything is allowed.
    pub fn is_unlimited(&self) -> bool {
        self.selectors().any(Selector::is_unlimited)
    }

    /// Whether any selector allows this database.
    pub fn allows_db(&self, db: base::DbId) -> bool {
        self.selectors().any(|selector| selector.allows_db(u32::from(db.0)))
    }

    /// Whether one selector allows this database and reading any key.
    pub fn may_read_all_keys(&self, db: base::DbId) -> bool {
        self.selectors().any(|selector| selector.allows_db(u32::from(db.0)) && selector.allows_reading_all())
    }

    /// Whether the user may open an AMQP virtual host. `prefix` begins its keys, and is empty for a numbered one.
    ///
    /// A named one needs a pattern for some of its keys. So does a numbered one, if the user has patterns for named ones.
    pub fn allows_vhost(&self, db: base::DbId, prefix: &[u8]) -> bool {
        let selectors = self.selectors().filter(|selector| selector.allows_db(u32::from(db.0)));
        let mut patterns = selectors.flat_map(|selector| selector.patterns(KeyUse::RO));
        let has_vhost_patterns =
            || self.selectors().flat_map(|one| one.patterns(KeyUse::RO)).any(|glob| glob.starts_with(VHOST_PREFIX));
        patterns.any(|glob| pattern_in_vhost(glob, prefix).is_some())
            || (prefix.is_empty() && self.allows_db(db) && !has_vhost_patterns())
    }

    /// The patterns of the keys on which the user may run a command with one key.
    pub fn key_patterns(&self, resolved: Resolved, args: &Args<'_>, db: base::DbId) -> Vec<Vec<u8>> {
        let mut key_use = KeyUse::RO;
        resolved.spec.each_key_use(args, |_, one| key_use = one);
        let allows =
            |one: &&Selector| one.allows_db(u32::from(db.0)) && one.commands.allow(resolved.number(), args.nth(1));
        self.selectors().filter(allows).flat_map(|one| one.patterns(key_use)).map(<[u8]>::to_vec).collect()
    }

    /// Its tags and permissions for AMQP and the management API.
    pub fn amqp(&self) -> &AmqpGrants {
        &self.amqp
    }

    /// Its policies for the S3 API.
    pub fn policies(&self) -> &AttachedPolicies {
        &self.policies
    }

    /// Removes what [`User::amqp`] returns.
    pub(super) fn clear_amqp(&mut self) {
        self.amqp = AmqpGrants::default();
    }

    /// Whether the user is enabled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether every password is accepted.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether the user is enabled and has this password.
    ///
    /// # Cost
    /// One SHA-256 for each stored password. The time does not depend on their contents.
    pub fn may_log_in(&self, password: &[u8]) -> bool {
        let is_known = self.passwords.iter().fold(false, |is_known, known| is_known | known.matches(password));
        self.is_enabled && (self.is_open || is_known)
    }

    /// The stored passwords, as the rule `#` takes them.
    pub fn password_hashes(&self) -> impl ExactSizeIterator<Item = String> + '_ {
        self.passwords.iter().map(Hash::describe)
    }

    /// The flags that are set: `on` or `off`, and `nopass`.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> + Clone {
        let flags = [("on", self.is_enabled), ("off", !self.is_enabled), ("nopass", self.is_open)];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name)
    }

    /// The first selector, which every user has.
    pub(crate) fn root(&self) -> &Selector {
        &self.root
    }

    /// The selectors in parentheses.
    pub(crate) fn more(&self) -> &[Selector] {
        &self.more
    }

    /// All selectors.
    pub(crate) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.more)
    }

    /// Whether any of its selectors has a key pattern.
    pub fn has_key_patterns(&self) -> bool {
        self.selectors().any(|selector| !selector.describe_keys().is_empty())
    }

    /// This user with these rules applied.
    pub fn changed<R: AsRef<[u8]>>(&self, rules: &[R], defaults: Defaults) -> Result<User, ChangeError> {
        let mut user = self.clone();
        for rule in join_parentheses(rules).map_err(ChangeError::Unmatched)? {
            user.apply(&rule, defaults).map_err(|error| ChangeError::Rule(rule, error))?;
        }
        Ok(user)
    }

    fn apply(&mut self, rule: &[u8], defaults: Defaults) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            // Payloads are always checked here.
            b"sanitize-payload" | b"skip-sanitize-payload" => {}
            b"nopass" => (self.is_open, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.is_open, self.passwords) = (false, Vec::new()),
            // An imported user has had only selectors, so scripts revoke its permissions with this rule.
            b"clearselectors" => {
                self.more.clear();
                self.clear_amqp();
            }
            b"reset" => *self = User::new(defaults),
            _ => return self.apply_with_argument(rule, defaults),
        }
        Ok(())
    }

    fn apply_with_argument(&mut self, rule: &[u8], defaults: Defaults) -> Result<(), RuleError> {
        match rule {
            [b'>', password @ ..] => self.add_password(hash(password)),
            [b'#', digits @ ..] => self.add_password(parse_hash(digits)?),
            [b'<', password @ ..] => return self.remove_passwords(|known| known.matches(password)),
            [b'!', digits @ ..] => {
                let hash = parse_hash(digits)?;
                return self.remove_passwords(|known| *known == hash);
            }
            [b'(', rules @ .., b')'] => {
                let mut selector = Selector::new(defaults);
                words_of(rules).try_for_each(|rule| selector.apply(rule))?;
                self.more.push(selector);
            }
            _ if rule.starts_with(AMQP_RULE_PREFIX) => return self.amqp.apply(rule).ok_or(RuleError::Syntax),
            _ if rule.starts_with(S3_RULE_PREFIX) => return self.policies.apply(rule).ok_or(RuleError::Syntax),
            _ => return self.root.apply(rule),
        }
        Ok(())
    }

    fn add_password(&mut self, hash: Hash) {
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
        self.is_open = false;
    }

    fn remove_passwords(&mut self, is_meant: impl Fn(&Hash) -> bool) -> Result<(), RuleError> {
        let count = self.passwords.len();
        self.passwords.retain(|known| !is_meant(known));
        if self.passwords.len() == count { Err(RuleError::PasswordAbsent) } else { Ok(()) }
    }

    /// The channels that this user may still use, if `before` allowed more; otherwise `None`.
    pub(crate) fn channels_left(&self, before: &User) -> Option<Vec<Vec<u8>>> {
        if self.selectors().any(Selector::allows_all_channels) {
            return None;
        }
        let left: Vec<Vec<u8>> = self.selectors().flat_map(Selector::channel_list).cloned().collect();
        let keeps = |selector: &Selector| {
            !selector.allows_all_channels() && selector.channel_list().iter().all(|glob| left.contains(glob))
        };
        if before.selectors().all(keeps) { None } else { Some(left) }
    }

    /// The user as rules, in the form of ACL LIST and ACL files.
    pub fn describe(&self) -> Vec<u8> {
        self.describe_with(b' ')
    }

    /// The user as the catalog stores it. A pattern may end with a parenthesis, so each further selector has its own line.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.describe_with(b'\n')
    }

    /// Reverses [`User::encode`], and keeps rules about commands of a later release. Returns `None` if a rule is invalid.
    pub(crate) fn decode(value: &[u8], table: &'static Table) -> Option<User> {
        let (defaults, mut lines) = (Defaults { table, all_channels: false }, value.split(|byte| *byte == b'\n'));
        let mut user = User::new(defaults);
        for rule in words_of(lines.next()?) {
            match rule {
                [b'+' | b'-', ..] => user.root.apply_stored(rule).ok()?,
                _ => user.apply(rule, defaults).ok()?,
            }
        }
        for line in lines {
            let rules = line.strip_prefix(b"(")?.strip_suffix(b")")?;
            let mut selector = Selector::new(defaults);
            words_of(rules).try_for_each(|rule| selector.apply_stored(rule)).ok()?;
            user.more.push(selector);
        }
        Some(user)
    }

    fn describe_with(&self, before_selector: u8) -> Vec<u8> {
        let mut out = Vec::new();
        for flag in self.flags() {
            out.extend_from_slice(flag.as_bytes());
            out.push(b' ');
        }
        for hash in self.password_hashes() {
            out.extend_from_slice(format!("#{hash} ").as_bytes());
        }
        for rule in self.amqp.rules().into_iter().chain(self.policies.rules()) {
            out.extend_from_slice(rule.as_bytes());
            out.push(b' ');
        }
        self.root.describe(&mut out);
        for selector in &self.more {
            out.extend_from_slice(&[before_selector, b'(']);
            selector.describe(&mut out);
            out.push(b')');
        }
        out
    }
}

/// Whether a subscription may continue if only the channels in `left` are allowed.
pub(crate) fn may_stay(left: &[Vec<u8>], channel: &[u8], is_pattern: bool) -> bool {
    is_in_channels(left, channel, is_pattern)
}

fn hash(password: &[u8]) -> Hash {
    Hash { salt: None, digest: Sha256::digest(password).into() }
}

fn parse_hash(digits: &[u8]) -> Result<Hash, RuleError> {
    let (salt, digits) = match digits.split_at_checked(2 * SALT_BYTES) {
        Some((salt, [b':', digits @ ..])) => {
            (Some(base::hex::decode_lower_case(salt).ok_or(RuleError::HashMalformed)?), digits)
        }
        _ => (None, digits),
    };
    Ok(Hash { salt, digest: base::hex::decode_lower_case(digits).ok_or(RuleError::HashMalformed)? })
}

/// A user with its name.
pub type NamedUser = (Vec<u8>, User);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::few_rows::table;

    fn none() -> Defaults {
        Defaults { table: table(), all_channels: false }
    }

    fn user(rules: &str) -> User {
        let rules: Vec<&str> = rules.split(' ').filter(|rule| !rule.is_empty()).collect();
        User::new(none()).changed(&rules, none()).expect("rules of a test")
    }

    fn refused(rules: &str) -> ChangeError {
        let rules: Vec<&str> = rules.split(' ').collect();
        User::new(none()).changed(&rules, none()).expect_err("an error")
    }

    #[test]
    fn passwords_are_added_and_removed_as_text_and_as_hash() {
        let hash = "34344e4d60c2b6d639b7bd22e18f2b0b91bc34bf0ac5f9952744435093cfb4e6";
        let both = user(&format!("on >one #{hash}"));
        assert!(both.may_log_in(b"one") && both.may_log_in(b"passwd4") && !both.may_log_in(b"two"));
        let one = user(&format!("on >one #{hash} <one"));
        assert!(!one.may_log_in(b"one") && one.may_log_in(b"passwd4"));
        assert!(!user(&format!("on #{hash} !{hash}")).may_log_in(b"passwd4"));
        assert!(user("on nopass").may_log_in(b"whatever"));
        assert!(!user("on nopass >one").may_log_in(b"whatever"));
        assert!(!user("nopass").may_log_in(b"whatever"), "new users are off");
        for bad in ["#34", &format!("#{}Q", &hash[1..]), &format!("!{}", hash.to_uppercase())] {
            assert_eq!(refused(bad), ChangeError::Rule(bad.into(), RuleError::HashMalformed));
        }
        assert_eq!(refused("<one"), ChangeError::Rule("<one".into(), RuleError::PasswordAbsent));
    }

    #[test]
    fn a_description_gives_the_same_user() {
        for rules in ["", "on >a >b ~x* +@all", "nopass ~* &* +@all", "on +get ( ~b +set ) (%R~c &d db=1 -@all)"] {
            let text = String::from_utf8(user(rules).describe()).expect("text");
            assert_eq!(user(&text), user(rules), "{text}");
        }
        let text = String::from_utf8(user("+get ~a (+set &b)").describe()).expect("text");
        assert_eq!(text, "off ~a resetchannels -@all +get (resetchannels &b -@all +set)");
        let open = String::from_utf8(User::unlimited(table(), b"").describe()).expect("text");
        assert_eq!(open, "on nopass ~* &* +@all");
    }

    #[test]
    fn a_user_is_unlimited_when_one_selector_is() {
        assert!(User::unlimited(table(), b"x").is_unlimited());
        assert!(user("~* &* +@all").is_unlimited());
        assert!(user("( ~* &* +@all )").is_unlimited());
        for rules in ["~* +@all", "&* +@all", "~* &* +@read", "~* &* +@all -get", "~* &* db=0 +@all"] {
            assert!(!user(rules).is_unlimited(), "{rules}");
        }
    }

    #[test]
    fn rules_in_parentheses_are_refused_as_one() {
        assert_eq!(refused("(&* &a)"), ChangeError::Rule("(&* &a)".into(), RuleError::ChannelsAfterAll));
        assert_eq!(refused("on (+ping (+select"), ChangeError::Unmatched("(+ping".into()));
        assert_eq!(refused(")"), ChangeError::Rule(")".into(), RuleError::Syntax));
    }

    #[test]
    fn only_who_lost_a_channel_is_asked_to_go() {
        let before = user("&foo &bar:*");
        assert_eq!(user("&foo &bar:* &more").channels_left(&before), None);
        assert_eq!(user("&*").channels_left(&before), None);
        assert_eq!(user("&foo").channels_left(&before), Some(vec![b"foo".to_vec()]));
        assert_eq!(user("&foo").channels_left(&user("&*")), Some(vec![b"foo".to_vec()]));
        assert!(may_stay(&[b"bar:*".to_vec()], b"bar:1", false));
        assert!(!may_stay(&[b"bar:*".to_vec()], b"bar:1", true));
    }
}
