# What to be woken for, and what to look at in the morning. docs/reference/metrics.md says what each means and what to do.
# No site with the runbooks is published, so each runbook_url is a path in the repository. To get links to your copy:
#   sed -i 's|url: docs/|url: https://git.example.org/highwater/blob/main/docs/|' alerts.yml
# The Helm chart does that with its value monitoring.repositoryUrl.
groups:
  - name: highwater-page
    rules:
      - alert: HighwaterPartitionsOffline
        expr: max(highwater_cluster_partitions_offline) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions have no leader: they can be neither written nor read"
          runbook_url: docs/runbooks/partition-offline.md
      - alert: HighwaterOutage
        expr: sum by (code) (highwater_findings{severity="outage"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "clients are rejected, or records can't be read ({{ $labels.code }}); highwater explain says why, and what to do"
          runbook_url: docs/runbooks/README.md
      - alert: HighwaterNoActiveController
        expr: sum(highwater_controller_active) != 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} controllers say that they are active; exactly one should"
          runbook_url: docs/runbooks/no-active-controller.md
      - alert: HighwaterUnderMinIsr
        expr: sum(highwater_partitions_under_min_isr) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions reject acks=all: too few replicas are in sync"
          runbook_url: docs/runbooks/broker-down.md
      - alert: HighwaterDiskOffline
        expr: max by (instance, dir) (highwater_disk_offline) == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.dir }} is offline after an I/O error"
          runbook_url: docs/runbooks/replace-disk.md
      - alert: HighwaterDiskFull
        expr: max by (instance, dir) (highwater_disk_full) == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.dir }} is full; appends are rejected"
          runbook_url: docs/runbooks/disk-full.md
      - alert: HighwaterCertificateExpires
        expr: min by (instance, certificate) (highwater_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the certificate {{ $labels.certificate }} expires within 14 days"
          runbook_url: docs/runbooks/renew-certificate.md
      - alert: HighwaterTlsReloadRejected
        expr: max by (instance) (highwater_tls_reload_rejected) == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} rejects its changed TLS files; revocations have no effect there"
          runbook_url: docs/runbooks/renew-certificate.md
      - alert: HighwaterNodeDown
        expr: up{job=~"highwater-.*"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          runbook_url: docs/runbooks/broker-down.md
  - name: highwater-look
    rules:
      - alert: HighwaterUnderReplicated
        expr: sum(highwater_partitions_under_replicated) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} partitions have too few in-sync replicas"
          runbook_url: docs/runbooks/broker-down.md
      - alert: HighwaterReplicasUnusable
        expr: max by (instance) (highwater_partitions_unusable) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} replicas that it can't serve"
          runbook_url: docs/runbooks/log-not-opened.md
      - alert: HighwaterDiskFillsUp
        expr: predict_linear(highwater_disk_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.dir }} will be full within 4 hours"
          runbook_url: docs/runbooks/disk-full.md
      - alert: HighwaterDiskCorruptsRecords
        expr: increase(highwater_scrub_corruptions_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the scrubber has found corrupt records; its log names the directory; check that disk"
          runbook_url: docs/runbooks/replace-disk.md
      - alert: HighwaterSegmentUnreadable
        expr: increase(highwater_scrub_read_errors_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the scrubber can't read a segment; its log names the file"
          runbook_url: docs/runbooks/replace-disk.md
      - alert: HighwaterFsyncSlow
        expr: histogram_quantile(0.99, sum by (instance, dir, le) (rate(highwater_fsync_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: 1 of 100 fsyncs of {{ $labels.dir }} takes {{ $value }} s or more"
          runbook_url: docs/runbooks/slow-broker.md
      - alert: HighwaterTierStalled
        expr: sum by (code) (highwater_findings{code=~"tier_unreachable|tier_behind|tier_bucket_missing|tier_buckets_differ"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "records do not reach the bucket, or can't be read from it ({{ $labels.code }}); highwater explain says why"
          runbook_url: docs/runbooks/bucket-failing.md
      - alert: HighwaterTierLosesObjects
        expr: increase(highwater_tier_lost_objects_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has found missing or corrupt objects in the bucket ({{ $labels.result }}); its log names them"
          runbook_url: docs/runbooks/bucket-failing.md
      - alert: HighwaterBackupFailing
        expr: sum by (code) (highwater_findings{code=~"backup_failing|tier_read_only|tier_cluster_cloned"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "a restore would be out of date or wrong ({{ $labels.code }}); highwater explain says why"
          runbook_url: docs/runbooks/bucket-failing.md
      - alert: HighwaterMirrorBehind
        expr: sum by (code) (highwater_findings{code=~"mirror_behind|mirror_source_unusable|mirror_sync_failing|mirror_offsets_not_copied|mirror_missed_records"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "a mirror is missing records, topics or offsets of its source ({{ $labels.code }}); highwater explain says why"
          runbook_url: docs/runbooks/mirror-failing.md
      - alert: HighwaterMirrorStopped
        expr: max by (mirror) (highwater_mirror_topics{state="stopped"}) > 0
        labels: {severity: ticket}
        annotations:
          summary: "mirror {{ $labels.mirror }} has stopped copying {{ $value }} topics; highwater explain says why, and what to do"
          runbook_url: docs/runbooks/mirror-failing.md
      - alert: HighwaterMirrorSourceStillWritten
        expr: sum by (mirror) (highwater_mirror_offsets_after_promotion) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "the source of mirror {{ $labels.mirror }} has {{ $value }} offsets that promoted topics do not have: producers still write there, or a fail-over has lost them"
          runbook_url: docs/runbooks/mirror-failing.md
      - alert: HighwaterGroupStalled
        expr: sum by (code) (highwater_findings{code=~"member_stalled|member_silent|record_blocks_group|group_rebalancing|group_falls_behind|partitions_unassigned|group_without_members"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "a consumer group does not get on ({{ $labels.code }}); highwater explain names it"
          runbook_url: docs/runbooks/group-stalled.md
      - alert: HighwaterQueueStalled
        expr: sum by (code) (highwater_findings{code=~"queue_falls_behind|queue_window_full|dead_letters_rejected|queue_has_dead_records|queue_holds_retention"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "records of a queue wait ({{ $labels.code }}); highwater explain names it"
          runbook_url: docs/runbooks/queue-stalled.md
      - alert: HighwaterQueueLocksExpire
        expr: sum by (code) (highwater_findings{code=~"queue_locks_expire"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "workers of a queue crash or are too slow, and records may be processed twice; highwater explain names it"
          runbook_url: docs/runbooks/queue-stalled.md
      - alert: HighwaterRecordsUnread
        expr: sum by (code) (highwater_findings{code=~"records_expiring|records_lost_unread|offset_beyond_end|queue_records_deleted|queue_records_skipped"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "a consumer group or a queue has missed records, or will soon ({{ $labels.code }}); highwater explain names it"
          runbook_url: docs/runbooks/records-unread.md
      - alert: HighwaterClientsSuffer
        expr: sum by (code) (highwater_findings{code=~"requests_rejected|produce_slow|limit_near"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "requests are rejected or slow, or a limit comes near ({{ $labels.code }}); highwater explain says more"
          runbook_url: docs/runbooks/requests-rejected.md
      - alert: HighwaterElections
        expr: increase(highwater_raft_term[15m]) > 5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} Raft terms in 15 minutes"
          runbook_url: docs/runbooks/no-active-controller.md
      - alert: HighwaterThrottled
        expr: rate(highwater_produce_throttled_total[5m]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} makes producers wait: limits.produce_bytes_max is reached"
          runbook_url: docs/runbooks/slow-broker.md
