//! Scalable Bloom filters: their dimensions, and which bits an item has.
//!
//! A filter is a sequence of *layers*. Items are added to the last one. When that is full, a larger one with half the error rate
//! follows. The dimensions, the hash function and the header are those of RedisBloom, so filters can be exchanged with it.
//!
//! Deliberately not here: storing the bits.
//!
//! Invariant: the hash function and the positions of an item's bits are part of the disk format, and never change.
//!
//! Source: libbloom as RedisBloom includes it (`deps/bloom/bloom.c`, BSD license) for dimensions and positions; RedisShake
//! (`mbbloom.go`, MIT license) for the header.

mod hash;
mod shape;

pub use hash::{ItemHash, murmur64};
pub use shape::{FILTER_BYTES_MAX, Filter, Layer, Shape};
