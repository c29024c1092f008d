//! Lets a thread of any member read and change the rows of the catalog, which the leader of shard 0 has.

use super::{ShardManager, cut};
use crate::member::catalog;
use engine::acl::catalog::{Changes, Rows};
use service::Server;
use std::io;
use std::sync::Arc;

/// Has the leader commit what `edit` returns for its rows, and returns the result. With no changes, this only reads. Blocks.
///
/// # Errors
/// There is no leader, or it has not confirmed the changes. They may be stored nevertheless.
pub fn change_rows(server: &Server, edit: impl Fn(&Rows) -> Changes + Send + Sync + 'static) -> io::Result<Arc<Rows>> {
    let coordinator = ShardManager::of(server).coordinator()?;
    cut::wait(&coordinator.runtime, catalog::change_rows(Arc::clone(&coordinator.server), edit))?
}

/// Waits until all ALIVE members enforce committed rows. Blocks.
///
/// # Errors
/// A member has not confirmed them.
pub fn spread_rows(server: &Server, rows: Arc<Rows>) -> io::Result<()> {
    let coordinator = ShardManager::of(server).coordinator()?;
    let server = Arc::clone(&coordinator.server);
    server.accept_rows(Arc::clone(&rows));
    cut::wait(&coordinator.runtime, async move { catalog::spread(&server, &rows).await })?.map_err(io::Error::other)
}
