# Recording and alert rules, for members with the label job="pebbledash". The rules of etcd-mixin
# also work. These add groups, revisions, the watch cache and the limiter.
groups:
  - name: pebbledash.records
    rules:
      - record: pebbledash:requests:rate5m
        expr: sum by (job, method, resource) (rate(pebbledash_gateway_requests_total{job="pebbledash"}[5m]))
      - record: pebbledash:wal_fsync_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="pebbledash"}[5m])))
      - record: pebbledash:request_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{job="pebbledash"}[5m])))
      - record: pebbledash:quota_used:ratio
        expr: sum by (job, instance) (pebbledash_member_group_versions_bytes{job="pebbledash"}) / on (job, instance) (etcd_server_quota_backend_bytes{job="pebbledash"} > 0)

  - name: pebbledash.members
    rules:
      - alert: PebbledashMemberDown
        expr: up{job="pebbledash"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          runbook: docs/alerts.md#a-member-is-away
          description: If it is lost, see docs/operations/members.md.
      # A pod without an address is not a target, so it has no series "up".
      - alert: PebbledashMemberMissing
        expr: count by (job) (up{job="pebbledash"}) < max by (job) (count by (job, instance) (etcd_network_known_peers{job="pebbledash"}))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The cluster has more members than Prometheus has targets.
          runbook: docs/alerts.md#a-member-is-away
          description: A pod may be pending, or a member was added and not started.
      # The second part of the rule counts all members. It applies if no member reports its voters.
      - alert: PebbledashQuorumEndangered
        expr: >-
          (sum by (job) (up{job="pebbledash"}) - (sum by (job) (etcd_server_is_learner{job="pebbledash"}) or 0 * count by (job) (up{job="pebbledash"}))) * 2
            <= max by (job) (pebbledash_member_voters{job="pebbledash"})
          or (
            sum by (job) (up{job="pebbledash"}) * 2 <= (
              max by (job) (count by (job, instance) (etcd_network_known_peers{job="pebbledash"})) or count by (job) (up{job="pebbledash"})
            ) unless max by (job) (pebbledash_member_voters{job="pebbledash"})
          )
          or absent(up{job="pebbledash"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Less than a majority of the voters can be scraped.
          runbook: docs/alerts.md#no-quorum-or-no-leader
      - alert: PebbledashSequencerMissing
        expr: sum by (job) (pebbledash_reign_is_sequencer{job="pebbledash"}) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} members lead the cluster; it must be one."
          runbook: docs/alerts.md#no-quorum-or-no-leader
      - alert: PebbledashNoLeader
        expr: pebbledash_group_has_leader{job="pebbledash"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader of group {{ $labels.group }}."
          runbook: docs/alerts.md#no-quorum-or-no-leader
      - alert: PebbledashLeaderChanges
        expr: increase(pebbledash_group_leader_changes_total{job="pebbledash"}[15m]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} changes its leader again and again, as {{ $labels.instance }} sees it."
          runbook: docs/alerts.md#unstable-leader
          description: Slow disks and slow networks do that.
      - alert: PebbledashProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job="pebbledash"}[15m]) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails proposals: {{ $value }} a second."
          runbook: docs/alerts.md#unstable-leader
      - alert: PebbledashApplyLags
        expr: pebbledash_group_apply_lag_entries{job="pebbledash"} > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} entries of group {{ $labels.group }} to apply."
          runbook: docs/alerts.md#a-member-lags
      - alert: PebbledashRevisionLineStalls
        expr: pebbledash_revline_outstanding_revisions{job="pebbledash"} > 0 and delta(pebbledash_revline_closed_revision{job="pebbledash"}[2m]) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not apply the new revisions, so watches and reads wait."
          runbook: docs/alerts.md#no-quorum-or-no-leader
      - alert: PebbledashMemberLags
        expr: pebbledash_revline_closed_revision{job="pebbledash"} < on (job) group_left max by (job) (pebbledash_revline_closed_revision{job="pebbledash"} offset 5m)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than five minutes behind another member."
          runbook: docs/alerts.md#a-member-lags
      - alert: PebbledashCorrupt
        expr: etcd_debugging_server_alarms{job="pebbledash",alarm_type="CORRUPT"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.server_id }} differs from the others."
          runbook: docs/alerts.md#members-differ
          description: Writes are refused. Follow "Members differ" in docs/operations/emergency.md. Member 0 means that no majority agrees; in that case delete nothing.
      - alert: PebbledashCertificateExpires
        expr: pebbledash_serving_certificate_expiration_timestamp_seconds{job="pebbledash"} - time() < 7 * 24 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate or an authority that {{ $labels.instance }} uses for {{ $labels.side }} ends in {{ $value | humanizeDuration }}."
          runbook: docs/alerts.md#certificate

  - name: pebbledash.disk
    rules:
      - alert: PebbledashQuotaNearlyReached
        expr: pebbledash:quota_used:ratio > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of --quota-backend-bytes."
          runbook: docs/alerts.md#quota
          description: Past it nothing may grow until space is freed and the alarm is disarmed.
      - alert: PebbledashGroupQuotaNearlyReached
        expr: pebbledash_member_group_versions_bytes{job="pebbledash"} / on (job, instance, group) (pebbledash_gateway_group_quota_bytes{job="pebbledash"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has used {{ $value | humanizePercentage }} of its quota on {{ $labels.instance }}."
          runbook: docs/alerts.md#quota
      - alert: PebbledashEventsRefused
        expr: sum by (job) (increase(pebbledash_gateway_group_refused_total{job="pebbledash",group="events"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The quota of the group events refuses writes."
          runbook: docs/alerts.md#quota
          description: Other resources are not affected. Room returns by itself when the events have expired and are compacted.
      - alert: PebbledashGroupQuotaReached
        expr: sum by (job, group) (increase(pebbledash_gateway_group_refused_total{job="pebbledash",group!="events"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "The quota of the group {{ $labels.group }} refuses writes."
          runbook: docs/alerts.md#quota
      - alert: PebbledashControlPlaneQuotaNearlyReached
        expr: max by (job, prefix) (max_over_time(pebbledash_controlplanes_size_bytes{job="pebbledash"}[10m]) / (pebbledash_controlplanes_quota_bytes{job="pebbledash"} > 0)) > 0.8
        labels: {severity: warning}
        annotations:
          summary: "The control plane {{ $labels.prefix }} has used {{ $value | humanizePercentage }} of its quota."
          runbook: docs/alerts.md#quota
          description: At 100% it can only delete objects and renew leases.
      - alert: PebbledashControlPlaneQuotaReached
        expr: sum by (job, prefix) (increase(pebbledash_controlplanes_refused_total{job="pebbledash"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "The quota of the control plane {{ $labels.prefix }} refuses writes."
          runbook: docs/alerts.md#quota
      - alert: PebbledashQuotaReached
        expr: etcd_debugging_server_alarms{job="pebbledash",alarm_type="NOSPACE"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The quota is reached: puts are refused."
          runbook: docs/alerts.md#quota
      - alert: PebbledashDiskNearlyFull
        expr: node_filesystem_avail_bytes{mountpoint="/var/lib/pebbledash"} / node_filesystem_size_bytes{mountpoint="/var/lib/pebbledash"} < 0.15
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the members' file system on {{ $labels.instance }} is left."
          runbook: docs/alerts.md#full-disk
      - alert: PebbledashVolumeNearlyFull
        expr: kubelet_volume_stats_available_bytes{persistentvolumeclaim=~"data-pebbledash-.*"} / kubelet_volume_stats_capacity_bytes{persistentvolumeclaim=~"data-pebbledash-.*"} < 0.15
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of volume {{ $labels.persistentvolumeclaim }} is left."
          runbook: docs/alerts.md#full-disk
      - alert: PebbledashSlowFsync
        expr: pebbledash:wal_fsync_seconds:p99_5m > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred syncs of {{ $labels.instance }} takes {{ $value }} s."
          runbook: docs/alerts.md#slow-disk
      - alert: PebbledashSlowDisk
        expr: increase(pebbledash_engine_slow_disk_operations_total{job="pebbledash"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Writes to files of {{ $labels.database }} took more than 5 seconds on {{ $labels.instance }}."
          runbook: docs/alerts.md#slow-disk
      - alert: PebbledashDiskHangs
        expr: pebbledash_member_log_write_running_seconds{job="pebbledash"} > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A write to the raft log of {{ $labels.instance }} has been running for {{ $value | humanizeDuration }}."
          runbook: docs/alerts.md#slow-disk
          description: The member stores nothing meanwhile. If its disk is lost, see docs/operations/members.md.
      - alert: PebbledashWriteStalls
        expr: rate(pebbledash_engine_write_stall_seconds_total{job="pebbledash"}[5m]) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writers of {{ $labels.database }} wait for the disk of {{ $labels.instance }}."
          runbook: docs/alerts.md#slow-disk
      - alert: PebbledashCompactionsFail
        expr: increase(pebbledash_engine_failed_compactions_total{job="pebbledash"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "LSM compactions of {{ $labels.database }} fail on {{ $labels.instance }}: the log says why."
          runbook: docs/alerts.md#full-disk
      - alert: PebbledashFileDamaged
        expr: pebbledash_member_damaged_databases{job="pebbledash"} > 0
        labels: {severity: critical}
        annotations:
          summary: "A file of {{ $labels.instance }} is damaged."
          runbook: docs/alerts.md#damage
          description: The member's log names the file. See docs/operations/emergency.md.
      - alert: PebbledashRepairUnfinished
        expr: pebbledash_member_repair_step{job="pebbledash"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use its data, and its repair has not finished."
          runbook: docs/alerts.md#damage
          description: The member's log says how far it is, or what it waits for. See docs/operations/emergency.md.
      - alert: PebbledashMemberRepaired
        expr: pebbledash_member_recent_repairs{job="pebbledash"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had to repair itself in the last 24 hours."
          runbook: docs/alerts.md#damage
          description: Unless its data was deleted on purpose, check its disk.
      - alert: PebbledashHistoryFailed
        expr: pebbledash_archive_has_failed{job="pebbledash"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The history of {{ $labels.instance }} has failed, so compacted versions are not kept."
          runbook: docs/alerts.md#damage
          description: The member's log has the cause. Fix it, and restart the member.

  - name: pebbledash.clients
    rules:
      - alert: PebbledashWatchCacheLags
        expr: pebbledash_watchcache_lag_revisions{job="pebbledash"} > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The watchers of {{ $labels.instance }} are {{ $value }} revisions behind."
          runbook: docs/alerts.md#a-member-lags
      - alert: PebbledashWatchCacheOverrun
        expr: increase(pebbledash_watchcache_overruns_total{job="pebbledash"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not keep enough recent changes in memory: all watchers have to catch up."
          runbook: docs/alerts.md#a-member-lags
      - alert: PebbledashRejectsRequests
        expr: sum by (job, instance, priority_level) (rate(pebbledash_flowcontrol_rejected_requests_total{job="pebbledash"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value }} requests of {{ $labels.priority_level }} a second."
          runbook: docs/alerts.md#overload
          description: /debug/flowcontrol/ on --listen-metrics-urls shows whose they are.
      - alert: PebbledashRequestsWait
        expr: histogram_quantile(0.99, sum by (job, instance, priority_level, le) (rate(pebbledash_flowcontrol_request_wait_duration_seconds_bucket{job="pebbledash"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests of {{ $labels.priority_level }} wait in a queue on {{ $labels.instance }}."
          runbook: docs/alerts.md#overload
      - alert: PebbledashConnectionsRefused
        expr: rate(pebbledash_gateway_refused_connections_total{job="pebbledash"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has too many client connections."
          runbook: docs/alerts.md#overload

  # For "pebbledash mirror". A mirror is a cluster of one member, so the rules above apply to it too.
  - name: pebbledash.mirror
    rules:
      - alert: PebbledashMirrorLags
        expr: pebbledash_mirror_lag_seconds{job="pebbledash"} > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror {{ $labels.instance }} is {{ $value | humanizeDuration }} behind its source."
          runbook: docs/alerts.md#a-mirror
          description: '"pebbledash mirror status" says why. Changes that the source compacts meanwhile become a gap.'
      - alert: PebbledashMirrorStopped
        expr: pebbledash_mirror_stopped{job="pebbledash"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The source of the mirror {{ $labels.instance }} was emptied, restored or replaced."
          runbook: docs/alerts.md#a-mirror
          description: The mirror keeps its copy, and no longer follows. Promote it, or reset it.
      - alert: PebbledashMirrorSourceReturned
        expr: pebbledash_mirror_source_returned{job="pebbledash"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The source of the promoted mirror {{ $labels.instance }} is running again."
          runbook: docs/alerts.md#a-mirror
          description: Two stores take writes. Stop the old one for good.
      - alert: PebbledashMirrorGap
        expr: pebbledash_mirror_last_gap_timestamp_seconds{job="pebbledash"} > time() - 3600
        labels: {severity: warning}
        annotations:
          summary: "The mirror {{ $labels.instance }} has missed changes, so its history has a new gap."
          runbook: docs/alerts.md#a-mirror
      - alert: PebbledashMirrorDiffers
        expr: pebbledash_mirror_comparison_differs{job="pebbledash"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The hash of the mirror {{ $labels.instance }} differs from its source's."
          runbook: docs/alerts.md#a-mirror
          description: Do not promote it before you know which side is right.
      - alert: PebbledashMirrorHasEarlierCopies
        expr: pebbledash_mirror_earlier_copies{job="pebbledash"} > 0
        labels: {severity: warning}
        annotations:
          summary: "The mirror {{ $labels.instance }} keeps a copy from before a reset or damage."
          runbook: docs/alerts.md#a-mirror
          description: The copy is in earlier/ in the data directory, and holds Secrets. It stays until you remove it.

  # For "pebbledash backup follow", with the label job="pebbledash-backup". One healthy follower is enough.
  - name: pebbledash.backup
    rules:
      - alert: PebbledashBackupDown
        # A follower whose target has disappeared counts as down for a day.
        expr: max by (job) (present_over_time(up{job="pebbledash-backup"}[1d])) unless max by (job) (up{job="pebbledash-backup"}) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No backup follower can be scraped, so changes might not be backed up.
          runbook: docs/alerts.md#backups-are-behind
      - alert: PebbledashBackupLags
        expr: min by (job) (pebbledash_backup_lag_seconds{job="pebbledash-backup"}) > 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The repository is {{ $value | humanizeDuration }} behind the cluster."
          runbook: docs/alerts.md#backups-are-behind
          description: The follower's log says why. Changes that are compacted meanwhile become a gap.
      - alert: PebbledashBackupLate
        expr: min by (job) (pebbledash_backup_last_backup_age_seconds{job="pebbledash-backup"} / pebbledash_backup_schedule_seconds{job="pebbledash-backup"}) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Three scheduled backups are missing. A restore takes longer, and nothing is pruned.
          runbook: docs/alerts.md#backups-are-behind
      - alert: PebbledashBackupGap
        # A new follower may count a gap before its first scrape. increase() does not see that gap.
        expr: >-
          increase(pebbledash_backup_gaps_total{job="pebbledash-backup"}[1h]) > 0
          or (pebbledash_backup_gaps_total{job="pebbledash-backup"} > 0 unless pebbledash_backup_gaps_total{job="pebbledash-backup"} offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has missed changes, or the cluster was replaced."
          runbook: docs/alerts.md#backups-are-behind
          description: '"pebbledash backup list" shows the moments that cannot be restored.'
      - alert: PebbledashBackupNotRehearsed
        expr: >-
          time() - max by (job) (pebbledash_backup_last_rehearsal_timestamp_seconds{job="pebbledash-backup"})
          > 2 * min by (job) (pebbledash_backup_rehearsal_schedule_seconds{job="pebbledash-backup"} > 0)
        # A new repository needs time for its first backup and rehearsal.
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: No restore has succeeded for two periods of --rehearse-every.
          runbook: docs/alerts.md#backups-are-unproven
          description: Read the follower's log. If its key can only write, check the job that runs "pebbledash backup rehearse".
      - alert: PebbledashBackupRehearsalFails
        # The follower tries again after an hour.
        expr: increase(pebbledash_backup_failures_total{job="pebbledash-backup",task="rehearsal"}[90m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not restore the newest backup."
          runbook: docs/alerts.md#backups-are-unproven
          description: The follower's log says why. "pebbledash backup verify" checks the older backups.
      - alert: PebbledashBackupPruneFails
        # The follower prunes after each backup. Set [6h] to six times --incremental-every.
        expr: increase(pebbledash_backup_failures_total{job="pebbledash-backup",task="prune"}[6h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot prune, so the repository grows."
          runbook: docs/alerts.md#backups-are-behind
