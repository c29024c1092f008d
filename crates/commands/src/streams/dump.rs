//! Converts streams to the payloads of DUMP, and payloads of RESTORE to streams.
//!
//! Deliberately not here: the bytes of a payload, which the crate `rdb` handles.

use values::effect::stream::PendingEntry;
use values::stream::{BlockLimits, Consumer, Counters, Group, Pending, Progress, Stream, StreamId};
use values::stream::{MessageName, ProducerState, Producers, Window};

pub(crate) fn given(id: StreamId) -> rdb::StreamId {
    rdb::StreamId { ms: id.ms, seq: id.seq }
}

pub(crate) fn taken(id: rdb::StreamId) -> StreamId {
    StreamId { ms: id.ms, seq: id.seq }
}

/// Appends the payload of a stream.
pub(crate) fn dump(out: &mut Vec<u8>, stream: &Stream) {
    let entries = stream.range(StreamId::MIN, StreamId::MAX);
    rdb::dump_stream(out, entries.map(|entry| (given(entry.id), entry.fields())), &dump_state(stream, true));
}

/// What follows the entries. Only the last part of a stream has its groups and producers.
pub(crate) fn dump_state(stream: &Stream, is_last: bool) -> rdb::StreamState {
    let Counters { last_id, max_deleted_id, entries_added } = stream.counters();
    let groups = stream.groups().filter(|_| is_last).map(|(name, group)| dump_group(name, group, entries_added));
    rdb::StreamState {
        last_id: given(last_id),
        max_deleted_id: given(max_deleted_id),
        entries_added,
        groups: groups.collect(),
        producers: stream.producers().filter(|_| is_last).map(dump_producers),
    }
}

fn dump_producers(producers: &Producers) -> rdb::StreamProducers {
    let ProducerState { window: Window { seconds, count_max }, added_count, duplicate_count } = producers.state();
    let messages = producers.oldest().map(|(producer, _)| {
        let own = producers.messages_of(producer).map(|(name, entry)| (name.message.to_vec(), given(entry)));
        (producer.to_vec(), own.collect())
    });
    rdb::StreamProducers { seconds, count_max, added_count, duplicate_count, messages: messages.collect() }
}

/// The state of the producers in a payload, and their messages.
pub(crate) fn taken_producers(
    source: &rdb::StreamProducers,
) -> (ProducerState, impl Iterator<Item = (MessageName<'_>, StreamId)>) {
    let rdb::StreamProducers { seconds, count_max, added_count, duplicate_count, .. } = *source;
    let messages = source.messages.iter().flat_map(|(producer, messages)| {
        messages.iter().map(move |(message, entry)| (MessageName { producer, message }, taken(*entry)))
    });
    (ProducerState { window: Window { seconds, count_max }, added_count, duplicate_count }, messages)
}

fn dump_group(name: &[u8], group: &Group, entries_added: u64) -> rdb::StreamGroup {
    let is_needed = |consumer: &&Consumer| consumer.name() != rdb::NO_CONSUMER || 0 < consumer.pending_count();
    let consumers = group.consumers().filter(is_needed).map(|consumer| {
        let pending = group.pending_with(consumer, StreamId::MIN, StreamId::MAX);
        let pending = pending.map(|Pending { id, delivered_at, delivery_count, .. }| rdb::StreamPending {
            id: given(id),
            delivered_at,
            delivery_count,
        });
        rdb::StreamConsumer {
            name: consumer.name().to_vec(),
            seen_at: consumer.seen_at(),
            active_at: consumer.active_at(),
            pending: pending.collect(),
        }
    });
    let Progress { last_id, entries_read } = group.progress();
    // XSETID and ENTRIESREAD can leave a higher count, which newer releases of Redis refuse to load.
    let entries_read = entries_read.map(|count| count.min(entries_added));
    rdb::StreamGroup { name: name.to_vec(), last_id: given(last_id), entries_read, consumers: consumers.collect() }
}

/// The stream in a payload. `None` if Larder cannot hold it: an entry has no fields, or has the id 0-0.
pub(crate) fn restored(source: &rdb::Stream) -> Option<Stream> {
    let mut stream = Stream::new();
    for entry in &source.entries {
        let fields = entry.names.iter().zip(&entry.values).map(|(name, value)| (name.as_slice(), value.as_slice()));
        let bytes = fields.clone().map(|(name, value)| name.len() + value.len()).sum();
        let opens = stream.is_block_full(bytes, BlockLimits::STANDARD);
        if fields.len() == 0 || !stream.add(taken(entry.id), opens, fields) {
            return None;
        }
    }
    let rdb::StreamState { last_id, max_deleted_id, entries_added, groups, producers } = &source.state;
    let (last_id, max_deleted_id) = (taken(*last_id), taken(*max_deleted_id));
    stream.set_counters(Counters { last_id, max_deleted_id, entries_added: *entries_added });
    for group in groups {
        let progress = Progress { last_id: taken(group.last_id), entries_read: group.entries_read };
        stream.put_group(&group.name, progress);
        for consumer in &group.consumers {
            let held = consumer
                .pending
                .iter()
                .map(|one| -> PendingEntry { (taken(one.id), one.delivered_at, one.delivery_count) });
            stream.put_consumer(&group.name, &consumer.name, consumer.seen_at, consumer.active_at, held);
        }
    }
    if let Some((state, messages)) = producers.as_ref().map(taken_producers) {
        stream.set_producers(state);
        messages.for_each(|(name, entry)| stream.set_message(name, Some(entry)));
    }
    Some(stream)
}
