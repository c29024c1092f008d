//! Runs a request on the indexes of all partitions.
//!
//! ```text
//! advance:   drop stale hits ─► bind, count ─► match, score, collect ─► measure candidates ─► read the rows
//! ```
//! A [`Search`] is incremental. Each [`Search::advance`] visits the partitions one by one, and only evaluates the documents that
//! are new since its last visit. So the caller can do most of the work while it holds one lock at a time, and then advance once
//! more under all locks. That result is the same as if nothing had been done before.
//!
//! A search keeps only the best hits. If one of them has changed, a discarded one might take its place, so it starts again.
//!
//! Deliberately not here: exact statistics. Each partition is counted at its first visit, so concurrent writes can shift the
//! scores a little.

mod binding;
mod hits;
mod lists;
mod matching;
mod nearest;
mod proximity;
mod scoring;

use crate::aggregate::Row;
use crate::document::Document;
use crate::error::Error;
use crate::guard::Guard;
use crate::index::{Index, Values};
use crate::request::{Request, Source};
use crate::value::{Rank, Value};
use binding::Binding;
use hits::{Hit, Hits};
use matching::Matcher;
use nearest::Candidates;
use std::sync::Arc;

pub use scoring::Statistics;

/// The work after which a brief attempt pauses, in the steps of a [`Guard`]. That is about 0.1 ms.
const BRIEF_STEPS_MAX: usize = 60_000;
/// About the work of finding a document.
const READ_STEP_COUNT: usize = 200;
/// The most documents that are read in one visit.
const READS_PER_VISIT: usize = 64;

/// One partition.
pub trait Part {
    /// Its part of the index.
    fn index(&self) -> &Index;

    /// The same, for the orders that searches keep.
    fn index_mut(&mut self) -> &mut Index;

    /// Whether reading a key needs no disk.
    fn is_in_memory(&self, key: &[u8]) -> bool;

