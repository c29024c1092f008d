//! Calls: commands that a client's node has the leader of a shard run.
//!
//! ```text
//! call     shard client address user db level flags share watch token [s3] [step] [subscriptions] [waited] [first_message] commands
//! s3       operation id has_user user
//! command  count (argument)*
//! answer   outcome db version count (end)* replies [term:u64]
//! ```
//! Numbers are varints, and strings have their length in front. `commands` and `replies` take the rest. The term
//! is sent only if the call asks for it. Release fa9fc56 neither asks nor sends it.
//!
//! Deliberately not here: which commands go where (`plan.rs`), and running them (`service::executor::callee`).
//!
//! Invariant: a shard runs the commands of a call in order, and none after one that it has refused.

use super::large::LargeCommand;
use super::step::Step;
use super::ticket::{Horizon, Ticket};
use base::codec::{put_bytes, put_varint};
use base::{DB_COUNT, DbId, Reader, Truncated, Version};
use engine::level::Level;
use engine::messages::copied::CopiedSubscriptions;
use engine::run::Resolved;
use keyspace::Share;
use std::sync::Arc;
use wire::args::{Args, Ranges};

/// The flag of a call that has an [`S3Context`].
const HAS_S3_REQUEST: u64 = 1 << 13;

/// The flags of [`Call::step`] and [`Call::probes`].
const HAS_STEP: u64 = 1 << 14;
const PROBES: u64 = 1 << 20;

/// The flag of [`Call::waited_ms`].
const HAS_WAITED: u64 = 1 << 21;

/// The flag of [`Call::first_message`].
const HAS_MESSAGES: u64 = 1 << 22;

/// The flags of the fields with these names. Only nodes with the feature `failover` set them.
const IS_QUICK: u64 = 1 << 9;
const IS_LISTED: u64 = 1 << 10;
const TAKES_PARTS: u64 = 1 << 11;
const JOINS_TRANSACTIONS: u64 = 1 << 12;
const DEBUGS: u64 = 1 << 27;
const HAS_SUBSCRIPTIONS: u64 = 1 << 29;

/// The flags of [`Call::may_stray`] and [`Call::is_primary`]. They need the feature `wide-transactions`.
const MAY_STRAY: u64 = 1 << 28;
const IS_PRIMARY: u64 = 1 << 30;

/// The flag of [`Call::is_exact`]. It needs the feature `redis-8`.
const IS_EXACT: u64 = 1 << 31;

/// The flag of [`Call::is_secure`]. Releases without the feature `user-policies` ignore it.
const IS_SECURE: u64 = 1 << 32;

/// Sixteen flags from this bit on are a number: [`Call::reply_bytes_max`] in MiB, plus 1. Earlier releases ignore it, and send 0.
const REPLY_MIB_SHIFT: u32 = 33;
const REPLY_MIB_MASK: u64 = (1 << 16) - 1;

/// The flag of [`Call::shares_reply_memory`]. Earlier releases ignore it.
const SHARES_REPLY_MEMORY: u64 = 1 << 49;

/// The flags of [`Call::protocol_name`], for the protocols that run scripts. Earlier releases ignore them.
const PROTOCOLS: [(u64, &str); 2] = [(1 << 50, "resp"), (1 << 51, "http")];

/// The flag of [`Call::ignores_quota`].
const IGNORES_QUOTA: u64 = 1 << 8;

/// The flag of a call whose answer is to have the term.
const WANTS_TERM: u64 = 1 << 7;

/// What a call does with the keys that its client watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Watch {
    #[default]
    /// Nothing.
    None,
    /// It begins to watch keys, under this token.
    Begin(u64),
    /// It watches further keys, or is the transaction that depends on them.
    Continue(u64),
}

/// The S3 request that a call belongs to.
#[derive(Clone, Debug, Default)]
pub struct S3Context {
    /// The name of its operation.
    pub operation: String,
    /// Its request ID.
    pub id: String,
    /// `None` if it is anonymous, and empty for the root key.
    pub user: Option<Vec<u8>>,
}

