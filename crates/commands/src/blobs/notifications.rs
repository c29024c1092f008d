//! The notification configuration of a bucket: which events go to which queue.
//!
//! ```text
//! arn:larder:sqs::DATABASE:QUEUE
//! ```
//!
//! The author of a configuration needs the permission to add jobs to its queues. Clients that cause events do not.
//!
//! Deliberately not here: adding the events (`events.rs`).
//!
//! Source: Amazon S3 API Reference, `PutBucketNotificationConfiguration`.

use super::config::{Cache, ConfigKind, parse_cached};
use super::document::{self, Invalid, Object};
use super::{access, settings};
use base::{DB_COUNT, DbId};
use engine::acl::TOPOLOGY_KEY;
use engine::call::Call;
use engine::error::Error;
use engine::refuse;
use keyspace::{Kind, Tx};
use std::cell::RefCell;
use std::sync::Arc;

/// The most notification rules of a bucket, as in S3.
pub const NOTIFICATION_RULES_MAX: usize = 100;
const QUEUE_BYTES_MAX: usize = 1024;

thread_local! {
    static CACHE: RefCell<Cache<Notifications>> = RefCell::default();
}

/// What happened to a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventType {
    Put,
    Post,
    Copy,
    CompleteMultipartUpload,
    Delete,
    Expired,
    TagsPut,
    TagsDeleted,
    AclPut,
    Get,
    Head,
    DeleteMarkerCreated,
    ExpiryMarkerCreated,
}

/// The names of the types, in their order.
const EVENT_NAMES: [&str; 13] = [
    "ObjectCreated:Put",
    "ObjectCreated:Post",
    "ObjectCreated:Copy",
    "ObjectCreated:CompleteMultipartUpload",
    "ObjectRemoved:Delete",
    "LifecycleExpiration:Delete",
    "ObjectTagging:Put",
    "ObjectTagging:Delete",
    "ObjectAcl:Put",
    "ObjectAccessed:Get",
    "ObjectAccessed:Head",
    "ObjectRemoved:DeleteMarkerCreated",
    "LifecycleExpiration:DeleteMarkerCreated",
];

impl EventType {
    /// Its name in an event.
    pub(super) fn name(self) -> &'static str {
        EVENT_NAMES[self as usize]
    }
}

/// A queue that receives events.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) db: DbId,
    pub(super) queue: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Rule {
    pub(super) id: String,
    pub(super) target: Target,
    /// One bit for each of [`EVENT_NAMES`].
    events: u16,
    prefixes: Vec<Vec<u8>>,
    suffixes: Vec<Vec<u8>>,
}

/// A parsed configuration.
#[derive(Debug)]
pub(super) struct Notifications {
    pub(super) rules: Vec<Rule>,
}

impl Target {
    fn parse(arn: &str) -> Result<Target, Invalid> {
        let invalid = || format!("{arn:?} is not arn:larder:sqs::DATABASE:QUEUE, such as arn:larder:sqs::0:uploads");
        let ["arn", "larder", "sqs", _region, db, name] = arn.splitn(6, ':').collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };
        let db = db.parse::<u8>().ok().filter(|db| usize::from(*db) < DB_COUNT).ok_or_else(invalid)?;
        let mut queue = Vec::new();
        wire::http::percent_decode(name.as_bytes(), &mut queue).ok_or_else(invalid)?;
        if !(1..=QUEUE_BYTES_MAX).contains(&queue.len()) || queue == TOPOLOGY_KEY {
            return Err(format!("the name of a queue has 1 to {QUEUE_BYTES_MAX} bytes, and is not amqp:topology"));
        }
        Ok(Target { db: DbId(db), queue })
    }

    /// Checks the target of a new configuration. No other code restricts targets. All partitions must be locked.
    fn validate(&self, call: &mut Call<'_>) -> Result<(), Error> {
        let queue = String::from_utf8_lossy(&self.queue);
        if access::refusal_of_sender(call, &[b"addjob", &self.queue, b"", b"0"], self.db).is_some() {
            return Err(refuse!("NOPERM the user may not add jobs to the queue {queue:?} in database {}", self.db.0));
        }
        if !call.tx.keyspace().share().has_db(self.db) || call.host.leaves_main_shard(self.db) {
            let reason = format!("database {} is detached or spread, and events need a queue in shard 0", self.db.0);
            return Err(ConfigKind::Notification.error(&reason));
        }
        let selected = call.tx.db();
        call.tx.set_db(self.db);
        let kind = call.tx.peek(&self.queue).map(|found| call.tx.entry(found).kind());
        call.tx.set_db(selected);
        if kind.is_some_and(|kind| kind != Kind::Queue) {
            return Err(ConfigKind::Notification.error(&format!("the key {queue:?} is not a queue")));
        }
        Ok(())
    }
}

/// The bits of the events that a name such as `s3:ObjectCreated:*` stands for.
fn parse_event(name: &str) -> Result<u16, Invalid> {
    let wanted = name.strip_prefix("s3:").unwrap_or_default();
    let group = wanted.strip_suffix('*').filter(|group| group.ends_with(':'));
    let matches = |known: &str| known == wanted || group.is_some_and(|group| known.starts_with(group));
    match EVENT_NAMES.iter().enumerate().filter(|(_, known)| matches(known)).map(|(index, _)| 1 << index).sum() {
        0 => Err(format!("the event {name:?} is not supported")),
        bits => Ok(bits),
    }
}

