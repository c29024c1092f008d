//! The settings that choose which Redis release Larder resembles, and the defaults of its newer commands.

use super::cluster::CLUSTER;
use crate::Group::{Network, Storage};
use crate::Reload::{Live, Shared};
use crate::Setting;
use crate::choices::{JSON_DIALECTS, RDB_VERSIONS, REDIS_VERSIONS, REPLICA_MODULES};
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
        name: "dump-rdb-version",
        kind: Kind::Choice(RDB_VERSIONS),
        default: "auto",
        reload: Live,
        summary: "Newest RDB version of those who read DUMP, SYNC and PSYNC, unless they announce it: 10 for Redis 7.0, 11 for 7.2 and Valkey 8, 12 for Redis 7.4, 14 for 8.8, 80 for Valkey 9. With `auto`, expiring hash fields suit Valkey in DUMP, and Redis 7.4 in SYNC",
        ..DATA
    },
    Setting {
        name: "replica-modules",
        kind: Kind::Choice(REPLICA_MODULES),
        default: "none",
        reload: Live,
        summary: "Modules of the Redis replicas of this server. They get JSON documents and Bloom filters only if they have these",
        ..DATA
    },
    Setting {
        name: "repl-backlog-size",
        kind: Kind::Bytes { min: 1, max: i64::MAX },
        default: "10mb",
        reload: Live,
        summary: "Recent commands that are kept for Redis replicas, so that one that reconnects needs no full sync",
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
        name: "search-default-dialect",
        kind: Kind::Integer { min: 1, max: 4 },
        default: "1",
        summary: "Dialect of a query that names none",
        ..DATA
    },
    Setting {
        name: "search-max-search-results",
        kind: Kind::Integer { min: 1, max: i64::MAX },
        default: "1000000",
        summary: "Most results up to the end of a page of FT.SEARCH, and most neighbours in KNN",
        ..DATA
    },
    Setting {
        name: "search-timeout",
        kind: Kind::Integer { min: 0, max: i64::MAX },
        default: "10000",
        summary: "Milliseconds after which a search fails, unless it has a TIMEOUT; 0 is no limit",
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
