//! The full sync: replaces all keys with the primary's snapshot.
//!
//! ```text
//! $size\r\n RDB             from the primary's disk
//! $EOF:mark\r\n RDB mark    diskless; the mark has 40 bytes
//!
//! socket ─► [temporary file] ─► decode, sort by partition ─► chunks ─► second thread: small records in the journal
//! ```
//! An empty server loads the snapshot as it arrives. A server with keys first receives and checks all of it, so that a
//! broken transfer does not cost it the keys. A large collection takes many chunks, and is paged while it grows.
//!
//! Invariants: only a few chunks are in memory. The row says "incomplete" from the flush until the last key is stored.

use super::batch::{printable, run_own};
use super::connection::Connection;
use super::link::{PrimaryConnection, Stop};
use super::report::Phase;
use super::stale::Marks;
use super::{has_data, indexes};
use base::{DB_COUNT, DbId, PartitionId, TimeMs};
use commands::keys::dump::image_of;
use commands::keys::store_parts::{StoreError, is_stored_in_parts, store_part};
use datadir::replicaof::{StaleCount, StreamPosition};
use keyspace::{Begin, CATALOG_PARTITION, Keyspace, Kind, Tx};
use node::manifest::Features;
use rdb::{Encoded, FileError, FileReader, Item, Key, Object, Part, Value};
use search::recorded::Module;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;
use values::effect;

/// Bytes of keys and values that are passed to the second thread at a time.
const CHUNK_BYTES: usize = 512 << 10;
/// Keys are grouped into records of this size, which one read from disk returns when a spilled value is needed.
const RECORD_BYTES: usize = 4000;
/// Upper bound for the bytes that a key takes in a record, beside its name and value.
const KEY_FRAME_BYTES: usize = 16;
/// Largest key and value that fit one record.
const IMAGE_BYTES_MAX: usize = 1 << 30;
const MARK_BYTES: usize = 40;
const SPOOL_NAME: &str = "snapshot.rdb.tmp";

impl From<FileError> for Stop {
    fn from(error: FileError) -> Stop {
        match error {
            FileError::Io(error) => error.into(),
            error => Stop::Failed(format!("the primary's snapshot {error}")),
        }
    }
}

/// Receives and loads a snapshot at `position`. Returns the position at which the stream begins.
pub(super) fn sync(
    link: &PrimaryConnection<'_>,
    connection: &mut Connection<'_>,
    mut position: StreamPosition,
) -> Result<StreamPosition, Stop> {
    let (begun, mut spare) = (Instant::now(), Vec::new());
    tracing::info!("the primary begins a full sync");
    link.report(|progress| {
        (progress.phase, progress.error, progress.snapshot_bytes) = (Phase::Sync, None, None);
        (progress.snapshot_read_bytes, progress.loaded_key_count) = (0, 0);
    });
    let keeps_data = !link.upstream()?.is_incomplete
        && (link.server.shards().is_sharded() || has_data(&link.write(None, &mut spare)?.tx));
    let mut transfer = Transfer::begin(link, connection)?;
    transfer.spool = keeps_data.then(|| create_spool(link)).transpose().map_err(spool_error)?;
    let mut reader = FileReader::open(&mut transfer)?;
    let mut notes = Notes { stream_db: DbId(0), search_module: None };
    if keeps_data {
        check(link, &mut reader)?;
    } else {
        notes = load(link, &mut reader)?;
    }
    let (read_ahead, _) = reader.into_rest();
    if let Some(mut file) = transfer.finish(&read_ahead)? {
        file.rewind().map_err(spool_error)?;
        notes = load(link, &mut FileReader::open(Spooled { file, connection })?)?;
    }
    position.db = notes.stream_db;
    if let Some(module) = notes.search_module {
        indexes::copy_all(link, module, connection)?;
    }
    let mut write = link.write(Some(CATALOG_PARTITION), &mut spare)?;
    link.store(&mut write.tx, |upstream| {
        (upstream.is_incomplete, upstream.position) = (false, Some(position.clone()));
        upstream.has_indexes_of_all_dbs = notes.search_module == Some(Module::Valkey);
    });
    link.settle(write.commit())?;
    link.await_members();
    link.report(|progress| {
        progress.full_sync_count += 1;
        let (keys, milliseconds) = (progress.loaded_key_count, begun.elapsed().as_millis() as u64);
        tracing::info!(keys, milliseconds, "the full sync is complete");
    });
    Ok(position)
}

