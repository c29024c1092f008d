//! Commands and categories of Redis and Valkey that this release does not have, but that rules may name.
//!
//! Such rules are kept. They have no effect until a release has the command. So an ACL file of another server can be
//! read, and what it forbids stays forbidden. Deliberately a list: a rule about any other unknown command is probably
//! misspelled, and is refused.
//!
//! Source: commands of Redis 2.6 to 8.8 and Valkey 7 to 9. Commands of modules have a dot in their name.

use super::words::words_of;
use crate::context::categories::Categories;
use crate::context::table::Table;

const COMMANDS: &[&str] = &[
    "arcount",
    "ardel",
    "ardelrange",
    "arget",
    "argetrange",
    "argrep",
    "arinfo",
    "arinsert",
    "arlastitems",
    "arlen",
    "armget",
    "armset",
    "arnext",
    "arop",
    "arring",
    "arscan",
    "arseek",
    "arset",
    "failover",
    "restore-asking",
    "sflush",
    "trimslots",
    "vadd",
    "vcard",
    "vdim",
    "vemb",
    "vgetattr",
    "vinfo",
    "vismember",
    "vlinks",
    "vrandmember",
    "vrange",
    "vrem",
    "vsetattr",
    "vsim",
];
/// Commands of which this release has only some subcommands.
const CONTAINERS: [&str; 3] = ["cluster", "module", "sentinel"];
const CATEGORIES: [&str; 6] = ["array", "cms", "cuckoo", "tdigest", "timeseries", "topk"];

/// Whether `name`, or `name|subcommand`, is a command of another server but not of this one.
pub(super) fn is_foreign_command(table: &Table, name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    let parent = name.split(|byte| *byte == b'|').next().unwrap_or_default();
    let is_one_of = |names: &[&str]| names.iter().any(|other| other.as_bytes() == parent);
    let is_named = is_one_of(COMMANDS) || parent.contains(&b'.') || (parent != name && is_one_of(&CONTAINERS));
    is_named && table.number_of_name(&name).is_none()
}

/// As [`is_foreign_command`], for a category without its `@`.
pub(super) fn is_foreign_category(name: &[u8]) -> bool {
    let is_named = CATEGORIES.iter().any(|category| category.as_bytes().eq_ignore_ascii_case(name));
    is_named && Categories::named(name).is_none()
}

/// The rules in `text` that have no effect here, without duplicates. `text` has a user in each line.
pub fn foreign_rules(table: &Table, text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for word in words_of(text.as_bytes()) {
        let rule = String::from_utf8_lossy(word);
        let rule = rule.trim_matches(['(', ')']);
        let is_foreign = rule.strip_prefix(['+', '-']).is_some_and(|name| match name.strip_prefix('@') {
            Some(category) => is_foreign_category(category.as_bytes()),
            None => is_foreign_command(table, name.as_bytes()),
        });
        if is_foreign && !found.iter().any(|other| other == rule) {
            found.push(rule.to_owned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::few_rows::table;

    #[test]
    fn what_other_servers_have_is_told_from_what_nobody_has() {
        let text = "user a on +@all -sentinel (+TS.ADD ~k) -@topk -@search +get +sentinel|masters -nosuch +@nosuch -vadd >-vadd";
        assert_eq!(foreign_rules(table(), text), ["+TS.ADD", "-@topk", "+sentinel|masters", "-vadd"]);
    }
}
