//! Implements [`ClusterAdmin`], through which commands show and change the cluster.
//!
//! | file | contents |
//! |---|---|
//! | `changes` | removes a member, or transfers leadership |
//! | `drain` | empties a member before its removal |
//! | `departure` | ends its connections then |
//! | `promotion` | asks the leader to transfer leadership to this follower |
//! | `upgrade` | enables the features of a new release once all members have them |
//! | `blob_report` | CLUSTER BLOBS |

mod blob_report;
mod changes;
pub(crate) mod departure;
pub(crate) mod drain;
mod promotion;
pub(crate) mod upgrade;

use crate::blobs::Placer;
use crate::member::catalog;
use crate::member::gossip::GossipState;
use crate::verify;
use engine::acl::catalog::{Edit, Edited};
use engine::cluster::{ClusterChange, ClusterView};
use futures_util::TryFutureExt;
use net::future::BoxFuture;
use node::manifest::Features;
use service::Server;
use service::catalog::{Caller, CatalogError};
use service::executor::ErrorReply;
use service::hooks::{Changed, ClusterAdmin, ClusterReport, InvitationError};
use service::server::forwarded_client::ForwardedClient;
use std::sync::Arc;
use wire::reply::{Protocol, Reply};

/// The commands about the cluster.
pub(crate) struct Admin;

impl ClusterAdmin for Admin {
    fn view(&self, server: &Server) -> Option<ClusterView> {
        GossipState::of(server).view(&server.node, &server.settings)
    }

    fn invitation(&self, server: &Server) -> Result<String, InvitationError> {
        changes::invitation(&server.node, &server.settings)
    }

    fn change<'f>(&self, server: &'f Arc<Server>, change: ClusterChange) -> BoxFuture<'f, Result<Changed, ErrorReply>> {
        Box::pin(changes::change(server, change).map_err(error_reply))
    }

    fn promote<'f>(
        &self,
        server: &'f Server,
        client: &'f ForwardedClient,
        is_forced: bool,
    ) -> BoxFuture<'f, Result<(), ErrorReply>> {
        Box::pin(promotion::promote(server, client, is_forced).map_err(error_reply))
    }

    fn report<'f>(
        &self,
        server: &'f Arc<Server>,
        report: ClusterReport,
        protocol: Protocol,
    ) -> BoxFuture<'f, Result<Vec<u8>, ErrorReply>> {
        Box::pin(async move {
            let mut out = Vec::new();
            let reply = &mut Reply::new(&mut out, protocol);
            let not_compared = |error| ErrorReply::new(format!("ERR cannot compare the members: {error}"));
            match report {
                ClusterReport::Blobs => Placer::of(server).report(server).await.write(reply),
                ClusterReport::Features => upgrade::status(server).await.write(reply),
                ClusterReport::Verify { runs_now } => {
                    match (verify::report(server, runs_now).await.map_err(not_compared)?, &server.node.cluster) {
                        (Some(report), Some(cluster)) => report.write(&cluster.members(), reply),
                        _ => reply.null(),
                    }
                }
            }
            Ok(out)
        })
    }

    fn unable_to_read<'f>(&self, server: &'f Server, feature: Features) -> BoxFuture<'f, Vec<String>> {
        Box::pin(crate::member::features::unable_to_read(server, feature))
    }

    fn submit_catalog<'f>(
        &self,
        server: &'f Arc<Server>,
        caller: Option<&'f Caller>,
        edit: &'f Edit,
    ) -> BoxFuture<'f, Result<Edited, CatalogError>> {
        Box::pin(catalog::submit(server, caller, edit))
    }
}

/// Renders an error whose `Display` is a reply.
fn error_reply(error: impl std::error::Error) -> ErrorReply {
    ErrorReply::new(error.to_string())
}
