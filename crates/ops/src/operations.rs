//! Implements [`Operations`], through which commands and the cluster reach this crate.

use crate::backup::write;
use crate::health::{self, Monitor};
use crate::psync::{Feeds, Link};
use crate::replicaof::ReplicaOf;
use crate::snapshot::{Dialect, Snapshot};
use engine::health::{Finding, QueueFilter};
use engine::role::{LinkView, ReplicaRequest, RoleChange, SiteChange};
use keyspace::Tx;
use net::future::BoxFuture;
use service::Server;
use service::hooks::{LinkEnd, LinkInfo, Operations, RdbFile, ReplicaLink};
use service::server::job_status::RecoveryTimes;
use std::io;
use std::path::Path;
use std::sync::Arc;
use wire::reply::Reply;

/// Backups, REPLICAOF and the health checks.
pub struct Ops;

impl Operations for Ops {
    fn write_backup(&self, server: &Server, target: &Path, is_kept: bool, reply: &mut Reply<'_>) -> Result<(), String> {
        write::write(server, target, is_kept).map(|written| written.write_reply(reply))
    }

    fn change_site(
        &self,
        server: &Arc<Server>,
        change: SiteChange,
        reply: &mut Reply<'_>,
    ) -> Result<(), engine::Error> {
        crate::standby::change_site(server, change, reply)
            .map_err(|error| engine::Error::Reply(format!("ERR {error}").into()))
    }

    fn write_rdb_file(&self, server: Arc<Server>) -> BoxFuture<'static, io::Result<RdbFile>> {
        let (dialect, node) = (Dialect::of_download(&server.settings), Arc::clone(&server.node));
        let written = Snapshot::write(server, dialect, move || node.copy_files());
        Box::pin(async { written.await.map(|(snapshot, file)| (Box::new(snapshot) as _, file)) })
    }

    fn link_replica(
        &self,
        server: Arc<Server>,
        request: &ReplicaRequest,
        client: (u64, String),
    ) -> Result<Box<dyn ReplicaLink>, LinkEnd> {
        Link::open(server, request, client).map(|link| Box::new(link) as _)
    }

    fn change_role(
        &self,
        server: &Server,
        tx: &mut Tx<'_>,
        change: RoleChange<'_>,
    ) -> Result<&'static str, engine::Error> {
        ReplicaOf::of(server)
            .change_role(server, tx, change, None, server.shards().is_sharded())
            .map_err(|reply| engine::Error::Reply(reply.into()))
    }

    fn change_role_everywhere<'f>(
        &self,
        server: &'f Arc<Server>,
        change: RoleChange<'f>,
    ) -> BoxFuture<'f, Result<&'static str, engine::Error>> {
        Box::pin(async move {
            crate::replicaof::change_everywhere(server, change, None)
                .await
                .map_err(|reply| engine::Error::Reply(reply.into()))
        })
    }

    fn has_announced_write(&self, server: &Server) -> bool {
        ReplicaOf::of(server).has_announced_write(&server.node)
    }

    fn store_position(&self, server: &Server, tx: &mut Tx<'_>) {
        ReplicaOf::of(server).store_position(tx);
    }

    fn notified_databases(&self, tx: &mut Tx<'_>) -> Result<Vec<(base::DbId, Vec<u8>)>, engine::Error> {
        commands::blobs::notified_databases(tx)
    }

    fn refresh_role(&self, server: &Server) -> Result<(), String> {
        ReplicaOf::of(server).refresh(&server.node)
    }

    fn primary(&self, server: &Server) -> String {
        ReplicaOf::of(server).primary()
    }

    fn replication_link(&self, server: &Server) -> Option<LinkView> {
        ReplicaOf::of(server).view(&server.node)
    }

    fn link_info(&self, server: &Server) -> LinkInfo {
        let mut info = ReplicaOf::of(server).info(&server.node);
        Feeds::of(server).write_info(&mut info.own_fields);
        info
    }

    fn recovery_times(&self, server: &Server) -> RecoveryTimes {
        Monitor::of(server).recovery_times(server)
    }

    fn findings(&self, server: &Server, is_visible: QueueFilter<'_>) -> Vec<Finding> {
        Monitor::of(server).findings(is_visible)
    }

    fn health_report(&self, server: &Arc<Server>) -> Vec<u8> {
        health::answer(server)
    }
}
