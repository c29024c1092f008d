//! The reasons why a measurement has no result. No measurement continues after an error, because its figure would be
//! wrong.

use std::fmt;
use std::io;
use std::path::PathBuf;

/// Why a run has no result.
#[derive(Debug)]
pub enum Error {
    /// The operating system refused `op`.
    Io { op: &'static str, source: io::Error },
    /// A necessary program is not installed, or not at the given path.
    Missing { program: String, package: &'static str },
    /// The server process ended too early. `log` has its output.
    ServerDied { server: &'static str, log: PathBuf },
    /// The server did not become ready in time.
    ServerNotReady { server: &'static str, log: PathBuf },
    /// The server closed a connection in the middle of the load.
    Closed,
    /// The server has stopped confirming or delivering jobs.
    Stalled { added: usize, done: usize },
    /// The server answered with an error that the workload does not expect.
    Refused { reply: String },
    /// The server answered, but with another value than the stored one.
    WrongAnswer { detail: String },
    /// Bytes that are not a RESP reply.
    NotResp { byte: u8 },
    /// The engine refused `op`.
    Engine { op: &'static str, source: Box<dyn std::error::Error + Send + Sync> },
    /// A page that the chart needs does not exist.
    NoPage { page: &'static str, dir: PathBuf },
    /// A page lacks something that the chart shows.
    NotOnPage { page: &'static str, what: String },
    /// A file of `/proc` lacks a field that this kernel should have.
    NoField { file: PathBuf, field: &'static str },
}

impl Error {
    /// For `map_err`: names the operation that the OS refused.
    pub fn io(op: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { op, source }
    }

    /// For `map_err`: names the operation that the engine refused.
    pub fn engine<E: std::error::Error + Send + Sync + 'static>(op: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::Engine { op, source: Box::new(error) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { op, source } => write!(f, "cannot {op}: {source}"),
            Self::Missing { program, package } => write!(
                f,
                "cannot run {program}, which this measurement needs: install {package} (apt-get install {package}), or say \
                 where it is with --{}-command",
                package.trim_end_matches("-server")
            ),
            Self::ServerDied { server, log } => write!(f, "{server} ended by itself, see {}", log.display()),
            Self::ServerNotReady { server, log } => write!(f, "{server} did not get ready, see {}", log.display()),
            Self::Closed => f.write_str("the server closed a connection under load"),
            Self::Stalled { added, done } => write!(f, "the run has stalled, with {done} of {added} jobs done"),
            Self::Refused { reply } => write!(f, "the server answered an error: {reply}"),
            Self::WrongAnswer { detail } => write!(f, "wrong answer: {detail}"),
            Self::NotResp { byte } => write!(f, "a reply started with byte {byte:#04x}, which is not RESP"),
            Self::Engine { op, source } => write!(f, "cannot {op}: {source}"),
            Self::NoPage { page: crate::section::COMMANDS, dir } => {
                write!(f, "{} lacks the section of `python -m tests.measure.commands --publish`", dir.display())
            }
            Self::NoPage { page, dir } => {
                write!(f, "{} lacks the measurement {page}: run `larder-bench {page}`", dir.display())
            }
            Self::NotOnPage { page, what } => write!(f, "the measurement {page} lacks {what}, which the chart needs"),
            Self::NoField { file, field } => write!(f, "{} has no field {field}", file.display()),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            Self::Engine { source, .. } => Some(&**source),
            Self::Missing { .. }
            | Self::ServerDied { .. }
            | Self::ServerNotReady { .. }
            | Self::Closed
            | Self::Stalled { .. }
            | Self::Refused { .. }
            | Self::WrongAnswer { .. }
            | Self::NotResp { .. }
            | Self::NoPage { .. }
            | Self::NotOnPage { .. }
            | Self::NoField { .. } => None,
        }
    }
}
