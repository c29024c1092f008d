//! What a row says about routing in a cluster: which node runs the command, which data it uses, and how it reaches its shards.
//!
//! A command with keys needs only [`Route::DEFAULT`]: it runs on the leader of the shard that has them. Other commands set a
//! route in their row:
//!
//! | command | route |
//! |---|---|
//! | INFO | `Route::NODE_REPORT` |
//! | DBSIZE | `Route::dispatch(Dispatch::WholeDatabase(Merge::Sum))` |
//! | MGET | `Route::DIVIDED` |
//! | FLUSHALL | `Route::data(Data::Everywhere)` |
//!
//! Deliberately not here: the footprint of given arguments (`footprint.rs`), and the router (`service::executor::route`).
//!
//! Invariant: the router decides by the row, never by the name of a command. A subcommand does not inherit its parent's route.

use base::DbId;

/// How a cluster routes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The node that runs a server or connection command that uses no data. All other commands run on a leader.
    pub node: Placement,
    /// The data that it uses.
    pub data: Data,
    /// How it reaches its shards.
    pub dispatch: Dispatch,
    /// What it does with state that the client's node keeps.
    pub state: State,
}

impl Route {
    /// On the shard that has its keys. A server or connection command that uses no data changes the client's first node.
    pub const DEFAULT: Route =
        Route { node: Placement::NodeChange, data: Data::Keys, dispatch: Dispatch::OneShard, state: State::None };
    /// See [`Placement::NodeReport`].
    pub const NODE_REPORT: Route = Route { node: Placement::NodeReport, ..Route::DEFAULT };
    /// See [`Placement::Anywhere`].
    pub const ANYWHERE: Route = Route { node: Placement::Anywhere, ..Route::DEFAULT };
    /// See [`Placement::Leader`].
    pub const LEADER: Route = Route { node: Placement::Leader, ..Route::DEFAULT };
    /// See [`Dispatch::Divided`].
    pub const DIVIDED: Route = Route::dispatch(Dispatch::Divided { option: None });

    /// The default route with other data.
    pub const fn data(data: Data) -> Route {
        Route { data, ..Route::DEFAULT }
    }

    /// The default route with another dispatch.
    pub const fn dispatch(dispatch: Dispatch) -> Route {
        Route { dispatch, ..Route::DEFAULT }
    }

    /// The default route with another state.
    pub const fn state(state: State) -> Route {
        Route { state, ..Route::DEFAULT }
    }
}

/// The data that a command uses. Its [`Footprint`](crate::context::footprint::Footprint) is computed from this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    /// Its keys in the selected database. If it has none, but has the flag `READONLY` or `WRITE`, the whole database.
    Keys,
    /// As `Keys`, and the whole database if BY or GET has a pattern.
    KeysAndPatterns,
    /// As `Keys`, whichever database is selected.
    InDatabase {
        /// The database of its keys.
        db: DbId,
        /// Another database that it uses.
        also: Option<DbId>,
    },
    /// As `Keys`, for AMQP or gearman. Their clients need all queues on one node, so the database must not be spread.
    Broker,
    /// One slot of the selected database. A cluster client is not redirected to its leader, as in Redis.
    Slot {
        /// The position of the slot's number.
        at: u8,
    },
    /// Blobs or access keys, which are in shard 0.
    Main,
    /// Data that every shard has. Each shard runs the command.
    Everywhere,
    /// None, whatever its flags and arguments say.
    Nothing,
}

