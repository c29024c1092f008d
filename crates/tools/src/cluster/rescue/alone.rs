//! `larder cluster rescue` without `--yes`: changes only the directory of one stopped member.

use super::plan::{Plan, Replica, Verdict};
use super::report::listed;
use super::survey::Surveyor;
use super::{Error, Rescue, Shards, check_objections};
use config::shell_word;
use datadir::layout::replica_dirs;
use datadir::offline;
use datadir::rescue::{Request, rescue_alone};
use std::fmt::Write as _;
use std::path::Path;

/// Rescues the wanted shards, unless another survivor has more. Returns the text to print, and the wanted shards
/// that were left alone only because they still have a leader.
pub(super) fn run(
    data_dir: &Path,
    task: Rescue,
    plan: &Plan<'_>,
    surveyor: &Surveyor,
) -> Result<(String, Vec<u32>), Error> {
    let wanted = wanted(data_dir, task.shards)?;
    let (mut text, mut rescued, mut objections) = (String::new(), Vec::new(), plan.survey.unknown.clone());
    let on = plan.survey.survivors.iter().find(|one| one.endpoint.is_none()).expect("the stopped node is a survivor");
    let answering = || plan.survey.survivors.iter().filter(|one| one.endpoint.is_some());
    if answering().next().is_none() && objections.len() == plan.survey.silent_count {
        // Scripts rely on success when no survivor answers.
        for warning in std::mem::take(&mut objections) {
            eprintln!("larder: {warning}");
        }
    }
    let mut still_led = Vec::new();
    for number in wanted {
        let others =
            plan.shards.get(&number).filter(|shard| shard.replicas.iter().any(|one| one.on.endpoint.is_some()));
        if let (Some(shard), Some(log)) = (others, on.inventory.log(number)) {
            let has_majority = matches!(shard.verdict, Verdict::Majority | Verdict::Led);
            if has_majority && number == 0 {
                objections.push("shard 0 has a majority, so a rescue would create a second database".to_owned());
            } else if has_majority && (!task.is_forced || task.shards == Some(Shards::Others)) {
                if matches!(shard.verdict, Verdict::Led) {
                    still_led.push(number);
                } else {
                    let _ = writeln!(text, "Shard {number} has a majority, and is left alone.");
                }
                continue;
            } else if shard.replicas.iter().all(|one| one.on.endpoint.is_some()) {
                objections.push(format!("shard {number} has since been rescued on another node"));
            } else {
                objections.extend(shard.objections_to(Replica { on, log }));
            }
        }
        objections.extend(answering().filter_map(|one| one.unknown_log(number)));
        rescued.push(number);
    }
    let advice = "Start this node, and run `larder cluster rescue --dry-run` for a plan that uses all survivors";
    check_objections(&objections, task, advice)?;
    if rescued == [0] {
        return Ok((rescue_main(data_dir)?, still_led));
    }
    for number in &rescued {
        surveyor.answer_here(&Request::RescueShard(*number))?;
    }
    if !rescued.is_empty() {
        let _ = writeln!(
            text,
            "Member {} now has the only replica of these shards: {}.\nStart it as before. The cluster adds replicas, and \
             other nodes move their former ones to `set-aside`.\nNever rescue a shard on a second node.",
            on.node(),
            listed(rescued)
        );
    }
    if plan.participants().any(|one| plan.is_straggler(one)) {
        text.push_str(OTHER_SURVIVORS);
    }
    Ok((text, still_led))
}

const OTHER_SURVIVORS: &str = "Do not empty other survivors: they may have the only copies of shards and blob files. When \
                               they and this node run, `larder cluster rescue --yes` adds them.\n";

/// The shards that the command line names.
pub(super) fn wanted(data_dir: &Path, shards: Option<Shards>) -> Result<Vec<u32>, Error> {
    let present = replica_dirs(data_dir);
    let name = match shards {
        None | Some(Shards::One(0)) => return Ok(vec![0]),
        Some(Shards::One(shard)) if present.contains_key(&shard) => return Ok(vec![shard]),
        Some(Shards::Others) if !present.is_empty() => return Ok(present.into_keys().collect()),
        Some(Shards::One(shard)) => format!("shard {shard}"),
        Some(Shards::Others) => "a shard other than 0".to_owned(),
    };
    Err(Error::Refused(format!("{} has no replica of {name}", shell_word(data_dir))))
}

/// Makes the member the only one of a new cluster.
pub(super) fn rescue_main(data_dir: &Path) -> Result<String, Error> {
    let single =
        || Error::Refused(format!("{} belongs to a single node, not to a member of a cluster", shell_word(data_dir)));
    let (me, members) = rescue_alone(data_dir)?.ok_or_else(single)?;
    let others = members.list().iter().filter(|member| member.id != me);
    let others = listed(others.map(|member| format!("member {} ({})", member.id, member.address)));
    let id = datadir::retirement::cluster_id(data_dir).unwrap_or_default();
    Ok(format!(
        "Member {me} is now the only member of a new cluster. Removed: {}.\nStart it as before, and add nodes with `larder \
         cluster add`. Never rescue a second member alone.\n{OTHER_SURVIVORS}Or start each with --join and `--keep-blobs {id}`.\n{}",
        if others.is_empty() { "none" } else { &others },
        remaining_shards(data_dir)
    ))
}

/// What remains to be done for the other shards after shard 0 was rescued. Empty if the cluster has none.
fn remaining_shards(data_dir: &Path) -> String {
    let (replicas, gaps) = (replica_dirs(data_dir), offline::gaps(data_dir).unwrap_or_default());
    if replicas.is_empty() && gaps.is_empty() {
        return String::new();
    }
    let mut text =
        "Only shard 0 was rescued. When all survivors run, `larder cluster rescue --yes` rescues the others.\n"
            .to_owned();
    for (shard, dir) in replicas {
        let end = offline::describe_log(&dir).unwrap_or_else(|error| error.to_string());
        let _ = writeln!(text, "  shard {shard}: {end}");
    }
    if !gaps.is_empty() {
        let _ = writeln!(text, "This node has no replica of {}.", offline::describe_gaps(&gaps));
    }
    text
}
