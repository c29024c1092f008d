//! Replaces a command on several keys with commands on one key each, so that some of its keys can be remote.
//!
//! The rules are those that apply between shards: [`crate::division`] and [`crate::probes`].

use super::speculation::conclude;
use crate::division::Division;
use crate::probes::{Findings, Single, choose, join, probes_of};
use engine::route::Dispatch;
use engine::run::Resolved;
use engine::{Call, Error, Flow};
use wire::args::Ranges;
use wire::reply::Reply;
use wire::value::Value;

/// Runs the command in `call.args`. Returns `None` if it is malformed, which its own handler reports.
pub(super) fn run_in_parts(call: &mut Call<'_>, resolved: &Resolved) -> Option<Result<Flow, Error>> {
    if matches!(resolved.spec.route.dispatch, Dispatch::Divided { .. }) {
        let division = Division::new(resolved.spec, call.args).ok()?;
        return Some(run_divided(call, resolved, division));
    }
    let probes = probes_of(resolved, &call.args);
    let is_whole =
        |probe: &Single<'_>| probe.name != resolved.spec.name || resolved.spec.arity.allows(probe.args.len() + 1);
    probes.iter().all(is_whole).then(|| run_probed(call, resolved, probes))
}

/// Returns the reply, which may be an error other than a limit.
fn run_part(call: &mut Call<'_>, name: &str, args: &[&[u8]], is_probe: bool) -> Result<Vec<u8>, Error> {
    let mut ranges = Ranges::new();
    ranges.begin_own();
    ranges.add(name.as_bytes());
    for arg in args {
        ranges.add(arg);
    }
    let mut reply = Vec::new();
    match call.run_part(Resolved::of(call.table, name), ranges.args(&[]), is_probe, &mut reply) {
        Ok(()) => {}
        Err(error) if error.limit().is_some() => return Err(error),
        Err(error) => {
            reply.clear();
            Reply::new(&mut reply, call.reply.protocol()).error(error.reply());
        }
    }
    Ok(reply)
}

fn run_divided(call: &mut Call<'_>, resolved: &Resolved, mut division: Division<'_>) -> Result<Flow, Error> {
    for position in division.take_keys() {
        let reply = run_part(call, resolved.spec.name, &division.args_of(&[position]), false)?;
        division.add_reply(vec![position], Value::of_reply(&reply));
    }
    let mut reply = Vec::new();
    division.into_reply().encode(&mut Reply::new(&mut reply, call.reply.protocol()));
    conclude(call, &reply, None)
}

fn run_probed<'c>(call: &mut Call<'c>, resolved: &Resolved, probes: Vec<Single<'c>>) -> Result<Flow, Error> {
    let (dispatch, args) = (resolved.spec.route.dispatch, call.args);
    let mut run_all = |singles: &[Single<'_>], are_probes| -> Result<Vec<_>, Error> {
        singles.iter().map(|single| run_part(call, single.name, &single.args, are_probes)).collect()
    };
    let replies = run_all(&probes, true)?;
    let findings = Findings::of(dispatch, &probes, &replies);
    let (writes, reply) = choose(dispatch, &args, probes, replies, &findings);
    let written = run_all(&writes, false)?;
    let reply = reply.unwrap_or_else(|| join(written));
    // A probe that would block replies with its timeout.
    match dispatch {
        _ if !reply.starts_with(b":") => return conclude(call, &reply, None),
        Dispatch::SetMove => call.reply.raw(&reply),
        Dispatch::ListMove if resolved.spec.name != "blmovem" => call.reply.null(),
        _ => call.reply.null_array(),
    }
    Ok(Flow::Done)
}
