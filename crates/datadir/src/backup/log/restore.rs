//! Point-in-time recovery from a log archive, and every restore from a bucket.
//!
//! ```text
//! choose a backup ─► copy it ─► append the batches up to the target ─► add their blob files ─► verify, as every restore does
//! ```
//! In the backup of a member, the batches become new entries after its last one. Changes of the membership are left out,
//! because the result is the only member of a new cluster.

use super::chunk::{Head, Mark};
use super::forks::{self, Backlog, Fork};
use super::lineage::{Comparison, Lineage};
use super::replay::{Found, Replay};
use super::splits::{Child, Origin, Steps};
use super::{Backup, Chain, POSITION_PATH, fences, shards};
use crate::backup::checksum::Checksum;
use crate::backup::destination::Destination;
use crate::backup::error::{At, Error};
use crate::backup::file_list::{FileList, LIST_PATH, NOTES};
use crate::backup::inventory::describe_ranges;
use crate::backup::restore::{Expected, Restored, copy_backup, finish};
use crate::backup::storage::Storage;
use crate::backup::time::{Until, name_of};
use crate::backup::{decode_manifest, read_manifest, write_atomically};
use crate::layout::{dir_of, replica_dirs};
use base::TimeMs;
use node::manifest::{Features, MANIFEST_PATH, Manifest};
use replication::{FEATURES_PATH, LogEnd, decode_features, encode_features};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

const EXPECTED: Expected = Expected { may_be_torn: false, may_lack_blobs: true };

/// Where a recovery starts and ends.
struct Choice {
    base: Backup,
    time: TimeMs,
    /// As [`Restored::state`].
    state: String,
    /// Why later writes are missing.
    gap: Option<String>,
}

/// The chain that continues one shard of a backup.
pub(in crate::backup) struct Continuation<'c> {
    pub(in crate::backup) shard: u32,
    pub(in crate::backup) chain: &'c Chain,
    /// Where the backup ends.
    pub(in crate::backup) position: u64,
}

/// The backups and log archives in a storage.
#[derive(Clone)]
pub struct LogInventory<'s> {
    pub(super) storage: &'s Storage,
    /// The backups, oldest first.
    pub backups: Vec<Backup>,
    pub(super) chains: Vec<Chain>,
    /// The same for each other shard that has chains.
    pub(super) shards: BTreeMap<u32, LogInventory<'s>>,
    forks: Vec<Fork>,
    /// The last millisecond of each history from which a standby has taken over.
    ends: BTreeMap<u128, i64>,
}

impl<'s> LogInventory<'s> {
    /// Reads the positions of all backups, and the ends of all archives.
    pub fn read(storage: &'s Storage) -> Result<LogInventory<'s>, Error> {
        let (mut backups, mut others, ends) = (Backup::all(storage)?, BTreeMap::new(), fences::ends(storage)?);
        let end_of = |backup: &Backup| ends.get(&backup.head?.stream).copied();
        backups.retain(|backup| end_of(backup).is_none_or(|end_ms| backup.taken * 1000 - 1 <= end_ms));
        for shard in shards::archived(storage)? {
            let backups = backups.iter().filter_map(|backup| backup.of_shard(shard)).collect();
            let chains = Chain::all(storage, shard)?;
            let (shards, forks, ends) = Default::default();
            others.insert(shard, LogInventory { storage, backups, chains, shards, forks, ends });
        }
        let mut chains = Chain::all(storage, 0)?;
        for chain in &mut chains {
            chain.tip.until_ms = chain.tip.until_ms.min(ends.get(&chain.stream).copied().unwrap_or(i64::MAX));
        }
        Ok(LogInventory { storage, backups, chains, shards: others, forks: Fork::all(storage)?, ends })
    }

    /// Forgets the backups and archives of all streams but `history`, if that is given.
    #[must_use]
    pub fn only(mut self, history: Option<u128>) -> LogInventory<'s> {
        if let Some(stream) = history {
            self.backups.retain(|backup| backup.head.is_some_and(|head| head.stream == stream));
            self.chains.retain(|chain| chain.stream == stream);
        }
        self
    }