/// What a snapshot says beside its keys.
struct Notes {
    /// The database that the primary's stream has selected.
    stream_db: DbId,
    /// The search module, if it has stored data.
    search_module: Option<Module>,
}

/// The bytes of a snapshot as they arrive.
struct Transfer<'t, 'c> {
    link: &'t PrimaryConnection<'t>,
    connection: &'t mut Connection<'c>,
    /// Bytes that the primary has announced and not sent yet.
    left_bytes: u64,
    /// What follows the RDB file; empty if its size was announced.
    mark: Vec<u8>,
    /// Receives a copy.
    spool: Option<File>,
}

impl<'t, 'c> Transfer<'t, 'c> {
    fn begin(link: &'t PrimaryConnection<'t>, connection: &'t mut Connection<'c>) -> Result<Self, Stop> {
        let line = connection.read_line()?;
        let size = line.strip_prefix('$').and_then(|digits| digits.parse().ok());
        let mark = line.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES);
        if size.is_none() && mark.is_none() {
            return Err(Stop::Broken(format!("the primary sent `{line}` instead of a snapshot")));
        }
        link.report(|progress| progress.snapshot_bytes = size);
        let mark = mark.unwrap_or_default().into();
        Ok(Transfer { link, connection, left_bytes: size.unwrap_or(u64::MAX), mark, spool: None })
    }

    /// Checks what follows the RDB file. A diskless primary sends nothing more before the first acknowledgment.
    fn finish(mut self, read_ahead: &[u8]) -> Result<Option<File>, Stop> {
        let mut rest = read_ahead.to_vec();
        rest.resize(self.mark.len().max(read_ahead.len()), 0);
        self.read_exact(&mut rest[read_ahead.len()..])?;
        if rest != self.mark || (self.mark.is_empty() && self.left_bytes != 0) {
            return Err(Stop::Failed("the primary's snapshot does not end as announced".to_owned()));
        }
        Ok(self.spool)
    }
}

impl Read for Transfer<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.connection.keep_alive();
        let wanted = self.left_bytes.min(buffer.len() as u64) as usize;
        let count = self.connection.read(&mut buffer[..wanted])?;
        self.left_bytes -= count as u64;
        self.link.report(|progress| progress.snapshot_read_bytes += count as u64);
        if let Some(spool) = &mut self.spool {
            spool.write_all(&buffer[..count]).map_err(spool_error)?;
        }
        Ok(count)
    }
}

/// A snapshot that is read back from its temporary file.
struct Spooled<'s, 'c> {
    file: File,
    connection: &'s mut Connection<'c>,
}

impl Read for Spooled<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.connection.keep_alive();
        self.file.read(buffer).map_err(spool_error)
    }
}

/// Creates a file without a name in the data directory.
fn create_spool(link: &PrimaryConnection<'_>) -> io::Result<File> {
    let path = link.server.settings.data_dir().join(SPOOL_NAME);
    let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
fn spool_error(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot store the snapshot in the data directory: {error}"))
}

fn refused(db: u64, name: &[u8], why: &str) -> Stop {
    Stop::Failed(format!("the key {} in database {db} cannot be stored: {why}", printable(name)))
}

fn database(number: u64) -> Option<DbId> {
    u8::try_from(number).ok().filter(|db| usize::from(*db) < DB_COUNT).map(DbId)
}

/// What to do about data that Larder cannot store.
const REMOVE_IT: &str = "Remove such keys from the primary, and run REPLICAOF with REPLACE";

/// The database and the value of a key, unless Larder lacks its type or one of its attributes.
fn supported<'k>(link: &PrimaryConnection<'_>, number: u64, key: &Key<'k>) -> Result<(DbId, Encoded<'k>), Stop> {
    let why = match (&key.value, database(number), key.attached.first()) {
        (_, None, _) => format!("Larder has databases 0 to {}", DB_COUNT - 1),
        (_, _, Some(what)) => format!("Larder would lose {what}"),
        (Value::Encoded(encoded), ..)
            if encoded.is_of_module() && !link.server.node.features.is_enabled(Features::JSON_BLOOM) =>
        {
            "its type is available after `larder cluster upgrade`".to_owned()
        }
        (Value::Encoded(encoded), Some(db), None) => return Ok((db, *encoded)),
        (Value::Module(module), ..) => format!("it is a value of the module {module}. {REMOVE_IT}"),
        (Value::Foreign(what), ..) => format!("it is {what}. {REMOVE_IT}"),
        (Value::TooLarge, ..) => "its value is too large".to_owned(),
    };
    Err(refused(number, key.name, &why))
}

