//! Advice about `redis.conf` directives that have no effect in Larder. It is logged once at start, grouped by remedy.
//!
//! Deliberately patterns instead of a list of names: new releases of Redis add directives, and most belong to a known
//! group.
//!
//! Source: the published `redis.conf` and `valkey.conf` and tables of `config.c`, Redis 2.8 to 8 and Valkey 7 to 9.

use base::glob::{Case, glob_matches};

/// For a name that is not a directive of Redis.
pub(super) const UNKNOWN: &str = "no directive that larder knows";

/// Remedies, and the patterns of the directives they are for. The first match counts.
const ADVICE: &[(&str, &[&str])] = &[
    (
        "there are databases 0 to 15, whatever is said here; `larder import` names the keys of others",
        &["databases", "cluster-databases"],
    ),
    (
        "there are no modules: do without, or leave the data that needs one where it is (`larder import` names it)",
        &["loadmodule*", "enable-module-command", "*.*", "search-*", "ts-*", "bf-*", "cf-*", "vset-*"],
    ),
    (
        "nodes of a cluster copy each other by themselves: start each further node with `--join ADDRESS` (docs/cluster.md)",
        &[
            "replicaof",
            "slaveof",
            "repl-*",
            "replica-*",
            "slave-*",
            "min-replicas-*",
            "min-slaves-*",
            "master*",
            "primary*",
            "dual-channel-*",
            "sentinel",
            "propagation-error-behavior",
        ],
    ),
    (
        "this node holds all slots, so clients need no cluster mode; `--cluster-port` and `--join` make a cluster of several \
         nodes (docs/cluster.md)",
        &["cluster-*", "slot-migration-*", "tls-cluster"],
    ),
    (
        "of TLS, larder has `tls-cert-file`, `tls-key-file` (without a passphrase: `openssl pkey` takes it away), \
         `tls-ca-cert-file` (`cat` makes it of a directory), `tls-auth-clients` and `tls-protocols`; its ciphers are the sound ones",
        &["tls-*"],
    ),
    (
        "clients connect over TCP, on the addresses of `bind`; point those at `port` that used another way",
        &["unixsocket*", "bind-source-addr", "socket-mark-id", "rdma-*", "*mptcp", "gopher-enabled"],
    ),
    (
        "larder stays in the foreground and writes no file about its process; leave both to what starts it (systemd with \
         Type=exec, a container)",
        &["daemonize", "supervised", "pidfile"],
    ),
    (
        "the log goes to stderr, from where systemd, a container or `2>> file` takes it",
        &["logfile", "syslog-*", "log-*", "hide-user-data-from-log"],
    ),
    (
        "nothing to do: every write is kept in a journal (`sync` says when it is on disk), which is compacted by itself; there \
         are no other snapshots, and no way to keep nothing",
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
        "commands for tests and administrators are open to users whose rules allow them: `user default on … -debug` forbids one",
        &["enable-debug-*", "enable-protected-configs", "lua-replicate-commands", "extended-redis-compatibility"],
    ),
    (
        "memory of clients is bounded for each, by `client-output-buffer-limit` and `client-query-buffer-limit`",
        &["maxmemory-clients"],
    ),
    (
        "nothing to do: larder chooses threads, encodings and housekeeping by itself",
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
            "io-threads*",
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
pub(super) fn told(file: &str, idle: &[(&str, String)]) -> Vec<String> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (name, advice) in idle {
        match groups.iter_mut().find(|(other, _)| other == advice) {
            Some((_, names)) if names.contains(name) => {}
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
        let idle = ["save", "hz", "save", "appendonly"].map(|name| (name, of(name).to_owned()));
        let told = told("redis.conf", &idle);
        assert_eq!(told.len(), 2);
        assert!(
            told[0].starts_with("redis.conf: not applied: save, appendonly: nothing to do: every write"),
            "{told:?}"
        );
    }
}
