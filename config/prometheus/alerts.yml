# Prometheus alerts for Matriarch. Load this file through `rule_files`.
#
#     promtool check rules alerts.yml
#     promtool test rules alerts_test.yml
#
# The metrics are described in docs/reference/metrics.md. `runbook_url` names a file in
# docs/runbooks; prefix it with the URL where you host them.
#
# Severity: critical pages an operator, warning needs attention today, info is for the record.
#
# Most rules use the one member that knows best: the Raft leader for reachability (a partitioned
# member sees no others) and the primary for synchronous replication. `scope` is the cluster name,
# `name` the scraped member, and `member` the member that a series describes. The durations assume a
# 10 s scrape interval. Pausing the cluster silences no alerts. `clusterctl stop` silences those
# that follow from it, if every scraped member knows of the stop, but not those about hosts.

groups:
  - name: matriarch-scrape
    rules:
      # One missed scrape may be a busy network; six mean that the member is unmonitored.
      - alert: MatriarchScrapeDown
        expr: >-
          up{job="clusterd"} == 0
          unless on (instance) (
            count_over_time(clusterd_epoch[10m]) and on (scope, name)
            label_replace(max by (scope, member) (clusterd_routine_work{kind="maintenance"}) == 1, "name", "$1", "member", "(.+)")
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: >-
            /metrics on {{ $labels.instance }} has not responded for a minute. The daemon or host is
            down, or Prometheus cannot reach it. If this member is the primary, the other alerts cannot
            see it.
          runbook_url: scrape-down.md

      # Without metrics no other alert works. `absent` cannot name the cluster.
      - alert: MatriarchNothingScraped
        expr: absent(up{job="clusterd"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No Matriarch member can be scraped'
          description: >-
            No target of job clusterd has responded for a minute, so no other Matriarch alert can fire.
          runbook_url: scrape-down.md

  - name: matriarch-primary
    rules:
      # An automatic failover takes a few seconds with the lan preset and well under 30 s with wan.
      # A standby cluster has a standby leader instead of a primary. The primary reports this metric
      # itself, so losing only its scrape also fires this alert, along with MatriarchScrapeDown.
      - alert: MatriarchNoPrimary
        expr: >-
          max by (scope) (clusterd_serves_as_primary) == 0
          unless max by (scope) (patroni_standby_leader) == 1
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no writable primary'
          description: >-
            No scraped member of {{ $labels.scope }} has served as primary for 30 s. Writes are failing.
          runbook_url: no-primary.md

      # Must never happen. Members are scraped at different times, so one evaluation during a
      # switchover may see both primaries, but three in a row (30 s) cannot.
      - alert: MatriarchTwoPrimaries
        expr: sum by (scope) (clusterd_serves_as_primary) > 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has {{ $value }} primaries'
          description: >-
            {{ $value }} members of {{ $labels.scope }} have reported being the primary for 30 s. This
            is either split-brain or two clusters with the same name.
          runbook_url: two-primaries.md

      # The longest lease is 12 s (wan preset), and the guard kills the server before it expires. A
      # server that is out of recovery 30 s later has escaped fencing.
      - alert: MatriarchPrimaryWithoutLease
        expr: patroni_primary == 1 and on (scope, name) clusterd_lease_remaining_seconds == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'PostgreSQL on {{ $labels.name }} is out of recovery without a lease'
          description: >-
            {{ $labels.name }} ({{ $labels.scope }}) has run as a primary without a lease for 30 s. Its
            guard should have killed it.
          runbook_url: two-primaries.md

      # Renewals every 100 ms to 1 s keep the remaining time close to the full lease. Losing half of
      # it means that 5 or 6 renewals in a row failed. The lease duration is not exported, so the
      # ten-minute maximum stands in for it with every preset. Switching to a preset with less than
      # half the lease fires this once, for up to ten minutes. A replaced host has the name of its
      # successor, so the instance must match too.
      - alert: MatriarchLeaseRenewedLate
        expr: >-
          min_over_time(clusterd_lease_remaining_seconds[2m])
          < 0.5 * max_over_time(clusterd_lease_remaining_seconds[10m])
          and on (scope, name, instance) min_over_time(clusterd_serves_as_primary[2m]) == 1
          unless on (scope) max_over_time(clusterd_routine_work{kind=~"reload|settings"}[3m]) == 1
        labels:
          severity: warning
        annotations:
          summary: 'The lease of primary {{ $labels.name }} fell to {{ $value | humanizeDuration }}'
          description: >-
            {{ $labels.name }} ({{ $labels.scope }}) had only {{ $value | humanizeDuration }} left on
            its lease, less than half. If the lease expires, PostgreSQL is stopped even if it is
            healthy.
          runbook_url: lease-not-renewed.md

      # A change of primary or leader causes a few refusals. The slowest preset renews once per
      # second, so this rate is half of its renewals, and no such change takes two minutes.
      - alert: MatriarchRenewalsRefused
        expr: sum by (scope) (rate(clusterd_renewals_refused_total[2m])) > 0.5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Lease renewals are being refused in {{ $labels.scope }}'
          description: >-
            Members of {{ $labels.scope }} refuse {{ $value | humanize }} lease renewals per second. A
            member is renewing an epoch that has ended, or is contacting members that are not the Raft
            leader.
          runbook_url: lease-not-renewed.md

      # A new epoch is reported unless all recent changes were planned. Ten minutes is long
      # enough to be noticed. The epoch is replicated, whereas the failover counters are per
      # process.
      - alert: MatriarchPrimaryChanged
        expr: >-
          max by (scope) (clusterd_epoch) > max by (scope) (clusterd_epoch offset 10m)
          unless max by (scope) (clusterd_recent_primary_losses) == 0
        labels:
          severity: info
        annotations:
          summary: 'Cluster {{ $labels.scope }} started epoch {{ $value }}'
          description: >-
            A failover or an unplanned restart of the primary started epoch {{ $value }} of
            {{ $labels.scope }} in the last ten minutes.
          runbook_url: primary-changed.md

      # Unlike a switchover, this needs a look at the former primary.
      - alert: MatriarchPrimaryLost
        expr: time() - max by (scope) (clusterd_primary_lost_time) < 600
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} lost its primary'
          description: >-
            {{ $labels.scope }} had a failover or an unplanned restart of the primary in the last ten
            minutes.
          runbook_url: primary-changed.md

      # Switchovers and requested restarts do not count.
      - alert: MatriarchPrimaryFlaps
        expr: >-
          max by (scope) (clusterd_epoch) - max by (scope) (clusterd_epoch offset 15m) >= 3
          unless max by (scope) (clusterd_recent_primary_losses) < 3
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} had {{ $value }} new epochs in 15 minutes'
          description: >-
            {{ $labels.scope }} changed or restarted its primary {{ $value }} times in 15 minutes. Each
            change interrupted writes.
          runbook_url: primary-changed.md

  - name: matriarch-group
    rules:
      # An election takes less than 2 s with every preset. Without a leader there are no decisions,
      # and the primary stops within one lease.
      - alert: MatriarchNoLeader
        expr: max by (scope) (clusterd_raft_is_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no Raft leader'
          description: >-
            No scraped member of {{ $labels.scope }} has been the Raft leader for 30 s. Without a
            majority of voters there is no primary and no failover.
          runbook_url: lost-quorum.md

      # A member counts as down only after one lease. A member in maintenance may be down for ten
      # minutes, which covers a reboot.
      - alert: MatriarchMemberNotHeard
        expr: >-
          clusterd_member_up == 0 and on (scope, name) clusterd_raft_is_leader == 1
          unless on (scope, member) (
            clusterd_routine_work{kind="maintenance"} == 1
            and on (scope, member) max_over_time(clusterd_member_up[10m]) == 1
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.member }} of {{ $labels.scope }} is unreachable'
          description: >-
            The Raft leader {{ $labels.name }} has had no contact with member {{ $labels.member }} for a
            minute.
          runbook_url: member-will-not-rejoin.md

      # The excluded checks have alerts of their own.
      - alert: MatriarchCheckFailed
        expr: >-
          max by (scope, member, check) (
            clusterd_check_failed{check!~"quorum|primary|synchronous-standbys|daemon|postgres|data-volume"}
          ) == 1
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Check {{ $labels.check }} fails in {{ $labels.scope }}'
          description: >-
            A failover may not work. Run `clusterctl doctor` for the cause and the next step.
          runbook_url: check-failed.md

      - alert: MatriarchReplayBacklog
        expr: max by (scope, member) (clusterd_check_warning{check="replay-backlog"}) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.member }} of {{ $labels.scope }} has a replay backlog'
          description: >-
            A failover to it may exceed the RTO. Run `clusterctl doctor` for the estimate.
          runbook_url: check-failed.md

      # A majority is floor(voters / 2) + 1. A voter must also be down, so that a cluster of one or
      # two voters does not fire permanently.
      - alert: MatriarchQuorumAtRisk
        expr: >-
          clusterd_raft_voters_up <= floor(clusterd_raft_voters / 2) + 1
          and clusterd_raft_voters_up < clusterd_raft_voters
          and on (scope, name) clusterd_raft_is_leader == 1
          unless on (scope) (
            clusterd_routine_work{kind="maintenance"} == 1
            and on (scope, member) max_over_time(clusterd_member_up[10m]) == 1
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} is one voter from losing its quorum'
          description: >-
            Only {{ $value }} voters of {{ $labels.scope }} are reachable. If one more fails, the
            primary stops within one lease even if it is healthy.
          runbook_url: lost-quorum.md

      # Leadership moves off the primary once after a failover. Five elections in 15 minutes
      # indicate a network or disk that is too slow for the preset.
      - alert: MatriarchManyElections
        expr: >-
          sum by (scope) (increase(clusterd_raft_elections_won_total[15m])) > 5
          unless on (scope) max_over_time(clusterd_routine_work[15m]) == 1
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} has frequent Raft elections'
          description: >-
            {{ $labels.scope }} had about {{ $value | humanize }} Raft leader elections in 15 minutes.
          runbook_url: lease-not-renewed.md

  - name: matriarch-standby
    rules:
      # Also covers the primary; one that is down and not replaced fires MatriarchNoPrimary. Five
      # minutes allow for a restart and a sizable crash recovery. A witness has no data probe, so it
      # is excluded.
      - alert: MatriarchPostgresNotRunning
        expr: >-
          patroni_postgres_running == 0
          and on (scope, name) clusterd_probe_age_seconds{probe="data"}
          unless on (scope, name)
          label_replace(max by (scope, member) (clusterd_routine_work{kind="clone"}) == 1, "name", "$1", "member", "(.+)")
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'PostgreSQL on {{ $labels.name }} is not running'
          description: >-
            PostgreSQL on {{ $labels.name }} ({{ $labels.scope }}) has been down for 5 minutes. A clone
            may be in progress.
          runbook_url: member-will-not-rejoin.md

      # The standby is running but receives no WAL. Following a new primary takes only seconds.
      # The standby leader of a warm site is not meant to stream.
      - alert: MatriarchStandbyNotStreaming
        expr: >-
          (patroni_replica == 1
          or (patroni_standby_leader == 1 unless on (scope, name) clusterd_site_replayed_commit_age_seconds))
          and on (scope, name) patroni_postgres_streaming == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.name }} is not streaming'
          description: >-
            {{ $labels.name }} ({{ $labels.scope }}) is running as a standby but has not streamed for 2
            minutes.
          runbook_url: member-will-not-rejoin.md

      # Four 16 MB WAL segments. An asynchronous standby may briefly lag this much under heavy
      # writes. In async mode, maximum_lag_on_failover (default 1 MB) prevents its promotion.
      - alert: MatriarchStandbyReceivesLate
        expr: max by (scope, member) (clusterd_receive_lag_bytes) > 64 * 1024 * 1024
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.member }} has a receive lag of {{ $value | humanize1024 }}B'
          description: >-
            {{ $labels.member }} ({{ $labels.scope }}) has lagged in receiving WAL for 2 minutes and is
            {{ $value | humanize1024 }}B behind the primary.
          runbook_url: standby-lags.md

      # Received WAL is safe, but a promotion must replay it first, and this much takes minutes.
      # Exclude by name any standby whose replay is paused or delayed on purpose.
      - alert: MatriarchStandbyReplaysLate
        expr: max by (scope, member) (clusterd_replay_lag_bytes) > 1024 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.member }} has a replay lag of {{ $value | humanize1024 }}B'
          description: >-
            {{ $labels.member }} ({{ $labels.scope }}) has lagged in replaying WAL for 5 minutes and is
            {{ $value | humanize1024 }}B behind the primary. Its reads are stale, and a promotion would
            have to wait for the replay.
          runbook_url: standby-lags.md

      # The primary's disk probe commits at least once per second, so the age of the last replayed
      # commit is the lag plus the clock offset between the primary and Prometheus. The metric is 0
      # on a member that is not a standby or has replayed nothing yet.
      - alert: MatriarchStandbyShowsOldData
        expr: >-
          time() - patroni_xlog_replayed_timestamp > 120
          and patroni_xlog_replayed_timestamp > 0
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.name }} serves data that is {{ $value | humanizeDuration }} old'
          description: >-
            The last commit replayed by {{ $labels.name }} ({{ $labels.scope }}) is
            {{ $value | humanizeDuration }} old. Its replay is lagging or paused, or there is no
            primary.
          runbook_url: standby-lags.md

  - name: matriarch-durability
    rules:
      # In sync mode, a primary with no standby left continues alone, and no other member can be
      # promoted until a standby is back. A restarting standby returns, or is replaced in the sync
      # quorum, within a minute.
      - alert: MatriarchNobodyConfirms
        expr: >-
          clusterd_sync_k_wanted > 0
          and on (scope, name) clusterd_sync_k == 0
          and on (scope, name) clusterd_serves_as_primary == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no synchronous standby'
          description: >-
            No standby has acknowledged commits of primary {{ $labels.name }} ({{ $labels.scope }}) for
            a minute; sync_standbys is {{ $value }}. If its host fails now, writes stop until it is back.
          runbook_url: commits-not-confirmed.md

      # As above, but at least one synchronous standby is left. A returning standby must stream for
      # 30 s before it becomes synchronous again.
      - alert: MatriarchFewerConfirm
        expr: >-
          clusterd_sync_k > 0 and on (scope, name) clusterd_sync_k < clusterd_sync_k_wanted
          and on (scope, name) clusterd_serves_as_primary == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} has fewer synchronous standbys than configured'
          description: >-
            For 2 minutes, commits in {{ $labels.scope }} have waited for only {{ $value }} standbys,
            fewer than sync_standbys.
          runbook_url: commits-not-confirmed.md

      # If the mode allows it, a failed standby leaves the sync quorum within 2 s. Writes that are
      # blocked for 30 s (strict mode) need an operator.
      - alert: MatriarchWritesWait
        expr: clusterd_sync_writes_wait == 1 and on (scope, name) clusterd_serves_as_primary == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Writes in {{ $labels.scope }} are blocked waiting for a synchronous standby'
          description: >-
            For 30 s, fewer standbys than the sync quorum requires have acknowledged commits of primary
            {{ $labels.name }} ({{ $labels.scope }}). Reads are unaffected.
          runbook_url: commits-not-confirmed.md

      # An override of synchronous_commit on a server, role, database or function persists until it
      # is changed, so this is not urgent. Five minutes ignore brief experiments.
      - alert: MatriarchCommitOverrides
        expr: clusterd_sync_commit_overrides > 0 and on (scope, name) clusterd_serves_as_primary == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Some commits in {{ $labels.scope }} bypass synchronous replication'
          description: >-
            {{ $value }} roles, databases, functions, files or sessions in {{ $labels.scope }} override
            synchronous_commit, so their commits do not wait as the durability mode requires.
          runbook_url: commits-not-confirmed.md

      # Each cancelled wait is an acknowledged commit that may exist only on the primary, so one is
      # enough to alert. No `for`: the range keeps the alert firing for ten minutes.
      - alert: MatriarchCancelledWaits
        expr: increase(clusterd_sync_cancelled_waits_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Commits on {{ $labels.name }} completed without a standby acknowledgement'
          description: >-
            A client, pooler or operator cancelled about {{ $value | humanize }} synchronous replication
            waits on {{ $labels.name }} ({{ $labels.scope }}) in ten minutes. Those commits may exist
            only on the primary.
          runbook_url: commits-not-confirmed.md

      # A client that is not a member streams with a member's name and the replication password.
      - alert: MatriarchStrangersConfirmed
        expr: increase(clusterd_sync_strangers_ended_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: 'A non-member acknowledged commits under the name of a member of {{ $labels.scope }}'
          description: >-
            About {{ $value | humanize }} replication connections to {{ $labels.name }}
            ({{ $labels.scope }}) were terminated in ten minutes because they acknowledged commits
            without being a member's standby.
          runbook_url: commits-not-confirmed.md

  - name: matriarch-archive
    rules:
      # Archiving is retried continuously; a single failure may be a brief storage outage.
      - alert: MatriarchArchiveFails
        expr: clusterd_archive_failing == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'WAL archiving is failing in {{ $labels.scope }}'
          description: >-
            {{ $labels.name }} ({{ $labels.scope }}) has been unable to archive WAL for 2 minutes.
            Nothing is lost yet, but WAL accumulates in pg_wal and will fill its volume.
          runbook_url: archive-lags.md

      # A segment is switched after archive_timeout (default 60 s) at the latest. The threshold is
      # five times that; raise it together with archive_timeout.
      - alert: MatriarchArchiveLags
        expr: clusterd_archive_lag_seconds > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The WAL archive of {{ $labels.scope }} is {{ $value | humanizeDuration }} behind'
          description: >-
            Commits in {{ $labels.scope }} from the last {{ $value | humanizeDuration }} may not be
            archived yet. They would be lost if all members failed now.
          runbook_url: archive-lags.md

      # After a failover or a daemon restart, the position is known once the next segment is
      # archived.
      - alert: MatriarchArchiveUnknown
        expr: >-
          clusterd_archive_failing unless on (scope, name) clusterd_archive_lag_seconds
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The WAL archive position of {{ $labels.scope }} is unknown'
          description: >-
            {{ $labels.name }} ({{ $labels.scope }}) has archived no WAL segment since it became primary
            or its daemon started, at least 10 minutes ago.
          runbook_url: archive-lags.md

  - name: matriarch-recovery
    rules:
      # The objectives are the settings rto, rpo, backup_age and verification_age; unset ones are
      # not exported. Each member evaluates them from the replicated state, which may be stale on a
      # partitioned member, so the worst result counts. An RTO breach persists until the next
      # failover or verification is measured.
      - alert: MatriarchRtoBreached
        expr: max by (scope, objective) (clusterd_objective_breached{objective=~"rto-failover|rto-restore"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} exceeded its RTO ({{ $labels.objective }})'
          description: >-
            The latest measurement of {{ $labels.objective }} for {{ $labels.scope }} exceeded the rto
            setting. The next recovery is likely to exceed it too.
          runbook_url: objective-breached.md

      # It fires until a later drill of the same kind passes. A skipped drill changes nothing.
      - alert: MatriarchDrillFailed
        expr: max by (scope, kind) (clusterd_drill_failed) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The last {{ $labels.kind }} drill of {{ $labels.scope }} failed'
          description: >-
            The drill did not recover {{ $labels.scope }} within its objectives, or could not verify the
            result. A real recovery may fail in the same way.
          runbook_url: drill-failed.md

      - alert: MatriarchRpoBreached
        expr: max by (scope) (clusterd_objective_breached{objective="rpo-archive"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The WAL archive lag of {{ $labels.scope }} exceeds its RPO'
          description: >-
            If all members of {{ $labels.scope }} failed now, more commits would be lost than the rpo
            setting allows.
          runbook_url: objective-breached.md

      - alert: MatriarchBackupTooOld
        expr: >-
          max by (scope) (clusterd_objective_breached{objective="backup-age"}) == 1
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The latest backup of {{ $labels.scope }} is too old'
          description: >-
            No completed scheduled backup of {{ $labels.scope }} started within the backup_age setting.
          runbook_url: objective-breached.md

      - alert: MatriarchProofTooOld
        expr: >-
          max by (scope) (clusterd_objective_breached{objective="verification-age"}) == 1
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The latest backup verification of {{ $labels.scope }} is too old'
          description: >-
            No scheduled verification of {{ $labels.scope }} has succeeded within the verification_age
            setting.
          runbook_url: objective-breached.md

      # A backup is attempted three times, a minute apart. Five minutes ignore failures that a retry
      # fixes.
      - alert: MatriarchBackupFailed
        expr: max by (scope) (clusterd_scheduled_backup_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The latest scheduled backup of {{ $labels.scope }} failed'
          description: >-
            The latest finished scheduled backup of {{ $labels.scope }} was not stored in the
            repository.
          runbook_url: schedule-failed.md

      - alert: MatriarchVerificationFailed
        expr: max by (scope) (clusterd_verification_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Backup verification failed in {{ $labels.scope }}'
          description: >-
            The latest finished scheduled verification of {{ $labels.scope }} did not succeed. The
            latest backup may not be restorable.
          runbook_url: schedule-failed.md

      - alert: MatriarchPruningFailed
        expr: max by (scope) (clusterd_pruning_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The latest scheduled pruning of {{ $labels.scope }} failed'
          description: >-
            The latest finished scheduled pruning of {{ $labels.scope }} failed, so the repository keeps
            growing.
          runbook_url: schedule-failed.md

      # A due backup starts within seconds once the previous one has finished. An hour allows for a
      # long failover or a long previous run. Nothing starts while the cluster is paused.
      - alert: MatriarchBackupOverdue
        expr: >-
          time() - max by (scope) (clusterd_scheduled_backup_next_time) > 3600
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A backup of {{ $labels.scope }} is {{ $value | humanizeDuration }} overdue'
          description: >-
            According to backup_schedule, a backup of {{ $labels.scope }} was due
            {{ $value | humanizeDuration }} ago, but no member has started it.
          runbook_url: schedule-failed.md

      - alert: MatriarchVerificationOverdue
        expr: >-
          time() - max by (scope) (clusterd_verification_next_time) > 3600
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A verification of {{ $labels.scope }} is {{ $value | humanizeDuration }} overdue'
          description: >-
            According to verify_schedule, a verification of {{ $labels.scope }} was due
            {{ $value | humanizeDuration }} ago, but no member has started it.
          runbook_url: schedule-failed.md

      # One member audits the archive every ten minutes (backup.audit_interval) and rechecks
      # segments that appear to be missing.
      - alert: MatriarchArchiveHole
        expr: max by (scope) (clusterd_archive_missing_segments) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The WAL archive of {{ $labels.scope }} has a gap of {{ $value }} segments'
          description: >-
            {{ $value }} WAL segments of {{ $labels.scope }} since the oldest backup are missing from
            the repository. Backups taken before the gap cannot be recovered to any point after it.
          runbook_url: archive-hole.md

      - alert: MatriarchArchiveBroken
        expr: max by (scope) (clusterd_archive_problems) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The WAL archive of {{ $labels.scope }} is inconsistent'
          description: >-
            In the archive of {{ $labels.scope }}, a segment has two different contents, a timeline
            history file is missing, or no backup leads to the latest timeline. A restore may stop at
            that point.
          runbook_url: archive-hole.md

      # Six failed audits in a row. Raise the threshold together with backup.audit_interval.
      - alert: MatriarchArchiveNotAudited
        expr: >-
          time() - max by (scope) (clusterd_archive_audit_time) > 3600
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The WAL archive of {{ $labels.scope }} has not been audited for {{ $value | humanizeDuration }}'
          description: >-
            The last successful check of the WAL archive of {{ $labels.scope }} for gaps was
            {{ $value | humanizeDuration }} ago.
          runbook_url: archive-hole.md

      # Longer than the retries of a scheduled job, and than the delays of the more specific alerts.
      - alert: MatriarchJobNotSucceeding
        expr: >-
          count by (scope, kind, target) (
            clusterd_job_last_success_time{state="failing"}
            or clusterd_job_last_success_time{state="overdue"}
            unless on (scope) min by (scope) (clusterd_stopped) == 1
          ) > 0
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: 'The job {{ $labels.kind }} {{ $labels.target }} of {{ $labels.scope }} is failing or overdue'
          description: >-
            A configured job of {{ $labels.scope }} has been failing or overdue for 20 minutes.
            `clusterctl status` shows the cause and the remedy.
          runbook_url: schedule-failed.md

      # A mirror is updated every minute, so this is many failed attempts in a row.
      - alert: MatriarchCopyFailing
        expr: max by (scope, repository) (clusterd_repository_copy_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Copying the repository of {{ $labels.scope }} to {{ $labels.repository }} is failing'
          description: >-
            No new data of {{ $labels.scope }} has been copied to {{ $labels.repository }} for 15
            minutes. If the main repository were lost now, everything stored since then would be lost
            too.
          runbook_url: archive-lags.md

  - name: matriarch-disk
    rules:
      # The probe runs every second and counts as stuck after 3 s. A primary steps down after
      # probe_limit (default 5 s) without progress. A standby takes no action.
      - alert: MatriarchDiskStuck
        expr: clusterd_probe_stuck == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.name }} cannot write (probe {{ $labels.probe }})'
          description: >-
            No durable write of probe {{ $labels.probe }} on {{ $labels.name }} ({{ $labels.scope }})
            has succeeded for 30 s.
          runbook_url: disk-slow-or-full.md

      # Writing and syncing 8 kB normally takes milliseconds, and every commit needs at least one
      # such write. The five-minute median ignores checkpoints.
      - alert: MatriarchDiskSlow
        expr: quantile_over_time(0.5, clusterd_probe_seconds[5m]) > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Writes on {{ $labels.name }} take {{ $value | humanizeDuration }} (probe {{ $labels.probe }})'
          description: >-
            The median durable write of probe {{ $labels.probe }} on {{ $labels.name }}
            ({{ $labels.scope }}) took {{ $value | humanizeDuration }} over the last 5 minutes.
          runbook_url: disk-slow-or-full.md

      # A volume with less than 8 MiB free counts as unwritable. 2 GiB (128 WAL segments of 16 MB)
      # leave time to act.
      - alert: MatriarchDiskNearlyFull
        expr: clusterd_free_bytes < 2 * 1024 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.name }} has only {{ $value | humanize1024 }}B of free disk space'
          description: >-
            The data volume of {{ $labels.name }} ({{ $labels.scope }}) has {{ $value | humanize1024 }}B
            free. PostgreSQL cannot write to a full volume.
          runbook_url: disk-slow-or-full.md

  - name: matriarch-sites
    rules:
      # Every member polls the paired site. One that reaches it is enough.
      - alert: MatriarchSiteUnreachable
        expr: max by (scope) (clusterd_site_other_reachable) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} cannot reach its paired site'
          description: >-
            No member of {{ $labels.scope }} has received a report of the paired site for 2 minutes.
          runbook_url: site-link.md

      # An unknown lag has no series, so this fires unless the lag is known to be low. A warm site
      # only replays the archive and may lag more.
      - alert: MatriarchSiteLags
        expr: >-
          max by (scope) (clusterd_site_passive) == 1
          unless max by (scope) (clusterd_site_lag_seconds) <= 60
          unless max by (scope) (clusterd_site_replayed_commit_age_seconds) <= 600
          unless on (scope) min by (scope) (clusterd_stopped) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The lag of standby cluster {{ $labels.scope }} is high or unknown'
          description: >-
            For 5 minutes, {{ $labels.scope }} has been more than a minute behind the active site (10
            minutes if it is a warm site), or unable to measure its lag.
          runbook_url: site-link.md

  - name: matriarch-upkeep
    rules:
      # Five minutes allow for several retries and a short outage of the endpoint.
      - alert: MatriarchWebhookStalled
        expr: max by (scope, webhook) (clusterd_webhook_oldest_pending_seconds) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Webhook {{ $labels.webhook }} of {{ $labels.scope }} does not receive events'
          description: >-
            An event of {{ $labels.scope }} has been waiting for delivery to {{ $labels.webhook }} for
            more than 5 minutes.
          runbook_url: webhook-failing.md

      - alert: MatriarchWebhookDropped
        expr: sum by (scope, webhook) (increase(clusterd_webhook_dropped_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Events for webhook {{ $labels.webhook }} of {{ $labels.scope }} were dropped'
          description: >-
            In the last 15 minutes, {{ $labels.webhook }} rejected an event, or was unavailable for
            so long that one could not be kept.
          runbook_url: webhook-failing.md

      # A rolling restart applies such a change in one pass; after an hour it has probably been
      # forgotten.
      - alert: MatriarchPendingRestart
        expr: patroni_pending_restart == 1
        for: 1h
        labels:
          severity: info
        annotations:
          summary: '{{ $labels.name }} has a pending restart'
          description: >-
            A change on {{ $labels.name }} ({{ $labels.scope }}) has been waiting for a PostgreSQL
            restart for an hour.
          runbook_url: pause-or-pending-restart.md

      # A member renews its built-in certificate 30 days before it expires.
      - alert: MatriarchCertificateExpiring
        expr: min by (scope, kind, subject) (clusterd_certificate_expiry_time) - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'A certificate of {{ $labels.scope }} expires soon'
          description: >-
            A certificate of {{ $labels.scope }} ({{ $labels.kind }} {{ $labels.subject }}) has expired
            or expires in less than 14 days.
          runbook_url: certificate-expiry.md

      # There is no automatic failover during a pause. Half an hour allows for a long planned task.
      - alert: MatriarchPaused
        expr: max by (scope) (patroni_is_paused) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} is paused'
          description: >-
            {{ $labels.scope }} has been paused for 30 minutes, so there is no automatic failover. The
            lease is still enforced.
          runbook_url: pause-or-pending-restart.md

      # Stands in for the alerts that a planned stop silences.
      - alert: MatriarchStopped
        expr: min by (scope) (clusterd_stopped) == 1
        for: 1m
        labels:
          severity: info
        annotations:
          summary: 'Cluster {{ $labels.scope }} is stopped on purpose'
          description: >-
            PostgreSQL stays stopped on every member of {{ $labels.scope }} until `clusterctl start`.
          runbook_url: no-primary.md
