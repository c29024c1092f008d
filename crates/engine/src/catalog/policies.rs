//! The policies of users for the S3 API: the rules that attach them, and their documents (ADR 0084).
//!
//! ```text
//! s3-user             MinIO's admin API may manage the user
//! s3-policy=NAME      attaches a policy
//! s3-nopolicy=NAME    detaches it
//! s3-group=NAME       joins a group
//! s3-nogroup=NAME     leaves it
//! ```
//! Releases without the feature `user-policies` cannot read these rules. Groups need the feature `service-accounts`.
//!
//! The group NAME is the user `s3-group:NAME`. While that user is on, its policies apply to the members.
//!
//! Deliberately not here: what a document means (`commands::blobs::policy`). These rules allow no command.

use super::edit::Changes;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The beginning of each of these rules.
pub const S3_RULE_PREFIX: &[u8] = b"s3-";
/// The beginning of the rule that joins a group.
pub const GROUP_RULE_PREFIX: &[u8] = b"s3-group=";
/// Precedes the name of a group in the name of its user.
pub const GROUP_USER_PREFIX: &str = "s3-group:";
/// Stands for the root key as the user of an access key. The name of a real user has no space.
pub const ROOT_KEY_USER: &str = "root key";
/// The prefix of the rows of the catalog that have the documents.
pub(crate) const POLICY_ROW: &[u8] = b"policy/";
const NAME_BYTES_MAX: usize = 128;

/// Whether this can name a policy or a group. A rule has no white space, quote or parenthesis, and MinIO separates names with commas.
pub fn is_policy_name(name: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.iter().all(|byte| byte.is_ascii_graphic() && !b",()\"'\\".contains(byte))
}

/// What these rules say about a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttachedPolicies {
    is_managed: bool,
    names: BTreeSet<String>,
    groups: BTreeSet<String>,
}

impl AttachedPolicies {
    /// Whether MinIO's admin API may manage the user.
    pub fn is_managed(&self) -> bool {
        self.is_managed
    }

    /// The names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    /// The names of the user's groups, sorted.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().map(String::as_str)
    }

    /// Whether the policy with this name is attached.
    pub fn has(&self, name: &[u8]) -> bool {
        self.names().any(|own| own.as_bytes() == name)
    }

    /// Applies one rule. Returns `None` if it is malformed.
    pub(crate) fn apply(&mut self, rule: &[u8]) -> Option<()> {
        let rule = str::from_utf8(rule.strip_prefix(S3_RULE_PREFIX)?).ok()?;
        match rule.split_once('=').filter(|(_, name)| is_policy_name(name.as_bytes())) {
            None if rule == "user" => self.is_managed = true,
            Some(("policy", name)) => _ = self.names.insert(name.to_owned()),
            Some(("nopolicy", name)) => _ = self.names.remove(name),
            Some(("group", name)) => _ = self.groups.insert(name.to_owned()),
            Some(("nogroup", name)) => _ = self.groups.remove(name),
            _ => return None,
        }
        Some(())
    }

    /// The rules that attach these policies.
    pub(crate) fn rules(&self) -> Vec<String> {
        let mark = self.is_managed().then(|| "s3-user".to_owned());
        let groups = self.groups().map(|name| format!("s3-group={name}"));
        mark.into_iter().chain(self.names().map(|name| format!("s3-policy={name}"))).chain(groups).collect()
    }
}

/// The documents that the catalog has, by name.
#[derive(Debug, Default)]
pub struct PolicyDocuments(RwLock<BTreeMap<Vec<u8>, Arc<[u8]>>>);

impl PolicyDocuments {
    /// The document with this name.
    pub fn find(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        self.0.read().get(name).cloned()
    }

    /// All names, sorted.
    pub fn names(&self) -> Vec<Vec<u8>> {
        self.0.read().keys().cloned().collect()
    }

    /// Follows changes of the catalog.
    pub(crate) fn enforce(&self, changes: &Changes) {
        let mut documents = self.0.write();
        for (name, text) in changes.iter().filter_map(|(row, text)| Some((row.strip_prefix(POLICY_ROW)?, text))) {
            match text {
                Some(text) => documents.insert(name.to_vec(), text[..].into()),
                None => documents.remove(name),
            };
        }
    }
}