impl S3Context {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.operation.as_bytes());
        put_bytes(out, self.id.as_bytes());
        out.push(self.user.is_some().into());
        put_bytes(out, self.user.as_deref().unwrap_or_default());
    }

    fn read(reader: &mut Reader<'_>) -> Result<S3Context, Truncated> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (operation, id) = (text(reader.bytes()?), text(reader.bytes()?));
        let (has_user, user) = (reader.u8()? == 1, reader.bytes()?);
        Ok(S3Context { operation, id, user: has_user.then(|| user.to_vec()) })
    }
}

/// Commands of one client for one shard.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// The shard that must run them.
    pub shard: u32,
    /// The ID of the client's connection.
    pub client: u64,
    /// The client's address.
    pub address: String,
    /// Empty for the server itself, and a space for the user with the empty name. The client's node has authenticated it.
    pub user: Vec<u8>,
    /// The selected database.
    pub db: DbId,
    /// The consistency level.
    pub level: Level,
    /// Replies are in RESP3.
    pub is_resp3: bool,
    /// CLIENT NO-TOUCH is on.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE is on.
    pub imports: bool,
    /// The commands may write although `maxmemory` is reached.
    pub ignores_memory_limit: bool,
    /// The commands may write although `database-bytes` is reached.
    pub ignores_quota: bool,
    /// All commands are reads that any replica may serve.
    pub reads_anywhere: bool,
    /// The client needs invalidations for what it reads.
    pub is_tracked: bool,
    /// The commands begin with MULTI and end with EXEC.
    pub is_transaction: bool,
    /// The answer is to have [`Answer::term`].
    pub wants_term: bool,
    /// The share that a command on a whole shard expects it to have.
    pub expected_share: Option<Share>,
    /// What it does with watched keys.
    pub watch: Watch,
    /// The S3 request that it belongs to.
    pub s3_request: Option<S3Context>,
    /// The commands belong to a transaction over several shards.
    pub step: Option<Box<Step>>,
    /// The client's subscriptions, for a transaction that changes them.
    pub subscriptions: Option<Arc<CopiedSubscriptions>>,
    /// See [`Session::probes`](engine::Session::probes).
    pub probes: bool,
    /// How long its blocking command has waited in earlier calls. Not zero only with the feature `receipts`.
    pub waited_ms: u64,
    /// If not zero, PUBLISH gives its message this [number](keyspace::shard::events::Message::number), plus the index of its reply.
    pub first_message: u64,
    /// It neither blocks nor has a script, so it may run in a batch with other calls.
    pub is_quick: bool,
    /// The leader has been asked to list its client.
    pub is_listed: bool,
    /// The caller understands [`Outcome::Continues`].
    pub takes_parts: bool,
    /// The replies from each MULTI to its EXEC count as one.
    pub joins_transactions: bool,
    /// Its client has sent SCRIPT DEBUG, so no script may run without the debugger.
    pub debugs: bool,
    /// The caller understands [`Outcome::Strayed`].
    pub may_stray: bool,
    /// See [`Session::is_primary`](engine::Session::is_primary).
    pub is_primary: bool,
    /// See [`Session::is_exact`](engine::Session::is_exact).
    pub is_exact: bool,
    /// The client has connected to a TLS port.
    pub is_secure: bool,
    /// The client's protocol, for the log of a script's administrative changes.
    pub protocol_name: Option<&'static str>,
    /// The caller has memory for replies of this size, unless they come in parts. It is sent in whole MiB, up to 64 GiB.
    pub reply_bytes_max: Option<usize>,
    /// That size is only this call's share. The caller understands [`Outcome::TooLarge`].
    pub shares_reply_memory: bool,
    /// It may wait for a key. This is not sent.
    pub may_block: bool,
    /// It may write, and its receipts would show whether it has. This is not sent: the caller adds a [ticket](crate::ticket).
    pub leaves_receipts: bool,
    /// Its caller can try again without knowing whether it has run. This is not sent either.
    pub is_repeatable: bool,
    /// The commands, as [`Call::put_command`] appends them.
    pub commands: Vec<u8>,
    /// A further command. Another node receives it as the end of `commands`.
    pub large: Option<Arc<LargeCommand>>,
}

