//! The allowed values of enumerated settings.
//!
//! Deliberately not here: what they mean for the running server (`readers.rs`).

use crate::kind::Choice;

/// When an acknowledged write is on disk. The order is that of `SYNC_MODES`.
pub const SYNC: &[Choice] = &[Choice::same("everysec"), Choice::same("always"), Choice { larder: "os", redis: "no" }];

/// What a single node archives into a directory.
pub const ARCHIVE_FORMATS: &[Choice] = &[Choice::same("segments"), Choice::same("log")];

/// The RDB versions that a reader of DUMP and of snapshots may have.
pub const RDB_VERSIONS: &[Choice] = &[
    Choice::same("auto"),
    Choice::same("10"),
    Choice::same("11"),
    Choice::same("12"),
    Choice::same("13"),
    Choice::same("14"),
    Choice::same("80"),
];

/// The modules that Redis replicas have.
pub const REPLICA_MODULES: &[Choice] =
    &[Choice::same("none"), Choice::same("json"), Choice::same("bloom"), Choice::same("all")];

/// How records are compressed. The order is that of `journal::Codec`.
pub const CODECS: &[Choice] = &[Choice::same("none"), Choice::same("lz4"), Choice::same("zstd")];

/// What happens at the memory limit. The order is that of `MaxmemoryPolicy`.
pub const POLICIES: &[Choice] = &[
    Choice::same("volatile-lru"),
    Choice::same("volatile-lfu"),
    Choice::same("volatile-random"),
    Choice::same("volatile-ttl"),
    Choice::same("allkeys-lru"),
    Choice::same("allkeys-lfu"),
    Choice::same("allkeys-random"),
    Choice::same("noeviction"),
    Choice::same("spill"),
];

/// The lowest level that is logged. The order is that of `LogLevel`.
pub const LOG_LEVELS: &[Choice] = &[
    Choice { larder: "trace", redis: "debug" },
    Choice { larder: "debug", redis: "verbose" },
    Choice { larder: "info", redis: "notice" },
    Choice { larder: "warn", redis: "warning" },
    Choice { larder: "error", redis: "" },
    Choice { larder: "off", redis: "nothing" },
];

/// The format of log lines. The order is that of `LogFormat`.
pub const LOG_FORMATS: &[Choice] = &[Choice::same("text"), Choice::same("json")];

/// Which channels a user may use if no rule mentions channels.
pub const CHANNEL_DEFAULTS: &[Choice] = &[Choice::same("allchannels"), Choice::same("resetchannels")];

/// Which TLS clients must present a certificate. The order is that of `TlsAuthClients`.
pub const TLS_AUTH_CLIENTS: &[Choice] = &[Choice::same("no"), Choice::same("yes"), Choice::same("optional")];

/// Which payloads RESTORE accepts.
pub const RDB_VERSION_CHECKS: &[Choice] = &[Choice::same("strict"), Choice::same("relaxed")];

/// When a script may catch a limit of the server.
pub const CATCH_LIMITS: &[Choice] = &[Choice::same("before-write"), Choice::same("always"), Choice::same("never")];

/// The versions of Redis that the server can report. The same as `engine::handlers::hello::REDIS_VERSIONS`.
pub const REDIS_VERSIONS: &[Choice] = &[Choice::same("7.2.4"), Choice::same("7.4.0"), Choice::same("8.8.0")];

/// Whose results JSON commands have.
pub const JSON_DIALECTS: &[Choice] = &[Choice::same("larder"), Choice::same("redis")];

/// A flag that also accepts `off` and `on`. Its number is 0 or 1.
pub const SWITCH: &[Choice] = &[Choice { larder: "no", redis: "off" }, Choice { larder: "yes", redis: "on" }];
