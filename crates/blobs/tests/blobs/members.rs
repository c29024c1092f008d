//! Blob files of a member of a cluster: what is missing is known, whatever happens, and nothing gets a name that the
//! others may have removed.

use base::BlobFileId;
use base::checksum::Crc64;
use blobs::{Changes, Copying, ReadError, ReplicationHook, Store, Unnamed, Writer};
use env::{DirLock, Disk, File, LockError};
use parking_lot::Mutex;
use sim::{Fault, Loss, SimDisk};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

const ID: BlobFileId = BlobFileId([0xab; 16]);

fn member(disk: &SimDisk) -> Arc<Store> {
    let store = Store::new(Arc::new(disk.clone()));
    store.resume().expect("the disk works");
    store
}

fn receiving(store: &Arc<Store>) -> Writer {
    let mut writer = store.receive(ID, Some(5)).expect("there is room");
    assert_eq!(writer.take(b"bytes"), 5);
    writer
}

fn sum() -> u64 {
    let mut sum = Crc64::new();
    sum.update(b"bytes");
    sum.value()
}

fn received(store: &Arc<Store>) -> Unnamed {
    receiving(store).finish_received(sum()).expect("the disk works")
}

fn named() -> Changes {
    Changes { kept: vec![ID], dropped: Vec::new() }
}

fn removed() -> Changes {
    Changes { kept: Vec::new(), dropped: vec![ID] }
}

fn is_here(store: &Store) -> bool {
    !matches!(store.open_here(ID), Err(ReadError::Absent(_)))
}

#[test]
fn a_blob_file_that_arrives_twice_is_kept_once() {
    let store = member(&SimDisk::new());
    store.settle(&named()).unwrap();
    for _ in 0..2 {
        store.accept_received(received(&store)).unwrap();
    }
    assert!(is_here(&store));
    assert_eq!(store.unnamed().unwrap(), []);
}

#[test]
fn a_blob_file_with_a_name_is_here_or_wanted_after_every_crash() {
    let disk = SimDisk::new();
    let store = member(&disk);
    let begun = disk.trace_count();
    store.settle(&named()).unwrap();
    store.sync_moves().unwrap();
    let known = disk.trace_count();
    store.accept_received(received(&store)).unwrap();
    assert_eq!((is_here(&store), store.wanted_count()), (true, Some(0)));
    store.sync_moves().unwrap();
    assert!(store.quarantine(ID).unwrap().is_some());
    assert_eq!((is_here(&store), store.wanted(9)), (false, vec![ID]));
    store.accept_received(received(&store)).unwrap();
    assert_eq!((is_here(&store), store.wanted_count()), (true, Some(0)));
    let mut cut_count = 0;
    for cut in disk.cuts(begun).into_iter().filter(|cut| known <= cut.ops) {
        for loss in [Loss::Nothing, Loss::Unsynced, Loss::Some(cut_count), Loss::Some(!cut_count)] {
            let store = member(&disk.crash(cut, loss));
            assert!(is_here(&store) || store.wanted(9) == [ID], "after {cut:?}, {loss:?}");
            cut_count += 1;
        }
    }
    assert!(40 < cut_count);
}

#[test]
fn a_blob_file_that_arrives_after_its_name_was_lost_gets_no_place() {
    let disk = SimDisk::new();
    let store = member(&disk);
    store.settle(&named()).unwrap();
    let late = received(&store);
    store.settle(&removed()).unwrap();
    store.accept_received(late).unwrap();
    // The member that fetches it asks for the next step only now.
    assert!(store.place(ID).unwrap());
    store.clean().unwrap();
    assert_eq!((store.has_name(ID).unwrap(), store.wanted_count()), (false, Some(0)));
    store.remove_unnamed(&store.unnamed().unwrap()).unwrap();
    assert!(disk.content().is_empty());
}

/// Bytes, and their checksum once all are there.
type Written = (u64, Option<u64>);

/// What the other members are sent, and whether they take it.
struct Others {
    sent: Arc<Mutex<Vec<Written>>>,
    take_it: bool,
}

impl ReplicationHook for Others {
    fn begin(&self, id: BlobFileId, source: BlobFileId, _: Arc<dyn File>) -> Box<dyn Copying> {
        assert_eq!((id, source), (ID, ID));
        Box::new(Others { sent: Arc::clone(&self.sent), take_it: self.take_it })
    }
}

impl Copying for Others {
    fn written(&self, bytes: u64, crc64: Option<u64>) {
        self.sent.lock().push((bytes, crc64));
    }

    fn settle(self: Box<Self>) -> io::Result<()> {
        if self.take_it { Ok(()) } else { Err(io::ErrorKind::NotConnected.into()) }
    }
}

#[test]
fn an_upload_fails_and_leaves_nothing_unless_a_majority_takes_it() {
    for take_it in [true, false] {
        let disk = SimDisk::new();
        let (store, sent) = (member(&disk), Arc::default());
        store.set_replication_hook(Arc::new(Others { sent: Arc::clone(&sent), take_it }));
        let mut writer = store.begin(ID, None).unwrap();
        let block = vec![7; blobs::BUFFER_BYTES];
        assert_eq!(writer.take(&block), block.len());
        writer.flush().unwrap();
        assert_eq!(writer.take(b"end"), 3);
        let finished = writer.finish();
        assert_eq!(finished.is_ok(), take_it);
        let bytes = block.len() as u64;
        let sent = sent.lock();
        assert_eq!((sent.len(), sent[0], sent[1].0), (2, (bytes, None), bytes + 3));
        assert!(sent[1].1.is_some());
        drop(finished);
        assert!(disk.content().is_empty());
        assert_eq!(store.not_uploaded(vec![ID]), [ID]);
    }
}

