//! Derives the limits on memory outside `maxmemory`, and lists what the memory of the process is used for (ADR 0061).
//!
//! Parts that stay get a fixed fraction of the memory that `maxmemory` leaves. Requests, replies, Lua states and page reads may also
//! use what the data does not use, because they return it soon. If that is too little, values spill, and stay spilled meanwhile.
//!
//! Deliberately not here: enforcing the limits (`budget`).

use crate::Server;
use crate::memory_limit::{memory_limit, spare_bytes, usable_bytes};
use budget::{Part, Shortage};
use clients::failures::Failure;
use clients::workers::wait_aside;
use config::{ClientClass, SettingId};
use net::tasks::run_blocking;
use node::{MemoryLimit, Node};
use parking_lot::{Mutex, MutexGuard};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

const CLIENTS: SettingId = SettingId::of("maxmemory-clients");
/// The lowest `maxmemory-clients`, as in Redis.
const CLIENTS_BYTES_MIN: u64 = 128 << 10;
/// The parts that stay, and the divisor of the spare memory that is their limit.
const FIXED_PARTS: [(Part, u64); 5] =
    [(Part::Scripts, 6), (Part::Topology, 3), (Part::Routes, 16), (Part::Uploads, 4), (Part::Cursors, 6)];
const UPLOADS_BYTES_MAX: u64 = 96 << 20;
/// The part of the process's overhead that is for memory which no limit counts.
const UNCOUNTED_BYTES: u64 = 32 << 20;
/// While that memory has grown by this much, the allocator is asked to return what is free.
const RELEASED_BYTES_MIN: u64 = 4 << 20;
/// After each such growth, the workers are asked a few times, too, because more may become free when the load ends.
const WORKER_RELEASES_COUNT: u8 = 3;
/// How often the limits follow the data: normally, and while connections have much of the memory.
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(100)];
/// How long the connections may exceed their limit: any of them, and those with the reply to a write.
const EXCESS_TIMES_MAX: [Duration; 2] = [Duration::from_secs(2), Duration::from_mins(1)];

/// This part of the spill threshold stays available to the data, so that the values of other requests have room.
const KEPT_DATA_DIVISOR: u64 = 8;
/// Values spill for this much more than a request lacks, because it probably grows further.
const SPILLED_BYTES_MIN: u64 = 1 << 20;
/// How long the data keeps out of the memory for which a request has asked.
const SHORTAGE_TIME: Duration = Duration::from_secs(1);

/// Undo logs leave this part of the usable memory free, for their next step and for the rollback.
const UNDO_MARGIN_DIVISOR: u64 = 16;

/// A large allocation leaves room for this part of the data in memory.
const SPILLING_DIVISOR: u64 = 8;

/// The room for answers is measured again after a millisecond for each 4 MiB of it, within these times.
const ANSWER_ROOM_BYTES_PER_NS: u64 = 4;
const ANSWER_ROOM_TIMES_NS: [u64; 2] = [10_000_000, 1_000_000_000];

/// With this little data, a worker returns its free memory without a noticeable delay.
const SMALL_DATA_BYTES_MAX: u64 = 128 << 20;

/// The memory of the process apart from its data, before it served clients.
static STARTUP_BYTES: OnceLock<u64> = OnceLock::new();

/// One use of memory.
pub struct Usage {
    /// Its name.
    pub name: &'static str,
    /// Its size.
    pub bytes: u64,
    /// Its limit, if it has one.
    pub bytes_max: Option<u64>,
    /// The requests that the limit has refused, if they are counted.
    pub refused_count: Option<u64>,
}

fn data_bytes(server: &Server) -> u64 {
    server.shards().memory_bytes(&server.node, server.node.memory_used_bytes().0).0
}

/// The memory that one command may take in order to read pages, without claiming it.
///
/// Redis's policies page a collection only to protect the process. While all data would fit into memory, no command is refused for that.
pub(crate) fn page_read_bytes_max(server: &Server) -> u64 {
    let limit = memory_limit(&server.settings);
    let all_data_bytes = || server.shards().local_nodes(&server.node).iter().map(|node| node.data_bytes()).sum::<u64>();
    match usable_bytes() {
        _ if limit.policy == node::MemoryPolicy::Spill => spare_bytes(&server.settings),
        usable if usable == 0 || all_data_bytes() <= usable => u64::MAX,
        usable => usable.saturating_sub(limit.spill_bytes()),
    }
}

