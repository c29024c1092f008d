//! Writes the log archive while the server runs.
//!
//! ```text
//! find the tip ─► note the time ─► confirm the leadership ─► blob files ─► chunk ─► tip ─► let the node remove files
//! ```
//! The leader archives. The other members only read the tip, and keep everything after it: any of them may lead next. A
//! follower archives when it stops, and when the tip has not moved for several rounds.
//!
//! Invariants:
//! - The node removes no segment and no blob file that the archive does not have.
//! - A chain is continued only by a journal that has its last batch. If the leader of any shard has other writes, the
//!   cluster starts a new history. It notes since when the shards may have different writers (`log::forks`).

use super::archived_blobs::{Retained, store_all};
use super::fence;
use super::history::{self, stream_of};
use super::jobs::Archiving;
use super::log_reader::{EntryReader, ensure_ends_with, features_of, find_activation, read_journal};
use super::own_backups;
use super::sharing::{self, Watch};
use super::status::Status;
use super::write::{BUSY, Purpose, Written, write_to};
use cluster::member::view::await_applied;
use datadir::backup::blob_archive::Named;
use datadir::backup::error::{At, Error};
use datadir::backup::log::chunk::{Chunk, Head, Mark};
use datadir::backup::log::forks::{Backlog, Fork};
use datadir::backup::log::lineage::{self, Fingerprint};
use datadir::backup::log::splits::{Origin, has_origin};
use datadir::backup::log::{Backup, Chain, POSITION_PATH, read_chunk, server_id, shards};
use datadir::backup::staging::Staging;
use datadir::backup::storage::Storage;
use datadir::backup::time::end_of;
use datadir::layout::dir_of;
use engine::role::SiteRole;
use journal::Position;
use service::Server;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// A follower archives if the tip has not moved for so many intervals.
const STALLED_INTERVALS: u32 = 3;
/// So many chunks are searched for the last batch of a chain. Each election in an idle cluster adds one without batches.
const COMPARED_CHUNKS_MAX: usize = 16;

/// How far a round goes.
#[derive(Clone, Copy)]
struct Horizon {
    /// Everything up to this position is committed.
    position: u64,
    /// All writes that were acknowledged up to this time are before it. Only a single node or a leader knows that.
    until_ms: Option<i64>,
}

/// The writer of a log archive.
pub struct LogArchive<'s> {
    server: &'s Server,
    storage: Storage,
    runtime: Handle,
    /// The chain, as the last round has left it.
    chain: Option<Chain>,
    /// On a member: reads the entries after the tip.
    reader: Option<EntryReader>,
    retained: Retained,
    /// The time of the tip, and since when it has been that.
    seen: Option<(i64, Instant)>,
    /// On a follower whose last round could use the storage.
    watch: Option<Watch>,
    /// The tip that this member has written, or has compared with its journal.
    compared: Option<Mark>,
    /// The position of the tip after the last round that found no other history.
    agreed: u64,
    /// The last time at which the archive had exactly the writes of the journal, or else the start of the process.
    agreed_ms: i64,
    /// A time before the first write of the process.
    started_ms: i64,
    /// The last round did nothing, because it is not known yet whose history this directory has.
    is_undecided: bool,
}

