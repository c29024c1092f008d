//! `larder doctor`: prints the findings of a running server, and exits with a status that tells the worst of them.
//!
//! Deliberately not here: the checks (`ops::health`).

use crate::remote::{ConnectOptions, Failure};
use clap::{ArgMatches, Command};
use config::Loaded;
use config::exit::Exit;
use config::flags::switch;
use serde_json::{Value as Json, json};
use std::io::{self, Write};
use std::time::Duration;
use wire::value::Value;

/// Longest wait for a reply. A server that hangs must not hang the monitoring script, too.
const REPLY_TIME_MAX: Duration = Duration::from_secs(10);

/// The arguments of `larder doctor`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DoctorRequest {
    server: ConnectOptions,
    is_json: bool,
}

impl DoctorRequest {
    /// The subcommand.
    pub fn command() -> Command {
        let statuses = format!(
            "Exit statuses: 0 if the server is healthy, {} for warnings, {} for critical findings, and 1 if the server cannot be \
             asked.",
            Exit::HealthWarning.status(),
            Exit::HealthCritical.status()
        );
        ConnectOptions::add_to(Command::new("doctor"))
            .about("Check the health of a running server or cluster, and print what to do")
            .after_help(statuses)
            .arg(switch("json").id("doctor-json").help("Print the report as JSON, in the format of GET /v1/health"))
    }

    /// Reads the arguments.
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        Some(DoctorRequest { server: ConnectOptions::of(matches)?, is_json: matches.get_flag("doctor-json") })
    }
}

/// Asks the server, and prints its findings.
pub fn run(request: &DoctorRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    let (server, settings) = (&request.server, &loaded.settings);
    let asked = server.connect(settings, Some(REPLY_TIME_MAX)).and_then(|mut server| server.execute(&[b"HEALTH"]));
    let report = match asked {
        Ok(reply) => to_json(&reply),
        Err(Failure::Io(error)) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
            eprintln!("larder: {} did not reply within {} seconds", server.address(settings), REPLY_TIME_MAX.as_secs());
            return Exit::Failed;
        }
        Err(failure) => {
            eprintln!("larder: {}", failure.message(&server.address(settings)));
            return Exit::Failed;
        }
    };
    let printed = if request.is_json { writeln!(out, "{report:#}") } else { print(&report, out) };
    match (printed, report["status"].as_str()) {
        (Ok(()), Some("ok")) => Exit::Success,
        (Ok(()), Some("warning")) => Exit::HealthWarning,
        (Ok(()), Some("critical")) => Exit::HealthCritical,
        _ => Exit::Failed,
    }
}

/// Converts the RESP2 reply. Its maps are the arrays that begin with a string.
pub(crate) fn to_json(value: &Value) -> Json {
    match value {
        Value::Array(items) if items.first().is_some_and(|first| first.as_bytes().is_some()) => {
            let name = |name: &Value| String::from_utf8_lossy(name.as_bytes().unwrap_or_default()).into_owned();
            Json::Object(items.as_chunks::<2>().0.iter().map(|pair| (name(&pair[0]), to_json(&pair[1]))).collect())
        }
        Value::Array(items) => items.iter().map(to_json).collect(),
        Value::Integer(number) => json!(number),
        Value::Bulk(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!({ "base64": base::base64::encode(bytes) }),
        },
        _ => Json::Null,
    }
}

/// Prints the first of several findings with one code, and the number of the others.
fn print_similar(similar: &[Json], indent: &str, out: &mut dyn Write) -> io::Result<()> {
    let text = |name: &str| similar[0][name].as_str().unwrap_or_default();
    let more = if similar.len() == 1 { String::new() } else { format!(" ({} more like this)", similar.len() - 1) };
    writeln!(out, "{indent}{} {}: {}{more}", text("severity").to_uppercase(), text("code"), text("summary"))?;
    for blob in similar[0]["blobs"].as_array().into_iter().flatten() {
        let name = blob["name"].as_str().map_or_else(|| blob["name"].to_string(), str::to_owned);
        let path = format!("{}/{name}", blob["bucket"].as_str().unwrap_or_default());
        writeln!(out, "{indent}  {}", path.replace(char::is_control, "\u{fffd}"))?;
    }
    for line in [text("detail"), text("advice")].into_iter().filter(|line| !line.is_empty()) {
        writeln!(out, "{indent}  {line}")?;
    }
    Ok(())
}

fn print(report: &Json, out: &mut dyn Write) -> io::Result<()> {
    let findings = report["findings"].as_array().map_or(&[][..], Vec::as_slice);
    for group in findings.chunk_by(|_, next| next["cause"].is_string()) {
        let (cause, symptoms) = group.split_at(1);
        print_similar(cause, "", out)?;
        if !symptoms.is_empty() {
            writeln!(out, "  Likely effects:")?;
        }
        for similar in symptoms.chunk_by(|one, next| one["code"] == next["code"] && one["advice"] == next["advice"]) {
            print_similar(similar, "    ", out)?;
        }
        writeln!(out)?;
    }
    let seen = report["member"].as_u64().map_or_else(String::new, |member| format!(", as seen by node {member}"));
    match report["status"].as_str().unwrap_or("unknown") {
        "ok" => writeln!(out, "No problems detected{seen}."),
        status => writeln!(out, "Status: {status}{seen}."),
    }
}
