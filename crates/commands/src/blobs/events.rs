//! Adds the events of a bucket's notifications to their queues, in the transaction that changes the blob.
//!
//! ```text
//! reserve: lock the queues, check that they take a job ─► the command changes the blob ─► add: cannot fail
//! ```
//!
//! `add` also gives each event to the clients that listen to the bucket (`messages/bucket_listeners.rs`).
//!
//! The queues are [further keys](engine::further_keys) of the commands.
//!
//! Invariant: a change and its events are in one journal record. If a queue takes no job, the change is refused.
//!
//! Source: Amazon S3 User Guide, "Event message structure", version 2.1.

use super::access;
use super::notifications::{EventType, Notifications, Rule, Target};
use super::{blob_of, settings};
use base::TimeMs;
use engine::blob_record::Record;
use engine::blob_version::Version;
use engine::bucket_events::publish;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::further_keys::lock_if_free;
use engine::host::JobEvent;
use engine::messages::bucket_listeners::StreamEvent;
use engine::refuse;
use engine::spec::{Flags, Scope, Spec};
use keyspace::record::names::is_bucket_name;
use keyspace::{Stop, Tx};
use serde_json::json;
use std::sync::Arc;
use values::queue::{BATCH_JOBS_MAX, JobNumber, JobOptions, NewJob};
use wire::args::Args;

/// The `configurationId` of the events for listeners, as in MinIO.
const STREAM_RULE_ID: &str = "Config";

/// The events of one command on one bucket.
pub(super) struct Events<'b> {
    bucket: &'b [u8],
    notifications: Option<Arc<Notifications>>,
    owner: String,
    /// The index of the rule of each job that was reserved.
    reserved_rules: Vec<usize>,
}

/// The jobs that are reserved for one event.
#[must_use]
pub(super) struct Reserved {
    event: EventType,
    /// The index of its rule, its number and its expiry, for each job.
    jobs: Vec<(usize, JobNumber, Option<TimeMs>)>,
}

/// The queues to which a command may add events. Empty if its bucket is not locked.
pub(super) fn queues_of(tx: &mut Tx<'_>, spec: &Spec, args: &Args<'_>) -> Vec<Vec<u8>> {
    let writes = spec.scope == Scope::Keys && spec.flags.has(Flags::WRITE);
    let Some(bucket) = args.nth(2).filter(|bucket| writes && is_bucket_name(bucket) && tx.has_locked(bucket)) else {
        return Vec::new();
    };
    tx.read_in_place();
    // The command itself reports an error.
    let found = tx.bucket_settings(bucket).ok().and_then(|rows| Notifications::stored(&rows).ok()).flatten();
    found.iter().flat_map(|found| &found.rules).map(|rule| rule.target.queue.clone()).collect()
}

/// The event as listeners get it; `None` if MinIO has no such event.
fn stream_event(event: EventType) -> Option<StreamEvent> {
    Some(match event {
        EventType::Put => StreamEvent::PUT,
        EventType::Post => StreamEvent::POST,
        EventType::Copy => StreamEvent::COPY,
        EventType::CompleteMultipartUpload => StreamEvent::COMPLETE_MULTIPART_UPLOAD,
        EventType::TagsPut => StreamEvent::PUT_TAGGING,
        EventType::TagsDeleted => StreamEvent::DELETE_TAGGING,
        EventType::Delete | EventType::Expired => StreamEvent::DELETE,
        EventType::DeleteMarkerCreated | EventType::ExpiryMarkerCreated => StreamEvent::DELETE_MARKER_CREATED,
        EventType::Get => StreamEvent::GET,
        EventType::Head => StreamEvent::HEAD,
        EventType::AclPut => return None,
    })
}

/// Runs `work` with the database of a target selected.
fn in_database<'c, T>(call: &mut Call<'c>, target: &Target, work: impl FnOnce(&mut Call<'c>) -> T) -> T {
    let selected = call.tx.db();
    call.tx.set_db(target.db);
    let result = work(call);
    call.tx.set_db(selected);
    result
}

