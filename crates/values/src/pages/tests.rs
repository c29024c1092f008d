//! A map in pages against a model, while its pages are evicted, moved and written to checkpoints.
//!
//! Deliberately not here: the types and their conversion, which `commands/tests/commands/paged.rs` compares with the unpaged forms.

use super::page::Page;
use super::*;
use crate::headroom::Formats;
use base::{PartitionId, TimeMs};
use journal::{Journal, Options, Position, Record, SEGMENT_BYTES_MIN, SyncMode};
use sim::{Random, SimClock, SimDisk};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const PAGE_BYTES: u32 = 100;
const NOW: TimeMs = TimeMs(1);

type Model = Vec<(Vec<u8>, Vec<u8>)>;

fn pager() -> Arc<Pager> {
    let (clock, fatal) = (Arc::new(SimClock::new()), Box::new(|error: &journal::Error| panic!("{error}")));
    let options = Options { segment_bytes: SEGMENT_BYTES_MIN, sync: SyncMode::Os, salt: 7, clock, fatal };
    let mut nothing = |_: Position, _: &Record<'_>| Ok(());
    let (journal, _) = Journal::open(Arc::new(SimDisk::new()), options, None, &mut nothing).unwrap();
    let pager = Pager::new(PartitionId(0));
    pager.attach(&journal);
    pager
}

fn evict(map: &mut PageMap) {
    let mut next = Some(At::default());
    while let Some(at) = next {
        next = map.evict(at, false, NOW).1;
    }
    assert_eq!(map.resident_bytes(), 0);
}

fn owned<'m>(elements: impl Iterator<Item = (&'m [u8], &'m [u8])>) -> Model {
    elements.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn rebuilt(mut snapshot: Snapshot, pager: &Arc<Pager>) -> PageMap {
    let (mut rebuild, mut is_last) = (Rebuild::new(pager), false);
    while !is_last {
        let mut piece = Vec::new();
        is_last = snapshot.put_piece(200, &mut piece);
        rebuild.add(&piece).unwrap();
    }
    rebuild.finish(PAGE_BYTES)()
}

fn live_segments(pager: &Pager) -> Vec<u32> {
    let mut segments = Vec::new();
    pager.live.lock().each(&mut |segment, _| segments.push(segment));
    segments
}

fn change(map: &mut PageMap, model: &mut Model, random: &mut Random) {
    // Long common prefixes need long bounds.
    let key =
        format!("{}{:04}", ["", "a prefix of many bytes"][random.below(2) as usize], random.below(300)).into_bytes();
    let found = model.binary_search_by(|(other, _)| other.cmp(&key));
    assert_eq!(map.partition_point(|other| other < &key[..]), found.unwrap_or_else(|rank| rank));
    match (random.below(40), found) {
        (0, _) => {
            let start = random.below(model.len() as u64 + 1) as usize;
            let ranks = start..model.len().min(start + random.below(20) as usize);
            map.remove_ranks(ranks.clone());
            model.drain(ranks);
        }
        (1..12, _) => assert_eq!(map.remove(&key).is_some(), found.map(|rank| model.remove(rank)).is_ok()),
        (choice, _) => {
            let value = vec![choice as u8; random.below(if choice == 12 { 400 } else { 12 }) as usize];
            assert_eq!(map.set(&key, [&value, &[]]).is_none(), found.is_err());
            let rank = found.unwrap_or_else(|rank| rank);
            model.splice(rank..rank + usize::from(found.is_ok()), [(key, value)]);
        }
    }
}

#[test]
fn a_map_behaves_as_its_model_wherever_its_pages_are() {
    for (has_large_values, headroom_bytes) in [(false, u64::MAX), (true, u64::MAX), (true, 0)] {
        compare_with_model(has_large_values, headroom_bytes);
    }
}

