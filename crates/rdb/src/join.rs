//! Joins the parts of a collection into one value of a file. Each part is a payload of the same type.
//!
//! A value begins with its encoding and its count, which depend on all parts. So each part is passed twice: to
//! [`Joined::measure`], and then to [`crate::FileWriter::key_in_parts`].

use crate::downgrade::put_field_relative;
use crate::encode::{put_field_expiring, put_list_nodes};
use crate::format::{Checksum, Encoding, Versions, open};
use crate::object::Span;
use crate::stream_encode::{put_nodes, put_state};
use crate::string::{put_length, put_string};
use crate::{DumpError, Object, StreamState, decode_dump};
use base::TimeMs;

/// What a value has before and after its elements.
#[derive(Default)]
pub struct Joined {
    /// `None` until a part is measured.
    pub(crate) encoding: Option<Encoding>,
    /// The elements, or the nodes of a list or stream.
    count: u64,
    /// The earliest expiry time of a field.
    earliest: Option<TimeMs>,
    entries: Span,
    /// The state of a stream, from its last part.
    state: Option<StreamState>,
}

impl Joined {
    /// Adds the next part.
    ///
    /// # Errors
    /// It is not the payload of a collection.
    pub fn measure(&mut self, payload: &[u8]) -> Result<(), DumpError> {
        let (own, _) = open(payload, Checksum::Skip, Versions::Known)?;
        let part = decode_dump(payload)?;
        self.count += self.put_elements(&mut Vec::new(), &part);
        self.encoding = Some(match part {
            Object::String(_) | Object::Json(_) | Object::Bloom(_) => {
                return Err(DumpError::BadFormat("only collections have parts"));
            }
            Object::List(_) => Encoding::ListQuicklist2,
            Object::Set(_) => Encoding::Set,
            Object::SortedSet(_) => Encoding::SortedSet,
            Object::Hash(fields) => {
                let earliest = fields.iter().filter_map(|(_, _, expires)| *expires).min();
                self.earliest = self.earliest.into_iter().chain(earliest).min();
                earliest.map(|_| own).or(self.encoding).unwrap_or(Encoding::Hash)
            }
            Object::Stream(stream) => {
                stream.entries.iter().for_each(|entry| self.entries.push(entry.id));
                self.state = Some(stream.state);
                own
            }
        });
        Ok(())
    }

    pub(crate) fn put_head(&self, out: &mut Vec<u8>) {
        if let (Some(Encoding::HashMetadata), Some(earliest)) = (self.encoding, self.earliest) {
            out.extend_from_slice(&earliest.0.to_le_bytes());
        }
        put_length(out, self.count);
    }

    /// Appends the elements or nodes of a part, and returns their count.
    pub(crate) fn put_elements(&self, out: &mut Vec<u8>, part: &Object) -> u64 {
        match part {
            Object::String(_) | Object::Json(_) | Object::Bloom(_) => 0,
            Object::List(items) => put_list_nodes(out, |put| items.iter().for_each(|item| put(item))),
            Object::Set(members) => {
                for member in members {
                    put_string(out, member);
                }
                members.len() as u64
            }
            Object::SortedSet(members) => {
                for (member, score) in members {
                    put_string(out, member);
                    out.extend_from_slice(&score.to_le_bytes());
                }
                members.len() as u64
            }
            Object::Hash(fields) => {
                for field @ (name, value, expires) in fields {
                    match (self.encoding, self.earliest) {
                        (Some(Encoding::HashMetadata), Some(earliest)) => put_field_relative(out, field, earliest),
                        (_, Some(_)) => put_field_expiring(out, (name, value, *expires)),
                        (_, None) => {
                            put_string(out, name);
                            put_string(out, value);
                        }
                    }
                }
                fields.len() as u64
            }
            Object::Stream(stream) => {
                put_nodes(out, stream.entries.iter().map(|entry| (entry.id, entry.names.iter().zip(&entry.values)))).0
            }
        }
    }

    pub(crate) fn put_tail(&self, out: &mut Vec<u8>) {
        if let Some(state) = &self.state {
            put_state(out, self.entries, state);
        }
    }
}