/// Checks that a queue takes a job after `earlier_count` others. Returns the job's number and expiry.
fn reserve_job(call: &mut Call<'_>, queue: &[u8], earlier_count: usize) -> Result<(JobNumber, Option<TimeMs>), Error> {
    let refused = |code: &str, state: &str| {
        refuse!(
            Queue: "{code} the queue {:?}, which receives the events of this bucket, {state}",
            String::from_utf8_lossy(queue)
        )
    };
    let (settings, length) = match call.tx.queue(queue) {
        Err(Stop::WrongType) => return Err(refused("WRONGTYPE", "was replaced by a key of another type")),
        found => found?.map_or_default(|found| (*found.settings(), found.len())),
    };
    if settings.refuses_jobs() {
        return Err(refused("PAUSED", "is paused"));
    }
    if settings.length_max != 0 && settings.length_max <= (length + earlier_count) as u64 {
        return Err(refused("MAXLEN", "is full"));
    }
    let number = call
        .tx
        .next_job(queue)
        .ok_or_else(|| refuse!(Size: "ERR a transaction may add at most {BATCH_JOBS_MAX} jobs"))?;
    let expires = TimeMs(call.now().0.saturating_add_unsigned(settings.ttl_ms));
    Ok((number, (settings.ttl_ms != 0).then_some(expires)))
}

impl<'b> Events<'b> {
    /// Reads the notifications of a bucket.
    pub(super) fn of(call: &mut Call<'_>, bucket: &'b [u8]) -> Result<Events<'b>, Error> {
        let rows = call.tx.bucket_settings(bucket)?;
        Events::with_settings(call, bucket, &rows)
    }

    /// As [`Events::of`], with the encoded settings of the bucket.
    pub(super) fn with_settings(call: &Call<'_>, bucket: &'b [u8], rows: &[u8]) -> Result<Events<'b>, Error> {
        let notifications = Notifications::stored(rows)?;
        let has_receivers = notifications.is_some() || call.host.bucket_listeners().is_some_and(|all| !all.is_empty());
        let owner = has_receivers.then(|| settings::find(rows, "owner").unwrap_or(b"default"));
        let owner = String::from_utf8_lossy(owner.unwrap_or_default()).into_owned();
        Ok(Events { bucket, notifications, owner, reserved_rules: Vec::new() })
    }

    fn rules(&self) -> &[Rule] {
        self.notifications.as_ref().map_or(&[], |notifications| &notifications.rules)
    }

    /// The most jobs that one event adds.
    pub(super) fn rule_count(&self) -> usize {
        self.rules().len()
    }

    /// Reserves one job in each queue that wants an event. The command must not have changed anything yet.
    pub(super) fn reserve(&mut self, call: &mut Call<'_>, event: EventType, name: &[u8]) -> Result<Reserved, Error> {
        let mut reserved = Reserved { event, jobs: Vec::new() };
        let Some(notifications) = &self.notifications else { return Ok(reserved) };
        let rules = &notifications.rules;
        for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.matches(event, name)) {
            let Rule { target, .. } = rule;
            if reserved.jobs.iter().any(|(earlier, ..)| rules[*earlier].target == *target) {
                continue;
            }
            if !lock_if_free(&mut call.tx, &target.queue) {
                let busy = refuse!(Queue: "TRYAGAIN a queue that receives the events of this bucket is in use");
                return Err(if call.may_wait { call.retry_with_all_locks() } else { busy });
            }
            let earlier_count = self.reserved_rules.iter().filter(|earlier| rules[**earlier].target == *target).count();
            let (number, expires) = in_database(call, target, |call| reserve_job(call, &target.queue, earlier_count))?;
            self.reserved_rules.push(index);
            reserved.jobs.push((index, number, expires));
        }
        Ok(reserved)
    }

    /// Adds the reserved jobs, in the order of their reservation. `record` is `None` if the blob was removed.
    pub(super) fn add(
        &self,
        call: &mut Call<'_>,
        reserved: Reserved,
        name: &[u8],
        version: Version,
        record: Option<&Record>,
    ) {
        for (index, number, expires) in reserved.jobs {
            let Rule { id, target, .. } = &self.rules()[index];
            let object = self.object(call, number.0 % BATCH_JOBS_MAX, encode_key(name), version, record);
            let body = self.message(call, Some(reserved.event), reserved.event.name(), id, object);
            let options = JobOptions { expires, ..JobOptions::default() };
            let job = NewJob { number, priority: 0, added_at: call.now(), options, body: body.as_bytes() };
            in_database(call, target, |call| call.tx.queue_add(&target.queue, &job));
            in_database(call, target, |call| call.count_jobs(&target.queue, JobEvent::Added, 1));
        }
        if let Some(event) = stream_event(reserved.event) {
            publish(call, event, (self.bucket, name), |call| {
                // MinIO's clients expect the name as it is.
                let object = self.object(call, 0, String::from_utf8_lossy(name).into_owned(), version, record);
                self.message(call, Some(reserved.event), event.name(), STREAM_RULE_ID, object)
            });
        }
    }

    fn object(
        &self,
        call: &Call<'_>,
        job_index: u64,
        key: String,
        version: Version,
        record: Option<&Record>,
    ) -> serde_json::Value {
        // The version of the bucket's partition orders transactions, and the end of a job's number orders their jobs.
        let partition = call.tx.partition(call.tx.keyspace().partition_of(self.bucket)).expect("the bucket is locked");
        let sequencer = format!("{:016X}{job_index:04X}", partition.version().next().0);
        let mut object = json!({"key": key, "sequencer": sequencer});
        if version.has_id {
            object["versionId"] = version.id().to_string().into();
        }
        if let Some(record) = record {
            object["size"] = record.bytes.into();
            object["eTag"] = record.etag().into();
            object["contentType"] = String::from_utf8_lossy(&record.media_type).into();
        }
        object
    }

    fn message(
        &self,
        call: &Call<'_>,
        event: Option<EventType>,
        name: &str,
        rule_id: &str,
        object: serde_json::Value,
    ) -> String {
        let (session, bucket) = (&*call.session, String::from_utf8_lossy(self.bucket));
        let principal = match access::sender(session) {
            _ if matches!(event, Some(EventType::Expired | EventType::ExpiryMarkerCreated)) => "lifecycle".into(),
            Some(user) if user.is_server() => "root".into(),
            Some(user) => String::from_utf8_lossy(user.name()),
            None => "anonymous".into(),
        };
        let address = session.client_ip(call.host).map(|address| address.to_string());
        let time = jiff::Timestamp::from_millisecond(call.now().0).unwrap_or(jiff::Timestamp::MAX);
        let record = json!({
            "eventVersion": "2.1",
            "eventSource": "aws:s3",
            "awsRegion": "us-east-1",
            "eventTime": format!("{time:.3}"),
            "eventName": name,
            "userIdentity": {"principalId": principal},
            "requestParameters": {"sourceIPAddress": address.unwrap_or_default()},
            "responseElements": {
                "x-amz-request-id": session.s3_request.as_ref().map_or("", |request| &request.id),
                "x-amz-id-2": "",
            },
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": rule_id,
                "bucket": {
                    "name": bucket,
                    "ownerIdentity": {"principalId": self.owner},
                    "arn": format!("arn:aws:s3:::{bucket}"),
                },
                "object": object,
            },
        });
        format!("{{\"Records\":[{record}]}}")
    }
}

