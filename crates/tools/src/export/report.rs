//! The summary of an export: how many keys were written, which servers load the file, and what was left out.

use config::one_line::one_line;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

/// Names that the summary shows for each reason.
const NAMED_COUNT_MAX: usize = 10;

/// How much of something is missing from the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// A whole key, bucket or library. The export is incomplete.
    Whole,
    /// An attribute that changes which data a server returns. The export is incomplete.
    Attribute,
    /// Only metadata. The export counts as complete.
    Note,
}

/// What was left out: a count and the first names for each reason.
#[derive(Default)]
pub(super) struct Report(BTreeMap<(Loss, String), (u64, Vec<String>)>);

impl Report {
    pub fn add(&mut self, loss: Loss, reason: &str, name: &[u8]) {
        let (count, names) = self.0.entry((loss, reason.to_owned())).or_default();
        *count += 1;
        if names.len() < NAMED_COUNT_MAX {
            names.push(one_line(&String::from_utf8_lossy(name)).into_owned());
        }
    }

    /// Whether the file has all data.
    pub fn is_complete(&self) -> bool {
        self.0.keys().all(|(loss, _)| *loss == Loss::Note)
    }

    /// The summary of a file with `count` keys. `version` is that of an RDB file.
    pub fn summary(&self, file: &Path, count: u64, version: Option<u16>) -> String {
        let readers = version.map_or_default(|version| format!(", for {}", readers_of(version)));
        let hint = match version {
            Some(80..) => "; `--rdb-version 10` writes a file for Redis 7.0, `--rdb-version 12` for Redis 7.4 or later",
            Some(11..) => "; `--rdb-version 10` writes a file for Redis 7.0",
            _ => "",
        };
        let mut text = format!("{}: {count} keys{readers}{hint}\n", file.display());
        for ((loss, reason), (count, names)) in &self.0 {
            let label = match loss {
                Loss::Whole => "NOT WRITTEN",
                Loss::Attribute => "WRITTEN IN PART",
                Loss::Note => "Note",
            };
            let more = if names.len() < *count as usize { ", …" } else { "" };
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{label}: {count} ({reason}): {}{more}", names.join(", "));
        }
        text
    }
}

/// Which servers read this version of RDB files.
fn readers_of(version: u16) -> &'static str {
    match version {
        ..=10 => "Redis 7.0 or later, or Valkey",
        11 => "Redis 7.2 or later, or Valkey",
        12 => "Redis 7.4 or later",
        13 => "Redis 8.6 or later",
        14..=79 => "Redis 8.8 or later",
        _ => "Valkey 9 or later",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_counts_and_names_what_is_missing() {
        let mut report = Report::default();
        report.add(Loss::Note, "without the media type", b"page");
        assert!(report.is_complete());
        for number in 0..12 {
            report.add(Loss::Whole, "a queue cannot be dumped", format!("q{number}\n").as_bytes());
        }
        assert!(!report.is_complete());
        let text = report.summary(Path::new("a.rdb"), 7, Some(80));
        assert!(text.starts_with("a.rdb: 7 keys, for Valkey 9 or later; `--rdb-version 10`"), "{text}");
        assert!(text.contains("NOT WRITTEN: 12 (a queue cannot be dumped): q0\\n, q1\\n"), "{text}");
        assert!(text.ends_with("q9\\n, …\nNote: 1 (without the media type): page\n"), "{text}");
    }
}
