//! Checks a body against the checksums in the headers of its request.
//!
//! ```text
//! Content-MD5: BASE64
//! Content-Digest: sha-256=:BASE64:, sha-512=:BASE64:      also Repr-Digest
//! Digest: SHA-256=BASE64
//! ```
//! An unknown algorithm is ignored if another checksum can be checked instead.
//!
//! Source: RFC 1864, RFC 3230 and RFC 9530.

use super::body::BadRequest;
use crate::options::{self, HeaderOption};
use crate::request::Request;
use base::base64;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use service::blob_io::Md5;
use service::blob_io::upload::Checksummer;

const MD5_BYTES: usize = 16;

/// A checksum that the body must have.
struct Wanted {
    header: &'static str,
    /// The index in `Digests::others`; `None` for MD5.
    other: Option<usize>,
    sum: Vec<u8>,
}

/// The checksums that a request names, and their values for the bytes so far. Each algorithm runs once.
#[derive(Default)]
pub(super) struct Digests {
    wanted: Vec<Wanted>,
    md5: Option<Md5>,
    others: Vec<Context>,
    /// A header names an unknown algorithm.
    has_unknown: bool,
}

impl Digests {
    /// Reads the headers. The error names a malformed one.
    pub(super) fn of(request: &Request<'_>) -> Result<Digests, BadRequest> {
        let mut digests = Digests::default();
        for (option, _, value) in options::of(request) {
            let header = match option {
                HeaderOption::ContentMd5 => {
                    digests.add("Content-MD5", b"md5", value)?;
                    continue;
                }
                HeaderOption::ContentDigest => "Content-Digest",
                HeaderOption::ReprDigest => "Repr-Digest or Digest",
                _ => continue,
            };
            for member in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).filter(|one| !one.is_empty()) {
                let member = member.split(|byte| *byte == b';').next().unwrap_or_default();
                let mut parts = member.splitn(2, |byte| *byte == b'=');
                digests.add(header, parts.next().unwrap_or_default(), parts.next().unwrap_or_default())?;
            }
        }
        Ok(digests)
    }

    fn add(&mut self, header: &'static str, name: &[u8], text: &[u8]) -> Result<(), BadRequest> {
        let algorithm = match &name.to_ascii_lowercase()[..] {
            b"md5" => None,
            b"sha" => Some(&SHA1_FOR_LEGACY_USE_ONLY),
            b"sha-256" => Some(&SHA256),
            b"sha-512" => Some(&SHA512),
            _ => {
                self.has_unknown = true;
                return Ok(());
            }
        };
        let (text, bytes) = (text.trim_ascii(), algorithm.map_or(MD5_BYTES, ring::digest::Algorithm::output_len));
        let text = text.strip_prefix(b":").and_then(|text| text.strip_suffix(b":")).unwrap_or(text);
        let sum = base64::decode(text).filter(|sum| sum.len() == bytes);
        let sum = sum.ok_or_else(|| format!("{header} is {bytes} bytes in base64"))?;
        let other = algorithm.map(|algorithm| {
            self.others.iter().position(|other| other.algorithm() == algorithm).unwrap_or_else(|| {
                self.others.push(Context::new(algorithm));
                self.others.len() - 1
            })
        });
        if other.is_none() {
            self.md5 = Some(Md5::new());
        }
        self.wanted.push(Wanted { header, other, sum });
        Ok(())
    }

    /// Refuses a request that has checksums, of which none can be checked.
    pub(super) fn ensure_supported(&self) -> Result<(), BadRequest> {
        if self.has_unknown && self.wanted.is_empty() {
            return Err("the digest cannot be checked; use sha-256, sha-512, sha or md5".to_owned());
        }
        Ok(())
    }

    /// Compares the checksums of the bytes so far with the wanted ones.
    pub(super) fn finish(self) -> Result<(), BadRequest> {
        let md5 = self.md5.map_or_default(Md5::finish);
        let others: Vec<_> = self.others.into_iter().map(Context::finish).collect();
        let is_wrong = |wanted: &&Wanted| wanted.sum != wanted.other.map_or(&md5[..], |index| others[index].as_ref());
        match self.wanted.iter().find(is_wrong) {
            Some(Wanted { header, .. }) => Err(format!("the body is not the one that {header} describes")),
            None => Ok(()),
        }
    }

    /// Checks a whole body.
    pub(super) fn check(request: &Request<'_>, body: &[u8]) -> Result<(), BadRequest> {
        let mut digests = Digests::of(request)?;
        digests.update(body);
        digests.finish()
    }
}

impl Checksummer for Digests {
    fn md5(&mut self) -> Option<&mut Md5> {
        self.md5.as_mut()
    }

    fn update_others(&mut self, bytes: &[u8]) {
        for other in &mut self.others {
            other.update(bytes);
        }
    }
}
