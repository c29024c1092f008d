//! What one node has observed, and its format between members.
//!
//! ```text
//! report   count problem…  count queue…  [copy_mark:bytes  [newest_backup archive_from  count blob…  [usage  [allowances:text]]]]
//! problem  code:text member summary:text detail:text           0 is no member; an empty detail is none
//! queue    code:text db:u8 has_name:u8 name:bytes job_count
//! blob     code:text bucket:bytes name:bytes                   it belongs to the problem with that code
//! usage    see `quotas.rs`
//! ```
//! Numbers are varints, and a text has its length in front. Unknown codes and further bytes are ignored, so that later releases
//! can add both.

use super::code::Code;
use crate::quotas::Usage;
use base::codec::{put_bytes, put_varint};
use base::{DbId, Reader, Truncated};
use engine::health::{BlobName, Finding};
use service::allowance::Allowances;
use service::server::job_status::RecoveryTimes;

/// A problem other than that of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Problem {
    pub(super) code: Code,
    pub(super) member: Option<u64>,
    pub(super) summary: String,
    /// Anything that can contain a path or an address belongs here, not in the summary.
    pub(super) detail: Option<String>,
    pub(super) blobs: Vec<BlobName>,
    /// Other members get only the code, and show its usual advice.
    pub(super) advice: &'static str,
}

/// A problem of one queue. It has no text yet, because that depends on which queues the user may see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueueProblem {
    pub(super) code: Code,
    pub(super) db: DbId,
    /// `None` if the name is too long to be reported.
    pub(super) name: Option<Vec<u8>>,
    /// The dead jobs for [`Code::JobsDead`], otherwise the waiting jobs.
    pub(super) job_count: u64,
}

/// The problems that one or more nodes have observed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) problems: Vec<Problem>,
    pub(super) queues: Vec<QueueProblem>,
    /// The history of the node's backups, unless that is the first one (`backup::history`).
    pub(super) copy_mark: Option<Vec<u8>>,
    pub(super) recovery: RecoveryTimes,
    /// The usage of quotas in the shards that the node leads.
    pub(super) usage: Usage,
    /// `None` if the node's release counts data differently.
    pub(super) allowances: Option<Allowances>,
}

impl Problem {
    pub(super) fn into_finding(self) -> Finding {
        let Problem { code, member, summary, detail, blobs, advice } = self;
        let (code, severity) = (code.name(), code.severity());
        Finding { code, severity, member, summary, advice, detail, queues: Vec::new(), blobs, cause: None }
    }
}

impl Report {
    /// Adds a problem, and returns it so that the caller can set its detail.
    pub(super) fn add(&mut self, code: Code, member: Option<u64>, summary: String) -> &mut Problem {
        self.problems.push(Problem { code, member, summary, detail: None, blobs: Vec::new(), advice: code.advice() });
        self.problems.last_mut().expect("it was just added")
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.problems.len() as u64);
        for Problem { code, member, summary, detail, .. } in &self.problems {
            put_bytes(&mut out, code.name().as_bytes());
            put_varint(&mut out, member.unwrap_or(0));
            put_bytes(&mut out, summary.as_bytes());
            put_bytes(&mut out, detail.as_deref().unwrap_or_default().as_bytes());
        }
        put_varint(&mut out, self.queues.len() as u64);
        for QueueProblem { code, db, name, job_count } in &self.queues {
            put_bytes(&mut out, code.name().as_bytes());
            out.extend([db.0, name.is_some().into()]);
            put_bytes(&mut out, name.as_deref().unwrap_or_default());
            put_varint(&mut out, *job_count);
        }
        put_bytes(&mut out, self.copy_mark.as_deref().unwrap_or_default());
        put_varint(&mut out, self.recovery.newest_backup.cast_unsigned());
        put_varint(&mut out, self.recovery.archive_from.cast_unsigned());
        put_varint(&mut out, self.problems.iter().map(|problem| problem.blobs.len() as u64).sum());
        for problem in &self.problems {
            for (bucket, name) in &problem.blobs {
                for part in [problem.code.name().as_bytes(), bucket, name] {
                    put_bytes(&mut out, part);
                }
            }
        }
        self.usage.put(self.allowances.is_none(), &mut out);
        if let Some(allowances) = &self.allowances {
            put_bytes(&mut out, allowances.encode().as_bytes());
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Report, Truncated> {
        let (mut reader, mut report) = (Reader::new(bytes), Report::default());
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        for _ in 0..reader.varint()? {
            let (code, member) = (Code::named(reader.bytes()?), Some(reader.varint()?).filter(|id| *id != 0));
            let (summary, detail) =
                (text(reader.bytes()?), Some(text(reader.bytes()?)).filter(|text| !text.is_empty()));
            if let Some(code) = code {
                report.add(code, member, summary).detail = detail;
            }
        }
        for _ in 0..reader.varint()? {
            let (code, db, has_name) = (Code::named(reader.bytes()?), DbId(reader.u8()?), reader.u8()? != 0);
            let (name, job_count) = (has_name.then_some(reader.bytes()?.to_vec()), reader.varint()?);
            report.queues.extend(code.map(|code| QueueProblem { code, db, name, job_count }));
        }
        report.copy_mark = reader.bytes().ok().filter(|mark| !mark.is_empty()).map(<[u8]>::to_vec);
        if reader.is_empty() {
            return Ok(report);
        }
        report.recovery.newest_backup = reader.varint()?.cast_signed();
        report.recovery.archive_from = reader.varint()?.cast_signed();
        for _ in 0..reader.varint()? {
            let (code, blob) = (Code::named(reader.bytes()?), (reader.bytes()?.to_vec(), reader.bytes()?.to_vec()));
            if let Some(problem) = report.problems.iter_mut().find(|problem| Some(problem.code) == code) {
                problem.blobs.push(blob);
            }
        }
        report.usage = Usage::read(&mut reader)?;
        report.allowances = reader.bytes().ok().and_then(Allowances::decode);
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_reads_back_and_may_end_only_where_earlier_releases_end_it() {
        let queue = |name| QueueProblem { code: Code::JobsDead, db: DbId(3), name, job_count: 450 };
        let mut report = Report { queues: vec![queue(Some(b"\xff".to_vec())), queue(None)], ..Report::default() };
        report.add(Code::DiskLow, None, "low".to_owned());
        report.add(Code::ArchiveFailing, Some(2), "fails".to_owned()).detail = Some("why".to_owned());
        let bytes = report.encode();
        for cut in 0..=bytes.len() {
            // The mark, the two times and the count of blobs take one byte each.
            let is_whole = [0, 3, 4].contains(&(bytes.len() - cut));
            assert_eq!(Report::decode(&bytes[..cut]).ok(), is_whole.then(|| report.clone()), "{cut}");
        }
        report.add(Code::BlobsDamaged, None, "lost".to_owned()).blobs.push((b"box".to_vec(), b"\xff".to_vec()));
        report.recovery = RecoveryTimes { newest_backup: 2000, archive_from: 1000 };
        assert_eq!(Report::decode(&report.encode()), Ok(report));
    }
}