fn compare_with_model(has_large_values: bool, headroom_bytes: u64) {
    let (pager, mut random) = (pager(), Random(1));
    pager.headroom().set_formats(Formats { page_bytes_max: Some(PAGE_BYTES), has_large_values });
    let (mut map, mut model) = (PageMap::new(&pager, PAGE_BYTES), Model::new());
    for _ in 0..200 {
        let (snapshot, before) = (Snapshot::of(&[&map]), model.clone());
        for _ in 0..60 {
            pager.headroom().renew(headroom_bytes, NOW);
            change(&mut map, &mut model, &mut random);
            if random.below(20) == 0 {
                evict(&mut map);
            }
        }
        assert_eq!(owned(rebuilt(snapshot, &pager).walk(0..before.len(), false)), before);
        if random.below(4) == 0 {
            map = rebuilt(Snapshot::of(&[&map]), &pager);
        }
        let start = random.below(model.len() as u64 + 1) as usize;
        let mut visited = Model::new();
        _ = map.visit(start..model.len(), true, |(key, value)| {
            visited.insert(0, (key.to_vec(), value.to_vec()));
            ControlFlow::<()>::Continue(())
        });
        assert_eq!(visited, model[start..]);
        assert_eq!(owned(map.walk_from(b"", false)), model);
        assert_eq!(pager.resident_bytes.load(Ordering::Relaxed), map.resident_bytes());
    }
    assert!(20 < map.page_count(), "{}", map.page_count());
    drop(map);
    assert_eq!((pager.resident_bytes.load(Ordering::Relaxed), live_segments(&pager)), (0, Vec::new()));
}

#[test]
fn a_long_range_is_removed_or_visited_without_keeping_its_pages() {
    let pager = pager();
    let mut map = PageMap::new(&pager, PAGE_BYTES);
    (0..5_000).for_each(|rank| map.insert_at(rank, &[], [b"eight by", &[]]));
    assert_eq!(map.page_count(), 500, "appending fills the pages");
    evict(&mut map);
    _ = map.visit(0..map.len(), false, |_| ControlFlow::<()>::Continue(()));
    assert!(map.resident_bytes() < 8_000, "{}", map.resident_bytes());
    evict(&mut map);
    pager.read_count.store(0, Ordering::Relaxed);
    map.remove_ranks(13..4_987);
    assert_eq!((map.len(), pager.read_count.load(Ordering::Relaxed)), (26, 2));
}

#[test]
fn a_merge_leaves_no_page_in_its_segment() {
    let (pager, mut random) = (pager(), Random(2));
    let mut map = PageMap::new(&pager, PAGE_BYTES);
    while live_segments(&pager).len() < 2 {
        let value: Vec<u8> = (0..900).map(|_| random.below(256) as u8).collect();
        map.insert_at(0, &[], [&value, &[]]);
        evict(&mut map);
    }
    let (segment, before) = (live_segments(&pager)[0], owned(map.walk(0..map.len(), false)));
    let mut next = Some(At::default());
    while let Some(at) = next {
        next = map.move_locations(at, segment, NOW).unwrap().1;
    }
    assert!(!live_segments(&pager).contains(&segment));
    evict(&mut map);
    assert_eq!(owned(map.walk(0..map.len(), false)), before);
}

#[test]
fn a_record_that_ends_inside_an_element_is_refused() {
    let mut page = Page::default();
    page.insert(0, b"key", [b"value", &[]]);
    let body = page.encode();
    assert_eq!(Page::decode(&body).unwrap().at(0), (&b"key"[..], &b"value"[..]));
    assert!((2..body.len()).all(|cut| Page::decode(&body[..cut]).is_err()));
}

#[test]
fn the_order_of_names_is_stored_and_never_changes() {
    let mut names = NameMap::new(&pager(), PAGE_BYTES);
    names.seed = 7;
    names.set(b"name", [&[], &[]]);
    assert_eq!(base::hex::encode(names.pages.at(0).unwrap().0), "ee45d2433b6e616d65");
}

