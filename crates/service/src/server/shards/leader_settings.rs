//! The leader's values of the node settings that decide whether a request is admitted.
//!
//! Without the feature `failover`, a follower forwards the requests for a whole database, so the leader's values apply. They must still
//! apply when the follower serves these requests itself.
//!
//! ```text
//! question   the name of a setting        answer   its value
//! ```

use super::databases::Topic;
use crate::Server;
use base::DbId;
use base::number::parse_u64;
use config::SettingId;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// No other setting is sent to another node.
const SETTINGS: [SettingId; 3] =
    [SettingId::of("client-query-buffer-limit"), SettingId::of("hustdb-allow"), SettingId::of("proto-max-bulk-len")];
/// An answer admits requests for this long.
const AGE_MAX: Duration = Duration::from_secs(1);
/// Longest wait for one answer. A leader that hangs may have a successor by then.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(1);
/// The attempts outlast an election.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The pause after an attempt has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The last answer for each of [`SETTINGS`], and when it was asked for.
#[derive(Default)]
struct LeaderSettings(Mutex<[Option<(String, Instant)>; SETTINGS.len()]>);

impl Server {
    /// Whether the requests for a database follow [`Server::leader_setting`] instead of this node's value.
    #[inline]
    pub fn follows_leader_settings(&self, db: DbId) -> bool {
        self.must_forward() && self.has_failover() && !self.is_routed(db)
    }

    /// A setting of the leader of a whole database. Returns `None` if no leader answers.
    ///
    /// # Cost
    /// A round trip, unless the last answer is recent and `admits` the request.
    ///
    /// # Panics
    /// If leaders do not send this setting.
    pub async fn leader_setting(&self, db: DbId, id: SettingId, admits: impl Fn(&str) -> bool) -> Option<String> {
        let index = SETTINGS.iter().position(|known| *known == id).expect("leaders send this setting");
        let answers = &self.process.extension(LeaderSettings::default).0;
        let last = answers.lock()[index].clone();
        if let Some((value, _)) = last.filter(|(value, asked_at)| admits(value) && asked_at.elapsed() < AGE_MAX) {
            return Some(value);
        }
        let begun = Instant::now();
        while begun.elapsed() < WAIT_MAX {
            let asked_at = Instant::now();
            let asked = self.ask_leader(db, Topic::Setting, id.row().name.as_bytes());
            if let Ok(Ok(answer)) = timeout(ATTEMPT_TIME_MAX, asked).await {
                let value = String::from_utf8_lossy(&answer).into_owned();
                answers.lock()[index] = Some((value.clone(), asked_at));
                return Some(value);
            }
            sleep(RETRY_INTERVAL).await;
        }
        None
    }

    /// As [`Server::leader_setting`], for a limit in bytes, and a request of `needed_bytes`. Returns 0 if no leader answers.
    pub async fn leader_limit(&self, db: DbId, id: SettingId, needed_bytes: u64) -> usize {
        let bytes_of = |value: &str| parse_u64(value.as_bytes()).unwrap_or(0);
        let value = self.leader_setting(db, id, |value| needed_bytes <= bytes_of(value)).await;
        value.map_or(0, |value| usize::try_from(bytes_of(&value)).unwrap_or(usize::MAX))
    }

    /// Answers the question of [`Server::leader_setting`].
    pub fn answer_setting(&self, name: &[u8]) -> Option<Vec<u8>> {
        let id = SETTINGS.into_iter().find(|id| id.row().name.as_bytes() == name)?;
        Some(self.settings.text(id).into_bytes())
    }
}