    /// The chain that continues another shard of `backup` furthest, or with which a later shard begins.
    fn chain_of_shard(&self, backup: &Backup, shard: u32) -> Option<&Chain> {
        let inventory = self.shards.get(&shard)?;
        let Some(part) = backup.of_shard(shard) else {
            let stream = backup.head.filter(|_| !backup.is_standalone)?.stream;
            return inventory.chains.iter().find(|chain| chain.origin.is_some_and(|origin| origin.stream == stream));
        };
        inventory.chain_of(&part)
    }

    /// How the shards have begun that were split off after `backup`.
    fn origins(&self, backup: &Backup) -> BTreeMap<u32, Origin> {
        let later = self.shards.keys().filter(|shard| !backup.shards.contains_key(shard));
        later.filter_map(|shard| Some((*shard, self.chain_of_shard(backup, *shard)?.origin?))).collect()
    }

    /// The chain of each shard other than 0 that a recovery from `backup` may have.
    fn other_chains(&self, backup: &Backup) -> Vec<Option<&Chain>> {
        let shards = backup.shards.keys().copied().chain(self.origins(backup).into_keys());
        shards.map(|shard| self.chain_of_shard(backup, shard)).collect()
    }

    /// The chains that continue `backup`, each with its shard, and the position at which it does.
    pub(in crate::backup) fn chains_after(&self, backup: &Backup) -> Vec<(u32, &Chain, u64)> {
        let of_shard = |shard: &u32| {
            let position = backup.shards.get(shard).map_or(0, |head| head.end.position);
            Some((*shard, self.chain_of_shard(backup, *shard)?, position))
        };
        let main = self.chain_of(backup).zip(backup.position()).map(|(chain, position)| (0, chain, position));
        self.shards.keys().filter_map(of_shard).chain(main).collect()
    }

    /// The time after which the archives of the shards of `backup` may have the writes of two clusters.
    fn mixed_after(&self, backup: &Backup) -> Option<i64> {
        let others = self.other_chains(backup);
        let stream = backup.head.filter(|_| !others.is_empty())?.stream;
        let since_ms = forks::mixed_after(&self.forks, stream, self.archived_ms(backup))?;
        let chains: Vec<&Chain> = others.into_iter().flatten().chain(self.chain_of(backup)).collect();
        // The writer of the shortest chain may have stopped before the other cluster accepted its first write.
        let after_ms = chains.iter().map(|chain| chain.tip.until_ms).fold(since_ms, i64::min);
        Some(forks::before_backlogs(chains.iter().flat_map(|chain| &chain.backlogs).copied().collect(), after_ms))
    }

    /// The time up to which archives continue every shard of `backup` with the writes of one cluster.
    fn reach_ms(&self, backup: &Backup) -> i64 {
        self.archived_ms(backup).min(self.mixed_after(backup).unwrap_or(i64::MAX))
    }

    /// Whether `backup` may be of another cluster than the archives that continue it.
    fn is_doubtful(&self, backup: &Backup) -> bool {
        self.mixed_after(backup).zip(backup.head).is_some_and(|(after, head)| after < head.until_ms)
    }

    /// The earliest end of the archives that continue the shards of `backup`.
    fn archived_ms(&self, backup: &Backup) -> i64 {
        let others = self.other_chains(backup).into_iter();
        let ends =
            others.chain([self.chain_of(backup)]).map(|chain| chain.map_or(i64::MIN, |chain| chain.tip.until_ms));
        ends.min().unwrap_or(i64::MIN)
    }

    /// The chain that continues `backup` furthest.
    fn chain_of(&self, backup: &Backup) -> Option<&Chain> {
        self.chains.iter().filter(|chain| chain.continues(backup)).max_by_key(|chain| chain.tip.until_ms)
    }

    /// The newest chain of the server or cluster that wrote `backup`.
    fn newest_chain(&self, backup: &Backup) -> Option<&Chain> {
        self.chains.iter().rfind(|chain| backup.head.is_some_and(|head| head.stream == chain.stream))
    }

    /// The last time that can be recovered from `backup`. Without a later archive, the backup stands for its second.
    fn last_ms(&self, backup: &Backup) -> i64 {
        backup.first_ms().max(self.reach_ms(backup))
    }

