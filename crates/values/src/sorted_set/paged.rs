//! A sorted set in pages.
//!
//! ```text
//! scores   member ─► score:f64 little-endian
//! order    score member ─► nothing, or 1:u8 for minus zero
//! score    in `order`: its bits, big-endian, with the sign flipped, and all others too if it is negative; zero has no sign
//! head     that of `scores`                           in a checkpoint
//! ```
//! Invariant: `order` has each member of `scores`, with its score. While a conversion fills it, it may lack some.

use super::{Direction, Scored};
use crate::pages::{Load, Lost, NameMap, NameOrder, PageMap, Pager, Reach, ranks_between};
use base::{Reader, Truncated};
use smallvec::SmallVec;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

const SIGN: u64 = 1 << 63;

/// The paged form of a sorted set.
#[derive(Clone)]
pub struct Paged {
    /// The score of each member.
    pub scores: NameMap,
    /// The members in the order of their scores.
    pub order: PageMap,
}

fn key_of(&Scored { member, score }: &Scored<'_>) -> SmallVec<u8, 64> {
    // Adding zero turns -0 into 0.
    let bits = (score + 0.0).to_bits();
    let mut key = SmallVec::from((if bits & SIGN == 0 { bits | SIGN } else { !bits }).to_be_bytes());
    key.extend_from_slice_copy(member);
    key
}

/// Reads a key of `order`, or a bound between two.
fn read_key(key: &[u8]) -> Scored<'_> {
    let (bits, member) = key.split_first_chunk().expect("a page is read as it was written");
    let bits = u64::from_be_bytes(*bits);
    Scored { member, score: f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN }) }
}

/// Decodes an element of [`Paged::order`].
pub fn scored_of<'p>((key, value): (&'p [u8], &'p [u8])) -> Scored<'p> {
    if value.is_empty() { read_key(key) } else { Scored { score: -0.0, ..read_key(key) } }
}

fn read_score(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().expect("a page is read as it was written"))
}

impl Paged {
    /// An empty sorted set.
    pub fn new(pager: &Arc<Pager>, page_bytes_max: u32) -> Paged {
        Paged { scores: NameMap::new(pager, page_bytes_max), order: PageMap::new(pager, page_bytes_max) }
    }

    pub(crate) fn from_head(head: &mut Reader<'_>, [pages, order]: [PageMap; 2]) -> Result<Paged, Truncated> {
        Ok(Paged { scores: NameMap::from_head(head, pages)?, order })
    }

    pub(crate) fn len(&self) -> usize {
        self.scores.pages.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Paged>() + self.scores.pages.bytes() + self.order.bytes()
    }

    /// The lengths of all members.
    pub(crate) fn text_bytes(&self) -> usize {
        self.scores.text_bytes() - self.len() * size_of::<f64>()
    }