impl Archiving for LogArchive<'_> {
    fn round(&mut self, is_last: bool) -> Result<Option<i64>, Error> {
        let server = self.server;
        self.is_undecided = history::is_undecided(server);
        if self.is_undecided {
            return Ok(None);
        }
        if server.shard() != 0 {
            return if server.process.site.role() == SiteRole::Fenced {
                Ok(None)
            } else {
                self.round_of_shard(is_last)
            };
        }
        if fence::check(server, &self.storage)? {
            return Ok(None);
        }
        let watch = self.watch.take();
        let begun_ms = server.now().0;
        let mut chain = self.newest_chain(stream_of(server))?;
        let found = chain.as_ref().map(|chain| chain.tip);
        // After the tip was read, so that a leader has everything up to the tip.
        let horizon = self.horizon(is_last)?;
        let reached = self.round_of_main(&mut chain, horizon, is_last)?;
        self.note_agreement(chain.as_ref(), horizon, begun_ms);
        let tip = chain.as_ref().map(|chain| chain.tip);
        self.chain = chain;
        let leads = horizon.until_ms.is_some();
        if !leads {
            Status::of(server).note_archive_start(None);
        }
        let marked = sharing::update_markers(server, &self.storage, leads);
        // The last round has archived all that it can.
        if is_last {
            return Ok(reached);
        }
        marked?;
        if let Some(cluster) = server.node.cluster.as_ref().filter(|_| !leads) {
            let leader = cluster.leader().filter(|leader| *leader != cluster.me());
            let watch = self.watch.insert(Watch::after(watch, leader, found, tip));
            watch.ensure_leader_writes(&self.storage, server.settings.archive_interval() * STALLED_INTERVALS)?;
        }
        Ok(reached)
    }

    fn is_waiting(&self) -> bool {
        self.is_undecided
            || self.watch.as_ref().is_some_and(Watch::is_waiting)
            || self.server.shard() == 0 && history::diverged_since(self.server).is_some()
    }
}

