//! hustdb's listings: pages of tables and files as JSON, counts, exports and their tasks.
//!
//! ```text
//! [{"key":"base64","val":"base64","ver":3,"ttl":1700000000,"tb":"table","ty":"H"}, …]     in this order, without empty ones
//! ```
//!
//! The `val` of a sorted set's member is its score. `gz` never appears, because values are not stored compressed.

use super::bookmarks::PageStart;
use super::exports::{ExportSource, ItemFile, Items, Subject, sort_by_score};
use super::parameters::Parameters;
use super::{BAD_REQUEST, NOT_FOUND};
use crate::hust_context::HustContext;
use base::base64;
use base::json::put_string;
use commands::hustdb::walk::{BUCKET_COUNT, FILE_COUNT, FIRST_BY_NAME, PAGE_ITEMS_MAX, STALE};
use config::Port;
use engine::bounds::PAGE_BYTES_MAX;
use service::executor::{CallError, readable_keys};
use std::io::Write;
use wire::value::{Decoded, Value};

/// Most items in a page.
const SIZE_MAX: i64 = 1000;
/// Capacities are reported in pages of this size.
const CAPACITY_PAGE_BYTES: i64 = 4096;
/// The table does not exist.
const NO_TABLE: u16 = 412;

/// The items that an export reads at a time.
const EXPORT_STEP_COUNT: i64 = 10_000;
/// How often an export begins if its cursor becomes stale.
const EXPORT_ATTEMPTS_MAX: usize = 5;

/// An endpoint for several items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// `keys`.
    Keys,
    /// `hkeys`.
    Hash,
    /// `smembers`.
    Set,
    /// `zrangebyrank`.
    ByRank,
    /// `zrangebyscore`.
    ByScore,
    /// `stat`.
    Stat,
    /// `stat_all`.
    StatAll,
    /// `file_count`.
    FileCount,
    /// `export`.
    Export,
    /// `task_status`.
    TaskStatus,
    /// `task_info`.
    TaskInfo,
    /// `info`.
    Info,
}

impl Listing {
    /// The endpoint with this name.
    pub fn find(name: &str) -> Option<Listing> {
        Some(match name {
            "keys" => Listing::Keys,
            "hkeys" => Listing::Hash,
            "smembers" => Listing::Set,
            "zrangebyrank" => Listing::ByRank,
            "zrangebyscore" => Listing::ByScore,
            "stat" => Listing::Stat,
            "stat_all" => Listing::StatAll,
            "file_count" => Listing::FileCount,
            "export" => Listing::Export,
            "task_status" => Listing::TaskStatus,
            "task_info" => Listing::TaskInfo,
            "info" => Listing::Info,
            _ => return None,
        })
    }

    /// The letter for its type of table; `None` if it lists files.
    fn letter(self) -> Option<&'static str> {
        match self {
            Listing::Hash => Some("H"),
            Listing::Set => Some("S"),
            Listing::ByRank | Listing::ByScore => Some("Z"),
            _ => None,
        }
    }
}

/// Why a request fails.
enum Failed {
    /// With this status.
    Status(u16),
    /// With the error of a command.
    Call(CallError),
}

impl From<u16> for Failed {
    fn from(status: u16) -> Failed {
        Failed::Status(status)
    }
}

