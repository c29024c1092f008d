//! The scripts that a node knows, and those that are running.
//!
//! Deliberately not here: running scripts (`run.rs`), and function libraries, which are data (`libraries.rs`). Scripts
//! are not data: as in Redis, a restart forgets them.
//!
//! Invariants: at most [`EVAL_SCRIPTS_COUNT_MAX`] scripts of EVAL are kept. A script that has written is
//! killed only if its node stops leading a cluster.

pub(crate) mod debugging;
pub(crate) mod library_set;
pub(crate) mod located;
pub(crate) mod locks;

use crate::script_cache::library_set::Libraries;
use crate::script_cache::locks::Locks;
use crate::types::error::{Error, Limit};
use budget::{Charge, Part};
use script::{Digest, Kind, ScriptFlags, Stop};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

/// Most scripts of EVAL. Beyond it, the least recently used one is removed. Scripts of SCRIPT LOAD stay.
pub const EVAL_SCRIPTS_COUNT_MAX: usize = 500;

/// The scripts of EVAL may take an eighth of the limit for scripts, and this much if it is reached.
const EVAL_BYTES_MIN: usize = 256 << 10;
/// Most debugging sessions at a time. Each has its own thread.
pub const DEBUGGED_COUNT_MAX: usize = 8;

/// Interval in milliseconds at which the thread of a slow script calls [`Surroundings::step_aside`] again, because no
/// other thread may have been free before.
const ASIDE_EVERY_MS: u64 = 100;
/// While the server stops, a script that has not written may run for this long.
const STOP_AFTER_MS: u64 = 1000;
const BUSY_EVAL: &str = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
const BUSY_FUNCTION: &str = "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
/// The error for a script that does not fit the cache.
pub(crate) const CACHE_FULL: &str = "OOM the script cache has no room for this script; SCRIPT FLUSH empties it";
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";
const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the dataset. You can \
    either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.";

/// What scripts need from the process.
pub trait Surroundings: Send + Sync {
    /// Milliseconds of a monotonic clock.
    fn monotonic_ms(&self) -> u64;

    /// Milliseconds after which a script is slow (`busy-reply-threshold`); 0 is never.
    fn slow_after_ms(&self) -> u64;

    /// The script on this thread runs long, so another thread should take over the other tasks of this one. Called
    /// repeatedly.
    fn step_aside(&self);

    /// Sets whether commands that would wait for a partition are refused.
    fn turn_away(&self, turns_away: bool);
}

/// One script.
#[derive(Debug)]
pub struct Script {
    /// Its SHA-1 name.
    pub sha: Digest,
    /// Its text.
    pub body: Box<[u8]>,
    /// Its declared flags.
    pub flags: ScriptFlags,
    /// The partitions that it locks.
    pub locks: Locks,
    /// It was added by SCRIPT LOAD.
    is_loaded: AtomicBool,
    used: AtomicU64,
    /// It was evicted or flushed.
    is_gone: AtomicBool,
    /// The number of the [`Scripts`] that it belongs to.
    of: u64,
}

struct Known {
    scripts: HashMap<Digest, Arc<Script>, foldhash::fast::RandomState>,
    eval_count: usize,
    evicted_count: u64,
    eval_bytes: usize,
    /// What SCRIPT LOAD has added for each user.
    loaded_bytes: HashMap<Vec<u8>, usize>,
    memory: Charge,
}

impl Default for Known {
    fn default() -> Known {
        let (scripts, loaded_bytes, memory) = (HashMap::default(), HashMap::new(), Charge::new(Part::Scripts, 0));
        Known { scripts, eval_count: 0, evicted_count: 0, eval_bytes: 0, loaded_bytes, memory }
    }
}

/// A node's script cache, and the scripts that are running.
pub struct Scripts {
    known: Mutex<Known>,
    /// Counts the uses of scripts.
    clock: AtomicU64,
    /// Distinguishes these scripts from those of another node in this process.
    number: u64,
    generation: AtomicU64,
    functions_generation: AtomicU64,
    libraries: Libraries,
    running: Mutex<Vec<Weak<Running>>>,
    slow_count: AtomicU32,
    /// Memory of the Lua states of all threads.
    states: Mutex<Vec<(Kind, Weak<AtomicUsize>)>>,
    surroundings: OnceLock<Box<dyn Surroundings>>,
    /// See [`Scripts::stop`].
    stopping: AtomicBool,
    is_deposed: AtomicBool,
    debugged_count: AtomicUsize,
}

