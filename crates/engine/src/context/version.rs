//! The version of Redis that the server reports.

use crate::context::host::Host;

/// The values of `redis-version`.
pub const REDIS_VERSIONS: [&str; 3] = ["7.2.4", REDIS_VERSION, "8.8.0"];

/// The default among them.
pub const REDIS_VERSION: &str = "7.4.0";

/// The version of Redis that clients see. Many clients choose their commands by it.
pub fn redis_version(host: &dyn Host) -> &'static str {
    let chosen = host.setting("redis-version");
    REDIS_VERSIONS.into_iter().find(|version| Some(*version) == chosen.as_deref()).unwrap_or(REDIS_VERSION)
}
