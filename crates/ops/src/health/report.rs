//! What one node has observed, and its format between members.
//!
//! ```text
//! report   count problem…  count queue…  [copy_mark:bytes]
//! problem  code:text member summary:text detail:text           0 is no member; an empty detail is none
//! queue    code:text db:u8 has_name:u8 name:bytes job_count
//! ```
//! Numbers are varints, and a text has its length in front. Unknown codes and further bytes are ignored, so that later releases
//! can add both.

use super::code::Code;
use base::codec::{put_bytes, put_varint};
use base::{DbId, Reader, Truncated};
use commands::engine::health::Finding;

/// A problem other than that of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Problem {
    pub(super) code: Code,
    pub(super) member: Option<u64>,
    pub(super) summary: String,
    /// Anything that can contain a path or an address belongs here, not in the summary.
    pub(super) detail: Option<String>,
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
    /// What the node marks its backups with, if its directory was moved (`datadir::backup::origin`).
    pub(super) copy_mark: Option<Vec<u8>>,
}

impl Problem {
    pub(super) fn into_finding(self) -> Finding {
        let Problem { code, member, summary, detail } = self;
        let (severity, advice) = (code.severity(), code.advice());
        Finding { code: code.name(), severity, member, summary, advice, detail, queues: Vec::new() }
    }
}

impl Report {
    /// Adds a problem, and returns it so that the caller can set its detail.
    pub(super) fn add(&mut self, code: Code, member: Option<u64>, summary: String) -> &mut Problem {
        self.problems.push(Problem { code, member, summary, detail: None });
        self.problems.last_mut().expect("it was just added")
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.problems.len() as u64);
        for Problem { code, member, summary, detail } in &self.problems {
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
        if let Some(mark) = &self.copy_mark {
            put_bytes(&mut out, mark);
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
            report.problems.extend(code.map(|code| Problem { code, member, summary, detail }));
        }
        for _ in 0..reader.varint()? {
            let (code, db, has_name) = (Code::named(reader.bytes()?), DbId(reader.u8()?), reader.u8()? != 0);
            let (name, job_count) = (has_name.then_some(reader.bytes()?.to_vec()), reader.varint()?);
            report.queues.extend(code.map(|code| QueueProblem { code, db, name, job_count }));
        }
        report.copy_mark = reader.bytes().ok().filter(|mark| !mark.is_empty()).map(<[u8]>::to_vec);
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_reads_back_and_every_cut_is_refused() {
        let queue = |name| QueueProblem { code: Code::JobsDead, db: DbId(3), name, job_count: 450 };
        let mut report = Report { queues: vec![queue(Some(b"\xff".to_vec())), queue(None)], ..Report::default() };
        report.add(Code::DiskLow, None, "low".to_owned());
        report.add(Code::ArchiveFailing, Some(2), "fails".to_owned()).detail = Some("why".to_owned());
        let bytes = report.encode();
        assert_eq!(Report::decode(&bytes), Ok(report));
        assert!((0..bytes.len()).all(|cut| Report::decode(&bytes[..cut]).is_err()));
    }
}
