//! Replicates blob files. Once a cluster has more members than a file has copies, only some of them store each file.
//!
//! The ring (`placement`) says where a file belongs. Nothing records where it is: the leader asks the members, and compares
//! their answers with the names in the journal (ADR 0035).
//!
//! | file | contents |
//! |---|---|
//! | `transfer` | sends files to other members, and fetches those that this one lacks |
//! | `check` | finds the files that a member lacks |
//! | `message` | the requests between members |
//! | `holder` | answers them |
//! | `monitor` | the leader polls the members, and publishes the layout |
//! | `upload` | sends a new file to its members |
//! | `remote` | reads and copies files that are on other members |
//! | `direct` | lets the members that store a blob send it to clients |
//! | `lease`, `lessor` | let any member exchange the bytes of a blob with its client |
//! | `scan` | the leader finds misplaced, missing and orphaned files |
//! | `moves` | the leader has files copied, trimmed and deleted |
//! | `progress`, `drain` | how far that has come; which members are leaving |
//! | `remote_blobs` | offers all this to `service` |
//!
//! # Invariants
//! - A file is *deleted* only if it will never have a name again: its removal is committed, its upload was abandoned, or a
//!   confirmed leader has found no name after it saw the file. IDs are not reused, so such an order is never out of date.
//! - A file with a name is only *trimmed*: its holder removes it after enough others have confirmed theirs (`blobs::Trim`).

pub(crate) mod check;
pub(crate) mod direct;
pub(crate) mod drain;
pub(crate) mod holder;
pub(crate) mod lease;
pub(crate) mod lessor;
mod message;
pub(crate) mod monitor;
mod moves;
pub mod progress;
pub mod remote;
mod remote_blobs;
mod scan;
pub(crate) mod transfer;
pub(crate) mod upload;

use self::message::NodeStat;
use self::progress::Progress;
use crate::member::coordinator::Coordinator;
use base::BlobFileId;
use blobs::Held;
use config::{SettingId, Settings};
use node::cluster::LeaderEpoch;
use parking_lot::Mutex;
use placement::{Layout, NodeId, NodeState};
use replication::Members;
use service::Server;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Most files that wait for a check. If there are more, all files are scanned.
const SUSPECTS_MAX: usize = 100_000;
/// Timers are coarse. Without some credit, a high `move-rate` could not be reached.
const THROTTLE_CREDIT: Duration = Duration::from_millis(20);
const THROTTLE_STEP_MAX: Duration = Duration::from_millis(200);

/// The members as the leader last saw them.
pub(crate) struct Topology {
    /// Grows with each change after which files may belong elsewhere.
    pub(crate) generation: u64,
    epoch: LeaderEpoch,
    pub(crate) layout: Layout,
    /// The last answer of each member that has answered this leader.
    pub(crate) stats: BTreeMap<NodeId, NodeStat>,
    /// Whether members store only their share. Otherwise `layout` has an empty ring.
    is_placed: bool,
}

/// The state of blob placement on this node.
#[derive(Default)]
pub struct Placer {
    coordinator: OnceLock<Weak<Coordinator>>,
    /// `None` unless this node leads.
    pub(crate) topology: watch::Sender<Option<Arc<Topology>>>,
    pub(crate) progress: Mutex<Progress>,
    /// Members whose removal is awaited, and until when that request counts.
    pub(crate) leaving: Mutex<BTreeMap<NodeId, Instant>>,
    /// New files that may not be where they belong.
    pub(crate) suspects: Mutex<BTreeSet<BlobFileId>>,
    /// Members that cannot list some of their files, with the first byte of these. They count as silent until they can.
    unlistable: Mutex<BTreeMap<NodeId, u8>>,
    rescan: Notify,
    /// Locked while the files are counted, and for a pause after that.
    counting: Arc<tokio::sync::Mutex<()>>,
    /// Locked while obsolete files are deleted, so that none of them is being copied at the same time.
    deleting: tokio::sync::Mutex<()>,
    /// Locked while this node fetches a file.
    fetching: tokio::sync::Mutex<()>,
    /// Backups on any member for which this node keeps deleted files, each with the end of its lease.
    holds: Mutex<BTreeMap<u64, (Held, Instant)>>,
    leases: lease::Leases,
    grants: lessor::Grants,
    /// When `move-rate` allows the next bytes.
    next_move: Mutex<Option<Instant>>,
}

