//! Notices that this process was frozen, as by SIGSTOP or `docker pause`, and which clients have left meanwhile.
//!
//! ```text
//! process   ───── frozen ─────────────────────────────────────► reads `SET k pending`
//! client         SET k pending ─► timeout, close ─► SET k paid on another node
//! ```
//! The kernel keeps receiving for a frozen process, so a request that has just been read may be minutes old.
//!
//! A thread renews a deadline several times a second. After a freeze, every thread finds that deadline passed, whether or not the
//! renewing one has run yet. It is a thread of its own, because slow commands can delay all tasks.
//!
//! Deliberately not here: what is dropped (`service::executor`, and each protocol). A freeze of the kernel itself, as of a paused
//! virtual machine: it receives nothing meanwhile, so the requests look new.

#![expect(unsafe_code, reason = "the standard library can neither poll a socket nor read `TCP_INFO`")]

use std::os::fd::RawFd;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const SECOND_NS: u64 = 1_000_000_000;
/// A shorter pause is no freeze.
const FREEZE_NS_MIN: u64 = SECOND_NS;
const TICK: Duration = Duration::from_millis(200);
/// The time that connections get after a freeze to notice that their clients have left.
const RECOVERY_NS: u64 = SECOND_NS;
/// For this long after a freeze, sockets are examined when they are read. A busy node needs a while to reach all of them.
const EXAMINED_NS: u64 = 10 * SECOND_NS;

/// Before this time, there has been no recent freeze. All times are those of [`env::monotonic_ns`].
static DEADLINE_NS: AtomicU64 = AtomicU64::new(u64::MAX);
static TICKED_NS: AtomicU64 = AtomicU64::new(0);
/// When the last freeze has ended.
static THAWED_NS: AtomicU64 = AtomicU64::new(0);

/// Starts the thread, once in a process. Without it, no freeze is noticed.
pub fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        if let Err(error) = std::thread::Builder::new().name("freeze-watch".to_owned()).spawn(watch) {
            tracing::warn!(%error, "cannot start the thread that notices a freeze of this process");
        }
    });
}

fn watch() {
    let mut last_ns = env::monotonic_ns();
    let mut examined_until_ns = 0;
    loop {
        let now_ns = env::monotonic_ns();
        let gap_ns = now_ns.saturating_sub(std::mem::replace(&mut last_ns, now_ns));
        if FREEZE_NS_MIN <= gap_ns {
            THAWED_NS.store(now_ns, Ordering::SeqCst);
            examined_until_ns = now_ns + EXAMINED_NS;
        }
        TICKED_NS.store(now_ns, Ordering::SeqCst);
        if examined_until_ns <= now_ns {
            DEADLINE_NS.store(now_ns + FREEZE_NS_MIN, Ordering::SeqCst);
        }
        if FREEZE_NS_MIN <= gap_ns {
            tracing::warn!("this process has not run for {:.1?}", Duration::from_nanos(gap_ns));
        }
        std::thread::sleep(TICK);
    }
}

#[inline]
fn is_recent(now_ns: u64) -> bool {
    DEADLINE_NS.load(Ordering::Relaxed) <= now_ns
}

/// The time since the end of a freeze that [is recent](is_recent).
fn since_thaw_ns() -> u64 {
    let now_ns = env::monotonic_ns();
    let is_unnoticed = TICKED_NS.load(Ordering::SeqCst) + FREEZE_NS_MIN <= now_ns;
    if is_unnoticed { 0 } else { now_ns.saturating_sub(THAWED_NS.load(Ordering::SeqCst)) }
}

/// Waits until the connections have had time to notice which clients have left during a freeze. Returns whether it has waited.
pub async fn await_recovery() -> bool {
    if !is_recent(env::monotonic_ns()) {
        return false;
    }
    let Some(left_ns) = RECOVERY_NS.checked_sub(since_thaw_ns()) else { return false };
    tokio::time::sleep(Duration::from_nanos(left_ns)).await;
    true
}

/// Whether a client has closed its connection, or the sending side, and has sent nothing since a recent freeze. `now_ns` must
/// be from after the client's requests were read.
///
/// # Cost
/// A load and a comparison, unless a freeze is recent.
#[inline]
pub fn has_left(socket: RawFd, now_ns: u64) -> bool {
    is_recent(now_ns) && has_left_before_thaw(socket)
}

#[cold]
fn has_left_before_thaw(socket: RawFd) -> bool {
    /// The kernel measures in ticks of up to this length.
    const KERNEL_TICK_NS: u64 = 10_000_000;
    let thawed_ns = since_thaw_ns();
    // A client such as `nc` closes its sending side at once, and has not given up after so short a wait.
    let is_old = |silence_ns: u64| thawed_ns.max(FREEZE_NS_MIN) <= silence_ns + KERNEL_TICK_NS;
    has_closed(socket) && silence_ns(socket).map_or(thawed_ns <= RECOVERY_NS, is_old)
}

/// Whether the other side has closed a socket or its sending side. It asks the kernel, because after a freeze the runtime's
/// knowledge is out of date.
pub(crate) fn has_closed(socket: RawFd) -> bool {
    #[cfg(target_os = "linux")]
    const CLOSED: libc::c_short = libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR;
    #[cfg(not(target_os = "linux"))]
    const CLOSED: libc::c_short = libc::POLLHUP | libc::POLLERR;
    let mut entry = libc::pollfd { fd: socket, events: libc::POLLIN | CLOSED, revents: 0 };
    // SAFETY: the pointer is valid for one entry.
    let ready_count = unsafe { libc::poll(&raw mut entry, 1, 0) };
    ready_count == 1 && entry.revents & CLOSED != 0
}

/// The time since data has arrived. Only a TCP socket knows that.
#[cfg(target_os = "linux")]
fn silence_ns(socket: RawFd) -> Option<u64> {
    // SAFETY: it has only integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut bytes = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: both pointers are valid, and the kernel writes at most `bytes`.
    let status =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut bytes) };
    (status == 0).then(|| u64::from(info.tcpi_last_data_recv) * 1_000_000)
}

#[cfg(not(target_os = "linux"))]
fn silence_ns(_: RawFd) -> Option<u64> {
    None
}
