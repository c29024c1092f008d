//! Loads a source into a node: each key as a batch of its own, a large collection as many, and commands
//! through the command table.
//!
//! As in Redis, expired keys of an RDB file are left out. If commands follow the file, they are kept, because the
//! commands were recorded while these keys existed. While commands run, nothing expires.
//!
//! Access frequency or last access time is kept, depending on the `maxmemory-policy` setting.
//!
//! Deliberately not here: reading the source.
//!
//! Invariants: everything that is not imported is listed. Commands that only make sense on a server (CONFIG, SHUTDOWN)
//! never run.

mod queues;
pub(super) mod trial;

use super::extras::{LastKey, MemberExpiry};
use super::json_lines::JsonKey;
use super::json_lines::queues::{JsonQueue, QueueItem};
use super::summary::{Missing, Read, printable};
use super::walk::{SourceFacts, Visitor};
use super::{Failure, slots};
use base::{DB_COUNT, DbId, PartitionId, TimeMs};
use commands::groups::table;
use commands::keys::dump::image_of;
use commands::keys::store_parts::{StoreError, is_stored_in_parts, store_part};
use config::size::format_bytes;
use config::{MaxmemoryPolicy, Settings};
use engine::acl::Users;
use engine::nested::{Inner, Observer, Origin};
use engine::run::{self, Engine, Ran, Resolved, Retry, Scratch, resolve};
use engine::session::Session;
use engine::spec::{Flags, Scope};
use keyspace::index::access::Frequency;
use keyspace::{AccessClock, Begin, Kind, STRING_BYTES_MAX, Stop, Tx};
use node::Node;
use rdb::{Extras, Key, Object, Part, Value};
use search::recorded::{Change, Module};
use service::executor::migrate::translate::translated;
use service::{Process, Server};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use wire::args::{Args, Ranges};

/// Pause between two checks while memory is over its limit.
const CROWDED_PAUSE: Duration = Duration::from_millis(1);
/// Largest key and value image that fit one record.
const IMAGE_BYTES_MAX: usize = 1 << 30;
/// From this size on, space in the journal is checked first.
const LARGE_BYTES: usize = 16 << 10;
/// With this time nothing has expired.
const BEGINNING: TimeMs = TimeMs(0);

/// The result of an import.
pub(super) struct Report {
    /// What was read.
    pub read: Read,
    /// What was not imported.
    pub missing: Missing,
}

/// The visitor of the second pass, which writes the keys and commands of a source to a node.
pub(super) struct Loader<'l> {
    node: &'l Arc<Node>,
    server: Arc<Server>,
    /// Reads spilled values that a command needs.
    runtime: tokio::runtime::Runtime,
    session: Session,
    scratch: Scratch,
    reply: Vec<u8>,
    effects: Vec<u8>,
    /// How use counters are kept, if the policy has any.
    frequency: Option<Frequency>,
    last_key: LastKey,
    /// The database of the collection whose earlier parts are stored.
    incomplete: Option<DbId>,
    /// The collections of several parts that have begun.
    divided_count: u64,
    /// Those that [`trial`] has found invalid, by that count, and why.
    invalid: BTreeMap<u64, String>,
    /// The database of the current keys. Commands use the session's database.
    db: u64,
    /// The database of the current commands, if it does not exist here.
    db_beyond: Option<u64>,
    keeps_expired: bool,
    refused: Refused,
    report: Report,
}

impl<'l> Loader<'l> {
    /// Loads into `node`. `found` is what the first pass over the source found. The node's threads start with the first
    /// key.
    ///
    /// # Errors
    /// Existing data cannot be read back.
    pub(super) fn new(node: &'l Arc<Node>, settings: Arc<Settings>, found: &SourceFacts) -> Result<Self, Failure> {
        let keeps_expired = 0 < found.command_count;
        node.keyspace.set_keeps_expired(keeps_expired);
        let users = Users::new(table(), b"");
        let session = session(&users);
        let frequency = frequency(&settings);
        let server = Server::new(Process::new(settings, users, Arc::default(), None), Arc::clone(node));
        let refused = |name: &[u8], error: &engine::Error| {
            let (library, error) = (String::from_utf8_lossy(name), error.reply());
            tracing::warn!(%library, %error, "cannot load an existing function library; it is kept");
        };
        engine::scripts::libraries::open(&node.keyspace, &node.journal, server.host(), refused)
            .map_err(|error| Failure::Target(format!("cannot read the function libraries: {error}")))?;
        Ok(Loader {
            node,
            server,
            runtime: tokio::runtime::Builder::new_current_thread()
                .build()
                .expect("a runtime needs no more than memory"),
            session,
            scratch: Scratch::default(),
            reply: Vec::new(),
            effects: Vec::new(),
            frequency,
            last_key: LastKey::default(),
            incomplete: None,
            divided_count: 0,
            invalid: BTreeMap::new(),
            db: 0,
            db_beyond: None,
            keeps_expired,
            refused: Refused::default(),
            report: Report { read: Read::default(), missing: Missing::default() },
        })
    }