    pub(crate) fn visit<B>(
        &self,
        ranks: Range<usize>,
        direction: Direction,
        mut visit: impl FnMut(Scored<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        self.order.visit(ranks, direction == Direction::Descending, |element| visit(scored_of(element)))
    }

    /// The members in the order of [`Paged::scores`], from the rank `first` on, until `visit` breaks. Keeps only a few pages.
    pub fn visit_by_name<B>(
        &self,
        first: usize,
        mut visit: impl FnMut(Scored<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        self.scores.visit(first, |(member, score)| visit(Scored { member, score: read_score(score) }))
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.with_value(member, read_score)
    }

    /// Returns the old score.
    pub(crate) fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let old = self.remove_from_order(member);
        self.put_score(Scored { member, score });
        self.put_in_order(Scored { member, score });
        old
    }

    /// Gives each member its score, or removes it if that is `None`. Returns how many of them existed.
    ///
    /// Each map is changed in its own order, so that each page is read and written once.
    pub(crate) fn change_all<'m>(&mut self, members: impl Iterator<Item = (&'m [u8], Option<f64>)>) -> usize {
        let (mut moves, mut existing_count) = (Vec::new(), 0);
        let order = NameOrder::of(Some(&self.scores));
        let change = |(member, score): (&'m [u8], Option<f64>)| {
            if let Some(old) = self.score(member) {
                moves.push((Scored { member, score: old }, false));
                existing_count += 1;
            }
            moves.extend(score.map(|score| (Scored { member, score }, true)));
            match score {
                Some(score) => self.put_score(Scored { member, score }),
                None => _ = self.scores.remove(member),
            }
        };
        order.each(members, |(member, _)| member, change);
        moves.sort_by(|(one, _), (other, _)| one.order(other));
        for (scored, is_added) in moves {
            if is_added { self.put_in_order(scored) } else { _ = self.order.remove(&key_of(&scored)) }
        }
        existing_count
    }

    /// Adds different members to an empty set.
    pub(crate) fn fill(&mut self, mut members: Vec<Scored<'_>>) {
        members.sort_unstable_by(Scored::order);
        for scored in &members {
            self.put_in_order(*scored);
        }
        NameOrder::of(Some(&self.scores)).each(
            members.into_iter(),
            |scored| scored.member,
            |scored| self.put_score(scored),
        );
    }

    /// The first half of adding a member.
    pub fn put_score(&mut self, scored: Scored<'_>) {
        self.scores.set(scored.member, [&scored.score.to_le_bytes(), &[]]);
    }

    /// The second half of adding a member.
    pub fn put_in_order(&mut self, scored: Scored<'_>) {
        let sign: &[u8] = if scored.score.to_bits() == SIGN { &[1] } else { &[] };
        self.order.set(&key_of(&scored), [sign, &[]]);
    }

    /// Restores what one map has lost from the other.
    pub(crate) fn salvage(&mut self, lost: &[Lost]) {
        self.scores.salvage();
        let copy_if_lost = |scored: Scored<'_>| {
            let is_lost = lost[0].contains(&self.scores.key_of(scored.member)) || lost[1].contains(&key_of(&scored));
            is_lost.then(|| (scored.member.to_vec(), scored.score))
        };
        let mut copies = self.order.select(|element| copy_if_lost(scored_of(element)));
        copies.extend(self.scores.select(|(member, value)| copy_if_lost(Scored { member, score: read_score(value) })));
        for (member, score) in copies {
            self.set(&member, score);
        }
    }

    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        self.remove_from_order(member).inspect(|_| _ = self.scores.remove(member))
    }

    fn remove_from_order(&mut self, member: &[u8]) -> Option<f64> {
        self.score(member).inspect(|score| _ = self.order.remove(&key_of(&Scored { member, score: *score })))
    }

    /// The number of leading members that satisfy `is_before`. It is also called with prefixes of members.
    pub(crate) fn partition_point(&self, is_before: &dyn Fn(Scored<'_>) -> bool) -> usize {
        self.order.partition_point(|key| is_before(read_key(key)))
    }

    pub(crate) fn at(&self, rank: usize) -> Option<Scored<'_>> {
        self.order.at(rank).map(scored_of)
    }

    pub(crate) fn walk(&self, ranks: Range<usize>, direction: Direction) -> Box<dyn Iterator<Item = Scored<'_>> + '_> {
        Box::new(self.order.walk(ranks, direction == Direction::Descending).map(scored_of))
    }

    pub(crate) fn scan(&self, cursor: u64, count: usize, each: &mut dyn FnMut(Scored<'_>)) -> u64 {
        self.scores.scan(cursor, count, |(member, value)| each(Scored { member, score: read_score(value) }))
    }

    pub(crate) fn load(&self, reach: Reach<'_>, load: &mut Load<'_>) {
        let place = match reach {
            Reach::Ranked(member) => {
                let is_resident = self.scores.pages.load(self.scores.page_of(member), load);
                is_resident.then(|| self.score(member)).flatten().map(|score| Scored { member, score })
            }
            Reach::Scored(score, member) => Some(Scored { member, score }),
            Reach::Indexes(first, last) => return self.order.load_ranks(ranks_between(first, last, self.len()), load),
            _ => return self.scores.load(reach, load),
        };
        self.order.load(place.and_then(|place| self.order.page_of(&key_of(&place))), load);
    }
}