/// How a command reaches its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dispatch {
    /// To the shard that has its data. With several slots of a spread database, it runs on copies (`across.rs`).
    OneShard,
    /// As `OneShard`, but never in one call with other commands of a pipeline.
    Alone,
    /// As `Alone`. The shard's leader then watches the keys for the connection.
    Watch,
    /// As `OneShard`. With BLOCK, each ID `$` is resolved once, so that a repeated call misses no entry.
    StreamRead,
    /// As `OneShard`. With several slots, it reads each stream that has entries for its group.
    GroupRead,
    /// As `OneShard`. With several slots, it takes from the first key that has something.
    FirstReady,
    /// As `OneShard`. Between two slots, it is a pop and a push.
    ListMove,
    /// As `OneShard`. Between two slots, it is SREM and SADD.
    SetMove,
    /// Each shard gets its own keys, with their values. Integer replies are added, and arrays keep the order of the keys.
    Divided {
        /// A keyword, in upper case, that may follow the keys with one operand. Every shard gets both.
        option: Option<&'static str>,
    },
    /// To each shard of a spread database.
    WholeDatabase(Merge),
    /// To the shard of a spread database that has the partition of its cursor.
    Cursor(Cursor),
    /// To one shard of a spread database after the other, until the page of HUSTDB ITEMS is full.
    Pages,
    /// It uses no data, and goes to each shard of the selected database.
    SelectedShards(Merge),
    /// It uses no data, and goes to each shard in which the connection may have written. The smallest counts are the reply.
    WrittenShards,
    /// It uses no data, and goes to each shard of the cluster. Only for the group `Scripting`.
    AllShards(Merge),
    /// It uses channels. The leader of shard 0 has them, whichever database is selected.
    Channels,
    /// As `Channels`, but the selected database's shard for the slot of the first argument runs it.
    ShardChannel,
    /// It manages the cluster. A protocol that never forwards connections sends it to the leader of shard 0.
    ClusterLeader,
}

/// How the replies of several shards become one. Except with `Any`, the first error is the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// They are all the same.
    Same,
    /// As `Same`, but shards without a leader are left out. They lose their scripts with a new leader anyway.
    Reachable,
    /// Any that is no error, of the shards with a leader. One about a running script is preferred.
    Any,
    /// A random one that is not null.
    Random,
    /// The sum of the numbers.
    Sum,
    /// The smallest number, or the smallest in each position of an array.
    Least,
    /// All elements.
    Joined,
    /// The sums of MEMORY PREFIXES.
    Prefixes,
    /// The totals and the tables of HUSTDB TABLES.
    Tables,
    /// The results of a command on a search index; see [`search::shards`].
    Search(search::Verb),
    /// No shard is asked, because the node that has merged an aggregation has its cursor.
    Cursor {
        /// The command reads the cursor, instead of deleting it.
        is_read: bool,
    },
}

/// The cursor of a command that iterates over a database. The command replies with the next cursor and an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Its position among the arguments.
    pub at: u8,
    /// Whether the client may leave it out to begin an iteration.
    pub is_optional: bool,
    /// A keyword, in upper case, with which one command completes the iteration.
    pub until_done: Option<&'static str>,
    /// Whether a cluster client iterates on every master. It then gets only the shards that its node leads.
    pub is_per_master: bool,
}

impl Cursor {
    /// A required cursor at this position.
    pub const fn at(at: u8) -> Cursor {
        Cursor { at, is_optional: false, until_done: None, is_per_master: false }
    }
}

/// What a command does with state that the client's node keeps, while other nodes run the client's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Nothing that the router must know of.
    None,
    /// Reads or changes the connections of a node, so a transaction for another shard cannot contain it.
    Clients,
    /// Sets how the connection tracks keys. With BCAST, every shard must relay its changes first.
    Tracking,
    /// Changes or counts subscriptions to shard channels, which any node can serve.
    ShardSubscriptions,
    /// Selects the database in its first argument.
    Select,
    /// Begins or ends a transaction.
    Transaction,
    /// Forgets the watched keys.
    Unwatch,
    /// Ends the transaction, forgets the watched keys, and resets the modes and the login.
    Reset,
    /// Logs in.
    Login,
    /// Sets modes of the connection, and logs in if it has the keyword AUTH.
    Handshake,
    /// Turns the connection into a stream of the first node's commands.
    Monitor,
    /// Sends the text of a script, which other shards may need later.
    ScriptText {
        /// The position of the text.
        at: u8,
    },
    /// Runs the script whose SHA-1 digest is its first argument. A shard that lacks the script asks for its text.
    ScriptDigest,
    /// Forgets all scripts.
    ScriptFlush,
}

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// On the leader: it uses data, or state that only the leader has, such as scripts, channels and blocked clients.
    Leader,
    /// On the node that serves the connection at the moment. If it needs the leader, its handler says so.
    Anywhere,
    /// On the first node, which it describes. In a transaction or a script, it runs on the leader with the other commands.
    NodeReport,
    /// On the first node, whose state or logins it changes. A forwarded transaction refuses it, and so does every script.
    NodeChange,
}

impl Placement {
    /// Whether the first node runs the command.
    #[inline]
    pub fn is_first_node(self) -> bool {
        matches!(self, Placement::NodeReport | Placement::NodeChange)
    }
}
