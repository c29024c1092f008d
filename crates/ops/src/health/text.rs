//! Numbers in the messages of findings.

pub(super) use datadir::backup::histories::describe_bytes as size;

/// "1 job", "2 jobs".
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A duration in the largest unit of which it has at least two.
pub(super) fn duration(seconds: u64) -> String {
    let units = [(86_400_u64, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| 2 * *length <= seconds).unwrap_or((1, "second"));
    counted((seconds + length / 2) / length, unit)
}