/// Tells listeners that a bucket was created or removed.
pub(super) fn publish_bucket_event(call: &mut Call<'_>, event: StreamEvent, bucket: &[u8]) {
    publish(call, event, (bucket, b""), |call| {
        let events = Events { bucket, notifications: None, owner: String::new(), reserved_rules: Vec::new() };
        events.message(
            call,
            None,
            event.name(),
            STREAM_RULE_ID,
            events.object(call, 0, String::new(), Version::default(), None),
        )
    });
}

/// BLOB ACCESSED bucket name <GET | HEAD> [VERSION id]. The commands that read must not write, so they cannot add events.
pub(super) fn accessed(call: &mut Call<'_>) -> Result<Flow, Error> {
    let ((bucket, record), name) = (blob_of(call, 5)?, call.arg(3));
    let event = match &call.arg(4).to_ascii_uppercase()[..] {
        b"GET" => EventType::Get,
        b"HEAD" => EventType::Head,
        _ => return Err(Error::Syntax),
    };
    let mut events = Events::of(call, bucket)?;
    let reserved = events.reserve(call, event, name)?;
    events.add(call, reserved, name, record.version, Some(&record));
    call.reply.ok();
    Ok(Flow::Done)
}

/// Encodes the name of a blob as S3 does in events: as a form value, but with its slashes.
fn encode_key(name: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let mut encoded = String::with_capacity(name.len());
    for &byte in name {
        match byte {
            b' ' => encoded.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"-_.*/".contains(&byte) => encoded.push(byte.into()),
            _ => encoded.extend([b'%', DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]].map(char::from)),
        }
    }
    encoded
}
