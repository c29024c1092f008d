//! What a node tells the leader of shard 0 about a client, for the leader's CLIENT LIST and quotas (ADR 0072).
//!
//! ```text
//! profile   client address local_address user name lib_name lib_version db:u8 flags:u8 channels patterns shards
//! ```
//! Numbers are varints, and strings have their length in front. Deliberately not here: anything that a command depends on, which
//! is in each call.

use crate::call::read_db;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use engine::Session;
use engine::acl::Users;
use engine::messages::channels::SubscriptionCounts;
use wire::reply::Protocol;

/// The state of a connection beside its session.
#[derive(Clone, Copy, Debug)]
pub struct Profile<'p> {
    /// The client's address.
    pub address: &'p str,
    /// The address that it has dialed.
    pub local_address: &'p str,
    /// Its subscriptions.
    pub subscriptions: SubscriptionCounts,
    /// It speaks RESP, so its node passes replies on without reading them.
    pub is_resp: bool,
}

impl<'p> Profile<'p> {
    /// Encodes it, with the names and modes of `session`.
    pub fn encode(&self, session: &Session) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, session.id);
        put_bytes(&mut out, self.address.as_bytes());
        put_bytes(&mut out, self.local_address.as_bytes());
        for text in [session.user.name(), &session.name, &session.lib_name, &session.lib_version] {
            put_bytes(&mut out, text);
        }
        let is_resp3 = session.protocol == Protocol::Resp3;
        let flags = [self.is_resp, is_resp3, session.no_evict, session.no_touch, session.readonly];
        out.extend([session.db.0, flags.into_iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(flag))]);
        let SubscriptionCounts { channels, patterns, shards } = self.subscriptions;
        for count in [channels, patterns, shards] {
            put_varint(&mut out, count as u64);
        }
        out
    }

    /// Reads what [`Profile::encode`] has written. If the user is unknown, the session is not authenticated.
    pub fn decode(bytes: &'p [u8], users: &Users) -> Result<(Profile<'p>, Session), Truncated> {
        let mut reader = Reader::new(bytes);
        let mut session = Session::new(reader.varint()?, users);
        let address = str::from_utf8(reader.bytes()?).map_err(|_| Truncated)?;
        let local_address = str::from_utf8(reader.bytes()?).map_err(|_| Truncated)?;
        let user = users.find(reader.bytes()?);
        session.is_authenticated = user.is_some();
        session.user = user.unwrap_or(session.user);
        for text in [&mut session.name, &mut session.lib_name, &mut session.lib_version] {
            *text = reader.bytes()?.to_vec();
        }
        session.db = read_db(&mut reader)?;
        let flags = reader.u8()?;
        let [is_resp, is_resp3, no_evict, no_touch, readonly] = std::array::from_fn(|bit| flags >> bit & 1 == 1);
        let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let mut count = || reader.varint().map(|count| count as u32 as usize);
        let subscriptions = SubscriptionCounts { channels: count()?, patterns: count()?, shards: count()? };
        let profile = Profile { address, local_address, subscriptions, is_resp };
        Ok((profile, Session { protocol, no_evict, no_touch, readonly, ..session }))
    }
}
