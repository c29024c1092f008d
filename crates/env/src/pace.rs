//! Keeps a long job out of the way of commands.
//!
//! Commands wait for a busy disk even where they do not read it, because in a virtual machine the disk takes time of the
//! processors. So the job rests between reads, and never preempts a thread that serves a client. If all processors are busy, it
//! still gets its share of them.

#![expect(unsafe_code, reason = "no safe library sets how a thread is scheduled")]

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The time spent reading after which it rests. A command that is due waits for the processor that long at most.
const SPELL: Duration = Duration::from_millis(2);
/// Bytes read at once: what takes about as long.
const CHUNK_BYTES: usize = 64 << 10;
/// A rest is so many times as long as the reading before it.
const REST_PER_READING: u32 = 2;

/// Nanoseconds of reading that no rest has followed yet.
#[derive(Default)]
pub struct Pace(AtomicU64);

impl Pace {
    /// Fills `buf` in chunks. `read` gets the offset of a chunk in `buf`, and the chunk. A short read ends it.
    pub fn read_chunks(
        &self,
        buf: &mut [u8],
        mut read: impl FnMut(usize, &mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut filled = 0;
        for chunk in buf.chunks_mut(CHUNK_BYTES) {
            let count = self.read(|| read(filled, chunk))?;
            filled += count;
            if count < chunk.len() {
                break;
            }
        }
        Ok(filled)
    }

    /// Reads, and then rests if it is time.
    pub fn read<R>(&self, read: impl FnOnce() -> R) -> R {
        let begun = Instant::now();
        let done = read();
        let read_ns = begun.elapsed().as_nanos() as u64;
        let spent = Duration::from_nanos(read_ns + self.0.fetch_add(read_ns, Ordering::Relaxed));
        if SPELL <= spent {
            self.0.store(0, Ordering::Relaxed);
            std::thread::sleep(spent * REST_PER_READING);
        }
        done
    }
}

/// Runs `work` on a thread of its own that gives way to others, and waits for it. `work` must hold no lock that others need.
///
/// # Errors
/// The system cannot start a thread.
///
/// # Panics
/// If `work` panics.
pub fn in_background<R: Send>(work: impl FnOnce() -> R + Send) -> io::Result<R> {
    let run = || {
        let parameters = libc::sched_param { sched_priority: 0 };
        // Not SCHED_IDLE, under which one busy thread leaves the work 0.3% of a processor. If the system refuses, the work
        // disturbs others more.
        // SAFETY: The kernel only reads `parameters`. 0 is the calling thread.
        let _ = unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters) };
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("background".to_owned()).spawn_scoped(scope, run)?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_end_with_the_file() {
        let (file, mut buf) = (vec![7; CHUNK_BYTES + 5], vec![0; 3 * CHUNK_BYTES]);
        let read = Pace::default().read_chunks(&mut buf, |at, chunk| {
            let count = chunk.len().min(file.len() - at);
            chunk[..count].copy_from_slice(&file[at..at + count]);
            Ok(count)
        });
        assert_eq!(read.unwrap(), file.len());
        assert_eq!(buf[..file.len()], file);
    }

    #[test]
    fn rests_longer_than_it_reads() {
        let (pace, begun) = (Pace::default(), Instant::now());
        pace.read(|| std::thread::sleep(SPELL));
        assert!(SPELL * (1 + REST_PER_READING) <= begun.elapsed());
        assert_eq!(pace.0.into_inner(), 0);
    }

    #[test]
    fn work_in_the_background_borrows_and_returns() {
        let text = String::from("text");
        assert_eq!(in_background(|| text.len()).unwrap(), 4);
    }
}
