//! Saves the part of a queue that one effect changes, and restores it when the transaction aborts.
//!
//! Invariant: the body of a job is copied only if the job is removed.

use super::lane::{SavedBlocks, SavedSlot};
use super::{Body, Counters, Holder, Job, JobNumber, JobResult, Queue, Record, Repeat, Settings};
use crate::effect::queue::QueueChange;
use smallvec::SmallVec;

/// What a queue had before an effect.
pub struct SavedQueue {
    counters: Counters,
    settings: Settings,
    jobs: SmallVec<SavedJob, 1>,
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

/// The text of a [`Record`] that an effect replaces. The other one is not saved.
#[derive(Clone, Copy)]
enum Text {
    Worker,
    Error,
}

enum Other {
    /// The delivery states of jobs that stay in the queue.
    Records(Text, Vec<(JobNumber, Option<Record>)>),
    Repeat(Box<[u8]>, Option<Box<Repeat>>),
    DeadTo(Box<[u8]>),
    Blocks(u8, SavedBlocks),
}

impl SavedQueue {
    /// About the bytes that were allocated for it.
    pub fn bytes(&self) -> usize {
        let record_bytes = |record: &Record| size_of::<Record>() + record.worker.len() + record.error.len();
        let job_bytes = |job: &SavedJob| {
            size_of::<SavedJob>()
                + job.slot.as_ref().map_or(0, |(_, slot)| slot.heap_bytes())
                + job.record.as_deref().map_or(0, record_bytes)
                + job.result.as_ref().map_or(0, |result| size_of::<JobResult>() + result.bytes.len())
        };
        let other_bytes = match &self.other {
            Some(Other::Records(_, records)) => {
                records.iter().map(|(_, record)| record.as_ref().map_or(size_of::<Record>(), record_bytes)).sum()
            }
            Some(Other::Repeat(name, repeat)) => name.len() + repeat.as_deref().map_or(0, Repeat::heap_bytes),
            Some(Other::DeadTo(target)) => target.len(),
            Some(Other::Blocks(_, blocks)) => blocks.heap_bytes(),
            None => 0,
        };
        let key_bytes: usize = self.keys.iter().map(|key| size_of_val(key) + key.0.len()).sum();
        size_of::<Self>() + self.jobs.iter().map(job_bytes).sum::<usize>() + key_bytes + other_bytes
    }
}

impl Queue {
    /// About the memory that [`Queue::save`] takes for the jobs that `change` removes.
    pub fn bytes_to_save(&self, change: &QueueChange<'_>) -> usize {
        let QueueChange::Remove { jobs, .. } = change else { return 0 };
        let job_bytes = |job: Job<'_>| {
            let body_bytes = if let Body::Here(body) = job.body { body.len() } else { 0 };
            size_of::<SavedJob>() + body_bytes + job.options.headers.map_or(0, <[u8]>::len)
        };
        jobs.numbers().filter_map(|number| self.job(number)).map(job_bytes).sum()
    }

    /// Saves what `change` is about to change.
    pub fn save(&self, change: &QueueChange<'_>) -> SavedQueue {
        let (counters, settings) = (self.counters, self.settings);
        let mut saved = SavedQueue { counters, settings, jobs: SmallVec::new(), keys: Vec::new(), other: None };
        let mut save_job = |number| self.save_job(number, &mut saved);
        match *change {
            QueueChange::Add(ref job) => save_job(job.number),
            QueueChange::Lease { ref jobs, .. } => {
                saved.other = Some(self.save_records(Text::Worker, jobs.leased().map(|job| job.0)));
            }
            QueueChange::Move { ref jobs } => {
                saved.other = Some(self.save_records(Text::Error, jobs.moved().map(|job| job.0)));
            }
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

    fn save_records(&self, text: Text, numbers: impl Iterator<Item = JobNumber>) -> Other {
        let copy = |record: &Record| match text {
            Text::Worker => Record { worker: record.worker.clone(), error: Box::default(), ..*record },
            Text::Error => Record { worker: Box::default(), error: record.error.clone(), ..*record },
        };
        Other::Records(text, numbers.map(|number| (number, self.records.get(&number).map(copy))).collect())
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
    pub fn restore(&mut self, saved: SavedQueue) {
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
            Some(Other::Records(text, records)) => {
                for (number, record) in records {
                    self.restore_record(number, text, record);
                }
            }
            Some(Other::Repeat(name, repeat)) => self.set_repeat(&name, repeat.map(|repeat| *repeat)),
            Some(Other::DeadTo(target)) => self.dead_to = target,
            Some(Other::Blocks(priority, blocks)) => self.lanes.entry(priority).or_default().restore_blocks(blocks),
            None => {}
        }
    }

    fn restore_record(&mut self, number: JobNumber, text: Text, saved: Option<Record>) {
        let Some(Record { priority, worker, error, .. }) = self.take_record(number) else { return };
        match (saved, text) {
            (Some(saved), Text::Worker) => self.put_record(number, Record { error, ..saved }),
            (Some(saved), Text::Error) => self.put_record(number, Record { worker, ..saved }),
            (None, _) => {
                self.waiting_bytes += self.size_of(priority, number);
                self.lanes.get_mut(&priority).expect("a record belongs to a job").untouch(number);
            }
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
        self.sized_count += usize::from(options.body_bytes.is_some());
        self.sized_bytes += body_bytes;
        self.shared_count += usize::from(options.shared_body.is_some());
        match record {
            Some(record) => self.put_record(number, *record),
            None => self.waiting_bytes += body_bytes,
        }
    }
}
