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
            .about("Move in from Redis or Valkey: read an RDB file or an append-only file into a data directory")
            .long_about(IMPORT_ABOUT)
            .after_help(IMPORT_EXAMPLES)
            .arg(Arg::new("source").value_name("SOURCE").required(true).value_parser(value_parser!(PathBuf)).help(
                "An RDB file (dump.rdb), the directory of an append-only file (appendonlydir), its manifest, or an \
             append-only file of before Redis 7",
            ))
            .arg(switch("merge").conflicts_with("replace").help(
                "Add to the keys that the data directory holds; a key of the same name is replaced. RDB files only",
            ))
            .arg(
                switch("replace")
                    .help("Remove the keys that the data directory holds, once the source was found sound"),
            )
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
Reads what Redis 2.6 to 8 or Valkey 7 to 9 have saved into a data directory that no server uses. \
The source is read twice: once to see that it is whole, changing nothing, and once to import it. \
It is read as it lies on disk, so stop its server first, or give a copy: the file that BGSAVE leaves is one.

Keys keep their type, database, time to live and time of last use, or their counter of uses if --maxmemory-policy is one of LFU. \
Keys whose time has come are left out. \
Memory stays within --maxmemory: beyond it values spill to the data directory, as in a server. \
When it is done everything is on disk and checkpointed, and a summary says what was imported and what was not: \
values of modules, databases above 15, commands this release does not know, each by its name and key.";

const IMPORT_EXAMPLES: &str = "\
Examples:
  larder import dump.rdb --data-dir /srv/larder             an RDB file
  larder import appendonlydir --data-dir /srv/larder        an append-only file of Redis 7 or Valkey
  larder import appendonly.aof --data-dir /srv/larder       one of an older Redis
  larder import more.rdb --data-dir /srv/larder --merge     add a second data set
  larder serve --data-dir /srv/larder                       serve what was imported

Exit statuses: 0 everything was imported; 10 not everything was, see the summary; 1 the source cannot be read, or is
damaged: nothing was changed, unless the message says otherwise; 2 the directory holds keys already, or --maxmemory is
less than keys alone take; 5 to 9 the data directory, as for `larder serve`.";
