//! The table of findings: the code, severity and advice of each kind.
//!
//! To add a finding, add a row here, a check, a rule in `contrib/alerts.yml` and a row in `docs/health.md`.
//!
//! Invariant: names are part of the product, and are sent between members. Never change one.

use commands::engine::health::Severity;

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
    MemoryFull, "memory-full", Critical,
        "Raise `maxmemory`, delete keys, or set `maxmemory-policy` to `spill`.";
    ScriptBusy, "script-busy", Critical,
        "Run `SCRIPT KILL` or `FUNCTION KILL`. If the script has written data, only `SHUTDOWN NOSAVE` stops it.";
    CertificateExpired, "certificate-expired", Critical,
        "Replace the file. The server loads it within seconds, without a restart.";
    ReplicationFailed, "replication-failed", Critical,
        "The keys are stale, so do not promote this server. Remove the cause, then run `REPLICAOF host port REPLACE`.";
    ReplicationInterrupted, "replication-interrupted", Warning,
        "See `replicaof_error` in `INFO REPLICATION`. The server retries automatically.";
    MemberDown, "member-down", Warning,
        "Start the node, or repair its network. If it is lost permanently, add a new node and run `larder cluster remove`.";
    MemberLagging, "member-lagging", Warning,
        "Check the node's disk, network and load. A node that has just started or joined catches up by itself.";
    BlobsUnderReplicated, "blobs-under-replicated", Warning,
        "Start the nodes that are down, or add disk space. `larder cluster moves` shows the repair.";
    DiskLow, "disk-low", Warning,
        "Free disk space or enlarge the disk. When it is full, writes are refused.";
    CheckpointFailing, "checkpoint-failing", Warning,
        "See the server's log for the reason. The data is safe in the journal, but the journal grows and a restart takes longer.";
    ArchiveFailing, "archive-failing", Warning,
        "Make the location in `archive` writable, and share it between all members. Until then, the data directory grows and point-in-time recovery lacks new writes.";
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
    QueuePaused, "queue-paused", Notice,
        "Jobs are not delivered until you resume the queue.";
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
