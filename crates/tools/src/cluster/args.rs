//! The arguments of `larder cluster`.

use crate::remote::ConnectOptions;
use clap::{Arg, ArgGroup, ArgMatches, Command};
use config::flags::{setting, switch, with_data_dir};

/// What `larder cluster` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRequest {
    /// How to reach any member; `None` for `rescue`, which uses the cluster ports.
    pub server: Option<ConnectOptions>,
    /// What to do.
    pub task: ClusterTask,
}

/// A subcommand of `larder cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterTask {
    /// Show the members.
    Status,
    /// Show the command that starts a new member.
    Add,
    /// Remove this member.
    Remove {
        /// Its number.
        id: String,
        /// Remove it even if it has the only copy of some blob files.
        may_lose_blobs: bool,
    },
    /// Make this member the leader, or any other than the present one.
    Transfer(Option<String>),
    /// Enable the features of the release that all members run.
    Upgrade(Option<String>),
    /// Compare the data of the members.
    Verify,
    /// Show the shards and blob files that are being moved.
    Moves,
    /// Show the shards.
    Shards,
    /// Detach or spread a database: the arguments of CLUSTER, such as `SPREAD 3 SHARDS 8 TRY`.
    Goal(Vec<String>),
    /// Wait until the cluster is healthy and balanced, for at most this many seconds.
    Wait(Option<u64>),
    /// Set the number of copies of a blob file.
    BlobCopies(String),
    /// Continue with the survivors after a majority was lost permanently.
    Rescue(Rescue),
}

/// The options of `larder cluster rescue`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rescue {
    pub(super) mode: RescueMode,
    pub(super) shards: Option<Shards>,
    pub(super) is_forced: bool,
}

/// Which nodes a rescue changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RescueMode {
    /// None.
    DryRun,
    /// All survivors.
    Together,
    /// The stopped node of the data directory.
    Alone,
}

/// The value of `--shard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shards {
    One(u32),
    /// All but shard 0.
    Others,
}

fn rescue_command() -> Command {
    let shard = Arg::new("shard")
        .long("shard")
        .value_name("N")
        .value_parser(|text: &str| if text == "all" { Ok(Shards::Others) } else { text.parse().map(Shards::One) })
        .help("Rescue this shard of a stopped member instead of shard 0; `all` is every other one that it has");
    let connection = [
        "cluster-peers",
        "cluster-previous-secret",
        "cluster-tls",
        "tls-cert-file",
        "tls-key-file",
        "tls-ca-cert-file",
    ];
    with_data_dir(Command::new("rescue"))
        .about("Continue with the survivors after the permanent loss of a majority")
        .arg(switch("dry-run").help("Survey the survivors, and print the plan and what would be lost"))
        .arg(switch("yes").help("Print the plan, and carry it out on all survivors"))
        .arg(shard)
        .group(ArgGroup::new("mode").args(["dry-run", "yes", "shard"]))
        .arg(switch("force").help("Proceed even if a survivor may have a longer log than the one that continues"))
        .args(connection.map(|name| setting(name).help_heading("Reaching the survivors")))
        .after_help(
            "Start all survivors, and run this on one of them. Without --dry-run or --yes, it changes only the directory of \
             a stopped member, which then forms a new cluster alone.",
        )
}

/// The options of `detach` and `spread` that exclude each other.
const MODES: [&str; 3] = ["try", "force", "cancel"];

/// Adds the arguments that `detach` and `spread` have in common.
fn with_goal(command: Command) -> Command {
    let database = Arg::new("database").value_name("DATABASE").required(true).help("Its number, from 0 to 15");
    command
        .arg(database.value_parser(clap::value_parser!(u8).range(0..base::DB_COUNT as i64)))
        .arg(switch("try").help("Change nothing, but count the commands that would be refused afterwards"))
        .arg(switch("force").help("Proceed even if the database has keys and no trial has passed"))
        .arg(switch("cancel").help("End the trial, and withdraw the splits that are not finished"))
        .group(ArgGroup::new("mode").args(MODES))
}

