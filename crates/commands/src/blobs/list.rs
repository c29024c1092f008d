//! Pages of the blobs in a bucket.
//!
//! ```text
//! BLOB LIST photos 2024/ DELIMITER / COUNT 2   ─►   [[name, size, etag, time] …]   [prefix …]   after or null
//! ```
//!
//! With a delimiter, names that are alike up to the first delimiter behind the prefix count as one: their *common prefix*.
//! The walk skips them, so a folder costs as much as a blob, however full it is.

use super::bucket_of;
use super::uploads::split;
use base::BlobFileId;
use engine::blob_record::{Record, Summary};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use keyspace::record::names::List;
use keyspace::tx::Walk;
use wire::reply::Reply;

/// Most blobs and prefixes of a page, as in S3.
const PAGE_COUNT_MAX: usize = 1_000;

#[derive(Clone)]
pub(super) struct Page<'c> {
    prefix: &'c [u8],
    delimiter: &'c [u8],
    after: &'c [u8],
    /// Of uploads: the last one of the name in `after`. Without it, the page begins with the next name.
    after_upload: Option<BlobFileId>,
    /// The same of versions.
    after_version: Option<&'c [u8]>,
    count_max: usize,
    /// Blobs, uploads or versions on the page.
    count: usize,
    /// Entries as in `uploads.rs`, and their records. Blobs are written at once, because a page has many.
    pub(super) uploads: Vec<(Vec<u8>, Record)>,
    prefixes: Vec<Vec<u8>>,
    /// The last name or prefix on the page.
    last: Vec<u8>,
    is_cut: bool,
}

impl<'c> Page<'c> {
    pub(super) fn read(call: &Call<'c>) -> Result<Page<'c>, Error> {
        let mut page = Page {
            prefix: call.arg(3),
            delimiter: b"",
            after: b"",
            after_upload: None,
            after_version: None,
            count_max: PAGE_COUNT_MAX,
            count: 0,
            uploads: Vec::new(),
            prefixes: Vec::new(),
            last: Vec::new(),
            is_cut: false,
        };
        if !call.arg_count().is_multiple_of(2) {
            return Err(Error::Syntax);
        }
        for at in (4..call.arg_count()).step_by(2) {
            if call.is_word(at, "DELIMITER") {
                page.delimiter = call.arg(at + 1);
            } else if call.is_word(at, "AFTER") {
                page.after = call.arg(at + 1);
            } else if call.is_word(at, "UPLOAD") {
                page.after_upload = BlobFileId::parse(call.arg(at + 1));
            } else if call.is_word(at, "VERSION") && call.is_word(1, "VERSIONS") {
                page.after_version = Some(call.arg(at + 1));
            } else if call.is_word(at, "COUNT") {
                let count = usize::try_from(call.integer(at + 1)?).ok().filter(|count| *count > 0);
                let count = count.ok_or(refuse!("ERR COUNT is an integer from 1 on"))?;
                page.count_max = count.min(PAGE_COUNT_MAX);
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(page)
    }

    /// The common prefix of a name, if it has one.
    fn common_prefix<'n>(&self, name: &'n [u8]) -> Option<&'n [u8]> {
        if self.delimiter.is_empty() {
            return None;
        }
        let behind = name.get(self.prefix.len()..)?;
        let at = behind.windows(self.delimiter.len()).position(|part| part == self.delimiter)?;
        Some(&name[..self.prefix.len() + at + self.delimiter.len()])
    }

    /// Where the walk begins.
    pub(super) fn start(&self) -> Vec<u8> {
        if self.after < self.prefix {
            return self.prefix.to_vec();
        }
        if self.common_prefix(self.after) == Some(self.after) {
            // The last page ended with this prefix. Only a name of nothing but the highest byte has nothing behind it.
            return behind_all(self.after).unwrap_or_else(|| vec![0xff; keyspace::record::names::NAME_BYTES_MAX + 1]);
        }
        [self.after, b"\0"].concat()
    }

    /// As [`Page::start`], for entries of uploads: a name, a zero byte, and an id.
    pub(super) fn start_of_uploads(&self) -> Vec<u8> {
        let start = self.start();
        match self.after_upload {
            _ if start != [self.after, b"\0"].concat() => start,
            None => [self.after, b"\x01"].concat(),
            Some(id) => [&start, &id.0[..], b"\0"].concat(),
        }
    }

    /// The name and the ID of the version after which the page begins, if that is within the versions of a name.
    pub(super) fn after_version(&self) -> Option<(&'c [u8], &'c [u8])> {
        self.after_version.filter(|_| self.start() == [self.after, b"\0"].concat()).map(|id| (self.after, id))
    }

    /// The same page with room for one more entry, which shows whether this one is cut.
    pub(super) fn longer_by_one(&self) -> Page<'c> {
        Page { count_max: self.count_max + 1, ..self.clone() }
    }

