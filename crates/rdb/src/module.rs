//! The values of two modules: JSON documents and Bloom filters.
//!
//! ```text
//! value       id (form part)… 0         the id has the type's name and its encoding
//! ReJSON-RL   encoding 3: text; encoding 4, which is only read: CBOR
//! MBbloom--   encoding 4: items layers options expansion (capacity error hashes bits_per_item bits log2 bytes items)…
//! ```
//! Deliberately not here: whether the text is JSON.
//!
//! Source: `mbbloom.go` of RedisShake.

use crate::body::Body;
use crate::error::DumpError;
use crate::format::{Encoding, put_payload};
use crate::object::Object;
use crate::string::{self, put_length, put_raw};
use base::Reader;
use bloom::{Filter, Layer, Shape};

/// The forms of a value's parts.
pub(crate) const MODULE_END: u64 = 0;
pub(crate) const MODULE_SIGNED: u64 = 1;
pub(crate) const MODULE_UNSIGNED: u64 = 2;
pub(crate) const MODULE_FLOAT: u64 = 3;
pub(crate) const MODULE_DOUBLE: u64 = 4;
pub(crate) const MODULE_STRING: u64 = 5;

const ENCODING_MASK: u64 = 0x3ff;
const JSON_ID: u64 = 0x45e2_5238_df91_2c03;
const JSON_CBOR_ID: u64 = JSON_ID + 1;
const BLOOM_ID: u64 = 0x3016_e5a2_89be_f804;

const INVALID: DumpError = DumpError::BadFormat("a module's value is not valid or not supported");

/// The name in a module's id: nine letters of six bits each, and ten bits of version.
pub(crate) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[(id >> (58 - 6 * at)) as usize & 0x3f])).collect()
}

/// If a value cannot be read: the name of its type, with its encoding if another one could be read.
pub(crate) fn unreadable(value: &[u8]) -> Option<String> {
    let id = string::length(&mut Reader::new(value)).ok()?;
    let (name, encoding) = (module_name(id), id & ENCODING_MASK);
    let known = [JSON_ID, JSON_CBOR_ID, BLOOM_ID];
    let of_type = known.iter().filter(|known| *known ^ id <= ENCODING_MASK);
    let encodings: Vec<_> = of_type.map(|known| (known & ENCODING_MASK).to_string()).collect();
    match encodings.join(" or ") {
        _ if known.contains(&id) => None,
        list if list.is_empty() => Some(name),
        list => Some(format!("{name} in encoding {encoding}; Larder reads only encoding {list}")),
    }
}

/// Reads the form of the next part.
fn expect<'b, 'a>(body: &'b mut Body<'a>, form: u64) -> Result<&'b mut Body<'a>, DumpError> {
    if body.length()? == form { Ok(body) } else { Err(INVALID) }
}

fn unsigned<T: TryFrom<u64>>(body: &mut Body<'_>) -> Result<T, DumpError> {
    expect(body, MODULE_UNSIGNED)?.length()?.try_into().map_err(|_| INVALID)
}

fn double(body: &mut Body<'_>) -> Result<f64, DumpError> {
    expect(body, MODULE_DOUBLE)?.array().map(f64::from_le_bytes)
}

pub(crate) fn decode(body: &mut Body<'_>) -> Result<Object, DumpError> {
    let object = match body.length()? {
        JSON_ID => Object::Json(expect(body, MODULE_STRING)?.kept_string()?),
        JSON_CBOR_ID => Object::Json(crate::cbor::to_text(&expect(body, MODULE_STRING)?.string()?, body)?),
        BLOOM_ID => Object::Bloom(decode_filter(body)?),
        _ => return Err(INVALID),
    };
    expect(body, MODULE_END).map(|_| object)
}

fn decode_filter(body: &mut Body<'_>) -> Result<Filter, DumpError> {
    let (_item_count, layer_count): (u64, u16) = (unsigned(body)?, unsigned(body)?);
    let (mut shape, mut bits) =
        (Shape { options: unsigned(body)?, expansion: unsigned(body)?, layers: Vec::new() }, Vec::new());
    for _ in 0..layer_count {
        let (capacity, error_rate, hash_count, bits_per_item) =
            (unsigned(body)?, double(body)?, unsigned(body)?, double(body)?);
        let (bit_count, bits_log2): (u64, u8) = (unsigned(body)?, unsigned(body)?);
        let layer = expect(body, MODULE_STRING)?.string()?;
        let (bytes, item_count) = (layer.len() as u64, unsigned(body)?);
        if bits_log2 == 0 && bit_count != 8 * bytes {
            return Err(INVALID);
        }
        body.charge(layer.len())?;
        bits.extend_from_slice(&layer);
        shape.layers.push(Layer { bytes, item_count, error_rate, bits_per_item, hash_count, capacity, bits_log2 });
    }
    if shape.is_valid() { Ok(Filter { shape, bits }) } else { Err(INVALID) }
}

fn put_value(out: &mut Vec<u8>, id: u64, put_parts: impl FnOnce(&mut Vec<u8>)) {
    put_payload(out, Encoding::Module, |out| {
        put_length(out, id);
        put_parts(out);
        put_length(out, MODULE_END);
    });
}

fn put_unsigned(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().flat_map(|number| [MODULE_UNSIGNED, *number]).for_each(|length| put_length(out, length));
}

fn put_double(out: &mut Vec<u8>, number: f64) {
    put_length(out, MODULE_DOUBLE);
    out.extend(number.to_le_bytes());
}

fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, MODULE_STRING);
    put_raw(out, bytes);
}

/// Appends the payload of a JSON document to `out`.
pub fn dump_json(out: &mut Vec<u8>, text: &[u8]) {
    put_value(out, JSON_ID, |out| put_string(out, text));
}

/// Appends the payload of a Bloom filter to `out`.
pub fn dump_bloom(out: &mut Vec<u8>, Filter { shape, bits }: &Filter) {
    put_value(out, BLOOM_ID, |out| {
        put_unsigned(
            out,
            &[shape.item_count(), shape.layers.len() as u64, shape.options.into(), shape.expansion.into()],
        );
        let mut rest = &bits[..];
        for layer in &shape.layers {
            put_unsigned(out, &[layer.capacity]);
            put_double(out, layer.error_rate);
            put_unsigned(out, &[layer.hash_count.into()]);
            put_double(out, layer.bits_per_item);
            put_unsigned(out, &[8 * layer.bytes, layer.bits_log2.into()]);
            put_string(out, rest.split_off(..layer.bytes as usize).expect("a filter has the bits of its shape"));
            put_unsigned(out, &[layer.item_count]);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_modules_name_is_in_its_id() {
        assert_eq!([JSON_ID, BLOOM_ID].map(module_name), ["ReJSON-RL", "MBbloom--"]);
    }
}
