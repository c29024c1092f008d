//! The result of a comparison, as members exchange it and as operators see it.
//!
//! ```text
//! report   finished_ms:i64 compared:u64 skipped:u64 (member:u64 keys:u64 verdict:u8 length:varint exclusion)*
//! ```

use super::message::put_numbers;
use base::codec::put_bytes;
use base::{Reader, TimeMs, Truncated};
use replication::{MemberId, Members};
use wire::reply::Reply;

/// What a comparison says about a member. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Verdict {
    /// All its keys were compared, and none is wrong.
    Consistent = 0,
    /// It differs from the majority.
    Diverged = 1,
    /// It differs from another member, and no majority decides which one is right.
    Disputed = 2,
    /// Not all its keys were compared.
    Unchecked = 3,
}

impl Verdict {
    const ALL: [Verdict; 4] = [Verdict::Consistent, Verdict::Diverged, Verdict::Disputed, Verdict::Unchecked];

    fn name(self) -> &'static str {
        match self {
            Verdict::Consistent => "consistent",
            Verdict::Diverged => "diverged",
            Verdict::Disputed => "disputed",
            Verdict::Unchecked => "unchecked",
        }
    }

    pub(super) fn differs(self) -> bool {
        matches!(self, Verdict::Diverged | Verdict::Disputed)
    }
}

/// The result for one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberResult {
    pub(super) member: MemberId,
    pub(super) verdict: Verdict,
    /// The keys that differ. A partition's own version counts as a key.
    pub(super) key_count: u64,
    /// Why not all its keys were compared; empty if they were.
    pub(super) exclusion: String,
}

impl MemberResult {
    /// The finding and its remedy; empty if there is none.
    fn message(&self) -> String {
        let MemberResult { member, verdict, key_count, exclusion } = self;
        let keys = if *key_count == 1 { "1 key".to_owned() } else { format!("{key_count} keys") };
        match verdict {
            Verdict::Consistent => String::new(),
            Verdict::Diverged => format!(
                "member {member} has diverged: it differs from the majority in {keys}. Replace it: run `larder cluster \
                 remove {member}`, then start its node with an empty data directory"
            ),
            Verdict::Disputed => format!(
                "member {member} differs from another member in {keys}, and no majority decides which is right. Start any \
                 member that is down and run `larder cluster verify`; if the result stays, replace the members that you \
                 trust least"
            ),
            Verdict::Unchecked => format!("member {member} was not compared: {exclusion}"),
        }
    }
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// When the comparison ended.
    pub finished: TimeMs,
    /// The leader's keys that were compared, including internal ones.
    pub(super) compared_count: u64,
    /// The leader's keys that changed while they were compared.
    pub(super) skipped_count: u64,
    pub(super) members: Vec<MemberResult>,
}

impl Report {
    /// Whether the member's data is known to differ from another member's.
    pub fn differs(&self, member: MemberId) -> bool {
        self.members.iter().any(|result| result.member == member && result.verdict.differs())
    }

    /// Keeps the earlier findings for members that were not compared to the end, so that an outage clears no alert.
    pub(super) fn keep_findings(&mut self, earlier: &Report) {
        for result in self.members.iter_mut().filter(|result| result.verdict == Verdict::Unchecked) {
            if let Some(found) = earlier.members.iter().find(|old| old.member == result.member && old.verdict.differs())
            {
                (result.verdict, result.key_count) = (found.verdict, found.key_count);
            }
        }
    }

    pub(super) fn log(&self) {
        tracing::info!(keys = self.compared_count, skipped = self.skipped_count, "compared the data of the members");
        for result in &self.members {
            match result.verdict {
                Verdict::Consistent => {}
                Verdict::Diverged | Verdict::Disputed => tracing::error!("{}", result.message()),
                Verdict::Unchecked => tracing::warn!("{}", result.message()),
            }
        }
    }

    /// Writes the reply to CLUSTER VERIFY or CLUSTER LASTVERIFY. Members that have been removed are left out.
    pub(crate) fn write(&self, members: &Members, reply: &mut Reply<'_>) {
        let results: Vec<_> = self.members.iter().filter(|result| members.get(result.member).is_some()).collect();
        let number = |reply: &mut Reply<'_>, name: &str, number: i64| {
            reply.bulk(name.as_bytes());
            reply.integer(number);
        };
        reply.map(4);
        number(reply, "finished-at", self.finished.0);
        number(reply, "keys-compared", self.compared_count as i64);
        number(reply, "keys-skipped", self.skipped_count as i64);
        reply.bulk(b"members");
        reply.array(results.len());
        for result in results {
            reply.map(4);
            number(reply, "member", result.member.0 as i64);
            reply.bulk(b"result");
            reply.bulk(result.verdict.name().as_bytes());
            number(reply, "keys-different", result.key_count as i64);
            reply.bulk(b"message");
            reply.bulk(result.message().as_bytes());
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_numbers(out, &[self.finished.0 as u64, self.compared_count, self.skipped_count]);
        for result in &self.members {
            put_numbers(out, &[result.member.0, result.key_count]);
            out.push(result.verdict as u8);
            put_bytes(out, result.exclusion.as_bytes());
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Report, Truncated> {
        let (finished, compared_count, skipped_count) = (TimeMs(reader.u64()? as i64), reader.u64()?, reader.u64()?);
        let mut members = Vec::new();
        while !reader.is_empty() {
            members.push(MemberResult {
                member: MemberId(reader.u64()?),
                key_count: reader.u64()?,
                verdict: *Verdict::ALL.get(usize::from(reader.u8()?)).ok_or(Truncated)?,
                exclusion: String::from_utf8_lossy(reader.bytes()?).into_owned(),
            });
        }
        Ok(Report { finished, compared_count, skipped_count, members })
    }
}