/// See [`keyspace::UndoMemory`].
///
/// This measures the process instead of giving the log a share. A share would abort transactions that fit, and a measurement covers
/// those that run at the same time.
pub(crate) fn has_room_for_undo(server: &Server, bytes: u64, capacity_bytes: u64) -> bool {
    let usable @ 1.. = usable_bytes() else { return true };
    let bytes_max = usable - usable / UNDO_MARGIN_DIVISOR + UNCOUNTED_BYTES.min(usable / 2);
    let shortage = || (env::process::anonymous_bytes() + bytes).saturating_sub(bytes_max) as usize;
    let has_room_after_spilling = || {
        budget::make_room(&shortage);
        shortage() == 0
    };
    let can_map = |bytes_max| env::process::mapped_bytes() + bytes + capacity_bytes + UNCOUNTED_BYTES <= bytes_max;
    let has_room =
        env::cgroup::mapped_bytes_max().is_none_or(can_map) && (shortage() == 0 || has_room_after_spilling());
    if !has_room {
        server
            .statistics
            .failures
            .note(Failure::Memory, "a flush or the undo log of a transaction does not fit in memory");
    }
    has_room
}

/// See [`budget::has_room_to_grow`].
fn has_room_to_grow(server: &Server, bytes: u64, capacity_bytes: u64, release_free_memory: fn(bool)) -> bool {
    let can_map = || node::process_memory::can_map(bytes.saturating_add(capacity_bytes));
    let can_map_after_release = || {
        release_free_memory(true);
        can_map()
    };
    // The data may grow by this much while it spills, because pages are made before their value is freed.
    let shortage = || node::process_memory::missing_bytes(bytes.saturating_add(data_bytes(server) / SPILLING_DIVISOR));
    let has_room = (can_map() || can_map_after_release())
        && match shortage() {
            0 => true,
            missing_bytes if data_bytes(server) < missing_bytes => false,
            _ => {
                budget::make_room(&|| shortage() as usize);
                shortage() == 0
            }
        };
    if !has_room {
        // A handler notices a refused reply only at its end, and must not keep the pages that it reads until then.
        server.shards().local_nodes(&server.node).iter().for_each(|node| node.keyspace.headroom.use_up());
    }
    has_room
}

impl Server {
    /// The memory that the answer of another node and its copies can take, if need be after spilling values. `None` if there is no limit.
    ///
    /// Every call needs this, so it is a recent measurement. It reserves nothing: an answer is checked again when it arrives.
    pub(crate) fn answer_room_bytes(&self) -> Option<usize> {
        static BYTES: AtomicU64 = AtomicU64::new(u64::MAX);
        static VALID_UNTIL_NS: AtomicU64 = AtomicU64::new(0);
        let now_ns = env::monotonic_ns();
        if VALID_UNTIL_NS.load(Relaxed) <= now_ns {
            let bytes = measure_answer_room(self).unwrap_or(u64::MAX);
            let [shortest_ns, longest_ns] = ANSWER_ROOM_TIMES_NS;
            BYTES.store(bytes, Relaxed);
            VALID_UNTIL_NS.store(now_ns + (bytes / ANSWER_ROOM_BYTES_PER_NS).clamp(shortest_ns, longest_ns), Relaxed);
        }
        Some(BYTES.load(Relaxed)).filter(|bytes| *bytes != u64::MAX).map(|bytes| bytes as usize)
    }
}

/// The result is a little less than [`has_room_to_grow`] would grant, so that an answer of that size is not refused on arrival.
#[cold]
fn measure_answer_room(server: &Server) -> Option<u64> {
    let data = data_bytes(server);
    let unspillable: u64 = server.shards().local_nodes(&server.node).iter().map(|node| node.unspillable_bytes()).sum();
    let spilled = data.saturating_sub(unspillable.max(kept_data_bytes(&memory_limit(&server.settings)))) / 4 * 3;
    let bytes = (node::process_memory::free_bytes()? + spilled).saturating_sub((data - spilled) / SPILLING_DIVISOR);
    Some(bytes / 32 * 31)
}

