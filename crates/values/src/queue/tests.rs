//! Queues compared with a model: a plain list of jobs, searched from the front.

use super::*;
use crate::effect::Effect;
use crate::effect::queue::{QueueChange, RemovalReason};
use crate::value::{Kind, Value};
use base::Reader;
use sim::Random;

#[derive(Clone, Debug, PartialEq)]
struct ModelJob {
    number: JobNumber,
    priority: u8,
    expires: Option<TimeMs>,
    body: Vec<u8>,
    state: JobState,
    attempts: u64,
}

#[derive(Default)]
struct Model(Vec<ModelJob>);

impl Model {
    fn line(&self) -> Vec<JobNumber> {
        let mut line: Vec<&ModelJob> = self.0.iter().filter(|job| job.state == JobState::Waiting).collect();
        line.sort_by_key(|job| (u8::MAX - job.priority, job.number));
        line.into_iter().map(|job| job.number).collect()
    }

    fn count(&self, is_counted: impl Fn(JobState) -> bool) -> usize {
        self.0.iter().filter(|job| is_counted(job.state)).count()
    }

    fn at(&mut self, number: JobNumber) -> &mut ModelJob {
        self.0.iter_mut().find(|job| job.number == number).expect("it was drawn from here")
    }

    /// What time changes: a lease that has ended puts the job back or, at the third attempt, buries it.
    fn pass(&mut self, now: TimeMs) {
        self.0.retain(|job| job.expires.is_none_or(|at| now < at));
        for job in &mut self.0 {
            job.state = match job.state {
                JobState::Delayed(at) if at <= now => JobState::Waiting,
                JobState::Leased(Some(at)) if at <= now && 3 <= job.attempts => JobState::Dead(now),
                JobState::Leased(Some(at)) if at <= now => JobState::Waiting,
                state => state,
            };
        }
    }
}

/// Whether the terms of a job have the size of its body.
fn is_sized(number: JobNumber) -> bool {
    !(number.0 >> 16).is_multiple_of(3)
}

fn compare(queue: &Queue, model: &Model, seed: u64) {
    assert_eq!(queue.waiting_jobs().collect::<Vec<_>>(), model.line(), "seed {seed}");
    assert_eq!(queue.len(), model.line().len(), "seed {seed}");
    assert_eq!(queue.is_empty(), model.line().is_empty());
    let waiting = model.0.iter().filter(|job| job.state == JobState::Waiting);
    let waiting_bytes: usize = waiting.filter(|job| is_sized(job.number)).map(|job| job.body.len()).sum();
    assert_eq!(queue.waiting_bytes(), waiting_bytes as u64, "seed {seed}");
    let sizes: Vec<usize> = model.0.iter().filter(|job| is_sized(job.number)).map(|job| job.body.len()).collect();
    assert_eq!(queue.sized_count(), sizes.len(), "seed {seed}");
    assert_eq!(queue.sized_bytes(), sizes.iter().sum::<usize>() as u64, "seed {seed}");
    assert_eq!(queue.leased_count(), model.count(|state| matches!(state, JobState::Leased(_))), "seed {seed}");
    assert_eq!(queue.dead_count(), model.count(|state| matches!(state, JobState::Dead(_))), "seed {seed}");
    assert_eq!(queue.delayed_count(), model.count(|state| matches!(state, JobState::Delayed(_))), "seed {seed}");
    assert_eq!(queue.jobs(None).count(), model.0.len(), "seed {seed}");
    let next_expiry = queue.lanes.values().filter_map(Lane::next_expiry).min();
    assert_eq!(next_expiry, model.0.iter().filter_map(|job| job.expires).min(), "seed {seed}");
    for wanted in &model.0 {
        let job = queue.job(wanted.number).unwrap_or_else(|| panic!("seed {seed}: {wanted:?} is lost"));
        assert_eq!((job.state, job.priority), (wanted.state, wanted.priority));
        assert!(matches!(job.body, Body::In(_)) || job.body == Body::Here(&wanted.body), "seed {seed}");
        assert_eq!(job.attempts(), wanted.attempts, "seed {seed}");
    }
}

