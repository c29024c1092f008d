//! Creates the first member of a new shard from the files of another, for the simulation in `node/tests/node/splits`.

use super::{
    Node, PARTITIONS, Plant, checkpoint_start, encode_part, fetch, journal_options, load_checkpoint, write_checkpoint,
};
use env::Clock;
use journal::{Journal, Position, Record};
use keyspace::replay::{Order, replay_record};
use keyspace::shard::share::Selection;
use keyspace::{CATALOG_PARTITION, Keyspace, Spilled};
use replication::{Append, MEMBERS_PATH, Members, VOTE_PATH, Vote};
use sim::{SimClock, SimDisk};
use std::sync::Arc;

impl Node {
    /// Returns the only member of `members`. It has the selected keys of this leader, and serves none. This node must have
    /// taken a checkpoint in its present epoch.
    pub fn fork(&self, selection: &Selection, members: &Members, seed: u64) -> Node {
        let (disk, clock) = (SimDisk::holding(self.give_files()), Arc::new(SimClock::new()));
        let keyspace = Keyspace::new(PARTITIONS);
        keyspace.ids().for_each(|id| keyspace.lock(id).loaded_dbs = selection.copied(id));
        load_checkpoint(&disk, &keyspace);
        let start = checkpoint_start(&disk).expect("a leader's checkpoint begins after its first record");
        let mut skip = |_: Position, _: &Record<'_>| Ok(());
        let opened = Journal::open(Arc::new(disk.clone()), journal_options(&clock, seed), Some(start), &mut skip);
        let (journal, _) = opened.expect("opens");
        let mut replay = |at: Position, record: &Record<'_>| {
            let mut fetch = |wanted: &Spilled| fetch(&journal, wanted);
            Ok(replay_record(&keyspace, at, record, Order::Replicated, &mut fetch, &mut Vec::new())?)
        };
        journal.scan_range(start..journal.content_end(), &mut replay).expect("replays");
        keyspace.lock(CATALOG_PARTITION).store_empty_share();
        let part = |id| encode_part(&keyspace.lock(id), journal.content_end(), &journal);
        write_checkpoint(&disk, &keyspace.ids().map(part).collect::<Vec<_>>());
        Append::bootstrap().write(&journal, clock.wall_ms()).expect("appended");
        journal.sync().expect("synced");
        env::write_whole(&disk, MEMBERS_PATH, &members.encode()).expect("written");
        env::write_whole(&disk, VOTE_PATH, &Vote::new(members.cluster, members.list()[0].id).encode())
            .expect("written");
        Node::open(disk, clock, seed, Plant::Nothing)
    }
}
