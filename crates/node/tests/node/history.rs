//! Every state of a run, when it was acknowledged, and which states may therefore be found after a crash.
//!
//! A run has one thread, so the journal's order is the order of its steps, and each batch gives one state. After a
//! crash the node must have one of these states, and not an earlier one than the last that was acknowledged.

use crate::rig::Rig;
use crate::steps::{Step, take};
use journal::{Position, SyncMode};
use node::gate::GateError;
use sim::{Cut, Loss, SimDisk};
use std::collections::BTreeMap;

/// An acknowledgement: when the disk had done this many operations, the state with this number was safe.
struct Promise {
    ops: usize,
    state: usize,
}

/// The states of a run, and when each was acknowledged.
pub struct History {
    /// The canonical text of each partition at each of its versions.
    texts: BTreeMap<(usize, u64), String>,
    states: Vec<State>,
    /// Positions that replies wait for.
    waiting: Vec<Position>,
    promises: Vec<Promise>,
}

/// The state after one batch.
#[derive(Clone)]
struct State {
    /// The versions of all partitions.
    versions: Vec<u64>,
    /// End of the batch in the journal.
    end: Position,
}

impl History {
    /// Notes the state that `rig` starts from.
    pub fn new(rig: &Rig) -> History {
        let states = vec![State { versions: rig.versions(), end: Position::ZERO }];
        let mut history = History { texts: BTreeMap::new(), states, waiting: Vec::new(), promises: Vec::new() };
        for id in rig.node.keyspace.ids() {
            history.note_text(rig, id.index());
        }
        history
    }

    /// Runs steps, starting with an empty node.
    pub fn of(sync: SyncMode, steps: &[Step]) -> (Rig, History) {
        let mut rig = Rig::new(sync);
        let mut history = History::new(&rig);
        for step in steps {
            history.step(&mut rig, step);
        }
        (rig, history)
    }

    fn note_text(&mut self, rig: &Rig, index: usize) {
        let partition = rig.node.keyspace.lock(base::PartitionId(index as u16));
        let key = (index, partition.version().0);
        let text = rig.dump_partition(&partition);
        if let Some(known) = self.texts.insert(key, text) {
            assert_eq!(known, self.texts[&key], "a version is one state");
        }
    }

    /// Runs one step, and notes the new state and what was acknowledged.
    pub fn step(&mut self, rig: &mut Rig, step: &Step) {
        let revealed = take(rig, step);
        self.note_batches(rig, step);
        if let Some(revealed) = revealed {
            if rig.node.journal.sync_mode() != SyncMode::Always {
                match rig.connection.settle(revealed) {
                    // It waits in memory for space, so nothing was acknowledged.
                    Ok(()) | Err(GateError::Journal(journal::Error::Full(_))) => {}
                    Err(other) => panic!("the disk takes it: {other}"),
                }
            }
            self.waiting.push(revealed);
        }
        self.note_promises(rig);
    }

    fn note_batches(&mut self, rig: &Rig, step: &Step) {
        let (mut state, after) = (self.states[self.states.len() - 1].clone(), rig.versions());
        let changed: Vec<usize> = (0..after.len()).filter(|index| state.versions[*index] != after[*index]).collect();
        for index in &changed {
            assert_eq!(state.versions[*index] + 1, after[*index], "one batch in a partition at a time: {step:?}");
            self.note_text(rig, *index);
            state.versions[*index] = after[*index];
            state.end = rig.node.keyspace.lock(base::PartitionId(*index as u16)).revealed;
            // Expired keys are removed with one batch for each partition, in their order. A command is one batch.
            if matches!(step, Step::Expire) {
                self.states.push(state.clone());
            }
        }
        if !changed.is_empty() && !matches!(step, Step::Expire) {
            self.states.push(state);
        }
    }

    fn note_promises(&mut self, rig: &Rig) {
        let settled = self.waiting.iter().copied().filter(|revealed| rig.node.is_settled(*revealed)).max();
        if let Some(state) = settled.and_then(|end| self.states.iter().rposition(|state| state.end <= end)) {
            self.promises.push(Promise { ops: rig.disk.trace_count(), state });
        }
        self.waiting.retain(|revealed| !rig.node.is_settled(*revealed));
    }

    /// The most partitions that one batch changed.
    pub fn partitions_changed_at_once(&self) -> usize {
        let changed = |pair: &[State]| pair[0].versions.iter().zip(&pair[1].versions).filter(|(a, b)| a != b).count();
        self.states.windows(2).map(changed).max().unwrap_or(0)
    }

    /// The number of the state acknowledged at operation `ops`.
    fn promised(&self, ops: usize) -> usize {
        self.promises.iter().filter(|promise| promise.ops <= ops).map(|promise| promise.state).max().unwrap_or(0)
    }

    /// Opens the disk after a crash at `cut`. Returns the node, or why its state is wrong: it must be one of the run's
    /// states and, if `is_promised`, not before the acknowledged one.
    pub fn after_crash(&self, disk: &SimDisk, cut: Cut, loss: Loss, is_promised: bool) -> Result<Rig, String> {
        let found = Rig::open(&disk.crash(cut, loss)).map_err(|error| format!("{cut:?} {loss:?}: refused: {error}"))?;
        let promised = if is_promised { self.promised(cut.ops) } else { 0 };
        match self.fault_in(&found, promised) {
            Some(fault) => Err(format!("{cut:?} {loss:?}: {fault}")),
            None => Ok(found),
        }
    }

    /// Why an opened node is not in one of the states from number `promised` on.
    pub fn fault_in(&self, found: &Rig, promised: usize) -> Option<String> {
        let versions = found.versions();
        let Some(state) = self.states.iter().rposition(|state| state.versions == versions) else {
            return Some(format!("no prefix of the batches gives versions {versions:?}"));
        };
        if state < promised {
            return Some(format!("state {state} of {promised} promised"));
        }
        found.node.keyspace.ids().find_map(|id| {
            let text = found.dump_partition(&found.node.keyspace.lock(id));
            let expected = &self.texts[&(id.index(), versions[id.index()])];
            (*expected != text).then(|| first_difference(expected, &text))
        })
    }
}

/// The first lines that differ.
pub fn first_difference(expected: &str, found: &str) -> String {
    let short = |line: &str| {
        if line.len() > 300 { format!("{}… {} bytes", &line[..300], line.len()) } else { line.to_owned() }
    };
    let (expected, found): (Vec<&str>, Vec<&str>) = (expected.lines().collect(), found.lines().collect());
    let missing = expected.iter().find(|line| !found.contains(line)).map_or("(nothing)", |line| line);
    let extra = found.iter().find(|line| !expected.contains(line)).map_or("(nothing)", |line| line);
    format!("\nexpected {}\nfound    {}", short(missing), short(extra))
}
