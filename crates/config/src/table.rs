//! The settings that have an effect: one row each, in the order of help and documentation.
//!
//! Parameters that exist only for Redis clients are in `compat.rs`, and the settings of a cluster in `table/cluster.rs`.
//!
//! To add a setting, add a row. If the running server reads it often, add a reader to `readers.rs`.

use self::cluster::CLUSTER;
use crate::Effect::{Real, Secret};
use crate::Group::{Memory, Network, Observability, Security, Storage};
use crate::Reload::{Live, Protected, Shared, Start};
use crate::choices::{
    CATCH_LIMITS, CHANNEL_DEFAULTS, LOG_FORMATS, LOG_LEVELS, POLICIES, RDB_VERSION_CHECKS, SYNC, TLS_AUTH_CLIENTS,
};
use crate::kind::Kind;
use crate::{Setting, special};

mod amqp;
mod cluster;
mod health;
mod kalavara;
mod pages;
mod redis;
mod replica;
mod s3;
mod site;

const INT_MAX: i64 = i32::MAX as i64;
const PORT_MAX: i64 = u16::MAX as i64;

/// What the settings of users and TLS have in common.
const SECURITY: Setting = Setting { group: Security, ..CLUSTER };

/// What the limits on memory have in common.
const MEMORY: Setting = Setting { also: &[], reload: Live, effect: Real, group: Memory, ..CLUSTER };

/// What the settings of archiving and scheduled backups have in common.
const BACKUP: Setting = Setting { kind: Kind::Text, reload: Start, group: Storage, ..CLUSTER };

/// What the thresholds and limits of monitoring have in common.
const MONITORING: Setting = Setting {
    name: "",
    also: &[],
    kind: Kind::Integer { min: 0, max: i64::MAX },
    default: "",
    reload: Live,
    effect: Real,
    group: Observability,
    summary: "",
};

/// Every setting that has an effect.
pub static SETTINGS: &[Setting] = &{
    const PARTS: [&[Setting]; 9] = [
        NODE_SETTINGS,
        amqp::SETTINGS,
        pages::SETTINGS,
        redis::SETTINGS,
        health::SETTINGS,
        s3::SETTINGS,
        kalavara::SETTINGS,
        replica::SETTINGS,
        cluster::SETTINGS,
    ];
    let mut all = [CLUSTER; row_count(&PARTS)];
    let (mut part, mut start) = (0, 0);
    while part < PARTS.len() {
        all.split_at_mut(start).1.split_at_mut(PARTS[part].len()).0.copy_from_slice(PARTS[part]);
        (part, start) = (part + 1, start + PARTS[part].len());
    }
    all
};

const fn row_count(parts: &[&[Setting]]) -> usize {
    match parts {
        [] => 0,
        [first, rest @ ..] => first.len() + row_count(rest),
    }
}

