//! BITOP: combines strings bit by bit. Shorter strings count as followed by zeros.

use crate::strings::bits_span::combine;
use crate::strings::read;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use keyspace::Event;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitOperation {
    And,
    Or,
    Xor,
    Not,
    /// Bits that are in the first string and in none of the others.
    Diff,
    /// Bits that are in any of the others and not in the first string.
    Diff1,
    /// Bits that are in the first string and in any of the others.
    AndOr,
    /// Bits that are in exactly one string.
    One,
}

impl BitOperation {
    fn parse(word: &[u8]) -> Option<BitOperation> {
        let names: [(&str, BitOperation); 8] = [
            ("and", BitOperation::And),
            ("or", BitOperation::Or),
            ("xor", BitOperation::Xor),
            ("not", BitOperation::Not),
            ("diff", BitOperation::Diff),
            ("diff1", BitOperation::Diff1),
            ("andor", BitOperation::AndOr),
            ("one", BitOperation::One),
        ];
        names.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, operation)| operation)
    }

    fn ensure_sources(self, word: &[u8], count: usize) -> Result<(), Error> {
        match self {
            BitOperation::Not if count != 1 => {
                Err(Error::text("ERR BITOP NOT must be called with a single source key."))
            }
            BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr if count < 2 => {
                let name = String::from_utf8_lossy(word).to_ascii_uppercase();
                Err(refuse!("ERR BITOP {name} must be called with at least two source keys."))
            }
            _ => Ok(()),
        }
    }
}

/// The result of the strings so far.
#[derive(Debug)]
struct Combined {
    operation: BitOperation,
    seen: usize,
    /// For DIFF, DIFF1 and ANDOR the first string, otherwise the result so far.
    first: Vec<u8>,
    /// For DIFF, DIFF1 and ANDOR the bits in any of the other strings; for ONE the bits in more than one string.
    /// Otherwise unused.
    others: Vec<u8>,
    longest_bytes: usize,
}

/// Appends zeros until there are at least `bytes` bytes.
fn lengthen(to: &mut Vec<u8>, bytes: usize) {
    if to.len() < bytes {
        to.resize(bytes, 0);
    }
}

impl Combined {
    fn new(operation: BitOperation) -> Combined {
        Combined { operation, seen: 0, first: Vec::new(), others: Vec::new(), longest_bytes: 0 }
    }

    /// At most the memory that a string of `bytes` adds, or else [`Combined::finish`].
    fn growth_bytes(&self, bytes: usize) -> usize {
        let longest_bytes = self.longest_bytes.max(bytes);
        let others_bytes = match self.operation {
            BitOperation::And | BitOperation::Or | BitOperation::Xor | BitOperation::Not => 0,
            BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr => longest_bytes - self.others.len(),
            BitOperation::One => longest_bytes - self.others.len() + self.first.len(),
        };
        longest_bytes - self.first.len() + others_bytes
    }

    fn add(&mut self, string: &[u8]) {
        self.longest_bytes = self.longest_bytes.max(string.len());
        self.seen += 1;
        if self.seen == 1 {
            self.first = string.to_vec();
            return;
        }
        match self.operation {
            BitOperation::And => {
                combine(&mut self.first, string, |a, b| a & b);
                self.first.truncate(string.len());
            }
            BitOperation::Or => self.merge(string, |a, b| a | b),
            BitOperation::Xor => self.merge(string, |a, b| a ^ b),
            BitOperation::Not => unreachable!("NOT takes one string"),
            BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr => {
                lengthen(&mut self.others, string.len());
                combine(&mut self.others, string, |a, b| a | b);
            }
            BitOperation::One => self.add_one(string),
        }
    }

    fn merge(&mut self, string: &[u8], with: impl Fn(u64, u64) -> u64) {
        lengthen(&mut self.first, string.len());
        combine(&mut self.first, string, with);
    }

    /// `first` has the bits of an odd number of strings. Without the bits in `others`, these are the bits of exactly
    /// one.
    fn add_one(&mut self, string: &[u8]) {
        let mut again = self.first.clone();
        again.truncate(string.len());
        combine(&mut again, string, |a, b| a & b);
        lengthen(&mut self.others, again.len());
        combine(&mut self.others, &again, |a, b| a | b);
        self.merge(string, |a, b| a ^ b);
    }

