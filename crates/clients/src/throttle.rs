//! Throttles blob transfers, so that they do not delay commands.
//!
//! A runtime thread serves its ready connections one after the other. Copying one chunk of a body takes as long as dozens of
//! commands, so with a hundred ready transfers a command would wait for a hundred chunks. Therefore only a few transfers
//! copy at a time, and each yields after every chunk.
//!
//! Not throttled: the first chunk of a download, which is the whole of most blobs; S3 uploads, whose bytes `hyper` copies;
//! bodies that are command arguments; and upload checksums, which run on their own threads (`service::blob_io::upload`).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Semaphore;

/// One transfer copies for every two processors, so the others serve commands.
static THROTTLE: LazyLock<Throttle> =
    LazyLock::new(|| Throttle::new(std::thread::available_parallelism().map_or(1, |count| count.get().div_ceil(2))));
/// A thread that has a long command to run keeps the turn of a transfer that long. Then others go on without one.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Runs `work`, which copies a part of a body, and waits for it. A transfer that waits for its client or for the disk has no turn.
pub async fn throttled<R>(work: impl Future<Output = R>) -> R {
    THROTTLE.run(work).await
}

struct Throttle {
    free: Semaphore,
    /// Transfers that copy, or wait for something.
    transfers: AtomicUsize,
}

/// Counts a transfer until it is dropped.
struct TransferGuard<'a>(&'a AtomicUsize);

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Throttle {
    const fn new(count: usize) -> Throttle {
        Throttle { free: Semaphore::const_new(count), transfers: AtomicUsize::new(0) }
    }

    async fn run<R>(&self, work: impl Future<Output = R>) -> R {
        self.transfers.fetch_add(1, Ordering::Relaxed);
        let _counted = TransferGuard(&self.transfers);
        let mut work = pin!(work);
        loop {
            let turn = match self.free.try_acquire() {
                Ok(turn) => Some(turn),
                Err(_) => tokio::time::timeout(WAIT_MAX, self.free.acquire()).await.ok().and_then(Result::ok),
            };
            if let Poll::Ready(done) = poll_fn(|ctx| Poll::Ready(work.as_mut().poll(ctx))).await {
                // One alone is soon through with what is ready, and giving way costs it a fifth.
                if 1 < self.transfers.load(Ordering::Relaxed) {
                    tokio::task::yield_now().await;
                }
                return done;
            }
            drop(turn);
            // What `work` waits for wakes this task.
            let mut is_woken = false;
            poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::watch;

    #[tokio::test]
    async fn a_transfer_that_waits_for_its_client_holds_no_permit() {
        static ONE: Throttle = Throttle::new(1);
        let (client, mut sends) = watch::channel(false);
        let transfer = tokio::spawn(ONE.run(async move { *sends.wait_for(|sends| *sends).await.unwrap() }));
        tokio::task::yield_now().await;
        assert_eq!((ONE.free.available_permits(), transfer.is_finished()), (1, false));
        client.send(true).unwrap();
        assert!(transfer.await.unwrap());
        assert_eq!(ONE.free.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_command_waits_for_few_of_many_parts() {
        static THREE: Throttle = Throttle::new(3);
        static COPIED: AtomicUsize = AtomicUsize::new(0);
        let (client, sends) = watch::channel(false);
        let copy = |mut sends: watch::Receiver<bool>| {
            THREE.run(async move {
                sends.wait_for(|sends| *sends).await.unwrap();
                COPIED.fetch_add(1, Ordering::Relaxed)
            })
        };
        let parts: Vec<_> = (0..100).map(|_| tokio::spawn(copy(sends.clone()))).collect();
        tokio::task::yield_now().await;
        client.send(true).unwrap();
        let command = tokio::spawn(async { COPIED.load(Ordering::Relaxed) });
        assert_eq!(command.await.unwrap(), 3);
        for part in parts {
            part.await.unwrap();
        }
        assert_eq!(COPIED.load(Ordering::Relaxed), 100);
    }
}
