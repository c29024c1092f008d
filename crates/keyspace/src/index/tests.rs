//! Tests of the index.

use super::*;
use base::{SharedBytes, TimeMs, Version};
use values::location::Location;

fn meta(expires: Option<TimeMs>, access: u32) -> Meta {
    Meta { version: Version(1), location: Location::NONE, expires, revision: 1, access, size: KeptSize::NONE }
}

fn boxed(bytes: usize) -> Payload<'static> {
    Payload::Boxed { value: Box::new(Value::Bytes(SharedBytes::from(vec![7; bytes]))), image_bytes: 0 }
}

fn put(index: &mut Index, key: &[u8], payload: Payload<'_>) -> Place {
    index.insert(hash_bytes(key), key, payload, &meta(None, 0))
}

fn totals(index: &Index) -> [usize; 5] {
    [index.len(), index.expiring_count(), index.external_count, index.value_bytes(), index.slab_bytes()]
}

#[test]
fn counts_and_weights_return_to_zero() {
    let mut index = Index::default();
    for number in 0..5_000u32 {
        let key = number.to_le_bytes();
        let expires = (number % 3 == 0).then_some(TimeMs(1));
        index.insert(hash_bytes(&key), &key, Payload::Inline(b"value"), &meta(expires, number));
    }
    assert_eq!(index.expiring_count(), 1_667);
    assert!(index.value_bytes() <= index.slab_bytes());
    for number in 0..5_000u32 {
        let key = number.to_le_bytes();
        let place = index.find(hash_bytes(&key), &key).expect("present");
        assert_eq!(index.entry(place).access(), number);
        assert!(index.remove(place).is_none());
    }
    assert_eq!(totals(&index), [0; 5]);
}

#[test]
fn a_key_keeps_its_name_and_gives_its_boxed_value_up_whatever_replaces_it() {
    let mut index = Index::default();
    let place = put(&mut index, b"key", boxed(10));
    for bytes in [0, 5, 300, 3_000, 100_000] {
        let value = vec![b'v'; bytes];
        let old = index.replace(place, Payload::Inline(&value), &meta(None, 1));
        assert!(old.is_some());
        assert!(index.replace(place, boxed(bytes), &meta(None, 2)).is_none());
        index.reimage(place, bytes as u32);
        index.reshape(place, &Meta { revision: 7, expires: Some(TimeMs(9)), ..meta(None, 3) });
        let entry = index.entry(place);
        assert_eq!((entry.key(), entry.value_bytes(), entry.revision()), (&b"key"[..], bytes, 7));
        assert!(matches!(entry.stored(), Stored::Boxed(Value::Bytes(value)) if value.len() == bytes));
    }
    assert_eq!((index.len(), index.expiring_count(), index.external_count), (1, 1, 1));
    assert!(index.remove(place).is_some());
    assert_eq!(totals(&index), [0; 5]);
}

#[test]
fn what_was_found_last_is_found_again_wherever_it_is_then_and_not_once_it_is_gone() {
    let mut index = Index::default();
    let mut there = std::collections::BTreeSet::new();
    let mut random = 1u64;
    for _ in 0..20_000 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let key = (random >> 40) as u16 % 600;
        let (name, hash) = (key.to_le_bytes(), hash_bytes(&key.to_le_bytes()));
        let found = index.find(hash, &name);
        assert_eq!(found.is_some(), there.contains(&key));
        match found {
            Some(place) if (random >> 20).is_multiple_of(4) => {
                index.remove(place);
                there.remove(&key);
            }
            Some(place) => {
                assert_eq!(index.entry(place).key(), name);
                index.replace(place, Payload::Inline(&name), &meta(None, 1));
            }
            None => {
                put(&mut index, &name, Payload::Int(1));
                there.insert(key);
            }
        }
        assert_eq!(
            index.find(hash, &name).map(|place| index.entry(place).key().to_vec()).is_some(),
            there.contains(&key)
        );
    }
}

#[test]
fn what_was_found_last_is_found_as_it_is_now() {
    let mut index = Index::default();
    let (key, hash) = (b"key", hash_bytes(b"key"));
    put(&mut index, key, Payload::Inline(b"first"));
    let place = index.find(hash, key).expect("present");
    index.touch(place, 0x7_1234);
    assert_eq!(index.entry(place).access(), 0x7_1234);
    index.replace(place, boxed(100), &meta(None, 5));
    let (same, entry) = index.find_entry(hash, key).expect("present");
    assert_eq!((same, entry.is_boxed(), entry.access()), (place, true, 5));
    index.reshape(place, &meta(Some(TimeMs(9)), 6));
    index.change_value(place, |value| assert!(matches!(value, Value::Bytes(bytes) if bytes.len() == 100)));
    assert_eq!(index.entry(place).expires(), Some(TimeMs(9)));
    // Enough others for buckets to be split, and then so few that their slabs are given back.
    let others = (0..3_000u32).map(u32::to_le_bytes);
    for other in others.clone() {
        index.insert(hash_bytes(&other), &other, boxed(100), &meta(Some(TimeMs(9)), 0));
    }
    let place = index.find(hash, key).expect("present");
    for other in others {
        let there = index.find(hash_bytes(&other), &other).expect("present");
        index.remove(there);
    }
    let place_after = index.find(hash, key).expect("present");
    while index.compact() {
        assert_eq!(index.entry(place_after).key(), key);
    }
    assert_eq!(index.find_entry(hash, key).map(|(_, entry)| entry.access()), Some(6));
    assert_ne!(place, place_after, "folding has moved it");
    index.remove(place_after);
    assert_eq!(index.find(hash, key), None);
    assert_eq!(index.find(0, b""), None, "nothing is where nothing was found");
}