/// The uses of the process's anonymous memory. The last one is the remainder.
pub fn parts(server: &Server) -> Vec<Usage> {
    let usage = |name, bytes, bytes_max: u64, refused_count| Usage {
        name,
        bytes,
        bytes_max: Some(bytes_max).filter(|bytes| (1..1 << 56).contains(bytes)),
        refused_count,
    };
    let (pool, clients_bytes) = (server.clients.memory(), server.clients.totals().memory_bytes);
    let mut parts = vec![
        usage("data", data_bytes(server), memory_limit(&server.settings).used_bytes_max(), None),
        usage("clients", clients_bytes.max(pool.bytes()) as u64, pool.bytes_max() as u64, Some(pool.refused_count())),
    ];
    parts.extend(Part::ALL.map(|part| {
        let refused_count = matches!(part, Part::Scripts | Part::Topology).then(|| part.refused_count());
        usage(part.name(), part.bytes() as u64, part.bytes_max() as u64, refused_count)
    }));
    parts.push(usage("startup", STARTUP_BYTES.get().copied().unwrap_or(0), 0, None));
    let known_bytes = parts.iter().map(|part| part.bytes).sum();
    parts.push(usage("other", env::process::anonymous_bytes().saturating_sub(known_bytes), 0, None));
    parts
}

/// The memory that no limit counts: free memory of the allocator, small buffers, stacks.
fn uncounted_bytes(server: &Server) -> u64 {
    let counted = server.clients.memory().bytes() + Part::ALL.iter().map(|part| part.bytes()).sum::<usize>();
    env::process::anonymous_bytes().saturating_sub(data_bytes(server) + counted as u64)
}

/// What the limits depend on, apart from the present counters.
#[derive(Default)]
struct Ledger {
    /// An estimate of the process's anonymous memory that belongs to no reservation.
    unreserved_bytes: u64,
    /// The size to which the data must shrink for a request that found no room, and until when.
    shortage: Option<(u64, Instant)>,
}

impl Ledger {
    fn of(server: &Server) -> MutexGuard<'_, Ledger> {
        server.process.extension(Mutex::<Ledger>::default).lock()
    }

    /// A reservation takes memory only when it is used, so subtracting it would hide what the allocator keeps of spilled values.
    /// The estimate therefore changes only as far as the measurement requires.
    fn measure(&mut self, reserved_bytes: u64) {
        let bytes = env::process::anonymous_bytes();
        self.unreserved_bytes = self.unreserved_bytes.clamp(bytes.saturating_sub(reserved_bytes), bytes);
    }
}

/// The memory of requests, replies, Lua states and page reads, to which the data yields.
fn borrowed_bytes(server: &Server) -> u64 {
    (server.clients.memory().bytes() + Part::Lua.bytes() + Part::Pages.bytes()) as u64
}

/// Whether spilling makes room. Under `ulimit -d`, freed memory counts as long as its neighbours are in use.
fn can_make_room() -> bool {
    static CAN: LazyLock<bool> = LazyLock::new(|| env::cgroup::mapped_bytes_max().is_none());
    *CAN
}

/// The memory that stays available to the data, whatever requests need.
fn kept_data_bytes(limit: &MemoryLimit) -> u64 {
    if can_make_room() { limit.spill_bytes() / KEPT_DATA_DIVISOR } else { u64::MAX }
}

/// Has the values of all replicas spill early while requests have their memory.
fn set_spill_targets(server: &Server, limit: &MemoryLimit, ledger: &Ledger) {
    // With the last eighth, values begin to spill before a growing request has to wait for that.
    let left_bytes = usable_bytes().saturating_sub(borrowed_bytes(server) / 3 * 4) / 8 * 7;
    let shortage = ledger.shortage.filter(|(_, until)| Instant::now() < *until);
    let target = shortage.map_or(left_bytes, |(bytes, _)| bytes.min(left_bytes)).max(kept_data_bytes(limit));
    let data = data_bytes(server);
    for node in server.shards().local_nodes(&server.node) {
        // Each replica may grow into what is free.
        let own_target = share_of(&node, target.min(data), data).saturating_add(target.saturating_sub(data));
        node.set_spill_target((target < limit.spill_bytes()).then_some(own_target));
    }
}

/// The part of `bytes` that corresponds to a replica's part of `data_bytes`.
fn share_of(node: &Node, bytes: u64, data_bytes: u64) -> u64 {
    (u128::from(bytes) * u128::from(node.memory_used_bytes().0) / u128::from(data_bytes.max(1))) as u64
}

