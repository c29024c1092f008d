//! Keeps a worker thread that computes or blocks from delaying the other connections.

use std::cell::Cell;
use std::time::Duration;
use tokio::runtime::RuntimeFlavor;

/// Handing a thread's tasks over takes a millisecond, so shorter work stays where it is.
const WORK_NS_MAX: usize = 20_000_000;

/// A command that announces each of its steps wakes a worker only this often.
const WAKE_INTERVAL_NS: u64 = 200_000;

fn is_in_multi_thread_runtime() -> bool {
    tokio::runtime::Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Blocks while another thread takes over this one's tasks. One blocked thread can otherwise stop the whole runtime: an idle
/// thread does not notice that sockets and timers are no longer polled.
pub fn wait_aside(wait: &mut dyn FnMut()) {
    run_aside(wait);
}

/// As [`wait_aside`], with a result.
pub fn run_aside<R>(work: impl FnOnce() -> R) -> R {
    if is_in_multi_thread_runtime() { tokio::task::block_in_place(work) } else { work() }
}

/// Lets another thread of the runtime take over this thread's tasks. If none has done so when the sleep is over,
/// because the machine is busy, nothing is different. After that it is only a sleep.
pub fn step_aside() {
    const TAKE_OVER: Duration = Duration::from_millis(1);
    if is_in_multi_thread_runtime() {
        tokio::task::block_in_place(|| std::thread::sleep(TAKE_OVER));
    }
}

/// Has another thread poll the sockets while this one computes for about `work_ns`.
pub fn before_work(work_ns: usize) {
    thread_local!(static NEXT_WAKE_NS: Cell<u64> = const { Cell::new(0) });
    let now_ns = env::monotonic_ns();
    if WORK_NS_MAX <= work_ns {
        step_aside();
    } else if NEXT_WAKE_NS.get() <= now_ns && is_in_multi_thread_runtime() {
        NEXT_WAKE_NS.set(now_ns + WAKE_INTERVAL_NS);
        // tokio wakes an idle worker only if this one has two further tasks.
        tokio::spawn(async {});
        tokio::spawn(async {});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_tasks_run_during_announced_work() {
        for (worker_count, work_ns) in [(2, 1), (1, WORK_NS_MAX)] {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(worker_count).build().unwrap();
            let working = runtime.spawn(async move {
                let other = tokio::spawn(async {});
                // On a busy machine, one announcement can pass before another thread runs.
                (0..2000).any(|_| {
                    before_work(work_ns);
                    std::thread::sleep(Duration::from_millis(5));
                    other.is_finished()
                })
            });
            assert!(runtime.block_on(working).unwrap());
        }
    }
}
