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

/// See [`ClusterRequest`].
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
        /// Also if only this one has some files of blobs.
        may_lose_blobs: bool,
    },
    /// Make this member the leader, or any other than the present one.
    Transfer(Option<String>),
    /// Continue with one stopped member after the majority was lost permanently.
    Rescue,
}

impl ClusterRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let asks = |name: &'static str, about: &'static str| ConnectOptions::add_to(Command::new(name).about(about));
        let member = || Arg::new("member").value_name("MEMBER").help("The number that `status` shows");
        Command::new("cluster")
        .about("Show and change the members of a cluster")
        .after_help("If the cluster has a password, set it in the environment variable LARDER_REQUIREPASS.")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(asks("status", "Show the members, their roles, and whether each is ALIVE, SUSPECT or DEAD"))
        .subcommand(asks("add", "Print the command that starts a new member"))
        .subcommand(asks("remove", "Remove a member permanently").arg(member().required(true)).arg(
            switch("lose-blobs").help("Remove it even if only this one has some files of blobs: those are lost"),
        ))
        .subcommand(asks("transfer", "Make another member the leader, without losing a write").arg(member()))
        .subcommand(with_data_dir(Command::new("rescue")).about(
            "Continue with one stopped member after the majority was lost permanently. Writes that only the others had are lost",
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
            _ => ClusterTask::Rescue,
        };
        Some(ClusterRequest { server: ConnectOptions::of(sub), task })
    }
}
