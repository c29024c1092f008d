//! How many files this process may have open, and how to recognise an error for lack of descriptors.

use std::io;
use std::time::Duration;

/// Longest wait for a descriptor. After that, a restart is the faster way to get one.
const WAIT_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Asks the system to let this process open `wanted` files at a time. Returns how many it may open.
pub fn take_descriptors(wanted: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (soft, hard) = (current.unwrap_or(u64::MAX), maximum.unwrap_or(u64::MAX));
    let raised = wanted.min(hard);
    if raised <= soft || setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_err() {
        return soft;
    }
    raised
}

/// Whether the system refused because this process or the machine has too many files open. Nothing was tried then, and
/// a later attempt can succeed.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Repeats `work` while `is_refused` says that it lacked a descriptor, for `WAIT_MAX` at most. Blocks.
pub fn await_descriptor<T>(mut work: impl FnMut() -> T, is_refused: impl Fn(&T) -> bool) -> T {
    for _ in 0..WAIT_MAX.as_millis() / RETRY_INTERVAL.as_millis() {
        let done = work();
        if !is_refused(&done) {
            return done;
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    work()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_raised_never_lowered_and_never_past_what_is_allowed() {
        let before = take_descriptors(0);
        assert!(0 < before);
        let most = take_descriptors(u64::MAX);
        assert_eq!(most, getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX).max(before));
        assert_eq!(take_descriptors(before), most);
    }

    #[test]
    fn only_want_of_descriptors_is_taken_for_it() {
        for (errno, expected) in [(Errno::MFILE, true), (Errno::NFILE, true), (Errno::IO, false), (Errno::NOSPC, false)]
        {
            assert_eq!(is_out_of_descriptors(&errno.into()), expected, "{errno}");
        }
        assert!(!is_out_of_descriptors(&io::ErrorKind::StorageFull.into()));
    }
}
