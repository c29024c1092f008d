//! The best matches so far, by their ranks and then by their keys.

use crate::aggregate::Row;
use crate::error::Error;
use crate::guard::Guard;
use crate::index::Index;
use crate::request::Request;
use crate::value::{Rank, Value};
use std::cmp::Ordering;

/// A matching document.
pub(super) struct Hit {
    pub part: usize,
    pub document: u32,
    pub rank: Value,
    /// It has only the key and the score until `stamp` is set.
    pub row: Row,
    /// The stamp of the document when its row was read.
    pub stamp: Option<u32>,
    pub is_stale: bool,
    is_on_page: bool,
}

impl Hit {
    pub fn needs_row(&self) -> bool {
        self.is_on_page && self.stamp.is_none()
    }
}

pub(super) struct Hits {
    kept: Vec<Hit>,
    count_max: usize,
    is_descending: bool,
    is_nearest: bool,
    /// The rank and the key of the worst hit that is kept, once there have been enough.
    threshold: Option<(Value, Box<[u8]>)>,
}

impl Hits {
    pub fn new(request: &Request) -> Hits {
        let nearest = request.query.nearest;
        Hits {
            kept: Vec::new(),
            count_max: nearest.map_or(request.page.end, |nearest| nearest.count),
            is_descending: request.is_descending && nearest.is_none(),
            is_nearest: nearest.is_some(),
            threshold: None,
        }
    }

    /// In a search for the nearest vectors, the distance beyond which none is kept.
    pub fn distance_max(&self) -> f64 {
        if let Some((Value::Number(distance), _)) = self.threshold { distance } else { f64::INFINITY }
    }

    /// Whether a number ranks below all hits that are kept. This is the usual case, and much cheaper to test than an offer.
    #[inline(always)]
    pub fn excludes(&self, number: f64) -> bool {
        let Some((Value::Number(worst), _)) = self.threshold else { return false };
        if self.is_descending { number < worst } else { worst < number }
    }

    /// Keeps a document if it may be among the best.
    pub fn offer(
        &mut self,
        part: usize,
        index: &Index,
        document: u32,
        rank: Rank<'_>,
        score: f64,
        guard: &Guard<'_>,
    ) -> Result<(), Error> {
        let is_better = |(worst, key): &(Value, Box<[u8]>)| {
            rank.compare(worst.rank(), self.is_descending).then_with(|| index.documents.key(document).cmp(key)).is_lt()
        };
        if !self.threshold.as_ref().is_none_or(is_better) {
            return Ok(());
        }
        let distance = if let (true, Rank::Number(distance)) = (self.is_nearest, rank) { distance } else { 0.0 };
        let row = Row { key: index.documents.key(document).into(), score, distance, ..Row::default() };
        let hit = Hit { part, document, rank: rank.to_value(), row, stamp: None, is_stale: false, is_on_page: false };
        if self.threshold.is_none() {
            guard.hold(2 * (size_of::<Hit>() + hit.row.key.len() + hit.rank.bytes()))?;
        }
        self.kept.push(hit);
        let spare_count = if self.threshold.is_some() { self.count_max } else { 0 };
        if self.count_max.saturating_add(spare_count) <= self.kept.len() {
            self.keep_best();
        }
        Ok(())
    }

    /// Puts the hit of this position in its place, with the better ones before it.
    fn select(&mut self, position: usize) {
        let is_descending = self.is_descending;
        let compare = |one: &Hit, other: &Hit| -> Ordering {
            one.rank.rank().compare(other.rank.rank(), is_descending).then_with(|| one.row.key.cmp(&other.row.key))
        };
        self.kept.select_nth_unstable_by(position, compare);
    }

    fn keep_best(&mut self) {
        if let Some(last) = self.count_max.checked_sub(1).filter(|last| *last < self.kept.len()) {
            self.select(last);
            self.threshold = Some((self.kept[last].rank.clone(), self.kept[last].row.key.clone()));
        }
        self.kept.truncate(self.count_max);
    }

    /// The best hits, by partition.
    pub fn by_part(&mut self) -> &mut [Hit] {
        self.keep_best();
        self.kept.sort_unstable_by_key(|hit| hit.part);
        &mut self.kept
    }

    /// As [`Hits::by_part`]. All but the best `skipped_count` then need rows.
    pub fn page(&mut self, skipped_count: usize) -> &mut [Hit] {
        self.keep_best();
        if (1..self.kept.len()).contains(&skipped_count) {
            self.select(skipped_count);
        }
        for (position, hit) in self.kept.iter_mut().enumerate() {
            hit.is_on_page = skipped_count <= position;
        }
        self.by_part()
    }

    /// Removes the stale hits. Returns false if matches were discarded that could take their places.
    pub fn remove_stale(&mut self) -> bool {
        self.kept.retain(|hit| !hit.is_stale);
        self.threshold.is_none()
    }

    pub fn into_rows(self) -> Vec<Row> {
        self.kept.into_iter().filter(|hit| hit.is_on_page).map(|hit| hit.row).collect()
    }
}