/// What the value of a filter stands for. MinIO takes it literally, and S3 decodes it as a form value, so both match.
fn meanings(value: &str) -> Vec<Vec<u8>> {
    let mut decoded = Vec::new();
    match wire::http::query_decode(value.as_bytes(), &mut decoded) {
        Some(()) if decoded != value.as_bytes() => vec![value.into(), decoded],
        _ => vec![value.into()],
    }
}

impl Rule {
    fn parse(rule: Object<'_>) -> Result<Rule, Invalid> {
        let names = document::texts(rule.member("Events").ok_or("Events is missing")?, "Events")?;
        let events = names.into_iter().try_fold(0, |bits, name| parse_event(name).map(|more| bits | more))?;
        let key = rule.object("Filter", &["Key"])?.map(|filter| filter.object("Key", &["FilterRules"])).transpose()?;
        let filters = key.flatten().map(|key| key.objects("FilterRules", &["Name", "Value"])).transpose()?;
        let (mut prefix, mut suffix) = (None, None);
        for filter in filters.unwrap_or_default() {
            let value = match &*filter.required_text("Name")?.to_ascii_lowercase() {
                "prefix" if prefix.is_none() => &mut prefix,
                "suffix" if suffix.is_none() => &mut suffix,
                _ => return Err("a filter has at most one prefix and one suffix".to_owned()),
            };
            *value = Some(filter.required_text("Value")?);
        }
        Ok(Rule {
            id: rule.text("Id")?.unwrap_or_default().to_owned(),
            target: Target::parse(rule.required_text("QueueArn")?)?,
            events,
            prefixes: meanings(prefix.unwrap_or_default()),
            suffixes: meanings(suffix.unwrap_or_default()),
        })
    }

    pub(super) fn matches(&self, event: EventType, name: &[u8]) -> bool {
        self.events >> event as u16 & 1 != 0
            && self.prefixes.iter().any(|prefix| name.starts_with(prefix))
            && self.suffixes.iter().any(|suffix| name.ends_with(suffix))
    }
}

impl Notifications {
    pub(super) fn parse(text: &[u8]) -> Result<Notifications, Invalid> {
        let value = document::parse(text)?;
        let configuration = Object::of(&value, "the configuration", &["QueueConfigurations"])?;
        let rules = configuration.objects("QueueConfigurations", &["Id", "QueueArn", "Events", "Filter"])?;
        if !(1..=NOTIFICATION_RULES_MAX).contains(&rules.len()) {
            return Err(format!("it needs 1 to {NOTIFICATION_RULES_MAX} QueueConfigurations"));
        }
        let rules = rules.into_iter().map(Rule::parse).collect::<Result<Vec<_>, _>>()?;
        document::ensure_distinct(rules.iter().map(|rule| &*rule.id))?;
        Ok(Notifications { rules })
    }

    /// The configuration in the encoded settings of a bucket, if there is one.
    pub(super) fn stored(rows: &[u8]) -> Result<Option<Arc<Notifications>>, Error> {
        let parse = |text| parse_cached(&CACHE, text, Notifications::parse);
        let parsed = settings::find(rows, ConfigKind::Notification.row()).map(parse).transpose();
        parsed.map_err(|reason| ConfigKind::Notification.error(&reason))
    }

    /// Checks the targets of a new configuration, and that its author could see what the events show.
    pub(super) fn validate(&self, call: &mut Call<'_>, bucket: &[u8]) -> Result<(), Error> {
        access::ensure_author_may(call, "list", bucket)?;
        self.rules.iter().try_for_each(|rule| rule.target.validate(call))
    }
}

/// Whether a stored configuration has a rule for reads of a blob, so that they need BLOB ACCESSED.
pub fn notifies_reads(text: &[u8], name: &[u8]) -> bool {
    let matches = |rule: &Rule| rule.matches(EventType::Get, name) || rule.matches(EventType::Head, name);
    parse_cached(&CACHE, text, Notifications::parse).is_ok_and(|parsed| parsed.rules.iter().any(matches))
}

/// The databases that notifications name, each with the bucket whose notification it is. Sorted, without repetitions.
///
/// All partitions must be locked, so no notification is added until the transaction ends. Spilled settings are read under
/// the locks.
pub fn notified_databases(tx: &mut Tx<'_>) -> Result<Vec<(DbId, Vec<u8>)>, Error> {
    assert!(tx.has_locked_all(), "buckets are in all partitions");
    tx.read_in_place();
    let mut named = Vec::new();
    for bucket in tx.bucket_names() {
        if let Some(notifications) = Notifications::stored(&tx.bucket_settings(&bucket)?)? {
            named.extend(notifications.rules.iter().map(|rule| (rule.target.db, bucket.clone())));
        }
    }
    named.sort_unstable_by(|(db, bucket), (other_db, other_bucket)| (db.0, bucket).cmp(&(other_db.0, other_bucket)));
    named.dedup();
    Ok(named)
}
