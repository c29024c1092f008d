//! The threads that archive and that write scheduled backups: their settings, start and end.

use super::archive::Archive;
use super::earlier;
use super::history;
use super::log_writer::LogArchive;
use super::schedule::Schedule;
use super::write::ensure_outside;
use config::Settings;
use datadir::backup::error::Error;
use datadir::backup::staging::Staging;
use datadir::backup::storage::Storage;
use engine::role::SiteRole;
use journal::SegmentId;
use node::Node;
use service::Server;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// How often a thread checks whether its work is due.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time until the next attempt after a round has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The same while a member waits for the archive to begin.
const WAIT_INTERVAL: Duration = Duration::from_secs(3);
/// The same while the site is demoted, and a standby waits for the time of every shard.
const DEMOTED_INTERVAL: Duration = Duration::from_millis(500);

/// One of the two kinds of archives.
pub(super) trait Archiving {
    /// Archives everything that is committed now. `is_last` means that the server is stopping. Returns the last second that
    /// the archive has completely, if there is one.
    fn round(&mut self, is_last: bool) -> Result<Option<i64>, Error>;

    /// Whether it waits for another member to begin the archive.
    fn is_waiting(&self) -> bool {
        false
    }
}

/// Archiving and scheduled backups, as far as the settings ask for them.
pub struct Jobs {
    archive: Option<Storage>,
    schedule: Option<Schedule>,
    /// A time before the first write of this process.
    started_ms: i64,
    /// Dropping these stops the threads.
    stops: Vec<Sender<()>>,
    /// Disconnects when the archiver has ended.
    archiver: Option<Receiver<()>>,
    /// The same two for the thread that runs the archivers of the other shards.
    shard_archivers: Option<(Sender<()>, Receiver<()>)>,
}

impl Jobs {
    /// Reads the settings. Starts nothing yet.
    ///
    /// # Errors
    /// A setting is invalid or missing.
    pub fn new(settings: &Settings) -> Result<Jobs, Error> {
        let location = Some(settings.archive()).filter(|location| !location.as_os_str().is_empty());
        let archive = location.map(|location| Storage::open(&location, settings)).transpose()?;
        Ok(Jobs {
            archive,
            schedule: Schedule::new(settings)?,
            started_ms: 0,
            stops: Vec::new(),
            archiver: None,
            shard_archivers: None,
        })
    }

    /// Makes the node keep what is still to be archived. Call it before the node starts, which may remove files.
    pub fn prepare(&mut self, node: &Node, settings: &Settings) {
        self.started_ms = node.clock.report().estimate().0;
        if self.archive.is_some() {
            node.keep_segments_from(SegmentId::FIRST);
        }
        if let Err(error) = node.blobs.store.set_retains(self.archive.is_some()) {
            tracing::warn!(%error, "cannot record whether deleted blob files are kept for the archive");
        }
        if let Err(error) = Staging::clear(&settings.data_dir()) {
            tracing::warn!(%error, "cannot remove the temporary files of a backup");
        }
    }

    /// As [`Jobs::prepare`], for all shards of a standby that was just promoted.
    pub fn prepare_promoted(&mut self, server: &Server) {
        self.prepare(&server.node, &server.settings);
        for replica in server.shards().other_servers().iter().filter(|_| self.archive.is_some()) {
            replica.node.keep_segments_from(SegmentId::FIRST);
        }
    }

    /// Starts the threads. Call it in the server's runtime.
    ///
    /// # Panics
    /// If the system gives no threads.
    pub fn start(&mut self, server: &Arc<Server>) {
        // Any member may be asked for a backup, and all of them help to recognize a copy of their cluster.
        let is_member = server.node.cluster.is_some();
        if is_member || self.archive.is_some() || self.schedule.is_some() {
            history::record(server);
        }
        if history::is_unsettled(server) {
            let (server, runtime) = (Arc::clone(server), tokio::runtime::Handle::current());
            self.spawn("history", move |stop| history::settle(&server, &runtime, stop));
        }
        if earlier::is_watcher(server) {
            let server = Arc::clone(server);
            self.spawn("histories", move |stop| earlier::watch(&server, stop));
        }
        if let Some(mut storage) = self.archive.take() {
            storage.observe_outages(super::status::observer(&server.archiving));
            server.archiving.lock().is_enabled = true;
            let started_ms = self.started_ms;
            if server.node.cluster.is_some() {
                let (server, runtime) = (Arc::clone(server), tokio::runtime::Handle::current());
                self.shard_archivers =
                    Some(spawn("archivers", move |stop| archive_shards(&server, &runtime, started_ms, stop)));
            }
            let (server, runtime) = (Arc::clone(server), tokio::runtime::Handle::current());
            self.archiver = Some(self.spawn("archiver", move |stop| match storage {
                Storage::Dir(dir) if server.node.cluster.is_none() && !server.settings.archives_log() => {
                    archive(&server, &mut Archive::new(&server, dir), stop);
                }
                storage => archive(&server, &mut LogArchive::new(&server, storage, runtime, started_ms), stop),
            }));
        }
        if let Some(schedule) = self.schedule.take() {
            server.process.scheduled_backups.lock().is_enabled = true;
            let server = Arc::clone(server);
            let runtime = tokio::runtime::Handle::current();
            self.spawn("backup", move |stop| schedule.run(&server, &runtime, stop));
        }
    }