    /// The first and the last second that each backup can recover. In a directory, only backups with a log archive count.
    pub fn ranges(&self) -> Vec<(i64, i64)> {
        let range = |backup| (Backup::first_ms(backup) / 1000, (self.last_ms(backup) + 1) / 1000 - 1);
        self.backups.iter().filter(|backup| self.is_in_charge_of(backup)).map(range).collect()
    }

    fn is_in_charge_of(&self, backup: &Backup) -> bool {
        matches!(self.storage, Storage::Bucket(_)) || self.newest_chain(backup).is_some()
    }

    /// The newest second that an archive has completely, if it continues `backup` with further writes or records.
    pub fn reach_beyond(&self, backup: &Backup) -> Option<i64> {
        let is_behind = |(shard, head): (&u32, &Head)| {
            self.chain_of_shard(backup, *shard).is_some_and(|chain| head.end.position < chain.tip.end.position)
        };
        let chain = self.chain_of(backup)?;
        (backup.position() < Some(chain.tip.end.position) || backup.shards.iter().any(is_behind))
            .then_some(backup.taken.max((chain.tip.until_ms + 1) / 1000 - 1))
    }

    /// Whether an archive continues `backup`, or will when it has grown.
    pub fn needs(&self, backup: &Backup) -> bool {
        self.chains.iter().any(|chain| chain.position_of(backup).is_some())
    }

    /// Point-in-time recovery. Returns `None`, and does nothing, if it is not for a log archive to recover that time.
    pub fn recover(&self, until: Until, data_dir: &Path) -> Result<Option<Restored>, Error> {
        let Some(first) = self.choose(until)? else { return Ok(None) };
        let mut rest = self.clone();
        let mut foreign = Vec::new();
        while let Some(choice) = rest.choose(until)? {
            let lineage = self.lineage(&choice.base, data_dir)?;
            if lineage == Lineage::Different {
                foreign.push(self.storage.locate(&choice.base.name));
                rest = rest.only(choice.base.head.map(|head| head.stream));
                rest.backups.retain(|backup| backup.name != choice.base.name);
                continue;
            }
            if !foreign.is_empty() && choice.gap.is_some() {
                break;
            }
            let earlier = (lineage == Lineage::Unknown).then(|| self.recover_from_earlier(&choice, data_dir)).flatten();
            let is_uncompared = lineage == Lineage::Unknown && earlier.is_none();
            let mut restored = earlier.map_or_else(|| self.recover_from(&choice.base, &choice, data_dir), Ok)?;
            if is_uncompared {
                restored.notices.push(format!(
                    "the last write of {} cannot be compared with the archive. If a snapshot of the server has written this \
                     backup, the result may have the writes of both",
                    self.storage.locate(&choice.base.name).display()
                ));
            }
            for backup in &foreign {
                restored.note_foreign(backup);
            }
            return Ok(Some(restored));
        }
        if self.chains_of(&first.base).iter().all(Option::is_none) {
            // Nothing is added to this backup.
            return self.recover_from(&first.base, &first, data_dir).map(Some);
        }
        Err(Error::foreign_base(&self.storage.locate(&first.base.name)))
    }

    /// The newest backup that the newest chain of each of its shards continues, or will when it has grown. Each chain comes with
    /// its shard and the position of the backup. `scratch_dir` has no data.
    pub(in crate::backup) fn followed_base(
        &self,
        scratch_dir: &Path,
    ) -> Result<Option<(&Backup, Vec<Continuation<'_>>)>, Error> {
        for backup in self.backups.iter().rev().filter(|backup| !self.is_doubtful(backup)) {
            let of_shard = |shard: &u32| self.shards.get(shard)?.continuation(*shard, &backup.of_shard(*shard)?);
            let chains: Option<Vec<_>> =
                [self.continuation(0, backup)].into_iter().chain(backup.shards.keys().map(of_shard)).collect();
            if let Some(chains) = chains
                && self.lineage(backup, scratch_dir)? != Lineage::Different
            {
                return Ok(Some((backup, chains)));
            }
        }
        Ok(None)
    }

