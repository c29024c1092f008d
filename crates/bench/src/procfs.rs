//! What the kernel knows about a server process: CPU time, memory and disk blocks. Also pins threads to cores.
//!
//! - CPU: `utime + stime` of `/proc/PID/stat`, for all threads, in clock ticks of 10 ms. Child processes do not count.
//! - Memory: `smaps_rollup`, which walks the page tables, because the counters in `status` may be late. The peak is
//!   `VmHWM` in `status`, which `clear_refs` resets.
//!
//! Source: proc(5), `Documentation/filesystems/proc.rst` of Linux.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::error::Error;

/// Restarts `VmHWM` at the present RSS when written to `clear_refs`.
const CLEAR_REFS_PEAK: &str = "5";
/// The unit of `st_blocks`, whatever the block size of the file system.
const STAT_BLOCK_BYTES: u64 = 512;
/// The largest nice value.
const LEAST_PRIORITY: i32 = 19;

/// The cores that this process could use before the first [`pin`].
static CORES_AT_START: OnceLock<CpuSet> = OnceLock::new();

/// A process's memory at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// All resident pages, file mappings included.
    pub rss_bytes: u64,
    /// Resident pages that belong to no file: heap and stacks.
    pub anonymous_bytes: u64,
}

/// CPU time that the threads of `pid` have used so far, user and system.
pub fn cpu_time(pid: u32) -> Result<Duration, Error> {
    let file = path(pid, "stat");
    let text = fs::read_to_string(&file).map_err(Error::io("read /proc/PID/stat"))?;
    let ticks = cpu_ticks(&text).ok_or(Error::NoField { file, field: "utime, stime" })?;
    Ok(Duration::from_secs(ticks).div_f64(rustix::param::clock_ticks_per_second() as f64))
}

/// Fields 14 and 15. The command name, field 2, may contain blanks and brackets, so counting starts after the last
/// bracket.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let utime: u64 = fields.next()?.parse().ok()?;
    let stime: u64 = fields.next()?.parse().ok()?;
    Some(utime + stime)
}

/// A process's disk traffic since its start.
#[derive(Clone, Copy, Debug)]
pub struct Io {
    /// Bytes that were not in the page cache, including readahead.
    pub read_bytes: u64,
    /// Bytes of the pages that it has made dirty.
    pub written_bytes: u64,
}

/// The disk traffic of all threads of `pid`.
pub fn io(pid: u32) -> Result<Io, Error> {
    let file = path(pid, "io");
    let text = fs::read_to_string(&file).map_err(Error::io("read /proc/PID/io"))?;
    let field = |name: &'static str| {
        let number = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        number.ok_or_else(|| Error::NoField { file: file.clone(), field: name })
    };
    Ok(Io { read_bytes: field("read_bytes:")?, written_bytes: field("write_bytes:")? })
}

/// The processes that `pid` has started, and those that they have started.
pub fn descendants(pid: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let with_parent = |pid: u32| Some((pid, parent(&fs::read_to_string(path(pid, "stat")).ok()?)?));
    let all: Vec<(u32, u32)> = pids.filter_map(with_parent).collect();
    let mut found = vec![pid];
    let mut at = 0;
    while at < found.len() {
        let of = found[at];
        found.extend(all.iter().filter(|(_, parent)| *parent == of).map(|(pid, _)| *pid));
        at += 1;
    }
    found.split_off(1)
}

