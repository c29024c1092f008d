//! Thread pools that the replicas of a process share (ADR 0057).
//!
//! Each duty, such as applying entries, has a pool. Each replica has a *task* in it: a function that does one turn of the duty, and
//! says when the next is due. A pool normally has one thread, which runs all due tasks before it sleeps.
//!
//! A task may block, on a script's locks or on the disk. The *monitor* then adds threads for the tasks behind it, which end when
//! they are no longer needed.
//!
//! Shard 0 has pools of its own, so the catalog never waits behind other shards.
//!
//! # Invariants
//! - A task runs on one thread at a time. If it is woken meanwhile, it runs again.
//! - A pool has no more threads than tasks that run or are due, or than its minimum.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;

/// How long a due task may wait for a thread, and how often the monitor checks that.
const DELAY_MAX: Duration = Duration::from_millis(25);
/// The same for duties that take long and that no request waits for.
const BACKGROUND_DELAY_MAX: Duration = Duration::from_secs(1);
/// Threads for the syncs that bypass the shared log. A device completes several at a time.
const SYNCER_COUNT: usize = 4;
/// A pool whose tasks do not block grows to the number of cores, within these bounds.
const BUSY_THREADS_MIN: usize = 2;
const BUSY_THREADS_MAX: usize = 16;

/// When a task runs again, unless it is woken earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// At this monotonic time.
    At(u64),
    WhenWoken,
    Never,
}

impl Next {
    pub(crate) fn after(pause: Duration) -> Next {
        Next::At(env::monotonic_ns() + pause.as_nanos() as u64)
    }

    /// At [`next_tick_ns`].
    pub(crate) fn tick(period: Duration) -> Next {
        Next::At(next_tick_ns(period))
    }
}

/// The next multiple of `period`, so that the tasks of all replicas share a wakeup.
pub(crate) fn next_tick_ns(period: Duration) -> u64 {
    // Nodes on one machine must not tick together, or their elections would tie more often.
    static ORIGIN_NS: LazyLock<u64> = LazyLock::new(env::monotonic_ns);
    *ORIGIN_NS + (env::monotonic_ns().saturating_sub(*ORIGIN_NS) + 1).next_multiple_of(period.as_nanos() as u64)
}

/// The duties, each of which has a pool.
#[derive(Clone, Copy)]
pub(crate) enum Duty {
    Flusher,
    Housekeeper,
    Timer,
    Reaper,
    DiskWatch,
    Driver,
    Applier,
    Syncer,
    SharedLog,
    Proposer,
}

/// One pool for each duty.
pub(crate) struct Pools {
    /// In the order of [`Duty`].
    by_duty: [Arc<Pool>; 10],
    last_id: AtomicU64,
    monitor: Once,
}

struct Pool {
    name: &'static str,
    thread_count_min: usize,
    delay_ns_max: u64,
    state: Mutex<State>,
    scheduled: Condvar,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    slots: BTreeMap<u64, Slot>,
    /// The time and the ID of each task that is not running.
    queue: BTreeSet<(u64, u64)>,
    thread_count: usize,
    idle_count: usize,
    /// When a turn last ended, or a thread was added.
    progress_ns: u64,
}

struct Slot {
    /// `None` while it runs.
    work: Option<Box<dyn FnMut() -> Next + Send>>,
    due_ns: u64,
}

/// The handle of a task. Waking it has no effect before it has started, or after it has ended.
#[derive(Clone)]
pub(crate) struct Task {
    pool: Arc<Pool>,
    id: u64,
}

impl Pools {
    /// Pools without tasks or threads.
    pub(crate) fn new() -> Arc<Pools> {
        let pool = |name, thread_count_min, delay: Duration| {
            let (state, scheduled, ended) = Default::default();
            Arc::new(Pool { name, thread_count_min, delay_ns_max: delay.as_nanos() as u64, state, scheduled, ended })
        };
        let by_duty = [
            pool("flusher", 1, DELAY_MAX),
            pool("housekeeper", 1, BACKGROUND_DELAY_MAX),
            pool("timer", 1, DELAY_MAX),
            pool("reaper", 1, BACKGROUND_DELAY_MAX),
            pool("disk-watch", 1, BACKGROUND_DELAY_MAX),
            pool("driver", 1, DELAY_MAX),
            pool("applier", 1, DELAY_MAX),
            pool("syncer", SYNCER_COUNT, DELAY_MAX),
            pool("shared-log", 1, DELAY_MAX),
            pool("proposer", 1, DELAY_MAX),
        ];
        Arc::new(Pools { by_duty, last_id: AtomicU64::new(0), monitor: Once::new() })
    }