    fn finish(mut self) -> Vec<u8> {
        lengthen(&mut self.first, self.longest_bytes);
        let Combined { operation, mut first, mut others, longest_bytes, .. } = self;
        if !matches!(operation, BitOperation::And | BitOperation::Or | BitOperation::Xor | BitOperation::Not) {
            lengthen(&mut others, longest_bytes);
        }
        match operation {
            BitOperation::And | BitOperation::Or | BitOperation::Xor => {}
            BitOperation::Not => first.iter_mut().for_each(|byte| *byte = !*byte),
            BitOperation::Diff | BitOperation::One => combine(&mut first, &others, |a, b| a & !b),
            BitOperation::Diff1 => combine(&mut first, &others, |a, b| !a & b),
            BitOperation::AndOr => combine(&mut first, &others, |a, b| a & b),
        }
        first
    }
}

/// BITOP operation destkey key [key ...]
pub(crate) fn bitop(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (word, target, sources) = (call.arg(1), call.arg(2), call.args.skip(3));
    let operation = BitOperation::parse(word).ok_or(Error::Syntax)?;
    operation.ensure_sources(word, sources.count())?;
    let (mut combined, limit) = (Combined::new(operation), call.result_limit());
    read::each(&mut call.tx, sources.iter(), |string| {
        match string? {
            None => combined.add(b""),
            Some(string) => {
                limit.ensure_memory(combined.growth_bytes(string.bytes().len()))?;
                combined.add(&string.bytes());
            }
        }
        Ok(())
    })?;
    limit.ensure_memory(combined.growth_bytes(0))?;
    let result = combined.finish();
    // The key gets a copy. So does the record, unless it has no other change.
    call.ensure_memory(result.len() * (1 + usize::from(call.tx.has_changes())))?;
    if result.is_empty() {
        if call.tx.delete(target) {
            call.notify(Event::Generic, "del", target);
        }
    } else {
        call.tx.put_string(target, &result, None);
        call.notify(Event::String, "set", target);
    }
    call.reply.count(result.len());
    Ok(Flow::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected(operation: BitOperation, strings: &[&[u8]], bit: u64) -> bool {
        let has = |string: &[u8]| crate::strings::bits_span::bit_at(string, bit);
        let others = || strings[1..].iter().any(|string| has(string));
        match operation {
            BitOperation::And => strings.iter().all(|string| has(string)),
            BitOperation::Or => strings.iter().any(|string| has(string)),
            BitOperation::Xor => strings.iter().filter(|string| has(string)).count() % 2 == 1,
            BitOperation::Not => !has(strings[0]),
            BitOperation::Diff => has(strings[0]) && !others(),
            BitOperation::Diff1 => !has(strings[0]) && others(),
            BitOperation::AndOr => has(strings[0]) && others(),
            BitOperation::One => strings.iter().filter(|string| has(string)).count() == 1,
        }
    }

    #[test]
    fn every_operation_agrees_with_its_definition_bit_by_bit() {
        let (a, b, c) =
            (&b"\x00\xff\x0f\xf0abcdefghijk"[..], &b"\xff\x0f"[..], &b"\x33\x33\x33\x33\x33\x33\x33\x33\x33"[..]);
        for name in ["and", "OR", "xor", "diff", "diff1", "andor", "one", "not"] {
            let operation = BitOperation::parse(name.as_bytes()).expect("its name");
            for strings in [&[a, b, c][..], &[b, a, c], &[c, b, a, a], &[b"", a], &[a, b""], &[b"", b""]] {
                let strings = if operation == BitOperation::Not { &strings[..1] } else { strings };
                let mut combined = Combined::new(operation);
                for string in strings {
                    combined.add(string);
                }
                let result = combined.finish();
                assert_eq!(result.len(), strings.iter().map(|string| string.len()).max().expect("some"));
                for bit in 0..result.len() as u64 * 8 {
                    let got = crate::strings::bits_span::bit_at(&result, bit);
                    assert_eq!(got, expected(operation, strings, bit), "{name} {strings:?} bit {bit}");
                }
            }
        }
    }
}