#[test]
fn random_changes_do_what_a_plain_list_does() {
    for seed in 0..300 {
        let (mut random, mut queue, mut model) = (Random(seed), Queue::default(), Model::default());
        queue.set_settings(Settings { attempts_max: 3, ..Settings::default() });
        let (mut now, mut strings) = (TimeMs(1), BTreeSet::new());
        for step in 1..200 {
            if let Some((priority, first, last)) = queue.spillable().filter(|_| random.below(8) == 0) {
                queue.move_bodies(priority, first, first, last);
                assert_eq!(queue.job(first).map(|job| job.body), Some(Body::In(first)));
                strings.insert(first);
            }
            let job = (!model.0.is_empty()).then(|| model.0[random.below(model.0.len() as u64) as usize].clone());
            match (random.below(10), job) {
                (0..4, _) | (_, None) => {
                    let due = (random.below(6) == 0).then(|| TimeMs(now.0 + random.below(9) as i64));
                    let expires = (random.below(6) <= seed % 6).then(|| TimeMs(now.0 + random.below(30) as i64));
                    let (number, priority) = (JobNumber(step << 16), random.below(3) as u8);
                    let body = vec![step as u8; random.below(if seed % 2 == 0 { 60 } else { 3 }) as usize];
                    let body_bytes = is_sized(number).then_some(body.len() as u64);
                    let options = JobOptions { due, expires, body_bytes, ..JobOptions::default() };
                    assert!(queue.add(&NewJob { number, priority, added_at: now, options, body: &body }));
                    let state = due.map_or(JobState::Waiting, JobState::Delayed);
                    model.0.push(ModelJob { number, priority, expires, body, state, attempts: 0 });
                }
                (4..6, _) => {
                    if let Some(number) = model.line().first().copied() {
                        let (until, job) = (Some(TimeMs(now.0 + 5)), model.at(number));
                        (job.state, job.attempts) = (JobState::Leased(until), job.attempts + 1);
                        queue.lease(number, b"w", until, job.attempts);
                    }
                }
                (6, Some(job)) => {
                    let failure = Failure { attempts: job.attempts, nacks: 1, error: b"" };
                    queue.settle(job.number, JobState::Waiting, &failure);
                    model.at(job.number).state = JobState::Waiting;
                }
                (7..9, Some(job)) => {
                    assert!(queue.remove(job.number));
                    assert!(!queue.remove(job.number));
                    model.0.retain(|one| one.number != job.number);
                }
                _ => {
                    now = TimeMs(now.0 + random.below(8) as i64);
                    while queue.next_time().is_some_and(|at| at <= now) {
                        pass(&mut queue, now);
                    }
                    model.pass(now);
                }
            }
            compare(&queue, &model, seed);
            queue.take_unneeded().iter().for_each(|string| assert!(strings.remove(string), "seed {seed}"));
            assert_eq!(queue.strings().collect::<BTreeSet<_>>(), strings, "seed {seed}");
        }
        let mut image = Vec::new();
        let value = Value::Queue(Box::new(queue));
        value.encode_image(&mut image);
        assert_eq!(Value::decode_image(Kind::Queue, &image), Ok(value), "seed {seed}");
    }
}

/// Makes some of the changes that are due.
fn pass(queue: &mut Queue, now: TimeMs) {
    let mut effects = Vec::new();
    assert_ne!(queue.put_overdue(now, 2, &mut || None, 0, b"q", &mut effects), 0);
    let mut reader = Reader::new(&effects);
    while !reader.is_empty() {
        match Effect::decode(&mut reader).expect("written here").1 {
            Effect::Queue { change: QueueChange::Move { jobs }, .. } => {
                jobs.moved().for_each(|(number, state, failure)| queue.settle(number, state, &failure));
            }
            Effect::Queue { change: QueueChange::Remove { why: RemovalReason::Expired, jobs }, .. } => {
                jobs.numbers().for_each(|number| assert!(queue.remove(number)));
            }
            other => panic!("{other:?}"),
        }
    }
}

