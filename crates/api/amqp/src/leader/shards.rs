//! Virtual hosts in a cluster with several shards.
//!
//! No table lists them all: the row of a named virtual host is in its own database, and moves with it. So a name is looked up
//! at the leaders of all shards that are not spread.
//!
//! ```text
//! question   name
//! answer     dbs:u16 [db:u8]      big-endian: the databases that were searched, and the one that has the name
//! ```
//!
//! Invariant: a name counts as absent only when the answers cover every database, so a split hides no virtual host.

use crate::broker::Broker;
use crate::broker::vhost::number_of;
use base::{DB_COUNT, DbId};
use service::shards::databases::{Topic, databases_in};
use std::sync::Arc;
use tokio::task::JoinSet;

impl Broker {
    /// The database of a virtual host in any shard. `None` if there is no such host.
    ///
    /// # Errors
    /// A text that names a shard which may have it, but has no leader.
    pub async fn locate(&self, name: &[u8]) -> Result<Option<DbId>, String> {
        if let Some(db) = number_of(name) {
            return Ok(Some(DbId(db as u8)));
        }
        let mut searched = 0;
        loop {
            let kinds = self.server.database_kinds();
            let (left, mut asked, mut failure) = (!(searched | kinds.spread), JoinSet::new(), None);
            if left == 0 {
                return Ok(None);
            }
            // One database stands for all of shard 0.
            for db in databases_in(left & kinds.detached).chain(databases_in(left & !kinds.detached).take(1)) {
                let (server, name) = (Arc::clone(&self.server), name.to_vec());
                asked.spawn(async move { (db, server.ask_leader(db, Topic::Amqp, &name).await) });
            }
            while let Some(joined) = asked.join_next().await {
                let (asked_db, answer) = joined.map_err(|error| error.to_string())?;
                match answer.as_deref() {
                    Ok([_, _, db]) if usize::from(*db) < DB_COUNT => return Ok(Some(DbId(*db))),
                    Ok([high, low]) => searched |= u16::from_be_bytes([*high, *low]),
                    Ok(_) => failure = Some("a shard has sent a malformed answer".to_owned()),
                    Err(_) if self.server.database_kinds().is_spread(asked_db) => {}
                    Err(reason) => failure = Some(reason.to_string()),
                }
            }
            if let Some(reason) = failure {
                return Err(reason);
            }
        }
    }

    /// One bit for each database whose virtual hosts this broker has loaded.
    pub fn databases(&self) -> u16 {
        self.registry.read().dbs()
    }

    /// Answers [`Broker::locate`].
    pub(crate) async fn answer_lookup(self: &Arc<Self>, name: &[u8]) -> Option<Vec<u8>> {
        self.load().await.then(|| {
            // In this order: a database that leaves in between does not count as searched.
            let db = self.vhost(name).map(|vhost| vhost.db.0);
            self.databases().to_be_bytes().into_iter().chain(db).collect()
        })
    }

    /// Refuses to spread a database with declarations, named virtual hosts or AMQP connections. The error is a reply.
    pub(crate) async fn ensure_unused(self: &Arc<Self>, db: DbId) -> Result<(), String> {
        if !self.server.has_whole(db) {
            return Ok(());
        }
        if !self.load().await {
            return Err("TRYAGAIN the leader is changing".to_owned());
        }
        for vhost in self.vhosts().iter().filter(|vhost| vhost.db == db) {
            let has_clients = self.connections.lock().values().any(|info| info.vhost == vhost.name);
            let what = if vhost.is_named() {
                "is in"
            } else if vhost.topology.lock().is_used() {
                "has declarations in"
            } else if has_clients {
                "has connections to"
            } else {
                continue;
            };
            return Err(format!(
                "ERR the AMQP virtual host '{}' {what} database {}, and AMQP cannot use a spread database. Detach it instead",
                vhost.name.escape_debug(),
                db.0
            ));
        }
        Ok(())
    }
}
