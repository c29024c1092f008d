//! Everything about a filter except its bits.
//!
//! ```text
//! header   items:u64 layers:u32 options:u32 expansion:u32 layer…                                   little-endian
//! layer    bytes:u64 bits:u64 items:u64 error:f64 bits_per_item:f64 hashes:u32 capacity:u64 log2:u8
//! ```
//! The bits of all layers form one sequence of bytes, each with its lowest bit first.

use crate::hash::ItemHash;
use base::{Reader, Truncated};

/// The size of all layers of a filter.
pub const FILTER_BYTES_MAX: u64 = 2 << 30;
/// The smallest error rate needs fewer hashes than this, and is reached after fewer layers.
const HALVINGS_MAX: u32 = 1100;
/// Sums of counts up to this fit a signed integer.
const COUNT_MAX: u64 = 1 << 52;
/// (ln 2)², with the digits that libbloom has.
const LN_2_SQUARED: f64 = 0.480453013918201;

/// Sizes are not rounded to powers of two.
const OPTION_EXACT_SIZE: u32 = 1;
/// Hashes have 64 bits. Filters without this option are not supported.
const OPTION_WIDE_HASH: u32 = 4;
const OPTION_NO_SCALING: u32 = 8;

/// One plain Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Layer {
    /// Its size.
    pub bytes: u64,
    /// The items that were added to it.
    pub item_count: u64,
    /// Its rate of false positives when it is full.
    pub error_rate: f64,
    /// Follows from the error rate.
    pub bits_per_item: f64,
    /// The bits that an item sets.
    pub hash_count: u32,
    /// The items that fill it.
    pub capacity: u64,
    /// If this is not 0, only the first 2 to this power of its bits are used.
    pub bits_log2: u8,
}

impl Layer {
    fn new(capacity: u64, error_rate: f64) -> Layer {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let bytes = ((capacity as f64 * bits_per_item) as u64).max(1).div_ceil(64) * 8;
        let hash_count = (std::f64::consts::LN_2 * bits_per_item).ceil() as u32;
        Layer { bytes, item_count: 0, error_rate, bits_per_item, hash_count, capacity, bits_log2: 0 }
    }

    fn is_valid(&self) -> bool {
        (1..=FILTER_BYTES_MAX).contains(&self.bytes)
            && u32::from(self.bits_log2) <= (8 * self.bytes).ilog2()
            && (1..=HALVINGS_MAX).contains(&self.hash_count)
            && (1..=COUNT_MAX).contains(&self.capacity)
            && self.item_count <= COUNT_MAX
            && (f64::MIN_POSITIVE..1.0).contains(&self.error_rate)
            && self.bits_per_item.is_finite()
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Layer, Truncated> {
        let (bytes, bit_count) = (reader.u64()?, reader.u64()?);
        Ok(Layer {
            bytes: Some(bytes).filter(|bytes| bytes.checked_mul(8) == Some(bit_count)).ok_or(Truncated)?,
            item_count: reader.u64()?,
            error_rate: f64::from_bits(reader.u64()?),
            bits_per_item: f64::from_bits(reader.u64()?),
            hash_count: reader.u32()?,
            capacity: reader.u64()?,
            bits_log2: reader.u8()?,
        })
    }
}

/// The layers of a filter, and how it grows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Shape {
    /// RedisBloom's flags.
    pub options: u32,
    /// The factor between the capacities of two layers.
    pub expansion: u32,
    /// The oldest comes first.
    pub layers: Vec<Layer>,
}

impl Shape {
    /// An empty filter, which does not scale without an `expansion`. Returns `None` if it would exceed a limit.
    pub fn new(capacity: u64, error_rate: f64, expansion: Option<u32>) -> Option<Shape> {
        let options = OPTION_EXACT_SIZE | OPTION_WIDE_HASH | expansion.map_or(OPTION_NO_SCALING, |_| 0);
        // The rates of all layers add up to less than the requested one.
        let first = Layer::new(capacity, if expansion.is_some() { error_rate / 2.0 } else { error_rate });
        Some(Shape { options, expansion: expansion.unwrap_or(2), layers: vec![first] }).filter(Shape::is_valid)
    }