/// Refuses data beside keys that Larder would lose.
fn ensure_supported(item: &Item<'_>) -> Result<(), Stop> {
    if let Item::Note { name: b"keydb-subexpire-key", .. } = item {
        let why = "the primary's snapshot has members that expire (KeyDB), which Larder cannot store";
        return Err(Stop::Failed(why.to_owned()));
    }
    Ok(())
}

/// Reads a snapshot to its end without storing anything.
fn check(link: &PrimaryConnection<'_>, reader: &mut FileReader<impl Read>) -> Result<(), Stop> {
    reader.divide_collections();
    let mut db = 0;
    loop {
        link.ensure_current()?;
        match reader.read_next()? {
            Item::Database(number) => db = number,
            Item::Key(key) => _ = supported(link, db, &key)?,
            Item::End { .. } => return Ok(()),
            other => ensure_supported(&other)?,
        }
    }
}

/// Replaces all keys and function libraries, and removes the search indexes.
fn load(link: &PrimaryConnection<'_>, reader: &mut FileReader<impl Read>) -> Result<Notes, Stop> {
    run_own(link, &[&[b"FLUSHALL"], &[b"FUNCTION", b"FLUSH"]], |upstream| {
        (upstream.is_incomplete, upstream.position) = (true, None);
        (upstream.stale, upstream.has_skipped_index) = (StaleCount::default(), false);
    })?;
    Marks::read(link.server)?.discard(link)?;
    link.server.node.measure_memory();
    // Without pages, the collection could be spilled and read back whole for each part.
    if link.server.node.features.is_enabled(Features::PAGES) {
        reader.divide_collections();
    }
    let (sender, receiver) = sync_channel(1);
    std::thread::scope(|scope| {
        let storing = std::thread::Builder::new().name("replica-load".to_owned());
        let storing = storing.spawn_scoped(scope, move || store_chunks(link, &receiver))?;
        let decoded = decode(link, reader, &sender);
        drop(sender);
        storing.join().expect("storing keys does not panic").and(decoded)
    })
}

fn decode(
    link: &PrimaryConnection<'_>,
    reader: &mut FileReader<impl Read>,
    chunks: &SyncSender<Chunk>,
) -> Result<Notes, Stop> {
    let (mut db, mut chunk) = (0, Chunk::default());
    let mut notes = Notes { stream_db: DbId(0), search_module: None };
    let send = |chunk: &mut Chunk| {
        chunk.keys.sort_unstable_by_key(|key| key.partition);
        // If the second thread has ended, its error counts.
        chunks.send(std::mem::take(chunk)).map_err(|_| Stop::Canceled)
    };
    loop {
        match reader.read_next()? {
            Item::Database(number) => db = number,
            Item::Key(key) => {
                chunk.add(link, db, &key)?;
                if chunk.part.is_some() || CHUNK_BYTES <= chunk.bytes() {
                    send(&mut chunk)?;
                }
            }
            Item::ModuleNote(module) => {
                if let Some(search_module) = Module::of(&module) {
                    notes.search_module = Some(search_module);
                } else {
                    tracing::warn!(module, "skipped a module's auxiliary data in the snapshot");
                }
            }
            Item::Library(code) => run_own(link, &[&[b"FUNCTION", b"LOAD", code]], |_| {})?,
            Item::Note { name: b"repl-stream-db", text } => {
                if let Some(number) = base::number::parse_u64(text) {
                    let beyond =
                        || Stop::Failed(format!("the primary writes to database {number}, which Larder lacks"));
                    notes.stream_db = database(number).ok_or_else(beyond)?;
                }
            }
            Item::End { .. } => return send(&mut chunk).map(|()| notes),
            note @ Item::Note { .. } => ensure_supported(&note)?,
        }
    }
}

