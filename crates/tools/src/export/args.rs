//! The arguments of `larder export`.

use crate::remote::ConnectOptions;
use clap::{Arg, ArgMatches, Command, value_parser};
use config::flags::setting;
use std::path::PathBuf;

/// What `larder export` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportRequest {
    /// The new file.
    pub file: PathBuf,
    /// How to reach a running server.
    pub server: ConnectOptions,
    /// Read the data directory that the settings name instead; no server may use it.
    pub is_offline: bool,
    /// Write lines of JSON instead of an RDB file.
    pub is_json: bool,
    /// The newest RDB version that the reader of the file knows.
    pub version_max: Option<u16>,
}

impl ExportRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let file = Arg::new("path").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
        let format = Arg::new("format").long("format").value_name("FORMAT").value_parser(["rdb", "json"]);
        let version = Arg::new("rdb-version").long("rdb-version").value_name("N").value_parser(rdb_version);
        ConnectOptions::add_to(Command::new("export"))
            .about("Write all keys to a file that Redis or Valkey loads, or to lines of JSON")
            .args([
                file.help("The new file"),
                format.default_value("rdb").help("`rdb`, or a line of `json` for each key"),
                version.help("Write for a reader of this RDB version, without attributes that it cannot hold; Redis 7.0 reads 10"),
                setting("data-dir").conflicts_with_all(ConnectOptions::args().map(|arg| arg.get_id().clone())),
            ])
            .after_help(EXPORT_HELP)
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        Some(ExportRequest {
            file: matches.get_one::<PathBuf>("path")?.clone(),
            server: ConnectOptions::of(matches)?,
            is_offline: matches.contains_id("data-dir"),
            is_json: matches.get_one::<String>("format").is_some_and(|format| format == "json"),
            version_max: matches.get_one::<u16>("rdb-version").copied(),
        })
    }
}

/// The version of an RDB file. People write that of the server instead.
fn rdb_version(text: &str) -> Result<u16, String> {
    let hint = "write the version of the file: 10 for Redis 7.0, 11 for Redis 7.2 and Valkey 8, 12 for Redis 7.4 \
                and later, 80 for Valkey 9";
    text.parse().ok().filter(|version| 10 <= *version).ok_or_else(|| hint.to_owned())
}

const EXPORT_HELP: &str = "\
A running server is read key by key while it works, so the file has each key as it was when its turn came. For one moment of
all keys, export a backup: --data-dir names it, or a data directory that no server uses.

Examples:
  larder export dump.rdb                                    from the server on this machine
  larder export dump.rdb --data-dir /var/backups/larder/2026-12-23T16-20-07Z
  larder export - --format json | grep order";