    fn spawn(&mut self, name: &str, work: impl FnOnce(&Receiver<()>) + Send + 'static) -> Receiver<()> {
        let (stop, ended) = spawn(name, work);
        self.stops.push(stop);
        ended
    }

    /// As [`Jobs::finish`], for the shards other than 0. Call it before their replicas are closed.
    pub fn finish_shards(&mut self, timeout: Duration) {
        let ended = self.shard_archivers.take().map(|(_, ended)| ended);
        if ended.is_some_and(|ended| ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout)) {
            tracing::error!(
                "the archives of the shards were not finished: point-in-time recovery lacks the last writes"
            );
        }
    }

    /// Archives the rest of the journal, and waits for that, at most for `timeout`. Call it after the last write, and before
    /// the node stops. It does not wait for a scheduled backup: that is repeated after the next start.
    pub fn finish(&mut self, timeout: Duration) {
        self.stops.clear();
        if self.archiver.take().is_some_and(|ended| ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout)) {
            tracing::error!("the archive was not finished: point-in-time recovery lacks the last writes");
        }
    }
}

/// Starts a thread. Dropping the sender asks it to stop, and the receiver disconnects when it has ended.
fn spawn(name: &str, work: impl FnOnce(&Receiver<()>) + Send + 'static) -> (Sender<()>, Receiver<()>) {
    let ((stop, stopped), (running, ended)) = (mpsc::channel(), mpsc::channel());
    let unexpected = format!("the {name} thread has ended unexpectedly");
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        work(&stopped);
        if stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
            config::exit::stop(config::exit::Exit::Failed, &unexpected);
        }
        drop(running);
    });
    spawned.expect("a thread for each duty");
    (stop, ended)
}

/// Runs an archiver for each open replica of a shard other than 0, until `stop` disconnects.
fn archive_shards(main: &Server, runtime: &tokio::runtime::Handle, started_ms: i64, stop: &Receiver<()>) {
    let mut running: Vec<(Arc<Server>, Sender<()>, Receiver<()>)> = Vec::new();
    while stop.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let open = main.shards().other_servers();
        running.retain(|(server, ..)| open.iter().any(|replica| Arc::ptr_eq(replica, server)));
        for replica in open {
            if running.iter().all(|(server, ..)| !Arc::ptr_eq(&replica, server)) {
                let (server, runtime) = (Arc::clone(&replica), runtime.clone());
                let (stop, ended) = spawn("archiver", move |stop| {
                    let _span = tracing::info_span!("shard", shard = server.shard()).entered();
                    if let Some(mut storage) = open_archive(&server, stop) {
                        storage.observe_outages(super::status::observer(&server.archiving));
                        archive(&server, &mut LogArchive::new(&server, storage, runtime, started_ms), stop);
                    }
                });
                running.push((Arc::clone(&replica), stop, ended));
            }
        }
    }
    // All are asked to stop before the first is waited for.
    let ends: Vec<Receiver<()>> = running.into_iter().map(|(.., ended)| ended).collect();
    for ended in ends {
        let _ = ended.recv(); // It only disconnects.
    }
}

/// Opens the archive's storage, and retries until `stop` disconnects.
fn open_archive(server: &Server, stop: &Receiver<()>) -> Option<Storage> {
    loop {
        let opened = Storage::open(&server.settings.archive(), &server.settings);
        let problem = opened.as_ref().err().map(ToString::to_string);
        let was_failing = std::mem::replace(&mut server.archiving.lock().error, problem).is_some();
        match opened {
            Ok(storage) => return Some(storage),
            Err(error) if !was_failing => tracing::error!(%error, "the journal cannot be archived; will retry"),
            Err(_) => {}
        }
        if stop.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return None;
        }
    }
}

/// Archives until `stop` disconnects, and once more after that.
fn archive(server: &Server, archive: &mut dyn Archiving, stop: &Receiver<()>) {
    let (node, status) = (&server.node, &server.archiving);
    // A complete segment, a change of the leader and a split make a round due at once.
    let state = || (node.journal.written().segment, node.must_forward(), server.shards().stable_numbers());
    let round = |archive: &mut dyn Archiving, is_last| {
        ensure_outside(&server.settings.data_dir(), &server.settings.archive()).and_then(|()| archive.round(is_last))
    };
    'rounds: loop {
        let (before, done) = (state(), round(archive, false));
        let was_failing = status.lock().note(&done);
        match &done {
            Ok(_) if was_failing => tracing::info!("the journal is archived again"),
            Err(error) if !was_failing => tracing::error!(
                %error,
                "the journal cannot be archived: until it can, its files stay in the data directory, and point-in-time \
                 recovery lacks new writes"
            ),
            _ => {}
        }
        let ended = Instant::now();
        let is_due = || match server.settings.archive_interval() {
            interval if done.is_err() => interval.min(RETRY_INTERVAL) <= ended.elapsed(),
            _ if server.process.site.role() == SiteRole::Demoted => DEMOTED_INTERVAL <= ended.elapsed(),
            _ if archive.is_waiting() && WAIT_INTERVAL <= ended.elapsed() => true,
            interval => interval <= ended.elapsed() || before != state(),
        };
        loop {
            if stop.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                break 'rounds;
            }
            if is_due() {
                break;
            }
        }
    }
    if let Err(error) = round(archive, true) {
        tracing::error!(%error, "the archive was not finished: point-in-time recovery lacks the last writes");
    }
}
