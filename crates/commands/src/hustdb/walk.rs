//! HUSTDB listings: pages of a table's elements, pages of all items, and counts.
//!
//! Items belong to files and buckets. A file is every [`FILE_COUNT`]th partition, so a page of one file reads only a
//! part of the data. hustdb's clients compute the bucket from the name: [`bucket`].
//!
//! A page of a paged table is found by its rank, and any other by walking from the start. With `AFTER cursor`, a page
//! begins after an earlier one instead, and its last item has the next cursor as a seventh element (`cursor.rs`).
//!
//! A walk over everything reads each partition under its own lock, so a page may mix different moments. Spilled values
//! and tables are read from disk first. For this the walk stops, keeps its results (`StoppedWalk`), and
//! continues from there when the command runs again. So it finishes even if memory is short.
//!
//! A walk over everything skips the keys that the user may not read.
//!
//! Deliberately not here: JSON and snapshots (the HTTP API).
//!
//! Invariant: a walk has the stored order of partitions, databases, keys and elements. The order does not change while
//! nothing is written. Sorted sets are in the order of scores, unless the cursor asks for that of names.

pub use super::cursor::FIRST_BY_NAME;

use super::cursor::{Cursor, Element, Order, Start, order_of, place_of, rank_after, scan_cursor_at};
use crate::hustdb::{DBS, DONE, NO_TABLE, Place, READ, REFUSED, is_table, place, score_text, version_of_revision};
use base::number::format_i64;
use base::{PartitionId, TimeMs};
use budget::Growth;
use engine::acl::ReadableKeys;
use engine::bounds::PAGE_BYTES_MAX;
use engine::bounds::TABLES_MAX;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::room::{EXHAUSTED, MEMBER_BYTES};
use engine::route::{Dispatch, Merge, Route};
use engine::spec::{Arity, Flags, Keys, Scope, Spec};
use engine::touches::{Dbs, Touches};
use keyspace::database::{Window, has_expired};
use keyspace::index::entry::{EntryRef, Stored};
use keyspace::record::annotations::decode_version;
use keyspace::{Kind, Partition, Share, Spilled, Value};
use std::ops::{ControlFlow, Range};
use values::databases::annotations_db;
use values::error::ReadError;
use values::sorted_set::Scored;
use wire::reply::Reply;

/// Number of files.
pub const FILE_COUNT: u16 = 10;
/// Number of buckets.
pub const BUCKET_COUNT: u16 = 1024;
/// Most items in a page.
pub const PAGE_ITEMS_MAX: usize = 1_000_000;
/// Once spilled values of this size are requested, the walk waits for them before it continues.
const FETCHED_BYTES: usize = 64 << 10;

/// The cold keys that a walk reads at a time.
const WINDOW_COUNT: usize = 64;

/// The status for a cursor after which the listing cannot continue.
pub const STALE: u16 = 409;

/// Spilled values are read by running the command again, which is not possible inside MULTI and scripts.
const WALK: Spec = Spec { flags: Flags::READONLY.and(Flags::NO_MULTI).and(Flags::NOSCRIPT), ..READ };

const EACH: Spec = Spec { keys: Keys::None, scope: Scope::Each, touches: Touches::BY_FLAGS.reaching(Dbs::All), ..WALK };

pub(crate) const ELEMENTS: Spec = Spec {
    name: "elements",
    arity: Arity::AtLeast(9),
    complexity: "O(N) for N elements",
    summary: "Returns a page of a table's elements.",
    syntax: "table-key <H | S | Z> offset count bucket-start bucket-end <NAMES | VALUES> [min max | AFTER cursor]",
    handler: elements,
    ..WALK
};

pub(crate) const ITEMS: Spec = Spec {
    name: "items",
    arity: Arity::AtLeast(8),
    complexity: "O(N) for N items in all",
    summary: "Returns a page of the pairs and elements of a file.",
    syntax: "file offset count bucket-start bucket-end <NAMES | VALUES> [AFTER cursor]",
    handler: items,
    route: Route { dispatch: Dispatch::Pages, ..READ.route },
    ..EACH
};

pub(crate) const STAT: Spec = Spec {
    name: "stat",
    arity: Arity::Exactly(3),
    complexity: "O(N) for N elements",
    summary: "Returns the type of a table, the number of its elements and their size.",
    syntax: "table-key",
    handler: stat,
    ..WALK
};

