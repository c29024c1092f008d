//! The set data type: unique members in no particular order.
//!
//! A set has three forms that behave alike. A set of integers is `ints`, sorted and as narrow as possible. A small set
//! of anything else is `packed`: one byte vector, searched from the front. A larger one is `large`, a table. `ints` and
//! `packed` share one vector, whose first byte says which of them it is, so that a set is no larger than a vector. When memory is
//! short, a large set is paged.
//!
//! Invariants: members are unique; `bytes` counts the bytes allocated.
//!
//! Not done, and why: a set that shrinks does not return to a smaller form. A set that hovers around a limit would be
//! rebuilt each time. When its image is read the next time, it has the smallest form.

mod image;
mod ints;
mod large;
mod packed;
mod slot;
#[cfg(test)]
mod tests;

use crate::pages::NameMap;
use crate::table::Within;
use base::number::{NumberText, format_i64, parse_i64};
use ints::Ints;
use large::Large;
use std::fmt;
use std::ops::{ControlFlow, Deref};

/// Most members of a set of integers in its sorted form.
pub const INTS_COUNT_MAX: usize = 512;
/// Most members of a packed set.
pub const PACKED_COUNT_MAX: usize = 128;
/// Longest member of a packed set.
pub const MEMBER_PACKED_BYTES_MAX: usize = 64;

/// A set of unique members.
pub struct Set {
    form: Form,
}

enum Form {
    /// `ints`, or `packed` if the first byte is its mark. No bytes at all are an empty set of integers.
    Small(Vec<u8>),
    Large(Box<Large>),
    /// Each member is a name without a value.
    Paged(Box<NameMap>),
}

const _: () = assert!(size_of::<Set>() == size_of::<Vec<u8>>(), "a set must be no larger than a string");

/// The form of a set, for OBJECT ENCODING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetForm {
    /// Sorted integers.
    Ints,
    /// Members side by side.
    Packed,
    /// A table, or pages.
    Large,
}

/// A member of a set. Dereferences to its bytes.
pub enum Member<'a> {
    /// In memory.
    Bytes(&'a [u8]),
    /// Stored as a number. This is its text.
    Number(NumberText),
    /// In a slot: the bytes, and how many.
    Short([u8; 8], u8),
}

impl Deref for Member<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Member::Bytes(bytes) => bytes,
            Member::Number(text) => text.as_bytes(),
            Member::Short(bytes, count) => &bytes[..usize::from(*count)],
        }
    }
}

impl AsRef<[u8]> for Member<'_> {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