    /// A task that has not started.
    pub(crate) fn task(&self, duty: Duty) -> Task {
        Task { pool: Arc::clone(&self.by_duty[duty as usize]), id: self.last_id.fetch_add(1, Ordering::Relaxed) }
    }

    /// Starts the monitor, unless it runs. Call it before a pool gets a second task.
    pub(crate) fn start_monitor(self: &Arc<Self>) {
        let pools = Arc::downgrade(self);
        let run = move || {
            let core_count = std::thread::available_parallelism().map_or(1, usize::from);
            while let Some(pools) = pools.upgrade() {
                pools
                    .by_duty
                    .iter()
                    .for_each(|pool| pool.relieve(core_count.clamp(BUSY_THREADS_MIN, BUSY_THREADS_MAX)));
                std::thread::sleep(DELAY_MAX);
            }
        };
        let thread = std::thread::Builder::new().name("pool-monitor".to_owned());
        self.monitor.call_once(|| drop(thread.spawn(run).expect("a thread for each duty")));
    }
}

impl Task {
    /// The name of its duty.
    pub(crate) fn name(&self) -> &'static str {
        self.pool.name
    }

    /// Runs `work` now, and again until it returns [`Next::Never`]. A task that has ended can be started again.
    pub(crate) fn start(&self, work: impl FnMut() -> Next + Send + 'static) {
        let (mut state, due_ns) = (self.pool.state.lock(), env::monotonic_ns());
        assert!(
            state.slots.insert(self.id, Slot { work: Some(Box::new(work)), due_ns }).is_none(),
            "it is not running"
        );
        state.queue.insert((due_ns, self.id));
        if state.thread_count < self.pool.thread_count_min.min(state.slots.len()) {
            self.pool.add_thread(&mut state);
        }
        assert!(0 < state.thread_count, "a thread for each duty");
        self.pool.scheduled.notify_one();
    }

    /// Runs it as soon as possible.
    pub(crate) fn wake(&self) {
        self.wake_at(0);
    }

    /// Runs it at this monotonic time, or earlier.
    pub(crate) fn wake_at(&self, due_ns: u64) {
        // An earlier time would overtake the tasks that wait already.
        let due_ns = due_ns.max(env::monotonic_ns());
        let mut state = self.pool.state.lock();
        let Some(slot) = state.slots.get_mut(&self.id).filter(|slot| due_ns < slot.due_ns) else { return };
        let former_ns = std::mem::replace(&mut slot.due_ns, due_ns);
        let is_awaited = state.idle_count <= 1 && state.queue.first().is_some_and(|(first_ns, _)| *first_ns == due_ns);
        if state.queue.remove(&(former_ns, self.id)) && state.queue.insert((due_ns, self.id)) && !is_awaited {
            drop(state);
            self.pool.scheduled.notify_one();
        }
    }

    /// Wakes the tasks, and waits until they have ended. A task may wait for the end of those before it.
    pub(crate) fn join_all(tasks: &[&Task]) {
        tasks.iter().copied().for_each(Task::wake);
        for task in tasks {
            task.wake();
            task.pool.ended.wait_while(&mut task.pool.state.lock(), |state| state.slots.contains_key(&task.id));
        }
    }
}