impl From<CallError> for Failed {
    fn from(error: CallError) -> Failed {
        Failed::Call(error)
    }
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(listing: Listing, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let handled = match listing {
        Listing::Keys | Listing::Hash | Listing::Set | Listing::ByRank | Listing::ByScore => page(listing, ctx).await,
        Listing::Stat => stat(ctx).await,
        Listing::StatAll => stat_all(ctx).await,
        Listing::FileCount => {
            put_text(ctx, &FILE_COUNT.to_string());
            Ok(())
        }
        Listing::Export => export(ctx).await,
        Listing::TaskStatus => task_status(ctx),
        Listing::TaskInfo => {
            let (running, done) = ctx.shared.exports.counts();
            put_text(ctx, &format!("{{\"undo\":\"0\",\"doning\":{running},\"done\":{done}}}"));
            Ok(())
        }
        Listing::Info => info(ctx).await,
    };
    match handled {
        Ok(()) => {}
        Err(Failed::Status(status)) => _ = ctx.response.status(status),
        Err(Failed::Call(error)) => return Err(error),
    }
    Ok(())
}

fn put_text(ctx: &mut HustContext<'_>, text: &str) {
    ctx.response.header("Content-Type", "text/plain").body().extend_from_slice(text.as_bytes());
}

/// Runs the current command. Returns its reply without the status at its start.
async fn call(ctx: &mut HustContext<'_>) -> Result<Vec<Value>, Failed> {
    let reply = ctx.execute().await?;
    let reply = &ctx.executor.replies()[reply];
    let Ok(Decoded::Value { value: Value::Array(mut elements), .. }) = Value::decode(reply) else {
        return Err(Failed::Status(500));
    };
    match elements.first() {
        Some(Value::Integer(200)) => {
            elements.remove(0);
            Ok(elements)
        }
        Some(Value::Integer(status)) => Err(Failed::Status(*status as u16)),
        _ => Err(Failed::Status(500)),
    }
}

/// Reads the parameters that define the content, without offset and size.
fn subject(listing: Listing, ctx: &mut HustContext<'_>) -> Result<Subject, u16> {
    let parameters = Parameters(ctx.request.query);
    let required = if listing.letter().is_some() { "tb" } else { "file" };
    if [required, "offset", "size"].iter().any(|name| parameters.raw(name).is_none()) {
        return Err(NOT_FOUND);
    }
    let source = match listing.letter() {
        Some(_) => ExportSource::Table(parameters.name("tb")?.unwrap_or_default().to_vec()),
        None => file(ctx)?,
    };
    subject_of(source, parameters)
}

/// The file that a request names, as far as its user may read it.
fn file(ctx: &mut HustContext<'_>) -> Result<ExportSource, u16> {
    let file = Parameters(ctx.request.query).bounded("file", 0, i64::from(FILE_COUNT) - 1)?;
    let listing: [&[u8]; 8] = [b"HUSTDB", b"ITEMS", b"0", b"0", b"0", b"0", b"0", b"NAMES"];
    Ok(ExportSource::File(file, readable_keys(ctx.executor.session(), &listing)))
}

fn subject_of(source: ExportSource, parameters: Parameters<'_>) -> Result<Subject, u16> {
    let start = parameters.bounded("start", 0, i64::from(BUCKET_COUNT))?;
    let end = parameters.bounded("end", i64::from(BUCKET_COUNT), i64::from(BUCKET_COUNT))?;
    if end <= start {
        return Err(BAD_REQUEST);
    }
    Ok(Subject { source, start, end, noval: parameters.flag("noval", true) })
}

async fn page(listing: Listing, ctx: &mut HustContext<'_>) -> Result<(), Failed> {
    let parameters = Parameters(ctx.request.query);
    let subject = subject(listing, ctx)?;
    let is_async = listing != Listing::ByScore && parameters.flag("async", false);
    let offset = parameters.bounded("offset", 0, i64::MAX)?;
    let size = parameters.bounded("size", 0, SIZE_MAX)?;
    let (items, total) = if is_async {
        // A user who may not list the current items may not read an old snapshot, either.
        let letter = listing.letter().unwrap_or_default();
        if let Err(Failed::Call(error)) = list(ctx, &subject, letter, (0, 1), Within::All).await {
            return Err(Failed::Call(error));
        }
        let items = ctx.shared.exports.find(&subject).ok_or(500)?;
        on_disk(move || Ok((items.page(offset as usize, size as usize)?, items.count))).await?
    } else if matches!(listing, Listing::Keys | Listing::Hash | Listing::Set) {
        let start = PageStart { subject: subject.clone(), peer: parameters.number("peer", -1), offset };
        (next_page(ctx, start, listing.letter().unwrap_or_default(), size).await?, 0)
    } else {
        let bounds = match listing {
            Listing::ByScore => Some((parameters.number("min", 0), parameters.number("max", 0))),
            _ => None,
        };
        if bounds.is_some_and(|(min, max)| max < min) {
            return Err(Failed::Status(BAD_REQUEST));
        }
        let letter = listing.letter().unwrap_or_default();
        let within = bounds.map_or(Within::All, |(min, max)| Within::Scores(min, max));
        (list(ctx, &subject, letter, (offset, size), within).await?.items, 0)
    };
    // A table is in one shard. The other peers have none of its elements, and the first one has the snapshots of files.
    let is_here = match &subject.source {
        ExportSource::Table(name) => ctx.executor.is_within_limit(Some(name)),
        ExportSource::File(..) => !is_async || ctx.executor.is_within_limit(None),
    };
    put_page(ctx, &if is_here { items } else { Items::new() }, total);
    Ok(())
}

fn put_page(ctx: &mut HustContext<'_>, items: &Items, total: usize) {
    ctx.response.header("Content-Type", "text/plain");
    ctx.response.header("Keys", items.len().to_string());
    if ctx.port != Port::HustdbHa {
        ctx.response.header("TotalCount", total.to_string());
    }
    let out = ctx.response.body();
    out.push(b'[');
    out.extend_from_slice(&items.join(&b","[..]));
    out.push(b']');
}

/// Runs `work` on a thread that may wait for the disk.
async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Result<T, Failed> {
    let done = service::tasks::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| {
        tracing::warn!(%error, "cannot use the temporary file of a hustdb export");
        Failed::Status(500)
    })
}

