//! Writes the payloads of streams. `stream_decode` describes the layout.
//!
//! Uses the second form (Redis 7.0), or the third (7.2) if a consumer's last command and last delivery were at
//! different times. Idempotent producers need the fourth (8.6), and entries without a consumer the fifth (8.8). Nodes have the sizes that Redis uses by default. Each node has the field names of its first entry.

use crate::encode::put_length_before;
use crate::format::{Encoding, put_payload};
use crate::listpack::ListpackWriter;
use crate::object::{NO_CONSUMER, StreamProducers, WINDOW_DEFAULT};
use crate::object::{Span, StreamConsumer, StreamGroup, StreamId, StreamPending, StreamState};
use crate::stream_decode::{ENTRY_ELEMENTS, FLAG_SAME_NAMES, StreamForm, UNKNOWN};
use crate::string::{put_length, put_string};

const NODE_BYTES_MAX: usize = 4096;
const NODE_ENTRIES_MAX: u64 = 100;
const RAW_ID_BYTES: usize = 16;

/// Appends the payload of a stream to `out`: entries ascending by id, each with its names and values, and the
/// state beside them.
///
/// # Panics
/// When entries are out of order or beyond `last_id`, or one of them is 4 GiB or more.
pub fn dump_stream<N, V, F, E>(out: &mut Vec<u8>, entries: E, state: &StreamState)
where
    N: AsRef<[u8]>,
    V: AsRef<[u8]>,
    F: Iterator<Item = (N, V)> + Clone,
    E: Iterator<Item = (StreamId, F)>,
{
    put_payload(out, form_of(state).0, |out| {
        let start = out.len();
        let (node_count, span) = put_nodes(out, entries);
        match node_count {
            0 => put_length(out, 0),
            _ => put_length_before(out, start, node_count),
        }
        put_state(out, span, state);
    });
}

/// Appends what follows the entries in `span`.
pub(crate) fn put_state(out: &mut Vec<u8>, span: Span, state: &StreamState) {
    assert!(span.last_id <= state.last_id, "no entry is newer than the stream's last id");
    put_length(out, span.count);
    put_id(out, state.last_id);
    put_id(out, span.first_id);
    put_id(out, state.max_deleted_id);
    put_length(out, state.entries_added);
    put_length(out, state.groups.len() as u64);
    let (_, form) = form_of(state);
    state.groups.iter().for_each(|group| put_group(out, group, form));
    if StreamForm::V4 <= form {
        let (seconds, count_max, messages) = (WINDOW_DEFAULT, WINDOW_DEFAULT, Vec::new());
        let unused = StreamProducers { seconds, count_max, added_count: 0, duplicate_count: 0, messages };
        put_producers(out, state.producers.as_ref().unwrap_or(&unused));
    }
}

fn put_producers(out: &mut Vec<u8>, producers: &StreamProducers) {
    put_length(out, producers.seconds);
    put_length(out, producers.count_max);
    put_length(out, producers.messages.len() as u64);
    for (producer, messages) in &producers.messages {
        put_string(out, producer);
        put_length(out, messages.len() as u64);
        for (message, entry) in messages {
            put_string(out, message);
            put_id(out, *entry);
        }
    }
    put_length(out, producers.added_count);
    put_length(out, producers.duplicate_count);
}

/// The oldest form that holds the state.
fn form_of(state: &StreamState) -> (Encoding, StreamForm) {
    let mut consumers = state.groups.iter().flat_map(|group| &group.consumers);
    if consumers.clone().any(|consumer| consumer.name == NO_CONSUMER) {
        (Encoding::StreamV5, StreamForm::V5)
    } else if state.producers.is_some() {
        (Encoding::StreamV4, StreamForm::V4)
    } else if consumers.all(|consumer| consumer.active_at == Some(consumer.seen_at)) {
        (Encoding::StreamV2, StreamForm::V2)
    } else {
        (Encoding::StreamV3, StreamForm::V3)
    }
}

/// Appends entries in nodes. Returns the count of nodes, and the span of the entries.
pub(crate) fn put_nodes<N, V, F>(out: &mut Vec<u8>, entries: impl Iterator<Item = (StreamId, F)>) -> (u64, Span)
where
    N: AsRef<[u8]>,
    V: AsRef<[u8]>,
    F: Iterator<Item = (N, V)> + Clone,
{
    let mut span = Span::default();
    let mut node_count = 0;
    let mut node: Option<Node<F>> = None;
    for (id, fields) in entries {
        assert!(span.count == 0 || span.last_id < id, "stream entries ascend by id");
        if let Some(full) = node.take_if(|node| node.is_full()) {
            full.put(out);
        }
        let open = node.get_or_insert_with(|| {
            node_count += 1;
            Node::new(id, fields.clone())
        });
        open.push(id, fields);
        span.push(id);
    }
    if let Some(last) = node {
        last.put(out);
    }
    (node_count, span)
}

