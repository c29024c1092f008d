//! BLOB EXPIRE: one step of a pass that applies the lifecycle rules of a bucket.
//!
//! ```text
//! cursor   (empty)      the first upload
//!          u<entry>     this entry of the uploads, or the next one
//!          o<name>      this blob, or the next one
//!          v<entry>     this earlier version or delete marker, or the next one
//! ```
//!
//! A step decides and removes under the bucket's lock, by the rules that are stored at that moment. So it never removes a
//! blob that was replaced, or whose rule was deleted, during the pass.
//!
//! Deliberately not here: when passes run (`ops/src/lifecycle.rs`).
//!
//! Invariant: the work of a step does not depend on the size of the bucket.

use super::config::ConfigKind;
use super::events::{Events, Reserved};
use super::lifecycle::{Candidate, Lifecycle};
use super::notifications::EventType;
use super::place::{Doomed, Place};
use super::uploads::{Begun, split};
use super::versioning::Versioning;
use super::{bucket_of, history, locks, settings};
use engine::blob_record::{Body, Record};
use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::Stop;
use keyspace::record::names::{List, escaped, version_entry};
use keyspace::tx::Walk;

/// A step examines at most so many names,
const EXAMINED_MAX: usize = 1_000;
/// records of so many bytes,
const EXAMINED_BYTES_MAX: usize = 256 << 10;
/// and so many conditions of rules.
const COMPARISONS_MAX: usize = 20_000;
/// It removes at most so many blobs or uploads,
const REMOVED_MAX: usize = 100;
/// and ends with the one that brings it to so many files and events.
const FILES_AND_EVENTS_MAX: usize = 1_000;
const UPLOADS: u8 = b'u';
const BLOBS: u8 = b'o';
const VERSIONS: u8 = b'v';

/// What a step has found in one list.
#[derive(Default)]
struct Found {
    examined_count: usize,
    expired: Vec<(Vec<u8>, Record)>,
    /// Where the next step begins. `None` at the end of the list.
    next: Option<Vec<u8>>,
}

/// The part of a list that one step examines.
struct Scan<'s, P> {
    list: List<'s>,
    from: &'s [u8],
    prefixes: P,
    rules: &'s Lifecycle,
    /// The most events that one removal adds.
    event_count: usize,
}

impl<'s, P: Iterator<Item = &'s [u8]> + Clone> Scan<'s, P> {
    fn run(self, call: &mut Call<'_>, mut has_expired: impl FnMut(&[u8], &Record) -> bool) -> Result<Found, Error> {
        let examined_max = (COMPARISONS_MAX / self.rules.cost().max(1)).clamp(1, EXAMINED_MAX);
        let (mut found, mut examined_bytes, mut work, mut resume) = (Found::default(), 0, 0, Vec::new());
        let walked = call.tx.walk_blobs(self.list, self.from, |name, encoded| {
            let is_full = found.examined_count == examined_max
                || EXAMINED_BYTES_MAX <= examined_bytes
                || found.expired.len() == REMOVED_MAX
                || FILES_AND_EVENTS_MAX <= work;
            if is_full {
                found.next = Some(name.to_vec());
                return Walk::End;
            }
            found.examined_count += 1;
            examined_bytes += name.len() + encoded.len();
            if !self.prefixes.clone().any(|prefix| name.starts_with(prefix)) {
                let later = self.prefixes.clone().filter(|prefix| name < *prefix).min();
                let Some(later) = later else { return Walk::End };
                resume = later.to_vec();
                return Walk::To(later.to_vec());
            }
            resume = [name, b"\0"].concat();
            let record = Record::decode(encoded);
            if has_expired(name, &record) {
                work += self.event_count + file_count(&record);
                found.expired.push((name.to_vec(), record));
            }
            Walk::On
        });
        match walked {
            // The next step reads these names from disk. Starting over could evict those that were just examined.
            Err(Stop::Spilled) if 0 < found.examined_count => found.next = Some(resume),
            walked => walked?,
        }
        Ok(found)
    }
}

