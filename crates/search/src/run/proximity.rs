//! Tests `SLOP` and `INORDER`. As in Redis, the positions of the words run on from one field to the next.

use super::matching::Matcher;
use crate::error::Error;
use crate::query::{Node, Proximity};

impl Matcher<'_> {
    /// Those of `documents` in which the words of an intersection's children are near enough.
    pub(super) fn keep_near(
        &self,
        children: &[Node],
        proximity: Proximity,
        documents: Vec<u32>,
    ) -> Result<Vec<u32>, Error> {
        let Some(text) = self.text() else { return Ok(documents) };
        let mut near = Vec::new();
        for document in documents {
            let occurrences: Vec<_> = text.occurrences(document).collect();
            let mut lists = Vec::new();
            for child in children {
                let mut positions = Vec::new();
                self.add_positions(child, &occurrences, &mut positions)?;
                positions.sort_unstable();
                // A child such as a range has no position.
                lists.extend((!positions.is_empty()).then_some(positions));
            }
            self.guard.spend(lists.len() * lists.iter().map(Vec::len).sum::<usize>())?;
            if are_near(&lists, proximity) {
                near.push(document);
            }
        }
        Ok(near)
    }

    fn add_positions(
        &self,
        node: &Node,
        occurrences: &[(u32, u32, u32)],
        positions: &mut Vec<u32>,
    ) -> Result<(), Error> {
        match node {
            Node::Word(word) => {
                for (id, filter) in self.word_ids(*word) {
                    self.guard.spend(occurrences.len())?;
                    let found =
                        occurrences.iter().filter(|(word, field, _)| *word == id && filter.fields >> field & 1 == 1);
                    positions.extend(found.map(|(.., position)| position));
                }
                Ok(())
            }
            Node::Phrase(words) => {
                words.clone().try_for_each(|word| self.add_positions(&Node::Word(word), occurrences, positions))
            }
            Node::And(children, _) | Node::Or(children) => {
                children.iter().try_for_each(|child| self.add_positions(child, occurrences, positions))
            }
            Node::Weighted(_, child) => self.add_positions(child, occurrences, positions),
            _ => Ok(()),
        }
    }
}

/// Whether one position from each list can be chosen with few enough others between them.
fn are_near(lists: &[Vec<u32>], Proximity { slop, is_ordered }: Proximity) -> bool {
    let Some((first, others)) = lists.split_first() else { return true };
    let span_max = slop.map_or(u32::MAX, |slop| slop.saturating_add(others.len() as u32));
    let next_from = |list: &Vec<u32>, from: u32| list.get(list.partition_point(|position| *position < from)).copied();
    let begins_span = |start: &u32| {
        let end = if is_ordered {
            others.iter().try_fold(*start, |last, list| next_from(list, last.saturating_add(1)))
        } else {
            lists.iter().try_fold(*start, |end, list| Some(end.max(next_from(list, *start)?)))
        };
        end.is_some_and(|end| end - start <= span_max)
    };
    if is_ordered { first.iter().any(begins_span) } else { lists.iter().flatten().any(begins_span) }
}
