//! Moves dead jobs to their dead-letter queues.
//!
//! The command or timer that finds a job's last attempt failed only marks the job as *leaving*, because it may have
//! locked only that queue's partition. This file then moves the job, in a separate batch over both queues.
//!
//! Deliberately not here: what happens to the job if the dead-letter queue refuses it ([`Tx::queue_forward`]).

use crate::maintenance::expiry::EXPIRED_BATCH_MAX;
use crate::node::Node;
use base::slot::slot_of;
use base::{DbId, PartitionId};
use journal::ReadMode;
use keyspace::index::entry::Stored;
use keyspace::record::fetch;
use keyspace::{Begin, Moment, Needs, Partition, Spilled, Stop, Tx, Value};
use std::ops::ControlFlow;
use values::queue::JobNumber;

/// A job to be moved.
struct Leaving {
    db: DbId,
    queue: Vec<u8>,
    target: Vec<u8>,
    number: JobNumber,
}

/// A bounded number of the partition's jobs that are marked as leaving.
fn leaving(partition: &mut Partition, moment: &Moment) -> Vec<Leaving> {
    let (db_map, mut jobs) = (partition.db_map(), Vec::new());
    partition.each_expired(moment.now, EXPIRED_BATCH_MAX, |physical, entry, _| {
        let Stored::Boxed(Value::Queue(queue)) = entry.stored() else { return ControlFlow::Continue(()) };
        let db = db_map.iter().position(|one| *one == physical).expect("each database has a number");
        jobs.extend(queue.leaving(moment.now, EXPIRED_BATCH_MAX).map(|job| Leaving {
            db: DbId(db as u8),
            queue: entry.key().to_vec(),
            target: queue.dead_to(&job).to_vec(),
            number: job.number,
        }));
        ControlFlow::Continue(())
    });
    jobs
}

impl Node {
    /// Moves a partition's leaving jobs to their dead-letter queues. Returns false if this node does not serve the
    /// queue.
    pub(crate) fn forward_dead(&self, id: PartitionId, moment: &Moment) -> bool {
        let jobs = {
            let mut partition = self.keyspace.lock(id);
            if partition.has_queues { leaving(&mut partition, moment) } else { Vec::new() }
        };
        jobs.iter().all(|job| self.forward(id, job, moment))
    }

    fn forward(&self, id: PartitionId, job: &Leaving, moment: &Moment) -> bool {
        let mut ids = vec![id, self.keyspace.partition_of(&job.target)];
        ids.sort_unstable();
        ids.dedup();
        let (mut spare, mut is_readable) = (Vec::new(), true);
        loop {
            let begin = Begin { db: job.db, now: moment.now, clock: moment.clock, no_touch: true };
            let tx = Tx::begin_command(&self.keyspace, &self.journal, &ids, || Needs::Leader, begin, &mut spare);
            let Ok(mut tx) = tx else { return false };
            let share = self.keyspace.share();
            if !share.has_db(job.db) || !share.has_slot(slot_of(&job.queue)) {
                return false; // The queue is moving to another shard.
            }
            if [&job.queue, &job.target].iter().any(|key| self.keyspace.key_locks.has_key(key)) {
                return true; // The job stays due.
            }
            let moved = if !share.has_slot(slot_of(&job.target)) {
                tx.queue_keep_dead(&job.queue, job.number, &job.target, "it is in another shard");
                Ok(())
            } else if is_readable {
                tx.queue_forward(&job.queue, job.number)
            } else {
                Err(Stop::Unreadable)
            };
            match moved {
                Ok(()) => {}
                Err(Stop::Spilled) => {
                    let wanted = tx.take_spilled();
                    // The fetch locks the partition.
                    drop(tx);
                    is_readable = wanted.iter().all(|wanted| self.fetch_waiting_here(wanted));
                    continue;
                }
                Err(Stop::WrongType | Stop::Unreadable | Stop::NoMemory) => {
                    tx.queue_keep_dead(&job.queue, job.number, &job.target, "its body cannot be read");
                }
            }
            let mut garbage = Vec::new();
            self.serve_blocked(tx.commit(&mut garbage).ready);
            self.discard(garbage);
            return true;
        }
    }

    /// Reads a spilled value on this thread. Returns true if it was read, or if the key has changed or moved meanwhile.
    fn fetch_waiting_here(&self, wanted: &Spilled) -> bool {
        match fetch::read(&self.journal, wanted, ReadMode::Wait) {
            Ok(image) => self.make_resident(wanted, image.expect("a waiting read does not give up")).is_ok(),
            // A merge may have moved the value before it was read. The key then points to the new record.
            Err(_) => !self.is_still_at(wanted),
        }
    }
}
