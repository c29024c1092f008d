//! Keeps a database in shard 0 while a bucket notification names it, because an event is committed together with its blob.
//!
//! Invariant: a split checks this after its hold has begun, and from then on BLOB SETCONFIG refuses the database.

use base::DbId;
use keyspace::{Begin, BeginError, Needs, Tx};
use service::Server;
use std::fmt;

/// Why a database must stay in shard 0 for now. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum NotificationError {
    NotLeader,
    Busy,
    /// The notifications cannot be read.
    Unreadable(engine::Error),
    /// A notification of this bucket names the database.
    Named {
        bucket: Vec<u8>,
        db: DbId,
    },
}

impl fmt::Display for NotificationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotificationError::NotLeader => f.write_str("TRYAGAIN the leader is changing"),
            NotificationError::Busy => f.write_str("BUSY A script is running. Try again."),
            NotificationError::Unreadable(error) => f.write_str(error.reply()),
            NotificationError::Named { bucket, db } => write!(
                f,
                "ERR the notifications of bucket '{}' add jobs to database {}, so it must stay in shard 0. Give them a queue in \
                 another database first",
                bucket.escape_ascii(),
                db.0
            ),
        }
    }
}

impl std::error::Error for NotificationError {}

/// Refuses a database that a notification names. Blocks.
pub(super) fn ensure_not_notified(main: &Server, db: DbId) -> Result<(), NotificationError> {
    let node = &main.node;
    let (moment, ids, mut spare, mut garbage) =
        (node.moment(), node.keyspace.ids().collect::<Vec<_>>(), Vec::new(), Vec::new());
    let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
    let begun = Tx::begin_command(&node.keyspace, &node.journal, &ids, || Needs::Leader, begin, &mut spare);
    let mut tx = begun.map_err(|barred| match barred {
        BeginError::NotLeader => NotificationError::NotLeader,
        BeginError::Busy => NotificationError::Busy,
    })?;
    let named = main.operations().notified_databases(&mut tx);
    drop(tx.commit(&mut garbage));
    node.discard(garbage);
    match named.map_err(NotificationError::Unreadable)?.into_iter().find(|(named, _)| *named == db) {
        Some((_, bucket)) => Err(NotificationError::Named { bucket, db }),
        None => Ok(()),
    }
}
