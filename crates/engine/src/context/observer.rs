//! How the server learns of the commands that run inside a transaction or a script.
//!
//! Deliberately not here: running them (`nested.rs`).

use crate::context::call::{Call, Flow};
use crate::context::table::Resolved;
use crate::run::Moment;
use crate::types::error::{Error, Limit};
use crate::types::outcome::Verdict;
use base::{DbId, TimeMs};
use wire::args::{Args, ArgsQueue};

/// What caused a command to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The client, by itself.
    Client,
    /// EXEC, or another list of commands.
    Queue,
    /// A script or function.
    Script,
}

/// A command that has run within another one.
pub struct Inner<'a> {
    /// Its row.
    pub resolved: Resolved,
    /// Its arguments.
    pub args: Args<'a>,
    /// The database it left selected.
    pub db: DbId,
    /// Its reply.
    pub reply: &'a [u8],
    /// Whether that is an error.
    pub verdict: Verdict,
    /// The limit that has refused it, if one has.
    pub limit: Option<Limit>,
    /// What caused it to run.
    pub origin: Origin,
}

/// Learns of commands that run inside others, for statistics, logs and monitors.
pub trait Observer {
    /// The first of several commands begins now. Time before this moment is not part of any of them.
    fn begins(&self) {}

    /// Whether the result of the running script will be discarded, so that it should stop.
    fn discards_script(&self) -> bool {
        false
    }

    /// Called before and after each long wait for a partition, if the command may yield. Returns the current moment if the
    /// command continues.
    fn resume_after_wait(&self) -> Option<Moment> {
        None
    }

    /// Called once a write that may yield has its locks. Returns whether it must yield, because its client was killed or paused
    /// since it was admitted.
    fn holds_back(&self) -> bool {
        false
    }

    /// Whether it may learn of commands that are undone and then run again.
    fn allows_second_attempt(&self) -> bool {
        false
    }

    /// Gets each command that is about to run on copies. Returns its outcome if it has run in another way.
    fn relay(&self, _call: &mut Call<'_>, _resolved: Resolved) -> Option<Result<Flow, Error>> {
        None
    }

    /// A command has run.
    fn ran(&self, inner: &Inner<'_>);

    /// A command that a script called was refused with `error`. Statistics count it; other observers ignore it.
    fn refused(&self, _args: &Args<'_>, _error: &str) {}

    /// A command, nested or not, has deleted databases or a bucket as `user`. `time` is that of its journal record.
    fn deleted(&self, _what: &Deleted, _user: &[u8], _time: TimeMs) {}

    /// A script has called an administrative command, and that is not undone.
    fn audited(&self, _change: &ScriptChange) {}
}

/// An administrative command that a script has called.
pub struct ScriptChange {
    /// Its row.
    pub resolved: Resolved,
    /// Its arguments, as the only command.
    pub command: ArgsQueue,
    /// The name of the user.
    pub user: Vec<u8>,
    /// The protocol of the client.
    pub protocol_name: &'static str,
    /// How it has ended.
    pub end: ChangeEnd,
}

/// How a [`ScriptChange`] has ended. The bytes are the text of its error reply.
pub enum ChangeEnd {
    /// It has succeeded.
    Done,
    /// The user lacks the permission. As in Redis, the reply's code does not show that.
    Denied(Vec<u8>),
    /// It has another error.
    Failed(Vec<u8>),
}

/// What a command has deleted as a whole.
#[derive(Clone, Debug)]
pub enum Deleted {
    /// The keys of all databases.
    All,
    /// The keys of one database.
    Database(DbId),
    /// A bucket.
    Bucket(Vec<u8>),
}

/// Ignores everything.
impl Observer for () {
    fn ran(&self, _inner: &Inner<'_>) {}
}
