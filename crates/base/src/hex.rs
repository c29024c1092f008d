//! Bytes as pairs of hexadecimal digits. Encoding produces lower case.

use hex_simd::{AsOut, AsciiCase};

/// Encodes `bytes`.
pub fn encode(bytes: &[u8]) -> String {
    hex_simd::encode_to_string(bytes, AsciiCase::Lower)
}

/// Encodes `bytes` and appends the digits to `out`.
pub fn encode_into(bytes: &[u8], out: &mut Vec<u8>) {
    hex_simd::encode_append(bytes, out, AsciiCase::Lower);
}

/// Encodes `bytes` without allocating.
///
/// # Panics
/// If `DIGITS` is not twice the length of `bytes`.
pub fn encode_array<const DIGITS: usize>(bytes: &[u8]) -> [u8; DIGITS] {
    assert_eq!(DIGITS, 2 * bytes.len(), "each byte has two digits");
    let mut digits = [0; DIGITS];
    let _ = hex_simd::encode(bytes, digits.as_mut_slice().as_out(), AsciiCase::Lower);
    digits
}

/// Decodes digits of either case. Returns `None` if they are malformed.
pub fn decode(digits: &[u8]) -> Option<Vec<u8>> {
    hex_simd::decode_to_vec(digits).ok()
}

/// Decodes exactly `BYTES` bytes from digits of either case, without allocating.
pub fn decode_array<const BYTES: usize>(digits: &[u8]) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    let is_valid = digits.len() == 2 * BYTES && hex_simd::decode(digits, bytes.as_mut_slice().as_out()).is_ok();
    is_valid.then_some(bytes)
}

/// Like [`decode_array`], but refuses upper case.
pub fn decode_lower_case<const BYTES: usize>(digits: &[u8]) -> Option<[u8; BYTES]> {
    decode_array(digits).filter(|_| !digits.iter().any(u8::is_ascii_uppercase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_in_lower_case() {
        assert_eq!(encode(&[0, 0xab]), "00ab");
        assert_eq!(&encode_array(&[0, 0xab]), b"00ab");
        let mut out = b"x".to_vec();
        encode_into(&[0xf0], &mut out);
        assert_eq!(out, b"xf0");
    }

    #[test]
    fn decodes_only_whole_pairs_of_digits() {
        assert_eq!(decode(b"00aB"), Some(vec![0, 0xab]));
        assert_eq!(decode(b""), Some(Vec::new()));
        assert_eq!(decode_lower_case(b"00ab"), Some([0, 0xab]));
        assert_eq!(decode_lower_case::<2>(b"00aB"), None);
        assert_eq!((decode_array::<1>(b"00ab"), decode_array::<3>(b"00ab")), (None, None));
        for wrong in ["0", "0g", "+1", " 1"] {
            assert_eq!(decode(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
