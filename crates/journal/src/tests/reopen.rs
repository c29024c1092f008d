//! A journal continues with other files.

use env::{Disk, ReadMode};

use super::*;
use crate::{JOURNAL_DIR, ReadNow};

fn append(journal: &Journal, body: &[u8]) -> Result<Appended, Error> {
    let appended = journal.append(&head(RecordKind::Batch, 1), body, Reserve::Keep)?;
    journal.sync().map(|()| appended)
}

#[test]
fn a_resumed_journal_has_only_the_new_files() {
    let Rig { disk, journal, .. } = Rig::open_at(&SimDisk::new(), SyncMode::Os, None).unwrap();
    let (old, generation) = (append(&journal, &[1; 5000]).unwrap(), journal.generation());
    let mut suspended = journal.suspend();
    for name in disk.list(JOURNAL_DIR).unwrap() {
        disk.remove(&format!("{JOURNAL_DIR}/{name}")).unwrap();
    }
    suspended.recover(None, &mut |_: Position, _: &Record<'_>| Ok(())).unwrap();
    suspended.resume();
    assert_ne!(journal.generation(), generation);
    assert!(matches!(journal.write_through(old.end), Err(Error::PositionUnknown { .. })));

    let (new, mut buffer) = (append(&journal, b"new").unwrap(), Vec::new());
    let read = journal.read(new.start, ReadMode::Wait, &mut buffer).unwrap();
    assert!(matches!(read, ReadNow::Record(_, body) if &buffer[body.clone()] == b"new"));
    journal.close().unwrap();
    assert_eq!(Rig::open_at(&disk, SyncMode::Os, None).unwrap().replayed, [(old.start, b"new".to_vec())]);
}

#[test]
fn a_journal_that_is_not_resumed_touches_no_file() {
    let Rig { disk, journal, .. } = Rig::open_at(&SimDisk::new(), SyncMode::Os, None).unwrap();
    drop(journal.suspend());
    let before = disk.list(JOURNAL_DIR).unwrap();
    assert!(matches!(append(&journal, b"late"), Err(Error::Stopped)));
    assert!(journal.flusher_turn().is_err() && journal.close().is_err());
    assert_eq!(disk.list(JOURNAL_DIR).unwrap(), before);
}
