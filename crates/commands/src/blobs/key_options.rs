//! The options of an access key, with which it is what MinIO calls a service account.
//!
//! ```text
//! for each option that is set    name:bytes value:bytes
//! ```
//!
//! Deliberately not here: enforcing them, which the S3 API does.
//!
//! Invariant: an option can only take permissions away from a key.

use super::config::ConfigKind;
use super::policy::Policy;
use base::codec::put_bytes;
use base::number::parse_i64;
use base::{Reader, Truncated};
use engine::error::Error;
use engine::refuse;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEXT_BYTES_MAX: usize = 256;

/// The options of an access key, by their lowercase names.
#[derive(Clone, Debug, Default)]
pub struct KeyOptions(BTreeMap<Vec<u8>, Arc<[u8]>>);

impl KeyOptions {
    /// The options in the reply to ACCESSKEY GET, from their names and values in turn.
    pub fn from_words(mut words: impl Iterator<Item = Vec<u8>>) -> KeyOptions {
        KeyOptions(std::iter::from_fn(|| Some((words.next()?, words.next()?.into()))).collect())
    }

    /// The value of an option, if it is set.
    pub fn find(&self, name: &str) -> Option<&[u8]> {
        self.0.get(name.as_bytes()).map(Arc::as_ref)
    }

    /// The document of the policy that narrows the permissions of the key's user.
    pub fn policy(&self) -> Option<Arc<[u8]>> {
        self.0.get(&b"policy"[..]).cloned()
    }

    /// When the key expires, as Unix time in milliseconds.
    pub fn expiry_ms(&self) -> Option<i64> {
        self.find("expires").and_then(parse_i64)
    }

    /// Whether the key has the status `off`.
    pub fn is_disabled(&self) -> bool {
        self.find("status").is_some()
    }

    /// The names and values in turn.
    pub(super) fn words(&self) -> Vec<&[u8]> {
        self.0.iter().flat_map(|(name, value)| [&name[..], &value[..]]).collect()
    }

    /// Checks and sets an option. An empty value removes it.
    pub(super) fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        let (name, kind) = (name.to_ascii_lowercase(), ConfigKind::Policy);
        let value = match &name[..] {
            b"status" if value.eq_ignore_ascii_case(b"on") => &b""[..],
            b"status" if value.eq_ignore_ascii_case(b"off") => b"off",
            b"status" => return Err(Error::text("ERR the status of an access key is on or off")),
            b"expires" if !value.is_empty() && parse_i64(value).is_none_or(|ms| ms <= 0) => {
                return Err(Error::text("ERR EXPIRES takes a Unix time in milliseconds"));
            }
            b"name" | b"description" if TEXT_BYTES_MAX < value.len() => {
                return Err(refuse!("ERR a name or a description has at most {} bytes", TEXT_BYTES_MAX));
            }
            b"policy" if kind.bytes_max() < value.len() => {
                return Err(kind.error(&format!("it has more than {} bytes", kind.bytes_max())));
            }
            b"policy" if !value.is_empty() => {
                Policy::parse_for_users(value).map_err(|reason| kind.error(&reason))?;
                value
            }
            b"description" | b"expires" | b"name" | b"policy" => value,
            _ => return Err(Error::Syntax),
        };
        if value.is_empty() {
            self.0.remove(&name);
        } else {
            self.0.insert(name, value.into());
        }
        Ok(())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for word in self.words() {
            put_bytes(out, word);
        }
    }

    /// Reads the rest of a stored key.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<KeyOptions, Truncated> {
        let mut options = KeyOptions::default();
        while !reader.is_empty() {
            options.0.insert(reader.bytes()?.to_vec(), reader.bytes()?.into());
        }
        Ok(options)
    }
}
