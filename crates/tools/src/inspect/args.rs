//! The arguments of `larder repair`.

use clap::{Arg, ArgAction, ArgMatches, Command};
use config::flags::with_data_dir;
use std::path::PathBuf;

/// What `larder repair` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairRequest {
    /// The data directory.
    pub data_dir: PathBuf,
    /// What to discard; `None` only reports.
    pub salvage: Option<Salvage>,
}

/// Which data a repair discards so that the rest can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Salvage {
    /// Only the damaged records. Keys that they changed return to an older value or disappear.
    Records,
    /// Everything from the first damaged record on. What remains is a consistent earlier state of the database.
    Tail,
}

impl RepairRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        with_data_dir(Command::new("repair"))
            .about("Report corruption in a data directory, or discard the damaged data and salvage the rest")
            .arg(
                Arg::new("report")
                    .long("report")
                    .action(ArgAction::SetTrue)
                    .conflicts_with("salvage")
                    .help("Only report the damage and what each salvage mode would discard (the default)"),
            )
            .arg(Arg::new("salvage").long("salvage").value_name("WHAT").value_parser(["records", "tail"]).help(
                "Data to discard. `records`: only the damaged records; keys that they changed revert to an older \
                 value or disappear. `tail`: everything from the first damaged record on, which leaves a consistent \
                 earlier state",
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