pub(crate) const TABLES: Spec = Spec {
    name: "tables",
    arity: Arity::Exactly(2),
    complexity: "O(N) for N items in all",
    summary: "Returns the number and size of pairs and of elements of hashes, and the tables.",
    syntax: "",
    handler: tables,
    route: Route { dispatch: Dispatch::WholeDatabase(Merge::Tables), ..READ.route },
    ..EACH
};

/// The bucket of a name, as hustdb's clients compute it.
pub fn bucket(name: &[u8]) -> u16 {
    let hash = name.iter().fold(0u64, |hash, byte| hash.wrapping_mul(31).wrapping_add(u64::from(*byte)));
    (hash % u64::from(BUCKET_COUNT)) as u16
}

/// A pair or an element in a page.
#[derive(Clone, Debug)]
struct PageItem {
    name: Vec<u8>,
    value: Option<Vec<u8>>,
    version: u32,
    expires: Option<TimeMs>,
    table: Option<(Vec<u8>, &'static str)>,
}

/// The requested page, and the items found so far.
#[derive(Clone, Debug)]
struct Page {
    buckets: Range<u16>,
    skip: usize,
    count: usize,
    has_values: bool,
    /// For a sorted set: only members with scores in this range, both ends included.
    scores: Option<(f64, f64)>,
    /// For a walk over everything: the file. Each item then names its table.
    file: Option<usize>,
    items: Vec<PageItem>,
    bytes: usize,
    /// The item after which the page begins, until the walk has passed its key.
    after: Option<Cursor>,
    /// The last item, if a cursor was requested.
    last: Option<Cursor>,
    order: Order,
    is_stale: bool,
    /// The memory of the items. That of a small one is several times its text.
    memory_bytes: usize,
    growth: Growth,
    /// The process has no memory for the next item.
    is_refused: bool,
}

impl Page {
    /// Applies the argument of AFTER.
    fn begin_after(&mut self, cursor: &[u8], share: Share) -> Result<(), Error> {
        self.last = Some(Cursor::default());
        let (start, order) = Cursor::decode(cursor, share).map_err(|_| Error::text("ERR invalid cursor"))?;
        self.order = order;
        match start {
            Start::First => {}
            Start::After(cursor) => self.after = Some(cursor),
            Start::End => self.count = 0,
            Start::Stale => self.is_stale = true,
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.is_stale || self.is_refused || self.items.len() >= self.count || PAGE_BYTES_MAX <= self.bytes
    }

    /// Whether the process has memory for `bytes` beside the items. If not, the page is refused.
    fn has_room(&mut self, bytes: usize) -> bool {
        self.is_refused = self.is_refused || !self.growth.allows(self.memory_bytes + bytes);
        !self.is_refused
    }

    /// Adds the next matching item, or skips it if it comes before the page.
    fn add(&mut self, make: impl FnOnce() -> PageItem) {
        if 0 < self.skip {
            self.skip -= 1;
        } else if !self.is_full() {
            let item = make();
            let text_bytes = item.name.len() + item.value.as_ref().map_or(0, Vec::len);
            let table_bytes = item.table.as_ref().map_or(0, |(name, _)| name.len());
            let memory_bytes = text_bytes + table_bytes + size_of::<PageItem>() + MEMBER_BYTES;
            if self.has_room(memory_bytes) {
                self.bytes += text_bytes;
                self.memory_bytes += memory_bytes;
                self.items.push(item);
            }
        }
    }

    fn has_all_buckets(&self) -> bool {
        self.buckets.len() == usize::from(BUCKET_COUNT)
    }

    fn has(&self, name: &[u8]) -> bool {
        self.has_all_buckets() || self.buckets.contains(&bucket(name))
    }
}

/// hustdb's letter for a type of table.
fn letter(kind: Kind) -> &'static str {
    match kind {
        Kind::Hash => "H",
        Kind::Set => "S",
        _ => "Z",
    }
}

fn bounded(call: &Call<'_>, index: usize, max: usize) -> Result<Option<usize>, Error> {
    Ok(usize::try_from(call.integer(index)?).ok().filter(|number| *number <= max))
}

/// Parses `offset count start end NAMES|VALUES` from argument `from` on; `None` if a number is out of range.
fn page_args(call: &Call<'_>, from: usize) -> Result<Option<Page>, Error> {
    let (skip, count) = (bounded(call, from, usize::MAX)?, bounded(call, from + 1, PAGE_ITEMS_MAX)?);
    let bucket_at = |index| bounded(call, index, usize::from(BUCKET_COUNT));
    let (start, end) = (bucket_at(from + 2)?, bucket_at(from + 3)?);
    let has_values = call.is_word(from + 4, "VALUES");
    if !has_values && !call.is_word(from + 4, "NAMES") {
        return Err(Error::Syntax);
    }
    let (Some(skip), Some(count), Some(start), Some(end)) = (skip, count, start, end) else { return Ok(None) };
    let buckets = start as u16..end as u16;
    Ok((start < end).then_some(Page {
        buckets,
        skip,
        count,
        has_values,
        scores: None,
        file: None,
        items: Vec::new(),
        bytes: 0,
        after: None,
        last: None,
        order: Order::Scores,
        is_stale: false,
        memory_bytes: 0,
        growth: Growth::default(),
        is_refused: false,
    }))
}

fn reply_status(call: &mut Call<'_>, status: i64) -> Flow {
    call.reply.array(1);
    call.reply.integer(status);
    Flow::Done
}

fn reply_page(call: &mut Call<'_>, page: &Page) -> Result<Flow, Error> {
    if page.is_refused {
        return Err(EXHAUSTED);
    }
    if page.is_stale {
        return Ok(reply_status(call, STALE.into()));
    }
    // In a spread database, the listing of a file continues in the next shard.
    let is_partial = page.file.is_some() && call.session.expected_share.is_some();
    call.reply.array(page.items.len() + 1 + usize::from(is_partial));
    call.reply.integer(DONE);
    let cursor = page.last.as_ref().map(|last| last.encode(call.tx.keyspace().share(), page.order));
    for (index, item) in page.items.iter().enumerate() {
        put_item(&mut call.reply, item, cursor.as_deref().filter(|_| index + 1 == page.items.len()));
    }
    if is_partial {
        call.reply.integer(page.skip as i64);
    }
    Ok(Flow::Done)
}

/// A walk over everything that has stopped to read spilled values.
#[derive(Clone, Debug)]
struct StoppedWalk {
    at: WalkPosition,
    found: Findings,
}

/// The position of a walk: the keys from `(cursor, key)` on are next, in the order of [`order_of`].
#[derive(Clone, Debug)]
struct WalkPosition {
    partition: PartitionId,
    db: usize,
    cursor: u64,
    key: Vec<u8>,
}

impl WalkPosition {
    fn start_of(partition: PartitionId) -> WalkPosition {
        WalkPosition { partition, db: 0, cursor: 0, key: Vec::new() }
    }
}

/// What a walk over everything looks for, and its results so far.
#[derive(Clone, Debug)]
enum Findings {
    Items(Page),
    Tables(Totals),
}

impl Findings {
    fn is_full(&self) -> bool {
        matches!(self, Findings::Items(page) if page.is_full())
    }

