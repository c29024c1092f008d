//! Counts the live bytes of each journal segment: those that are still the location of a value. A merge uses this to choose
//! a segment. They are counted without compression, because a key does not know the stored size of its value.

use crate::location::{Location, segment_of};

/// Live bytes by segment, ascending. A segment without live bytes is left out and takes no memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveBytes(Vec<(u32, u64)>);

impl LiveBytes {
    /// The index of `segment`, or where it would be inserted.
    fn search(&self, segment: u32) -> Result<usize, usize> {
        self.0.binary_search_by_key(&segment, |(segment, _)| *segment)
    }

    /// Adds the bytes of a value with this location. Ignores locations that are not known.
    #[inline]
    pub fn add(&mut self, location: Location, bytes: u64) {
        if !location.is_known() || bytes == 0 {
            return;
        }
        let segment = segment_of(location);
        match self.0.last_mut() {
            // New values are in the last segment.
            Some((last, live)) if *last == segment => *live += bytes,
            _ => self.add_to(segment, bytes),
        }
    }

    /// Adds live bytes to a segment.
    pub fn add_to(&mut self, segment: u32, bytes: u64) {
        match self.search(segment) {
            Ok(at) => self.0[at].1 += bytes,
            Err(at) => self.0.insert(at, (segment, bytes)),
        }
    }

    /// Subtracts bytes that were added with the same location.
    #[inline]
    pub fn remove(&mut self, location: Location, bytes: u64) {
        if !location.is_known() || bytes == 0 {
            return;
        }
        let segment = segment_of(location);
        match self.0.last_mut() {
            Some((last, live)) if *last == segment && bytes < *live => *live -= bytes,
            _ => self.remove_before(segment, bytes),
        }
    }

    fn remove_before(&mut self, segment: u32, bytes: u64) {
        let at = self.search(segment).expect("a location must be counted in before it is counted out");
        let live = &mut self.0[at].1;
        assert!(bytes <= *live, "a location must be counted in before it is counted out");
        *live -= bytes;
        if *live == 0 {
            self.0.remove(at);
        }
    }

    /// Calls `each(segment, bytes)` for every segment with live bytes.
    pub fn each(&self, each: &mut impl FnMut(u32, u64)) {
        for (segment, bytes) in &self.0 {
            each(*segment, *bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use journal::Position;

    fn location(segment: u32) -> Location {
        Location(Position { segment: journal::SegmentId(segment), offset: 64 }.pack())
    }

    #[test]
    fn what_is_added_and_removed_in_any_order_balances() {
        let mut live = LiveBytes::default();
        for segment in [5, 3, 9, 3] {
            live.add(location(segment), 10);
        }
        live.remove(location(5), 10);
        live.add(Location::PENDING, 99);
        let mut seen = Vec::new();
        live.each(&mut |segment, bytes| seen.push((segment, bytes)));
        assert_eq!(seen, [(3, 20), (9, 10)]);
        live.remove(location(3), 20);
        live.remove(location(9), 10);
        live.add(location(1), 1);
        live.each(&mut |segment, bytes| assert_eq!((segment, bytes), (1, 1)));
    }

    #[test]
    fn far_apart_segments_take_no_memory_between_them() {
        let mut live = LiveBytes::default();
        for segment in [journal::SegmentId::MAX.0, 1] {
            live.add(location(segment), 10);
        }
        assert!(live.0.capacity() < 16);
    }
}
