//! What a command's handler receives, and what it can ask the connection to do next.

use crate::context::footprint::Footprint;
use crate::context::host::{Host, Unblock};
use crate::context::observer::Observer;
use crate::context::session::Session;
use crate::context::slices::Begun;
use crate::context::state::{CommandState, Locking};
use crate::context::table::Table;
use crate::context::waiter::Waiter;
use crate::script_cache::debugging::Debugging;
use crate::types::error::Error;
use crate::types::level::Level;
use crate::types::mode::Mode;
use crate::views::cluster::ClusterChange;
use crate::views::migration::Migration;
use base::TimeMs;
use base::number::parse_i64;
use journal::Position;
use keyspace::{Event, Shortage, Tx};
use std::path::PathBuf;
use std::sync::Arc;
use wire::args::Args;
use wire::reply::Reply;

/// A handler. It reads its arguments, looks at keys, changes them last, and writes exactly one reply, or returns
/// the error to reply with. It may be run anew from the start as long as it changed nothing (`Error::Spilled`).
pub type Handler = fn(&mut Call<'_>) -> Result<Flow, Error>;

/// What the connection does after a command.
#[derive(Debug)]
pub enum Flow {
    /// The connection continues.
    Done,
    /// The connection closes once the reply is sent.
    Close,
    /// The replies are pushes, which no CLIENT REPLY holds back.
    Subscribed,
    /// As `Subscribed`, but messages that already wait are sent before the replies.
    Unsubscribed,
    /// The reply is known only later, and the handler has written nothing. The connection waits first.
    Await(Await),
    /// The reply has begun. The rest follows in slices, and other commands run between them.
    Begun(Box<Begun>),
}

/// What a connection may wait for.
#[derive(Debug, Clone, PartialEq)]
pub enum Await {
    /// Everything this connection wrote is durable here (WAITAOF): `[local, replicas]` is the reply.
    Durable {
        /// How many local copies are asked for (0 or 1).
        local_count: i64,
        /// How many replicas are asked for.
        replica_count: i64,
        /// Milliseconds to wait; 0 is for ever.
        timeout_ms: u64,
    },
    /// Replicas have the connection's writes (WAIT): their number is the reply.
    Replicas {
        /// How many are asked for.
        replica_count: i64,
        /// Milliseconds to wait; 0 is for ever.
        timeout_ms: u64,
    },
    /// One of the keys may now have what the command asked for. The client that changed it runs the waiting command
    /// again and hands the reply over. If the time limit passes first, the reply is the null array.
    Keys(Arc<Waiter>),
    /// A checkpoint of everything is durable (SAVE): +OK.
    Checkpoint,
    /// A backup is complete in a new folder (BACKUP): the folder and its size are the reply.
    Backup {
        /// The directory or URL that gets the folder.
        target: PathBuf,
        /// Retention never removes it.
        is_kept: bool,
    },
    /// The site has its new role (PROMOTE, DEMOTE).
    Site(crate::views::role::SiteChange),
    /// The keys have moved to another server (MIGRATE): +OK.
    Migration(Box<Migration>),
    /// An RDB file with all keys has been sent (SYNC). Then the connection closes.
    Snapshot,
    /// The leader serves the connection itself, so that it keeps what the client has said (REPLCONF): +OK.
    OnLeader,
    /// A replica gets all committed changes (PSYNC), until the connection closes.
    Replica(Box<crate::views::role::ReplicaRequest>),
    /// The node that has a connection has ended its wait (CLIENT UNBLOCK): the reply is 1 if it was waiting, and otherwise 0.
    Unblock(u64, Unblock),
    /// Time passes (DEBUG SLEEP): +OK.
    Sleep {
        /// Milliseconds.
        duration_ms: u64,
    },
    /// The client steps through a script. It receives nothing else until the script has replied; then the connection
    /// closes.
    Debug(Box<Debugging>),
    /// All members of a cluster with several shards have a new role (REPLICAOF): its status is the reply.
    Role {
        /// The host and the port to follow, or `None` for a promotion.
        primary: Option<Box<(String, u16)>>,
        /// The command has REPLACE or FORCE.
        is_forced: bool,
    },
    /// The leader of the cluster must run this command. The connection passes the client on.
    Leader,
    /// The rest of the arguments, from the third on, is a command to run at this level.
    AtLevel(Level),
    /// The cluster has changed (CLUSTER FORGET, CLUSTER FAILOVER, CLUSTER UPGRADE): +OK.
    Cluster(ClusterChange),
    /// The placement of the blob files is known (CLUSTER BLOBS).
    ClusterBlobs,
    /// The catalog has changed, and all ALIVE members know it (ACL SETUSER, …).
    Catalog(Box<crate::catalog::edit::Edit>),
    /// The other members have said whether they support the pending features (CLUSTER FEATURES).
    ClusterFeatures,
    /// The result of a comparison of the members is known (CLUSTER VERIFY, CLUSTER LASTVERIFY).
    ClusterVerify {
        /// Run a new comparison instead of returning the last result.
        runs_now: bool,
    },
    /// This follower has become the leader (CLUSTER FAILOVER): +OK.
    Promotion {
        /// The command in RESP that asks the leader to transfer the leadership to this member.
        request: Vec<u8>,
        /// If there is no reachable leader, wait for an election instead of failing.
        is_forced: bool,
    },
    /// The server stops (SHUTDOWN).
    Shutdown {
        /// Write a checkpoint first.
        checkpoint: bool,
    },
}

impl Await {
    /// Whether a follower must forward the whole connection, instead of the command.
    pub fn needs_connection(&self) -> bool {
        matches!(self, Await::Snapshot | Await::OnLeader | Await::Replica(_))
    }
}

/// The context of one command execution: its arguments, its transaction, its session and its reply.
pub struct Call<'c> {
    /// The arguments; 0 is the command's name.
    pub args: Args<'c>,
    /// Where the reply goes.
    pub reply: Reply<'c>,
    /// The keys.
    pub tx: Tx<'c>,
    /// The connection.
    pub session: &'c mut Session,
    /// Every command there is.
    pub table: &'static Table,
    /// The node.
    pub host: &'c dyn Host,
    /// Learns of the commands that this one runs.
    pub observer: &'c dyn Observer,
    /// Whether the handler may return [`Flow::Await`] and [`Flow::Begun`]. Inside MULTI and scripts it may not: a
    /// command that would wait answers at once, as if its time limit had passed, and replies are written whole. A
    /// handler that asks to wait nevertheless replies with the null array.
    pub may_wait: bool,
    /// Set while commands that may use more memory or disk are refused.
    pub refuse_growth: Option<Shortage>,
    /// Set by a handler whose reply reveals only what the journal has before this position, so that it need not wait for
    /// the command's own changes: a loss of power may undo them.
    pub reveals: Option<Position>,
    pub(crate) mode: Mode,
    /// What the command or transaction has declared. It is set only while the keyspace checks its share.
    pub(crate) footprint: Footprint,
    pub(crate) state: Option<Box<CommandState>>,
}

