//! Finds the nearest vectors among the matches.
//!
//! An exact search measures every distance. An approximate one first compares the sketches of all partitions, and keeps the
//! *candidates* whose bounds allow a place. It then measures them, the most promising first, until no bound allows one any more.

use super::hits::Hits;
use super::{Parts, Scored};
use crate::error::Error;
use crate::guard::Guard;
use crate::index::{Index, Values, Vectors};
use crate::query::{Nearest, Target};
use crate::request::Request;
use crate::value::Rank;
use crate::vector::{Bounds, near_sketches};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A partition with fewer vectors is searched exactly.
const SKETCHED_COUNT_MIN: usize = 64;
/// The margin of the bounds with the default `EF_RUNTIME`, in standard deviations, and its growth each time that doubles.
const MARGIN: f32 = 1.25;
const MARGIN_PER_DOUBLING: f32 = 0.35;
const EFFORT_DEFAULT: f32 = 10.0;

/// A distance as an integer with the same order.
fn ordered(distance: f64) -> i64 {
    let bits = distance.to_bits() as i64;
    bits ^ ((bits >> 63) as u64 >> 1) as i64
}

/// Undoes [`ordered`].
fn distance_of(ordered_distance: i64) -> f64 {
    f64::from_bits(ordered(f64::from_bits(ordered_distance as u64)) as u64)
}

struct Candidate {
    /// The lower bound of its distance.
    lowest: f64,
    part: u32,
    document: u32,
    score: f64,
}

pub(super) struct Candidates {
    bounds: Bounds,
    list: Vec<Candidate>,
    count: usize,
    /// The `count` smallest upper bounds.
    highest: BinaryHeap<i64>,
    /// A buffer for the rows that pass the first test.
    near: Vec<(u32, u32)>,
}

fn vectors_of<'i>(index: &'i Index, target: &Target) -> &'i Vectors {
    let Values::Vectors(vectors) = &index.columns[target.field].values else { unreachable!("the field has vectors") };
    vectors
}

/// Offers the matches of one partition as hits, or as candidates.
pub(super) fn collect(
    request: &Request,
    nearest: Nearest,
    scored: &Scored<'_>,
    candidates: &mut Option<Candidates>,
    hits: &mut Hits,
    guard: &Guard<'_>,
) -> Result<(), Error> {
    let target = &request.query.targets[nearest.target];
    let vectors = vectors_of(scored.index, target);
    // The documents that were written during the search are few, and are measured under all locks.
    let is_worth = SKETCHED_COUNT_MIN <= vectors.rows.count()
        && (candidates.is_some()
            || hits.distance_max() == f64::INFINITY
            || SKETCHED_COUNT_MIN <= scored.documents.len());
    if let Some(effort) = nearest.effort.filter(|_| is_worth && !vectors.sketches.is_empty() && nearest.count != 0) {
        let margin = (MARGIN + MARGIN_PER_DOUBLING * (effort.max(1) as f32 / EFFORT_DEFAULT).log2()).max(0.5);
        let candidates =
            candidates.get_or_insert_with(|| Candidates::new(Bounds::new(&target.probe, margin), nearest.count));
        return candidates.add(vectors, scored, guard);
    }
    guard.spend(scored.documents.len() * target.probe.step_count())?;
    for (at, document) in scored.documents.iter().enumerate() {
        if let Some(distance) = vectors.distance(&target.probe, *document).filter(|distance| !hits.excludes(*distance))
        {
            hits.offer(scored.part, scored.index, *document, Rank::Number(distance), scored.score(at), guard)?;
        }
    }
    Ok(())
}

impl Candidates {
    fn new(bounds: Bounds, count: usize) -> Candidates {
        Candidates { bounds, list: Vec::new(), count, highest: BinaryHeap::new(), near: Vec::new() }
    }

    /// The distance within which there are probably enough candidates.
    fn distance_max(&self) -> f64 {
        self.highest
            .peek()
            .filter(|_| self.highest.len() == self.count)
            .map_or(f64::INFINITY, |highest| distance_of(*highest))
    }

    fn add(&mut self, vectors: &Vectors, scored: &Scored<'_>, guard: &Guard<'_>) -> Result<(), Error> {
        let listed: Vec<u32>;
        let rows = if vectors.rows.is_dense() {
            &scored.documents
                [..scored.documents.partition_point(|document| (*document as usize) < vectors.rows.count())]
        } else {
            listed =
                scored.documents.iter().flat_map(|document| vectors.rows.of(*document)).map(|row| row as u32).collect();
            &listed
        };
        guard.spend(2 * rows.len() * self.bounds.sketch.len())?;
        let mut distance_max = self.distance_max();
        let mut near = std::mem::take(&mut self.near);
        near_sketches(
            &self.bounds.sketch,
            &vectors.sketches,
            rows,
            self.bounds.bits_max(distance_max, vectors.norm_range),
            &mut near,
        );
        guard.hold(near.len() * size_of::<Candidate>())?;
        let document_of = |(row, _): &(u32, u32)| vectors.rows.document(*row as usize);
        for rows in near.chunk_by(|one, next| document_of(one) == document_of(next)) {
            let all_bounds =
                rows.iter().map(|(row, bit_count)| self.bounds.of(*bit_count, vectors.norms[*row as usize]));
            let [lowest, highest] =
                all_bounds.fold([f64::INFINITY; 2], |one, other| [one[0].min(other[0]), one[1].min(other[1])]);
            if distance_max < lowest {
                continue;
            }
            let document = document_of(&rows[0]);
            let at = if scored.scores.is_empty() {
                0
            } else {
                scored.documents.partition_point(|earlier| *earlier < document)
            };
            self.list.push(Candidate { lowest, part: scored.part as u32, document, score: scored.score(at) });
            if highest < distance_max {
                if self.highest.len() == self.count {
                    self.highest.pop();
                }
                self.highest.push(ordered(highest));
                distance_max = self.distance_max();
            }
        }
        near.clear();
        self.near = near;
        Ok(())
    }

    /// Offers the candidates as hits. Returns false if one has changed, because its bound may have excluded others.
    pub fn measure(
        self,
        request: &Request,
        parts: &mut dyn Parts,
        epochs: &[u64],
        hits: &mut Hits,
        guard: &Guard<'_>,
    ) -> Result<bool, Error> {
        let target = &request.query.targets[request.query.nearest.expect("only KNN has candidates").target];
        let distance_max = self.distance_max();
        let promising = self.list.iter().enumerate().filter(|(_, candidate)| candidate.lowest <= distance_max);
        let mut queue: BinaryHeap<_> =
            promising.map(|(at, candidate)| Reverse((ordered(candidate.lowest), at))).collect();
        let mut is_current = true;
        while let Some(Reverse((_, at))) = queue.pop()
            && let Candidate { lowest, part: number, document, score } = self.list[at]
            && lowest <= hits.distance_max()
            && is_current
        {
            guard.spend(target.probe.step_count())?;
            is_current = false;
            parts.visit(number as usize, &mut |part| {
                let index = part.index();
                is_current = index.epoch() == epochs[number as usize] && index.documents.is_live(document);
                let distance =
                    is_current.then(|| vectors_of(index, target).distance(&target.probe, document)).flatten();
                distance.map_or(Ok(()), |distance| {
                    hits.offer(number as usize, index, document, Rank::Number(distance), score, guard)
                })
            })?;
        }
        Ok(is_current)
    }
}
