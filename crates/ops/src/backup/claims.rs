//! Tells a cluster that its snapshot writes backups into the place of its scheduled ones, which needs no archive.
//!
//! ```text
//! commit claim N+1 to the catalog ─► create TARGET/claims/STREAM.N+1, unless it exists ─► complete the backup
//! ```
//! A claim is a number and a random token. A snapshot has the claims up to its moment, and then draws its own. So the cluster
//! that comes second finds a claim that its catalog lacks, and leaves the history (`history.rs`).
//!
//! The snapshot comes first if the original has written no backup since. So a leader also watches for the claim after its own, and
//! a new one gives it time for that before it removes a backup that both may have inherited (`schedule.rs`).
//!
//! Invariants:
//! - Every backup has a claim or is kept. A cluster with the newest claim has thus made or inherited all that it may remove.
//! - A claim is committed before its file is created, so no failover makes a cluster take its own claim for another's.
//! - A cluster removes backups only while it has the newest claim.
//!
//! Not done: a single node needs no claims, because it lists its backups (`own_backups.rs`).

use super::{history, schedule};
use cluster::shards::rows::change_rows;
use datadir::backup::error::{At, Error};
use datadir::backup::storage::Storage;
use engine::acl::catalog::{Changes, Rows};
use env::{Entropy, RealEntropy};
use service::Server;
use std::sync::Arc;

/// The row of the catalog with the last claim: `number:u64 token:16`, big-endian.
const ROW: &[u8] = b"backup-claim";
const CLAIMS_DIR: &str = "claims";
/// An unscheduled backup tries so often to make its claim. The leader may remove the file of an earlier one while it is read.
const ATTEMPTS_MAX: usize = 3;

#[derive(Clone, Copy)]
struct Claim {
    number: u64,
    token: [u8; 16],
}

impl Claim {
    fn of(rows: &Rows) -> Option<Claim> {
        let (number, token) = rows.get(ROW)?.split_first_chunk()?;
        Some(Claim { number: u64::from_be_bytes(*number), token: token.try_into().ok()? })
    }

    fn next_number(rows: &Rows) -> u64 {
        Claim::of(rows).map_or(1, |last| last.number + 1)
    }

    fn encode(self) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &self.token].concat()
    }
}

/// The claims to the backups of one stream in one place.
pub(super) struct Claims<'c> {
    server: &'c Server,
    storage: &'c Storage,
    /// The stream of the cluster.
    pub stream: u128,
}

impl<'c> Claims<'c> {
    /// Returns `None` on a single node, and in a cluster that cannot start a new history.
    pub fn of(server: &'c Server, storage: &'c Storage) -> Option<Claims<'c>> {
        let has_claims = server.node.cluster.is_some() && history::can_fork(server);
        has_claims.then(|| Claims { server, storage, stream: history::stream_of(server) })
    }

    fn path(&self, number: u64) -> String {
        format!("{CLAIMS_DIR}/{:032x}.{number}", self.stream)
    }

    fn change_rows(&self, edit: impl Fn(&Rows) -> Changes + Send + Sync + 'static) -> Result<Arc<Rows>, Error> {
        let refused = |error| Error::Refused(format!("cannot record the backup in the catalog: {error}"));
        change_rows(self.server, edit).map_err(refused)
    }

    /// The numbers of the claims that have a file.
    fn published(&self) -> Result<Vec<u64>, Error> {
        let prefix = format!("{:032x}.", self.stream);
        Ok(self.storage.list(CLAIMS_DIR)?.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()).collect())
    }

    /// Whether the file of this claim has its token.
    fn has_token(&self, claim: Claim) -> Result<bool, Error> {
        Ok(self.storage.read(&self.path(claim.number))? == claim.token)
    }

    /// Creates the file of a committed claim. Returns false if another cluster has taken its number.
    fn publish(&self, claim: Claim) -> Result<bool, Error> {
        Ok(self.storage.create(&self.path(claim.number), claim.token.to_vec())? || self.has_token(claim)?)
    }

    /// Whether no other cluster has made a claim since the last one of this cluster.
    pub fn is_held(&self) -> Result<bool, Error> {
        // Before the catalog, which then has every claim of this cluster that has a file.
        let newest = self.published()?.into_iter().max();
        let rows = self.change_rows(|_| Changes::new())?;
        match Claim::of(&rows) {
            None => Ok(newest.is_none()),
            Some(own) if Some(own.number) < newest => Ok(false),
            Some(own) if Some(own.number) == newest => self.has_token(own),
            // A leader has stopped between the two steps, or the place is new.
            Some(own) => self.publish(own),
        }
    }

    /// Makes the next claim, after [`Claims::is_held`]. Returns false if another cluster was faster.
    pub fn renew(&self) -> Result<bool, Error> {
        let mut token = [0; 16];
        RealEntropy.fill(&mut token).at(self.storage.root())?;
        let rows = self.change_rows(move |rows| {
            let claim = Claim { number: Claim::next_number(rows), token };
            Changes::from([(ROW.to_vec(), Some(claim.encode()))])
        })?;
        Claim::of(&rows).map_or(Ok(false), |claim| self.publish(claim))
    }

    /// Whether there is a claim after the last one that this member knows. Unlike [`Claims::is_held`], it costs one cheap request.
    pub fn has_successor(&self) -> Result<bool, Error> {
        self.storage.exists(&self.path(Claim::next_number(&self.server.committed_rows())))
    }

    /// Makes the claim for an unscheduled backup, if scheduled ones go into this place. Returns false if the backup must be kept,
    /// because it has none. In any other place, only the schedule of a snapshot could remove it.
    pub fn cover_unscheduled_backup(&self) -> bool {
        let settings = &self.server.settings;
        // Another member may have the schedule. Without the permission to list, a server removes no backups.
        let is_scheduled = schedule::location(settings).is_some_and(|location| location == self.storage.root())
            || self.published().is_ok_and(|numbers| !numbers.is_empty());
        if !is_scheduled {
            return false;
        }
        let mut attempts = (0..ATTEMPTS_MAX).map(|_| Ok::<_, Error>(self.is_held()? && self.renew()?));
        let is_claimed = attempts.find_map(Result::ok) == Some(true);
        if !is_claimed {
            tracing::warn!(
                "this backup will not expire: the cluster cannot record it, or another copy of the cluster uses the same place"
            );
        }
        is_claimed
    }

    /// Removes the files of all claims but the newest.
    pub fn remove_earlier(&self) -> Result<(), Error> {
        let mut numbers = self.published()?;
        numbers.sort_unstable();
        numbers.pop();
        numbers.into_iter().try_for_each(|number| self.storage.remove(&self.path(number)))
    }
}
