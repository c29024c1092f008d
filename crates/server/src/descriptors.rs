//! Limits the number of clients to the file descriptors that the system allows. Further clients receive an error, and
//! the journal can always open its next segment.

use config::{SettingId, Settings};

/// Descriptors for everything but clients: segments, listeners, other nodes, the admin port, checkpoints and the runtime.
const RESERVED_MAX: u64 = journal::SEGMENTS_OPEN_MAX as u64 + net::port::PENDING_HANDSHAKES_MAX as u64 + 64;

/// How many clients `descriptors` allow. If there are few, the journal gets half of them.
fn clients_possible(descriptors: u64) -> u64 {
    descriptors - RESERVED_MAX.min(descriptors / 2)
}

fn reserve_for(clients: u64) -> u64 {
    clients_possible(env::take_descriptors(clients + RESERVED_MAX))
}

/// Asks the system for the descriptors that `maxclients` needs. If it allows fewer, lowers `maxclients`, and refuses to
/// raise it beyond that later.
pub fn limit_clients(settings: &Settings) {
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
        assert_eq!(clients_possible(10_384), 10_000);
        assert_eq!(clients_possible(1024), 640);
        assert_eq!(clients_possible(64), 32);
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
