//! `larder cluster rescue`: continues after the permanent loss of a majority (ADR 0050).
//!
//! ```text
//! survey ─► plan ─► report ─► together      with --yes: all shards, on all survivors
//!                └► alone                   otherwise: one stopped directory
//! ```

mod alone;
mod plan;
mod report;
mod survey;
mod together;

use super::args::{Rescue, RescueMode, Shards};
use config::exit::Exit;
use config::{Settings, shell_word};
use datadir::data_dir;
use datadir::rescue::{Inventory, Order, check_release};
use node::OpenError;
use plan::{Plan, Verdict};
use std::io::{self, Write};
use std::time::{Duration, Instant};
use survey::{Survey, Surveyor};

/// How long replicas may take to notice that their leader is gone, with the longest `cluster-election-timeout`.
const LEADER_LOSS_TIME_MAX: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Why a rescue has not happened.
enum Error {
    Directory(OpenError),
    /// A sentence for the operator.
    Refused(String),
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Error {
        Error::Directory(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Refused(error.to_string())
    }
}

/// Runs the command.
pub(super) fn run(task: Rescue, settings: &Settings, out: &mut dyn Write) -> Exit {
    match rescue(task, settings, out) {
        Ok(exit) => exit,
        Err(Error::Refused(why)) => super::failed(&why),
        Err(Error::Directory(error)) => {
            eprintln!("larder: {}", data_dir::describe_error(&error, &settings.data_dir()));
            datadir::exit_status::exit_of(&error)
        }
    }
}

fn rescue(task: Rescue, settings: &Settings, out: &mut dyn Write) -> Result<Exit, Error> {
    let data_dir = settings.data_dir();
    let dir = shell_word(&data_dir);
    if let Some(reason) = datadir::exclusion::exclusion(&data_dir) {
        return Err(Error::Refused(format!("{dir}: {reason}")));
    }
    check_release(&data_dir)?;
    let is_main_wanted = alone::wanted(&data_dir, task.shards)? == [0];
    let is_running = data_dir::lock_holder(&data_dir).is_some();
    if !is_running && data_dir.is_dir() && task.mode != RescueMode::DryRun {
        Order::carry_out(&data_dir)?;
    }
    let own = if is_running { Inventory::without_logs(&data_dir) } else { Inventory::read(&data_dir, |_| None) };
    let Some(own) = own else {
        if task.mode == RescueMode::Alone && is_main_wanted {
            // This says what is wrong with the directory.
            return Ok(super::print(out, &alone::rescue_main(&data_dir)?));
        }
        return Err(Error::Refused(format!("{dir} is not the intact data directory of a member of a cluster")));
    };
    let surveyor = Surveyor::new(settings, own, is_running)?;
    match task.mode {
        RescueMode::Alone if is_running => {
            if let Some(plan) = Plan::new(&stable_survey(&surveyor)) {
                out.write_all(report::describe(&plan, &surveyor).as_bytes())?;
            }
            eprintln!("larder: {dir} is in use, and nothing was changed. To rescue the running survivors, add --yes");
            Ok(Exit::DataDirLocked)
        }
        RescueMode::Alone => {
            let survey = stable_survey(&surveyor);
            let (text, still_led) = alone::run(&data_dir, task, &plan_of(&survey, &surveyor)?, &surveyor)?;
            let exit = super::print(out, &text);
            Ok(if still_led.is_empty() { exit } else { incomplete(&still_led) })
        }
        RescueMode::DryRun | RescueMode::Together => rescue_together(task, &surveyor, None, out),
    }
}

/// Prints a plan for all survivors and, unless this is a dry run, carries it out. `first` is the plan before this one.
fn rescue_together(
    task: Rescue,
    surveyor: &Surveyor,
    first: Option<&Plan<'_>>,
    out: &mut dyn Write,
) -> Result<Exit, Error> {
    let survey = stable_survey(surveyor);
    let plan = plan_of(&survey, surveyor)?;
    if first.is_some_and(|first| plan.participants().count() < first.participants().count()) {
        return Err(Error::Refused("a survivor no longer answers; repeat the command when all of them run".to_owned()));
    }
    out.write_all(report::describe(&plan, surveyor).as_bytes())?;
    out.flush()?;
    let advice = "Nodes must run this release, and the command needs their TLS settings and, while the secret \
                  is being rotated, --cluster-previous-secret. Resume or kill a frozen node. To continue with a \
                  damaged replica, stop its node, rescue it without --yes, and repair it";
    check_objections(&plan.objections(), task, advice)?;
    if matches!(plan.shards[&0].verdict, Verdict::Lost) {
        let why = "no survivor has an intact log of shard 0. Restore a backup, or stop a damaged member and rescue it without --yes";
        return Err(Error::Refused(why.to_owned()));
    }
    let still_led = plan.still_led();
    if !plan.has_changes() {
        if still_led.is_empty() {
            writeln!(
                out,
                "\n{}",
                if first.is_some() { "No other shard needs a rescue." } else { "There is nothing to rescue." }
            )?;
        }
    } else if task.mode == RescueMode::DryRun {
        writeln!(out, "\nNothing was changed. If the members that do not answer are lost permanently, use --yes.")?;
    } else {
        out.write_all(together::carry_out(&plan, surveyor).map_err(Error::Refused)?.as_bytes())?;
        if plan.needs_second_plan() && surveyor.is_running && first.is_none() {
            return rescue_together(task, surveyor, Some(&plan), out);
        }
    }
    if !still_led.is_empty() {
        return Ok(incomplete(&still_led));
    }
    let has_lost = plan.shards.values().any(|shard| matches!(shard.verdict, Verdict::Lost));
    Ok(if has_lost { Exit::Incomplete } else { Exit::Success })
}

/// Reports the shards that have a leader but no majority.
fn incomplete(still_led: &[u32]) -> Exit {
    eprintln!(
        "larder: these shards have no majority among the survivors, but still have a leader: {}. Check that this \
         machine reaches all survivors, and repeat the command",
        report::listed(still_led)
    );
    Exit::Incomplete
}

/// Repeats the survey while a shard without a majority still has a leader. After that, its logs no longer change.
fn stable_survey(surveyor: &Surveyor) -> Survey {
    let begun = Instant::now();
    loop {
        let survey = surveyor.survey();
        let is_changing = Plan::new(&survey).is_some_and(|plan| !plan.still_led().is_empty());
        if !is_changing || LEADER_LOSS_TIME_MAX < begun.elapsed() {
            return survey;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Fails unless the node of the data directory is among the survivors.
fn plan_of<'s>(survey: &'s Survey, surveyor: &Surveyor) -> Result<Plan<'s>, Error> {
    Plan::new(survey).filter(|_| surveyor.has_found_itself(survey)).ok_or_else(|| {
        let why = "this node runs, but does not answer on its cluster port. It may be starting. If it has a new address, name that \
                   in --cluster-peers; if it has `cluster-tls`, pass its TLS settings; if the secret is being \
                   rotated, pass --cluster-previous-secret";
        Error::Refused([&[why.to_owned()], &survey.unknown[..]].concat().join("\n  "))
    })
}

/// Fails if there are objections, unless the operator overrides them.
fn check_objections(objections: &[String], task: Rescue, advice: &str) -> Result<(), Error> {
    if objections.is_empty() {
        return Ok(());
    }
    let list = objections.join("\n  ");
    if task.is_forced {
        eprintln!("larder: --force overrides this:\n  {list}");
        return Ok(());
    }
    Err(Error::Refused(format!(
        "nothing was changed, because this rescue could discard writes that a survivor has:\n  {list}\n{advice}. To accept the \
         loss, add --force"
    )))
}