#[test]
fn the_pages_and_branches_that_a_snapshot_keeps_are_counted_until_it_ends() {
    let pager = pager();
    let mut map = PageMap::new(&pager, PAGE_BYTES);
    (0..500).for_each(|rank| map.insert_at(rank, &[], [b"eight by", &[]]));
    let (snapshot, bytes) = (Snapshot::of(&[&map]), map.resident_bytes());
    let slot_bytes = map.page_count() * size_of::<super::directory::Slot>();
    assert_eq!([(); 2].map(|()| map.evict(At::default(), true, NOW).0), [0, 0]);
    map.replace_at(0, &[], [b"changed", &[]]);
    map.remove_ranks(100..200);
    evict(&mut map);
    assert!((slot_bytes..2 * slot_bytes).contains(&(pager.resident_bytes.load(Ordering::Relaxed) - bytes)));
    drop(snapshot);
    assert_eq!(pager.resident_bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn all_pages_take_blocks_of_one_size_however_they_were_made() {
    let (pager, mut random) = (pager(), Random(1));
    let mut map = PageMap::new(&pager, super::PAGE_BYTES_MAX);
    for step in 0..3000 {
        map.set(&random.below(1000).to_be_bytes(), [&[0; 1000], &[]]);
        if step % 1000 == 500 {
            evict(&mut map);
        }
    }
    let places = std::iter::successors(Some(At::default()), |at| map.next(*at));
    for page in places.filter_map(|at| map.page(at)).filter(|page| 2 < page.len()) {
        assert!((6500..6900).contains(&page.heap_bytes()), "{}", page.heap_bytes());
    }
}

#[test]
fn a_small_change_is_written_as_a_delta_that_keeps_its_base_alive() {
    let (pager, mut random) = (pager(), Random(3));
    pager.headroom().set_formats(Formats { page_bytes_max: Some(super::PAGE_BYTES_MAX), has_large_values: true });
    let journal = pager.writable_journal().unwrap().clone();
    let (mut map, mut other) = (PageMap::new(&pager, super::PAGE_BYTES_MAX), PageMap::new(&pager, PAGE_BYTES));
    let mut noise = |bytes| (0..bytes).map(|_| random.below(256) as u8).collect::<Vec<u8>>();
    (0..40).for_each(|rank| map.insert_at(rank, &[], [&noise(100), &[]]));
    evict(&mut map);
    while live_segments(&pager).len() < 2 {
        other.insert_at(0, &[], [&noise(900), &[]]);
        evict(&mut other);
    }
    drop(other);
    let (base, before) = (live_segments(&pager)[0], journal.tail());
    map.replace_at(7, &[], [b"changed", &[]]);
    evict(&mut map);
    assert!(journal.tail().offset - before.offset < 100);
    assert_eq!(live_segments(&pager).len(), 2);
    map.move_locations(At::default(), base, NOW).unwrap();
    evict(&mut map);
    assert!(!live_segments(&pager).contains(&base));
    assert_eq!((map.len(), map.at(7).unwrap().1), (40, &b"changed"[..]));
}

#[test]
fn without_headroom_reads_and_changes_keep_few_pages() {
    let (pager, mut random) = (pager(), Random(4));
    pager.headroom().set_formats(Formats { page_bytes_max: Some(PAGE_BYTES), has_large_values: true });
    pager.headroom().renew(0, NOW);
    let mut map = PageMap::new(&pager, PAGE_BYTES);
    for _ in 0..20_000 {
        map.set(&random.below(u64::MAX).to_be_bytes(), [b"value", &[]]);
        assert!(map.resident_bytes() < 100_000, "{}", map.resident_bytes());
    }
    evict(&mut map);
    pager.headroom().renew(0, NOW);
    assert_eq!((0..map.len()).filter_map(|rank| map.at(rank)).count(), 20_000);
    assert!(map.resident_bytes() < 100_000, "{}", map.resident_bytes());
}
