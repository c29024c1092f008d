//! Divides the file descriptors that the system allows among the clients and the journals of all replicas. Further
//! clients receive an error, so every journal can always open its next segment.

use config::{SettingId, Settings};
use node::disk_reserve;
use service::Server;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Segments that a journal keeps open for reading, if descriptors are plentiful and if they are scarce.
const SEGMENTS_MAX: u64 = journal::SEGMENTS_OPEN_MAX as u64;
const SEGMENTS_MIN: u64 = 4;
/// Key files that the process keeps open, if descriptors are plentiful.
const KEY_FILES_MAX: u64 = 4096;
/// Descriptors for listeners, other nodes, the admin port, checkpoints and the runtime.
const PROCESS_COUNT: u64 = net::port::PENDING_HANDSHAKES_MAX as u64 + 64;
/// Descriptors of each further replica, without its open segments: its other files, and connections to its peers.
const REPLICA_COUNT: u64 = 24;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of replicas of shards other than 0. Like the open file limit, it belongs to the process.
static OTHER_REPLICAS: AtomicU64 = AtomicU64::new(0);

/// How many clients `descriptors` allow, with `others` further replicas. If there are few, clients get half of them.
fn clients_possible(descriptors: u64, others: u64) -> u64 {
    descriptors - (PROCESS_COUNT + SEGMENTS_MAX + others * (REPLICA_COUNT + SEGMENTS_MIN)).min(descriptors / 2)
}

/// How many segments each journal may keep open.
fn segments_possible(descriptors: u64, clients: u64, others: u64) -> u64 {
    (left_for_files(descriptors, clients, others) / (others + 1)).clamp(SEGMENTS_MIN, SEGMENTS_MAX)
}

/// How many key files the process may keep open. They get what the segments leave.
fn key_files_possible(descriptors: u64, clients: u64, others: u64) -> u64 {
    left_for_files(descriptors, clients, others).saturating_sub((others + 1) * SEGMENTS_MAX).min(KEY_FILES_MAX)
}

fn left_for_files(descriptors: u64, clients: u64, others: u64) -> u64 {
    let reserve_count = (descriptors / disk_reserve::DESCRIPTORS_DIVISOR).min(disk_reserve::FILE_COUNT_MAX);
    descriptors.saturating_sub(clients + PROCESS_COUNT + reserve_count + others * REPLICA_COUNT)
}

/// Asks the system for all descriptors that may be useful. Returns how many it allows.
fn take(clients: u64, others: u64) -> u64 {
    let own = PROCESS_COUNT + disk_reserve::FILE_COUNT_MAX + SEGMENTS_MAX + KEY_FILES_MAX;
    env::take_descriptors(clients + own + others * (REPLICA_COUNT + SEGMENTS_MAX))
}

fn reserve_for(clients: u64) -> u64 {
    let others = OTHER_REPLICAS.load(Ordering::Relaxed);
    clients_possible(take(clients, others), others)
}

/// Lowers `maxclients` to what the system allows.
fn fit_clients(settings: &Settings) {
    let wanted = settings.clients_max() as u64;
    let possible = reserve_for(wanted);
    if possible < wanted {
        tracing::warn!(
            "maxclients has been reduced from {wanted} to {possible}: the open file limit (`ulimit -n`) is too low"
        );
        if let Err(error) = settings.set(&[("maxclients", possible.to_string())]) {
            tracing::error!(%error, "cannot reduce maxclients");
        }
    }
}

/// Divides the descriptors again when replicas open or close, or a limit changes. Runs until the server stops.
pub async fn follow_replicas(server: Arc<Server>) {
    let initial_descriptors = env::take_descriptors(0);
    loop {
        let replicas = server.shards().other_servers();
        let others = replicas.len() as u64;
        // A limit that was lowered from outside may be raised again, but `maxclients` would stay low.
        if initial_descriptors <= env::take_descriptors(0) && OTHER_REPLICAS.swap(others, Ordering::Relaxed) < others {
            fit_clients(&server.settings);
        }
        let (descriptors, clients) = (env::take_descriptors(0), server.settings.clients_max() as u64);
        node::key_files::set_open_count_max(key_files_possible(descriptors, clients, others) as usize);
        let count = segments_possible(descriptors, clients, others);
        for replica in replicas.into_iter().chain([Arc::clone(&server)]) {
            replica.node.journal.limit_open_segments(count as usize);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Asks the system for the descriptors that `maxclients` needs. If it allows fewer, lowers `maxclients`, and refuses to
/// raise it beyond that later.
pub fn limit_clients(settings: &Settings) {
    fit_clients(settings);
    settings.on_change(SettingId::of("maxclients"), |value| {
        let wanted = value.number.max(0) as u64;
        match reserve_for(wanted) {
            possible if possible < wanted => Err(format!(
                "The operating system is not able to handle the specified number of clients, try with {possible}"
            )),
            _ => Ok(()),
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_the_journal() {
        assert_eq!(clients_possible(10_384, 0), 10_000);
        assert_eq!(clients_possible(1024, 0), 640);
        assert_eq!(clients_possible(64, 0), 32);
    }

    #[test]
    fn clients_and_the_journals_of_all_replicas_fit_the_limit() {
        for (descriptors, others) in [(1024, 0), (1024, 8), (4096, 16), (10_384, 64)] {
            let clients = clients_possible(descriptors, others);
            let segments = (others + 1) * segments_possible(descriptors, clients, others);
            assert!(
                clients + segments + PROCESS_COUNT + others * REPLICA_COUNT <= descriptors,
                "{descriptors} {others}"
            );
        }
        assert_eq!(segments_possible(65_536, 10_000, 64), SEGMENTS_MAX);
    }

    #[test]
    fn more_clients_than_the_system_allows_are_refused_and_the_limit_stays() {
        let settings = config::load(config::Inputs::default()).unwrap().settings;
        limit_clients(&settings);
        let before = settings.clients_max();
        let refused = settings.set(&[("maxclients", u32::MAX.to_string())]).expect_err("nobody has so many");
        assert!(refused.to_string().contains("try with"), "{refused}");
        assert_eq!(settings.clients_max(), before);
    }
}