    fn continuation(&self, shard: u32, part: &Backup) -> Option<Continuation<'_>> {
        let chain = self.newest_chain(part)?;
        Some(Continuation { shard, chain, position: chain.position_of(part)? })
    }

    /// The directories of the chains that continue the shards of `backup`.
    fn chains_of(&self, backup: &Backup) -> Vec<Option<&str>> {
        let others = self.other_chains(backup).into_iter();
        others.chain([self.chain_of(backup)]).map(|chain| Some(chain?.dir.as_str())).collect()
    }

    /// Compares every shard of `base` with the chain that was written at its time.
    fn lineage(&self, base: &Backup, data_dir: &Path) -> Result<Lineage, Error> {
        let others =
            self.shards.iter().filter_map(|(shard, of_shard)| Some((*shard, of_shard, base.of_shard(*shard)?)));
        let mut lineage = Lineage::Same;
        for (shard, inventory, part) in others.chain([(0, self, base.clone())]) {
            let newest = inventory.chains.iter().rfind(|chain| chain.position_of(&part).is_some());
            if let Some(chain) = inventory.chain_of(&part).or(newest).filter(|chain| chain.outlasts(&part)) {
                let backups = &inventory.backups;
                lineage =
                    lineage.max(Comparison { storage: self.storage, shard, chain, backups, data_dir }.run(&part)?);
            }
        }
        Ok(lineage)
    }

    /// Replaces a base that cannot be compared with its chains by an earlier one that can, if that gives the same result.
    fn recover_from_earlier(&self, choice: &Choice, data_dir: &Path) -> Option<Restored> {
        let base = &choice.base;
        if self.reach_ms(base) < base.first_ms() {
            return None;
        }
        let chains = self.chains_of(base);
        let is_usable = |earlier: &&Backup| {
            earlier.taken < base.taken
                && self.chains_of(earlier) == chains
                && earlier.lacks_data(self.storage).is_ok_and(|lacks| !lacks)
                && matches!(self.lineage(earlier, data_dir), Ok(Lineage::Same))
        };
        // Damage that the later backup does not depend on must not fail the restore.
        self.recover_from(self.backups.iter().rfind(is_usable)?, choice, data_dir).ok()
    }

    /// Chooses the newest backup that recovers `until`, by positions and times.
    fn choose(&self, until: Until) -> Result<Option<Choice>, Error> {
        let Until::Millisecond(time_ms) = until else { return self.choose_latest() };
        let covers = |base: &&Backup| (base.first_ms()..=self.last_ms(base)).contains(&time_ms);
        let candidates = || self.backups.iter().rev().filter(|base| self.is_in_charge_of(base)).filter(covers);
        let is_complete = |base: &&Backup| time_ms <= self.reach_ms(base);
        let Some(base) = candidates().find(is_complete).or_else(|| candidates().next()) else {
            if let Some(base) = self.backups.iter().rfind(|base| base.first_ms() <= time_ms) {
                let mut reaching = self.chains.iter().filter(|chain| time_ms <= chain.tip.until_ms);
                reaching.try_for_each(|chain| chain.ensure_reaches_back(self.storage, base))?;
            }
            let damage = self.chains.last().and_then(|chain| chain.damage.clone());
            return damage.map_or(Ok(None), |damage| Err(Error::Damaged(damage)));
        };
        let state = format!("to the state at {until}");
        Ok(Some(Choice { base: base.clone(), time: TimeMs(time_ms), state, gap: None }))
    }

    fn choose_latest(&self) -> Result<Option<Choice>, Error> {
        let Some(newest) = self.backups.last() else { return Ok(None) };
        if newest.head.is_none() && self.storage.exists(&format!("{}/{POSITION_PATH}", newest.name))? {
            super::read_chunk(self.storage, &format!("{}/{POSITION_PATH}", newest.name))?;
        }
        if !self.is_in_charge_of(newest) {
            return Ok(None);
        }
        let chain = self.newest_chain(newest);
        chain.and_then(|chain| chain.damage.clone()).map_or(Ok(()), |damage| Err(Error::Damaged(damage)))?;
        // The newest backup may be that of a follower that was behind.
        let reaches_tip = |base: &&Backup| {
            chain.is_some_and(|chain| chain.continues(base) || chain.position_of(base) >= Some(chain.tip.end.position))
        };
        let found = self.backups.iter().rev().filter(|base| !self.is_doubtful(base)).find(reaches_tip);
        if let (None, Some(chain)) = (found, chain) {
            chain.ensure_reaches_back(self.storage, newest)?;
        }
        let base = found.unwrap_or(newest);
        let last_ms = self.last_ms(base);
        let second = name_of((last_ms + 1) / 1000 - 1);
        let is_further = |other: &&Chain| Some(other.stream) != base.head.map(|head| head.stream);
        if let Some(other) = self.chains.iter().filter(is_further).find(|other| last_ms < other.tip.until_ms) {
            return Err(Error::Refused(format!(
                "the newest backup is {}, but {} is of another server and reaches further. To restore that server, use \
                 `--until {}`, or `--history {:032x}`. To restore the server of the newest backup, use `--until {second}`",
                self.storage.locate(&base.name).display(),
                self.storage.locate(&other.dir).display(),
                name_of((other.tip.until_ms + 1) / 1000 - 1),
                other.stream,
            )));
        }
        let dir = self.storage.locate(&base.name);
        let state = match found {
            Some(_) => format!("to the end of the archive, {second}"),
            None => format!("from the backup {}", dir.display()),
        };
        let gap =
            found.is_none().then(|| format!("no archive continues {}, so later writes are missing", dir.display()));
        if let Some(end_ms) = base.head.and_then(|head| self.ends.get(&head.stream)) {
            let state = format!("to the state at {}, when a standby took over", Until::Millisecond(*end_ms));
            return Ok(Some(Choice { base: base.clone(), time: TimeMs(*end_ms), state, gap }));
        }
        Ok(Some(Choice { base: base.clone(), time: TimeMs(i64::MAX), state, gap }))
    }

    fn recover_from(&self, base: &Backup, choice: &Choice, data_dir: &Path) -> Result<Restored, Error> {
        let time = choice.time;
        let mut restored = Restored { state: choice.state.clone(), ..Restored::default() };
        let (mut destination, mut manifest) = fetch_backup(self.storage, &base.name, data_dir, &mut restored)?;
        if !replica_dirs(&destination.dir).keys().eq(base.shards.keys()) {
            let path = self.storage.locate(&format!("{}/{}", base.name, shards::POSITIONS_PATH));
            return Err(Error::damaged(&path, "missing or damaged"));
        }
        // A backup stands for its second if an archive lacks the rest of that. Then no shard may go further.
        let is_replayed = self.other_chains(base).is_empty()
            || time.0 == i64::MAX && !self.is_doubtful(base)
            || time.0 <= self.reach_ms(base);
        let ends = if time.0 == i64::MAX {
            self.common_ends(base, &destination.dir, manifest.features)?
        } else {
            BTreeMap::new()
        };
        let mixed_after = self.mixed_after(base).filter(|after| *after < time.0);
        restored.notices.extend(mixed_after.map(|after| {
            format!(
                "a cluster and its snapshot have both archived here, so the writes after {} are left out; each has its later \
                 writes in its own history",
                Until::Millisecond(after)
            )
        }));
        let time = mixed_after.map_or(time, TimeMs);
        let (origins, steps) = (self.origins(base), Steps::default());
        let mut recovery = Recovery { inventory: self, base, time, ends, origins, steps };
        for (shard, head) in base.shards.iter().filter(|_| is_replayed) {
            let log_end = LogEnd { index: head.end.position, term: head.end.check };
            recovery.continue_shard((*shard, log_end), None, &mut destination, &mut restored)?;
        }
        if let (Some(chain), Some(head), true) = (self.chain_of(base), base.head, is_replayed) {
            recovery.continue_main((chain, head), &mut manifest, &mut destination, &mut restored)?;
        }
        if let Some(split) = recovery.steps.first_partial(|shard| base.shards.contains_key(&shard)) {
            drop(destination);
            let time = TimeMs(self.reach_ms(base).clamp(base.first_ms().min(split.0 - 1), split.0 - 1));
            let until = Until::Millisecond(time.0);
            let gap = (choice.time.0 == i64::MAX)
                .then(|| format!("the archive has only a part of a split, so the writes after {until} are left out"));
            let state = format!("to the state at {until}, before a split");
            return self.recover_from(base, &Choice { base: base.clone(), time, state, gap }, data_dir);
        }
        if mixed_after.is_none() && is_replayed {
            restored.notices.extend(self.unconfirmed_notice(base, time));
        }
        restored.gaps.extend(choice.gap.clone());
        restored.history = base.head.map(|head| head.stream);
        finish(destination, manifest, self.storage.root(), EXPECTED, restored)
    }

    /// The notice that a recovery up to `time` has writes of a leader that has begun after the end of another shard's chain.
    ///
    /// A snapshot that has not yet reached that chain leaves the same files as a failover, so these writes are not left out.
    fn unconfirmed_notice(&self, base: &Backup, time: TimeMs) -> Option<String> {
        let shortest_ms = self.archived_ms(base);
        if self.other_chains(base).is_empty() || shortest_ms == i64::MIN {
            return None;
        }
        // If all writes of a new shard are late, they count as those of a new leader.
        let begun = self
            .origins(base)
            .into_iter()
            .map(|(shard, origin)| (shard, Head { end: Mark { position: origin.start, check: 0 }, ..Head::default() }));
        let heads = base.shards.iter().map(|(shard, head)| (*shard, *head)).chain(begun);
        let others = heads.filter_map(|(shard, head)| self.chain_of_shard(base, shard).zip(Some(head)));
        let chains: Vec<(&Chain, Head)> = others.chain(self.chain_of(base).zip(base.head)).collect();
        let backlogs: Vec<Backlog> = chains.iter().flat_map(|(chain, _)| &chain.backlogs).copied().collect();
        let has_backlog = backlogs.iter().any(|backlog| shortest_ms <= backlog.archived_ms);
        let safe_ms = forks::before_backlogs(backlogs, shortest_ms);
        let has_new_term =
            |(chain, head): &(&Chain, Head)| chain.has_new_term_after(self.storage, head.end, shortest_ms);
        (safe_ms < time.0 && (has_backlog || chains.iter().any(has_new_term))).then(|| {
            format!(
                "a new leader has archived one shard after the archive of another had ended. If a snapshot of the cluster has \
                 used this archive, the result may have the writes of both; `--until {}` has those of one",
                Until::Millisecond(safe_ms)
            )
        })
    }

    /// For each shard that shares transactions with others, the time that all their archives reach. Further writes could be parts of
    /// transactions. `dir` has the backup, which has these features.
    fn common_ends(&self, base: &Backup, dir: &Path, features: Features) -> Result<BTreeMap<u32, TimeMs>, Error> {
        let features = self.chain_of(base).map_or(features, |chain| features.with(chain.tip.features));
        if !features.has(Features::TRANSACTIONS) {
            return Ok(BTreeMap::new());
        }
        let chain_of = |shard| if shard == 0 { self.chain_of(base) } else { self.chain_of_shard(base, shard) };
        // The shards of a group have one end. A group is a database, or `None` for shard 0.
        let mut groups = BTreeMap::from([(0, None)]);
        for (shard, dir) in replica_dirs(dir) {
            let disk: Arc<dyn env::Disk> = Arc::new(env::RealDisk::open(&dir).at(&dir)?);
            groups.insert(shard, Some(node::stored_share::read(&disk, &read_manifest(&dir)?)?.db()));
        }
        groups.extend(self.origins(base).into_iter().map(|(shard, origin)| (shard, Some(origin.share.db()))));
        if 1 < groups.len() {
            let chains = groups.keys().filter_map(|shard| chain_of(*shard));
            let partners =
                chains.flat_map(|chain| shards::partners_of_main(self.storage, chain, self.archived_ms(base)));
            let joined: BTreeSet<_> = partners.filter_map(|shard| groups.get(&shard).copied()).collect();
            groups.values_mut().filter(|group| joined.contains(*group)).for_each(|group| *group = None);
        }
        let common = |(shard, group): (&u32, _)| {
            let members = groups.iter().filter(|(_, of)| *of == group);
            let ends: Vec<i64> =
                members.map(|(member, _)| chain_of(*member).map_or(i64::MIN, |chain| chain.tip.until_ms)).collect();
            Some((*shard, TimeMs(*ends.iter().min().filter(|_| 1 < ends.len())?)))
        };
        Ok(groups.iter().filter_map(common).collect())
    }

    /// The error for a time that cannot be recovered. `other_ranges` can be recovered without a log archive.
    pub fn refusal(&self, until: Until, other_ranges: Vec<(i64, i64)>) -> Error {
        let ranges = describe_ranges([self.ranges(), other_ranges].concat());
        Error::Refused(format!("{} cannot recover {until}; {ranges}", self.storage.root().display()))
    }
}

