//! Elements of a collection, collected one by one and then written as one effect that adds them.
//!
//! Deliberately not here: removals, and streams, where each entry is an effect of its own.

use super::{Tag, list, put_expires, put_head, put_head_of};
use crate::list::End;
use crate::value::Kind;
use base::TimeMs;
use base::codec::{put_bytes, put_varint};

/// A buffer of encoded elements, all of one kind, that become one effect.
#[derive(Default)]
pub struct Gathered {
    count: u64,
    items: Vec<u8>,
}

impl Gathered {
    /// Elements gathered.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Bytes of these elements.
    pub fn bytes(&self) -> usize {
        self.items.len()
    }

    /// A field of a hash.
    pub fn add_field(&mut self, field: &[u8], value: &[u8], expires: Option<TimeMs>) {
        self.add(field);
        put_bytes(&mut self.items, value);
        put_expires(&mut self.items, expires);
    }

    /// A member of a sorted set.
    pub fn add_scored(&mut self, member: &[u8], score: f64) {
        self.add(member);
        self.items.extend_from_slice(&score.to_le_bytes());
    }

    /// A member of a set, or an element of a list.
    pub fn add(&mut self, element: &[u8]) {
        self.count += 1;
        put_bytes(&mut self.items, element);
    }

    /// Writes the effect that adds the elements to a collection of this kind; a list gets them at its back. Writes
    /// nothing if there are none.
    ///
    /// # Panics
    /// When values of this kind do not consist of such elements.
    pub fn put(&self, out: &mut Vec<u8>, kind: Kind, db: u8, key: &[u8]) {
        if self.count == 0 {
            return;
        }
        match kind {
            Kind::Hash => put_head(out, Tag::HashSet, db, key),
            Kind::Set => put_head(out, Tag::SetAdd, db, key),
            Kind::SortedSet => put_head(out, Tag::SortedSetPut, db, key),
            Kind::List => return self.put_push(out, End::Back, db, key),
            Kind::String | Kind::Stream | Kind::Queue | Kind::NameBlock | Kind::Json | Kind::Bloom => {
                unreachable!("none is made of such elements")
            }
        }
        put_varint(out, self.count);
        out.extend_from_slice(&self.items);
    }

    /// Writes the effect that pushes the elements to an end of a list, unless there are none.
    pub fn put_push(&self, out: &mut Vec<u8>, end: End, db: u8, key: &[u8]) {
        if self.count != 0 {
            put_head_of(out, list::PUSH, db, key);
            out.push(end as u8);
            put_varint(out, self.count);
            out.extend_from_slice(&self.items);
        }
    }
}
