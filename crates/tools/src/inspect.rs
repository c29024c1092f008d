//! `larder check` and `larder repair`: report the damage in a data directory, a backup or an archive.
//!
//! Deliberately not here: finding and removing damage (`node::inspect`, `datadir::backup::verify`).

mod args;

pub use args::{RepairRequest, Salvage};

use config::exit::Exit;
use config::{Loaded, shell_word};
use datadir::backup::{self, verify};
use datadir::data_dir;
use datadir::exit_status::exit_of;
use datadir::layout::replica_dirs;
use datadir::offline;
use engine::blob_record::files_of;
use env::{Entropy, RealEntropy};
use node::inspect::{self, Report};
use node::{OpenError, blob_files};
use std::io::Write;
use std::path::{Path, PathBuf};

fn print_lines(out: &mut dyn Write, lines: impl IntoIterator<Item = String>) -> Result<(), Exit> {
    lines.into_iter().try_for_each(|line| writeln!(out, "{line}")).map_err(|_| Exit::Failed)
}

fn refused(error: &OpenError, data_dir: &Path) -> Exit {
    eprintln!("larder: {}", data_dir::describe_error(error, data_dir));
    exit_of(error)
}

fn backup_refused(error: &backup::Error, dir: &Path) -> Exit {
    if let backup::Error::Open(error) = error {
        return refused(error, dir);
    }
    eprintln!("larder: {error}");
    error.exit()
}

/// Checks a data directory, a backup, an archive, or a directory or bucket with backups, and reports what is wrong. Changes
/// nothing.
pub fn check(dir: PathBuf, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    match verify::check(&dir, &loaded.settings) {
        Ok(Some(report)) => report_backups(report, &dir, out),
        Ok(None) => check_data_dir(&dir, out),
        Err(error) => backup_refused(&error, &dir),
    }
}

fn report_backups(report: verify::Report, dir: &Path, out: &mut dyn Write) -> Exit {
    let (end, exit) = match report.problems.len() {
        0 => ("no problem found".to_owned(), Exit::Success),
        1 => ("1 problem; a restore that needs this file fails".to_owned(), Exit::DataCorrupt),
        count => (format!("{count} problems; a restore that needs these files fails"), Exit::DataCorrupt),
    };
    let notices = report.notices.iter().map(|notice| format!("NOTICE {notice}"));
    let problems = report.problems.iter().map(|problem| format!("PROBLEM {problem}"));
    let lines = report.facts.into_iter().chain(notices).chain(problems).chain([format!("{}: {end}", dir.display())]);
    print_lines(out, lines).err().unwrap_or(exit)
}

/// The replicas of the shards other than 0, without those that are still being received.
fn installed_replicas(data_dir: &Path) -> impl Iterator<Item = (u32, PathBuf)> {
    replica_dirs(data_dir).into_iter().filter(|(_, dir)| data_dir::holds_data(dir))
}

/// Reports on the damaged replicas of the shards other than 0, or repairs them.
fn repair_replicas(data_dir: &Path, salvage: Option<Salvage>) -> Result<Vec<String>, OpenError> {
    let mut lines = Vec::new();
    for (shard, dir) in installed_replicas(data_dir) {
        let disk = data_dir::existing(&dir)?;
        let report = inspect::check(&disk)?;
        let found = match salvage.filter(|_| !report.problems.is_empty()) {
            None => proposal(&report),
            Some(salvage) => salvage_dir(&dir, salvage)?,
        };
        lines.extend(found.iter().map(|line| format!("{line} (shard {shard})")));
    }
    Ok(lines)
}

/// Discards the damaged data of a node or a replica. Returns what was done, one line each.
fn salvage_dir(dir: &Path, salvage: Salvage) -> Result<Vec<String>, OpenError> {
    unshare(dir)?;
    let done =
        inspect::repair(&data_dir::existing(dir)?, salvage_mode(salvage), RealEntropy.random_u64().unwrap_or(1))?;
    if !done.is_empty() {
        backup::raise_versions(dir)?;
    }
    Ok(done)
}

fn unshare(dir: &Path) -> Result<(), OpenError> {
    let (op, file) = ("copy files that backups share with", dir.display().to_string());
    backup::unshare(dir).map_err(|source| OpenError::Io { op, file, source })
}

fn check_data_dir(data_dir: &Path, out: &mut dyn Write) -> Exit {
    let found = data_dir::existing(data_dir).and_then(|disk| {
        let mut report = inspect::check(&disk)?;
        if report.problems.is_empty() {
            report.problems.extend(verify::missing_journal(data_dir));
        }
        // Blob names are in the journal, so the journal must be intact first.
        let blobs = if report.problems.is_empty() {
            blob_files::check(&disk, files_of)?
        } else {
            blob_files::Report::default()
        };
        for (shard, dir) in installed_replicas(data_dir) {
            let found = inspect::check(&data_dir::existing(&dir)?)?;
            let end = found.problems.is_empty().then(|| offline::describe_log(&dir).map_err(|error| error.to_string()));
            let (facts, mut problems) = (found.facts.into_iter(), found.problems);
            problems.extend(end.clone().and_then(Result::err).or_else(|| verify::missing_journal(&dir)));
            report.facts.extend(facts.chain(end.and_then(Result::ok)).map(|fact| format!("shard {shard}: {fact}")));
            report.problems.extend(problems.iter().map(|problem| format!("{}: {problem}", dir.display())));
        }
        if let Some(gaps) = offline::gaps(data_dir).ok().filter(|gaps| !gaps.is_empty()) {
            report
                .facts
                .push(format!("not checked, because other nodes have the shards: {}", offline::describe_gaps(&gaps)));
        }
        Ok((report, blobs))
    });
    match found {
        Ok((report, blobs)) => {
            let is_intact = report.problems.is_empty() && blobs.problems.is_empty();
            let exit = if is_intact { Exit::Success } else { Exit::DataCorrupt };
            report_to(&report, &blobs, data_dir, out).err().unwrap_or(exit)
        }
        Err(error) => refused(&error, data_dir),
    }
}

