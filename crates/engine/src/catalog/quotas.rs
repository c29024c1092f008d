//! The quotas that a node enforces. They follow these rows of the catalog:
//!
//! ```text
//! quota/KIND/NAME    the limit, as a decimal number, and " evict" with that option
//! ```
//!
//! Invariant: a row with an unknown kind or value is kept, and has no effect.

use crate::catalog::edit::Changes;
use crate::types::error::{Error, refuse};
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize};

/// The number of database quotas in this process. It is global so that a command can read it with one load.
static DATABASE_QUOTA_COUNT: AtomicUsize = AtomicUsize::new(0);

const EVICT_SUFFIX: &[u8] = b" evict";

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaKind {
    /// The bytes of the keys and values in a database.
    DatabaseBytes,
    /// The bytes of the blobs and incomplete uploads in a bucket.
    BucketBytes,
    /// The connections of a user to one node.
    UserConnections,
    /// The requests per second of a user on one node.
    UserRequests,
    /// The declared queues of an AMQP virtual host.
    VhostQueues,
}

impl QuotaKind {
    /// Every kind.
    pub const ALL: [QuotaKind; 5] =
        [Self::DatabaseBytes, Self::BucketBytes, Self::UserConnections, Self::UserRequests, Self::VhostQueues];
    /// The kinds that belong to a user.
    pub const OF_USER: [QuotaKind; 2] = [Self::UserConnections, Self::UserRequests];

    /// Its name in commands, errors and the catalog.
    pub fn name(self) -> &'static str {
        match self {
            Self::DatabaseBytes => "database-bytes",
            Self::BucketBytes => "bucket-bytes",
            Self::UserConnections => "user-connections",
            Self::UserRequests => "user-requests",
            Self::VhostQueues => "vhost-queues",
        }
    }

    /// The name of the catalog row for the quota of `name`.
    pub fn row(self, name: &[u8]) -> Vec<u8> {
        [b"quota/", self.name().as_bytes(), b"/", name].concat()
    }

    fn of_row(row: &[u8]) -> Option<(QuotaKind, &[u8])> {
        let rest = row.strip_prefix(b"quota/")?;
        let name = |kind: QuotaKind| rest.strip_prefix(kind.name().as_bytes())?.strip_prefix(b"/");
        Self::ALL.into_iter().find_map(|kind| Some((kind, name(kind)?)))
    }
}

/// One quota, with what this node has measured.
#[derive(Debug)]
pub struct Quota {
    /// What it limits.
    pub kind: QuotaKind,
    /// The database, bucket, user or virtual host.
    pub name: Vec<u8>,
    limit: AtomicU64,
    used: AtomicU64,
    refused_count: AtomicU64,
}

impl Quota {
    /// The highest usage that it allows.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// The usage that was measured last. It is only shown: checks use newer numbers.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Records a measurement.
    pub fn set_used(&self, used: u64) {
        self.used.store(used, Relaxed);
    }

    /// How many requests it has refused on this node.
    pub fn refused_count(&self) -> u64 {
        self.refused_count.load(Relaxed)
    }

    /// Its database, if it is the quota of one.
    pub fn database(&self) -> Option<DbId> {
        database_named(&self.name).filter(|_| self.kind == QuotaKind::DatabaseBytes)
    }

    /// Counts a refusal.
    pub fn count_refusal(&self) {
        self.refused_count.fetch_add(1, Relaxed);
    }

    /// Counts a refusal, and returns its error reply.
    #[cold]
    pub fn refuse(&self) -> Error {
        self.count_refusal();
        let (code, owner, unit) = match self.kind {
            QuotaKind::DatabaseBytes => ("QUOTA", "database", " bytes"),
            QuotaKind::BucketBytes => ("QUOTA", "bucket", " bytes"),
            QuotaKind::UserConnections => ("THROTTLED", "user", ""),
            QuotaKind::UserRequests => ("THROTTLED", "user", " per second"),
            QuotaKind::VhostQueues => ("QUOTA", "vhost", ""),
        };
        let (name, kind, limit) = (self.name.escape_ascii(), self.kind.name(), self.limit());
        refuse!(Quota: "{code} {owner} '{name}' would exceed its {kind} quota of {limit}{unit}")
    }
}

/// The database with this number.
pub(crate) fn database_named(name: &[u8]) -> Option<DbId> {
    parse_u64(name).filter(|number| *number < DB_COUNT as u64).map(|number| DbId(number as u8))
}

