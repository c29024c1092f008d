//! Resynchronizes two masters after an outage, and chooses the leader.
//!
//! ```text
//! hello ─► neither leads: the master with the higher rank takes over
//!       ─► this server leads:  1. pull   the writes that only the peer has; in a conflict, the last write wins.
//!                                        If the peer also leads, it steps down before its first response.
//!                              2. from now on, replicate each write immediately
//!                              3. push   the writes that the peer lacks
//!                              4. if the peer is the first master, transfer leadership to it
//! ```
//!
//! Each master has a random name that is created with its data. A new name means that the peer's disk was replaced, so
//! this server adds a binlog record for every item.
//!
//! A leadership transfer waits until no write is in flight and no record remains. A returning master therefore never
//! leads before it has caught up.
//!
//! Not supported: adding up increments that were made on both sides. One side's sum wins.

use super::super::binlog::{Record, read_stamp};
use super::leader::{ReplicationResult, enqueue, put_command, remove_sent_records};
use super::pairing::{LocalExecutor, Pair, fields, login};
use super::peer_client::Outgoing;
use crate::client::ClientResponse;
use api_http::request::Method;
use base::number::parse_u64;
use base::{DbId, TimeMs};
use commands::hustdb::TTL_SECONDS_MAX;
use commands::hustdb::logged::LOG_DB;
use config::redact::UserData;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wire::args::{Args, Ranges};
use wire::request::{Limits, Login, Parsed, RequestParser};
use wire::value::Value;

/// Pause between two looks at the other master: while something is missing, and otherwise.
const PAUSE_OUT_OF_SYNC: Duration = Duration::from_millis(100);
const PAUSE_IN_SYNC: Duration = Duration::from_millis(400);
/// Longest time for the other master to respond.
const TIME_MAX: Duration = Duration::from_secs(5);
const HELLO_TIME_MAX: Duration = Duration::from_secs(1);
/// Longest time that writes wait for a handover.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(1);
/// Records that are pushed or pulled at a time.
const PAGE_RECORDS: &[u8] = b"100";
/// A record of a write that is being sent is younger.
const OLD_MS: i64 = 2_000;
/// Keys and elements that are listed at a time.
const PAGE_ITEMS: &[u8] = b"500";

/// The status that a master reports to its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MasterStatus {
    pub(super) term: u64,
    pub(super) leads: bool,
    led_last: bool,
    has_items: bool,
    /// It is still leaving records for all its items.
    is_busy: bool,
    name: String,
    /// The name of the other master when both had the same; empty if that never was so.
    knows: String,
}

impl MasterStatus {
    pub(super) async fn of(pair: &Pair) -> MasterStatus {
        // In the expression below, this lock would be held until its end, and be taken again.
        let term = pair.role.read().await.term;
        MasterStatus {
            term,
            leads: pair.leads(),
            led_last: pair.led_last().await,
            has_items: has_items(&pair.local).await,
            is_busy: pair.is_listing.load(Ordering::Acquire),
            name: pair.local.name().await,
            knows: pair.load_field("knows").await.unwrap_or_default(),
        }
    }

    /// The text that [`MasterStatus::read`] reads.
    pub(super) fn text(&self) -> String {
        let MasterStatus { term, leads, led_last, has_items, is_busy, name, knows } = self;
        let flags = [leads, led_last, has_items, is_busy].map(|flag| if *flag { '1' } else { '0' });
        format!("{term}:{}:{name}:{knows}", flags.iter().collect::<String>())
    }

    pub(super) fn read(text: &[u8]) -> Option<MasterStatus> {
        let mut parts = str::from_utf8(text).ok()?.split(':');
        let (term, flags) = (parse_u64(parts.next()?.as_bytes())?, parts.next()?.as_bytes());
        let (name, knows) = (parts.next()?.to_owned(), parts.next()?.to_owned());
        let &[leads, led_last, has_items, is_busy] = flags else { return None };
        let [leads, led_last, has_items, is_busy] = [leads, led_last, has_items, is_busy].map(|flag| flag == b'1');
        Some(MasterStatus { term, leads, led_last, has_items, is_busy, name, knows })
    }

