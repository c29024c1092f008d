//! Aborts the process if a thread hangs in a direct write to stderr.
//!
//! After a failed allocation or a stack overflow, Rust's runtime writes a message to descriptor 2, and then aborts. So does the C
//! library if it finds its heap damaged. If nobody reads stderr, that write never returns, and the thread keeps its locks.
//!
//! Deliberately not a non-blocking stderr: the parent shares that flag, a socket cannot be reopened, and a slow reader would lose the
//! message. Nor a pipe to the log's thread, which the abort would end before it has copied the message.
//!
//! Invariants:
//! - Only fatal messages are written to descriptor 2. The log uses a duplicate (`config::stderr`).
//! - The watchdog allocates nothing and takes no lock.
//!
//! Limits: it needs `/proc/self/task/*/syscall`, and knows the system calls of x86-64 and AArch64.

use rustix::fs::{FileType, Mode, OFlags, RawDir, fstat, open, openat};
use std::ffi::{CStr, c_int, c_short, c_ulong};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a slow reader has to make room for the message.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);
const READ_ONLY: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC);

/// How the file `syscall` of a thread begins while that waits in `write` or `writev` on descriptor 2.
const DIRECT_WRITES: &[&[u8]] = if cfg!(target_arch = "x86_64") {
    &[b"1 0x2 ", b"20 0x2 "]
} else if cfg!(target_arch = "aarch64") {
    &[b"64 0x2 ", b"66 0x2 "]
} else {
    &[]
};

/// Starts the watchdog's thread, unless stderr is a file, which needs no reader.
pub fn start() {
    if !fstat(std::io::stderr()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile) {
        // The server also works without it.
        _ = std::thread::Builder::new().name("log-watchdog".to_owned()).spawn(watch);
    }
}

fn watch() {
    let is_blocked = || is_stderr_full() && has_direct_writer() == Ok(true);
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        if is_blocked() {
            std::thread::sleep(WRITE_TIME_MAX);
            if is_blocked() {
                std::process::abort();
            }
        }
    }
}

/// Whether a write to stderr may block. This is much cheaper than examining each thread.
#[expect(unsafe_code, reason = "the standard library cannot poll a descriptor")]
fn is_stderr_full() -> bool {
    const POLLOUT: c_short = 4;
    #[repr(C)]
    struct PollFd {
        fd: c_int,
        events: c_short,
        revents: c_short,
    }
    // SAFETY: these are the declarations in `poll.h`.
    unsafe extern "C" {
        fn poll(entries: *mut PollFd, count: c_ulong, timeout_ms: c_int) -> c_int;
    }
    let mut entry = PollFd { fd: std::io::stderr().as_raw_fd(), events: POLLOUT, revents: 0 };
    // SAFETY: the pointer is valid for one entry.
    unsafe { poll(&raw mut entry, 1, 0) == 0 }
}

fn has_direct_writer() -> rustix::io::Result<bool> {
    let threads = open(c"/proc/self/task", READ_ONLY, Mode::empty())?;
    let mut buffer = [MaybeUninit::uninit(); 1024];
    let mut entries = RawDir::new(&threads, &mut buffer);
    while let Some(entry) = entries.next() {
        // The thread may have ended meanwhile.
        if is_direct_writer(&threads, entry?.file_name()) == Ok(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_direct_writer(threads: &OwnedFd, id: &CStr) -> rustix::io::Result<bool> {
    let thread = openat(threads, id, READ_ONLY, Mode::empty())?;
    let mut call = [0_u8; 16];
    let bytes = rustix::io::read(openat(thread, c"syscall", READ_ONLY, Mode::empty())?, &mut call)?;
    Ok(DIRECT_WRITES.iter().any(|start| call[..bytes].starts_with(start)))
}
