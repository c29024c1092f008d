//! SHA-1, which names scripts. It is not used for security. Redis chose it, and clients compute it, too.

use ::sha1::{Digest as _, Sha1};

/// A digest in lower-case hexadecimal digits.
pub type Digest = [u8; 40];

/// The digest of `text`.
///
/// # Cost
/// A few nanoseconds per byte.
pub fn sha1_hex(text: &[u8]) -> Digest {
    budget::expect_work(text.len(), 1);
    base::hex::encode_array(&Sha1::digest(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &[u8]) -> String {
        String::from_utf8(sha1_hex(text).to_vec()).expect("digits")
    }

    #[test]
    fn digests_are_those_of_the_standard() {
        assert_eq!(hex(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
        assert_eq!(hex(b"abc"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(
            hex(b"abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq"),
            "84983e441c3bd26ebaae4aa1f95129e5e54670f1"
        );
        assert_eq!(hex(&vec![b'a'; 1_000_000]), "34aa973cd4c4daa4f61eeb2bdbad27316534016f");
        assert_eq!(hex(b"Pizza & Mandolino"), "74822d82031af7493c20eefa13bd07ec4fada82f");
    }
}
