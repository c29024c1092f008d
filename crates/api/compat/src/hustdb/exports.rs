//! Snapshots of listings. EXPORT makes them, and asynchronous listings read pages from them.
//!
//! A snapshot is made during the request, one at a time, and kept in memory. The last `KEPT_COUNT` are kept, each with
//! at most `PAGE_ITEMS_MAX` items and about 64 MiB of names and values. hustdb writes files in the background and
//! reports their completion; here a task is complete when its token is returned.
//!
//! Deliberately not here: surviving a restart.

use commands::acl::ReadableKeys;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Number of snapshots, and of completed tasks, that are remembered.
const KEPT_COUNT: usize = 3;

/// What a snapshot contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// A table, or a file.
    pub source: ExportSource,
    /// The first bucket.
    pub start: i64,
    /// The end of the buckets; not included.
    pub end: i64,
    /// Leaves out values.
    pub noval: bool,
}

/// Where the items come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportSource {
    /// A table.
    Table(Vec<u8>),
    /// The readable keys of a file. Users share its snapshot only if they may read the same keys.
    File(i64, ReadableKeys),
}

/// Items, each as JSON.
pub type Items = Vec<Box<[u8]>>;

struct Snapshot {
    token: u64,
    subject: Subject,
    items: Arc<Items>,
}

#[derive(Default)]
struct ExportState {
    token_last: u64,
    is_running: bool,
    done: VecDeque<Snapshot>,
}

/// The most recent export snapshots, and whether an export is running.
#[derive(Default)]
pub struct Exports(Mutex<ExportState>);

/// An export that is running. There is at most one.
pub struct Running<'e>(&'e Exports);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.0.lock().is_running = false;
    }
}

impl Running<'_> {
    /// Stores the items and returns the task's token.
    pub fn done(self, subject: Subject, items: Items) -> u64 {
        let mut state = self.0.0.lock();
        state.token_last += 1;
        let token = state.token_last;
        state.done.retain(|snapshot| snapshot.subject != subject);
        state.done.push_back(Snapshot { token, subject, items: Arc::new(items) });
        if KEPT_COUNT < state.done.len() {
            state.done.pop_front();
        }
        token
    }
}

impl Exports {
    /// Begins an export. Returns `None` if another one is running.
    pub fn begin(&self) -> Option<Running<'_>> {
        let mut state = self.0.lock();
        let was_running = std::mem::replace(&mut state.is_running, true);
        // A `Running` is made only here: dropping it would end the other export.
        (!was_running).then(|| Running(self))
    }

    /// The snapshot with this content.
    pub fn find(&self, subject: &Subject) -> Option<Arc<Items>> {
        let state = self.0.lock();
        state.done.iter().find(|snapshot| snapshot.subject == *subject).map(|snapshot| Arc::clone(&snapshot.items))
    }

    /// Whether the task with this token is known to be complete.
    pub fn is_done(&self, token: u64) -> bool {
        self.0.lock().done.iter().any(|snapshot| snapshot.token == token)
    }

    /// The number of running tasks, and of completed ones that are remembered.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.0.lock();
        (usize::from(state.is_running), state.done.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_runs_at_a_time_and_the_last_few_are_kept() {
        let exports = Exports::default();
        let subject =
            |file| Subject { source: ExportSource::File(file, ReadableKeys::All), start: 0, end: 1024, noval: true };
        let first = exports.begin().expect("none is running");
        assert!(exports.begin().is_none());
        drop(first);
        for file in 0..4 {
            let running = exports.begin().expect("none is running");
            assert_eq!(running.done(subject(file), vec![b"{}"[..].into()]), file as u64 + 1);
        }
        assert_eq!(exports.counts(), (0, KEPT_COUNT));
        assert!(exports.find(&subject(0)).is_none() && exports.find(&subject(3)).is_some());
        assert!(!exports.is_done(1) && exports.is_done(4));
        exports.begin().expect("none is running").done(subject(3), Vec::new());
        assert_eq!(exports.find(&subject(3)).map(|items| items.len()), Some(0));
    }
}
