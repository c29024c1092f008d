//! The categories of commands, such as `+@hash` and `ACL CAT` use. They are computed from the commands' rows.
//!
//! Source: `ACLCommandCategories` of Valkey 9.1 for names and order; `setImplicitACLCategories` for the rules.

use crate::context::spec::Spec;
use crate::types::attributes::{Flags, Group};

const NAMES: [&str; 26] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "queue",
    "blob",
    "json",
    "bloom",
    "search",
];

/// A set of categories: one bit for each, in the order of the names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Categories(u32);

impl Categories {
    /// None.
    pub const NONE: Categories = Categories(0);
    /// `keyspace`.
    pub const KEYSPACE: Categories = Categories(1 << 0);
    /// `keyspace`, `read` and `write`.
    pub const OF_KEYS: Categories = Categories(0b111);
    /// `set`, `sortedset` and `list`.
    pub const OF_COLLECTIONS: Categories = Categories(0b111 << 3);
    /// `admin`, and so `dangerous`.
    pub const ADMIN: Categories = Categories(1 << 13 | 1 << 17);
    /// `connection`.
    pub const CONNECTION: Categories = Categories(1 << 18);

    /// The categories of a command. Allowing one of them allows the command.
    pub fn of(spec: &Spec) -> Categories {
        let all = Categories::denying(spec);
        // Some administrative commands read or write the journal. Permission to use data must not include them.
        if spec.flags.has(Flags::ADMIN) && matches!(spec.group, Group::Server | Group::Blob) {
            return Categories((all.0 & !(bit("read") | bit("write") | bit("fast") | bit("blob"))) | bit("slow"));
        }
        all
    }

    /// The categories that describe what a command does. Denying one of them denies the command, so `-@write` denies
    /// ACCESSKEY ADD although `+@write` does not allow it.
    pub(crate) fn denying(spec: &Spec) -> Categories {
        let has = |flag: Flags| spec.flags.has(flag);
        let names = [
            (of_group(spec.group), true),
            ("write", has(Flags::WRITE)),
            ("read", has(Flags::READONLY) && spec.group != Group::Scripting),
            ("pubsub", has(Flags::PUBSUB)),
            ("admin", has(Flags::ADMIN)),
            ("dangerous", has(Flags::DANGEROUS) || has(Flags::ADMIN)),
            ("fast", has(Flags::FAST)),
            ("slow", !has(Flags::FAST)),
            ("blocking", has(Flags::BLOCKING)),
        ];
        let set = names.into_iter().filter(|(_, is_in)| *is_in);
        Categories(set.fold(spec.touches.categories.0, |bits, (name, _)| bits | bit(name)))
    }

    /// The category with this name, in any case.
    pub fn named(name: &[u8]) -> Option<Categories> {
        let index = NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Categories(1 << index))
    }

    /// Every name, in Redis's order.
    pub fn all_names() -> &'static [&'static str] {
        &NAMES
    }

    /// The names of those in the set, in Redis's order.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        NAMES.into_iter().enumerate().filter(move |(index, _)| self.0 >> index & 1 == 1).map(|(_, name)| name)
    }

    /// Whether both sets have a category in common.
    pub fn overlap(self, other: Categories) -> bool {
        self.0 & other.0 != 0
    }
}

/// The bit of a name; 0 if there is no such name.
fn bit(name: &str) -> u32 {
    NAMES.iter().position(|known| *known == name).map_or(0, |index| 1 << index)
}

fn of_group(group: Group) -> &'static str {
    match group {
        Group::Generic => "keyspace",
        Group::Server => "",
        Group::Transactions => "transaction",
        Group::SortedSet => "sortedset",
        Group::Bloom => "bloom",
        group => group.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constants_are_what_they_are_called() {
        let names = |categories: Categories| categories.names().collect::<Vec<_>>();
        assert_eq!(names(Categories::KEYSPACE), ["keyspace"]);
        assert_eq!(names(Categories::OF_KEYS), ["keyspace", "read", "write"]);
        assert_eq!(names(Categories::OF_COLLECTIONS), ["set", "sortedset", "list"]);
        assert_eq!(names(Categories::ADMIN), ["admin", "dangerous"]);
        assert_eq!(names(Categories::CONNECTION), ["connection"]);
    }

    #[test]
    fn a_category_is_found_by_its_name() {
        assert_eq!(Categories::named(b"SortedSet").map(|found| found.names().collect()), Some(vec!["sortedset"]));
        assert_eq!(Categories::named(b"all"), None);
    }
}
