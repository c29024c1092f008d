//! The settings that choose which Redis release Larder resembles, and the defaults of its newer commands.

use super::cluster::CLUSTER;
use crate::Group::{Network, Storage};
use crate::Reload::Shared;
use crate::Setting;
use crate::choices::{JSON_DIALECTS, REDIS_VERSIONS};
use crate::kind::Kind;

const DATA: Setting = Setting { group: Storage, reload: Shared, ..CLUSTER };

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "redis-version",
        kind: Kind::Choice(REDIS_VERSIONS),
        default: "7.4.0",
        group: Network,
        summary: "Redis version in INFO, HELLO and scripts, by which libraries choose their commands. With 7.2.4, HELLO names the server `larder`; otherwise `redis`",
        ..DATA
    },
    Setting {
        name: "json-dialect",
        kind: Kind::Choice(JSON_DIALECTS),
        default: "larder",
        summary: "Results of JSON commands where Redis 8.8 differs from RFC 9535 or from Larder, as for an emptied document",
        ..DATA
    },
    Setting {
        name: "stream-idmp-duration",
        kind: Kind::Integer { min: 1, max: 86_400 },
        default: "100",
        summary: "Seconds for which a stream recognizes a message of an idempotent producer. A stream takes the value with its first such message",
        ..DATA
    },
    Setting {
        name: "stream-idmp-maxsize",
        kind: Kind::Integer { min: 1, max: 10_000 },
        default: "100",
        summary: "Maximum number of messages of one idempotent producer that a stream recognizes",
        ..DATA
    },
];