/// A page of a file, a hash or a set. It continues after the previous page if that was listed lately.
async fn next_page(ctx: &mut HustContext<'_>, mut start: PageStart, letter: &str, size: i64) -> Result<Items, Failed> {
    let continued = match ctx.shared.bookmarks.take(&start) {
        Some(cursor) => list(ctx, &start.subject, letter, (0, size), Within::After(&cursor)).await,
        None => Err(Failed::Status(STALE)),
    };
    let listed = match continued {
        Err(Failed::Status(STALE) | Failed::Call(CallError::Reply(_))) => {
            begin(ctx, &start.subject, letter, (start.offset, size), size).await?
        }
        listed => listed?,
    };
    if let Some(cursor) = listed.cursor.filter(|_| listed.is_full) {
        start.offset += listed.items.len() as i64;
        ctx.shared.bookmarks.put(start, cursor);
    }
    Ok(listed.items)
}

/// The items among which a page is counted.
#[derive(Clone, Copy)]
enum Within<'c> {
    All,
    /// Both ends are included.
    Scores(i64, i64),
    /// Those after a cursor, or all if it begins a listing.
    After(&'c [u8]),
}

/// A page of a listing.
struct Listed {
    items: Items,
    /// Whether more items may follow.
    is_full: bool,
    cursor: Option<Vec<u8>>,
}

/// Lists a first page with its cursor. A table that is a sorted set is in the order of scores.
///
/// A leader of an earlier release may have no cursors, and is asked for `size_max` items instead.
async fn begin(
    ctx: &mut HustContext<'_>,
    subject: &Subject,
    letter: &str,
    (offset, size): (i64, i64),
    size_max: i64,
) -> Result<Listed, Failed> {
    let listed = match subject.source {
        ExportSource::File(..) => begin_by_name(ctx, subject, letter, (offset, size)).await,
        ExportSource::Table(_) => list(ctx, subject, letter, (offset, size), Within::After(b"")).await,
    };
    if is_unsupported(&listed) { list(ctx, subject, letter, (offset, size_max), Within::All).await } else { listed }
}

/// Lists a first page in an order that scores do not affect, unless the leader is of an earlier release.
async fn begin_by_name(
    ctx: &mut HustContext<'_>,
    subject: &Subject,
    letter: &str,
    page: (i64, i64),
) -> Result<Listed, Failed> {
    let listed = list(ctx, subject, letter, page, Within::After(FIRST_BY_NAME)).await;
    if is_unsupported(&listed) { list(ctx, subject, letter, page, Within::After(b"")).await } else { listed }
}

