//! How an attempt to run a command can end: with a verdict on its reply, or with a reason to run it again.

use crate::types::error::Error;
use keyspace::Spilled;
use keyspace::shard::key_set::KeySet;

/// Whether a command's reply is an error, and which command failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The reply is not an error.
    Answered,
    /// The command itself failed.
    Refused,
    /// A command that its script called failed, and the script returned that error. The [`Observer`](crate::context::observer::Observer) has counted it
    /// already.
    Relayed,
}

impl Verdict {
    /// The verdict that a reply shows by itself.
    pub fn of_reply(reply: &[u8]) -> Verdict {
        if reply.starts_with(b"-") { Verdict::Refused } else { Verdict::Answered }
    }

    /// The verdict on a command that was refused for this.
    pub(crate) fn of(error: &Error) -> Verdict {
        if matches!(error, Error::Relayed(_)) { Verdict::Relayed } else { Verdict::Refused }
    }

    /// Whether the reply is an error.
    pub fn is_error(self) -> bool {
        self != Verdict::Answered
    }
}

/// Why a command must run again.
#[derive(Debug)]
pub enum Retry {
    /// These values must be read first.
    Fetch(Vec<Spilled>),
    /// A damaged value must be repaired first.
    Repair,
    /// It needs all partitions. It can run at once.
    LockAll,
    /// It must wait long for a partition, or was [held back](crate::context::observer::Observer::holds_back). It can try again, unless its client has given up.
    Yielded,
    /// Its large bodies must be written to files first.
    Stage,
    /// A transaction over several shards has locked some of these keys. The command needs this kind of pass.
    AwaitLocks(KeySet, keyspace::shard::locks::Mode),
    /// Its script has used a key outside its slots, so it must run as a transaction over several slots.
    Strayed,
    /// Another node of the cluster leads, or none does now.
    NotLeader,
    /// The keys belong to another shard.
    OtherShard,
}
