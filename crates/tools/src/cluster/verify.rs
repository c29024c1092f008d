//! `larder cluster verify`, and the findings of the last comparison in `larder cluster status`.

use super::status::{Compared, Comparison, query};
use crate::remote::{ConnectOptions, Failure};
use config::Settings;
use config::exit::Exit;
use std::fmt::Write;

/// Compares the members. Returns the text to print and the exit status.
pub(super) fn run(server: &ConnectOptions, settings: &Settings) -> Result<(String, Exit), Failure> {
    // No timeout, because the time grows with the data.
    let report: Comparison = query(&mut server.connect(settings, None)?, "VERIFY")?;
    let (compared, skipped) = (report.compared_count, report.skipped_count);
    let mut text = format!("Keys compared: {compared}. Keys skipped because they were being written: {skipped}.\n");
    let problems: Vec<&Compared> = report.members.iter().filter(|one| one.result != "consistent").collect();
    for member in &problems {
        let _ = writeln!(text, "{}", member.message);
    }
    let exit = if problems.is_empty() {
        text.push_str("All members have the same data.\n");
        Exit::Success
    } else if problems.into_iter().any(differs) {
        Exit::ReplicasDiffer
    } else {
        Exit::Failed
    };
    Ok((text, exit))
}

/// Describes the members that differ, given the reply to CLUSTER LASTVERIFY. Empty if there are none.
pub(super) fn findings(report: &Comparison) -> String {
    let lines: Vec<&str> = report.members.iter().filter(|one| differs(one)).map(|one| one.message.as_str()).collect();
    if lines.is_empty() {
        String::new()
    } else {
        format!("\nThe data of the members differs:\n  {}\n", lines.join("\n  "))
    }
}

fn differs(member: &Compared) -> bool {
    matches!(member.result.as_str(), "diverged" | "disputed")
}