/// Decoded keys.
#[derive(Default)]
struct Chunk {
    /// Their names and values.
    bytes: Vec<u8>,
    keys: Vec<ChunkKey>,
    /// The effects that store the keys of other shards, by database, and the number of those keys.
    effects: BTreeMap<DbId, Vec<u8>>,
    remote_count: u64,
    /// A part of a large collection, which ends the chunk.
    part: Option<ChunkPart>,
}

struct ChunkPart {
    db: DbId,
    name: Vec<u8>,
    expires: Option<TimeMs>,
    object: Object,
    part: Part,
}

impl ChunkPart {
    fn store_here(&self, link: &PrimaryConnection<'_>, spare: &mut Vec<u8>) -> Result<(), StoreError<Stop>> {
        let node = &link.server.node;
        store_part(&self.name, &self.object, self.part, self.expires, &mut |bytes, change| {
            node.spill_excess();
            link.wait_for_capacity(bytes)?;
            let mut write = link.write(Some(node.keyspace.partition_of(&self.name)), spare)?;
            write.tx.see_expired();
            write.tx.set_db(self.db);
            change(&mut write.tx);
            write.commit();
            Ok(())
        })
    }

    /// Stores the part in a scratch keyspace, and sends the effects to the key's shard. They append to the earlier parts there.
    fn store_in_shard(&self, link: &PrimaryConnection<'_>, spare: &mut Vec<u8>) -> Result<(), StoreError<Stop>> {
        let (node, keyspace) = (&link.server.node, Keyspace::new(1));
        let mut is_begun = false;
        // As the first part, it begins by creating what the elements need.
        store_part(&self.name, &self.object, Part { is_first: true, ..self.part }, None, &mut |_, change| {
            let moment = node.moment();
            let begin = Begin { db: self.db, now: moment.now, clock: moment.clock, no_touch: false };
            let mut tx = Tx::begin(&keyspace, &node.journal, &[CATALOG_PARTITION], begin, spare);
            tx.see_expired();
            change(&mut tx);
            let (effects, _) = tx.take_changes();
            drop(tx);
            let is_wanted = std::mem::replace(&mut is_begun, true) || self.part.is_first;
            if is_wanted { link.load_into_shards(self.db, &effects) } else { Ok(()) }
        })?;
        let mut effects = Vec::new();
        if self.part.is_last && self.expires.is_some() {
            effect::put_expire(&mut effects, self.db.0, &self.name, self.expires);
        }
        link.load_into_shards(self.db, &effects).map_err(StoreError::Write)
    }

    fn store(&self, link: &PrimaryConnection<'_>, spare: &mut Vec<u8>) -> Result<(), Stop> {
        let is_here = !link.server.database_kinds().is_detached(self.db);
        let stored = if is_here { self.store_here(link, spare) } else { self.store_in_shard(link, spare) };
        stored.map_err(|error| match error {
            StoreError::Refused(why) => refused(self.db.0.into(), &self.name, why),
            StoreError::Write(stop) => stop,
        })?;
        link.report(|progress| progress.loaded_key_count += u64::from(self.part.is_last));
        Ok(())
    }
}

struct ChunkKey {
    partition: PartitionId,
    db: DbId,
    kind: Kind,
    expires: Option<TimeMs>,
    name: Range<usize>,
    /// The end of the value's image, which follows the name.
    end: usize,
}

impl ChunkKey {
    fn record_bytes(&self) -> usize {
        self.end - self.name.start + KEY_FRAME_BYTES
    }
}

impl Chunk {
    fn bytes(&self) -> usize {
        self.bytes.len() + self.keys.len() * KEY_FRAME_BYTES + self.effects.values().map(Vec::len).sum::<usize>()
    }