    /// If neither master leads, the one with the higher rank takes over.
    fn rank(&self, place: Option<usize>) -> [bool; 4] {
        [!self.knows.is_empty(), self.has_items, self.led_last, place == Some(0)]
    }
}

async fn has_items(local: &LocalExecutor) -> bool {
    for db in [DbId(0), DbId(1)] {
        if !matches!(local.run(db, &[b"DBSIZE"]).await, Some(Value::Integer(0))) {
            return true;
        }
    }
    false
}

/// Monitors the other master until the table is replaced.
pub(super) async fn monitor_peer(pair: Arc<Pair>) {
    pair.load_term().await;
    loop {
        let pause = if check_peer(&pair).await { PAUSE_IN_SYNC } else { PAUSE_OUT_OF_SYNC };
        // Whichever comes first.
        let _ = tokio::time::timeout(pause, pair.check_now.notified()).await;
    }
}

/// Sends a request to the other master. Returns `None` unless the status is 200.
async fn call_peer(pair: &Pair, path: &str, body: &[u8], time: Duration) -> Option<ClientResponse> {
    let term = pair.role.read().await.term;
    let separator = if path.contains('?') { '&' } else { '?' };
    let target = format!("/hustdb/ha/{path}{separator}pair={}&term={term}", pair.name);
    let login = login(&pair.local.server);
    let request = Outgoing { method: Method::Post, target: &target, login: login.as_deref(), body };
    pair.other().send(&request, time).await.ok().filter(|response| response.status == 200)
}

/// Sends this master's status to the other master, and returns that one's status.
pub(super) async fn exchange_status(pair: &Pair) -> Option<MasterStatus> {
    let mine = MasterStatus::of(pair).await;
    let term = mine.term;
    let theirs = loop {
        let begun_ns = env::monotonic_ns();
        let theirs = call_peer(pair, "hello", mine.text().as_bytes(), HELLO_TIME_MAX).await;
        if theirs.is_some() {
            pair.heard_ns.fetch_max(env::monotonic_ns(), Ordering::Relaxed);
        }
        // A question from before the connection was restored gets no response, though later ones do.
        if theirs.is_some() || pair.heard_ns.load(Ordering::Relaxed) <= begun_ns {
            break theirs;
        }
    };
    pair.is_silent.send_replace(theirs.is_none());
    let theirs = theirs.and_then(|theirs| MasterStatus::read(&theirs.body));
    let leads_later = theirs.as_ref().is_some_and(|theirs| theirs.leads && term < theirs.term);
    if !(pair.leads() && leads_later) {
        // Otherwise, this server is out of date until the other one has fetched what it lacks.
        pair.checked_ns.store(env::monotonic_ns(), Ordering::Relaxed);
    }
    let theirs = theirs?;
    if !pair.leads() {
        pair.observe_term(theirs.term).await;
    }
    Some(theirs)
}

/// Returns whether there is nothing to do for a while.
async fn check_peer(pair: &Arc<Pair>) -> bool {
    let Some(theirs) = exchange_status(pair).await else { return false };
    if let Some(requested) = pair.resync_requested().await {
        // The operator says that this server's data is right.
        pair.take_over().await;
        if record_all_items(pair).await.is_none() {
            return false;
        }
        pair.store_field("resynced", &requested).await;
        pair.check_now.notify_one();
        return false;
    }
    if !pair.leads() && !theirs.leads {
        let (mine, place) = (MasterStatus::of(pair).await, pair.place);
        if mine.rank(place) < theirs.rank(place.map(|place| 1 - place)) {
            return false;
        }
        pair.take_over().await;
    }
    if !pair.leads() {
        return true;
    }
    // If both lead, the one with the later term goes on.
    if theirs.leads && pair.role.read().await.term < theirs.term {
        return false;
    }
    // It may have led alone in a later term before it was restarted, and refuses earlier ones.
    pair.advance_term_past(theirs.term).await;
    join(pair, &theirs).await.is_some()
}