    /// Removes all keys.
    pub(super) fn empty(&mut self) {
        let ids: Vec<PartitionId> = self.node.keyspace.ids().collect();
        let mut garbage = Vec::new();
        let mut tx = begin(self.node, self.frequency, &ids, DbId(0), &mut self.effects);
        for number in 0..DB_COUNT {
            tx.set_db(DbId(number as u8));
            tx.flush_db();
        }
        tx.commit(&mut garbage);
        self.node.discard(garbage);
    }

    /// Ends the import. From here on keys expire normally.
    pub(super) fn finish(self) -> Report {
        self.node.keyspace.set_keeps_expired(false);
        self.report
    }

    /// Waits until there is memory. Fails if the disk is full, or if what cannot leave memory needs too much of it.
    fn wait_for_capacity(&self, bytes: usize) -> Result<(), Failure> {
        let has_room = || u32::try_from(bytes).is_ok_and(|bytes| self.node.journal.ensure_room(bytes).is_ok());
        let mut searched_at = None;
        loop {
            if self.node.journal.refusal().is_some() || (LARGE_BYTES < bytes && !has_room()) {
                return Err(Failure::NoSpace);
            }
            if !self.node.throttles_loads() {
                return Ok(());
            }
            if self.node.has_stopped_spilling() {
                // Nothing else writes now. So if spilling frees nothing, every value has been checked.
                let (used, _) = self.node.memory_used_bytes();
                if searched_at.is_some_and(|before| before <= used) {
                    return Err(self.too_little_memory());
                }
                searched_at = Some(used);
                self.node.restart_spill_sweep();
            }
            std::thread::sleep(CROWDED_PAUSE);
        }
    }

    fn too_little_memory(&self) -> Failure {
        let limit = format_bytes(self.node.memory_limit().bytes_max);
        Failure::Refused(format!(
            "--maxmemory {limit} is too small for what must stay in memory, such as the directories of large collections"
        ))
    }

    fn not_imported(&mut self, key: &[u8], why: &str) {
        self.report.missing.add(format!("database {}, key {}: {why}", self.db, printable(key)));
    }

    /// Lists a key as not imported, and removes its earlier parts.
    fn reject(&mut self, key: &[u8], why: &str) -> Result<(), Failure> {
        self.not_imported(key, why);
        self.last_key.begin(key);
        self.incomplete.take().map_or(Ok(()), |db| self.write(key, db, key.len(), &mut |tx| _ = tx.delete(key)))
    }

