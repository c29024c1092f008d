//! The state of a connection between two commands: its user, database, protocol, name and modes.
//!
//! Deliberately not here: its socket, buffers and counters, which the server keeps.

use crate::context::credit::Credit;
use crate::context::spec::Spec;
use crate::context::transaction::Transaction;
use crate::context::users::quotas::ConnectionSlot;
use crate::context::users::{Account, Users};
use crate::context::waiter::Waiter;
use crate::script_cache::debugging::DebugMode;
use crate::types::attributes::{Flags, Scope};
use crate::types::error::{Error, discarded};
use crate::types::level::Level;
use base::DbId;
use keyspace::Needs;
use std::sync::{Arc, Weak};
use wire::reply::Protocol;

/// Which replies a connection wants (CLIENT REPLY).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    On,
    /// None.
    Off,
    /// Not the next one.
    SkipNext,
    /// Not the reply to the current command, unless that command changes the mode.
    Skipping,
}

/// For which of its reads a connection wants invalidation messages (CLIENT TRACKING).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// All.
    All,
    /// By prefix of the key, whatever it reads.
    ByPrefix,
    /// Those after CLIENT CACHING YES.
    OptIn {
        /// CLIENT CACHING YES was called.
        is_given: bool,
    },
    /// All but those after CLIENT CACHING NO.
    OptOut {
        /// CLIENT CACHING NO was called.
        is_given: bool,
    },
}

impl Caching {
    /// Whether keys that are read now are tracked.
    pub fn caches(self) -> bool {
        match self {
            Caching::All => true,
            Caching::ByPrefix => false,
            Caching::OptIn { is_given } => is_given,
            Caching::OptOut { is_given } => !is_given,
        }
    }

    /// The mode after the command that CLIENT CACHING applied to.
    #[must_use]
    pub fn forgetting(self) -> Caching {
        match self {
            Caching::OptIn { .. } => Caching::OptIn { is_given: false },
            Caching::OptOut { .. } => Caching::OptOut { is_given: false },
            other => other,
        }
    }
}

/// The S3 request for which a session runs commands.
#[derive(Clone, Debug)]
pub struct S3Request {
    /// The user that sent it, or `None` if it is anonymous. The session's user may be the server.
    pub user: Option<Arc<Account>>,
    /// The name of the operation, such as `PutObject`.
    pub operation: String,
    /// Its `x-amz-request-id`.
    pub id: String,
}

