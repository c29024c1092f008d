//! Imports the expiry times of individual members of a collection.
//!
//! Fields of hashes can expire in Larder, too. Members of sets and sorted sets cannot: expired ones are removed, and
//! the others are kept and listed in the summary.
//!
//! KeyDB records them in auxiliary fields after the key:
//! ```text
//! keydb-subexpire-key member   keydb-subexpire-when ms
//! ```
//! Source: `rdb.cpp` of KeyDB.

use base::TimeMs;
use keyspace::Kind;

/// The key that was imported last, and the member that the last note named.
#[derive(Default)]
pub(super) struct LastKey {
    name: Vec<u8>,
    kind: Option<Kind>,
    member: Vec<u8>,
}

/// A member of a key that expires.
pub(super) struct MemberExpiry {
    pub key: Vec<u8>,
    pub kind: Kind,
    pub member: Vec<u8>,
    pub at: TimeMs,
}

impl LastKey {
    /// A new key begins. Notes are ignored until [`LastKey::imported`] is called.
    pub(super) fn begin(&mut self, name: &[u8]) {
        self.name.clear();
        self.name.extend_from_slice(name);
        self.kind = None;
    }

    /// The key was imported.
    pub(super) fn imported(&mut self, kind: Kind) {
        self.kind = Some(kind);
    }

    /// Whether the latest key was imported.
    pub(super) fn is_imported(&self) -> bool {
        self.kind.is_some()
    }

    /// The expiry of a member of the latest key; `None` if the key was not imported.
    pub(super) fn expiry(&self, member: Vec<u8>, at: TimeMs) -> Option<MemberExpiry> {
        self.kind.map(|kind| MemberExpiry { key: self.name.clone(), kind, member, at })
    }

    /// Reads a note. Returns an expiry if the note completes one.
    pub(super) fn note(&mut self, name: &[u8], text: &[u8]) -> Option<MemberExpiry> {
        match name {
            b"keydb-subexpire-key" => {
                self.member = text.to_vec();
                None
            }
            b"keydb-subexpire-when" => {
                let at = base::number::parse_i64(text)?;
                let member = std::mem::take(&mut self.member);
                self.expiry(member, TimeMs(at))
            }
            _ => None,
        }
    }
}

impl MemberExpiry {
    /// The command that does what the member's server would have done; `None` if the member does not expire.
    pub(super) fn command(&self, has_expired: bool) -> Option<Vec<Vec<u8>>> {
        let (key, member) = (self.key.clone(), self.member.clone());
        let words = |name: &[u8]| vec![name.to_vec(), key.clone(), member.clone()];
        match self.kind {
            Kind::Hash => {
                let at = self.at.0.max(1).to_string().into_bytes();
                Some(vec![b"HPEXPIREAT".to_vec(), key, at, b"FIELDS".to_vec(), b"1".to_vec(), member])
            }
            Kind::Set if has_expired => Some(words(b"SREM")),
            Kind::SortedSet if has_expired => Some(words(b"ZREM")),
            _ => None,
        }
    }
}
