//! The backups and archives in a directory, and the times that they can recover.
//!
//! ```text
//! backup of 10:00   checkpoints, segments 1 2 3
//! backup of 11:00                           3 4 5      any time from 10:00 to 11:00: segment 3 continues here
//! backup of 14:00                                 8 9  only 14:00 itself: the server had removed 6 and 7
//! archive until 15:00                             8 9 10    any time from 14:00 to 15:00
//! ```
//! The segments of a source are those in its file list, whether they exist or not. So a lost file makes a restore fail,
//! instead of making it end early.
//!
//! Deliberately not here: reading the segments (`restore.rs`).

use super::checksum::Checksum;
use super::continuity::is_foreign;
use super::error::{At, Error};
use super::file_list::{FileList, Kind, STANDALONE_PATH};
use super::log::POSITION_PATH;
use super::log::chunk::Chunk;
use super::time::{Until, end_of, name_of, second_of};
use super::{all, node_of, read_manifest, second_in_name};
use crate::files::segment_number;
use journal::{JOURNAL_DIR, SegmentId, segment_path};
use node::manifest::MANIFEST_PATH;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The directory of the archives, next to the backups.
pub const ARCHIVES_DIR: &str = "archive";
/// The file in an archive with the last second that it has completely. It is read only if there is no file list.
pub const UNTIL_PATH: &str = "UNTIL";

/// A segment of a source.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    /// Its length.
    pub bytes: u64,
    /// `None` if the source has no file list.
    pub checksum: Option<Checksum>,
}

/// A backup or an archive: a directory with a part of a node's journal.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The directory.
    pub dir: PathBuf,
    /// The node that wrote it, if that is known.
    pub node: Option<u128>,
    /// The second in which a backup was taken. `None` for an archive.
    pub taken: Option<i64>,
    /// For an archive that was closed: the second of the first backup that it does not continue.
    pub closed: Option<i64>,
    /// The last second that its journal has completely.
    pub until: Option<i64>,
    /// Its segments by number. Empty if it is damaged.
    pub segments: BTreeMap<u32, Segment>,
    /// Whether it has a file list.
    pub has_list: bool,
    /// Why its file list or manifest cannot be used. Damage to other files shows only when they are read.
    pub damage: Option<String>,
    /// Whether a member of a cluster wrote it.
    pub is_member: bool,
    /// Whether it is a backup that no archive continues any more.
    pub is_standalone: bool,
    /// The stream in the position file of a backup, if it has a valid one.
    stream: Option<u128>,
}

impl Source {
    /// Reads the metadata of the backup in `dir`.
    pub fn backup(dir: PathBuf, taken: i64) -> Source {
        let is_member = dir.join(replication::MEMBERS_PATH).exists();
        let is_standalone = dir.join(STANDALONE_PATH).exists();
        let position = fs::read(dir.join(POSITION_PATH)).ok().and_then(|bytes| Chunk::decode(&bytes, &dir).ok());
        let stream = position.map(|position| position.head.stream);
        // A backup has only a part of the second in which it was taken.
        let (node, until) = (node_of(&dir), Some(taken - 1));
        Source { dir, node, taken: Some(taken), until, is_member, is_standalone, stream, ..Source::default() }.loaded()
    }

    /// Reads the metadata of the archive in `dir`.
    pub fn archive(dir: PathBuf) -> Source {
        let (node, closed) = parse_archive_name(&dir).unzip();
        Source { node: node.or_else(|| node_of(&dir)), closed: closed.flatten(), dir, ..Source::default() }.loaded()
    }

    fn loaded(mut self) -> Source {
        if let Err(error) = self.load() {
            self.segments.clear();
            self.damage = Some(error.to_string());
        }
        self
    }

