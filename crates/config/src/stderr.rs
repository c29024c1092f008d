//! Writes the lines of a server to stderr on a thread of its own, so that a pipe that nobody reads cannot block the server.
//!
//! ```text
//! write ─► queue ─► writer thread ─► stderr
//! ```
//! The caller waits for its line, so the line precedes the reply to a client, and survives an abort or a kill. If that takes too
//! long, the writer is *behind* until the queue is empty again, and no caller waits.
//!
//! Deliberately not a bounded channel: a full one drops the newest line, which may be the reason for an exit.
//!
//! Invariants:
//! - After [`start`], nothing else in the process may use `std::io::stderr`. The server aborts if such a write blocks.
//! - The process calls [`flush`] or [`write_last`] before it exits, aborts or runs another program.
//! - Each line is written in order, or counted as dropped.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

/// While the writer is behind, the oldest lines above this size are dropped.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The writer is behind if a line takes longer.
const LINE_TIME_MAX: Duration = Duration::from_millis(100);
/// A flush waits this long for all lines, and then as long for the last ones.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);
/// The size of those last lines. A pipe makes room for this much at a time.
const LAST_BYTES_MAX: usize = 4 << 10;
/// The pause after a write to a full pipe in non-blocking mode.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

static QUEUE: Queue = Queue::new();

/// Starts the writer thread, and returns whether it runs. Without it, each caller writes its own lines.
pub fn start() -> bool {
    let mut state = QUEUE.state.lock();
    if !state.has_writer {
        let writer = std::thread::Builder::new().name("log".to_owned());
        // The descriptor distinguishes this thread, which may block, from one that must not.
        let out = io::stderr().as_fd().try_clone_to_owned();
        state.has_writer = out.and_then(|out| writer.spawn(|| QUEUE.run(File::from(out)))).is_ok();
    }
    state.has_writer
}

/// Writes a line, which must end with a newline. Blocks for at most 0.1 seconds.
pub fn write(line: String) {
    QUEUE.write(line, false);
}

/// Writes the reason why the process ends, and flushes. No line of another thread can displace it.
pub fn write_last(line: String) {
    QUEUE.write(line, true);
}

/// Waits for the queued lines, for at most two seconds. A slow reader gets the last ones.
pub fn flush() {
    QUEUE.flush(&mut QUEUE.state.lock());
}

/// The number of lines that were not written, because stderr was too slow or has failed.
pub fn dropped_count() -> u64 {
    QUEUE.state.lock().dropped_count
}

struct Queue {
    state: Mutex<State>,
    /// Wakes the writer.
    queued: Condvar,
    /// Wakes the callers.
    finished: Condvar,
}

struct State {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of the newest line. The first is 1.
    queued_number: u64,
    /// The number of the last line that the writer has finished.
    finished_number: u64,
    dropped_count: u64,
    /// The number of threads in [`Queue::flush`].
    flushing_count: usize,
    has_writer: bool,
    is_behind: bool,
}

impl State {
    fn take_oldest(&mut self) -> Option<String> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }

    /// Drops the oldest lines, but never the newest one.
    fn shrink_to(&mut self, bytes_max: usize) {
        while bytes_max < self.bytes && 1 < self.lines.len() {
            self.take_oldest();
            self.dropped_count += 1;
        }
    }
}

impl Queue {
    const fn new() -> Queue {
        let state = State {
            lines: VecDeque::new(),
            bytes: 0,
            queued_number: 0,
            finished_number: 0,
            dropped_count: 0,
            flushing_count: 0,
            has_writer: false,
            is_behind: false,
        };
        Queue { state: Mutex::new(state), queued: Condvar::new(), finished: Condvar::new() }
    }

    fn write(&self, line: String, is_last: bool) {
        let mut state = self.state.lock();
        if !state.has_writer {
            drop(state);
            // There is no other place to report a failure.
            _ = write_whole(&mut io::stderr(), line.as_bytes());
            return;
        }
        if 0 < state.flushing_count && !is_last {
            state.dropped_count += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        state.queued_number += 1;
        self.queued.notify_one();
        if is_last {
            self.flush(&mut state);
        } else if state.is_behind {
            state.shrink_to(QUEUE_BYTES_MAX);
        } else if !self.wait(&mut state, LINE_TIME_MAX) {
            state.is_behind = true;
        }
    }

    fn flush(&self, state: &mut MutexGuard<'_, State>) {
        state.flushing_count += 1;
        if !self.wait(state, FLUSH_TIME_MAX) {
            state.shrink_to(LAST_BYTES_MAX);
            self.wait(state, FLUSH_TIME_MAX);
        }
        state.flushing_count -= 1;
    }

    /// Waits until the writer has finished the lines so far. Returns whether it has.
    fn wait(&self, state: &mut MutexGuard<'_, State>, time_max: Duration) -> bool {
        let number = state.queued_number;
        self.finished.wait_while_for(state, |state| state.finished_number < number, time_max);
        number <= state.finished_number
    }

    /// The writer thread. It never returns.
    fn run(&self, mut out: impl Write) {
        let mut reported_count = 0;
        let mut state = self.state.lock();
        loop {
            let Some(line) = state.take_oldest() else {
                state.is_behind = false;
                self.queued.wait(&mut state);
                continue;
            };
            let number = state.queued_number - state.lines.len() as u64;
            let is_written = MutexGuard::unlocked(&mut state, || write_whole(&mut out, line.as_bytes()).is_ok());
            state.finished_number = number;
            state.dropped_count += u64::from(!is_written);
            self.finished.notify_all();
            let count = state.dropped_count - reported_count;
            // The reason for an exit stays the last line.
            if 0 < count && is_written && state.lines.is_empty() && state.flushing_count == 0 {
                reported_count += count;
                // This thread must not wait for its own line.
                state.is_behind = true;
                MutexGuard::unlocked(&mut state, || {
                    tracing::warn!(count, "log lines were dropped, because stderr did not accept them");
                });
            }
        }
    }
}

/// As `write_all`, but also for a pipe that another process has put into non-blocking mode.
fn write_whole(out: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match out.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(RETRY_PAUSE),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
