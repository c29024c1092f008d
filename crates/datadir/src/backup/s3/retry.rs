//! Decides which failed requests to a bucket are repeated, when, and for how long.
//!
//! The time limit applies to an outage, not to a request. Once it has passed, each request gets one attempt until the service
//! answers again. So the clean-up after a failed backup does not wait for minutes, too.

use object_store::client::{HttpError, HttpErrorKind};
use parking_lot::Mutex;
use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

/// Requests are repeated until the service has failed for this long.
const OUTAGE_MAX: Duration = Duration::from_mins(5);
/// The same for an endpoint that has never accepted a connection. It is probably wrong, and no work is lost.
const UNREACHABLE_MAX: Duration = Duration::from_secs(10);
/// A shorter outage is not reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Is called with the error when an outage has lasted for some seconds, and with `None` when it ends.
pub type Observer = Box<dyn Fn(Option<&io::Error>) + Send + Sync>;

/// Why an attempt has failed.
pub enum Failure {
    /// The host is unknown, or has refused the connection.
    Unreachable(io::Error),
    /// The service is overloaded or silent, or the connection broke.
    Transient(io::Error),
    /// Another attempt would have the same result.
    Permanent(io::Error),
}

impl Failure {
    /// The response has not arrived in time.
    pub fn silence() -> Failure {
        Failure::Transient(io::Error::new(io::ErrorKind::TimedOut, "the S3 service does not answer"))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Permanent(error)
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
        let transport = causes.find_map(|cause| cause.downcast_ref::<HttpError>()).map(HttpError::kind);
        let kind = match error {
            object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
            object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
            _ => io::ErrorKind::Other,
        };
        let error = io::Error::new(kind, error);
        match transport {
            Some(HttpErrorKind::Timeout) => Failure::silence(),
            Some(HttpErrorKind::Connect) => Failure::Unreachable(error),
            Some(HttpErrorKind::Request | HttpErrorKind::Interrupted) => Failure::Transient(error),
            _ => Failure::Permanent(error),
        }
    }
}

#[derive(Default)]
struct State {
    was_reached: bool,
    failing_since: Option<Instant>,
    is_reported: bool,
}

/// Repeats the requests to one bucket.
#[derive(Default)]
pub struct Retries {
    state: Mutex<State>,
    /// Hears of outages.
    pub observer: Option<Observer>,
    /// A shorter limit for outages, for a caller that repeats its work anyway.
    pub outage_max: Option<Duration>,
}

impl Retries {
    /// Calls `attempt` until it succeeds or fails permanently. If the outage lasts too long, the error is `TimedOut`.
    pub fn run<T>(&self, mut attempt: impl FnMut() -> Result<T, Failure>) -> io::Result<T> {
        let mut pause = PAUSE_MIN;
        loop {
            match attempt() {
                Err(Failure::Unreachable(error)) => self.note_failure(error, false)?,
                Err(Failure::Transient(error)) => self.note_failure(error, true)?,
                Err(Failure::Permanent(error)) => {
                    self.note_progress();
                    return Err(error);
                }
                Ok(done) => {
                    self.note_progress();
                    return Ok(done);
                }
            }
            std::thread::sleep(pause);
            pause = PAUSE_MAX.min(pause * 3 / 2);
        }
    }

    /// Ends an outage, because the service has answered.
    pub fn note_progress(&self) {
        let before = std::mem::replace(&mut *self.state.lock(), State { was_reached: true, ..State::default() });
        if before.is_reported {
            tracing::info!("the S3 service answers again");
            self.report(None);
        }
    }

    /// Returns the error if the outage has lasted too long.
    fn note_failure(&self, error: io::Error, was_reached: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        state.was_reached |= was_reached;
        let lasted = state.failing_since.get_or_insert_with(Instant::now).elapsed();
        let limit = if state.was_reached { OUTAGE_MAX } else { UNREACHABLE_MAX };
        if self.outage_max.map_or(limit, |outage_max| outage_max.min(limit)) <= lasted {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("no retry has succeeded: {error}")));
        }
        let is_long = REPORT_AFTER <= lasted || error.kind() == io::ErrorKind::TimedOut;
        if is_long && !std::mem::replace(&mut state.is_reported, true) {
            drop(state);
            tracing::warn!(%error, "requests to the S3 service fail; retrying");
            self.report(Some(&error));
        }
        Ok(())
    }

    fn report(&self, error: Option<&io::Error>) {
        if let Some(observer) = &self.observer {
            observer(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_long_outage_requests_get_one_attempt_until_one_succeeds() {
        let retries = Retries::default();
        let run = |mut failure_count: u32| {
            retries.run(|| {
                failure_count = failure_count.saturating_sub(1);
                if failure_count == 0 { Ok(()) } else { Err(Failure::Transient(io::ErrorKind::Other.into())) }
            })
        };
        run(2).unwrap();
        let Some(long_ago) = Instant::now().checked_sub(OUTAGE_MAX) else { return };
        retries.state.lock().failing_since = Some(long_ago);
        for _ in 0..2 {
            assert_eq!(run(2).unwrap_err().kind(), io::ErrorKind::TimedOut);
        }
        run(1).unwrap();
        run(2).unwrap();
    }
}