fn is_unsupported(listed: &Result<Listed, Failed>) -> bool {
    matches!(listed, Err(Failed::Call(CallError::Reply(error))) if error.code_name() == "ERR")
}

/// Lists items as JSON.
async fn list(
    ctx: &mut HustContext<'_>,
    subject: &Subject,
    letter: &str,
    (offset, size): (i64, i64),
    within: Within<'_>,
) -> Result<Listed, Failed> {
    ctx.arguments.begin(b"HUSTDB");
    match &subject.source {
        ExportSource::Table(name) => ctx.arguments.add(b"ELEMENTS").add(name).add(letter.as_bytes()),
        ExportSource::File(file, _) => ctx.arguments.add(b"ITEMS").add_number(file),
    };
    ctx.arguments.add_number(offset).add_number(size).add_number(subject.start).add_number(subject.end);
    ctx.arguments.add(if subject.noval { b"NAMES" } else { b"VALUES" });
    match within {
        Within::All => {}
        Within::Scores(min, max) => _ = ctx.arguments.add_number(min).add_number(max),
        Within::After(cursor) => _ = ctx.arguments.add(b"AFTER").add(cursor),
    }
    let rows = call(ctx).await?;
    let mut bytes = 0;
    let items = rows.iter().filter_map(|row| {
        let Value::Array(row) = row else { return None };
        let bytes_at = |index: usize| row.get(index).and_then(Value::as_bytes);
        bytes += bytes_at(0).map_or(0, <[u8]>::len) + bytes_at(1).map_or(0, <[u8]>::len);
        Some(json_of(row, letter == "Z"))
    });
    let items: Items = items.collect();
    let cursor = rows.last().and_then(|row| row.elements().get(6)).map(Value::to_bytes);
    Ok(Listed { is_full: PAGE_BYTES_MAX <= bytes || items.len() as i64 == size, items, cursor })
}

/// Converts `[name, value, version, expiry, table, kind]` to JSON.
fn json_of(row: &[Value], is_scored: bool) -> Box<[u8]> {
    let bytes_at = |index: usize| row.get(index).and_then(Value::as_bytes);
    let mut out = b"{\"key\":\"".to_vec();
    base64::encode_into(bytes_at(0).unwrap_or_default(), &mut out);
    out.push(b'"');
    if let Some(value) = bytes_at(1) {
        out.extend_from_slice(b",\"val\":\"");
        if is_scored || bytes_at(5) == Some(b"Z") {
            out.extend_from_slice(value);
        } else {
            base64::encode_into(value, &mut out);
        }
        out.push(b'"');
    }
    for (index, name) in [(2, "ver"), (3, "ttl")] {
        if let Some(Value::Integer(number @ 1..)) = row.get(index) {
            // Writing to memory cannot fail.
            let _ = write!(out, ",\"{name}\":{number}");
        }
    }
    for (index, name) in [(4, "tb"), (5, "ty")] {
        if let Some(text) = bytes_at(index) {
            let _ = write!(out, ",\"{name}\":");
            put_string(&mut out, &String::from_utf8_lossy(text));
        }
    }
    out.push(b'}');
    out.into_boxed_slice()
}

/// Counts the items of one table, or of all.
async fn stat(ctx: &mut HustContext<'_>) -> Result<(), Failed> {
    let Some(tb) = Parameters(ctx.request.query).name("tb")? else {
        let (totals, _) = totals(ctx).await?;
        put_text(ctx, &totals);
        return Ok(());
    };
    ctx.arguments.begin(b"HUSTDB").add(b"STAT").add(tb);
    let row = match call(ctx).await {
        Err(Failed::Status(NO_TABLE)) => return Err(Failed::Status(NOT_FOUND)),
        row => row?,
    };
    let [kind, count, bytes] = &row[..] else { return Err(Failed::Status(500)) };
    let none = &Value::Integer(0);
    let (count, bytes) = if ctx.executor.is_within_limit(Some(tb)) { (count, bytes) } else { (none, none) };
    put_text(ctx, &table_json(tb, kind, count, bytes));
    Ok(())
}

