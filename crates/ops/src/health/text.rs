//! Numbers in the messages of findings.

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

/// A size as the console shows it. A kilobyte has 1,024 bytes.
pub(super) fn size(bytes: u64) -> String {
    let units = [(40_u32, "TB"), (30, "GB"), (20, "MB")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| 1u64 << *shift <= bytes).unwrap_or((10, "KB"));
    format!("{:.1} {unit}", bytes as f64 / (1u64 << shift) as f64)
}