/// How a call ended. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Outcome {
    /// All commands have run, or as many as fit an answer.
    Ran = 1,
    /// The command after the last reply did not run: this node does not lead, or the shard does not have the keys.
    #[default]
    Refused = 2,
    /// The blocking command stopped waiting, and took nothing.
    Canceled = 3,
    /// Nothing ran, because the watched keys are not known here.
    WatchLost = 4,
    /// The leader changed before the commands were committed.
    Unknown = 5,
    /// Nothing ran, because scripts are missing. `replies` has their names.
    NoScript = 6,
    /// The last reply is incomplete, and no command has run after it. The caller must ask the same node for the next part.
    Continues = 7,
    /// The client's connection must end after these replies.
    Closes = 8,
    /// The command after the last reply has changed nothing, because its script uses a key outside its slots. No later one has run.
    Strayed = 9,
    /// The command after the last reply has changed nothing, because its reply exceeds the call's share. No later one has run.
    TooLarge = 10,
}

/// The replies to a call.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// How the call ended.
    pub outcome: Outcome,
    /// The database that is selected afterwards.
    pub db: DbId,
    /// The version of the last write, if there was any.
    pub version: Option<Version>,
    /// Where each reply ends.
    pub ends: Vec<usize>,
    /// The replies, one after the other.
    pub replies: Vec<u8>,
    /// The term in which the leader has run the commands.
    pub term: Option<u64>,
    /// The memory for one copy of large replies from another node. It is not encoded.
    pub copy_promise: Option<Arc<budget::Promise>>,
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Nothing ran. It may be sent again.
    NotSent,
    /// The commands may have run.
    Unknown,
    /// The same, and no leader has been heard from for long.
    Silent,
    /// The call can be repeated, and this node had no memory for its answer.
    NoRoom,
}

pub(crate) fn read_db(reader: &mut Reader<'_>) -> Result<DbId, Truncated> {
    Some(reader.u8()?).filter(|db| usize::from(*db) < DB_COUNT).map(DbId).ok_or(Truncated)
}

/// The name of a command as its client has spelled it, for MONITOR and the slow log. A renamed one gets its original name.
#[inline]
pub fn spelling<'a>(resolved: &Resolved, args: &Args<'a>) -> &'a [u8] {
    let name = resolved.row.spec.name.as_bytes();
    if args.at(0).eq_ignore_ascii_case(name) { args.at(0) } else { name }
}

impl Call {
    /// What it asks for, in one word.
    #[cfg(debug_assertions)]
    pub fn describe(&self) -> String {
        self.step.as_ref().map_or_else(|| "Commands".to_owned(), |step| format!("{:?}", step.request.kind))
    }

