//! Implements [`Operations`], through which commands and the cluster reach this crate.

use crate::Server;
use crate::backup::write;
use crate::future::BoxFuture;
use crate::health::{self, Monitor};
use crate::hooks::{Operations, RdbFile};
use crate::replica::Replica;
use crate::snapshot::Snapshot;
use commands::engine::health::{Finding, QueueFilter};
use commands::engine::role::{LinkView, RoleChange};
use keyspace::Tx;
use std::io;
use std::path::Path;
use std::sync::Arc;
use wire::reply::Reply;

/// Backups, REPLICAOF and the health checks.
pub struct Ops;

impl Operations for Ops {
    fn write_backup(&self, server: &Server, target: &Path, reply: &mut Reply<'_>) -> Result<(), String> {
        write::write(server, target).map(|written| written.write_reply(reply)).map_err(|error| error.to_string())
    }

    fn write_rdb_file(&self, server: Arc<Server>) -> BoxFuture<'static, io::Result<RdbFile>> {
        Box::pin(async { Snapshot::write(server).await.map(|(snapshot, file)| (Box::new(snapshot) as _, file)) })
    }

    fn change_role(&self, server: &Server, tx: &mut Tx<'_>, change: RoleChange<'_>) -> Result<&'static str, String> {
        Replica::of(server).change_role(&server.node, tx, change, None)
    }

    fn refresh_role(&self, server: &Server) -> Result<(), String> {
        Replica::of(server).refresh(&server.node)
    }

    fn primary(&self, server: &Server) -> String {
        Replica::of(server).primary()
    }

    fn replication_link(&self, server: &Server) -> Option<LinkView> {
        Replica::of(server).view(&server.node)
    }

    fn write_role_info(&self, server: &Server, out: &mut String) -> Option<(String, u64)> {
        Replica::of(server).write_role_info(&server.node, out)
    }

    fn write_link_info(&self, server: &Server, out: &mut String) {
        Replica::of(server).write_link_info(&server.node, out);
    }

    fn findings(&self, server: &Server, is_visible: QueueFilter<'_>) -> Vec<Finding> {
        Monitor::of(server).findings(is_visible)
    }

    fn health_report(&self, server: &Arc<Server>) -> Vec<u8> {
        health::answer(server)
    }
}