    fn load(&mut self) -> Result<(), Error> {
        if let Some(list) = FileList::read(&self.dir)? {
            (self.has_list, self.node) = (true, Some(list.node));
            for (path, checksum) in &list.files {
                let segment = Segment { bytes: checksum.bytes, checksum: Some(*checksum) };
                self.segments.extend(segment_number(path).map(|number| (number, segment)));
            }
            if let Kind::Archive(until) = list.kind {
                self.until = until;
            }
            return if self.segments.is_empty() { Ok(()) } else { read_manifest(&self.dir).map(drop) };
        }
        for number in segments_in(&self.dir)? {
            let path = self.segment_path(number);
            self.segments.insert(number, Segment { bytes: fs::metadata(&path).at(&path)?.len(), checksum: None });
        }
        if self.taken.is_none() {
            if self.segments.is_empty() && !self.dir.join(MANIFEST_PATH).exists() {
                return Ok(()); // Nothing was archived yet.
            }
            let path = self.dir.join(UNTIL_PATH);
            let until = second_of(String::from_utf8_lossy(&fs::read(&path).required_at(&path)?).trim());
            self.until = Some(until.ok_or_else(|| Error::damaged(&path, "the file does not contain a time"))?);
        }
        if self.segments.is_empty() {
            return Err(Error::damaged(&self.dir.join(JOURNAL_DIR), "all segments are missing"));
        }
        read_manifest(&self.dir).map(drop)
    }

    /// Fails if the file list or the manifest cannot be used.
    pub fn ensure_usable(&self) -> Result<(), Error> {
        self.damage.clone().map_or(Ok(()), |damage| Err(Error::Damaged(damage)))
    }

    /// The ID of the history that it belongs to.
    pub(super) fn server(&self) -> Option<u128> {
        let members = fs::read(self.dir.join(replication::MEMBERS_PATH)).ok();
        let members = members.and_then(|bytes| replication::Members::decode(&bytes).ok());
        self.stream.or(members.map(|members| u128::from_be_bytes(members.cluster.0))).or(self.node)
    }

    /// The path of one of its segments.
    pub fn segment_path(&self, number: u32) -> PathBuf {
        self.dir.join(segment_path(SegmentId(number)))
    }

    /// Where its journal ends: the number and length of the last segment.
    pub fn end(&self) -> Option<(u32, u64)> {
        self.segments.last_key_value().map(|(number, segment)| (*number, segment.bytes))
    }

    /// The last segment that follows `first` here without a gap. `None` if it does not have `first` itself.
    fn run_from(&self, first: u32) -> Option<u32> {
        (first..=u32::MAX).take_while(|number| self.segments.contains_key(number)).last()
    }
}

/// The numbers of the segment files in a backup or an archive, ascending.
pub fn segments_in(dir: &Path) -> Result<Vec<u32>, Error> {
    let paths = entries_of(&dir.join(JOURNAL_DIR))?;
    let number = |path: &PathBuf| segment_number(path.strip_prefix(dir).ok()?.to_str()?);
    let mut found: Vec<u32> = paths.iter().filter_map(number).collect();
    found.sort_unstable();
    Ok(found)
}

/// The entries of `dir` in the order of their names. A missing directory has none.
pub fn entries_of(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.at(dir)?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>().at(dir)?;
    paths.sort();
    Ok(paths)
}

/// The name of an archive: `NODE` while it is written to, and `NODE.TIME` once it is closed.
pub fn archive_name(node: u128, closed: Option<i64>) -> String {
    closed.map_or_else(|| format!("{node:032x}"), |second| format!("{node:032x}.{}", name_of(second)))
}

/// The inverse of [`archive_name`].
pub fn parse_archive_name(dir: &Path) -> Option<(u128, Option<i64>)> {
    let (node, rest) = dir.file_name()?.to_str()?.split_at_checked(32)?;
    let closed = if rest.is_empty() { None } else { Some(second_of(rest.strip_prefix('.')?)?) };
    Some((u128::from_str_radix(node, 16).ok()?, closed))
}

/// Whether `dir` is an archive.
pub fn is_archive(dir: &Path) -> bool {
    let has_name =
        |dir: PathBuf| parse_archive_name(&dir).is_some() && dir.parent().is_some_and(|up| up.ends_with(ARCHIVES_DIR));
    dir.canonicalize().is_ok_and(has_name)
        || FileList::read(dir).is_ok_and(|list| list.is_some_and(|list| list.kind != Kind::Backup))
}

/// Whether `dir` contains backups or archives. A server that was started on it may have added a database.
pub fn is_catalog(dir: &Path) -> bool {
    nodes_in(dir).is_ok_and(|nodes| !nodes.is_empty())
}

/// Whether `dir` is a backup, an archive or a data directory, and not a directory with several backups.
pub fn is_single(dir: &Path) -> bool {
    (dir.join(MANIFEST_PATH).exists() || dir.join(JOURNAL_DIR).exists() || super::is_backup(dir)) && !is_catalog(dir)
}