    fn looks_into(&self, partition: PartitionId) -> bool {
        match self {
            Findings::Items(page) => page.file.is_none_or(|file| partition.index() % usize::from(FILE_COUNT) == file),
            Findings::Tables(_) => true,
        }
    }

    /// Requests the spilled values that are needed for an entry.
    fn want(&self, look: &Look<'_>, entry: &EntryRef<'_>, wanted: &mut Vec<Spilled>) {
        match (self, entry.kind()) {
            (_, Kind::List | Kind::Stream | Kind::Queue | Kind::NameBlock | Kind::Json | Kind::Bloom)
            | (Findings::Tables(_), Kind::String) => {}
            (Findings::Tables(_), _) => look.want_value(entry, wanted),
            (Findings::Items(page), Kind::String) => {
                if page.has(entry.key()) && page.has_values && page.skip == 0 {
                    look.want_value(entry, wanted);
                }
            }
            (Findings::Items(page), Kind::SortedSet) if !page.has(entry.key()) => {}
            (Findings::Items(_), _) => look.want_table(entry, wanted),
        }
    }

    /// Adds an entry. Everything that is needed for it is in memory.
    fn take(&mut self, look: &Look<'_>, db: u8, entry: &EntryRef<'_>) {
        match self {
            Findings::Tables(totals) => totals.add(entry),
            Findings::Items(page) if page.is_full() => {}
            Findings::Items(page) => page.walk_key(look, db, entry),
        }
    }
}

/// Walks over everything, or continues where the walk of the same command has stopped. `found` is the initial state.
fn walk(call: &mut Call<'_>, found: Findings) -> Result<Findings, Error> {
    let stopped = call.state().take_kept::<StoppedWalk>();
    let mut walk = stopped.unwrap_or_else(|| {
        let at = match &found {
            Findings::Items(Page { after: Some(Cursor { db, key, .. }), .. }) => {
                let partition = call.tx.keyspace().partition_of(key);
                WalkPosition { partition, db: usize::from(*db), cursor: order_of(key).0, key: key.clone() }
            }
            _ => WalkPosition::start_of(PartitionId(0)),
        };
        Box::new(StoppedWalk { at, found })
    });
    let (expiry_cutoff, readable, mut wanted) = (call.expiry_cutoff(), ReadableKeys::of_call(call), Vec::new());
    let StoppedWalk { at, found, .. } = &mut *walk;
    let walked = call.tx.each_partition(at.partition, |partition, _| {
        if at.partition != partition.id() {
            *at = WalkPosition::start_of(partition.id());
        }
        let walked = found
            .looks_into(partition.id())
            .then(|| walk_partition(partition, expiry_cutoff, &readable, at, found, &mut wanted));
        match walked.unwrap_or(Ok(())) {
            Ok(()) if wanted.is_empty() && !found.is_full() => ControlFlow::Continue(()),
            walked => ControlFlow::Break(walked),
        }
    });
    walked.break_value().unwrap_or(Ok(()))?;
    if wanted.is_empty() {
        return Ok(walk.found);
    }
    call.state().keep(*walk);
    call.tx.want(wanted);
    Err(Error::Spilled)
}

fn walk_partition(
    partition: &Partition,
    expiry_cutoff: TimeMs,
    readable: &ReadableKeys,
    at: &mut WalkPosition,
    found: &mut Findings,
    wanted: &mut Vec<Spilled>,
) -> Result<(), ReadError> {
    while let Some(db) = DBS.get(at.db).map(|db| partition.physical(*db)) {
        loop {
            if found.is_full() {
                return Ok(());
            }
            let window = partition.db(db).window(at.cursor, WINDOW_COUNT)?;
            let records = &partition.db(annotations_db(db)).window_beside(&window)?;
            walk_window(&Look { partition, db, records, expiry_cutoff }, &window, readable, at, found, wanted);
            if !wanted.is_empty() {
                return Ok(());
            }
            at.key.clear();
            at.cursor = window.next_cursor();
            if at.cursor == 0 {
                break;
            }
        }
        at.db += 1;
    }
    Ok(())
}

/// Reads the entries of a window up to the first one that needs a spilled value. Requests the values of some later
/// entries, too.
fn walk_window(
    look: &Look<'_>,
    window: &Window<'_>,
    readable: &ReadableKeys,
    at: &mut WalkPosition,
    found: &mut Findings,
    wanted: &mut Vec<Spilled>,
) {
    let mut entries = Vec::new();
    window.each(|entry| {
        let order = order_of(entry.key());
        let is_visible = !has_expired(entry.expires(), look.expiry_cutoff) && readable.contains(entry.key());
        if is_visible && (at.cursor, &at.key[..]) <= order {
            entries.push((order, entry));
        }
    });
    entries.sort_unstable_by_key(|(order, _)| *order);
    let mut bytes = 0;
    for ((cursor, key), entry) in entries {
        if FETCHED_BYTES <= bytes || found.is_full() {
            break;
        }
        let count = wanted.len();
        found.want(look, &entry, wanted);
        if wanted.is_empty() {
            found.take(look, at.db as u8, &entry);
        } else if count < wanted.len() {
            bytes += entry.value_bytes().max(1);
            if count == 0 {
                (at.cursor, at.key) = (cursor, key.to_vec());
            }
        }
    }
}

fn put_item(reply: &mut Reply<'_>, item: &PageItem, cursor: Option<&[u8]>) {
    let put = |reply: &mut Reply<'_>, bytes: Option<&[u8]>| match bytes {
        Some(bytes) => reply.bulk(bytes),
        None => reply.null(),
    };
    reply.array(6 + usize::from(cursor.is_some()));
    reply.bulk(&item.name);
    put(reply, item.value.as_deref());
    reply.integer(i64::from(item.version));
    reply.integer(item.expires.map_or(0, |at| at.0 / 1000));
    put(reply, item.table.as_ref().map(|(table, _)| &table[..]));
    put(reply, item.table.as_ref().map(|(_, kind)| kind.as_bytes()));
    if let Some(cursor) = cursor {
        reply.bulk(cursor);
    }
}

