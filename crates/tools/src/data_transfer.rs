//! The arguments of `larder backup` and `restore`, and the dispatch of these subcommands, of `export`, `promote` and `demote`.

use crate::export::{self, ExportRequest};
use crate::remote::ConnectOptions;
use crate::site::{self, SiteRequest};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use config::Loaded;
use config::exit::Exit;
use config::flags::with_data_dir;
use datadir::backup;
use std::io::Write;
use std::path::PathBuf;

/// A backup, restore or export, with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataRequest {
    /// A running server writes a backup into this directory.
    Backup {
        /// How to reach the server.
        server: ConnectOptions,
        /// The directory.
        target: PathBuf,
        /// Retention never removes the backup.
        is_kept: bool,
    },
    /// A backup becomes the data directory that the settings name.
    Restore {
        /// The backup, or the directory with several.
        source: PathBuf,
        /// The target of a point-in-time recovery.
        until: Option<backup::Until>,
        /// The only history to consider.
        history: Option<u128>,
    },
    /// Exports all keys to an RDB or JSON file.
    Export(ExportRequest),
    /// Switches between a primary and its standby.
    Site(SiteRequest),
}

impl DataRequest {
    /// Defines the subcommands.
    pub fn commands() -> [Command; 5] {
        let path = |name| Arg::new("path").value_name(name).required(true).value_parser(value_parser!(PathBuf));
        let backup =
            ConnectOptions::add_to(Command::new("backup"))
                .about("Create an online backup of a running server")
                .arg(path("DIR").help(
                    "Directory on the server's machine, or s3://BUCKET/PREFIX; each backup is a new subdirectory",
                ))
                .arg(Arg::new("keep").long("keep").action(ArgAction::SetTrue).help(KEEP_HELP))
                .after_help(BACKUP_HELP);
        let until = Arg::new("until").long("until").value_name("TIME").value_parser(backup::Until::parse);
        let history = Arg::new("history").long("history").value_name("ID");
        let history = history.value_parser(|digits: &str| {
            u128::from_str_radix(digits, 16).map_err(
                |_| "the ID of a history has 32 hexadecimal digits; `larder check --data-dir BACKUP` lists the IDs",
            )
        });
        let restore = with_data_dir(Command::new("restore"))
            .about("Restore a backup into a data directory, optionally to a point in time")
            .arg(
                path("BACKUP")
                    .help("A backup, or a directory of backups, of which the latest is used; it may be an s3:// URL"),
            )
            .arg(until.help(UNTIL_HELP))
            .arg(history.help(HISTORY_HELP));
        let [promote, demote] = SiteRequest::commands();
        [backup, restore, promote, demote, ExportRequest::command()]
    }

    /// Reads the arguments of the subcommand `name`.
    pub fn of(name: &str, matches: &ArgMatches) -> Option<Self> {
        if matches!(name, "promote" | "demote") {
            return SiteRequest::of(name, matches).map(DataRequest::Site);
        }
        let path = matches.get_one::<PathBuf>("path")?.clone();
        Some(match name {
            "backup" => DataRequest::Backup {
                server: ConnectOptions::of(matches)?,
                target: path,
                is_kept: matches.get_flag("keep"),
            },
            "restore" => DataRequest::Restore {
                source: path,
                until: matches.get_one("until").copied(),
                history: matches.get_one("history").copied(),
            },
            _ => DataRequest::Export(ExportRequest::of(matches)?),
        })
    }
}

const KEEP_HELP: &str = "Exempt the backup from `backup-keep`, until you remove its file BACKUP_KEEP";

const HISTORY_HELP: &str = "\
If BACKUP has the histories of several servers, use only that of this one. `larder check` lists the IDs";

const UNTIL_HELP: &str = "\
Point-in-time recovery target: `latest` (the end of the archive), or an RFC 3339 time such as 2026-12-23T16:20:07Z. \
BACKUP must be the directory of backups";

const BACKUP_HELP: &str = "\
Each backup is a consistent snapshot and a complete data directory. Backups are incremental: unchanged files are shared
with the previous backup, so only new data takes space. Remove old backups with `rm -r`; the others remain complete.

Example:
  larder backup /var/backups/larder
  larder restore /var/backups/larder --data-dir /srv/larder";

/// Runs the subcommand and prints its result.
pub fn run(request: DataRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
    if !matches!(request, DataRequest::Export(_)) {
        datadir::data_dir::create_private_files();
    }
    match request {
        DataRequest::Backup { server, target, is_kept } => {
            crate::backup::request(&server, &target, is_kept, &loaded, out)
        }
        DataRequest::Restore { source, until, history } => {
            backup::restore(&source, until, history, &loaded.settings, out)
        }
        DataRequest::Site(request) => site::run(&request, &loaded, out),
        DataRequest::Export(request) => export::export(&request, &loaded, out),
    }
}