    /// Appends a command to `commands`.
    pub fn put_command<'a>(
        commands: &mut Vec<u8>,
        name: impl AsRef<[u8]>,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        put_varint(commands, args.len() as u64 + 1);
        put_bytes(commands, name.as_ref());
        args.for_each(|arg| put_bytes(commands, arg));
    }

    /// Reads the next command into `ranges`. Returns its bytes, to which the ranges refer.
    pub fn read_command<'c>(reader: &mut Reader<'c>, ranges: &mut Ranges) -> Result<&'c [u8], Truncated> {
        let command = reader.rest();
        ranges.begin_placed();
        for _ in 0..reader.varint()?.max(1) {
            let bytes = reader.bytes()?.len();
            ranges.place(command.len() - reader.rest().len() - bytes, bytes);
        }
        Ok(&command[..command.len() - reader.rest().len()])
    }

    /// The first argument of each command that has one.
    pub fn first_arguments(&self) -> impl Iterator<Item = &[u8]> {
        let mut reader = Reader::new(&self.commands);
        let next = move || {
            let mut first = None;
            for index in 0..reader.varint().ok()? {
                let word = reader.bytes().ok()?;
                first = first.or((index == 1).then_some(word));
            }
            Some(first)
        };
        std::iter::from_fn(next).flatten()
    }

    /// The body of its request, without [`Call::large`].
    pub fn encode(&self, ticket: Option<Ticket>) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.commands.len() + 128);
        self.put(ticket, &mut out);
        out
    }

    fn flags(&self) -> u64 {
        let flags = [
            (1, self.is_resp3),
            (1 << 1, self.no_touch),
            (1 << 2, self.imports),
            (1 << 3, self.ignores_memory_limit),
            (1 << 4, self.reads_anywhere),
            (1 << 5, self.is_tracked),
            (1 << 6, self.is_transaction),
            (WANTS_TERM, self.wants_term),
            (IGNORES_QUOTA, self.ignores_quota),
            (IS_QUICK, self.is_quick),
            (IS_LISTED, self.is_listed),
            (TAKES_PARTS, self.takes_parts),
            (JOINS_TRANSACTIONS, self.joins_transactions),
            (DEBUGS, self.debugs),
            (MAY_STRAY, self.may_stray),
            (IS_PRIMARY, self.is_primary),
            (IS_EXACT, self.is_exact),
            (IS_SECURE, self.is_secure),
            (SHARES_REPLY_MEMORY, self.shares_reply_memory),
            (HAS_S3_REQUEST, self.s3_request.is_some()),
            (HAS_STEP, self.step.is_some()),
            (HAS_SUBSCRIPTIONS, self.subscriptions.is_some()),
            (PROBES, self.probes),
            (HAS_WAITED, self.waited_ms != 0),
            (HAS_MESSAGES, self.first_message != 0),
        ];
        let reply_mib = self.reply_bytes_max.map_or(0, |bytes| ((bytes as u64 >> 20) + 1).min(REPLY_MIB_MASK));
        let protocols = PROTOCOLS.map(|(flag, name)| (flag, self.protocol_name == Some(name)));
        flags
            .iter()
            .chain(&protocols)
            .fold(reply_mib << REPLY_MIB_SHIFT, |bits, (flag, is_set)| bits | if *is_set { *flag } else { 0 })
    }

    /// Appends what [`Call::encode`] returns.
    pub fn put(&self, ticket: Option<Ticket>, out: &mut Vec<u8>) {
        ticket.inspect(|ticket| ticket.put(out));
        put_varint(out, self.shard.into());
        put_varint(out, self.client);
        put_bytes(out, self.address.as_bytes());
        put_bytes(out, &self.user);
        out.extend_from_slice(&[self.db.0, self.level as u8]);
        put_varint(out, self.flags());
        let (watch, token) = match self.watch {
            Watch::None => (0, 0),
            Watch::Begin(token) => (1, token),
            Watch::Continue(token) => (2, token),
        };
        for number in [self.expected_share.map_or(0, Share::bits), watch, token] {
            put_varint(out, number);
        }
        self.s3_request.iter().for_each(|request| request.put(out));
        self.step.iter().for_each(|step| step.put(out));
        self.subscriptions.iter().for_each(|subscriptions| subscriptions.put(out));
        for number in [self.waited_ms, self.first_message] {
            if number != 0 {
                put_varint(out, number);
            }
        }
        out.extend_from_slice(&self.commands);
    }

    /// Reads the body of a request.
    pub fn decode(mut bytes: Vec<u8>, has_ticket: bool) -> Result<(Option<Ticket>, Call), Truncated> {
        let mut reader = Reader::new(&bytes);
        let ticket = has_ticket.then(|| Ticket::read(&mut reader)).transpose()?;
        let (shard, client) = (u32::try_from(reader.varint()?).map_err(|_| Truncated)?, reader.varint()?);
        let (address, user) =
            (str::from_utf8(reader.bytes()?).map_err(|_| Truncated)?.to_owned(), reader.bytes()?.to_vec());
        let (db, level) = (read_db(&mut reader)?, *Level::EVERY.get(usize::from(reader.u8()?)).ok_or(Truncated)?);
        let flags = reader.varint()?;
        let [is_resp3, no_touch, imports, ignores_memory_limit, reads_anywhere, is_tracked, is_transaction] =
            std::array::from_fn(|bit| flags >> bit & 1 == 1);
        let expected_share = Some(reader.varint()?).filter(|bits| *bits != 0).map(Share::from_bits);
        let watch = match (reader.varint()?, reader.varint()?) {
            (0, _) => Watch::None,
            (1, token) => Watch::Begin(token),
            (2, token) => Watch::Continue(token),
            _ => return Err(Truncated),
        };
        let s3_request = (flags & HAS_S3_REQUEST != 0).then(|| S3Context::read(&mut reader)).transpose()?;
        let step = (flags & HAS_STEP != 0).then(|| Step::read(&mut reader).map(Box::new)).transpose()?;
        let subscriptions = (flags & HAS_SUBSCRIPTIONS != 0)
            .then(|| CopiedSubscriptions::read(&mut reader).map(Arc::new))
            .transpose()?;
        let waited_ms = if flags & HAS_WAITED == 0 { 0 } else { reader.varint()? };
        let first_message = if flags & HAS_MESSAGES == 0 { 0 } else { reader.varint()? };
        let head_bytes = bytes.len() - reader.rest().len();
        bytes.drain(..head_bytes);
        let call = Call {
            shard,
            client,
            address,
            user,
            db,
            level,
            is_resp3,
            no_touch,
            imports,
            ignores_memory_limit,
            reads_anywhere,
            is_tracked,
            is_transaction,
            wants_term: flags & WANTS_TERM != 0,
            expected_share,
            watch,
            s3_request,
            step,
            subscriptions,
            ignores_quota: flags & IGNORES_QUOTA != 0,
            probes: flags & PROBES != 0,
            waited_ms,
            first_message,
            is_quick: flags & IS_QUICK != 0,
            is_listed: flags & IS_LISTED != 0,
            takes_parts: flags & TAKES_PARTS != 0,
            joins_transactions: flags & JOINS_TRANSACTIONS != 0,
            debugs: flags & DEBUGS != 0,
            may_stray: flags & MAY_STRAY != 0,
            is_primary: flags & IS_PRIMARY != 0,
            is_exact: flags & IS_EXACT != 0,
            is_secure: flags & IS_SECURE != 0,
            protocol_name: PROTOCOLS.iter().find(|(flag, _)| flags & flag != 0).map(|(_, name)| *name),
            reply_bytes_max: (flags >> REPLY_MIB_SHIFT & REPLY_MIB_MASK).checked_sub(1).map(|mib| (mib as usize) << 20),
            shares_reply_memory: flags & SHARES_REPLY_MEMORY != 0,
            may_block: false,
            leaves_receipts: false,
            is_repeatable: false,
            commands: bytes,
            large: None,
        };
        Ok((ticket, call))
    }
}

