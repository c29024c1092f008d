//! Why `larder dev` cannot start or continue, and the exit status for each reason.

use config::ConfigError;
use config::exit::Exit;
use config::redact::without_credentials;
use service::listener::Unavailable;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::{fmt, io};

/// A node whose process has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedNode {
    /// Its number in the cluster.
    pub number: u64,
    pub status: ExitStatus,
}

impl fmt::Display for EndedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} has ended ({})", self.number, self.status)
    }
}

#[derive(Debug)]
pub(super) enum Error {
    Settings(ConfigError),
    /// A flag of `serve` that `dev` does not have.
    Flag(&'static str),
    /// The RESP port is off, or a port of a further node would exceed 65535.
    PortRange(&'static str),
    Port(Unavailable),
    /// The directory has files, but not the marker.
    Foreign(PathBuf),
    Locked(PathBuf),
    NodeCount {
        dir: PathBuf,
        count: u16,
    },
    Directory {
        dir: PathBuf,
        source: io::Error,
    },
    /// The process of `--exit-with` does not exist.
    NoProcess(u32),
    Node(EndedNode),
    Demo(String),
    Command {
        program: OsString,
        source: io::Error,
    },
    Io {
        op: &'static str,
        source: io::Error,
    },
}

impl Error {
    pub fn io(op: &'static str) -> impl Fn(io::Error) -> Error {
        move |source| Error::Io { op, source }
    }

    pub fn exit(&self) -> Exit {
        match self {
            Error::Settings(_)
            | Error::Flag(_)
            | Error::PortRange(_)
            | Error::Foreign(_)
            | Error::NodeCount { .. }
            | Error::NoProcess(_) => Exit::Usage,
            Error::Port(_) => Exit::AddressUnavailable,
            Error::Locked(_) => Exit::DataDirLocked,
            Error::Directory { .. } => Exit::DataDirUnusable,
            Error::Node(node) => {
                let is_its = |exit: &Exit| Some(i32::from(exit.status())) == node.status.code();
                Exit::ALL.into_iter().skip(1).find(is_its).unwrap_or(Exit::Failed)
            }
            Error::Demo(_) | Error::Command { .. } | Error::Io { .. } => Exit::Failed,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Settings(ConfigError::Exposed { address }) => write!(
                f,
                "refusing to serve {address}: other machines can reach it, and `larder dev` has no password; pass \
                 --allow-unprotected if the network is trusted, as in a container"
            ),
            Error::Settings(error) => f.write_str(&without_credentials(&error.to_string())),
            Error::Flag(name) => write!(f, "--{name} is a flag of `larder serve`, but not of `larder dev`"),
            Error::PortRange(name) => write!(f, "--{name} must give each node a port from 1 to 65535"),
            Error::Port(unavailable) => write!(f, "{unavailable}; --free-ports chooses ports that are free"),
            Error::Foreign(dir) => write!(
                f,
                "{} is not empty, and `larder dev` did not create it; specify a new directory, or use `larder serve`",
                dir.display()
            ),
            Error::Locked(dir) => write!(f, "another `larder dev` uses {}", dir.display()),
            Error::NodeCount { dir, count } => {
                write!(f, "{} was created with --nodes {count}; specify that, or a new directory", dir.display())
            }
            Error::Directory { dir, source } => write!(f, "cannot use {}: {source}", dir.display()),
            Error::NoProcess(id) => write!(f, "--exit-with: there is no process {id}"),
            Error::Node(node) => node.fmt(f),
            Error::Demo(why) => write!(f, "cannot load the demo data: {why}"),
            Error::Command { program, source } => write!(f, "cannot run {}: {source}", program.display()),
            Error::Io { op, source } => write!(f, "cannot {op}: {source}"),
        }
    }
}

impl std::error::Error for Error {}