/// Brings both masters to the same state. `None` if something is still missing.
async fn join(pair: &Arc<Pair>, theirs: &MasterStatus) -> Option<()> {
    let knows = pair.load_field("knows").await.unwrap_or_default();
    if knows != theirs.name && *pair.listed_for.lock() != theirs.name {
        record_all_items(pair).await?;
        pair.listed_for.lock().clone_from(&theirs.name);
    }
    if theirs.is_busy {
        return None;
    }
    if pair.is_in_sync.load(Ordering::Acquire) {
        push(pair, TimeMs(pair.local.now().0 - OLD_MS)).await?;
    } else {
        pair.is_pulling.store(true, Ordering::Release);
        let pulled = pull(pair).await;
        pair.is_in_sync.store(pulled.is_some(), Ordering::Release);
        pair.is_pulling.store(false, Ordering::Release);
        pulled?;
        push(pair, pair.local.now()).await?;
        tracing::info!(host = %pair.other().address, "hustdb HA peer is in sync");
    }
    if knows != theirs.name || theirs.knows != pair.local.name().await {
        call_peer(pair, &format!("synced?name={}", pair.local.name().await), b"", TIME_MAX).await?;
        pair.store_field("knows", &theirs.name).await;
    }
    if pair.place == Some(1) { hand_over(pair).await } else { Some(()) }
}

/// Lets the first master lead. Writes wait meanwhile.
async fn hand_over(pair: &Pair) -> Option<()> {
    let _writes = tokio::time::timeout(HANDOVER_TIME_MAX, pair.writing.write()).await.ok()?;
    remove_sent_records(pair).await;
    if pair.record_count().await != 0 || !pair.local.wait_committed().await {
        return None;
    }
    pair.step_down();
    // If the response is lost, neither leads until the next hello.
    call_peer(pair, "lead", b"", HELLO_TIME_MAX).await.map(drop)
}

/// Fetches what the other master wrote alone.
async fn pull(pair: &Pair) -> Option<()> {
    let mut done = Vec::new();
    loop {
        let response = call_peer(pair, "pull", &done, TIME_MAX).await?;
        if response.body.is_empty() {
            return Some(());
        }
        done.clear();
        let (mut parser, mut ranges, mut rest) = (RequestParser::new(), Ranges::new(), &response.body[..]);
        while let Some(bytes) = command(&mut parser, &mut ranges, rest) {
            let args = ranges.args(&rest[..bytes]);
            // While this is held, the other master cannot take over, and this state is not outdated.
            let _writes = pair.writing.read().await;
            if !pair.leads() {
                return None;
            }
            let _key = pair.lock(item_of(args.nth(0)?)).await;
            merge(pair, &args).await?;
            put_command(&mut done, &[args.nth(0)?, args.nth(1)?]);
            rest = &rest[bytes..];
        }
        // The other master forgets what this one has.
        if !pair.local.wait_committed().await {
            return None;
        }
    }
}

/// As [`pull`], for one item, which is locked. If this fails (`None`), the item keeps its record at the other master.
pub(super) async fn merge_item(pair: &Pair, item: &[u8]) -> Option<()> {
    let response = call_peer(pair, "pull?one=1", item, TIME_MAX).await?;
    let mut ranges = Ranges::new();
    if command(&mut RequestParser::new(), &mut ranges, &response.body).is_none() {
        // It has no record.
        return Some(());
    }
    merge(pair, &ranges.args(&response.body)).await
}

