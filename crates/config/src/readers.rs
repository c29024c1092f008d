//! Typed access to the settings that running code reads.
//!
//! Deliberately not here: settings that running code seldom reads. Use `Settings::number` and `Settings::text` for
//! them.
//!
//! Invariant: the variants of each enum are in the order of its words in `table.rs`. A test compares them.

use crate::kind::Value;
use crate::settings::{BIND, REQUIREPASS, Settings};
use crate::{SettingId, choices, special};
use journal::SyncMode;
use std::net::IpAddr;
use std::path::PathBuf;

/// The modes in the order of their words.
const SYNC_MODES: [SyncMode; choices::SYNC.len()] = [SyncMode::EverySec, SyncMode::Always, SyncMode::Os];

/// What happens at the memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the words of Redis; `Spill` is described at `maxmemory-policy`")]
pub enum MaxmemoryPolicy {
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    AllkeysLru,
    AllkeysLfu,
    AllkeysRandom,
    NoEviction,
    Spill,
}

impl MaxmemoryPolicy {
    const ALL: [MaxmemoryPolicy; choices::POLICIES.len()] = [
        MaxmemoryPolicy::VolatileLru,
        MaxmemoryPolicy::VolatileLfu,
        MaxmemoryPolicy::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl,
        MaxmemoryPolicy::AllkeysLru,
        MaxmemoryPolicy::AllkeysLfu,
        MaxmemoryPolicy::AllkeysRandom,
        MaxmemoryPolicy::NoEviction,
        MaxmemoryPolicy::Spill,
    ];
}

/// The lowest level that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the usual words")]
pub enum LogLevel {
    Trace,
    Debug,
    Info,
    Warn,
    Error,
    Off,
}

impl LogLevel {
    const ALL: [LogLevel; choices::LOG_LEVELS.len()] =
        [LogLevel::Trace, LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error, LogLevel::Off];

    /// The level of a value of `log-level`, for `on_change`.
    pub fn of(value: &Value) -> LogLevel {
        LogLevel::ALL[value.number as usize]
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One line for people.
    Text,
    /// One JSON object.
    Json,
}

impl LogFormat {
    const ALL: [LogFormat; choices::LOG_FORMATS.len()] = [LogFormat::Text, LogFormat::Json];
}

/// Which TLS clients must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsAuthClients {
    /// None. Certificates are not requested.
    No,
    /// All.
    Yes,
    /// None, but a certificate that a client presents must be valid.
    Optional,
}

impl TlsAuthClients {
    const ALL: [TlsAuthClients; choices::TLS_AUTH_CLIENTS.len()] =
        [TlsAuthClients::No, TlsAuthClients::Yes, TlsAuthClients::Optional];
}

/// Classes of clients in `client-output-buffer-limit`, in the order of its normalised text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientClass {
    /// All other clients.
    Normal,
    /// A replica of this node.
    Replica,
    /// A subscriber.
    Pubsub,
}

/// Limits for replies that a client has not read; 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    /// More than this closes the connection at once.
    pub hard_bytes: u64,
    /// More than this for `soft_seconds` closes the connection.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_seconds: u64,
}