    /// Calls `read` with the document of a key, unless that has been deleted.
    fn read(&self, key: &[u8], read: &mut dyn FnMut(Document<'_>)) -> Result<(), Error>;
}

/// All partitions of a shard.
pub trait Parts {
    /// How many there are.
    fn count(&self) -> usize;

    /// Calls `visit` with a partition, unless that lacks the index.
    fn visit(&mut self, number: usize, visit: &mut dyn FnMut(&mut dyn Part) -> Result<(), Error>) -> Result<(), Error>;
}

/// What a search knows of one partition.
#[derive(Default)]
struct Visited {
    binding: Binding,
    is_counted: bool,
    /// The documents below this number have been evaluated.
    end: u32,
    matches: Vec<u32>,
    /// The epoch of those numbers, and the clock at which all hits were current.
    epoch: u64,
    clock: u32,
}

/// A request in progress.
pub struct Search {
    request: Arc<Request>,
    statistics: Statistics,
    visited: Vec<Visited>,
    hits: Hits,
    candidates: Option<Candidates>,
    /// The hits before this position need no rows.
    skipped_count: usize,
}

/// The rows that one shard has found.
#[derive(Debug, Default)]
pub struct Found {
    /// All matching documents.
    pub(crate) total_count: u64,
    /// The best ones that it has left out, because they precede the page.
    pub(crate) skipped_count: usize,
    /// In no particular order.
    pub(crate) rows: Vec<Row>,
}

impl Search {
    /// A search of a whole database.
    pub fn new(request: Arc<Request>) -> Search {
        let is_nearest = request.query.nearest.is_some();
        Search {
            statistics: Statistics::new(request.query.words.len()),
            visited: Vec::new(),
            hits: Hits::new(&request),
            candidates: None,
            skipped_count: if is_nearest { 0 } else { request.page.start },
            request,
        }
    }

    /// A search of one shard among several. Its scores use the `statistics` of all, if they are known.
    pub fn of_shard(request: Arc<Request>, statistics: Option<Statistics>) -> Search {
        let search = Search::new(request);
        Search { statistics: statistics.unwrap_or(search.statistics), skipped_count: 0, ..search }
    }

    /// Brings the statistics up to date. Returns false if `is_brief`, and that would take long.
    pub fn count(&mut self, parts: &mut dyn Parts, guard: &Guard<'_>, is_brief: bool) -> Result<bool, Error> {
        self.visited.resize_with(parts.count(), Visited::default);
        if !self.request.needs_statistics() || self.statistics.is_complete {
            return Ok(true);
        }
        for (number, visited) in self.visited.iter_mut().enumerate().filter(|(_, visited)| !visited.is_counted) {
            if is_brief && BRIEF_STEPS_MAX < guard.step_count() {
                return Ok(false);
            }
            parts.visit(number, &mut |part| {
                visited.binding.update(&self.request.query, part.index_mut(), guard)?;
                self.statistics.add(part.index(), &visited.binding, guard)
            })?;
            visited.is_counted = true;
        }
        self.statistics.complete(self.request.scorer);
        Ok(true)
    }

    /// Brings the result up to date. Returns false if it is incomplete: if `is_brief`, and that would take long or read the disk, or
    /// if documents have changed meanwhile.
    pub fn advance(&mut self, parts: &mut dyn Parts, guard: &Guard<'_>, is_brief: bool) -> Result<bool, Error> {
        if !self.count(parts, guard, is_brief)? {
            return Ok(false);
        }
        self.drop_stale_hits(parts)?;
        let is_paused = || is_brief && BRIEF_STEPS_MAX < guard.step_count();
        let mut is_complete = true;
        for number in 0..self.visited.len() {
            parts.visit(number, &mut |part| {
                is_complete = self.evaluate(number, part, guard, is_brief)?;
                Ok(())
            })?;
            if !is_complete || is_paused() {
                return Ok(false);
            }
        }
        if let Some(candidates) = self.candidates.take() {
            let epochs: Vec<u64> = self.visited.iter().map(|visited| visited.epoch).collect();
            if !candidates.measure(&self.request, parts, &epochs, &mut self.hits, guard)? {
                self.restart();
                return Ok(false);
            }
        }
        let request = &self.request;
        for hits in self.hits.page(self.skipped_count).chunk_by_mut(|one, next| one.part == next.part) {
            let epoch = self.visited[hits[0].part].epoch;
            for hits in hits.chunks_mut(READS_PER_VISIT).filter(|hits| hits.iter().any(Hit::needs_row)) {
                parts.visit(hits[0].part, &mut |part| {
                    let is_quick = |hit: &Hit| !request.reads_documents() || part.is_in_memory(&hit.row.key);
                    is_complete = part.index().epoch() == epoch
                        && (!is_brief || hits.iter().filter(|hit| hit.needs_row()).all(is_quick));
                    let mut wanted = hits.iter_mut().filter(|hit| is_complete && hit.needs_row());
                    wanted.try_for_each(|hit| read_row(request, part, hit, guard))
                })?;
                if !is_complete || is_paused() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// The statistics, after [`Search::count`].
    pub fn into_statistics(self) -> Statistics {
        self.statistics
    }

    /// The result, after a complete [`Search::advance`] during which no document could change.
    pub fn into_found(self) -> Found {
        let total_count = self.visited.iter().map(|visited| visited.matches.len() as u64).sum();
        Found { total_count, skipped_count: self.skipped_count, rows: self.hits.into_rows() }
    }

    fn restart(&mut self) {
        for visited in &mut self.visited {
            (visited.end, visited.matches) = (0, Vec::new());
        }
        (self.hits, self.candidates) = (Hits::new(&self.request), None);
    }

    /// Forgets the documents that were hidden since the last visit, and the rows whose keys were written.
    fn drop_stale_hits(&mut self, parts: &mut dyn Parts) -> Result<(), Error> {
        if self.visited.iter().all(|visited| visited.end == 0) {
            return Ok(());
        }
        let mut has_lost_hits = false;
        let mut all_hits = self.hits.by_part();
        for (number, visited) in self.visited.iter_mut().enumerate() {
            let count = all_hits.partition_point(|hit| hit.part == number);
            let hits = all_hits.split_off_mut(..count).expect("it is a position of the slice");
            parts.visit(number, &mut |part| {
                let documents = &part.index().documents;
                let is_renumbered = std::mem::replace(&mut visited.epoch, part.index().epoch()) != visited.epoch;
                if std::mem::replace(&mut visited.clock, documents.clock()) == visited.clock && !is_renumbered {
                    return Ok(());
                }
                has_lost_hits |= is_renumbered && self.candidates.is_some();
                visited.end = if is_renumbered { 0 } else { visited.end };
                visited.matches.retain(|document| !is_renumbered && documents.is_live(*document));
                for hit in hits.iter_mut() {
                    hit.is_stale = is_renumbered || !documents.is_live(hit.document);
                    hit.stamp = hit.stamp.filter(|stamp| !hit.is_stale && *stamp == documents.stamp(hit.document));
                    has_lost_hits |= hit.is_stale;
                }
                Ok(())
            })?;
        }
        if has_lost_hits && (self.candidates.is_some() || !self.hits.remove_stale()) {
            self.restart();
        }
        Ok(())
    }

    /// Collects the new matches of one partition. Returns false if it has left them for a later attempt.
    fn evaluate(
        &mut self,
        number: usize,
        part: &mut dyn Part,
        guard: &Guard<'_>,
        is_brief: bool,
    ) -> Result<bool, Error> {
        let (request, visited) = (&*self.request, &mut self.visited[number]);
        if visited.end == 0 {
            (visited.epoch, visited.clock) = (part.index().epoch(), part.index().documents.clock());
        }
        if visited.epoch != part.index().epoch() || visited.end == part.index().documents.end() {
            return Ok(visited.epoch == part.index().epoch());
        }
        visited.binding.update(&request.query, part.index_mut(), guard)?;
        let (index, part) = (part.index(), &*part);
        let documents = visited.end..index.documents.end();
        let matcher = Matcher { query: &request.query, index, binding: &visited.binding, documents, guard };
        let matches = matcher.matching(&request.query.root, None)?;
        let scores = if request.needs_scores() {
            self.statistics.score(&matcher, request.scorer, &matches)?
        } else {
            Vec::new()
        };
        let scored = Scored { part: number, index, documents: &matches, scores: &scores };
        if let Some(nearest) = request.query.nearest {
            nearest::collect(request, nearest, &scored, &mut self.candidates, &mut self.hits, guard)?;
        } else if !request.page.is_empty() {
            let is_quick = |document: &u32| part.is_in_memory(index.documents.key(*document));
            if is_brief && request.order.reads_document() && !matches.iter().all(is_quick) {
                return Ok(false);
            }
            collect(request, part, &scored, &mut self.hits, guard)?;
        }
        visited.end = index.documents.end();
        if visited.matches.is_empty() {
            visited.matches = matches;
        } else {
            visited.matches.extend(matches);
        }
        Ok(true)
    }
}

/// The matches in one partition, with their scores if those are needed.
struct Scored<'a> {
    part: usize,
    index: &'a Index,
    documents: &'a [u32],
    scores: &'a [f64],
}

impl Scored<'_> {
    #[inline]
    fn score(&self, at: usize) -> f64 {
        self.scores.get(at).copied().unwrap_or(0.0)
    }
}

impl Request {
    fn reads_documents(&self) -> bool {
        let reads_rank = self.query.nearest.is_some() && self.order.reads_document();
        self.all_fields.is_some() || reads_rank || self.sources.iter().any(Source::reads_document)
    }
}

fn collect(
    request: &Request,
    part: &dyn Part,
    scored: &Scored<'_>,
    hits: &mut Hits,
    guard: &Guard<'_>,
) -> Result<(), Error> {
    guard.spend(scored.documents.len())?;
    for (at, document) in scored.documents.iter().copied().enumerate() {
        let score = scored.score(at);
        let mut value = Value::Absent;
        let rank = match &request.order {
            Source::Score if hits.excludes(score) => continue,
            Source::Score => Rank::Number(score),
            Source::Column(field) => scored.index.rank(*field, document),
            Source::None => Rank::Missing,
            source => {
                guard.spend(READ_STEP_COUNT)?;
                let mut read = |content: Option<Document<'_>>| {
                    value = value_of(request, source, scored.index, document, score, content);
                };
                if source.reads_document() {
                    part.read(scored.index.documents.key(document), &mut |content| read(Some(content)))?;
                } else {
                    read(None);
                }
                value.rank()
            }
        };
        hits.offer(scored.part, scored.index, document, rank, score, guard)?;
    }
    Ok(())
}

/// One value of a document. `content` is needed only if the source reads it.
fn value_of(
    request: &Request,
    source: &Source,
    index: &Index,
    document: u32,
    score: f64,
    content: Option<Document<'_>>,
) -> Value {
    let stored = |selector, form| content.map_or(Value::Absent, |content| content.value(selector, form));
    match source {
        Source::None => Value::Absent,
        Source::Key => Value::text(index.documents.key(document)),
        Source::Score => Value::Number(score),
        Source::Distance(target) => {
            let target = &request.query.targets[*target];
            let Values::Vectors(vectors) = &index.columns[target.field].values else {
                unreachable!("a target is of a VECTOR field")
            };
            vectors.distance(&target.probe, document).map_or(Value::Absent, Value::Number)
        }
        Source::Column(field) => index.rank(*field, document).to_value(),
        Source::Field(field, form) => stored(&request.definition.fields[*field].selector, *form),
        Source::Other(selector, form) => stored(selector, *form),
    }
}

fn read_row(request: &Request, part: &dyn Part, hit: &mut Hit, guard: &Guard<'_>) -> Result<(), Error> {
    let index = part.index();
    let (document, row) = (hit.document, &mut hit.row);
    let mut fill = |content: Option<Document<'_>>| {
        let value = |source| value_of(request, source, index, document, row.score, content);
        row.rank = if request.query.nearest.is_some() { value(&request.order) } else { hit.rank.clone() };
        row.values.clear();
        for source in &request.sources {
            guard.hold(row.values.push_mut(value(source)).bytes())?;
        }
        row.fields.clear();
        let mut held = Ok(());
        if let (Some(content), Some(form)) = (content, request.all_fields) {
            content.each_value(form, &mut |name, value| {
                held = guard.hold(64 + name.len() + value.len()).map(|()| row.fields.push((name.into(), value.into())));
                held.is_ok()
            });
        }
        held
    };
    let mut filled = None;
    if request.reads_documents() {
        guard.spend(READ_STEP_COUNT)?;
        part.read(index.documents.key(document), &mut |content| filled = Some(fill(Some(content))))?;
    }
    // Without all locks, the key may be gone. The last attempt then finds its document hidden.
    filled.unwrap_or_else(|| fill(None))?;
    hit.stamp = Some(index.documents.stamp(document));
    Ok(())
}

#[cfg(test)]
mod tests;