/// Whether any database may have a quota.
#[inline]
pub fn has_database_quotas() -> bool {
    DATABASE_QUOTA_COUNT.load(Relaxed) != 0
}

/// The quotas of one kind, by name.
type Named = BTreeMap<Vec<u8>, Arc<Quota>>;

/// All quotas.
#[derive(Debug, Default)]
pub struct Quotas {
    kinds: [RwLock<Named>; QuotaKind::ALL.len()],
    /// Copies of the database quotas, which every write reads without a lock.
    database_bits: AtomicU16,
    evicting_bits: AtomicU16,
    database_limits: [AtomicU64; DB_COUNT],
    /// The arguments of [`Quotas::allow`].
    allowance_limits: [AtomicU64; DB_COUNT],
    allowance_bytes: [AtomicU64; DB_COUNT],
    /// The overdraft of each database that workers have earned on this node, and on the others.
    own_overdrafts: [AtomicU64; DB_COUNT],
    other_overdrafts: [AtomicU64; DB_COUNT],
    /// See [`Quotas::keep_overdraft`].
    kept_overdrafts: [AtomicU64; DB_COUNT],
}

/// The quota of a database at one moment.
pub(crate) struct DatabaseQuota {
    /// With its allowance.
    pub limit: u64,
    pub evicts: bool,
    /// At most `limit`.
    pub overdraft_bytes: u64,
}

/// The value of a row.
pub(crate) fn encode_limit(limit: u64, evicts: bool) -> Vec<u8> {
    [limit.to_string().as_bytes(), if evicts { EVICT_SUFFIX } else { b"" }].concat()
}

/// The largest overdraft. A small job of RQ takes 2.3 times its size once it has a result.
pub(crate) fn overdraft_bytes_max(limit: u64) -> u64 {
    limit.saturating_mul(3).max(1 << 20)
}

/// An overdraft with `bytes` more. After a restart, the usage shows the earlier overdraft.
pub(crate) fn grown_overdraft(overdraft_bytes: u64, limit: u64, used_bytes: u64, bytes: u64) -> u64 {
    (overdraft_bytes.max(used_bytes.saturating_sub(limit)) + bytes).min(overdraft_bytes_max(limit))
}

/// The usage above which workers earn a database an overdraft.
pub(crate) fn nearly_full_bytes(limit: u64) -> u64 {
    limit - limit / 5
}

impl Quotas {
    /// The quota of this kind for `name`.
    pub fn find(&self, kind: QuotaKind, name: &[u8]) -> Option<Arc<Quota>> {
        self.kinds[kind as usize].read().get(name).cloned()
    }

    /// Every quota, sorted by kind and name.
    pub fn all(&self) -> Vec<Arc<Quota>> {
        self.kinds.iter().flat_map(|named| named.read().values().cloned().collect::<Vec<_>>()).collect()
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.kinds.iter().map(|named| named.read().len()).sum()
    }

    /// One bit for each database that has a quota.
    pub fn database_bits(&self) -> u16 {
        self.database_bits.load(Relaxed)
    }

    /// One bit for each database whose quota has the option EVICT.
    pub fn evicting_bits(&self) -> u16 {
        self.evicting_bits.load(Relaxed)
    }

    /// Lets a database exceed its quota by `bytes`, while that quota is `limit`.
    pub fn allow(&self, db: DbId, limit: u64, bytes: u64) {
        self.allowance_bytes[db.index()].store(bytes, Relaxed);
        self.allowance_limits[db.index()].store(limit, Relaxed);
    }

    pub(crate) fn of_database(&self, db: DbId) -> Option<DatabaseQuota> {
        let mut limit = self.database_limits[db.index()].load(Relaxed);
        if limit == self.allowance_limits[db.index()].load(Relaxed) {
            limit = limit.saturating_add(self.allowance_bytes[db.index()].load(Relaxed));
        }
        let overdraft_bytes = self.own_overdraft(db).saturating_add(self.other_overdrafts[db.index()].load(Relaxed));
        let overdraft_bytes = overdraft_bytes.max(self.kept_overdraft(db)).min(overdraft_bytes_max(limit));
        let evicts = self.evicting_bits() >> db.0 & 1 == 1;
        (self.database_bits() >> db.0 & 1 == 1).then_some(DatabaseQuota { limit, evicts, overdraft_bytes })
    }

