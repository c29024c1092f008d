//! The clients that listen to the events of buckets, as with MinIO's `ListenBucketNotification`.
//!
//! ```text
//! command, under the bucket's lock ─► the buffer of each listener whose filter matches ─► take
//! ```
//!
//! Events are not stored. Only listeners on the node that runs the command get them.
//!
//! Deliberately not here: permissions, and the wait for the commit. An event is in a buffer before its transaction is
//! committed, so the protocol must run a command on the bucket and wait for all writes before it sends the event.
//!
//! Invariant: a listener gets the events of a bucket in order, and none after it has missed one.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

/// The most listeners of a node.
pub const LISTENERS_MAX: usize = 256;
/// The most bytes of events that wait for one listener.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The events that occur, by MinIO's names. They differ from those of S3 for tags and for lifecycle rules.
const NAMES: [&str; 12] = [
    "s3:ObjectCreated:Put",
    "s3:ObjectCreated:Post",
    "s3:ObjectCreated:Copy",
    "s3:ObjectCreated:CompleteMultipartUpload",
    "s3:ObjectCreated:PutTagging",
    "s3:ObjectCreated:DeleteTagging",
    "s3:ObjectRemoved:Delete",
    "s3:ObjectAccessed:Get",
    "s3:ObjectAccessed:Head",
    "s3:BucketCreated:*",
    "s3:BucketRemoved:*",
    "s3:ObjectRemoved:DeleteMarkerCreated",
];
/// The groups that MinIO knows. A listener may also name events of these that never occur here.
const GROUPS: [&str; 9] = [
    "BucketCreated",
    "BucketRemoved",
    "ObjectAccessed",
    "ObjectCreated",
    "ObjectRemoved",
    "ObjectRestore",
    "ObjectTransition",
    "Replication",
    "Scanner",
];

/// An event that a listener can get: an index of `NAMES`.
#[derive(Clone, Copy)]
pub struct StreamEvent(usize);

#[expect(missing_docs, reason = "each is the entry of `NAMES` that its name says")]
impl StreamEvent {
    pub const PUT: StreamEvent = StreamEvent(0);
    pub const POST: StreamEvent = StreamEvent(1);
    pub const COPY: StreamEvent = StreamEvent(2);
    pub const COMPLETE_MULTIPART_UPLOAD: StreamEvent = StreamEvent(3);
    pub const PUT_TAGGING: StreamEvent = StreamEvent(4);
    pub const DELETE_TAGGING: StreamEvent = StreamEvent(5);
    pub const DELETE: StreamEvent = StreamEvent(6);
    pub const GET: StreamEvent = StreamEvent(7);
    pub const HEAD: StreamEvent = StreamEvent(8);
    pub const BUCKET_CREATED: StreamEvent = StreamEvent(9);
    pub const BUCKET_REMOVED: StreamEvent = StreamEvent(10);
    pub const DELETE_MARKER_CREATED: StreamEvent = StreamEvent(11);

    pub fn name(self) -> &'static str {
        NAMES[self.0]
    }
}

/// Which events a listener wants.
pub struct Filter {
    /// Empty for all buckets.
    bucket: Vec<u8>,
    prefix: Vec<u8>,
    suffix: Vec<u8>,
    /// One bit for each of [`NAMES`].
    events: u16,
}

impl Filter {
    /// A filter without events. An empty `bucket` stands for all.
    pub fn new(bucket: &str, prefix: &str, suffix: &str) -> Filter {
        Filter { bucket: bucket.into(), prefix: prefix.into(), suffix: suffix.into(), events: 0 }
    }

    /// Adds an event, or a group such as `s3:ObjectCreated:*`. Returns false if the name is unknown.
    pub fn add(&mut self, name: &str) -> bool {
        let group = name.strip_suffix('*').filter(|group| group.ends_with(':'));
        for (index, known) in NAMES.iter().enumerate() {
            self.events |= u16::from(*known == name || group.is_some_and(|group| known.starts_with(group))) << index;
        }
        name.strip_prefix("s3:").and_then(|name| name.split_once(':')).is_some_and(|(group, _)| GROUPS.contains(&group))
    }