/// Takes the other master's state of an item, unless it was written here later. `args` are a record, its stamp, and the command that
/// makes this state.
async fn merge(pair: &Pair, args: &Args<'_>) -> Option<()> {
    let (record, stamp) = (Record::text(pair.other().address, item_of(args.nth(0)?)), args.nth(1)?);
    let own_stamp = match pair.local.run(LOG_DB, &[b"HGET", &pair.log, &record]).await? {
        Value::Bulk(stamp) => Some(stamp),
        _ => None,
    };
    let left = |stamp: &[u8]| read_stamp(stamp).map(|(left, _)| left);
    if own_stamp.as_deref().is_some_and(|own_stamp| left(stamp) <= left(own_stamp)) {
        return Some(());
    }
    let command_args: Vec<&[u8]> = args.skip(2).iter().collect();
    pair.local.run(DbId(0), &command_args).await?;
    if own_stamp.is_some() {
        pair.local.run(LOG_DB, &[b"HDEL", &pair.log, &record]).await?;
    }
    Some(())
}

/// Parses the next command in `bytes` into `ranges`. Returns its length; `None` if there is none.
pub(super) fn command(parser: &mut RequestParser, ranges: &mut Ranges, bytes: &[u8]) -> Option<usize> {
    match parser.parse(bytes, &Limits::standard(Login::Done), ranges) {
        Ok(Parsed::Command { bytes }) => Some(bytes),
        _ => None,
    }
}

/// A record without its host.
fn item_of(record: &[u8]) -> &[u8] {
    memchr::memchr(b' ', record).map_or(record, |at| &record[at + 1..])
}

/// Handles [`pull`]: removes the records that the other master no longer needs, and returns the next ones with the present states.
pub(super) async fn pulled(pair: &Pair, done: &[u8]) -> Option<Vec<u8>> {
    let (mut parser, mut ranges, mut rest) = (RequestParser::new(), Ranges::new(), done);
    while let Some(bytes) = command(&mut parser, &mut ranges, rest) {
        let args = ranges.args(&rest[..bytes]);
        pair.local.run(LOG_DB, &[b"HUSTDB", b"SENT", &pair.log, args.nth(0)?, args.nth(1)?]).await?;
        rest = &rest[bytes..];
    }
    let mut out = Vec::new();
    for (record, stamp) in page(pair, &mut b"0".to_vec(), None).await? {
        put_state(pair, &record, &stamp, &mut out).await;
    }
    Some(out)
}

/// Handles [`merge_item`]: nothing if there is no record.
pub(super) async fn pulled_item(pair: &Pair, item: &[u8]) -> Option<Vec<u8>> {
    let (record, mut out) = (Record::text(pair.other().address, item), Vec::new());
    if let Value::Bulk(stamp) = pair.local.run(LOG_DB, &[b"HGET", &pair.log, &record]).await? {
        put_state(pair, &record, &stamp, &mut out).await;
    }
    Some(out)
}

async fn put_state(pair: &Pair, record: &[u8], stamp: &[u8], out: &mut Vec<u8>) {
    if let Some(command) = state(&pair.local, record).await {
        let command = command.iter().map(|arg| &arg[..]);
        put_command(out, &[record, stamp].into_iter().chain(command).collect::<Vec<_>>());
    }
}

/// Some records of the log from `cursor` on, which moves; none only at the end. With `before`, only those that were left then
/// or earlier.
async fn page(pair: &Pair, cursor: &mut Vec<u8>, before: Option<TimeMs>) -> Option<HashMap<Vec<u8>, Vec<u8>>> {
    loop {
        let reply = pair.local.run(LOG_DB, &[b"HSCAN", &pair.log, cursor, b"COUNT", PAGE_RECORDS]).await?;
        let Value::Array(parts) = reply else { return None };
        let [Value::Bulk(next), records] = <[Value; 2]>::try_from(parts).ok()? else { return None };
        *cursor = next;
        let mut records = fields(Some(records));
        if let Some(before) = before {
            records.retain(|_, stamp| read_stamp(stamp).is_none_or(|(left, _)| left <= before));
        }
        if !records.is_empty() || cursor == b"0" {
            return Some(records);
        }
    }
}

