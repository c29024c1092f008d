//! Overwriting a string in its place leaves the same state as moving it to another block.

use base::{PartitionId, TimeMs, Version};
use journal::{Position, SegmentId};
use keyspace::database::Stamp;
use keyspace::{Location, Partition};
use std::collections::BTreeMap;

const KEY: &[u8] = b"key";

/// What can be observed of the key and of its locations: version, location, revision, access clock, value, live bytes by
/// segment.
type Seen = (Version, Location, u32, u32, String, BTreeMap<u32, u64>);

fn seen(partition: &Partition) -> Seen {
    let place = partition.find(0, KEY).expect("it was put");
    let entry = partition.index(0).entry(place);
    let meta = entry.meta();
    let mut live = BTreeMap::new();
    partition.each_live(|segment, bytes| *live.entry(segment).or_default() += bytes);
    (meta.version, meta.location, meta.revision, meta.access, format!("{:?}", entry.stored()), live)
}

/// Puts each value in a batch of its own, as a transaction does. Returns what is observed after each.
fn overwrite(values: &[&[u8]], expires: [Option<TimeMs>; 2]) -> Vec<Seen> {
    let mut partition = Partition::new(PartitionId(0));
    let mut states = Vec::new();
    for (index, value) in values.iter().enumerate() {
        let number = index as u32 + 1;
        let (version, access) = (Version(number.into()), number);
        let stamp = Stamp { version, time: TimeMs(0), location: Location::PENDING, access };
        // Two puts in one batch count as one write.
        partition.put_string(0, KEY, expires[0], b"before", &stamp);
        let place = partition.put_string(0, KEY, expires[1], value, &stamp);
        let position = Position { segment: SegmentId(1 + number / 3), offset: number * 64 };
        partition.db_mut(0).set_location(place, Location(position.pack()));
        assert_eq!(partition.next_deadline(), expires[1]);
        assert_eq!(partition.index(0).entry(place).expires(), expires[1]);
        states.push(seen(&partition));
    }
    states
}

#[test]
fn where_a_string_is_overwritten_is_not_to_be_seen() {
    let long = [b'v'; 300];
    let values: [&[u8]; 12] =
        [b"one", b"two", b"three", b"four", b"five!", b"6", b"7", b"8", &long, &long, b"", b"the last"];
    // The revision outgrows the head of the entry.
    let values = values.repeat(2);
    let (early, late) = (Some(TimeMs(1_000)), Some(TimeMs(2_000)));
    // A key that gains or loses its expiry always moves.
    let moved = overwrite(&values, [early, None]);
    for expires in [[None, None], [early, early], [early, late], [late, early]] {
        assert_eq!(overwrite(&values, expires), moved);
    }
    for (index, (_, _, revision, ..)) in moved.iter().enumerate() {
        assert_eq!(*revision as usize, index + 1);
    }
}

#[test]
fn an_expired_key_that_is_overwritten_starts_again() {
    let mut partition = Partition::new(PartitionId(0));
    for (time, revision) in [(1, 1), (2, 2), (3, 3), (13, 1)] {
        let stamp = Stamp { version: Version(time as u64), time: TimeMs(time), location: Location::NONE, access: 0 };
        partition.put_string(0, KEY, Some(TimeMs(time + 10)), b"value", &stamp);
        assert_eq!(seen(&partition).2, revision);
    }
    assert_eq!(partition.expired_counts().key_count, 1);
}