/// A recovery that has copied its backup.
struct Recovery<'r> {
    inventory: &'r LogInventory<'r>,
    base: &'r Backup,
    time: TimeMs,
    /// The shards that end earlier, because they share transactions with others.
    ends: BTreeMap<u32, TimeMs>,
    origins: BTreeMap<u32, Origin>,
    steps: Steps,
}

impl Recovery<'_> {
    fn time_of(&self, shard: u32) -> TimeMs {
        self.ends.get(&shard).map_or(self.time, |end| self.time.min(*end))
    }

    fn replay<'c>(&'c self, shard: u32, chain: &'c Chain, after: u64, manifest: &Manifest) -> Replay<'c> {
        Replay {
            storage: self.inventory.storage,
            chain,
            after,
            end: chain.end_position(self.time_of(shard).0, self.inventory.mixed_after(self.base)),
            log_end: None,
            partition_count: manifest.partition_count,
            origins: &self.origins,
            child: None,
            found: Found::default(),
        }
    }

    /// Continues shard 0, or a single node.
    fn continue_main(
        &mut self,
        (chain, head): (&Chain, Head),
        manifest: &mut Manifest,
        destination: &mut Destination,
        restored: &mut Restored,
    ) -> Result<(), Error> {
        let is_member = manifest.features.has(Features::CLUSTER);
        restored.notices.extend(self.ends.get(&0).map(|common| end_notice(self.base, 0, chain, Some(*common))));
        let log_end = is_member.then_some(LogEnd { index: head.end.position, term: head.end.check });
        let mut replay = Replay { log_end, ..self.replay(0, chain, head.end.position, manifest) };
        replay.append_to(self.time_of(0), destination, Path::new(""))?;
        replay.add_blobs(destination, restored)?;
        manifest.features = manifest.features.with(replay.found.features);
        if is_member {
            enable(replay.found.features, destination)?;
        }
        let Found { children, steps, .. } = replay.found;
        self.steps.planned = steps.planned;
        self.continue_children(&children, manifest, destination, restored)
    }

    /// Continues a shard other than 0, whose log ends at `log_end`.
    fn continue_shard(
        &mut self,
        (shard, log_end): (u32, LogEnd),
        child: Option<&Child>,
        destination: &mut Destination,
        restored: &mut Restored,
    ) -> Result<(), Error> {
        let Some(chain) = self.inventory.chain_of_shard(self.base, shard) else {
            let dir = self.inventory.storage.locate(&self.base.name);
            restored.gaps.push(format!(
                "no archive continues shard {shard} of {}, so its later writes are missing",
                dir.display()
            ));
            return Ok(());
        };
        if self.time.0 == i64::MAX {
            chain.damage.clone().map_or(Ok(()), |damage| Err(Error::Damaged(damage)))?;
            restored.notices.push(end_notice(self.base, shard, chain, self.ends.get(&shard).copied()));
        }
        let relative = dir_of(Path::new(""), shard);
        let dir = destination.dir.join(&relative);
        let mut manifest = read_manifest(&dir)?;
        let after = self.origins.get(&shard).map_or(log_end.index, |origin| origin.start);
        let mut replay = Replay { log_end: Some(log_end), child, ..self.replay(shard, chain, after, &manifest) };
        replay.append_to(self.time_of(shard), destination, &relative)?;
        manifest.features = manifest.features.with(replay.found.features);
        write_atomically(&dir, MANIFEST_PATH, &manifest.encode())?;
        let children = replay.found.children;
        self.continue_children(&children, &manifest, destination, restored)
    }

    fn continue_children(
        &mut self,
        children: &[Child],
        parent: &Manifest,
        destination: &mut Destination,
        restored: &mut Restored,
    ) -> Result<(), Error> {
        let manifest = Manifest { features: parent.features.without(Features::BLOBS), ..*parent };
        for child in children {
            self.steps.decided.insert(child.shard, child.time);
            let relative = dir_of(Path::new(""), child.shard);
            destination.add_file(relative.join(MANIFEST_PATH))?;
            write_atomically(&destination.dir.join(relative), MANIFEST_PATH, &manifest.encode())?;
            self.continue_shard((child.shard, child.log_end), Some(child), destination, restored)?;
        }
        Ok(())
    }
}

