//! The arguments of `larder import`.

use clap::{Arg, ArgMatches, Command, value_parser};
use config::flags::{setting, switch, with_data_dir};
use std::path::PathBuf;

/// What `larder import` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRequest {
    /// An RDB file, an append-only file, its manifest, or the directory with that.
    pub source: PathBuf,
    /// What happens to existing keys.
    pub target: Target,
}

/// What an import does if the data directory holds keys already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Refuses to import.
    Empty,
    /// Keeps them. Imported keys replace existing ones of the same name.
    Merge,
    /// Removes them first.
    Replace,
}

impl ImportRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        with_data_dir(Command::new("import"))
            .about(
                "Import a Redis or Valkey RDB file or append-only file (AOF), or a JSON export, into a data directory",
            )
            .long_about(IMPORT_ABOUT)
            .after_help(IMPORT_EXAMPLES)
            .arg(Arg::new("source").value_name("SOURCE").required(true).value_parser(value_parser!(PathBuf)).help(
                "An RDB file (dump.rdb), an append-only directory (appendonlydir), its manifest, an append-only \
                 file from before Redis 7, or the output of `larder export --format json`",
            ))
            .arg(switch("merge").conflicts_with("replace").help(
                "Keep the existing keys; imported keys replace those with the same name. RDB and JSON files only",
            ))
            .arg(switch("replace").help("Remove all existing keys after the source has been verified"))
            .args([setting("maxmemory"), setting("maxmemory-policy"), setting("partitions"), setting("segment-bytes")])
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        let target = match (matches.get_flag("merge"), matches.get_flag("replace")) {
            (true, _) => Target::Merge,
            (_, true) => Target::Replace,
            (false, false) => Target::Empty,
        };
        Some(ImportRequest { source: matches.get_one::<PathBuf>("source")?.clone(), target })
    }
}

const IMPORT_ABOUT: &str = "\
Imports data saved by Redis 2.6 to 8 or Valkey 7 to 9 into a data directory that no server is using. \
The source is read twice: first to verify it without changing anything, then to import it. \
It must not change meanwhile, so stop its server first, or import a copy such as the file that BGSAVE writes.

Keys keep their type, database, time to live (TTL) and last access time, or their access frequency if --maxmemory-policy \
is an LFU policy. Expired keys are skipped. \
Memory use stays within --maxmemory; beyond it, values spill to the data directory. \
When the import finishes, all data is on disk and checkpointed. A summary lists, by name and key, what was not imported: \
databases above 15, and module values and commands that this release lacks.";

const IMPORT_EXAMPLES: &str = "\
Examples:
  larder import dump.rdb --data-dir /srv/larder             an RDB file
  larder import appendonlydir --data-dir /srv/larder        an append-only file of Redis 7 or Valkey
  larder import appendonly.aof --data-dir /srv/larder       an append-only file of an older Redis
  larder import more.rdb --data-dir /srv/larder --merge     add a second data set
  larder serve --data-dir /srv/larder                       serve the imported data

Exit statuses:
  0       everything was imported
  1       the source is unreadable or corrupt; nothing was changed, unless the message says otherwise
  2       the data directory already contains keys, or --maxmemory is too small for what cannot spill
  5 to 9  the data directory cannot be used, as for `larder serve`
  10      some data was not imported; see the summary";
