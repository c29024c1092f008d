//! What a transaction reports once it is committed: keyspace events, and messages for channels.
//!
//! ```text
//! handler ─► Tx::notify ─► wanted? ─► kept in order ─► commit: journaled ─► Listener ─► unlock
//! ```
//!
//! The listener is called while the partitions are still locked, so events of one key arrive in the order of its
//! changes. It also gets the journal's position after the batch: a subscriber's connection waits at the gate for it, as
//! a reply does.
//!
//! Deliberately not here: subscribers, and sending events to them (the server).
//!
//! Invariants: an event that no subscriber wants is not stored, and costs one branch. A command that is restarted has
//! reported nothing in its earlier attempt.

use base::{DbId, PartitionId, Version};
use journal::Position;
use values::effect;

/// A class of events, as `notify-keyspace-events` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Event {
    /// `g`: commands for keys of any type.
    Generic = 1 << 2,
    /// `$`: commands for strings.
    String = 1 << 3,
    /// `l`: commands for lists.
    List = 1 << 4,
    /// `s`: commands for sets.
    Set = 1 << 5,
    /// `h`: commands for hashes.
    Hash = 1 << 6,
    /// `z`: commands for sorted sets.
    SortedSet = 1 << 7,
    /// `x`: a key expired.
    Expired = 1 << 8,
    /// `e`: a key was evicted.
    Evicted = 1 << 9,
    /// `t`: commands for streams.
    Stream = 1 << 10,
    /// `m`: a command looked for a key that does not exist.
    Miss = 1 << 11,
    /// `n`: a key was created.
    New = 1 << 12,
    /// `d`: commands for JSON documents and Bloom filters, which are modules in Redis.
    Module = 1 << 13,
}

/// The kinds of notifications that the listener has subscribed to, as bit flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interests(u32);

impl Interests {
    /// Nothing.
    pub const NONE: Interests = Interests(0);
    const BY_KEY: u32 = 1;
    const BY_EVENT: u32 = 1 << 1;
    const CHANGES: u32 = 1 << 31;
    const ANNOTATIONS: u32 = 1 << 30;
    const CLASSES: u32 = !(Self::BY_KEY | Self::BY_EVENT | Self::CHANGES | Self::ANNOTATIONS);

    /// The interests for the letters of `notify-keyspace-events`. `A` is allowed, and so are letters of events that do
    /// not exist here. Without `K` and `E` there are none, because events would have no channel.
    pub fn of_letters(letters: &str) -> Interests {
        let bits = letters.chars().fold(0, |bits, letter| bits | bits_of(letter));
        Interests(if bits & (Self::BY_KEY | Self::BY_EVENT) == 0 { 0 } else { bits })
    }

    /// The reverse of [`Interests::bits`].
    pub(crate) fn from_bits(bits: u32) -> Interests {
        Interests(bits)
    }

    /// As a number.
    pub(crate) fn bits(self) -> u32 {
        self.0
    }

    /// A copy with the reporting of changed keys switched on or off.
    pub(crate) fn with_changes(self, reports: bool) -> Interests {
        Interests(if reports { self.0 | Self::CHANGES } else { self.0 & !Self::CHANGES })
    }

    /// A copy with annotation tracking switched on.
    #[must_use]
    pub(crate) fn with_annotations(self) -> Interests {
        Interests(self.0 | Self::ANNOTATIONS)
    }

    /// Whether keys have annotations, which transactions must keep up to date (`record/annotations.rs`).
    #[inline]
    pub fn follows_annotations(self) -> bool {
        self.0 & Self::ANNOTATIONS != 0
    }

    /// Whether the names of all changed keys are wanted.
    #[inline]
    pub fn wants_changes(self) -> bool {
        self.0 & Self::CHANGES != 0
    }

    /// Whether events of this class are wanted.
    #[inline]
    pub fn wants(self, event: Event) -> bool {
        self.0 & event as u32 != 0
    }

    /// Whether events of any class are wanted.
    #[inline]
    pub fn wants_events(self) -> bool {
        self.0 & Self::CLASSES != 0
    }

    /// Whether events go to the channel of their key: `K`.
    pub fn by_key(self) -> bool {
        self.0 & Self::BY_KEY != 0
    }

    /// Whether events go to the channel of their name: `E`.
    pub fn by_event(self) -> bool {
        self.0 & Self::BY_EVENT != 0
    }
}

