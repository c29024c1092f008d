//! The arguments of `larder cluster`.

use crate::remote::ConnectOptions;
use clap::{Arg, ArgMatches, Command};
use config::flags::{switch, with_data_dir};

/// What `larder cluster` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRequest {
    /// How to reach any member; `None` for `rescue`, which needs no server.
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
    /// Show the blob files that are being moved.
    Moves,
    /// Wait until the cluster is healthy and balanced, for at most this many seconds.
    Wait(Option<u64>),
    /// Set the number of copies of a blob file.
    BlobCopies(String),
    /// Continue with one stopped member after the majority was lost permanently.
    Rescue,
}

impl ClusterRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let online = |name: &'static str, about: &'static str| ConnectOptions::add_to(Command::new(name).about(about));
        let member = || Arg::new("member").value_name("MEMBER").help("The member ID that `status` shows");
        Command::new("cluster")
            .about("Show and change cluster membership")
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
            .subcommand(online("moves", "Show the blob files that are being moved between members"))
            .subcommand(
                online("wait", "Wait until all members are alive and all blob files are where they belong").arg(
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
            .subcommand(with_data_dir(Command::new("rescue")).about(
                "Form a new cluster from one stopped member after a permanent loss of quorum. Writes that only other \
             members had are lost",
            ))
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
            "wait" => ClusterTask::Wait(sub.get_one("timeout").copied()),
            "blob-copies" => ClusterTask::BlobCopies(text("count")?),
            _ => ClusterTask::Rescue,
        };
        Some(ClusterRequest { server: ConnectOptions::of(sub), task })
    }
}
