//! The table of findings: the code, severity and advice of each kind.
//!
//! To add a finding, add a row here, a check, a rule in `contrib/alerts.yml` and a row in `docs/health.md`.
//! If it causes other findings, or follows from them, also add it to `causes.rs`.
//!
//! Invariant: names are part of the product, and are sent between members. Never change one.

use engine::health::Severity;

macro_rules! codes {
    ($($variant:ident, $name:literal, $severity:ident, $advice:literal;)*) => {
        /// A kind of finding. Findings of one severity are listed in this order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Code {
            $($variant,)*
        }

        impl Code {
            pub(super) const ALL: &[Code] = &[$(Code::$variant,)*];

            pub(super) fn name(self) -> &'static str {
                match self {
                    $(Code::$variant => $name,)*
                }
            }

            pub(super) fn severity(self) -> Severity {
                match self {
                    $(Code::$variant => Severity::$severity,)*
                }
            }

            /// What to do. Commands and settings are in backticks.
            pub(super) fn advice(self) -> &'static str {
                match self {
                    $(Code::$variant => $advice,)*
                }
            }
        }
    };
}

codes! {
    SplitBrain, "split-brain", Critical,
        "Choose one side, and stop the other. `larder cluster rescue --dry-run` compares their logs.";
    NoQuorum, "no-quorum", Critical,
        "Start the nodes that are down, or repair the network. If a majority is lost permanently, run `larder cluster rescue --dry-run`.";
    ShardNoQuorum, "shard-no-quorum", Critical,
        "Start the nodes that have its replicas. If they are lost permanently, run `larder cluster rescue --dry-run`.";
    BlobsUnavailable, "blobs-unavailable", Critical,
        "Start the nodes that are down. If they are lost permanently, restore the blobs from a backup.";
    MemberDiverged, "member-diverged", Critical,
        "Run `larder cluster status`, which shows how to replace the node's data.";
    DiskFull, "disk-full", Critical,
        "Free disk space or enlarge the disk. Writes resume automatically.";
    DescriptorsExhausted, "descriptors-exhausted", Critical,
        "Raise the open file limit (`ulimit -n`), or close connections. The node resumes automatically.";
    DiskUnwritable, "disk-unwritable", Critical,
        "Check the mount and the permissions of the data directory. The node resumes automatically.";
    DiskStalled, "disk-stalled", Critical,
        "Check the device and the kernel's log. Requests continue as soon as the disk responds.";
    MemoryFull, "memory-full", Critical,
        "Delete keys, or add memory. If `maxmemory-policy` is `noeviction`, raise `maxmemory` or set the policy to `spill`.";
    ScriptBusy, "script-busy", Critical,
        "Run `SCRIPT KILL` or `FUNCTION KILL`. If the script has written data, only `SHUTDOWN NOSAVE` stops it.";
    CertificateExpired, "certificate-expired", Critical,
        "Replace the file. The server loads it within seconds, without a restart.";
    CertificateUntrusted, "certificate-untrusted", Critical,
        "Install a certificate from the right CA, with its intermediates, or add its CA to `tls-ca-cert-file` everywhere.";
    BlobsDamaged, "blobs-damaged", Critical,
        "Upload the blobs again from a backup, or delete them. With versioning, also destroy the damaged versions. Check the disk: `larder check` reads all files.";
    DataDamaged, "data-damaged", Critical,
        "Check the disk. The log names the keys. In a cluster, start all members; otherwise restore a backup, delete the keys, or run `larder repair`.";
    ThreadStalled, "thread-stalled", Critical,
        "Check the node's disk and CPU. If both are fine, save the log and restart the node.";
    ReplicationFailed, "replication-failed", Critical,
        "The keys are stale, so do not promote this server. Remove the cause, then run `REPLICAOF host port REPLACE`.";
    StandbyStopped, "standby-stopped", Critical,
        "The standby serves stale data, and lacks later writes if it is promoted. If the archive is damaged, write a backup on the primary.";
    Fenced, "fenced", Critical,
        "Send the clients to the promoted standby. Export what you need of the last writes, then start this site empty, as a standby.";
    RequestsFailing, "requests-failing", Critical,
        "See the error and the server's log. In a cluster, `larder cluster shards` shows the leaders.";
    RequestsHanging, "requests-hanging", Critical,
        "Check the disks, the network and the load. `SLOWLOG WHY` shows what slow commands waited for.";
    WritesRefused, "writes-refused", Critical,
        "Free the memory or the disk space that the error names.";
    UploadsFailing, "uploads-failing", Critical,
        "Check the free disk space, `blob-free-min` and the server's log.";
    DownloadsFailing, "downloads-failing", Critical,
        "See the server's log, and check the disks that store the blobs.";
    ConnectionsRefused, "connections-refused", Warning,
        "Close unused connections, or raise `maxclients` and the limit on open files.";
    MemoryRefused, "memory-refused", Warning,
        "Compare the parts of `INFO memory` with their limits, and `tot-mem` in `CLIENT LIST`. Add memory if the load is intended.";
    QuotaFull, "quota-full", Warning,
        "`QUOTA LIST` shows which quota refuses. Delete data, or raise the limit with `QUOTA SET`.";
    RequestsInterrupted, "requests-interrupted", Warning,
        "This is expected when a leader fails. If it continues, check the network and the disks.";
    ReplicationInterrupted, "replication-interrupted", Warning,
        "See `replicaof_error` in `INFO REPLICATION`. The server retries automatically.";
    ReplicatedKeysStale, "replicated-keys-stale", Warning,
        "Do not promote yet. Give `masteruser` `allkeys +multi +exec +select +dump +pexpiretime +info` on the primary.";
    MemberDown, "member-down", Warning,
        "Start the node, or repair its network. If it is lost permanently, add a new node and run `larder cluster remove`.";
    MemberLeftBehind, "member-left-behind", Warning,
        "Do not empty it. Run `larder cluster rescue --yes`, which adds it with its blob files.";
    LinkBroken, "link-broken", Warning,
        "Repair the network or the firewall between the two nodes. Both are running, so remove neither.";
    ReplicaStalled, "replica-stalled", Warning,
        "Check the node's disk, network and log. A replica that receives a snapshot continues by itself.";
    MemberLagging, "member-lagging", Warning,
        "Check the node's disk, network and load. A node that has just started or joined catches up by itself.";
    BlobsUnderReplicated, "blobs-under-replicated", Warning,
        "Start the nodes that are down, or add disk space. `larder cluster moves` shows the repair.";
    DiskLow, "disk-low", Warning,
        "Free disk space or enlarge the disk. When it is full, writes are refused.";
    DiskSlow, "disk-slow", Warning,
        "Check the device, and what else uses it.";
    BlobSpaceFull, "blob-space-full", Warning,
        "Free disk space, enlarge the disk, or lower `blob-free-min`.";
    CheckpointFailing, "checkpoint-failing", Warning,
        "See the server's log for the reason. The data is safe in the journal, but the journal grows and a restart takes longer.";
    ArchiveFailing, "archive-failing", Warning,
        "Make the location in `archive` writable, and share it between all members. Until then, the data directory grows and point-in-time recovery lacks new writes.";
    StandbyLagging, "standby-lagging", Warning,
        "Check the primary's archive with `larder doctor`, and the standby's access to it. Give both the same `archive-interval`.";
    Demoted, "demoted", Warning,
        "Run `larder promote` on the standby, or `larder demote --undo` here.";
    BackupFailing, "backup-failing", Warning,
        "Check the free space and the permissions of the backup location. The server retries automatically.";
    BackupOld, "backup-old", Warning,
        "Check `backup-schedule`, and see the server's log for a backup that fails or does not finish.";
    ClockSkew, "clock-skew", Warning,
        "Synchronize the system clock with NTP. A wrong clock can make the node refuse S3 requests and TLS connections.";
    CertificateExpiring, "certificate-expiring", Warning,
        "Renew the certificate and replace the file. The server loads it within seconds, without a restart.";
    ConnectionsHigh, "connections-high", Warning,
        "Close unused connections, or raise `maxclients`. Connections beyond the limit are refused.";
    HealthIncomplete, "health-incomplete", Warning,
        "Run `larder doctor` on the other nodes, and check the network. After an upgrade, run `larder cluster upgrade`.";
    QueueStuck, "queue-stuck", Warning,
        "Start a worker, or check why the workers make no progress.";
    JobsDead, "jobs-dead", Warning,
        "Fix the cause of the failures, then retry or delete the jobs.";
    PasswordIneffective, "password-ineffective", Notice,
        "Set `LARDER_REQUIREPASS` or `requirepass`, or disable the user `default`.";
    EarlierHistory, "earlier-history", Notice,
        "If the disks were lost, stop the server and run `larder restore` with `--history`. Otherwise move or remove the earlier backups.";
    NoFaultTolerance, "no-fault-tolerance", Notice,
        "Run at least three nodes, with `shard-copies` of 3 or more.";
    SearchIndexSkipped, "search-index-skipped", Notice,
        "The log says why. Larder has the documents. After you promote it, create the indexes and aliases that are missing.";
    ReplicaIncomplete, "replica-incomplete", Notice,
        "Move jobs and blobs separately. Tell the server what the replica can hold, with `dump-rdb-version` and `replica-modules`.";
    QueuePaused, "queue-paused", Notice,
        "Jobs are not delivered until you resume the queue.";
    QueueBlocked, "queue-blocked", Notice,
        "Give the queue a `delivery-limit`. For quorum queues, set `amqp-rabbitmq-version 4`.";
    UpgradeAllowance, "upgrade-allowance", Notice,
        "Raise the limit to the size of the data, or delete data. Any change of the limit ends the allowance at once.";
    NothingToEvict, "nothing-to-evict", Notice,
        "Delete data, or raise the limit. Queues are never evicted, and a `volatile` policy evicts only keys with a TTL.";
    MemoryLimit, "memory-limit", Notice,
        "If this is not intended, raise `maxmemory`.";
    ClientsPaused, "clients-paused", Notice,
        "To resume, run `CLIENT UNPAUSE`.";
}

impl Code {
    /// Returns `None` for a code of a later release.
    pub(super) fn named(name: &[u8]) -> Option<Code> {
        Code::ALL.iter().copied().find(|code| code.name().as_bytes() == name)
    }
}