/// Finds the table at argument 2 and calls `look` with its entry; `None` if there is no table of this type.
fn with_table<R>(
    call: &mut Call<'_>,
    kind: Option<&[u8]>,
    look: impl FnOnce(&Look<'_>, &EntryRef<'_>) -> R,
) -> Result<Option<R>, Error> {
    let expiry_cutoff = call.expiry_cutoff();
    let (before, tb) = (call.tx.db(), call.arg(2));
    let found = place(&mut call.tx, tb, is_table);
    call.tx.set_db(before);
    let Place::Here(db) = found else { return Ok(None) };
    let partition = call.tx.partition(call.tx.keyspace().partition_of(tb)).expect("the row names the key");
    let physical = partition.physical(db);
    let entry = partition.index(physical).entry(partition.find(physical, tb).expect("it was just found"));
    let is_asked_for = kind.is_none_or(|kind| kind == letter(entry.kind()).as_bytes());
    let records = &partition.db(annotations_db(physical)).window_at(order_of(tb).0)?;
    Ok(is_asked_for.then(|| look(&Look { partition, db: physical, records, expiry_cutoff }, &entry)))
}

fn elements(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Some(mut page) = page_args(call, 4)? else { return Ok(reply_status(call, REFUSED)) };
    match call.arg_count() {
        9 => {}
        11 if call.is_word(9, "AFTER") => page.begin_after(call.arg(10), call.tx.keyspace().share())?,
        11 => page.scores = Some((call.float(9)?, call.float(10)?)),
        _ => return Err(Error::Syntax),
    }
    let kind = call.arg(3);
    let is_elsewhere = kind == b"Z" && !page.has(call.arg(2));
    let mut wanted = Vec::new();
    let found = with_table(call, Some(kind), |look, entry| {
        look.want_table(entry, &mut wanted);
        if wanted.is_empty() {
            page.walk_key(look, 0, entry);
        }
    })?;
    if is_elsewhere || found.is_none() {
        return Ok(reply_status(call, NO_TABLE));
    }
    if wanted.is_empty() {
        return reply_page(call, &page);
    }
    call.tx.want(wanted);
    Err(Error::Spilled)
}

