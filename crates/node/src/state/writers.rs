//! The threads that checksum and write the data of uploads.
//!
//! Two hundred concurrent uploads have two hundred buffers to write. With a thread for each, a RESP client would get 1
//! % of a CPU. So there are only a few low-priority threads, and uploads queue for them. A waiting upload does not read
//! its socket, which slows its client down.
//!
//! A thread processes several queued buffers together if they need an MD5, because hashing several is as fast as
//! hashing one ([`Md5`]). It never waits for a batch to fill.
//!
//! Deliberately not here: syncs. They wait for the device and take no CPU time.

use blobs::Md5;
use parking_lot::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// With a single processor, there is one thread: a second would only split the batches.
const THREAD_COUNT_MAX: usize = 2;
/// As `nice -n 10`: a tenth of the CPU time of a competing thread.
const PRIORITY: i32 = 10;

/// Work for these threads.
pub trait Job: Send + 'static {
    /// What the work returns.
    type Output: Send;

    /// An MD5, and the bytes that the thread must add to it before it calls [`Job::run`].
    fn md5_input(&mut self) -> Option<(&mut Md5, &[u8])> {
        None
    }

    /// Does the rest of the work.
    fn run(self) -> Self::Output;
}

impl<R: Send, F: FnOnce() -> R + Send + 'static> Job for F {
    type Output = R;

    fn run(self) -> R {
        self()
    }
}

/// A [`Job`] of any type, and where its output goes.
trait Queued: Send {
    fn md5_input(&mut self) -> Option<(&mut Md5, &[u8])>;
    fn run(self: Box<Self>);
}

impl<J: Job> Queued for (J, oneshot::Sender<J::Output>) {
    fn md5_input(&mut self) -> Option<(&mut Md5, &[u8])> {
        self.0.md5_input()
    }

    fn run(self: Box<Self>) {
        let (job, done) = *self;
        // The upload may have been canceled.
        drop(done.send(job.run()));
    }
}

/// The thread pool that writes uploads. The threads start with the first job, and exit when the pool is dropped.
#[derive(Default)]
pub struct Writers(OnceLock<Sender<Box<dyn Queued>>>);

impl Writers {
    /// Queues a job, and waits for its result.
    ///
    /// # Panics
    /// If the job panics.
    pub async fn run<J: Job>(&self, job: J) -> J::Output {
        let (done, output) = oneshot::channel();
        self.0.get_or_init(start).send(Box::new((job, done))).expect("the threads wait for jobs");
        output.await.expect("writing does not panic")
    }
}

fn start() -> Sender<Box<dyn Queued>> {
    let (jobs, queue) = channel();
    let queue = Arc::new(Mutex::new(queue));
    let processors = std::thread::available_parallelism().map_or(THREAD_COUNT_MAX, usize::from);
    for _ in 0..processors.min(THREAD_COUNT_MAX) {
        let queue = Arc::clone(&queue);
        let work = move || serve(&queue);
        std::thread::Builder::new().name("uploads".to_owned()).spawn(work).expect("a thread for uploads");
    }
    jobs
}

fn serve(queue: &Mutex<Receiver<Box<dyn Queued>>>) {
    env::take_slices(env::Slices::Usual);
    // Without an ID, Linux applies this to the calling thread.
    if let Err(error) = rustix::process::setpriority_process(None, PRIORITY) {
        tracing::debug!(%error, "cannot lower the priority of the upload threads");
    }
    loop {
        let Some(batch) = next_batch(&queue.lock()) else { return };
        run_batch(batch);
    }
}

/// Waits for a job, and adds queued ones for as long as they need an MD5. `None` when the pool is dropped.
fn next_batch(queue: &Receiver<Box<dyn Queued>>) -> Option<Vec<Box<dyn Queued>>> {
    let mut batch = vec![queue.recv().ok()?];
    while Md5::has_lanes()
        && batch.len() < Md5::LANES
        && batch.last_mut().is_some_and(|job| job.md5_input().is_some())
        && let Ok(job) = queue.try_recv()
    {
        batch.push(job);
    }
    Some(batch)
}

fn run_batch(mut batch: Vec<Box<dyn Queued>>) {
    Md5::update_all(&mut batch.iter_mut().filter_map(|job| job.md5_input()).collect::<Vec<_>>());
    for job in batch {
        job.run();
    }
}