#[test]
fn what_was_uploaded_before_another_member_led_gets_no_name() {
    let store = member(&SimDisk::new());
    let mut writer = store.begin(ID, None).unwrap();
    assert_eq!(writer.take(b"bytes"), 5);
    store.end_era();
    assert!(!writer.finish().unwrap().is_current());
    let mut writer = store.begin(ID, None).unwrap();
    assert_eq!(writer.take(b"bytes"), 5);
    assert!(writer.finish().unwrap().is_current());
}

type Then = Box<dyn FnOnce() + Send>;
type Look = fn(&Store) -> bool;

/// A disk on which something else happens once, in the middle of an operation.
struct Interrupted {
    disk: SimDisk,
    next: Mutex<Option<(String, Then)>>,
}

impl Interrupted {
    fn member() -> (Arc<Interrupted>, Arc<Store>) {
        let disk = Arc::new(Interrupted { disk: SimDisk::new(), next: Mutex::default() });
        let store = Store::new(Arc::clone(&disk) as Arc<dyn Disk>);
        store.resume().expect("the disk works");
        (disk, store)
    }

    fn interrupt(&self, operation: &str, then: impl FnOnce() + Send + 'static) {
        *self.next.lock() = Some((operation.to_owned(), Box::new(then)));
    }

    fn reach(&self, operation: &str) {
        let next = self.next.lock().take_if(|(awaited, _)| awaited == operation);
        if let Some((_, then)) = next {
            then();
        }
    }
}

impl Disk for Interrupted {
    fn root(&self) -> &Path {
        self.disk.root()
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn create_new(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.disk.create_new(path)
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        let opened = self.disk.open(path);
        self.reach(&format!("open {path}"));
        opened
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let listed = self.disk.list(dir);
        self.reach(&format!("list {dir}"));
        listed
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        self.disk.rename(source, target)
    }

    fn link(&self, source: &str, target: &str) -> io::Result<()> {
        self.disk.link(source, target)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.reach(&format!("sync {dir}"));
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &str) -> Result<DirLock, LockError> {
        self.disk.lock(path)
    }
}

#[test]
fn a_blob_file_that_arrives_while_names_are_looked_for_has_one() {
    let looks: [(String, Look); 2] = [
        ("list blobs/ab".into(), |store| store.named(0xab).unwrap() == [ID]),
        (format!("open blobs/ab/{ID}"), |store| store.has_name(ID).unwrap()),
    ];
    for (operation, look) in looks {
        let (disk, store) = Interrupted::member();
        store.settle(&named()).unwrap();
        let late = received(&store);
        let (arriving, arrived) = (Arc::clone(&store), mpsc::channel());
        disk.interrupt(&operation, move || {
            thread::spawn(move || arrived.0.send(arriving.accept_received(late)));
            // It must wait until the look is over. So this ends in vain, and the test cannot fail because it is short.
            if let Ok(early) = arrived.1.recv_timeout(Duration::from_millis(300)) {
                early.unwrap();
            }
        });
        assert!(look(&store), "{operation}");
        assert!(disk.next.lock().is_none(), "nothing happened during {operation}");
    }
}

#[test]
fn wrong_bytes_get_no_place_although_their_name_is_committed_meanwhile() {
    let (disk, store) = Interrupted::member();
    let settling = Arc::clone(&store);
    disk.interrupt("sync blobs/new", move || settling.settle(&named()).unwrap());
    let refused = receiving(&store).finish_received(!sum()).map(drop);
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::InvalidData);
    store.settle(&named()).unwrap();
    assert_eq!((is_here(&store), store.wanted(9)), (false, vec![ID]));
    store.accept_received(received(&store)).unwrap();
    assert!(is_here(&store));
}

#[test]
fn a_member_has_a_blob_file_only_once_its_directory_is_synced() {
    let (disk, store) = Interrupted::member();
    let (asking, had_it) = (Arc::clone(&store), Arc::new(AtomicBool::new(true)));
    let answer = Arc::clone(&had_it);
    disk.interrupt("sync blobs/new", move || answer.store(asking.has(ID).unwrap(), Ordering::Relaxed));
    store.accept_received(received(&store)).unwrap();
    assert_eq!((had_it.load(Ordering::Relaxed), store.has(ID).unwrap()), (false, true));
}

#[test]
fn without_file_descriptors_nothing_is_taken_for_absent() {
    let disk = SimDisk::new();
    let store = member(&disk);
    store.accept_received(received(&store)).unwrap();
    store.settle(&named()).unwrap();
    disk.inject(Fault::Descriptors);
    assert!(store.has_name(ID).is_err() && store.has(ID).is_err() && store.quarantine(ID).is_err());
    // Or else it would not compare its blob files with those of another member.
    assert!(Store::new(Arc::new(disk.clone())).resume().is_err());
    disk.heal(Fault::Descriptors);
    assert!(store.has_name(ID).unwrap() && store.has(ID).unwrap());
}

#[test]
fn a_reader_looks_again_for_a_blob_file_that_is_fetched_and_gives_up_in_the_end() {
    let store = member(&SimDisk::new());
    let looks = |store: &Store| (0..1000).take_while(|waits| store.may_arrive(ID, *waits)).count();
    assert_eq!((looks(&store), store.urgent()), (10, vec![]));
    store.settle(&named()).unwrap();
    assert_eq!((looks(&store), store.urgent()), (600, vec![ID]));
}
