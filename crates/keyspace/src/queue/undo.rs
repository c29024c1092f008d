//! Saves the part of a queue that one effect changes, and restores it when the transaction aborts.

use super::lane::{SavedBlocks, SavedSlot};
use super::{Counters, Holder, JobNumber, JobResult, Queue, Record, Repeat, Settings};
use crate::effect::queue::QueueChange;

/// What a queue had before an effect.
pub(crate) struct SavedQueue {
    counters: Counters,
    settings: Settings,
    jobs: Vec<SavedJob>,
    /// Deduplication keys.
    keys: Vec<(Box<[u8]>, Option<Holder>)>,
    other: Option<Other>,
}

struct SavedJob {
    number: JobNumber,
    /// With its priority. `None` if there was no such job.
    slot: Option<(u8, SavedSlot)>,
    record: Option<Box<Record>>,
    result: Option<Box<JobResult>>,
}

enum Other {
    Repeat(Box<[u8]>, Option<Box<Repeat>>),
    DeadTo(Box<[u8]>),
    Blocks(u8, SavedBlocks),
}

impl Queue {
    /// Saves what `change` is about to change.
    pub(crate) fn save(&self, change: &QueueChange<'_>) -> SavedQueue {
        let (counters, settings) = (self.counters, self.settings);
        let mut saved = SavedQueue { counters, settings, jobs: Vec::new(), keys: Vec::new(), other: None };
        let mut save_job = |number| self.save_job(number, &mut saved);
        match *change {
            QueueChange::Add(ref job) => save_job(job.number),
            QueueChange::Lease { ref jobs, .. } => jobs.leased().for_each(|(number, _)| save_job(number)),
            QueueChange::Move { ref jobs } => jobs.moved().for_each(|(number, ..)| save_job(number)),
            QueueChange::Remove { ref jobs, .. } => jobs.numbers().for_each(save_job),
            QueueChange::Result { number, .. } => save_job(number),
            QueueChange::Key { name, .. } => saved.keys.push((name.into(), self.keys.get(name).copied())),
            QueueChange::Repeat { name, .. } | QueueChange::NextRun { name, .. } => {
                saved.other = Some(Other::Repeat(name.into(), self.repeats.get(name).cloned().map(Box::new)));
            }
            QueueChange::DeadTo(_) => saved.other = Some(Other::DeadTo(self.dead_to.clone())),
            QueueChange::Bodies { priority, first, last, .. } => {
                saved.other =
                    self.lanes.get(&priority).map(|lane| Other::Blocks(priority, lane.save_blocks(first, last)));
            }
            QueueChange::Settings(_) | QueueChange::Counters(_) => {}
        }
        saved
    }

    fn save_job(&self, number: JobNumber, saved: &mut SavedQueue) {
        let job = self.job(number);
        if let Some(name) = job.and_then(|job| job.options.key) {
            saved.keys.push((name.into(), self.keys.get(name).copied()));
        }
        saved.jobs.push(SavedJob {
            number,
            slot: job.and_then(|job| Some((job.priority, self.lanes[&job.priority].save_slot(number)?))),
            record: self.records.get(&number).cloned().map(Box::new),
            result: self.results.get(&number).cloned().map(Box::new),
        });
    }

    /// Undoes the effect for which `saved` was made. All later ones must be undone.
    pub(crate) fn restore(&mut self, saved: SavedQueue) {
        (self.counters, self.settings) = (saved.counters, saved.settings);
        for job in saved.jobs {
            self.restore_job(job);
        }
        for (name, holder) in saved.keys {
            match holder {
                Some(Holder { number, until }) => self.hold_key(&name, number, until),
                None => self.free_key(&name),
            }
        }
        match saved.other {
            Some(Other::Repeat(name, repeat)) => self.set_repeat(&name, repeat.map(|repeat| *repeat)),
            Some(Other::DeadTo(target)) => self.dead_to = target,
            Some(Other::Blocks(priority, blocks)) => self.lanes.entry(priority).or_default().restore_blocks(blocks),
            None => {}
        }
    }

    fn restore_job(&mut self, SavedJob { number, slot, record, result }: SavedJob) {
        self.remove_result(number);
        if let Some(result) = result {
            self.insert_result(number, *result);
        }
        if let Some((priority, _)) = self.count_out(number) {
            let lane = self.lanes.get_mut(&priority).expect("the job was found there");
            lane.erase(number);
            if lane.is_empty() {
                self.lanes.remove(&priority);
            }
        }
        let Some((priority, slot)) = slot else { return };
        let lane = self.lanes.entry(priority).or_default();
        lane.restore_slot(slot);
        let options = lane.get(number).expect("it was just restored").options;
        let body_bytes = options.body_bytes.unwrap_or(0);
        self.shared_count += usize::from(options.shared_body.is_some());
        match record {
            Some(record) => self.put_record(number, *record),
            None => self.waiting_bytes += body_bytes,
        }
    }
}