fn items(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (file, page) = (bounded(call, 2, usize::from(FILE_COUNT) - 1)?, page_args(call, 3)?);
    let (Some(file), Some(mut page)) = (file, page) else { return Ok(reply_status(call, REFUSED)) };
    page.file = Some(file);
    match call.arg_count() {
        8 => {}
        10 if call.is_word(8, "AFTER") => page.begin_after(call.arg(9), call.tx.keyspace().share())?,
        _ => return Err(Error::Syntax),
    }
    let Findings::Items(page) = walk(call, Findings::Items(page))? else {
        unreachable!("a walk finds what its own command looks for")
    };
    reply_page(call, &page)
}

/// A database of a partition, and which of its entries have expired.
struct Look<'p> {
    partition: &'p Partition,
    db: u8,
    /// The annotations of the keys that are looked at.
    records: &'p Window<'p>,
    expiry_cutoff: TimeMs,
}

impl<'p> Look<'p> {
    /// Requests the value of an entry if it is spilled.
    fn want_value(&self, entry: &EntryRef<'_>, wanted: &mut Vec<Spilled>) {
        if matches!(entry.stored(), Stored::Spilled) {
            wanted.push(self.partition.wanted(self.db, entry));
        }
    }

    /// Requests a table and its record.
    fn want_table(&self, entry: &EntryRef<'_>, wanted: &mut Vec<Spilled>) {
        self.want_value(entry, wanted);
        let records = Look { db: annotations_db(self.db), ..*self };
        if let Some(record) = self.record(entry.key()) {
            records.want_value(&record, wanted);
        }
    }