/// Defines a method for each number that running code reads.
macro_rules! readers {
    ($($(#[$doc:meta])* $reader:ident: $type:ty = $name:literal;)*) => {
        impl Settings {
            $($(#[$doc])*
            #[inline]
            pub fn $reader(&self) -> $type {
                const ID: SettingId = SettingId::of($name);
                self.number(ID) as $type
            })*
        }
    };
}

readers! {
    /// 1 for the dialect of Redis.
    json_dialect: u8 = "json-dialect";
    /// Port for clients of the Redis protocol; 0 serves none.
    port: u16 = "port";
    /// Port for clients of the Redis protocol over TLS; 0 serves none.
    tls_port: u16 = "tls-port";
    /// HTTP port for metrics and health; 0 serves none.
    admin_port: u16 = "admin-port";
    /// Most connections at a time.
    clients_max: usize = "maxclients";
    /// Seconds after which an idle connection is closed; 0 is never.
    idle_seconds_max: u64 = "timeout";
    /// Seconds between keep-alive probes; 0 sends none.
    keepalive_seconds: u64 = "tcp-keepalive";
    /// Seconds for which a stopping server finishes its requests.
    drain_seconds_max: u64 = "drain-timeout";
    /// Largest argument of a command.
    bulk_bytes_max: usize = "proto-max-bulk-len";
    /// Largest size of the commands that a connection has sent and that have not run.
    query_bytes_max: usize = "client-query-buffer-limit";
    /// Partitions of a new data directory.
    partition_count: u16 = "partitions";
    /// Size at which the journal begins a new segment.
    segment_bytes: u32 = "segment-bytes";
    /// Memory for keys and values; 0 is no limit.
    memory_bytes_max: u64 = "maxmemory";
    /// Number of keys examined to find one to spill or evict.
    eviction_samples: usize = "maxmemory-samples";
    /// How slowly the lfu counter saturates.
    lfu_log_factor: u32 = "lfu-log-factor";
    /// Minutes after which the lfu counter falls by one; 0 is never.
    lfu_decay_minutes: u32 = "lfu-decay-time";
    /// Bytes of a block of a stream; 0 is no limit.
    stream_block_bytes_max: u64 = "stream-node-max-bytes";
    /// Entries of a block of a stream; 0 is no limit.
    stream_block_entries_max: u64 = "stream-node-max-entries";
    /// Whether expired keys are kept; any number but 0 means yes.
    import_mode: u8 = "import-mode";
    /// Milliseconds after which a script is slow; 0 is never.
    script_slow_after_ms: u64 = "busy-reply-threshold";
    /// Microseconds from which a command enters the slow log; negative is never.
    slowlog_from_us: i64 = "slowlog-log-slower-than";
    /// Entries the slow log keeps.
    slowlog_count_max: usize = "slowlog-max-len";
    /// Size of arguments from which on a command enters the log of large requests; negative is never.
    large_request_from_bytes: i64 = "commandlog-request-larger-than";
    /// Entries the log of large requests keeps.
    large_request_count_max: usize = "commandlog-large-request-max-len";
    /// Size of a reply from which on its command enters the log of large replies; negative is never.
    large_reply_from_bytes: i64 = "commandlog-reply-larger-than";
    /// Entries the log of large replies keeps.
    large_reply_count_max: usize = "commandlog-large-reply-max-len";
    /// Milliseconds from which LATENCY records an event; 0 is never.
    latency_from_ms: u64 = "latency-monitor-threshold";
}

impl Settings {
    /// When an acknowledged write is on disk.
    pub fn sync(&self) -> SyncMode {
        SYNC_MODES[self.number(const { SettingId::of("sync") }) as usize]
    }

    /// Which new records are compressed.
    pub fn compression(&self) -> journal::Compression {
        journal::Compression {
            codec: journal::Codec::ALL[self.number(const { SettingId::of("compression") }) as usize],
            batch_bytes_min: self.number(const { SettingId::of("compression-write-threshold") }) as usize,
        }
    }

    /// What happens at the memory limit.
    pub fn maxmemory_policy(&self) -> MaxmemoryPolicy {
        MaxmemoryPolicy::ALL[self.number(const { SettingId::of("maxmemory-policy") }) as usize]
    }

    /// The lowest level that is logged.
    pub fn log_level(&self) -> LogLevel {
        LogLevel::ALL[self.number(const { SettingId::of("log-level") }) as usize]
    }

    /// The format of log lines.
    pub fn log_format(&self) -> LogFormat {
        LogFormat::ALL[self.number(const { SettingId::of("log-format") }) as usize]
    }

    /// Which TLS clients must present a certificate.
    pub fn tls_auth_clients(&self) -> TlsAuthClients {
        TlsAuthClients::ALL[self.number(const { SettingId::of("tls-auth-clients") }) as usize]
    }

    /// Whether the admin port uses TLS.
    pub fn admin_tls(&self) -> bool {
        self.number(const { SettingId::of("admin-tls") }) == 1
    }

    /// The data directory, as an absolute path.
    pub fn data_dir(&self) -> PathBuf {
        PathBuf::from(self.text(const { SettingId::of("data-dir") }))
    }

    /// Where the journal is copied, as an absolute path; empty if it is not.
    pub fn archive(&self) -> PathBuf {
        PathBuf::from(self.text(const { SettingId::of("archive") }))
    }

    /// Whether a single node writes a log archive into a directory, too.
    pub fn archives_log(&self) -> bool {
        self.text(const { SettingId::of("archive-format") }) == "log"
    }

    /// The time after which new writes are archived.
    pub fn archive_interval(&self) -> std::time::Duration {
        std::time::Duration::from_secs(self.number(const { SettingId::of("archive-interval") }).unsigned_abs())
    }

    /// The archive that a standby follows.
    pub fn standby_of(&self) -> Option<PathBuf> {
        Some(self.text(const { SettingId::of("standby-of") })).filter(|place| !place.is_empty()).map(PathBuf::from)
    }

    /// The place from which an empty server is restored.
    pub fn restore_from(&self) -> Option<PathBuf> {
        Some(self.text(const { SettingId::of("restore-from") })).filter(|place| !place.is_empty()).map(PathBuf::from)
    }

    /// The password of clients; `None` requires none.
    pub fn password(&self) -> Option<String> {
        Some(self.text(REQUIREPASS)).filter(|password| !password.is_empty())
    }

    /// The addresses on which clients are served.
    pub fn bind_addresses(&self) -> Vec<IpAddr> {
        special::bind_addresses(&self.text(BIND))
    }

    /// The ports of minikeyvalue's volumes.
    pub fn minikeyvalue_volume_ports(&self) -> Vec<u16> {
        let text = self.text(const { SettingId::of("minikeyvalue-volume-ports") });
        text.split_whitespace().filter_map(special::port_range).flatten().collect()
    }

    /// The bind addresses that are skipped if this machine does not have them.
    pub fn optional_addresses(&self) -> Vec<IpAddr> {
        special::optional_addresses(&self.text(BIND))
    }

    /// Addresses of the admin port.
    pub fn admin_addresses(&self) -> Vec<IpAddr> {
        special::bind_addresses(&self.text(const { SettingId::of("admin-bind") }))
    }

    /// The limit of unread replies for a class of clients. This parses text: keep the result until `generation`
    /// changes.
    pub fn output_limit(&self, class: ClientClass) -> OutputLimit {
        let limits = special::split_limits(&self.text(const { SettingId::of("client-output-buffer-limit") }));
        let (hard_bytes, soft_bytes, soft_seconds) = limits[class as usize];
        OutputLimit { hard_bytes, soft_bytes, soft_seconds }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::tests::defaults;

    #[test]
    fn typed_readers_agree_with_the_words_of_the_table() {
        let settings = defaults();
        let is_word = |word: &str, debug: String| word.replace('-', "") == debug.to_lowercase();
        for (choices, words) in [
            (choices::SYNC, SYNC_MODES.map(|mode| format!("{mode:?}")).to_vec()),
            (choices::POLICIES, MaxmemoryPolicy::ALL.map(|policy| format!("{policy:?}")).to_vec()),
            (choices::LOG_LEVELS, LogLevel::ALL.map(|level| format!("{level:?}")).to_vec()),
            (choices::LOG_FORMATS, LogFormat::ALL.map(|format| format!("{format:?}")).to_vec()),
            (choices::TLS_AUTH_CLIENTS, TlsAuthClients::ALL.map(|clients| format!("{clients:?}")).to_vec()),
        ] {
            assert!(choices.iter().zip(words).all(|(choice, word)| is_word(choice.larder, word)));
        }
        assert_eq!((settings.sync(), settings.maxmemory_policy()), (SyncMode::EverySec, MaxmemoryPolicy::Spill));
        assert_eq!((settings.port(), settings.admin_port(), settings.segment_bytes()), (6379, 9121, 64 << 20));
        let replica = OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_seconds: 60 };
        assert_eq!(settings.output_limit(ClientClass::Replica), replica);
    }
}