/// Starts the tasks of a member.
pub(crate) fn start(coordinator: &Arc<Coordinator>) {
    let _ = Placer::of(&coordinator.server).coordinator.set(Arc::downgrade(coordinator)); // A server joins one cluster.
    net::tasks::spawn_needed(monitor::run(Arc::clone(coordinator)));
    net::tasks::spawn_needed(scan::run(Arc::clone(coordinator)));
    net::tasks::spawn_needed(moves::delete_obsolete(Arc::clone(coordinator)));
    net::tasks::spawn_needed(moves::check_suspects(Arc::clone(coordinator)));
}

/// Whether the leader is about to tell this member to store only its share. It should fetch nothing by itself then.
pub(crate) async fn is_imminent(coordinator: &Coordinator) -> bool {
    coordinator.node.features.is_enabled(node::manifest::Features::BLOB_PLACEMENT)
        && needs_placement(monitor::configured_copies(coordinator).await, &coordinator.cluster().members())
}

/// Whether the members cannot each fetch all files that their journal names.
fn needs_placement(copies: usize, members: &Members) -> bool {
    copies < members.list().len() || members.replicas().count() < members.list().len()
}

impl Placer {
    /// The one of this process.
    pub fn of(server: &Server) -> &Arc<Placer> {
        server.process.extension(Placer::default)
    }

    pub(crate) fn coordinator(&self) -> io::Result<Arc<Coordinator>> {
        self.coordinator.get().and_then(Weak::upgrade).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// The topology, if this node leads a cluster whose members store only their share.
    pub(crate) fn placed(&self) -> Option<Arc<Topology>> {
        self.topology.borrow().clone().filter(|topology| topology.is_placed)
    }

    /// The generation of the topology, if this node leads.
    pub(crate) fn generation(&self) -> Option<u64> {
        self.topology.borrow().as_ref().map(|topology| topology.generation)
    }

    /// The layout for replicas and its generation, if this node leads. A journal may use the space that `blob-free-min` reserves.
    pub(crate) fn replica_layout(&self) -> Option<(u64, Layout)> {
        let topology = self.topology.borrow().clone()?;
        let mut layout = topology.layout.clone();
        for (id, state) in &mut layout.states {
            if let (NodeState::Up { room_bytes }, Some(stat)) = (state, topology.stats.get(id)) {
                *room_bytes = stat.free_bytes;
            }
        }
        Some((topology.generation, layout))
    }

    /// Has the leader check soon that these files are where they belong.
    pub(crate) fn suspect(&self, ids: impl IntoIterator<Item = BlobFileId>) {
        let mut suspects = self.suspects.lock();
        suspects.extend(ids);
        if SUSPECTS_MAX < suspects.len() {
            suspects.clear();
            self.rescan.notify_one();
        }
    }

    /// Waits until `move-rate` lets this node receive so many more bytes, or until that setting changes.
    pub(crate) async fn throttle(&self, bytes: usize, settings: &Settings) {
        let rate = || settings.number(const { SettingId::of("move-rate") });
        let (bytes_per_second, now) = (rate(), Instant::now());
        if bytes_per_second == 0 {
            return;
        }
        let earliest = now.checked_sub(THROTTLE_CREDIT).unwrap_or(now);
        let until = {
            let mut next = self.next_move.lock();
            let start = next.map_or(earliest, |next| next.max(earliest));
            *next.insert(start + Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64))
        };
        while Instant::now() < until {
            if rate() != bytes_per_second {
                *self.next_move.lock() = None;
                return;
            }
            tokio::time::sleep_until(until.min(Instant::now() + THROTTLE_STEP_MAX)).await;
        }
    }
}
