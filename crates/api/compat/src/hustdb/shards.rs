//! The parts of hustdb that need several databases in one shard.
//!
//! | part | databases |
//! |---|---|
//! | a pair and a table with the same name | 0 and 1 |
//! | the binlog | 0, 1 and 2 |
//!
//! Deliberately not here: master pairs. A member of a cluster refuses to start with `hustdb-ha-table`.

use super::binlog::{LOG_DB, LOG_KEY};
use base::DbId;
use config::SettingId;
use service::Server;
use service::executor::{ErrorReply, Executor};
use std::sync::Arc;

/// Refuses to move a database out of shard 0 if hustdb's clients would lose something. The error is the reply.
pub async fn check_goal(server: &Arc<Server>, db: DbId) -> Result<(), String> {
    if LOG_DB.0 < db.0 {
        return Ok(());
    }
    let number = db.0;
    let has_hosts = !server.settings.text(const { SettingId::of("hustdb-binlog-hosts") }).is_empty();
    if has_hosts || (!server.is_routed(LOG_DB) && 0 < count(server, LOG_DB, &[b"EXISTS", LOG_KEY]).await?) {
        return Err(format!(
            "ERR hustdb's binlog needs databases 0, 1 and 2 in shard 0. Before you move database {number}, clear \
             `hustdb-binlog-hosts`, and wait until the key hustdb:binlog in database 2 is gone"
        ));
    }
    let ports = [const { SettingId::of("hustdb-port") }, const { SettingId::of("hustdb-ha-port") }];
    let has_port = ports.into_iter().any(|port| server.settings.number(port) != 0);
    let separates = db != LOG_DB && !server.is_routed(DbId(0)) && !server.is_routed(DbId(1));
    if has_port && separates && 0 < count(server, DbId(1), &[b"DBSIZE"]).await? {
        return Err(format!(
            "ERR hustdb's clients would no longer find the keys of database 1, where a pair or a table is stored if the other \
             has its name. Empty database 1 before you move database {number}"
        ));
    }
    Ok(())
}

async fn count(server: &Arc<Server>, db: DbId, args: &[&[u8]]) -> Result<i64, String> {
    let reply = Executor::maintenance(server, db).query(args).await;
    reply.map(|count| count.integer()).map_err(|error| format!("ERR cannot check hustdb's data: {error}"))
}

/// Refuses a record for the binlog if one of its databases is outside shard 0, or will be.
pub(super) fn ensure_binlog(server: &Server) -> Result<(), ErrorReply> {
    match (0..=LOG_DB.0).find(|db| server.has_goal(DbId(*db))) {
        None => Ok(()),
        Some(db) => Err(ErrorReply::new(format!(
            "CROSSSHARD hustdb's binlog needs databases 0, 1 and 2 in shard 0, but database {db} is detached or spread"
        ))),
    }
}
