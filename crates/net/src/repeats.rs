//! Keeps a message that recurs with every retry from flooding the log.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A message is logged at most once in this time.
const INTERVAL: Duration = Duration::from_secs(30);
/// Most different messages in one interval.
const MESSAGES_MAX: usize = 256;

/// The messages that were logged recently.
#[derive(Default)]
pub struct RepeatFilter(Mutex<BTreeMap<String, Instant>>);

impl RepeatFilter {
    /// Whether `message` should be logged now.
    pub fn is_new(&self, message: &str) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < INTERVAL);
        let is_new = logged.len() < MESSAGES_MAX && !logged.contains_key(message);
        if is_new {
            logged.insert(message.to_owned(), Instant::now());
        }
        is_new
    }
}