async fn stat_all(ctx: &mut HustContext<'_>) -> Result<(), Failed> {
    let (totals, tables) = totals(ctx).await?;
    let all: Vec<String> = std::iter::once(totals).chain(tables).collect();
    put_text(ctx, &format!("[{}]", all.join(",")));
    Ok(())
}

async fn totals(ctx: &mut HustContext<'_>) -> Result<(String, Vec<String>), Failed> {
    ctx.arguments.begin(b"HUSTDB").add(b"TABLES");
    let rows = call(ctx).await?;
    let [pairs, pairs_bytes, hashed, hashed_bytes, tables @ ..] = &rows[..] else { return Err(Failed::Status(500)) };
    let totals = format!(
        "{{\"TOTALIZE\":{{\"KVPAIR\":{{{}}},\"HASHTABLE\":{{{}}}}}}}",
        counts_json(pairs, pairs_bytes),
        counts_json(hashed, hashed_bytes)
    );
    let tables = tables.iter().filter_map(|row| match row {
        Value::Array(row) => match &row[..] {
            [name, kind, count, bytes] => Some(table_json(name.as_bytes()?, kind, count, bytes)),
            _ => None,
        },
        _ => None,
    });
    Ok((totals, tables.collect()))
}

fn counts_json(count: &Value, bytes: &Value) -> String {
    let (count, bytes) = (count.integer(), bytes.integer());
    let capacity = (bytes + CAPACITY_PAGE_BYTES - 1) / CAPACITY_PAGE_BYTES * CAPACITY_PAGE_BYTES;
    format!("\"count\":{count},\"size\":{bytes},\"capacity\":{capacity}")
}

fn table_json(name: &[u8], kind: &Value, count: &Value, bytes: &Value) -> String {
    let mut quoted = Vec::new();
    put_string(&mut quoted, &String::from_utf8_lossy(name));
    let (name, kind) = (String::from_utf8_lossy(&quoted), kind.as_bytes().unwrap_or_default());
    let counts = if kind == b"H" { counts_json(count, bytes) } else { format!("\"count\":{}", count.integer()) };
    format!("{{\"table\":{name},\"type\":\"{}\",{counts}}}", String::from_utf8_lossy(kind))
}

async fn export(ctx: &mut HustContext<'_>) -> Result<(), Failed> {
    let parameters = Parameters(ctx.request.query);
    let source = match (parameters.name("tb")?, parameters.raw("file")) {
        (Some(tb), _) => ExportSource::Table(tb.to_vec()),
        (None, Some(_)) => file(ctx)?,
        (None, None) => return Err(Failed::Status(NOT_FOUND)),
    };
    let subject = subject_of(source, parameters)?;
    let offset = parameters.bounded("offset", 0, i64::MAX)?;
    let size = parameters.bounded("size", 0, i64::MAX)?;
    if 0 < offset && size == 0 {
        return Err(Failed::Status(BAD_REQUEST));
    }
    if !parameters.flag("cover", false) && ctx.shared.exports.find(&subject).is_some() {
        return Err(Failed::Status(NOT_FOUND));
    }
    let running = ctx.shared.exports.begin().ok_or(NO_TABLE)?;
    for _ in 0..EXPORT_ATTEMPTS_MAX {
        match snapshot(ctx, &subject, offset, if size == 0 { i64::MAX } else { size }).await {
            Err(Failed::Status(STALE)) => {}
            items => {
                put_text(ctx, &running.done(subject, items?).to_string());
                return Ok(());
            }
        }
    }
    Err(Failed::Status(500))
}