/// Entries that share a listpack; the first of them is the master.
struct Node<F> {
    master_id: StreamId,
    master_fields: F,
    count: u64,
    entries: ListpackWriter,
}

impl<N: AsRef<[u8]>, V: AsRef<[u8]>, F: Iterator<Item = (N, V)> + Clone> Node<F> {
    fn new(master_id: StreamId, master_fields: F) -> Self {
        Node { master_id, master_fields, count: 0, entries: ListpackWriter::default() }
    }

    fn is_full(&self) -> bool {
        NODE_ENTRIES_MAX <= self.count || NODE_BYTES_MAX <= self.entries.bytes()
    }

    fn push(&mut self, id: StreamId, fields: F) {
        let same_names = self.has_master_names(fields.clone());
        self.entries.push_int(if same_names { FLAG_SAME_NAMES } else { 0 });
        self.entries.push_int(id.ms.wrapping_sub(self.master_id.ms) as i64);
        self.entries.push_int(id.seq.wrapping_sub(self.master_id.seq) as i64);
        let element_count = if same_names { self.push_values(fields) } else { self.push_pairs(fields) };
        self.entries.push_int((ENTRY_ELEMENTS + element_count) as i64);
        self.count += 1;
    }

    fn has_master_names(&self, fields: F) -> bool {
        let mut master_fields = self.master_fields.clone();
        let mut fields = fields;
        loop {
            match (master_fields.next(), fields.next()) {
                (None, None) => return true,
                (Some((master, _)), Some((name, _))) if master.as_ref() == name.as_ref() => {}
                _ => return false,
            }
        }
    }

    /// Adds the values and returns how many elements that made.
    fn push_values(&mut self, fields: F) -> u64 {
        let mut count = 0;
        for (_, value) in fields {
            self.entries.push(value.as_ref());
            count += 1;
        }
        count
    }

    /// Adds the number of fields, their names and values, and returns how many elements that made.
    fn push_pairs(&mut self, fields: F) -> u64 {
        let count = fields.clone().count() as u64;
        self.entries.push_int(count as i64);
        for (name, value) in fields {
            self.entries.push(name.as_ref());
            self.entries.push(value.as_ref());
        }
        1 + 2 * count
    }

    fn put(self, out: &mut Vec<u8>) {
        let mut node = ListpackWriter::default();
        node.push_int(self.count as i64);
        node.push_int(0); // Deleted entries; we write none.
        node.push_int(self.master_fields.clone().count() as i64);
        self.master_fields.for_each(|(name, _)| node.push(name.as_ref()));
        node.push_int(0);
        node.append(&self.entries);
        put_length(out, RAW_ID_BYTES as u64);
        put_raw_id(out, self.master_id);
        node.put(out);
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn put_raw_id(out: &mut Vec<u8>, id: StreamId) {
    out.extend_from_slice(&id.ms.to_be_bytes());
    out.extend_from_slice(&id.seq.to_be_bytes());
}

fn put_group(out: &mut Vec<u8>, group: &StreamGroup, form: StreamForm) {
    put_string(out, &group.name);
    put_id(out, group.last_id);
    put_length(out, group.entries_read.unwrap_or(UNKNOWN as u64));
    put_group_pending(out, group);
    let (released, named): (Vec<_>, Vec<_>) = group.consumers.iter().partition(|one| one.name == NO_CONSUMER);
    put_length(out, named.len() as u64);
    for consumer in named {
        put_consumer(out, consumer, form);
    }
    if StreamForm::V5 <= form {
        put_ids(out, released.first().map_or(&[], |consumer| &consumer.pending));
    }
}

/// The group's own list: what is pending with any consumer, ascending by id.
fn put_group_pending(out: &mut Vec<u8>, group: &StreamGroup) {
    let mut pending: Vec<&StreamPending> = group.consumers.iter().flat_map(|consumer| &consumer.pending).collect();
    pending.sort_unstable_by_key(|entry| entry.id);
    assert!(pending.is_sorted_by(|low, high| low.id < high.id), "an entry is pending with one consumer only");
    put_length(out, pending.len() as u64);
    for entry in pending {
        put_raw_id(out, entry.id);
        out.extend_from_slice(&entry.delivered_at.0.to_le_bytes());
        put_length(out, entry.delivery_count);
    }
}

fn put_consumer(out: &mut Vec<u8>, consumer: &StreamConsumer, form: StreamForm) {
    put_string(out, &consumer.name);
    out.extend_from_slice(&consumer.seen_at.0.to_le_bytes());
    if StreamForm::V3 <= form {
        out.extend_from_slice(&consumer.active_at.map_or(UNKNOWN, |at| at.0).to_le_bytes());
    }
    put_ids(out, &consumer.pending);
}

fn put_ids(out: &mut Vec<u8>, pending: &[StreamPending]) {
    put_length(out, pending.len() as u64);
    for entry in pending {
        put_raw_id(out, entry.id);
    }
}

const _: () = assert!(RAW_ID_BYTES == size_of::<StreamId>(), "a raw id is two 64-bit words");