impl Answer {
    /// The last reply.
    pub fn last(&self) -> Option<&[u8]> {
        let (end, before) = self.ends.split_last()?;
        Some(&self.replies[before.last().copied().unwrap_or(0)..*end])
    }

    /// The body of its answer. That to a call with a ticket has the leader's horizon.
    pub fn encode(&self, horizon: Option<Horizon>) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.replies.len() + 2 * self.ends.len() + 32);
        self.put(horizon, &mut out);
        out
    }

    /// Appends what [`Answer::encode`] returns.
    pub fn put(&self, horizon: Option<Horizon>, out: &mut Vec<u8>) {
        horizon.inspect(|horizon| horizon.put(out));
        out.extend_from_slice(&[self.outcome as u8, self.db.0]);
        put_varint(out, self.version.map_or(0, |version| version.0 + 1));
        put_varint(out, self.ends.len() as u64);
        self.ends.iter().for_each(|end| put_varint(out, *end as u64));
        out.extend_from_slice(&self.replies);
        if let Some(term) = self.term.filter(|_| !self.ends.is_empty()) {
            out.extend_from_slice(&term.to_le_bytes());
        }
    }

    /// Reads the body of an answer, from `start` on.
    pub fn decode(mut bytes: Vec<u8>, start: usize) -> Result<Answer, Truncated> {
        use Outcome::{Canceled, Closes, Continues, NoScript, Ran, Refused, Strayed, TooLarge, Unknown, WatchLost};
        let mut reader = Reader::new(&bytes[start..]);
        let number = reader.u8()?;
        let outcome = [Ran, Refused, Canceled, WatchLost, Unknown, NoScript, Continues, Closes, Strayed, TooLarge]
            .into_iter()
            .find(|outcome| *outcome as u8 == number);
        let (db, version) = (read_db(&mut reader)?, reader.varint()?.checked_sub(1).map(Version));
        let ends: Vec<usize> =
            (0..reader.varint()?).map(|_| Ok(reader.varint()? as usize)).collect::<Result<_, Truncated>>()?;
        let head_bytes = bytes.len() - reader.rest().len();
        bytes.drain(..head_bytes);
        if !ends.is_sorted() || ends.last().is_some_and(|end| bytes.len() < *end) {
            return Err(Truncated);
        }
        let term = ends.last().and_then(|end| Reader::new(&bytes.split_off(*end)).u64().ok());
        Ok(Answer { outcome: outcome.ok_or(Truncated)?, db, version, ends, replies: bytes, term, copy_promise: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_answers_read_back_and_a_cut_answer_is_refused() {
        let mut call = Call { shard: 7, user: b"ann".to_vec(), db: DbId(3), is_tracked: true, ..Call::default() };
        (call.expected_share, call.watch) = (Some(Share::WHOLE), Watch::Continue(u64::MAX));
        (call.wants_term, call.ignores_quota, call.waited_ms) = (true, true, 300);
        call = Call { first_message: 9, debugs: true, is_quick: true, takes_parts: true, may_stray: true, ..call };
        call.reply_bytes_max = Some(70 << 20);
        call.shares_reply_memory = true;
        call.s3_request = Some(S3Context { operation: "PutObject".into(), id: "7".into(), user: Some(Vec::new()) });
        Call::put_command(&mut call.commands, "set", [&b"key"[..], b""].into_iter());
        let (_, read) = Call::decode(call.encode(None), false).unwrap();
        assert_eq!(format!("{read:?}"), format!("{call:?}"));
        let mut ranges = Ranges::new();
        let command = Call::read_command(&mut Reader::new(&read.commands), &mut ranges).unwrap();
        assert_eq!(ranges.args(command).iter().collect::<Vec<_>>(), [&b"set"[..], b"key", b""]);
        let (ends, replies) = (vec![5, 9], b"+OK\r\n:1\r\n".to_vec());
        let answer = Answer {
            outcome: Outcome::Ran,
            db: DbId(3),
            version: Some(Version(0)),
            ends,
            replies,
            ..Answer::default()
        };
        let read = Answer::decode(Answer { term: Some(4), ..answer.clone() }.encode(None), 0).unwrap();
        assert_eq!((read.term, &read.replies), (Some(4), &answer.replies));
        let bytes = answer.encode(None);
        assert_eq!(Answer::decode(bytes.clone(), 0).unwrap().last(), Some(&b":1\r\n"[..]));
        assert!((0..bytes.len()).all(|cut| Answer::decode(bytes[..cut].to_vec(), 0).is_err()));
    }
}
