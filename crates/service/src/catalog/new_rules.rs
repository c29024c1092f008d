//! Finds the ACL rules that would lock a user out of a member with an earlier release.
//!
//! Releases before 0.4 disable a user whose row names a command that they lack. Later ones keep such a rule without effect.
//! The same releases disable a user that has RabbitMQ's tags or permissions, or a policy for S3. Releases before 0.5 disable
//! the members of groups.
//!
//! Deliberately not here: how the members are asked (`cluster::member::features`).

use super::CatalogError;
use crate::Server;
use clients::workers::run_aside;
use engine::acl::catalog::{Changes, Rows, USER};
use engine::acl::{AMQP_RULE_PREFIX, GROUP_RULE_PREFIX, S3_RULE_PREFIX};
use engine::table;
use node::manifest::Features;
use std::cmp::Reverse;
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::timeout;

/// How long a transaction, which holds its locks, waits for the answers of the members.
const TRANSACTION_WAIT_MAX: Duration = Duration::from_secs(2);
/// After such a wait in vain, transactions do not ask for this long. Otherwise each of their commands would wait again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The prefixes of the rules that are not about commands, and the features and releases that they need.
const PREFIXES: [(&[u8], Features, &str); 3] = [
    (AMQP_RULE_PREFIX, Features::AMQP_PERMISSIONS, "0.4"),
    (S3_RULE_PREFIX, Features::USER_POLICIES, "0.4"),
    (GROUP_RULE_PREFIX, Features::SERVICE_ACCOUNTS, "0.5"),
];

/// A rule that names a command which some members may lack.
pub struct NewRule {
    user: Vec<u8>,
    rule: Vec<u8>,
    /// The first release that can read it.
    release: &'static str,
    /// If this feature is enabled, every member can read it.
    pub feature: Features,
}

impl NewRule {
    /// The error reply. `obstacle` says why the rule cannot be stored now.
    pub fn refusal(&self, obstacle: &str) -> String {
        let (user, rule, release) = (self.user.escape_ascii(), self.rule.escape_ascii(), self.release);
        format!(
            "ERR the rule '{rule}' would lock the user '{user}' out of members with a release before {release}: {obstacle}"
        )
    }

    /// Asks the members, and blocks meanwhile.
    pub(super) fn ensure_readable_in_transaction(&self, server: &Server) -> Result<(), CatalogError> {
        let asked = async { timeout(TRANSACTION_WAIT_MAX, server.admin().unable_to_read(server, self.feature)).await };
        let runtime = Handle::try_current().ok().filter(|one| one.runtime_flavor() == RuntimeFlavor::MultiThread);
        let unanswered_at = &server.process.catalog().unanswered_at;
        let may_ask = unanswered_at.lock().is_none_or(|at| RETRY_AFTER <= at.elapsed());
        let ask = |runtime: Handle| {
            run_aside(|| runtime.block_on(asked)).inspect_err(|_| *unanswered_at.lock() = Some(Instant::now())).ok()
        };
        match runtime.filter(|_| may_ask).and_then(ask) {
            Some(blockers) if blockers.is_empty() => Ok(()),
            Some(blockers) => Err(CatalogError::LocksOut(self.refusal(&blockers.join("; ")))),
            None => Err(CatalogError::LocksOut(
                self.refusal("a member has not answered in time; run the command outside MULTI"),
            )),
        }
    }
}

/// The rules about commands in the row of a user, with their signs.
fn command_rules(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = value.split(u8::is_ascii_whitespace).filter(|word| matches!(word, [b'+' | b'-', ..]));
    words.map(|word| word.strip_suffix(b")").unwrap_or(word))
}

/// The first rule with this prefix in the row of a user.
fn find_rule<'v>(value: &'v [u8], prefix: &[u8]) -> Option<&'v [u8]> {
    value.split(u8::is_ascii_whitespace).find(|word| word.starts_with(prefix))
}

/// The first release that can read a rule about the command `name`, and a feature that no earlier one has.
fn first_reader(name: &[u8]) -> Option<(&'static str, Features)> {
    // Every release accepts a name with a dot, as that of a module's command.
    let number = table().number_of_name(name).filter(|_| !name.contains(&b'.'))?;
    let since = table().by_number(number).since;
    // Releases before 0.4 accept the commands of Redis up to 8.8, also those that they lack, but none of 8.10.
    match since.strip_prefix("larder ").or((since == "8.10.0").then_some("0.4"))? {
        "0.1" => None,
        "0.2" => Some(("0.2", Features::JSON_BLOOM)),
        "0.3" => Some(("0.3", Features::RECEIPTS)),
        _ => Some(("0.4", Features::FAILOVER)),
    }
}

impl Server {
    /// Of the rules that `changes` add to the users in `rows`, one for each release that they need, the latest first. Rules that
    /// every member is known to read are left out.
    pub fn new_rules(&self, rows: &Rows, changes: &Changes) -> Vec<NewRule> {
        if self.node.cluster.as_ref().is_none_or(|cluster| cluster.members().list().len() < 2) {
            return Vec::new();
        }
        let mut found = Vec::new();
        for (row, value) in changes {
            let (Some(user), Some(value)) = (row.strip_prefix(USER), value) else { continue };
            let before = rows.get(row).map_or(&[][..], Vec::as_slice);
            for (prefix, feature, release) in PREFIXES {
                let is_new = !self.main().node.features.is_enabled(feature) && find_rule(before, prefix).is_none();
                if let Some(rule) = find_rule(value, prefix).filter(|_| is_new) {
                    found.push(NewRule { user: user.to_vec(), rule: rule.to_vec(), release, feature });
                }
            }
            for rule in command_rules(value) {
                let name = &rule[1..];
                let parent = name.split(|byte| *byte == b'|').next().unwrap_or(name);
                let readers = [name, parent].into_iter().filter_map(first_reader);
                for (release, feature) in readers.filter(|(_, feature)| !self.node.features.is_enabled(*feature)) {
                    // Otherwise the change makes nothing worse, and it may revoke a permission.
                    if command_rules(before).all(|old| old[1..] != *name) {
                        found.push(NewRule { user: user.to_vec(), rule: rule.to_vec(), release, feature });
                    }
                }
            }
        }
        found.sort_by_key(|rule| Reverse(rule.feature.bits()));
        found.dedup_by_key(|rule| rule.release);
        found
    }
}