impl ClusterRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let online = |name: &'static str, about: &'static str| ConnectOptions::add_to(Command::new(name).about(about));
        let member = || Arg::new("member").value_name("MEMBER").help("The member ID that `status` shows");
        Command::new("cluster")
            .about("Show and change the members and shards of a cluster")
            .after_help("If the cluster has a password, set it in the environment variable LARDER_REQUIREPASS.")
            .subcommand_required(true)
            .arg_required_else_help(true)
            .subcommand(online("status", "Show the members, their roles, and whether each is ALIVE, SUSPECT or DEAD"))
            .subcommand(online("add", "Print the command that starts a new member"))
            .subcommand(
                online("remove", "Remove a member permanently").arg(member().required(true)).arg(
                    switch("lose-blobs")
                        .help("Remove the member even if it has the only copy of some blobs; those blobs are lost"),
                ),
            )
            .subcommand(online("transfer", "Transfer leadership to another member without losing writes").arg(member()))
            .subcommand(
                online("upgrade", "Irreversibly enable the features of a release that all members run").arg(
                    Arg::new("from")
                        .long("from")
                        .value_name("MEMBER")
                        .help("If the members have different users or cluster settings, keep those of this member"),
                ),
            )
            .subcommand(online("verify", "Compare the data of all members; the exit status is 11 if it differs"))
            .subcommand(online("moves", "Show the splits, and the replicas and blob files that are being moved"))
            .subcommand(online("shards", "Show the shards with their slots, leaders, replicas and sizes"))
            .subcommand(with_goal(online("detach", "Move a database to a shard of its own; this cannot be undone")))
            .subcommand(
                with_goal(online("spread", "Divide a database among many shards; this cannot be undone")).arg(
                    Arg::new("shards")
                        .long("shards")
                        .value_name("COUNT")
                        .value_parser(clap::value_parser!(u16).range(2..))
                        .conflicts_with("cancel")
                        .help("The number of shards. By default it grows with the cluster: about one for each member"),
                ),
            )
            .subcommand(
                online("wait", "Wait until all members are alive and all shards and blob files are where they belong")
                    .arg(
                        Arg::new("timeout")
                            .long("timeout")
                            .value_name("SECONDS")
                            .value_parser(clap::value_parser!(u64))
                            .help("Exit with status 1 after this time"),
                    ),
            )
            .subcommand(
                online("blob-copies", "Set how many members store each blob file")
                    .arg(Arg::new("count").value_name("COUNT").required(true).help("A number from 2 to 100, or `all`")),
            )
            .subcommand(rescue_command())
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        let (name, sub) = matches.subcommand()?;
        let text = |name| sub.try_get_one::<String>(name).ok().flatten().cloned();
        let task = match name {
            "status" => ClusterTask::Status,
            "add" => ClusterTask::Add,
            "remove" => ClusterTask::Remove { id: text("member")?, may_lose_blobs: sub.get_flag("lose-blobs") },
            "transfer" => ClusterTask::Transfer(text("member")),
            "upgrade" => ClusterTask::Upgrade(text("from")),
            "verify" => ClusterTask::Verify,
            "moves" => ClusterTask::Moves,
            "shards" => ClusterTask::Shards,
            "detach" | "spread" => {
                let mut words = vec![name.to_uppercase(), sub.get_one::<u8>("database")?.to_string()];
                if let Ok(Some(count)) = sub.try_get_one::<u16>("shards") {
                    words.extend(["SHARDS".to_owned(), count.to_string()]);
                }
                words.extend(MODES.into_iter().filter(|mode| sub.get_flag(mode)).map(str::to_uppercase));
                ClusterTask::Goal(words)
            }
            "wait" => ClusterTask::Wait(sub.get_one("timeout").copied()),
            "blob-copies" => ClusterTask::BlobCopies(text("count")?),
            _ => {
                let mode = match (sub.get_flag("dry-run"), sub.get_flag("yes")) {
                    (true, _) => RescueMode::DryRun,
                    (_, true) => RescueMode::Together,
                    _ => RescueMode::Alone,
                };
                ClusterTask::Rescue(Rescue {
                    mode,
                    shards: sub.get_one("shard").copied(),
                    is_forced: sub.get_flag("force"),
                })
            }
        };
        Some(ClusterRequest { server: ConnectOptions::of(sub), task })
    }
}
