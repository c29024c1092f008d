//! The health of the server, as commands see it.
//!
//! Deliberately not here: the checks and their texts (`ops::health`), and the reply (`server/health.rs`).

use base::DbId;

/// How urgent a finding is. The order is ascending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A state that may be intended. The server still counts as healthy.
    Notice,
    /// The server works, but an operator must act.
    Warning,
    /// Requests fail, or data is at risk.
    Critical,
}

impl Severity {
    /// The name in replies.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// The bucket and the name of a blob.
pub type BlobName = (Vec<u8>, Vec<u8>);

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The stable name of this kind of problem.
    pub code: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// The member that has the problem, if it concerns one member of a cluster.
    pub member: Option<u64>,
    /// What is wrong.
    pub summary: String,
    /// What to do.
    pub advice: &'static str,
    /// An error message or an address. It may contain paths, so it needs the permission for INFO.
    pub detail: Option<String>,
    /// The first of the queues that have the problem.
    pub queues: Vec<(DbId, Vec<u8>)>,
    /// The first of the blobs that have the problem.
    pub blobs: Vec<BlobName>,
    /// If this is a symptom, the code of its likely cause. That is the nearest earlier finding without a cause.
    pub cause: Option<&'static str>,
}

/// Returns whether the user may see a queue of a database. Without a name, returns whether the user may see all of them.
pub type QueueFilter<'f> = &'f dyn Fn(DbId, Option<&[u8]>) -> bool;
