//! The executor: the one place where commands run, whichever protocol they came from.
//!
//! ```text
//! RESP ───────────────► try_execute ─► finished, in nearly all cases
//! HTTP, S3, AMQP, … ──► execute ─┘  └► wait for the leader, a pause, memory, the disk or a key ─► finished
//!
//! replies ─► wait_committed ─► the protocol sends them
//! ```
//!
//! An executor has a session and a buffer of replies, but no socket. Permissions, CLIENT PAUSE, the memory limit,
//! statistics, the slow log and MONITOR apply to every executor, because all share this code.
//!
//! | file | contents |
//! |---|---|
//! | `executor/mode.rs` | where commands run: on this node, or in calls to a leader |
//! | `executor/state.rs` | what an executor remembers of its connection, its request and its command |
//! | `executor/calls.rs` | the API for protocols: one command, or a transaction |
//! | `executor/blocking.rs` | blocking commands that can be cancelled |
//! | `executor/permissions.rs` | permission checks without running a command |
//! | `executor/quotas.rs` | the quotas of users |
//! | `executor/root.rs` | the server's own user |
//! | `executor/commit.rs` | commit tokens, and the wait before replies are sent |
//! | `executor/redo.rs`, `recovery.rs` | remembers the commands that wait for the gate, and repeats those that a failover has undone |
//! | `executor/resolve.rs` | looks commands up for other protocols than RESP |
//! | `executor/run.rs` | runs one command to completion |
//! | `executor/waits.rs` | waits for keys, a pause, memory and the leader |
//! | `executor/abandonment.rs` | drops the commands of a client that has stopped waiting |
//! | `executor/stop.rs` | ends the commands that wait when the node stops |
//! | `executor/fetch.rs` | decides how a command gets its spilled values |
//! | `executor/staging.rs` | writes the large bodies of BLOB PUT to files |
//! | `executor/transfer.rs`, `migrate/`, `replica.rs` | MIGRATE, SYNC and PSYNC |
//! | `executor/level.rs` | consistency levels |
//! | `executor/first_node.rs`, `first_node_call.rs` | commands about a node, on a forwarded connection |
//! | `executor/route.rs` | sends commands to other shards |
//! | `executor/callee.rs` | runs the commands that arrive there |
//! | `executor/participant.rs`, `scratch.rs` | the steps of transactions over several shards that arrive there |
//! | `executor/redirect.rs` | MOVED and REDIRECT |
//! | `executor/observe.rs` | MONITOR, and statistics of nested commands |
//! | `executor/audit.rs` | logs administrative commands with their author |
//! | `executor/pushes.rs` | pub/sub messages for protocols other than RESP |
//!
//! Deliberately not here: what commands mean (`commands`), and sockets (`socket.rs`).
//!
//! Invariant: a protocol sends nothing that depends on a reply before [`Executor::wait_committed`] has returned.

mod abandonment;
mod audit;
mod blocking;
mod callee;
mod calls;
mod commit;
mod fetch;
mod first_node;
pub mod first_node_call;
mod level;
pub mod migrate;
mod mode;
mod observe;
mod participant;
mod permissions;
mod pushes;
mod quotas;
mod recovery;
mod redirect;
mod redo;
mod replica;
mod resolve;
mod root;
mod route;
mod run;
mod scratch;
mod staging;
mod state;
mod stop;
mod transfer;
mod waits;

pub use self::blocking::{Completed, Pending, Started};
pub use self::callee::{Arrived, Link, run_batch, run_call};
pub use self::commit::{CommitError, CommitToken};
pub(crate) use self::mode::{Handoff, Mode};
pub(crate) use self::observe::NestedObserver;
pub use self::permissions::{may, may_with_other_keys, readable_keys};
pub use self::resolve::renamed_refusal;
pub use self::root::root;
pub(crate) use self::run::Progress;
pub(crate) use self::state::DuringPause;
pub use self::waits::Transport;
pub use crate::error::{CallError, ErrorCode, ErrorReply, NO_LEADER, OrEnded};

use self::state::{PerCommand, PerConnection, PerRequest};
use crate::Server;
use base::DbId;
use clients::Client;
use engine::Session;
use engine::host::Clients;
use engine::level::Level;
use engine::run::{Moment, Scratch};
pub use net::future::BoxFuture;
use std::sync::{Arc, Weak};
use wire::reply::Protocol;
use wire::reply_memory::ReplyMemory;

/// Memory that an idle connection keeps for each of its buffers.
pub(crate) const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;

/// For whom an executor runs commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// A RESP client. Earlier replies are sent before a command waits.
    Resp,
    /// A client of another protocol, which translates the replies.
    Protocol,
    /// A client, but independent of its connection. CLIENT KILL does not stop it.
    Detached,
    /// The server itself. As `Detached`, but statistics and MONITOR leave its commands out.
    Maintenance,
    /// A client of any node, whose executor has sent commands to this shard. That executor watches the connection.
    Call,
}

