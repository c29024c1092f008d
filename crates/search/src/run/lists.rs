//! Operations on ascending lists of documents.

use std::ops::Range;

/// Two lists are merged step by step unless one is this many times as long as the other.
const GALLOP_RATIO: usize = 8;

/// The number of leading items for which `is_before` holds. It takes time in the logarithm of that number.
#[inline]
fn gallop<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    let mut end = 1;
    while end < items.len() && is_before(&items[end]) {
        end *= 2;
    }
    end / 2 + items[end / 2..end.min(items.len())].partition_point(is_before)
}

/// Calls `each` with every item whose document is among `documents`, and with its position there.
#[inline]
pub(super) fn each_common<T: Copy>(
    items: &[T],
    document_of: impl Fn(T) -> u32,
    documents: &[u32],
    mut each: impl FnMut(usize, T),
) {
    let is_uneven = GALLOP_RATIO * items.len().min(documents.len()) < items.len().max(documents.len());
    let (mut item_at, mut at) = (0, 0);
    while let (Some(item), Some(wanted)) = (items.get(item_at), documents.get(at)) {
        let document = document_of(*item);
        if document == *wanted {
            each(at, *item);
        }
        if is_uneven && document < *wanted {
            item_at += gallop(&items[item_at..], |item| document_of(*item) < *wanted);
        } else if is_uneven && *wanted < document {
            at += gallop(&documents[at..], |earlier| *earlier < document);
        } else {
            item_at += usize::from(document <= *wanted);
            at += usize::from(*wanted <= document);
        }
    }
}

/// The documents of `all` that are not in `others`.
pub(super) fn difference(mut all: Vec<u32>, others: &[u32]) -> Vec<u32> {
    let mut others = others.iter().peekable();
    all.retain(|document| {
        while others.next_if(|other| *other < document).is_some() {}
        others.peek() != Some(&document)
    });
    all
}

/// A set of documents in a range, which can be added in any order.
pub(super) struct Marks {
    first: u32,
    words: Vec<u64>,
}

impl Marks {
    pub fn new(range: &Range<u32>) -> Marks {
        Marks { first: range.start, words: vec![0; range.len().div_ceil(64)] }
    }

    #[inline]
    pub fn add(&mut self, document: u32) {
        let bit = document - self.first;
        self.words[bit as usize / 64] |= 1 << (bit % 64);
    }

    pub fn into_list(self) -> Vec<u32> {
        let mut list = Vec::with_capacity(self.words.iter().map(|word| word.count_ones() as usize).sum());
        for (index, mut word) in self.words.into_iter().enumerate() {
            while word != 0 {
                list.push(self.first + 64 * index as u32 + word.trailing_zeros());
                word &= word - 1;
            }
        }
        list
    }
}