    /// Waits until there is room for `bytes`, and commits a change of `key`.
    fn write(
        &mut self,
        key: &[u8],
        db: DbId,
        bytes: usize,
        change: &mut dyn FnMut(&mut Tx<'_>),
    ) -> Result<(), Failure> {
        self.wait_for_capacity(bytes)?;
        let id = self.node.keyspace.partition_of(key);
        let mut tx = begin(self.node, self.frequency, &[id], db, &mut self.effects);
        if self.keeps_expired {
            tx.see_expired();
        }
        change(&mut tx);
        tx.commit(&mut self.scratch.garbage);
        self.discard();
        Ok(())
    }

    /// Begins a key or its next part. Returns its database, or `None` if the key is left out.
    fn admit(&mut self, key: &Key<'_>) -> Option<DbId> {
        if !key.part.is_first {
            return self.incomplete;
        }
        self.last_key.begin(key.name);
        self.divided_count += u64::from(!key.part.is_last);
        let problem = self.invalid.remove(&self.divided_count);
        let Some(db) = self.current_db() else {
            self.report.missing.add_of_database(self.db);
            return None;
        };
        let now = self.node.moment().now;
        if !self.keeps_expired && key.expires.is_some_and(|at| at <= now) {
            self.report.read.ended += 1;
            return None;
        }
        if let Some(why) = problem {
            self.not_imported(key.name, &why);
            return None;
        }
        Some(db)
    }

    /// The database of the current keys, unless it does not exist here.
    fn current_db(&self) -> Option<DbId> {
        u8::try_from(self.db).ok().filter(|db| usize::from(*db) < DB_COUNT).map(DbId)
    }

    /// Deletes a key without waiting for room. The deletion may use the journal's reserve.
    fn delete_now(&mut self, key: &[u8], db: DbId) {
        let id = self.node.keyspace.partition_of(key);
        let mut tx = begin(self.node, self.frequency, &[id], db, &mut self.effects);
        tx.delete(key);
        tx.commit(&mut self.scratch.garbage);
        self.discard();
    }

    fn put(&mut self, key: &Key<'_>, db: DbId, object: Object) -> Result<(), Failure> {
        let expires = key.expires.map(|at| TimeMs(at.0.max(1)));
        if key.part != Part::WHOLE || is_stored_in_parts(&object) {
            return self.put_part(key, db, &object, expires);
        }
        let expiry_cutoff = if self.keeps_expired { BEGINNING } else { self.node.moment().now };
        let (kind, image) = match image_of(object, expiry_cutoff) {
            Ok(Some(value)) => value,
            Ok(None) => {
                self.report.read.ended += 1;
                return Ok(());
            }
            Err(_) => {
                self.not_imported(key.name, "the value is not valid in larder");
                return Ok(());
            }
        };
        let bytes = key.name.len() + image.len();
        if IMAGE_BYTES_MAX < bytes {
            self.not_imported(key.name, "the value exceeds the record size limit of 1 GiB");
            return Ok(());
        }
        self.write(key.name, db, bytes, &mut |tx| {
            match kind {
                Kind::String => tx.put_string(key.name, &image, expires),
                _ => tx.put_image(key.name, kind, &image, expires),
            }
            set_access(tx, key);
        })?;
        self.last_key.imported(kind);
        self.count_key(key);
        Ok(())
    }

    fn put_part(&mut self, key: &Key<'_>, db: DbId, object: &Object, expires: Option<TimeMs>) -> Result<(), Failure> {
        self.incomplete = Some(db);
        let mut has_written = !key.part.is_first;
        let stored = store_part(key.name, object, key.part, expires, &mut |bytes, change| {
            self.node.spill_excess();
            self.write(key.name, db, bytes, change).inspect(|()| has_written = true)
        });
        match stored {
            Ok(()) => {}
            Err(StoreError::Refused(why)) => return self.reject(key.name, why),
            Err(StoreError::Write(failure)) => {
                // A part of a collection would look like all of it.
                if has_written {
                    self.delete_now(key.name, db);
                }
                return Err(failure);
            }
        }
        let mut kind = None;
        self.write(key.name, db, 0, &mut |tx| {
            set_access(tx, key);
            kind = tx.peek(key.name).map(|found| tx.entry(found).kind());
        })?;
        if let Some(kind) = kind {
            self.last_key.imported(kind);
        }
        if key.part.is_last {
            self.incomplete = None;
            match kind {
                Some(_) => self.count_key(key),
                None => self.report.read.ended += 1,
            }
        }
        Ok(())
    }

    fn put_queue_line(&mut self, line: &JsonQueue, bytes: usize) -> Result<(), Failure> {
        let db = DbId(line.db as u8);
        if let QueueItem::CronJob(args) = &line.item {
            self.session.db = db;
            self.run_internal([&b"QREPEAT"[..], &line.name[..]].into_iter().chain(args.iter().map(Vec::as_slice)))?;
        }
        let mut stored = Ok(());
        self.write(&line.name, db, bytes, &mut |tx| stored = queues::store(tx, line))?;
        match stored {
            Ok(()) => {}
            // QREPEAT has failed, too, and is listed.
            Err(_) if matches!(line.item, QueueItem::CronJob(_)) => {}
            Err(Stop::WrongType) => self.not_imported(&line.name, "WRONGTYPE the key exists, and is not a queue"),
            Err(_) => self.not_imported(&line.name, "the existing key cannot be read"),
        }
        Ok(())
    }

    fn count_key(&mut self, key: &Key<'_>) {
        self.report.read.uncounted += u64::from(key.frequency.is_some() && self.frequency.is_none());
        self.report.read.keys += 1;
    }

    /// Lists facts about a key that are not kept, and sets the expiry of its members.
    fn put_extras(&mut self, key: &Key<'_>, extras: Extras) -> Result<(), Failure> {
        if !self.last_key.is_imported() {
            return Ok(());
        }
        for what in key.attached.iter().filter(|_| key.part.is_last) {
            self.not_imported(key.name, &format!("imported without {what}"));
        }
        let expiries = extras.member_expiries.into_iter();
        let expiries: Vec<MemberExpiry> =
            expiries.filter_map(|(member, at)| self.last_key.expiry(member, at)).collect();
        expiries.iter().try_for_each(|expiry| self.expire_member(expiry))
    }

    fn expire_member(&mut self, expiry: &MemberExpiry) -> Result<(), Failure> {
        let has_expired = !self.keeps_expired && expiry.at <= self.node.moment().now;
        let Some(command) = expiry.command(has_expired) else {
            let (member, at) = (printable(&expiry.member), expiry.at.0);
            self.not_imported(
                &expiry.key,
                &format!("member {member} is kept without its expiry time {at} (Unix time in ms)"),
            );
            return Ok(());
        };
        let db = std::mem::replace(&mut self.session.db, DbId(self.db as u8));
        let done = self.run_internal(command.iter().map(Vec::as_slice));
        self.session.db = db;
        done
    }

    /// Runs a command that is not from the source.
    fn run_internal<'w>(&mut self, words: impl Iterator<Item = &'w [u8]>) -> Result<(), Failure> {
        let mut ranges = Ranges::new();
        ranges.begin_own();
        words.for_each(|word| ranges.add(word));
        let resolved = resolve(table(), &ranges.args(b"")).expect("the command is known");
        self.run(resolved, ranges.args(b""))
    }