/// The state that a connection keeps between commands.
#[derive(Clone, Debug)]
pub struct Session {
    /// The connection's number, never used twice.
    pub id: u64,
    /// Its connection, if it has one.
    pub connection: Option<Weak<dyn crate::context::host::Connection>>,
    /// The client's node, if that is another one, and the client may wait here.
    pub client_node: Option<Arc<crate::context::waiter::ClientNode>>,
    /// The selected database.
    pub db: DbId,
    /// RESP2 or RESP3.
    pub protocol: Protocol,
    /// The protocol of the client, as the log names it: `resp`, `http`, `s3` and so on.
    pub protocol_name: &'static str,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: Vec<u8>,
    /// CLIENT SETINFO LIB-VER.
    pub lib_version: Vec<u8>,
    /// The user that is logged in. Before AUTH, the default user.
    pub user: Arc<Account>,
    /// Whether AUTH succeeded or is not required.
    pub is_authenticated: bool,
    /// The connection must not become the default user without a password, even if this node would allow that. Set if
    /// it was forwarded by a node that would not.
    pub needs_password: bool,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE: it sees expired keys while `import-mode` keeps them.
    pub imports: bool,
    /// The commands come from the primary that this server follows.
    pub is_primary: bool,
    /// A command of the primary is refused if its result here may differ, as by the dialect of JSON.
    pub is_exact: bool,
    /// How many commands and transactions have begun, so that each gets its own random numbers.
    pub begun_count: u64,
    /// Its writes are replicated, or move data that is already stored, so `database-bytes` does not refuse them.
    pub ignores_database_quota: bool,
    /// Counts the connection toward `user-connections`.
    pub slot: ConnectionSlot,
    /// Whether AUTH takes the slot. Protocols other than RESP take it themselves.
    pub takes_slot_at_login: bool,
    /// CLIENT CAPA REDIRECT.
    pub redirects: bool,
    /// It has sent SELECT, which clients of Redis Cluster never do, or it is otherwise known not to be such a client.
    pub has_selected: bool,
    /// Another node has served it before, so this one does not know in which shards it has written.
    pub has_moved: bool,
    /// READONLY.
    pub readonly: bool,
    /// The client has introduced itself as a Redis replica, so SYNC is refused.
    pub replica: Option<crate::views::role::ReplicaProfile>,
    /// LEVEL.
    pub level: Level,
    /// How many times nodes of the cluster have handed this connection over.
    pub hops: u8,
    /// The client connected to another node, which runs its [commands about a node](crate::context::placement).
    pub has_first_node: bool,
    /// What goes along while the connection is handed off to the leader, or returns from there.
    pub handoff: Option<Arc<[u8]>>,
    /// MONITOR: the connection is shown the commands of all clients.
    pub monitors: bool,
    /// Number of channels and patterns it has subscribed to.
    pub subscription_count: usize,
    /// In a call, the subscriptions that its client has on another node.
    pub copied_subscriptions: Option<Box<crate::messages::copied::CopiedSubscriptions>>,
    /// It has published or changed subscriptions, and its replies must wait until other nodes know that.
    pub has_unsent_messages: bool,
    /// The [number](keyspace::shard::events::Message::number) of the message that the current command publishes.
    pub message_number: u64,
    /// The shard channels to which it subscribes again once it has been forwarded.
    pub suspended_channels: Vec<Arc<[u8]>>,
    /// CLIENT TRACKING: for which reads it wants invalidation messages.
    pub caching: Option<Caching>,
    /// CLIENT TRACKING NOLOOP: no messages about its own changes.
    pub caches_no_loop: bool,
    /// CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// End of the last batch that this connection wrote. WAIT and WAITAOF wait for it.
    pub written: journal::Position,
    /// The version of that batch, if it changed only one partition.
    pub written_version: base::Version,
    /// The furthest journal position that its replies have revealed.
    pub revealed: journal::Position,
    /// SCRIPT DEBUG: its scripts are run under a debugger.
    pub debugs: Option<DebugMode>,
    /// MULTI and WATCH; `None` while neither is in use.
    pub transaction: Option<Box<Transaction>>,
    /// Set while a command that waited for a key runs again.
    pub waiter: Option<Arc<Waiter>>,
    /// Set while a call runs whose writes leave receipts.
    pub receipts: Option<Box<crate::context::receipts::Receipts>>,
    /// The limits of the AMQP consumer for which AMQP TAKE runs.
    pub credit: Option<Arc<Credit>>,
    /// Set by the S3 API, which evaluates bucket policies itself.
    pub s3_request: Option<Box<S3Request>>,
    /// `address:port` of the client. Use [`Session::client_ip`], because a remote client has none here.
    pub address: Option<Arc<str>>,
    /// Whether the client has connected to a TLS port.
    pub is_secure: bool,
    /// The share that a command for many shards is meant for.
    pub expected_share: Option<keyspace::Share>,
    /// Commands that take elements, jobs or entries only report whether they could. If so, they reply OK, or with the element
    /// that they would move. If they would block but may not, they reply with their timeout in milliseconds.
    pub probes: bool,
    /// A script that uses a key outside its slots ends with [`Retry::Strayed`](crate::types::outcome::Retry::Strayed) instead of an error.
    pub may_stray: bool,
    /// What the current pipeline has written during a trial.
    pub pipeline_writes: PipelineWrites,
    /// Whether the caller can finish replies that come in slices ([`Flow::Begun`](crate::Flow::Begun)). Otherwise
    /// replies are written whole.
    pub takes_slices: bool,
    /// Whether the caller passes replies on without parsing them. Only then may a string come in slices.
    pub takes_string_slices: bool,
}

/// The slots to which a pipeline has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PipelineWrites {
    /// None.
    None,
    /// This one.
    Slot(u16),
    /// More than one.
    Several,
}

impl Session {
    /// A connection that has just been accepted.
    pub fn new(id: u64, users: &Users) -> Self {
        Session {
            id,
            connection: None,
            client_node: None,
            db: DbId(0),
            protocol: Protocol::Resp2,
            name: Vec::new(),
            protocol_name: "resp",
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            user: Arc::clone(users.default()),
            is_authenticated: users.default_is_open(),
            needs_password: false,
            no_evict: false,
            no_touch: false,
            imports: false,
            is_primary: false,
            is_exact: false,
            begun_count: 0,
            ignores_database_quota: false,
            slot: ConnectionSlot::default(),
            takes_slot_at_login: true,
            redirects: false,
            has_selected: false,
            has_moved: false,
            readonly: false,
            replica: None,
            level: Level::default(),
            hops: 0,
            has_first_node: false,
            handoff: None,
            monitors: false,
            subscription_count: 0,
            copied_subscriptions: None,
            has_unsent_messages: false,
            message_number: 0,
            suspended_channels: Vec::new(),
            caching: None,
            debugs: None,
            caches_no_loop: false,
            reply_mode: ReplyMode::On,
            written: journal::Position::ZERO,
            written_version: base::Version(0),
            revealed: journal::Position::ZERO,
            transaction: None,
            waiter: None,
            receipts: None,
            credit: None,
            s3_request: None,
            address: None,
            is_secure: false,
            expected_share: None,
            probes: false,
            may_stray: false,
            pipeline_writes: PipelineWrites::None,
            takes_slices: false,
            takes_string_slices: false,
        }
    }

    /// Whether this connection may act as the default user without logging in.
    pub fn may_skip_login(&self, users: &Users) -> bool {
        !self.needs_password && users.default_is_open()
    }

    /// The IP address of the client. `None` for a Unix socket, and for the server's own work.
    pub fn client_ip(&self, host: &dyn crate::Host) -> Option<std::net::IpAddr> {
        let address: std::net::SocketAddr = match &self.address {
            Some(address) => address.parse().ok()?,
            None => host.clients().view(self.id)?.address.parse().ok()?,
        };
        Some(address.ip())
    }