    /// The record about a table's elements. An expired record belongs to an earlier table of the same name, which the
    /// timer has not removed yet.
    fn record(&self, key: &[u8]) -> Option<EntryRef<'p>> {
        let record = self.records.find(key)?;
        (!has_expired(record.expires(), self.expiry_cutoff)).then_some(record)
    }
}

impl Page {
    /// Adds the items of a key. `db` is an index of [`DBS`].
    fn walk_key(&mut self, look: &Look<'_>, db: u8, entry: &EntryRef<'_>) {
        let after = self.after.take().filter(|after| after.db == db && after.key == entry.key());
        let (count, mut element) = (self.items.len(), None);
        match entry.kind() {
            Kind::String if after.is_none() => self.walk_pair(entry),
            Kind::SortedSet if !self.has(entry.key()) => {}
            Kind::Hash | Kind::Set | Kind::SortedSet => {
                element = self.walk_table(look, entry, after.and_then(|after| after.element).as_ref());
            }
            Kind::String | Kind::List | Kind::Stream | Kind::Queue | Kind::NameBlock | Kind::Json | Kind::Bloom => {}
        }
        if self.last.is_some() && count < self.items.len() {
            self.last = Some(Cursor { db, key: entry.key().to_vec(), element });
        }
    }

    fn walk_pair(&mut self, entry: &EntryRef<'_>) {
        if !self.has(entry.key()) {
            return;
        }
        let copied_bytes = match entry.stored() {
            Stored::Boxed(Value::Bytes(bytes)) => bytes.len(),
            // Its pages are read, too.
            Stored::Boxed(Value::PagedBytes(string)) => 2 * string.length(),
            _ => 0,
        };
        if self.has_values && self.skip == 0 && !self.has_room(copied_bytes) {
            return;
        }
        let value = match entry.stored() {
            _ if !self.has_values || 0 < self.skip => None,
            Stored::Inline(bytes) => Some(bytes.to_vec()),
            Stored::Boxed(Value::Bytes(bytes)) => Some(bytes.to_vec()),
            Stored::Boxed(Value::PagedBytes(string)) => {
                let mut bytes = Vec::new();
                string.append_to(0..string.length(), &mut bytes);
                Some(bytes)
            }
            Stored::Int(number) => Some(format_i64(number).as_bytes().to_vec()),
            Stored::Spilled | Stored::Boxed(_) => unreachable!("a string that was asked for is bytes"),
        };
        let (name, version) = (entry.key().to_vec(), version_of_revision(entry.revision()));
        let expires = entry.expires();
        self.add(|| PageItem { name, value, version, expires, table: None });
    }