/// An estimate of the number of files of a blob or an upload.
fn file_count(record: &Record) -> usize {
    match &record.body {
        Body::Small(_) => 0,
        Body::Files(files) if files.is_empty() => record.parts.min(FILES_AND_EVENTS_MAX as u64) as usize,
        Body::Files(files) => files.len(),
        Body::Listed(_) => FILES_AND_EVENTS_MAX,
    }
}

/// BLOB EXPIRE bucket cursor. Replies `[examined, removed, cursor or null]`.
pub(super) fn expire(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let (list, from) = call.arg(3).split_first().unwrap_or((&UPLOADS, b""));
    if ![UPLOADS, BLOBS, VERSIONS].contains(list) {
        return Err(Error::text("ERR invalid cursor"));
    }
    let rows = call.tx.bucket_settings(bucket)?;
    let rules = settings::find(&rows, ConfigKind::Lifecycle.row()).map(Lifecycle::stored).transpose()?;
    let day_seconds = call.host.setting("blob-lifecycle-day").and_then(|seconds| seconds.parse::<i64>().ok());
    let day_ms = day_seconds.unwrap_or(24 * 3600) * 1000;
    let (found, cursor) = match rules {
        None => (Found::default(), None),
        Some(rules) if *list == UPLOADS => {
            let found = abort_uploads(call, bucket, from, &rules, day_ms)?;
            let cursor = found.next.as_ref().map_or(vec![BLOBS], |next| [&[UPLOADS], &next[..]].concat());
            (found, Some(cursor))
        }
        Some(rules) if *list == BLOBS => {
            let is_versioned = Versioning::stored(&rows).is_some();
            let event = if is_versioned { EventType::ExpiryMarkerCreated } else { EventType::Expired };
            let found = remove_blobs(call, bucket, from, &rules, (day_ms, event))?;
            let cursor = found.next.as_ref().map(|next| [&[BLOBS], &next[..]].concat());
            (found, cursor.or(is_versioned.then(|| vec![VERSIONS])))
        }
        Some(rules) => {
            let found = remove_versions(call, bucket, from, &rules, day_ms)?;
            let cursor = found.next.as_ref().map(|next| [&[VERSIONS], &next[..]].concat());
            (found, cursor)
        }
    };
    call.reply.array(3);
    call.reply.count(found.examined_count);
    call.reply.count(found.expired.len());
    match cursor {
        Some(cursor) => call.reply.bulk(&cursor),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

fn abort_uploads(
    call: &mut Call<'_>,
    bucket: &[u8],
    from: &[u8],
    rules: &Lifecycle,
    day_ms: i64,
) -> Result<Found, Error> {
    let (now, prefixes) = (call.now(), rules.upload_prefixes());
    let found =
        Scan { list: List::Uploads(bucket), from, prefixes, rules, event_count: 0 }.run(call, |entry, record| {
            rules.upload_expiry(split(entry).0, Begun::start_time(record), day_ms).is_some_and(|time| time <= now)
        })?;
    for (entry, record) in &found.expired {
        Begun::of_entry(bucket, entry, record.clone()).abort(call)?;
    }
    Ok(found)
}

fn candidate<'b>(name: &'b [u8], record: &'b Record) -> Candidate<'b> {
    Candidate { name, bytes: record.bytes, modified: record.modified, tags: record.field(b":tags").unwrap_or_default() }
}

impl Found {
    /// Reserves an event for each expired entry, and leaves those to the next step for which there is no room.
    fn reserve(
        &mut self,
        call: &mut Call<'_>,
        events: &mut Events<'_>,
        event: EventType,
        name_of: fn(&[u8]) -> Vec<u8>,
    ) -> Result<Vec<Reserved>, Error> {
        let mut reserved = Vec::new();
        for (entry, _) in &self.expired {
            match events.reserve(call, event, &name_of(entry)) {
                Ok(jobs) => reserved.push(jobs),
                // A queue has room for only some of the events. The next step reports the error.
                Err(Error::Limit(engine::Limit::Queue | engine::Limit::Size, _)) if !reserved.is_empty() => {
                    self.next = Some(entry.clone());
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        self.expired.truncate(reserved.len());
        Ok(reserved)
    }
}

fn remove_blobs(
    call: &mut Call<'_>,
    bucket: &[u8],
    from: &[u8],
    rules: &Lifecycle,
    (day_ms, event): (i64, EventType),
) -> Result<Found, Error> {
    let (now, prefixes, mut events) = (call.now(), rules.blob_prefixes(), Events::of(call, bucket)?);
    let scan = Scan { list: List::Blobs(bucket), from, prefixes, rules, event_count: events.rule_count() };
    let mut found = scan
        .run(call, |name, record| rules.expiry(candidate(name, record), day_ms).is_some_and(|(time, _)| time <= now))?;
    let reserved = found.reserve(call, &mut events, event, <[u8]>::to_vec)?;
    for ((name, _), reserved) in found.expired.iter().zip(reserved) {
        let place = Place::of(call, bucket, name)?;
        let marker = place.next_marker(call)?;
        place.remove(call, marker)?;
        events.add(call, reserved, name, marker.unwrap_or_default(), None);
    }
    Ok(found)
}

/// The name at a cursor, and how many of its earlier versions precede the cursor, up to `count_max`.
///
/// The cursor does not carry this count, because a version may have been deleted since the last step.
fn newer_versions(
    call: &mut Call<'_>,
    bucket: &[u8],
    from: &[u8],
    count_max: usize,
) -> Result<(Vec<u8>, usize), Error> {
    let (list, mut name, mut count) = (List::Versions(bucket), Vec::new(), 0);
    call.tx.walk_blobs(list, from, |entry, _| {
        name = history::name_of_entry(entry);
        Walk::End
    })?;
    let count_max = if name.is_empty() { 0 } else { count_max };
    call.tx.walk_blobs(list, &version_entry(&name, u64::MAX), |entry, record| {
        if from <= entry || count == count_max {
            return Walk::End;
        }
        count += usize::from(Record::decode(record).version.superseded.is_some());
        Walk::On
    })?;
    Ok((name, count))
}

/// Destroys the earlier versions and delete markers that have expired, unless they are locked.
fn remove_versions(
    call: &mut Call<'_>,
    bucket: &[u8],
    from: &[u8],
    rules: &Lifecycle,
    day_ms: i64,
) -> Result<Found, Error> {
    let (now, mut events) = (call.now(), Events::of(call, bucket)?);
    let (mut last_name, mut newer_count) = newer_versions(call, bucket, from, rules.newer_count_max())?;
    let prefixes: Vec<Vec<u8>> = rules.version_prefixes().map(escaped).collect();
    let prefixes = prefixes.iter().map(Vec::as_slice);
    let scan = Scan { list: List::Versions(bucket), from, prefixes, rules, event_count: events.rule_count() };
    let mut found = scan.run(call, |entry, record| {
        let name = history::name_of_entry(entry);
        if name != last_name {
            (last_name, newer_count) = (name, 0);
        }
        let version = candidate(&last_name, record);
        let expiry = match record.version.superseded {
            Some(superseded) => rules.version_expiry(version, superseded, newer_count, day_ms),
            None => rules.marker_expiry(version, day_ms),
        };
        newer_count += usize::from(record.version.superseded.is_some());
        expiry.is_some_and(|time| time <= now) && locks::ensure_unlocked(record.version.lock, now, false).is_ok()
    })?;
    for (entry, record) in std::mem::take(&mut found.expired) {
        // Without its delete marker, an earlier version would become current.
        let hides_version = record.version.superseded.is_none()
            && history::older(&mut call.tx, bucket, &history::name_of_entry(&entry), record.version.number)?.is_some();
        found.expired.extend((!hides_version).then_some((entry, record)));
    }
    let reserved = found.reserve(call, &mut events, EventType::Expired, history::name_of_entry)?;
    for ((entry, record), reserved) in found.expired.iter().zip(reserved) {
        let (name, doomed) = (history::name_of_entry(entry), Doomed::new(call, bucket, record, false)?);
        Place::of(call, bucket, &name)?.remove_version(call, doomed)?;
        events.add(call, reserved, &name, record.version, None);
    }
    Ok(found)
}