    fn discard(&mut self) {
        if !self.scratch.garbage.is_empty() {
            self.node.discard(std::mem::take(&mut self.scratch.garbage));
        }
    }

    /// Runs a command of the source. Errors are listed.
    fn run(&mut self, resolved: Resolved, args: Args<'_>) -> Result<(), Failure> {
        self.wait_for_capacity(args.source_bytes())?;
        loop {
            self.reply.clear();
            let Node { keyspace, journal, .. } = &**self.node;
            let engine =
                Engine { table: table(), keyspace, journal, host: self.server.host(), observer: &self.refused };
            let mut moment = self.node.moment();
            moment.clock.frequency = self.frequency;
            match run::run(engine, resolved, &mut self.session, args, &moment, &mut self.reply, &mut self.scratch) {
                Ran::Done { verdict, .. } if verdict.is_error() => {
                    let why = String::from_utf8_lossy(&self.reply).trim_start_matches('-').trim_end().to_owned();
                    self.report.missing.add(summary_line(self.session.db, resolved, &args, &why));
                }
                Ran::Done { .. } | Ran::Queued => {}
                Ran::Retry(retry, state) => {
                    self.scratch.resumed = state;
                    let wanted = match retry {
                        Retry::Fetch(wanted) => wanted,
                        Retry::LockAll => continue,
                        Retry::Stage => return Err(Failure::Target("a large BLOB PUT cannot be imported".to_owned())),
                        _ => unreachable!("a directory that is imported into belongs to no cluster"),
                    };
                    let fetched = self.runtime.block_on(self.node.fetch(wanted));
                    fetched.map_err(|error| Failure::Target(format!("cannot read a spilled value: {error}")))?;
                    continue;
                }
            }
            self.refused.0.borrow_mut().drain(..).for_each(|line| self.report.missing.add(line));
            self.discard();
            return Ok(());
        }
    }
}

/// Decodes a value of an RDB file, or a part of one. The error says why it cannot be imported.
fn decode(value: &Value<'_>) -> Result<(Object, Extras), String> {
    match value {
        Value::Encoded(encoded) => encoded.object_and_extras().map_err(|error| match error {
            rdb::DumpError::BadFormat(why) => why.to_owned(),
            rdb::DumpError::VersionOrChecksum => error.to_string(),
        }),
        Value::Module(module) => Err(format!("a value of the module {module}")),
        Value::Foreign(what) => Err(format!("{what}, an unsupported type")),
        Value::TooLarge => Err("a value too large to hold in memory".to_owned()),
    }
}