/// Field 4.
fn parent(stat: &str) -> Option<u32> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// Kills a process that this program has started, directly or not.
pub fn kill(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // It may have ended already.
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// The process's memory now.
///
/// # Cost
/// A walk of its page tables, under its `mmap` lock: never during a measured run.
pub fn memory(pid: u32) -> Result<Memory, Error> {
    let file = path(pid, "smaps_rollup");
    let text = fs::read_to_string(&file).map_err(Error::io("read smaps_rollup"))?;
    let field = |name| kib_field(&text, name).ok_or_else(|| Error::NoField { file: file.clone(), field: name });
    Ok(Memory { rss_bytes: field("Rss:")?, anonymous_bytes: field("Anonymous:")? })
}

/// Largest RSS since the start or the last [`restart_peak`].
pub fn rss_peak_bytes(pid: u32) -> Result<u64, Error> {
    let file = path(pid, "status");
    let text = fs::read_to_string(&file).map_err(Error::io("read /proc/PID/status"))?;
    kib_field(&text, "VmHWM:").ok_or(Error::NoField { file, field: "VmHWM" })
}

/// Lets [`rss_peak_bytes`] start again from the present RSS.
pub fn restart_peak(pid: u32) -> Result<(), Error> {
    fs::write(path(pid, "clear_refs"), CLEAR_REFS_PEAK).map_err(Error::io("write clear_refs"))
}

fn kib_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// How many threads ran or waited for a core or the disk, on average over the last minute.
pub fn load_average() -> Result<f64, Error> {
    let file = PathBuf::from("/proc/loadavg");
    let text = fs::read_to_string(&file).map_err(Error::io("read /proc/loadavg"))?;
    let first = text.split_whitespace().next().and_then(|number| number.parse().ok());
    first.ok_or(Error::NoField { file, field: "the load of the last minute" })
}

fn path(pid: u32, file: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/{file}"))
}

/// The threads of `pid`; 0 if it has ended.
pub fn thread_count(pid: u32) -> usize {
    fs::read_dir(path(pid, "task")).map_or(0, Iterator::count)
}

/// Disk blocks of the files in `dir`, including preallocated ones. Files that disappear meanwhile count as 0.
/// The hard links of a file share its blocks.
pub fn disk_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            Ok(metadata) => metadata.blocks() * STAT_BLOCK_BYTES / metadata.nlink().max(1),
            Err(_) => 0,
        })
        .sum()
}

/// Pins the calling thread, and every process that it starts from now on, to one core.
pub fn pin(core: usize) -> Result<(), Error> {
    let allowed = sched_getaffinity(None).map_err(|error| Error::Io { op: "list the cores", source: error.into() })?;
    CORES_AT_START.get_or_init(|| allowed);
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(None, &cores).map_err(|error| Error::Io { op: "pin to a core", source: error.into() })
}

/// Undoes [`pin`].
pub fn unpin() -> Result<(), Error> {
    let Some(cores) = CORES_AT_START.get() else { return Ok(()) };
    sched_setaffinity(None, cores).map_err(|error| Error::Io { op: "unpin from a core", source: error.into() })
}

/// Gives the calling thread the lowest priority.
pub fn step_back() -> Result<(), Error> {
    // Without an id, Linux takes the calling thread.
    setpriority_process(None, LEAST_PRIORITY)
        .map_err(|error| Error::Io { op: "lower a priority", source: error.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_fields_are_found_behind_an_awkward_name() {
        let stat = "42 (a b) c)) S 1 2 3 4 5 6 7 8 9 10 700 55 1 1 20";
        assert_eq!(cpu_ticks(stat), Some(755));
        assert_eq!(cpu_ticks("42 (short) S 1 2"), None);
        assert_eq!(parent(stat), Some(1));
    }

    #[test]
    fn unpinning_restores_the_cores() {
        let before = sched_getaffinity(None).unwrap();
        pin((0..CpuSet::MAX_CPU).find(|core| before.is_set(*core)).unwrap()).unwrap();
        assert_eq!(sched_getaffinity(None).unwrap().count(), 1);
        unpin().unwrap();
        assert_eq!(sched_getaffinity(None).unwrap().count(), before.count());
    }

    #[test]
    fn sizes_come_in_bytes_and_names_match_whole() {
        let text = "RssAnon:\t  9 kB\nRss:  \t 12 kB\nRss_Other: 1 kB\n";
        assert_eq!(kib_field(text, "Rss:"), Some(12 * 1024));
        assert_eq!(kib_field(text, "Pss:"), None);
    }

    #[test]
    fn our_own_memory_grows_with_what_we_touch() {
        let before = memory(std::process::id()).unwrap();
        let block = std::hint::black_box(vec![1_u8; 32 << 20]);
        let after = memory(std::process::id()).unwrap();
        drop(block);
        assert!(before.anonymous_bytes + (31 << 20) < after.anonymous_bytes);
        assert!(after.anonymous_bytes <= after.rss_bytes);
        assert!(after.rss_bytes <= rss_peak_bytes(std::process::id()).unwrap() + (1 << 20));
    }
}