/// Derives all limits from the memory of the process.
fn set_limits(server: &Server) {
    let settings = &server.settings;
    let pool = server.clients.memory();
    let limit = memory_limit(settings);
    let spare = spare_bytes(settings);
    let mut fixed_bytes = 0;
    for (part, divisor) in FIXED_PARTS {
        let bytes_max = if part == Part::Uploads { UPLOADS_BYTES_MAX } else { u64::MAX };
        part.set_bytes_max((spare / divisor).min(bytes_max) as usize);
        fixed_bytes += part.bytes() as u64;
    }
    let data = data_bytes(server);
    // The lock also keeps the limits of an older measurement from replacing those of a newer one.
    let mut ledger = Ledger::of(server);
    let reserved_bytes = (pool.bytes() + Part::Pages.bytes()) as u64;
    ledger.measure(reserved_bytes);
    set_spill_targets(server, &limit, &ledger);
    // The last quarter is for fragmentation, and for the data that arrives until the next call.
    let free_beside = |bytes: u64| usable_bytes().saturating_sub(fixed_bytes + bytes) / 4 * 3;
    let limit_of = |own_bytes: usize| {
        let counted = data + borrowed_bytes(server).saturating_sub(own_bytes as u64);
        let measured = (ledger.unreserved_bytes + reserved_bytes).saturating_sub(own_bytes as u64);
        let measured_free = (usable_bytes() + UNCOUNTED_BYTES).saturating_sub(measured) / 8 * 7;
        free_beside(counted).min(measured_free).max(spare / 4)
    };
    for part in [Part::Lua, Part::Pages] {
        part.set_bytes_max(limit_of(part.bytes()) as usize);
    }
    budget::set_reachable_bytes(free_beside(data.min(kept_data_bytes(&limit))) as usize);
    let configured = match (settings.number(CLIENTS), limit.bytes_max) {
        (bytes @ 1.., _) => Some(bytes.unsigned_abs()),
        (percent @ ..=-1, data_bytes_max @ 1..) => Some(data_bytes_max / 100 * percent.unsigned_abs()),
        _ => None,
    };
    let bytes_max = configured.unwrap_or_else(|| limit_of(pool.bytes()));
    let reply_bytes_max = Some(settings.output_limit(ClientClass::Normal).hard_bytes).filter(|bytes| *bytes != 0);
    pool.set_elastic(configured.is_none());
    pool.set_limits(bytes_max.max(CLIENTS_BYTES_MIN) as usize, reply_bytes_max.unwrap_or(u64::MAX) as usize);
}

/// Spills values until the limits allow a request. The caller may hold the locks of partitions.
fn make_room(server: &Server, shortage: Shortage<'_>, release_free_memory: fn(bool)) {
    let mut has_spilled = true;
    set_limits(server);
    // This may spill all values: the allocator returns the memory of small ones only when their neighbours are gone, too.
    while let missing_bytes @ 1.. = shortage() as u64
        && let data @ SPILLED_BYTES_MIN.. = data_bytes(server)
        && can_make_room()
    {
        let wanted_bytes = (missing_bytes / 3 * 4 + SPILLED_BYTES_MIN).max(data / 32).min(data);
        // The data must not grow back before the request has its memory. The periodic check also spills what this thread cannot.
        Ledger::of(server).shortage = Some((data - wanted_bytes, Instant::now() + SHORTAGE_TIME));
        if !has_spilled {
            return set_limits(server);
        }
        wait_aside(&mut || has_spilled = wanted_bytes / 4 < spill(server, wanted_bytes, release_free_memory));
        set_limits(server);
    }
}

/// Spills about `bytes`, from each replica in proportion to its size, and returns free memory to the system. Returns the bytes spilled.
fn spill(server: &Server, bytes: u64, release_free_memory: fn(bool)) -> u64 {
    let bytes_before = env::process::anonymous_bytes();
    let unreserved_before = Ledger::of(server).unreserved_bytes;
    let data = data_bytes(server);
    let nodes = server.shards().local_nodes(&server.node);
    let spilled_bytes = nodes.iter().map(|node| node.spill_unlocked(share_of(node, bytes, data))).sum();
    release_free_memory(true);
    let returned_bytes = bytes_before.saturating_sub(env::process::anonymous_bytes());
    let mut ledger = Ledger::of(server);
    ledger.unreserved_bytes = ledger.unreserved_bytes.min(unreserved_before.saturating_sub(returned_bytes));
    spilled_bytes
}