/// The command that makes the present state of a record's item on another server.
async fn state(local: &LocalExecutor, record: &[u8]) -> Option<Vec<Vec<u8>>> {
    let about = Record::read(record)?;
    let look = about.read_command();
    let Some(Value::Array(parts)) = local.run(DbId(0), &look).await else { return None };
    let [Value::Integer(status), Value::Integer(version), _, value, Value::Integer(ends_seconds)] = &parts[..] else {
        return None;
    };
    let left_seconds = (ends_seconds - local.now().0.div_euclid(1_000)).clamp(1, TTL_SECONDS_MAX);
    let ttl = if *ends_seconds == 0 { 0 } else { left_seconds }.to_string().into_bytes();
    let value = if let Value::Bulk(value) = value { value.clone() } else { Vec::new() };
    let (exists, version) = (*status == 200, version.to_string().into_bytes());
    let (set, remove) = match about.letter() {
        b'P' => ("PUT", "DEL"),
        b'H' => ("HSET", "HDEL"),
        b'S' => ("SADD", "SREM"),
        _ => ("ZADD", "ZREM"),
    };
    let mut command_args: Vec<Vec<u8>> = vec![b"HUSTDB".to_vec(), if exists { set } else { remove }.into()];
    if about.letter() != b'P' {
        command_args.push(look[2].to_vec());
    }
    let key = look[look.len() - 1].to_vec();
    let tail: Vec<Vec<u8>> = match (exists, about.letter()) {
        (false, _) => vec![key, b"0".to_vec(), b"DUP".to_vec()],
        (true, b'S') => vec![key, ttl, version, b"EXACT".to_vec()],
        (true, b'Z') => vec![value, key, b"0".to_vec(), ttl, version, b"EXACT".to_vec()],
        (true, _) => vec![key, value, ttl, version, b"EXACT".to_vec()],
    };
    command_args.extend(tail);
    Some(command_args)
}

/// Sends the present state of all items with a record of this time or before. `None` if the other master does not take all.
async fn push(pair: &Arc<Pair>, before: TimeMs) -> Option<()> {
    remove_sent_records(pair).await;
    let (mut cursor, mut is_whole) = (b"0".to_vec(), true);
    while pair.record_count().await != 0 {
        let records = page(pair, &mut cursor, Some(before)).await?;
        let _keys = pair.lock_all(records.keys().map(|record| item_of(record))).await;
        let (peer, mut posted) = (pair.other(), Vec::with_capacity(records.len()));
        for (record, stamp) in &records {
            let Some(command) = state(&pair.local, record).await else {
                tracing::warn!(record = %UserData(record.escape_ascii()), "discarding an invalid hustdb HA binlog record");
                pair.sent.lock().push((record.clone(), stamp.clone()));
                continue;
            };
            let (command_args, mut bytes): (Vec<&[u8]>, _) = (command.iter().map(|arg| &arg[..]).collect(), Vec::new());
            put_command(&mut bytes, &command_args);
            posted.push((enqueue(pair, bytes).await, record.clone(), stamp.clone()));
        }
        for (sent, record, stamp) in posted {
            peer.processed.fetch_add(1, Ordering::Relaxed);
            match sent.await.unwrap_or(ReplicationResult::Silent) {
                ReplicationResult::Done => {
                    peer.synced.fetch_add(1, Ordering::Relaxed);
                    pair.sent.lock().push((record, stamp));
                }
                ReplicationResult::Refused => is_whole = false,
                ReplicationResult::Silent => return None,
            }
        }
        remove_sent_records(pair).await;
        if cursor == b"0" {
            break;
        }
    }
    is_whole.then_some(())
}

/// Leaves a record for each item that these masters keep. Returns how many.
pub(super) async fn record_all_items(pair: &Pair) -> Option<u64> {
    pair.is_listing.store(true, Ordering::Release);
    let left = record_each_item(pair).await;
    pair.is_listing.store(false, Ordering::Release);
    left
}

