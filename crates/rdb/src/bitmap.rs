//! Bitmaps of Redis 8.12, decoded to ordinary strings of bits.
//!
//! ```text
//! string_bytes:length blob:string
//! blob       bitmap_count:u64 (high:u32 bitmap)…                        Roaring, 64 bits, "portable"
//! bitmap     cookie:u32 [container_count:u32] [run_flags] (low:u16 bit_count-1:u16)… [offset:u32…] container…
//! container  run_count:u16 (start:u16 bit_count-1:u16)…                 where its run flag is set
//!            1024 words of 64 bits                                      of more than 4096 bits
//!            u16…                                                       of fewer: the bits themselves
//! ```
//! A container covers 65,536 bits, the lowest first. In a string, the highest bit of a byte comes first.
//!
//! Deliberately not here: writing them. Every reader of bitmaps reads strings, too.
//!
//! Source: the Roaring format specification, and `roaring.h` of librdb.

use crate::DumpError;
use crate::body::Body;
use crate::string::TOO_LARGE;
use base::Reader;

const COOKIE_WITHOUT_RUNS: u32 = 12346;
const COOKIE_WITH_RUNS: u32 = 12347;
/// If there are run flags, offsets exist only from this number of containers on.
const OFFSETS_COUNT_MIN: usize = 4;
const CONTAINER_COUNT_MAX: usize = 1 << 16;
/// A container with more bits is written as words.
const LISTED_BITS_MAX: usize = 4096;
const WORDS_BYTES: usize = 8192;
/// Redis's default limit for strings.
const STRING_BYTES_MAX: u64 = 512 << 20;

const BROKEN: DumpError = DumpError::BadFormat("bitmap is malformed");

/// Decodes the bitmap to a string.
pub(crate) fn bitmap(body: &mut Body<'_>) -> Result<Vec<u8>, DumpError> {
    let string_bytes = body.length()?;
    if STRING_BYTES_MAX < string_bytes {
        return Err(TOO_LARGE);
    }
    let string_bytes = string_bytes as usize;
    body.charge(string_bytes)?;
    let blob = body.string()?;
    // This is the only allocation by an announced size, because a bitmap consists mostly of zeros that have no bytes.
    let mut bits = Bits { bytes: Vec::with_capacity(string_bytes), bytes_max: string_bytes };
    let mut reader = Reader::new(&blob);
    for _ in 0..reader.u64()? {
        let high = u64::from(reader.u32()?);
        containers(&mut reader, high << 32, &mut bits)?;
    }
    if !reader.is_empty() {
        return Err(BROKEN);
    }
    bits.reach(string_bytes)?;
    Ok(bits.bytes)
}

fn containers(reader: &mut Reader<'_>, first_bit: u64, bits: &mut Bits) -> Result<(), DumpError> {
    let cookie = reader.u32()?;
    let (count, run_flags) = if cookie == COOKIE_WITHOUT_RUNS {
        (reader.u32()? as usize, &[][..])
    } else if cookie & 0xffff == COOKIE_WITH_RUNS {
        let count = (cookie >> 16) as usize + 1;
        (count, reader.take(count.div_ceil(8))?)
    } else {
        return Err(BROKEN);
    };
    if CONTAINER_COUNT_MAX < count {
        return Err(BROKEN);
    }
    let heads = reader.take(4 * count)?;
    if run_flags.is_empty() || OFFSETS_COUNT_MIN <= count {
        reader.take(4 * count)?;
    }
    for (at, head) in heads.as_chunks::<4>().0.iter().enumerate() {
        let low = u64::from(u16::from_le_bytes([head[0], head[1]]));
        let bit_count = usize::from(u16::from_le_bytes([head[2], head[3]])) + 1;
        let is_runs = run_flags.get(at / 8).is_some_and(|flags| flags >> (at % 8) & 1 == 1);
        let first_bit = first_bit | low << 16;
        match bit_count {
            _ if is_runs => runs(reader, first_bit, bits)?,
            ..=LISTED_BITS_MAX => listed(reader, bit_count, first_bit, bits)?,
            _ => bits.put_words(first_bit, reader.take(WORDS_BYTES)?)?,
        }
    }
    Ok(())
}

fn runs(reader: &mut Reader<'_>, first_bit: u64, bits: &mut Bits) -> Result<(), DumpError> {
    for _ in 0..reader.u16()? {
        let start = first_bit + u64::from(reader.u16()?);
        bits.set(start, start + u64::from(reader.u16()?))?;
    }
    Ok(())
}

