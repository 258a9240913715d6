# What to be woken for, and what to read in the morning. Load it as `rule_files` of Prometheus.
#
#     promtool check rules alerts.yml
#     promtool test rules alerts_test.yml
#
# Every metric is described in docs/reference/metrics.md. `runbook_url` is a file of docs/runbooks; put your own
# address in front of it where you keep them.
#
# severity: critical, somebody gets up; warning, today; info, to know what happened.
#
# Most questions are put to one member only, because the others know less: who is heard to the Raft
# leader (a member that is cut off hears nobody), who confirms commits to the primary. `scope` is the name
# of the cluster, `name` the member that was scraped, `member` the one that it speaks of.
# Times suppose a scrape every 10 s. A pause of the cluster silences nothing here.

groups:
  - name: matriarch-scrape
    rules:
      # One missed scrape is a busy network, six are a member whose state nobody sees.
      - alert: MatriarchScrapeDown
        expr: up{job="clusterd"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: >-
            /metrics of {{ $labels.instance }} has not answered for a minute: its daemon or its host is down,
            or Prometheus cannot reach it. If it was the primary, the other alerts know nothing of it.
          runbook_url: scrape-down.md

      # Blind is worse than ill. `absent` cannot say of which cluster.
      - alert: MatriarchNothingScraped
        expr: absent(up{job="clusterd"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No member of any cluster can be scraped
          description: >-
            No target of job clusterd has answered for a minute. None of the other alerts can fire.
          runbook_url: scrape-down.md

  - name: matriarch-primary
    rules:
      # An automatic failover ends within some seconds in preset lan, some more in wan: 30 s are not one.
      # A standby cluster has none, and somebody who leads it.
      # Asked of the primary itself; when only its scrape is lost, this fires too, beside MatriarchScrapeDown.
      - alert: MatriarchNoPrimary
        expr: >-
          max by (scope) (clusterd_serves_as_primary) == 0
          unless max by (scope) (patroni_standby_leader) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no primary that takes writes'
          description: >-
            None of the scraped members of {{ $labels.scope }} has served as primary for 30 s: writes fail.
          runbook_url: no-primary.md

      # Must never be. Members are not scraped at the same moment, so one look in the middle of a
      # switchover may show both; three looks, 30 s, may not.
      - alert: MatriarchTwoPrimaries
        expr: sum by (scope) (clusterd_serves_as_primary) > 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has {{ $value }} primaries'
          description: >-
            {{ $value }} members of {{ $labels.scope }} have said for 30 s that they serve as primary.
            This must never be. It is also what two clusters of one name look like.
          runbook_url: two-primaries.md

      # The longest lease is 12 s (preset wan); at its end the guard has killed the server. What is out of
      # recovery 30 s later escaped it.
      - alert: MatriarchPrimaryWithoutLease
        expr: patroni_primary == 1 and on (scope, name) clusterd_lease_remaining_seconds == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'PostgreSQL of {{ $labels.name }} is out of recovery without a lease'
          description: >-
            {{ $labels.name }} of {{ $labels.scope }} has run as a primary for 30 s, and holds no lease. Its
            guard should have killed it.
          runbook_url: two-primaries.md

      # A renewal every R (100 ms to 1 s) keeps what is left near the whole lease. Half of it gone means
      # that 5 to 6 renewals in a row were not confirmed. The whole lease is not served as a metric; the
      # most that was left in ten minutes is as good, and works for every preset. After a change to a
      # preset with a lease of less than half this fires for up to ten minutes, once.
      - alert: MatriarchLeaseRenewedLate
        expr: >-
          min_over_time(clusterd_lease_remaining_seconds[2m])
          < 0.5 * max_over_time(clusterd_lease_remaining_seconds[10m])
          and on (scope, name) min_over_time(clusterd_serves_as_primary[2m]) == 1
        labels:
          severity: warning
        annotations:
          summary: 'The lease of primary {{ $labels.name }} fell to {{ $value | humanizeDuration }}'
          description: >-
            {{ $labels.name }} of {{ $labels.scope }} had {{ $value | humanizeDuration }} of its lease left,
            less than half. At its end PostgreSQL is stopped, however healthy it is.
          runbook_url: lease-not-renewed.md

      # A change of the primary or of the leader refuses a few. The slowest preset renews once a second: one
      # in two seconds, for two minutes, is half of its renewals, and no change takes so long.
      - alert: MatriarchRenewalsRefused
        expr: sum by (scope) (rate(clusterd_renewals_refused_total[2m])) > 0.5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Renewals of a lease are refused in {{ $labels.scope }}'
          description: >-
            Members of {{ $labels.scope }} refuse {{ $value | humanize }} renewals a second: somebody holds on to
            an epoch that is over, or asks members that do not lead.
          runbook_url: lease-not-renewed.md

      # A new epoch is a failover, a switchover or a restart of the primary. Ten minutes are long enough to
      # be seen. The epoch is replicated; the counters of failovers are those of one process.
      - alert: MatriarchPrimaryChanged
        expr: max by (scope) (clusterd_epoch) > max by (scope) (clusterd_epoch offset 10m)
        labels:
          severity: info
        annotations:
          summary: 'Cluster {{ $labels.scope }} is in epoch {{ $value }}'
          description: >-
            A failover, a switchover or a restart of the primary began epoch {{ $value }} of
            {{ $labels.scope }} in the last ten minutes.
          runbook_url: primary-changed.md

      # Three in a quarter of an hour are no plan. A roll of restarts over a cluster makes one.
      - alert: MatriarchPrimaryFlaps
        expr: max by (scope) (clusterd_epoch) - max by (scope) (clusterd_epoch offset 15m) >= 3
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} had {{ $value }} new epochs in 15 minutes'
          description: >-
            {{ $labels.scope }} changed or restarted its primary {{ $value }} times in 15 minutes. Each was an
            outage of writes.
          runbook_url: primary-changed.md

  - name: matriarch-group
    rules:
      # An election takes less than 2 s in every preset. Without a leader nothing is decided, and the
      # primary stops within one lease.
      - alert: MatriarchNoLeader
        expr: max by (scope) (clusterd_raft_is_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no Raft leader'
          description: >-
            No scraped member of {{ $labels.scope }} has led for 30 s. Without a majority of the voters there is
            no primary, and none can be promoted.
          runbook_url: lost-quorum.md

      # Not heard is longer than one lease already. A restart of a daemon takes seconds, of a host minutes;
      # after one it is nobody's plan any more, or somebody should have silenced this.
      - alert: MatriarchMemberNotHeard
        expr: clusterd_member_up == 0 and on (scope, name) clusterd_raft_is_leader == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.member }} of {{ $labels.scope }} is not heard'
          description: >-
            The Raft leader {{ $labels.name }} has not heard member {{ $labels.member }} for a minute.
          runbook_url: member-will-not-rejoin.md

      # The excluded checks have alerts of their own.
      - alert: MatriarchCheckFailed
        expr: >-
          max by (scope, member, check) (
            clusterd_check_failed{check!~"quorum|primary|synchronous-standbys|daemon|postgres|data-volume"}
          ) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Check {{ $labels.check }} fails in {{ $labels.scope }}'
          description: >-
            A failover may not work. Run `clusterctl doctor` for the cause and the next step.
          runbook_url: check-failed.md

      # A majority is floor(voters / 2) + 1. A group that never had more (one or two voters) is not told
      # of every minute: somebody must have been lost.
      - alert: MatriarchQuorumAtRisk
        expr: >-
          clusterd_raft_voters_up <= floor(clusterd_raft_voters / 2) + 1
          and clusterd_raft_voters_up < clusterd_raft_voters
          and on (scope, name) clusterd_raft_is_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.scope }} is one voter from losing its quorum'
          description: >-
            {{ $value }} voters of {{ $labels.scope }} are heard: when one more is lost, the primary stops within
            one lease, although it is healthy.
          runbook_url: lost-quorum.md

      # Leadership moves off the primary once after a failover. Five elections in a quarter of an hour are
      # a network or a disk that cannot keep up with the preset.
      - alert: MatriarchManyElections
        expr: sum by (scope) (increase(clusterd_raft_elections_won_total[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} elects leader after leader'
          description: >-
            About {{ $value | humanize }} elections were won in {{ $labels.scope }} in 15 minutes.
          runbook_url: lease-not-renewed.md

  - name: matriarch-standby
    rules:
      # A primary counts here too: one that has ended and is not replaced is MatriarchNoPrimary. Five
      # minutes are a restart and a crash recovery of some size. Only a member with a data volume has
      # this probe, so a witness is left out.
      - alert: MatriarchPostgresNotRunning
        expr: >-
          patroni_postgres_running == 0
          and on (scope, name) clusterd_probe_age_seconds{probe="data"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'PostgreSQL of {{ $labels.name }} does not run'
          description: >-
            PostgreSQL of {{ $labels.name }} ({{ $labels.scope }}) has not run for 5 minutes; it may be cloning.
          runbook_url: member-will-not-rejoin.md

      # It runs, and receives nothing. Following a new primary takes seconds.
      - alert: MatriarchStandbyNotStreaming
        expr: (patroni_replica == 1 or patroni_standby_leader == 1) and on (scope, name) patroni_postgres_streaming == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.name }} does not stream'
          description: >-
            {{ $labels.name }} of {{ $labels.scope }} runs as a standby and has not streamed for 2 minutes.
          runbook_url: member-will-not-rejoin.md

      # Four segments of WAL. A standby that is in nobody's rule may be that far behind for a moment of heavy
      # writing; maximum_lag_on_failover (1 MB unless set) keeps it from being promoted in mode async.
      - alert: MatriarchStandbyReceivesLate
        expr: max by (scope, member) (clusterd_receive_lag_bytes) > 64 * 1024 * 1024
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.member }} lacks {{ $value | humanize1024 }}B of WAL'
          description: >-
            {{ $labels.member }} of {{ $labels.scope }} has received {{ $value | humanize1024 }}B less than the
            primary has written, for 2 minutes.
          runbook_url: standby-lags.md

      # What it received it has, so nothing is lost; but a promotion waits until it is replayed, and so much
      # takes minutes. A standby with a paused or delayed replay is expected here: leave its name out.
      - alert: MatriarchStandbyReplaysLate
        expr: max by (scope, member) (clusterd_replay_lag_bytes) > 1024 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.member }} has {{ $value | humanize1024 }}B of WAL to replay'
          description: >-
            {{ $labels.member }} of {{ $labels.scope }} has replayed {{ $value | humanize1024 }}B less than the primary
            has written, for 5 minutes: what it shows is old, and a promotion would wait for it.
          runbook_url: standby-lags.md

      # The primary commits at least once a second (the probe of its disk), so what is replayed is never
      # older than the lag and the difference between the clocks of the primary and of Prometheus. 0 is told by
      # whoever is no standby or has replayed nothing yet.
      - alert: MatriarchStandbyShowsOldData
        expr: >-
          time() - patroni_xlog_replayed_timestamp > 120
          and patroni_xlog_replayed_timestamp > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Standby {{ $labels.name }} shows data of {{ $value | humanizeDuration }} ago'
          description: >-
            The newest commit that {{ $labels.name }} of {{ $labels.scope }} has replayed is
            {{ $value | humanizeDuration }} old: its replay is behind or paused, or there is no primary.
          runbook_url: standby-lags.md

  - name: matriarch-durability
    rules:
      # In mode sync with no standby left the primary goes on alone, and until one is back nobody else may
      # be promoted. A standby that restarts is back sooner than in a minute, or the rule takes another.
      - alert: MatriarchNobodyConfirms
        expr: >-
          clusterd_sync_k_wanted > 0
          and on (scope, name) clusterd_sync_k == 0
          and on (scope, name) clusterd_serves_as_primary == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Commits of {{ $labels.scope }} are on one disk only'
          description: >-
            Nobody has confirmed commits of primary {{ $labels.name }} ({{ $labels.scope }}) for a minute; k is
            {{ $value }}. If its host is lost now, writes stop until it is back.
          runbook_url: commits-not-confirmed.md

      # As above, with somebody left. A standby that was away needs half a minute of streaming to come back.
      - alert: MatriarchFewerConfirm
        expr: >-
          clusterd_sync_k > 0 and on (scope, name) clusterd_sync_k < clusterd_sync_k_wanted
          and on (scope, name) clusterd_serves_as_primary == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Commits of {{ $labels.scope }} have fewer copies than the settings ask for'
          description: >-
            A commit of {{ $labels.scope }} has needed {{ $value }} confirmations for 2 minutes, fewer than k.
          runbook_url: commits-not-confirmed.md

      # The rule drops a standby that is gone within 2 s where the mode lets it. Writes that wait for 30 s
      # wait for a person (strict).
      - alert: MatriarchWritesWait
        expr: clusterd_sync_writes_wait == 1 and on (scope, name) clusterd_serves_as_primary == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Writes of {{ $labels.scope }} wait for a standby'
          description: >-
            Fewer standbys than its rule asks for have confirmed commits of primary {{ $labels.name }}
            ({{ $labels.scope }}) for 30 s. Reads go on.
          runbook_url: commits-not-confirmed.md

      # A server, role, database or function with another synchronous_commit stays until somebody changes it,
      # so there is no hurry; five minutes leave out an experiment.
      - alert: MatriarchCommitOverrides
        expr: clusterd_sync_commit_overrides > 0 and on (scope, name) clusterd_serves_as_primary == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Commits of {{ $labels.scope }} do not wait for standbys'
          description: >-
            {{ $value }} roles, databases, functions, files or sessions of {{ $labels.scope }} set
            synchronous_commit so that their commits do not wait as the durability mode promises.
          runbook_url: commits-not-confirmed.md

      # Each is a commit that was acknowledged and is perhaps on the primary only: one is worth a look. No
      # `for`: the window keeps it up for ten minutes.
      - alert: MatriarchCancelledWaits
        expr: increase(clusterd_sync_cancelled_waits_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Commits on {{ $labels.name }} were acknowledged without confirmation'
          description: >-
            About {{ $value | humanize }} waits for a confirmation were cancelled on {{ $labels.name }}
            ({{ $labels.scope }}) in ten minutes: a client, a pooler or a person ended them.
          runbook_url: commits-not-confirmed.md

      # Somebody streams under a member's name with its password, and is not the member.
      - alert: MatriarchStrangersConfirmed
        expr: increase(clusterd_sync_strangers_ended_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: 'Somebody confirmed commits under a name of {{ $labels.scope }} that is not theirs'
          description: >-
            About {{ $value | humanize }} connections to {{ $labels.name }} ({{ $labels.scope }}) were ended in ten
            minutes: they confirmed commits and were no member's standby.
          runbook_url: commits-not-confirmed.md

  - name: matriarch-archive
    rules:
      # A file is tried again and again; one failure may be a store that was away for a moment.
      - alert: MatriarchArchiveFails
        expr: clusterd_archive_failing == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'WAL of {{ $labels.scope }} cannot be archived'
          description: >-
            {{ $labels.name }} of {{ $labels.scope }} has not been able to archive WAL for 2 minutes. Nothing is lost
            yet: WAL stays in pg_wal, and fills its volume.
          runbook_url: archive-lags.md

      # A segment ends after archive_timeout (60 s unless set) at the latest. Five times that is late; raise
      # it together with archive_timeout.
      - alert: MatriarchArchiveLags
        expr: clusterd_archive_lag_seconds > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The archive of {{ $labels.scope }} is {{ $value | humanizeDuration }} behind'
          description: >-
            Commits of {{ $labels.scope }} from the last {{ $value | humanizeDuration }} are not surely in the repository.
            If all members were lost now, so would they be.
          runbook_url: archive-lags.md

      # After a failover or a restart of the daemon the position is known with the next segment.
      - alert: MatriarchArchiveUnknown
        expr: clusterd_archive_failing unless on (scope, name) clusterd_archive_lag_seconds
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Nobody knows how far the archive of {{ $labels.scope }} is'
          description: >-
            {{ $labels.name }} of {{ $labels.scope }} has been the primary for 10 minutes, or its daemon has run so long,
            and no position in its archive is known: no segment has been archived since.
          runbook_url: archive-lags.md

  - name: matriarch-recovery
    rules:
      # What is promised is in the settings (rto, rpo, backup_age, verification_age); every member judges by the
      # replicated state, and one that is cut off may know less: the worst counts. What is not promised is not served.
      # One of an RTO stays until the next failover or verification is measured.
      - alert: MatriarchRtoBreached
        expr: max by (scope, objective) (clusterd_objective_breached{objective=~"rto-failover|rto-restore"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'It took {{ $labels.scope }} longer than promised ({{ $labels.objective }})'
          description: >-
            The last time that {{ $labels.objective }} of {{ $labels.scope }} was measured it took longer than setting rto
            promises: the next loss would, too.
          runbook_url: objective-breached.md

      - alert: MatriarchRpoBreached
        expr: max by (scope) (clusterd_objective_breached{objective="rpo-archive"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The repository of {{ $labels.scope }} is further behind than promised'
          description: >-
            If all members of {{ $labels.scope }} were lost now, more commits would be lost than setting rpo promises.
          runbook_url: objective-breached.md

      - alert: MatriarchBackupTooOld
        expr: max by (scope) (clusterd_objective_breached{objective="backup-age"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The newest backup of {{ $labels.scope }} is older than promised'
          description: >-
            No scheduled backup of {{ $labels.scope }} that is stored began within setting backup_age, or there is none.
          runbook_url: objective-breached.md

      - alert: MatriarchProofTooOld
        expr: max by (scope) (clusterd_objective_breached{objective="verification-age"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'No backup of {{ $labels.scope }} was proven as lately as promised'
          description: >-
            No scheduled verification of {{ $labels.scope }} was SUCCESSFUL within setting verification_age, or none ever was.
          runbook_url: objective-breached.md

      # It is tried three times, a minute apart. Five minutes leave out what the second attempt cured.
      - alert: MatriarchBackupFailed
        expr: max by (scope) (clusterd_scheduled_backup_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The newest scheduled backup of {{ $labels.scope }} failed'
          description: >-
            The newest scheduled backup of {{ $labels.scope }} that is over is not in the repository.
          runbook_url: schedule-failed.md

      - alert: MatriarchVerificationFailed
        expr: max by (scope) (clusterd_verification_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A backup of {{ $labels.scope }} could not be proven'
          description: >-
            The newest scheduled verification of {{ $labels.scope }} that is over was not SUCCESSFUL: nobody knows that the
            newest backup can be restored.
          runbook_url: schedule-failed.md

      - alert: MatriarchPruningFailed
        expr: max by (scope) (clusterd_pruning_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The newest scheduled pruning of {{ $labels.scope }} failed'
          description: >-
            The newest scheduled pruning of {{ $labels.scope }} that is over failed: the repository grows.
          runbook_url: schedule-failed.md

      # What is due is begun within seconds, once the one before it is over. An hour is a long failover, or a long
      # one before it; in a cluster that is paused nothing is begun.
      - alert: MatriarchBackupOverdue
        expr: time() - max by (scope) (clusterd_scheduled_backup_next_time) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A backup of {{ $labels.scope }} is overdue for {{ $value | humanizeDuration }}'
          description: >-
            backup_schedule of {{ $labels.scope }} asked for a backup {{ $value | humanizeDuration }} ago, and nobody has
            begun it.
          runbook_url: schedule-failed.md

      - alert: MatriarchVerificationOverdue
        expr: time() - max by (scope) (clusterd_verification_next_time) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A verification of {{ $labels.scope }} is overdue for {{ $value | humanizeDuration }}'
          description: >-
            verify_schedule of {{ $labels.scope }} asked for a verification {{ $value | humanizeDuration }} ago, and nobody
            has begun it.
          runbook_url: schedule-failed.md

      # One member looks every ten minutes (backup.audit_interval), and asks again for what it does not find.
      - alert: MatriarchArchiveHole
        expr: max by (scope) (clusterd_archive_missing_segments) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} segments of the archive of {{ $labels.scope }} are missing'
          description: >-
            {{ $value }} segments of WAL of {{ $labels.scope }} between the oldest backup and now are not in the repository:
            moments behind the hole cannot be restored from the backups before it.
          runbook_url: archive-hole.md

      - alert: MatriarchArchiveBroken
        expr: max by (scope) (clusterd_archive_problems) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Something is wrong with the archive of {{ $labels.scope }}'
          description: >-
            A segment of {{ $labels.scope }} has two contents, a timeline history is lost, or no backup leads to the newest
            timeline: a restore may stop there.
          runbook_url: archive-hole.md

      # Six looks in a row that found out nothing. Raise it together with backup.audit_interval.
      - alert: MatriarchArchiveNotAudited
        expr: time() - max by (scope) (clusterd_archive_audit_time) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Nobody has looked at the archive of {{ $labels.scope }} for {{ $value | humanizeDuration }}'
          description: >-
            Whether the archive of {{ $labels.scope }} has a hole was last found out {{ $value | humanizeDuration }} ago.
          runbook_url: archive-hole.md

      # A copy is brought up to date every minute, so this is many attempts in a row.
      - alert: MatriarchCopyFailing
        expr: max by (scope, repository) (clusterd_repository_copy_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The copy {{ $labels.repository }} of the repository of {{ $labels.scope }} is not kept up'
          description: >-
            For 15 minutes nothing new of {{ $labels.scope }} has come to {{ $labels.repository }}. Were the first repository
            lost now, what was written since would be, too.
          runbook_url: archive-lags.md

  - name: matriarch-disk
    rules:
      # A try every second, which counts as stuck after 3 s; probe_limit (5 s unless set) later a primary
      # gives up. A standby does not, so somebody has to look.
      - alert: MatriarchDiskStuck
        expr: clusterd_probe_stuck == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.name }} cannot write (probe {{ $labels.probe }})'
          description: >-
            No durable write of probe {{ $labels.probe }} on {{ $labels.name }} ({{ $labels.scope }}) has succeeded
            for 30 s.
          runbook_url: disk-slow-or-full.md

      # A write and fdatasync of 8 kB takes milliseconds; every commit pays for at least one like it. The
      # median of five minutes leaves out a checkpoint.
      - alert: MatriarchDiskSlow
        expr: quantile_over_time(0.5, clusterd_probe_seconds[5m]) > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Writes on {{ $labels.name }} take {{ $value | humanizeDuration }} (probe {{ $labels.probe }})'
          description: >-
            Half of the durable writes of probe {{ $labels.probe }} on {{ $labels.name }} ({{ $labels.scope }}) took
            {{ $value | humanizeDuration }} or more in the last 5 minutes.
          runbook_url: disk-slow-or-full.md

      # Below 8 MiB a volume counts as one that takes no writes. 2 GiB are 128 segments of WAL: time to act.
      - alert: MatriarchDiskNearlyFull
        expr: clusterd_free_bytes < 2 * 1024 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.name }} has {{ $value | humanize1024 }}B free'
          description: >-
            The data volume of {{ $labels.name }} ({{ $labels.scope }}) has {{ $value | humanize1024 }}B free. When it
            is full, a primary there gives up.
          runbook_url: disk-slow-or-full.md

  - name: matriarch-upkeep
    rules:
      # A change that needs a restart is rolled in one go; an hour later it was forgotten.
      - alert: MatriarchPendingRestart
        expr: patroni_pending_restart == 1
        for: 1h
        labels:
          severity: info
        annotations:
          summary: '{{ $labels.name }} waits for a restart'
          description: >-
            Something on {{ $labels.name }} ({{ $labels.scope }}) has waited for a restart of PostgreSQL for an hour.
          runbook_url: left-open.md

      # While it lasts nobody is promoted. Half an hour is a long planned task.
      - alert: MatriarchPaused
        expr: max by (scope) (patroni_is_paused) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Cluster {{ $labels.scope }} is paused'
          description: >-
            {{ $labels.scope }} has been paused for half an hour: no failover happens by itself. The lease is enforced all the
            same.
          runbook_url: left-open.md
