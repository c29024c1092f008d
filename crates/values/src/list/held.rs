//! A chunk of a long list: plain, or compressed as a block of LZ4.
//!
//! ```text
//! block   LZ4 of: data of 0, 1, 2 … | heads … of 2, 1, 0
//! ```
//!
//! The number of elements and the bytes of their data are kept beside the block, so walking past it costs nothing. To
//! read elements, the block is decompressed into a scratch chunk, or the chunk is made plain.
//!
//! Deliberately not here: which chunks are compressed (`long.rs`). A chunk of one element beyond `CHUNK_BYTES_MAX`
//! stays plain, because decompressing it at each read would cost far more than it saves.
//!
//! Invariants: a block is smaller than its chunk by at least `1 / SAVED_FRACTION_MIN`. It decompresses to exactly what
//! was compressed, or the process stops.

use super::chunk::{CHUNK_BYTES_MAX, Chunk};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

/// A block must save at least this part of the chunk, or it is not worth decompressing.
const SAVED_FRACTION_MIN: usize = 8;

const BLOCK_BYTES_MAX: usize = get_maximum_output_size(CHUNK_BYTES_MAX);

/// A chunk as a long list stores it: plain or compressed.
pub(super) enum Held {
    /// Plain.
    Plain {
        chunk: Chunk,
        /// Whether compressing these elements was tried and saved too little.
        is_tried: bool,
    },
    /// Compressed.
    Compressed(Compressed),
}

/// The elements of a chunk as one LZ4 block, with their count and their uncompressed data size.
pub(super) struct Compressed {
    block: Box<[u8]>,
    data_bytes: u16,
    count: u16,
}

const _: () = assert!(size_of::<Held>() == 32, "a chunk costs its list so much beside its room");

impl From<Chunk> for Held {
    fn from(chunk: Chunk) -> Held {
        Held::Plain { chunk, is_tried: false }
    }
}

impl Compressed {
    /// The compressed elements of the chunk, if that saves enough.
    fn of(chunk: &Chunk) -> Option<Compressed> {
        if CHUNK_BYTES_MAX < chunk.used_bytes() {
            return None;
        }
        let (mut elements, mut block) = ([0; CHUNK_BYTES_MAX], [0; BLOCK_BYTES_MAX]);
        let used = chunk.copy_to(&mut elements);
        let bytes = compress_into(&elements[..used], &mut block).expect("the block has room for any chunk");
        (bytes <= used - used / SAVED_FRACTION_MIN).then(|| Compressed {
            block: block[..bytes].into(),
            data_bytes: chunk.data_bytes() as u16,
            count: chunk.len() as u16,
        })
    }

    /// Decompresses the elements into `chunk`.
    fn expand(&self, chunk: &mut Chunk) {
        chunk.refill(usize::from(self.data_bytes), usize::from(self.count), |elements| {
            let bytes = decompress_into(&self.block, elements).expect("a list's own block expands");
            assert_eq!(bytes, elements.len(), "a list's block expands to what was compressed");
        });
    }
}

impl Held {
    /// Number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Held::Plain { chunk, .. } => chunk.len(),
            Held::Compressed(compressed) => usize::from(compressed.count),
        }
    }

    /// Whether it is compressed.
    #[inline]
    pub fn is_compressed(&self) -> bool {
        matches!(self, Held::Compressed(_))
    }

    /// Bytes allocated.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match self {
            Held::Plain { chunk, .. } => chunk.room_bytes(),
            Held::Compressed(compressed) => compressed.block.len(),
        }
    }

    /// Bytes of heads and data, when plain.
    pub fn used_bytes(&self) -> usize {
        match self {
            Held::Plain { chunk, .. } => chunk.used_bytes(),
            Held::Compressed(compressed) => usize::from(compressed.data_bytes) + usize::from(compressed.count),
        }
    }

    /// The plain chunk. A compressed one is decompressed into `scratch`.
    ///
    /// # Cost
    /// Decompressing, if needed: 1 to 2 µs.
    #[inline]
    pub fn open<'a>(&'a self, scratch: &'a mut Chunk) -> &'a Chunk {
        match self {
            Held::Plain { chunk, .. } => chunk,
            Held::Compressed(compressed) => {
                compressed.expand(scratch);
                scratch
            }
        }
    }

    /// The chunk, if it is plain.
    #[inline]
    pub fn plain(&self) -> Option<&Chunk> {
        match self {
            Held::Plain { chunk, .. } => Some(chunk),
            Held::Compressed(_) => None,
        }
    }

    /// Decompresses the chunk in place, if needed, and returns it.
    #[inline]
    pub fn make_plain(&mut self) -> &mut Chunk {
        if let Held::Compressed(compressed) = self {
            let mut chunk = Chunk::default();
            compressed.expand(&mut chunk);
            *self = Held::from(chunk);
        }
        let Held::Plain { chunk, .. } = self else { unreachable!("it was made plain") };
        chunk
    }

    /// The chunk.
    pub fn into_plain(mut self) -> Chunk {
        std::mem::take(self.make_plain())
    }

    /// Whether the chunk is plain, and compressing these elements was not tried yet.
    #[inline]
    pub fn is_untried(&self) -> bool {
        matches!(self, Held::Plain { is_tried: false, .. })
    }

    /// Forgets that compressing was tried, because the elements changed.
    pub fn set_untried(&mut self) {
        if let Held::Plain { is_tried, .. } = self {
            *is_tried = false;
        }
    }

    /// Compresses the chunk if that saves enough. Returns whether it is compressed.
    ///
    /// # Cost
    /// 2 to 10 µs; less if nothing repeats.
    pub fn compress(&mut self) -> bool {
        if let Held::Plain { chunk, is_tried } = self {
            *is_tried = true;
            if let Some(compressed) = Compressed::of(chunk) {
                *self = Held::Compressed(compressed);
            }
        }
        matches!(self, Held::Compressed(_))
    }
}