async fn record_each_item(pair: &Pair) -> Option<u64> {
    let mut count = 0;
    for db in [DbId(0), DbId(1)] {
        for (kind, letter, scan) in
            [("string", 'P', ""), ("hash", 'H', "HSCAN"), ("set", 'S', "SSCAN"), ("zset", 'Z', "ZSCAN")]
        {
            let mut cursor = b"0".to_vec();
            loop {
                let command_args = [b"SCAN", &cursor[..], b"COUNT", PAGE_ITEMS, b"TYPE", kind.as_bytes()];
                let (next, keys) = names(pair.local.run(db, &command_args).await?, 1)?;
                if letter == 'P' {
                    count += record_items(pair, letter, b"", &keys).await?;
                } else {
                    for key in &keys {
                        count += record_table(pair, db, letter, scan, key).await?;
                    }
                }
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
    }
    Some(count)
}

async fn record_table(pair: &Pair, db: DbId, letter: char, scan: &str, key: &[u8]) -> Option<u64> {
    let (mut cursor, mut count) = (b"0".to_vec(), 0);
    loop {
        let reply = pair.local.run(db, &[scan.as_bytes(), key, &cursor, b"COUNT", PAGE_ITEMS]).await?;
        let (next, elements) = names(reply, if letter == 'S' { 1 } else { 2 })?;
        count += record_items(pair, letter, key, &elements).await?;
        if next == b"0" {
            return Some(count);
        }
        cursor = next;
    }
}

/// The cursor of a reply to SCAN and its like, and every `step`th element.
fn names(reply: Value, step: usize) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Value::Array(parts) = reply else { return None };
    let [Value::Bulk(next), Value::Array(found)] = <[Value; 2]>::try_from(parts).ok()? else { return None };
    Some((next, found.iter().step_by(step).filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()))
}

async fn record_items(pair: &Pair, letter: char, tb: &[u8], keys: &[Vec<u8>]) -> Option<u64> {
    let kept = keys.iter().filter(|key| pair.keeps(if letter == 'Z' { tb } else { key }));
    let records: Vec<Vec<u8>> =
        kept.map(|key| Record::text(pair.other().address, &[&[letter as u8, b' '], tb, b" ", key].concat())).collect();
    if records.is_empty() {
        return Some(0);
    }
    let stamp = pair.local.shared.binlog.stamp(pair.local.now(), 0);
    let mut command_args: Vec<&[u8]> = vec![b"HSET", &pair.log];
    command_args.extend(records.iter().flat_map(|record| [&record[..], stamp.as_bytes()]));
    match pair.local.run(LOG_DB, &command_args).await? {
        Value::Integer(_) => Some(records.len() as u64),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standing_is_read_as_it_was_written() {
        let standing = MasterStatus {
            term: 7,
            leads: true,
            led_last: false,
            has_items: true,
            is_busy: false,
            name: "a".into(),
            knows: String::new(),
        };
        assert_eq!(standing.text(), "7:1010:a:");
        assert_eq!(MasterStatus::read(b"7:1010:a:"), Some(standing));
        for invalid in ["", "x:1010:a:b", "7:101:a:b", "7:1010:a"] {
            assert_eq!(MasterStatus::read(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn who_has_data_leads_and_who_led_last() {
        let standing = |knows: &str, has_items, led_last| MasterStatus {
            term: 0,
            leads: false,
            led_last,
            has_items,
            is_busy: false,
            name: String::new(),
            knows: knows.to_owned(),
        };
        let (new, full, old) = (standing("", false, false), standing("", true, false), standing("x", true, false));
        assert!(new.rank(Some(0)) > new.rank(Some(1)), "two new ones");
        assert!(new.rank(Some(0)) < full.rank(Some(1)), "one had data before it had a partner");
        assert!(full.rank(Some(0)) < old.rank(Some(1)), "the other one was replaced");
        assert!(old.rank(Some(0)) < standing("x", true, true).rank(Some(1)));
    }
}
