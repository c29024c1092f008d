//! Properties of all rows of the command table.

use commands::groups::table;
use engine::acl::Categories;
use engine::placement::Placement;
use engine::run::Resolved;
use engine::table::NAME_BYTES_MAX;
use engine::{Flags, Group, Spec};

/// Scripts run on the leader, and do not look at placements.
#[test]
fn scripts_cannot_change_a_node() {
    let mut changes = Vec::new();
    for top in table().all() {
        let row = table().find(top.name.as_bytes()).unwrap();
        let specs = if row.spec.subcommands.is_empty() { std::slice::from_ref(row.spec) } else { row.spec.subcommands };
        for spec in specs {
            let resolved = Resolved { row, spec };
            if Placement::of(&resolved) == Placement::NodeChange {
                assert!(spec.flags.has(Flags::NOSCRIPT), "{resolved:?}");
                changes.push(resolved.full_name());
            }
        }
    }
    changes.sort();
    let expected = "acl|deluser acl|load acl|log acl|save acl|setuser auth backup bgrewriteaof bgsave client|kill \
                    client|pause client|unpause cluster|failover commandlog|reset compact config|resetstat config|rewrite \
                    config|set debug|set-active-expire demote ft.config|set hello hotkeys|reset hotkeys|start hotkeys|stop \
                    latency|reset monitor promote quota|del quota|set reset save scrub shutdown slowlog|reset \
                    userpolicy|del userpolicy|set";
    assert_eq!(changes.join(" "), expected);
}

#[test]
fn names_are_short_and_lower_case_and_those_of_subcommands_sorted() {
    for spec in table().all() {
        assert!(spec.name.len() <= NAME_BYTES_MAX && *spec.name == spec.name.to_ascii_lowercase());
        assert!(spec.subcommands.is_sorted_by(|a, b| a.name < b.name), "{}", spec.name);
    }
}

#[test]
fn every_row_is_found_by_its_name_in_any_case() {
    for spec in table().all() {
        let found = table().find(spec.name.to_ascii_uppercase().as_bytes()).expect("its own name");
        assert!(std::ptr::eq(found.spec, *spec));
    }
    assert!(table().find(b"nosuchcommand").is_none());
    assert!(table().find(&[b'x'; 1000]).is_none());
    assert!(table().find(b"").is_none());
    assert!(table().find(b"ge\x14").is_none(), "a control character is not the letter it differs from by one bit");
    assert!(table().find(b"\0get").is_none(), "a zero is not nothing");
    assert!(table().find(b"georadiusbXmember_ro").is_none(), "no byte in the middle goes unread");
}

#[test]
fn every_number_finds_its_row_and_back() {
    for number in 0..table().number_count() as u16 {
        assert_eq!(table().number_of_name(table().full_name(number).to_ascii_uppercase().as_bytes()), Some(number));
    }
    assert_eq!(table().number_of_name(b"get|key"), None);
    assert_eq!(table().number_of_name(b"config|get|key"), None);
}

#[test]
fn every_row_says_what_the_reference_needs() {
    for spec in table().all() {
        for text in [spec.since, spec.complexity, spec.summary] {
            assert!(!text.is_empty(), "{}", spec.name);
        }
        assert!(spec.summary.ends_with('.'), "{}: a summary is a sentence", spec.name);
    }
}

fn names_of(command: &str) -> Vec<&'static str> {
    let number = table().number_of_name(command.as_bytes()).expect("a command of the table");
    Categories::of(table().by_number(number)).names().collect()
}

#[test]
fn categories_follow_from_group_and_flags() {
    assert_eq!(names_of("get"), ["read", "string", "fast"]);
    assert_eq!(names_of("lpush"), ["write", "list", "fast"]);
    assert_eq!(names_of("keys"), ["keyspace", "read", "slow", "dangerous"]);
    assert_eq!(names_of("config|set"), ["admin", "slow", "dangerous"]);
    assert_eq!(names_of("eval_ro"), ["slow", "scripting"]);
    assert_eq!(names_of("flushall"), ["keyspace", "write", "slow", "dangerous"]);
    assert_eq!(names_of("multi"), ["fast", "transaction"]);
}

#[test]
fn every_group_but_the_servers_is_a_category() {
    let categories = |group| Categories::of(&Spec { group, ..engine::spec::ROW });
    for spec in table().all() {
        assert_eq!(categories(spec.group) == categories(Group::Server), spec.group == Group::Server, "{}", spec.name);
    }
}