fn session(users: &Users) -> Session {
    let mut session = Session::new(1, users);
    session.imports = true;
    session
}

/// How use counters work under the policy in the settings. The import itself uses the policy `spill`, which has none.
fn frequency(settings: &Settings) -> Option<Frequency> {
    let is_counted = matches!(settings.maxmemory_policy(), MaxmemoryPolicy::AllkeysLfu | MaxmemoryPolicy::VolatileLfu);
    is_counted.then(|| Frequency { log_factor: settings.lfu_log_factor(), decay_minutes: settings.lfu_decay_minutes() })
}

fn begin<'t>(
    node: &'t Node,
    frequency: Option<Frequency>,
    ids: &[PartitionId],
    db: DbId,
    effects: &'t mut Vec<u8>,
) -> Tx<'t> {
    let moment = node.moment();
    let begin = Begin { db, now: moment.now, clock: AccessClock { frequency, ..moment.clock }, no_touch: true };
    Tx::begin(&node.keyspace, &node.journal, ids, begin, effects)
}

/// As RESTORE: keeps what the current policy uses.
fn set_access(tx: &mut Tx<'_>, key: &Key<'_>) {
    let clock = tx.clock();
    let access = match clock.frequency {
        None => key.idle_seconds.map(|seconds| clock.idle_since(seconds)),
        Some(_) => key.frequency.map(|count| clock.with_frequency(count)),
    };
    if let Some(access) = access
        && let Some(found) = tx.peek(key.name)
    {
        tx.set_access(found, access);
    }
}

/// Errors of commands inside a transaction.
#[derive(Default)]
struct Refused(RefCell<Vec<String>>);

impl Observer for Refused {
    fn ran(&self, inner: &Inner<'_>) {
        if inner.verdict.is_error() && inner.origin == Origin::Queue {
            let why = String::from_utf8_lossy(inner.reply);
            let line = summary_line(inner.db, inner.resolved, &inner.args, why.trim_start_matches('-').trim_end());
            self.0.borrow_mut().push(line);
        }
    }
}

/// A line for the summary: a command, its first key, and why it was not run.
fn summary_line(db: DbId, resolved: Resolved, args: &Args<'_>, why: &str) -> String {
    let mut key = None;
    resolved.spec.keys.each(args, |index| {
        key.get_or_insert(index);
    });
    let name = resolved.row.spec.name.to_ascii_uppercase();
    match key.and_then(|index| args.nth(index)) {
        Some(key) => format!("database {}, command {name}, key {}: {why}", db.0, printable(key)),
        None => format!("database {}, command {name}: {why}", db.0),
    }
}

/// Whether a command can be left out without losing anything. PFCOUNT is recorded only because it cached its result,
/// and messages have been delivered.
fn changes_nothing(resolved: Resolved) -> bool {
    resolved.spec.flags.has(Flags::READONLY) || resolved.spec.flags.has(Flags::PUBSUB)
}

/// Whether a command changes data and needs no client that waits or watches.
fn is_for_import(resolved: Resolved) -> bool {
    let Resolved { row, spec } = resolved;
    let changes_data = spec.flags.has(Flags::WRITE) || spec.scope == Scope::Script;
    let is_frame = matches!(row.spec.name, "select" | "multi" | "exec" | "script" | "function");
    (changes_data || is_frame) && !spec.flags.has(Flags::BLOCKING)
}

