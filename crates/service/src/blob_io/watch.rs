//! Reports the steps of blob transfers that fail or hang to the health checks.
//!
//! Deliberately not here: waits for the client, which may be as slow as it likes.

use clients::failures::{Failure, Failures};
use std::io;
use std::pin::pin;
use std::time::Duration;

/// A step that takes longer hangs. The sync of a large file can take seconds.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);

/// Waits for `step`, and reports it for as long as it hangs.
pub(super) async fn watched<T>(failures: &Failures, step: impl Future<Output = T>) -> T {
    let mut step = pin!(step);
    loop {
        match tokio::time::timeout(STEP_TIME_MAX, &mut step).await {
            Ok(done) => return done,
            Err(_) => failures.note(Failure::Hanging, "a blob transfer is waiting"),
        }
    }
}

/// Reports the error of a step of an upload.
pub(super) fn note_upload<T>(failures: &Failures, result: io::Result<T>) -> io::Result<T> {
    result.inspect_err(|error| failures.note(Failure::Upload, error))
}