    fn matches(&self, event: StreamEvent, bucket: &[u8], name: &[u8]) -> bool {
        self.events >> event.0 & 1 != 0
            && (self.bucket.is_empty() || self.bucket == bucket)
            && name.starts_with(&self.prefix)
            && name.ends_with(&self.suffix)
    }
}

/// An event for a listener.
pub struct Message {
    /// The bucket that it is about.
    pub bucket: String,
    /// S3's event message.
    pub json: String,
}

#[derive(Default)]
struct Buffer {
    messages: Vec<Arc<Message>>,
    bytes: usize,
    has_overflowed: bool,
    waker: Option<Waker>,
}

pub(crate) struct Inbox {
    filter: Filter,
    buffer: Mutex<Buffer>,
}

impl Inbox {
    pub(crate) fn push(&self, message: &Arc<Message>) {
        let mut buffer = self.buffer.lock();
        buffer.has_overflowed |= BUFFER_BYTES_MAX < buffer.bytes + message.json.len();
        if !buffer.has_overflowed {
            buffer.bytes += message.json.len();
            buffer.messages.push(Arc::clone(message));
        }
        if let Some(waker) = buffer.waker.take() {
            waker.wake();
        }
    }
}

/// The listeners of a node.
#[derive(Default)]
pub struct Listeners {
    inboxes: Mutex<Vec<Arc<Inbox>>>,
    /// The length of `inboxes`, so that commands take no lock while there are none.
    count: AtomicUsize,
}

impl Listeners {
    /// Adds a listener. Returns `None` if there are [`LISTENERS_MAX`].
    pub fn listen(self: &Arc<Self>, filter: Filter) -> Option<Listener> {
        let mut inboxes = self.inboxes.lock();
        if LISTENERS_MAX <= inboxes.len() {
            return None;
        }
        let inbox = Arc::new(Inbox { filter, buffer: Mutex::default() });
        inboxes.push(Arc::clone(&inbox));
        self.count.store(inboxes.len(), Ordering::Release);
        Some(Listener { all: Arc::clone(self), inbox })
    }

    /// Whether nobody listens.
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    pub(crate) fn matching(&self, event: StreamEvent, bucket: &[u8], name: &[u8]) -> Vec<Arc<Inbox>> {
        if self.is_empty() {
            return Vec::new();
        }
        self.inboxes.lock().iter().filter(|inbox| inbox.filter.matches(event, bucket, name)).cloned().collect()
    }

    /// Whether a listener wants the reads of any blob.
    pub fn wants_any_reads(&self) -> bool {
        let reads = 1 << StreamEvent::GET.0 | 1 << StreamEvent::HEAD.0;
        !self.is_empty() && self.inboxes.lock().iter().any(|inbox| inbox.filter.events & reads != 0)
    }

    /// Whether a listener wants the reads of a blob, so that they need BLOB ACCESSED.
    pub fn wants_reads(&self, bucket: &[u8], name: &[u8]) -> bool {
        [StreamEvent::GET, StreamEvent::HEAD].into_iter().any(|event| !self.matching(event, bucket, name).is_empty())
    }
}

/// Receives events until it is dropped.
pub struct Listener {
    all: Arc<Listeners>,
    inbox: Arc<Inbox>,
}

impl Listener {
    /// Takes the events that wait. `None` after the last event that fitted into the buffer, if a later one did not.
    pub fn poll_take(&self, ctx: &mut Context<'_>) -> Poll<Option<Vec<Arc<Message>>>> {
        let mut buffer = self.inbox.buffer.lock();
        if !buffer.messages.is_empty() {
            buffer.bytes = 0;
            return Poll::Ready(Some(std::mem::take(&mut buffer.messages)));
        }
        if buffer.has_overflowed {
            return Poll::Ready(None);
        }
        buffer.waker = Some(ctx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut inboxes = self.all.inboxes.lock();
        inboxes.retain(|inbox| !Arc::ptr_eq(inbox, &self.inbox));
        self.all.count.store(inboxes.len(), Ordering::Release);
    }
}