const NODE_SETTINGS: &[Setting] = &[
    Setting {
        name: "bind",
        also: &[],
        kind: Kind::Words(special::bind),
        default: "127.0.0.1",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Addresses to listen on: IP addresses, `localhost`, or `*` for every interface",
    },
    Setting {
        name: "port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "6379",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the Redis protocol (RESP); 0 disables it",
    },
    Setting {
        name: "tls-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the Redis protocol over TLS, on the same addresses; 0 disables it",
    },
    Setting {
        name: "io-threads",
        also: &[],
        kind: Kind::Integer { min: 0, max: 256 },
        default: "0",
        reload: Start,
        effect: Real,
        group: Network,
        summary: "Number of worker threads, which serve connections and run commands; 0 starts one for each available core",
    },
    Setting {
        name: "unixsocket",
        kind: Kind::File,
        group: Network,
        summary: "Path of a Unix socket for the Redis protocol; empty disables it",
        ..SECURITY
    },
    Setting {
        name: "unixsocketperm",
        kind: Kind::Words(special::file_mode),
        default: "0",
        group: Network,
        summary: "Permissions of the Unix socket, in octal, such as 770; with 0, only the server's user may connect",
        ..SECURITY
    },
    Setting {
        name: "http-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "8080",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the HTTP API and the console; 0 disables it, and is the default if `port` is 0 and a TLS port or `unixsocket` is set",
    },
    Setting {
        name: "http-tls-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for HTTPS, with the same certificate and client authentication as `tls-port`; 0 disables it",
    },
    Setting {
        name: "http-cors-origins",
        also: &[],
        kind: Kind::Words(special::origins),
        default: "",
        reload: Shared,
        effect: Real,
        group: Network,
        summary: "Origins allowed to send cross-origin (CORS) requests; `*` allows all, empty allows none",
    },
    Setting {
        name: "hustdb-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port that serves only the hustdb API, which `http-port` also serves; 0 disables it",
    },
    Setting {
        name: "hustdb-allow",
        also: &[],
        kind: Kind::Words(special::addresses),
        default: "",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "IP addresses allowed to use the hustdb and hustcache APIs; other connections are closed. Empty allows all",
    },
    Setting {
        name: "hustdb-binlog-interval",
        also: &[],
        kind: Kind::Integer { min: 1, max: 86_400 },
        default: "20",
        reload: Shared,
        effect: Real,
        group: Network,
        summary: "Seconds between attempts to deliver the writes in the hustdb binlog",
    },
    Setting {
        name: "hustdb-binlog-timeout",
        also: &[],
        kind: Kind::Integer { min: 1, max: u32::MAX as i64 },
        default: "950400",
        reload: Shared,
        effect: Real,
        group: Network,
        summary: "Seconds after which an undelivered write in the hustdb binlog is discarded",
    },
    Setting {
        name: "hustdb-binlog-hosts",
        also: &[],
        kind: Kind::Words(special::sockets),
        default: "",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Servers, as `address:port`, to which the hustdb binlog may deliver writes. Empty allows all, but `hustdb-binlog-auth` is then never sent",
    },
    Setting {
        name: "hustdb-binlog-auth",
        also: &[],
        kind: Kind::Text,
        default: "",
        reload: Live,
        effect: Secret,
        group: Network,
        summary: "Credentials, as `user:password`, for the servers in `hustdb-binlog-hosts`; empty sends no credentials",
    },
    Setting {
        name: "hustdb-ha-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the hustdb HA API (usually 8082); 0 disables it",
    },
    Setting {
        name: "hustdb-ha-table",
        also: &[],
        kind: Kind::Text,
        default: "",
        reload: Start,
        effect: Real,
        group: Network,
        summary: "File with the hustdb HA table, which assigns data to pairs of servers; empty for a single server or a cluster",
    },
    Setting {
        name: "hustdb-ha-address",
        also: &[],
        kind: Kind::Text,
        default: "",
        reload: Start,
        effect: Real,
        group: Network,
        summary: "This server's `address:port` in `hustdb-ha-table`; empty for a server that only forwards requests",
    },
    Setting {
        name: "hustdb-ha-key",
        also: &[],
        kind: Kind::Text,
        default: "",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "File with the RSA public key that authenticates `set_table` requests of the hustdb HA API",
    },
    Setting {
        name: "hustcache-maxmemory",
        kind: Kind::Bytes { min: 0, max: i64::MAX },
        default: "64mb",
        summary: "Memory limit for hustcache, whose values are not persisted; 0 disables hustcache",
        ..MEMORY
    },
    Setting {
        name: "json-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the JSON store API; 0 disables it",
    },
    Setting {
        name: "gearman-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for gearman clients and workers (usually 4730), without authentication; 0 disables it",
    },
    Setting {
        name: "amqp-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for AMQP 0-9-1 (RabbitMQ) clients (usually 5672); 0 disables it",
    },
    Setting {
        name: "amqp-tls-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for AMQP over TLS (usually 5671), with the certificate of `tls-port`; 0 disables it",
    },
    Setting {
        name: "amqp-http-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the RabbitMQ management API (usually 15672); 0 disables it",
    },
    Setting {
        name: "hustmq-ha-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the hustmq HA API; 0 disables it",
    },
    Setting {
        name: "hustmq-ha-timeout",
        also: &[],
        kind: Kind::Integer { min: 1, max: 86_400 },
        default: "180",
        reload: Shared,
        effect: Real,
        group: Network,
        summary: "Timeout in seconds for `evget`, `evsub`, `do_get` and `do_post` of the hustmq HA API",
    },
    Setting {
        name: "minikeyvalue-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP port for the minikeyvalue master API (usually 3000); 0 disables it",
    },
    Setting {
        name: "minikeyvalue-volume-ports",
        also: &[],
        kind: Kind::Words(special::ports),
        default: "",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "TCP ports to which the minikeyvalue master redirects reads, such as `3001-3005`; if empty, the master returns values itself",
    },
    Setting {
        name: "maxclients",
        also: &[],
        kind: Kind::Integer { min: 1, max: u32::MAX as i64 },
        default: "10000",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Maximum number of concurrent connections; further connections receive an error and are closed",
    },
    Setting {
        name: "timeout",
        also: &[],
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "0",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Seconds after which an idle connection is closed; 0 disables the timeout",
    },
    Setting {
        name: "tcp-keepalive",
        also: &[],
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "300",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Seconds between TCP keepalive probes on new connections; 0 disables them",
    },
    Setting {
        name: "drain-timeout",
        also: &[],
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "5",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Seconds for which a stopping server finishes the requests that it has begun",
    },
    Setting {
        name: "proto-max-bulk-len",
        also: &[],
        kind: Kind::Bytes { min: 1 << 20, max: i64::MAX },
        default: "512mb",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Maximum size of a single command argument",
    },
    Setting {
        name: "client-query-buffer-limit",
        also: &[],
        kind: Kind::Bytes { min: 1 << 20, max: i64::MAX },
        default: "1gb",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Maximum size of the commands that a connection has sent and that have not run yet",
    },
    Setting {
        name: "client-output-buffer-limit",
        also: &[],
        kind: Kind::Words(special::output_limits),
        default: "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Output buffer limits at which a client is disconnected. For each client class: hard limit in bytes, soft limit in bytes, seconds above the soft limit; 0 means no limit",
    },
    Setting {
        name: "notify-keyspace-events",
        also: &[],
        kind: Kind::Words(special::notify_events),
        default: "",
        reload: Shared,
        effect: Real,
        group: Network,
        summary: "Classes of keyspace notifications to publish, with the same letters as in Redis; empty disables them",
    },
    Setting {
        name: "tracking-table-max-keys",
        also: &[],
        kind: Kind::Integer { min: 0, max: i64::MAX },
        default: "1000000",
        reload: Live,
        effect: Real,
        group: Network,
        summary: "Maximum number of keys tracked for client-side caching (CLIENT TRACKING); 0 means no limit",
    },
    Setting {
        name: "data-dir",
        also: &["dir"],
        kind: Kind::Path,
        default: "./larder-data",
        reload: Protected,
        effect: Real,
        group: Storage,
        summary: "Data directory. It is created if it does not exist, and only one process can use it at a time",
    },
    Setting {
        name: "archive",
        kind: Kind::Location,
        summary: "Backup directory or `s3://BUCKET/PREFIX` in which the journal and blob files are archived, for point-in-time recovery with `larder restore --until`; empty disables archiving",
        ..BACKUP
    },
    site::ARCHIVE_FORMAT,
    site::STANDBY_OF,
    site::RESTORE_FROM,
    Setting {
        name: "archive-interval",
        kind: Kind::Integer { min: 1, max: 86_400 },
        default: "60",
        reload: Live,
        summary: "Seconds after which new writes are archived",
        ..BACKUP
    },
    Setting {
        name: "backup-schedule",
        summary: "Cron expression, in UTC, for scheduled backups, such as `0 2 * * *`; empty disables them",
        ..BACKUP
    },
    Setting {
        name: "backup-dir",
        kind: Kind::Location,
        summary: "Directory or `s3://BUCKET/PREFIX` for scheduled backups; empty uses `archive`",
        ..BACKUP
    },
    Setting {
        name: "backup-keep",
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "7",
        reload: Shared,
        summary: "Number of backups that remain after a scheduled backup; 0 keeps all",
        ..BACKUP
    },
    Setting {
        name: "backup-keep-days",
        kind: Kind::Integer { min: 0, max: 36_500 },
        default: "0",
        reload: Shared,
        summary: "Also keep the backups that are needed to recover any time in this many past days",
        ..BACKUP
    },
    Setting {
        name: "backup-s3-endpoint",
        summary: "URL of the S3 service for `s3://` locations; empty uses `AWS_ENDPOINT_URL_S3` or `AWS_ENDPOINT_URL`",
        ..BACKUP
    },
    Setting {
        name: "backup-s3-region",
        summary: "Region for `s3://` locations; empty uses `AWS_REGION`, `AWS_DEFAULT_REGION` or `us-east-1`",
        ..BACKUP
    },
    Setting {
        name: "backup-s3-access-key",
        summary: "Access key ID for `s3://` locations; empty uses `AWS_ACCESS_KEY_ID`",
        ..BACKUP
    },
    Setting {
        name: "backup-s3-secret-key",
        effect: Secret,
        summary: "Secret of `backup-s3-access-key`; empty uses `AWS_SECRET_ACCESS_KEY`",
        ..BACKUP
    },
    Setting {
        name: "sync",
        also: &["appendfsync"],
        kind: Kind::Choice(SYNC),
        default: "everysec",
        reload: Live,
        effect: Real,
        group: Storage,
        summary: "When writes are flushed to disk (fsync): `always` before the reply, `everysec` within a second, `os` when the operating system decides",
    },
    Setting {
        name: "partitions",
        also: &[],
        kind: Kind::PowerOfTwo { max: base::ids::PARTITION_COUNT_MAX as i64 },
        default: "64",
        reload: Start,
        effect: Real,
        group: Storage,
        summary: "Number of partitions in a new data directory; an existing directory keeps its number",
    },
    Setting {
        name: "segment-bytes",
        also: &[],
        kind: Kind::Bytes { min: 1 << 20, max: 256 << 20 },
        default: "64mb",
        reload: Start,
        effect: Real,
        group: Storage,
        summary: "Size to which the journal's segment files grow, from 1mb; the default is limited to a sixteenth of the volume",
    },
    Setting {
        name: "blob-free-min",
        also: &[],
        kind: Kind::Bytes { min: 0, max: i64::MAX },
        default: "1gb",
        reload: Live,
        effect: Real,
        group: Storage,
        summary: "Minimum free disk space; blob uploads that would leave less are refused. The default is limited to an eighth of the volume",
    },
    Setting {
        name: "blob-lifecycle-day",
        also: &[],
        kind: Kind::Integer { min: 1, max: 86_400 },
        default: "86400",
        reload: Start,
        effect: Real,
        group: Storage,
        summary: "Seconds that lifecycle rules count as one day; shorten it only to test rules",
    },
    Setting {
        name: "maxmemory",
        kind: Kind::Bytes { min: 0, max: i64::MAX },
        default: "0",
        summary: "Memory limit for keys and values, or 0; in any case, values spill before the memory of the cgroup or the machine runs out",
        ..MEMORY
    },
    Setting {
        name: "maxmemory-clients",
        kind: Kind::BytesOrPercent,
        default: "0",
        summary: "Memory limit for the requests and replies of all connections, or a percentage of `maxmemory`; with 0, it follows the free memory of the process",
        ..MEMORY
    },
    Setting {
        name: "maxmemory-policy",
        kind: Kind::Choice(POLICIES),
        default: "spill",
        summary: "Policy at the memory limit: `spill` moves values to disk without data loss; the others refuse writes or evict keys",
        ..MEMORY
    },
    Setting {
        name: "maxmemory-samples",
        kind: Kind::Integer { min: 1, max: 64 },
        default: "5",
        summary: "Number of keys sampled to choose one to spill or evict; a higher number is more accurate but slower",
        ..MEMORY
    },
    Setting {
        name: "lfu-log-factor",
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "10",
        summary: "Logarithmic factor of the LFU access counter; with a higher factor, the counter grows more slowly",
        ..MEMORY
    },
    Setting {
        name: "lfu-decay-time",
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "1",
        summary: "Minutes after which the LFU counter of an idle key is decremented; 0 disables the decay",
        ..MEMORY
    },
    Setting {
        name: "lua-catch-limits",
        kind: Kind::Choice(CATCH_LIMITS),
        default: "before-write",
        reload: Shared,
        group: Storage,
        summary: "When `redis.pcall` catches a full queue, a quota, a size limit or a key of another shard, which otherwise abort the script: before the first write of its transaction, always, or never",
        ..MEMORY
    },
    Setting {
        name: "rdb-version-check",
        also: &[],
        kind: Kind::Choice(RDB_VERSION_CHECKS),
        default: "strict",
        reload: Shared,
        effect: Real,
        group: Storage,
        summary: "RDB versions that RESTORE accepts: `strict` accepts known versions, `relaxed` accepts any version if the value's type is known",
    },
    Setting {
        name: "stream-node-max-bytes",
        also: &[],
        kind: Kind::Bytes { min: 0, max: i64::MAX },
        default: "4096",
        reload: Shared,
        effect: Real,
        group: Memory,
        summary: "Maximum size of a block of stream entries; 0 means one megabyte, which is also the upper limit",
    },
    Setting {
        name: "stream-node-max-entries",
        also: &[],
        kind: Kind::Integer { min: 0, max: i64::MAX },
        default: "100",
        reload: Shared,
        effect: Real,
        group: Memory,
        summary: "Maximum number of entries in a stream block; XTRIM ~ removes whole blocks; 0 means no limit",
    },
    Setting {
        name: "import-mode",
        kind: Kind::Flag,
        default: "no",
        summary: "Keep expired keys and fields, visible only to importing clients, and disable eviction",
        ..MEMORY
    },
    Setting {
        name: "lua-enable-insecure-api",
        kind: Kind::Flag,
        default: "no",
        reload: Shared,
        summary: "Allow Lua scripts to use `getfenv`, `setfenv` and `newproxy`, with which scripts can affect each other",
        ..SECURITY
    },
    Setting {
        name: "requirepass",
        reload: Shared,
        effect: Secret,
        summary: "Password of the default user; empty means no password. Flags are visible to other users of the machine, so prefer the environment variable or the configuration file",
        ..SECURITY
    },
    Setting {
        name: "aclfile",
        kind: Kind::File,
        summary: "ACL file with one line per user, `user name rule …`; read at startup and by ACL LOAD, written by ACL SAVE",
        ..SECURITY
    },
    Setting {
        name: "users",
        kind: Kind::Lines(crate::users::check),
        effect: Secret,
        summary: "ACL users, as a list of `name rule …`; cannot be combined with `aclfile`",
        ..SECURITY
    },
    Setting {
        name: "amqp-default-user",
        summary: "Administrator to create at startup, as `RABBITMQ_DEFAULT_USER` does. AMQP and the management API then always need a password",
        ..SECURITY
    },
    Setting {
        name: "amqp-default-pass",
        effect: Secret,
        summary: "Password of `amqp-default-user`, as `RABBITMQ_DEFAULT_PASS`. If only one of the two is set, the other is `guest`",
        ..SECURITY
    },
    Setting {
        name: "amqp-default-vhost",
        summary: "Virtual host to create at startup, as `RABBITMQ_DEFAULT_VHOST` does",
        ..SECURITY
    },
    Setting {
        name: "amqp-definitions",
        kind: Kind::File,
        summary: "RabbitMQ `definitions.json` to import at every start, as `load_definitions` does",
        ..SECURITY
    },
    Setting {
        name: "rename-command",
        kind: Kind::Lines(crate::renamed_commands::check),
        effect: Secret,
        summary: "Commands to rename, as a list of `command new-name`; a command without a new name is disabled",
        ..SECURITY
    },
    Setting {
        name: "acl-pubsub-default",
        kind: Kind::Choice(CHANNEL_DEFAULTS),
        default: "resetchannels",
        reload: Shared,
        summary: "Default Pub/Sub permissions of a new user: all channels or none",
        ..SECURITY
    },
    Setting {
        name: "acllog-max-len",
        kind: Kind::Integer { min: 0, max: i64::MAX },
        default: "128",
        reload: Live,
        summary: "Maximum number of entries in ACL LOG",
        ..SECURITY
    },
    Setting {
        name: "allow-unprotected",
        kind: Kind::Flag,
        default: "no",
        summary: "Allow listening without a password on addresses that other machines can reach",
        ..SECURITY
    },
    Setting {
        name: "tls-cert-file",
        kind: Kind::File,
        reload: Live,
        summary: "PEM file with the server certificate, followed by any intermediate CA certificates; reloaded when it is replaced",
        ..SECURITY
    },
    Setting {
        name: "tls-key-file",
        kind: Kind::File,
        reload: Live,
        summary: "PEM file with the private key of the server certificate, without a passphrase; reloaded when it is replaced",
        ..SECURITY
    },
    Setting {
        name: "tls-ca-cert-file",
        kind: Kind::File,
        reload: Live,
        summary: "PEM file with the certificate authorities (CAs) that verify clients and, with `cluster-tls`, nodes; reloaded when it is replaced",
        ..SECURITY
    },
    Setting {
        name: "tls-auth-clients",
        kind: Kind::Choice(TLS_AUTH_CLIENTS),
        default: "yes",
        reload: Live,
        summary: "Whether clients must present a certificate (mutual TLS); with `optional`, a certificate is verified only if the client presents one",
        ..SECURITY
    },
    Setting {
        name: "tls-protocols",
        kind: Kind::Words(special::tls_protocols),
        reload: Live,
        summary: "Allowed TLS versions: `TLSv1.2`, `TLSv1.3`; empty allows both",
        ..SECURITY
    },
    Setting {
        name: "admin-bind",
        also: &[],
        kind: Kind::Words(special::bind),
        default: "127.0.0.1",
        reload: Start,
        effect: Real,
        group: Observability,
        summary: "Addresses on which the admin port listens; it has no authentication",
    },
    Setting {
        name: "admin-port",
        also: &[],
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "9121",
        reload: Start,
        effect: Real,
        group: Observability,
        summary: "HTTP port for Prometheus metrics (/metrics) and health checks (/health); 0 disables it",
    },
    Setting {
        name: "admin-tls",
        also: &[],
        kind: Kind::Flag,
        default: "no",
        reload: Start,
        effect: Real,
        group: Observability,
        summary: "Use TLS on the admin port, with the same certificate and client authentication as `tls-port`",
    },
    Setting {
        name: "log-level",
        also: &["loglevel"],
        kind: Kind::Choice(LOG_LEVELS),
        default: "info",
        reload: Live,
        effect: Real,
        group: Observability,
        summary: "Minimum severity of logged messages",
    },
    Setting {
        name: "log-format",
        also: &[],
        kind: Kind::Choice(LOG_FORMATS),
        default: "text",
        reload: Start,
        effect: Real,
        group: Observability,
        summary: "Format of the log on stderr: human-readable `text`, or structured `json`",
    },
    Setting {
        name: "hide-user-data-from-log",
        also: &[],
        kind: Kind::Flag,
        default: "no",
        reload: Live,
        effect: Real,
        group: Observability,
        summary: "Leave the names of keys, queues, blobs and users, values and arguments out of the log; `redis.log` of scripts is not affected",
    },
    Setting {
        name: "busy-reply-threshold",
        also: &["lua-time-limit"],
        default: "5000",
        reload: Shared,
        summary: "Milliseconds that a script may run before other clients receive BUSY and the script can be killed; 0 means no limit",
        ..MONITORING
    },
    Setting {
        name: "slowlog-log-slower-than",
        also: &["commandlog-execution-slower-than"],
        kind: Kind::Integer { min: -1, max: i64::MAX },
        default: "10000",
        summary: "Execution time in microseconds at which a command is added to the slow log; -1 disables the log",
        ..MONITORING
    },
    Setting {
        name: "slowlog-max-len",
        also: &["commandlog-slow-execution-max-len"],
        default: "128",
        summary: "Maximum number of entries in the slow log",
        ..MONITORING
    },
    Setting {
        name: "commandlog-request-larger-than",
        kind: Kind::Integer { min: -1, max: i64::MAX },
        default: "1048576",
        summary: "Request size in bytes at which a command is added to the large request log; -1 disables the log",
        ..MONITORING
    },
    Setting {
        name: "commandlog-large-request-max-len",
        default: "128",
        summary: "Maximum number of entries in the large request log",
        ..MONITORING
    },
    Setting {
        name: "commandlog-reply-larger-than",
        kind: Kind::Integer { min: -1, max: i64::MAX },
        default: "1048576",
        summary: "Reply size in bytes at which a command is added to the large reply log; -1 disables the log",
        ..MONITORING
    },
    Setting {
        name: "commandlog-large-reply-max-len",
        default: "128",
        summary: "Maximum number of entries in the large reply log",
        ..MONITORING
    },
    Setting {
        name: "latency-monitor-threshold",
        default: "0",
        summary: "Latency in milliseconds at which the latency monitor records an event; 0 disables the monitor",
        ..MONITORING
    },
];
