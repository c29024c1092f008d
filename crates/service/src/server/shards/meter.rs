//! Counts a request towards the quotas of its user, on the client's node or on the leader that lists the client (ADR 0072).
//!
//! ```text
//! usage     client user kind:u8 count        0 a request, 1 turns, 2 the end of the connection
//! verdict   turn_count delay_ns error        the error is empty unless the request is refused
//! ```
//! Numbers are varints, and strings have their length in front.
//!
//! Deliberately not here: the commands of RESP clients, which the leader counts when it runs them.

use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use engine::acl::Account;
use engine::quotas::users::ConnectionSlot;
use std::sync::Arc;

/// How long a batch pauses if all turns of the next second are taken.
const CROWDED_PAUSE_NS: u64 = 1_000_000_000;
/// Most turns that are taken at a time. Other requests of that node wait meanwhile.
const TURN_COUNT_MAX: u64 = 1000;

/// What is counted.
#[derive(Clone, Copy, Debug)]
pub enum Usage {
    /// A request and its connection.
    Request,
    /// Up to so many commands of a batch. The first one that must wait is the last.
    Turns(u64),
    /// The connection no longer counts.
    End,
}

/// What the quotas allow.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) turn_count: u64,
    /// How long a batch waits before it runs, or takes further turns.
    pub(crate) delay_ns: u64,
    /// The reply that refuses a request; otherwise empty.
    pub(crate) error: Vec<u8>,
}

impl Usage {
    /// Counts it on this node.
    pub(crate) fn count(self, user: &Arc<Account>, slot: &mut ConnectionSlot) -> Verdict {
        let (meter, mut verdict) = (user.meter(), Verdict::default());
        match self {
            Usage::Request => {
                let admit = |()| if meter.has_quota() { meter.admit_request(env::monotonic_ns()) } else { Ok(()) };
                if let Err(error) = slot.take(user).map_err(|quota| quota.refuse()).and_then(admit) {
                    verdict.error = error.reply().into();
                }
            }
            Usage::Turns(count) => {
                while verdict.turn_count < count.min(TURN_COUNT_MAX) && verdict.delay_ns == 0 {
                    let turn = meter.schedule_request(env::monotonic_ns());
                    verdict.turn_count += u64::from(turn.is_ok());
                    verdict.delay_ns = turn.unwrap_or(CROWDED_PAUSE_NS);
                }
            }
            Usage::End => *slot = ConnectionSlot::default(),
        }
        verdict
    }

    pub(crate) fn encode(self, client: u64, user: &[u8]) -> Vec<u8> {
        let (kind, count) = match self {
            Usage::Request => (0, 0),
            Usage::Turns(count) => (1, count),
            Usage::End => (2, 0),
        };
        let mut out = Vec::new();
        put_varint(&mut out, client);
        put_bytes(&mut out, user);
        out.push(kind);
        put_varint(&mut out, count);
        out
    }

    /// Returns the client and the name of its user, too.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Usage, u64, &[u8]), Truncated> {
        let mut reader = Reader::new(bytes);
        let (client, user) = (reader.varint()?, reader.bytes()?);
        let usage = match (reader.u8()?, reader.varint()?) {
            (0, _) => Usage::Request,
            (1, count) => Usage::Turns(count),
            (2, _) => Usage::End,
            _ => return Err(Truncated),
        };
        Ok((usage, client, user))
    }
}

impl Verdict {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.turn_count);
        put_varint(&mut out, self.delay_ns);
        put_bytes(&mut out, &self.error);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Verdict, Truncated> {
        let mut reader = Reader::new(bytes);
        Ok(Verdict { turn_count: reader.varint()?, delay_ns: reader.varint()?, error: reader.bytes()?.to_vec() })
    }
}
