//! Orders the findings so that each likely cause comes before its symptoms.
//!
//! Deliberately not here: dropping or merging findings. Programs see every code with its usual severity.
//!
//! Invariant: the relation between causes and symptoms has no cycle.

use engine::health::Finding;
use std::cmp::Reverse;

type Codes = &'static [&'static str];

/// A node cannot store data.
const STORAGE: Codes = &["descriptors-exhausted", "disk-unwritable", "disk-full", "disk-stalled"];
/// A node cannot open connections to the others.
const TLS: Codes = &["certificate-untrusted", "certificate-expired"];
/// A node does not respond in time.
const SILENCE: Codes = &["thread-stalled", "member-down", "link-broken", "disk-slow"];
/// A rescue has divided the members.
const RESCUE: Codes = &["split-brain", "member-left-behind"];
/// A shard commits nothing.
const QUORUM: Codes = &["no-quorum", "shard-no-quorum", "replica-stalled"];

/// Where the cause of a symptom can be.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    SameNode,
    AnyNode,
}

/// The possible causes of a finding, the most likely first.
fn causes_of(code: &str) -> (Place, &'static [Codes]) {
    use Place::{AnyNode, SameNode};
    match code {
        "member-down" | "link-broken" => (AnyNode, &[TLS, RESCUE]),
        "thread-stalled" => (SameNode, &[STORAGE, &["script-busy", "disk-slow"]]),
        "checkpoint-failing" | "blob-space-full" | "disk-slow" | "disk-low" => (SameNode, &[STORAGE]),
        "connections-refused" => (SameNode, &[&["descriptors-exhausted", "connections-high"]]),
        "writes-refused" => (AnyNode, &[STORAGE, &["memory-full"]]),
        "member-lagging" | "health-incomplete" => (SameNode, &[STORAGE, TLS, SILENCE, &["replica-stalled"]]),
        "no-quorum" | "shard-no-quorum" | "replica-stalled" | "blobs-unavailable" | "blobs-under-replicated" => {
            (AnyNode, &[STORAGE, SILENCE, RESCUE])
        }
        "requests-failing" => {
            (AnyNode, &[QUORUM, STORAGE, SILENCE, &["replication-failed", "replication-interrupted", "data-damaged"]])
        }
        "requests-hanging" | "requests-interrupted" => (AnyNode, &[STORAGE, SILENCE, QUORUM, &["script-busy"]]),
        "uploads-failing" => (AnyNode, &[STORAGE, &["blob-space-full"], SILENCE, TLS, QUORUM, &["disk-low"]]),
        "downloads-failing" => {
            (AnyNode, &[&["blobs-damaged", "blobs-unavailable", "descriptors-exhausted"], SILENCE, TLS])
        }
        _ => (SameNode, &[]),
    }
}

/// The index of the direct cause of a finding. Among causes with one code, that on the same node is preferred.
fn cause_of(symptom: &Finding, findings: &[Finding]) -> Option<usize> {
    let (place, causes) = causes_of(symptom.code);
    causes.iter().copied().flatten().find_map(|code| {
        let near = findings.iter().position(|cause| cause.code == *code && cause.member == symptom.member);
        near.or_else(|| findings.iter().position(|cause| cause.code == *code && place == Place::AnyNode))
    })
}

/// Puts each symptom after its root cause. The group with the most severe finding comes first.
pub(super) fn grouped(findings: Vec<Finding>) -> Vec<Finding> {
    let direct: Vec<_> = findings.iter().map(|finding| cause_of(finding, &findings)).collect();
    let root_of = |index: usize| std::iter::successors(Some(index), |index| direct[*index]).last().unwrap_or(index);
    let mut groups: Vec<Vec<Finding>> = vec![Vec::new(); findings.len()];
    let codes: Vec<_> = findings.iter().map(|finding| finding.code).collect();
    for (index, finding) in findings.into_iter().enumerate() {
        let root = root_of(index);
        groups[root].push(Finding { cause: (root != index).then_some(codes[root]), ..finding });
    }
    for group in &mut groups {
        group.sort_by_key(|finding| (finding.cause.is_some(), Reverse(finding.severity)));
    }
    groups.sort_by_key(|group| Reverse((group.iter().map(|finding| finding.severity).max(), 1 < group.len())));
    groups.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::code::Code;

    #[test]
    fn no_finding_is_its_own_cause() {
        fn visit(code: &str, depth: usize) {
            assert!(depth < Code::ALL.len(), "{code} is in a cycle");
            for cause in causes_of(code).1.iter().copied().flatten() {
                visit(cause, depth + 1);
            }
        }
        for code in Code::ALL {
            visit(code.name(), 0);
        }
    }
}
