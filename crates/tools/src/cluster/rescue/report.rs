//! The plan of a rescue as text: who has survived, what happens to each shard, and what is lost.

use super::plan::{Plan, Shard, Verdict, position};
use super::survey::{Surveyor, Survivor};
use datadir::rescue::{Answer, Request};
use net::address::Endpoint;
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// Separates items with commas.
pub(super) fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Describes a plan. It asks the survivors for their blob files.
pub(super) fn describe(plan: &Plan<'_>, surveyor: &Surveyor) -> String {
    let mut text = String::new();
    for survivor in &plan.survey.survivors {
        let place = survivor.endpoint.as_ref().map_or_else(|| "this directory".to_owned(), Endpoint::to_string);
        let note = if survivor.inventory.is_rejoining {
            ", but waits to rejoin as a new member"
        } else if plan.is_straggler(survivor) {
            ", and will move to the rescued cluster with its blob files"
        } else {
            ""
        };
        let _ = writeln!(text, "Member {} ({place}) has survived{note}.", survivor.node());
    }
    let fate = if matches!(plan.shards[&0].verdict, Verdict::Rescue(_)) { ", and will be removed" } else { "" };
    for member in plan.absent() {
        let _ = writeln!(text, "Member {} ({}) does not answer{fate}.", member.id, listed(Endpoint::of(member)));
    }
    text.push('\n');
    for (number, shard) in &plan.shards {
        let _ = writeln!(text, "Shard {number} {}", describe_shard(shard));
        for survivor in &plan.survey.survivors {
            if let Some(log) = survivor.inventory.log(*number)
                && !shard.replicas.iter().any(|replica| replica.on.is(&survivor.inventory))
            {
                let (node, end) = (survivor.node(), position(log.end));
                let _ = writeln!(
                    text,
                    "  log of member {node}: {end}; an earlier rescue has replaced it, so it is set aside"
                );
            }
        }
    }
    if plan.needs_second_plan() {
        text.push_str(
            "Some survivors rejoin under new numbers. A second plan then rescues the shards that needed their votes.\n",
        );
    }
    let blobs = describe_blobs(plan, surveyor).unwrap_or_else(|why| format!("cannot be counted: {why}"));
    let _ = writeln!(text, "\nBlob files: {blobs}.");
    text
}

fn describe_shard(shard: &Shard<'_>) -> String {
    let mut text = match shard.verdict {
        Verdict::Majority => return "has a majority, and is left alone.".to_owned(),
        Verdict::Led => return "has a leader, and is left alone.".to_owned(),
        Verdict::Lost => "has no intact replica. LOST: all its keys.".to_owned(),
        Verdict::Rescue(chosen) => {
            format!("has no majority, and continues with the log of member {}.", chosen.on.node())
        }
    };
    for replica in &shard.replicas {
        let _ = write!(text, "\n  log of member {}: {}", replica.on.node(), position(replica.log.end));
    }
    if matches!(shard.verdict, Verdict::Rescue(_)) && !shard.missing.is_empty() {
        let _ = write!(text, "\n  LOST: any later writes, which only these members had: {}", listed(&shard.missing));
    }
    text
}

fn describe_blobs(plan: &Plan<'_>, surveyor: &Surveyor) -> Result<String, String> {
    let files = |survivor: &Survivor, request| match surveyor.ask(survivor, &request)? {
        Answer::Files(ids) => Ok(ids),
        _ => Err(format!("member {} has sent no list", survivor.node())),
    };
    let source = match plan.shards[&0].verdict {
        Verdict::Lost => return Err("their names were in shard 0".to_owned()),
        Verdict::Rescue(chosen) => chosen.on,
        Verdict::Majority | Verdict::Led => plan.latest,
    };
    let mut lacking = BTreeSet::from_iter(files(source, Request::NeededFiles)?);
    let count = lacking.len();
    for survivor in &plan.survey.survivors {
        for id in files(survivor, Request::StoredFiles)? {
            lacking.remove(&id);
        }
    }
    Ok(match lacking.len() {
        0 => format!("{count}, none lost"),
        lost_count => format!("{count}. LOST: {lost_count}, of which no survivor has a copy"),
    })
}
