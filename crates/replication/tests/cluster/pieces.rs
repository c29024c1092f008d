//! Files of blobs in the simulated cluster. An element of a list names a file, and may take the name from an earlier one.
//!
//! ```text
//! leader    file ─► sent to the others ─► a majority has it ─► an element names it, in one transaction with the list
//! follower  the name is committed ─► the file gets its place, or is fetched
//! ```

use super::node::Node;
use base::BlobFileId;
use base::checksum::Crc64;
use blobs::{Changes, Unnamed};
use env::ReadMode;
use journal::Position;
use keyspace::record::names::BlobFileChanges;
use replication::{Event, MemberId, Role};
use std::collections::{BTreeMap, BTreeSet};

/// First bytes of ids. A real id may begin with any.
pub const FIRSTS: std::ops::Range<u8> = 0..3;

/// The file that an element names.
pub fn piece_of(element: u64) -> BlobFileId {
    let mut id = [0; 16];
    id[0] = (element % 3) as u8;
    id[8..].copy_from_slice(&element.to_be_bytes());
    BlobFileId(id)
}

/// What is in that file.
fn content_of(id: BlobFileId) -> Vec<u8> {
    id.0.repeat(3)
}

/// What an element does to names.
#[derive(Clone, Copy, Debug)]
pub struct Naming {
    /// This element has no name from then on.
    pub dropped: Option<u64>,
}

/// The elements of a list that name a file.
pub fn named_in(list: &[u64], namings: &BTreeMap<u64, Naming>) -> BTreeSet<u64> {
    let mut named = BTreeSet::new();
    for element in list {
        if let Some(naming) = namings.get(element) {
            named.insert(*element);
            naming.dropped.map(|dropped| named.remove(&dropped));
        }
    }
    named
}

/// An upload of the leader, and the members that have it on disk.
pub struct Upload {
    piece: Unnamed,
    holders: BTreeSet<MemberId>,
}

/// What a node knows of names that its files do not follow yet.
pub struct Unsettled {
    changes: Vec<(Position, BlobFileChanges)>,
    pub committed: Position,
    /// It leads.
    pub reigns: bool,
    /// Up to here, it may show what is never committed.
    pub doubt_end: Option<Position>,
}

impl Unsettled {
    pub fn new() -> Unsettled {
        Unsettled { changes: Vec::new(), committed: Position::ZERO, reigns: false, doubt_end: None }
    }

    pub fn forget(&mut self) {
        self.changes.clear();
    }
}

impl Node {
    /// Writes the file that `element` will name.
    pub fn upload(&mut self, element: u64) {
        let (id, holders) = (piece_of(element), BTreeSet::from([self.id]));
        let mut writer = self.store.begin(id, None).expect("there is room");
        assert_eq!(writer.take(&content_of(id)), content_of(id).len());
        let piece = writer.finish().expect("the disk takes it");
        self.uploads.insert(element, Upload { piece, holders });
    }

    /// Another member led since these were sent, and may have let the others remove them.
    pub fn give_up_stale_uploads(&mut self) {
        self.uploads.retain(|_, upload| upload.piece.is_current());
    }

    /// Files that this member does not have yet, as the leader knows.
    pub fn lacked_by(&self, other: MemberId) -> Vec<u64> {
        let lacks = |(_, upload): &(&u64, &Upload)| !upload.holders.contains(&other);
        self.uploads.iter().filter(lacks).map(|(element, _)| *element).collect()
    }

    pub fn note_holder(&mut self, element: u64, holder: MemberId) {
        self.uploads.get_mut(&element).expect("it is being sent").holders.insert(holder);
    }

    /// An upload that may get its name, and whether a majority has it.
    pub fn next_upload(&self) -> Option<(u64, bool)> {
        let (element, upload) = self.uploads.first_key_value()?;
        let members = self.driver.members().list().iter().filter(|member| member.role == Role::Voter);
        let voters: Vec<MemberId> = members.map(|member| member.id).collect();
        let count = voters.iter().filter(|voter| upload.holders.contains(voter)).count();
        Some((*element, voters.len() / 2 < count))
    }

    pub fn take_upload(&mut self, element: u64) -> BlobFileId {
        self.uploads.remove(&element).expect("it is there").piece.name()
    }

    /// Whether it would tell the leader that it has the file.
    pub fn has(&self, id: BlobFileId) -> bool {
        self.store.has(id).expect("the disk opens files")
    }

    /// Takes a file that another member sends.
    pub fn receive_piece(&self, id: BlobFileId) {
        if self.has(id) {
            return;
        }
        let content = content_of(id);
        let mut writer = self.store.receive(id, Some(content.len() as u64)).expect("one sends it");
        assert_eq!(writer.take(&content), content.len());
        let mut sum = Crc64::new();
        sum.update(&content);
        let piece = writer.finish_received(sum.value()).expect("the disk takes it");
        self.store.accept_received(piece).expect("the disk moves it");
    }

    /// Whether the file is here with all its bytes.
    pub fn has_piece(&self, id: BlobFileId) -> bool {
        let mut block = Vec::new();
        let read = self.store.open_here(id).and_then(|piece| piece.read_block(0, &mut block, ReadMode::Wait));
        read.is_ok() && block == content_of(id)
    }

    /// What the housekeeper does. Everything before `shown` is committed.
    pub fn settle_pieces(&mut self, shown: Position) {
        let unsettled = &mut self.unsettled;
        unsettled.changes.extend(self.keyspace.take_blob_file_changes());
        let knows_all = !unsettled.reigns && unsettled.doubt_end.is_none();
        let committed = if knows_all { Position::from_raw(u64::MAX) } else { unsettled.committed.max(shown) };
        let end = committed.min(self.journal.durable());
        for (_, BlobFileChanges { kept, dropped }) in unsettled.changes.extract_if(.., |(at, _)| *at <= end) {
            self.store.settle(&Changes { kept, dropped }).expect("the disk moves files");
        }
        self.store.clean().expect("the disk removes files");
    }

    /// Tells the others whether this node lacks files.
    pub fn tell_pieces(&mut self) {
        let lacks = self.store.wanted_count() != Some(0);
        if std::mem::replace(&mut self.lacks_blob_files, lacks) != lacks {
            self.tell(Event::BlobFiles { lacks }).expect("own events are not refused");
        }
    }

    /// As the leader: those of these files that have no name and get none.
    pub fn nameless(&mut self, ids: Vec<BlobFileId>) -> Vec<BlobFileId> {
        if self.store.wanted_count().is_none() {
            return Vec::new();
        }
        let mut ids = self.store.not_uploaded(ids);
        self.settle_pieces(Position::ZERO);
        let waiting: BTreeSet<&BlobFileId> =
            self.unsettled.changes.iter().flat_map(|(_, pieces)| &pieces.kept).collect();
        ids.retain(|id| !waiting.contains(id) && !self.store.has_name(*id).expect("the disk opens files"));
        ids
    }

    /// As [`Node::named_pieces`]. `None`: for some, that is being decided.
    pub fn decided_pieces(&mut self, first: u8) -> Option<Vec<BlobFileId>> {
        self.settle_pieces(Position::ZERO);
        let mut changed =
            self.unsettled.changes.iter().flat_map(|(_, pieces)| pieces.kept.iter().chain(&pieces.dropped));
        (!changed.any(|id| id.0[0] == first)).then(|| self.named_pieces(first))
    }

    /// All files with a name, here or still to be fetched.
    pub fn named_pieces(&self, first: u8) -> Vec<BlobFileId> {
        self.store.named(first).expect("the disk lists files")
    }
}