impl<'c> Call<'c> {
    /// Argument `index`, which the arity promises.
    #[inline]
    pub fn arg(&self, index: usize) -> &'c [u8] {
        self.args.at(index)
    }

    /// What is kept until the command ends, even if it runs again.
    #[inline]
    pub fn state(&mut self) -> &mut CommandState {
        self.state.get_or_insert_default()
    }

    /// Stops a command that has changed nothing. It runs again with all partitions locked.
    pub fn retry_with_all_locks(&mut self) -> Error {
        self.state().locking = Locking::All;
        Error::Spilled
    }

    /// Stops a command that has changed nothing. It runs again without locks.
    pub fn retry_without_locks(&mut self) -> Error {
        self.state().locking = Locking::None;
        Error::Spilled
    }

    /// Number of arguments, the name included.
    #[inline]
    pub fn arg_count(&self) -> usize {
        self.args.count()
    }

    /// Argument `index` as an integer.
    #[inline]
    pub fn integer(&self, index: usize) -> Result<i64, Error> {
        parse_i64(self.arg(index)).ok_or(Error::NotInteger)
    }

    /// Argument `index` as a float.
    pub fn float(&self, index: usize) -> Result<f64, Error> {
        base::number::parse_f64(self.arg(index)).ok_or(Error::NotFloat)
    }

    /// Whether argument `index` is this word, in any case. `word` is upper case.
    #[inline]
    pub fn is_word(&self, index: usize, word: &str) -> bool {
        self.arg(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Publishes a keyspace event about `key`, after the change; see [`Tx::notify`].
    #[inline]
    pub fn notify(&mut self, event: Event, name: &'static str, key: &[u8]) {
        self.tx.notify(event, name, key);
    }

    /// Publishes that the key was removed, if it went with its last element.
    pub fn notify_if_gone(&mut self, key: &[u8]) {
        if self.tx.wants_event(Event::Generic) && self.tx.peek(key).is_none() {
            self.notify(Event::Generic, "del", key);
        }
    }

    /// The time of the command.
    pub fn now(&self) -> TimeMs {
        self.tx.now()
    }

    /// Keys and fields that expire at or before this time count as absent.
    pub fn expiry_cutoff(&self) -> TimeMs {
        self.tx.expiry_cutoff()
    }

    /// As [`Call::expiry_cutoff`], for commands that only count keys or fields. While expired ones are kept, they
    /// count.
    pub fn horizon_of_counts(&self) -> TimeMs {
        if self.tx.keeps_expired() { TimeMs(0) } else { self.expiry_cutoff() }
    }

    /// Whether something that expires at `at` is removed at once, or not stored in the first place.
    pub fn ends_at_once(&self, at: TimeMs) -> bool {
        at <= self.now() && !self.tx.keeps_expired()
    }
}
