//! A standby follows the archive of a primary, and can take over from it (ADR 0088).
//!
//! ```text
//! primary ─► archive ─► fetch ─► choose a cut ─► apply to every shard ─► serve reads
//!               ▲
//!               └─ the fence ◄─ PROMOTE
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `follower.rs` | one round: fetches, cuts and applies |
//! | `survey.rs` | finds out why the archive does not continue, and loads a newer backup |
//! | `promotion.rs` | PROMOTE |
//! | `demotion.rs` | DEMOTE, on the primary |
//!
//! `datadir::backup::standby` has the files, and `backup/fence.rs` the primary's check of the fence.
//!
//! Invariant: one thread applies all records and runs the promotion, so nothing is applied after the last cut.

mod demotion;
mod follower;
mod promotion;
mod survey;

use self::follower::Follower;
use self::promotion::Promoted;
use datadir::backup::error::Error;
use datadir::backup::standby::state::{Phase, State};
use datadir::backup::storage::Storage;
use engine::role::SiteChange;
use parking_lot::Mutex;
use service::Server;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use wire::reply::Reply;

/// The archive is read four times in each `archive-interval`, within these bounds.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A request to a bucket fails after an outage of this length, because a promotion may be waiting.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(2);
/// A stopping server waits this long for a round. One that is interrupted is completed after the next start.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);

/// Asks the thread for the promotion.
struct Request {
    is_forced: bool,
    reply: Sender<Result<Promoted, Error>>,
}

/// The thread of a standby, as the rest of the process sees it.
#[derive(Default)]
struct Thread {
    /// Dropping the sender stops it, and the receiver disconnects when it has ended.
    channels: Mutex<Option<(Sender<Request>, Receiver<()>)>>,
}

impl Thread {
    fn of(server: &Server) -> &Arc<Thread> {
        server.process.extension(Thread::default)
    }
}

/// Begins to follow the archive, if the server is a standby. Call it in the server's runtime.
///
/// # Errors
/// Its files are damaged, or the setting `standby-of` is invalid.
///
/// # Panics
/// If the system cannot start a thread.
pub fn start(server: &Arc<Server>) -> Result<(), Error> {
    let (settings, runtime) = (&server.settings, tokio::runtime::Handle::current());
    let state = State::read(&settings.data_dir())?.filter(State::is_standby);
    let Some((state, place)) = state.zip(settings.standby_of()) else { return Ok(()) };
    let storage = Storage::open(&place, settings)?.with_outage_max(OUTAGE_MAX);
    let follower = Follower::open(Arc::clone(server), storage, state, runtime)?;
    let ((sender, requests), (running, ended)) = (mpsc::channel(), mpsc::channel());
    *Thread::of(server).channels.lock() = Some((sender, ended));
    let thread = std::thread::Builder::new().name("standby".to_owned());
    let work = move || {
        run(follower, &requests);
        drop::<Sender<()>>(running);
    };
    thread.spawn(work).expect("a thread for each duty");
    Ok(())
}

/// Stops following the archive. Blocks briefly.
pub fn stop(server: &Server) {
    let ended = Thread::of(server).channels.lock().take().map(|(_, ended)| ended);
    if let Some(ended) = ended {
        _ = ended.recv_timeout(STOP_TIME_MAX); // It only disconnects.
    }
}

fn run(mut follower: Follower, requests: &Receiver<Request>) {
    let mut pause = Duration::ZERO;
    while follower.state.phase != Phase::Promoted {
        match requests.recv_timeout(pause) {
            Ok(Request { is_forced, reply }) => drop(reply.send(follower.promote(is_forced))),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let interval = follower.server.settings.archive_interval();
                // A loaded backup waits for the restart.
                let is_behind = !follower.server.process.wants_restart() && follower.turn();
                pause =
                    if is_behind { Duration::ZERO } else { (interval / 4).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX) };
            }
        }
    }
}

/// Runs PROMOTE or DEMOTE. Blocks.
pub(crate) fn change_site(server: &Arc<Server>, change: SiteChange, reply: &mut Reply<'_>) -> Result<(), Error> {
    match change {
        SiteChange::Promote { is_forced } => promote(server, is_forced)?.write_reply(reply),
        SiteChange::Demote => demotion::demote(server).map(|()| reply.ok())?,
        SiteChange::UndoDemotion => demotion::undo(server).map(|()| reply.ok())?,
    }
    Ok(())
}

fn promote(server: &Server, is_forced: bool) -> Result<Promoted, Error> {
    let (reply, result) = mpsc::channel();
    if let Some((requests, _)) = &*Thread::of(server).channels.lock() {
        // The thread ends with the promotion.
        drop(requests.send(Request { is_forced, reply }));
    } else {
        drop(reply);
    }
    result.recv().unwrap_or_else(|_| match State::read(&server.settings.data_dir())? {
        Some(State { phase: Phase::Promoted, time_ms, .. }) => Ok(Promoted { time_ms, ..Promoted::default() }),
        Some(state) if state.is_standby() => Err(Error::Refused("the server is stopping".to_owned())),
        _ => Err(Error::Refused("this server is not a standby".to_owned())),
    })
}