/// The names of all queues, as a scan finds them. `between` is called after each step.
fn scanned_queues(index: &mut Index, mut between: impl FnMut(&mut Index)) -> Vec<Vec<u8>> {
    let (mut found, mut cursor) = (Vec::new(), 0);
    loop {
        cursor = index.scan_queues(cursor, |entry| found.push(entry.key().to_vec()));
        if cursor == 0 {
            return found;
        }
        between(index);
    }
}

#[test]
fn queues_are_found_among_other_keys_whatever_came_went_and_was_replaced() {
    let (mut index, mut random) = (Index::default(), 1u64);
    for step in 0..60_000 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let key = ((random >> 40) as u32 % 5_000).to_le_bytes();
        let is_queue = (random >> 20).is_multiple_of(16);
        let value = Value::empty(if is_queue { Kind::Queue } else { Kind::Hash });
        let payload = Payload::Boxed { value: Box::new(value), image_bytes: 0 };
        match index.find(hash_bytes(&key), &key) {
            None => {
                put(&mut index, &key, payload);
            }
            Some(place) if (random >> 30).is_multiple_of(2) => {
                index.remove(place);
            }
            Some(place) if (random >> 30) % 4 == 1 => {
                index.replace(place, payload, &meta(None, 0));
            }
            Some(place) => index.reshape(place, &meta(Some(TimeMs(9)), 0)),
        }
        if step % 3_000 == 0 {
            let mut wanted = Vec::new();
            index.each(|entry| wanted.extend((entry.kind() == Kind::Queue).then(|| entry.key().to_vec())));
            let mut found = scanned_queues(&mut index, |_| ());
            wanted.sort_unstable();
            found.sort_unstable();
            assert_eq!(found, wanted);
        }
    }
}

#[test]
fn a_scan_of_queues_sees_those_that_stay_however_the_table_grows_and_shrinks_meanwhile() {
    for (first, then) in [(100u32, 20_000), (20_000, 100)] {
        let mut index = Index::default();
        let is_queue = |number: u32| number.is_multiple_of(4);
        let add = |index: &mut Index, number: u32| {
            let kind = if is_queue(number) { Kind::Queue } else { Kind::Hash };
            let payload = Payload::Boxed { value: Box::new(Value::empty(kind)), image_bytes: 0 };
            put(index, &number.to_le_bytes(), payload);
        };
        (0..first).for_each(|number| add(&mut index, number));
        let mut count = first;
        let found = scanned_queues(&mut index, |index| {
            for _ in 0..2_500 {
                if count < then {
                    add(index, count);
                    count += 1;
                } else if then < count {
                    count -= 1;
                    let key = count.to_le_bytes();
                    index.remove(index.find(hash_bytes(&key), &key).expect("present"));
                }
            }
        });
        assert_eq!(count, then, "the scan was long enough");
        for number in (0..first.min(then)).filter(|number| is_queue(*number)) {
            assert!(found.contains(&number.to_le_bytes().to_vec()), "{number}");
        }
    }
}

#[test]
fn spilling_leaves_no_more_than_the_keys() {
    let mut index = Index::default();
    let places = (0..2_000u32).map(u32::to_le_bytes);
    for key in places.clone() {
        put(&mut index, &key, Payload::Inline(&[1; 64]));
    }
    let before = index.slab_bytes();
    for key in places {
        let place = index.find(hash_bytes(&key), &key).expect("present");
        index.replace(place, Payload::Spilled { kind: crate::Kind::String, value_bytes: 64 }, &meta(None, 0));
    }
    assert_eq!(index.spilled_count(), index.len());
    assert!(index.slab_bytes() * 3 < before, "{} of {before}", index.slab_bytes());
}

#[test]
fn compacting_moves_entries_and_changes_nothing_else() {
    let mut index = Index::default();
    for number in 0..3_000u32 {
        let key = number.to_le_bytes();
        let payload = if number % 5 == 0 { boxed(100) } else { Payload::Inline(&[number as u8; 64]) };
        index.insert(hash_bytes(&key), &key, payload, &meta((number % 2 == 0).then_some(TimeMs(9)), number));
    }
    let is_kept = |number: &u32| number.wrapping_mul(0x9E37_79B9) >> 30 == 0;
    for number in (0..3_000u32).filter(|number| !is_kept(number)) {
        let key = number.to_le_bytes();
        let place = index.find(hash_bytes(&key), &key).expect("present");
        index.remove(place);
    }
    let (before, idle) = (totals(&index), index.idle_bytes());
    while index.compact() {}
    assert_eq!(totals(&index)[..4], before[..4]);
    assert!(index.idle_bytes() * 3 < idle, "{} of {idle}", index.idle_bytes());
    for number in (0..3_000u32).filter(is_kept) {
        let key = number.to_le_bytes();
        let entry = index.entry(index.find(hash_bytes(&key), &key).expect("present"));
        assert_eq!(entry.meta(), meta((number % 2 == 0).then_some(TimeMs(9)), number));
        match entry.stored() {
            Stored::Boxed(value) => assert!(matches!(value, Value::Bytes(bytes) if **bytes == [7; 100])),
            Stored::Inline(bytes) => assert_eq!(bytes, [number as u8; 64]),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_index_dropped_full_frees_values_of_every_form() {
    let mut index = Index::default();
    put(&mut index, b"inline", Payload::Inline(b"value"));
    put(&mut index, b"integer", Payload::Int(7));
    put(&mut index, b"large", Payload::Inline(&[1; 5_000]));
    put(&mut index, b"boxed", boxed(5_000));
    assert_eq!(index.external_count, 2);
    drop(index); // Miri and the leak checker say whether anything stayed.
}