    /// Adds elements of a table, and returns the last one.
    fn walk_table(&mut self, look: &Look<'_>, entry: &EntryRef<'_>, after: Option<&Element>) -> Option<Element> {
        let Stored::Boxed(value) = entry.stored() else { unreachable!("a table that was asked for is in memory") };
        let record = look.record(entry.key());
        let known = record.as_ref().map(|record| match record.stored() {
            Stored::Boxed(Value::Hash(hash)) => hash,
            _ => unreachable!("the record of a table is a hash, and this one was asked for"),
        });
        let table = self.file.map(|_| (entry.key().to_vec(), letter(entry.kind())));
        let (mut ranks, is_paged) = (ranks_of(value, self.scores), value.is_paged());
        let order = if entry.kind() == Kind::SortedSet { self.order } else { Order::Names };
        match (after, value) {
            (Some(after), Value::SortedSet(set)) if order == Order::Scores => ranks.start = rank_after(set, after),
            (Some(after), _) if after.is_paged => ranks.start = value.paged_rank_after(&after.name).unwrap_or(0),
            _ => {}
        }
        let passed_place = after.filter(|_| order == Order::Names).map_or(0, Element::passed_place);
        let has_begun_again = is_paged && 0 < passed_place;
        let is_by_hash = self.last.is_some() && !is_paged && order == Order::Names;
        let (count, mut last_score) = (self.items.len(), 0.0_f64);
        let has_all_names = entry.kind() == Kind::SortedSet || self.has_all_buckets();
        // In a paged table, the offset counts expired elements too, so that those before it need not be read.
        if is_paged && has_all_names && !has_begun_again {
            let skipped = self.skip.min(ranks.len());
            (ranks.start, self.skip) = (ranks.start + skipped, self.skip - skipped);
        }
        let each = |name: &[u8], value: Worth<'_>, expires: Option<TimeMs>| {
            let is_passed = has_begun_again && place_of(name) <= passed_place;
            if is_passed || (!has_all_names && !self.has(name)) {
                return self.is_full();
            }
            let element = known.filter(|_| !is_paged || self.skip == 0).and_then(|known| known.get(name));
            let expires = expires.or(element.and_then(|element| element.expires));
            if !has_expired(expires, look.expiry_cutoff) {
                let version = element.map_or(1, |element| decode_version(element.value));
                if let Worth::Score(score) = value {
                    last_score = score;
                }
                let has_values = self.has_values;
                let value_bytes = if let (true, Worth::Bytes(bytes)) = (has_values, &value) { bytes.len() } else { 0 };
                if self.skip == 0 && !self.has_room(name.len() + value_bytes) {
                    return true;
                }
                let value = || match value {
                    Worth::Score(score) => Some(score_text(score)),
                    Worth::Bytes(bytes) => has_values.then(|| bytes.to_vec()),
                    Worth::Nothing => None,
                };
                self.add(|| PageItem { name: name.to_vec(), value: value(), version, expires, table: table.clone() });
            }
            self.is_full()
        };
        if is_by_hash {
            each_by_hash(value, passed_place, each);
        } else {
            each_element(value, ranks, order, each);
        }
        let mark = if order == Order::Scores { last_score.to_bits() } else { passed_place };
        self.items[count..].last().map(|item| Element { is_paged, mark, name: item.name.clone() })
    }
}

/// What an element has in addition to its name.
enum Worth<'v> {
    Bytes(&'v [u8]),
    Score(f64),
    Nothing,
}

/// The ranks of a table's elements. For a sorted set, `scores` limits them.
fn ranks_of(value: &Value, scores: Option<(f64, f64)>) -> Range<usize> {
    match (value, scores) {
        (Value::Hash(hash), _) => 0..hash.len(),
        (Value::Set(set), _) => 0..set.len(),
        (Value::SortedSet(set), None) => 0..set.len(),
        (Value::SortedSet(set), Some((min, max))) => {
            let first = set.partition_by_score(|score| score < min);
            first..set.partition_by_score(|score| score <= max).max(first)
        }
        _ => 0..0,
    }
}