    /// The shape with another layer. Returns `None` if it does not scale, or would exceed a limit.
    pub fn grown(&self) -> Option<Shape> {
        let (last, mut grown) = (self.layers.last().filter(|_| self.is_scaling())?, self.clone());
        grown.layers.push(Layer::new(last.capacity.checked_mul(self.expansion.into())?, last.error_rate / 2.0));
        Some(grown).filter(Shape::is_valid)
    }

    /// Whether it is supported and within the limits.
    pub fn is_valid(&self) -> bool {
        self.options & !(OPTION_EXACT_SIZE | OPTION_NO_SCALING) == OPTION_WIDE_HASH
            && (1..=HALVINGS_MAX as usize).contains(&self.layers.len())
            && self.layers.iter().all(Layer::is_valid)
            && self.bytes() <= FILTER_BYTES_MAX
    }

    /// Whether it gets another layer when it is full.
    pub fn is_scaling(&self) -> bool {
        self.options & OPTION_NO_SCALING == 0
    }

    /// Whether the last layer has reached its capacity.
    pub fn is_full(&self) -> bool {
        self.layers.last().is_none_or(|last| last.capacity <= last.item_count)
    }

    /// The size of all layers.
    pub fn bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes).sum()
    }

    /// The items in all layers.
    pub fn item_count(&self) -> u64 {
        self.layers.iter().map(|layer| layer.item_count).sum()
    }

    /// The positions of an item's bits in the whole filter, for each layer from the last to the first.
    pub fn positions(
        &self,
        ItemHash([first, step]): ItemHash,
    ) -> impl Iterator<Item = impl Iterator<Item = u64> + use<>> {
        let mut start = 8 * self.bytes();
        self.layers.iter().rev().map(move |layer| {
            start -= 8 * layer.bytes;
            let (start, bit_count) = (start, if layer.bits_log2 == 0 { 8 * layer.bytes } else { 1 << layer.bits_log2 });
            (0..layer.hash_count)
                .map(move |index| start + first.wrapping_add(step.wrapping_mul(index.into())) % bit_count)
        })
    }

    /// Its header.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.item_count().to_le_bytes().to_vec();
        out.extend([self.layers.len() as u32, self.options, self.expansion].into_iter().flat_map(u32::to_le_bytes));
        for layer in &self.layers {
            out.extend([layer.bytes, 8 * layer.bytes, layer.item_count].into_iter().flat_map(u64::to_le_bytes));
            out.extend([layer.error_rate, layer.bits_per_item].into_iter().flat_map(f64::to_le_bytes));
            out.extend(layer.hash_count.to_le_bytes());
            out.extend(layer.capacity.to_le_bytes());
            out.push(layer.bits_log2);
        }
        out
    }

    /// Reads a header.
    ///
    /// # Errors
    /// The bytes are not the header of a valid shape.
    pub fn decode(header: &[u8]) -> Result<Shape, Truncated> {
        let reader = &mut Reader::new(header);
        let (item_count, layer_count, options, expansion) =
            (reader.u64()?, reader.u32()?, reader.u32()?, reader.u32()?);
        let layers = (0..layer_count).map(|_| Layer::decode(reader)).collect::<Result<_, _>>()?;
        let shape = Shape { options, expansion, layers };
        if reader.is_empty() && shape.is_valid() && shape.item_count() == item_count {
            Ok(shape)
        } else {
            Err(Truncated)
        }
    }
}

/// A whole filter, as it is exported and imported.
#[derive(Clone, Debug, PartialEq)]
pub struct Filter {
    /// A valid shape.
    pub shape: Shape,
    /// As many bytes as the shape has.
    pub bits: Vec<u8>,
}
