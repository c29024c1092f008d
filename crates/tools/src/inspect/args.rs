//! The arguments of `larder repair`.

use clap::{Arg, ArgAction, ArgMatches, Command};
use config::flags::with_data_dir;
use std::path::PathBuf;

/// What `larder repair` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairRequest {
    /// The data directory.
    pub data_dir: PathBuf,
    /// What to give up; `None` only reports.
    pub salvage: Option<Salvage>,
}

/// What the operator gives up so that the rest can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Salvage {
    /// Only the damaged records. Keys that they changed return to an older value or disappear.
    Records,
    /// Everything from the first damaged record on. What remains is a state that the database once had.
    Tail,
}

impl RepairRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        with_data_dir(Command::new("repair"))
            .about("Say what is damaged in a data directory, or give it up and save the rest")
            .arg(
                Arg::new("report")
                    .long("report")
                    .action(ArgAction::SetTrue)
                    .conflicts_with("salvage")
                    .help("Only say what is damaged and what each way of salvaging would lose; the default"),
            )
            .arg(Arg::new("salvage").long("salvage").value_name("WHAT").value_parser(["records", "tail"]).help(
                "Give up `records`: the damaged ones alone, so that keys they changed go back or are gone; \
                     or `tail`: everything from the first damaged one on, so that what is left once was so",
            ))
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches, data_dir: PathBuf) -> Self {
        let salvage = matches.get_one::<String>("salvage").map(|what| match what.as_str() {
            "records" => Salvage::Records,
            _ => Salvage::Tail,
        });
        RepairRequest { data_dir, salvage }
    }
}
