//! Figures of the process and its machine, read from `/proc` on demand.
//!
//! CPU time is only as exact as the kernel's ticks of 10 ms.

use std::fs;

/// Kernel ticks per second in `/proc`, on every current architecture of Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU time of the process, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CpuSeconds {
    /// In the kernel.
    pub system: f64,
    /// In user mode.
    pub user: f64,
    /// In the kernel, by finished child processes.
    pub system_children: f64,
    /// In user mode, by finished child processes.
    pub user_children: f64,
}

/// CPU time so far; zeros without `/proc`.
pub fn cpu_seconds() -> CpuSeconds {
    fs::read_to_string("/proc/self/stat").ok().and_then(|stat| parse_stat(&stat)).unwrap_or_default()
}

fn parse_stat(stat: &str) -> Option<CpuSeconds> {
    // The second field is the program's name in brackets. It may contain spaces and brackets itself.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let seconds = |index: usize| -> Option<f64> { Some(fields.get(index)?.parse::<f64>().ok()? / TICKS_PER_SECOND) };
    Some(CpuSeconds {
        user: seconds(11)?,
        system: seconds(12)?,
        user_children: seconds(13)?,
        system_children: seconds(14)?,
    })
}

/// Resident memory of the process; 0 without `/proc`.
pub fn resident_bytes() -> u64 {
    fs::read_to_string("/proc/self/status").ok().and_then(|text| kib_of(&text, "VmRSS:")).unwrap_or(0) << 10
}

/// The part of [`resident_bytes`] that no file backs.
pub fn anonymous_bytes() -> u64 {
    fs::read_to_string("/proc/self/status").ok().and_then(|text| kib_of(&text, "RssAnon:")).unwrap_or(0) << 10
}

/// The private writable mappings of the process, used or not, which `ulimit -d` limits.
pub fn mapped_bytes() -> u64 {
    fs::read_to_string("/proc/self/status").ok().and_then(|text| kib_of(&text, "VmData:")).unwrap_or(0) << 10
}

/// Memory of the machine; 0 without `/proc`.
pub fn system_memory_bytes() -> u64 {
    fs::read_to_string("/proc/meminfo").ok().and_then(|text| kib_of(&text, "MemTotal:")).unwrap_or(0) << 10
}

fn kib_of(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

/// Name, release and architecture of the operating system.
pub fn os_name() -> String {
    format!("{} {} {}", kernel_value("ostype"), kernel_value("osrelease"), std::env::consts::ARCH)
}

/// The name of this machine. Empty if it is not known.
pub fn host_name() -> String {
    kernel_value("hostname")
}

fn kernel_value(name: &str) -> String {
    fs::read_to_string(format!("/proc/sys/kernel/{name}")).map_or_default(|text| text.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_behind_any_program_name() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 4194560 1 0 0 0 250 100 3 4 20 0 1 0 1 1 1";
        let expected = CpuSeconds { user: 2.5, system: 1.0, user_children: 0.03, system_children: 0.04 };
        assert_eq!(parse_stat(stat), Some(expected));
        assert_eq!(parse_stat("7 (a) S 1"), None);
    }

    #[test]
    fn memory_is_read_in_kibibytes() {
        assert_eq!(kib_of("VmPeak:\t  9 kB\nVmRSS:\t  1234 kB\n", "VmRSS:"), Some(1234));
        assert_eq!(kib_of("", "VmRSS:"), None);
        assert!(1 << 20 < resident_bytes());
    }
}
