//! The role of the site: primary, standby, demoted or fenced (ADR 0088). `ops` decides it, and write commands ask for it.
//!
//! ```text
//! standby ─PROMOTE─► primary ◄─DEMOTE [UNDO]─► demoted
//!                       └───► fenced ◄────────────┘     a standby was promoted
//! ```
//! Invariant: unless the site is the primary, all its keyspaces are read-only. Only then do commands look at the role.

use super::Server;
use config::SettingId;
use engine::acl::catalog::Rows;
use engine::role::SiteRole;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The row of the catalog with the ID of a demoted server or cluster. A standby inherits the row, but has another ID.
pub const DEMOTED_ROW: &[u8] = b"demoted";

/// How far a standby has come.
#[derive(Clone, Debug, Default)]
pub struct StandbyProgress {
    /// It has all writes that were acknowledged up to this time.
    pub time_ms: i64,
    /// Why it does not advance.
    pub problem: Option<StandbyProblem>,
}

/// Why a standby does not advance. Each has a line of text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandbyProblem {
    /// The archive or the disk cannot be used at the moment.
    Interrupted(String),
    /// It needs a newer backup, or the operator.
    Stopped(String),
}

impl StandbyProblem {
    /// The line of text.
    pub fn text(&self) -> &str {
        let (StandbyProblem::Interrupted(text) | StandbyProblem::Stopped(text)) = self;
        text
    }
}

/// The state of the site, as this process knows it.
#[derive(Default)]
pub struct Site {
    role: watch::Sender<SiteRole>,
    /// Meaningful only on a standby.
    pub progress: Mutex<StandbyProgress>,
}

impl Site {
    /// The present role.
    pub fn role(&self) -> SiteRole {
        *self.role.borrow()
    }

    /// Whether it is a standby.
    pub fn is_standby(&self) -> bool {
        self.role() == SiteRole::Standby
    }

    /// Waits until it is no standby.
    pub async fn await_promotion(&self) {
        // The sender lives as long as `self`.
        drop(self.role.subscribe().wait_for(|role| *role != SiteRole::Standby).await);
    }
}

impl Server {
    /// The ID of the cluster, or else of this node.
    pub fn site_id(&self) -> [u8; 16] {
        let node = &self.main().node;
        node.cluster.as_ref().map_or(node.manifest.node_id, |cluster| cluster.members().cluster.0)
    }

    /// Gives the site the role `new` if it has one of the roles `from`. Returns whether that has changed anything.
    pub fn change_site_role(&self, from: &[SiteRole], new: SiteRole) -> bool {
        let site = &self.process.site;
        let is_changed = site.role.send_if_modified(|role| from.contains(role) && std::mem::replace(role, new) != new);
        if is_changed {
            self.main().follow_site_role();
            self.shards().other_servers().iter().for_each(|replica| replica.follow_site_role());
            if new != SiteRole::Primary {
                self.main().close_consumers();
            }
        }
        is_changed
    }

    /// Disconnects the clients that wait for work, so that they look for the new primary. No write will wake them here.
    fn close_consumers(&self) {
        let ports = ["amqp-port", "amqp-tls-port", "gearman-port"]
            .map(|name| format!(":{}", self.settings.text(SettingId::of(name))));
        self.clients.close_blocked_and(|client| ports.iter().any(|port| client.local_address().ends_with(port)));
    }

    /// Makes this replica's keyspace read-only, or writable.
    pub(crate) fn follow_site_role(&self) {
        // While the role is borrowed, it cannot change.
        let role = self.process.site.role.borrow();
        self.node.keyspace.set_read_only(*role != SiteRole::Primary);
    }

    /// Follows [`DEMOTED_ROW`].
    pub(crate) fn follow_demotion(&self, rows: &Rows) {
        if rows.get(DEMOTED_ROW).is_some_and(|id| *id == self.site_id()) {
            if self.change_site_role(&[SiteRole::Primary], SiteRole::Demoted) {
                tracing::warn!("this server is demoted, and refuses writes; `larder demote --undo` ends that");
            }
        } else if self.change_site_role(&[SiteRole::Demoted], SiteRole::Primary) {
            tracing::info!("this server is no longer demoted, and accepts writes");
        }
    }

    /// How far a standby is behind. `None` for the other roles.
    pub fn standby_lag_ms(&self) -> Option<u64> {
        let site = &self.process.site;
        let time_ms = site.is_standby().then(|| site.progress.lock().time_ms)?;
        Some(self.now().0.saturating_sub(time_ms).max(0).unsigned_abs())
    }
}
