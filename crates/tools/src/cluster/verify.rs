//! `larder cluster verify`, and the findings of the last comparison in `larder cluster status`.

use super::{field, field_value};
use crate::remote::{ConnectOptions, Failure};
use config::Settings;
use config::exit::Exit;
use std::fmt::Write;
use wire::value::Value;

/// Compares the members. Returns the text to print and the exit status.
pub(super) fn run(server: &ConnectOptions, settings: &Settings) -> Result<(String, Exit), Failure> {
    // No timeout, because the time grows with the data.
    let report = server.connect(settings, None)?.execute(&[b"CLUSTER", b"VERIFY"])?;
    let (compared, skipped) = (field(&report, "keys-compared"), field(&report, "keys-skipped"));
    let mut text = format!("Keys compared: {compared}. Keys skipped because they were being written: {skipped}.\n");
    let problems: Vec<&Value> = members(&report).iter().filter(|one| field(one, "result") != "consistent").collect();
    for member in &problems {
        let _ = writeln!(text, "{}", field(member, "message"));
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
pub(super) fn findings(report: &Value) -> String {
    let lines: Vec<String> =
        members(report).iter().filter(|one| differs(one)).map(|one| field(one, "message")).collect();
    if lines.is_empty() {
        String::new()
    } else {
        format!("\nThe data of the members differs:\n  {}\n", lines.join("\n  "))
    }
}

fn members(report: &Value) -> &[Value] {
    field_value(report, "members").map_or(&[], Value::elements)
}

fn differs(member: &Value) -> bool {
    matches!(field(member, "result").as_str(), "diverged" | "disputed")
}