fn bits_of(letter: char) -> u32 {
    match letter {
        'K' => Interests::BY_KEY,
        'E' => Interests::BY_EVENT,
        'g' => Event::Generic as u32,
        '$' => Event::String as u32,
        'l' => Event::List as u32,
        's' => Event::Set as u32,
        'h' => Event::Hash as u32,
        'z' => Event::SortedSet as u32,
        'x' => Event::Expired as u32,
        'e' => Event::Evicted as u32,
        't' => Event::Stream as u32,
        'm' => Event::Miss as u32,
        'n' => Event::New as u32,
        'd' => Event::Module as u32,
        'A' => "g$lshzxetd".chars().map(bits_of).sum(),
        _ => 0,
    }
}

/// Something to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Something happened to a key.
    Event(KeyEvent),
    /// A message for a channel.
    Message(Message),
    /// The transaction ends subscriptions that its client has on another node. They must not get its other notices.
    Unsubscribed {
        /// The ID of the connection.
        client: u64,
        /// Its node knows the transaction by this number.
        token: u64,
    },
}

/// A message for a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether it is a channel of a shard (SPUBLISH).
    pub is_shard: bool,
    /// Its name.
    pub channel: Box<[u8]>,
    /// The message.
    pub message: Box<[u8]>,
    /// Not zero if the client's node may repeat the command. It grows with each message of the client.
    pub number: u64,
}

/// Something that happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// Its class.
    pub event: Event,
    /// The event, e.g. `del`.
    pub name: &'static str,
    /// The database of the key, as clients number it.
    pub db: DbId,
    /// The key.
    pub key: Box<[u8]>,
}

/// What a committed transaction reports.
#[derive(Debug)]
pub struct CommitReport<'t> {
    /// The interests when the transaction began.
    pub interests: Interests,
    /// Events and messages, in order.
    pub notices: &'t [Notice],
    /// The effects of the transaction, one body for each partition that it changed. Empty if changes are not wanted.
    pub changes: &'t [&'t [u8]],
    /// Whether it flushed a database, even an empty one.
    pub flushes: bool,
    /// The connection that changed the keys; 0 is the node itself.
    pub origin: u64,
    /// Its record, if that has the notices. See [`Listener::to_journal`].
    pub record: Option<RecordId>,
    /// The report must not reach clients before the journal is as durable up to this position as the sync mode
    /// promises.
    pub revealed: Position,
}

/// Identifies a record on all replicas of a shard, by one of its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordId {
    /// The partition of the batch.
    pub partition: PartitionId,
    /// Its version.
    pub version: Version,
}

/// What a transaction changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed<'t> {
    /// A key of some database.
    Key(&'t [u8]),
    /// A whole database was flushed, or two databases were swapped.
    All,
}

impl<'t> CommitReport<'t> {
    /// Calls `each` for everything that changed. A key may be reported several times.
    pub fn each_changed(&self, mut each: impl FnMut(Changed<'t>)) {
        if self.flushes {
            each(Changed::All);
        }
        for body in self.changes {
            effect::each_changed(body, |key| each(key.map_or(Changed::All, Changed::Key)));
        }
    }
}

/// Receives the reports of committed transactions.
pub trait Listener: Send + Sync {
    /// A transaction was committed. Called while its partitions are locked: must not block, and must not read keys.
    fn on_commit(&self, report: &CommitReport<'_>);

    /// Whether the notices of a transaction that writes reach their subscribers even if this node fails.
    fn journals_notices(&self) -> bool {
        false
    }

    /// What the record of a transaction must contain for that, if anything. It is stored as a receipt. Called before the record
    /// is appended, under the same conditions as [`Listener::on_commit`].
    fn to_journal(&self, _record: RecordId, _interests: Interests, _notices: &[Notice]) -> Option<Vec<u8>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_stand_for_classes_and_all_of_them_for_neither_misses_nor_new_keys() {
        let all = Interests::of_letters("AKE");
        for event in [Event::Generic, Event::String, Event::List, Event::Set, Event::Hash, Event::SortedSet] {
            assert!(all.wants(event), "{event:?}");
        }
        assert!(all.wants(Event::Expired) && all.wants(Event::Evicted) && all.wants(Event::Stream));
        assert!(!all.wants(Event::Miss) && !all.wants(Event::New));
        assert!(all.by_key() && all.by_event());
        let some = Interests::of_letters("Emn");
        assert!(some.wants(Event::Miss) && some.wants(Event::New) && !some.wants(Event::Generic) && !some.by_key());
    }

    #[test]
    fn classes_without_a_channel_interest_nobody() {
        for letters in ["", "A", "g$m", "d"] {
            assert_eq!(Interests::of_letters(letters), Interests::NONE, "{letters}");
        }
        assert!(!Interests::of_letters("KE").wants_events());
    }
}