enum View<'a> {
    Ints(Ints<'a>),
    Packed(&'a [u8]),
    Large(&'a Large),
    Paged(&'a NameMap),
}

fn is_packed(bytes: &[u8]) -> bool {
    bytes.first() == Some(&packed::MARK)
}

impl Set {
    /// Where its members are, for prefetching.
    #[inline]
    pub(crate) fn within(&self) -> Within<'_> {
        match &self.form {
            Form::Small(bytes) => Within::Bytes(bytes),
            Form::Large(large) => Within::Table(large.table()),
            Form::Paged(_) => Within::Elsewhere,
        }
    }

    /// An empty set; allocates nothing.
    pub fn new() -> Self {
        Set { form: Form::Small(Vec::new()) }
    }

    #[inline]
    fn view(&self) -> View<'_> {
        match &self.form {
            Form::Small(bytes) if is_packed(bytes) => View::Packed(bytes),
            Form::Small(bytes) => View::Ints(Ints::new(bytes)),
            Form::Large(large) => View::Large(large),
            Form::Paged(paged) => View::Paged(paged),
        }
    }

    /// A set in pages.
    pub fn of_pages(paged: NameMap) -> Self {
        Self { form: Form::Paged(Box::new(paged)) }
    }

    /// A copy, if it is small or paged.
    pub(crate) fn cheap_copy(&self) -> Option<Self> {
        match &self.form {
            Form::Small(bytes) => Some(Self { form: Form::Small(bytes.clone()) }),
            Form::Large(_) => None,
            Form::Paged(paged) => Some(Self { form: Form::Paged(paged.clone()) }),
        }
    }

    /// Its paged form, if it has that.
    pub fn paged(&self) -> Option<&NameMap> {
        if let Form::Paged(paged) = &self.form { Some(paged) } else { None }
    }

    pub(crate) fn paged_mut(&mut self) -> Option<&mut NameMap> {
        if let Form::Paged(paged) = &mut self.form { Some(paged) } else { None }
    }

    /// Whether it is in pages.
    pub fn is_paged(&self) -> bool {
        self.paged().is_some()
    }

    /// The member with this index in [`Set::iter`]. That takes constant time only in a paged set.
    pub fn nth(&self, index: usize) -> Option<Member<'_>> {
        match self.paged() {
            Some(paged) => paged.at(index).map(|(member, _)| Member::Bytes(member)),
            None => self.iter().nth(index),
        }
    }

    /// The bytes that it would take if all its pages were resident: a measure of the work to read all of it.
    pub fn expanded_bytes(&self) -> usize {
        self.bytes() + self.paged().map_or(0, |paged| paged.pages.data_bytes())
    }

    /// The present form.
    pub fn form(&self) -> SetForm {
        match self.view() {
            View::Ints(_) => SetForm::Ints,
            View::Packed(_) => SetForm::Packed,
            View::Large(_) | View::Paged(_) => SetForm::Large,
        }
    }

    /// Number of members.
    #[inline]
    pub fn len(&self) -> usize {
        match self.view() {
            View::Ints(ints) => ints.len(),
            View::Packed(bytes) => packed::len(bytes),
            View::Large(large) => large.len(),
            View::Paged(paged) => paged.pages.len(),
        }
    }

    /// Whether there are no members.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes, without the allocator's own overhead, and without pages.
    ///
    /// # Cost
    /// Constant: each change updates the number. For a large set the table is exact to a thousandth of its slots.
    #[inline]
    pub fn bytes(&self) -> usize {
        match &self.form {
            Form::Small(bytes) => bytes.capacity(),
            Form::Large(large) => large.bytes(),
            Form::Paged(paged) => size_of::<NameMap>() + paged.pages.bytes(),
        }
    }

    /// Whether `member` is in the set.
    ///
    /// # Cost
    /// Nine comparisons of integers, or a search in at most 128 members, or two to three cache lines. No allocation.
    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self.view() {
            View::Ints(ints) => parse_i64(member).is_some_and(|number| ints.rank(number).is_ok()),
            View::Packed(bytes) => packed::contains(bytes, member),
            View::Large(large) => large.contains(member),
            View::Paged(paged) => paged.with_value(member, |_| {}).is_some(),
        }
    }

    /// Adds a member. Returns whether it is new.
    ///
    /// # Cost
    /// As [`Set::contains`], and an allocation if the capacity does not fit. The call that crosses a limit of a form
    /// moves all members, 512 at most.
    ///
    /// # Panics
    /// When the member is 4 GiB or longer. Callers refuse such lengths earlier.
    pub fn add(&mut self, member: &[u8]) -> bool {
        match &mut self.form {
            Form::Small(bytes) if is_packed(bytes) => {
                if packed::contains(bytes, member) {
                    return false;
                }
                if packed::push(bytes, member) {
                    return true;
                }
            }
            Form::Small(bytes) => match parse_i64(member) {
                Some(number) => {
                    if let Some(is_new) = ints::insert(bytes, number) {
                        return is_new;
                    }
                }
                None => {
                    if pack(bytes, member) {
                        return true;
                    }
                }
            },
            Form::Large(large) => return large.add(member),
            Form::Paged(paged) => return paged.set(member, [&[], &[]]),
        }
        self.enlarge().add(member)
    }

    /// The large form. Converts the set if it has another.
    fn enlarge(&mut self) -> &mut Large {
        if let Form::Small(_) = self.form {
            let mut large = Box::<Large>::default();
            for member in self.iter() {
                let is_new = large.add(&member);
                assert!(is_new, "members are unique in a small set");
            }
            self.form = Form::Large(large);
        }
        match &mut self.form {
            Form::Large(large) => large,
            Form::Small(_) | Form::Paged(_) => unreachable!("the form was just made large"),
        }
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match &mut self.form {
            Form::Small(bytes) if is_packed(bytes) => packed::remove(bytes, member),
            Form::Small(bytes) => parse_i64(member).is_some_and(|number| ints::remove(bytes, number)),
            Form::Large(large) => large.remove(member),
            Form::Paged(paged) => paged.remove(member),
        }
    }

    /// All members. Integers ascend, packed members are in the order in which they were added, those of a large set in
    /// no particular order.
    pub fn iter(&self) -> impl Iterator<Item = Member<'_>> {
        match self.view() {
            View::Ints(ints) => Members::Ints(ints, 0),
            View::Packed(bytes) => Members::Packed(packed::members(bytes)),
            View::Large(large) => Members::Large(large.members()),
            View::Paged(paged) => Members::Paged(Box::new(paged.iter())),
        }
    }

    /// As [`Set::iter`] from the member with the index `first`, until `visit` breaks. A paged set reads no earlier page, and
    /// keeps only a few.
    pub fn visit<B>(&self, first: usize, mut visit: impl FnMut(&[u8]) -> ControlFlow<B>) -> ControlFlow<B> {
        match self.paged() {
            Some(paged) => paged.visit(first, |(member, _)| visit(member)),
            None => self.iter().skip(first).try_for_each(|member| visit(&member)),
        }
    }

    /// As [`Set::visit`], for all members.
    pub fn each(&self, mut each: impl FnMut(&[u8])) {
        let _ = self.visit::<()>(0, |member| {
            each(member);
            ControlFlow::Continue(())
        });
    }

    /// Calls `each` with all members, in the order of a scan. A paged set keeps only a few pages.
    pub fn scan_all(&self, mut each: impl FnMut(&[u8])) {
        if self.is_paged() { self.each(each) } else { _ = self.scan(0, usize::MAX, |member| each(&member)) }
    }

    /// One step of a scan: calls `each` with about `count` members and returns the next cursor. 0 starts and ends a
    /// scan. A paged set returns a few megabytes at most, whatever the count.
    ///
    /// A member that exists from the first call to the last is visited at least once. A small set is visited whole in
    /// one step, whatever the cursor, so this holds even if the form changes.
    pub fn scan(&self, cursor: u64, count: usize, mut each: impl FnMut(Member<'_>)) -> u64 {
        match self.view() {
            View::Ints(_) | View::Packed(_) => {
                self.iter().for_each(each);
                0
            }
            View::Large(large) => large.scan(cursor, count, each),
            View::Paged(paged) => paged.scan(cursor, count, |(member, _)| each(Member::Bytes(member))),
        }
    }

    /// A random member, each equally likely. `None` only if the set is empty.
    pub fn sample(&self, random: u64) -> Option<Member<'_>> {
        match self.view() {
            View::Large(large) => large.sample(random),
            View::Paged(paged) => paged.sample(random).map(|(member, _)| Member::Bytes(member)),
            View::Ints(ints) => {
                let index = (random >> 8).checked_rem(ints.len() as u64)?;
                Some(Member::Number(format_i64(ints.get(index as usize))))
            }
            View::Packed(bytes) => {
                let index = (random >> 8).checked_rem(packed::len(bytes) as u64)?;
                packed::members(bytes).nth(index as usize).map(Member::Bytes)
            }
        }
    }
}