fn job(number: u64, body: &[u8]) -> NewJob<'_> {
    NewJob { number: JobNumber(number), priority: 0, added_at: TimeMs(1), options: JobOptions::default(), body }
}

#[test]
fn a_pause_doubles_with_each_failure_up_to_its_limit() {
    let mut queue = Queue::default();
    queue.set_settings(Settings { backoff_ms: 10, backoff_max_ms: 35, ..Settings::default() });
    assert!(queue.add(&job(1, b"")));
    let job = queue.job(JobNumber(1)).expect("it was just added");
    for (attempts, pause_ms) in [(1, 10), (2, 20), (3, 35), (u64::MAX, 35)] {
        assert_eq!(queue.after_failure(&job, attempts, TimeMs(100)), JobState::Delayed(TimeMs(100 + pause_ms)));
    }
}

#[test]
fn a_key_is_free_when_its_job_is_gone_unless_it_is_held_longer() {
    let mut queue = Queue::default();
    let keyed =
        |number, name| NewJob { options: JobOptions { key: Some(name), ..JobOptions::default() }, ..job(number, b"") };
    for (number, name) in [(1, &b"short"[..]), (2, b"long")] {
        assert!(queue.add(&keyed(number, name)));
        queue.hold_key(name, JobNumber(number), None);
        assert_eq!(queue.holder(name, TimeMs(0)), Some(JobNumber(number)));
    }
    queue.hold_key(b"long", JobNumber(2), Some(TimeMs(9)));
    assert!(queue.remove(JobNumber(1)) && queue.remove(JobNumber(2)));
    assert_eq!(queue.holder(b"short", TimeMs(0)), None);
    assert_eq!(queue.holder(b"long", TimeMs(8)), Some(JobNumber(2)));
    assert_eq!(queue.holder(b"long", TimeMs(9)), None);
    assert!(!queue.is_blank(), "the key is still held");
    queue.free_key(b"long");
    assert!(queue.is_blank());
    assert_eq!(queue.other_bytes, 0, "what is taken is given back");
}

#[test]
fn a_rollback_restores_the_expiries_of_jobs() {
    let expiring = |number: u64| {
        let options = JobOptions { expires: Some(TimeMs(number as i64 * 7 % 31)), ..JobOptions::default() };
        NewJob { options, ..job(number, b"") }
    };
    let expired = |queue: &Queue| (0..31).map(|now| queue.lanes[&0].expired(TimeMs(now)).collect()).collect();
    let (mut queue, mut random) = (Queue::default(), Random(1));
    (1..=30).for_each(|number| assert!(queue.add(&expiring(number))));
    let before: Vec<BTreeSet<JobNumber>> = expired(&queue);
    for _ in 0..100 {
        let mut saved = Vec::new();
        for added in 31..60 {
            let removed = JobNumber(1 + random.below(added - 1));
            let mut effect = Vec::new();
            crate::effect::queue::put_remove(&mut effect, 0, b"q", RemovalReason::Done, &[removed]);
            let Ok((_, Effect::Queue { change, .. })) = Effect::decode(&mut Reader::new(&effect)) else { panic!() };
            saved.push(queue.save(&change));
            queue.remove(removed);
            saved.push(queue.save(&QueueChange::Add(expiring(added))));
            assert!(queue.add(&expiring(added)));
        }
        saved.into_iter().rev().for_each(|saved| queue.restore(saved));
        assert_eq!((expired(&queue), queue.next_time()), (before.clone(), Some(TimeMs(1))));
    }
}

/// Millions of jobs may wait.
#[test]
fn a_waiting_job_takes_at_most_13_bytes_beside_its_body() {
    assert_eq!(lane::JOB_BYTES, 13);
}
