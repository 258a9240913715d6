# Unit tests for the rules in alerts.yml:
#
#     promtool test rules alerts_test.yml
#
# In the first test, a healthy cluster `main` (primary m1, leader and standby m2, standby m3,
# witness w; k = 2; m1 archives) goes through a series of scenarios. Each lasts 30 minutes (longer
# for slow alerts) and ends with a healthy cluster. The test compares the whole set of firing
# alerts, so it also detects unexpected ones. The scenarios are described in order at the assertions
# below. Later tests check the rendered text of some alerts.

rule_files:
  - alerts.yml

evaluation_interval: 30s

tests:
  - name: a series of failure scenarios
    interval: 30s
    input_series:
      - series: 'up{job="clusterd",instance="m1:8008"}'
        values: '1+0x149 0+0x39 1+0x3679'
      - series: 'clusterd_serves_as_primary{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x49 0+0x19 1+0x489 0+0x59 1+0x3059'
      - series: 'clusterd_raft_is_leader{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_raft_voters{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '4+0x149 stale _x39 4+0x919 2+0x19 4+0x2739'
      - series: 'clusterd_raft_voters_up{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '4+0x149 stale _x39 4+0x919 2+0x19 4+0x2739'
      - series: 'clusterd_epoch{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '7+0x149 stale _x39 7+0x499 8+0x59 9+0x119 12+0x2999'
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '2.8+0x149 stale _x39 2.8+0x229 1.1 2.8+0x58 2.2+0x19 2.8+0x249 0+0x59 2.8+0x3059'
      - series: 'clusterd_renewals_refused_total{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '3+0x149 stale _x39 3+0x3679'
      - series: 'clusterd_raft_elections_won_total{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'patroni_primary{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x559 0+0x59 1+0x3059'
      - series: 'patroni_replica{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x559 1+0x59 0+0x3059'
      - series: 'patroni_postgres_running{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'patroni_is_paused{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x2569 1+0x99 0+0x1009'
      - series: 'patroni_pending_restart{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_sync_k{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '2+0x149 stale _x39 2+0x1369 0+0x19 2+0x39 0+0x19 2+0x39 1+0x19 2+0x2169'
      - series: 'clusterd_sync_k_wanted{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '2+0x149 stale _x39 2+0x1429 0+0x19 2+0x2229'
      - series: 'clusterd_sync_writes_wait{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x1549 1+0x19 0+0x2109'
      - series: 'clusterd_sync_commit_overrides{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x1669 2+0x19 0+0x1989'
      - series: 'clusterd_sync_cancelled_waits_total{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x1729 1+0x1949'
      - series: 'clusterd_sync_strangers_ended_total{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x1789 1+0x1889'
      - series: 'clusterd_member_up{member="m1",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="m2",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="m3",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="w",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_receive_lag_bytes{member="m2",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_replay_lag_bytes{member="m2",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '4096+0x149 stale _x39 4096+0x3679'
      - series: 'clusterd_receive_lag_bytes{member="m3",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x1189 83886080+0x19 0+0x2469'
      - series: 'clusterd_replay_lag_bytes{member="m3",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '4096+0x149 stale _x39 4096+0x1249 2147483648+0x19 4096+0x2409'
      - series: 'patroni_postgres_streaming{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x559 1+0x59 0+0x3059'
      - series: 'clusterd_free_bytes{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '107374182400+0x149 stale _x39 107374182400+0x3679'
      - series: 'clusterd_probe_seconds{probe="data",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x3679'
      - series: 'clusterd_probe_age_seconds{probe="data",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="data",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_probe_seconds{probe="wal",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x3679'
      - series: 'clusterd_probe_age_seconds{probe="wal",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="wal",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_probe_seconds{probe="commit",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x2149 0.4+0x39 0.004+0x49 1.9 0.004+0x1438'
      - series: 'clusterd_probe_age_seconds{probe="commit",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="commit",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'patroni_xlog_replayed_timestamp{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'up{job="clusterd",instance="m2:8008"}'
        values: '1+0x149 0+0x39 1+0x3679'
      - series: 'clusterd_serves_as_primary{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x109 1+0x19 0+0x429 1+0x59 0+0x3059'
      - series: 'clusterd_raft_is_leader{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x739 0+0x19 1+0x2919'
      - series: 'clusterd_raft_voters{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '4+0x149 stale _x39 4+0x919 2+0x19 4+0x2739'
      - series: 'clusterd_raft_voters_up{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '4+0x149 stale _x39 4+0x799 3+0x19 4+0x99 2+0x19 4+0x2739'
      - series: 'clusterd_epoch{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '7+0x149 stale _x39 7+0x499 8+0x59 9+0x119 12+0x2999'
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x559 2.8+0x59 0+0x3059'
      - series: 'clusterd_renewals_refused_total{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '3+0x149 stale _x39 3+0x349 93+90x39 3603+0x49 3613 3623+0x3238'
      - series: 'clusterd_raft_elections_won_total{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'patroni_primary{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x559 1+0x59 0+0x3059'
      - series: 'patroni_replica{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x559 0+0x59 1+0x3059'
      - series: 'patroni_postgres_running{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'patroni_is_paused{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x2569 1+0x99 0+0x1009'
      - series: 'patroni_pending_restart{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_sync_k{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '2+0x149 stale _x39 2+0x1369 0+0x19 2+0x39 0+0x19 2+0x39 1+0x19 2+0x2169'
      - series: 'clusterd_sync_k_wanted{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '2+0x149 stale _x39 2+0x1429 0+0x19 2+0x2229'
      - series: 'clusterd_sync_writes_wait{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_sync_commit_overrides{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_sync_cancelled_waits_total{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_sync_strangers_ended_total{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_member_up{member="m1",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="m2",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="m3",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="w",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x799 0+0x19 1+0x2859'
      - series: 'clusterd_receive_lag_bytes{member="m2",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_replay_lag_bytes{member="m2",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '4096+0x149 stale _x39 4096+0x3679'
      - series: 'clusterd_receive_lag_bytes{member="m3",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x1189 83886080+0x19 0+0x2469'
      - series: 'clusterd_replay_lag_bytes{member="m3",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '4096+0x149 stale _x39 4096+0x1249 2147483648+0x19 4096+0x2409'
      - series: 'patroni_postgres_streaming{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '1+0x149 stale _x39 1+0x559 0+0x59 1+0x3059'
      - series: 'clusterd_free_bytes{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '107374182400+0x149 stale _x39 107374182400+0x2299 1073741824+0x19 107374182400+0x1359'
      - series: 'clusterd_probe_seconds{probe="data",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x3679'
      - series: 'clusterd_probe_age_seconds{probe="data",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="data",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_probe_seconds{probe="wal",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x3679'
      - series: 'clusterd_probe_age_seconds{probe="wal",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="wal",scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'patroni_xlog_replayed_timestamp{scope="main",name="m2",job="clusterd",instance="m2:8008"}'
        values: '0+30x149 stale _x39 5700+30x3679'
      - series: 'up{job="clusterd",instance="m3:8008"}'
        values: '1+0x149 0+0x39 1+0x3679'
      - series: 'clusterd_serves_as_primary{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_raft_is_leader{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_raft_voters{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '4+0x149 stale _x39 4+0x919 2+0x19 4+0x2739'
      - series: 'clusterd_raft_voters_up{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '4+0x149 stale _x39 4+0x859 1+0x19 4+0x39 2+0x19 4+0x2739'
      - series: 'clusterd_epoch{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '7+0x149 stale _x39 7+0x499 8+0x59 9+0x119 12+0x2999'
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_renewals_refused_total{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '3+0x149 stale _x39 3+0x3679'
      - series: 'clusterd_raft_elections_won_total{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x979 1+1x9 10+0x2689'
      - series: 'patroni_primary{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x169 1+0x19 0+0x3489'
      - series: 'patroni_replica{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x169 0+0x19 1+0x849 0+0x39 1+0x2599'
      - series: 'patroni_postgres_running{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x1039 0+0x39 1+0x2599'
      - series: 'patroni_is_paused{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x2569 1+0x99 0+0x1009'
      - series: 'patroni_pending_restart{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x2359 1+0x149 0+0x1169'
      - series: 'clusterd_sync_k{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '2+0x149 stale _x39 2+0x1369 0+0x19 2+0x39 0+0x19 2+0x39 1+0x19 2+0x2169'
      - series: 'clusterd_sync_k_wanted{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '2+0x149 stale _x39 2+0x1429 0+0x19 2+0x2229'
      - series: 'clusterd_sync_writes_wait{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x1609 1+0x19 0+0x2049'
      - series: 'clusterd_sync_commit_overrides{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x1609 2+0x19 0+0x2049'
      - series: 'clusterd_sync_cancelled_waits_total{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_sync_strangers_ended_total{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_member_up{member="m1",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x859 0+0x19 1+0x2799'
      - series: 'clusterd_member_up{member="m2",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x859 0+0x19 1+0x2799'
      - series: 'clusterd_member_up{member="m3",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="w",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x859 0+0x19 1+0x2799'
      - series: 'clusterd_receive_lag_bytes{member="m2",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_replay_lag_bytes{member="m2",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '4096+0x149 stale _x39 4096+0x3679'
      - series: 'clusterd_receive_lag_bytes{member="m3",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x1189 83886080+0x19 0+0x2469'
      - series: 'clusterd_replay_lag_bytes{member="m3",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '4096+0x149 stale _x39 4096+0x1249 2147483648+0x19 4096+0x2409'
      - series: 'patroni_postgres_streaming{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '1+0x149 stale _x39 1+0x1039 stale _x39 1+0x49 0+0x19 1+0x2529'
      - series: 'clusterd_free_bytes{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '107374182400+0x149 stale _x39 107374182400+0x3679'
      - series: 'clusterd_probe_seconds{probe="data",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x3679'
      - series: 'clusterd_probe_age_seconds{probe="data",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="data",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_probe_seconds{probe="wal",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0.004+0x149 stale _x39 0.004+0x3679'
      - series: 'clusterd_probe_age_seconds{probe="wal",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0.5+0x149 stale _x39 0.5+0x3679'
      - series: 'clusterd_probe_stuck{probe="wal",scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+0x149 stale _x39 0+0x2089 1+0x19 0+0x1569'
      - series: 'patroni_xlog_replayed_timestamp{scope="main",name="m3",job="clusterd",instance="m3:8008"}'
        values: '0+30x149 stale _x39 5700+30x1039 0+0x39 38100+30x230 45000+0x18 45600+30x2349'
      - series: 'up{job="clusterd",instance="w:8008"}'
        values: '1+0x59 0+0x39 1+0x49 0+0x39 1+0x3679'
      - series: 'clusterd_serves_as_primary{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_raft_is_leader{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_raft_voters{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '4+0x59 stale _x39 4+0x49 stale _x39 4+0x919 2+0x19 4+0x2739'
      - series: 'clusterd_raft_voters_up{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '4+0x59 stale _x39 4+0x49 stale _x39 4+0x919 2+0x19 4+0x2739'
      - series: 'clusterd_epoch{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '7+0x59 stale _x39 7+0x49 stale _x39 7+0x499 8+0x59 9+0x119 12+0x2999'
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_renewals_refused_total{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '3+0x59 stale _x39 3+0x49 stale _x39 3+0x3679'
      - series: 'clusterd_raft_elections_won_total{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'patroni_primary{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'patroni_replica{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'patroni_postgres_running{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'patroni_is_paused{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x2569 1+0x99 0+0x1009'
      - series: 'patroni_pending_restart{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_sync_k{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '2+0x59 stale _x39 2+0x49 stale _x39 2+0x1369 0+0x19 2+0x39 0+0x19 2+0x39 1+0x19 2+0x2169'
      - series: 'clusterd_sync_k_wanted{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '2+0x59 stale _x39 2+0x49 stale _x39 2+0x1429 0+0x19 2+0x2229'
      - series: 'clusterd_sync_writes_wait{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_sync_commit_overrides{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_sync_cancelled_waits_total{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_sync_strangers_ended_total{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_member_up{member="m1",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '1+0x59 stale _x39 1+0x49 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="m2",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '1+0x59 stale _x39 1+0x49 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="m3",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '1+0x59 stale _x39 1+0x49 stale _x39 1+0x3679'
      - series: 'clusterd_member_up{member="w",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '1+0x59 stale _x39 1+0x49 stale _x39 1+0x3679'
      - series: 'clusterd_receive_lag_bytes{member="m2",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_replay_lag_bytes{member="m2",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '4096+0x59 stale _x39 4096+0x49 stale _x39 4096+0x3679'
      - series: 'clusterd_receive_lag_bytes{member="m3",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x1189 83886080+0x19 0+0x2469'
      - series: 'clusterd_replay_lag_bytes{member="m3",scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '4096+0x59 stale _x39 4096+0x49 stale _x39 4096+0x1249 2147483648+0x19 4096+0x2409'
      - series: 'patroni_xlog_replayed_timestamp{scope="main",name="w",job="clusterd",instance="w:8008"}'
        values: '0+0x59 stale _x39 0+0x49 stale _x39 0+0x3679'
      - series: 'clusterd_archive_failing{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x1849 1+0x19 0+0x1809'
      - series: 'clusterd_archive_waiting_files{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x149 stale _x39 0+0x3679'
      - series: 'clusterd_archive_lag_seconds{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '40+0x149 stale _x39 40+0x1909 600+0x19 40+0x39 stale _x59 40+0x1649'
      - series: 'clusterd_objective_breached{objective="rto-failover",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x2909 1+0x39 0+0x919'
      - series: 'clusterd_objective_breached{objective="rpo-archive",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x2989 1+0x39 0+0x839'
      - series: 'clusterd_objective_breached{objective="backup-age",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3069 1+0x39 0+0x759'
      - series: 'clusterd_objective_breached{objective="verification-age",scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3149 1+0x39 0+0x679'
      - series: 'clusterd_scheduled_backup_failed{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3229 1+0x39 0+0x599'
      - series: 'clusterd_verification_failed{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3309 1+0x39 0+0x519'
      - series: 'clusterd_pruning_failed{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3389 1+0x39 0+0x439'
      - series: 'clusterd_scheduled_backup_next_time{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '999999+0x3469 101100+0x39 999999+0x359'
      - series: 'clusterd_verification_next_time{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '999999+0x3549 103500+0x39 999999+0x279'
      - series: 'clusterd_archive_missing_segments{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3629 2+0x39 0+0x199'
      - series: 'clusterd_archive_problems{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+0x3709 1+0x39 0+0x119'
      - series: 'clusterd_archive_audit_time{scope="main",name="m1",job="clusterd",instance="m1:8008"}'
        values: '0+30x3689 110670+0x139 114900+30x39'
    promql_expr_test:
      # Healthy cluster.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      # The witness cannot be scraped, so its other series end.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - labels: '{alertname="MatriarchScrapeDown"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: []
      # No member can be scraped.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 75m30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - labels: '{alertname="MatriarchNothingScraped"}'
            value: 1
          - labels: '{alertname="MatriarchScrapeDown"}'
            value: 4
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 115m
        exp_samples: []
      # No primary.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 120m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples:
          - labels: '{alertname="MatriarchNoPrimary"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 145m
        exp_samples: []
      # Two primaries: first for one evaluation, as in a switchover, then for longer.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 150m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 155m
        exp_samples:
          - labels: '{alertname="MatriarchTwoPrimaries"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 175m
        exp_samples: []
      # A primary that has no lease.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 180m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 185m
        exp_samples:
          - labels: '{alertname="MatriarchPrimaryWithoutLease"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 205m
        exp_samples: []
      # The lease is renewed late, once.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 210m
        exp_samples:
          - labels: '{alertname="MatriarchLeaseRenewedLate"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 215m
        exp_samples: []
      # The remaining lease drops only slightly: no alert.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 245m
        exp_samples: []
      # Renewals are refused, three a second.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 271m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 280m
        exp_samples:
          - labels: '{alertname="MatriarchRenewalsRefused"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 310m
        exp_samples: []
      # A few are refused, as after a change of primary: no alert.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 316m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 319m
        exp_samples: []
      # A new epoch.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 350m
        exp_samples:
          - labels: '{alertname="MatriarchPrimaryChanged"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 360m
        exp_samples: []
      # A switchover: the old primary has no lease and needs none.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 375m
        exp_samples:
          - labels: '{alertname="MatriarchPrimaryChanged"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 376m
        exp_samples:
          - labels: '{alertname="MatriarchPrimaryChanged"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 400m
        exp_samples: []
      # Three new epochs.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 440m
        exp_samples:
          - labels: '{alertname="MatriarchPrimaryChanged"}'
            value: 1
          - labels: '{alertname="MatriarchPrimaryFlaps"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 455m
        exp_samples: []
      # No Raft leader.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 465m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 470m
        exp_samples:
          - labels: '{alertname="MatriarchNoLeader"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 490m
        exp_samples: []
      # The leader cannot reach the witness; three of four voters are a bare majority.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 495m30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 500m
        exp_samples:
          - labels: '{alertname="MatriarchMemberNotHeard"}'
            value: 1
          - labels: '{alertname="MatriarchQuorumAtRisk"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 520m
        exp_samples: []
      # A follower reaches no other member, which implies nothing about the others.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 530m
        exp_samples: []
      # Two of two voters are up: no alert.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 560m
        exp_samples: []
      # Repeated elections.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 591m
        exp_samples:
          - labels: '{alertname="MatriarchManyElections"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 610m
        exp_samples: []
      # PostgreSQL of a standby does not run.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 619m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 630m
        exp_samples:
          - labels: '{alertname="MatriarchPostgresNotRunning"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 655m
        exp_samples: []
      # A standby does not stream.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 661m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 665m
        exp_samples:
          - labels: '{alertname="MatriarchStandbyNotStreaming"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 685m
        exp_samples: []
      # A standby lacks 80 MiB.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 691m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 695m
        exp_samples:
          - labels: '{alertname="MatriarchStandbyReceivesLate"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 715m
        exp_samples: []
      # A standby has 2 GiB to replay.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 724m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 728m
        exp_samples:
          - labels: '{alertname="MatriarchStandbyReplaysLate"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 745m
        exp_samples: []
      # A standby's replay stalls.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 753m30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 758m
        exp_samples:
          - labels: '{alertname="MatriarchStandbyShowsOldData"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 775m
        exp_samples: []
      # No synchronous standby.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 780m30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 785m
        exp_samples:
          - labels: '{alertname="MatriarchNobodyConfirms"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 805m
        exp_samples: []
      # Async mode requires no synchronous standby.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 815m
        exp_samples: []
      # One of two synchronous standbys is left.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 841m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 845m
        exp_samples:
          - labels: '{alertname="MatriarchFewerConfirm"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 865m
        exp_samples: []
      # Writes are blocked.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 870m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 875m
        exp_samples:
          - labels: '{alertname="MatriarchWritesWait"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 895m
        exp_samples: []
      # A partitioned standby reports blocked writes and its own sync quorum: no alert.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 905m
        exp_samples: []
      # Two roles override synchronous_commit.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 934m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 938m
        exp_samples:
          - labels: '{alertname="MatriarchCommitOverrides"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 955m
        exp_samples: []
      # One wait was cancelled.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 961m
        exp_samples:
          - labels: '{alertname="MatriarchCancelledWaits"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 975m
        exp_samples: []
      # A non-member acknowledged commits.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 991m
        exp_samples:
          - labels: '{alertname="MatriarchStrangersConfirmed"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1005m
        exp_samples: []
      # WAL archiving fails, but the lag is still below its threshold.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1021m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1025m
        exp_samples:
          - labels: '{alertname="MatriarchArchiveFails"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1045m
        exp_samples: []
      # The archive is ten minutes behind.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1050m30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1055m
        exp_samples:
          - labels: '{alertname="MatriarchArchiveLags"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1075m
        exp_samples: []
      # The position of the archive is not known.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1088m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1105m
        exp_samples:
          - labels: '{alertname="MatriarchArchiveUnknown"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1135m
        exp_samples: []
      # A volume is unwritable.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1140m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1145m
        exp_samples:
          - labels: '{alertname="MatriarchDiskStuck"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1165m
        exp_samples: []
      # Commits take 400 ms.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1174m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1185m
        exp_samples:
          - labels: '{alertname="MatriarchDiskSlow"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1210m
        exp_samples: []
      # One slow write: no alert.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1216m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1221m
        exp_samples: []
      # 1 GiB is free.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1249m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1253m
        exp_samples:
          - labels: '{alertname="MatriarchDiskNearlyFull"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1270m
        exp_samples: []
      # A restart is pending.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1330m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1345m
        exp_samples:
          - labels: '{alertname="MatriarchPendingRestart"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1360m
        exp_samples: []
      # The cluster is paused.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1405m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1420m
        exp_samples:
          - labels: '{alertname="MatriarchPaused"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1450m
        exp_samples: []
      # A failover exceeded the RTO.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1455m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1473m
        exp_samples:
          - labels: '{alertname="MatriarchRtoBreached"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1493m
        exp_samples: []
      # The archive lag exceeds the RPO.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1495m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1513m
        exp_samples:
          - labels: '{alertname="MatriarchRpoBreached"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1533m
        exp_samples: []
      # The latest backup is older than backup_age.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1535m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1553m
        exp_samples:
          - labels: '{alertname="MatriarchBackupTooOld"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1573m
        exp_samples: []
      # The latest verification is older than verification_age.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1575m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1593m
        exp_samples:
          - labels: '{alertname="MatriarchProofTooOld"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1613m
        exp_samples: []
      # A backup and its retries failed.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1619m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1633m
        exp_samples:
          - labels: '{alertname="MatriarchBackupFailed"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1653m
        exp_samples: []
      # A verification was not successful.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1659m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1673m
        exp_samples:
          - labels: '{alertname="MatriarchVerificationFailed"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1693m
        exp_samples: []
      # A pruning failed.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1699m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1713m
        exp_samples:
          - labels: '{alertname="MatriarchPruningFailed"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1733m
        exp_samples: []
      # A backup was due an hour ago and has not started.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1747m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1753m
        exp_samples:
          - labels: '{alertname="MatriarchBackupOverdue"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1773m
        exp_samples: []
      # A verification was due an hour ago and has not started.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1787m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1793m
        exp_samples:
          - labels: '{alertname="MatriarchVerificationOverdue"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1813m
        exp_samples: []
      # Two segments are missing from the archive.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1815m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1833m
        exp_samples:
          - labels: '{alertname="MatriarchArchiveHole"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1853m
        exp_samples: []
      # A segment was archived with two different contents.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1855m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1873m
        exp_samples:
          - labels: '{alertname="MatriarchArchiveBroken"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1893m
        exp_samples: []
      # The last archive audit was more than an hour ago.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1900m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1913m
        exp_samples:
          - labels: '{alertname="MatriarchArchiveNotAudited"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1933m
        exp_samples: []
  - name: a job that is not due yet, and one that keeps failing
    interval: 1m
    input_series:
      - series: 'up{job="clusterd",instance="m1:8008"}'
        values: '1x30'
      - series: 'clusterd_job_last_success_time{scope="main",name="m1",kind="drill",target="restore",state="pending"}'
        values: '0x30'
      - series: 'clusterd_job_last_success_time{scope="main",name="m1",kind="webhook",target="pager",state="failing"}'
        values: '0x30'
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="MatriarchJobNotSucceeding",kind="webhook"}'
            value: 1
  - name: a repository mirror that fails once, and one that keeps failing
    interval: 1m
    input_series:
      - series: 'up{job="clusterd",instance="m1:8008"}'
        values: '1x60'
      - series: 'clusterd_repository_copy_failing{scope="main",name="m1",repository="s3://near/main"}'
        values: '0x9 1x4 0x45'
      - series: 'clusterd_repository_copy_failing{scope="main",name="m1",repository="s3://far/main"}'
        values: '0x29 1x30'
    promql_expr_test:
      - expr: count by (alertname, repository) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: []
      - expr: count by (alertname, repository) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - labels: '{alertname="MatriarchCopyFailing",repository="s3://far/main"}'
            value: 1
  - name: the text of MatriarchTwoPrimaries
    interval: 10s
    input_series:
      - series: 'clusterd_serves_as_primary{scope="main",name="m1"}'
        values: '1x60'
      - series: 'clusterd_serves_as_primary{scope="main",name="m2"}'
        values: '1x60'
    alert_rule_test:
      - alertname: MatriarchTwoPrimaries
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              scope: main
              severity: critical
            exp_annotations:
              description: "2 members of main have reported being the primary for 30 s. This is either split-brain or two clusters with the same name."
              runbook_url: two-primaries.md
              summary: "Cluster main has 2 primaries"
  - name: the text of MatriarchLeaseRenewedLate
    interval: 10s
    input_series:
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="m1"}'
        values: '2.8x58 1.2x1'
      - series: 'clusterd_serves_as_primary{scope="main",name="m1"}'
        values: '1x60'
    alert_rule_test:
      - alertname: MatriarchLeaseRenewedLate
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              name: m1
              scope: main
              severity: warning
            exp_annotations:
              description: "m1 (main) had only 1.2s left on its lease, less than half. If the lease expires, PostgreSQL is stopped even if it is healthy."
              runbook_url: lease-not-renewed.md
              summary: "The lease of primary m1 fell to 1.2s"
  - name: a replaced host is not mistaken for the primary that has its name
    interval: 10s
    input_series:
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="m1",instance="old:8008"}'
        values: '2.8x48 0x4 stale'
      - series: 'clusterd_serves_as_primary{scope="main",name="m1",instance="old:8008"}'
        values: '1x48 0x4 stale'
      - series: 'clusterd_lease_remaining_seconds{scope="main",name="m1",instance="new:8008"}'
        values: '_x56 2.8x4'
      - series: 'clusterd_serves_as_primary{scope="main",name="m1",instance="new:8008"}'
        values: '_x56 1x4'
    alert_rule_test:
      - alertname: MatriarchLeaseRenewedLate
        eval_time: 10m
        exp_alerts: []
  - name: the text of MatriarchMemberNotHeard
    interval: 10s
    input_series:
      - series: 'clusterd_member_up{scope="main",name="m2",member="m3"}'
        values: '0x60'
      - series: 'clusterd_raft_is_leader{scope="main",name="m2"}'
        values: '1x60'
    alert_rule_test:
      - alertname: MatriarchMemberNotHeard
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              member: m3
              name: m2
              scope: main
              severity: warning
            exp_annotations:
              description: "The Raft leader m2 has had no contact with member m3 for a minute."
              runbook_url: member-will-not-rejoin.md
              summary: "Member m3 of main is unreachable"
  - name: the text of MatriarchQuorumAtRisk
    interval: 10s
    input_series:
      - series: 'clusterd_raft_voters{scope="main",name="m2"}'
        values: '3x60'
      - series: 'clusterd_raft_voters_up{scope="main",name="m2"}'
        values: '2x60'
      - series: 'clusterd_raft_is_leader{scope="main",name="m2"}'
        values: '1x60'
    alert_rule_test:
      - alertname: MatriarchQuorumAtRisk
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              name: m2
              scope: main
              severity: critical
            exp_annotations:
              description: "Only 2 voters of main are reachable. If one more fails, the primary stops within one lease even if it is healthy."
              runbook_url: lost-quorum.md
              summary: "Cluster main is one voter from losing its quorum"
  - name: the text of MatriarchStandbyReceivesLate
    interval: 10s
    input_series:
      - series: 'clusterd_receive_lag_bytes{scope="main",name="m1",member="m3"}'
        values: '83886080x60'
    alert_rule_test:
      - alertname: MatriarchStandbyReceivesLate
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              member: m3
              scope: main
              severity: warning
            exp_annotations:
              description: "m3 (main) has lagged in receiving WAL for 2 minutes and is 80MiB behind the primary."
              runbook_url: standby-lags.md
              summary: "Standby m3 has a receive lag of 80MiB"
  - name: the text of MatriarchNobodyConfirms
    interval: 10s
    input_series:
      - series: 'clusterd_sync_k_wanted{scope="main",name="m1"}'
        values: '1x60'
      - series: 'clusterd_sync_k{scope="main",name="m1"}'
        values: '0x60'
      - series: 'clusterd_serves_as_primary{scope="main",name="m1"}'
        values: '1x60'
    alert_rule_test:
      - alertname: MatriarchNobodyConfirms
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              name: m1
              scope: main
              severity: critical
            exp_annotations:
              description: "No standby has acknowledged commits of primary m1 (main) for a minute; sync_standbys is 1. If its host fails now, writes stop until it is back."
              runbook_url: commits-not-confirmed.md
              summary: "Cluster main has no synchronous standby"
  - name: the text of MatriarchArchiveLags
    interval: 10s
    input_series:
      - series: 'clusterd_archive_lag_seconds{scope="main",name="m1"}'
        values: '600x60'
    alert_rule_test:
      - alertname: MatriarchArchiveLags
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              name: m1
              scope: main
              severity: warning
            exp_annotations:
              description: "Commits in main from the last 10m 0s may not be archived yet. They would be lost if all members failed now."
              runbook_url: archive-lags.md
              summary: "The WAL archive of main is 10m 0s behind"
  - name: the text of MatriarchDiskSlow
    interval: 10s
    input_series:
      - series: 'clusterd_probe_seconds{scope="main",name="m1",probe="commit"}'
        values: '0.4x60'
    alert_rule_test:
      - alertname: MatriarchDiskSlow
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              name: m1
              probe: commit
              scope: main
              severity: warning
            exp_annotations:
              description: "The median durable write of probe commit on m1 (main) took 400ms over the last 5 minutes."
              runbook_url: disk-slow-or-full.md
              summary: "Writes on m1 take 400ms (probe commit)"
  - name: the text of MatriarchDiskNearlyFull
    interval: 10s
    input_series:
      - series: 'clusterd_free_bytes{scope="main",name="m2"}'
        values: '1073741824x60'
    alert_rule_test:
      - alertname: MatriarchDiskNearlyFull
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              name: m2
              scope: main
              severity: warning
            exp_annotations:
              description: "The data volume of m2 (main) has 1GiB free. PostgreSQL cannot write to a full volume."
              runbook_url: disk-slow-or-full.md
              summary: "m2 has only 1GiB of free disk space"
  # The last member has lost its upstream cluster; MatriarchNoPrimary must not fire.
  - name: a standby cluster
    interval: 30s
    input_series:
      - series: 'clusterd_serves_as_primary{scope="site_b",name="b1"}'
        values: '0x60'
      - series: 'patroni_standby_leader{scope="site_b",name="b1"}'
        values: '1x60'
      - series: 'patroni_postgres_streaming{scope="site_b",name="b1"}'
        values: '1x20 0x40'
      - series: 'up{job="clusterd",instance="b1:8008"}'
        values: '1x60'
    alert_rule_test:
      - alertname: MatriarchNoPrimary
        eval_time: 29m
        exp_alerts: []
      - alertname: MatriarchStandbyNotStreaming
        eval_time: 9m
        exp_alerts: []
      - alertname: MatriarchStandbyNotStreaming
        eval_time: 15m
        exp_alerts:
          - exp_labels:
              name: b1
              scope: site_b
              severity: warning
            exp_annotations:
              description: "b1 (site_b) is running as a standby but has not streamed for 2 minutes."
              runbook_url: member-will-not-rejoin.md
              summary: "Standby b1 is not streaming"

  - name: a failed check fires once, unless it is brief or has its own alert
    interval: 30s
    input_series:
      - series: 'clusterd_check_failed{scope="main",name="m1",member="m3",check="state-volume"}'
        values: '0 1 0 0 1+0x9 0+0x9'
      - series: 'clusterd_check_failed{scope="main",name="m2",member="m3",check="state-volume"}'
        values: '0 1 0 0 1+0x9 0+0x9'
      - series: 'clusterd_check_failed{scope="main",name="m1",member="w",check="daemon"}'
        values: '1+0x23'
    promql_expr_test:
      - expr: 'ALERTS{alertname="MatriarchCheckFailed",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchCheckFailed",alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchCheckFailed",alertstate="firing",severity="warning",scope="main",member="m3",check="state-volume"}'
            value: 1
      - expr: 'ALERTS{alertname="MatriarchCheckFailed",alertstate="firing"}'
        eval_time: 8m
        exp_samples: []

  - name: a lasting replay backlog fires, and other warnings do not
    interval: 30s
    input_series:
      - series: 'clusterd_check_warning{scope="main",name="m1",member="m3",check="replay-backlog"}'
        values: '0 1 0 0 1+0x9 0+0x9'
      - series: 'clusterd_check_warning{scope="main",name="m1",member="m2",check="hba-order"}'
        values: '1+0x23'
    promql_expr_test:
      - expr: 'ALERTS{alertname="MatriarchReplayBacklog",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchReplayBacklog",alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchReplayBacklog",alertstate="firing",severity="warning",scope="main",member="m3"}'
            value: 1

  - name: the link between the sites is cut after 10 minutes, and slow from 20 to 30
    interval: 1m
    input_series:
      - series: 'clusterd_site_passive{scope="west",name="b1"}'
        values: '1x40'
      - series: 'clusterd_site_other_reachable{scope="west",name="b1"}'
        values: '1x9 0x9 1x20'
      - series: 'clusterd_site_other_reachable{scope="west",name="b2"}'
        values: '0x40'
      - series: 'clusterd_site_lag_seconds{scope="west",name="b1"}'
        values: '0x9 stale _x9 300x9 0x10'
    promql_expr_test:
      - expr: 'ALERTS{alertname="MatriarchSiteUnreachable",alertstate="firing"}'
        eval_time: 9m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchSiteUnreachable",alertstate="firing"}'
        eval_time: 13m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchSiteUnreachable",alertstate="firing",severity="warning",scope="west"}'
            value: 1
      - expr: 'ALERTS{alertname="MatriarchSiteUnreachable",alertstate="firing"}'
        eval_time: 21m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing"}'
        eval_time: 9m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing"}'
        eval_time: 16m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing",severity="warning",scope="west"}'
            value: 1
      - expr: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing"}'
        eval_time: 28m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing",severity="warning",scope="west"}'
            value: 1
      - expr: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing"}'
        eval_time: 32m
        exp_samples: []

  - name: a warm site is quiet until it stops replaying after 10 minutes
    interval: 1m
    input_series:
      - series: 'clusterd_site_passive{scope="west",name="b1"}'
        values: '1x20'
      - series: 'patroni_standby_leader{scope="west",name="b1"}'
        values: '1x20'
      - series: 'patroni_postgres_streaming{scope="west",name="b1"}'
        values: '0x20'
      - series: 'clusterd_site_replayed_commit_age_seconds{scope="west",name="b1"}'
        values: '90x9 601+60x10'
    promql_expr_test:
      - expr: 'ALERTS{alertname=~"MatriarchSiteLags|MatriarchStandbyNotStreaming"}'
        eval_time: 9m
        exp_samples: []
      - expr: 'ALERTS{alertname=~"MatriarchSiteLags|MatriarchStandbyNotStreaming"}'
        eval_time: 16m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchSiteLags",alertstate="firing",severity="warning",scope="west"}'
            value: 1

  - name: a restore drill fails after 3 minutes, and the next one passes after 6
    interval: 1m
    input_series:
      - series: 'clusterd_drill_failed{scope="main",name="m1",kind="restore"}'
        values: '0x2 1x2 0x2'
      - series: 'clusterd_drill_failed{scope="main",name="m2",kind="restore"}'
        values: '0x2 1x2 0x2'
      - series: 'clusterd_drill_failed{scope="main",name="m1",kind="failover"}'
        values: '0x8'
    promql_expr_test:
      - expr: 'ALERTS{alertname="MatriarchDrillFailed",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchDrillFailed",alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchDrillFailed",alertstate="firing",severity="warning",scope="main",kind="restore"}'
            value: 1
      - expr: 'ALERTS{alertname="MatriarchDrillFailed",alertstate="firing"}'
        eval_time: 7m
        exp_samples: []

  - name: one certificate expires in 13 days and another in 60
    interval: 1m
    input_series:
      - series: 'clusterd_certificate_expiry_time{scope="main",name="m1",kind="client",subject="alice"}'
        values: '1123200x15'
      - series: 'clusterd_certificate_expiry_time{scope="main",name="m1",kind="builtin"}'
        values: '5184000x15'
    promql_expr_test:
      - expr: 'ALERTS{alertname="MatriarchCertificateExpiring",alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
      - expr: 'ALERTS{alertname="MatriarchCertificateExpiring",alertstate="firing"}'
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchCertificateExpiring",alertstate="firing",severity="warning",scope="main",kind="client",subject="alice"}'
            value: 1

  - name: a webhook is unavailable, and then rejects the event
    interval: 1m
    input_series:
      - series: 'clusterd_webhook_oldest_pending_seconds{scope="main",name="m1",webhook="pager"}'
        values: '0+60x9 0x3'
      - series: 'clusterd_webhook_dropped_total{scope="main",name="m1",webhook="pager"}'
        values: '0x9 1x3'
    promql_expr_test:
      - expr: 'ALERTS{alertname=~"MatriarchWebhook.*",alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
      - expr: 'ALERTS{alertname=~"MatriarchWebhook.*",alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchWebhookStalled",alertstate="firing",severity="warning",scope="main",webhook="pager"}'
            value: 1
      - expr: 'ALERTS{alertname=~"MatriarchWebhook.*",alertstate="firing"}'
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchWebhookDropped",alertstate="firing",severity="warning",scope="main",webhook="pager"}'
            value: 1

  - name: the primary is lost
    interval: 1m
    input_series:
      - series: 'clusterd_primary_lost_time{scope="main",name="m1"}'
        values: '_ 60x15'
    promql_expr_test:
      - expr: 'ALERTS{alertname="MatriarchPrimaryLost"}'
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="MatriarchPrimaryLost",alertstate="firing",severity="warning",scope="main"}'
            value: 1
      - expr: 'ALERTS{alertname="MatriarchPrimaryLost"}'
        eval_time: 12m
        exp_samples: []

  # Planned changes of primary raise no alert, and failures do.
  - interval: 1m
    input_series:
      - series: 'up{job="clusterd"}'
        values: '1x40'
      - series: 'clusterd_epoch{scope="main",name="a"}'
        values: '1+1x40'
      - series: 'clusterd_recent_primary_losses{scope="main",name="a"}'
        values: '0x25 3x15'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="MatriarchPrimaryChanged"}'
            value: 1
          - labels: '{alertname="MatriarchPrimaryFlaps"}'
            value: 1

  # A member in maintenance may be down for ten minutes.
  - interval: 1m
    input_series:
      - series: 'up{job="clusterd",instance="a"}'
        values: '1x30'
      - series: 'up{job="clusterd",instance="b"}'
        values: '1x5 0x25'
      - series: 'clusterd_epoch{scope="main",name="b",instance="b"}'
        values: '1x5 stale'
      - series: 'clusterd_raft_is_leader{scope="main",name="a"}'
        values: '1x30'
      - series: 'clusterd_raft_voters{scope="main",name="a"}'
        values: '3x30'
      - series: 'clusterd_raft_voters_up{scope="main",name="a"}'
        values: '3x5 2x25'
      - series: 'clusterd_member_up{scope="main",name="a",member="b"}'
        values: '1x5 0x25'
      - series: 'clusterd_routine_work{scope="main",name="a",member="b",kind="maintenance"}'
        values: '1x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="MatriarchScrapeDown"}'
            value: 1
          - labels: '{alertname="MatriarchMemberNotHeard"}'
            value: 1
          - labels: '{alertname="MatriarchQuorumAtRisk"}'
            value: 1

  # Member b learns of the stop, but not of the start after 30 minutes, which yields no primary.
  - name: a planned stop
    interval: 1m
    input_series:
      - series: 'up{job="clusterd",instance="a"}'
        values: '1x40'
      - series: 'clusterd_stopped{scope="main",name="a"}'
        values: '1x30 0x10'
      - series: 'clusterd_stopped{scope="main",name="b"}'
        values: '1x40'
      - series: 'clusterd_serves_as_primary{scope="main",name="a"}'
        values: '0x40'
      - series: 'patroni_postgres_running{scope="main",name="a"}'
        values: '0x40'
      - series: 'clusterd_probe_age_seconds{scope="main",name="a",probe="data"}'
        values: '1x40'
      - series: 'clusterd_check_failed{scope="main",name="a",check="failover"}'
        values: '1x40'
      - series: 'clusterd_objective_breached{scope="main",name="a",objective="backup-age"}'
        values: '1x40'
      - series: 'clusterd_scheduled_backup_next_time{scope="main",name="a"}'
        values: '-4000x40'
      - series: 'clusterd_job_last_success_time{scope="main",name="a",kind="backup",state="overdue"}'
        values: '0x40'
      - series: 'clusterd_job_last_success_time{scope="main",name="a",kind="archive",state="failing"}'
        values: '0x40'
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="MatriarchStopped"}'
            value: 1
          - labels: '{alertname="MatriarchJobNotSucceeding",kind="archive"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity!="warning"})
        eval_time: 35m
        exp_samples:
          - labels: '{alertname="MatriarchNoPrimary"}'
            value: 1