/// Calls `each` with the name, value and expiry time of each element with these ranks, until it returns true.
fn each_element(
    value: &Value,
    ranks: Range<usize>,
    order: Order,
    mut each: impl FnMut(&[u8], Worth<'_>, Option<TimeMs>) -> bool,
) {
    let flow = |is_done| if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    // It does not matter whether the visit ended early.
    let _ = match value {
        Value::Hash(hash) => {
            hash.visit(ranks.start, |field| flow(each(field.name, Worth::Bytes(field.value), field.expires)))
        }
        Value::Set(set) => set.visit(ranks.start, |member| flow(each(member, Worth::Nothing, None))),
        Value::SortedSet(set) => {
            let visit = |scored: Scored<'_>| flow(each(scored.member, Worth::Score(scored.score), None));
            match set.paged() {
                Some(paged) if order == Order::Names => paged.visit_by_name(ranks.start, visit),
                _ => set.visit(ranks, visit),
            }
        }
        _ => ControlFlow::Continue(()),
    };
}

/// As [`each_element`], for the elements of an unpaged table that follow `passed_place`, in the order of [`place_of`].
fn each_by_hash(value: &Value, passed_place: u64, mut each: impl FnMut(&[u8], Worth<'_>, Option<TimeMs>) -> bool) {
    let (mut cursor, mut names) = (scan_cursor_at(passed_place), Vec::new());
    loop {
        let mut add = |name: &[u8]| {
            let place = place_of(name);
            if passed_place < place {
                names.push((place, name.to_vec()));
            }
        };
        cursor = match value {
            Value::Hash(hash) => hash.scan(cursor, 1, |field| add(field.name)),
            Value::Set(set) => set.scan(cursor, 1, |member| add(&member)),
            Value::SortedSet(set) => set.scan(cursor, 1, |scored| add(scored.member)),
            _ => 0,
        };
        names.sort_unstable();
        let is_done = names.drain(..).any(|(_, name)| match value {
            Value::Hash(hash) => {
                hash.get(&name).is_some_and(|field| each(&name, Worth::Bytes(field.value), field.expires))
            }
            Value::SortedSet(set) => set.score(&name).is_some_and(|score| each(&name, Worth::Score(score), None)),
            _ => each(&name, Worth::Nothing, None),
        });
        if is_done || cursor == 0 {
            return;
        }
    }
}

/// Number of a table's elements and their size; `None` if the table is spilled.
fn measure(entry: &EntryRef<'_>) -> Option<(i64, i64)> {
    let Stored::Boxed(value) = entry.stored() else { return None };
    let (count, bytes) = value.paged_size().unwrap_or_else(|| {
        let (ranks, mut bytes) = (ranks_of(value, None), 0);
        each_element(value, ranks.clone(), Order::Scores, |name, value, _| {
            bytes += name.len() + if let Worth::Bytes(value) = value { value.len() } else { 0 };
            false
        });
        (ranks.len(), bytes)
    });
    Some((count as i64, bytes as i64))
}

fn stat(call: &mut Call<'_>) -> Result<Flow, Error> {
    let found = with_table(call, None, |look, entry| {
        let measured = measure(entry).map(|measured| (letter(entry.kind()), measured));
        measured.ok_or_else(|| look.partition.wanted(look.db, entry))
    })?;
    match found {
        None => return Ok(reply_status(call, NO_TABLE)),
        Some(Err(spilled)) => {
            call.tx.want([spilled]);
            return Err(Error::Spilled);
        }
        Some(Ok((kind, (count, bytes)))) => {
            call.reply.array(4);
            call.reply.integer(DONE);
            call.reply.bulk(kind.as_bytes());
            call.reply.integer(count);
            call.reply.integer(bytes);
        }
    }
    Ok(Flow::Done)
}

/// The totals of all items.
#[derive(Clone, Debug, Default)]
struct Totals {
    pairs: (i64, i64),
    hashed: (i64, i64),
    tables: Vec<(Vec<u8>, &'static str, i64, i64)>,
}

impl Totals {
    fn add(&mut self, entry: &EntryRef<'_>) {
        let plus = |sum: &mut (i64, i64), (count, bytes)| *sum = (sum.0 + count, sum.1 + bytes);
        match entry.kind() {
            Kind::String => plus(&mut self.pairs, (1, (entry.key().len() + entry.value_bytes()) as i64)),
            Kind::List | Kind::Stream | Kind::Queue | Kind::NameBlock | Kind::Json | Kind::Bloom => {}
            kind => {
                let (count, bytes) = measure(entry).expect("a table that was asked for is in memory");
                if kind == Kind::Hash {
                    plus(&mut self.hashed, (count, bytes));
                }
                if self.tables.len() < TABLES_MAX {
                    self.tables.push((entry.key().to_vec(), letter(kind), count, bytes));
                }
            }
        }
    }
}

fn tables(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Findings::Tables(mut totals) = walk(call, Findings::Tables(Totals::default()))? else {
        unreachable!("a walk finds what its own command looks for")
    };
    totals.tables.sort_unstable();
    call.reply.array(5 + totals.tables.len());
    for number in [DONE, totals.pairs.0, totals.pairs.1, totals.hashed.0, totals.hashed.1] {
        call.reply.integer(number);
    }
    for (name, kind, count, bytes) in &totals.tables {
        call.reply.array(4);
        call.reply.bulk(name);
        call.reply.bulk(kind.as_bytes());
        call.reply.integer(*count);
        call.reply.integer(*bytes);
    }
    Ok(Flow::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_those_that_clients_compute() {
        let expected = (u64::from(b'a') * 31 + u64::from(b'b')) % 1024;
        assert_eq!((bucket(b""), bucket(b"a"), u64::from(bucket(b"ab"))), (0, 97, expected));
    }
}