/// The nodes that have a backup or an archive in `dir`.
pub fn nodes_in(dir: &Path) -> Result<BTreeSet<u128>, Error> {
    let (backups, archives) = (all(dir)?, entries_of(&dir.join(ARCHIVES_DIR)).unwrap_or_default());
    let of_archives = archives.iter().filter_map(|dir| Some(parse_archive_name(dir)?.0));
    Ok(backups.iter().filter_map(|(_, dir)| node_of(dir)).chain(of_archives).collect())
}

/// The backup in the directory `backup`, and the archive next to it that continues it. `None` without such an archive.
pub fn with_archive(backup: &Path) -> Result<Option<(Source, Source)>, Error> {
    let backup = backup.canonicalize().at(backup)?;
    let (Some(taken), Some(dir)) = (second_in_name(&backup), backup.parent()) else { return Ok(None) };
    let (base, archives) = (Source::backup(backup.clone(), taken), archives_in(dir)?);
    Ok(archive_of(&archives, &base).cloned().map(|archive| (base, archive)))
}

/// The archives next to the backups in `dir`.
fn archives_in(dir: &Path) -> Result<Vec<Source>, Error> {
    let dirs = entries_of(&dir.join(ARCHIVES_DIR))?.into_iter();
    Ok(dirs.filter(|dir| parse_archive_name(dir).is_some()).map(Source::archive).collect())
}

/// The archive that continues the backup `base`: the first of its node that was not closed before it.
fn archive_of<'s>(archives: &'s [Source], base: &Source) -> Option<&'s Source> {
    let continues = |archive: &&Source| {
        archive.node == base.node && !base.is_member && archive.closed.is_none_or(|closed| base.taken < Some(closed))
    };
    archives
        .iter()
        .filter(continues)
        .filter(|_| !base.is_standalone)
        .min_by_key(|archive| archive.closed.unwrap_or(i64::MAX))
}

/// How to recover from one backup.
pub struct Plan<'c> {
    /// The backup to start from.
    pub base: &'c Source,
    /// The later backups and the archive that continue its journal.
    pub later: Vec<&'c Source>,
    /// The last segment that follows the backup without a gap.
    pub last_segment: u32,
    /// The last second that these segments have completely.
    pub until: i64,
    /// The newer backups that are not used, because the archive has other writes.
    pub foreign: Vec<&'c Source>,
}

impl<'c> Plan<'c> {
    /// `None` if `base` is damaged.
    pub(super) fn new(base: &'c Source, later: Vec<&'c Source>) -> Option<Plan<'c>> {
        let (mut until, (mut last_segment, _)) = (base.until?, base.end()?);
        loop {
            let from = last_segment;
            for source in &later {
                let Some(last) = source.run_from(from) else { continue };
                last_segment = last_segment.max(last);
                if source.end().is_some_and(|(end, _)| end == last) {
                    until = until.max(source.until.unwrap_or(until));
                }
            }
            if last_segment == from {
                return Some(Plan { base, later, last_segment, until, foreign: Vec::new() });
            }
        }
    }

    /// The source with the longest copy of a segment.
    pub fn source_of(&self, number: u32) -> Option<(&'c Source, Segment)> {
        let copies = self.later.iter().filter_map(|source| Some((*source, *source.segments.get(&number)?)));
        copies.max_by_key(|(_, segment)| segment.bytes)
    }

    /// The source whose journal goes furthest beyond that of the backup. `None` if none goes further.
    pub fn furthest(&self) -> Option<&'c Source> {
        let furthest = self.later.iter().copied().max_by_key(|source| source.end());
        furthest.filter(|source| self.base.end() < source.end())
    }

    /// Whether it recovers the state at the end of this millisecond.
    fn covers(&self, time_ms: i64) -> bool {
        let Some(taken) = self.base.taken else { return false };
        let second = time_ms.div_euclid(1000);
        // The backup itself stands for its second, unless a damaged source has the rest of that second.
        let is_backup = second == taken && self.later.iter().all(|source| source.damage.is_none());
        end_of(taken) <= time_ms && (second <= self.until || is_backup)
    }
}

/// The content of a directory with backups.
#[derive(Clone)]
pub struct Inventory {
    dir: PathBuf,
    /// The backups, oldest first.
    pub backups: Vec<Source>,
    /// The archives.
    pub archives: Vec<Source>,
}