/// A debugging session. Dropping this ends it.
pub struct UnderDebugger(Arc<Scripts>);

impl Drop for UnderDebugger {
    fn drop(&mut self) {
        self.0.debugged_count.fetch_sub(1, Ordering::Release);
    }
}

fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a number that no other generation or library in this process has.
pub(crate) fn next_stamp() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Default for Scripts {
    fn default() -> Self {
        Scripts {
            known: Mutex::default(),
            clock: AtomicU64::new(0),
            number: next_stamp(),
            generation: AtomicU64::new(next_stamp()),
            functions_generation: AtomicU64::new(next_stamp()),
            libraries: Libraries::default(),
            running: Mutex::default(),
            slow_count: AtomicU32::new(0),
            states: Mutex::default(),
            surroundings: OnceLock::new(),
            stopping: AtomicBool::new(false),
            is_deposed: AtomicBool::new(false),
            debugged_count: AtomicUsize::new(0),
        }
    }
}

/// Figures for INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptStats {
    /// Number of scripts.
    pub count: usize,
    /// Bytes of their texts and of the cache's entries.
    pub bytes: usize,
    /// Number of evicted scripts of EVAL.
    pub evicted_count: u64,
    /// Memory of the Lua states that run scripts.
    pub lua_bytes: usize,
    /// Memory of the Lua states that run functions.
    pub functions_lua_bytes: usize,
}

impl Scripts {
    /// Connects the scripts to the process. Before that, no script counts as slow.
    pub fn surround(&self, surroundings: Box<dyn Surroundings>) {
        assert!(self.surroundings.set(surroundings).is_ok(), "there is one process");
    }

    /// Changes when the existing Lua states for scripts, or for functions, must not be used any more.
    pub fn generation(&self, kind: Kind) -> u64 {
        match kind {
            Kind::Script => self.generation.load(Ordering::Acquire),
            Kind::Function => self.functions_generation.load(Ordering::Acquire),
        }
    }

    /// The libraries of functions.
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// The script with this name.
    pub fn find(&self, sha: &Digest) -> Option<Arc<Script>> {
        let script = Arc::clone(held(&self.known).scripts.get(sha)?);
        self.mark_used(&script);
        Some(script)
    }

    /// The most recently used scripts that fit into `bytes_max` and into another node's cache, the oldest first.
    pub fn recent(&self, mut bytes_max: usize) -> Vec<Arc<Script>> {
        let mut scripts: Vec<_> = held(&self.known).scripts.values().cloned().collect();
        scripts.sort_by_cached_key(|script| std::cmp::Reverse(script.used.load(Ordering::Relaxed)));
        scripts.truncate(EVAL_SCRIPTS_COUNT_MAX);
        scripts.retain(|script| bytes_max.checked_sub(script.body.len()).inspect(|left| bytes_max = *left).is_some());
        scripts.reverse();
        scripts
    }

    /// Records a use of a script. Returns false if the script was removed.
    pub(crate) fn is_used_again(&self, script: &Script) -> bool {
        let is_known = script.of == self.number && !script.is_gone.load(Ordering::Relaxed);
        if is_known {
            self.mark_used(script);
        }
        is_known
    }

