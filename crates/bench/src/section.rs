//! Where each measurement is published: a section of a page, between two comments. The rest of a page is written by hand.

use std::ops::Range;

/// The measurement with `valkey-benchmark`, which this Python module writes.
pub const COMMANDS: &str = "tests.measure.commands";

/// Each page, and the measurements on it. Any other measurement gets a page with its own name.
const PAGES: &[(&str, &[&str])] = &[
    ("keys", &[COMMANDS, "http", "engine", "threads"]),
    ("memory", &["memory", "elements", "spill"]),
    ("disk", &["disk", "small-keys"]),
    ("latency", &["pauses", "restart"]),
    ("cluster", &["cluster", "cluster-delay", "shards", "shards-cost"]),
    ("blobs", &["s3", "blobs"]),
];

const END: &str = "<!-- end -->\n";

/// The name of the file that has the measurement `name`.
pub fn file_of(name: &str) -> String {
    let page = PAGES.iter().find(|(_, names)| names.contains(&name)).map_or(name, |(page, _)| *page);
    format!("{page}.md")
}

fn start(name: &str) -> String {
    let program = if name == COMMANDS { "" } else { "larder-bench: " };
    format!("<!-- written by {program}{name} -->\n")
}

/// The bytes of `page` between the comments of the measurement `name`.
pub fn find(page: &str, name: &str) -> Option<Range<usize>> {
    let start = start(name);
    let first = page.find(&start)? + start.len();
    Some(first..first + page[first..].find(END)?)
}

/// Replaces the measurement `name` in `page`, or appends it.
pub fn put(page: &mut String, name: &str, body: &str) {
    let body = format!("\n{body}\n");
    match find(page, name) {
        Some(range) => page.replace_range(range, &body),
        None => page.extend(["\n", start(name).as_str(), body.as_str(), END]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_replaces_only_its_own_section() {
        let mut page = String::from("# Page\n");
        put(&mut page, "one", "first\n");
        page.push_str("by hand\n");
        put(&mut page, "two", "second\n");
        let expected = page.replace("first", "again");
        put(&mut page, "one", "again\n");
        assert_eq!(page, expected);
        assert_eq!(&page[find(&page, "two").unwrap()], "\nsecond\n\n");
    }

    #[test]
    fn the_published_pages_have_every_section() {
        for name in PAGES.iter().flat_map(|(_, names)| *names).chain(&["queues"]) {
            let file = format!("{}/../../docs/benchmarks/{}", env!("CARGO_MANIFEST_DIR"), file_of(name));
            assert!(find(&std::fs::read_to_string(file).unwrap(), name).is_some(), "{name}");
        }
    }
}