impl Pool {
    /// Finds a thread for a task that has waited too long.
    fn relieve(self: &Arc<Self>, busy_threads_max: usize) {
        let mut state = self.state.lock();
        let late_ns = env::monotonic_ns().saturating_sub(self.delay_ns_max);
        if state.queue.first().is_none_or(|(due_ns, _)| late_ns < *due_ns) {
            return;
        }
        if 0 < state.idle_count {
            self.scheduled.notify_one();
        } else if state.progress_ns <= late_ns {
            // All threads are blocked, and so the next tasks may block, too, as in an election of many shards.
            let late_count = state.queue.range(..=(late_ns, u64::MAX)).count();
            (0..late_count.min(state.thread_count)).for_each(|_| self.add_thread(&mut state));
        } else if state.thread_count < busy_threads_max {
            self.add_thread(&mut state);
        }
    }

    /// If the system refuses, the monitor tries again.
    fn add_thread(self: &Arc<Self>, state: &mut State) {
        let pool = Arc::clone(self);
        if std::thread::Builder::new().name(self.name.to_owned()).spawn(move || pool.run()).is_ok() {
            state.thread_count += 1;
            state.idle_count += 1;
            state.progress_ns = env::monotonic_ns();
        }
    }

    fn run(&self) {
        let mut state = self.state.lock();
        while !state.slots.is_empty() {
            let ((due_ns, id), now_ns) = (state.queue.first().copied().unwrap_or((u64::MAX, 0)), env::monotonic_ns());
            if due_ns <= now_ns {
                state.queue.pop_first();
                state.idle_count -= 1;
                self.run_turn(&mut state, id);
                state.idle_count += 1;
            } else if self.thread_count_min < state.thread_count && 1 < state.idle_count {
                break;
            } else if due_ns == u64::MAX {
                self.scheduled.wait(&mut state);
            } else {
                self.scheduled.wait_for(&mut state, Duration::from_nanos(due_ns - now_ns));
            }
        }
        state.thread_count -= 1;
        state.idle_count -= 1;
        // Another thread takes over the timers, or ends, too.
        self.scheduled.notify_one();
    }

    fn run_turn(&self, state: &mut MutexGuard<'_, State>, id: u64) {
        let slot = state.slots.insert(id, Slot { work: None, due_ns: u64::MAX });
        let mut work = slot.and_then(|slot| slot.work).expect("a queued task is not running");
        // A task that ends is dropped without the lock, and before `join_all` returns.
        let next = MutexGuard::unlocked(state, move || match catch_unwind(AssertUnwindSafe(&mut work)) {
            Ok(Next::At(due_ns)) => Some((work, due_ns)),
            Ok(Next::WhenWoken) => Some((work, u64::MAX)),
            Ok(Next::Never) => None,
            Err(_) => std::process::abort(),
        });
        state.progress_ns = env::monotonic_ns();
        if let Some((work, due_ns)) = next {
            let due_ns = due_ns.min(state.slots[&id].due_ns).max(state.progress_ns);
            state.slots.insert(id, Slot { work: Some(work), due_ns });
            state.queue.insert((due_ns, id));
        } else {
            state.slots.remove(&id);
            self.ended.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Barrier, mpsc};

    #[test]
    fn a_task_that_is_woken_while_it_runs_runs_again() {
        let (task, (turns, counted)) = (Pools::new().task(Duty::Driver), mpsc::channel());
        let (own, mut numbers) = (task.clone(), 0..3);
        task.start(move || {
            own.wake();
            numbers.next().and_then(|number| turns.send(number).ok()).map_or(Next::Never, |()| Next::WhenWoken)
        });
        assert_eq!(counted.iter().collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn blocked_tasks_get_threads_of_their_own_which_end_afterwards() {
        const COUNT: usize = BUSY_THREADS_MAX + 4;
        let (pools, barrier) = (Pools::new(), Arc::new(Barrier::new(COUNT + 1)));
        pools.start_monitor();
        for _ in 0..COUNT {
            let barrier = Arc::clone(&barrier);
            pools.task(Duty::Applier).start(move || {
                barrier.wait();
                Next::WhenWoken
            });
        }
        barrier.wait();
        let thread_count = || pools.by_duty[Duty::Applier as usize].state.lock().thread_count;
        while 1 < thread_count() {
            std::thread::yield_now();
        }
        assert_eq!(thread_count(), 1);
    }
}
