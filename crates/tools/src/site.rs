//! `larder promote` and `larder demote`: switch between a primary and its standby.

use crate::remote::ConnectOptions;
use clap::{Arg, ArgAction, ArgMatches, Command};
use config::Loaded;
use config::exit::Exit;
use engine::role::SiteChange;
use std::io::{self, Write};
use wire::value::Value;

/// One of the two subcommands, with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteRequest {
    server: ConnectOptions,
    change: SiteChange,
}

impl SiteRequest {
    /// Defines the subcommands.
    pub fn commands() -> [Command; 2] {
        let switch = |name| Arg::new(name).long(name).action(ArgAction::SetTrue);
        let promote = ConnectOptions::add_to(Command::new("promote"))
            .about("Make a running standby the primary, and fence the former one")
            .arg(
                switch("force")
                    .help("Promote it even if the archive cannot be read to its end, or the primary cannot be fenced"),
            );
        let demote = ConnectOptions::add_to(Command::new("demote"))
            .about("Have a running primary refuse writes and archive all earlier ones, before `larder promote`")
            .arg(switch("undo").help("Accept writes again, unless a standby was promoted"));
        [promote, demote]
    }

    /// Reads the arguments of the subcommand `name`.
    pub fn of(name: &str, matches: &ArgMatches) -> Option<Self> {
        let change = match name {
            "promote" => SiteChange::Promote { is_forced: matches.get_flag("force") },
            _ if matches.get_flag("undo") => SiteChange::UndoDemotion,
            _ => SiteChange::Demote,
        };
        Some(SiteRequest { server: ConnectOptions::of(matches)?, change })
    }
}

/// Sends the command, and prints its result.
pub fn run(request: &SiteRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    let command: &[&[u8]] = match request.change {
        SiteChange::Promote { is_forced: false } => &[b"PROMOTE"],
        SiteChange::Promote { is_forced: true } => &[b"PROMOTE", b"FORCE"],
        SiteChange::Demote => &[b"DEMOTE"],
        SiteChange::UndoDemotion => &[b"DEMOTE", b"UNDO"],
    };
    let written = match request.server.connect(&loaded.settings, None).and_then(|mut server| server.execute(command)) {
        Ok(reply) => match request.change {
            SiteChange::Promote { .. } => print_promotion(out, &reply),
            SiteChange::Demote => writeln!(
                out,
                "Writes are refused, and all earlier ones are archived. Run `larder promote` on the standby."
            ),
            SiteChange::UndoDemotion => writeln!(out, "Writes are accepted again."),
        },
        Err(failure) => {
            eprintln!(
                "larder: {}",
                failure.message(&request.server.address(&loaded.settings)).replace("add FORCE", "add --force")
            );
            return Exit::Failed;
        }
    };
    if written.is_ok() { Exit::Success } else { Exit::Failed }
}

fn print_promotion(out: &mut dyn Write, reply: &Value) -> io::Result<()> {
    let [_, time, _, left_count, _, warnings] = reply.elements() else { return Err(io::ErrorKind::InvalidData.into()) };
    for warning in warnings.elements() {
        eprintln!("larder: warning: {}", String::from_utf8_lossy(&warning.to_bytes()));
    }
    writeln!(out, "Promoted, with all writes up to {}.", String::from_utf8_lossy(&time.to_bytes()))?;
    match left_count.integer() {
        0 => Ok(()),
        count => {
            writeln!(out, "At least {count} later batches are left out, because not all shards were archived that far.")
        }
    }
}
