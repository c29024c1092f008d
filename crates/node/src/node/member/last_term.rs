//! Tells a former leader which of its last writes were committed (ADR 0072).
//!
//! Its journal has them in the order of the log, so those that survive are a prefix. Once an entry of a later term is
//! committed, that prefix can no longer grow.
//!
//! Deliberately not here: discarding the other writes from the live state (`applier.rs`).

use super::{Cluster, LeaderEpoch};
use crate::node::Node;
use journal::{Journal, Position};
use replication::Recent;
use std::time::Duration;
use tokio::sync::OnceCell;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state of a leader when it stepped down.
pub(super) struct LastTerm {
    epoch: LeaderEpoch,
    term: u64,
    /// The entries up to this one end at `committed` or earlier.
    index: u64,
    committed: Position,
    /// The end of all its writes.
    end: Position,
    generation: u64,
    surviving_end: OnceCell<Option<Position>>,
}

/// What the log says about the writes of a term.
#[derive(Debug, PartialEq, Eq)]
enum Survival {
    Undecided,
    Before(Position),
    Unknown,
}

impl LastTerm {
    /// Call it when the partitions are closed, and before the epoch ends.
    pub(super) fn of(cluster: &Cluster, journal: &Journal) -> LastTerm {
        LastTerm {
            epoch: cluster.gate.leader_epoch(),
            term: journal.term(),
            // It is published only after the gate has learned of its entry.
            index: cluster.commit_index(),
            committed: cluster.gate.committed(),
            end: journal.effects_end(),
            generation: journal.generation(),
            surviving_end: OnceCell::new(),
        }
    }

    fn survival(&self, recent: &Recent) -> Survival {
        let last = recent.entries.iter().rfind(|entry| entry.term == self.term);
        let end = last.map_or(self.committed, |entry| entry.end.max(self.committed));
        // An entry that one leader has replaced, and the next one has sent back, is at another position.
        if self.index < recent.after || self.end < end {
            Survival::Unknown
        } else if recent.entries.last().is_some_and(|entry| self.term < entry.term) {
            Survival::Before(end)
        } else {
            Survival::Undecided
        }
    }

    async fn await_survival(&self, cluster: &Cluster, journal: &Journal) -> Option<Position> {
        loop {
            let recent = cluster.recent(self.index, self.term..=u64::MAX).await?;
            match self.survival(&recent) {
                _ if journal.generation() != self.generation => return None,
                Survival::Unknown => return None,
                Survival::Before(end) => return Some(end),
                // Every new leader writes a batch, which raises the versions.
                Survival::Undecided => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

impl Node {
    /// Waits for the outcome of the writes before `end`, which this node made as the leader in `epoch`. Those before the
    /// returned position are committed, and the others never will be. Returns `None` if the log cannot tell.
    ///
    /// Without a majority, it waits forever.
    pub async fn surviving_end(&self, epoch: LeaderEpoch, end: Position) -> Option<Position> {
        let cluster = self.cluster.as_ref()?;
        if end == Position::ZERO || self.settle(epoch, end).await.is_ok() {
            return Some(end);
        }
        let last = cluster.last_term.lock().clone().filter(|last| last.epoch == epoch)?;
        if end <= last.committed {
            return Some(end);
        }
        *last.surviving_end.get_or_init(|| last.await_survival(cluster, &self.journal)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replication::Entry;

    /// The leader of term 3 has written up to 900, and knows that entry 7, which ends at 500, is committed.
    fn survival(after: u64, terms_and_ends: &[(u64, u64)]) -> Survival {
        let at = Position::from_raw;
        let last = LastTerm {
            epoch: LeaderEpoch::after(1),
            term: 3,
            index: 7,
            committed: at(500),
            end: at(900),
            generation: 0,
            surviving_end: OnceCell::new(),
        };
        let entry = |(index, &(term, end))| Entry { index, term, start: at(end - 50), end: at(end) };
        last.survival(&Recent { after, entries: (after + 1..).zip(terms_and_ends).map(entry).collect() })
    }

    #[test]
    fn only_a_later_term_decides_which_writes_survive() {
        assert_eq!(survival(7, &[]), Survival::Undecided);
        assert_eq!(survival(7, &[(3, 600)]), Survival::Undecided);
        assert_eq!(survival(7, &[(4, 1000)]), Survival::Before(Position::from_raw(500)));
        assert_eq!(survival(7, &[(3, 600), (3, 700), (5, 1000)]), Survival::Before(Position::from_raw(700)));
    }

    #[test]
    fn missing_and_moved_entries_leave_the_outcome_unknown() {
        assert_eq!(survival(8, &[(4, 1000)]), Survival::Unknown);
        assert_eq!(survival(7, &[(3, 1100), (5, 1200)]), Survival::Unknown);
    }
}