/// Says how far the archive of a shard reaches, and how far it is used.
fn end_notice(base: &Backup, shard: u32, chain: &Chain, common_end: Option<TimeMs>) -> String {
    let end = Until::Millisecond(chain.tip.until_ms);
    let cut = common_end.filter(|common| common.0 < chain.tip.until_ms).map(|common| {
        let common = Until::Millisecond(common.0.max(base.first_ms()));
        format!(", but it is restored up to {common}, as are the other shards of its transactions")
    });
    format!("the archive of shard {shard} has all writes up to {end}{}", cut.unwrap_or_default())
}

/// Restores the backup `name` in a bucket, without later writes. An empty name is the bucket's prefix itself.
pub fn restore_alone(storage: &Storage, name: &str, data_dir: &Path) -> Result<Restored, Error> {
    let source = if name.is_empty() { storage.root().to_owned() } else { storage.locate(name) };
    let mut restored = Restored { state: format!("from the backup {}", source.display()), ..Restored::default() };
    let (destination, manifest) = fetch_backup(storage, name, data_dir, &mut restored)?;
    finish(destination, manifest, &source, EXPECTED, restored)
}

/// Copies all files of a backup but its manifest, which it returns.
pub(in crate::backup) fn fetch_backup(
    storage: &Storage,
    name: &str,
    data_dir: &Path,
    restored: &mut Restored,
) -> Result<(Destination, Manifest), Error> {
    if let Storage::Dir(dir) = storage {
        return Ok((copy_backup(&dir.join(name), data_dir, restored)?.0, read_manifest(&dir.join(name))?));
    }
    let in_backup = |path: &str| if name.is_empty() { path.to_owned() } else { format!("{name}/{path}") };
    let list = FileList::decode(&storage.read(&in_backup(LIST_PATH))?, &storage.locate(&in_backup(LIST_PATH)))?;
    let manifest =
        decode_manifest(&storage.read(&in_backup(MANIFEST_PATH))?, &storage.locate(&in_backup(MANIFEST_PATH)))?;
    let mut destination = Destination::create(data_dir)?;
    // The journal goes first: it keeps a server from taking an interrupted restore for a new directory.
    for (path, checksum) in
        list.files.iter().rev().filter(|(path, _)| *path != MANIFEST_PATH && !NOTES.contains(&path.as_str()))
    {
        let (from, to) = (in_backup(path), destination.add_file(path)?);
        storage.download(&from, &to)?;
        if Checksum::of_file(&to, None)? != *checksum {
            return Err(Error::damaged(&storage.locate(&from), "checksum mismatch"));
        }
    }
    Ok((destination, manifest))
}

/// Enables the negotiated ones among `features` in a member's directory: the archive has no entries that do so.
fn enable(features: Features, destination: &mut Destination) -> Result<(), Error> {
    let bits = features.bits() & Features::NEGOTIATED.bits();
    if bits == 0 {
        return Ok(());
    }
    let before = fs::read(destination.add_file(FEATURES_PATH)?).ok().and_then(|bytes| decode_features(&bytes).ok());
    write_atomically(&destination.dir, FEATURES_PATH, &encode_features(bits | before.unwrap_or(0)))
}
