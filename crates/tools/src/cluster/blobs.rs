//! The parts of `larder cluster` that are about the placement of blob files: they show CLUSTER BLOBS, and wait for moves.

use super::status::{Blobs, Disk, FileMove, Groups, Member, or_dash, query};
use super::{RETRY, change, is_leaderless, open, shards, status};
use crate::remote::{ConnectOptions, Failure};
use config::Loaded;
use service::readiness::SUSPECT_AFTER;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long shards must stay settled. The leader needs a moment to plan for a member that has just joined.
const SETTLED_TIME_MIN: Duration = Duration::from_millis(600);
/// How old the states in CLUSTER MEMBERS can be. The leader renews them ten times a second, unless its machine is busy.
const MEMBERS_AGE_MAX: Duration = Duration::from_millis(400);

/// CLUSTER BLOBS, and CLUSTER GROUPS if there are several shards.
fn report(server: &ConnectOptions, loaded: &Loaded) -> Result<(Blobs, Option<Groups>), Failure> {
    let mut connection = open(server, loaded)?;
    Ok((query(&mut connection, "BLOBS")?, shards::read(&mut connection)?))
}

/// A number of bytes with a binary unit.
pub(super) fn size(bytes: Option<u64>) -> String {
    let Some(mut size) = bytes.map(|bytes| bytes as f64) else { return "-".to_owned() };
    let mut units = ["B", "KiB", "MiB", "GiB", "TiB"].as_slice();
    while 1024.0 <= size && 1 < units.len() {
        (size, units) = (size / 1024.0, &units[1..]);
    }
    format!("{size:.1} {}", units[0])
}

/// One line each about the redundancy of the files, an error, and a move of the keys.
fn redundancy(report: &Blobs) -> String {
    let mut text = format!("Blob files: {}, {} copies", report.state, report.copies);
    for (count, name) in [
        (report.under_replicated_count, "under-replicated"),
        (report.unavailable_count, "unavailable"),
        (report.misplaced_count, "misplaced"),
    ] {
        if count != 0 {
            let _ = write!(text, ", {count} {name}");
        }
    }
    text.push_str(".\n");
    if let Some(error) = &report.error {
        let _ = writeln!(text, "The last attempt to move them failed: {error}");
    }
    if let Some(found) = &report.replica_move {
        let _ = writeln!(text, "Keys: {}.", found.description);
        if let Some(to) = found.to {
            let (done, total, left) = (size(found.done_bytes), size(found.bytes), or_dash(found.seconds_left));
            let _ = writeln!(text, "Member {to} has received {done} of {total}; seconds left: {left}.");
        }
    }
    text
}

/// The part of `larder cluster status` about disks. Empty while every member stores every file, so that the output stays
/// one table.
pub(super) fn summary(report: &Blobs) -> String {
    if report.file_count.is_none() {
        return String::new();
    }
    let mut text =
        format!("\n{:<8}{:<10}{:<12}{:>6}{:>13}{:>13}\n", "disk of", "state", "zone", "weight", "used", "capacity");
    for Disk { member: id, state, zone, weight, used_bytes, capacity_bytes } in &report.disks {
        let (zone, weight) = (or_dash(zone.as_ref()), or_dash(*weight));
        let (used, capacity) = (size(*used_bytes), size(*capacity_bytes));
        let _ = writeln!(text, "#{id:<7}{state:<10}{zone:<12}{weight:>6}{used:>13}{capacity:>13}");
    }
    text + "\n" + &redundancy(report)
}

/// `larder cluster moves`.
pub(super) fn moves(server: &ConnectOptions, loaded: &Loaded) -> Result<String, Failure> {
    let (report, groups) = report(server, loaded)?;
    let mut text = groups.as_ref().map_or_default(shards::progress) + &redundancy(&report);
    if !report.moves.is_empty() {
        let _ =
            writeln!(text, "\n{:<10}{:>12}{:>12}{:>13}{:>14}", "to member", "files", "done", "copied", "seconds left");
    }
    for FileMove { to, file_count, done_count, done_bytes, seconds_left } in &report.moves {
        let (copied, left) = (size(*done_bytes), or_dash(*seconds_left));
        let _ = writeln!(text, "{to:<10}{file_count:>12}{done_count:>12}{copied:>13}{left:>14}");
    }
    Ok(text)
}

/// Waits until the leader has heard from every member after `begun`, or until a silent member is suspect. Before that, a member
/// that has just exited still counts as alive.
fn await_current_states(server: &ConnectOptions, loaded: &Loaded, begun: Instant) -> Result<(), Failure> {
    while begun.elapsed() < SUSPECT_AFTER + MEMBERS_AGE_MAX {
        let waited = begun.elapsed();
        let is_heard = |member: &Member| {
            member.silent_ms.is_some_and(|silent_ms| Duration::from_millis(silent_ms) + MEMBERS_AGE_MAX <= waited)
        };
        match query::<Vec<Member>>(&mut open(server, loaded)?, "MEMBERS") {
            Ok(members) if members.iter().all(is_heard) => break,
            Err(failure) if matches!(failure, Failure::Io(_)) || is_leaderless(&failure) => return Err(failure),
            // A user without the permission for CLUSTER MEMBERS waits for the whole time.
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Ok(())
}

/// `larder cluster wait`. A node that does not answer yet is waited for, too.
pub(super) fn wait(server: &ConnectOptions, loaded: &Loaded, timeout: Option<Duration>) -> Result<String, Failure> {
    let (begun, mut shown, mut settled_since) = (Instant::now(), None, None);
    loop {
        let current = await_current_states(server, loaded, begun);
        let since = settled_since.take().unwrap_or_else(Instant::now);
        let state = match current.and_then(|()| report(server, loaded)) {
            Ok((report, groups)) => {
                let state = groups.as_ref().map_or_default(shards::state) + &redundancy(&report);
                let is_balanced = report.state == "balanced" && report.replica_move.is_none();
                if is_balanced && groups.as_ref().is_none_or(|groups| groups.is_settled) {
                    if groups.is_none() || SETTLED_TIME_MIN <= since.elapsed() {
                        return Ok(state);
                    }
                    settled_since = Some(since);
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
                state.trim_end().to_owned()
            }
            Err(failure) if matches!(failure, Failure::Io(_)) || is_leaderless(&failure) => {
                failure.message(&server.address(&loaded.settings))
            }
            Err(failure) => return Err(failure),
        };
        if timeout.is_some_and(|timeout| timeout <= begun.elapsed()) {
            return Err(Failure::Refused(format!("the cluster is not healthy and balanced yet. {state}")));
        }
        if shown.is_none_or(|shown: Instant| 10 * RETRY <= shown.elapsed()) {
            shown = Some(Instant::now());
            eprintln!("waiting: {state}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// `larder cluster remove`: repeats the request while the member's replicas and files are being copied.
pub(super) fn remove(server: &ConnectOptions, loaded: &Loaded, words: &[&[u8]]) -> Result<String, Failure> {
    let mut is_repeated = false;
    loop {
        match change(server, loaded, words) {
            Err(Failure::Refused(why)) if why.starts_with("TRYAGAIN ") => {
                eprintln!("waiting: {}", &why["TRYAGAIN ".len()..]);
            }
            Err(failure) if is_repeated && is_leaderless(&failure) => std::thread::sleep(RETRY),
            // The reply to an earlier request was lost.
            Err(Failure::Refused(why)) if is_repeated && why.starts_with("there is no member") => {
                return status(server, loaded);
            }
            result => return result,
        }
        is_repeated = true;
    }
}
