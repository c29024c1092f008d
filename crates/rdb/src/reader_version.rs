//! What the server that reads a payload or a file can hold.

use crate::decode::REDIS_EXPIRE_MS_MAX;
use crate::format::{
    VERSION_REDIS_7_0, VERSION_REDIS_7_2, VERSION_REDIS_7_4, VERSION_REDIS_8_6, VERSION_REDIS_8_8, VERSIONS_VALKEY,
};
use crate::{Downgraded, DumpError, downgrade, payload_version};
use base::TimeMs;

/// The RDB versions of a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderVersion {
    /// The newest one, if it is known.
    pub max: Option<u16>,
    /// A newer version than 10 is used only for data, not for statistics.
    pub prefers_lowest: bool,
}

impl ReaderVersion {
    /// The version in which the reader gets a payload of `version`, unless that is lower.
    pub fn target_for(self, version: u16) -> u16 {
        // Version 11 adds only a statistic. Unless it was asked for, that must not exclude Redis 7.0.
        // Versions 13 and 14 must be asked for, too, because a file cannot have them together with Valkey's.
        let is_of_redis_8 = matches!(version, VERSION_REDIS_8_6 | VERSION_REDIS_8_8);
        match self.max {
            Some(max) if is_of_redis_8 && self.holds_producers() => max,
            _ if self.prefers_lowest && (version == VERSION_REDIS_7_2 || is_of_redis_8) => VERSION_REDIS_7_0,
            Some(max) if is_of_redis_8 => max.min(VERSION_REDIS_7_2),
            max => max.unwrap_or(version),
        }
    }

    /// Rewrites a payload if the reader needs that. Returns `None` if all of it has then expired at `now`.
    ///
    /// # Errors
    /// It is not a payload that DUMP returns.
    pub fn convert(self, payload: Vec<u8>, now: TimeMs) -> Result<Option<Downgraded>, DumpError> {
        let version = payload_version(&payload)?;
        match self.target_for(version) {
            target if target < version => downgrade(&payload, target, now),
            _ => Ok(Some(Downgraded { payload, dropped: None })),
        }
    }

    fn is_valkey(self) -> bool {
        self.max.is_some_and(|max| VERSIONS_VALKEY.contains(&max))
    }

    /// Whether a field of a hash can expire at this time.
    pub fn holds_field_expiry(self, at: TimeMs) -> bool {
        self.is_valkey() || self.max.is_none_or(|max| VERSION_REDIS_7_4 <= max) && at.0 as u64 <= REDIS_EXPIRE_MS_MAX
    }

    /// Whether it loads a function library. Redis has no global `server`, and exits if a library in a snapshot reads that.
    pub fn loads_library(self, code: &[u8]) -> bool {
        let may_be_valkey = self.max.is_none_or(|max| max == VERSION_REDIS_7_2) || self.is_valkey();
        may_be_valkey || !code.split(|byte| *byte == b'\n').skip(1).any(names_server)
    }

    /// Whether streams have idempotent producers.
    fn holds_producers(self) -> bool {
        Some(VERSION_REDIS_8_6) <= self.max && !self.is_valkey()
    }

    /// Whether a pending entry can belong to no consumer.
    pub fn holds_released_entries(self) -> bool {
        Some(VERSION_REDIS_8_8) <= self.max && !self.is_valkey()
    }
}

/// Whether a line of Lua has a variable `server`. In doubt it has, as for a local one, or in a string of several lines.
fn names_server(line: &[u8]) -> bool {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let (mut quote, mut at) = (None, 0);
    while let Some(rest @ [byte, ..]) = line.get(at..) {
        let name_bytes = rest.iter().take_while(|byte| is_name(byte)).count();
        let is_field = matches!(line[..at], [.., b':' | b'.']) && !line[..at].ends_with(b"..");
        match (quote, byte) {
            (Some(_), b'\\') => at += 1,
            (Some(open), _) => quote = quote.filter(|_| open != byte),
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, _) if rest.starts_with(b"--") && !rest.starts_with(b"--[") => return false,
            (None, _) if &rest[..name_bytes] == b"server" && !is_field => return true,
            (None, _) => {}
        }
        at += name_bytes.max(1);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_variable_names_the_server() {
        for line in ["server.log(1)", "local api=server or redis", "x = 'a\\'' .. server.x", "--[[a]] f(server)"] {
            assert!(names_server(line.as_bytes()), "{line}");
        }
        for line in ["-- server.call", "f('server', \"a server\")", "config.server = my_server + servers"] {
            assert!(!names_server(line.as_bytes()), "{line}");
        }
    }
}