    /// Restores the state of a new connection (RESET).
    pub fn reset(&mut self, users: &Users) {
        *self = Session {
            client_node: self.client_node.take(),
            hops: self.hops,
            has_first_node: self.has_first_node,
            needs_password: self.needs_password,
            address: self.address.take(),
            is_secure: self.is_secure,
            is_authenticated: self.may_skip_login(users),
            written: self.written,
            revealed: self.revealed,
            takes_slices: self.takes_slices,
            takes_string_slices: self.takes_string_slices,
            protocol_name: self.protocol_name,
            lib_name: std::mem::take(&mut self.lib_name),
            lib_version: std::mem::take(&mut self.lib_version),
            ..Session::new(self.id, users)
        };
    }

    /// A command was refused before it ran. EXEC will therefore refuse the open transaction.
    #[cold]
    pub fn refused(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.abort();
        }
    }

    /// The reply to a command that is refused with `error`. EXEC also discards the queued commands.
    #[cold]
    pub fn turn_away(&mut self, spec: &Spec, error: Error) -> Error {
        if spec.scope != Scope::Queued {
            return error;
        }
        self.transaction = None;
        discarded(&error)
    }

    /// The flags that decide whether a command may run. For EXEC they include those of the queued commands.
    #[inline]
    pub fn flags_of(&self, spec: &Spec) -> Flags {
        match &self.transaction {
            Some(transaction) if spec.scope == Scope::Queued => spec.flags | transaction.flags(),
            _ => spec.flags,
        }
    }

    /// Which nodes a command with these flags can run on. After READONLY, any member of the cluster serves reads.
    #[inline]
    pub fn needs(&self, flags: Flags) -> Needs {
        let reads_anywhere = match self.level {
            Level::One => true,
            Level::Quorum => self.readonly,
            Level::All | Level::Strong => false,
        };
        let only_reads =
            reads_anywhere && flags.has(Flags::READONLY) && !flags.has(Flags::WRITE) && !flags.has(Flags::RUNS_OTHERS);
        if only_reads { Needs::AnyNode } else { Needs::Leader }
    }

    /// As [`Session::needs`], for closed partitions. Those of a standby admit every command, because its role refuses the writes.
    #[inline]
    pub(crate) fn needs_in(&self, keyspace: &keyspace::Keyspace, flags: Flags) -> Needs {
        if keyspace.is_standby() { Needs::AnyNode } else { self.needs(flags) }
    }

    /// Whether this command would be queued for EXEC.
    #[inline]
    pub fn queues(&self, spec: &Spec) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.is_open()) && !spec.flags.has(Flags::UNQUEUED)
    }

    /// Ends the effect of CLIENT CACHING, unless it applies to a transaction that is now open.
    #[cold]
    pub fn forget_caching(&mut self) {
        if !self.transaction.as_ref().is_some_and(|transaction| transaction.is_open()) {
            self.caching = self.caching.map(Caching::forgetting);
        }
    }

    /// Whether it may only run the commands of subscribers. RESP2 cannot tell other replies from messages.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.subscription_count != 0 && self.protocol == Protocol::Resp2
    }

    /// Must be called before each command.
    #[inline]
    pub fn begin_reply(&mut self) {
        if self.reply_mode == ReplyMode::SkipNext {
            self.reply_mode = ReplyMode::Skipping;
        }
    }

    /// Whether every reply is sent, as without CLIENT REPLY. Then [`Session::begin_reply`] and [`Session::end_reply`] need not
    /// be called.
    #[inline]
    pub fn is_replied_to(&self) -> bool {
        self.reply_mode == ReplyMode::On
    }

    /// Must be called after each command. Returns whether its reply is sent.
    #[inline]
    pub fn end_reply(&mut self) -> bool {
        match self.reply_mode {
            ReplyMode::On | ReplyMode::SkipNext => true,
            ReplyMode::Off => false,
            ReplyMode::Skipping => {
                self.reply_mode = ReplyMode::On;
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::few_rows::table;

    /// Runs a command that sets the mode to `change`, if given. Returns whether its reply is sent.
    fn run(session: &mut Session, change: Option<ReplyMode>) -> bool {
        session.begin_reply();
        session.reply_mode = change.unwrap_or(session.reply_mode);
        session.end_reply()
    }

    #[test]
    fn skip_silences_one_command_and_off_all_until_on() {
        let mut session = Session::new(1, &Users::new(table(), b""));
        assert!(run(&mut session, None));
        run(&mut session, Some(ReplyMode::SkipNext));
        assert!(!run(&mut session, None));
        assert!(run(&mut session, None));
        run(&mut session, Some(ReplyMode::SkipNext));
        assert!(run(&mut session, Some(ReplyMode::On)), "REPLY ON is answered, skipped or not");
        assert!(run(&mut session, None));
        assert!(!run(&mut session, Some(ReplyMode::Off)));
        assert!(!run(&mut session, None));
        assert!(run(&mut session, Some(ReplyMode::On)));
    }
}