    /// The names and common prefixes so far.
    pub(super) fn entry_count(&self) -> usize {
        self.count + self.prefixes.len()
    }

    /// Whether a name belongs to the common prefix that was counted last.
    pub(super) fn is_in_last_prefix(&self, name: &[u8]) -> bool {
        self.prefixes.last().is_some_and(|prefix| name.starts_with(prefix))
    }

    /// Whether the page ends with this name, and another page follows.
    pub(super) fn is_cut_after(&self, name: &[u8]) -> bool {
        self.is_cut && name == self.last
    }

    pub(super) fn add_upload(&mut self, entry: &[u8], record: &[u8]) -> Walk {
        self.pass(split(entry).0).unwrap_or_else(|| {
            self.uploads.push((entry.to_vec(), Record::decode(record)));
            Walk::On
        })
    }

    fn add(&mut self, name: &[u8], record: &[u8], reply: &mut Reply<'_>) -> Walk {
        self.pass(name).unwrap_or_else(|| {
            Summary::of(record).put(name, reply);
            Walk::On
        })
    }

    /// Counts the next name. Returns `None` if it is on the page itself, else where the walk goes on.
    pub(super) fn pass(&mut self, name: &[u8]) -> Option<Walk> {
        if !name.starts_with(self.prefix) {
            return Some(Walk::End);
        }
        if self.entry_count() == self.count_max {
            self.is_cut = true;
            return Some(Walk::End);
        }
        let prefix = self.common_prefix(name);
        self.last.clear();
        self.last.extend_from_slice(prefix.unwrap_or(name));
        let Some(prefix) = prefix else {
            self.count += 1;
            return None;
        };
        self.prefixes.push(prefix.to_vec());
        Some(behind_all(prefix).map_or(Walk::End, Walk::To))
    }
}

impl Page<'_> {
    /// Common prefixes, and where the next page begins.
    pub(super) fn reply_prefixes(&self, call: &mut Call<'_>) {
        call.reply.array(self.prefixes.len());
        for prefix in &self.prefixes {
            call.reply.bulk(prefix);
        }
        if self.is_cut {
            call.reply.bulk(&self.last);
        } else {
            call.reply.null();
        }
    }

    /// As [`Page::reply_prefixes`], and the id of the upload with which the page ends.
    pub(super) fn reply_end(&self, call: &mut Call<'_>) {
        self.reply_prefixes(call);
        let last = self.uploads.last().map(|(entry, _)| split(entry));
        match last.filter(|(name, _)| self.is_cut_after(name)) {
            Some((_, id)) => {
                call.reply.bulk(BlobFileId(id.try_into().expect("it has 16 bytes")).to_string().as_bytes());
            }
            None => call.reply.null(),
        }
    }
}

/// The first name that is behind all names with this prefix.
fn behind_all(prefix: &[u8]) -> Option<Vec<u8>> {
    let length = prefix.iter().rposition(|byte| *byte != 0xff)? + 1;
    let mut next = prefix[..length].to_vec();
    next[length - 1] += 1;
    Some(next)
}

pub(super) fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let mut page = Page::read(call)?;
    let start = page.start();
    let Call { tx, reply, .. } = call;
    let begun = reply.mark();
    reply.array(3);
    let blobs = reply.mark();
    if let Err(stop) = tx.walk_blobs(List::Blobs(bucket), &start, |name, record| page.add(name, record, reply)) {
        reply.rewind(begun);
        return Err(stop.into());
    }
    reply.array_since(blobs, page.count);
    page.reply_prefixes(call);
    Ok(Flow::Done)
}