impl Visitor for Loader<'_> {
    fn file(&mut self) {
        (self.db, self.db_beyond, self.session) = (0, None, session(&self.server.process.users));
    }

    fn database(&mut self, number: u64) {
        self.db = number;
    }

    fn note(&mut self, name: &[u8], text: &[u8]) -> Result<(), Failure> {
        self.last_key.note(name, text).map_or(Ok(()), |expiry| self.expire_member(&expiry))
    }

    fn key(&mut self, key: &Key<'_>) -> Result<(), Failure> {
        let Some(db) = self.admit(key) else { return Ok(()) };
        match decode(&key.value) {
            Ok((object, extras)) => {
                self.put(key, db, object)?;
                self.put_extras(key, extras)
            }
            Err(why) => self.reject(key.name, &why),
        }
    }

    fn json_key(&mut self, JsonKey { db, name, expires, object, part }: JsonKey) -> Result<(), Failure> {
        self.db = db;
        // `put` takes the value separately.
        let value = Value::Foreign("JSON");
        let key = Key { name: &name, expires, idle_seconds: None, frequency: None, attached: Vec::new(), value, part };
        self.admit(&key).map_or(Ok(()), |db| self.put(&key, db, object))
    }

    fn json_queue(&mut self, line: JsonQueue) -> Result<(), Failure> {
        self.db = line.db;
        let now = self.node.moment().now;
        let job = if let QueueItem::Job(job) = &line.item { Some(job) } else { None };
        let bytes = line.name.len() + job.map_or(0, |job| job.bytes());
        if DB_COUNT as u64 <= line.db {
            self.report.missing.add_of_database(line.db);
        } else if line.expires.into_iter().chain(job.and_then(|job| job.expires)).any(|at| at <= now) {
            self.report.read.ended += 1;
        } else if let QueueItem::RefusedJob(problem) = line.item {
            self.not_imported(&line.name, &format!("a job has {problem}"));
        } else if IMAGE_BYTES_MAX < bytes {
            self.not_imported(&line.name, "a job exceeds the record size limit of 1 GiB");
        } else {
            self.report.read.commands += 1;
            self.put_queue_line(&line, bytes)?;
        }
        Ok(())
    }

    /// Loads it with the command FUNCTION LOAD.
    fn library(&mut self, code: &[u8]) -> Result<(), Failure> {
        self.run_internal([&b"FUNCTION"[..], b"LOAD", b"REPLACE", code].into_iter())
    }

    fn module_note(&mut self, module: &str) {
        let hint = if Module::of(module).is_some() { ": create its search indexes again with FT.CREATE" } else { "" };
        self.report.missing.add(format!("auxiliary data of the module {module}{hint}"));
    }

    fn command(&mut self, args: Args<'_>) -> Result<(), Failure> {
        if let Some(slots) = slots::emptied(&args) {
            let keys = slots::keys_in(self.node, self.session.db, &slots);
            return keys
                .map_err(|error| Failure::Refused(error.to_string()))?
                .iter()
                .try_for_each(|key| self.remove(key));
        }
        if let Some(command) = Change::of(&args).and_then(|change| change.command(&args)) {
            let mut words = Ranges::new();
            words.begin_own();
            for word in command {
                words.add(word);
            }
            return self.recorded(words.args(b""));
        }
        match translated(&args) {
            Some(commands) => (0..commands.count()).try_for_each(|at| self.recorded(commands.args(at))),
            None => self.recorded(args),
        }
    }

    fn is_in_transaction(&self) -> bool {
        self.session.transaction.is_some()
    }
}

impl Loader<'_> {
    fn remove(&mut self, key: &[u8]) -> Result<(), Failure> {
        let mut words = Ranges::new();
        words.begin_own();
        words.add(b"DEL");
        words.add(key);
        self.recorded(words.args(b""))
    }

    /// Runs a recorded command under the name that it has here.
    fn recorded(&mut self, args: Args<'_>) -> Result<(), Failure> {
        let resolved = match resolve(table(), &args) {
            Ok(resolved) => resolved,
            Err(error) => {
                self.report.missing.add(format!("database {}: {}", self.session.db.0, error.reply()));
                return Ok(());
            }
        };
        if changes_nothing(resolved) {
            return Ok(());
        }
        if !is_for_import(resolved) {
            let why = "not a command that changes data";
            self.report.missing.add(summary_line(self.session.db, resolved, &args, why));
            return Ok(());
        }
        if args.iter().any(|arg| STRING_BYTES_MAX < arg.len()) {
            let why = format!("an argument is larger than {}", format_bytes(STRING_BYTES_MAX as u64));
            self.report.missing.add(summary_line(self.session.db, resolved, &args, &why));
            return Ok(());
        }
        match resolved.row.spec.name {
            "select" => {
                let number = args.nth(1).and_then(base::number::parse_u64);
                self.db_beyond = number.filter(|number| DB_COUNT as u64 <= *number);
                if self.db_beyond.is_some() {
                    return Ok(());
                }
            }
            // These concern every database.
            "multi" | "exec" | "flushall" | "function" => {}
            _ => {
                if let Some(number) = self.db_beyond {
                    self.report.missing.add_of_database(number);
                    return Ok(());
                }
                self.report.read.commands += 1;
            }
        }
        self.run(resolved, args)
    }
}
