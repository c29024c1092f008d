//! Names of blobs against a sorted map: long lists are cut into blocks and joined again, and walks see every name.

use base::{BlobFileId, DbId, TimeMs};
use env::Clock;
use journal::{Journal, Options, Position, Record, SEGMENT_BYTES_MIN, SyncMode};
use keyspace::record::names::List;
use keyspace::{AccessClock, Begin, Keyspace, NAMES_DB, Stop, Tx, tx::Walk};
use sim::{SimClock, SimDisk};
use std::collections::BTreeMap;
use std::sync::Arc;

const BUCKET: &[u8] = b"photos";
const BLOBS: List<'_> = List::Blobs(BUCKET);

struct World {
    keyspace: Keyspace,
    journal: Arc<Journal>,
}

impl World {
    fn new() -> World {
        let clock: Arc<dyn Clock> = Arc::new(SimClock::new());
        let fatal = Box::new(|error: &journal::Error| panic!("{error}"));
        let options = Options { segment_bytes: SEGMENT_BYTES_MIN, sync: SyncMode::Os, salt: 7, clock, fatal };
        let mut nothing = |_: Position, _: &Record<'_>| Ok(());
        let (journal, _) =
            Journal::open(Arc::new(SimDisk::new()), options, None, &mut nothing).expect("an empty disk opens");
        World { keyspace: Keyspace::new(4), journal }
    }

    fn with<R>(&self, block: impl FnOnce(&mut Tx<'_>) -> R) -> R {
        let clock = AccessClock { seconds: 1, frequency: None, random: 1 };
        let begin = Begin { db: DbId(0), now: TimeMs(1), clock, no_touch: false };
        let (mut spare, ids) = (Vec::new(), [self.keyspace.partition_of(BUCKET)]);
        let mut tx = Tx::begin(&self.keyspace, &self.journal, &ids, begin, &mut spare);
        tx.read_in_place();
        let result = block(&mut tx);
        tx.commit(&mut Vec::new());
        result
    }

    fn block_count(&self) -> usize {
        self.keyspace.lock(self.keyspace.partition_of(BUCKET)).index(NAMES_DB).len()
    }

    /// Spills all blocks.
    fn spill(&self) {
        let mut partition = self.keyspace.lock(self.keyspace.partition_of(BUCKET));
        let keys: Vec<Vec<u8>> = partition.blobs.name_keys(b"").map(<[u8]>::to_vec).collect();
        for key in keys {
            let place = partition.find(NAMES_DB, &key).expect("it was just listed");
            if !partition.index(NAMES_DB).entry(place).location().is_known() {
                partition.write_location(NAMES_DB, place, &self.journal, TimeMs(1));
            }
            partition.spill(NAMES_DB, place);
        }
    }

    fn names_from(&self, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.with(|tx| {
            let mut all = Vec::new();
            let walked = tx.walk_blobs(BLOBS, from, |name, record| {
                all.push((name.to_vec(), record.to_vec()));
                Walk::On
            });
            walked.expect("the journal has them");
            all
        })
    }
}

fn name(number: u64) -> Vec<u8> {
    format!("{:05}", number * 7919 % 20_000).into_bytes()
}

#[test]
fn a_long_list_is_cut_into_blocks_that_join_again_and_no_name_is_missed() {
    let (world, mut model) = (World::new(), BTreeMap::new());
    for number in 0..6_000 {
        let record = vec![b'r'; (number % 90) as usize];
        world.with(|tx| tx.put_blob(BLOBS, &name(number), &record)).unwrap();
        model.insert(name(number), record);
    }
    let block_count = world.block_count();
    assert!((10..60).contains(&block_count), "{block_count} blocks");
    let all = |model: &BTreeMap<Vec<u8>, Vec<u8>>| model.clone().into_iter().collect::<Vec<_>>();
    assert_eq!(world.names_from(b""), all(&model));
    world.spill();
    assert_eq!(
        world.names_from(b"1"),
        model.range(b"1".to_vec()..).map(|(n, r)| (n.clone(), r.clone())).collect::<Vec<_>>()
    );
    for number in 0..5_990 {
        assert_eq!(world.with(|tx| tx.remove_blob(BLOBS, &name(number))), Ok(model.remove(&name(number)).is_some()));
    }
    assert_eq!(world.names_from(b""), all(&model));
    assert_eq!(world.with(|tx| tx.blob(BLOBS, &name(5_995))), Ok(model.get(&name(5_995)).cloned()));
    assert!(world.block_count() < 5, "{} blocks for 10 names", world.block_count());
}

#[test]
fn a_walk_skips_to_the_name_that_it_is_told() {
    let world = World::new();
    for number in 0..3_000 {
        world.with(|tx| tx.put_blob(BLOBS, &name(number), b"record")).unwrap();
    }
    let mut seen = Vec::new();
    let walked = world.with(|tx| {
        tx.walk_blobs(BLOBS, b"", |name, _| {
            seen.push(name[0]);
            Walk::To(vec![name[0] + 1])
        })
    });
    assert_eq!((walked, &seen[..]), (Ok(()), &b"01"[..]));
}

#[test]
fn spilled_blocks_are_asked_for_together() {
    let world = World::new();
    for number in 0..6_000 {
        world.with(|tx| tx.put_blob(BLOBS, &name(number), &[b'r'; 90])).unwrap();
    }
    world.spill();
    let clock = AccessClock { seconds: 1, frequency: None, random: 1 };
    let begin = Begin { db: DbId(0), now: TimeMs(1), clock, no_touch: false };
    let (mut spare, ids) = (Vec::new(), [world.keyspace.partition_of(BUCKET)]);
    let mut tx = Tx::begin(&world.keyspace, &world.journal, &ids, begin, &mut spare);
    assert_eq!(tx.walk_blobs(BLOBS, b"", |_, _| Walk::On), Err(Stop::Spilled));
    assert_eq!(tx.take_spilled().len(), 32);
}

#[test]
fn the_node_learns_which_files_a_batch_is_about() {
    let world = World::new();
    let (one, other) = (BlobFileId([1; 16]), BlobFileId([2; 16]));
    world.with(|tx| tx.change_blob_files(BUCKET, &[one], &[other]));
    let noted = world.keyspace.take_blob_file_changes();
    assert_eq!(noted.len(), 1);
    assert_eq!(
        (noted[0].0, &noted[0].1.kept[..], &noted[0].1.dropped[..]),
        (world.journal.tail(), &[one][..], &[other][..])
    );
    assert!(world.keyspace.take_blob_file_changes().is_empty());
}