impl Inventory {
    /// Reads the metadata of every backup and archive in `dir`.
    pub fn read(dir: &Path) -> Result<Inventory, Error> {
        let backups = all(dir)?.into_iter().map(|(taken, dir)| Source::backup(dir, taken)).collect();
        Ok(Inventory { dir: dir.to_owned(), backups, archives: archives_in(dir)? })
    }

    /// Forgets the backups and archives of all servers but `history`, if that is given.
    #[must_use]
    pub fn only(mut self, history: Option<u128>) -> Inventory {
        if history.is_some() {
            self.backups.retain(|backup| backup.server() == history);
            self.archives.retain(|archive| archive.server() == history);
        }
        self
    }

    /// Chooses the sources for a point-in-time recovery.
    ///
    /// # Errors
    /// `Damaged` if a source that may be needed is damaged, and `Refused` if no source has that time.
    pub fn plan(&self, until: Until) -> Result<Plan<'_>, Error> {
        let Until::Millisecond(time_ms) = until else { return self.plan_latest() };
        let covers = |plan: &Plan<'_>| plan.covers(time_ms);
        let of_one_history = |base| self.plan_from(base)?.of_one_history(time_ms.div_euclid(1000)).filter(covers);
        let bases = self.backups.iter().rev().filter(|base| self.plan_from(base).is_some_and(|plan| covers(&plan)));
        let mut foreign = Vec::new();
        for base in bases.clone() {
            if self.is_foreign(base) {
                foreign.push(base);
            } else if let Some(plan) = of_one_history(base) {
                return Ok(Plan { foreign, ..plan });
            }
        }
        if let Some(plan) = foreign.iter().copied().find_map(of_one_history) {
            return Ok(plan);
        }
        if let Some(base) = bases.clone().next() {
            return Err(Error::foreign_base(&base.dir));
        }
        self.backups.iter().rev().chain(&self.archives).try_for_each(Source::ensure_usable)?;
        Err(Error::Refused(format!(
            "{} cannot recover {until}; {}",
            self.dir.display(),
            describe_ranges(self.ranges())
        )))
    }

    fn plan_latest(&self) -> Result<Plan<'_>, Error> {
        let no_backup = || Error::Refused(format!("{} has no backup of Larder", self.dir.display()));
        let newest = self.backups.last().ok_or_else(no_backup)?;
        newest.ensure_usable()?;
        let plan = match archive_of(&self.archives, newest).filter(|archive| is_foreign(newest, archive)) {
            Some(archive) => self.plan_before(newest, archive)?,
            None => self.plan_from(newest).ok_or_else(no_backup)?,
        };
        let base = plan.base;
        plan.later.iter().try_for_each(|source| source.ensure_usable())?;
        if let Some(archive) = plan.furthest() {
            let first = base.end().map_or(0, |(first, _)| first);
            let missing = archive.run_from(first).map_or(first, |last| last + 1);
            if archive.end().is_some_and(|(last, _)| missing < last) {
                return Err(Error::missing(&archive.segment_path(missing)));
            }
        }
        Ok(plan)
    }

    /// The plan from the newest backup that has the writes of `archive`, which `newest` has not.
    fn plan_before<'c>(&'c self, newest: &'c Source, archive: &'c Source) -> Result<Plan<'c>, Error> {
        let mut foreign = Vec::new();
        for base in self.backups.iter().rev().filter(|base| self.is_archive_of(archive, base)) {
            if is_foreign(base, archive) {
                foreign.push(base);
                continue;
            }
            base.ensure_usable()?;
            if let Some(plan) = Plan::new(base, vec![archive]) {
                return Ok(Plan { foreign, ..plan });
            }
        }
        // Without such a backup, `newest` is of use only if nothing would be added to it.
        self.plan_from(newest).filter(|plan| plan.furthest().is_none()).ok_or_else(|| Error::foreign_base(&newest.dir))
    }

    fn is_foreign(&self, base: &Source) -> bool {
        archive_of(&self.archives, base).is_some_and(|archive| is_foreign(base, archive))
    }

    fn is_archive_of(&self, archive: &Source, base: &Source) -> bool {
        archive_of(&self.archives, base).is_some_and(|found| found.dir == archive.dir)
    }

    fn plan_from<'c>(&'c self, base: &'c Source) -> Option<Plan<'c>> {
        let archive = archive_of(&self.archives, base);
        let closed = archive.and_then(|archive| archive.closed);
        let continues = |backup: &&Source| {
            let is_in_time = base.taken < backup.taken && closed.is_none_or(|closed| backup.taken < Some(closed));
            is_in_time
                && !base.is_standalone
                && backup.stream == base.stream
                && backup.node == base.node
                && backup.is_member == base.is_member
        };
        Plan::new(base, self.backups.iter().filter(continues).chain(archive).collect())
    }

    /// Whether there is a backup from which recovery with `archive` can start.
    pub fn has_base(&self, archive: &Source) -> bool {
        self.backups.iter().any(|base| self.is_archive_of(archive, base))
    }

    /// Refuses to take `plan` for the latest state if the archive of another server reaches further.
    pub fn ensure_latest(&self, plan: &Plan<'_>) -> Result<(), Error> {
        let reached = plan.base.taken.map_or(plan.until, |taken| taken.max(plan.until));
        let others = self.archives.iter().filter(|archive| archive.node != plan.base.node);
        let furthest = others.filter_map(|archive| Some((archive.until?, archive))).max_by_key(|(until, _)| *until);
        let Some((until, other)) = furthest.filter(|(until, _)| reached < *until) else { return Ok(()) };
        let advice = if self.has_base(other) {
            format!("To restore that server, use `--until {}`", name_of(until))
        } else {
            "That archive has no base backup, so it cannot be restored".to_owned()
        };
        Err(Error::Refused(format!(
            "the newest backup is {}, but {} is of another server and reaches further. {advice}. To restore the server \
             of the newest backup, use `--until {}`",
            plan.base.dir.display(),
            other.dir.display(),
            name_of(reached)
        )))
    }

    /// The history of each backup and archive.
    pub(super) fn servers(&self) -> impl Iterator<Item = u128> {
        self.backups.iter().chain(&self.archives).filter_map(Source::server)
    }

    /// The archive that continues `base`.
    pub(super) fn archive_after(&self, base: &Source) -> Option<&Source> {
        archive_of(&self.archives, base)
    }

    /// The first and the last second that each backup can recover.
    pub fn ranges(&self) -> Vec<(i64, i64)> {
        let range = |base: &Source| Some((base.taken?, self.plan_from(base)?.until.max(base.taken?)));
        self.backups.iter().filter_map(range).collect()
    }
}

