//! Decides when the stale keys are fetched, and what happens if the primary forbids that (ADR 0082).
//!
//! Invariant: at most one fetch waits for its offset, and it has the oldest marks.

use super::exact::is_fetchable;
use super::fetch::{FetchError, Fetched, Fetcher};
use super::link::{PrimaryConnection, Stop};
use super::stale::{Marks, Name};
use base::DbId;
use node::manifest::Features;
use std::time::{Duration, Instant};
use wire::args::Args;

/// The pause after a fetch that has left no older mark. It grows with the fetch's time, so that a busy key loads the primary little.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_FACTOR: u32 = 4;
/// The pause after a first fetch has failed.
const FORBIDDEN_PAUSE: Duration = Duration::from_secs(2);

/// The stale keys of one connection, and their way back to being exact.
pub(super) struct Repair<'r> {
    link: &'r PrimaryConnection<'r>,
    pub marks: Marks,
    fetcher: Option<Fetcher<'r>>,
    /// Whether the primary allows fetches; `None` until it has been asked.
    is_allowed: Option<bool>,
    fetched: Option<Fetched>,
    due_at: Instant,
}

impl<'r> Repair<'r> {
    pub(super) fn new(link: &'r PrimaryConnection<'r>) -> Result<Repair<'r>, Stop> {
        let marks = Marks::read(link.server)?;
        link.report(|progress| progress.stale_keys = marks.sample());
        // The stored offset is held only if commands have been skipped.
        let is_allowed = link.upstream()?.stale.exact_offset.map(|_| true);
        Ok(Repair { link, marks, fetcher: None, is_allowed, fetched: None, due_at: Instant::now() })
    }

    /// Whether commands are repeated without further marks, because too many keys cannot be fetched.
    pub(super) fn gives_up(&mut self) -> Result<bool, Stop> {
        if self.is_allowed == Some(false) { self.marks.give_up(self.link) } else { Ok(false) }
    }

    /// Journals the new marks. Returns whether the commands on stale keys may be skipped, because those keys can be fetched.
    pub(super) fn store_marks(&mut self, id: &str) -> Result<bool, Stop> {
        if self.is_allowed.is_none() && 0 < self.marks.count() {
            // Its values are not kept, because the stream may already have been parsed up to their offset.
            self.try_fetch(id)?;
        }
        let is_allowed = self.is_allowed == Some(true);
        self.marks.store(self.link, is_allowed).map(|()| is_allowed)
    }

    /// Whether [`Repair::fetch`] would ask the primary.
    pub(super) fn is_due(&self) -> bool {
        0 < self.marks.count() && self.fetched.is_none() && self.due_at <= Instant::now()
    }

    /// Fetches the oldest stale keys, if that is due.
    pub(super) fn fetch(&mut self, id: &str) -> Result<(), Stop> {
        if !self.is_due() {
            return Ok(());
        }
        let (was_allowed, begun) = (self.is_allowed, Instant::now());
        self.fetched = self.try_fetch(id)?;
        let pause = match &self.fetched {
            None => FORBIDDEN_PAUSE + PAUSE_FACTOR * begun.elapsed(),
            Some(fetched) if fetched.values.len() < self.marks.count() => Duration::ZERO,
            Some(fetched) => PAUSE_MIN + PAUSE_FACTOR * fetched.time,
        };
        self.due_at = Instant::now() + pause;
        if was_allowed == self.is_allowed { Ok(()) } else { self.marks.remove(self.link, 0, self.fetched.is_some()) }
    }

    /// Returns the keys of a command that Larder lacks. The inner error says why they cannot be fetched.
    pub(super) fn keys_of_unknown(
        &mut self,
        args: &Args<'_>,
        db: DbId,
        id: &str,
    ) -> Result<Result<Vec<Vec<u8>>, String>, Stop> {
        if !is_fetchable(args.at(0)) {
            return Ok(Err("a command of the search module does not name them. Run REPLICAOF with REPLACE".to_owned()));
        }
        if !self.link.server.node.features.is_enabled(Features::REDIS_8) {
            return Ok(Err("that needs `larder cluster upgrade`".to_owned()));
        }
        let is_proven = self.is_allowed == Some(true);
        let asked = self.ask(|fetcher, _| {
            let keys = fetcher.keys_of(args)?;
            if !is_proven {
                fetcher.fetch(std::iter::once(&Name::new(db, &keys[0])), id)?;
            }
            Ok(keys)
        })?;
        match asked {
            Ok(keys) => {
                if self.is_allowed.replace(true) == Some(false) {
                    self.marks.remove(self.link, 0, true)?;
                }
                Ok(Ok(keys))
            }
            Err(FetchError::Forbidden(error)) => Ok(Err(error)),
            Err(FetchError::Transient(error)) => {
                Err(Stop::Broken(format!("cannot ask for the keys of a command: {error}")))
            }
        }
    }

    /// Makes a request on the second connection.
    fn ask<T>(
        &mut self,
        request: impl Fn(&mut Fetcher<'r>, &Marks) -> Result<T, FetchError>,
    ) -> Result<Result<T, FetchError>, Stop> {
        // The primary may have closed a connection that was idle.
        if let Some(Ok(reply)) = self.fetcher.as_mut().map(|fetcher| request(fetcher, &self.marks)) {
            return Ok(Ok(reply));
        }
        match Fetcher::open(self.link) {
            Ok(fetcher) => Ok(request(self.fetcher.insert(fetcher), &self.marks)),
            Err(Stop::Broken(error)) => Ok(Err(FetchError::Transient(error))),
            Err(stop) => Err(stop),
        }
    }

    /// Returns `None` if it fails, and none has succeeded before.
    fn try_fetch(&mut self, id: &str) -> Result<Option<Fetched>, Stop> {
        let link = self.link;
        match self.ask(|fetcher, marks| fetcher.fetch(marks.names(), id))? {
            Ok(fetched) => {
                self.is_allowed = Some(true);
                link.report(|progress| progress.fetch_refusal = None);
                Ok(Some(fetched))
            }
            Err(FetchError::Forbidden(error) | FetchError::Transient(error)) if self.is_allowed != Some(true) => {
                link.ensure_current()?;
                (self.fetcher, self.is_allowed) = (None, Some(false));
                link.report(|progress| progress.fetch_refusal = Some(error));
                Ok(None)
            }
            Err(FetchError::Transient(error)) => Err(Stop::Broken(format!("cannot fetch stale keys: {error}"))),
            // Commands have been skipped, so the keys would only get worse.
            Err(FetchError::Forbidden(error)) => Err(Stop::Failed(format!(
                "cannot fetch the stale keys {}: {error}. Let `masteruser` read them, and repeat REPLICAOF",
                self.marks.sample()
            ))),
        }
    }

    /// Whether a fetch waits for this offset, or for an earlier one.
    pub(super) fn has_reached(&self, offset: u64) -> bool {
        self.fetched.as_ref().is_some_and(|fetched| fetched.offset <= offset)
    }

    /// Takes the values that belong at `offset`.
    pub(super) fn take_values(&mut self, offset: u64) -> Result<Option<Fetched>, Stop> {
        match self.fetched.take_if(|fetched| fetched.offset <= offset) {
            Some(fetched) if fetched.offset < offset => {
                Err(Stop::Broken(format!("the primary's offset {} is not between two commands", fetched.offset)))
            }
            fetched => Ok(fetched),
        }
    }

    /// Ends the marks of the values that were taken and installed.
    pub(super) fn finish(&mut self, count: usize) -> Result<(), Stop> {
        self.link.report(|progress| {
            progress.fetched_key_count += count as u64;
            progress.repaired_at = Some(Instant::now());
        });
        self.marks.remove(self.link, count, true)
    }

    /// The offset that the primary is told: that of `applied`, unless a key is about to be repaired.
    pub(super) fn exact_offset(&self, applied: u64) -> u64 {
        self.marks.exact_offset().filter(|_| self.is_allowed != Some(false)).unwrap_or(applied)
    }
}