fn listed(reader: &mut Reader<'_>, count: usize, first_bit: u64, bits: &mut Bits) -> Result<(), DumpError> {
    for _ in 0..count {
        let bit = first_bit + u64::from(reader.u16()?);
        bits.set(bit, bit)?;
    }
    Ok(())
}

/// A string of bits that is being filled. Setting a bit beyond its end is an error.
struct Bits {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Bits {
    /// Extends the string to at least this many bytes.
    fn reach(&mut self, bytes: usize) -> Result<(), DumpError> {
        if self.bytes_max < bytes {
            return Err(BROKEN);
        }
        self.bytes.resize(self.bytes.len().max(bytes), 0);
        Ok(())
    }

    /// Sets the bits from `first` to `last`, both included.
    fn set(&mut self, first: u64, last: u64) -> Result<(), DumpError> {
        let (first_byte, last_byte) = ((first / 8) as usize, (last / 8) as usize);
        self.reach(last_byte + 1)?;
        let (head, tail) = (0xff >> (first % 8), 0xff << (7 - last % 8));
        match &mut self.bytes[first_byte..=last_byte] {
            [one] => *one |= head & tail,
            [start, whole @ .., end] => {
                *start |= head;
                whole.fill(0xff);
                *end |= tail;
            }
            [] => {}
        }
        Ok(())
    }

    /// Writes the words of a container. Words beyond the end of the string must be zero.
    fn put_words(&mut self, first_bit: u64, words: &[u8]) -> Result<(), DumpError> {
        let used_bytes = words.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        let start = (first_bit / 8) as usize;
        self.reach(start + used_bytes)?;
        self.bytes[start..].iter_mut().zip(words).for_each(|(byte, word)| *byte = word.reverse_bits());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 40_000;

    fn decoded(string_bytes: u16, blob: &[u8]) -> Result<Vec<u8>, DumpError> {
        let length = |bytes: usize| [&[0x80][..], &(bytes as u32).to_be_bytes()].concat();
        let body = [&length(usize::from(string_bytes))[..], &length(blob.len()), blob].concat();
        bitmap(&mut Body::new(&body, 1 << 20))
    }

    /// One bitmap with a container of each kind: bits 1 and 9; runs 65,536 to 65,550 and 65,552; words from 131,072.
    fn blob() -> Vec<u8> {
        let words = [&[0x03][..], &[0x55; 1100], &vec![0; WORDS_BYTES - 1101]].concat();
        let word_bits = 2 + 4 * 1100u16;
        [
            &1u64.to_le_bytes()[..],
            &0u32.to_le_bytes(),
            &(2 << 16 | COOKIE_WITH_RUNS).to_le_bytes(),
            &[0b010],
            &[0, 0, 1, 0],
            &[1, 0, 15, 0],
            &[2, 0],
            &(word_bits - 1).to_le_bytes(),
            &[1, 0, 9, 0],
            &[2, 0, 0, 0, 14, 0, 16, 0, 0, 0],
            &words,
        ]
        .concat()
    }

    #[test]
    fn containers_of_every_kind_become_the_string_of_their_bits() {
        let mut expected = vec![0; BYTES];
        expected[..2].copy_from_slice(&[0x40, 0x40]);
        expected[8192..8195].copy_from_slice(&[0xff, 0xfe, 0x80]);
        expected[16384] = 0xc0;
        expected[16385..17485].fill(0xaa);
        assert_eq!(decoded(BYTES as u16, &blob()), Ok(expected));
        assert_eq!(decoded(3, &0u64.to_le_bytes()), Ok(vec![0; 3]));
    }

    #[test]
    fn cuts_what_follows_and_bits_beyond_the_length_are_refused() {
        let blob = blob();
        for cut in 0..blob.len() {
            assert!(decoded(BYTES as u16, &blob[..cut]).is_err(), "cut at {cut}");
        }
        assert!(decoded(BYTES as u16, &[&blob[..], &[0]].concat()).is_err());
        assert!(decoded(17485, &blob).is_ok(), "zeros may go beyond");
        for string_bytes in [0, 1, 8194, 16384, 17484] {
            assert!(decoded(string_bytes, &blob).is_err(), "{string_bytes}");
        }
    }
}
