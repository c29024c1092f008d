//! The file of a form, which streams past `s3s`.
//!
//! `s3s` refuses fields after the file, and collects a file of unknown size in memory. So it is only told the least size that the
//! policy allows. The size of the real file is checked here, before the object is stored.

use crate::errors::WithDetail;
use hyper::body::Bytes;
use s3s::{S3Result, s3_error};
use std::ops::RangeInclusive;

/// Finds the end of the file in the rest of a form.
#[derive(Clone)]
pub struct FileEnd {
    delimiter: Vec<u8>,
    sizes: RangeInclusive<u64>,
    /// What has arrived, and has not been returned.
    pending: Vec<u8>,
    bytes: u64,
    is_reached: bool,
}

impl FileEnd {
    /// `start` has arrived with the fields. `sizes` are those that the policy allows.
    pub fn new(boundary: &str, sizes: RangeInclusive<u64>, start: Vec<u8>) -> FileEnd {
        FileEnd { delimiter: format!("\r\n--{boundary}").into(), sizes, pending: start, bytes: 0, is_reached: false }
    }

    /// Whether the whole file has been returned.
    pub fn is_reached(&self) -> bool {
        self.is_reached
    }

    /// Adds bytes that have arrived.
    pub fn push(&mut self, part: &[u8]) {
        self.pending.extend_from_slice(part);
    }

    /// The bytes that certainly belong to the file. There may be none.
    ///
    /// # Errors
    /// The policy does not allow the size of the file.
    pub fn take(&mut self) -> S3Result<Bytes> {
        let end = memchr::memmem::find(&self.pending, &self.delimiter);
        let rest = self.pending.split_off(end.unwrap_or(self.pending.len().saturating_sub(self.delimiter.len())));
        let part = std::mem::replace(&mut self.pending, rest);
        (self.bytes, self.is_reached) = (self.bytes + part.len() as u64, end.is_some());
        if *self.sizes.end() < self.bytes {
            let error = s3_error!(EntityTooLarge, "the file is larger than the form allows");
            return Err(error.with("MaxSizeAllowed", self.sizes.end()));
        }
        if self.is_reached && self.bytes < *self.sizes.start() {
            let error = s3_error!(EntityTooSmall, "the file is smaller than the form allows");
            return Err(error.with("ProposedSize", self.bytes).with("MinSizeAllowed", self.sizes.start()));
        }
        Ok(part.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_found_wherever_the_body_is_cut() {
        let (file, rest) = (&b"a\r\n--\r\n--e\r"[..], &b"\r\n--end--\r\n"[..]);
        let body = [file, rest].concat();
        for cut in 0..body.len() {
            let mut end = FileEnd::new("end", 11..=11, body[..cut].to_vec());
            let mut found = end.take().expect("the size is allowed").to_vec();
            if !end.is_reached() {
                end.push(&body[cut..]);
                found.extend(end.take().expect("the size is allowed"));
            }
            assert_eq!((&found[..], end.is_reached()), (file, true), "cut at {cut}");
        }
    }
}