    /// Adds `bytes` to the overdraft of a database with this limit and usage.
    pub(crate) fn grow_overdraft(&self, (db, limit): (DbId, u64), used_bytes: u64, bytes: u64) {
        let grow = |overdraft_bytes| Some(grown_overdraft(overdraft_bytes, limit, used_bytes, bytes));
        _ = self.own_overdrafts[db.index()].try_update(Relaxed, Relaxed, grow);
    }

    /// The overdraft of a database that workers have earned on this node.
    pub fn own_overdraft(&self, db: DbId) -> u64 {
        self.own_overdrafts[db.index()].load(Relaxed)
    }

    /// Keeps an overdraft from falling below `bytes` until it ends, even if the nodes that have granted it fail. Does nothing if it has ended
    /// since [`Quotas::kept_overdraft`] returned `former_bytes`.
    pub fn keep_overdraft(&self, db: DbId, former_bytes: u64, bytes: u64) {
        _ = self.kept_overdrafts[db.index()].compare_exchange(former_bytes, bytes, Relaxed, Relaxed);
    }

    /// What [`Quotas::keep_overdraft`] has kept; 0 once the overdraft has ended.
    pub fn kept_overdraft(&self, db: DbId) -> u64 {
        self.kept_overdrafts[db.index()].load(Relaxed)
    }

    fn end_overdraft(&self, db: DbId) {
        for overdrafts in [&self.own_overdrafts, &self.other_overdrafts, &self.kept_overdrafts] {
            overdrafts[db.index()].store(0, Relaxed);
        }
    }

    /// The overdraft of a database that workers have earned on all nodes.
    pub fn overdraft(&self, db: DbId) -> u64 {
        self.of_database(db).map_or(0, |quota| quota.overdraft_bytes)
    }

    /// Records the overdrafts of the other nodes, and ends all overdrafts of a database that is no longer nearly full.
    pub fn review_overdrafts(&self, db: DbId, used_bytes: u64, other_bytes: u64) {
        let is_needed = self.of_database(db).is_some_and(|quota| nearly_full_bytes(quota.limit) < used_bytes);
        if is_needed {
            self.other_overdrafts[db.index()].store(other_bytes, Relaxed);
        } else {
            self.end_overdraft(db);
        }
    }

    /// Applies changes of the catalog. Returns the users whose quotas have changed.
    pub(crate) fn enforce<'c>(&self, changes: &'c Changes) -> Vec<&'c [u8]> {
        let mut users = Vec::new();
        for (row, value) in changes {
            let Some((kind, name)) = QuotaKind::of_row(row) else { continue };
            let evicting = value.as_deref().and_then(|value| value.strip_suffix(EVICT_SUFFIX));
            match evicting.or(value.as_deref()).and_then(parse_u64) {
                Some(limit) => self.set(kind, name, limit, evicting.is_some()),
                None => self.remove(kind, name),
            }
            users.extend(QuotaKind::OF_USER.contains(&kind).then_some(name));
        }
        users
    }

    fn set(&self, kind: QuotaKind, name: &[u8], limit: u64, evicts: bool) {
        let mut named = self.kinds[kind as usize].write();
        let is_new = !named.contains_key(name);
        let new = || Quota { kind, name: name.to_vec(), limit: 0.into(), used: 0.into(), refused_count: 0.into() };
        let quota = named.entry(name.to_vec()).or_insert_with(|| Arc::new(new()));
        quota.limit.store(limit, Relaxed);
        if let Some(db) = quota.database() {
            self.database_limits[db.index()].store(limit, Relaxed);
            self.end_overdraft(db);
            self.evicting_bits.store(self.evicting_bits() & !(1 << db.0) | u16::from(evicts) << db.0, Relaxed);
            self.database_bits.fetch_or(1 << db.0, Relaxed);
            DATABASE_QUOTA_COUNT.fetch_add(usize::from(is_new), Relaxed);
        }
    }

    fn remove(&self, kind: QuotaKind, name: &[u8]) {
        if let Some(db) = self.kinds[kind as usize].write().remove(name).and_then(|quota| quota.database()) {
            self.database_bits.fetch_and(!(1 << db.0), Relaxed);
            self.evicting_bits.fetch_and(!(1 << db.0), Relaxed);
            DATABASE_QUOTA_COUNT.fetch_sub(1, Relaxed);
        }
    }
}
