//! The arguments of `larder export`.

use super::output::Contents;
use crate::remote::ConnectOptions;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use config::flags::{setting, switch};
use std::ffi::OsStr;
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
    /// What an RDB file has.
    pub contents: Contents,
    /// The file's name suggests JSON, but no format was specified.
    pub is_misnamed: bool,
    /// Write a line for each job of a queue.
    pub has_jobs: bool,
}

impl ExportRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let file = Arg::new("path").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
        let format = Arg::new("format").long("format").value_name("FORMAT").value_parser(["rdb", "json"]);
        let version = Arg::new("rdb-version").long("rdb-version").value_name("N").value_parser(rdb_version);
        ConnectOptions::add_to(Command::new("export"))
            .about("Export all keys to an RDB file for Redis or Valkey, or to JSON Lines")
            .args([
                file.help("The file to create, or `-` for standard output (JSON only)"),
                format.default_value("rdb").help("Output format: `rdb`, or `json` with one line per key"),
                switch("jobs").help("With --format json: also write queues, with a line for each job"),
                version.help(
                    "Newest RDB version that the target supports (10 for Redis 7.0); attributes that need a newer \
                 version are omitted",
                ),
                switch("lowest-version").help(
                    "With --rdb-version: omit the active times of stream consumers, so that the file has version 10 \
                     unless a hash field expires",
                ),
                Arg::new("without")
                    .long("without")
                    .value_name("TYPE")
                    .value_parser(["json", "bloom"])
                    .action(ArgAction::Append)
                    .help("Omit the keys of this type from an RDB file, for a target that lacks the module"),
                switch("expired").requires("data-dir").help(
                    "With --data-dir: also write the keys and fields that have expired, but were not removed yet",
                ),
                setting("data-dir").conflicts_with_all(ConnectOptions::args().map(|arg| arg.get_id().clone())),
            ])
            .after_help(EXPORT_HELP)
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        let file = matches.get_one::<PathBuf>("path")?;
        let is_json_name =
            |ending: &OsStr| ["json", "jsonl", "ndjson"].iter().any(|json| ending.eq_ignore_ascii_case(json));
        let omits = |kind: &str| matches.get_many::<String>("without").into_iter().flatten().any(|named| named == kind);
        Some(ExportRequest {
            file: file.clone(),
            server: ConnectOptions::of(matches)?,
            is_offline: matches.contains_id("data-dir"),
            is_json: matches.get_one::<String>("format").is_some_and(|format| format == "json"),
            contents: Contents {
                version: rdb::ReaderVersion {
                    max: matches.get_one::<u16>("rdb-version").copied(),
                    prefers_lowest: matches.get_flag("lowest-version") || !matches.contains_id("rdb-version"),
                },
                has_expired: matches.get_flag("expired"),
                omits_json: omits("json"),
                omits_bloom: omits("bloom"),
            },
            is_misnamed: file.extension().is_some_and(is_json_name)
                && matches.value_source("format") == Some(ValueSource::DefaultValue),
            has_jobs: matches.get_flag("jobs"),
        })
    }
}

/// Parses an RDB version. The error explains the numbers, because users often give the server's version instead.
fn rdb_version(text: &str) -> Result<u16, String> {
    let hint = "specify an RDB version: 10 for Redis 7.0, 11 for Redis 7.2 and Valkey 8, 12 for Redis 7.4 and later, 14 for \
     Redis 8.8, 80 for Valkey 9";
    text.parse().ok().filter(|version| 10 <= *version).ok_or_else(|| hint.to_owned())
}

const EXPORT_HELP: &str = "\
A running server is read key by key, so the export is not a consistent snapshot. For a consistent snapshot, use --data-dir
to export a backup, or a data directory that no server is using.

Examples:
  larder export dump.rdb                                    from the server on this machine
  larder export dump.rdb --data-dir /var/backups/larder/2026-12-23T16-20-07Z
  larder export - --format json | grep order";
