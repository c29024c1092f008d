//! Rules on documents: every link within this repository leads to an existing file and heading, and the changelog has
//! its sections.
//!
//! Deliberately not here: links to other sites, because a test must not depend on the network.

use crate::sources::{Source, collect};
use crate::step::{Failure, at, root};
use std::fs;
use std::path::Path;

/// The sections that a release in the changelog can have, in order.
const SECTIONS: &[&str] = &["Added", "Changed", "Fixed"];

/// Every document: Markdown at the root, and under the folders of the manual, the code and the examples.
pub fn documents() -> Result<Vec<Source>, Failure> {
    let mut documents = Vec::new();
    for folder in ["docs", "crates", "tests", "contrib", "examples"] {
        collect(&at(folder), "md", &mut documents)?;
    }
    let io = |source| Failure::Io { what: root().display().to_string(), source };
    for entry in fs::read_dir(root()).map_err(io)? {
        let path = entry.map_err(io)?.path();
        if path.extension().is_some_and(|found| found == "md") {
            let text = fs::read_to_string(&path).map_err(io)?;
            documents.push(Source { path: path.file_name().map_or_default(Into::into), text });
        }
    }
    Ok(documents)
}

/// The broken rules, as text.
pub fn problems(documents: &[Source]) -> Vec<String> {
    let mut problems = Vec::new();
    for document in documents {
        for target in targets(&document.text) {
            if !leads_somewhere(document, target) {
                problems.push(format!("{}: the link to {target} leads nowhere", document.path.display()));
            }
        }
        if document.path.ends_with("CHANGELOG.md") {
            problems.extend(changelog_problems(&document.text));
        }
    }
    problems
}

/// The lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// The targets of inline links.
fn targets(text: &str) -> impl Iterator<Item = &str> {
    let after_links = prose(text).flat_map(|line| line.split("](").skip(1));
    after_links.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target)
}

/// The anchors of the headings, as GitHub makes them. A repeated heading gets `-1`, `-2` and so on.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors: Vec<String> = Vec::new();
    let headings = prose(text).filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    for heading in headings {
        let mut plain = heading.trim().to_lowercase().replace(' ', "-");
        plain.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
        let (mut anchor, mut repeat_count) = (plain.clone(), 0);
        while anchors.contains(&anchor) {
            repeat_count += 1;
            anchor = format!("{plain}-{repeat_count}");
        }
        anchors.push(anchor);
    }
    anchors
}

fn leads_somewhere(document: &Source, target: &str) -> bool {
    if target.contains("://") || target.starts_with("mailto:") {
        return true;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let has_anchor = |text: &str| anchors(text).iter().any(|found| found == anchor);
    if file.is_empty() {
        return has_anchor(&document.text);
    }
    let path = root().join(document.path.parent().unwrap_or(Path::new(""))).join(file);
    if anchor.is_empty() || path.extension().is_none_or(|extension| extension != "md") {
        return path.exists();
    }
    fs::read_to_string(path).is_ok_and(|text| has_anchor(&text))
}

/// Each release (`## `) has some of the sections of [`SECTIONS`] (`### `), in that order, and no others.
fn changelog_problems(text: &str) -> Vec<String> {
    text.split("\n## ")
        .skip(1)
        .filter_map(|release| {
            let name = release.lines().next().unwrap_or_default();
            let sections: Vec<&str> = release.lines().filter_map(|line| line.strip_prefix("### ")).collect();
            let wanted: Vec<&str> = SECTIONS.iter().copied().filter(|section| sections.contains(section)).collect();
            (sections.is_empty() || sections != wanted)
                .then(|| format!("CHANGELOG.md: release {name:?} must have sections of {SECTIONS:?}, in that order"))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn said(path: &str, text: &str) -> Vec<String> {
        problems(&[Source { path: PathBuf::from(path), text: text.to_owned() }])
    }

    #[test]
    fn links_are_followed_from_the_document_they_are_in() {
        assert!(said("README.md", "[a](Cargo.toml) [b](crates/xtask/src/links.rs#L1)").is_empty());
        assert!(said("docs/x.md", "[a](../Cargo.toml) [b](https://example.org/none)").is_empty());
        assert_eq!(said("docs/x.md", "[a](Cargo.toml) and [b](../nowhere.md)").len(), 2);
    }

    #[test]
    fn code_blocks_hold_no_links() {
        assert!(said("README.md", "```\n[a](nowhere)\n```\n").is_empty());
        assert_eq!(said("README.md", "```\n```\n[a](nowhere)\n").len(), 1);
    }

    #[test]
    fn an_anchor_names_a_heading() {
        let page = "# A `redis.conf`, again\n## Twice\n## Twice\n```\n# comment\n```\n";
        let with = |links: &str| said("docs/x.md", &format!("{page}{links}")).len();
        assert_eq!(with("[a](#a-redisconf-again) [b](#twice) [c](#twice-1) [d](../README.md#larder)"), 0);
        assert_eq!(with("[a](#twice-2) [b](#comment) [c](../README.md#nowhere) [d](nowhere.md#twice)"), 4);
    }

    #[test]
    fn a_release_has_known_sections_in_order() {
        let good = "# Changelog\n\n## 0.2.0\n\n### Added\n\n### Changed\n\n### Fixed\n";
        assert!(said("CHANGELOG.md", good).is_empty());
        assert!(said("CHANGELOG.md", &good.replace("### Changed", "")).is_empty());
        for section in ["Internals", "Fixed", "Added"] {
            assert_eq!(said("CHANGELOG.md", &good.replace("Changed", section)).len(), 1, "{section}");
        }
        assert_eq!(said("CHANGELOG.md", "# Changelog\n\n## 0.2.0\n\n- Something.\n").len(), 1);
    }
}
