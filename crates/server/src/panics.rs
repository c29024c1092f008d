//! What a panic does to the process: it aborts, in every build.
//!
//! There is one exception. A runtime that shuts down cannot cancel a task that is in `block_in_place`. When that call returns,
//! the task runs on until it next waits, and tokio panics if it waits for a timer. The task would have been canceled at that
//! point, so its thread is parked instead, and the server finishes its shutdown.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;

/// Installs the panic hook. Without it, a debug build would only end the task, and tests would not notice.
pub fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        if has_outlived_runtime(panic) {
            loop {
                std::thread::park();
            }
        }
        config::exit::stop_replying();
        // The default hook would wait for a blocked stderr, and overtake the queued lines.
        config::stderr::write_last(report(panic));
        std::process::abort();
    }));
}

/// The thread, the place and the message of a panic, and a backtrace if `RUST_BACKTRACE` asks for one.
fn report(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let frames = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
    format!("thread '{}' {panic}\n{frames}", thread.name().unwrap_or("<unnamed>"))
}

fn has_outlived_runtime(panic: &PanicHookInfo<'_>) -> bool {
    tokio::task::try_id().is_some() && panic.payload_as_str().is_some_and(is_about_shutdown)
}

fn is_about_shutdown(message: &str) -> bool {
    message.contains("it is being shutdown") || message.contains("the timer is shutdown")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::task::{Context, Waker};
    use std::time::Duration;

    #[test]
    fn the_panic_of_a_task_that_outlives_its_runtime_is_recognized() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let ((blocks, blocking), (ends, ended)) = (mpsc::channel(), mpsc::channel());
        runtime.spawn(async move {
            let wait =
                || _ = std::pin::pin!(tokio::time::sleep(Duration::MAX)).poll(&mut Context::from_waker(Waker::noop()));
            tokio::task::block_in_place(|| {
                blocks.send(()).unwrap();
                while std::panic::catch_unwind(wait).is_ok() {
                    std::thread::yield_now();
                }
            });
            let panic = std::panic::catch_unwind(wait).unwrap_err();
            let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
            ends.send((tokio::task::try_id().is_some(), message.is_some_and(is_about_shutdown))).unwrap();
        });
        blocking.recv().unwrap();
        runtime.shutdown_background();
        assert_eq!(ended.recv().unwrap(), (true, true));
    }
}
