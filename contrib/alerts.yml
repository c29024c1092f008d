# Alerts for Prometheus.
groups:
  - name: larder
    rules:
      - alert: LarderDown
        expr: up{job="larder"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: LarderSyncsSlowly
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(larder_journal_sync_seconds_bucket[5m]))) > 0.5
        for: 10m
        annotations:
          summary: "One sync in a hundred takes over half a second: look at the disk"
      - alert: LarderMemoryFull
        expr: larder_memory_limit_bytes > 0 and larder_memory_used_bytes > larder_memory_limit_bytes * 1.1
        for: 10m
        annotations:
          summary: "Keys alone exceed maxmemory, which slows down writes"
      - alert: LarderCheckpointsStopped
        expr: time() - larder_checkpoint_timestamp_seconds > 86400 and rate(larder_journal_syncs_total[1h]) > 0
        for: 1h
        annotations:
          summary: "No checkpoint for a day: the next start takes long. The log says why"
      - alert: LarderArchiveFailing
        expr: larder_archive_failing > 0
        for: 5m
        annotations:
          summary: "The journal cannot be archived, so the data directory grows. `INFO persistence` says why"
      - alert: LarderBackupFailing
        expr: larder_backup_failing > 0
        for: 15m
        annotations:
          summary: "The scheduled backup fails. `INFO persistence` says why"
      - alert: LarderMemberLost
        expr: larder_cluster_members{state="DEAD"} > 0
        for: 5m
        annotations:
          summary: "A member of the cluster is dead"
      - alert: LarderShardWithoutLeader
        expr: max by (job, shard) (larder_shard_leader) == 0
        for: 1m
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader, so its keys are unavailable. `larder cluster shards` shows its replicas"
      - alert: LarderMemberDiverged
        expr: larder_cluster_member_diverged > 0
        annotations:
          summary: "The data of member {{ $labels.member }} differs from the others. `larder cluster status` shows the remedy"
      - alert: LarderBlobFilesUnderReplicated
        expr: larder_blob_files_under_replicated > 0
        for: 1h
        annotations:
          summary: "Blob files have too few copies. `larder cluster moves` shows the repair"
      - alert: LarderBlobFilesUnavailable
        expr: larder_blob_files_unavailable > 0
        for: 1m
        annotations:
          summary: "Blob files are on no member that answers. Start the members that are down"
      - alert: LarderClockSkewed
        expr: abs(larder_clock_skew_seconds) > 2
        for: 5m
        annotations:
          summary: "The system clock of {{ $labels.instance }} differs from the time by which keys expire"