/// Sets the limits now, and when a setting changes them.
pub(crate) fn follow_settings(server: &Arc<Server>) {
    set_limits(server);
    for id in [CLIENTS, SettingId::of("maxmemory"), SettingId::of("client-output-buffer-limit")] {
        let weak = Arc::downgrade(server);
        server.settings.on_change(id, move |_| {
            if let Some(server) = weak.upgrade() {
                set_limits(&server);
                server.clients.memory().enforce(true);
            }
            Ok(())
        });
    }
}

/// Decides when the allocator is asked to return its free memory, by the growth of [`uncounted_bytes`].
struct FreeMemory {
    /// Their minimum since the start of the process.
    lowest_bytes: u64,
    /// Their minimum since the last growth.
    recent_bytes: u64,
    worker_releases_count: u8,
}

impl FreeMemory {
    fn new() -> FreeMemory {
        FreeMemory { lowest_bytes: u64::MAX, recent_bytes: u64::MAX, worker_releases_count: 0 }
    }

    async fn release(&mut self, server: &Server, release_free_memory: fn(bool)) {
        let (data, mut uncounted) = (data_bytes(server), uncounted_bytes(server));
        let exceeds = |bytes| RELEASED_BYTES_MIN.max(data / 16) < uncounted.saturating_sub(bytes);
        if exceeds(self.recent_bytes) {
            (self.recent_bytes, self.worker_releases_count) = (u64::MAX, WORKER_RELEASES_COUNT);
        }
        let is_scarce = UNCOUNTED_BYTES.max(usable_bytes() / 8) < uncounted;
        let includes_workers = is_scarce || (0 < self.worker_releases_count && data < SMALL_DATA_BYTES_MAX);
        self.worker_releases_count = self.worker_releases_count.saturating_sub(1);
        // This does not end after some attempts: the memory of a huge value becomes free only at the end of its removal.
        if includes_workers || exceeds(self.lowest_bytes) {
            run_blocking(move || release_free_memory(includes_workers)).await;
            uncounted = uncounted_bytes(server);
        }
        self.lowest_bytes = self.lowest_bytes.min(uncounted);
        self.recent_bytes = self.recent_bytes.min(uncounted);
    }
}

/// Adjusts the limits to the size of the data, and reports refusals to the health checks. Runs until the server stops.
pub async fn follow_data(server: Arc<Server>, release_free_memory: fn(bool)) {
    STARTUP_BYTES.get_or_init(|| env::process::anonymous_bytes().saturating_sub(data_bytes(&server)));
    let weak = Arc::downgrade(&server);
    budget::on_shortage(move |shortage| {
        if let Some(server) = weak.upgrade() {
            make_room(&server, shortage, release_free_memory);
        }
    });
    let weak = Arc::downgrade(&server);
    budget::on_large_allocation(move |bytes, capacity_bytes| {
        weak.upgrade()
            .is_none_or(|server| has_room_to_grow(&server, bytes as u64, capacity_bytes as u64, release_free_memory))
    });
    let (pool, mut within_limit_at, mut reported) = (server.clients.memory(), Instant::now(), [0; 3]);
    let mut free_memory = FreeMemory::new();
    loop {
        free_memory.release(&server, release_free_memory).await;
        set_limits(&server);
        pool.spill_for(0);
        search::Cursors::of_process().close_idle(server.node.moment().now);
        // Buffers yield to connections, because their limit falls.
        let used_bytes = (env::process::anonymous_bytes() as usize).saturating_sub(pool.bytes());
        server.clients.limit_by_memory(env::cgroup::memory_bytes_max() as usize, used_bytes);
        if pool.bytes() <= pool.bytes_max() {
            within_limit_at = Instant::now();
        } else if EXCESS_TIMES_MAX[0] < within_limit_at.elapsed() {
            pool.enforce(within_limit_at.elapsed() < EXCESS_TIMES_MAX[1]);
        }
        let counts = [
            (pool.refused_count() + pool.evicted_count(), "maxmemory-clients is reached"),
            (Part::Scripts.refused_count(), "the script cache is full"),
            (Part::Topology.refused_count(), "the memory for the AMQP topology is full"),
        ];
        for ((count, reason), reported) in counts.into_iter().zip(&mut reported) {
            if std::mem::replace(reported, count) < count {
                server.statistics.failures.note(Failure::Memory, reason);
            }
        }
        let is_busy = pool.bytes_max() / 4 < borrowed_bytes(&server) as usize
            || server.clients.count_max(usize::MAX) / 4 < server.clients.count();
        tokio::time::sleep(INTERVALS[usize::from(is_busy)]).await;
    }
}