impl<'s> LogArchive<'s> {
    /// A writer that has done nothing yet. `runtime` is that of the server, which has accepted no write before `started_ms`.
    pub fn new(server: &'s Server, storage: Storage, runtime: Handle, started_ms: i64) -> LogArchive<'s> {
        LogArchive {
            server,
            storage,
            runtime,
            chain: None,
            reader: None,
            retained: Retained::default(),
            seen: None,
            watch: None,
            compared: None,
            agreed: 0,
            agreed_ms: started_ms,
            started_ms,
            is_undecided: false,
        }
    }

    /// The directory of the node or the replica.
    fn dir(&self) -> PathBuf {
        match (self.server.shard(), self.server.settings.data_dir()) {
            (0, data_dir) => data_dir,
            (shard, data_dir) => dir_of(&data_dir, shard),
        }
    }

    /// The newest chain of this shard in `stream`, with its end.
    fn newest_chain(&mut self, stream: u128) -> Result<Option<Chain>, Error> {
        let known = self.chain.take();
        let newest = Chain::list(&self.storage, self.server.shard())?.into_iter().rfind(|chain| chain.stream == stream);
        newest.map(|chain| chain.refresh(&self.storage, known)).transpose()
    }

    /// A round of shard 0. Returns the last second that all shards have archived.
    fn round_of_main(
        &mut self,
        chain: &mut Option<Chain>,
        horizon: Horizon,
        is_last: bool,
    ) -> Result<Option<i64>, Error> {
        let server = self.server;
        if horizon.until_ms.is_some() {
            let led = self.lead(chain.take(), horizon, is_last)?;
            self.agreed = chain.insert(led).tip.end.position;
        } else if let Some(chain) = chain {
            match self.follow(chain, horizon, is_last) {
                // The leader continues the archive, or starts a new one.
                Err(Error::Damaged(_) | Error::Diverged) => self.reader = None,
                Err(error) => return Err(error),
                Ok(()) => self.agreed = chain.tip.end.position.min(horizon.position),
            }
        } else if self.seen.is_some() || server.node.cluster.as_ref().is_some_and(|cluster| cluster.leader().is_none())
        {
            // The archive may be back later, as after a file system was mounted again.
            return Ok(None);
        } else {
            // An archive that begins now needs nothing earlier.
            server.node.keep_segments_from(server.node.journal.durable().segment);
        }
        let until_ms = chain.as_ref().map(|chain| chain.tip.until_ms);
        self.retained.release(&server.node, until_ms.unwrap_or(server.now().0)).at(&server.settings.data_dir())?;
        // A time can be recovered only if every shard has archived it.
        let numbers: Vec<u32> = server.shards().map().active().skip(1).map(|(number, _)| number).collect();
        let reach_ms = until_ms
            .zip(shards::reach_ms(&self.storage, stream_of(server), &numbers)?)
            .map(|(own, others)| own.min(others));
        Ok(reach_ms.map(|until_ms| (until_ms + 1).div_euclid(1000) - 1))
    }

    /// A round of a shard other than 0. Until it has a chain, its replicas keep their whole journal.
    fn round_of_shard(&mut self, is_last: bool) -> Result<Option<i64>, Error> {
        let node = &self.server.node;
        if node.is_being_filled() || node.cluster.as_ref().is_none_or(|cluster| cluster.view().is_none()) {
            return Ok(None);
        }
        let history = history::number(self.server);
        let begun_ms = self.server.now().0;
        let mut chain = self.newest_chain(server_id(node) ^ history)?;
        let horizon = self.horizon(is_last)?;
        // A writer may have stopped between the tip and the note of the origin.
        let is_new = chain.as_ref().is_none_or(|chain| chain.origin.is_none() && chain.starts.is_empty());
        let begun = chain.as_ref().map(|chain| chain.begun);
        if is_new && horizon.until_ms.is_some() && self.begin_at_activation(begun, horizon)? {
            return Ok(None);
        }
        let continued = match &mut chain {
            None => Err(Error::Diverged),
            Some(chain) if horizon.until_ms.is_none() => self.follow(chain, horizon, is_last),
            Some(chain) if chain.tip.end.position <= horizon.position => self.append(chain, horizon),
            Some(_) => Err(Error::Diverged),
        };
        let leads = horizon.until_ms.is_some();
        match continued {
            // A new shard has no chain yet. Nor has a rescued one, because its ID is new.
            Err(Error::Diverged) if leads && chain.is_some() && history::can_fork(self.server) => {
                self.reader = None;
                history::report_divergence(self.server, history, self.agreed_ms);
                self.note_fork(server_id(&self.server.main().node) ^ history, self.agreed_ms)?;
                return Err(Error::Diverged);
            }
            Err(Error::Damaged(_) | Error::Diverged) => {
                self.reader = None;
                if leads {
                    self.begin_chain(chain.map(|chain| chain.begun), horizon)?;
                }
            }
            Err(error) => return Err(error),
            Ok(()) => {
                self.note_agreement(chain.as_ref(), horizon, begun_ms);
                self.chain = chain;
            }
        }
        Ok(None)
    }

    /// Notes if the round that began at `begun_ms` has left `chain` with exactly the writes of the journal.
    fn note_agreement(&mut self, chain: Option<&Chain>, horizon: Horizon, begun_ms: i64) {
        let tip = chain.map(|chain| chain.tip.end);
        if self.compared == tip && tip.is_some_and(|tip| horizon.position <= tip.position) {
            self.agreed_ms = begun_ms;
        }
    }

    /// Keeps a recovery of the history with `stream` in shard 0 from combining the writes of two clusters after `since_ms`.
    fn note_fork(&self, stream: u128, since_ms: i64) -> Result<(), Error> {
        if !self.server.shards().is_sharded() {
            return Ok(());
        }
        Fork { stream, since_ms, found_ms: self.server.now().0 }.write(&self.storage)
    }

    /// Notes if `chunk`, which continues `chain`, has writes of an earlier run, or of a time that the chain has already covered.
    fn note_backlog(&self, chain: &Chain, chunk: &Chunk) -> Result<(), Error> {
        let covered_ms = chain.tip.until_ms;
        let is_backlog =
            chunk.batches().next().is_some_and(|first| first.head.time.0 <= covered_ms.max(self.started_ms));
        if !is_backlog || !self.server.shards().is_sharded() {
            return Ok(());
        }
        Backlog { start: chunk.head.start, covered_ms, archived_ms: self.server.now().0 }.write(&self.storage, chain)
    }

    /// Starts the chain of a new shard with its activation, so that the earlier backups can be recovered across its split. Returns
    /// false if there is no such backup, or if the journal no longer has the activation. `begun` is that of an empty chain.
    fn begin_at_activation(&mut self, begun: Option<i64>, horizon: Horizon) -> Result<bool, Error> {
        let (shard, main_stream) = (self.server.shard(), stream_of(self.server.main()));
        let is_earlier = |backup: &Backup| {
            backup.head.is_some_and(|head| head.stream == main_stream) && !backup.shards.contains_key(&shard)
        };
        let Some(earlier) = Backup::all(&self.storage)?.into_iter().rfind(is_earlier) else { return Ok(false) };
        // A rescued shard has another stream, and may have lost writes.
        if begun.is_some_and(|begun| begun != earlier.taken) || has_origin(&self.storage, shard, main_stream)? {
            return Ok(false);
        }
        let activation = match find_activation(&self.server.node.journal, horizon.position) {
            Ok(Some(activation)) => activation,
            Ok(None) | Err(Error::Damaged(_) | Error::Diverged) => return Ok(false),
            Err(error) => return Err(error),
        };
        let (stream, end) = (stream_of(self.server), activation.after);
        let tip = Head { stream, end, until_ms: activation.time.0 - 1, ..Head::default() };
        let mut chain = Chain::create(&self.storage, shard, earlier.taken, tip)?;
        Origin { stream: main_stream, share: activation.share, start: end.position }.write(&self.storage, &chain)?;
        self.append(&mut chain, horizon).map(|()| true)
    }

    /// Starts a chain of a shard from the oldest backup after `begun` that its journal continues, or else asks for a backup.
    fn begin_chain(&mut self, begun: Option<i64>, horizon: Horizon) -> Result<(), Error> {
        let (node, shard) = (&self.server.node, self.server.shard());
        let backups = Backup::all(&self.storage)?;
        for backup in backups.iter().filter(|backup| begun < Some(backup.taken) && !backup.is_standalone) {
            let Some(base) = backup.shards.get(&shard).filter(|head| head.stream == stream_of(self.server)) else {
                continue;
            };
            if horizon.position < base.end.position {
                // It was written during this round.
                return Ok(());
            }
            let probe = EntryReader::after(&node.journal, base.end).and_then(|mut reader| {
                reader.read(&node.journal, base.end.position + 1, &mut Chunk::after(*base), &mut Named::default())
            });
            match probe {
                Err(Error::Damaged(_) | Error::Diverged) if base.end.position < horizon.position => continue,
                Ok(()) | Err(Error::Damaged(_) | Error::Diverged) => {}
                Err(error) => return Err(error),
            }
            if self.has_other_writes(backup, base.end) {
                continue;
            }
            if begun.is_some() {
                tracing::warn!(
                    "the archive cannot be continued, so point-in-time recovery has a gap; starting a new archive"
                );
            }
            let tip = Head { until_ms: backup.taken * 1000 - 1, ..*base };
            let mut chain = Chain::create(&self.storage, shard, backup.taken, tip)?;
            self.storage.remove(&shards::request_path(shard))?;
            return self.append(&mut chain, horizon);
        }
        // The leader of shard 0 notices a new shard by itself.
        if backups.last().is_some_and(|backup| backup.shards.contains_key(&shard)) {
            self.storage.replace(&shards::request_path(shard), Vec::new())?;
        }
        Ok(())
    }

    /// Whether `backup`, in which this shard goes up to `end`, is known to have other writes than the journal.
    fn has_other_writes(&self, backup: &Backup, end: Mark) -> bool {
        let compared = Staging::new(&self.server.settings.data_dir()).and_then(|scratch| {
            let Some(last) = lineage::last_batch(&self.storage, backup, self.server.shard(), &scratch.0)? else {
                return Ok(());
            };
            ensure_ends_with(&self.server.node.journal, last.position..=end.position, Some(last))
        });
        matches!(compared, Err(Error::Diverged))
    }

    fn horizon(&self, is_last: bool) -> Result<Horizon, Error> {
        let (node, mut now_ms) = (&self.server.node, self.server.now().0);
        if self.server.process.site.role() == SiteRole::Demoted {
            // The commands and transactions that were admitted before the demotion must end before the tip passes it.
            node.await_blob_commands();
            now_ms = self.server.oldest_lock_time().map_or(now_ms, |oldest| oldest.0.min(now_ms));
        }
        let Some(cluster) = &node.cluster else {
            let position = datadir::backup::sync_journal(node)?.to_raw();
            let until_ms = if is_last { end_of(now_ms.div_euclid(1000)) } else { now_ms - 1 };
            // The last tip covers its whole second, so the next process must acknowledge no write within that.
            std::thread::sleep(Duration::from_millis((until_ms + 1 - now_ms).unsigned_abs()));
            return Ok(Horizon { position, until_ms: Some(until_ms) });
        };
        let leads = cluster.serves() && self.runtime.block_on(cluster.confirm_leadership()).is_ok();
        let Some(view) = cluster.view() else { return Ok(Horizon { position: 0, until_ms: None }) };
        if await_applied(cluster, view.last.index).is_none() {
            return Ok(Horizon { position: view.applied, until_ms: None });
        }
        Ok(Horizon { position: view.last.index, until_ms: leads.then_some(now_ms - 1) })
    }

    /// Continues the chain, or starts a new one. Makes sure that it has a backup to start from.
    fn lead(&mut self, chain: Option<Chain>, horizon: Horizon, is_last: bool) -> Result<Chain, Error> {
        if let Some(mut chain) = chain {
            let may_continue =
                chain.tip.end.position <= horizon.position && history::diverged_since(self.server).is_none();
            match if may_continue { self.append(&mut chain, horizon) } else { Err(Error::Diverged) } {
                Err(Error::Diverged) if history::can_fork(self.server) => self.leave(&chain)?,
                Err(problem @ (Error::Damaged(_) | Error::Diverged)) => tracing::warn!(
                    %problem,
                    "the archive cannot be continued, so point-in-time recovery has a gap; starting a new archive"
                ),
                // A backup needs the leaders of all shards, which a stopping node no longer reaches.
                appended if is_last && self.server.shards().is_sharded() => return appended.map(|()| chain),
                appended => return appended.and_then(|()| self.ensure_base(&chain)).map(|()| chain),
            }
        }
        self.reader = None;
        let (written, base) = self.write_base()?;
        let tip = Head { until_ms: written.second * 1000 - 1, ..base };
        let mut chain = Chain::create(&self.storage, 0, written.second, tip)?;
        self.append(&mut chain, self.horizon(is_last)?)?;
        Ok(chain)
    }

    /// Starts a new history, because `chain` or that of another shard has the writes of another history.
    fn leave(&self, chain: &Chain) -> Result<(), Error> {
        history::keep_backups(self.server, chain.stream)?;
        let diverged_since = history::diverged_since(self.server);
        let since_ms = diverged_since.map_or(self.agreed_ms, |since_ms| since_ms.min(self.agreed_ms));
        self.note_fork(chain.stream, since_ms)?;
        // These backups may have writes that the chains do not have, so those must not continue them.
        let is_doubtful = |backup: &&Backup| {
            let is_recent =
                self.started_ms.div_euclid(1000) <= backup.taken && own_backups::has(self.server, backup.taken);
            let is_after_shard = diverged_since.is_some_and(|since_ms| since_ms <= backup.first_ms());
            is_recent && chain.position_of(backup).is_some_and(|position| is_after_shard || self.agreed < position)
        };
        Backup::all(&self.storage)?
            .iter()
            .filter(is_doubtful)
            .try_for_each(|backup| backup.mark_standalone(&self.storage))?;
        history::fork(
            self.server,
            &self.runtime,
            "the archive cannot be continued, because it has other writes than the journal",
        )?;
        // Another shard may have been archived meanwhile, or a backup completed.
        self.note_fork(chain.stream, since_ms)?;
        history::keep_backups(self.server, chain.stream)
    }

    /// Fails with `Diverged` if a member's journal has other writes than the end of `chain`. It has the entries up to there.
    fn compare_end(&mut self, chain: &mut Chain) -> Result<(), Error> {
        let (node, tip) = (&self.server.node, chain.tip.end);
        // The mark of a single node has a checksum of its journal.
        if node.cluster.is_none() || self.compared == Some(tip) {
            return Ok(());
        }
        chain.ensure_listed(&self.storage)?;
        for start in chain.starts.iter().rev().filter(|start| **start < tip.position).take(COMPARED_CHUNKS_MAX) {
            let compared = chain.chunk(&self.storage, *start).and_then(|chunk| {
                let last = chunk.batches().last().map(|last| Fingerprint::of(last.position, &last.head, last.body));
                let first = last.map_or(start + 1, |last| last.position);
                ensure_ends_with(&node.journal, first..=chunk.head.end.position, last).map(|()| last.is_some())
            });
            match compared {
                Ok(false) => {}
                // Without the chunk or the entries, only the term can be compared.
                Ok(true) | Err(Error::Damaged(_)) => break,
                Err(error) => return Err(error),
            }
        }
        self.compared = Some(tip);
        Ok(())
    }

    fn ensure_base(&self, chain: &Chain) -> Result<(), Error> {
        let backups = Backup::all(&self.storage)?;
        let Some(newest) = backups.iter().rfind(|backup| chain.position_of(backup).is_some()) else {
            tracing::warn!("point-in-time recovery has no backup to start from; writing one");
            return self.write_base().map(drop);
        };
        // A backup need not have the shards whose splits a recovery can repeat.
        let (status, mut repeated) = (Status::of(self.server), Vec::new());
        let numbers = self.server.shards().stable_numbers();
        for shard in numbers.iter().flatten() {
            if backups.iter().any(|backup| !backup.shards.contains_key(shard))
                && has_origin(&self.storage, *shard, chain.stream)?
            {
                repeated.push(*shard);
            }
        }
        let numbers: Option<Vec<u32>> =
            numbers.map(|numbers| numbers.into_iter().filter(|shard| !repeated.contains(shard)).collect());
        let is_base = |backup: &&Backup| chain.position_of(backup).is_some() && !backup.lacks_shards(numbers.clone());
        status.note_archive_start(backups.iter().find(is_base).map(|backup| backup.first_ms().div_euclid(1000)));
        status.note_backup(newest.taken);
        let mut requests = Vec::new();
        for path in self.server.shards().stable_numbers().into_iter().flatten().map(shards::request_path) {
            if self.storage.exists(&path)? {
                requests.push(path);
            }
        }
        // A copy of a cluster that is not upgraded continues the same chain, and only its backups tell a restore of that.
        if !requests.is_empty()
            || newest.lacks_shards(self.server.shards().stable_numbers())
            || own_backups::is_unknown_copy(self.server)
        {
            match self.write_base() {
                // The next round sees whether that backup is enough.
                Err(Error::Refused(why)) if why.starts_with(BUSY) => return Ok(()),
                written => drop(written?),
            }
        }
        requests.iter().try_for_each(|path| self.storage.remove(path))
    }

    fn write_base(&self) -> Result<(Written, Head), Error> {
        let written = write_to(self.server, &self.storage, Purpose::Unscheduled)?;
        let path = format!("{}/{POSITION_PATH}", datadir::backup::time::name_of(written.second));
        let head = read_chunk(&self.storage, &path)?.head;
        if head.end.position == 0 {
            return Err(Error::Refused("the leader has changed during the first backup".to_owned()));
        }
        tracing::info!(backup = %written.dir.display(), "wrote a backup to start the archive from");
        Status::of(self.server).note_archive_start(Some(written.second.max(head.until_ms.div_euclid(1000))));
        Ok((written, head))
    }

    fn follow(&mut self, chain: &mut Chain, horizon: Horizon, is_last: bool) -> Result<(), Error> {
        let unmoved = self.seen.filter(|(until_ms, _)| *until_ms == chain.tip.until_ms);
        let (_, since) = *self.seen.insert(unmoved.unwrap_or((chain.tip.until_ms, Instant::now())));
        let patience = self.server.settings.archive_interval() * STALLED_INTERVALS;
        if is_last || patience < since.elapsed() {
            self.append(chain, horizon)
        } else {
            self.advance(chain, horizon).map(drop)
        }
    }

    /// Moves on to the tip, and lets the node remove the segments before it. Returns false if this member is behind the tip.
    fn advance(&mut self, chain: &Chain, horizon: Horizon) -> Result<bool, Error> {
        let (node, tip) = (&self.server.node, chain.tip.end);
        chain.damage.clone().map_or(Ok(()), |damage| Err(Error::Damaged(damage)))?;
        if node.cluster.is_none() {
            node.keep_segments_from(Position::from_raw(tip.position).segment);
            return Ok(true);
        }
        // A reader that has a gap before the tip may still have everything after it.
        let moved = self.reader.take().and_then(|mut reader| {
            reader.skip_to(&node.journal, horizon.position, tip).ok().map(|is_at_tip| (reader, is_at_tip))
        });
        let (reader, is_at_tip) = match moved {
            Some(moved) => moved,
            None => (EntryReader::after(&node.journal, tip)?, true),
        };
        if let Some(segment) = reader.needed {
            node.keep_segments_from(segment);
        }
        self.reader = Some(reader);
        Ok(is_at_tip)
    }

    /// Archives the batches between the tip and `horizon`.
    fn append(&mut self, chain: &mut Chain, horizon: Horizon) -> Result<(), Error> {
        let (node, data_dir) = (&self.server.node, self.dir());
        let before = chain.tip;
        loop {
            if !self.advance(chain, horizon)? {
                return Ok(());
            }
            // Another writer is ahead. The next round shows whether it has the same history.
            if horizon.position < chain.tip.end.position {
                return Ok(());
            }
            self.compare_end(chain)?;
            let (mut chunk, mut named, mut reader) = (Chunk::after(chain.tip), Named::default(), self.reader.clone());
            match &mut reader {
                Some(reader) => reader.read(&node.journal, horizon.position, &mut chunk, &mut named)?,
                None => read_journal(node, &data_dir, Position::from_raw(horizon.position), &mut chunk, &mut named)?,
            }
            let start = chunk.head.start;
            if chunk.head.end.position == start {
                break;
            }
            chunk.head.features = features_of(node, &data_dir)?;
            store_all(self.server, &named.kept, &self.storage, &chain.blobs_dir(start))?;
            self.note_backlog(chain, &chunk)?;
            if self.storage.create(&chain.chunk_path(start), chunk.encode())? {
                // The other cluster may have found the chain unchanged since the first note.
                self.note_backlog(chain, &chunk)?;
                (chain.tip, self.reader, self.compared) = (chunk.head, reader, Some(chunk.head.end));
            } else {
                // Another member was faster.
                chain.tip = chain.chunk(&self.storage, start)?.head;
            }
            chain.starts.push(start);
        }
        chain.tip.until_ms = chain.tip.until_ms.max(horizon.until_ms.unwrap_or(i64::MIN));
        // A standby learns from this whether the primary knows fences, also if it is idle.
        chain.tip.features = chain.tip.features.with(node.features.all());
        if chain.tip == before { Ok(()) } else { self.storage.replace(&chain.tip_path(), chain.tip.encode_end()) }
    }
}
