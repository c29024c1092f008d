//! What the engine keeps during one command. It ends with the command, so the next one cannot find it.
//!
//! A command that must run again hands it to the caller in [`Ran::Retry`](crate::context::engine::Ran::Retry), and gets it back through
//! [`Scratch::resumed`](crate::context::engine::Scratch::resumed). Most commands have none.

use crate::context::choices::Choices;
use crate::context::host::StagedBodies;
use crate::context::table::Resolved;
use crate::context::undo::Undo;
use crate::script_cache::located::Located;
use crate::types::outcome::Retry;
use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Which partitions a command locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Locking {
    /// Those that its row and its arguments name.
    #[default]
    Named,
    /// Those of a script's declared keys, and others when it uses them.
    Late,
    /// None, for a stage in which a search locks one partition at a time.
    None,
    /// All, because a key that its arguments do not name may be in use.
    All,
}

/// The state of one command, or of one EXEC.
#[derive(Default)]
pub struct CommandState {
    /// It reads spilled values under its locks, because they spill again before it has them all.
    pub reads_in_place: bool,
    pub(crate) locking: Locking,
    /// Its cold keys, or the spilled values that the commands of an EXEC need, were read once already.
    pub(crate) is_fetched: bool,
    /// How often it has stopped for pages.
    pub(crate) read_ahead_count: u8,
    /// The work that it has done before it stopped for a spilled value. Only the command's own file knows the type.
    unfinished: Option<Box<dyn Any + Send>>,
    /// Why it has stopped, if not for spilled values or locks.
    pub(crate) retry: Option<Retry>,
    /// The files for its large bodies.
    pub staged: Option<Box<dyn StagedBodies>>,
    /// The script that it names.
    pub(crate) located: Option<Located>,
    /// What the running script has declared and used, if a database is spread or being tried.
    pub(crate) script_slots: ScriptSlots,
    /// One bit for each database that is above a quota with EVICT, and has nothing left to evict.
    pub(crate) full_dbs: u16,
    /// See [`Call::judge_as_worker`](crate::Call::judge_as_worker).
    pub(crate) worker: Option<crate::context::state::WorkerPart>,
    /// This attempt has needed a damaged value.
    pub(crate) has_met_damage: bool,
    /// It does not wait for a repair again, because the last one has failed.
    pub is_unrepairable: bool,
    /// One of its steps has an effect that an abort keeps, so it must not run a second time.
    pub(crate) is_unrepeatable: bool,
    /// It has lacked memory while it had all locks. Values spill before it takes them again.
    pub(crate) needs_room: bool,
    /// Set while its changes can be undone.
    pub(crate) undo: Option<Undo>,
    /// Set in an attempt on copies that may be repeated.
    pub draws: Option<Draws>,
    /// Set in a trial, and in the attempt that repeats it.
    pub(crate) choices: Option<RefCell<Choices>>,
}

impl CommandState {
    /// Keeps work for the next attempt.
    pub fn keep<T: Any + Send>(&mut self, work: T) {
        self.unfinished = Some(Box::new(work));
    }

    /// The work of the last attempt, if it has this type.
    pub fn take_kept<T: Any>(&mut self) -> Option<Box<T>> {
        self.unfinished.take().and_then(|work| work.downcast().ok())
    }
}

impl std::fmt::Debug for CommandState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CommandState").finish_non_exhaustive()
    }
}

/// One shard's part of a transaction that is judged as a worker's.
pub(crate) struct WorkerPart {
    pub(crate) has_taken: bool,
}

/// The time and the random numbers of an attempt on copies. With the same draws and the same replies, a script repeats its commands.
#[derive(Clone, Copy, Debug)]
pub struct Draws {
    /// What TIME returns next.
    pub time_us: i64,
    /// The seed of the next random number.
    pub seed: u64,
}

/// What is known of the running script.
#[derive(Default)]
pub(crate) struct ScriptSlots {
    /// The slots that it may use, if the footprint has several.
    pub(crate) declared: BTreeSet<u16>,
    /// `None` unless the script is being tried, and has not been counted.
    pub(crate) tried: Option<Tried>,
}

/// What a script would need on copies.
#[derive(Default)]
pub(crate) struct Tried {
    pub(crate) has_strayed: bool,
    /// A command that cannot run on copies.
    pub(crate) obstacle: Option<Resolved>,
    /// The keys that it must copy.
    pub(crate) copied: BTreeSet<Vec<u8>>,
    /// The keys that were not checked yet, and whether `copied_bytes` lacks them.
    pub(crate) unchecked: BTreeMap<Vec<u8>, bool>,
    pub(crate) copied_bytes: u64,
}