/// Runs commands in one session, and collects their replies.
pub struct Executor {
    /// The replica in which its commands run, unless they are routed.
    pub server: Arc<Server>,
    pub(crate) client: Arc<Client>,
    /// The state of its client.
    pub session: Session,
    /// The replies.
    pub(crate) out: Vec<u8>,
    pub(crate) scratch: Scratch,
    origin: Origin,
    pub(crate) mode: Mode,
    /// Created when the first command is sent to another shard.
    routing: Option<Box<route::Routing>>,
    /// How many times in a row another node has handed the connection back without a reply.
    pub bounces_count: u32,
    pub(crate) connection: PerConnection,
    pub(crate) request: PerRequest,
    pub(crate) command: PerCommand,
}

impl Executor {
    fn with(server: Arc<Server>, client: Arc<Client>, mut session: Session, origin: Origin) -> Executor {
        session.connection = Some(Arc::<Client>::downgrade(&client));
        session.takes_slices = true;
        session.takes_string_slices = origin == Origin::Resp;
        session.takes_slot_at_login = origin == Origin::Resp;
        if origin != Origin::Resp {
            (session.protocol, session.has_selected) = (Protocol::Resp3, true);
        }
        if !matches!(origin, Origin::Resp | Origin::Call) {
            // Their commands run one after the other, so a trial must not count them.
            session.pipeline_writes = engine::session::PipelineWrites::Several;
        }
        let mut scratch = Scratch::default();
        scratch.apart.want(origin == Origin::Resp);
        if matches!(origin, Origin::Resp | Origin::Protocol | Origin::Call) {
            // The others decode a reply, or frame it, and then encode it again.
            scratch.memory =
                ReplyMemory::new(client.memory().reservation(), if origin == Origin::Resp { 0 } else { 2 });
            scratch.memory.has_output_limit = origin != Origin::Call;
        }
        let is_resp = origin == Origin::Resp;
        Executor {
            connection: PerConnection {
                ignores_memory_limit: false,
                during_pause: DuringPause::Waits,
                admission: observe::Admission { pause_count: server.clients.pause_count(), ends_with_kill: is_resp },
                has_unreported_modes: false,
                is_listed: is_resp,
                remote: None,
                is_abandoned: false,
                audited_request: Weak::new(),
            },
            request: PerRequest { collects: is_resp, ..PerRequest::new(server.node.leader_epoch()) },
            command: PerCommand { timer: server.statistics.timer(), ..PerCommand::default() },
            server,
            client,
            session,
            out: Vec::new(),
            scratch,
            origin,
            mode: Mode::Local,
            routing: None,
            bounces_count: 0,
        }
    }

    /// An executor for a RESP connection.
    pub(crate) fn for_resp(server: Arc<Server>, client: Arc<Client>) -> Executor {
        let session = Session::new(client.id(), server.host().users());
        client.set_user(session.is_authenticated.then(|| session.user.name()));
        Executor::with(server, client, session, Origin::Resp)
    }

    /// An executor for a connection of another protocol. Replies are in RESP3. CLIENT LIST shows `protocol` as `lib-name`.
    pub fn new(server: Arc<Server>, client: Arc<Client>, protocol: &'static str) -> Executor {
        let mut session = Session::new(client.id(), server.host().users());
        session.lib_name = protocol.as_bytes().to_vec();
        session.protocol_name = protocol;
        let executor = Executor::with(server, client, session, Origin::Protocol);
        executor.update_registry();
        executor
    }

    /// Notes the client's address and whether it uses TLS, for the conditions of policies and the ports in replies.
    pub(crate) fn note_peer(
        &mut self,
        port: config::Port,
        forwarded: Option<&crate::server::forwarded_client::ForwardedClient>,
    ) {
        if let Some(forwarded) = forwarded {
            forwarded.describe_peer(&mut self.session);
        } else {
            self.session.address = Some(self.client.address().into());
            self.session.is_secure = port.is_tls();
        }
        self.client.set_secure(self.session.is_secure);
    }

    /// An executor with the user and database of `session` that does not depend on that session's connection: it can
    /// run on another task, or after the client has disconnected.
    pub fn for_session(server: &Arc<Server>, session: &Session) -> Executor {
        let mut session = session.clone();
        (session.transaction, session.receipts, session.level) = (None, None, Level::Quorum);
        let client = server.clients.unregistered_at(session.id, session.address.as_deref().unwrap_or_default());
        Executor::with(Arc::clone(server), client, session, Origin::Detached)
    }

    /// As [`Executor::for_session`], for this executor's session.
    #[must_use]
    pub fn detached(&self) -> Executor {
        let executor = Executor::for_session(&self.server, &self.session);
        if self.mode.is_pinned() { executor.pinned() } else { executor }
    }

    /// As [`Executor::detached`], but it follows the leader if this one does.
    #[must_use]
    pub fn detached_with_leader(&self) -> Executor {
        let mut executor = self.detached();
        executor.set_resident(self.is_resident());
        executor
    }