/// Converts a set of integers into a packed set and adds `member`, which is no integer. Returns false without a change
/// if there is no room.
fn pack(bytes: &mut Vec<u8>, member: &[u8]) -> bool {
    let ints = Ints::new(bytes);
    if PACKED_COUNT_MAX <= ints.len() || MEMBER_PACKED_BYTES_MAX < member.len() {
        return false;
    }
    let mut packed = packed::empty();
    let all_fit = ints.iter().all(|number| packed::push(&mut packed, &format_i64(number)));
    assert!(packed::push(&mut packed, member) && all_fit, "an integer is shorter than the limit");
    *bytes = packed;
    true
}

impl Default for Set {
    fn default() -> Self {
        Set::new()
    }
}

enum Members<'a> {
    Ints(Ints<'a>, usize),
    Packed(packed::Members<'a>),
    Large(large::Members<'a>),
    Paged(Box<dyn Iterator<Item = (&'a [u8], &'a [u8])> + 'a>),
}

impl<'a> Iterator for Members<'a> {
    type Item = Member<'a>;

    #[inline]
    fn next(&mut self) -> Option<Member<'a>> {
        match self {
            Members::Ints(ints, index) => {
                if *index == ints.len() {
                    return None;
                }
                *index += 1;
                Some(Member::Number(format_i64(ints.get(*index - 1))))
            }
            Members::Packed(members) => members.next().map(Member::Bytes),
            Members::Large(members) => members.next(),
            Members::Paged(members) => members.next().map(|(member, _)| Member::Bytes(member)),
        }
    }
}

/// Compares the members, whatever the form and the order.
impl PartialEq for Set {
    fn eq(&self, other: &Set) -> bool {
        self.len() == other.len() && self.iter().all(|member| other.contains(&member))
    }
}

impl Eq for Set {}

/// Prints the members ordered by their bytes, so that equal sets print alike.
impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut members: Vec<String> = self.iter().map(|member| member.escape_ascii().to_string()).collect();
        members.sort_unstable();
        f.debug_set().entries(members).finish()
    }
}
