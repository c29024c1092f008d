//! Commands that describe, save and load a whole Bloom filter.
//!
//! The first chunk is the header, with the iterator 1. The iterator of any other is 1 more than the offset of its end.

use super::items::{NOT_FOUND, put_shape};
use bloom::Shape;
use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::Event;
use values::effect::FilterChange;
use wire::reply::Protocol;

const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// BF.CARD
pub(super) fn card(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.integer(call.tx.filter(call.args.at(1))?.map_or(0, |filter| filter.shape().item_count() as i64));
    Ok(Flow::Done)
}

/// BF.INFO
pub(super) fn info(call: &mut Call<'_>) -> Result<Flow, Error> {
    let shape = call.tx.filter(call.args.at(1))?.ok_or(NOT_FOUND)?.shape();
    let mut fields = vec![
        ("CAPACITY", "Capacity", Some(shape.layers.iter().map(|layer| layer.capacity).sum())),
        ("SIZE", "Size", Some(shape.bytes() + shape.encode().len() as u64)),
        ("FILTERS", "Number of filters", Some(shape.layers.len() as u64)),
        ("ITEMS", "Number of items inserted", Some(shape.item_count())),
        ("EXPANSION", "Expansion rate", shape.is_scaling().then_some(shape.expansion.into())),
    ];
    fields.retain(|(option, ..)| call.arg_count() == 2 || call.arg_count() == 3 && call.is_word(2, option));
    let has_names = 1 < fields.len() || call.reply.protocol() == Protocol::Resp3;
    match fields.len() {
        0 => return Err(Error::text("ERR Invalid information value")),
        count if has_names => call.reply.map(count),
        count => call.reply.array(count),
    }
    for (_, name, value) in fields {
        if has_names {
            call.reply.simple(name);
        }
        match value {
            Some(value) => call.reply.integer(value as i64),
            None => call.reply.null(),
        }
    }
    Ok(Flow::Done)
}

/// BF.DEBUG
pub(super) fn debug(call: &mut Call<'_>) -> Result<Flow, Error> {
    let shape = call.tx.filter(call.args.at(1))?.ok_or(NOT_FOUND)?.shape();
    call.reply.array(1 + shape.layers.len());
    call.reply.bulk(format!("size:{}", shape.item_count()).as_bytes());
    for bloom::Layer { bytes, hash_count, capacity, item_count, error_rate, .. } in &shape.layers {
        let size = format!("bytes:{bytes} bits:{} hashes:{hash_count} hashwidth:64", 8 * bytes);
        call.reply.bulk(format!("{size} capacity:{capacity} size:{item_count} ratio:{error_rate}").as_bytes());
    }
    Ok(Flow::Done)
}

fn iterator(call: &Call<'_>) -> Result<u64, Error> {
    call.integer(2)?.try_into().map_err(|_| Error::OutOfRange)
}

/// BF.SCANDUMP. A chunk stays within one layer, because Redis loads no other.
pub(super) fn scandump(call: &mut Call<'_>) -> Result<Flow, Error> {
    let start = iterator(call)?.checked_sub(1);
    let filter = call.tx.filter(call.args.at(1))?.ok_or(NOT_FOUND)?;
    let mut layer_ends = filter.shape().layers.iter().scan(0, |end, layer| {
        *end += layer.bytes;
        Some(*end)
    });
    let (next, chunk) = match start {
        None => (1, filter.shape().encode()),
        Some(start) => layer_ends.find(|end| start < *end).map_or((0, Vec::new()), |end| {
            let end = end.min(start + CHUNK_BYTES_MAX);
            (end + 1, filter.read(start as usize..end as usize))
        }),
    };
    call.reply.array(2);
    call.reply.integer(next as i64);
    call.reply.bulk(&chunk);
    Ok(Flow::Done)
}

/// BF.LOADCHUNK
pub(super) fn loadchunk(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, iterator, chunk) = (call.arg(1), iterator(call)?, call.arg(3));
    let bytes = call.tx.filter(key)?.map(|filter| filter.shape().bytes());
    if iterator == 1 {
        let shape = Shape::decode(chunk).map_err(|_| Error::text("ERR received bad data"))?;
        call.tx.delete(key);
        put_shape(call, &shape)?;
    } else {
        let fits = iterator <= bytes.ok_or(NOT_FOUND)? + 1;
        let offset = iterator.checked_sub(chunk.len() as u64 + 1).filter(|_| fits);
        let offset = offset.ok_or(Error::text("ERR invalid offset - no link found"))?;
        call.tx.change_filter(key, FilterChange::Write(offset, chunk));
    }
    call.notify(Event::Module, "bf.loadchunk", key);
    call.reply.ok();
    Ok(Flow::Done)
}
