//! Advice about `redis.conf` directives that have no effect in Larder. It is logged once at start, grouped by remedy.
//!
//! Directives are matched by pattern, because new Redis releases add directives and most belong to a known group.
//!
//! Source: the published `redis.conf` and `valkey.conf` and tables of `config.c`, Redis 2.8 to 8 and Valkey 7 to 9.

use base::glob::{Case, glob_matches};

/// For a name that is not a directive of Redis.
pub(super) const UNKNOWN: &str = "unknown directive";

/// Remedies, and the patterns of the directives they are for. The first match counts.
const ADVICE: &[(&str, &[&str])] = &[
    (
        "larder always has databases 0 to 15; `larder import` lists the keys of other databases",
        &["databases", "cluster-databases"],
    ),
    (
        "modules are not supported; `larder import` lists the data that requires one",
        &["loadmodule*", "enable-module-command", "*.*", "search-*", "ts-*", "bf-*", "cf-*", "vset-*"],
    ),
    (
        "cluster nodes replicate automatically: start each additional node with `--join ADDRESS` (docs/cluster.md)",
        &[
            "repl-*",
            "replica-*",
            "slave-*",
            "min-replicas-*",
            "min-slaves-*",
            "dual-channel-*",
            "sentinel",
            "propagation-error-behavior",
        ],
    ),
    (
        "this node serves all slots, so clients do not need cluster mode; to form a cluster, use `--cluster-peers` \
         (docs/cluster.md)",
        &["cluster-*", "slot-migration-*", "tls-cluster"],
    ),
    (
        "the supported TLS settings are `tls-cert-file`, `tls-key-file` (remove a passphrase with `openssl pkey`), \
         `tls-ca-cert-file` (concatenate the files of a CA directory), `tls-auth-clients` and `tls-protocols`; \
         cipher suites are not configurable",
        &["tls-*"],
    ),
    (
        "connections use plain TCP or `unixsocket`, with the default options of the operating system",
        &["bind-source-addr", "rdma-*", "*mptcp", "gopher-enabled"],
    ),
    ("sockets are not marked; match the user or the cgroup of the process in firewall rules", &["socket-mark-id"]),
    (
        "the Unix socket has the group of the process, or of its directory if that has the setgid bit",
        &["unixsocketgroup"],
    ),
    (
        "larder runs in the foreground and writes no PID file; use a service manager (systemd with Type=exec) or a \
         container",
        &["daemonize", "supervised", "pidfile"],
    ),
    (
        "the log is written to stderr; collect it with systemd, a container runtime or `2>> file`",
        &["logfile", "syslog-*", "log-*"],
    ),
    (
        "nothing to do: every write is persisted in a journal, which is compacted automatically (`sync` sets the \
         fsync policy); there are no separate snapshots, and persistence cannot be disabled",
        &[
            "save",
            "append*",
            "db*name",
            "auto-aof-*",
            "aof?*",
            "no-appendfsync-on-rewrite",
            "rdb*",
            "stop-writes-on-bgsave-error",
            "sanitize-dump-payload",
            "backup*",
            "preload-file",
            "key-load-delay",
            "loading-process-events-interval-bytes",
        ],
    ),
    (
        "debugging and administrative commands are controlled by ACL rules: for example, `user default on … -debug` \
         denies DEBUG",
        &["enable-debug-*", "enable-protected-configs", "lua-replicate-commands", "extended-redis-compatibility"],
    ),
    (
        "nothing to do: larder manages threads, encodings and background maintenance automatically",
        &[
            "hash-*",
            "list-*",
            "set-*",
            "zset-*",
            "array-*",
            "hll-*",
            "stream-*",
            "active*",
            "lazyfree-*",
            "jemalloc-bg-thread",
            "maxmemory-eviction-tenacity",
            "hz",
            "dynamic-hz",
            "io-threads-*",
            "*cpulist",
            "events-per-io-thread",
            "*-avoid-copy-reply*",
            "prefetch-batch-max-size",
            "lookahead",
            "tcp-backlog",
            "max-new-*",
            "latency-tracking*",
            "slowlog-*",
            "key-memory-histograms",
            "hotkeys-*",
            "oom-score-*",
            "disable-thp",
            "shutdown-*",
            "crash-*",
            "use-exit-on-panic",
            "watchdog-period",
            "debug-context",
            "req-res-logfile",
            "client-default-resp",
            "proc-title-template",
            "always-show-logo",
            "ignore-warnings",
            "locale-collate",
            "availability-zone",
            "vm-*",
            "really-use-vm",
            "glueoutputbuf",
        ],
    ),
];

/// The remedy for the directive `name`.
pub(super) fn of(name: &str) -> &'static str {
    let is_meant = |pattern: &&str| glob_matches(pattern.as_bytes(), name.as_bytes(), Case::Sensitive);
    let found = ADVICE.iter().find(|(_, patterns)| patterns.iter().any(is_meant));
    found.map_or(UNKNOWN, |(advice, _)| advice)
}

/// One sentence for each remedy, with all directives that need it, in order.
pub(super) fn warnings(file: &str, unapplied: &[(impl AsRef<str>, String)]) -> Vec<String> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (name, advice) in unapplied {
        let name = name.as_ref();
        match groups.iter_mut().find(|(other, _)| other == advice) {
            Some((_, names)) if names.contains(&name) => {}
            Some((_, names)) => names.push(name),
            None => groups.push((advice, vec![name])),
        }
    }
    groups.iter().map(|(advice, names)| format!("{file}: not applied: {}: {advice}", names.join(", "))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SettingId;

    #[test]
    fn every_published_directive_is_a_setting_or_has_advice() {
        let names = include_str!("redis_directives.txt");
        assert!(250 < names.split_whitespace().count());
        let by_itself = ["dir", "include", "user", "protected-mode", "lua-enable-deprecated-api"];
        let is_setting = |name: &str| SettingId::find(name).is_some_and(|(id, _)| id.row().is_real());
        let is_told = |name: &&str| is_setting(name) || by_itself.contains(name) || of(name) != UNKNOWN;
        let untold: Vec<&str> = names.split_whitespace().filter(|name| !is_told(name)).collect();
        assert_eq!(untold, [""; 0]);
        assert_eq!(of("colour"), UNKNOWN);
    }

    #[test]
    fn what_has_the_same_remedy_is_said_together_and_once() {
        let unapplied = ["save", "hz", "save", "appendonly"].map(|name| (name, of(name).to_owned()));
        let warnings = warnings("redis.conf", &unapplied);
        assert_eq!(warnings.len(), 2);
        assert!(
            warnings[0].starts_with("redis.conf: not applied: save, appendonly: nothing to do: every write"),
            "{warnings:?}"
        );
    }
}
