//! `larder cluster rescue --yes`: carries out a plan on all survivors, and waits until the shards have leaders.
//!
//! The command keeps no state. After an interruption, the next survey shows what is left to do.

use super::plan::{Plan, Verdict};
use super::report::listed;
use super::survey::Surveyor;
use datadir::rescue::{Answer, Inventory, Request};
use env::{Entropy, RealEntropy};
use net::address::Endpoint;
use replication::ClusterId;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait for the survivors, which verify and load their data.
const RESUME_TIME_MAX: Duration = Duration::from_mins(10);

/// Carries out a plan. Returns the text to print.
pub(super) fn carry_out(plan: &Plan<'_>, surveyor: &Surveyor) -> Result<String, String> {
    let mut new = [0; 16];
    RealEntropy.fill(&mut new).map_err(|error| error.to_string())?;
    let (orders, has_new_id) = (plan.orders(ClusterId(new)), matches!(plan.shards[&0].verdict, Verdict::Rescue(_)));
    if has_new_id && orders.is_empty() {
        return Err("the survivor with the longest log of shard 0 was removed from its cluster".to_owned());
    }
    let is_partial = plan.needs_second_plan();
    let interrupted = |why| format!("{why}. To finish the rescue, repeat the command when all survivors run");
    for chosen in plan.rescues().filter(|chosen| chosen.log.shard != 0 && !is_partial) {
        surveyor.ask(chosen.on, &Request::RescueShard(chosen.log.shard)).map_err(interrupted)?;
    }
    for (survivor, order) in orders {
        surveyor.ask(survivor, &Request::Continue(order)).map_err(interrupted)?;
    }
    if !surveyor.is_running {
        let next = if is_partial { ", and repeat the command when it has joined" } else { "" };
        return Ok(format!("\nThe plan is carried out. Start this node as before{next}.\n"));
    }
    let cluster = if has_new_id { ClusterId(new) } else { plan.latest.cluster() };
    let served = plan.shards.iter().filter(|(number, shard)| match shard.verdict {
        Verdict::Rescue(_) | Verdict::Majority => **number == 0 || !is_partial,
        Verdict::Led | Verdict::Lost => false,
    });
    let endpoints: Vec<_> = plan.participants().filter_map(|one| one.endpoint.clone()).collect();
    await_leaders(surveyor, &endpoints, cluster, &served.map(|(number, _)| *number).collect::<Vec<_>>())?;
    if is_partial {
        return Ok("\nThe survivors are in one cluster again. Their shards are next.\n\n".to_owned());
    }
    if !plan.still_led().is_empty() {
        return Ok("\nThe plan is carried out.\n".to_owned());
    }
    let mut text =
        "\nThe rescue is done. The cluster adds replicas by itself; `larder cluster moves` shows that.\n".to_owned();
    if has_new_id {
        text.push_str("If a lost node returns, do not empty it. Repeat this command to add it with its blob files.\n");
    } else if plan.absent().next().is_some() {
        let absent = listed(plan.absent().map(|member| member.id));
        let _ = writeln!(text, "Remove the lost members with `larder cluster remove`: {absent}.");
    }
    Ok(text)
}

/// Waits until the nodes at `endpoints` are members of `cluster`, and each of the shards has a leader.
fn await_leaders(
    surveyor: &Surveyor,
    endpoints: &[Endpoint],
    cluster: ClusterId,
    shards: &[u32],
) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let (mut members, mut awaited) = (Vec::<Inventory>::new(), Vec::new());
        for (endpoint, answer) in surveyor.ask_each(endpoints.to_vec(), &Request::Inventory) {
            match answer {
                Some(Answer::Inventory(Some(one))) if one.members.cluster == cluster && !one.is_rejoining => {
                    members.push(one);
                }
                _ => awaited.push(endpoint.to_string()),
            }
        }
        let is_led = |shard: u32| members.iter().any(|one| one.log(shard).is_some_and(|log| log.has_leader));
        awaited.extend(shards.iter().filter(|shard| !is_led(**shard)).map(|shard| format!("shard {shard}")));
        if awaited.is_empty() {
            return Ok(());
        }
        if RESUME_TIME_MAX < begun.elapsed() {
            return Err(format!(
                "the plan is carried out, but these do not serve yet: {}. See the logs",
                listed(awaited)
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