    /// Adds a key, even if it has expired: a later command of the primary may still change it.
    fn add(&mut self, link: &PrimaryConnection<'_>, number: u64, key: &Key<'_>) -> Result<(), Stop> {
        let (db, encoded) = supported(link, number, key)?;
        let refuse = |why: &str| refused(number, key.name, why);
        let (mut object, extras) = encoded.object_and_extras().map_err(|error| refuse(&error.to_string()))?;
        if !extras.member_expiries.is_empty() {
            return Err(refuse("members of sets cannot expire in Larder"));
        }
        if let Object::Stream(stream) = &mut object
            && !link.server.node.features.is_enabled(Features::REDIS_8)
        {
            if stream.state.producers.as_ref().is_some_and(|producers| !producers.messages.is_empty()) {
                return Err(refuse("its idempotent producers are available after `larder cluster upgrade`"));
            }
            stream.state.downgrade_to_redis_7();
        }
        let expires = key.expires.map(|at| TimeMs(at.0.max(1)));
        if let Object::Bloom(filter) = &object {
            commands::filters::ensure_storable(link.server.host(), &filter.shape)
                .map_err(|error| refuse(error.reply()))?;
        }
        if key.part != Part::WHOLE || is_stored_in_parts(&object) {
            self.part = Some(ChunkPart { db, name: key.name.to_vec(), expires, object, part: key.part });
            return Ok(());
        }
        let image = image_of(object, TimeMs(0)).map_err(|_| refuse("its value is not valid in Larder"))?;
        let Some((kind, image)) = image else { return Ok(()) };
        if IMAGE_BYTES_MAX < key.name.len() + image.len() {
            return Err(refuse("its value exceeds the record size limit of 1 GiB"));
        }
        if link.server.database_kinds().is_detached(db) {
            match (self.effects.entry(db).or_default(), kind) {
                (out, Kind::String) => effect::put_string(out, db.0, key.name, expires, &image),
                (out, kind) => effect::put_image(out, db.0, key.name, kind, expires, &image),
            }
            self.remote_count += 1;
            return Ok(());
        }
        let name = self.bytes.len()..self.bytes.len() + key.name.len();
        self.bytes.extend_from_slice(key.name);
        self.bytes.extend_from_slice(&image);
        let partition = link.server.node.keyspace.partition_of(key.name);
        self.keys.push(ChunkKey { partition, db, kind, expires, name, end: self.bytes.len() });
        Ok(())
    }
}

/// The second thread.
fn store_chunks(link: &PrimaryConnection<'_>, chunks: &Receiver<Chunk>) -> Result<(), Stop> {
    let (node, mut spare) = (&link.server.node, Vec::new());
    for chunk in chunks {
        node.spill_excess();
        link.wait_for_capacity(chunk.keys.iter().map(ChunkKey::record_bytes).max().unwrap_or(0))?;
        let mut rest = &chunk.keys[..];
        while let Some(first) = rest.first() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|key| {
                bytes += key.record_bytes();
                key.partition == first.partition && bytes <= RECORD_BYTES
            });
            let record;
            (record, rest) = rest.split_at(fitting.count().max(1));
            store_record(link, &chunk.bytes, record, &mut spare)?;
        }
        for (db, effects) in &chunk.effects {
            link.load_into_shards(*db, effects)?;
        }
        link.report(|progress| progress.loaded_key_count += chunk.keys.len() as u64 + chunk.remote_count);
        if let Some(part) = &chunk.part {
            part.store(link, &mut spare)?;
        }
        if node.cluster.is_some() {
            link.settle(node.journal.effects_end())?;
        }
    }
    Ok(())
}

/// Stores keys of one partition in one record.
fn store_record(
    link: &PrimaryConnection<'_>,
    bytes: &[u8],
    keys: &[ChunkKey],
    spare: &mut Vec<u8>,
) -> Result<(), Stop> {
    let keyspace = &link.server.node.keyspace;
    for key in keys {
        keyspace.prefetch_bucket(&bytes[key.name.clone()], key.db);
    }
    let mut write = link.write(Some(keys[0].partition), spare)?;
    write.tx.see_expired();
    for key in keys {
        let (name, image) = (&bytes[key.name.clone()], &bytes[key.name.end..key.end]);
        write.tx.set_db(key.db);
        match key.kind {
            Kind::String => write.tx.put_string(name, image, key.expires),
            kind => write.tx.put_image(name, kind, image, key.expires),
        }
    }
    write.commit();
    Ok(())
}
