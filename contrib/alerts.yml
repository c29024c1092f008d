# Alerts for Prometheus. The annotation `finding` is the code in docs/health.md, and `larder doctor` prints the details.
# A rule with a finding has the severity of that finding.
groups:
  - name: larder
    rules:
      - alert: LarderDown
        expr: up{job="larder"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: LarderSyncsSlowly
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(larder_journal_sync_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One sync in a hundred takes over half a second: look at the disk"
      - alert: LarderMemoryFull
        expr: larder_memory_limit_bytes > 0 and larder_memory_used_bytes > larder_memory_limit_bytes * 1.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Data that cannot spill exceeds maxmemory, which slows down writes"
      - alert: LarderCheckpointsStopped
        expr: time() - larder_checkpoint_timestamp_seconds > 86400 and rate(larder_journal_syncs_total[1h]) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "No checkpoint for a day: the next start takes long. The log says why"
      - alert: LarderArchiveFailing
        expr: larder_archive_failing > 0 or max without (code) (larder_health_findings{code="archive-failing"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: archive-failing
          summary: "The journal cannot be archived, so the data directory grows. `INFO persistence` says why"
      # Only the leader advances the time. It is 0 without an archive. Keep the limit well above `archive-interval`.
      - alert: LarderArchiveOld
        expr: time() - (larder_archive_timestamp_seconds > 0) > 600 unless larder_cluster_leads == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind. A restore would lack all later writes"
      - alert: LarderBackupFailing
        expr: larder_backup_failing > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          finding: backup-failing
          summary: "The scheduled backup fails. `INFO persistence` says why"
      - alert: LarderMemberLost
        expr: larder_cluster_members{state="DEAD"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: member-down
          summary: "A member of the cluster is dead"
      - alert: LarderShardWithoutLeader
        expr: max by (job, shard) (larder_shard_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          finding: shard-no-quorum
          summary: "Shard {{ $labels.shard }} has no leader, so its keys are unavailable. `larder cluster shards` shows its replicas"
      - alert: LarderMemberDiverged
        expr: larder_cluster_member_diverged > 0
        labels: { severity: critical }
        annotations:
          finding: member-diverged
          summary: "The data of member {{ $labels.member }} differs from the others. `larder cluster status` shows the remedy"
      - alert: LarderBlobFilesUnderReplicated
        expr: larder_blob_files_under_replicated > 0 or max without (code) (larder_health_findings{code="blobs-under-replicated"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          finding: blobs-under-replicated
          summary: "Blob files have too few copies. `larder cluster moves` shows the repair"
      - alert: LarderBlobFilesUnavailable
        expr: larder_blob_files_unavailable > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          finding: blobs-unavailable
          summary: "Blob files are on no member that answers. Start the members that are down"
      - alert: LarderClockSkewed
        expr: abs(larder_clock_skew_seconds) > 2
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: clock-skew
          summary: "The system clock of {{ $labels.instance }} differs from the time by which keys expire"
      - alert: LarderNoQuorum
        expr: larder_health_findings{code="no-quorum"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: no-quorum
          summary: "{{ $labels.instance }} has no contact with a leader. Start the members that are down, or repair the network"
      - alert: LarderMemberLagging
        expr: larder_health_findings{code="member-lagging"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: member-lagging
          summary: "A member is behind the leader {{ $labels.instance }}. Check its disk, network and load"
      - alert: LarderDiskFull
        expr: larder_health_findings{code="disk-full"} > 0
        labels: { severity: critical }
        annotations:
          finding: disk-full
          summary: "The disk of {{ $labels.instance }} is full. Free disk space"
      - alert: LarderDescriptorsExhausted
        expr: larder_health_findings{code="descriptors-exhausted"} > 0
        labels: { severity: critical }
        annotations:
          finding: descriptors-exhausted
          summary: "{{ $labels.instance }} has no file descriptors left. Raise the open file limit"
      - alert: LarderDiskUnwritable
        expr: larder_health_findings{code="disk-unwritable"} > 0
        labels: { severity: critical }
        annotations:
          finding: disk-unwritable
          summary: "The data directory of {{ $labels.instance }} is not writable. Check its mount and permissions"
      - alert: LarderDiskLow
        expr: larder_health_findings{code="disk-low"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: disk-low
          summary: "The disk of {{ $labels.instance }} is nearly full. Free disk space or enlarge the disk"
      - alert: LarderMemoryRefusing
        expr: larder_health_findings{code="memory-full"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          finding: memory-full
          summary: "{{ $labels.instance }} refuses commands because its memory is full. Raise maxmemory or delete keys"
      - alert: LarderScriptBusy
        expr: larder_health_findings{code="script-busy"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: script-busy
          summary: "A slow script blocks the clients of {{ $labels.instance }}. Run SCRIPT KILL or FUNCTION KILL"
      - alert: LarderReplicationFailed
        expr: larder_health_findings{code="replication-failed"} > 0
        labels: { severity: critical }
        annotations:
          finding: replication-failed
          summary: "{{ $labels.instance }} no longer follows its Redis primary. INFO REPLICATION says why"
      - alert: LarderReplicationInterrupted
        expr: larder_health_findings{code="replication-interrupted"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: replication-interrupted
          summary: "The link from {{ $labels.instance }} to its Redis primary is down or paused. INFO REPLICATION says why"
      - alert: LarderReplicatedKeysStale
        expr: larder_health_findings{code="replicated-keys-stale"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: replicated-keys-stale
          summary: "Keys of {{ $labels.instance }} may differ from those of its Redis primary, and are not being fetched"
      - alert: LarderCheckpointFailing
        expr: larder_health_findings{code="checkpoint-failing"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          finding: checkpoint-failing
          summary: "The last checkpoint of {{ $labels.instance }} failed. The log says why"
      - alert: LarderBackupOld
        expr: larder_health_findings{code="backup-old"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: backup-old
          summary: "The newest scheduled backup of {{ $labels.instance }} is too old. Check backup-schedule and the log"
      - alert: LarderCertificateExpiring
        expr: larder_health_findings{code="certificate-expiring"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: certificate-expiring
          summary: "A TLS certificate of {{ $labels.instance }} expires soon. Renew it"
      - alert: LarderCertificateExpiringSoon
        expr: (larder_certificate_expiry_timestamp_seconds - time() > 0) < 3 * 86400
        labels: { severity: critical }
        annotations:
          summary: "A TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Renew it"
      - alert: LarderCertificateExpired
        expr: larder_health_findings{code="certificate-expired"} > 0
        labels: { severity: critical }
        annotations:
          finding: certificate-expired
          summary: "A TLS certificate of {{ $labels.instance }} has expired. Replace it"
      - alert: LarderConnectionsHigh
        expr: larder_health_findings{code="connections-high"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: connections-high
          summary: "{{ $labels.instance }} has almost reached maxclients. Close connections or raise the limit"
      - alert: LarderHealthIncomplete
        expr: larder_health_findings{code="health-incomplete"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          finding: health-incomplete
          summary: "{{ $labels.instance }} lacks the findings of another member. Check the network, or finish the upgrade"
      - alert: LarderQueueStuck
        expr: larder_health_findings{code="queue-stuck"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: queue-stuck
          summary: "Queues on {{ $labels.instance }} are stuck. Start or check their workers"
      - alert: LarderJobsDead
        expr: larder_health_findings{code="jobs-dead"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: jobs-dead
          summary: "Queues on {{ $labels.instance }} have dead jobs. Fix the cause, then retry or delete them"
      - alert: LarderDiskStalled
        expr: larder_health_findings{code="disk-stalled"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: disk-stalled
          summary: "The disk of {{ $labels.instance }} does not respond. Check the device"
      - alert: LarderThreadStalled
        expr: larder_health_findings{code="thread-stalled"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: thread-stalled
          summary: "A replication thread of {{ $labels.instance }} is stuck. Check its disk and CPU"
      - alert: LarderCertificateUntrusted
        expr: larder_health_findings{code="certificate-untrusted"} > 0
        labels: { severity: critical }
        annotations:
          finding: certificate-untrusted
          summary: "The TLS certificate of {{ $labels.instance }} is from the wrong CA. Replace it"
      - alert: LarderBlobsDamaged
        expr: larder_health_findings{code="blobs-damaged"} > 0
        labels: { severity: critical }
        annotations:
          finding: blobs-damaged
          summary: "Blobs on {{ $labels.instance }} are damaged. `larder doctor` names them"
      - alert: LarderDataDamaged
        expr: larder_health_findings{code="data-damaged"} > 0
        labels: { severity: critical }
        annotations:
          finding: data-damaged
          summary: "Values on {{ $labels.instance }} are damaged and could not be repaired. Its log names the keys"
      - alert: LarderSplitBrain
        expr: larder_health_findings{code="split-brain"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          finding: split-brain
          summary: "{{ $labels.instance }} sees both a rescued cluster and its former one accept writes. Stop one of them"
      - alert: LarderMemberLeftBehind
        expr: larder_health_findings{code="member-left-behind"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: member-left-behind
          summary: "{{ $labels.instance }} reports a node that has missed a rescue. `larder cluster rescue --yes` adds it"
      - alert: LarderLinkBroken
        expr: larder_health_findings{code="link-broken"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          finding: link-broken
          summary: "{{ $labels.instance }} cannot reach a running member. Repair the network"
      - alert: LarderReplicaStalled
        expr: larder_health_findings{code="replica-stalled"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: replica-stalled
          summary: "{{ $labels.instance }} reports a replica that does not advance. `larder doctor` names it"
      - alert: LarderDiskSlow
        expr: larder_health_findings{code="disk-slow"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: disk-slow
          summary: "The disk of {{ $labels.instance }} takes seconds for a sync. Check the device"
      - alert: LarderBlobSpaceFull
        expr: larder_health_findings{code="blob-space-full"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          finding: blob-space-full
          summary: "{{ $labels.instance }} has no disk space for uploads. Free disk space"
      - alert: LarderRequestsFailing
        expr: larder_health_findings{code="requests-failing"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: requests-failing
          summary: "Requests fail on {{ $labels.instance }}. `larder doctor` shows the likely cause"
      - alert: LarderRequestsHanging
        expr: larder_health_findings{code="requests-hanging"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: requests-hanging
          summary: "Requests hang on {{ $labels.instance }}. `larder doctor` shows the likely cause"
      - alert: LarderWritesRefused
        expr: larder_health_findings{code="writes-refused"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          finding: writes-refused
          summary: "{{ $labels.instance }} refuses writes. `larder doctor` shows the likely cause"
      - alert: LarderUploadsFailing
        expr: larder_health_findings{code="uploads-failing"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: uploads-failing
          summary: "Uploads fail on {{ $labels.instance }}. `larder doctor` shows the likely cause"
      - alert: LarderDownloadsFailing
        expr: larder_health_findings{code="downloads-failing"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          finding: downloads-failing
          summary: "Downloads fail on {{ $labels.instance }}. `larder doctor` shows the likely cause"
      - alert: LarderRequestsInterrupted
        expr: larder_health_findings{code="requests-interrupted"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          finding: requests-interrupted
          summary: "Requests on {{ $labels.instance }} keep ending with an unknown outcome. `larder doctor` shows the likely cause"
      - alert: LarderConnectionsRefused
        expr: larder_health_findings{code="connections-refused"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          finding: connections-refused
          summary: "{{ $labels.instance }} refuses connections. `larder doctor` shows the likely cause"
      - alert: LarderMemoryRefused
        expr: larder_health_findings{code="memory-refused"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          finding: memory-refused
          summary: "{{ $labels.instance }} refuses requests for lack of memory. `INFO memory` shows which limit is reached"
      - alert: LarderQuotaFull
        expr: max_over_time(larder_health_findings{code="quota-full"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          finding: quota-full
          summary: "A quota refuses writes on {{ $labels.instance }}. `QUOTA LIST` shows which one"
      - alert: LarderStandbyStopped
        expr: larder_health_findings{code="standby-stopped"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          finding: standby-stopped
          summary: "The standby {{ $labels.instance }} no longer follows its archive. `larder doctor` says why"
      - alert: LarderStandbyLagging
        expr: larder_health_findings{code="standby-lagging"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: standby-lagging
          summary: "The standby {{ $labels.instance }} is behind. Check the primary's archiving, and the standby's disk and network"
      # Keep the limit well above the primary's `archive-interval`.
      - alert: LarderStandbyFarBehind
        expr: larder_standby_lag_seconds > 600
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The standby {{ $labels.instance }} is {{ $value | humanizeDuration }} behind. A takeover could lose the writes of that time"
      - alert: LarderFenced
        expr: larder_health_findings{code="fenced"} > 0
        labels: { severity: critical }
        annotations:
          finding: fenced
          summary: "{{ $labels.instance }} refuses writes, because a standby was promoted. Send its clients to the new primary"
      - alert: LarderDemoted
        expr: larder_health_findings{code="demoted"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          finding: demoted
          summary: "{{ $labels.instance }} is demoted and refuses writes. Promote the standby, or run `larder demote --undo`"
