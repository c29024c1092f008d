//! PSYNC: Redis, Valkey and the tools that read their replication stream follow this server (ADR 0089).
//!
//! ```text
//! commit ─► translate its effects ─► backlog ─► link: wait at the gate, send ─► replica
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `translate.rs`, `collections.rs` | turn a record into commands |
//! | `script.rs` | encodes them |
//! | `backlog.rs` | keeps them until all replicas have them |
//! | `link.rs` | serves one replica: the snapshot, and then the backlog |
//!
//! A *feed* is the stream for one [dialect](Dialect), with an ID of its own. It exists from a full sync until no replica can
//! continue it.
//!
//! Invariant: a feed has all records of one leadership since it began. If one cannot be translated, the feed ends.

mod backlog;
mod collections;
mod link;
mod script;
mod translate;

pub(crate) use self::link::Link;

use self::backlog::{Backlog, Limits};
use self::script::Script;
use crate::snapshot::Dialect;
use keyspace::shard::tracer::{TracedRecord, Tracer};
use node::cluster::LeaderEpoch;
use parking_lot::{Mutex, RwLock};
use service::Server;
use std::cell::RefCell;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The stream for the replicas of one dialect.
struct Feed {
    /// The replication ID: 40 random hexadecimal digits. No client has stored it, so it also serves as a placeholder.
    id: String,
    dialect: Dialect,
    epoch: LeaderEpoch,
    backlog: Mutex<Backlog>,
    /// Its snapshot or its stream lacks data that the dialect cannot hold.
    is_partial: AtomicBool,
}

impl Feed {
    /// Returns false if the feed has ended.
    fn add(&self, record: &TracedRecord<'_>, script: &mut Script) -> bool {
        let translated = translate::translate(record, self.dialect, self.id.as_bytes(), script);
        if script.is_partial {
            self.is_partial.store(true, Relaxed);
        }
        let mut backlog = self.backlog.lock();
        match translated {
            Ok(()) => backlog.append(script, record.end),
            Err(_) => {
                backlog.end("a transaction is too large or too intricate for the stream, or its data cannot be read");
            }
        }
        let is_running = !backlog.has_ended();
        drop(backlog);
        script.clear();
        is_running
    }
}

/// All feeds of the process.
#[derive(Default)]
pub(crate) struct Feeds(RwLock<Vec<Arc<Feed>>>);

impl Tracer for Feeds {
    fn on_record(&self, record: &TracedRecord<'_>) -> bool {
        thread_local! {
            static SCRIPT: RefCell<Script> = RefCell::default();
        }
        let feeds = self.0.read();
        let running_count =
            SCRIPT.with_borrow_mut(|script| feeds.iter().filter(|feed| feed.add(record, script)).count());
        if running_count < feeds.len() {
            drop(feeds);
            self.0.write().retain(|feed| !feed.backlog.lock().has_ended());
        }
        0 < running_count
    }
}

impl Feeds {
    pub(crate) fn of(server: &Server) -> &Arc<Feeds> {
        server.process.extension(Feeds::default)
    }

    /// The running feed with this dialect, if there is one. Ends those of an earlier leadership.
    fn find(&self, dialect: Dialect, epoch: LeaderEpoch) -> Option<Arc<Feed>> {
        let mut feeds = self.0.write();
        feeds.iter().filter(|feed| feed.epoch != epoch).for_each(|feed| feed.backlog.lock().end(link::DEPOSED));
        feeds.retain(|feed| !feed.backlog.lock().has_ended());
        feeds.iter().find(|feed| feed.dialect == dialect).cloned()
    }

    /// As [`Feeds::find`], but begins one with `id` if there is none. All partitions must be locked.
    fn find_or_begin(&self, dialect: Dialect, epoch: LeaderEpoch, id: String, limits: Limits) -> Arc<Feed> {
        self.find(dialect, epoch).unwrap_or_else(|| {
            let (backlog, is_partial) = (Mutex::new(Backlog::new(limits)), AtomicBool::new(false));
            let feed = Arc::new(Feed { id, dialect, epoch, backlog, is_partial });
            self.0.write().push(Arc::clone(&feed));
            feed
        })
    }

    /// Whether a connected replica lacks data that it cannot hold.
    pub(crate) fn has_partial_replica(&self) -> bool {
        self.0.read().iter().any(|feed| feed.is_partial.load(Relaxed) && !feed.backlog.lock().replicas().is_empty())
    }

    /// Appends the lines of INFO REPLICATION. They are not Redis's `slaveN`, from which clients and Sentinels learn where to read.
    pub(crate) fn write_info(&self, out: &mut String) {
        let mut lines = Vec::new();
        for feed in &*self.0.read() {
            let backlog = feed.backlog.lock();
            for replica in backlog.replicas() {
                let progress = replica.acknowledged.map_or_else(
                    || "sync".to_owned(),
                    |offset| {
                        format!("online,offset={offset},pending_bytes={}", backlog.end_offset().saturating_sub(offset))
                    },
                );
                lines.push(format!("{},state={progress}", replica.address));
            }
        }
        // Writing to a string cannot fail.
        _ = write!(out, "redis_replicas:{}\r\n", lines.len());
        for (index, line) in lines.iter().enumerate() {
            _ = write!(out, "redis_replica{index}:{line}\r\n");
        }
    }
}