    /// An executor with all permissions, for work that clients cause but need no permission for.
    pub fn privileged(server: &Arc<Server>, db: DbId) -> Executor {
        let mut session = Session::new(0, server.host().users());
        (session.user, session.is_authenticated, session.db) = (Arc::clone(root()), true, db);
        Executor::with(Arc::clone(server), server.clients.unregistered(0), session, Origin::Detached)
    }

    /// As [`Executor::privileged`], for work that no client has caused. Statistics and MONITOR leave it out.
    pub fn maintenance(server: &Arc<Server>, db: DbId) -> Executor {
        let mut executor = Executor { origin: Origin::Maintenance, ..Executor::privileged(server, db) };
        executor.session.ignores_database_quota = true;
        executor
    }

    /// As [`Executor::maintenance`], for the link to a Redis primary. Its commands may write on a replica, and see expired keys.
    pub fn for_primary(server: &Arc<Server>, db: DbId) -> Executor {
        let mut executor = Executor::maintenance(server, db);
        // For the ID 0, shards would keep the replies of transactions, as for a coordinator that has failed.
        (executor.session.id, executor.session.is_primary) = (i64::MAX as u64, true);
        executor
    }

    /// Lets commands write although `maxmemory` or `database-bytes` is reached. Use it only for small writes that clients need
    /// in order to free memory. A full disk still refuses them.
    #[must_use]
    pub fn ignoring_memory_limit(mut self) -> Executor {
        self.session.ignores_database_quota = true;
        self.connection.ignores_memory_limit = true;
        self
    }

    /// Has the leader of shard 0 list this client while it calls there. Large replies then arrive in parts.
    #[must_use]
    pub fn listed_by_leader(mut self) -> Executor {
        self.connection.is_listed = true;
        self
    }

    /// Sets whether [`Executor::execute`] leaves the gate to [`Executor::wait_committed`], so that several commands share a commit.
    /// If this node is deposed meanwhile, their outcome is unknown.
    #[inline]
    pub fn set_defers_gate(&mut self, defers: bool) {
        self.request.defers_gate = defers;
    }

    /// Sets whether a command that CLIENT PAUSE would delay fails with [`ErrorCode::TryAgain`] instead. A caller that must
    /// not wait needs this, because a pause can begin after its own check.
    pub fn set_fails_during_pause(&mut self, fails: bool) {
        self.connection.during_pause = if fails { DuringPause::Fails } else { DuringPause::Waits };
    }

    /// The state that all connections share.
    pub fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// The connection as other connections see it.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// The session: user, database and reply protocol. After changing the user, call [`Executor::update_registry`].
    pub fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    /// How many bytes of commands are received while the client accepts no replies.
    pub fn read_ahead_bytes_max(&self) -> usize {
        if self.session.is_authenticated { self.server.settings.query_bytes_max() } else { 0 }
    }

    /// Whether an empty buffer is freed. One of at most `small_bytes` never is.
    #[inline]
    pub(crate) fn frees(&self, buffer: &Vec<u8>, small_bytes: usize) -> bool {
        small_bytes < buffer.capacity() && (IDLE_BUFFER_BYTES_MAX < buffer.capacity() || self.client.is_frugal())
    }

    /// Makes CLIENT LIST show the session as it is now.
    pub fn update_registry(&self) {
        self.server.clients.update(&self.session);
    }

    /// Whether the connection may stay, now that it has tried to log in; see [`Server::claim_slot`].
    #[inline]
    pub fn has_slot(&self) -> bool {
        !self.client.is_provisional()
            || self.server.claim_slot(&self.client, self.session.is_authenticated.then_some(&self.session.user))
    }

    /// Restores the user that new connections have.
    pub fn log_out(&mut self) {
        let users = self.server.host().users();
        let changed = self.session.user.name() != users.default().name();
        self.session.is_authenticated = self.session.may_skip_login(users);
        self.session.user = Arc::clone(users.default());
        self.request.credentials = None;
        if changed {
            self.update_registry();
        }
    }

    /// Whether commands are queued for EXEC.
    #[inline]
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.session.transaction.as_ref().is_some_and(|transaction| transaction.is_open())
    }

    /// Whether no connection depends on this executor, so that nothing else notices a change of leader for it.
    fn is_detached(&self) -> bool {
        matches!(self.origin, Origin::Detached | Origin::Maintenance | Origin::Call)
    }

    /// Whether the executor itself ends a wait when this node stops leading. Otherwise its connection is closed then.
    fn watches_epoch(&self) -> bool {
        self.origin == Origin::Call || self.is_resident()
    }

    /// The time and the limits for the next command.
    #[inline]
    fn moment(&self) -> Moment {
        Self::moment_of(&self.server, self.connection.ignores_memory_limit)
    }

    #[inline]
    fn moment_of(server: &Server, ignores_memory_limit: bool) -> Moment {
        let mut moment = server.node.moment();
        if ignores_memory_limit {
            moment.accounts_memory = false;
            moment.refuse_growth.take_if(|shortage| shortage.is_of_memory());
        }
        moment
    }
}