/// Says which times can be recovered. Each range has its first and its last second.
pub fn describe_ranges(mut ranges: Vec<(i64, i64)>) -> String {
    ranges.sort_unstable();
    let mut joined: Vec<(i64, i64)> = Vec::new();
    for (from, until) in ranges {
        match joined.last_mut() {
            Some((_, end)) if from <= *end + 1 => *end = until.max(*end),
            _ => joined.push((from, until)),
        }
    }
    let one = |(from, until): &(i64, i64)| {
        if from == until { name_of(*from) } else { format!("{} to {}", name_of(*from), name_of(*until)) }
    };
    match joined.as_slice() {
        [] => "there is no backup".to_owned(),
        list => format!("these can be restored: {}", list.iter().map(one).collect::<Vec<_>>().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(until: i64, segments: &[u32]) -> Source {
        let segments = segments.iter().map(|number| (*number, Segment { bytes: 32, checksum: None })).collect();
        Source { until: Some(until), segments, ..Source::default() }
    }

    fn reach(base: &Source, later: &[&Source]) -> i64 {
        Plan::new(base, later.to_vec()).unwrap().until
    }

    #[test]
    fn journals_continue_one_another_until_a_segment_is_missing() {
        let base = source(10, &[1, 2, 3]);
        let (next, far) = (source(11, &[1, 3, 4, 5]), source(14, &[8, 9]));
        assert_eq!(reach(&base, &[]), 10);
        assert_eq!(reach(&base, &[&far]), 10);
        assert_eq!(reach(&base, &[&next, &far]), 11);
        let archive = source(15, &[5, 6, 7, 8, 9, 10]);
        assert_eq!(reach(&base, &[&next, &far, &archive]), 15);
        assert_eq!(reach(&far, &[&archive]), 15);
    }

    #[test]
    fn a_journal_with_a_gap_reaches_only_up_to_it() {
        let base = source(10, &[3]);
        assert_eq!(reach(&base, &[&source(12, &[3, 4, 6])]), 10);
        assert_eq!(reach(&base, &[&source(12, &[3, 4, 6]), &source(13, &[4, 5])]), 13);
    }
}
