//! The counts that FT.INFO shows, summed over partitions and shards.

use super::{Index, Values};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};

/// The counts of an index.
#[derive(Debug, Default)]
pub struct Summary {
    /// The partitions, and those of them that have indexed all their keys.
    pub(crate) part_count: u64,
    pub(crate) built_count: u64,
    pub(crate) document_count: u64,
    /// With the hidden documents.
    pub(crate) number_count: u64,
    /// The postings of words and tags, and the numbers, places and vectors.
    pub(crate) record_count: u64,
    pub(crate) total_bytes: u64,
    pub(crate) document_bytes: u64,
    pub(crate) vector_bytes: u64,
    pub(crate) sortable_bytes: u64,
    pub(crate) failure_count: u64,
    /// A recent one.
    pub(crate) failure: Option<Failure>,
}

/// The key of a document that was refused, and the reason.
pub(crate) type Failure = (Box<[u8]>, Box<[u8]>);

impl Summary {
    /// Adds one partition.
    pub fn add(&mut self, index: &Index, is_built: bool) {
        self.part_count += 1;
        self.built_count += u64::from(is_built);
        self.document_count += u64::from(index.documents.live_count());
        self.number_count += u64::from(index.documents.end());
        self.record_count += index.text.as_ref().map_or(0, |text| text.words.item_count() as u64);
        self.total_bytes += index.bytes() as u64;
        self.document_bytes += index.documents.bytes() as u64;
        for column in &index.columns {
            self.sortable_bytes += column.sortable_bytes() as u64;
            self.record_count += match &column.values {
                Values::None => 0,
                Values::Tags(terms) => terms.item_count(),
                Values::Numbers(numbers) | Values::Places(numbers, _) => numbers.rows.count(),
                Values::Vectors(vectors) => {
                    self.vector_bytes += vectors.bytes() as u64;
                    vectors.rows.count()
                }
            } as u64;
        }
        if let Some((count, failure)) = index.failures.as_deref() {
            self.failure_count += count;
            self.failure = Some(failure.clone());
        }
    }

    fn counts(&mut self) -> [&mut u64; 10] {
        [
            &mut self.part_count,
            &mut self.built_count,
            &mut self.document_count,
            &mut self.number_count,
            &mut self.record_count,
            &mut self.total_bytes,
            &mut self.document_bytes,
            &mut self.vector_bytes,
            &mut self.sortable_bytes,
            &mut self.failure_count,
        ]
    }

    pub(crate) fn encode(mut self, out: &mut Vec<u8>) {
        self.counts().into_iter().for_each(|count| put_varint(out, *count));
        if let Some((key, reason)) = &self.failure {
            put_bytes(out, key);
            put_bytes(out, reason);
        }
    }

    /// Adds what another shard has encoded.
    pub(crate) fn add_encoded(&mut self, reader: &mut Reader<'_>) -> Result<(), Truncated> {
        for count in self.counts() {
            *count = count.saturating_add(reader.varint()?);
        }
        if !reader.is_empty() {
            self.failure = Some((reader.bytes()?.into(), reader.bytes()?.into()));
        }
        Ok(())
    }
}
