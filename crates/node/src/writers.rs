//! The threads that checksum and write what uploads send.
//!
//! Two hundred uploads have as many buffers to write at a time. On threads of their own, these would leave a RESP
//! client 1 % of a CPU. So there are only a few low-priority threads, and uploads queue for them.
//! Waiting uploads do not read their sockets, which slows their clients down.
//!
//! Deliberately not here: syncs. They wait for the device and take no CPU time.

use parking_lot::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

const THREAD_COUNT: usize = 2;
/// As `nice -n 10`: a tenth of the processor time of a thread that competes.
const PRIORITY: i32 = 10;

type Job = Box<dyn FnOnce() + Send>;

/// The thread pool that writes uploads. The threads begin with the first job, and end with this value.
#[derive(Default)]
pub struct Writers(OnceLock<Sender<Job>>);

impl Writers {
    /// Runs a job when its turn comes.
    ///
    /// # Panics
    /// If the job panics.
    pub async fn run<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        let (done, result) = oneshot::channel();
        // If the upload has gone, nobody wants to know.
        let job = Box::new(move || drop(done.send(work())));
        self.0.get_or_init(start).send(job).expect("the threads wait for jobs");
        result.await.expect("writing does not panic")
    }
}

fn start() -> Sender<Job> {
    let (jobs, queue) = channel();
    let queue = Arc::new(Mutex::new(queue));
    for _ in 0..THREAD_COUNT {
        let queue = Arc::clone(&queue);
        let work = move || serve(&queue);
        std::thread::Builder::new().name("uploads".to_owned()).spawn(work).expect("a thread for uploads");
    }
    jobs
}

fn serve(queue: &Mutex<Receiver<Job>>) {
    env::take_slices(env::Slices::Usual);
    // Without an id, Linux takes the calling thread.
    if let Err(error) = rustix::process::setpriority_process(None, PRIORITY) {
        tracing::debug!(%error, "cannot lower the priority of the upload threads");
    }
    loop {
        let job = queue.lock().recv();
        match job {
            Ok(job) => job(),
            Err(_) => return,
        }
    }
}