fn report_to(report: &Report, blobs: &blob_files::Report, data_dir: &Path, out: &mut dyn Write) -> Result<(), Exit> {
    print_lines(out, report.facts.iter().chain(&blobs.facts).cloned())?;
    print_lines(out, report.problems.iter().chain(&blobs.problems).map(|problem| format!("PROBLEM {problem}")))?;
    let dir = data_dir.display();
    let end = match report.problems.len() {
        0 if !blobs.problems.is_empty() => format!(
            "{dir}: only {} blob files are damaged. The server can start. Upload those blobs again, or delete them; \
             a file that belongs to no blob can be removed",
            blobs.problems.len()
        ),
        0 => format!("{dir}: no problem found"),
        count => {
            let problems = if count == 1 { "problem" } else { "problems" };
            let word = shell_word(data_dir);
            format!(
                "{dir}: {count} {problems}; `larder repair --data-dir {word} --report` shows what a repair would discard"
            )
        }
    };
    print_lines(out, [end])
}

/// Reports what a repair would discard, or discards it.
pub fn repair(request: RepairRequest, out: &mut dyn Write) -> Exit {
    datadir::data_dir::create_private_files();
    let RepairRequest { data_dir, salvage } = request;
    let mismatches = match verify::mismatches(&data_dir) {
        Ok(mismatches) => mismatches,
        Err(error) => return backup_refused(&error, &data_dir),
    };
    let mut lines: Vec<String> = mismatches.iter().map(|problem| format!("PROBLEM {problem}")).collect();
    let done = data_dir::existing(&data_dir).and_then(|disk| match salvage {
        None => {
            lines.extend(proposal(&inspect::check(&disk)?));
            lines.extend(repair_replicas(&data_dir, None)?);
            if !mismatches.is_empty() {
                lines.push("--salvage would turn the intact part of this backup into a data directory".to_owned());
            }
            Ok(lines)
        }
        Some(salvage) => {
            // An intact shard 0 may have peers, which would refuse the repair of a rescued shard.
            if replica_dirs(&data_dir).is_empty() || !inspect::check(&disk)?.problems.is_empty() {
                lines.extend(salvage_dir(&data_dir, salvage)?);
            }
            lines.extend(repair_replicas(&data_dir, Some(salvage))?);
            if !mismatches.is_empty() {
                backup::adopt_unverified(&data_dir)?;
                lines.push(
                    "the intact part of this backup is now a data directory; some data may be missing".to_owned(),
                );
            }
            Ok(lines)
        }
    });
    match done {
        Ok(lines) if lines.is_empty() => {
            exit_status(print_lines(out, ["nothing is damaged, nothing was discarded".to_owned()]))
        }
        Ok(lines) => exit_status(print_lines(out, lines)),
        Err(error) => refused(&error, &data_dir),
    }
}

fn exit_status(result: Result<(), Exit>) -> Exit {
    result.err().unwrap_or(Exit::Success)
}

fn salvage_mode(salvage: Salvage) -> inspect::Salvage {
    match salvage {
        Salvage::Records => inspect::Salvage::Records,
        Salvage::Tail => inspect::Salvage::Tail,
    }
}

/// The lines of `--report`. Scripts match `--salvage MODE would give up`, so that wording must not change.
fn proposal(report: &Report) -> Vec<String> {
    let mut lines: Vec<String> = report.problems.iter().map(|problem| format!("PROBLEM {problem}")).collect();
    let journal = report.losses.iter().map(|loss| format!("--salvage records would give up: {loss}"));
    lines.extend(journal);
    if report.has_damaged_shared_log {
        lines.push("--salvage records would give up: the last writes, which only the shared log had".to_owned());
    }
    lines.extend(
        report
            .salvageable
            .iter()
            .map(|id| format!("--salvage records would give up: the keys in the damaged blocks of partition {}", id.0)),
    );
    if let Some(first) = report.losses.first() {
        lines.push(format!("--salvage tail would give up: everything from {} on", first.from()));
    }
    if let Some(end) = report.ends_early {
        lines.push(format!("the journal after {end} is missing; restore from a backup"));
    }
    for (id, replaceable) in &report.checkpoints {
        lines.push(match replaceable {
            true => format!("the checkpoint of partition {} would be rebuilt from the journal", id.0),
            false => format!("the checkpoint of partition {} cannot be rebuilt; restore from a backup", id.0),
        });
    }
    lines
}