/// Reads up to `left` items from `offset` on.
async fn snapshot(
    ctx: &mut HustContext<'_>,
    subject: &Subject,
    offset: i64,
    mut left: i64,
) -> Result<ItemFile, Failed> {
    let (letter, count) = match &subject.source {
        ExportSource::Table(name) => letter_and_count(ctx, name).await?,
        ExportSource::File(..) => (String::new(), i64::MAX),
    };
    // A table that fits one page is read at one moment.
    let size_max = left.min(PAGE_ITEMS_MAX as i64);
    let size = if count < PAGE_ITEMS_MAX as i64 { size_max } else { left.min(EXPORT_STEP_COUNT) };
    let data_dir = ctx.executor.server().settings.data_dir();
    let mut file = ItemFile::new(&data_dir);
    let mut listed = begin(ctx, subject, &letter, (offset, size), size_max).await?;
    // Between two steps in the order of scores, a member could move past the cursor. So a whole sorted set is read by name, and sorted here.
    let has_steps = listed.is_full && (listed.items.len() as i64) < left;
    let needs_sorting = letter == "Z" && offset == 0 && count <= left && has_steps && listed.cursor.is_some();
    if needs_sorting {
        drop(listed);
        listed = begin_by_name(ctx, subject, &letter, (0, left.min(EXPORT_STEP_COUNT))).await?;
    }
    loop {
        let Listed { mut items, is_full, cursor } = listed;
        left -= items.len() as i64;
        if ctx.executor.server().disk_free_bytes().is_some_and(|free_bytes| file.crowds(&items, free_bytes)) {
            tracing::warn!("a hustdb export was refused, because it would take more than half of the free disk space");
            return Err(Failed::Status(507));
        }
        let append = move || {
            if needs_sorting {
                sort_by_score(&mut items);
            }
            file.append(&items).map(|()| file)
        };
        file = on_disk(append).await?;
        if left == 0 || !is_full {
            break;
        }
        // An incomplete list must not become a snapshot.
        let cursor = cursor.ok_or(500)?;
        listed = list(ctx, subject, &letter, (0, left.min(EXPORT_STEP_COUNT)), Within::After(&cursor)).await?;
    }
    if needs_sorting {
        // The copy fits, because the file has left as much space as it takes.
        file = on_disk(move || file.merge_runs(&data_dir)).await?;
    }
    Ok(file)
}

/// The letter for this table's type, and the number of its elements.
async fn letter_and_count(ctx: &mut HustContext<'_>, name: &[u8]) -> Result<(String, i64), Failed> {
    ctx.arguments.begin(b"HUSTDB").add(b"STAT").add(name);
    let row = call(ctx).await?;
    let [letter, count, ..] = &row[..] else { return Err(Failed::Status(500)) };
    Ok((String::from_utf8_lossy(&letter.to_bytes()).into_owned(), count.integer()))
}

fn task_status(ctx: &mut HustContext<'_>) -> Result<(), Failed> {
    let token = Parameters(ctx.request.query).name("token")?.ok_or(NOT_FOUND)?;
    let token = base::number::parse_u64(token);
    let is_done = token.is_some_and(|token| ctx.shared.exports.is_done(token));
    put_text(ctx, if is_done { "2" } else { "3" });
    Ok(())
}

/// Returns INFO's section about keys as text.
async fn info(ctx: &mut HustContext<'_>) -> Result<(), Failed> {
    ctx.arguments.begin(b"INFO").add(b"memory").add(b"keyspace");
    let reply = ctx.execute().await?;
    let reply = &ctx.executor.replies()[reply];
    let Ok(Decoded::Value { value, .. }) = Value::decode(reply) else { return Err(Failed::Status(500)) };
    let text = match &value {
        Value::Verbatim { text, .. } => &text[..],
        value => value.as_bytes().ok_or(Failed::Status(500))?,
    };
    ctx.response.header("Content-Type", "text/plain").body().extend_from_slice(text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_written_in_order_and_without_what_is_empty() {
        let bulk = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let row = [bulk("k"), bulk("v"), Value::Integer(2), Value::Integer(9), bulk("t"), bulk("H")];
        let text = |json: Box<[u8]>| String::from_utf8(json.into_vec()).expect("text");
        assert_eq!(
            text(json_of(&row, false)),
            "{\"key\":\"aw==\",\"val\":\"dg==\",\"ver\":2,\"ttl\":9,\"tb\":\"t\",\"ty\":\"H\"}"
        );
        let row = [bulk("k"), bulk("15"), Value::Integer(1), Value::Integer(0), Value::Null, Value::Null];
        assert_eq!(text(json_of(&row, true)), "{\"key\":\"aw==\",\"val\":\"15\",\"ver\":1}");
    }
}
