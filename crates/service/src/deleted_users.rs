//! Revokes the access keys of deleted users, so that a new user with the same name does not inherit them.
//!
//! ```text
//! ACL DELUSER, ACL LOAD ─► file USERS ─► ACCESSKEY PURGE, once this node leads
//! ```
//!
//! Invariant: a start never removes keys. It suspends those of missing users, and records nothing about users that were
//! never stored.
//!
//! Deliberately not here: which keys a deletion revokes (`engine::acl::Deletions`).

use crate::Server;
use crate::executor::Executor;
use crate::user_record::RecordError;
use base::{DbId, TimeMs};
use config::redact::UserData;
use engine::acl::ROOT_KEY_USER;
use engine::host::UsersChange;
use std::sync::Arc;
use std::time::Duration;
use wire::value::Value;

const FILE_NAME: &str = "USERS";
/// Pause before the next attempt to run a command, for example while another node leads or the disk is full.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Suspends the keys of stored users that are missing, and starts removing revoked keys. Call it before clients connect.
pub fn begin(server: &Arc<Server>) -> Result<(), RecordError> {
    let (host, now) = (server.host(), server.node.clock.report().estimate());
    let record = &server.process.user_record;
    if !server.follows_catalog() {
        record.load(server.settings.data_dir().join(FILE_NAME), host.users(), now)?;
        record.update(host.users(), UsersChange::Loaded);
    }
    net::tasks::spawn(warn_of_suspended_keys(Arc::clone(server)));
    net::tasks::spawn_needed(purge(Arc::clone(server)));
    Ok(())
}

async fn warn_of_suspended_keys(server: Arc<Server>) {
    // A follower reads its own copy, once it has caught up.
    let keys = run(&server, &[b"LEVEL", b"ONE", b"ACCESSKEY", b"LIST"]).await;
    let users = server.host().users();
    for key in keys.elements() {
        let [id, user, created] = key.elements() else { continue };
        let (id, user) = (id.to_bytes(), user.to_bytes());
        let problem = if users.find(&user).is_none() && user != ROOT_KEY_USER.as_bytes() {
            "its user does not exist; restore the user"
        } else if users.deletions().is_of_earlier_user(&user, TimeMs(created.integer())) {
            "it belongs to an earlier user with this name; list that user in the configuration again"
        } else {
            continue;
        };
        let (id, user) = (id.escape_ascii(), user.escape_ascii());
        tracing::warn!(user = %UserData(&user), "an access key is suspended: {problem}, or remove the key with `ACCESSKEY DEL {id}`");
    }
}

/// Removes revoked keys after each deletion, so that other nodes and backups lose them, too.
async fn purge(server: Arc<Server>) {
    server.process.site.await_promotion().await;
    loop {
        server.process.user_record.changed.notified().await;
        run(&server, &[b"ACCESSKEY", b"PURGE"]).await;
    }
}

/// Runs a command, and repeats it until it succeeds.
async fn run(server: &Arc<Server>, args: &[&[u8]]) -> Value {
    loop {
        if let Ok(reply) = Executor::maintenance(server, DbId(0)).query(args).await {
            return reply;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