    fn mark_used(&self, script: &Script) {
        script.used.store(self.clock.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Whether there is a script with this name. This does not count as a use.
    pub fn is_known(&self, sha: &Digest) -> bool {
        held(&self.known).scripts.contains_key(sha)
    }

    /// Adds a script that compiles, if it is new. With `is_loaded` it stays until SCRIPT FLUSH.
    ///
    /// # Cost
    /// If another script must be removed, a walk over all scripts.
    pub fn add(&self, sha: &Digest, body: &[u8], flags: ScriptFlags, locks: Locks, is_loaded: bool) -> Arc<Script> {
        let known = &mut *held(&self.known);
        if let Some(script) = known.scripts.get(sha) {
            if is_loaded && !script.is_loaded.swap(true, Ordering::Relaxed) {
                known.eval_count -= 1;
                known.eval_bytes -= script_bytes(body);
            }
            return Arc::clone(script);
        }
        if !is_loaded {
            known.eval_bytes += script_bytes(body);
            let bytes_max =
                if Part::Scripts.free_bytes() == 0 { EVAL_BYTES_MIN } else { Part::Scripts.bytes_max() / 8 };
            while EVAL_SCRIPTS_COUNT_MAX <= known.eval_count || (0 < known.eval_count && bytes_max < known.eval_bytes) {
                known.evict();
            }
            known.eval_count += 1;
        }
        let script = Arc::new(Script {
            sha: *sha,
            body: body.into(),
            flags,
            locks,
            is_loaded: AtomicBool::new(is_loaded),
            used: AtomicU64::new(0),
            is_gone: AtomicBool::new(false),
            of: self.number,
        });
        self.mark_used(&script);
        known.memory.set(known.memory.bytes() + script_bytes(body));
        known.scripts.insert(*sha, Arc::clone(&script));
        script
    }

    /// Runs `load`, which adds a script for SCRIPT LOAD, if `user` has room for it or it is loaded already.
    pub(crate) fn load_for(
        &self,
        user: &[u8],
        (sha, body): (&Digest, &[u8]),
        load: impl FnOnce() -> Result<Arc<Script>, Error>,
    ) -> Result<(), Error> {
        {
            let known = held(&self.known);
            if known.scripts.get(sha).is_some_and(|script| script.is_loaded.load(Ordering::Relaxed)) {
                return Ok(());
            }
            if !Part::Scripts.admits(known.loaded_bytes.get(user).copied().unwrap_or(0), script_bytes(body)) {
                return Err(Error::at(Limit::Memory, CACHE_FULL));
            }
        }
        load()?;
        *held(&self.known).loaded_bytes.entry(user.to_vec()).or_default() += script_bytes(body);
        Ok(())
    }

    /// Removes all scripts (SCRIPT FLUSH) and the Lua states in which they ran.
    pub fn flush(&self) {
        let known = &mut *held(&self.known);
        known.scripts.drain().for_each(|(_, script)| script.is_gone.store(true, Ordering::Relaxed));
        *known = Known { evicted_count: known.evicted_count, ..Known::default() };
        self.generation.store(next_stamp(), Ordering::Release);
    }

    /// Replaces all Lua states.
    pub fn renew(&self) {
        self.generation.store(next_stamp(), Ordering::Release);
        self.renew_functions();
    }

    /// Replaces the Lua states that run functions. A thread frees its old one when it next runs a function. Until then
    /// it is not counted.
    pub fn renew_functions(&self) {
        self.functions_generation.store(next_stamp(), Ordering::Release);
        held(&self.states).retain(|(kind, _)| *kind != Kind::Function);
    }

    /// Figures for INFO.
    pub fn stats(&self) -> ScriptStats {
        let bytes_of = |kind: Kind| -> usize {
            let states = held(&self.states);
            let of_kind = states.iter().filter(|(of, _)| *of == kind);
            of_kind.filter_map(|(_, state)| state.upgrade()).map(|bytes| bytes.load(Ordering::Relaxed)).sum()
        };
        let (lua_bytes, functions_lua_bytes) = (bytes_of(Kind::Script), bytes_of(Kind::Function));
        let known = held(&self.known);
        let (count, bytes, evicted_count) = (known.scripts.len(), known.memory.bytes(), known.evicted_count);
        ScriptStats { count, bytes, evicted_count, lua_bytes, functions_lua_bytes }
    }

    /// A counter in which a new Lua state reports its memory while it exists.
    pub(crate) fn new_state(&self, kind: Kind) -> Arc<AtomicUsize> {
        let bytes = Arc::new(AtomicUsize::new(0));
        let states = &mut *held(&self.states);
        states.retain(|(_, state)| state.strong_count() > 0);
        states.push((kind, Arc::downgrade(&bytes)));
        bytes
    }

    /// Resets the number of evicted scripts (CONFIG RESETSTAT).
    pub fn reset_statistics(&self) {
        held(&self.known).evicted_count = 0;
    }

    /// Whether a script has been running for so long that other commands are refused.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.slow_count.load(Ordering::Relaxed) > 0
    }

    /// The error for other commands while a script is slow.
    pub fn busy_error(&self) -> Option<Error> {
        let slow = self.running().into_iter().find(|running| running.is_slow())?;
        Some(Error::text(if slow.about.is_eval { BUSY_EVAL } else { BUSY_FUNCTION }))
    }

    /// The scripts that have been running for a while.
    pub fn running(&self) -> Vec<Arc<Running>> {
        held(&self.running).iter().filter_map(Weak::upgrade).collect()
    }

    /// Stops the slow scripts, or the slow functions, that have not written (SCRIPT KILL, FUNCTION KILL).
    pub fn kill(&self, eval: bool) -> Result<(), Error> {
        let slow: Vec<_> = self.running().into_iter().filter(|running| running.is_slow()).collect();
        let Some(first) = slow.first() else { return Err(Error::text(NOT_BUSY)) };
        if slow.iter().all(|running| running.about.is_eval != eval) {
            return Err(Error::text(if first.about.is_eval { BUSY_EVAL } else { BUSY_FUNCTION }));
        }
        let of_kind = || slow.iter().filter(|running| running.about.is_eval == eval);
        if of_kind().all(|running| running.has_written.load(Ordering::Relaxed)) {
            return Err(Error::text(UNKILLABLE));
        }
        of_kind().for_each(|running| running.is_killed.store(true, Ordering::Relaxed));
        Ok(())
    }

    /// The process is about to end: stops each script and function that has run for a second without writing.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// While this is set, every script and function ends, even if it has written: this node stopped leading its cluster, and
    /// what they wrote is discarded.
    pub fn set_deposed(&self, is_deposed: bool) {
        self.is_deposed.store(is_deposed, Ordering::Relaxed);
    }

    /// Whether the process is about to end.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Whether the server ends all scripts, because it stops or no longer leads.
    pub(crate) fn ends_all(&self) -> bool {
        self.is_stopping() || self.is_deposed.load(Ordering::Relaxed)
    }

    /// Begins a debugging session. Returns `None` if there are too many.
    pub fn begin_debugging(self: &Arc<Self>) -> Option<UnderDebugger> {
        let session = UnderDebugger(Arc::clone(self));
        // If there are too many, dropping this one corrects the counter.
        (self.debugged_count.fetch_add(1, Ordering::Acquire) < DEBUGGED_COUNT_MAX).then_some(session)
    }

    /// Number of debugging sessions.
    pub fn debugged_count(&self) -> usize {
        self.debugged_count.load(Ordering::Acquire)
    }

    /// Lets another thread take over the tasks of this one, because the current command takes a while.
    pub(crate) fn step_aside(&self) {
        if let Some(surroundings) = self.surroundings.get() {
            surroundings.step_aside();
        }
    }

    /// Milliseconds after which a script is slow; 0 is never.
    pub(crate) fn slow_after_ms(&self) -> u64 {
        self.surroundings.get().map_or(0, |surroundings| surroundings.slow_after_ms())
    }

    /// Milliseconds of a monotonic clock.
    pub(crate) fn monotonic_ms(&self) -> u64 {
        self.surroundings.get().map_or(0, |surroundings| surroundings.monotonic_ms())
    }

    /// Registers a script that has been running for a while.
    pub fn watch(self: &Arc<Self>, about: About) -> Arc<Running> {
        let running = Arc::new(Running {
            scripts: Arc::clone(self),
            started_ms: self.monotonic_ms().saturating_sub(about.elapsed_ms),
            is_slow: AtomicBool::new(false),
            aside_at_ms: AtomicU64::new(0),
            is_killed: AtomicBool::new(false),
            has_written: AtomicBool::new(about.has_written),
            about,
        });
        held(&self.running).push(Arc::downgrade(&running));
        running
    }
}

impl Known {
    fn evict(&mut self) {
        let evictable = self.scripts.values().filter(|script| !script.is_loaded.load(Ordering::Relaxed));
        let oldest = evictable.min_by_key(|script| script.used.load(Ordering::Relaxed)).map(|script| script.sha);
        if let Some(script) = oldest.and_then(|sha| self.scripts.remove(&sha)) {
            script.is_gone.store(true, Ordering::Relaxed);
            self.memory.set(self.memory.bytes() - script_bytes(&script.body));
            self.eval_bytes -= script_bytes(&script.body);
            self.eval_count -= 1;
            self.evicted_count += 1;
        }
    }
}

fn script_bytes(body: &[u8]) -> usize {
    body.len() + size_of::<Script>() + size_of::<(Digest, Arc<Script>)>()
}

/// Facts about a running script when it is registered.
#[derive(Debug, Default)]
pub struct About {
    /// The name of the script or function.
    pub name: Vec<u8>,
    /// Whether EVAL runs it, not FCALL.
    pub is_eval: bool,
    /// The command that runs it.
    pub command: Vec<Vec<u8>>,
    /// How long it has been running, in milliseconds.
    pub elapsed_ms: u64,
    /// Whether it has called a command that may write.
    pub has_written: bool,
}

/// A script or function that has been running for a while.
pub struct Running {
    scripts: Arc<Scripts>,
    /// What it is.
    pub about: About,
    started_ms: u64,
    is_slow: AtomicBool,
    /// At how many milliseconds its thread next steps aside.
    aside_at_ms: AtomicU64,
    is_killed: AtomicBool,
    has_written: AtomicBool,
}

impl Running {
    /// Must be called before a command that may write.
    #[inline]
    pub fn writes(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }

    fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// How long it has been running, in milliseconds.
    pub fn duration_ms(&self) -> u64 {
        self.scripts.monotonic_ms().saturating_sub(self.started_ms)
    }

    /// Checks the clock. Returns whether the script must stop.
    pub fn tick(&self) -> Option<Stop> {
        let surroundings = self.scripts.surroundings.get()?;
        let slow_after_ms = surroundings.slow_after_ms();
        let duration_ms = self.duration_ms();
        let is_slow = slow_after_ms > 0 && slow_after_ms <= duration_ms;
        if is_slow && !self.is_slow.swap(true, Ordering::Relaxed) {
            self.scripts.slow_count.fetch_add(1, Ordering::Relaxed);
            surroundings.turn_away(true);
        }
        // Also before it is slow: one task of this thread may serve all forwarded clients.
        if (is_slow || ASIDE_EVERY_MS <= duration_ms) && self.aside_at_ms.load(Ordering::Relaxed) <= duration_ms {
            self.aside_at_ms.store(duration_ms + ASIDE_EVERY_MS, Ordering::Relaxed);
            surroundings.step_aside();
        }
        let is_stopped =
            self.scripts.is_stopping() && STOP_AFTER_MS <= duration_ms && !self.has_written.load(Ordering::Relaxed);
        let is_killed = self.is_killed.load(Ordering::Relaxed) || self.scripts.is_deposed.load(Ordering::Relaxed);
        (is_stopped || is_killed).then_some(Stop::Killed)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.is_slow() {
            let was_last = self.scripts.slow_count.fetch_sub(1, Ordering::Relaxed) == 1;
            if let Some(surroundings) = self.scripts.surroundings.get().filter(|_| was_last) {
                surroundings.turn_away(false);
            }
        }
        held(&self.scripts.running).retain(|running| running.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use script::sha1_hex;

    fn add(scripts: &Scripts, number: usize, is_loaded: bool) -> Digest {
        let body = format!("return {number}").into_bytes();
        let sha = sha1_hex(&body);
        scripts.add(&sha, &body, ScriptFlags::COMPATIBLE, Locks::All, is_loaded);
        sha
    }

    #[test]
    fn scripts_of_eval_go_when_there_are_too_many_and_loaded_ones_stay() {
        let scripts = Scripts::default();
        let loaded = add(&scripts, 10_000, true);
        let promoted = add(&scripts, 10_001, false);
        add(&scripts, 10_001, true);
        let first = add(&scripts, 0, false);
        let second = add(&scripts, 1, false);
        for number in 2..EVAL_SCRIPTS_COUNT_MAX {
            add(&scripts, number, false);
        }
        assert!(scripts.find(&first).is_some(), "they just fit");
        add(&scripts, EVAL_SCRIPTS_COUNT_MAX, false);
        assert!(scripts.is_known(&first) && !scripts.is_known(&second), "the least recently used went");
        assert!(scripts.is_known(&loaded) && scripts.is_known(&promoted));
        let stats = scripts.stats();
        assert_eq!((stats.count, stats.evicted_count), (EVAL_SCRIPTS_COUNT_MAX + 2, 1));
        scripts.flush();
        assert_eq!(
            scripts.stats(),
            ScriptStats { count: 0, bytes: 0, evicted_count: 1, lua_bytes: 0, functions_lua_bytes: 0 }
        );
    }

    #[test]
    fn a_stop_ends_scripts_that_have_not_written_after_a_second_whenever_they_began() {
        let scripts = Arc::new(Scripts::default());
        scripts.surround(Box::new(Clock(AtomicU64::new(0))));
        let [reads, writes] = [false, true].map(|has_written| scripts.watch(About { has_written, ..About::default() }));
        assert_eq!((reads.tick(), writes.tick()), (None, None));
        scripts.set_deposed(true);
        assert_eq!(
            (reads.tick(), writes.tick()),
            (Some(Stop::Killed), Some(Stop::Killed)),
            "what they wrote is discarded"
        );
        scripts.set_deposed(false);
        assert_eq!((reads.tick(), writes.tick()), (None, None));
        scripts.stop();
        let later = scripts.watch(About::default());
        assert_eq!((reads.tick(), later.tick()), (None, None));
        while later.duration_ms() < STOP_AFTER_MS {}
        assert_eq!((reads.tick(), later.tick(), writes.tick()), (Some(Stop::Killed), Some(Stop::Killed), None));
    }

    #[test]
    fn sessions_of_debuggers_are_bounded() {
        let scripts = Arc::new(Scripts::default());
        let sessions: Vec<_> = (0..DEBUGGED_COUNT_MAX).map_while(|_| scripts.begin_debugging()).collect();
        assert_eq!((sessions.len(), scripts.debugged_count()), (DEBUGGED_COUNT_MAX, DEBUGGED_COUNT_MAX));
        assert!(scripts.begin_debugging().is_none());
        drop(sessions);
        assert_eq!(scripts.debugged_count(), 0);
    }

    struct Clock(AtomicU64);

    impl Surroundings for Clock {
        fn monotonic_ms(&self) -> u64 {
            self.0.fetch_add(3, Ordering::Relaxed)
        }

        fn slow_after_ms(&self) -> u64 {
            5
        }

        fn step_aside(&self) {}

        fn turn_away(&self, _turns_away: bool) {}
    }

    #[test]
    fn a_long_script_frees_its_thread_although_it_is_not_slow() {
        struct NeverSlow(Arc<[AtomicU64; 2]>);
        impl Surroundings for NeverSlow {
            fn monotonic_ms(&self) -> u64 {
                self.0[0].load(Ordering::Relaxed)
            }

            fn slow_after_ms(&self) -> u64 {
                0
            }

            fn step_aside(&self) {
                self.0[1].fetch_add(1, Ordering::Relaxed);
            }

            fn turn_away(&self, _turns_away: bool) {}
        }
        let (scripts, shared) = (Arc::new(Scripts::default()), Arc::<[AtomicU64; 2]>::default());
        scripts.surround(Box::new(NeverSlow(Arc::clone(&shared))));
        let ([now_ms, aside_count], running) = (&*shared, scripts.watch(About::default()));
        for (ms, count) in [(ASIDE_EVERY_MS - 1, 0), (ASIDE_EVERY_MS, 1), (ASIDE_EVERY_MS + 1, 1)] {
            now_ms.store(ms, Ordering::Relaxed);
            assert_eq!((running.tick(), aside_count.load(Ordering::Relaxed)), (None, count));
        }
        assert!(!scripts.is_busy());
    }

    #[test]
    fn only_slow_scripts_that_have_not_written_are_killed() {
        let scripts = Arc::new(Scripts::default());
        scripts.surround(Box::new(Clock(AtomicU64::new(0))));
        let running = scripts.watch(About { is_eval: true, ..About::default() });
        assert_eq!(running.tick(), None);
        assert_eq!(scripts.kill(true), Err(Error::text(NOT_BUSY)), "it runs, but is not slow");
        assert_eq!(running.tick(), None);
        assert!(scripts.is_busy());
        assert_eq!(scripts.busy_error(), Some(Error::text(BUSY_EVAL)));
        assert_eq!(scripts.kill(false), Err(Error::text(BUSY_EVAL)));
        running.writes();
        assert_eq!(scripts.kill(true), Err(Error::text(UNKILLABLE)));
        let other = scripts.watch(About { is_eval: true, ..About::default() });
        while !other.is_slow() {
            assert_eq!(other.tick(), None);
        }
        assert_eq!(scripts.kill(true), Ok(()));
        assert_eq!(other.tick(), Some(Stop::Killed));
        drop((running, other));
        assert!(!scripts.is_busy());
        assert_eq!(scripts.kill(true), Err(Error::text(NOT_BUSY)));
        assert!(scripts.running().is_empty());
    }
}
