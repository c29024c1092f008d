//! Tickets, by which a caller learns what became of a call whose answer was lost (ADR 0071).
//!
//! ```text
//! horizon    term fence index
//! ticket     run:u64 number horizon
//! call       ticket, and the call            its answer: horizon, and the answer unless the ticket is out of date
//! question   shard kind:u8 [ticket]          its answer: a horizon, or the call's answer; empty from a node that does not lead
//! ```
//! Numbers are varints. Deliberately not here: the receipts in the journal ([`engine::receipts`]).

use base::codec::put_varint;
use base::{Reader, Truncated};
use engine::receipts::CallId;

/// The state of a shard's leader at some moment before a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// The leader's term. The call runs in no other.
    pub term: u64,
    /// How often the leader has refused all calls that were under way. The call runs only if that has not happened again.
    pub fence: u64,
    /// The call's receipts are in entries after this one.
    pub index: u64,
}

impl Horizon {
    /// Appends it.
    pub fn put(self, out: &mut Vec<u8>) {
        for number in [self.term, self.fence, self.index] {
            put_varint(out, number);
        }
    }

    /// Reads what [`Horizon::put`] has written.
    pub fn read(reader: &mut Reader<'_>) -> Result<Horizon, Truncated> {
        Ok(Horizon { term: reader.varint()?, fence: reader.varint()?, index: reader.varint()? })
    }
}

/// Names a call, and says when it may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The ID in its receipts.
    pub call: CallId,
    /// What the caller last knew about the leader.
    pub horizon: Horizon,
}

impl Ticket {
    /// Appends it.
    pub fn put(self, out: &mut Vec<u8>) {
        self.call.put(out);
        self.horizon.put(out);
    }

    /// Reads what [`Ticket::put`] has written.
    pub fn read(reader: &mut Reader<'_>) -> Result<Ticket, Truncated> {
        Ok(Ticket { call: CallId::read(reader)?, horizon: Horizon::read(reader)? })
    }
}

/// What a caller asks the leader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// The horizon for new calls.
    Horizon,
    /// A later horizon for a call that is running, and has not written yet.
    Renew(Ticket),
    /// The answer to a call with commands, which must not write any more.
    Resolve(Ticket),
    /// The same for a step of a transaction over several shards.
    ResolveStep(Ticket),
}

impl Question {
    /// The body of its request. The kinds are sent between nodes: never reuse one.
    pub fn encode(self, shard: u32) -> Vec<u8> {
        let (kind, ticket) = match self {
            Question::Horizon => (1, None),
            Question::Renew(ticket) => (2, Some(ticket)),
            Question::Resolve(ticket) => (3, Some(ticket)),
            Question::ResolveStep(ticket) => (4, Some(ticket)),
        };
        let mut out = Vec::new();
        put_varint(&mut out, shard.into());
        out.push(kind);
        ticket.inspect(|ticket| ticket.put(&mut out));
        out
    }

    /// Reads the body of a request. Returns the shard, too.
    pub fn decode(bytes: &[u8]) -> Result<(u32, Question), Truncated> {
        let mut reader = Reader::new(bytes);
        let shard = u32::try_from(reader.varint()?).map_err(|_| Truncated)?;
        let question = match reader.u8()? {
            1 => Question::Horizon,
            2 => Question::Renew(Ticket::read(&mut reader)?),
            3 => Question::Resolve(Ticket::read(&mut reader)?),
            4 => Question::ResolveStep(Ticket::read(&mut reader)?),
            _ => return Err(Truncated),
        };
        Ok((shard, question))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_question_reads_back_and_a_cut_one_is_refused() {
        let horizon = Horizon { term: 3, fence: 1, index: 1 << 40 };
        let ticket = Ticket { call: CallId { run: u64::MAX, number: 300 }, horizon };
        for question in
            [Question::Horizon, Question::Renew(ticket), Question::Resolve(ticket), Question::ResolveStep(ticket)]
        {
            let bytes = question.encode(700);
            assert_eq!(Question::decode(&bytes), Ok((700, question)));
            assert!((0..bytes.len()).all(|cut| Question::decode(&bytes[..cut]).is_err()));
        }
    }
}
